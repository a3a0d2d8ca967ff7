//! The input to the encoder: a borrowed view of a Python object, an Arrow cell or JSON text.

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
    /// A decimal or an arbitrarily large integer, in JSON number syntax.
    Digits(&'a str),
    /// A decimal's unscaled value and scale.
    Decimal(i128, i8),
    /// A Protobuf enum number, which does not have to be declared in the enum.
    Constant(i128),
    /// A string.
    Text(&'a str),
    /// Bytes.
    Bytes(&'a [u8]),
    /// The 16 bytes of a UUID.
    Uuid(&'a [u8]),
    /// Midnight at the start of a date, relative to the Unix epoch.
    Date(i128),
    /// A time since midnight.
    Time(i128),
    /// A date and time.
    Timestamp {
        /// Nanoseconds since the Unix epoch.
        nanos: i128,
        /// Whether the value has a time zone, in which case `nanos` is in UTC.
        has_zone: bool,
    },
    /// A duration.
    Duration(i128),
    /// A list.
    List(&'a dyn CompositeDatum),
    /// A record or map, and its class name, which may be empty.
    Map(&'a dyn CompositeDatum, &'a str),
    /// A value for an Avro union. Each entry is a branch index and the value to write for that branch. Entries are
    /// tried in order until one is accepted.
    Choices(&'a dyn CompositeDatum),
    /// Any value as JSON text, with bytes encoded as hex strings.
    Json(&'a str),
    /// A Protobuf message's full name and serialized bytes.
    Message(&'a str, &'a [u8]),
    /// A description of an object that matches no schema type.
    Other(&'a str),
}

/// A callback that receives an entry's key and value. List items have a null key.
pub type EntryVisitor<'a> = &'a mut dyn FnMut(Datum<'_>, Datum<'_>) -> EncodeResult;

/// A list, record or map value.
pub trait CompositeDatum {
    /// Calls `each` for every entry, in order.
    ///
    /// # Errors
    /// Returns the first error from `each`.
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult;

    /// Calls `each` for the entries to write to a record. `place` looks up a name in the record type, so that an entry
    /// with several names (aliases) can use the name that the record declares.
    ///
    /// # Errors
    /// Returns the first error from `each`.
    fn each_field(&self, _place: &dyn Fn(&str) -> FieldLookup, each: EntryVisitor<'_>) -> EncodeResult {
        self.each(each)
    }

    /// Returns a list's items as a slice, if they are all floats and none is null or NaN.
    fn vector(&self) -> Option<Vector<'_>> {
        None
    }
}

/// The result of looking up a field name in a record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldLookup {
    /// The field exists and is required.
    Required,
    /// The field exists and may be omitted.
    Optional,
    /// The field is not declared, but the record accepts additional names.
    Unnamed,
    /// The record does not accept this name.
    Lacking,
}

/// Widens an `f32` through its shortest decimal representation, so that 0.1 stays 0.1.
pub fn short_float(number: f32) -> Datum<'static> {
    Datum::Float(number.to_string().parse().unwrap_or(number.into()))
}

/// Formats a [`Datum::Decimal`] as a string.
pub(super) fn decimal_digits(unscaled: i128, scale: i8) -> String {
    Decimal128Type::format_decimal(unscaled, u8::MAX, scale)
}

/// The text of a valid JSON array or object.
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

/// Calls `take` with the datum for `json`, which must be valid and have no surrounding whitespace.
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
    /// Appends a scalar as JSON. Returns `None` if the datum is not a scalar that JSON can represent.
    pub(super) fn put_json(self, out: &mut Vec<u8>) -> Option<()> {
        let parts = |nanos: i128| Some((nanos.div_euclid(SECOND).try_into().ok()?, nanos.rem_euclid(SECOND) as u32));
        match self {
            Datum::Null => out.extend_from_slice(b"null"),
            Datum::Bool(is_true) => out.extend_from_slice(if is_true { b"true" } else { b"false" }),
            Datum::Int(number) | Datum::Constant(number) => write::integer(number, out),
            Datum::Decimal(unscaled, scale) => out.extend_from_slice(decimal_digits(unscaled, scale).as_bytes()),
            Datum::Float(number) if number.is_finite() => write::double(number, Style::Stable.into(), out),
            Datum::Digits(digits) => out.extend_from_slice(digits.as_bytes()),
            Datum::Text(text) => write::text(text, out),
            Datum::Bytes(bytes) => write::bytes(bytes, out),
            Datum::Uuid(bytes) => write::uuid(bytes, out),
            Datum::Date(nanos) => time::date((nanos / DAY).try_into().ok()?, out)?,
            Datum::Time(nanos) => time::time_of_day(parts(nanos)?, out)?,
            Datum::Timestamp { nanos, has_zone } => time::moment(parts(nanos)?, has_zone, Style::Stable, out)?,
            Datum::Duration(nanos) => time::duration(nanos, Style::Stable, out),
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
            Datum::Time(_) | Datum::Timestamp { .. } => "the time ",
            Datum::Duration(_) => "the duration ",
            _ => "",
        };
        write!(f, "{kind}{:.100}", String::from_utf8_lossy(&json))
    }
}
