//! Validates a JSON value against a schema before the value is written.
//!
//! Numbers are compared exactly. The result of each `$ref` is memoized per value node, so the work is bounded by the
//! schema size times the value size. `format`, `$dynamicRef`, `$recursiveRef` and patterns that `pattern.rs` cannot
//! compile are not checked.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::{Map, Value};

use super::pattern::Patterns;
use super::{JsonSchema, Node};
use crate::document::{Document, DocumentEdits, KeyOrder, address};
use crate::error::SchemaViolation;

/// Limits on the recursion depth and on the number of steps for validating one value.
const MAX_DEPTH: usize = 150;
const MAX_STEPS: usize = 5_000_000;
/// The step budget for compiling patterns, shared by all values.
const PATTERN_STEPS: usize = 500_000;

/// The keywords introduced after draft 7.
const NEWER: [&str; 6] = [
    "dependentRequired",
    "dependentSchemas",
    "minContains",
    "maxContains",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// The keywords that apply to the items or properties that no other keyword has evaluated.
const UNEVALUATED: [&str; 2] = ["unevaluatedItems", "unevaluatedProperties"];
/// Keywords, in addition to [`NEWER`], for which a schema compatibility check does not prove that every value is valid.
const CONDITIONS: [&str; 8] =
    ["if", "not", "oneOf", "contains", "dependencies", "propertyNames", "multipleOf", "patternProperties"];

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
}

/// Validates values against a JSON Schema.
#[derive(Debug)]
pub struct Validator<'a> {
    schema: &'a JsonSchema,
    patterns: Patterns<'a>,
    /// The keywords that the schema's draft does not define.
    ignored_keywords: &'static [&'static str],
    /// Whether to track evaluated items and properties, which the `unevaluated*` keywords need.
    tracks_evaluated: bool,
}

impl<'a> Validator<'a> {
    /// Creates a validator for `schema`.
    pub fn new(schema: &'a JsonSchema) -> Validator<'a> {
        // Ignore the keywords that the schema's draft does not define.
        let ignored: &[&str] = match schema.root().value["$schema"].as_str().unwrap_or_default() {
            draft if draft.contains("draft-04") => {
                &["contains", "propertyNames", NEWER[0], NEWER[1], NEWER[4], NEWER[5]]
            }
            draft if draft.contains("draft-0") => &NEWER,
            draft if draft.contains("draft/20") => &["dependencies"],
            _ => &[],
        };
        Validator {
            schema,
            patterns: Patterns::new(PATTERN_STEPS),
            ignored_keywords: ignored,
            tracks_evaluated: schema.mentions(&UNEVALUATED),
        }
    }

    /// Validates JSON text against the subschema `node`.
    ///
    /// # Errors
    /// Returns the violated constraint and the path to the offending value.
    pub fn check(&mut self, node: Node<'a>, json: &[u8]) -> Result<(), SchemaViolation> {
        let document = Document::parse(json).map_err(|error| SchemaViolation(error.0))?;
        let mut run =
            Run { validator: self, document: &document, ref_results: HashMap::new(), remaining_steps: MAX_STEPS };
        let valid = run.validate_node(node, document.root(), 0);
        if run.remaining_steps == 0 {
            return Err(SchemaViolation(
                "the schema is too complex to check it: use fewer choices and smaller patterns".to_owned(),
            ));
        }
        let Err(Violation { path, value, condition }) = valid else { return Ok(()) };
        let path: String = path.iter().rev().flat_map(|name| [*name, ": "]).collect();
        let Some((keyword, wanted)) = condition else {
            return Err(SchemaViolation(format!("{path}the schema allows no value here")));
        };
        let value = document.text(value, KeyOrder::AsWritten, &DocumentEdits::new());
        let wanted =
            self.schema.documents[wanted.document].1.text(wanted.value, KeyOrder::AsWritten, &DocumentEdits::new());
        Err(SchemaViolation(format!("{path}{value:.80} does not satisfy {keyword:?}: {wanted:.200}")))
    }
}

/// A constraint violation. Most occur in alternatives that are later discarded, so the message is only formatted at the
/// end.
#[derive(Clone)]
struct Violation<'a, 'v> {
    /// The property names on the path to the value, innermost first.
    path: Vec<&'v str>,
    value: &'v Value,
    /// The keyword and its value; `None` for the schema `false`.
    condition: Option<(&'a str, Node<'a>)>,
}

/// The addresses of the items or fields of a value that a schema has evaluated.
type Evaluated = BTreeSet<usize>;
type Valid<'a, 'v, T = Evaluated> = Result<T, Violation<'a, 'v>>;

/// The addresses of a `$ref`'s target schema and of the value validated against it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct RefKey {
    schema: usize,
    value: usize,
}

