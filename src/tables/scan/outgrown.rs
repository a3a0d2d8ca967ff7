//! Widens the columns of a table that is read in full, without reading the topic again.
//!
//! A part *outgrows* the inferred schema if it has a field or a type that the sample missed. The reader sets such parts
//! aside undecoded, and continues. All other rows fit the sampled types, so the sample and the outgrown parts together
//! determine the final types. The outgrown parts are then decoded, and the other rows are converted.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type, Int64Type};
use arrow_array::{
    Array, ArrayRef, ListArray, RecordBatch, RecordBatchOptions, StringArray, StructArray, new_null_array,
};
use arrow_schema::{DataType, SchemaRef};
use bytes::Bytes;
use strandline_codecs::catalog::ColumnForm;
use strandline_codecs::infer::SampleVisitor;
use strandline_columns::types::by_name;

use crate::ScanError;
use crate::decode_failures::DecodeWarnings;
use crate::parallel::{self, PartitionBatchRange};
use crate::rows::{ArrowRowsBuilder, DecodedArrowRows};
use crate::sample::{payload_columns, visit};
use crate::scan::{INFERRED_FROM, TopicScan};
use crate::schema::{ScanSchema, UntypedFields};

/// Outgrown parts may take this many bytes, plus [`BYTES_PER_DECODED_BYTE`] for each byte of the table so far. The
/// limit matters when a scan selects a small column from a large topic.
const FREE_BYTES: usize = 64 << 20;
const BYTES_PER_DECODED_BYTE: usize = 4;
/// Every integer up to this magnitude is exactly representable as a double.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

/// A part that has been set aside.
struct OutgrownPart {
    /// The number of rows before this part, excluding the rows of other outgrown parts.
    preceding_rows: usize,
    slices: Vec<PartitionBatchRange>,
}

/// The outgrown parts of one read.
#[derive(Default)]
pub(crate) struct OutgrownParts {
    parts: Vec<OutgrownPart>,
    fitting_rows: usize,
    stored_bytes: usize,
    decoded_bytes: usize,
    /// Whether the sample and the outgrown parts may be insufficient to determine the types.
    is_inconclusive: bool,
}

/// The result of [`ScanReader::widen`](crate::ScanReader::widen).
#[derive(Debug)]
pub enum Widening {
    /// The widened scan, and all its rows.
    Complete(TopicScan, Vec<RecordBatch>),
    /// The widened scan, which must be read again. For example, a float column that becomes text needs the original
    /// digits.
    TypesOnly(TopicScan),
    /// The types must be inferred from all records, with [`TopicScan::widened`].
    Inconclusive,
}

impl OutgrownParts {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Accepts the next part and its decoded rows. Returns the rows if they fit, or `None` if the part was set aside.
    ///
    /// # Errors
    /// [`ScanError::Outgrown`] if reading on would be useless, because the topic must be read again anyway.
    pub(crate) fn accept(
        &mut self,
        mut slices: Vec<PartitionBatchRange>,
        rows: DecodedArrowRows,
    ) -> Result<Option<DecodedArrowRows>, ScanError> {
        self.decoded_bytes += rows.batch.columns().iter().map(|column| used_bytes(column)).sum::<usize>();
        // A part is outgrown if it has a field or a type that the inferred schema does not cover.
        let fitting = if rows.is_outgrown() {
            // A slice would keep its whole fetch response in memory.
            for slice in &mut slices {
                slice.bytes = Bytes::copy_from_slice(&slice.bytes);
                self.stored_bytes += slice.bytes.len();
            }
            self.parts.push(OutgrownPart { preceding_rows: self.fitting_rows, slices });
            // If the stored parts are much larger than the table, give up and read the topic again to bound memory use.
            self.is_inconclusive |= self.stored_bytes > FREE_BYTES + BYTES_PER_DECODED_BYTE * self.decoded_bytes;
            None
        } else {
            self.fitting_rows += rows.batch.num_rows();
            // An outgrown part may contain an earlier error, which must be reported first.
            self.is_inconclusive |= rows.has_loose_values || (rows.error.is_some() && !self.is_empty());
            Some(rows)
        };

        if self.is_inconclusive && !self.is_empty() { Err(ScanError::Outgrown) } else { Ok(fitting) }
    }

