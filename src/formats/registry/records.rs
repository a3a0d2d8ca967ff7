//! The records in the `_schemas` topic, in Confluent Schema Registry's format.
//!
//! Keys and values are JSON. Compaction compares keys byte for byte, so a key's fields are always in the same order.
//!
//! | record | meaning |
//! |---|---|
//! | `SCHEMA` | a version of a subject; a tombstone deletes it permanently |
//! | `CONFIG`, `MODE` | a subject's or the global settings; a tombstone removes them |
//! | `DELETE_SUBJECT` | soft-deletes all versions up to the given one; their IDs remain valid |
//! | `CLEAR_SUBJECT` | removes a subject's soft-deleted versions |
//! | `NOOP`, others | skipped |

use serde_json::{Map, Value, json};
use strandline_json::raw::{self, Member};
use strandline_json::{Strictness, check};

use super::definition::{Definition, SchemaType};
use super::document::Document;
use crate::error::InvalidRegistryRecord;

/// A record in the `_schemas` topic.
#[derive(Debug, Clone)]
pub enum Record {
    /// A version of a subject.
    Schema {
        /// The subject.
        subject: String,
        /// The version number.
        version: i32,
        /// The version's schema, or `None` to delete the version permanently.
        schema: Option<StoredSchema>,
    },
    /// Sets or removes a subject's config. Without a subject, applies to the default context.
    Config(Option<String>, Option<Map<String, Value>>),
    /// Sets or removes a subject's mode. Without a subject, applies to the default context.
    Mode(Option<String>, Option<String>),
    /// Soft-deletes a subject's versions up to and including the given number. Their IDs remain valid.
    DeleteSubject(String, i32),
    /// Removes a subject's soft-deleted versions.
    ClearSubject(String),
}

/// The schema of a version.
#[derive(Debug, Clone)]
pub struct StoredSchema {
    /// The schema ID, within the subject's context.
    pub id: i32,
    /// The schema.
    pub definition: Definition,
    /// Whether the version is soft-deleted. Its ID remains valid.
    pub is_deleted: bool,
}

impl Record {
    /// Encodes the record as a key and an optional value.
    pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let to_bytes = |value: Value| value.to_string().into_bytes();
        let key = |kind: &str, subject: Option<&str>| {
            let mut key = Map::new();
            key.insert("keytype".to_owned(), kind.into());
            if let Some(subject) = subject {
                key.insert("subject".to_owned(), subject.into());
            }
            key.insert("magic".to_owned(), 0.into());
            to_bytes(Value::Object(key))
        };

        match self {
            Record::Schema { subject, version, schema } => {
                let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
                (to_bytes(key), schema.as_ref().map(|schema| to_bytes(schema.value(subject, *version))))
            }
            Record::Config(subject, config) => {
                let value = config.as_ref().map(|config| {
                    let subject = subject.iter().map(|subject| ("subject".to_owned(), Value::from(subject.as_str())));
                    to_bytes(subject.chain(config.clone()).collect::<Map<_, _>>().into())
                });
                (key("CONFIG", subject.as_deref()), value)
            }
            Record::Mode(subject, mode) => {
                let value = mode.as_ref().map(|mode| match subject {
                    Some(subject) => to_bytes(json!({"subject": subject, "mode": mode})),
                    None => to_bytes(json!({"mode": mode})),
                });
                (key("MODE", subject.as_deref()), value)
            }
            Record::DeleteSubject(subject, version) => {
                let value = to_bytes(json!({"subject": subject, "version": version}));
                (key("DELETE_SUBJECT", Some(subject)), Some(value))
            }
            Record::ClearSubject(subject) => {
                (key("CLEAR_SUBJECT", Some(subject)), Some(to_bytes(json!({"subject": subject}))))
            }
        }
    }

    /// Decodes a record. Returns `Ok(None)` for a record that this registry ignores.
    ///
    /// # Errors
    /// Fails if the record is malformed.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, InvalidRegistryRecord> {
        let key = Object::parse(key)?;
        let value = value.map(Object::parse).transpose()?;
        let subject = key.text("subject");
        let required_subject = || subject.clone().ok_or_else(|| "its key has no subject".to_owned());

        Ok(match key.text("keytype").as_deref().unwrap_or_default() {
            "SCHEMA" => Some(Record::Schema {
                subject: required_subject()?,
                version: key
                    .number("version")
                    .ok_or_else(|| InvalidRegistryRecord("its key has no version".to_owned()))?,
                schema: value.as_ref().map(StoredSchema::read).transpose()?,
            }),
            "CONFIG" => {
                Some(Record::Config(subject, value.map(|object| object.trees(|name| name != "subject")).transpose()?))
            }
            "MODE" => {
                let mode = value.map(|object| object.text("mode").unwrap_or_else(|| "READWRITE".into()));
                Some(Record::Mode(subject, mode))
            }
            // Ignore tombstones for these two types, because each version has its own record.
            "DELETE_SUBJECT" => match value {
                Some(value) => {
                    Some(Record::DeleteSubject(required_subject()?, value.number("version").unwrap_or(i32::MAX)))
                }
                None => None,
            },
            "CLEAR_SUBJECT" if value.is_some() => Some(Record::ClearSubject(required_subject()?)),
            _ => None,
        })
    }
}

