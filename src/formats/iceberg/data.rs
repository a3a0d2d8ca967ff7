//! Writes rows to Parquet data files, using one file per table partition and rolling over when a file is full.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow_array::types::{Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{
    Array, ArrayRef, ListArray, MapArray, RecordBatch, StringArray, StructArray, UInt32Array, cast::AsArray,
    new_null_array,
};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Fields, SchemaRef};
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::arrow::arrow_writer::{ArrowWriter, ArrowWriterOptions};
use parquet::basic::{Compression, ConvertedType, Encoding, Type as Physical, ZstdLevel};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::schema::types::ColumnPath;
use strandline_columns::encoder::Encoder;
use strandline_json::write::Style;

use super::manifest::{Bounds, ColumnSummary, DataFile};
use super::metadata::{Partitioning, TIMESTAMP};
use super::schema::{FIELD_ID, PrimitiveType, Schema, Type, is_untyped};
use super::{AgeLimit, IcebergError, RowLimits, WrittenDataFile};

/// Maximum number of files open at once. Clients choose the timestamps, so the number of partitions is unbounded.
const MAX_OPEN_FILES: usize = 16;
/// Number of rows read per batch when rewriting files.
const REWRITE_BATCH_ROWS: usize = 1 << 16;
/// Maximum length in bytes of a string bound in column statistics.
const MAX_BOUND_BYTES: usize = 16;

/// Writes rows to partitioned Parquet files in memory.
#[derive(Debug)]
pub struct DataWriter {
    schema: Schema,
    arrow_schema: SchemaRef,
    partitioning: Partitioning,
    /// The target file size in bytes. A file is closed once it reaches this size.
    target_file_bytes: usize,
    options: ArrowWriterOptions,
    /// The open files, least recently written first.
    open_files: Vec<OpenFile>,
    closed_files: Vec<WrittenDataFile>,
    /// Maps a nested field's ID to its name in the input arrays, if that differs from its name in the table.
    source_names: BTreeMap<i32, String>,
}

/// A data file that still accepts rows.
#[derive(Debug)]
struct OpenFile {
    partition: Option<i32>,
    writer: ArrowWriter<Vec<u8>>,
}

impl OpenFile {
    /// Returns the approximate current size in bytes.
    fn size(&self) -> usize {
        self.writer.bytes_written() + self.writer.in_progress_size()
    }
}

