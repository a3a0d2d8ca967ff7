//! Prepares a DataFrame's columns for the encoder.
//!
//! Each column is losslessly cast to the widest type in its family, such as `Int64` for small integers. Whether a value
//! fits its schema field is then checked row by row. The column type cannot decide that, because Python integers arrive
//! as int64 and Python times as microseconds, regardless of the topic's schema.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, LargeStringArray, make_array};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{ArrowError, DataType, Field};
use strandline_columns::encoder::{Encoder, Format, UUID};
use strandline_columns::types::{children, flat, item_of, retyped, with_children};
use strandline_json::raw;
use strandline_json::write::Style;

use crate::column_hints::has_union;

/// Returns the widest type in the same family as `kind`. Dates and times become their underlying integer types.
pub(crate) fn widest(kind: &DataType) -> DataType {
    use DataType::*;
    let kind = flat(kind);
    match kind {
        UInt64 => UInt64,
        Date32 | Time32(_) => Int32,
        Date64 | Time64(_) | Timestamp(..) | Duration(_) => Int64,
        Decimal32(precision, scale) | Decimal64(precision, scale) => Decimal128(precision, scale),
        Binary | BinaryView | FixedSizeBinary(_) => LargeBinary,
        Utf8 | Utf8View => LargeUtf8,
        Union(fields, mode) => {
            Union(fields.iter().map(|(id, child)| (id, retyped(child, widest(child.data_type())))).collect(), mode)
        }
        _ if kind.is_integer() => Int64,
        _ if kind.is_floating() => Float64,
        _ => match item_of(&kind) {
            // Keep `Float32` items: float lists are written in bulk, so widening them would cost more than writing
            // them.
            Some(item) if *item.data_type() == Float32 => LargeList(Arc::new(Field::new("item", Float32, true))),
            Some(item) => LargeList(Arc::new(Field::new("item", widest(item.data_type()), true))),
            None => with_children(&kind, |_, field| widest(field.data_type())),
        },
    }
}

/// Casts a column, including the children of unions. An out-of-range value is an error instead of becoming null.
///
/// # Errors
/// Fails if a value is out of range or the cast is unsupported.
pub fn recast(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    if column.data_type() == kind {
        return Ok(column.clone());
    }

    // Arrow's cast gives the same result, but is compiled without optimizations by `pip install .`.
    match (column.data_type(), kind) {
        (DataType::Int32, DataType::Int64) => {
            return Ok(Arc::new(column.as_primitive::<Int32Type>().unary::<_, Int64Type>(i64::from)));
        }
        (DataType::Float32, DataType::Float64) => {
            return Ok(Arc::new(column.as_primitive::<Float32Type>().unary::<_, Float64Type>(f64::from)));
        }
        (DataType::Utf8View, DataType::LargeUtf8) => {
            return Ok(Arc::new(LargeStringArray::from_iter(column.as_string_view())));
        }
        _ => {}
    }

    if !has_union(kind) {
        return cast_with_options(column, kind, &CastOptions { safe: false, ..CastOptions::default() });
    }

    // The type contains a union, so cast the children one by one and reassemble the array.
    let data = column.to_data();
    let parts = data.child_data().iter().zip(children(kind));
    let parts = parts.map(|(part, field)| Ok(recast(&make_array(part.clone()), field.data_type())?.to_data()));
    let parts = parts.collect::<Result<_, ArrowError>>()?;
    data.into_builder().data_type(kind.clone()).child_data(parts).build().map(make_array)
}

/// Follows unions down to the child array and row that store a cell.
fn resolved(mut column: &ArrayRef, mut row: usize) -> (&ArrayRef, usize) {
    while let Some(union) = column.as_union_opt() {
        column = union.child(union.type_id(row));
        row = union.value_offset(row);
    }
    (column, row)
}

/// Returns whether a cell is null, including in unions and null-typed columns.
pub(crate) fn is_null(column: &ArrayRef, row: usize) -> bool {
    let (column, row) = resolved(column, row);
    column.data_type().is_null() || column.is_null(row)
}

/// Converts a cell to a string: strings are unchanged, and other values become JSON. `own` is the cell's type before
/// casting.
pub(crate) fn as_text(column: &ArrayRef, row: usize, own: &DataType) -> Result<Option<String>, String> {
    let cell = recast(&column.slice(row, 1), own).map_err(|error| error.to_string())?;
    let field = Field::new("", own.clone(), true).with_metadata([("ARROW:extension:name", UUID)]);
    let mut format = Format::from(Style::Stable);
    // Allow non-finite floats, which would otherwise be written as null and lost.
    format.options.allow_nan = own.is_floating();
    let mut json = Vec::new();
    Encoder::new(&field, &cell, format)
        .ok_or_else(|| format!("JSON does not support the type {own}"))?
        .write(0, &mut json)?;
    let text = raw::string(&json).or_else(|| (json != b"null").then(|| String::from_utf8_lossy(&json)));
    Ok(text.map(String::from))
}

/// Returns whether a cell is NaN, which counts as null in a nullable non-float field.
pub(crate) fn is_nan(column: &ArrayRef, row: usize) -> bool {
    let (column, row) = resolved(column, row);
    column.as_primitive_opt::<Float64Type>().is_some_and(|floats| floats.value(row).is_nan())
        || column.as_primitive_opt::<Float32Type>().is_some_and(|floats| floats.value(row).is_nan())
}

/// Returns whether a column may be written to an integer field. pandas may store integers as floats, and DuckDB returns
/// sums as decimals.
pub(crate) fn may_be_whole(kind: &DataType) -> bool {
    kind.is_numeric() && !matches!(widest(kind), DataType::Decimal128(_, 1..) | DataType::Decimal256(_, 1..))
}
