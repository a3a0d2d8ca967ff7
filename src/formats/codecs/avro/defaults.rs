//! Encodes a field's default value for rows that omit the field.

use serde_json::Value;
use strandline_registry::avro::{AvroSchema, Kind, TypeId};

use crate::EncodeResult;
use crate::avro::wire::{long, put_length_prefixed};

/// Encodes a field's default value. `remaining` limits how many more nested values may be written.
pub(crate) fn put_default(
    schema: &AvroSchema,
    id: TypeId,
    default: &Value,
    out: &mut Vec<u8>,
    remaining: &mut usize,
) -> EncodeResult {
    *remaining = remaining.checked_sub(1).ok_or("its default is too large")?;

    let invalid = || format!("the default {default} cannot be written");
    match (schema.kind(id), default) {
        (Kind::Union(branches), default) => {
            for (index, branch) in branches.iter().enumerate() {
                let mut encoded = Vec::new();
                if put_default(schema, *branch, default, &mut encoded, remaining).is_ok() {
                    long(out, index as i64);
                    out.extend(encoded);
                    return Ok(());
                }
            }
            return Err(format!("the default {default} matches no union branch"));
        }
        (Kind::Null, Value::Null) => {}
        (Kind::Boolean, Value::Bool(is_true)) => out.push(u8::from(*is_true)),
        (Kind::Int | Kind::Long, Value::Number(number)) if number.is_i64() => {
            long(out, number.as_i64().unwrap_or_default())
        }
        (Kind::Float, Value::Number(number)) => {
            out.extend((number.as_f64().unwrap_or_default() as f32).to_le_bytes());
        }
        (Kind::Double, Value::Number(number)) => out.extend(number.as_f64().unwrap_or_default().to_le_bytes()),
        (Kind::String, Value::String(text)) => put_length_prefixed(out, text.as_bytes()),
        (Kind::Enum(enum_type), Value::String(text)) => {
            let index = enum_type
                .symbols
                .iter()
                .position(|symbol| symbol == text)
                .ok_or("its default is not an enum symbol")?;
            long(out, index as i64);
        }
        // JSON has no literals for NaN and the infinities, so such defaults are strings.
        (Kind::Float, Value::String(word)) => out.extend(word.parse::<f32>().map_err(|_| invalid())?.to_le_bytes()),
        (Kind::Double, Value::String(word)) => out.extend(word.parse::<f64>().map_err(|_| invalid())?.to_le_bytes()),
        (kind @ (Kind::Bytes | Kind::Fixed(_)), Value::String(text)) => {
            // Each character is one byte.
            let bytes: Vec<u8> = text.chars().map(u8::try_from).collect::<Result<_, _>>().map_err(|_| invalid())?;
            match kind {
                Kind::Fixed(fixed) if fixed.size != bytes.len() => return Err(invalid()),
                Kind::Fixed(_) => out.extend(bytes),
                _ => put_length_prefixed(out, &bytes),
            }
        }
        // Each item of an array or map is written as a block of one. A count of 0 ends the sequence.
        (Kind::Array(kind), Value::Array(items)) => {
            for item in items {
                long(out, 1);
                put_default(schema, *kind, item, out, remaining)?;
            }
            out.push(0);
        }
        (Kind::Map(kind), Value::Object(items)) => {
            for (key, item) in items {
                long(out, 1);
                put_length_prefixed(out, key.as_bytes());
                put_default(schema, *kind, item, out, remaining)?;
            }
            out.push(0);
        }
        (Kind::Record(record), Value::Object(values)) => {
            for field in &record.fields {
                let value = values.get(&field.name).or(field.default.as_ref());
                put_default(schema, field.schema, value.ok_or("its default lacks a field")?, out, remaining)?;
            }
        }
        _ => return Err(invalid()),
    }

    Ok(())
}
