//! Writes rows to Parquet data files, using one file per table partition and rolling over when a file is full.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow_array::types::{Int32Type, Int64Type, TimestampMicrosecondType};
use arrow_array::{
    Array, ArrayRef, ListArray, MapArray, RecordBatch, StringArray, StructArray, UInt32Array, cast::AsArray,
    new_null_array,
};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, SchemaRef};
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::arrow::arrow_writer::{ArrowWriter, ArrowWriterOptions};
use parquet::basic::{Compression, ConvertedType, Encoding, Type as Physical, ZstdLevel};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::schema::types::ColumnPath;
use strandline_columns::encoder::Encoder;
use strandline_json::write::Style;

use super::manifest::{ColumnSummary, DataFile};
use super::metadata::{Partitioning, TIMESTAMP};
use super::schema::{FIELD_ID, PrimitiveType, Schema, Type, is_untyped};
use super::{IcebergError, RowLimits, WrittenDataFile};

/// Maximum number of files open at once. Clients choose the timestamps, so the number of partitions is unbounded.
const MAX_OPEN: usize = 16;
/// Number of rows read per batch when rewriting files.
const MERGED_ROWS: usize = 1 << 16;
/// Maximum length in bytes of a string bound in column statistics.
const LONGEST_BOUND: usize = 16;

/// Writes rows to partitioned Parquet files in memory.
#[derive(Debug)]
pub struct DataWriter {
    schema: Schema,
    arrow: SchemaRef,
    partitioning: Partitioning,
    /// The target file size in bytes. A file is closed once it reaches this size.
    target_file_bytes: usize,
    options: ArrowWriterOptions,
    /// The open files, least recently written first.
    open_files: Vec<(Option<i32>, ArrowWriter<Vec<u8>>)>,
    closed_files: Vec<WrittenDataFile>,
    /// Maps a nested field's ID to its name in the input arrays, if that differs from its name in the table.
    sources: BTreeMap<i32, String>,
}

