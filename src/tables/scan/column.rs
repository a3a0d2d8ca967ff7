//! Builds a column of keys or values: collects the cells record by record, and returns an Arrow array.
//!
//! Cells are validated in bulk when the column is finished. Rows are checked individually only if that validation
//! fails.

use std::sync::Arc;

use arrow_array::builder::{ArrayBuilder, BinaryViewBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int16Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, BinaryViewArray, PrimitiveArray, RecordBatch};
use arrow_buffer::{Buffer, NullBuffer, NullBufferBuilder, ScalarBuffer};
use arrow_data::MAX_INLINE_VIEW_LEN;
use arrow_schema::ArrowError;
use strandline_columns::byte_array;

use super::cell_bytes::{CellBuffers, CellBytes};
use super::schema::{Binary, PrimitiveSerdeFormat};

/// The collected cells of a column.
enum ColumnValueBuffer {
    /// Arrow views of 16 bytes each. A view holds either a short value inline, or the value's length, prefix and
    /// location. `block` is the index and the address of the buffer that values are currently read from.
    Views { views: BinaryViewBuilder, block: Option<(u32, usize)> },
    /// The concatenated values, and the end offset of each value.
    Run { ends: Vec<i64>, bytes: CellBytes },
    /// Values of a fixed width, in their original big-endian format.
    Fixed { width: usize, bytes: Vec<u8> },
}

/// Builds an Arrow column from record keys or values.
pub(super) struct ColumnBuilder {
    decoding: PrimitiveSerdeFormat,
    binary: Binary,
    cells: ColumnValueBuffer,
    nulls: NullBufferBuilder,
    /// The rows whose length does not match the fixed width.
    invalid_rows: Vec<InvalidRow>,
}

/// A finished column, with the rows that failed to decode. Those rows are null in the column.
pub(super) struct DecodedArrowColumn {
    pub(super) array: ArrayRef,
    pub(super) invalid_rows: Vec<InvalidRow>,
}

/// A row whose raw bytes could not be decoded.
pub(super) struct InvalidRow {
    pub(super) row: usize,
    pub(super) bytes: Vec<u8>,
}

impl ColumnBuilder {
    pub(super) fn new(decoding: PrimitiveSerdeFormat, binary: Binary) -> ColumnBuilder {
        let cells = match (decoding.width(), binary) {
            (Some(width), _) => ColumnValueBuffer::Fixed { width, bytes: Vec::new() },
            (None, Binary::View) => ColumnValueBuffer::Views { views: BinaryViewBuilder::new(), block: None },
            (None, _) => ColumnValueBuffer::Run { ends: vec![0], bytes: CellBytes::default() },
        };
        ColumnBuilder { decoding, binary, cells, nulls: NullBufferBuilder::new(0), invalid_rows: Vec::new() }
    }

    /// Declares that the following values are slices of `buffer`. Returns whether the column keeps the buffer, to store
    /// views into it. Until the first call, a column of views copies its values.
    pub(super) fn start_block(&mut self, buffer: &Buffer) -> bool {
        let ColumnValueBuffer::Views { views, block } = &mut self.cells else { return false };
        *block = Some((views.append_block(buffer.clone()), buffer.as_ptr() as usize));
        true
    }

    pub(super) fn copied_bytes(&self) -> usize {
        match &self.cells {
            ColumnValueBuffer::Views { views, .. } => views.len() * 16,
            ColumnValueBuffer::Run { bytes, .. } => bytes.len(),
            ColumnValueBuffer::Fixed { bytes, .. } => bytes.len(),
        }
    }

    /// Takes the memory for contiguous values from `buffers`.
    pub(super) fn use_buffers(&mut self, buffers: &CellBuffers) {
        if let ColumnValueBuffer::Run { bytes, .. } = &mut self.cells {
            bytes.buffers = Some(buffers.clone());
        }
    }

