//! Columns of maps whose keys are unique, as DuckDB and Iceberg require.

use std::collections::HashSet;

use arrow_array::cast::AsArray;
use arrow_array::{Array, BooleanArray, MapArray};
use arrow_buffer::OffsetBuffer;
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType};
use arrow_select::filter::filter;

/// The number of entries from which the keys of a map are looked up in a hash table.
const MANY: usize = 16;

/// Returns the maps with only the last entry of each key, which is the one that counts in Avro, Protobuf and JSON.
pub fn with_unique_keys(maps: MapArray) -> Result<MapArray, ArrowError> {
    let DataType::Map(entry, sorted) = maps.data_type() else { return Ok(maps) };
    if maps.offsets().lengths().all(|length| length < 2) {
        return Ok(maps);
    }
    let keys = cast(maps.keys(), &DataType::Utf8)?;
    let (keys, mut later) = (keys.as_string::<i32>(), HashSet::new());
    let (mut is_kept, mut lengths) = (vec![true; keys.len()], Vec::with_capacity(maps.len()));
    for (start, length) in maps.offsets().iter().zip(maps.offsets().lengths()) {
        let (start, end) = (*start as usize, *start as usize + length);
        for at in (start..end).rev().filter(|at| keys.is_valid(*at)) {
            is_kept[at] = match length < MANY {
                true => (at + 1..end).all(|other| keys.value(other) != keys.value(at)),
                false => later.insert(keys.value(at)),
            };
        }
        if length >= MANY {
            later.clear();
            later.shrink_to(length);
        }
        lengths.push(is_kept[start..end].iter().filter(|is_kept| **is_kept).count());
    }
    if !is_kept.contains(&false) {
        return Ok(maps);
    }
    let entries = filter(maps.entries(), &BooleanArray::from(is_kept))?.as_struct().clone();
    MapArray::try_new(entry.clone(), OffsetBuffer::from_lengths(lengths), entries, maps.nulls().cloned(), *sorted)
}
