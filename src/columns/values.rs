//! JSON as text: how a column of text shows other values, and the replacements before a value is parsed.

use std::borrow::Cow;

use arrow_json::reader::{Tape, TapeElement};
use strandline_registry::SchemaType;
use strandline_registry::framing::{self, SchemaKey};

use super::number::NOT_FINITE;

/// The byte order mark, which Windows programs write before a text.
const BOM: &[u8] = b"\xEF\xBB\xBF";

/// Returns a value without what serializers write in front of JSON: a byte order mark, or the id of its schema.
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

/// Returns the name of the column for a field. Arrow's C interface ends a name at U+0000, so that becomes its symbol, U+2400.
#[inline]
pub(crate) fn column_name(name: &str) -> Cow<'_, str> {
    if name.contains('\0') { name.replace('\0', "\u{2400}").into() } else { name.into() }
}

/// Returns a value in a form that the parser accepts:
///
/// | programs write | the parser gets |
/// |---|---|
/// | `NaN`, `Infinity`, `-Infinity` | numbers that begin with `-+`, which JSON does not allow |
/// | half of a surrogate pair, such as `\ud83d` | `\ufffd` |
/// | a text that is not UTF-8 | a number with its bytes, which no column accepts: see [`is_unreadable`] |
/// | a field name that is not UTF-8 | the name with replacement characters |
///
/// If the value already has a number with `-+`, it is changed to another one that is rejected.
pub(super) fn mended(value: &[u8]) -> Cow<'_, [u8]> {
    let mut made = Vec::new();
    // The positions up to which the value was copied, and read.
    let (mut copied, mut at) = (0, 0);
    while at < value.len() {
        let (len, other) = match value[at] {
            b'"' => {
                let Some(text) = quoted(&value[at + 1..]) else { break };
                let end = at + text.len() + 2;
                let is_name = value[end..].trim_ascii_start().first() == Some(&b':');
                (text.len() + 2, mended_text(text, is_name))
            }
            b'N' | b'I' | b'-' => mended_number(&value[at..]),
            _ => (1, None),
        };
        if let Some(other) = other {
            made.extend_from_slice(&value[copied..at]);
            made.extend_from_slice(&other);
            copied = at + len;
        }
        at += len;
    }
    if copied == 0 {
        return Cow::Borrowed(value);
    }
    made.extend_from_slice(&value[copied..]);
    Cow::Owned(made)
}

