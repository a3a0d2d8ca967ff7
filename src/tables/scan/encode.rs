//! Converts the columns of a `RecordBatch` to keys, values, timestamps, partitions and headers, row by row. String and
//! binary cells are borrowed from the columns until the producer copies them into its batch.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Date32Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type, RunEndIndexType,
    UInt64Type,
};
use arrow_array::{
    Array, ArrayRef, BinaryArray, BinaryViewArray, BooleanArray, FixedSizeBinaryArray, Int64Array, LargeBinaryArray,
    LargeListArray, RecordBatch, UInt64Array, new_null_array,
};
use arrow_buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{ArrowError, DataType};
use arrow_select::take::take;
use strandline_client::ClientError;
use strandline_client::producer::ProducerRecord;
use strandline_common::datetime::parse_nanos;
use strandline_json::time::not_millis;
use strandline_record::Header;
use strandline_registry::framing::{KEY_HEADER, VALUE_HEADER};

use super::objects::JsonRowWriter;
use super::plan::{
    ArrowProducePlan, CellToBytesConversion, KeyOrValueEncodingPlan, NO_VALUE, ResolvedPartitioning,
    TimestampOnlyColumn, cell_conversion,
};
use strandline_codecs::declared::{EncodedValues, RowWriter};
use strandline_codecs::recast;
use strandline_columns::types::{flat, per_second};

const MILLIS_PER_DAY: i64 = 86_400_000;

/// The rows of a `RecordBatch`, cast to the few types that records are built from.
pub(super) struct RowEncoder {
    count: usize,
    key: KeyOrValueArrowArrays,
    value: KeyOrValueArrowArrays,
    partition: Option<ArrayRef>,
    timestamp: Option<Int64Array>,
    headers: Option<HeaderColumnValues>,
    tombstones: Option<BooleanArray>,
}

/// The Arrow data that keys or values are encoded from.
enum KeyOrValueArrowArrays {
    Cells(BinaryColumnValues),
    /// The columns of a JSON object.
    Object(Vec<ArrayRef>),
    /// The columns of a schema-encoded value, cast to the types that the writer expects.
    Schema(ArrayRef),
    /// For pre-encoded values: the index of this batch's first row in the whole table.
    Encoded(usize),
    Lacking,
}

/// A column whose cells are read as raw bytes.
enum BinaryColumnValues {
    Null,
    Small(BinaryArray),
    Large(LargeBinaryArray),
    View(BinaryViewArray),
    Fixed(FixedSizeBinaryArray),
}

