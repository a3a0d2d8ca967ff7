//! Reads the cells of a frame as the type of a field, exactly or not at all.
//!
//! A column is first cast to the widest type of its kind, which loses nothing. Whether a value fits its field is decided
//! row by row: Python's integers are int64 and its times are microseconds, whatever the topic's schema has.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Decimal256Type, Float64Type, Int32Type, Int64Type, UInt64Type};
use arrow_array::{Array, ArrayRef};
use arrow_buffer::i256;
use arrow_schema::{DataType, Field, FieldRef};

use super::types::{flat, with_children};

/// Returns the field of the items, if a type is a list.
pub(super) fn item_of(kind: &DataType) -> Option<&FieldRef> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    match kind {
        List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _) => Some(item),
        _ => None,
    }
}

/// Returns the types of the keys and the values, if a type is a map.
pub(super) fn pair_of(kind: &DataType) -> Option<(&DataType, &DataType)> {
    let DataType::Map(entry, _) = kind else { return None };
    let DataType::Struct(pair) = entry.data_type() else { return None };
    Some((pair.first()?.data_type(), pair.get(1)?.data_type()))
}

/// Returns the type to which a column is cast. Dates and times become their numbers.
pub(super) fn widest(kind: &DataType) -> DataType {
    use DataType::*;
    let kind = flat(kind);
    match kind {
        UInt64 => UInt64,
        Date32 | Time32(_) => Int32,
        Date64 | Time64(_) | Timestamp(..) | Duration(_) => Int64,
        Decimal32(precision, scale) | Decimal64(precision, scale) => Decimal128(precision, scale),
        Binary | BinaryView | FixedSizeBinary(_) => LargeBinary,
        Utf8 | Utf8View => LargeUtf8,
        _ if kind.is_integer() => Int64,
        _ if kind.is_floating() => Float64,
        _ => match item_of(&kind) {
            Some(item) => LargeList(Arc::new(Field::new("item", widest(item.data_type()), true))),
            None => with_children(&kind, |_, field| widest(field.data_type())),
        },
    }
}

/// Returns whether a cell is null, also in a column of the type null.
#[inline]
pub(super) fn is_null(column: &ArrayRef, row: usize) -> bool {
    column.is_null(row) || column.data_type().is_null()
}

/// Returns the bytes of a text or of bytes.
#[inline]
pub(super) fn bytes(column: &ArrayRef, row: usize) -> &[u8] {
    match column.as_string_opt::<i64>() {
        Some(texts) => texts.value(row).as_bytes(),
        None => column.as_binary::<i64>().value(row),
    }
}

/// Returns a number that must be an integer.
#[inline]
pub(super) fn integer(column: &ArrayRef, row: usize) -> Result<i128, String> {
    Ok(match column.data_type() {
        DataType::Int32 => column.as_primitive::<Int32Type>().value(row).into(),
        DataType::UInt64 => column.as_primitive::<UInt64Type>().value(row).into(),
        DataType::Float64 => match column.as_primitive::<Float64Type>().value(row) {
            number if number.fract() == 0.0 && number.abs() < 1e30 => number as i128,
            number => return Err(format!("{number} is no integer")),
        },
        _ => column.as_primitive::<Int64Type>().value(row).into(),
    })
}

/// Returns an integer as the type of its field, which the schema calls `name`.
#[inline]
pub(super) fn within<T: TryFrom<i128>>(number: i128, name: &str) -> Result<T, String> {
    T::try_from(number)
        .map_err(|_| format!("{number} does not fit the type {name}: register a version with a larger one"))
}

/// Returns a number as a double.
#[inline]
pub(super) fn double(column: &ArrayRef, row: usize) -> Result<f64, String> {
    if let Some(doubles) = column.as_primitive_opt::<Float64Type>() {
        return Ok(doubles.value(row));
    }
    match integer(column, row)? {
        number if number as f64 as i128 == number => Ok(number as f64),
        number => Err(format!("{number} has more digits than a floating point number")),
    }
}

/// Returns a number as a float: it must be the same number, or have the same digits, such as 9.99.
#[inline]
pub(super) fn float(column: &ArrayRef, row: usize) -> Result<f32, String> {
    let number = double(column, row)?;
    let float = number as f32;
    match f64::from(float) == number || number.is_nan() || float.to_string().parse() == Ok(number) {
        true => Ok(float),
        false => Err(format!("{number} has more digits than the type float: cast the column to float32")),
    }
}

/// Returns a number as the unscaled number of a decimal.
pub(super) fn decimal(column: &ArrayRef, row: usize, precision: u32, scale: i64) -> Result<i256, String> {
    let misfit = || format!("a number does not fit a decimal of {precision} digits, {scale} of them after the point");
    let (number, own) = match column.data_type() {
        DataType::Decimal128(_, own) => {
            (i256::from_i128(column.as_primitive::<Decimal128Type>().value(row)), i64::from(*own))
        }
        DataType::Decimal256(_, own) => (column.as_primitive::<Decimal256Type>().value(row), i64::from(*own)),
        DataType::Float64 => {
            let digits = double(column, row)?.to_string();
            let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
            (i256::from_string(&format!("{whole}{fraction}")).ok_or_else(misfit)?, fraction.len() as i64)
        }
        _ => (i256::from_i128(integer(column, row)?), 0),
    };
    let power = |exponent: u64| i256::from_i128(10).checked_pow(u32::try_from(exponent).ok()?);
    let factor = power(scale.abs_diff(own)).ok_or_else(misfit)?;
    let scaled = match scale >= own {
        true => number.checked_mul(factor),
        false => (number % factor == i256::ZERO).then(|| number / factor),
    };
    let fits = |scaled: &i256| power(precision.into()).is_none_or(|limit| *scaled < limit && *scaled > -limit);
    scaled.filter(fits).ok_or_else(misfit)
}
