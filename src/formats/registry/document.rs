//! A JSON tree that preserves every digit of its numbers and supports deeply nested schemas.
//!
//! `serde_json` stores numbers in 64 bits, and its parser stops at 128 levels, or 42 nested Avro records. This module
//! therefore uses only its `Value` type, and separately stores the digits of numbers that a double would round.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Map, Value};
use strandline_json::number::NumberParts;
use strandline_json::{MAX_DEPTH, Reader, Strictness};

use crate::error::SchemaParseError;

/// A parsed JSON document with exact numbers.
#[derive(Debug, Clone)]
pub struct Document {
    /// Shared between clones, so that node addresses stay stable.
    root: Arc<Value>,
    /// The exact text of each number that is rounded in the tree, keyed by node address.
    exact_numbers: HashMap<usize, String>,
}

/// Members to add or replace in a document's objects, keyed by the object's [`address`].
pub type DocumentEdits = HashMap<usize, Map<String, Value>>;

/// Returns a node's address, which identifies it within its document.
pub fn address(value: &Value) -> usize {
    std::ptr::from_ref(value) as usize
}

impl PartialEq for Document {
    fn eq(&self, other: &Document) -> bool {
        self.is_equal(self.root(), other, other.root())
    }
}

impl Document {
    /// Parses JSON text.
    ///
    /// # Errors
    /// Fails if the text is not valid JSON or is nested too deeply.
    pub fn parse(text: &[u8]) -> Result<Document, SchemaParseError> {
        let mut parser = Parser::default();
        let root = Arc::new(parser.parse_document(text)?);
        let mut digits = HashMap::new();
        if parser.has_rounded {
            find_digits(
                &root,
                &Parser { quotes_inexact_numbers: true, ..Parser::default() }.parse_document(text)?,
                &mut digits,
            );
        }
        Ok(Document { root, exact_numbers: digits })
    }

    /// Returns the tree.
    pub fn root(&self) -> &Value {
        &self.root
    }

    /// Returns whether no number was rounded by conversion to a double.
    pub(crate) fn has_only_doubles(&self) -> bool {
        self.exact_numbers.is_empty()
    }

    /// Returns a node's exact number, or `None` if the node is not a number.
    pub(crate) fn number(&self, value: &Value) -> Option<NumberParts> {
        let number = value.as_number()?;
        self.exact_numbers.get(&address(value)).map_or_else(
            || NumberParts::parse(number.to_string().as_bytes()),
            |text| NumberParts::parse(text.as_bytes()),
        )
    }

    /// Returns whether the node `own` in this document equals the node `other` in `document`. 1.0 equals 1.
    pub(crate) fn is_equal(&self, own: &Value, document: &Document, other: &Value) -> bool {
        match (own, other) {
            (Value::Number(_), Value::Number(_)) => self.number(own) == document.number(other),
            (Value::Array(own), Value::Array(other)) => {
                own.len() == other.len() && own.iter().zip(other).all(|(own, item)| self.is_equal(own, document, item))
            }
            (Value::Object(own), Value::Object(other)) => {
                let has =
                    |(name, own)| other.get::<String>(name).is_some_and(|member| self.is_equal(own, document, member));
                own.len() == other.len() && own.iter().all(has)
            }
            _ => own == other,
        }
    }

    /// Serializes a node compactly with `edits` applied, and its object keys in `key_order`.
    pub(crate) fn text(&self, value: &Value, key_order: KeyOrder, edits: &DocumentEdits) -> String {
        let mut out = String::new();
        self.write(value, key_order, edits, &mut out);
        out
    }

    /// Appends `value` as compact JSON with `edits` applied. Numbers that a double would round keep their original
    /// digits.
    fn write(&self, value: &Value, key_order: KeyOrder, edits: &DocumentEdits, out: &mut String) {
        match value {
            Value::Object(object) => {
                let edit = edits.get(&address(value));
                let kept = object
                    .iter()
                    .map(|(name, value)| (name, edit.and_then(|changes| changes.get(name)).unwrap_or(value)));
                let added = edit.into_iter().flatten().filter(|(name, _)| !object.contains_key(*name));
                let mut members: Vec<_> = kept.chain(added).collect();
                if key_order == KeyOrder::Sorted {
                    members.sort_by_key(|(name, _)| *name);
                }

                out.push('{');
                for (index, (name, value)) in members.into_iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    out.push_str(&Value::from(name.as_str()).to_string());
                    out.push(':');
                    self.write(value, key_order, edits, out);
                }
                out.push('}');
            }
            Value::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    self.write(item, key_order, edits, out);
                }
                out.push(']');
            }
            _ => out.push_str(&self.exact_numbers.get(&address(value)).cloned().unwrap_or_else(|| value.to_string())),
        }
    }
}

