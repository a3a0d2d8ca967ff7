//! Supports declared column types that the Avro and Protobuf decoders do not produce.
//!
//! DataFrame schemas often contain such types: small integers and floats, categoricals, and large or fixed-size lists.
//! Values are decoded as a wider type, and then cast to the declared type. Only a float may be rounded.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float16Type, Float64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, UInt64Array, make_array};
use arrow_schema::{ArrowError, DataType, Field, Fields, Schema, SchemaRef};
use arrow_select::nullif::nullif;
use arrow_select::take::take;
use strandline_codecs::recast;
use strandline_columns::types::{children, item_of, names, retyped, with_children};
use strandline_columns::{BadValue, MismatchReason};

/// Returns the `declared` schema with each type replaced by one that the decoders support.
pub(super) fn decodable(declared: &Schema) -> SchemaRef {
    let fields: Fields =
        declared.fields().iter().map(|field| retyped(field, decodable_type(field.data_type()))).collect();
    Arc::new(Schema::new(fields))
}

/// Returns whether a declared column is decoded as another type.
pub(super) fn needs_cast(declared: &Field) -> bool {
    decodable_type(declared.data_type()) != *declared.data_type()
}

fn decodable_type(kind: &DataType) -> DataType {
    use DataType::*;
    match (kind, item_of(kind)) {
        (Int8 | Int16 | UInt8 | UInt16 | UInt32, _) => Int64,
        (Float16, _) => Float64,
        (Dictionary(_, values), _) if *kind != names() => decodable_type(values),
        (_, Some(item)) => List(retyped(item, decodable_type(item.data_type()))),
        _ => with_children(kind, |_, child| decodable_type(child.data_type())),
    }
}

/// Casts a decoded column to its declared type. A value that does not fit becomes null, and is added to `bad` with
/// its `raw` bytes.
pub(super) fn narrow(
    column: &ArrayRef,
    declared: &Field,
    raw: &[Vec<u8>],
    bad: &mut Vec<BadValue>,
) -> Result<ArrayRef, ArrowError> {
    let kind = declared.data_type();
    if let Ok(cast) = checked_cast(column, kind) {
        return Ok(cast);
    }

    let mut kept = Vec::with_capacity(column.len());
    for row in 0..column.len() {
        // A slice of a list would still contain the other rows' items.
        let cell = take(column, &UInt64Array::from(vec![row as u64]), None)?;
        let cast = checked_cast(&cell, kind);
        kept.push(cast.is_ok().then_some(row as u64));
        if let Err(error) = cast {
            let reason =
                MismatchReason::Value(format!("field {} does not fit its declared type: {error}", declared.name()));
            bad.push(BadValue { row, bytes: raw.get(row).cloned().unwrap_or_default(), reason });
        }
    }
    recast(&take(column, &UInt64Array::from(kept), None)?, kind)
}

/// Replaces empty lists with nulls if the declared type is a fixed-size list. Protobuf writes both in the same way.
pub(super) fn with_null_vectors(column: &ArrayRef, declared: &Field) -> Result<ArrayRef, ArrowError> {
    let (Some(lists), DataType::FixedSizeList(_, 1..)) = (column.as_list_opt::<i32>(), declared.data_type()) else {
        return Ok(column.clone());
    };
    let is_empty: Vec<bool> = lists.offsets().lengths().map(|length| length == 0).collect();
    nullif(column, &BooleanArray::from(is_empty))
}

/// Like [`recast`], which turns a number that overflows float16 into infinity.
fn checked_cast(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    let cast = recast(column, kind)?;
    if has_float16(kind) && count_infinite(&cast) > count_infinite(column) {
        return Err(ArrowError::CastError("a number is too large for float16".to_owned()));
    }
    Ok(cast)
}

fn has_float16(kind: &DataType) -> bool {
    *kind == DataType::Float16 || children(kind).iter().any(|child| has_float16(child.data_type()))
}

fn count_infinite(array: &dyn Array) -> usize {
    if let Some(floats) = array.as_primitive_opt::<Float16Type>() {
        return floats.iter().flatten().filter(|float| float.is_infinite()).count();
    }
    if let Some(floats) = array.as_primitive_opt::<Float64Type>() {
        return floats.iter().flatten().filter(|float| float.is_infinite()).count();
    }
    array.to_data().child_data().iter().map(|child| count_infinite(&make_array(child.clone()))).sum()
}
