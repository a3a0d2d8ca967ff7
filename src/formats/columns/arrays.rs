//! Builds string, binary and map arrays from the buffers that the column builders have collected.

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BinaryViewArray, BooleanArray, GenericBinaryArray, GenericStringArray, MapArray, OffsetSizeTrait,
    StringViewArray, StructArray,
};
use arrow_buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, FieldRef};
use arrow_select::filter::filter;

use crate::types::{children, flat};

/// Maps with at least this many entries use a hash set to detect duplicate keys.
const HASH_LOOKUP_THRESHOLD: usize = 16;

type Nulls = Option<NullBuffer>;
type Assembled = Result<ArrayRef, ArrowError>;

/// Builds a string or binary array. `ends` holds the offsets, starting with 0, and `O` determines their width.
pub fn byte_array<O: OffsetSizeTrait>(is_text: bool, ends: Vec<O>, bytes: Buffer, nulls: Nulls) -> Assembled {
    let ends = OffsetBuffer::new(ends.into());
    Ok(if is_text {
        Arc::new(GenericStringArray::try_new(ends, bytes, nulls)?)
    } else {
        Arc::new(GenericBinaryArray::try_new(ends, bytes, nulls)?)
    })
}

/// Like [`byte_array`], but uses views or 64-bit offsets if `kind` requires them. Arrow's cast would do the same, but
/// is compiled without optimizations by `pip install .`.
pub fn byte_array_as(kind: &DataType, ends: Vec<i32>, bytes: Buffer, nulls: Nulls) -> Assembled {
    let is_text = flat(kind).is_string();
    if matches!(kind, DataType::LargeUtf8 | DataType::LargeBinary) {
        return byte_array(is_text, ends.into_iter().map(i64::from).collect(), bytes, nulls);
    }
    let array = byte_array(is_text, ends, bytes, nulls)?;
    Ok(match kind {
        DataType::Utf8View => Arc::new(StringViewArray::from(array.as_string::<i32>())),
        DataType::BinaryView => Arc::new(BinaryViewArray::from(array.as_binary::<i32>())),
        _ => array,
    })
}

/// Builds a map array from flattened keys and values. DuckDB and Iceberg require unique keys, so only the last entry
/// for each key is kept, which matches Avro, Protobuf and JSON semantics.
pub fn map_array(entry: FieldRef, sorted: bool, ends: Vec<i32>, pair: [ArrayRef; 2], nulls: Nulls) -> Assembled {
    let entries = StructArray::try_new(children(entry.data_type()).into(), pair.into(), None)?;
    let maps = MapArray::try_new(entry.clone(), OffsetBuffer::new(ends.into()), entries, nulls.clone(), sorted)?;
    if maps.offsets().lengths().all(|length| length < 2) {
        return Ok(Arc::new(maps));
    }

    let keys = cast(maps.keys(), &DataType::Utf8)?;
    let keys = keys.as_string::<i32>();
    let mut seen_keys = HashSet::new();
    let mut is_kept = vec![true; keys.len()];
    let mut lengths = Vec::with_capacity(maps.len());
    for (start, length) in maps.offsets().iter().zip(maps.offsets().lengths()) {
        let start = *start as usize;
        let end = start + length;
        // Walk backwards, so that the last entry for each key is the one kept.
        for index in (start..end).rev().filter(|index| keys.is_valid(*index)) {
            is_kept[index] = if length < HASH_LOOKUP_THRESHOLD {
                (index + 1..end).all(|other| keys.value(other) != keys.value(index))
            } else {
                seen_keys.insert(keys.value(index))
            };
        }
        if length >= HASH_LOOKUP_THRESHOLD {
            seen_keys.clear();
            seen_keys.shrink_to(length);
        }
        lengths.push(is_kept[start..end].iter().filter(|is_kept| **is_kept).count());
    }

    if !is_kept.contains(&false) {
        return Ok(Arc::new(maps));
    }
    let entries = filter(maps.entries(), &BooleanArray::from(is_kept))?.as_struct().clone();
    Ok(Arc::new(MapArray::try_new(entry, OffsetBuffer::from_lengths(lengths), entries, nulls, sorted)?))
}
