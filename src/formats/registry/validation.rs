//! Decides whether a schema ID is registered for a topic, for broker-side schema validation.
//!
//! The ID must belong to a version that is not deleted, in any context, of the subject that the topic's subject name
//! strategy produces. For a Protobuf schema, the record name may be that of any message in the file.

use serde_json::{Value, json};

use super::client::settings::SubjectNames;
use super::definition::{guid, guid_bytes};
use super::framing::SchemaKey;
use super::image::RegistryImage;
use super::subject::Subject;

/// The use of a schema for the keys or the values of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SchemaUse {
    /// The topic name.
    pub topic: String,
    /// Whether the schema is used for keys.
    pub is_key: bool,
    /// The topic's subject name strategy.
    pub strategy: SubjectNames,
    /// The schema ID in the record.
    pub schema: SchemaKey,
}

/// Why a topic does not accept a schema ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnregisteredSchema(pub String);

impl SchemaUse {
    /// Serializes this use for another broker.
    pub fn to_json(&self) -> Value {
        let strategy = match self.strategy {
            SubjectNames::Topic => "TopicNameStrategy",
            SubjectNames::Record => "RecordNameStrategy",
            SubjectNames::TopicRecord => "TopicRecordNameStrategy",
        };
        let schema = match &self.schema {
            SchemaKey::Id(id) => json!(id),
            SchemaKey::Guid(hash) => json!(guid(hash)),
        };
        json!({"topic": self.topic, "isKey": self.is_key, "strategy": strategy, "schema": schema})
    }

    /// Parses the result of [`SchemaUse::to_json`].
    pub fn from_json(json: &Value) -> Option<SchemaUse> {
        let schema = match &json["schema"] {
            Value::String(text) => SchemaKey::Guid(guid_bytes(text)?),
            id => SchemaKey::Id(i32::try_from(id.as_i64()?).ok()?),
        };
        Some(SchemaUse {
            topic: json["topic"].as_str()?.to_owned(),
            is_key: json["isKey"].as_bool()?,
            strategy: SubjectNames::parse("strategy", json["strategy"].as_str()?).ok()?,
            schema,
        })
    }

    fn subject(&self, record_name: &str) -> String {
        if self.is_key {
            self.strategy.key_subject(&self.topic, record_name)
        } else {
            self.strategy.subject(&self.topic, record_name)
        }
    }
}

impl RegistryImage {
    /// Checks that a schema is registered for this use.
    ///
    /// # Errors
    /// Returns the cause, which names the expected subject.
    pub fn check_use(&self, schema_use: &SchemaUse) -> Result<(), UnregisteredSchema> {
        let schema = schema_use.schema;
        let mut cause = None;

        for (context, id) in self.ids_of(schema) {
            let subjects = self.expected_subjects(schema_use, context, id);
            if subjects.iter().any(|subject| self.has_live_version(context, subject, id)) {
                return Ok(());
            }
            cause.get_or_insert_with(|| match subjects.first() {
                Some(subject) => format!("{schema} is not registered under subject {subject:?}"),
                None => format!("{schema} has no record name, which the topic's subject name strategy requires"),
            });
        }
        Err(UnregisteredSchema(cause.unwrap_or_else(|| format!("{schema} is not in the schema registry"))))
    }

    /// Returns each context that contains the schema, with the schema's ID in that context.
    fn ids_of(&self, schema: SchemaKey) -> Vec<(&String, i32)> {
        match schema {
            SchemaKey::Id(id) => {
                let contexts = self.contexts.keys().filter(|context| self.by_id(context, id).is_some());
                contexts.map(|context| (context, id)).collect()
            }
            SchemaKey::Guid(hash) => self.by_hash(&hash).collect(),
        }
    }

    fn expected_subjects(&self, schema_use: &SchemaUse, context: &str, id: i32) -> Vec<String> {
        if schema_use.strategy == SubjectNames::Topic {
            return vec![schema_use.subject("")];
        }
        let parsed = self.by_id(context, id).and_then(|schema| self.parsed(schema, &Subject::all_of(context)).ok());
        let names = parsed.map(|parsed| parsed.record_names()).unwrap_or_default();
        names.iter().map(|name| schema_use.subject(name)).collect()
    }

    fn has_live_version(&self, context: &str, name: &str, id: i32) -> bool {
        let subject = self.resolve_alias(&Subject { context: context.to_owned(), name: name.to_owned() });
        self.live_versions(&subject).rev().any(|(_, version)| version.id == id)
    }
}
