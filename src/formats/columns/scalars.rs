//! Parses numbers, dates, times and binary values from JSON, rejecting values that the column type cannot represent.

use arrow_array::ArrowPrimitiveType;
use arrow_array::types::Float16Type;
use arrow_buffer::i256;
use arrow_schema::{DataType, TimeUnit};
use strandline_json::number::{self, NumberParts};
use strandline_json::raw;

use crate::modes::SchemaOrigin;
use crate::moment;
use crate::types::range_of;

type Half = <Float16Type as ArrowPrimitiveType>::Native;

/// Parses a double.
pub(crate) type Double = fn(&[u8]) -> Option<f64>;

/// The conversion rules that determine which values a column accepts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) origin: SchemaOrigin,
    /// Whether the values were written with a schema. If so, fractions are never rounded, and times must be within
    /// [`range_of`].
    pub(crate) has_schema: bool,
}

impl Rules {
    /// Returns whether to round to the nearest double, which is allowed only if the user chose the types.
    fn rounds(self) -> bool {
        self.origin == SchemaOrigin::No && !self.has_schema
    }

    pub(crate) fn double(self) -> Double {
        if self.rounds() { number::nearest } else { number::exact }
    }
}

/// A pair of parsers that return a cell's raw bits: the first for JSON numbers, and the second for the contents of JSON
/// strings.
pub(crate) struct Parse(Box<Parser<[u8]>>, Box<Parser<str>>);

type Parser<T> = dyn Fn(&T) -> Option<i256> + Send;

impl Parse {
    fn new<N: Into<i256>, T: Into<i256>>(
        number: impl Fn(&[u8]) -> Option<N> + Send + 'static,
        string: impl Fn(&str) -> Option<T> + Send + 'static,
    ) -> Parse {
        Parse(Box::new(move |text| number(text).map(N::into)), Box::new(move |text| string(text).map(T::into)))
    }

    /// Parses a raw JSON value, as returned by `Reader::skip`.
    pub(crate) fn value(&self, value: &[u8]) -> Option<i256> {
        raw::string(value).map_or_else(|| self.0(value), |content| self.1(&content))
    }
}

/// Returns the parser for a numeric or temporal column, or `None` for any other type.
pub(crate) fn parser(kind: &DataType, rules: Rules) -> Option<Parse> {
    use DataType::*;
    let bits = 8 * kind.primitive_width()?.min(8);

    let (mut min, mut max) = if kind.is_unsigned_integer() {
        (0, (1i128 << bits) - 1)
    } else {
        (-(1i128 << (bits - 1)), (1i128 << (bits - 1)) - 1)
    };
    if rules.has_schema && kind.is_temporal() {
        let range = range_of(kind);
        min = min.max((*range.start()).into());
        max = max.min((*range.end()).into());
    }

    let integer =
        move |text: &[u8]| number::integer(text).filter(|value| (min..=max).contains(value)).map(i256::from_i128);
    // A temporal type that was inferred from strings rejects numbers, because their unit is unknown.
    let parse_epoch_number = move |text: &[u8]| {
        if rules.origin == SchemaOrigin::No || rules.has_schema { integer(text) } else { None }
    };

    Some(match *kind {
        // An inferred integer column rejects numeric strings, because the original string could not be recovered.
        _ if kind.is_integer() => Parse::new(integer, move |text| {
            integer(text.as_bytes()).filter(|number| rules.origin == SchemaOrigin::No && number.to_string() == text)
        }),
        Float64 => Parse::new(
            move |text| rules.double()(text).map(|value| value.to_bits() as i64),
            move |text| {
                if rules.rounds() { parse_float_string(text).map(|value| value.to_bits() as i64) } else { None }
            },
        ),
        Float32 => floats(|value| (f64::from(value as f32), (value as f32).to_bits().into())),
        Float16 => floats(|value| (Half::from_f64(value).to_f64(), Half::from_f64(value).to_bits().into())),
        Decimal32(digits, scale) | Decimal64(digits, scale) | Decimal128(digits, scale) | Decimal256(digits, scale) => {
            let decimal =
                move |text: &[u8]| i256::from_string(&NumberParts::parse(text)?.scaled(scale.into(), digits.into())?);
            Parse::new(decimal, move |text| decimal(text.as_bytes()))
        }
        Timestamp(unit, Some(ref name)) if &**name != "UTC" => {
            let zone = moment::zone(name);
            Parse::new(parse_epoch_number, move |text| moment::zoned_timestamp(text, unit, zone.as_ref()))
        }
        Timestamp(unit, _) => Parse::new(parse_epoch_number, move |text| moment::timestamp(text, unit)),
        Date32 => Parse::new(parse_epoch_number, moment::days),
        Date64 => Parse::new(integer, move |text| moment::timestamp(text, TimeUnit::Millisecond)),
        Time32(unit) | Time64(unit) => Parse::new(integer, move |text| moment::time_of_day(text, unit)),
        Duration(unit) => Parse::new(integer, move |text| moment::duration(text, unit)),
        _ => return None,
    })
}

/// Returns the parser for a float type narrower than `f64`. Numbers are rounded to the nearest float, but integers must
/// be exact. `narrow` returns the nearest float as a double, along with its bits.
fn floats(narrow: fn(f64) -> (f64, i64)) -> Parse {
    let number = move |text: &[u8]| {
        let value = number::nearest(text)?;
        let (nearest, bits) = narrow(value);
        let is_integer = !text.iter().any(|byte| b".eE".contains(byte));
        (!value.is_finite() || nearest.is_finite() && (!is_integer || nearest == value)).then_some(bits)
    };
    Parse::new(number, move |text| Some(narrow(parse_float_string(text)?).1))
}

/// Parses a float from a string, because some producers quote all their numbers.
fn parse_float_string(text: &str) -> Option<f64> {
    if number::is_number(text.as_bytes()) {
        return number::nearest(text.as_bytes());
    }
    text.parse().ok().filter(|value: &f64| !value.is_finite())
}

/// Parses bytes from hexadecimal digits, or 16 bytes from a hyphenated UUID.
pub(crate) fn bytes(text: &str, kind: &DataType) -> Option<Vec<u8>> {
    let uuid = text.len() == 36 && [8, 13, 18, 23].iter().all(|dash| text.as_bytes()[*dash] == b'-');
    let digits = if uuid { text.replace('-', "") } else { text.to_owned() };
    let bytes = hex::decode(digits).ok().filter(|bytes| !uuid || bytes.len() == 16)?;
    (!matches!(kind, DataType::FixedSizeBinary(width) if bytes.len() != *width as usize)).then_some(bytes)
}