    /// Appends a value.
    #[inline(always)]
    pub(super) fn push(&mut self, value: Option<&[u8]>) {
        match (&mut self.cells, value) {
            (ColumnValueBuffer::Views { views, block }, Some(value)) => return push_view(views, *block, value),
            (ColumnValueBuffer::Views { views, .. }, None) => return views.append_null(),
            (ColumnValueBuffer::Run { ends, bytes }, value) => {
                bytes.extend_from_slice(value.unwrap_or_default());
                ends.push(bytes.len() as i64);
            }
            (ColumnValueBuffer::Fixed { width, bytes }, Some(value)) if value.len() == *width => {
                bytes.extend_from_slice(value)
            }
            (ColumnValueBuffer::Fixed { width, bytes }, value) => {
                // A null, or a value of the wrong width, still occupies one slot. The latter is reported as invalid.
                if let Some(value) = value {
                    self.invalid_rows.push(InvalidRow { row: self.nulls.len(), bytes: value.to_vec() });
                }
                bytes.resize(bytes.len() + *width, 0);
                return self.nulls.append_null();
            }
        }

        match value {
            Some(_) => self.nulls.append_non_null(),
            None => self.nulls.append_null(),
        }
    }

    /// Returns the column.
    pub(super) fn finish(mut self) -> Result<DecodedArrowColumn, ArrowError> {
        let nulls = self.nulls.finish();
        let is_text = self.decoding == PrimitiveSerdeFormat::Utf8;
        match self.cells {
            ColumnValueBuffer::Fixed { bytes, .. } => Ok(DecodedArrowColumn {
                array: number_column(self.decoding, &bytes, nulls),
                invalid_rows: self.invalid_rows,
            }),
            ColumnValueBuffer::Views { mut views, .. } => {
                let array = without_unused_blocks(views.finish())?;
                if !is_text {
                    return Ok(DecodedArrowColumn { array: Arc::new(array), invalid_rows: Vec::new() });
                }

                // Validate the whole column first, and search row by row only if that fails.
                let bad = match array.clone().to_string_view() {
                    Ok(array) => return Ok(DecodedArrowColumn { array: Arc::new(array), invalid_rows: Vec::new() }),
                    Err(_) => invalid_utf8_rows((0..array.len()).map(|row| array.value(row))),
                };

                let nulls = without(array.nulls(), array.len(), &bad);
                // Arrow requires valid UTF-8 even in null cells, so replace the invalid views with empty ones.
                let mut views = array.views().to_vec();
                for InvalidRow { row, .. } in &bad {
                    views[*row] = 0;
                }
                let array = BinaryViewArray::try_new(views.into(), array.data_buffers().to_vec(), nulls)?;
                Ok(DecodedArrowColumn { array: Arc::new(array.to_string_view()?), invalid_rows: bad })
            }
            ColumnValueBuffer::Run { ends, bytes } => {
                contiguous_column(ends, bytes.finish(), nulls, is_text, self.binary)
            }
        }
    }
}

/// Copies the batch's view columns into compact buffers if they use less than a quarter of the blocks they keep alive.
pub(super) fn compacted(batch: RecordBatch) -> Result<RecordBatch, ArrowError> {
    let views = |column: &ArrayRef| {
        column.as_binary_view_opt().cloned().or_else(|| Some(column.as_string_view_opt()?.clone().to_binary_view()))
    };
    let view_columns = || batch.columns().iter().filter_map(views);

    // Keys and values share their blocks.
    let retained_bytes =
        view_columns().map(|views| views.data_buffers().iter().map(Buffer::len).sum()).max().unwrap_or(0);
    if 4 * view_columns().map(|views| views.total_buffer_bytes_used()).sum::<usize>() >= retained_bytes {
        return Ok(batch);
    }

    let copy = |column: &ArrayRef| match views(column) {
        Some(views) => arrow_cast::cast(&views.gc(), column.data_type()),
        None => Ok(column.clone()),
    };
    RecordBatch::try_new(batch.schema(), batch.columns().iter().map(copy).collect::<Result<_, _>>()?)
}

/// Appends a view of `value`, which must be a slice of `block` if there is one.
///
/// The builder checks each view while its value is in the CPU cache. Validating a finished array would cost a cache
/// miss per row.
#[inline(always)]
fn push_view(views: &mut BinaryViewBuilder, block: Option<(u32, usize)>, value: &[u8]) {
    // A block is smaller than 4 GiB, so the offset and the length fit in a `u32`.
    let is_viewed = block.is_some_and(|(index, address)| {
        let offset = (value.as_ptr() as usize).wrapping_sub(address);
        views.try_append_view(index, offset as u32, value.len() as u32).is_ok()
    });
    debug_assert_eq!(is_viewed, block.is_some(), "the value lies within the current block");
    if !is_viewed {
        views.append_value(value);
    }
}

