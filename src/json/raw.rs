//! Splits JSON objects and lists into the texts of their values, so that numbers keep their digits.
//!
//! Only the outermost level is checked. The decoder of columns checks the values that it gets.

use std::borrow::Cow;

use memchr::memchr2;

/// A field of an object: its name, and its value as it was written.
pub type Member<'a> = (Cow<'a, str>, &'a [u8]);

/// Returns the fields of an object in their order; `None` if the text is no object.
pub fn members(json: &[u8]) -> Option<Vec<Member<'_>>> {
    parts(json, *b"{}", |rest| {
        let (name, rest) = split(rest)?;
        let (value, rest) = split(rest.strip_prefix(b":")?.trim_ascii_start())?;
        Some(((string(name)?, value), rest))
    })
}

/// Returns the items of a list; `None` if the text is no list.
pub fn items(json: &[u8]) -> Option<Vec<&[u8]>> {
    parts(json, *b"[]", split)
}

/// Returns the last field of this name, unless it is null.
pub(crate) fn get<'a>(members: &[Member<'a>], name: &str) -> Option<&'a [u8]> {
    members.iter().rev().find(|(own, _)| own == name).map(|(_, value)| *value).filter(|value| *value != b"null")
}

/// Returns the content of a string; `None` for other values.
pub(crate) fn string(value: &[u8]) -> Option<Cow<'_, str>> {
    let inside = value.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    match str::from_utf8(inside) {
        Ok(text) if !inside.contains(&b'\\') => Some(Cow::Borrowed(text)),
        // As a name, which gets replacement characters.
        _ => {
            let mended = super::text::mended(&[value, b":"].concat()).into_owned();
            serde_json::from_slice::<String>(mended.strip_suffix(b":")?).ok().map(Cow::Owned)
        }
    }
}

/// Writes the name of an object's next field. The object has begun, and `out` ends with it.
pub fn put_name(out: &mut Vec<u8>, name: &str) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    // Writing to a Vec cannot fail.
    let _ = serde_json::to_writer(&mut *out, name);
    out.push(b':');
}

fn parts<'a, T>(
    json: &'a [u8],
    [open, close]: [u8; 2],
    next: impl Fn(&'a [u8]) -> Option<(T, &'a [u8])>,
) -> Option<Vec<T>> {
    let mut rest = json.trim_ascii().strip_prefix(&[open])?.strip_suffix(&[close])?.trim_ascii_start();
    if rest.is_empty() {
        return Some(Vec::new());
    }
    let mut found = Vec::with_capacity(16);
    loop {
        let (part, after) = next(rest)?;
        found.push(part);
        if after.is_empty() {
            return Some(found);
        }
        rest = after.strip_prefix(b",")?.trim_ascii_start();
    }
}

/// Returns the first value of a text, and what follows it and its blanks.
#[inline]
fn split(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = match text.first()? {
        b'"' => string_end(text, 0)?,
        b'{' | b'[' => {
            let (mut at, mut depth) = (1, 1usize);
            while depth > 0 {
                match text.get(at)? {
                    b'"' => at = string_end(text, at)? - 1,
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth -= 1,
                    _ => {}
                }
                at += 1;
            }
            at
        }
        _ => text.iter().position(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte)).unwrap_or(text.len()),
    };
    (end > 0).then(|| (&text[..end], text[end..].trim_ascii_start()))
}

/// Returns the position after the string that begins at `start`.
#[inline]
fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_returned_as_they_were_written() {
        let found = members(br#" { "a\n" : 1.10 , "b":[{"c":"]\""}, NaN],"a":null } "#).unwrap();
        let shown: Vec<_> = found.iter().map(|(name, value)| (&**name, str::from_utf8(value).unwrap())).collect();
        assert_eq!(shown, [("a\n", "1.10"), ("b", r#"[{"c":"]\""}, NaN]"#), ("a", "null")]);
        assert_eq!(items(found[1].1).unwrap().len(), 2);
        for wrong in ["", "[]", "{", "{,}", r#"{"a"}"#, r#"{"a":1,}"#, r#"{"a":1 2}"#, "{a:1}", r#"{"a":1}{"b":2}"#] {
            assert_eq!(members(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
