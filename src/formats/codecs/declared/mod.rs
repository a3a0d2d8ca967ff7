//! The encoder for all values that have a schema, whether user-declared, taken from the topic or inferred. A value is
//! converted to its field's type if the conversion is lossless, and is rejected otherwise.
//!
//! | file | contents |
//! |---|---|
//! | `types` | one type representation for Avro, Protobuf and JSON Schema |
//! | `model` | model constraints that the schema cannot express: enums, defaults and aliases |
//! | `datum` | the encoder's input, [`Datum`], and its conversion from JSON text |
//! | `view`, `cells` | reading Arrow cells as datums |
//! | `rows`, `encoded` | encoding a table: [`DeclaredRows`] for Arrow columns, [`EncodedValues`] for objects |
//! | `write`, `scalars` | encoding a datum by walking it together with its type |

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
use strandline_registry::client::{RegistryClient, RegistryError};
use strandline_registry::framing::put_prefix;
use strandline_registry::json::validate::Validator;
use strandline_registry::protobuf::{ProtoFile, well_known};
use strandline_registry::record_name::STRATEGY_SETTING;
use strandline_registry::{Definition, ParsedSchema, Reference, SchemaType};

pub use self::datum::{CompositeDatum, Datum, EntryVisitor, FieldLookup, short_float};
pub use self::encoded::EncodedValues;
pub use self::rows::{DeclaredRows, RowWriter};
use self::types::{CompiledTypes, Node, Type};
pub use self::write::TypeCoercion;
use crate::avro::schema_proposal::record_name;
use crate::{EncodeResult, Error, plain};
pub use vectors::Vector;

/// Maps a field to a warning that one of its values was encoded but probably misinterpreted.
pub type FieldWarnings = BTreeMap<String, String>;

/// A declared schema or its format is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDeclaration(pub String);

impl From<String> for InvalidDeclaration {
    fn from(message: String) -> InvalidDeclaration {
        InvalidDeclaration(message)
    }
}

/// A schema as supplied by the user.
#[derive(Debug, Clone, Default)]
pub struct Declaration {
    /// The schema in Avro, JSON Schema or Protobuf; a Protobuf descriptor is in base64.
    pub text: String,
    /// The record format. Defaults to the schema language detected in `text`.
    pub format: Option<String>,
    /// The name of the Protobuf message, with or without its package. Defaults to the first message in the file.
    pub message: Option<String>,
    /// The path and text of each imported file, with dependencies first.
    pub imports: Vec<(String, String)>,
    /// A JSON object that maps each `Message.field` to its default value, which Protobuf cannot express. Set only if
    /// `text` was generated from a model or an Arrow schema, so it also identifies generated schemas.
    pub defaults: Option<String>,
    /// The model as a JSON Schema, read by `model.rs`. Set if `text` was generated and cannot express the whole model.
    pub model: Option<String>,
}

/// A compiled schema for the keys or the values of one topic.
#[derive(Debug)]
pub struct DeclaredSchema {
    types: CompiledTypes,
    parsed: Arc<ParsedSchema>,
    kind: SchemaType,
    declaration: Declaration,
    /// The prefix of each encoded value, set once the schema has an ID. Empty for a format without IDs.
    prefix: OnceLock<Vec<u8>>,
}

/// Returns the schema language for a format name, or `None` for plain JSON. `what` names the argument in errors.
///
/// # Errors
/// Fails if the format is unknown.
pub fn language(what: &str, format: &str) -> Result<Option<SchemaType>, InvalidDeclaration> {
    match format {
        "json" => Ok(None),
        "json-schema" => Ok(Some(SchemaType::Json)),
        "avro" | plain::PLAIN_AVRO => Ok(Some(SchemaType::Avro)),
        "protobuf" | plain::PLAIN_PROTOBUF => Ok(Some(SchemaType::Protobuf)),
        other => Err(InvalidDeclaration(format!(
            "{what} is {other:?}: it must be 'json', 'json-schema', 'avro' or 'protobuf', or without a registry \
             'plain-avro' or 'plain-protobuf'"
        ))),
    }
}