/// Collects the exact digits of the numbers in `own` that appear as strings in the parallel tree `quoted`.
fn find_digits(own: &Value, quoted: &Value, digits: &mut HashMap<usize, String>) {
    match (own, quoted) {
        (Value::Number(_), Value::String(text)) => drop(digits.insert(address(own), text.clone())),
        (Value::Array(own), Value::Array(quoted)) => {
            own.iter().zip(quoted).for_each(|(own, quoted)| find_digits(own, quoted, digits));
        }
        (Value::Object(own), Value::Object(quoted)) => {
            own.values().zip(quoted.values()).for_each(|(own, quoted)| find_digits(own, quoted, digits));
        }
        _ => {}
    }
}

/// The order in which an object's keys are serialized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyOrder {
    AsWritten,
    Sorted,
}

#[derive(Default)]
struct Parser {
    /// Whether to parse a number that would be rounded as a string of its digits.
    quotes_inexact_numbers: bool,
    has_rounded: bool,
    is_too_deep: bool,
}

impl Parser {
    fn parse_document(&mut self, text: &[u8]) -> Result<Value, String> {
        let mut json = Reader::with(text, Strictness::Standard);
        if let Some(value) = self.value(&mut json, 0)
            && json.end().is_some()
        {
            return Ok(value);
        }

        if self.is_too_deep {
            Err(format!("its JSON is nested more than {MAX_DEPTH} deep"))
        } else {
            Err(format!("it is not valid JSON: {}", json.error()))
        }
    }

    /// Parses the next JSON value. Returns `None` if it is malformed or nested too deeply.
    fn value(&mut self, json: &mut Reader<'_>, depth: usize) -> Option<Value> {
        self.is_too_deep = depth > MAX_DEPTH;
        let utf8 = |bytes: Cow<'_, [u8]>| String::from_utf8(bytes.into_owned()).ok();
        let first_byte = json.peek()?;
        if self.is_too_deep {
            return None;
        }

        Some(match first_byte {
            b'[' => {
                let mut items = Vec::new();
                let mut has_more = json.open(b']')?;
                while has_more {
                    items.push(self.value(json, depth + 1)?);
                    has_more = json.more(b']')?;
                }
                Value::Array(items)
            }
            b'{' => {
                let mut members = Map::new();
                let mut has_more = json.open(b'}')?;
                while has_more {
                    members.insert(utf8(json.name()?)?, self.value(json, depth + 1)?);
                    has_more = json.more(b'}')?;
                }
                Value::Object(members)
            }
            b'"' => Value::String(utf8(json.string()?)?),
            _ => {
                let text = str::from_utf8(json.skip()?).ok()?;
                let value: Value = text.parse().ok()?;

                // A double preserves any 15 significant digits, so only longer numbers and exponents need the exact
                // check.
                let may_be_rounded = value.is_f64() && (text.len() > 15 || text.contains(['e', 'E']));
                let is_rounded = may_be_rounded
                    && NumberParts::parse(text.as_bytes()) != NumberParts::parse(value.to_string().as_bytes());
                self.has_rounded |= is_rounded;
                if is_rounded && self.quotes_inexact_numbers { text.into() } else { value }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#"{"b":[99999999999999999999.99,1.5,"\"1"],"a":123456789012345678901234567890}"#;
        let document = Document::parse(text.as_bytes()).unwrap();
        assert_eq!(document.clone().text(document.root(), KeyOrder::AsWritten, &DocumentEdits::new()), text);
        assert_ne!(document, Document::parse(text.replace(".99", ".98").as_bytes()).unwrap());
    }

    #[test]
    fn parse_rejects_invalid_json() {
        for text in ["", "[1,]", "[,1]", "[1 2]", r#"{"a":1,}"#, "{1:1}", r#"{"a"}"#, "[] 1", "\"\\", "01", "NaN"] {
            assert!(Document::parse(text.as_bytes()).unwrap_err().starts_with("it is not valid JSON"), "{text}");
        }
        assert!(Document::parse(&[b'['; 100_000]).unwrap_err().contains("nested more than"));
    }
}
