//! Decodes individual Protobuf fields.

use strandline_registry::protobuf::Scalar;
use strandline_registry::protobuf::wire::{Reader, Value, unzigzag};

use crate::decoded::Decoded;
use crate::texts::{hex, number, text, utf8};

pub(crate) const WRONG_WIRE_TYPE: &str = "a field's type does not match its schema";

/// Reads a message's next field. A group is returned as the bytes of its fields.
#[inline]
pub(crate) fn next<'a>(reader: &mut Reader<'a>) -> Decoded<Option<(u32, Value<'a>)>> {
    match reader.field()? {
        Some((number, Value::StartGroup)) => Ok(Some((number, Value::Bytes(reader.group()?)))),
        Some((_, Value::EndGroup)) => Err("an end-group tag has no matching start-group tag"),
        field => Ok(field),
    }
}

/// Decodes an integer or boolean field. As in Protobuf, a varint that is too large for a 32-bit type is truncated.
#[inline]
pub(crate) fn integer(kind: Scalar, value: Value<'_>) -> Option<i128> {
    Some(match (kind, value) {
        (Scalar::Int32, Value::Varint(number)) => (number as i32).into(),
        (Scalar::Int64, Value::Varint(number)) | (Scalar::Sfixed64, Value::Fixed64(number)) => (number as i64).into(),
        (Scalar::Sint32, Value::Varint(number)) => unzigzag((number as u32).into()).into(),
        (Scalar::Sint64, Value::Varint(number)) => unzigzag(number).into(),
        (Scalar::Sfixed32, Value::Fixed32(number)) => (number as i32).into(),
        (Scalar::Uint32, Value::Varint(number)) => (number as u32).into(),
        (Scalar::Uint64, Value::Varint(number)) | (Scalar::Fixed64, Value::Fixed64(number)) => number.into(),
        (Scalar::Fixed32, Value::Fixed32(number)) => number.into(),
        (Scalar::Bool, Value::Varint(number)) => (number != 0).into(),
        _ => return None,
    })
}

/// Writes a scalar as JSON. At depth 0, strings are written without quotes.
pub(crate) fn scalar_json(kind: Scalar, value: Value<'_>, out: &mut Vec<u8>, depth: usize) -> Decoded {
    match (kind, integer(kind, value), value) {
        (Scalar::Bool, Some(number), _) => out.extend_from_slice(if number == 0 { b"false" } else { b"true" }),
        (_, Some(number), _) => out.extend_from_slice(number.to_string().as_bytes()),
        (Scalar::Float, _, Value::Fixed32(bits)) => number(f32::from_bits(bits), out, depth),
        (Scalar::Double, _, Value::Fixed64(bits)) => number(f64::from_bits(bits), out, depth),
        (Scalar::String, _, Value::Bytes(bytes)) => text(utf8(bytes)?, out, depth),
        (Scalar::Bytes, _, Value::Bytes(bytes)) => text(&hex(bytes), out, depth),
        _ => return Err(WRONG_WIRE_TYPE),
    }
    Ok(())
}