/// Detects the language of a schema text. JSON with `$schema`, `properties`, `"type": "object"`, or only `oneOf` or
/// `anyOf` is JSON Schema, any other JSON is Avro, and anything else is Protobuf.
pub fn language_of(text: &str) -> SchemaType {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let is_union = json["type"].is_null() && (json["oneOf"].is_array() || json["anyOf"].is_array());
    if is_union || json["type"] == "object" || json["$schema"].is_string() || json["properties"].is_object() {
        return SchemaType::Json;
    }
    if text.trim_start().starts_with(['{', '[', '"']) { SchemaType::Avro } else { SchemaType::Protobuf }
}

/// Returns the first file that `.proto` source imports, apart from the well-known types.
fn custom_import(source: &str) -> Option<String> {
    let mut paths = ProtoFile::parse(source).ok()?.imports.into_iter().map(|import| import.path);
    paths.find(|path| well_known::text(path).is_none())
}

/// Implements [`DeclaredSchema::ambiguity`].
pub(crate) fn ambiguity(parsed: &ParsedSchema, declaration: &Declaration, how_to_choose: &str) -> Option<String> {
    let ParsedSchema::Protobuf(schema) = parsed else { return None };
    let is_generated = declaration.defaults.is_some();
    if declaration.message.is_some() || is_generated {
        return None;
    }

    let candidates = schema.record_candidates();
    (candidates.len() > 1).then(|| {
        format!("the .proto source declares the messages {}: choose one with {how_to_choose}", listed(&candidates))
    })
}

/// Joins the first few names of a list.
fn listed(names: &[String]) -> String {
    const MAX_LISTED: usize = 10;
    if names.len() <= MAX_LISTED {
        return names.join(", ");
    }
    format!("{} and {} more", names[..MAX_LISTED].join(", "), names.len() - MAX_LISTED)
}

/// Returns the subject for a topic's keys or values. `name` is the record name, which some naming strategies use.
fn subject(registry: &RegistryClient, topic: &str, is_key: bool, name: Option<&str>) -> String {
    let name = name.map_or_else(|| record_name(topic), str::to_owned);
    if is_key {
        registry.settings().key_subjects.key_subject(topic, &name)
    } else {
        registry.settings().value_subjects.subject(topic, &name)
    }
}

/// Returns the format of the latest schema for a topic's keys or values, or `None` if the subject has no schema.
///
/// # Errors
/// Fails if the registry is unavailable.
pub fn latest_format<'a>(
    registry: &'a RegistryClient,
    topic: &'a str,
    is_key: bool,
) -> BoxFuture<'a, Result<Option<&'static str>, Error>> {
    Box::pin(async move {
        let latest = registry.latest(&subject(registry, topic, is_key, None)).await?;
        Ok(latest.map(|latest| match *latest.parsed {
            ParsedSchema::Avro(_) => "avro",
            ParsedSchema::Json(_) => "json-schema",
            ParsedSchema::Protobuf(_) => "protobuf",
        }))
    })
}

