//! The one writer of values with a schema: one that the user has declared, that their topic has, or that inference has proposed.
//! A value is converted to the type of its field if that is exact, and is an error otherwise.
//!
//! | file | what is in it |
//! |---|---|
//! | `types` | the three languages as one list of types |
//! | `model` | what a model says beyond its schema: enums, defaults, and other names |
//! | `datum` | what is written: [`Datum`], and JSON text as one |
//! | `view`, `cells` | the cells of Arrow's columns as data |
//! | `rows`, `encoded` | the rows of a table: [`DeclaredRows`], or [`EncodedValues`] if they are objects |
//! | `write`, `scalars` | the walk through a type and a datum together |

mod cells;
mod datum;
mod encoded;
mod model;
mod rows;
mod scalars;
mod types;
mod vectors;
pub(crate) mod view;
mod write;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use serde_json::Value;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::put_prefix;
use strandline_registry::json::validate::Validator;
use strandline_registry::{Definition, ParsedSchema, Reference, SchemaType};

pub use self::datum::{CompositeDatum, Datum, EntryVisitor, FieldLookup, short_float};
pub use self::encoded::EncodedValues;
pub use self::rows::{DeclaredRows, RowWriter};
use self::types::{CompiledTypes, Node, Type};
pub use self::write::TypeCoercion;
use crate::avro::schema_proposal::record_name;
use crate::{EncodeResult, Error};
pub use vectors::Vector;

/// The warning for each field with a value that was written, and that probably means something else.
pub type FieldWarnings = BTreeMap<String, String>;

/// A schema as the user gives it.
#[derive(Debug, Clone, Default)]
pub struct Declaration {
    /// The schema in Avro, JSON Schema or Protobuf; a Protobuf descriptor is in base64.
    pub text: String,
    /// The format of the records. By default it is the language of the text.
    pub format: Option<String>,
    /// The full name of a Protobuf message. By default it is the first one of the file.
    pub message: Option<String>,
    /// The path and the text of each imported file, after those that it imports itself.
    pub imports: Vec<(String, String)>,
    /// Set if the text was generated from a model or from Arrow: a JSON object with the default of each `Message.field`
    /// that has one, because Protobuf cannot express them.
    pub defaults: Option<String>,
    /// Set if the text was generated and lacks a part of its model: that model as a JSON Schema, which `model.rs` reads.
    pub model: Option<String>,
}

/// A compiled schema for the keys or the values of one topic.
#[derive(Debug)]
pub struct DeclaredSchema {
    types: CompiledTypes,
    parsed: Arc<ParsedSchema>,
    kind: SchemaType,
    declaration: Declaration,
    /// The bytes in front of each value, once the schema has an id. Plain JSON has none.
    prefix: OnceLock<Vec<u8>>,
}

/// Returns the language of a format; `None` for plain JSON. `what` is the name of the argument.
///
/// # Errors
/// There is no such format.
pub fn language(what: &str, format: &str) -> Result<Option<SchemaType>, String> {
    match format {
        "json" => Ok(None),
        "json-schema" => Ok(Some(SchemaType::Json)),
        "avro" => Ok(Some(SchemaType::Avro)),
        "protobuf" => Ok(Some(SchemaType::Protobuf)),
        other => Err(format!("{what} is {other:?}: it must be 'json', 'json-schema', 'avro' or 'protobuf'")),
    }
}

/// Returns the language of a text: JSON with `$schema`, `properties` or the type `object` is a JSON Schema, other JSON is Avro,
/// and the rest is Protobuf.
fn language_of(text: &str) -> SchemaType {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    if json["type"] == "object" || json["$schema"].is_string() || json["properties"].is_object() {
        return SchemaType::Json;
    }
    if text.trim_start().starts_with(['{', '[', '"']) { SchemaType::Avro } else { SchemaType::Protobuf }
}

/// Returns the subject for the keys or the values of a topic, whose type has this name.
fn subject(registry: &RegistryClient, topic: &str, is_key: bool, name: Option<&str>) -> String {
    let name = name.map_or_else(|| record_name(topic), str::to_owned);
    match is_key {
        true => registry.settings().key_subjects.key_subject(topic, &name),
        false => registry.settings().subjects.subject(topic, &name),
    }
}