impl DataWriter {
    /// Creates a writer for `schema` that produces files of about `file_bytes` bytes.
    pub fn new(schema: Schema, partitioning: Partitioning, file_bytes: usize) -> DataWriter {
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(1).unwrap_or_default()))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_statistics_truncate_length(Some(MAX_BOUND_BYTES));
        for field in &schema.fields {
            let path = ColumnPath::from(field.name.clone());
            match field.kind {
                // Offsets and timestamps rarely repeat, so use delta encoding instead of a dictionary.
                Type::Plain(PrimitiveType::Long | PrimitiveType::Timestamptz) if field.id <= TIMESTAMP => {
                    properties = properties
                        .set_column_dictionary_enabled(path.clone(), false)
                        .set_column_encoding(path, Encoding::DELTA_BINARY_PACKED);
                }
                Type::Plain(PrimitiveType::Binary) => {
                    properties = properties.set_column_statistics_enabled(path, EnabledStatistics::None);
                }
                _ => {}
            }
        }

        let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
        DataWriter {
            arrow_schema: schema.to_arrow(),
            schema,
            partitioning,
            target_file_bytes: file_bytes,
            options,
            open_files: Vec::new(),
            closed_files: Vec::new(),
            source_names: BTreeMap::new(),
        }
    }

    /// Sets the names that input arrays use for nested fields, by field ID.
    pub fn with_sources(self, source_names: BTreeMap<i32, String>) -> DataWriter {
        DataWriter { source_names, ..self }
    }

    /// Writes rows from columns keyed by field ID. Missing columns are null.
    ///
    /// # Errors
    /// Returns [`IcebergError::Arrow`] if a column cannot be cast to the table's type.
    pub fn write(&mut self, columns: &BTreeMap<i32, ArrayRef>, rows: usize) -> Result<(), IcebergError> {
        let batch = self.to_table_batch(columns, rows)?;

        let time_index = self.schema.fields.iter().position(|field| field.id == TIMESTAMP);
        let time_index = match time_index {
            Some(index) if self.partitioning != Partitioning::None => index,
            _ => return self.write_to(None, &batch),
        };

        let times = batch.column(time_index).as_primitive::<TimestampMicrosecondType>();
        let partition_of =
            |row: usize| if times.is_valid(row) { self.partitioning.partition_for(times.value(row)) } else { None };

        let mut rows_by_partition: BTreeMap<Option<i32>, Vec<u32>> = BTreeMap::new();
        let mut start = 0;
        while start < rows {
            let row_partition = partition_of(start);
            let end = (start + 1..rows).find(|row| partition_of(*row) != row_partition).unwrap_or(rows);
            // All rows belong to one partition, so the batch needs no copy.
            if start == 0 && end == rows {
                return self.write_to(row_partition, &batch);
            }
            rows_by_partition.entry(row_partition).or_default().extend(start as u32..end as u32);
            start = end;
        }

        for (row_partition, rows) in rows_by_partition {
            let part = take_record_batch(&batch, &UInt32Array::from(rows))?;
            self.write_to(row_partition, &part)?;
        }
        Ok(())
    }

    /// Converts columns keyed by field ID to a batch with the table's schema.
    fn to_table_batch(&self, columns: &BTreeMap<i32, ArrayRef>, rows: usize) -> Result<RecordBatch, ArrowError> {
        let mut converted = Vec::with_capacity(self.schema.fields.len());
        for (field, arrow_field) in self.schema.fields.iter().zip(self.arrow_schema.fields()) {
            converted.push(match columns.get(&field.id) {
                Some(column) => conform(column, arrow_field.data_type(), &self.source_names)?,
                None => new_null_array(arrow_field.data_type(), rows),
            });
        }
        RecordBatch::try_new(self.arrow_schema.clone(), converted)
    }

    /// Appends `batch` to the partition's open file.
    fn write_to(&mut self, partition: Option<i32>, batch: &RecordBatch) -> Result<(), IcebergError> {
        let mut file = self.take_or_open_file(partition)?;
        file.writer.write(batch)?;
        if file.size() >= self.target_file_bytes {
            return self.close(file);
        }
        self.open_files.push(file);

        // Open files are buffered in memory, so limit their total size.
        while self.open_files.iter().map(OpenFile::size).sum::<usize>() >= 2 * self.target_file_bytes {
            self.close_least_recent()?;
        }
        Ok(())
    }

    /// Removes the partition's file from `open_files`, or opens a new file if there is none.
    fn take_or_open_file(&mut self, partition: Option<i32>) -> Result<OpenFile, IcebergError> {
        if let Some(index) = self.open_files.iter().position(|file| file.partition == partition) {
            return Ok(self.open_files.remove(index));
        }

        if self.open_files.len() >= MAX_OPEN_FILES {
            self.close_least_recent()?;
        }
        let writer = ArrowWriter::try_new_with_options(Vec::new(), self.arrow_schema.clone(), self.options.clone())?;
        Ok(OpenFile { partition, writer })
    }

    fn close_least_recent(&mut self) -> Result<(), IcebergError> {
        let file = self.open_files.remove(0);
        self.close(file)
    }

    fn close(&mut self, OpenFile { partition, mut writer }: OpenFile) -> Result<(), IcebergError> {
        let metadata = writer.finish()?;
        let bytes = std::mem::take(writer.inner_mut());
        let file = DataFile {
            path: String::new(),
            partition,
            rows: metadata.file_metadata().num_rows(),
            bytes: bytes.len() as i64,
            columns: column_summaries(&metadata),
        };
        self.closed_files.push(WrittenDataFile { bytes, file });
        Ok(())
    }

    /// Removes and returns the completed files.
    pub fn take_done(&mut self) -> Vec<WrittenDataFile> {
        std::mem::take(&mut self.closed_files)
    }

    /// Closes all open files, and returns every file that has not been taken yet.
    ///
    /// # Errors
    /// Returns [`IcebergError::Parquet`] if a file cannot be finished.
    pub fn finish(mut self) -> Result<Vec<WrittenDataFile>, IcebergError> {
        for file in std::mem::take(&mut self.open_files) {
            self.close(file)?;
        }
        Ok(self.closed_files)
    }
}

