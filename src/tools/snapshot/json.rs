//! Replaces or omits fields in JSON text. All other bytes are preserved, so numbers keep their exact digits.

use std::collections::BTreeSet;

use strandline_json::{MAX_DEPTH, Reader, raw};

/// A field to match: its index in the list of names, and the remainder of its dotted path.
pub(super) type Field<'a> = (usize, &'a str);

/// Returns `text` with these fields replaced, including inside array elements. Adds the indexes of the matched fields
/// to `found`.
///
/// # Errors
/// Fails if `text` is not JSON, or is nested too deeply.
pub(super) fn replace(
    text: &[u8],
    fields: &[Field<'_>],
    pseudonym: &dyn Fn(&[u8]) -> String,
    found: &mut BTreeSet<usize>,
) -> Result<Vec<u8>, String> {
    let mut walk = Walk::through(text, fields, pseudonym, Tokens::Discard)?;
    found.append(&mut walk.matched_fields);
    walk.masked.extend_from_slice(&text[walk.copied_up_to..]);
    Ok(walk.masked)
}

/// Returns the tokens (brackets, names and values) of `text`, omitting these fields. Returns `None` if `text` is not
/// JSON.
pub(super) fn tokens_without<'a>(text: &'a [u8], fields: &[Field<'_>]) -> Option<Vec<&'a [u8]>> {
    Walk::through(text, fields, &|_| String::new(), Tokens::Collect).ok()?.tokens
}

/// What a [`Walk`] does with the tokens outside the named fields.
#[derive(Clone, Copy)]
enum Tokens {
    Collect,
    Discard,
}

/// The state of a single pass over a JSON text.
struct Walk<'a, 'p> {
    json: Reader<'a>,
    masked: Vec<u8>,
    /// The input before this position has been written to `masked`.
    copied_up_to: usize,
    pseudonym: &'p dyn Fn(&[u8]) -> String,
    matched_fields: BTreeSet<usize>,
    /// All tokens outside the named fields, if requested.
    tokens: Option<Vec<&'a [u8]>>,
    is_too_deep: bool,
}

impl<'a, 'p> Walk<'a, 'p> {
    /// Walks a JSON document, and replaces the values of `fields` with pseudonyms.
    fn through(
        text: &'a [u8],
        fields: &[Field<'_>],
        pseudonym: &'p dyn Fn(&[u8]) -> String,
        tokens: Tokens,
    ) -> Result<Walk<'a, 'p>, String> {
        let json = Reader::new(text);
        let masked = Vec::with_capacity(text.len());
        let tokens = match tokens {
            Tokens::Collect => Some(Vec::new()),
            Tokens::Discard => None,
        };
        let mut walk = Walk {
            json,
            masked,
            copied_up_to: 0,
            pseudonym,
            matched_fields: BTreeSet::new(),
            tokens,
            is_too_deep: false,
        };

        let is_masked = false;
        match walk.value(fields, is_masked, 0).and_then(|()| walk.json.end()) {
            Some(()) => Ok(walk),
            None if walk.is_too_deep => Err(format!("it is nested deeper than {MAX_DEPTH}")),
            None => Err(walk.json.error().to_string()),
        }
    }

    /// Records a token, unless it belongs to a named field.
    fn token(&mut self, token: &'a [u8], is_masked: bool) {
        if !is_masked && let Some(tokens) = &mut self.tokens {
            tokens.push(token);
        }
    }

    /// Reads a value. If `is_masked` is set, every non-null scalar in it is replaced.
    fn value(&mut self, fields: &[Field<'_>], is_masked: bool, depth: usize) -> Option<()> {
        self.is_too_deep = depth > MAX_DEPTH;
        let first_byte = self.json.peek()?;
        if self.is_too_deep {
            return None;
        }

        let brackets = match first_byte {
            b'[' => b"[]",
            b'{' => b"{}",
            _ => return self.scalar(is_masked),
        };

        self.token(&brackets[..1], is_masked);
        let mut has_more = self.json.open(brackets[1])?;
        while has_more {
            match brackets {
                b"[]" => self.value(fields, is_masked, depth + 1)?,
                _ => self.field(fields, is_masked, depth + 1)?,
            }
            has_more = self.json.more(brackets[1])?;
        }
        self.token(&brackets[1..], is_masked);
        Some(())
    }

    /// Reads a scalar value.
    fn scalar(&mut self, is_masked: bool) -> Option<()> {
        let value = self.json.skip()?;
        self.token(value, is_masked);
        if is_masked && value != b"null" {
            let replacement = match raw::string(value) {
                Some(content) => format!("\"{}\"", (self.pseudonym)(content.as_bytes())),
                None => if matches!(value, b"true" | b"false") { "false" } else { "0" }.to_owned(),
            };
            let read = self.json.since(self.copied_up_to);
            self.masked.extend(read[..read.len() - value.len()].iter().chain(replacement.as_bytes()));
            self.copied_up_to = self.json.position();
        }
        Some(())
    }

    /// Reads a field of an object.
    fn field(&mut self, fields: &[Field<'_>], mut is_masked: bool, depth: usize) -> Option<()> {
        self.json.before_name()?;
        let quoted = self.json.skip()?;

        let mut inner = Vec::new();
        let name = raw::string(quoted)?;
        // Each field is a dotted path. An exact match masks this value, and a longer path continues inside it.
        for (index, field) in fields {
            match field.strip_prefix(&*name) {
                Some("") => {
                    is_masked = true;
                    self.matched_fields.insert(*index);
                }
                rest => inner.extend(rest.and_then(|rest| rest.strip_prefix('.')).map(|rest| (*index, rest))),
            }
        }

        self.token(quoted, is_masked);
        self.json.after_name()?;
        self.value(&inner, is_masked, depth)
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
        let fields = [(0, "name"), (1, "card.number"), (2, "other")];
        let mut found = BTreeSet::new();
        let masked = replace(text.as_bytes(), &fields, &|text| text.len().to_string(), &mut found).unwrap();
        assert_eq!((String::from_utf8(masked).unwrap().as_str(), found), (expected, [0, 1].into()));
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(replace(deep.as_bytes(), &fields, &|_| String::new(), &mut BTreeSet::new()).is_err());
    }
}
