//! The full names of record types, which tell the event types of a topic apart.
//!
//! | language | name |
//! |---|---|
//! | Avro | the full name of the record, or of the value's branch in a top-level union |
//! | Protobuf | the full name of the message that the value's indexes select |
//! | JSON Schema | the `title` of the value's branch in a top-level `oneOf` or `anyOf`, or else of the schema |

use crate::ParsedSchema;
use crate::avro::{AvroSchema, Kind};
use crate::framing;
use crate::json::{JsonSchema, Node};
use crate::protobuf::wire::{Reader, unzigzag};

/// Maximum length of a chain of `$ref`s, which may be cyclic.
const MAX_REFERENCE_DEPTH: usize = 32;

impl ParsedSchema {
    /// Returns the full name of a value's type, or `None` if the type has no name. `indexes` select the Protobuf
    /// message, and `data` is the value without its framing.
    ///
    /// # Errors
    /// Returns the reason if the value selects no type of the schema, or several.
    pub fn record_name(&self, indexes: &[u8], data: &[u8]) -> Result<Option<String>, &'static str> {
        match self {
            ParsedSchema::Avro(schema) => avro_name(schema, data),
            ParsedSchema::Json(schema) => json_name(schema, data),
            ParsedSchema::Protobuf(schema) => {
                let message = schema.message_at(&framing::path(indexes));
                let (name, _) = message.ok_or("its schema has no message at these indexes")?;
                Ok(Some(name))
            }
        }
    }

    /// Returns the names that a serializer can use for this schema in a subject name strategy.
    pub fn record_names(&self) -> Vec<String> {
        match self {
            ParsedSchema::Avro(schema) => Vec::from_iter(schema.name()),
            ParsedSchema::Json(schema) => Vec::from_iter(schema.root().value["title"].as_str().map(str::to_owned)),
            ParsedSchema::Protobuf(schema) => schema.message_names(),
        }
    }

    /// Returns advice for a schema that was rejected as incompatible with `latest`, if it describes another record type
    /// and `subject` is named after a topic.
    pub fn strategy_advice(&self, latest: &ParsedSchema, subject: &str) -> Option<String> {
        let part = ["key", "value"].into_iter().find(|part| subject.ends_with(&format!("-{part}")))?;
        let new_names = self.record_names();
        let new_name = new_names.first()?;
        let old_name = latest.record_names().into_iter().next()?;
        if new_names.contains(&old_name) {
            return None;
        }

        Some(format!(
            "If {new_name} and {old_name} are different event types in one topic, set {part}.{STRATEGY_SETTING} to \
             TopicRecordNameStrategy in the producer's schema registry settings"
        ))
    }
}

/// The name of the subject name strategy setting, without its `key.` or `value.` prefix.
pub const STRATEGY_SETTING: &str = "subject.name.strategy";

fn avro_name(schema: &AvroSchema, data: &[u8]) -> Result<Option<String>, &'static str> {
    let Kind::Union(branches) = schema.kind(schema.root()) else { return Ok(schema.name()) };

    let index = Reader::new(data).varint().and_then(|index| usize::try_from(unzigzag(index)).ok());
    let branch = index.and_then(|index| branches.get(index)).ok_or("its union has no branch at this index")?;
    Ok(schema.kind(*branch).named().map(|named| named.name.to_string()))
}

/// Returns a JSON value's record name: the schema's title, or the title of the matching alternative if the schema is a
/// choice of event types. Fails unless exactly one such alternative matches.
fn json_name(schema: &JsonSchema, data: &[u8]) -> Result<Option<String>, &'static str> {
    let root = schema.root();
    let branches = ["oneOf", "anyOf"].into_iter().find_map(|keyword| root.value[keyword].as_array());
    let branches: Vec<Node<'_>> = branches.into_iter().flatten().map(|value| Node { value, ..root }).collect();
    // Branches without titles, or beside the record's own properties, are constraints instead of event types.
    if root.value["properties"].is_object() || branches.iter().all(|branch| title(schema, *branch).is_none()) {
        return Ok(title(schema, root));
    }

    let mut matching = branches.into_iter().filter(|branch| schema.validate(*branch, data).is_ok());
    match (matching.next(), matching.next()) {
        (Some(branch), None) => Ok(title(schema, branch)),
        (None, _) => Err("it matches none of its schema's alternatives"),
        (Some(_), Some(_)) => Err("it matches several of its schema's alternatives"),
    }
}

/// Returns the title of a subschema, or of the subschema that it refers to.
fn title<'a>(schema: &'a JsonSchema, mut node: Node<'a>) -> Option<String> {
    for _ in 0..MAX_REFERENCE_DEPTH {
        if let Some(title) = node.value["title"].as_str() {
            return Some(title.to_owned());
        }
        node = schema.resolve(node.value["$ref"].as_str()?, node.document)?;
    }
    None
}
