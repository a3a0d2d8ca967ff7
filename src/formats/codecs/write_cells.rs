//! Reads the cells of a frame as the type of a field, exactly or not at all.
//!
//! A column is first cast to the widest type of its kind, which loses nothing. Whether a value fits its field is decided
//! row by row: Python's integers are int64 and its times are microseconds, whatever the topic's schema has.

use std::str::FromStr;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Decimal256Type, Float32Type, Float64Type, Int32Type, Int64Type, UInt64Type};
use arrow_array::{Array, ArrayRef, LargeStringArray, make_array};
use arrow_buffer::i256;
use arrow_cast::display::array_value_to_string;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{ArrowError, DataType, Field};
use strandline_columns::encoder::{Encoder, Format, UUID, is_absent};
use strandline_columns::types::{children, flat, item_of, pair_of, retyped, with_children};
use strandline_json::raw;
use strandline_json::write::Style;

use crate::given::has_union;

pub(crate) const NOT_NULL: &str = "a cell is null, and its field cannot be";
pub(crate) const OTHER_KIND: &str = "its value is of another kind than its field";

/// Returns the type to which a column is cast. Dates and times become their numbers.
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
            Union(fields.iter().map(|(id, it)| (id, retyped(it, widest(it.data_type())))).collect(), mode)
        }
        _ if kind.is_integer() => Int64,
        _ if kind.is_floating() => Float64,
        _ => match item_of(&kind) {
            Some(item) => LargeList(Arc::new(Field::new("item", widest(item.data_type()), true))),
            None => with_children(&kind, |_, field| widest(field.data_type())),
        },
    }
}

/// Casts a column, also the children of its unions. A value that does not fit is an error, not a null.
///
/// # Errors
/// A value does not fit, or the types have no cast.
pub fn recast(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    if column.data_type() == kind {
        return Ok(column.clone());
    }
    // Arrow's cast would do the same, but `pip install .` does not optimize it.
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
    let data = column.to_data();
    let parts = data.child_data().iter().zip(children(kind));
    let parts = parts.map(|(part, field)| Ok(recast(&make_array(part.clone()), field.data_type())?.to_data()));
    let parts = parts.collect::<Result<_, ArrowError>>()?;
    data.into_builder().data_type(kind.clone()).child_data(parts).build().map(make_array)
}

/// A column, and a row of it.
pub(crate) type At<'a> = (&'a ArrayRef, usize);

/// Returns the type id of a union's cell, and that cell in its child.
pub(crate) fn child_of(column: &ArrayRef, row: usize) -> (i8, At<'_>) {
    let (union, id) = (column.as_union(), column.as_union().type_id(row));
    (id, (union.child(id), union.value_offset(row)))
}