    /// Widens `scan`, whose reader decoded `fitting` with `scan_schema`. Adds the outgrown parts' warnings to
    /// `notices`.
    pub(crate) fn widen(
        self,
        scan: &TopicScan,
        scan_schema: &ScanSchema,
        fitting: Vec<RecordBatch>,
        notices: &mut DecodeWarnings,
    ) -> Result<Widening, ScanError> {
        if self.is_inconclusive {
            return Ok(Widening::Inconclusive);
        }
        let sample = scan.sample(INFERRED_FROM as u64);
        let widened = scan.widened_from(&|form, visitor| {
            sample.for_each_payload(form, visitor)?;
            self.for_each_payload(scan, form, visitor)
        })?;
        let has_all_rows = fitting.iter().map(RecordBatch::num_rows).sum::<usize>() == self.fitting_rows;
        let scan_schema = ScanSchema { binary: scan_schema.binary, ..widened.scan_schema.clone() };
        let schema = scan_schema.schema();

        // Convert the batches that fit the old schema. If any is missing or cannot be converted, only the types are
        // returned.
        let converted: Option<Vec<_>> = fitting.into_iter().map(|batch| widen_batch(&batch, &schema)).collect();
        let converted = match converted {
            Some(converted) if has_all_rows && scan.scan_schema.displaced_column(&scan_schema).is_none() => converted,
            _ => return Ok(Widening::TypesOnly(widened)),
        };

        // Decode the parts that did not fit with the wider schema, and merge them back in their original order.
        let decoded = parallel::map(self.parts, |part| {
            Ok::<_, ScanError>((part.preceding_rows, decode(scan, &scan_schema, part.slices)?))
        });
        let mut converted = converted.into_iter();
        let mut converted_rows = 0;
        let mut batches = Vec::new();
        for part in decoded {
            let (preceding_rows, rows) = part?;
            if rows.is_outgrown() {
                return Ok(Widening::Inconclusive);
            }
            if let Some(error) = rows.error {
                return Err(error);
            }
            while converted_rows < preceding_rows
                && let Some(batch) = converted.next()
            {
                converted_rows += batch.num_rows();
                batches.push(batch);
            }

            notices.add(rows.notices);
            let count = rows.batch.num_rows();
            let starts = (0..count).step_by(scan.batch_rows);
            batches.extend(starts.map(|start| rows.batch.slice(start, scan.batch_rows.min(count - start))));
        }
        batches.extend(converted);
        Ok(Widening::Complete(widened, batches))
    }

    fn for_each_payload(
        &self,
        scan: &TopicScan,
        form: ColumnForm,
        visitor: SampleVisitor<'_>,
    ) -> Result<(), ScanError> {
        let columns = payload_columns();
        for part in &self.parts {
            visit(&decode(scan, &columns, part.slices.clone())?.batch, form, visitor)?;
        }
        Ok(())
    }
}

fn decode(
    scan: &TopicScan,
    scan_schema: &ScanSchema,
    slices: Vec<PartitionBatchRange>,
) -> Result<DecodedArrowRows, ScanError> {
    let mut rows = ArrowRowsBuilder::new(scan_schema, scan_schema.schema(), usize::MAX, UntypedFields::AsNull);
    rows.times = scan.times;
    rows.keys = scan.keys.clone();
    slices.into_iter().try_for_each(|slice| slice.add_to(&mut rows))?;
    let mut rows = rows.finish()?;
    rows.batch = crate::column::compacted(rows.batch)?;
    Ok(rows)
}

/// Returns the size of a column, excluding the fetch responses that its views point into.
fn used_bytes(column: &dyn Array) -> usize {
    match column.data_type() {
        DataType::BinaryView | DataType::Utf8View => size_of::<u128>() * column.len(),
        _ => column.get_buffer_memory_size(),
    }
}

/// Converts rows to a wider schema. Returns `None` if decoding their records again could give different values.
fn widen_batch(batch: &RecordBatch, schema: &SchemaRef) -> Option<RecordBatch> {
    let columns = widen_array(&StructArray::from(batch.clone()), &DataType::Struct(schema.fields().clone()))?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(schema.clone(), columns.as_struct().columns().to_vec(), &options).ok()
}

/// Converts `array` to the wider type `wanted`. Returns `None` if the conversion is unsupported or would lose data.
fn widen_array(array: &dyn Array, wanted: &DataType) -> Option<ArrayRef> {
    Some(match (array.data_type(), wanted) {
        (current, _) if current == wanted => array.slice(0, array.len()),
        _ if array.logical_null_count() == array.len() => new_null_array(wanted, array.len()),
        (DataType::Struct(current_fields), DataType::Struct(fields)) => {
            let array = array.as_struct();
            let mut indexes = by_name(current_fields);
            let mut columns = Vec::with_capacity(fields.len());
            for field in fields {
                columns.push(match indexes.remove(field.name().as_str()) {
                    Some(index) => widen_array(array.column(index), field.data_type())?,
                    None => new_null_array(field.data_type(), array.len()),
                });
            }
            // Any field that is left over has no place in the new type.
            if !indexes.is_empty() {
                return None;
            }

            let nulls = array.nulls().cloned();
            Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, array.len()).ok()?)
        }
        (DataType::List(_), DataType::List(item)) => {
            let lists = array.as_list::<i32>();
            let items = widen_array(lists.values(), item.data_type())?;
            Arc::new(ListArray::try_new(item.clone(), lists.offsets().clone(), items, lists.nulls().cloned()).ok()?)
        }
        // A reader may return cached strings as views.
        (DataType::Utf8View, DataType::Utf8) => Arc::new(StringArray::from_iter(array.as_string_view())),
        (DataType::Int32, DataType::Int64) => {
            Arc::new(array.as_primitive::<Int32Type>().unary::<_, Int64Type>(i64::from))
        }
        (DataType::Int64, DataType::Float64) => {
            let integers = array.as_primitive::<Int64Type>();
            if integers.values().iter().any(|integer| integer.unsigned_abs() > MAX_EXACT_INTEGER) {
                return None;
            }
            Arc::new(integers.unary::<_, Float64Type>(|integer| integer as f64))
        }
        _ => return None,
    })
}
