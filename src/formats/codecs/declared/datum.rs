//! What is written under a declared schema: a view of a Python object, of an Arrow cell or of JSON text.

use std::fmt;

use arrow_array::types::{Decimal128Type, DecimalType};
use strandline_json::write::{self, Style};
use strandline_json::{number, raw, time};

use super::vectors::Vector;
use crate::EncodeResult;

pub(super) const SECOND: i128 = 1_000_000_000;
pub(super) const DAY: i128 = 86_400 * SECOND;

/// One value. All times are in nanoseconds.
#[derive(Clone, Copy)]
pub enum Datum<'a> {
    /// No value.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i128),
    /// A double.
    Float(f64),
    /// A decimal, or an integer of any size, as JSON writes it.
    Digits(&'a str),
    /// A decimal: its digits as an integer, and its scale.
    Decimal(i128, i8),
    /// The number of a constant in Protobuf, which its enum need not name.
    Constant(i128),
    /// A text.
    Text(&'a str),
    /// Bytes.
    Bytes(&'a [u8]),
    /// The 16 bytes of a UUID.
    Uuid(&'a [u8]),
    /// The beginning of a day, since 1970.
    Date(i128),
    /// A time since midnight.
    Time(i128),
    /// A time since 1970, with whether it had a zone.
    Timestamp(i128, bool),
    /// A duration.
    Duration(i128),
    /// A list.
    List(&'a dyn CompositeDatum),
    /// A record or a map, with the name of its class if it has one.
    Map(&'a dyn CompositeDatum, &'a str),
    /// A value for an Avro union, whose parts are the indexes of branches with the value for each. They are tried in their
    /// order: the parts end with the first one that is taken.
    Choices(&'a dyn CompositeDatum),
    /// Any value as JSON text, in which bytes are hexadecimal digits.
    Json(&'a str),
    /// A serialized Protobuf message, after its full name.
    Message(&'a str, &'a [u8]),
    /// The description of an object that no type takes.
    Other(&'a str),
}

/// Takes the key and the value of a part. The key of a list's item is null.
pub type EntryVisitor<'a> = &'a mut dyn FnMut(Datum<'_>, Datum<'_>) -> EncodeResult;

/// A value that contains others.
pub trait CompositeDatum {
    /// Calls `each` for all parts, in their order.
    ///
    /// # Errors
    /// The first error of `each`.
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult;

    /// Calls `each` for the parts that a record gets. A part with several names has the one for which the record has a `place`.
    ///
    /// # Errors
    /// The first error of `each`.
    fn each_field(&self, _place: &dyn Fn(&str) -> FieldLookup, each: EntryVisitor<'_>) -> EncodeResult {
        self.each(each)
    }

    /// Returns a list's items as one slice, if they are floats and none is null or NaN.
    fn vector(&self) -> Option<Vector<'_>> {
        None
    }
}

/// What a record has for a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldLookup {
    /// A field that each value must have.
    Required,
    /// A field that a value may lack.
    Optional,
    /// No field, but it takes any name.
    Unnamed,
    /// Nothing.
    Lacking,
}

/// Returns a float as the double with its digits.
pub fn short_float(number: f32) -> Datum<'static> {
    Datum::Float(number.to_string().parse().unwrap_or(number.into()))
}

/// Returns the text of a [`Datum::Decimal`].
pub(super) fn decimal_digits(unscaled: i128, scale: i8) -> String {
    Decimal128Type::format_decimal(unscaled, u8::MAX, scale)
}

/// A list or an object in valid JSON.
struct Json<'a>(&'a [u8]);

impl CompositeDatum for Json<'_> {
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        for item in raw::items(self.0).unwrap_or_default() {
            of_json(item, &mut |item| each(Datum::Null, item))?;
        }
        for (name, value) in raw::members(self.0).unwrap_or_default() {
            of_json(value, &mut |value| each(Datum::Text(&name), value))?;
        }
        Ok(())
    }
}

/// Calls `take` with the value of valid JSON that has no whitespace around it.
pub(super) fn of_json(json: &[u8], take: &mut dyn FnMut(Datum<'_>) -> EncodeResult) -> EncodeResult {
    match json {
        b"null" => take(Datum::Null),
        b"true" | b"false" => take(Datum::Bool(json == b"true")),
        [b'"', ..] => take(Datum::Text(&raw::string(json).unwrap_or_default())),
        [b'[', ..] => take(Datum::List(&Json(json))),
        [b'{', ..] => take(Datum::Map(&Json(json), "")),
        _ => {
            let digits = String::from_utf8_lossy(json);
            let integer = digits.parse().ok().map(Datum::Int);
            take(integer.or(number::not_finite(json).map(Datum::Float)).unwrap_or(Datum::Digits(&digits)))
        }
    }
}

impl Datum<'_> {
    /// Appends a single value as JSON; `None` if JSON lacks it.
    pub(super) fn put_json(self, out: &mut Vec<u8>) -> Option<()> {
        let parts = |nanos: i128| Some((nanos.div_euclid(SECOND).try_into().ok()?, nanos.rem_euclid(SECOND) as u32));
        match self {
            Datum::Null => out.extend_from_slice(b"null"),
            Datum::Bool(is_true) => out.extend_from_slice(if is_true { b"true" } else { b"false" }),
            Datum::Int(number) | Datum::Constant(number) => write::integer(number, out),
            Datum::Decimal(unscaled, scale) => out.extend_from_slice(decimal_digits(unscaled, scale).as_bytes()),
            Datum::Float(number) if number.is_finite() => write::double(number, Style::Value.into(), out),
            Datum::Digits(digits) => out.extend_from_slice(digits.as_bytes()),
            Datum::Text(text) => write::text(text, out),
            Datum::Bytes(bytes) => write::bytes(bytes, out),
            Datum::Uuid(bytes) => write::uuid(bytes, out),
            Datum::Date(nanos) => time::date((nanos / DAY).try_into().ok()?, out)?,
            Datum::Time(nanos) => time::time_of_day(parts(nanos)?, Style::Value, out)?,
            Datum::Timestamp(nanos, is_utc) => time::moment(parts(nanos)?, is_utc, Style::Value, out)?,
            Datum::Duration(nanos) => time::duration(nanos, Style::Value, out),
            _ => return None,
        }
        Some(())
    }
}

impl fmt::Display for Datum<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut json = Vec::new();
        self.put_json(&mut json);
        let kind = match self {
            Datum::Float(number) if !number.is_finite() => return write!(f, "{number}"),
            Datum::Json(text) | Datum::Other(text) => return write!(f, "{text:.100}"),
            Datum::Message(name, _) => return write!(f, "a message {name}"),
            Datum::List(_) => "a list",
            Datum::Map(..) => "an object",
            Datum::Choices(_) => "a value for a union",
            Datum::Bytes(_) => "the bytes ",
            Datum::Uuid(_) => "the UUID ",
            Datum::Date(_) => "the date ",
            Datum::Time(_) | Datum::Timestamp(..) => "the time ",
            Datum::Duration(_) => "the duration ",
            _ => "",
        };
        write!(f, "{kind}{:.100}", String::from_utf8_lossy(&json))
    }
}