/// Returns a cell in the column of its own type.
#[inline]
pub(crate) fn resolved((mut column, mut row): At<'_>) -> At<'_> {
    while matches!(column.data_type(), DataType::Union(..)) {
        (column, row) = child_of(column, row).1;
    }
    (column, row)
}

/// Returns whether a cell is null, also in a column of the type null.
#[inline]
pub(crate) fn is_null(column: &ArrayRef, row: usize) -> bool {
    match column.data_type() {
        DataType::Null => true,
        DataType::Union(..) => is_null_in_union(column, row),
        _ => column.as_ref().nulls().is_some_and(|nulls| nulls.is_null(row)),
    }
}

/// Returns whether the cell of a union is null. Within [`is_null`], this recursion would prevent its inlining.
#[inline(never)]
fn is_null_in_union(column: &ArrayRef, row: usize) -> bool {
    let (column, row) = resolved((column, row));
    is_null(column, row)
}

/// Returns a column with one cell as text: a string as it is, and any other value as JSON. `own` is the type of the cell
/// before its cast.
pub(crate) fn as_text((column, row): At<'_>, own: &DataType) -> Result<ArrayRef, String> {
    let (cell, mut json) = (recast(&column.slice(row, 1), own).map_err(|error| error.to_string())?, Vec::new());
    let field = Field::new("", own.clone(), true).with_metadata([("ARROW:extension:name", UUID)]);
    let mut format = Format::from(Style::Value);
    // As null, an infinite number would be lost.
    format.options.allow_nan = own.is_floating();
    Encoder::new(&field, &cell, format).ok_or(OTHER_KIND)?.write(0, &mut json)?;
    let text = raw::string(&json).or_else(|| (json != b"null").then(|| String::from_utf8_lossy(&json)));
    Ok(Arc::new(LargeStringArray::from(vec![text.as_deref()])))
}

/// Returns a warning for the cells that a field gets [`as_text`], unless they are UUIDs. Bytes may be meant as UTF-8.
pub(crate) fn text_warning(own: &DataType, field: &str) -> Option<String> {
    let problem = match own {
        DataType::FixedSizeBinary(16) => return None,
        DataType::Binary | DataType::LargeBinary => {
            "has bytes beside other kinds of values, so they are written as hexadecimal digits: decode them if they are text"
        }
        _ => {
            "is text, so its other values are written as their JSON: give them one type, or register a schema for them"
        }
    };
    Some(format!("field {field} {problem}"))
}

/// Returns whether a cell is NaN, which is null in an optional field without floats.
pub(crate) fn is_nan(column: &ArrayRef, row: usize) -> bool {
    let (column, row) = resolved((column, row));
    column.as_primitive_opt::<Float64Type>().is_some_and(|it| it.value(row).is_nan())
        || column.as_primitive_opt::<Float32Type>().is_some_and(|it| it.value(row).is_nan())
}

/// How a column has the entries of maps.
#[derive(Debug)]
pub(crate) enum Entries {
    Map,
    /// The fields of a struct, with a column of their names, and whether its cells were dicts. Any other struct has null
    /// for the names that only other rows have, so its nulls are no entries.
    Struct(ArrayRef, bool),
    /// Lists of structs with `key` and `value`, as polars has maps.
    Structs,
    /// Lists of pairs, as pandas has maps.
    Pairs,
}

impl Entries {
    /// Returns how a column has them, and the types of their values: one for each field of a struct, and otherwise one.
    pub(crate) fn of(kind: &DataType, has_objects: bool) -> Option<(Entries, Vec<DataType>)> {
        let (entries, value) = match (kind, item_of(kind).map(|item| item.data_type())) {
            (DataType::Struct(fields), _) => {
                let names = LargeStringArray::from_iter_values(fields.iter().map(|field| field.name()));
                return Some((
                    Entries::Struct(Arc::new(names), has_objects),
                    fields.iter().map(|it| it.data_type().clone()).collect(),
                ));
            }
            (_, Some(DataType::Struct(pair))) if pair.iter().map(|it| it.name()).eq(["key", "value"]) => {
                (Entries::Structs, pair[1].data_type())
            }
            (_, Some(DataType::Null)) => (Entries::Pairs, &DataType::Null),
            (_, Some(pair)) => (Entries::Pairs, item_of(pair)?.data_type()),
            (kind, None) => (Entries::Map, pair_of(kind)?.1),
        };
        Some((entries, vec![value.clone()]))
    }

    /// Returns the entries of a cell: the key, the index of the value's type, and the value.
    pub(crate) fn get<'a>(&'a self, (column, row): At<'a>) -> Result<Vec<(At<'a>, usize, At<'a>)>, String> {
        let (pairs, range) = match self {
            Entries::Struct(names, has_objects) => {
                let is_missing = if *has_objects { is_absent } else { is_null };
                let values = column.as_struct().columns().iter().enumerate().filter(|(_, it)| !is_missing(it, row));
                return Ok(values.map(|(at, values)| ((names, at), at, (values, row))).collect());
            }
            Entries::Map => {
                let (map, ends) = (column.as_map(), column.as_map().value_offsets());
                let entry = |at| (resolved((map.keys(), at)), 0, (map.values(), at));
                return Ok((ends[row] as usize..ends[row + 1] as usize).map(entry).collect());
            }
            _ => (column.as_list::<i64>().values(), &column.as_list::<i64>().value_offsets()[row..]),
        };
        let entry = |at: usize| match (pairs.as_struct_opt(), pairs.as_list_opt::<i64>()) {
            _ if is_null(pairs, at) => None,
            (Some(pairs), _) => Some((resolved((pairs.column(0), at)), 0, (pairs.column(1), at))),
            (_, pairs) => pairs.filter(|pairs| pairs.value_length(at) == 2).map(|pairs| {
                let first = pairs.value_offsets()[at] as usize;
                (resolved((pairs.values(), first)), 0, (pairs.values(), first + 1))
            }),
        };
        let entries: Option<_> = (range[0] as usize..range[1] as usize).map(entry).collect();
        entries.ok_or_else(|| "an entry of a map is no pair of a key and a value".to_owned())
    }
}