/// Returns the text before the next quotation mark that is not escaped.
fn quoted(rest: &[u8]) -> Option<&[u8]> {
    let mut at = 0;
    loop {
        match rest.get(at)? {
            b'"' => return Some(&rest[..at]),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

fn mended_number(rest: &[u8]) -> (usize, Option<Vec<u8>>) {
    if let Some((word, number, _)) = NOT_FINITE.iter().find(|(word, ..)| rest.starts_with(word.as_bytes())) {
        return (word.len(), Some(number.as_bytes().to_vec()));
    }
    if rest.starts_with(b"-+") { (2, Some(b"--".to_vec())) } else { (1, None) }
}

/// Returns another text with its quotation marks, if this one needs it.
fn mended_text(text: &[u8], is_name: bool) -> Option<Vec<u8>> {
    if str::from_utf8(text).is_err() && !is_name {
        let digits = text.iter().take(SHOWN).map(|byte| format!("{byte:03}"));
        return Some(format!("{UNREADABLE}{}", digits.collect::<String>()).into_bytes());
    }
    let whole = whole_pairs(text);
    match String::from_utf8_lossy(&whole) {
        Cow::Borrowed(_) if matches!(whole, Cow::Borrowed(_)) => None,
        text => Some(format!("\"{text}\"").into_bytes()),
    }
}

/// Replaces escaped surrogates that are not in a pair.
fn whole_pairs(text: &[u8]) -> Cow<'_, [u8]> {
    let escaped = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let (mut whole, mut at) = (Cow::Borrowed(text), 0);
    while at < text.len() {
        at += match (text[at], escaped(at)) {
            (b'\\', Some(0xD800..=0xDBFF)) if matches!(escaped(at + 6), Some(0xDC00..=0xDFFF)) => 12,
            (b'\\', Some(0xD800..=0xDFFF)) => {
                whole.to_mut()[at..at + 6].copy_from_slice(b"\\ufffd");
                6
            }
            (b'\\', _) => 2,
            _ => 1,
        };
    }
    whole
}

/// The beginning of a number that replaces a text that is not UTF-8; its bytes follow, with three digits each.
const UNREADABLE: &str = "-+4";

/// Returns whether a number replaces a text that is not UTF-8.
#[inline]
pub(super) fn is_unreadable(number: &str) -> bool {
    number.starts_with(UNREADABLE)
}

/// Returns the original text of a number.
pub(super) fn written(number: &str) -> Cow<'_, str> {
    if let Some(digits) = number.strip_prefix(UNREADABLE) {
        let (digits, _) = digits.as_bytes().as_chunks::<3>();
        let byte = |digits: &[u8; 3]| str::from_utf8(digits).ok()?.parse::<u8>().ok();
        let bytes: Vec<u8> = digits.iter().map_while(byte).collect();
        return format!("\"{}\"", String::from_utf8_lossy(&bytes)).into();
    }
    NOT_FINITE.iter().find(|(_, mended, _)| *mended == number).map_or(number, |(word, ..)| word).into()
}

/// Returns why a value cannot be read, if its bytes show it; `reason` is the parser's.
pub(super) fn explained(value: &[u8], reason: String) -> String {
    if let Ok((SchemaKey::Id(id), framed)) = framing::split(value, None) {
        return format!(
            "it is {} from a serializer with a schema registry, with schema id {id} in front: read it with \
             value=\"schema\" and the address of the registry",
            framed.inferred_type()
        );
    }
    let text = value.trim_ascii();
    match text {
        [] => "it is empty".to_owned(),
        [0x1F, 0x8B, ..] => "it is compressed with gzip: read it as binary, and decompress it".to_owned(),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => "it is compressed with zstd: read it as binary, and decompress it".to_owned(),
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..] => {
            "it is UTF-16: JSON is UTF-8".to_owned()
        }
        [b'{', b'\'', ..] => "it is the text of a Python dict: write it with json.dumps".to_owned(),
        [b'{', ..] => reason,
        [b'"', b'{', ..] => "it is a text that contains JSON: it was encoded twice".to_owned(),
        _ if serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok() => {
            let text = String::from_utf8_lossy(text);
            format!("it is {}, not an object", shortened(text.into_owned()))
        }
        _ => reason,
    }
}

/// The number of characters of a value that an error shows.
const SHOWN: usize = 100;

/// Returns the beginning of a value, for an error.
pub(super) fn shortened(mut value: String) -> String {
    if let Some((end, _)) = value.char_indices().nth(SHOWN) {
        value.truncate(end);
        value.push_str("...");
    }
    value
}

/// Writes the value at `at` as JSON, without spaces; numbers keep their digits.
pub(super) fn write(out: &mut String, tape: &Tape<'_>, at: u32) {
    let end = match tape.get(at) {
        TapeElement::StartObject(end) | TapeElement::StartList(end) => end,
        _ => at,
    };
    // For each open object or list: whether it is an object, and the number of elements written so far. A name and its
    // value count as two.
    let mut open: Vec<(bool, usize)> = Vec::new();
    for at in at..=end {
        let element = tape.get(at);
        if let (Some((object, count)), false) =
            (open.last_mut(), matches!(element, TapeElement::EndObject(_) | TapeElement::EndList(_)))
        {
            match *count {
                0 => {}
                count if *object && count % 2 == 1 => out.push(':'),
                _ => out.push(','),
            }
            *count += 1;
        }
        match element {
            TapeElement::StartObject(_) => {
                out.push('{');
                open.push((true, 0));
            }
            TapeElement::StartList(_) => {
                out.push('[');
                open.push((false, 0));
            }
            TapeElement::EndObject(_) => {
                out.push('}');
                open.pop();
            }
            TapeElement::EndList(_) => {
                out.push(']');
                open.pop();
            }
            TapeElement::String(index) => quote(out, tape.get_string(index)),
            TapeElement::Number(index) => out.push_str(&written(tape.get_string(index))),
            TapeElement::True => out.push_str("true"),
            TapeElement::False => out.push_str("false"),
            // Other kinds of numbers come only from Rust values, which do not occur here.
            _ => out.push_str("null"),
        }
    }
}

