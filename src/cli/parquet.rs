//! Parquet for `strandline load` and `strandline scan --format parquet`. A column is read with the type that pyarrow gives it.

use std::fs::File;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, RecordBatchReader, StringArray, make_array};
use arrow_schema::{ArrowError, DataType, FieldRef, Fields, Schema, SchemaRef};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::basic::{Compression, ConvertedType, LogicalType, Type as PhysicalType};
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaDataReader;
use parquet::file::properties::WriterProperties;
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};
use strandline_columns::types::children;

use super::Failure;

/// The number of rows in a batch that is read.
const ROWS: usize = 8192;

/// Returns the record batches of a file.
pub(super) fn read(file: File) -> Result<Box<dyn RecordBatchReader>, String> {
    let open = || -> Result<Box<dyn RecordBatchReader>, ParquetError> {
        let stored = ParquetMetaDataReader::new().parse_and_finish(&file)?.file_metadata().schema_descr_ptr();
        let columns = Arc::new(SchemaDescriptor::new(without_intervals(&stored.root_schema_ptr())?));
        let mut found =
            ArrowReaderMetadata::load(&file, ArrowReaderOptions::new().with_parquet_schema(columns.clone()))?;
        let mut leaves = columns.columns().iter();
        let fields: Fields = found.schema().fields().iter().map(|field| as_in_pyarrow(field, &mut leaves)).collect();
        if fields != *found.schema().fields() {
            let schema = Arc::new(Schema::new_with_metadata(fields, found.schema().metadata().clone()));
            found =
                ArrowReaderMetadata::try_new(found.metadata().clone(), ArrowReaderOptions::new().with_schema(schema))?;
        }
        // The reader's own schema lacks the metadata, in which pandas names its index.
        let schema = found.schema().clone();
        let batches = ParquetRecordBatchReaderBuilder::new_with_metadata(file, found).with_batch_size(ROWS).build()?;
        Ok(Box::new(arrow_array::RecordBatchIterator::new(batches, schema)))
    };
    open().map_err(|error| error.to_string())
}

/// Returns a type in which intervals are their 12 bytes. As Arrow's intervals they would lose their months.
fn without_intervals(kind: &TypePtr) -> Result<TypePtr, ParquetError> {
    Ok(match kind.as_ref() {
        Type::GroupType { basic_info, fields } => {
            let fields = fields.iter().map(without_intervals).collect::<Result<_, _>>()?;
            Arc::new(Type::GroupType { basic_info: basic_info.clone(), fields })
        }
        Type::PrimitiveType { basic_info, .. } if basic_info.converted_type() == ConvertedType::INTERVAL => {
            let bytes = Type::primitive_type_builder(basic_info.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY);
            Arc::new(bytes.with_repetition(basic_info.repetition()).with_length(12).build()?)
        }
        Type::PrimitiveType { .. } => kind.clone(),
    })
}

/// Returns a field with the types that pyarrow gives its columns, which it takes from `leaves`.
fn as_in_pyarrow(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let mut is_leaf = true;
    let kind = with_children(field.data_type(), |child| {
        is_leaf = false;
        as_in_pyarrow(child, leaves)
    });
    let field = field.as_ref().clone().with_data_type(kind);
    let Some(leaf) = is_leaf.then(|| leaves.next()).flatten() else { return Arc::new(field) };
    let values = match field.data_type() {
        DataType::Dictionary(_, values) => values.as_ref().clone(),
        kind => kind.clone(),
    };
    let extension = "ARROW:extension:name";
    Arc::new(match (leaf.self_type().get_basic_info().logical_type_ref(), values) {
        (Some(LogicalType::Date), _) => field.with_data_type(DataType::Date32),
        (_, DataType::Timestamp(unit, _)) if leaf.physical_type() == PhysicalType::INT96 => {
            field.with_data_type(DataType::Timestamp(unit, None))
        }
        _ if field.extension_type_name().is_some() => field,
        (Some(LogicalType::Uuid), _) => field.with_metadata([(extension, "arrow.uuid")]),
        (Some(LogicalType::Json), _) => field.with_metadata([(extension, "arrow.json")]),
        _ => field,
    })
}

/// Returns a type with `change` applied to the fields directly within it, in their order.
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

/// Turns batches into the bytes of a file, with a row group for each batch.
///
/// A file is valid as soon as it has a footer, so only [`Writer::finish`] returns that.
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
        let columns = batch.columns().iter().zip(self.schema.fields());
        let columns = columns.map(|(column, field)| storable(column, field.data_type())).collect::<Result<_, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        self.file.write(&RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?)?;
        self.file.flush()?;
        Ok(std::mem::take(self.file.inner_mut()))
    }

    /// Returns the last bytes of the file.
    pub(super) fn finish(self) -> Result<Vec<u8>, Failure> {
        Ok(self.file.into_inner()?)
    }
}

/// Returns a field with text in place of structs without fields, which Parquet lacks.
fn storable_field(field: &FieldRef) -> FieldRef {
    let kind = match field.data_type() {
        DataType::Struct(fields) if fields.is_empty() => DataType::Utf8,
        kind => with_children(kind, storable_field),
    };
    Arc::new(field.as_ref().clone().with_data_type(kind))
}

/// Converts a column to the type that [`storable_field`] has given it: a struct without fields becomes the text `{}`.
fn storable(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    if column.data_type() == kind {
        return Ok(column.clone());
    }
    if *kind == DataType::Utf8 {
        return Ok(Arc::new(
            (0..column.len()).map(|row| column.is_valid(row).then_some("{}")).collect::<StringArray>(),
        ));
    }
    let fields = children(kind);
    let data = column.to_data();
    let children = data.child_data().iter().zip(&fields);
    let children =
        children.map(|(child, field)| Ok(storable(&make_array(child.clone()), field.data_type())?.to_data()));
    let children = children.collect::<Result<_, ArrowError>>()?;
    Ok(make_array(data.into_builder().data_type(kind.clone()).child_data(children).build()?))
}
