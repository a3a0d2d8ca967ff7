//! Converts the records after a table's offsets to data files, on a blocking thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_array::{ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow_select::take::take;
use strandline_codecs::catalog::ValueSchemas;
use strandline_common::ids::Offset;
use strandline_common::shutdown::Shutdown;
use strandline_iceberg::WrittenDataFile;
use strandline_iceberg::data::DataWriter;
use strandline_iceberg::fields::FieldColumns;
use strandline_iceberg::manifest::DataFile;
use strandline_iceberg::metadata::Partitioning;
use strandline_iceberg::schema::Schema;
use strandline_scan::ScanError;
use strandline_scan::scan::{ScanBound, ScanOptions, TopicScan};
use strandline_scan::schema::{Binary, ScanColumn, ScanSchema};
use tokio::runtime::Handle;

use super::source::ReadablePartition;
use super::table_dir::{Result, TableDir, TableError};
use super::values::{BatchWriter, InvalidRows};

/// Target size of a data file, in bytes.
pub(super) const FULL: usize = 64 << 20;
/// A commit stops taking more records once its data files reach this size, in bytes.
const MAX_COMMIT_BYTES: i64 = 512 << 20;

/// How record values are mapped to table columns.
#[derive(Debug, Clone)]
pub(super) enum ValueColumns {
    /// One binary column with the raw value.
    Bytes,
    /// One column per field of a JSON object.
    Json,
    /// One column per field of the value's registered schema.
    WithSchemas(Arc<ValueSchemas>),
}

/// A table's schema, as it evolves while records are added.
#[derive(Debug, Clone)]
pub(super) struct Columns {
    pub(super) schema: Schema,
    pub(super) last_column_id: i32,
    pub(super) fields: FieldColumns,
}

/// Runs uploads from the blocking thread. They are cancelled by `stop`, because the store may hang for minutes.
pub(super) struct Uploads {
    pub(super) runtime: Handle,
    pub(super) stop: Shutdown,
}

impl Uploads {
    fn block_on(&self, upload: impl Future<Output = Result<()>>) -> Result<()> {
        self.runtime.block_on(self.stop.unless_begun(upload)).ok_or(TableError::Stopping)?
    }
}

/// The data files being written to one table for one commit.
#[derive(Debug)]
pub(super) struct DataFileSet {
    pub(super) columns: Columns,
    pub(super) files: Vec<DataFile>,
    dir: TableDir,
    name: String,
    partitioning: Partitioning,
    /// The current writer, and the schema that it was created with.
    writer: Option<(Schema, DataWriter)>,
}

impl DataFileSet {
    /// Creates an empty set of files, whose names will start with `name`.
    pub(super) fn new(dir: TableDir, name: String, columns: Columns, partitioning: Partitioning) -> DataFileSet {
        DataFileSet { columns, files: Vec::new(), dir, name, partitioning, writer: None }
    }

    /// Returns the id of the top-level column `name`, such as `offset` or `key`.
    pub(super) fn top_level_column_id(&self, name: &str) -> Option<i32> {
        self.columns.schema.fields.iter().find(|field| field.name == name).map(|field| field.id)
    }

    /// Writes rows, given as `(column id, array)` pairs.
    pub(super) fn write(&mut self, columns: Vec<(i32, ArrayRef)>, uploads: &Uploads) -> Result<()> {
        let rows = columns.first().map_or(0, |(_, column)| column.len());
        if self.writer.as_ref().is_some_and(|(schema, _)| *schema != self.columns.schema) {
            // The schema has changed, so close the files written with the old schema.
            self.finish(uploads)?;
        }

        let Columns { schema, fields, .. } = &self.columns;
        let partitioning = self.partitioning;
        let new =
            || DataWriter::new(schema.clone(), partitioning, FULL).with_sources(fields.annotations.sources.clone());
        let (_, writer) = self.writer.get_or_insert_with(|| (schema.clone(), new()));
        writer.write(&BTreeMap::from_iter(columns), rows)?;
        let finished = writer.take_done();
        self.upload(finished, uploads)
    }

    /// Closes and uploads all open files.
    fn finish(&mut self, uploads: &Uploads) -> Result<()> {
        let done = self.writer.take().map(|(_, writer)| writer.finish()).transpose()?;
        self.upload(done.unwrap_or_default(), uploads)
    }

