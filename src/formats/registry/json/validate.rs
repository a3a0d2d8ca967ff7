//! Validates a JSON value against a schema before the value is written.
//!
//! The `jsonschema` crate implements the specification. It never fetches a reference, and `format` is only an annotation.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use jsonschema::{Draft, PatternOptions, Registry, Retrieve, Uri, Validator};
use parking_lot::RwLock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::spelling::{RefSiblings, standardized};
use super::{JsonSchema, Node};
use crate::document::{Document, address};
use crate::error::SchemaViolation;

/// The URI of a schema's own document. References are resolved against it.
const BASE_URI: &str = "registry:///";
/// The maximum size of a compiled pattern, in bytes. Each repetition of a class such as `\p{L}` takes about 50 kB.
const MAX_PATTERN_BYTES: usize = 32 << 20;
/// The size that a schema's compiled patterns share equally, although each may always use [`MIN_PATTERN_BYTES`].
const TOTAL_PATTERN_BYTES: usize = 128 << 20;
const MIN_PATTERN_BYTES: usize = 1 << 20;

/// The keywords introduced after draft 7.
const NEWER: [&str; 6] = [
    "dependentRequired",
    "dependentSchemas",
    "minContains",
    "maxContains",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// Keywords, in addition to [`NEWER`], for which a schema compatibility check does not prove that every value is valid.
const CONDITIONS: [&str; 10] = [
    "if",
    "not",
    "oneOf",
    "contains",
    "dependencies",
    "propertyNames",
    "multipleOf",
    "patternProperties",
    "$dynamicRef",
    "$recursiveRef",
];

impl JsonSchema {
    /// Returns whether each value must be validated, even if it was written with a compatible schema.
    pub fn has_conditions(&self) -> bool {
        self.mentions(&CONDITIONS) || self.mentions(&NEWER)
    }

    /// Returns whether any object in the documents has one of these keys.
    fn mentions(&self, keys: &[&str]) -> bool {
        fn has(value: &Value, keys: &[&str]) -> bool {
            match value {
                Value::Object(own) => own.iter().any(|(key, value)| keys.contains(&key.as_str()) || has(value, keys)),
                Value::Array(items) => items.iter().any(|item| has(item, keys)),
                _ => false,
            }
        }
        self.documents.iter().any(|(_, document)| has(document.root(), keys))
    }

    fn max_pattern_bytes(&self) -> usize {
        fn count_patterns(value: &Value) -> usize {
            let in_member = |(key, value): (&String, &Value)| match (key.as_str(), value) {
                ("pattern", Value::String(_)) => 1,
                ("patternProperties", Value::Object(patterns)) => patterns.len() + count_patterns(value),
                _ => count_patterns(value),
            };
            match value {
                Value::Object(members) => members.iter().map(in_member).sum(),
                Value::Array(items) => items.iter().map(count_patterns).sum(),
                _ => 0,
            }
        }
        let count: usize = self.documents.iter().map(|(_, document)| count_patterns(document.root())).sum();
        (TOTAL_PATTERN_BYTES / count.max(1)).clamp(MIN_PATTERN_BYTES, MAX_PATTERN_BYTES)
    }

    /// Validates JSON text against the subschema `node`.
    ///
    /// # Errors
    /// Returns the violated constraint and the path to the offending value, or why the subschema cannot be compiled.
    pub fn validate(&self, node: Node<'_>, json: &[u8]) -> Result<(), SchemaViolation> {
        let validator =
            self.validator(node).map_err(|problem| SchemaViolation(format!("the schema is invalid: {problem}")))?;
        let document = Document::parse(json).map_err(|error| SchemaViolation(error.0))?;
        if validator.is_valid(document.root()) {
            return Ok(());
        }

        validator.validate(document.root()).map_err(|error| {
            let path: String = error.instance_path().into_iter().map(|name| format!("{name}: ")).collect();
            let value = error.instance().to_string();
            let reason = error.masked_with("it").to_string();
            SchemaViolation(format!("{path}{value:.80} does not satisfy {:?}: {reason:.200}", error.kind().keyword()))
        })
    }

    fn validator(&self, node: Node<'_>) -> CompiledValidator {
        if let Some(compiled) = self.validators.0.read().get(&address(node.value)) {
            return compiled.clone();
        }
        let compiled = self.compile(node).map(Arc::new);
        self.validators.0.write().insert(address(node.value), compiled.clone());
        compiled
    }

    fn compile(&self, node: Node<'_>) -> Result<Validator, String> {
        if self.is_too_complex() {
            return Err("it is too complex to check: use fewer nested choices".to_owned());
        }
        let root = self.documents[node.document].1.root();
        let pointer = pointer_to(node.value, root).ok_or("the subschema is not part of its document")?;

        // If a schema names no draft, Confluent's Java serializer assumes draft 7.
        let has_newer_keywords = self.mentions(&NEWER) || self.mentions(&["prefixItems", "$dynamicRef", "$anchor"]);
        let default_draft = if has_newer_keywords { Draft::Draft202012 } else { Draft::Draft7 };
        let draft = Some(default_draft.detect(root)).filter(|draft| *draft != Draft::Unknown).unwrap_or(default_draft);

        // Its Python serializer assumes the latest draft, and so rejects a value that violates a keyword beside `$ref`.
        let has_default_draft = draft == Draft::Draft7 && root.get("$schema").is_none();
        let siblings = if has_default_draft { RefSiblings::Applied } else { RefSiblings::ByDraft };
        let references =
            References { schema: JsonSchema { validators: Validators::default(), ..self.clone() }, siblings };

        let root = standardized(root, siblings);
        let registry =
            Registry::new().draft(draft).retriever(references).add(BASE_URI, draft.create_resource_ref(&root));
        let registry = registry.and_then(|registry| registry.prepare()).map_err(|error| error.to_string())?;
        let options = jsonschema::options()
            .with_draft(draft)
            .with_registry(&registry)
            .should_validate_formats(false)
            .without_content_encoding_support("base64")
            .without_content_media_type_support("application/json")
            .with_pattern_options(PatternOptions::fancy_regex().size_limit(self.max_pattern_bytes()));
        // A referenced schema is not checked against the metaschema, so a malformed annotation blocks no values.
        let fragment = utf8_percent_encode(&pointer, NON_ALPHANUMERIC).to_string().replace("%2F", "/");
        options.build(&json!({ "$ref": format!("{BASE_URI}#{fragment}") })).map_err(|error| error.to_string())
    }
}

type CompiledValidator = Result<Arc<Validator>, String>;

/// The validators of a schema's subschemas, by their [`address`]. Each is compiled on first use, and clones of the schema
/// share them.
#[derive(Clone, Default)]
pub(super) struct Validators(Arc<RwLock<HashMap<usize, CompiledValidator>>>);

impl fmt::Debug for Validators {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validators").finish_non_exhaustive()
    }
}

