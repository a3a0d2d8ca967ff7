//! Converts the records after a table's offsets to data files, on a thread that may block.
//!
//! The fields of values and their types are inferred from the first records of a commit. As long as values fit, all others
//! are read once. Otherwise the types are inferred again from the first record that did not fit, and the table's columns
//! change with them: see [`FieldColumns`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, StringArray};
use arrow_schema::{ArrowError, DataType, Schema as ArrowSchema};
use arrow_select::filter::{filter, filter_record_batch};
use tokio::runtime::Handle;

use super::folder::{Folder, Result, TableError};
use super::source::Readable;
use crate::arrow::ScanError;
use crate::arrow::scan::{Position, Scan, ScanOptions};
use crate::arrow::schema::{Binary, Column, Inferred, OnError, Shape};
use crate::arrow::schema_values::catalog::ValueSchemas;
use crate::common::ids::Offset;
use crate::common::shutdown::Shutdown;
use crate::iceberg::data::{DataWriter, Written};
use crate::iceberg::fields::FieldColumns;
use crate::iceberg::manifest::DataFile;
use crate::iceberg::metadata::Partitioning;
use crate::iceberg::schema::{Ids, Schema};

/// The size from which on a data file is full.
pub(super) const FULL: usize = 64 << 20;
/// The size of the data files from which on a commit takes no more records.
const COMMIT: i64 = 512 << 20;
/// From how many records types are inferred, one attempt after the other. All numbers but the first are more than one batch
/// has, so that each attempt adds rows.
const INFERRED_FROM: [u64; 4] = [1 << 12, 1 << 18, 1 << 21, u64::MAX];

/// What the columns of a table show of the records' values.
#[derive(Debug, Clone)]
pub(super) enum Values {
    /// The bytes.
    Bytes,
    /// The fields of JSON objects.
    Json,
    /// The fields of values with schemas.
    WithSchemas(Arc<ValueSchemas>),
}

/// The columns of a table while records are added.
#[derive(Debug, Clone)]
pub(super) struct Columns {
    pub(super) schema: Schema,
    pub(super) ids: i32,
    pub(super) fields: FieldColumns,
}

/// Runs the uploads of the thread until a signal is sent. The store may not respond for minutes.
pub(super) struct Uploads {
    pub(super) runtime: Handle,
    pub(super) stop: Shutdown,
}

impl Uploads {
    fn run(&self, upload: impl Future<Output = Result<()>>) -> Result<()> {
        self.runtime.block_on(self.stop.unless_begun(upload)).ok_or(TableError::Stopping)?
    }
}

/// A field of the values: its name, its type and its column.
type OfField<'a> = (&'a str, DataType, ArrayRef);

/// The data files of one table in a commit.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) columns: Columns,
    pub(super) files: Vec<DataFile>,
    folder: Folder,
    name: String,
    by: Partitioning,
    writer: Option<DataWriter>,
}

impl Files {
    /// Creates none yet; the names of the files will begin with `name`.
    pub(super) fn new(folder: Folder, name: String, columns: Columns, by: Partitioning) -> Files {
        Files { columns, files: Vec::new(), folder, name, by, writer: None }
    }

    /// Returns the id of the column of a record's own part.
    fn own(&self, name: &str) -> Option<i32> {
        self.columns.schema.fields.iter().find(|field| field.name == name).map(|field| field.id)
    }

    /// Writes rows. Columns are given by their ids, or by the names of fields of the value, with their types.
    fn write(&mut self, known: Vec<(i32, ArrayRef)>, fields: Vec<OfField<'_>>, uploads: &Uploads) -> Result<()> {
        let rows = known.iter().map(|(_, column)| column.len()).next().unwrap_or_default();
        let before = self.columns.ids;
        let Columns { schema, ids, fields: by_name } = &mut self.columns;
        let (mut found, mut next) = (BTreeMap::from_iter(known), Ids { last: *ids });
        let kinds = schema.clone();
        for (name, kind, column) in fields {
            found.extend(by_name.column(name, &kind, schema, &mut next).map(|id| (id, column)));
        }
        *ids = next.last;
        if *ids != before || kinds != *schema {
            // The files so far have the columns so far.
            self.finish(uploads)?;
        }
        let (schema, by) = (&self.columns.schema, self.by);
        let writer = self.writer.get_or_insert_with(|| DataWriter::new(schema.clone(), by, FULL));
        writer.write(&found, rows)?;
        let done = writer.take_done();
        self.upload(done, uploads)
    }

    /// Completes all files.
    fn finish(&mut self, uploads: &Uploads) -> Result<()> {
        let done = self.writer.take().map(DataWriter::finish).transpose()?;
        self.upload(done.unwrap_or_default(), uploads)
    }