/// The state for validating one value.
struct Run<'r, 'a, 'v> {
    validator: &'r mut Validator<'a>,
    document: &'v Document,
    /// Memoized `$ref` results.
    ref_results: HashMap<RefKey, Valid<'a, 'v>>,
    remaining_steps: usize,
}

impl<'a, 'v> Run<'_, 'a, 'v> {
    /// Validates `value` against a subschema. Returns the properties and items that the subschema evaluated, which
    /// `unevaluatedProperties` and `unevaluatedItems` need. Running out of steps counts as success here, and is
    /// reported by the caller.
    fn validate_node(&mut self, node: Node<'a>, value: &'v Value, depth: usize) -> Valid<'a, 'v> {
        self.remaining_steps = if depth < MAX_DEPTH { self.remaining_steps.saturating_sub(1) } else { 0 };
        let mut seen = Evaluated::new();
        let keywords = match node.value {
            Value::Object(keywords) if self.remaining_steps > 0 => keywords,
            Value::Bool(false) => return Err(Violation { path: Vec::new(), value, condition: None }),
            _ => return Ok(seen),
        };

        let ignored = self.validator.ignored_keywords;
        for (keyword, keyword_value) in keywords.iter().filter(|(keyword, _)| !ignored.contains(&keyword.as_str())) {
            let keyword_value = Node { value: keyword_value, ..node };
            if !self.satisfies_applicator(node, keyword, keyword_value, value, depth + 1, &mut seen)?
                || !self.satisfies_assertion(node, keyword, keyword_value, value)
            {
                return Err(Violation { path: Vec::new(), value, condition: Some((keyword.as_str(), keyword_value)) });
            }
        }

        match value {
            Value::Object(fields) => self.validate_properties(node, fields, depth + 1, &mut seen)?,
            Value::Array(items) => self.validate_items(node, items, depth + 1, &mut seen)?,
            _ => {}
        }
        self.remaining_steps = self.remaining_steps.saturating_sub(seen.len());
        Ok(seen)
    }

    fn matches(&mut self, pattern: &'a str, text: &str) -> Option<bool> {
        self.validator.patterns.matches(pattern, text, &mut self.remaining_steps)
    }

    /// Returns a keyword's value, unless the schema's draft does not define that keyword.
    fn get(&self, node: Node<'a>, keyword: &str) -> Option<&'a Value> {
        let value = node.value.get(keyword)?;
        if self.validator.ignored_keywords.contains(&keyword) { None } else { Some(value) }
    }

    /// Returns whether a value satisfies an applicator keyword, which contains subschemas. Returns true for other
    /// keywords.
    fn satisfies_applicator(
        &mut self,
        node: Node<'a>,
        keyword: &str,
        keyword_value: Node<'a>,
        value: &'v Value,
        depth: usize,
        seen: &mut Evaluated,
    ) -> Valid<'a, 'v, bool> {
        let child = |value: &'a Value| Node { value, ..node };
        let list = keyword_value.value.as_array().map(Vec::as_slice).unwrap_or_default();

        match keyword {
            "$ref" => {
                let target =
                    keyword_value.value.as_str().and_then(|name| self.validator.schema.resolve(name, node.document));
                let Some(target) = target else { return Ok(true) };
                // Memoize the result, because shared references could otherwise take exponential time.
                let key = RefKey { schema: address(target.value), value: address(value) };
                let valid =
                    self.ref_results.get(&key).cloned().unwrap_or_else(|| self.validate_node(target, value, depth));
                self.ref_results.insert(key, valid.clone());
                seen.extend(valid?);
            }
            "allOf" => {
                for subschema in list {
                    seen.extend(self.validate_node(child(subschema), value, depth)?);
                }
            }
            "anyOf" | "oneOf" => {
                // Stop once the result is known: a second match fails `oneOf`, and one match satisfies `anyOf`, unless
                // every match must contribute its evaluated properties.
                let enough = match keyword {
                    "oneOf" => 2,
                    _ if self.validator.tracks_evaluated => usize::MAX,
                    _ => 1,
                };
                let valid = list
                    .iter()
                    .filter_map(|subschema| self.validate_node(child(subschema), value, depth).ok())
                    .take(enough);
                let valid: Vec<Evaluated> = valid.collect();
                seen.extend(valid.iter().flatten());
                return Ok(valid.len() == 1 || keyword == "anyOf" && !valid.is_empty());
            }
            "not" => return Ok(self.validate_node(keyword_value, value, depth).is_err()),
            "if" => {
                let branch = match self.validate_node(keyword_value, value, depth) {
                    Ok(evaluated) => {
                        seen.extend(evaluated);
                        "then"
                    }
                    Err(_) => "else",
                };
                if let Some(next) = node.value.get(branch) {
                    seen.extend(self.validate_node(child(next), value, depth)?);
                }
            }
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                let dependencies = keyword_value.value.as_object().into_iter().flatten();
                for (_, needed) in dependencies.filter(|(name, _)| value.get(name.as_str()).is_some()) {
                    if !has_all(value, needed) {
                        return Ok(false);
                    }
                    seen.extend(self.validate_node(child(needed), value, depth)?);
                }
            }
            "contains" => {
                let Some(items) = value.as_array() else { return Ok(true) };
                let found: Vec<&Value> =
                    items.iter().filter(|item| self.validate_node(keyword_value, item, depth).is_ok()).collect();
                if self.validator.tracks_evaluated {
                    seen.extend(found.iter().map(|item| address(item)));
                }
                let limit = |keyword| self.get(node, keyword).and_then(Value::as_u64);
                let counts = limit("minContains").unwrap_or(1)..=limit("maxContains").unwrap_or(u64::MAX);
                return Ok(counts.contains(&(found.len() as u64)));
            }
            "propertyNames" => {
                let mut names = value.as_object().into_iter().flat_map(Map::keys);
                return Ok(names.all(|name| self.allows_name(keyword_value, name, depth)));
            }
            _ => {}
        }

        Ok(true)
    }

    fn allows_name(&mut self, node: Node<'a>, name: &str, depth: usize) -> bool {
        let name = Value::from(name);
        let mut run = Run {
            validator: self.validator,
            document: self.document,
            ref_results: HashMap::new(),
            remaining_steps: self.remaining_steps,
        };
        let is_valid = run.validate_node(node, &name, depth).is_ok();
        self.remaining_steps = run.remaining_steps;
        is_valid
    }

    /// Returns whether a value satisfies an assertion keyword, which has no subschemas. Returns true for other
    /// keywords.
    fn satisfies_assertion(&mut self, node: Node<'a>, keyword: &str, keyword_value: Node<'a>, value: &Value) -> bool {
        let schema = &self.validator.schema.documents[node.document].1;
        let document = self.document;
        let keyword_value = keyword_value.value;
        let list = keyword_value.as_array().map(Vec::as_slice).unwrap_or_default();
        let numbers = || document.number(value).zip(schema.number(keyword_value));
        let order = || numbers().map(|(number, limit)| number.compare(&limit));

        match keyword {
            "type" => list
                .iter()
                .chain([keyword_value])
                .filter_map(Value::as_str)
                .any(|type_name| has_type(document, value, type_name)),
            "enum" => list.iter().any(|allowed| schema.is_equal(allowed, document, value)),
            "const" => schema.is_equal(keyword_value, document, value),
            // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans.
            "minimum" if node.value["exclusiveMinimum"] != true => order().is_none_or(Ordering::is_ge),
            "maximum" if node.value["exclusiveMaximum"] != true => order().is_none_or(Ordering::is_le),
            "minimum" | "exclusiveMinimum" => order().is_none_or(Ordering::is_gt),
            "maximum" | "exclusiveMaximum" => order().is_none_or(Ordering::is_lt),
            "multipleOf" => numbers().and_then(|(number, step)| number.is_multiple_of(&step)).unwrap_or(true),
            "pattern" => value
                .as_str()
                .zip(keyword_value.as_str())
                .and_then(|(text, pattern)| self.matches(pattern, text))
                .unwrap_or(true),
            "required" => has_all(value, keyword_value),
            "uniqueItems" if keyword_value == true => {
                let mut texts = HashSet::new();
                let mut items = value.as_array().into_iter().flatten();
                items.all(|item| texts.insert(document.text(item, KeyOrder::Sorted, &DocumentEdits::new())))
            }
            _ => {
                let size = match (keyword, value) {
                    ("minLength" | "maxLength", Value::String(text)) => text.chars().count(),
                    ("minItems" | "maxItems", Value::Array(items)) => items.len(),
                    ("minProperties" | "maxProperties", Value::Object(fields)) => fields.len(),
                    _ => return true,
                } as f64;
                let is_minimum = keyword.starts_with("min");
                keyword_value.as_f64().is_none_or(|limit| if is_minimum { size >= limit } else { size <= limit })
            }
        }
    }

    /// Validates an array's items, and adds the evaluated ones to `seen`.
    fn validate_items(
        &mut self,
        node: Node<'a>,
        items: &'v [Value],
        depth: usize,
        seen: &mut Evaluated,
    ) -> Valid<'a, 'v, ()> {
        // Before draft 2020-12, positional schemas are an array in `items` instead of `prefixItems`.
        let (first, rest) = match node.value.get("items") {
            Some(first @ Value::Array(_)) => (Some(first), node.value.get("additionalItems")),
            rest => (node.value.get("prefixItems"), rest),
        };
        for (index, item) in items.iter().enumerate() {
            let others = || match self.get(node, "unevaluatedItems") {
                Some(schema) if !seen.contains(&address(item)) => Some(schema),
                _ => None,
            };
            let Some(value) = first.and_then(|first| first.get(index)).or(rest).or_else(others) else { continue };
            self.validate_node(Node { value, ..node }, item, depth)?;
            seen.extend(self.validator.tracks_evaluated.then(|| address(item)));
        }
        Ok(())
    }

    /// Validates an object's properties, and adds the evaluated ones to `seen`.
    fn validate_properties(
        &mut self,
        node: Node<'a>,
        fields: &'v Map<String, Value>,
        depth: usize,
        seen: &mut Evaluated,
    ) -> Valid<'a, 'v, ()> {
        let patterns = node.value.get("patternProperties").and_then(Value::as_object);
        for (name, field) in fields {
            if self.remaining_steps == 0 {
                break;
            }
            let named = node.value.get("properties").and_then(|properties| properties.get(name));
            let matching =
                patterns.into_iter().flatten().filter(|(pattern, _)| self.matches(pattern, name) == Some(true));
            let mut schemas: Vec<&'a Value> = matching.map(|(_, schema)| schema).chain(named).collect();
            if schemas.is_empty() {
                let others = || match self.get(node, "unevaluatedProperties") {
                    Some(schema) if !seen.contains(&address(field)) => Some(schema),
                    _ => None,
                };
                schemas.extend(node.value.get("additionalProperties").or_else(others));
            }

            for value in schemas {
                if let Err(mut violation) = self.validate_node(Node { value, ..node }, field, depth) {
                    violation.path.push(name);
                    return Err(violation);
                }
                seen.extend(self.validator.tracks_evaluated.then(|| address(field)));
            }
        }
        Ok(())
    }
}

/// Returns whether an object has all the properties listed in `names`. Returns true for non-objects.
fn has_all(value: &Value, names: &Value) -> bool {
    let mut names = names.as_array().into_iter().flatten().filter_map(Value::as_str);
    value.as_object().is_none_or(|fields| names.all(|name| fields.contains_key(name)))
}

fn has_type(document: &Document, value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => {
            let is_integer = || !number.is_f64() || document.number(value).is_some_and(|parts| parts.is_integer());
            name == "number" || name == "integer" && is_integer()
        }
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}
