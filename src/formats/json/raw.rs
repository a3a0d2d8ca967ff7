//! Splits JSON objects and arrays into the raw text of their values, so that numbers keep their digits.

use std::borrow::Cow;

use crate::{Reader, Strictness, check, write};

/// An object member: its name and the raw text of its value.
pub type Member<'a> = (Cow<'a, str>, &'a [u8]);

/// Returns an object's members in order, or `None` if `json` is not an object.
pub fn members(json: &[u8]) -> Option<Vec<Member<'_>>> {
    parts(json, *b"{}", |json| Some((lossy(json.name()?), json.skip()?)))
}

/// Returns an array's items, or `None` if `json` is not an array.
pub fn items(json: &[u8]) -> Option<Vec<&[u8]>> {
    parts(json, *b"[]", Reader::skip)
}

/// Returns the value of the last member named `name`, or `None` if it is missing or null.
pub fn get<'a>(members: &[Member<'a>], name: &str) -> Option<&'a [u8]> {
    members.iter().rev().find(|(own, _)| own == name).map(|(_, value)| *value).filter(|value| *value != b"null")
}

/// Returns the content of a string; `None` for other values.
pub fn string(value: &[u8]) -> Option<Cow<'_, str>> {
    if value.starts_with(b"\"") { Reader::new(value).string().map(lossy) } else { None }
}

/// Converts bytes to a string, replacing invalid UTF-8 with U+FFFD.
#[inline]
pub fn lossy(bytes: Cow<'_, [u8]>) -> Cow<'_, str> {
    match bytes {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

/// Returns whether `text` is a valid JSON value, allowing `NaN` and `Infinity`.
pub fn is_json(text: &[u8]) -> bool {
    check(text, Strictness::Python).is_ok()
}

/// Appends a value from [`Reader::skip`] as it appears in a string column: a string's content, or compact JSON for any
/// other value.
pub fn put_text(value: &[u8], out: &mut Vec<u8>) {
    match string(value) {
        Some(text) => out.extend_from_slice(text.as_bytes()),
        None => put_compact(value, out),
    }
}

/// Appends a value from [`Reader::skip`] without whitespace or unnecessary escapes. Numbers keep their digits.
pub fn put_compact(mut value: &[u8], out: &mut Vec<u8>) {
    while let Some(first) = value.first() {
        let mut used = 1;
        match first {
            b' ' | b'\n' | b'\r' | b'\t' => {}
            // Drop a trailing comma, which the lenient reader accepts.
            b',' if matches!(value[1..].trim_ascii_start().first(), Some(b']' | b'}')) => {}
            b'"' => {
                let mut json = Reader::new(value);
                write::text(&lossy(json.string().unwrap_or_default()), out);
                used = json.position();
            }
            _ => out.push(*first),
        }
        value = &value[used..];
    }
}

/// Writes the name of an object's next member, preceded by a comma if needed. `out` must end with the unfinished
/// object.
pub fn put_name(out: &mut Vec<u8>, name: &str) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    write::text(name, out);
    out.push(b':');
}

fn parts<'a, T>(text: &'a [u8], [open, close]: [u8; 2], next: impl Fn(&mut Reader<'a>) -> Option<T>) -> Option<Vec<T>> {
    let mut json = Reader::new(text);
    let mut has_more = (json.peek()? == open).then(|| json.open(close))??;
    let mut found = Vec::with_capacity(if has_more { 16 } else { 0 });
    while has_more {
        found.push(next(&mut json)?);
        has_more = json.more(close)?;
    }
    json.end().map(|()| found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_items_return_raw_values() {
        let found = members(br#" { "a\n" : 1.10 , "b":[{"c":"]\""}, NaN],"a":null } "#).unwrap();
        let shown: Vec<_> = found.iter().map(|(name, value)| (&**name, str::from_utf8(value).unwrap())).collect();
        assert_eq!(shown, [("a\n", "1.10"), ("b", r#"[{"c":"]\""}, NaN]"#), ("a", "null")]);
        assert_eq!(items(found[1].1).unwrap().len(), 2);
        for wrong in ["", "[]", "{", "{,}", r#"{"a"}"#, r#"{"a":[}"#, r#"{"a":1 2}"#, "{a:1}", r#"{"a":1}{"b":2}"#] {
            assert_eq!(members(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