    fn upload(&mut self, files: Vec<WrittenDataFile>, uploads: &Uploads) -> Result<()> {
        for WrittenDataFile { bytes, mut file } in files {
            let name = format!("data/{}-{}.parquet", self.name, self.files.len());
            file.path = self.dir.url_of(&name);
            uploads.block_on(self.dir.put(&name, bytes))?;
            self.files.push(file);
        }
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// Converts records to the data files of one commit.
pub(super) struct RecordConverter {
    pub(super) values: ValueColumns,
    /// The main table's files.
    pub(super) table: DataFileSet,
    pub(super) dead_letters: Option<DeadLetterFiles>,
    pub(super) uploads: Uploads,
}

/// The dead-letter table's files in one commit.
pub(super) struct DeadLetterFiles {
    pub(super) files: DataFileSet,
    /// The dead-letter table's next offset in each partition.
    pub(super) next_offsets: BTreeMap<i32, Offset>,
}

/// How far a partition's range was converted.
struct ConversionProgress {
    next_offset: Offset,
    is_complete: bool,
}

/// The uploaded data files of one commit.
#[derive(Debug)]
pub(super) struct ConvertedFiles {
    pub(super) table: DataFileSet,
    pub(super) dead_letters: Option<DataFileSet>,
    /// The next offset of each partition.
    pub(super) offsets: BTreeMap<i32, Offset>,
    /// Whether the commit reached its size limit, so that more records may remain.
    pub(super) is_full: bool,
}

impl RecordConverter {
    /// Converts the records of `partitions` until they run out or the commit reaches its size limit.
    pub(super) fn fill(mut self, partitions: Vec<ReadablePartition>) -> Result<ConvertedFiles> {
        let mut offsets = BTreeMap::new();
        let mut is_full = false;
        for partition in partitions {
            if is_full {
                break;
            }
            let progress = self.convert_partition(&partition)?;
            offsets.insert(partition.range.partition, progress.next_offset);
            is_full = !progress.is_complete;
        }

        self.table.finish(&self.uploads)?;
        let mut dead_letter_files = self.dead_letters.map(|dead_letters| dead_letters.files);
        if let Some(dead_letter_files) = &mut dead_letter_files {
            dead_letter_files.finish(&self.uploads)?;
        }
        Ok(ConvertedFiles { table: self.table, dead_letters: dead_letter_files, offsets, is_full })
    }

    /// Converts a partition's records until they run out or the commit reaches its size limit.
    fn convert_partition(&mut self, partition: &ReadablePartition) -> Result<ConversionProgress> {
        let range = partition.range;
        let options = ScanOptions {
            start: ScanBound::Offset(range.start),
            end: ScanBound::Offset(range.end),
            partitions: Some(vec![range.partition]),
            scan_schema: ScanSchema { binary: Binary::Small, ..ScanSchema::default() },
            ..ScanOptions::default()
        };
        if let ValueColumns::WithSchemas(schemas) = &self.values {
            schemas.set_topic(partition.source.topic());
        }

        let mut reader = TopicScan::new(partition.source.clone(), options)?.reader();
        while let Some(batch) = reader.next_batch()? {
            if self.uploads.stop.has_begun() {
                return Err(TableError::Stopping);
            }
            let bad =
                BatchWriter { files: &mut self.table, uploads: &self.uploads, batch: &batch }.write(&self.values)?;
            self.write_dead_letters(&batch, bad)?;
            if let Some(last) = last_offset(&batch)
                && self.table.bytes() >= MAX_COMMIT_BYTES
            {
                return Ok(ConversionProgress { next_offset: last + 1, is_complete: false });
            }
        }
        Ok(ConversionProgress { next_offset: range.end, is_complete: true })
    }

    /// Writes invalid rows to the dead-letter table.
    fn write_dead_letters(&mut self, batch: &RecordBatch, mut invalid_rows: InvalidRows) -> Result<()> {
        let Some(DeadLetterFiles { files, next_offsets: next }) = &mut self.dead_letters else { return Ok(()) };
        let (Some(partitions), Some(offsets)) = (batch.column_by_name("partition"), batch.column_by_name("offset"))
        else {
            return Ok(());
        };

        // Skip rows that an earlier attempt has already committed.
        let partitions = partitions.as_primitive::<Int32Type>();
        let offsets = offsets.as_primitive::<Int64Type>();
        let is_new = |row: usize| next.get(&partitions.value(row)).is_none_or(|next| offsets.value(row) >= *next);
        invalid_rows.retain(|(row, _)| is_new(*row as usize));
        if invalid_rows.is_empty() {
            return Ok(());
        }

        let (rows, reasons): (Vec<u32>, Vec<String>) = invalid_rows.into_iter().unzip();
        let rows = UInt32Array::from(rows);
        let reasons = Arc::new(StringArray::from(reasons)) as ArrayRef;
        let mut columns = Vec::from_iter(files.top_level_column_id(ScanColumn::Error.name()).map(|id| (id, reasons)));
        for name in ScanColumn::ALL.map(|column| column.name()) {
            if let (Some(id), Some(column)) = (files.top_level_column_id(name), batch.column_by_name(name)) {
                columns.push((id, take(column, &rows, None).map_err(ScanError::from)?));
            }
        }
        files.write(columns, &self.uploads)
    }
}

/// Returns the offset of the last row.
fn last_offset(batch: &RecordBatch) -> Option<Offset> {
    batch.column_by_name(ScanColumn::Offset.name())?.as_primitive::<Int64Type>().values().last().copied()
}
