//! JSON Schema, drafts 4 to 2020-12: parsing, reference resolution, validation and compatibility checks.
//!
//! | module | contents |
//! |---|---|
//! | [`check`] | validation of the schema itself |
//! | `anchors` | resolving a `$ref` to an `$anchor` |
//! | `parts` | flattening a schema into a conjunction of constraints |
//! | [`compatibility`] | checking that all values of one schema are valid under another |
//! | `validate` | validation of a single value |
//! | `complexity` | rejecting schemas that are too slow to validate |
//! | `spelling` | common nonstandard spellings |
//! | `pattern` | regular expressions, for compatibility checks |
//! | `limits` | comparing length, size, range and pattern constraints |

mod anchors;
pub mod check;
pub mod compatibility;
mod complexity;
mod limits;
mod parts;
mod pattern;
mod spelling;
mod validate;

use serde_json::Value;

use self::anchors::Anchors;
use self::validate::Validators;
use crate::document::{Document, DocumentEdits, KeyOrder};
use crate::error::SchemaParseError;

/// A JSON Schema and the schemas that it references.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonSchema {
    /// The schema itself, followed by the referenced schemas with their `$ref` names.
    documents: Vec<(String, Document)>,
    /// The anchors of each document.
    anchors: Vec<Anchors>,
    validators: Validators,
}

/// A subschema, and the document against which its references are resolved.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    /// The index of the document.
    pub document: usize,
    /// The subschema's JSON.
    pub value: &'a Value,
}

impl JsonSchema {
    /// Parses and validates a new schema. `references` are the names and texts of the schemas that it references.
    ///
    /// # Errors
    /// Returns a message that identifies the invalid part of the schema.
    pub fn parse(text: &str, references: &[(&str, &str)]) -> Result<JsonSchema, SchemaParseError> {
        let schema = JsonSchema::read(text, references)?;
        schema.check()?;
        Ok(schema)
    }

    /// Parses an already registered schema, without validating its keywords.
    ///
    /// # Errors
    /// Fails if the schema or one of its references is not valid JSON.
    pub(crate) fn read(text: &str, references: &[(&str, &str)]) -> Result<JsonSchema, String> {
        let parse = |text: &str| Document::parse(text.as_bytes());
        let mut documents = vec![(String::new(), parse(text)?)];
        for (name, text) in references {
            let document = parse(text).map_err(|problem| format!("in the referenced schema {name}: {problem}"))?;
            documents.push(((*name).to_owned(), document));
        }
        let anchors = documents.iter().map(|(_, document)| Anchors::from_root(document.root())).collect();
        Ok(JsonSchema { documents, anchors, validators: Validators::default() })
    }

    /// Returns the root node.
    pub fn root(&self) -> Node<'_> {
        Node { document: 0, value: self.documents[0].1.root() }
    }

    /// Returns the schema as compact text, with its keys in alphabetical order if `normalize` is set.
    pub fn text(&self, normalize: bool) -> String {
        let key_order = if normalize { KeyOrder::Sorted } else { KeyOrder::AsWritten };
        self.documents[0].1.text(self.root().value, key_order, &DocumentEdits::new())
    }

    /// Returns the name and the text of the schema, and of each schema that it references.
    pub(crate) fn document_texts(&self) -> Vec<(&str, String)> {
        let text = |document: &Document| document.text(document.root(), KeyOrder::AsWritten, &DocumentEdits::new());
        self.documents.iter().map(|(name, document)| (name.as_str(), text(document))).collect()
    }

    /// Returns the schema as compact text with `edits` applied.
    pub fn edited(&self, edits: &DocumentEdits) -> String {
        self.documents[0].1.text(self.root().value, KeyOrder::AsWritten, edits)
    }

    /// Returns whether two schemas are the same JSON. A registry may have rounded a stored schema's numbers to doubles,
    /// so numbers are compared exactly only if both schemas contain a number that a double cannot represent.
    pub(crate) fn is_same(&self, other: &JsonSchema) -> bool {
        let own = &self.documents[0].1;
        let other = &other.documents[0].1;
        own.root() == other.root() && (own.has_only_doubles() || other.has_only_doubles() || own == other)
    }

    /// Resolves a `$ref` that appears in the document with index `document`.
    pub fn resolve(&self, reference: &str, document: usize) -> Option<Node<'_>> {
        let (base, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let document = if base.is_empty() { document } else { self.document(base)? };
        let root = self.documents.get(document)?.1.root();
        let value = match fragment {
            "" => root,
            pointer if pointer.starts_with('/') => root.pointer(&decoded(pointer))?,
            anchor => self.anchors.get(document)?.find(root, anchor)?,
        };
        Some(Node { document, value })
    }

    /// Returns the index of the document with this name or `$id`. A relative name matches the end of an `$id`.
    fn document(&self, name: &str) -> Option<usize> {
        let named = self.documents.iter().skip(1).position(|(known, _)| known == name).map(|index| index + 1);
        named.or_else(|| {
            self.documents.iter().position(|(_, document)| {
                let id = document.root().get("$id").or(document.root().get("id")).and_then(Value::as_str);
                let id = id.unwrap_or_default();
                let id = id.strip_suffix('#').unwrap_or(id);
                id == name || id.strip_suffix(name).is_some_and(|rest| rest.ends_with('/'))
            })
        })
    }
}

/// Percent-decodes a URL fragment.
fn decoded(text: &str) -> String {
    crate::percent::decode(text).unwrap_or_else(|| text.to_owned())
}