/// Returns the format of the latest schema of a topic's keys or values; `None` if the subject has no schema.
///
/// # Errors
/// The registry does not answer.
pub fn latest_format<'a>(
    registry: &'a RegistryClient,
    (topic, is_key): (&'a str, bool),
) -> BoxFuture<'a, Result<Option<&'static str>, Error>> {
    Box::pin(async move {
        Ok(registry.latest(&subject(registry, topic, is_key, None)).await?.map(|latest| match *latest.parsed {
            ParsedSchema::Avro(_) => "avro",
            ParsedSchema::Json(_) => "json-schema",
            ParsedSchema::Protobuf(_) => "protobuf",
        }))
    })
}

impl DeclaredSchema {
    /// Parses and compiles a schema. It makes no request.
    ///
    /// # Errors
    /// The text is no schema, or not one of its format.
    pub fn new(declaration: Declaration) -> Result<DeclaredSchema, String> {
        let named = declaration.format.as_deref().map(|format| language("the format", format)).transpose()?;
        let detected = language_of(&declaration.text);
        let kind = named.map_or(detected, |named| named.unwrap_or(SchemaType::Json));
        // Avro would read a JSON Schema as an unknown type, but any Avro record is a JSON Schema that allows anything.
        if kind != detected
            && (detected != SchemaType::Avro || kind != SchemaType::Json || declaration.text.contains("\"fields\""))
        {
            let format = declaration.format.unwrap_or_default();
            return Err(format!("the schema is in {detected}, but the format is {format:?}: omit the format"));
        }
        let imports =
            declaration.imports.iter().map(|(path, text)| (path.clone(), Arc::new(Definition::new(kind, text))));
        let parsed = ParsedSchema::read(kind, &declaration.text, &imports.collect::<Vec<_>>())
            .map_err(|problem| format!("the schema is not valid {kind}: {problem}"))?;
        let declared = DeclaredSchema::compiled(Arc::new(parsed), kind, declaration)?;
        if named == Some(None) {
            declared.prefix.get_or_init(Vec::new);
        }
        Ok(declared)
    }

    fn compiled(
        parsed: Arc<ParsedSchema>,
        kind: SchemaType,
        declaration: Declaration,
    ) -> Result<DeclaredSchema, String> {
        Ok(DeclaredSchema {
            types: CompiledTypes::of(&parsed, &declaration)?,
            parsed,
            kind,
            declaration,
            prefix: OnceLock::new(),
        })
    }

    /// Compiles a schema that inference has found or proposed. `message` is the full name of a Protobuf message.
    pub(crate) fn inferred(
        parsed: Arc<ParsedSchema>,
        kind: SchemaType,
        message: Option<String>,
    ) -> Result<DeclaredSchema, Error> {
        DeclaredSchema::compiled(parsed, kind, Declaration { message, ..Declaration::default() })
            .map_err(Error::Invalid)
    }

