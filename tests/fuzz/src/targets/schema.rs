//! Parses Avro, JSON Schema and Protobuf schemas, and decodes Avro and Protobuf values.
//!
//! ```text
//! language | schema | 0 | another schema, or a value          language: A, J or P
//! ```

use strandline_codecs::{json_text, single};
use strandline_registry::difference::SchemaPair;
use strandline_registry::{ParsedSchema, SchemaType, framing};

use crate::within;

/// Splits the input into the schema type, the schema text and the remaining bytes.
fn parts(bytes: &[u8]) -> Option<(SchemaType, &str, &[u8])> {
    let (language, rest) = bytes.split_first()?;
    let kind = match language {
        b'J' => SchemaType::Json,
        b'P' => SchemaType::Protobuf,
        _ => SchemaType::Avro,
    };
    let end = rest.iter().position(|byte| *byte == 0).unwrap_or(rest.len());
    Some((kind, str::from_utf8(&rest[..end]).ok()?, rest.get(end + 1..).unwrap_or_default()))
}

/// Checks that a schema round-trips through its stored text, and that any two schemas can be compared.
pub fn parse(bytes: &[u8]) {
    let Some((kind, text, other)) = parts(bytes) else { return };
    within((64 << 20) + 4096 * bytes.len(), || {
        let Ok(schema) = ParsedSchema::parse(kind, text, &[]) else { return };
        let stored = schema.text(false);
        // A Protobuf descriptor can contain names that are invalid in `.proto` text. The registry rejects such a
        // schema.
        let is_descriptor = kind == SchemaType::Protobuf && !text.contains([';', '{']);
        match ParsedSchema::parse(kind, &stored, &[]) {
            Ok(again) => {
                assert!(is_descriptor || again.is_same(&ParsedSchema::parse(kind, &again.text(false), &[]).unwrap()))
            }
            Err(problem) => assert!(is_descriptor, "{stored}: {problem}"),
        }
        let _ = (schema.text(true), schema.formatted("serialized"), schema.formatted("resolved"));
        if let Some(other) = str::from_utf8(other).ok().and_then(|other| ParsedSchema::read(kind, other, &[]).ok()) {
            schema.differences(&other, SchemaPair { old_label: "version 1", is_new_reader: true }, false);
            other.differences(&schema, SchemaPair { old_label: "version 1", is_new_reader: false }, true);
        }
    });
}

/// Checks that decoding a value either fails, or produces one valid Arrow row and valid JSON.
pub fn decode(bytes: &[u8]) {
    let Some((kind, text, data)) = parts(bytes).filter(|(kind, ..)| *kind != SchemaType::Json) else { return };
    within((64 << 20) + 4096 * bytes.len(), || {
        let Ok(schema) = ParsedSchema::read(kind, text, &[]) else { return };
        let (_, framed) = framing::split(data, Some(b"\x01a GUID of 16 byt\0")).unwrap();
        if let Ok(Some(row)) = single(&schema, framed) {
            assert_eq!(row.len(), 1);
            row.to_data().validate_full().unwrap();
        }
        if let Ok(json) = json_text(&schema, framed)
            && let Err(error) = serde_json::from_str::<serde_json::Value>(&json)
        {
            let is_limit = ["recursion limit", "out of range"].iter().any(|limit| error.to_string().contains(limit));
            assert!(is_limit, "{json}: {error}");
        }
    });
}
