//! A schema as the registry stores it: its type, its text and what it refers to.

use std::fmt;
use std::sync::{Arc, OnceLock};

use md5::{Digest, Md5};
use serde_json::{Map, Value, json};
use strandline_common::ids::Uuid;

use super::avro::{self, AvroSchema};
use super::difference::{Difference, SchemaPair};
use super::json::{self, JsonSchema};
use super::protobuf::{self, ProtoSchema};

/// How many bytes the schemas that one schema refers to may have together. One text may be referred to by many names.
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

    /// Returns the name in requests and records.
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
    /// What the schema calls it: the full name of an Avro type, the path of an imported file, or a `$ref`.
    pub name: String,
    /// The subject.
    pub subject: String,
    /// The version; -1 for the latest one, until the schema is registered.
    pub version: i32,
}

impl Reference {
    /// Returns the reference in requests and records.
    pub fn to_json(&self) -> Value {
        json!({"name": self.name, "subject": self.subject, "version": self.version})
    }

    /// Reads a reference of a request or a record.
    pub fn from_json(value: &Value) -> Option<Reference> {
        let text = |key| value.get(key).and_then(Value::as_str).map(str::to_owned);
        let version = value.get("version").map_or(Some(-1), Value::as_i64);
        Some(Reference { name: text("name")?, subject: text("subject")?, version: i32::try_from(version?).ok()? })
    }
}

/// A schema with everything that makes it another one.
#[derive(Debug, Clone)]
pub struct Definition {
    /// Its language.
    pub kind: SchemaType,
    /// Its text.
    pub text: String,
    /// The versions that it refers to.
    pub references: Vec<Reference>,
    /// Its tags and properties, which the registry only stores.
    pub metadata: Option<Value>,
    /// Its rules, which the registry only stores.
    pub rule_set: Option<Value>,
    /// The parsed schema, once it was needed.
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

    /// Returns the same definition with the parts that [`Definition::describe`] adds to an answer or a record.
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

    /// Returns the hash by which equal schemas have the same id.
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

    /// Returns the hash as a UUID: the schema's id in all registries.
    pub fn guid(&self) -> String {
        guid(&self.hash())
    }

    /// Returns the parsed schema. `resolve` returns the referenced schemas, each after those that it refers to itself.
    ///
    /// # Errors
    /// Why it is no schema.
    pub fn parsed(
        &self,
        resolve: impl FnOnce() -> Result<Vec<(String, Arc<Definition>)>, String>,
    ) -> Result<Arc<ParsedSchema>, String> {
        let parse = || ParsedSchema::read(self.kind, &self.text, &resolve()?).map(Arc::new);
        self.parsed.get_or_init(parse).clone()
    }

    /// Adds what the schema has beside its subject, version and id to an answer or a record.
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

/// Returns a hash as a UUID.
pub fn guid(hash: &[u8; 16]) -> String {
    Uuid(*hash).hyphenated()
}

/// Reads the bytes of a UUID.
pub fn guid_bytes(text: &str) -> Option<[u8; 16]> {
    hex::decode(text.replace('-', "")).ok()?.try_into().ok()
}

/// A schema that was understood.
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
    /// Parses a new schema with those that it refers to.
    ///
    /// # Errors
    /// Why it is no schema.
    pub fn of(kind: SchemaType, text: &str, references: &[(String, Arc<Definition>)]) -> Result<ParsedSchema, String> {
        let parsed = ParsedSchema::read(kind, text, references)?;
        parsed.check()?;
        Ok(parsed)
    }

    /// Checks the rules for new schemas that decoding does not need.
    ///
    /// # Errors
    /// The rule that the schema breaks.
    pub fn check(&self) -> Result<(), String> {
        match self {
            ParsedSchema::Avro(schema) => schema.check(),
            ParsedSchema::Json(schema) => schema.check(),
            ParsedSchema::Protobuf(schema) => schema.file().check_lengths(),
        }
    }

    /// Parses a schema that a registry has, which may break the rules for new ones.
    ///
    /// # Errors
    /// Why values cannot be decoded with it.
    pub fn read(
        kind: SchemaType,
        text: &str,
        references: &[(String, Arc<Definition>)],
    ) -> Result<ParsedSchema, String> {
        let named: Vec<(&str, &str)> =
            references.iter().map(|(name, schema)| (name.as_str(), schema.text.as_str())).collect();
        if named.iter().map(|(_, text)| text.len()).sum::<usize>() > MAX_REFERENCED {
            return Err("the schemas that it refers to have more than 16 MiB in total: refer to fewer".to_owned());
        }
        match kind {
            SchemaType::Avro => {
                let texts: Vec<&str> = named.iter().map(|(_, text)| *text).collect();
                AvroSchema::read(text, &texts).map(ParsedSchema::Avro)
            }
            SchemaType::Json => JsonSchema::read(text, &named).map(ParsedSchema::Json),
            SchemaType::Protobuf => ProtoSchema::parse(text, &named).map(ParsedSchema::Protobuf),
        }
    }

    /// Returns the text that is stored.
    pub fn text(&self, normalize: bool) -> String {
        match self {
            ParsedSchema::Avro(schema) if normalize => schema.clone().normalized().text(),
            ParsedSchema::Avro(schema) => schema.text(),
            ParsedSchema::Json(schema) => schema.text(normalize),
            ParsedSchema::Protobuf(schema) => schema.text(normalize),
        }
    }

    /// Returns the schema in a format of its language that a client requests; `None` means the stored text.
    pub fn formatted(&self, format: &str) -> Option<String> {
        match (self, format) {
            (ParsedSchema::Avro(schema), "resolved") => Some(schema.resolved_text()),
            (ParsedSchema::Protobuf(schema), "serialized") => Some(schema.serialized()),
            _ => None,
        }
    }

    /// Returns whether two schemas mean the same, although their texts may differ.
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

    /// Returns why this schema cannot read records of `writer`; empty if it can.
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
        // md5 of "\"string\"".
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
