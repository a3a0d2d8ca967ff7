//! A schema as the registry stores it: its type, text and references.

use std::fmt;
use std::sync::{Arc, OnceLock};

use md5::{Digest, Md5};
use serde_json::{Map, Value, json};
use strandline_common::ids::Uuid;

use super::avro::{self, AvroSchema};
use super::difference::{Difference, SchemaPair};
use super::json::{self, JsonSchema};
use super::protobuf::{self, ProtoSchema};
use crate::error::SchemaParseError;

/// Limit on the total size of a schema's references in bytes. The same text may be referenced under many names.
const MAX_REFERENCED: usize = 16 << 20;

/// The language of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaType {
    /// Avro.
    Avro,
    /// JSON Schema.
    Json,
    /// Protobuf.
    Protobuf,
}

impl SchemaType {
    /// All types.
    pub const ALL: [SchemaType; 3] = [SchemaType::Json, SchemaType::Protobuf, SchemaType::Avro];

    /// Returns the type's name as used in requests and `_schemas` records.
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "PROTOBUF",
        }
    }

    /// Returns the type with this name.
    pub fn named(name: &str) -> Option<SchemaType> {
        SchemaType::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SchemaType::Avro => "Avro",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "Protobuf",
        })
    }
}

/// A reference to a version of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Reference {
    /// The name that the referring schema uses: an Avro type's full name, an import path or a `$ref`.
    pub name: String,
    /// The subject.
    pub subject: String,
    /// The version number. Until the schema is registered, -1 means the latest version.
    pub version: i32,
}

impl Reference {
    /// Serializes the reference for a request or a `_schemas` record.
    pub fn to_json(&self) -> Value {
        json!({"name": self.name, "subject": self.subject, "version": self.version})
    }

    /// Parses a reference from a request or a `_schemas` record.
    pub fn from_json(value: &Value) -> Option<Reference> {
        let text = |key| value.get(key).and_then(Value::as_str).map(str::to_owned);
        let version = value.get("version").map_or(Some(-1), Value::as_i64);
        Some(Reference { name: text("name")?, subject: text("subject")?, version: i32::try_from(version?).ok()? })
    }
}

/// A schema and all the attributes that determine its identity.
#[derive(Debug, Clone)]
pub struct Definition {
    /// The schema language.
    pub kind: SchemaType,
    /// The schema text.
    pub text: String,
    /// The subject versions that the schema references.
    pub references: Vec<Reference>,
    /// Tags and properties, which the registry stores but does not interpret.
    pub metadata: Option<Value>,
    /// Data contract rules, which the registry stores but does not interpret.
    pub rule_set: Option<Value>,
    /// The parsed schema, computed on first use.
    pub(super) parsed: OnceLock<Result<Arc<ParsedSchema>, String>>,
}

impl Definition {
    /// Creates a definition without references.
    pub fn new(kind: SchemaType, text: impl Into<String>) -> Definition {
        Definition {
            kind,
            text: text.into(),
            references: Vec::new(),
            metadata: None,
            rule_set: None,
            parsed: OnceLock::new(),
        }
    }

    /// Reads the references, metadata and rules from a response or record. The inverse of [`Definition::describe`].
    pub(super) fn described_by(self, object: &Value) -> Definition {
        let references =
            object["references"].as_array().into_iter().flatten().filter_map(Reference::from_json).collect();
        let extra = |key: &str| object.get(key).filter(|extra| !extra.is_null()).cloned();
        Definition { references, metadata: extra("metadata"), rule_set: extra("ruleSet"), ..self }
    }

    /// Returns whether the text is a Protobuf descriptor in base64.
    pub fn is_descriptor(&self) -> bool {
        self.kind == SchemaType::Protobuf && protobuf::ProtoFile::from_base64(&self.text).is_some()
    }

    /// Returns the content hash that is used to give identical schemas the same ID.
    pub fn hash(&self) -> [u8; 16] {
        let mut hash = Md5::new();
        hash.update(&self.text);
        for reference in &self.references {
            hash.update(&reference.name);
            hash.update(&reference.subject);
            hash.update(reference.version.to_be_bytes());
        }
        for extra in [&self.metadata, &self.rule_set].into_iter().flatten() {
            hash.update([1]);
            hash.update(extra.to_string());
        }
        hash.finalize().into()
    }

    /// Returns the hash as a UUID, which identifies the schema across registries.
    pub fn guid(&self) -> String {
        guid(&self.hash())
    }

    /// Returns the parsed schema. `resolve` must return the referenced schemas, with dependencies first.
    ///
    /// # Errors
    /// Fails if the schema is invalid.
    pub(crate) fn parsed(
        &self,
        resolve: impl FnOnce() -> Result<Vec<(String, Arc<Definition>)>, String>,
    ) -> Result<Arc<ParsedSchema>, String> {
        let parse = || Ok(Arc::new(ParsedSchema::read(self.kind, &self.text, &resolve()?)?));
        self.parsed.get_or_init(parse).clone()
    }

    /// Adds the schema's references, metadata and rules to a response or record.
    pub fn describe(&self, object: &mut Map<String, Value>) {
        if !self.references.is_empty() {
            object.insert("references".to_owned(), self.references.iter().map(Reference::to_json).collect());
        }
        for (key, value) in [("metadata", &self.metadata), ("ruleSet", &self.rule_set)] {
            if let Some(value) = value {
                object.insert(key.to_owned(), value.clone());
            }
        }
    }
}

/// Formats a hash as a UUID.
pub fn guid(hash: &[u8; 16]) -> String {
    Uuid(*hash).hyphenated()
}

/// Parses a UUID string into bytes.
pub fn guid_bytes(text: &str) -> Option<[u8; 16]> {
    hex::decode(text.replace('-', "")).ok()?.try_into().ok()
}

