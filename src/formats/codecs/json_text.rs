//! Renders a whole Avro, Protobuf or JSON Schema value as JSON.

use strandline_registry::ParsedSchema;
use strandline_registry::avro::Kind;
use strandline_registry::framing::{self, FramedPayload, ProtobufPayload};

use crate::decoded::NO_MESSAGE;
use crate::{avro, protobuf, texts};

/// Returns a value as JSON.
///
/// # Errors
/// Returns the reason the value cannot be decoded.
pub fn json_text(schema: &ParsedSchema, framed: FramedPayload<'_>) -> Result<String, &'static str> {
    let mut out = Vec::new();
    match schema {
        ParsedSchema::Avro(schema) => match schema.get(schema.root()) {
            // Confluent's serializers write top-level bytes without a length prefix.
            root if root.kind == Kind::Bytes && root.logical().is_none() => {
                texts::text(&texts::hex(framed.data), &mut out, 1)
            }
            _ => avro::Input::new(schema, framed.data).json(schema.root(), &mut out, 1)?,
        },
        ParsedSchema::Protobuf(schema) => {
            let ProtobufPayload { indexes, data } = framed.message()?;
            let (name, _) = schema.message_at(&framing::path(indexes)).ok_or(NO_MESSAGE)?;
            protobuf::Input::new(schema, data).json(&name, data, &mut out, 0)?;
        }
        ParsedSchema::Json(_) => out.extend_from_slice(framed.data),
    }
    String::from_utf8(out).map_err(|_| "it is not UTF-8")
}