/// Drops the blocks if all values are inline: a null or empty block in the list breaks Arrow importers.
fn without_unused_blocks(array: BinaryViewArray) -> Result<BinaryViewArray, ArrowError> {
    if array.null_count() == array.len() {
        return Ok(BinaryViewArray::new_null(array.len()));
    }
    if array.views().iter().any(|view| *view as u32 > MAX_INLINE_VIEW_LEN) {
        return Ok(array);
    }
    let (views, _, nulls) = array.into_parts();
    BinaryViewArray::try_new(views, Vec::<Buffer>::new(), nulls)
}

fn invalid_utf8_rows<'a>(values: impl Iterator<Item = &'a [u8]>) -> Vec<InvalidRow> {
    let bad = values.enumerate().filter(|(_, value)| std::str::from_utf8(value).is_err());
    bad.map(|(row, value)| InvalidRow { row, bytes: value.to_vec() }).collect()
}

/// Returns the null buffer, with `rows` set to null as well.
fn without(nulls: Option<&NullBuffer>, len: usize, rows: &[InvalidRow]) -> Option<NullBuffer> {
    let mut valid: Vec<bool> = (0..len).map(|row| nulls.is_none_or(|nulls| nulls.is_valid(row))).collect();
    rows.iter().for_each(|invalid| valid[invalid.row] = false);
    Some(NullBuffer::from(valid))
}

/// Builds a string or binary column from contiguous `values` and their offsets, `ends`. In a string column, cells with
/// invalid UTF-8 become null and are reported as invalid rows.
fn contiguous_column(
    ends: Vec<i64>,
    values: Buffer,
    nulls: Option<NullBuffer>,
    is_text: bool,
    binary: Binary,
) -> Result<DecodedArrowColumn, ArrowError> {
    let build = |nulls: Option<NullBuffer>, values: Buffer| match binary {
        Binary::Small => {
            let ends: Result<Vec<i32>, _> = ends.iter().map(|end| i32::try_from(*end)).collect();
            byte_array(is_text, ends.map_err(|_| ArrowError::OffsetOverflowError(values.len()))?, values, nulls)
        }
        _ => byte_array(is_text, ends.clone(), values, nulls),
    };

    let array = build(nulls.clone(), values.clone());
    if array.is_ok() || !is_text {
        return Ok(DecodedArrowColumn { array: array?, invalid_rows: Vec::new() });
    }

    let rows = ends.len() - 1;
    let bad = invalid_utf8_rows((0..rows).map(|row| &values[ends[row] as usize..ends[row + 1] as usize]));
    // Arrow requires valid UTF-8 even in null cells.
    let mut sanitized = values.to_vec();
    for InvalidRow { row, .. } in &bad {
        sanitized[ends[*row] as usize..ends[*row + 1] as usize].fill(b'?');
    }
    let array = build(without(nulls.as_ref(), rows, &bad), Buffer::from_vec(sanitized))?;
    Ok(DecodedArrowColumn { array, invalid_rows: bad })
}

fn number_column(decoding: PrimitiveSerdeFormat, bytes: &[u8], nulls: Option<NullBuffer>) -> ArrayRef {
    fn array<T: ArrowPrimitiveType, const N: usize>(
        bytes: &[u8],
        nulls: Option<NullBuffer>,
        read: fn([u8; N]) -> T::Native,
    ) -> ArrayRef {
        let (values, _) = bytes.as_chunks::<N>();
        let values: ScalarBuffer<T::Native> = values.iter().map(|bytes| read(*bytes)).collect();
        Arc::new(PrimitiveArray::<T>::new(values, nulls))
    }
    match decoding {
        PrimitiveSerdeFormat::Int16 => array::<Int16Type, 2>(bytes, nulls, i16::from_be_bytes),
        PrimitiveSerdeFormat::Int32 => array::<Int32Type, 4>(bytes, nulls, i32::from_be_bytes),
        PrimitiveSerdeFormat::Float32 => array::<Float32Type, 4>(bytes, nulls, f32::from_be_bytes),
        PrimitiveSerdeFormat::Float64 => array::<Float64Type, 8>(bytes, nulls, f64::from_be_bytes),
        // Binary and text have no fixed width, so they never reach this function.
        PrimitiveSerdeFormat::Int64 | PrimitiveSerdeFormat::Binary | PrimitiveSerdeFormat::Utf8 => {
            array::<Int64Type, 8>(bytes, nulls, i64::from_be_bytes)
        }
    }
}