fn field_id(field: &FieldRef) -> Option<i32> {
    field.metadata().get(FIELD_ID)?.parse().ok()
}

/// Identifies a field of an input struct.
#[derive(PartialEq, Eq, Hash)]
enum SourceFieldKey<'a> {
    Id(i32),
    /// The name of a field that has no ID.
    Name(&'a str),
}

/// Converts an array to type `kind`. Struct fields are matched by field ID, or by name if they have no ID. Missing
/// fields are null.
fn conform(array: &ArrayRef, kind: &DataType, source_names: &BTreeMap<i32, String>) -> Result<ArrayRef, ArrowError> {
    let conform = |array: &ArrayRef, kind: &DataType| conform(array, kind, source_names);
    match (kind, array.data_type()) {
        (kind, current) if kind == current => Ok(array.clone()),
        (DataType::Struct(fields), DataType::Struct(_)) => {
            Ok(Arc::new(conform_struct(array.as_struct(), fields, source_names)?))
        }
        (DataType::List(item), DataType::List(_)) => {
            let source = array.as_list::<i32>();
            let items = conform(source.values(), item.data_type())?;
            Ok(Arc::new(ListArray::try_new(item.clone(), source.offsets().clone(), items, source.nulls().cloned())?))
        }
        (DataType::Map(pair, sorted), DataType::Map(..)) => {
            let source = array.as_map();
            let DataType::Struct(fields) = pair.data_type() else { return cast(array, kind) };
            let columns = source.entries().columns().iter().zip(fields);
            let columns = columns.map(|(column, field)| conform(column, field.data_type()));
            let pairs = StructArray::try_new(fields.clone(), columns.collect::<Result<_, _>>()?, None)?;
            let offsets = source.offsets().clone();
            let nulls = source.nulls().cloned();
            Ok(Arc::new(MapArray::try_new(pair.clone(), offsets, pairs, nulls, *sorted)?))
        }
        // A nested value without any typed leaf, such as an empty struct, is stored as JSON text.
        (DataType::Utf8, current) if current.is_nested() && is_untyped(current) => {
            Ok(Arc::new(as_json(array).map_err(ArrowError::JsonError)?))
        }
        _ => cast(array, kind),
    }
}

/// Converts a struct array to one with `fields`, as [`conform`] describes.
fn conform_struct(
    source: &StructArray,
    fields: &Fields,
    source_names: &BTreeMap<i32, String>,
) -> Result<StructArray, ArrowError> {
    let keys = source
        .fields()
        .iter()
        .map(|field| field_id(field).map_or(SourceFieldKey::Name(field.name()), SourceFieldKey::Id));
    let columns_by_key: HashMap<SourceFieldKey<'_>, &ArrayRef> = keys.zip(source.columns()).collect();

    let mut columns = Vec::with_capacity(fields.len());
    for field in fields {
        let source_column = field_id(field).and_then(|id| {
            let name = source_names.get(&id).unwrap_or(field.name());
            columns_by_key.get(&SourceFieldKey::Id(id)).or_else(|| columns_by_key.get(&SourceFieldKey::Name(name)))
        });
        columns.push(match source_column {
            Some(column) => conform(column, field.data_type(), source_names)?,
            None => new_null_array(field.data_type(), source.len()),
        });
    }
    StructArray::try_new_with_length(fields.clone(), columns, source.nulls().cloned(), source.len())
}

/// Converts each non-null cell to a JSON string.
fn as_json(array: &ArrayRef) -> Result<StringArray, String> {
    let field = Field::new("", array.data_type().clone(), true);
    let encoder =
        Encoder::new(&field, array, Style::Value.into()).ok_or("a column has a type that JSON does not support")?;
    let text = |row| {
        let mut json = Vec::new();
        encoder.write(row, &mut json)?;
        Ok(array.is_valid(row).then(|| String::from_utf8_lossy(&json).into_owned()))
    };
    (0..array.len()).map(text).collect()
}

/// Compacts several data files into new files that use the current schema.
///
/// # Errors
/// Returns [`IcebergError::Parquet`] if a file is corrupt.
pub fn merge(
    files: Vec<Bytes>,
    schema: Schema,
    partitioning: Partitioning,
    file_bytes: usize,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    rewrite(files, DataWriter::new(schema, partitioning, file_bytes), Ok)
}

