//! Strips serializer prefixes from record values, and explains why a value is not a JSON object.

use std::borrow::Cow;

use strandline_json::{Strictness, check, raw};
use strandline_registry::SchemaType;
use strandline_registry::framing::{self, SchemaKey};

/// The UTF-8 byte order mark, which some Windows programs write at the start of a text.
const BOM: &[u8] = b"\xEF\xBB\xBF";

/// Strips any prefix that a serializer wrote before the JSON: a byte order mark, or a schema registry header.
#[inline]
pub fn data(value: &[u8]) -> &[u8] {
    match value.first() {
        Some(0xEF) => value.strip_prefix(BOM).unwrap_or(value),
        Some(0) => match framing::split(value, None) {
            Ok((_, framed)) if framed.inferred_type() == SchemaType::Json => framed.data,
            _ => value,
        },
        _ => value,
    }
}

/// Returns the column name for a field. The Arrow C data interface terminates names at U+0000, so that character is
/// replaced with its symbol, U+2400.
#[inline]
pub fn column_name(name: &str) -> Cow<'_, str> {
    if name.contains('\0') { name.replace('\0', "\u{2400}").into() } else { name.into() }
}

/// Returns a specific explanation of why a value cannot be decoded if its format is recognizable, and otherwise the
/// parser's `reason`.
pub fn explained(value: &[u8], reason: String) -> String {
    if let Ok((SchemaKey::Id(id), framed)) = framing::split(value, None) {
        return format!(
            "it is {} in schema registry format (schema id {id}): read it with value_format=\"schema\" and the \
             registry's address. Plain Avro can start with the same bytes: then pass its definition as the schema",
            framed.inferred_type()
        );
    }
    let text = value.trim_ascii();
    match text {
        [] => "it is empty".to_owned(),
        [0x1F, 0x8B, ..] => "it is compressed with gzip: read it as binary, and decompress it".to_owned(),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => "it is compressed with zstd: read it as binary, and decompress it".to_owned(),
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..] => {
            "it is UTF-16: JSON must be UTF-8".to_owned()
        }
        [b'{', b'\'', ..] => "it is the repr of a Python dict: serialize it with json.dumps".to_owned(),
        [b'{', ..] => reason,
        [b'"', b'{', ..] => "it is a string that contains JSON: it was encoded twice".to_owned(),
        _ if check(text, Strictness::Lenient).is_ok() => format!("it is {}, not an object", shown(text)),
        _ => reason,
    }
}

/// The maximum number of characters of a value to include in an error message.
const MAX_SHOWN_CHARS: usize = 100;

/// Formats a raw JSON value for an error message, compacting and truncating it.
pub(crate) fn shown(value: &[u8]) -> String {
    let mut compact = Vec::new();
    raw::put_compact(value, &mut compact);
    let text = String::from_utf8_lossy(&compact);
    text.char_indices().nth(MAX_SHOWN_CHARS).map_or_else(|| text.to_string(), |(end, _)| format!("{}...", &text[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_strips_at_most_one_bom_or_schema_id() {
        assert_eq!(data(b"\xEF\xBB\xBF{}"), b"{}");
        assert_eq!(data(b"\xEF\xBB"), b"\xEF\xBB");
        assert_eq!(data(b"\xEF\xBB\xBF\xEF\xBB\xBF"), b"\xEF\xBB\xBF");
        assert_eq!(data(b"\0\0\0\0\x07{\"a\":1}"), b"{\"a\":1}");
        assert_eq!(data(b"\0\0\0\0\x07\x06Ann"), b"\0\0\0\0\x07\x06Ann");
    }

    #[test]
    fn explained_identifies_common_non_object_formats() {
        for (value, expected) in [
            (&b"\0\0\0\0\x07\x06Ann\x54"[..], "it is Avro in schema registry format (schema id 7)"),
            (b" ", "it is empty"),
            (b"\x1f\x8b\x08", "it is compressed with gzip"),
            (b"{\0\"\0", "it is UTF-16"),
            (b"7", "it is 7, not an object"),
            (b"{'a': 1}", "it is the repr of a Python dict"),
            (br#""{\"a\":1}""#, "it is a string that contains JSON: it was encoded twice"),
            (b"{\"a\"", "the parser's"),
            (b"hello", "the parser's"),
        ] {
            let explanation = explained(value, "the parser's".to_owned());
            assert!(explanation.starts_with(expected), "{explanation}");
        }
    }
}