impl StoredSchema {
    fn value(&self, subject: &str, version: i32) -> Value {
        let mut value = Map::new();
        value.insert("subject".to_owned(), subject.into());
        value.insert("version".to_owned(), version.into());
        value.insert("id".to_owned(), self.id.into());
        let definition = &self.definition;
        if definition.kind != SchemaType::Avro {
            value.insert("schemaType".to_owned(), definition.kind.name().into());
        }
        definition.describe(&mut value);
        value.insert("schema".to_owned(), definition.text.as_str().into());
        value.insert("deleted".to_owned(), self.is_deleted.into());
        Value::Object(value)
    }

    fn read(value: &Object<'_>) -> Result<StoredSchema, String> {
        let kind = match value.text("schemaType") {
            None => SchemaType::Avro,
            Some(name) => SchemaType::named(&name).ok_or_else(|| format!("its schema type is {name:?}"))?,
        };
        let rest = value.trees(|name| !matches!(name, "subject" | "version" | "id" | "schema" | "deleted"))?.into();
        Ok(StoredSchema {
            id: value.number("id").ok_or("it has no id")?,
            definition: Definition::new(kind, value.text("schema").ok_or("it has no schema")?).described_by(&rest),
            is_deleted: raw::get(&value.0, "deleted") == Some(b"true"),
        })
    }
}

/// The raw members of a key or value. Building a JSON tree for every record would slow down a large registry's startup.
struct Object<'a>(Vec<Member<'a>>);

impl Object<'_> {
    fn parse(json: &[u8]) -> Result<Object<'_>, String> {
        str::from_utf8(json).map_err(|error| error.to_string())?;
        check(json, Strictness::Standard).map_err(|error| error.to_string())?;
        Ok(Object(raw::members(json).ok_or("it is not an object")?))
    }

    fn text(&self, name: &str) -> Option<String> {
        Some(raw::string(raw::get(&self.0, name)?)?.into_owned())
    }

    fn number(&self, name: &str) -> Option<i32> {
        str::from_utf8(raw::get(&self.0, name)?).ok()?.parse().ok()
    }

    /// Parses the non-null members that `is_chosen` selects.
    fn trees(&self, is_chosen: fn(&str) -> bool) -> Result<Map<String, Value>, String> {
        let chosen = self.0.iter().filter(|(name, json)| is_chosen(name) && *json != b"null");
        chosen.map(|(name, json)| Ok((name.to_string(), Document::parse(json)?.root().clone()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(record: &Record) -> (String, Option<String>) {
        let (key, value) = record.encode();
        (String::from_utf8(key).unwrap(), value.map(|value| String::from_utf8(value).unwrap()))
    }

    #[test]
    fn keys_match_confluent_byte_for_byte() {
        let subject = || "s".to_owned();
        for (record, key) in [
            (
                Record::Schema { subject: subject(), version: 1, schema: None },
                r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#,
            ),
            (Record::Config(Some(subject()), None), r#"{"keytype":"CONFIG","subject":"s","magic":0}"#),
            (Record::Config(None, None), r#"{"keytype":"CONFIG","magic":0}"#),
            (Record::Mode(Some(subject()), None), r#"{"keytype":"MODE","subject":"s","magic":0}"#),
            (Record::DeleteSubject(subject(), 2), r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#),
            (Record::ClearSubject(subject()), r#"{"keytype":"CLEAR_SUBJECT","subject":"s","magic":0}"#),
        ] {
            assert_eq!(text(&record).0, key);
        }
    }

    #[test]
    fn records_round_trip() {
        let reference = crate::Reference { name: "a.proto".to_owned(), subject: "a".to_owned(), version: 3 };
        let definition = Definition {
            references: vec![reference],
            metadata: Some(json!({"properties": {"z": "\"Köln\"", "a": [null, 0.1, u64::MAX]}})),
            rule_set: Some(json!({"domainRules": []})),
            ..Definition::new(SchemaType::Protobuf, "// \u{1}😀\\\nmessage A {}")
        };
        let schema = StoredSchema { id: 7, definition, is_deleted: true };
        let level = Map::from_iter([("compatibilityLevel".to_owned(), Value::from("FULL"))]);
        for record in [
            Record::Schema { subject: "s".to_owned(), version: 2, schema: Some(schema) },
            Record::Schema { subject: "s".to_owned(), version: 2, schema: None },
            Record::Config(None, Some(level.clone())),
            Record::Config(Some("s".to_owned()), Some(level)),
            Record::Mode(Some("s".to_owned()), Some("READONLY".to_owned())),
            Record::DeleteSubject("s".to_owned(), 4),
        ] {
            let (key, value) = record.encode();
            let read = Record::decode(&key, value.as_deref()).unwrap().unwrap();
            assert_eq!(text(&read), text(&record));
        }
    }

    #[test]
    fn decode_skips_unknown_and_rejects_malformed_records() {
        assert!(Record::decode(br#"{"keytype":"NOOP","magic":0}"#, None).unwrap().is_none());
        assert!(Record::decode(br#"{"keytype":"CONTEXT","context":".c"}"#, Some(b"{}")).unwrap().is_none());
        for key in [&b"x"[..], br#"{"keytype":"MODE",}"#, b"{\"keytype\":\"MODE\",\"subject\":\"\xff\"}"] {
            assert!(Record::decode(key, None).is_err());
        }
        assert!(Record::decode(br#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#, Some(b"{}")).is_err());
    }
}
