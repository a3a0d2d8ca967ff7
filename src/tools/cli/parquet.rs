//! Parquet for `strandline load` and `strandline scan --format parquet`.
//!
//! Columns are read with the same types as in pyarrow, except where that would corrupt values: pyarrow reads intervals
//! as bytes, and Spark and Hive timestamps (INT96) as nanoseconds, which overflow outside the years 1677 to 2262.

use std::fs::File;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::IntervalMonthDayNano;
use arrow_array::{
    Array, ArrayRef, IntervalMonthDayNanoArray, RecordBatch, RecordBatchIterator, RecordBatchOptions,
    RecordBatchReader, StringArray, make_array,
};
use arrow_schema::{ArrowError, DataType, FieldRef, Fields, IntervalUnit, Schema, SchemaRef};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::basic::{Compression, ConvertedType, LogicalType, Type as PhysicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaDataReader;
use parquet::file::properties::WriterProperties;
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};
use strandline_codecs::recast;
use strandline_columns::types::children;
use strandline_json::write::Style;
use strandline_json::{raw, time};

use super::Failure;

/// The number of rows per batch when reading.
const ROWS: usize = 8192;
/// A row group is flushed when it reaches either of these limits.
const GROUP_ROWS: usize = 1 << 16;
const GROUP_BYTES: usize = 64 << 20;
/// The Julian day number of 1970-01-01.
const JULIAN_1970: i64 = 2_440_588;

/// Returns the record batches of a file.
pub(super) fn read(file: File) -> Result<Box<dyn RecordBatchReader>, String> {
    let open = || -> Result<Box<dyn RecordBatchReader>, ParquetError> {
        let stored = ParquetMetaDataReader::new().parse_and_finish(&file)?.file_metadata().schema_descr_ptr();
        let columns = Arc::new(SchemaDescriptor::new(with_raw_times(&stored.root_schema_ptr())?));
        let options = ArrowReaderOptions::new().with_parquet_schema(columns);
        let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)?;

        let mut leaves = stored.columns().iter();
        let fields: Fields = reader.schema().fields().iter().map(|field| loaded_field(field, &mut leaves)).collect();
        // Keep the schema metadata, where pandas describes its index.
        let schema = Arc::new(Schema::new_with_metadata(fields, reader.schema().metadata().clone()));

        let batch_schema = schema.clone();
        let batches = reader.with_batch_size(ROWS).build()?.map(move |batch| converted_batch(&batch?, &batch_schema));
        Ok(Box::new(RecordBatchIterator::new(batches, schema)))
    };
    open().map_err(|error| error.to_string())
}

/// Rewrites a schema so that intervals and INT96 are read as their raw 12 bytes. The `parquet` crate would otherwise
/// drop an interval's months and overflow on INT96.
fn with_raw_times(kind: &TypePtr) -> Result<TypePtr, ParquetError> {
    Ok(match kind.as_ref() {
        Type::GroupType { basic_info, fields } => {
            let fields = fields.iter().map(with_raw_times).collect::<Result<_, _>>()?;
            Arc::new(Type::GroupType { basic_info: basic_info.clone(), fields })
        }
        Type::PrimitiveType { basic_info, physical_type, .. }
            if basic_info.converted_type() == ConvertedType::INTERVAL || *physical_type == PhysicalType::INT96 =>
        {
            let bytes = Type::primitive_type_builder(basic_info.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY);
            Arc::new(bytes.with_repetition(basic_info.repetition()).with_length(12).build()?)
        }
        Type::PrimitiveType { .. } => kind.clone(),
    })
}

/// Returns `field` with the types that its columns are loaded as, consuming one descriptor from `leaves` per leaf
/// column.
fn loaded_field(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let mut is_leaf = true;
    let kind = with_children(field.data_type(), |child| {
        is_leaf = false;
        loaded_field(child, leaves)
    });
    let field = field.as_ref().clone().with_data_type(kind);

    if !is_leaf {
        return Arc::new(field);
    }
    let Some(leaf) = leaves.next() else { return Arc::new(field) };
    let extension = "ARROW:extension:name";
    Arc::new(match leaf.self_type().get_basic_info().logical_type_ref() {
        Some(LogicalType::Date) => field.with_data_type(DataType::Date32),
        _ if leaf.physical_type() == PhysicalType::INT96 => field.with_data_type(DataType::Utf8),
        _ if leaf.converted_type() == ConvertedType::INTERVAL => {
            field.with_data_type(DataType::Interval(IntervalUnit::MonthDayNano))
        }
        _ if field.extension_type_name().is_some() => field,
        Some(LogicalType::Uuid) => field.with_metadata([(extension, "arrow.uuid")]),
        Some(LogicalType::Json) => field.with_metadata([(extension, "arrow.json")]),
        _ => field,
    })
}