/// Rewrites a data file, keeping only the rows within `limits`.
///
/// # Errors
/// Returns [`IcebergError::Parquet`] if the file is corrupt.
pub fn rows_before(
    file: Bytes,
    limits: &RowLimits,
    schema: Schema,
    partitioning: Partitioning,
    file_bytes: usize,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    rewrite(vec![file], DataWriter::new(schema, partitioning, file_bytes), |batch| select_rows(&batch, limits))
}

/// Returns the rows of `batch` that are within `limits`.
fn select_rows(batch: &RecordBatch, limits: &RowLimits) -> Result<RecordBatch, ArrowError> {
    let partitions = batch.column_by_name("partition").and_then(|column| column.as_primitive_opt::<Int32Type>());
    let offsets = batch.column_by_name("offset").and_then(|column| column.as_primitive_opt::<Int64Type>());
    let (Some(partitions), Some(offsets)) = (partitions, offsets) else {
        return Err(ArrowError::SchemaError("a data file lacks the column partition or offset".to_owned()));
    };

    let times =
        batch.column_by_name("timestamp").and_then(|column| column.as_primitive_opt::<TimestampMicrosecondType>());
    let time_ms = |row: usize| times.filter(|times| times.is_valid(row)).map(|times| times.value(row).div_euclid(1000));

    let mut selected = Vec::new();
    for (row, (partition, offset)) in partitions.values().iter().zip(offsets.values()).enumerate() {
        let is_within = |limit: &AgeLimit| {
            *offset < limit.from_offset || time_ms(row).is_none_or(|time| time < limit.before_timestamp)
        };
        let is_before_end = limits.end_offsets.get(partition).is_some_and(|end| offset < end);
        if is_before_end && limits.age_limits.get(partition).is_none_or(is_within) {
            selected.push(row as u32);
        }
    }
    take_record_batch(batch, &UInt32Array::from(selected))
}

/// Rewrites data files, keeping the rows that `select` returns for each batch.
fn rewrite(
    files: Vec<Bytes>,
    mut writer: DataWriter,
    select: impl Fn(RecordBatch) -> Result<RecordBatch, ArrowError>,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    for file in files {
        let reader = ParquetRecordBatchReaderBuilder::try_new(file)?.with_batch_size(REWRITE_BATCH_ROWS).build()?;
        for batch in reader {
            let batch = select(batch?)?;
            if batch.num_rows() == 0 {
                continue;
            }

            let fields = batch.schema();
            let columns = fields.fields().iter().zip(batch.columns());
            let columns = columns.filter_map(|(field, column)| Some((field_id(field)?, column.clone())));
            writer.write(&columns.collect(), batch.num_rows())?;
        }
    }
    writer.finish()
}

/// Extracts per-column statistics from a data file's footer.
fn column_summaries(metadata: &ParquetMetaData) -> BTreeMap<i32, ColumnSummary> {
    let mut summaries: BTreeMap<i32, ColumnSummary> = BTreeMap::new();
    for group in metadata.row_groups() {
        for column in group.columns() {
            let info = column.column_descr().self_type().get_basic_info();
            if !info.has_id() {
                continue;
            }

            let is_first_group = !summaries.contains_key(&info.id());
            let summary = summaries.entry(info.id()).or_default();
            summary.bytes += column.compressed_size();
            summary.value_count += column.num_values();

            let statistics = column.statistics();
            let nulls = statistics.and_then(|stats| stats.null_count_opt()).and_then(|nulls| i64::try_from(nulls).ok());
            summary.null_count = match (is_first_group, summary.null_count, nulls) {
                (true, _, nulls) => nulls,
                (false, Some(before), Some(nulls)) => Some(before + nulls),
                _ => None,
            };

            // Merge the bounds across row groups. A group that has values but no bounds makes the file's bounds
            // unknown.
            let is_all_null = nulls == Some(column.num_values());
            summary.bounds = match (summary.bounds.take(), chunk_bounds(column)) {
                (None, bounds) if is_first_group => bounds,
                (Some(before), Some(bounds)) => {
                    Some(merge_bounds(column.column_descr().physical_type(), before, bounds))
                }
                (bounds, None) if is_all_null => bounds,
                _ => None,
            };
        }
    }
    summaries
}