/// Returns the bytes of a text or of bytes.
#[inline]
pub(crate) fn bytes(column: &ArrayRef, row: usize) -> &[u8] {
    match column.as_string_opt::<i64>() {
        Some(texts) => texts.value(row).as_bytes(),
        None => column.as_binary::<i64>().value(row),
    }
}

/// Returns whether a field of integers takes a column. Those of pandas may be floats, and the sums of DuckDB are decimals.
pub(crate) fn may_be_whole(kind: &DataType) -> bool {
    kind.is_numeric() && !matches!(widest(kind), DataType::Decimal128(_, 1..) | DataType::Decimal256(_, 1..))
}

/// Returns a decimal as another type of number, which must have the same digits.
#[inline(never)]
fn of_decimal<T: FromStr + ToString>(column: &ArrayRef, row: usize) -> Result<T, String> {
    let text = array_value_to_string(column, row).map_err(|error| error.to_string())?;
    let digits = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    let number = digits.parse().ok().filter(|number: &T| number.to_string() == digits);
    number.ok_or_else(|| format!("{text} has more digits than the type of its field: round the column"))
}

/// Returns a number that must be an integer.
#[inline]
pub(crate) fn integer(column: &ArrayRef, row: usize) -> Result<i128, String> {
    Ok(match column.data_type() {
        DataType::Int32 => column.as_primitive::<Int32Type>().value(row).into(),
        DataType::UInt64 => column.as_primitive::<UInt64Type>().value(row).into(),
        DataType::Float64 => match column.as_primitive::<Float64Type>().value(row) {
            number if number.fract() == 0.0 && number.abs() < 1e30 => number as i128,
            number => return Err(format!("{number} is no integer")),
        },
        DataType::Decimal128(..) | DataType::Decimal256(..) => of_decimal(column, row)?,
        _ => column.as_primitive::<Int64Type>().value(row).into(),
    })
}

/// Returns an integer as the type of its field, which the schema calls `name`.
#[inline]
pub(crate) fn within<T: TryFrom<i128>>(number: i128, name: &str) -> Result<T, String> {
    T::try_from(number)
        .map_err(|_| format!("{number} does not fit the type {name}: register a version with a larger one"))
}

/// Returns a number as a double.
#[inline]
pub(crate) fn double(column: &ArrayRef, row: usize) -> Result<f64, String> {
    if let Some(doubles) = column.as_primitive_opt::<Float64Type>() {
        return Ok(doubles.value(row));
    }
    if column.data_type().is_decimal() {
        return of_decimal(column, row);
    }
    match integer(column, row)? {
        number if number as f64 as i128 == number => Ok(number as f64),
        number => Err(format!("{number} has more digits than a floating point number")),
    }
}

/// Returns a number as a float: it must be the same number, or have the same digits, such as 9.99.
#[inline]
pub(crate) fn float(column: &ArrayRef, row: usize) -> Result<f32, String> {
    let number = double(column, row)?;
    let float = number as f32;
    match f64::from(float) == number || number.is_nan() || float.to_string().parse() == Ok(number) {
        true => Ok(float),
        false => Err(format!("{number} has more digits than the type float: cast the column to float32")),
    }
}

/// Returns a number as the unscaled number of a decimal.
pub(crate) fn decimal(column: &ArrayRef, row: usize, precision: u32, scale: i64) -> Result<i256, String> {
    let misfit = || {
        let advice = "round the column, or register a version with more digits";
        format!("a number does not fit a decimal of {precision} digits, {scale} of them after the point: {advice}")
    };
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