    /// Returns the latest schema of a topic's keys or values; `None` if the subject has none in this language.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn latest<'a>(
        registry: &'a RegistryClient,
        (topic, is_key): (&'a str, bool),
        kind: SchemaType,
    ) -> BoxFuture<'a, Result<Option<DeclaredSchema>, Error>> {
        Box::pin(async move {
            let Some(latest) = registry.latest(&subject(registry, topic, is_key, None)).await? else { return Ok(None) };
            let latest_kind = match &*latest.parsed {
                ParsedSchema::Avro(_) => SchemaType::Avro,
                ParsedSchema::Json(_) => SchemaType::Json,
                ParsedSchema::Protobuf(_) => SchemaType::Protobuf,
            };
            if latest_kind != kind {
                return Ok(None);
            }
            let declared = DeclaredSchema::inferred(latest.parsed, kind, None)?;
            declared.set_id(latest.id);
            Ok(Some(declared))
        })
    }

    /// Returns whether [`DeclaredSchema::register`] must be called before a value is written.
    pub fn needs_id(&self) -> bool {
        self.prefix.get().is_none()
    }

    /// Registers the schema, or looks it up if the client may not register any. An imported file has its path as its subject.
    ///
    /// # Errors
    /// The registry does not answer, or refuses the schema.
    pub fn register<'a>(
        &'a self,
        registry: &'a RegistryClient,
        (topic, is_key): (&'a str, bool),
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let subject = subject(registry, topic, is_key, self.types.name.as_deref());
            let files = self.declaration.imports.iter().map(|(path, text)| (path, text));
            let (mut known, mut id) = (Vec::<Reference>::new(), 0);
            for (name, text) in files.chain([(&subject, &self.declaration.text)]) {
                let mut definition = Definition::new(self.kind, text);
                let imports = strandline_registry::protobuf::ProtoFile::from_base64(text)
                    .and_then(|file| Some(file.ok()?.imports));
                let imported = imports
                    .iter()
                    .flatten()
                    .filter_map(|import| known.iter().find(|reference| reference.name == import.path));
                definition.references = imported.cloned().collect();
                if registry.settings().registers {
                    id = registry.register(name, &definition).await?;
                }
                if !registry.settings().registers || *name != subject {
                    let version;
                    (id, version) = registry.look_up(name, &definition).await?;
                    known.push(Reference { name: name.clone(), subject: name.clone(), version });
                }
            }
            self.set_id(id);
            Ok(())
        })
    }

    pub(crate) fn set_id(&self, id: i32) {
        let mut prefix = Vec::new();
        put_prefix(&mut prefix, id, self.types.path.as_deref());
        self.prefix.get_or_init(|| prefix);
    }

    /// Returns the bytes in front of each value; none before the schema has an id.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.get().map_or(&[], Vec::as_slice)
    }

    /// Returns whether the values are JSON, with or without an id.
    pub fn is_json(&self) -> bool {
        self.kind == SchemaType::Json
    }

    /// Returns whether inference would choose the same type for any rows that fit: the schema is Avro, or has one message.
    pub fn is_unambiguous(&self) -> bool {
        match &*self.parsed {
            ParsedSchema::Protobuf(schema) => schema.file().messages.len() == 1,
            parsed => matches!(parsed, ParsedSchema::Avro(_)),
        }
    }

    /// Returns all names that the fields have, in any order, if the values are records.
    pub fn fields(&self) -> Option<Vec<String>> {
        let Type::Record(record) = self.types.without_null(self.types.root) else { return None };
        Some(record.by_name.keys().cloned().collect())
    }

    /// Returns the names of the fields that have text, and of those that have numbers or booleans.
    pub fn text_and_number_fields(&self) -> [Vec<String>; 2] {
        // A string of a JSON Schema has only its name, because the check of the whole value decides what it takes.
        let is_text = |node: &Node| {
            node.name == "string" || matches!(node.kind, Type::Text | Type::Enum(_) | Type::Bytes(_) | Type::Uuid)
        };
        let is_number = |node: &Node| {
            matches!(node.kind, Type::Int(..) | Type::Float | Type::Double | Type::Decimal(..) | Type::Bool)
        };
        [self.fields_with(&is_text).unwrap_or_default(), self.fields_with(&is_number).unwrap_or_default()]
    }

    fn fields_with(&self, is_selected: &dyn Fn(&Node) -> bool) -> Option<Vec<String>> {
        let Type::Record(record) = self.types.without_null(self.types.root) else { return None };
        let selected = record.fields.iter().filter(|field| is_selected(self.types.node_without_null(field.kind)));
        Some(selected.map(|field| field.name.clone()).collect())
    }

    /// Appends a value, without the [`DeclaredSchema::prefix`].
    ///
    /// # Errors
    /// A sentence with the field, its value and its type.
    pub fn write(
        &self,
        datum: Datum<'_>,
        fit: TypeCoercion,
        out: &mut Vec<u8>,
        warnings: &mut FieldWarnings,
    ) -> EncodeResult {
        let start = out.len();
        write::write(self, datum, fit, out, warnings).map_err(described)?;
        match &*self.parsed {
            // The types have all that a generated schema says.
            ParsedSchema::Json(schema) if self.declaration.defaults.is_none() => Validator::new(schema)
                .check(schema.root(), &out[start..])
                .map_err(|problem| format!("it is not valid under the JSON Schema: {problem}")),
            _ => Ok(()),
        }
    }
}

/// Returns the sentence for a problem that begins with the path to its value.
fn described(problem: String) -> String {
    match problem.strip_prefix('.') {
        Some(problem) => format!("field {problem}"),
        None if problem.starts_with('[') => format!("item {problem}"),
        None => format!("it{problem}"),
    }
}