/// Returns a column chunk's bounds, or `None` if it has none that Iceberg can use.
fn chunk_bounds(column: &ColumnChunkMetaData) -> Option<Bounds<Vec<u8>>> {
    // Parquet encodes numeric bounds the same way as Iceberg, except for decimals.
    let converted_type = column.column_descr().converted_type();
    let has_iceberg_encoding = match column.column_descr().physical_type() {
        Physical::INT32 | Physical::INT64 | Physical::FLOAT | Physical::DOUBLE | Physical::BOOLEAN => {
            converted_type != ConvertedType::DECIMAL
        }
        Physical::BYTE_ARRAY => converted_type == ConvertedType::UTF8,
        _ => false,
    };
    let is_repeated = column.column_descr().max_rep_level() > 0;
    if !has_iceberg_encoding || is_repeated {
        return None;
    }

    let statistics = column.statistics()?;
    Some(Bounds { lower: statistics.min_bytes_opt()?.to_vec(), upper: statistics.max_bytes_opt()?.to_vec() })
}

/// Returns the narrowest bounds that cover both `one` and `other`.
fn merge_bounds(kind: Physical, one: Bounds<Vec<u8>>, other: Bounds<Vec<u8>>) -> Bounds<Vec<u8>> {
    Bounds {
        lower: if is_less(kind, &other.lower, &one.lower) { other.lower } else { one.lower },
        upper: if is_less(kind, &one.upper, &other.upper) { other.upper } else { one.upper },
    }
}

/// Returns whether `one` is less than `other`, both encoded as the Parquet physical type `kind`.
fn is_less(kind: Physical, one: &[u8], other: &[u8]) -> bool {
    fn number<const N: usize, T: PartialOrd>(one: &[u8], other: &[u8], read: fn([u8; N]) -> T) -> bool {
        match (one.try_into(), other.try_into()) {
            (Ok(one), Ok(other)) => read(one) < read(other),
            _ => false,
        }
    }
    match kind {
        Physical::INT32 => number(one, other, i32::from_le_bytes),
        Physical::INT64 => number(one, other, i64::from_le_bytes),
        Physical::FLOAT => number(one, other, f32::from_le_bytes),
        Physical::DOUBLE => number(one, other, f64::from_le_bytes),
        _ => one < other,
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{BinaryArray, Int64Array, TimestampMillisecondArray};

    use super::*;
    use crate::schema::Field;

    const DAY: i64 = 86_400_000;

    #[test]
    fn writer_partitions_rows_by_day_and_records_statistics() {
        let schema = Schema {
            id: 0,
            fields: vec![
                Field::required(2, "offset", PrimitiveType::Long),
                Field::optional(3, "timestamp", PrimitiveType::Timestamptz),
                Field::optional(4, "key", PrimitiveType::Binary),
                Field::optional(9, "later", PrimitiveType::String),
            ],
        };
        let mut writer = DataWriter::new(schema, Partitioning::Day, 1 << 20);
        let times = [Some(5), Some(DAY), None, Some(6), Some(DAY + 1)];
        let columns: BTreeMap<i32, ArrayRef> = [
            (2, Arc::new(Int64Array::from(vec![10, 11, 12, 13, 14])) as ArrayRef),
            (3, Arc::new(TimestampMillisecondArray::from(times.to_vec()).with_timezone("UTC"))),
            (4, Arc::new(BinaryArray::from(vec![Some(&b"k"[..]), None, None, None, None]))),
        ]
        .into();
        writer.write(&columns, 5).unwrap();
        let files = writer.finish().unwrap();
        let described: Vec<_> = files.iter().map(|written| (written.file.partition, written.file.rows)).collect();
        assert_eq!(described, [(None, 1), (Some(0), 2), (Some(1), 2)]);
        let offsets = &files[1].file.columns[&2];
        assert_eq!(
            offsets.bounds,
            Some(Bounds { lower: 10i64.to_le_bytes().to_vec(), upper: 13i64.to_le_bytes().to_vec() })
        );
        assert_eq!(files[1].file.columns[&3].bounds.as_ref().unwrap().lower, 5_000i64.to_le_bytes());
        assert_eq!((files[1].file.columns[&9].null_count, &files[1].file.columns[&4].bounds), (Some(2), &None));
    }
}
