//! Replaces or leaves out fields in the text of a JSON value. All other bytes stay as they are: numbers keep their digits.

use std::collections::BTreeSet;
use std::ops::Range;

/// How deep a value may be nested.
const DEEPEST: usize = 128;

/// A field to replace: its place in the list of names, and the rest of its name, with dots for fields of fields.
pub(super) type Field<'a> = (usize, &'a str);

/// Returns `text` with these fields replaced, also in each element of a list. Adds the fields that it has to `found`.
///
/// # Errors
/// It is not JSON, or is nested too deep.
pub(super) fn replace(
    text: &[u8],
    fields: &[Field<'_>],
    pseudonym: &dyn Fn(&[u8]) -> String,
    found: &mut BTreeSet<usize>,
) -> Result<Vec<u8>, String> {
    let mut walk = Walk::through(text, fields, pseudonym, false)?;
    found.append(&mut walk.found);
    walk.masked.extend_from_slice(&text[walk.copied..]);
    Ok(walk.masked)
}

/// Returns the brackets, names and values of `text` without these fields; `None` if it is not JSON.
pub(super) fn tokens_without<'a>(text: &'a [u8], fields: &[Field<'_>]) -> Option<Vec<&'a [u8]>> {
    let tokens = Walk::through(text, fields, &|_| String::new(), true).ok()?.tokens?;
    Some(tokens.into_iter().map(|token| &text[token]).collect())
}

/// A walk through valid JSON.
struct Walk<'a> {
    text: &'a [u8],
    at: usize,
    masked: Vec<u8>,
    /// The text before this position is in `masked`.
    copied: usize,
    pseudonym: &'a dyn Fn(&[u8]) -> String,
    found: BTreeSet<usize>,
    /// The positions of everything but the named fields, if they are requested.
    tokens: Option<Vec<Range<usize>>>,
}

impl<'a> Walk<'a> {
    fn through(
        text: &'a [u8],
        fields: &[Field<'_>],
        pseudonym: &'a dyn Fn(&[u8]) -> String,
        with_tokens: bool,
    ) -> Result<Walk<'a>, String> {
        serde_json::from_slice::<serde::de::IgnoredAny>(text).map_err(|error| error.to_string())?;
        let (masked, tokens) = (Vec::with_capacity(text.len()), with_tokens.then(Vec::new));
        let mut walk = Walk { text, at: 0, masked, copied: 0, pseudonym, found: BTreeSet::new(), tokens };
        walk.value(fields, false, 0).map(|()| walk)
    }

    /// Notes the token that ends at the current position, unless it belongs to a named field.
    fn token(&mut self, start: usize, is_named: bool) {
        if let Some(tokens) = self.tokens.as_mut().filter(|_| !is_named) {
            tokens.push(start..self.at);
        }
    }

    /// Skips blanks and separators, and returns the next byte.
    fn next(&mut self) -> Option<u8> {
        while self.text.get(self.at).is_some_and(|byte| byte.is_ascii_whitespace() || b",:".contains(byte)) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    /// Reads a string, and returns its content.
    fn string(&mut self) -> String {
        let start = self.at;
        self.at += 1;
        while let Some(byte) = self.text.get(self.at).filter(|byte| **byte != b'"') {
            self.at += if *byte == b'\\' { 2 } else { 1 };
        }
        self.at = self.text.len().min(self.at + 1);
        let quoted = &self.text[start..self.at];
        // Half of a surrogate pair is valid JSON, and no text.
        serde_json::from_slice(quoted).unwrap_or_else(|_| String::from_utf8_lossy(quoted).into_owned())
    }

    /// Reads a value. With `is_named`, everything in it is replaced.
    fn value(&mut self, fields: &[Field<'_>], is_named: bool, depth: usize) -> Result<(), String> {
        if depth > DEEPEST {
            return Err(format!("it is nested deeper than {DEEPEST}"));
        }
        let (first, start) = (self.next(), self.at);
        let replacement = match first {
            Some(open @ (b'[' | b'{')) => {
                self.at += 1;
                self.token(start, is_named);
                while self.next().is_some_and(|byte| !b"]}".contains(&byte)) {
                    match open {
                        b'[' => self.value(fields, is_named, depth + 1)?,
                        _ => self.field(fields, is_named, depth + 1)?,
                    }
                }
                self.at += 1;
                self.token(self.at - 1, is_named);
                return Ok(());
            }
            Some(b'"') => {
                let content = self.string();
                is_named.then(|| format!("\"{}\"", (self.pseudonym)(content.as_bytes())))
            }
            _ => {
                let is_end = |byte: &u8| byte.is_ascii_whitespace() || b",]}".contains(byte);
                self.at += self.text[start..].iter().position(is_end).unwrap_or(self.text.len() - start);
                let neutral = if matches!(first, Some(b't' | b'f')) { "false" } else { "0" };
                (is_named && first != Some(b'n')).then(|| neutral.to_owned())
            }
        };
        self.token(start, is_named);
        if let Some(replacement) = replacement {
            self.masked.extend_from_slice(&self.text[self.copied..start]);
            self.masked.extend_from_slice(replacement.as_bytes());
            self.copied = self.at;
        }
        Ok(())
    }

    /// Reads a field of an object.
    fn field(&mut self, fields: &[Field<'_>], mut is_named: bool, depth: usize) -> Result<(), String> {
        let (start, name, mut inner) = (self.at, self.string(), Vec::new());
        for (index, field) in fields {
            match field.strip_prefix(&name) {
                Some("") => {
                    is_named = true;
                    self.found.insert(*index);
                }
                rest => inner.extend(rest.and_then(|rest| rest.strip_prefix('.')).map(|rest| (*index, rest))),
            }
        }
        self.token(start, is_named);
        self.value(&inner, is_named, depth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_fields_change() {
        let text = r#" {"a" : 1.10, "n\u0061me":"x\"y", "big":123456789012345678901234567890,"name":[true,null,{"z":-1e999}],
            "card":[{"number":42,"kind":"\u00e9"}], "card.number": 7, "names": "kept"} "#;
        let expected = r#" {"a" : 1.10, "n\u0061me":"3", "big":123456789012345678901234567890,"name":[false,null,{"z":0}],
            "card":[{"number":0,"kind":"\u00e9"}], "card.number": 0, "names": "kept"} "#;
        let (fields, mut found) = ([(0, "name"), (1, "card.number"), (2, "other")], BTreeSet::new());
        let masked = replace(text.as_bytes(), &fields, &|text| text.len().to_string(), &mut found).unwrap();
        assert_eq!((String::from_utf8(masked).unwrap().as_str(), found), (expected, [0, 1].into()));
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(replace(deep.as_bytes(), &fields, &|_| String::new(), &mut BTreeSet::new()).is_err());
    }
}