/// A parsed schema in any of the three languages.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one for each schema, which is shared")]
pub enum ParsedSchema {
    /// Avro.
    Avro(AvroSchema),
    /// JSON Schema.
    Json(JsonSchema),
    /// Protobuf.
    Protobuf(ProtoSchema),
}

impl ParsedSchema {
    /// Parses and validates a new schema, together with the schemas that it references.
    ///
    /// # Errors
    /// Fails if the schema is invalid.
    pub fn parse(
        kind: SchemaType,
        text: &str,
        references: &[(String, Arc<Definition>)],
    ) -> Result<ParsedSchema, SchemaParseError> {
        let parsed = ParsedSchema::read(kind, text, references)?;
        parsed.check()?;
        Ok(parsed)
    }

    /// Validates the rules that apply to new schemas but that decoding does not depend on.
    ///
    /// # Errors
    /// Returns the rule that the schema violates.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            ParsedSchema::Avro(schema) => schema.check(),
            ParsedSchema::Json(schema) => schema.check(),
            ParsedSchema::Protobuf(schema) => schema.file().check_lengths(),
        }
    }

    /// Parses an already registered schema, without validating the rules for new schemas.
    ///
    /// # Errors
    /// Fails if the schema cannot be used to decode values.
    pub fn read(
        kind: SchemaType,
        text: &str,
        references: &[(String, Arc<Definition>)],
    ) -> Result<ParsedSchema, SchemaParseError> {
        let named: Vec<(&str, &str)> =
            references.iter().map(|(name, schema)| (name.as_str(), schema.text.as_str())).collect();
        if named.iter().map(|(_, text)| text.len()).sum::<usize>() > MAX_REFERENCED {
            return Err(SchemaParseError(
                "the schemas that it refers to have more than 16 MiB in total: refer to fewer".to_owned(),
            ));
        }
        match kind {
            SchemaType::Avro => {
                let texts: Vec<&str> = named.iter().map(|(_, text)| *text).collect();
                Ok(ParsedSchema::Avro(AvroSchema::read(text, &texts)?))
            }
            SchemaType::Json => Ok(ParsedSchema::Json(JsonSchema::read(text, &named)?)),
            SchemaType::Protobuf => ProtoSchema::parse(text, &named).map(ParsedSchema::Protobuf),
        }
    }

    /// Returns the schema text to store in the registry.
    pub fn text(&self, normalize: bool) -> String {
        match self {
            ParsedSchema::Avro(schema) if normalize => schema.clone().normalized().text(),
            ParsedSchema::Avro(schema) => schema.text(),
            ParsedSchema::Json(schema) => schema.text(normalize),
            ParsedSchema::Protobuf(schema) => schema.text(normalize),
        }
    }

    /// Returns a text that is equal for two schemas only if they and all their references are. It cannot be parsed.
    pub fn with_references(&self) -> String {
        match self {
            ParsedSchema::Avro(schema) => format!("{schema:?}"),
            ParsedSchema::Json(schema) => format!("{:?}", schema.document_texts()),
            ParsedSchema::Protobuf(schema) => format!("{:?}", schema.all_files()),
        }
    }

    /// Returns the schema in the requested `format`, or `None` if the stored text should be used.
    pub fn formatted(&self, format: &str) -> Option<String> {
        match (self, format) {
            (ParsedSchema::Avro(schema), "resolved") => Some(schema.resolved_text()),
            (ParsedSchema::Protobuf(schema), "serialized") => Some(schema.serialized()),
            _ => None,
        }
    }

    /// Returns whether two schemas are equivalent, even if their texts differ.
    pub fn is_same(&self, other: &ParsedSchema) -> bool {
        match (self, other) {
            (ParsedSchema::Avro(one), ParsedSchema::Avro(other)) => one.resolved_text() == other.resolved_text(),
            (ParsedSchema::Json(one), ParsedSchema::Json(other)) => one.is_same(other),
            (ParsedSchema::Protobuf(one), ParsedSchema::Protobuf(other)) => {
                one.descriptor() == other.descriptor() && one.custom_options() == other.custom_options()
            }
            _ => false,
        }
    }

    /// Returns the reasons this schema cannot read records written with `writer`. Empty if the schemas are compatible.
    pub fn differences(&self, writer: &ParsedSchema, roles: SchemaPair<'_>, is_lenient: bool) -> Vec<Difference> {
        match (self, writer) {
            (ParsedSchema::Avro(reader), ParsedSchema::Avro(writer)) => {
                avro::compatibility::differences(reader, writer, roles)
            }
            (ParsedSchema::Json(reader), ParsedSchema::Json(writer)) => {
                json::compatibility::differences(reader, writer, roles, is_lenient)
            }
            (ParsedSchema::Protobuf(reader), ParsedSchema::Protobuf(writer)) => {
                protobuf::compatibility::differences(reader, writer, roles)
            }
            _ => {
                let problem = format!("{} has a different schema type than {}", roles.reader(), roles.writer());
                vec![Difference::new("SCHEMA_TYPE_CHANGED", "", problem, "keep the type, or use another subject")]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guid_encodes_hash_which_covers_references() {
        let schema = Definition::new(SchemaType::Avro, "\"string\"");
        let guid = schema.guid();
        assert_eq!(guid_bytes(&guid), Some(schema.hash()));
        assert_eq!((guid.len(), guid.matches('-').count()), (36, 4));
        assert_eq!([guid_bytes("12"), guid_bytes(&guid[1..]), guid_bytes("x")], [None, None, None]);
        let mut other = schema.clone();
        other.references.push(Reference { name: "a".to_owned(), subject: "b".to_owned(), version: 1 });
        assert_ne!(other.hash(), schema.hash());
    }
}