    fn upload(&mut self, files: Vec<Written>, uploads: &Uploads) -> Result<()> {
        for Written { bytes, mut file } in files {
            let name = format!("data/{}-{}.parquet", self.name, self.files.len());
            file.path = self.folder.url_of(&name);
            uploads.run(self.folder.put(&name, bytes))?;
            self.files.push(file);
        }
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// Converts records; see the module.
pub(super) struct Filling {
    pub(super) values: Values,
    /// The table of the topic, and that of the records that cannot be read, with the next offset of each partition.
    pub(super) table: Files,
    pub(super) bad: Option<(Files, BTreeMap<i32, Offset>)>,
    pub(super) uploads: Uploads,
}

/// The files of a commit.
#[derive(Debug)]
pub(super) struct Filled {
    pub(super) table: Files,
    pub(super) bad: Option<Files>,
    /// The next offset of each partition.
    pub(super) offsets: BTreeMap<i32, Offset>,
    /// Whether there are more records.
    pub(super) is_full: bool,
}

impl Filling {
    /// Converts the records of these partitions until the commit is large enough.
    pub(super) fn fill(mut self, partitions: Vec<Readable>) -> Result<Filled> {
        let mut offsets = BTreeMap::new();
        let mut shape = self.shape()?;
        let mut is_full = false;
        for partition in partitions {
            if is_full {
                break;
            }
            let (next, last) = self.fill_from(&partition, &mut shape)?;
            offsets.insert(partition.range.partition, next);
            is_full = !last;
        }
        self.table.finish(&self.uploads)?;
        let mut bad = self.bad.map(|(files, _)| files);
        if let Some(bad) = &mut bad {
            bad.finish(&self.uploads)?;
        }
        Ok(Filled { table: self.table, bad, offsets, is_full })
    }

    /// Returns the columns of the scans. The fields of values are not known yet.
    fn shape(&self) -> Result<Shape> {
        let shape = Shape { binary: Binary::Small, ..Shape::default() };
        let schemas = match &self.values {
            Values::Bytes => return Ok(shape),
            Values::Json => None,
            Values::WithSchemas(schemas) => Some(schemas.clone()),
        };
        let json = Some(Arc::new(ArrowSchema::empty()));
        let shape = Shape { json, schemas, inferred: Inferred::Fields, on_error: OnError::Column, ..shape };
        Ok(shape.choose(None)?)
    }

    /// Converts the records of a partition. Returns the offset after the last one, and whether these were all.
    fn fill_from(&mut self, partition: &Readable, shape: &mut Shape) -> Result<(Offset, bool)> {
        let range = partition.range;
        let (mut start, mut attempts) = (range.start, 0);
        'again: while start < range.end {
            let options = ScanOptions {
                start: Position::Offset(start),
                end: Position::Offset(range.end),
                partitions: Some(vec![range.partition]),
                shape: shape.clone(),
                ..ScanOptions::default()
            };
            let scan = Scan::new(partition.source.clone(), options)?;
            // If no types fit, the records that do not fit are those that cannot be read.
            let sample = INFERRED_FROM.get(attempts).copied();
            let mut reader = if sample.is_some() { scan.reader_of_all() } else { scan.reader() };
            let mut must_infer = attempts == 0 && shape.json.as_ref().is_some_and(|json| json.fields().is_empty());
            loop {
                if self.uploads.stop.has_begun() {
                    return Err(TableError::Stopping);
                }
                let next = if must_infer { Err(ScanError::Outgrown) } else { reader.next_batch() };
                must_infer = false;
                let batch = match next {
                    Ok(Some(batch)) => batch,
                    Ok(None) => break 'again,
                    Err(ScanError::Outgrown) => {
                        let sample = scan.with_limit(sample.unwrap_or(u64::MAX));
                        match sample.widened() {
                            Ok(wider) => {
                                *shape = if attempts == 0 { self.expected(&wider) } else { wider.shape().clone() };
                                attempts += 1;
                            }
                            Err(ScanError::Invalid(reason)) => {
                                start = self.set_aside(&sample, &reason)?.unwrap_or(range.end);
                            }
                            Err(error) => return Err(error.into()),
                        }
                        continue 'again;
                    }
                    Err(error) => return Err(error.into()),
                };
                attempts = 0;
                if let Some(last) = last_offset(&batch) {
                    start = last + 1;
                }
                self.write(batch, shape)?;
                if self.table.bytes() >= COMMIT {
                    return Ok((start, false));
                }
            }
        }
        Ok((range.end, true))
    }

    /// Returns the columns of a scan whose types were inferred from a few records, with the types that the table's columns
    /// let expect.
    fn expected(&self, scan: &Scan) -> Shape {
        let shape = scan.shape().clone();
        let (Values::Json, Some(json)) = (&self.values, &shape.json) else { return shape };
        let Columns { schema, fields, .. } = &self.table.columns;
        let fields = json.fields().iter().map(|field| {
            let expected = fields.expected(field.name(), field.data_type(), schema);
            field.as_ref().clone().with_data_type(expected)
        });
        Shape { json: Some(Arc::new(ArrowSchema::new(fields.collect::<Vec<_>>()))), ..shape }
    }

    /// Writes rows to the table, and those that could not be read to the other one.
    fn write(&mut self, mut batch: RecordBatch, shape: &Shape) -> Result<()> {
        let errors = batch.column_by_name(Column::Error.name()).filter(|errors| errors.null_count() < errors.len());
        if let Some(errors) = errors.filter(|_| shape.on_error == OnError::Column) {
            let is_bad = (0..errors.len()).map(|row| Some(errors.is_valid(row))).collect::<BooleanArray>();
            let is_good = BooleanArray::new(!is_bad.values(), None);
            let bad = filter_record_batch(&batch, &is_bad).map_err(ScanError::from)?;
            self.write_bad(&bad)?;
            batch = filter_record_batch(&batch, &is_good).map_err(ScanError::from)?;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let (mut known, mut fields) = (Vec::new(), Vec::new());
        for ((name, column), array) in shape.columns.iter().zip(batch.columns()) {
            match column {
                Column::Error => {}
                Column::Value => fields.push((name.as_str(), array.data_type().clone(), array.clone())),
                Column::Field(index) => {
                    let field = shape.json.as_ref().and_then(|json| json.fields().get(*index));
                    // What was null so far is text in the batch, and has no type yet.
                    fields.extend(field.map(|it| (it.name().as_str(), it.data_type().clone(), array.clone())));
                }
                _ => known.extend(self.table.own(name).map(|id| (id, array.clone()))),
            }
        }
        self.table.write(known, fields, &self.uploads)
    }

    /// Writes the records of a scan to the table of records that cannot be read. Returns the offset after them.
    fn set_aside(&mut self, scan: &Scan, reason: &str) -> Result<Option<Offset>> {
        let shape = Shape { binary: Binary::Small, ..Shape::default() };
        let mut reader = scan.with_shape(shape)?.reader();
        let mut next = None;
        while let Some(batch) = reader.next_batch()? {
            next = last_offset(&batch).map(|last| last + 1).or(next);
            let reasons = StringArray::from(vec![reason; batch.num_rows()]);
            let values = batch.column_by_name(Column::Value.name()).cloned();
            self.write_rows_aside(&batch, values, Arc::new(reasons))?;
        }
        Ok(next)
    }

    /// Writes rows that all have an error.
    fn write_bad(&mut self, batch: &RecordBatch) -> Result<()> {
        let Some(errors) = batch.column_by_name(Column::Error.name()) else { return Ok(()) };
        let errors = errors.as_struct();
        self.write_rows_aside(batch, errors.column_by_name("bytes").cloned(), errors.column(2).clone())
    }

    fn write_rows_aside(&mut self, batch: &RecordBatch, values: Option<ArrayRef>, reasons: ArrayRef) -> Result<()> {
        let Some((files, next)) = &mut self.bad else { return Ok(()) };
        let (Some(partitions), Some(offsets)) = (batch.column_by_name("partition"), batch.column_by_name("offset"))
        else {
            return Ok(());
        };
        // An earlier attempt may have added some of them already.
        let partitions = partitions.as_primitive::<Int32Type>();
        let offsets = offsets.as_primitive::<Int64Type>();
        let is_new = |row: usize| next.get(&partitions.value(row)).is_none_or(|next| offsets.value(row) >= *next);
        let is_new = (0..batch.num_rows()).map(|row| Some(is_new(row))).collect::<BooleanArray>();
        let parts = Column::ALL.iter().filter(|column| **column != Column::Value);
        let known =
            parts.filter_map(|column| Some((files.own(column.name())?, batch.column_by_name(column.name())?.clone())));
        let known: Vec<_> = known.collect();
        let fields = [(Column::Value.name(), values), (Column::Error.name(), Some(reasons))];
        let fields = fields.into_iter().filter_map(|(name, column)| Some((name, column?)));
        let keep = |column: ArrayRef| filter(&column, &is_new);
        let known = known.into_iter().map(|(id, column)| Ok((id, keep(column)?)));
        let known = known.collect::<std::result::Result<Vec<_>, ArrowError>>();
        let fields = fields.map(|(name, column)| Ok((name, column.data_type().clone(), keep(column)?)));
        let fields = fields.collect::<std::result::Result<Vec<_>, ArrowError>>();
        let (known, fields) = (known.map_err(ScanError::from)?, fields.map_err(ScanError::from)?);
        if is_new.true_count() == 0 {
            return Ok(());
        }
        files.write(known, fields, &self.uploads)
    }
}

/// Returns the offset of the last row.
fn last_offset(batch: &RecordBatch) -> Option<Offset> {
    batch.column_by_name(Column::Offset.name())?.as_primitive::<Int64Type>().values().last().copied()
}