/// Validators are derived from the schema, so they never make two schemas differ.
impl PartialEq for Validators {
    fn eq(&self, _: &Validators) -> bool {
        true
    }
}

/// Looks up references among the schemas that a schema was registered with.
struct References {
    schema: JsonSchema,
    siblings: RefSiblings,
}

impl Retrieve for References {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        let uri = super::decoded(uri.as_str());
        // A relative name has been resolved against the referring schema's URI.
        let is_named = |name: &str| {
            uri.strip_suffix(name.trim_start_matches(['.', '/']))
                .is_some_and(|base| base.is_empty() || base.ends_with('/'))
        };
        let documents = &self.schema.documents;
        let named = (1..documents.len())
            .filter(|index| is_named(&documents[*index].0))
            .max_by_key(|index| documents[*index].0.len());
        let index = named.or_else(|| self.schema.document(uri.strip_prefix(BASE_URI).unwrap_or(&uri)));
        Ok(standardized(documents[index.ok_or("it is not one of the schema's references")?].1.root(), self.siblings))
    }
}

/// Returns the JSON pointer from `value` to its descendant `target`.
fn pointer_to(target: &Value, value: &Value) -> Option<String> {
    if std::ptr::eq(target, value) {
        return Some(String::new());
    }
    match value {
        Value::Object(members) => members.iter().find_map(|(name, member)| {
            pointer_to(target, member).map(|rest| format!("/{}{rest}", name.replace('~', "~0").replace('/', "~1")))
        }),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(index, item)| pointer_to(target, item).map(|rest| format!("/{index}{rest}"))),
        _ => None,
    }
}
