//! Renders Protobuf messages as JSON, for recursive messages, string columns and the console.
//!
//! As in Protobuf's JSON mapping, only the fields present on the wire are included.

use std::collections::HashMap;

use strandline_registry::protobuf::wire::{Reader, Value};
use strandline_registry::protobuf::{Field, FieldType, ResolvedType, Scalar};

use crate::budget::STEP;
use crate::cells::{Cells, Store};
use crate::decoded::{Decoded, MISFIT};
use crate::protobuf::fields::{WRONG_WIRE_TYPE, next, scalar_json};
use crate::protobuf::{DEEP, Input, MAX_DEPTH, entry_of, time_of, unpack, zero};
use crate::texts::{fraction, moment, text};

/// A message's wire values, grouped by field number.
type Sent<'a> = HashMap<u32, Vec<Value<'a>>>;

fn sent(bytes: &[u8]) -> Decoded<Sent<'_>> {
    let mut sent = Sent::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, value)) = next(&mut reader)? {
        sent.entry(number).or_default().push(value);
    }
    Ok(sent)
}

impl Input<'_> {
    /// Renders a message for a string cell. A `Timestamp` or `Duration` uses Protobuf's JSON format without quotes, and
    /// any other message is written as JSON.
    pub(crate) fn cell_json(&self, name: &str, bytes: &[u8], out: &mut Vec<u8>, depth: usize) -> Decoded {
        let nanos = || time_of(bytes).map(|time| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos));
        let shown = match name {
            "google.protobuf.Timestamp" => moment(nanos()?)? + "Z",
            "google.protobuf.Duration" => {
                let (sign, nanos) = nanos().map(|nanos| (if nanos < 0 { "-" } else { "" }, nanos.unsigned_abs()))?;
                format!("{sign}{}.{}s", nanos / 1_000_000_000, fraction((nanos % 1_000_000_000) as u64))
            }
            _ => return self.json(name, bytes, out, depth),
        };
        text(&shown, out, 0);
        Ok(())
    }

    /// Appends a message's repeated or map field to a string column, as JSON.
    #[cold]
    pub(crate) fn field_text(&self, name: &str, number: u32, bytes: &[u8], cells: &mut Cells, depth: usize) -> Decoded {
        let (Some(ResolvedType::Message(message)), Store::Text(run)) = (self.schema.get(name), &mut cells.store) else {
            return Err(MISFIT);
        };
        self.budget.charge_work(bytes.len() + message.fields.len())?;
        let field =
            self.schema.fields(name, message).find(|field| field.number.unsigned_abs() == number).ok_or(MISFIT)?;
        run.write(|out| self.field_json(field, name, &sent(bytes)?.remove(&number).unwrap_or_default(), out, depth))?;
        cells.complete_cell();
        Ok(())
    }

    /// Writes a message as JSON, including only the fields present on the wire.
    pub(crate) fn json(&self, name: &str, bytes: &[u8], out: &mut Vec<u8>, depth: usize) -> Decoded {
        if depth > MAX_DEPTH {
            return Err(DEEP);
        }

        let Some(ResolvedType::Message(message)) = self.schema.get(name) else { return Err(MISFIT) };
        let merged = self.merged(name, message, bytes)?;
        let sent = sent(&merged)?;
        let values_of = |field: &Field| sent.get(&field.number.unsigned_abs());

        // These well-known types represent JSON values directly.
        match (name, message.fields.first()) {
            ("google.protobuf.Struct" | "google.protobuf.ListValue", Some(only)) => {
                return self.field_json(only, name, values_of(only).map_or(&[], Vec::as_slice), out, depth);
            }
            ("google.protobuf.Value", _) => {
                // Field 1 is `null_value`.
                let mut kinds = message.fields.iter().filter(|field| field.number != 1);
                match kinds.find_map(|field| Some((field, values_of(field)?))) {
                    Some((field, values)) => self.field_json(field, name, values, out, depth)?,
                    None => out.extend_from_slice(b"null"),
                }
                return Ok(());
            }
            _ => {}
        }

        out.push(b'{');
        for (field, values) in self.schema.fields(name, message).filter_map(|field| Some((field, values_of(field)?))) {
            self.budget.charge_growth(field.name.len() + STEP)?;
            strandline_json::raw::put_name(out, &field.name);
            self.field_json(field, name, values, out, depth)?;
        }
        out.push(b'}');
        Ok(())
    }

    /// Writes a field as JSON, from all of its occurrences on the wire. For a singular field, the last one wins.
    fn field_json(&self, field: &Field, scope: &str, values: &[Value<'_>], out: &mut Vec<u8>, depth: usize) -> Decoded {
        match &field.kind {
            FieldType::Map(key, value) => self.json_map(*key, value, scope, values, out, depth),
            kind if field.is_repeated() => {
                out.push(b'[');
                let mut separator: &[u8] = b"";
                let mut add = |value| {
                    out.extend_from_slice(std::mem::replace(&mut separator, b","));
                    self.json_value(kind, scope, value, out, depth)
                };
                // Repeated numbers may be packed into one length-delimited value.
                let packed = self.number_type(kind, scope);
                for value in values {
                    match (packed, *value) {
                        (Some(scalar), Value::Bytes(packed)) => unpack(scalar, packed, &mut add)?,
                        (_, value) => add(value)?,
                    }
                }
                out.push(b']');
                Ok(())
            }
            kind => self.json_value(kind, scope, *values.last().ok_or(WRONG_WIRE_TYPE)?, out, depth),
        }
    }

    /// Returns the scalar type of a numeric or enum field. Only these types can be packed.
    fn number_type(&self, kind: &FieldType, scope: &str) -> Option<Scalar> {
        match kind {
            FieldType::Scalar(Scalar::String | Scalar::Bytes) => None,
            FieldType::Scalar(scalar) => Some(*scalar),
            kind => matches!(self.schema.type_of(kind, scope)?, (_, ResolvedType::Enum(_))).then_some(Scalar::Int32),
        }
    }

    fn json_map(
        &self,
        key: Scalar,
        kind: &FieldType,
        scope: &str,
        entries: &[Value<'_>],
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Decoded {
        out.push(b'{');
        for entry in entries {
            let Value::Bytes(entry) = entry else { return Err(WRONG_WIRE_TYPE) };
            let [entry_key, value] = entry_of(entry)?;
            // JSON object keys are strings, whatever the map's key type.
            let mut name = Vec::new();
            scalar_json(key, entry_key.unwrap_or(zero(key)), &mut name, 0)?;
            strandline_json::raw::put_name(out, &String::from_utf8_lossy(&name));
            // An absent value has its type's default.
            let value = value.unwrap_or_else(|| self.number_type(kind, scope).map_or(Value::Bytes(&[]), zero));
            self.json_value(kind, scope, value, out, depth)?;
        }
        out.push(b'}');
        Ok(())
    }

    fn json_value(&self, kind: &FieldType, scope: &str, value: Value<'_>, out: &mut Vec<u8>, depth: usize) -> Decoded {
        if let FieldType::Scalar(kind) = kind {
            return scalar_json(*kind, value, out, 1);
        }
        match (self.schema.type_of(kind, scope).ok_or(MISFIT)?, value) {
            ((_, ResolvedType::Enum(enum_type)), Value::Varint(number)) => {
                match enum_type.values.iter().find(|value| value.number == number as i32) {
                    Some(known) => self.budget.charge_growth(known.name.len()).map(|()| text(&known.name, out, 1)),
                    None => scalar_json(Scalar::Int32, value, out, 1),
                }
            }
            ((name, _), Value::Bytes(bytes)) => self.json(name, bytes, out, depth + 1),
            _ => Err(WRONG_WIRE_TYPE),
        }
    }
}