/// Returns `kind` with `change` applied to each of its direct child fields, in order.
fn with_children(kind: &DataType, mut change: impl FnMut(&FieldRef) -> FieldRef) -> DataType {
    match kind {
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(change).collect()),
        DataType::List(item) => DataType::List(change(item)),
        DataType::LargeList(item) => DataType::LargeList(change(item)),
        DataType::ListView(item) => DataType::ListView(change(item)),
        DataType::LargeListView(item) => DataType::LargeListView(change(item)),
        DataType::FixedSizeList(item, size) => DataType::FixedSizeList(change(item), *size),
        DataType::Map(entries, is_sorted) => DataType::Map(change(entries), *is_sorted),
        other => other.clone(),
    }
}

/// Encodes record batches as a Parquet file, returning the bytes incrementally.
///
/// Only [`Writer::finish`] emits the footer, so incomplete output is never a valid file.
pub(super) struct Writer {
    schema: SchemaRef,
    file: ArrowWriter<Vec<u8>>,
}

impl Writer {
    /// Creates a writer for batches of this schema.
    pub(super) fn new(schema: &SchemaRef) -> Result<Writer, Failure> {
        let fields: Fields = schema.fields().iter().map(storable_field).collect();
        let schema = Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()));
        // Lists and maps get the inner names that Parquet's specification requires.
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_coerce_types(true);
        Ok(Writer { file: ArrowWriter::try_new(Vec::new(), schema.clone(), Some(properties.build()))?, schema })
    }

    /// Adds a batch, and returns the next bytes of the file.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, Failure> {
        self.file.write(&converted_batch(batch, &self.schema)?)?;
        if self.file.in_progress_rows() >= GROUP_ROWS || self.file.in_progress_size() >= GROUP_BYTES {
            self.file.flush()?;
        }
        Ok(std::mem::take(self.file.inner_mut()))
    }

    /// Returns the last bytes of the file.
    pub(super) fn finish(self) -> Result<Vec<u8>, Failure> {
        Ok(self.file.into_inner()?)
    }
}

/// Replaces empty structs in `field` with strings, because Parquet does not support empty structs.
fn storable_field(field: &FieldRef) -> FieldRef {
    let kind = match field.data_type() {
        DataType::Struct(fields) if fields.is_empty() => DataType::Utf8,
        kind => with_children(kind, storable_field),
    };
    Arc::new(field.as_ref().clone().with_data_type(kind))
}

/// Converts a batch to a schema produced by [`loaded_field`] or [`storable_field`].
fn converted_batch(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns =
        batch.columns().iter().zip(schema.fields()).map(|(column, field)| converted(column, field.data_type()));
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(schema.clone(), columns.collect::<Result<_, _>>()?, &options)
}

/// Converts a column, as read from the file, to the type `kind` that it is loaded as.
fn converted(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    // `with_raw_times` has intervals and INT96 timestamps read as 12 raw bytes, viewed here as three 4-byte words.
    let cells =
        || column.as_fixed_size_binary().iter().map(|cell| cell.and_then(|bytes| bytes.as_chunks().0.first_chunk()));

    Ok(match (column.data_type(), kind) {
        (current, _) if current == kind => column.clone(),
        (DataType::Struct(_), DataType::Utf8) => {
            Arc::new((0..column.len()).map(|row| column.is_valid(row).then_some("{}")).collect::<StringArray>())
        }
        // An INT96 timestamp.
        (DataType::FixedSizeBinary(_), DataType::Utf8) => {
            Arc::new(cells().map(|cell| cell.map(timestamp).transpose()).collect::<Result<StringArray, _>>()?)
        }
        (DataType::FixedSizeBinary(_), _) => {
            Arc::new(cells().map(|cell| cell.map(interval)).collect::<IntervalMonthDayNanoArray>())
        }
        _ if kind.is_nested() => {
            let data = column.to_data();
            let parts = data.child_data().iter().zip(children(kind));
            let parts =
                parts.map(|(part, field)| Ok(converted(&make_array(part.clone()), field.data_type())?.to_data()));
            let parts = parts.collect::<Result<_, ArrowError>>()?;
            make_array(data.into_builder().data_type(kind.clone()).child_data(parts).build()?)
        }
        _ => recast(column, kind)?,
    })
}

/// Formats an INT96 timestamp (nanoseconds within the day, then the Julian day number) as it would appear in JSON.
fn timestamp([low, high, day]: &[[u8; 4]; 3]) -> Result<String, ArrowError> {
    let nanos = i64::from(i32::from_le_bytes(*high)) << 32 | i64::from(u32::from_le_bytes(*low));
    let day = i64::from(i32::from_le_bytes(*day));

    let mut json = Vec::new();
    let parts =
        ((day - JULIAN_1970) * 86_400 + nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000) as u32);
    let is_utc = false;
    time::moment(parts, is_utc, Style::Value, &mut json)
        .and_then(|()| Some(raw::string(&json)?.into_owned()))
        .ok_or_else(|| {
            ArrowError::ParquetError(format!("a timestamp has the Julian day {day}, which is not a valid date"))
        })
}

fn interval([months, days, millis]: &[[u8; 4]; 3]) -> IntervalMonthDayNano {
    let nanos = i64::from(u32::from_le_bytes(*millis)) * 1_000_000;
    IntervalMonthDayNano::new(i32::from_le_bytes(*months), i32::from_le_bytes(*days), nanos)
}