impl DataWriter {
    /// Creates a writer for `schema` that produces files of about `file_bytes` bytes.
    pub fn new(schema: Schema, partitioning: Partitioning, file_bytes: usize) -> DataWriter {
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(1).unwrap_or_default()))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_statistics_truncate_length(Some(LONGEST_BOUND));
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
            arrow: schema.to_arrow(),
            schema,
            partitioning,
            target_file_bytes: file_bytes,
            options,
            open_files: Vec::new(),
            closed_files: Vec::new(),
            sources: BTreeMap::new(),
        }
    }

    /// Sets the names that input arrays use for nested fields, by field ID.
    pub fn with_sources(self, sources: BTreeMap<i32, String>) -> DataWriter {
        DataWriter { sources, ..self }
    }

    /// Writes rows from columns keyed by field ID. Missing columns are null.
    ///
    /// # Errors
    /// Returns [`IcebergError::Arrow`] if a column cannot be cast to the table's type.
    pub fn write(&mut self, columns: &BTreeMap<i32, ArrayRef>, rows: usize) -> Result<(), IcebergError> {
        let converted =
            self.schema.fields.iter().zip(self.arrow.fields()).map(|(field, arrow)| match columns.get(&field.id) {
                None => Ok(new_null_array(arrow.data_type(), rows)),
                Some(column) => conform(column, arrow.data_type(), &self.sources),
            });
        let batch = RecordBatch::try_new(self.arrow.clone(), converted.collect::<Result<_, _>>()?)?;

        let time_index = self.schema.fields.iter().position(|field| field.id == TIMESTAMP);
        let time_index = match time_index {
            Some(index) if self.partitioning != Partitioning::None => index,
            _ => return self.write_to(None, &batch),
        };

        let times = batch.column(time_index).as_primitive::<TimestampMicrosecondType>();
        let partition =
            |row: usize| if times.is_valid(row) { self.partitioning.partition_for(times.value(row)) } else { None };

        let mut rows_by_partition: BTreeMap<Option<i32>, Vec<u32>> = BTreeMap::new();
        let mut start = 0;
        while start < rows {
            let row_partition = partition(start);
            let end = (start + 1..rows).find(|row| partition(*row) != row_partition).unwrap_or(rows);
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

    /// Appends `batch` to the partition's open file. `open_files` is ordered from least to most recently used.
    fn write_to(&mut self, partition: Option<i32>, batch: &RecordBatch) -> Result<(), IcebergError> {
        let mut writer = match self.open_files.iter().position(|(open, _)| *open == partition) {
            Some(index) => self.open_files.remove(index).1,
            None => {
                if self.open_files.len() >= MAX_OPEN {
                    let (oldest, writer) = self.open_files.remove(0);
                    self.close(oldest, writer)?;
                }
                ArrowWriter::try_new_with_options(Vec::new(), self.arrow.clone(), self.options.clone())?
            }
        };

        writer.write(batch)?;
        if size(&writer) >= self.target_file_bytes {
            return self.close(partition, writer);
        }

        self.open_files.push((partition, writer));
        // Open files are buffered in memory, so limit their total size.
        while self.open_files.iter().map(|(_, writer)| size(writer)).sum::<usize>() >= 2 * self.target_file_bytes {
            let (oldest, writer) = self.open_files.remove(0);
            self.close(oldest, writer)?;
        }
        Ok(())
    }

    fn close(&mut self, partition: Option<i32>, mut writer: ArrowWriter<Vec<u8>>) -> Result<(), IcebergError> {
        let metadata = writer.finish()?;
        let bytes = std::mem::take(writer.inner_mut());
        let file = DataFile {
            path: String::new(),
            partition,
            rows: metadata.file_metadata().num_rows(),
            bytes: bytes.len() as i64,
            columns: summaries(&metadata),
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
        for (partition, writer) in std::mem::take(&mut self.open_files) {
            self.close(partition, writer)?;
        }
        Ok(self.closed_files)
    }
}

/// Returns the approximate current size of a file, in bytes.
fn size(writer: &ArrowWriter<Vec<u8>>) -> usize {
    writer.bytes_written() + writer.in_progress_size()
}

fn id(field: &FieldRef) -> Option<i32> {
    field.metadata().get(FIELD_ID)?.parse().ok()
}

/// Converts an array to type `kind`. Struct fields are matched by field ID, or by name if they have no ID. Missing
/// fields are null.
fn conform(array: &ArrayRef, kind: &DataType, sources: &BTreeMap<i32, String>) -> Result<ArrayRef, ArrowError> {
    let conform = |array: &ArrayRef, kind: &DataType| conform(array, kind, sources);
    match (kind, array.data_type()) {
        (kind, current) if kind == current => Ok(array.clone()),
        (DataType::Struct(fields), DataType::Struct(_)) => {
            let source = array.as_struct();
            // A source column's key is `Ok(field ID)` if it has an ID, and `Err(name)` otherwise.
            let keys = source.fields().iter().map(|field| id(field).ok_or(field.name()));
            let columns_by_key: HashMap<Result<i32, &String>, &ArrayRef> = keys.zip(source.columns()).collect();
            let find = |field: &FieldRef| {
                let name = sources.get(&id(field)?).unwrap_or(field.name());
                columns_by_key
                    .get(&Ok(id(field)?))
                    .or_else(|| columns_by_key.get(&Err(name)))
                    .map(|column| (*column).clone())
            };

            let columns = fields.iter().map(|field| match &find(field) {
                Some(column) => conform(column, field.data_type()),
                None => Ok(new_null_array(field.data_type(), source.len())),
            });

            let columns = columns.collect::<Result<_, _>>()?;
            let nulls = source.nulls().cloned();
            Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, source.len())?))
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
    by: Partitioning,
    full: usize,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    rewrite(files, DataWriter::new(schema, by, full), Ok)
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
    rewrite(vec![file], DataWriter::new(schema, partitioning, file_bytes), |batch| {
        let partitions = batch.column_by_name("partition").and_then(|column| column.as_primitive_opt::<Int32Type>());
        let offsets = batch.column_by_name("offset").and_then(|column| column.as_primitive_opt::<Int64Type>());
        let missing = || ArrowError::SchemaError("a data file lacks the column partition or offset".to_owned());
        let (partitions, offsets) = partitions.zip(offsets).ok_or_else(missing)?;

        let rows = (0u32..).zip(partitions.values().iter().zip(offsets.values()));
        let times =
            batch.column_by_name("timestamp").and_then(|column| column.as_primitive_opt::<TimestampMicrosecondType>());
        let time =
            |row: usize| times.filter(|times| times.is_valid(row)).map(|times| times.value(row).div_euclid(1000));
        let rows = rows.filter(|(row, (partition, offset))| {
            // From offset `from` onwards, only rows older than the timestamp `limit` are kept.
            let is_older =
                |(from, limit): &(i64, i64)| *offset < from || time(*row as usize).is_none_or(|time| time < *limit);
            limits.end_offsets.get(partition).is_some_and(|end| *offset < end)
                && limits.age_limits.get(partition).is_none_or(is_older)
        });

        take_record_batch(&batch, &rows.map(|(row, _)| row).collect::<UInt32Array>())
    })
}

/// Rewrites data files, keeping the rows that `select` returns for each batch.
fn rewrite(
    files: Vec<Bytes>,
    mut writer: DataWriter,
    select: impl Fn(RecordBatch) -> Result<RecordBatch, ArrowError>,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    for file in files {
        let reader = ParquetRecordBatchReaderBuilder::try_new(file)?.with_batch_size(MERGED_ROWS).build()?;
        for batch in reader {
            let batch = select(batch?)?;
            if batch.num_rows() == 0 {
                continue;
            }

            let fields = batch.schema();
            let columns = fields.fields().iter().zip(batch.columns());
            let columns = columns.filter_map(|(field, column)| Some((id(field)?, column.clone())));
            writer.write(&columns.collect(), batch.num_rows())?;
        }
    }
    writer.finish()
}

/// Extracts per-column statistics from a data file's footer.
fn summaries(metadata: &ParquetMetaData) -> BTreeMap<i32, ColumnSummary> {
    let mut summaries: BTreeMap<i32, ColumnSummary> = BTreeMap::new();
    for group in metadata.row_groups() {
        for column in group.columns() {
            let info = column.column_descr().self_type().get_basic_info();
            if !info.has_id() {
                continue;
            }

            let is_repeated = column.column_descr().max_rep_level() > 0;
            let is_first = !summaries.contains_key(&info.id());
            let summary = summaries.entry(info.id()).or_default();
            summary.bytes += column.compressed_size();
            summary.value_count += column.num_values();

            let statistics = column.statistics();
            let nulls = statistics.and_then(|stats| stats.null_count_opt()).and_then(|nulls| i64::try_from(nulls).ok());
            summary.null_count = match (is_first, summary.null_count, nulls) {
                (true, _, nulls) => nulls,
                (false, Some(before), Some(nulls)) => Some(before + nulls),
                _ => None,
            };

            // Parquet encodes numeric bounds the same way as Iceberg, except for decimals.
            let kind = column.column_descr().physical_type();
            let converted_type = column.column_descr().converted_type();
            let has_iceberg_encoding = match kind {
                Physical::INT32 | Physical::INT64 | Physical::FLOAT | Physical::DOUBLE | Physical::BOOLEAN => {
                    converted_type != ConvertedType::DECIMAL
                }
                Physical::BYTE_ARRAY => converted_type == ConvertedType::UTF8,
                _ => false,
            };
            let bounds = if has_iceberg_encoding && !is_repeated {
                statistics.and_then(|stats| Some((stats.min_bytes_opt()?.to_vec(), stats.max_bytes_opt()?.to_vec())))
            } else {
                None
            };
            let all_null = nulls == Some(column.num_values());

            // Merge the bounds across row groups. A group that has values but no bounds makes the file's bounds
            // unknown.
            summary.bounds = match (summary.bounds.take(), bounds) {
                (None, bounds) if is_first => bounds,
                (Some((low, high)), Some((other_low, other_high))) => Some((
                    if is_less(kind, &other_low, &low) { other_low } else { low },
                    if is_less(kind, &high, &other_high) { other_high } else { high },
                )),
                (bounds, None) if all_null => bounds,
                _ => None,
            };
        }
    }
    summaries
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
        assert_eq!(offsets.bounds, Some((10i64.to_le_bytes().to_vec(), 13i64.to_le_bytes().to_vec())));
        assert_eq!(files[1].file.columns[&3].bounds.as_ref().unwrap().0, 5_000i64.to_le_bytes());
        assert_eq!((files[1].file.columns[&9].null_count, &files[1].file.columns[&4].bounds), (Some(2), &None));
    }
}