impl DeclaredSchema {
    /// Parses and compiles a schema without contacting the registry.
    ///
    /// # Errors
    /// Fails if the text is not a valid schema or does not match the declared format.
    pub fn new(declaration: Declaration) -> Result<DeclaredSchema, InvalidDeclaration> {
        let named_language = declaration.format.as_deref().map(|format| language("the format", format)).transpose()?;
        let detected = language_of(&declaration.text);
        let kind = named_language.map_or(detected, |named_language| named_language.unwrap_or(SchemaType::Json));

        // Reject a language mismatch. Text detected as Avro may be a JSON Schema, unless it has `fields`: an Avro
        // record would parse as a JSON Schema that accepts anything.
        if kind != detected
            && (detected != SchemaType::Avro || kind != SchemaType::Json || declaration.text.contains("\"fields\""))
        {
            let format = declaration.format.unwrap_or_default();
            return Err(InvalidDeclaration(format!(
                "the schema is in {detected}, but the format is {format:?}: omit the format"
            )));
        }

        if kind == SchemaType::Protobuf
            && declaration.imports.is_empty()
            && let Some(path) = custom_import(&declaration.text)
        {
            return Err(InvalidDeclaration(format!(
                "the schema is not valid {kind}: import {path:?} is not among the references, because .proto source \
                 can import only well-known types: use a generated class, or copy the imported definitions into the \
                 source"
            )));
        }

        let imports =
            declaration.imports.iter().map(|(path, text)| (path.clone(), Arc::new(Definition::new(kind, text))));
        let parsed = ParsedSchema::read(kind, &declaration.text, &imports.collect::<Vec<_>>())
            .map_err(|problem| format!("the schema is not valid {kind}: {problem}"))?;

        let declared = DeclaredSchema::compiled(Arc::new(parsed), kind, declaration)?;
        // Formats without a registry have no schema ID, so their prefix is empty.
        let is_plain_json = named_language == Some(None);
        if is_plain_json || declared.is_plain() {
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
            types: CompiledTypes::compile_schema(&parsed, &declaration)?,
            parsed,
            kind,
            declaration,
            prefix: OnceLock::new(),
        })
    }

    /// Compiles a schema that inference found or proposed. `message` is the full name of the Protobuf message.
    pub(crate) fn inferred(
        parsed: Arc<ParsedSchema>,
        kind: SchemaType,
        message: Option<String>,
    ) -> Result<DeclaredSchema, Error> {
        DeclaredSchema::compiled(parsed, kind, Declaration { message, ..Declaration::default() })
            .map_err(Error::Invalid)
    }

    /// Returns the latest schema for a topic's keys or values, or `None` if there is none or its language is not
    /// `kind`.
    ///
    /// # Errors
    /// Fails if the registry is unavailable.
    pub fn latest<'a>(
        registry: &'a RegistryClient,
        topic: &'a str,
        is_key: bool,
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

    /// Returns whether values are encoded as Avro or Protobuf without a schema ID.
    pub fn is_plain(&self) -> bool {
        self.declaration.format.as_deref().and_then(plain::language).is_some()
    }

    pub(crate) fn parsed(&self) -> &Arc<ParsedSchema> {
        &self.parsed
    }

    /// Returns the path of the Protobuf message in its file.
    pub(crate) fn message_path(&self) -> Option<&[usize]> {
        self.types.path.as_deref()
    }

    /// Returns whether [`DeclaredSchema::register`] must be called before a value is written.
    pub fn needs_id(&self) -> bool {
        self.prefix.get().is_none()
    }

    /// Registers the schema, or only looks it up if registration is disabled. Each imported file uses its path as its
    /// subject.
    ///
    /// # Errors
    /// Fails if the registry is unavailable or rejects the schema.
    pub fn register<'a>(
        &'a self,
        registry: &'a RegistryClient,
        topic: &'a str,
        is_key: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let subject = subject(registry, topic, is_key, self.types.name.as_deref());
            let files = self.declaration.imports.iter().map(|(path, text)| (path, text));

            let mut references = Vec::<Reference>::new();
            let mut id = 0;
            // Imports come first, so that each file can reference earlier ones. The schema itself is last, and sets
            // `id`.
            for (name, text) in files.chain([(&subject, &self.declaration.text)]) {
                let mut definition = Definition::new(self.kind, text);
                let imports = ProtoFile::from_base64(text).and_then(|file| Some(file.ok()?.imports));
                let imported = imports
                    .iter()
                    .flatten()
                    .filter_map(|import| references.iter().find(|reference| reference.name == import.path));
                definition.references = imported.cloned().collect();

                if registry.settings().auto_register {
                    id = match registry.register(name, &definition).await {
                        Ok(id) => id,
                        Err(error) => return Err(self.with_strategy_advice(error, registry, name).await.into()),
                    };
                }
                // A reference needs the import's version number, which only a lookup returns.
                if !registry.settings().auto_register || *name != subject {
                    let found = registry.look_up(name, &definition).await?;
                    id = found.id;
                    references.push(Reference { name: name.clone(), subject: name.clone(), version: found.version });
                }
            }

            self.set_id(id);
            Ok(())
        })
    }

    /// Adds the advice of the built-in registry to another registry's compatibility error.
    async fn with_strategy_advice(
        &self,
        mut error: RegistryError,
        registry: &RegistryClient,
        subject: &str,
    ) -> RegistryError {
        if let RegistryError::Refused { code: 409 | 40901, message, .. } = &mut error
            && !message.contains(STRATEGY_SETTING)
            && let Ok(Some(latest)) = registry.latest(subject).await
            && let Some(advice) = self.parsed.strategy_advice(&latest.parsed, subject)
        {
            *message = format!("{message}. {advice}");
        }
        error
    }

    /// Returns an error message if the schema is `.proto` source with several messages that could describe a record.
    /// `how_to_choose` is the argument that selects a message.
    pub fn ambiguity(&self, how_to_choose: &str) -> Option<String> {
        ambiguity(&self.parsed, &self.declaration, how_to_choose)
    }

    pub(crate) fn set_id(&self, id: i32) {
        let mut prefix = Vec::new();
        put_prefix(&mut prefix, id, self.types.path.as_deref());
        self.prefix.get_or_init(|| prefix);
    }

    /// Returns the prefix of each encoded value, which is empty until the schema has an ID.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.get().map_or(&[], Vec::as_slice)
    }

    /// Returns whether values are encoded as JSON, with or without a schema ID.
    pub fn is_json(&self) -> bool {
        self.kind == SchemaType::Json
    }

    /// Returns whether the schema leaves inference no choice of root type, so that encoding rows directly gives the
    /// same result as inference. This is true for Avro, and for a Protobuf file with one top-level message.
    pub fn is_unambiguous(&self) -> bool {
        match &*self.parsed {
            ParsedSchema::Protobuf(schema) => schema.file().messages.len() == 1,
            parsed => matches!(parsed, ParsedSchema::Avro(_)),
        }
    }

    /// Returns all field names and aliases in arbitrary order, or `None` if the values are not records.
    pub fn fields(&self) -> Option<Vec<String>> {
        let Type::Record(record) = self.types.without_null(self.types.root) else { return None };
        Some(record.by_name.keys().cloned().collect())
    }

    /// Returns the names of the string-like fields, and the names of the numeric and boolean fields.
    pub fn text_and_number_fields(&self) -> [Vec<String>; 2] {
        // Match on the type name too: a string in a user-supplied JSON Schema compiles to `Type::Any`, and is checked
        // by the validator instead.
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

    /// Encodes a value and appends it to `out`, without the [`DeclaredSchema::prefix`].
    ///
    /// # Errors
    /// Returns a message that names the mismatched field, its value and its type.
    pub fn write(
        &self,
        datum: Datum<'_>,
        coercion: TypeCoercion,
        out: &mut Vec<u8>,
        warnings: &mut FieldWarnings,
    ) -> EncodeResult {
        let start = out.len();
        write::write(self, datum, coercion, out, warnings).map_err(described)?;
        match &*self.parsed {
            // A generated schema needs no validation, because the compiled types enforce all of its constraints.
            ParsedSchema::Json(schema) if self.declaration.defaults.is_none() => Validator::new(schema)
                .check(schema.root(), &out[start..])
                .map_err(|problem| format!("it is not valid under the JSON Schema: {problem}")),
            _ => Ok(()),
        }
    }
}

/// Turns an error that starts with a value's path into a complete message.
fn described(problem: String) -> String {
    match problem.strip_prefix('.') {
        Some(problem) => format!("field {problem}"),
        None if problem.starts_with('[') => format!("item {problem}"),
        None => format!("it{problem}"),
    }
}