fn quote(out: &mut String, text: &str) {
    out.push('"');
    let mut done = 0;
    for (at, byte) in text.bytes().enumerate().filter(|(_, byte)| matches!(byte, b'"' | b'\\' | 0..0x20)) {
        out.push_str(&text[done..at]);
        match byte {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            byte => out.push_str(&format!("\\u{byte:04x}")),
        }
        done = at + 1;
    }
    out.push_str(&text[done..]);
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_json_does_not_allow_are_replaced() {
        for (value, expected) in [
            (&br#"{"a":NaN,"b":[-Infinity,Infinity]}"#[..], &br#"{"a":-+1,"b":[-+3,-+2]}"#[..]),
            (br#"{"NaN":"a \" NaN \\","b":NaN}"#, br#"{"NaN":"a \" NaN \\","b":-+1}"#),
            (br#"{"a":-+1,"b":"-+1"}"#, br#"{"a":--1,"b":"-+1"}"#),
            (br#"{"a":"x\ud83d","b":"\uD83D\uDC4D"}"#, br#"{"a":"x\ufffd","b":"\uD83D\uDC4D"}"#),
            (br#"["\udc4d\ud83d\ud83d\udc4d\\ud83d"]"#, br#"["\ufffd\ufffd\ud83d\udc4d\\ud83d"]"#),
            (b"{\"a\" : \"K\xf6\"}", b"{\"a\" : -+4075246}"),
            (b"{\"K\xf6\" : 1}", "{\"K\u{fffd}\" : 1}".as_bytes()),
            (b"\"\\", b"\"\\"),
            (b"\"\\ud8", b"\"\\ud8"),
        ] {
            let shown = String::from_utf8_lossy;
            assert_eq!(shown(&mended(value)), shown(expected));
        }
        assert_eq!(written("-+4075246"), "\"K\u{fffd}\"");
        assert_eq!((written("-+1"), written("1.50")), ("NaN".into(), "1.50".into()));
    }

    #[test]
    fn a_byte_order_mark_or_a_schema_id_is_skipped_once() {
        assert_eq!(data(b"\xEF\xBB\xBF{}"), b"{}");
        assert_eq!(data(b"\xEF\xBB"), b"\xEF\xBB");
        assert_eq!(data(b"\xEF\xBB\xBF\xEF\xBB\xBF"), b"\xEF\xBB\xBF");
        assert_eq!(data(b"\0\0\0\0\x07{\"a\":1}"), b"{\"a\":1}");
        assert_eq!(data(b"\0\0\0\0\x07\x06Ann"), b"\0\0\0\0\x07\x06Ann");
    }

    #[test]
    fn values_that_are_no_json_text_are_named() {
        for (value, expected) in [
            (&b"\0\0\0\0\x07\x06Ann\x54"[..], "it is Avro from a serializer with a schema registry, with schema id 7"),
            (b" ", "it is empty"),
            (b"\x1f\x8b\x08", "it is compressed with gzip"),
            (b"{\0\"\0", "it is UTF-16"),
            (b"7", "it is 7, not an object"),
            (b"{'a': 1}", "it is the text of a Python dict"),
            (br#""{\"a\":1}""#, "it is a text that contains JSON: it was encoded twice"),
            (b"{\"a\"", "the parser's"),
            (b"hello", "the parser's"),
        ] {
            let explanation = explained(value, "the parser's".to_owned());
            assert!(explanation.starts_with(expected), "{explanation}");
        }
    }
}