/// Encodes the key or the value of each row.
enum KeyOrValueRowEncoder<'a> {
    Cells(&'a BinaryColumnValues),
    Object(JsonRowWriter<'a>),
    Schema(RowWriter<'a>),
    Encoded(&'a EncodedValues, usize, Vec<u8>),
    Lacking,
}

/// The flattened headers of all rows.
struct HeaderColumnValues {
    ends: OffsetBuffer<i64>,
    nulls: Option<NullBuffer>,
    keys: BinaryColumnValues,
    values: BinaryColumnValues,
    pair_nulls: Option<NullBuffer>,
}

/// The record for a row, or the error that prevented encoding it.
pub(super) type RowEncodeResult<'a> = Result<ProducerRecord<'a>, ClientError>;

impl ArrowProducePlan {
    /// Encodes each row of `batch` and passes the record, or the encoding error, to `sink`. Nothing is sent.
    ///
    /// # Errors
    /// An error if the columns do not match the plan's schema.
    pub fn each_record(
        &self,
        batch: &RecordBatch,
        topic: &str,
        mut sink: impl FnMut(usize, Result<ProducerRecord<'_>, ClientError>),
    ) -> Result<(), ArrowError> {
        let all = RowEncoder::new(self, batch, 0)?.for_each_record(self, topic, 0, |row, record| {
            sink(row, record);
            true
        });
        all.map(|_| ())
    }
}

impl RowEncoder {
    /// Casts the columns of `batch`, which must match the plan's schema. `first` is the index of the batch's first row
    /// in the whole table.
    pub(super) fn new(plan: &ArrowProducePlan, batch: &RecordBatch, first: usize) -> Result<RowEncoder, ArrowError> {
        let arrays_for = |encoding: &KeyOrValueEncodingPlan| -> Result<KeyOrValueArrowArrays, ArrowError> {
            Ok(match encoding {
                KeyOrValueEncodingPlan::Null => KeyOrValueArrowArrays::Cells(BinaryColumnValues::Null),
                KeyOrValueEncodingPlan::Column(index) => {
                    KeyOrValueArrowArrays::Cells(BinaryColumnValues::new(batch.column(*index))?)
                }
                KeyOrValueEncodingPlan::Object(object) => KeyOrValueArrowArrays::Object(
                    object.columns.iter().map(|index| batch.column(*index).clone()).collect(),
                ),
                KeyOrValueEncodingPlan::Schema(rows) => KeyOrValueArrowArrays::Schema(rows.prepared(batch)?),
                KeyOrValueEncodingPlan::Encoded(_) => KeyOrValueArrowArrays::Encoded(first),
                KeyOrValueEncodingPlan::Lacking => KeyOrValueArrowArrays::Lacking,
            })
        };

        let partition = match plan.partition {
            ResolvedPartitioning::Column(index) => Some(integers(batch.column(index))?),
            ResolvedPartitioning::ByKey | ResolvedPartitioning::At(_) => None,
        };
        let tombstones = plan.tombstones.map(|index| recast(&unpack(batch.column(index))?, &DataType::Boolean));

        Ok(RowEncoder {
            tombstones: tombstones.transpose()?.map(|marks| marks.as_boolean().clone()),
            count: batch.num_rows(),
            key: arrays_for(&plan.key)?,
            value: arrays_for(&plan.value)?,
            partition,
            timestamp: plan.timestamp.map(|index| to_unix_millis(batch.column(index), plan)).transpose()?,
            headers: plan.headers.map(|index| HeaderColumnValues::new(batch.column(index))).transpose()?.flatten(),
        })
    }

    /// Returns the number of rows.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Passes the record for each row to `sink`, starting at row `start`. Returns the index of the row for which `sink`
    /// returned `false`, or the row count if `sink` accepted every row.
    pub(super) fn for_each_record(
        &self,
        plan: &ArrowProducePlan,
        topic: &str,
        start: usize,
        mut sink: impl FnMut(usize, RowEncodeResult<'_>) -> bool,
    ) -> Result<usize, ArrowError> {
        let mut key = self.key.row_encoder(&plan.key)?;
        let mut value = self.value.row_encoder(&plan.value)?;
        let mut headers: Vec<Header<'_>> = Vec::new();
        let advice = plan.declaration_hint.as_deref();

        for row in start..self.count {
            headers.clear();
            let mut problem = self.headers.as_ref().and_then(|cells| cells.get(row, &mut headers).err());
            if plan.has_schema_id {
                // Drop a schema ID header copied from the source record: readers would prefer it to the new value's ID.
                headers.retain(|header| header.key != VALUE_HEADER);
            }
            if plan.has_key_id {
                headers.retain(|header| header.key != KEY_HEADER);
            }

            let partition = self.partition(&plan.partition, row).unwrap_or_else(|error| {
                problem = Some(error);
                None
            });
            let timestamp = self.timestamp.as_ref().filter(|times| times.is_valid(row)).map(|times| times.value(row));
            let is_tombstone = self.tombstones.as_ref().is_some_and(|marks| marks.is_valid(row) && marks.value(row));
            let key = key.get(row, None);
            let value = if is_tombstone { Ok(None) } else { value.get(row, advice) };
            let record = match (problem, key, value) {
                (None, Ok(key), Ok(value)) => {
                    Ok(ProducerRecord { topic, partition, timestamp, key, value, headers: &headers })
                }
                (Some(problem), ..) | (None, Err(problem), _) | (None, Ok(_), Err(problem)) => Err(problem),
            };

            if !sink(row, record) {
                return Ok(row);
            }
        }

        Ok(self.count)
    }

    /// Returns the partition for `row`, or `None` to let the producer's partitioner choose.
    #[inline(always)]
    fn partition(&self, target: &ResolvedPartitioning, row: usize) -> Result<Option<i32>, ClientError> {
        let Some(column) = &self.partition else {
            return Ok(match target {
                ResolvedPartitioning::At(partition) => Some(*partition),
                ResolvedPartitioning::ByKey | ResolvedPartitioning::Column(_) => None,
            });
        };
        if column.is_null(row) {
            return Ok(None);
        }

        let converted = match column.as_primitive_opt::<Int64Type>() {
            Some(column) => i32::try_from(column.value(row)).map_err(|_| column.value(row).to_string()),
            None => {
                let number = column.as_primitive::<UInt64Type>().value(row);
                i32::try_from(number).map_err(|_| number.to_string())
            }
        };
        converted.map(Some).map_err(|shown| {
            let message = format!("partition is {shown}: it must be from 0 to 2147483647");
            ClientError::Invalid(message.into())
        })
    }
}

impl KeyOrValueArrowArrays {
    /// Returns a row encoder for these arrays, which must have been prepared for `encoding`.
    fn row_encoder<'a>(&'a self, encoding: &'a KeyOrValueEncodingPlan) -> Result<KeyOrValueRowEncoder<'a>, ArrowError> {
        match (self, encoding) {
            (KeyOrValueArrowArrays::Object(columns), KeyOrValueEncodingPlan::Object(encoding)) => {
                Ok(KeyOrValueRowEncoder::Object(JsonRowWriter::new(encoding, columns)?))
            }
            (KeyOrValueArrowArrays::Schema(columns), KeyOrValueEncodingPlan::Schema(rows)) => {
                Ok(KeyOrValueRowEncoder::Schema(rows.writer(columns)))
            }
            (KeyOrValueArrowArrays::Encoded(first), KeyOrValueEncodingPlan::Encoded(values)) => {
                Ok(KeyOrValueRowEncoder::Encoded(values, *first, Vec::new()))
            }
            (KeyOrValueArrowArrays::Cells(cells), _) => Ok(KeyOrValueRowEncoder::Cells(cells)),
            (KeyOrValueArrowArrays::Lacking, _) => Ok(KeyOrValueRowEncoder::Lacking),
            (
                KeyOrValueArrowArrays::Object(_) | KeyOrValueArrowArrays::Schema(_) | KeyOrValueArrowArrays::Encoded(_),
                _,
            ) => Err(ArrowError::InvalidArgumentError("these rows were encoded for another plan".to_owned())),
        }
    }
}

impl KeyOrValueRowEncoder<'_> {
    /// Encodes the key or value of `row`, or returns `None` if it is null. `advice` is appended to any error message.
    #[inline]
    fn get(&mut self, row: usize, advice: Option<&str>) -> Result<Option<&[u8]>, ClientError> {
        let encoded = match self {
            KeyOrValueRowEncoder::Cells(cells) => return Ok(cells.get(row)),
            KeyOrValueRowEncoder::Object(objects) => objects.write(row).map(Some),
            KeyOrValueRowEncoder::Schema(writer) => writer.write(row).map_err(String::from),
            KeyOrValueRowEncoder::Encoded(values, first, buffer) => {
                values.value(*first + row, buffer).map_err(String::from)
            }
            KeyOrValueRowEncoder::Lacking => Err(NO_VALUE.to_owned()),
        };
        encoded.map_err(|reason| match advice {
            Some(advice) => ClientError::Invalid(format!("{reason}. {advice}").into()),
            None => ClientError::Invalid(reason.into()),
        })
    }
}

impl BinaryColumnValues {
    fn new(column: &ArrayRef) -> Result<BinaryColumnValues, ArrowError> {
        let flat = unpack(column)?;
        Ok(match cell_conversion(flat.data_type()) {
            Some(CellToBytesConversion::Null) => BinaryColumnValues::Null,
            Some(CellToBytesConversion::Bytes(kind)) => {
                let bytes = recast(&flat, &kind)?;
                match kind {
                    DataType::Binary => BinaryColumnValues::Small(bytes.as_binary().clone()),
                    DataType::LargeBinary => BinaryColumnValues::Large(bytes.as_binary().clone()),
                    DataType::BinaryView => BinaryColumnValues::View(bytes.as_binary_view().clone()),
                    _ => BinaryColumnValues::Fixed(bytes.as_fixed_size_binary().clone()),
                }
            }
            Some(CellToBytesConversion::Number(kind)) => BinaryColumnValues::Fixed(big_endian(&recast(&flat, &kind)?)?),
            None => {
                let message = format!("type {} cannot be converted to bytes", flat.data_type());
                return Err(ArrowError::InvalidArgumentError(message));
            }
        })
    }

    #[inline]
    fn get(&self, row: usize) -> Option<&[u8]> {
        match self {
            BinaryColumnValues::Null => None,
            BinaryColumnValues::Small(cells) => cells.is_valid(row).then(|| cells.value(row)),
            BinaryColumnValues::Large(cells) => cells.is_valid(row).then(|| cells.value(row)),
            BinaryColumnValues::View(cells) => cells.is_valid(row).then(|| cells.value(row)),
            BinaryColumnValues::Fixed(cells) => cells.is_valid(row).then(|| cells.value(row)),
        }
    }
}

impl HeaderColumnValues {
    /// Returns `None` if the column has the null type.
    fn new(column: &ArrayRef) -> Result<Option<HeaderColumnValues>, ArrowError> {
        let column = unpack(column)?;
        let (ends, nulls, pairs) = match column.data_type() {
            DataType::Null => return Ok(None),
            DataType::Map(..) => {
                let map = column.as_map();
                let ends: ScalarBuffer<i64> = map.offsets().iter().map(|end| i64::from(*end)).collect();
                (OffsetBuffer::new(ends), map.nulls().cloned(), Arc::new(map.entries().clone()) as ArrayRef)
            }
            DataType::List(item)
            | DataType::LargeList(item)
            | DataType::ListView(item)
            | DataType::LargeListView(item)
            | DataType::FixedSizeList(item, _) => {
                let lists = recast(&column, &DataType::LargeList(item.clone()))?;
                let lists: &LargeListArray = lists.as_list();
                (lists.offsets().clone(), lists.nulls().cloned(), lists.values().clone())
            }
            other => {
                let message = format!("the headers are {other}: they must be a list or a map");
                return Err(ArrowError::InvalidArgumentError(message));
            }
        };

        // If the column is a slice, cast only the entries in that slice.
        let first = ends[0];
        let last = ends[ends.len() - 1];
        let pairs = pairs.slice(first as usize, (last - first) as usize);
        let ends = OffsetBuffer::new(ends.iter().map(|end| end - first).collect());

        let Some(fields) = pairs.as_struct_opt() else {
            // The item type is null, which usually means that all lists are empty.
            let all_null = Some(NullBuffer::new_null(pairs.len()));
            return Ok(Some(HeaderColumnValues {
                ends,
                nulls,
                keys: BinaryColumnValues::Null,
                values: BinaryColumnValues::Null,
                pair_nulls: all_null,
            }));
        };

        let named =
            |name: &str, position: usize| fields.column_by_name(name).unwrap_or(fields.column(position)).clone();
        let (keys, values) = match column.data_type() {
            DataType::Map(..) => (fields.column(0).clone(), fields.column(1).clone()),
            _ => (named("key", 0), named("value", 1)),
        };
        let pairs = fields.nulls().cloned();
        Ok(Some(HeaderColumnValues {
            ends,
            nulls,
            keys: BinaryColumnValues::new(&keys)?,
            values: BinaryColumnValues::new(&values)?,
            pair_nulls: pairs,
        }))
    }

    /// Appends the headers of `row` to `headers`.
    fn get<'a>(&'a self, row: usize, headers: &mut Vec<Header<'a>>) -> Result<(), ClientError> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return Ok(());
        }
        for at in self.ends[row] as usize..self.ends[row + 1] as usize {
            if self.pair_nulls.as_ref().is_some_and(|nulls| nulls.is_null(at)) {
                return Err(ClientError::Invalid("one of the headers is null: omit it".into()));
            }
            let Some(key) = self.keys.get(at) else {
                return Err(ClientError::Invalid("the key of one of the headers is null: it must be text".into()));
            };
            headers.push(Header { key, value: self.values.get(at) });
        }
        Ok(())
    }
}

/// Expands dictionary and run-end encoded arrays. Strings and binary values become 16-byte views of the original
/// values, because full copies could exceed the maximum size of an array.
fn unpack(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let kind = match (array.data_type(), flat(array.data_type())) {
        (DataType::Dictionary(..) | DataType::RunEndEncoded(..), DataType::Utf8 | DataType::LargeUtf8) => {
            DataType::Utf8View
        }
        (DataType::Dictionary(..) | DataType::RunEndEncoded(..), DataType::Binary | DataType::LargeBinary) => {
            DataType::BinaryView
        }
        (_, kind) => kind,
    };
    match array.data_type() {
        DataType::RunEndEncoded(ends, _) => match ends.data_type() {
            DataType::Int16 => expand_runs::<Int16Type>(array, &kind),
            DataType::Int32 => expand_runs::<Int32Type>(array, &kind),
            _ => expand_runs::<Int64Type>(array, &kind),
        },
        _ => recast(array, &kind),
    }
}

/// Expands a run-end encoded array to type `kind`. The values are cast before they are expanded.
fn expand_runs<T: RunEndIndexType>(array: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    let Some(runs) = array.as_run_opt::<T>() else { return recast(array, kind) };
    let values = recast(&unpack(runs.values())?, kind)?;
    let rows: UInt64Array = (0..runs.len()).map(|row| runs.get_physical_index(row) as u64).collect();
    take(&values, &rows, None)
}

/// Casts an integer column to int64. A uint64 column is returned unchanged.
fn integers(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let flat = unpack(column)?;
    match flat.data_type() {
        DataType::UInt64 => Ok(flat),
        DataType::Null => Ok(new_null_array(&DataType::Int64, flat.len())),
        _ => recast(&flat, &DataType::Int64),
    }
}

/// Converts a time column to Unix milliseconds. If the plan has `only_timestamp`, flags any loss of precision there.
fn to_unix_millis(column: &ArrayRef, plan: &ArrowProducePlan) -> Result<Int64Array, ArrowError> {
    let flat = unpack(column)?;
    let per_second = match flat.data_type() {
        DataType::Timestamp(unit, _) => per_second(*unit),
        DataType::Date32 => {
            return Ok(flat.as_primitive::<Date32Type>().unary(|days| i64::from(days) * MILLIS_PER_DAY));
        }
        kind if kind.is_string() => return parse_millis(&flat, plan),
        _ => 1_000,
    };

    let numbers = recast(&flat, &DataType::Int64)?;
    let numbers = numbers.as_primitive::<Int64Type>();
    if flat.data_type().is_integer()
        && let Some(problem) = numbers.iter().flatten().find_map(not_millis)
    {
        return Err(ArrowError::ParseError(problem));
    }

    let divisor = per_second / 1_000;
    match (divisor, &plan.only_timestamp) {
        // The unit is already milliseconds.
        (1, _) => return Ok(numbers.clone()),
        // The unit is seconds, for which the integer division above yields 0.
        (0, _) => {
            let overflow =
                |seconds| format!("timestamp {seconds} is out of range: in milliseconds it must fit into 64 bits");
            return numbers.try_unary(|seconds| {
                seconds.checked_mul(1_000).ok_or_else(|| ArrowError::ComputeError(overflow(seconds)))
            });
        }
        // The key and value do not store this column, so the fractions of a millisecond are lost. Flag a warning.
        (_, Some(TimestampOnlyColumn { is_truncated, .. }))
            if numbers.iter().flatten().any(|number| number % divisor != 0) =>
        {
            *is_truncated.get_or_init(|| ())
        }
        _ => {}
    }

    Ok(numbers.unary(|number| number.div_euclid(divisor)))
}

/// Parses ISO 8601 strings into Unix milliseconds.
fn parse_millis(column: &ArrayRef, plan: &ArrowProducePlan) -> Result<Int64Array, ArrowError> {
    let parse = |text: &str| {
        let Some(nanos) = parse_nanos(text) else {
            let problem = format!("timestamp is {text:?}: expected ISO 8601, such as \"2026-01-31T12:00:00Z\"");
            return Err(ArrowError::ParseError(problem));
        };
        if let Some(column) = &plan.only_timestamp
            && nanos % 1_000_000 != 0
        {
            column.is_truncated.get_or_init(|| ());
        }
        // Years have four digits, so the cast cannot overflow.
        Ok(nanos.div_euclid(1_000_000) as i64)
    };

    let texts = recast(column, &DataType::LargeUtf8)?;
    texts.as_string::<i64>().iter().map(|text| text.map(parse).transpose()).collect()
}

/// Encodes numbers as big-endian bytes, as Kafka's serializers do.
fn big_endian(numbers: &ArrayRef) -> Result<FixedSizeBinaryArray, ArrowError> {
    fn bytes<T: ArrowPrimitiveType, const N: usize>(
        array: &ArrayRef,
        write: impl Fn(T::Native) -> [u8; N],
    ) -> Result<FixedSizeBinaryArray, ArrowError> {
        let array = array.as_primitive::<T>();
        let bytes: Vec<u8> = array.values().iter().flat_map(|number| write(*number)).collect();
        FixedSizeBinaryArray::try_new(N as i32, Buffer::from_vec(bytes), array.nulls().cloned())
    }
    match numbers.data_type() {
        DataType::Int16 => bytes::<Int16Type, 2>(numbers, i16::to_be_bytes),
        DataType::Int32 => bytes::<Int32Type, 4>(numbers, i32::to_be_bytes),
        DataType::Float32 => bytes::<Float32Type, 4>(numbers, f32::to_be_bytes),
        DataType::Float64 => bytes::<Float64Type, 8>(numbers, f64::to_be_bytes),
        _ => bytes::<Int64Type, 8>(numbers, i64::to_be_bytes),
    }
}
