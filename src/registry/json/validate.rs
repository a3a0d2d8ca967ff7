//! Whether one JSON value is valid under a schema, for values that are about to be written.
//!
//! `format`, `multipleOf`, `contains`, `propertyNames` and dependencies are not checked.

use std::collections::HashMap;

use regex::Regex;
use serde_json::{Map, Value};

use super::{JsonSchema, Node};

/// How deep the check follows parts into each other, and how many of them it looks at for one value.
const MAX_DEPTH: usize = 150;
const MOST_STEPS: usize = 5_000_000;

/// Checks values; see the module.
#[derive(Debug)]
pub struct Validator<'a> {
    schema: &'a JsonSchema,
    /// The patterns so far; `None` for a syntax that is not known here.
    patterns: HashMap<&'a str, Option<Regex>>,
    left: usize,
}

type Valid = Result<(), String>;

impl<'a> Validator<'a> {
    /// Creates it for a schema.
    pub fn new(schema: &'a JsonSchema) -> Validator<'a> {
        Validator { schema, patterns: HashMap::new(), left: 0 }
    }

    /// Checks a value against a part of the schema.
    ///
    /// # Errors
    /// The condition that the value breaks, with its place.
    pub fn check(&mut self, node: Node<'a>, value: &Value) -> Valid {
        self.left = MOST_STEPS;
        let valid = self.node(node, value, 0);
        if self.left == 0 { Err("the schema is too complex to check it".to_owned()) } else { valid }
    }

    fn node(&mut self, node: Node<'a>, value: &Value, depth: usize) -> Valid {
        self.left = if depth < MAX_DEPTH { self.left.saturating_sub(1) } else { 0 };
        let keywords = match node.value {
            Value::Object(keywords) if self.left > 0 => keywords,
            Value::Bool(false) => return Err("the schema allows no value here".to_owned()),
            _ => return Ok(()),
        };
        let inner = |value: &'a Value| Node { value, ..node };
        let size = match value {
            Value::String(text) => Some(("Length", text.chars().count())),
            Value::Array(items) => Some(("Items", items.len())),
            Value::Object(fields) => Some(("Properties", fields.len())),
            _ => None,
        };
        for (keyword, wanted) in keywords {
            let list = wanted.as_array().map(Vec::as_slice).unwrap_or_default();
            let compared = value.as_f64().zip(wanted.as_f64());
            let holds = match keyword.as_str() {
                "$ref" => match wanted.as_str().and_then(|name| self.schema.resolve(name, node.document)) {
                    Some(target) => self.node(target, value, depth + 1).map(|()| true)?,
                    None => true,
                },
                "allOf" => list.iter().try_for_each(|one| self.node(inner(one), value, depth + 1)).map(|()| true)?,
                "anyOf" => list.iter().any(|one| self.node(inner(one), value, depth + 1).is_ok()),
                "oneOf" => list.iter().filter(|one| self.node(inner(one), value, depth + 1).is_ok()).count() == 1,
                "not" => self.node(inner(wanted), value, depth + 1).is_err(),
                "if" => {
                    let next = if self.node(inner(wanted), value, depth + 1).is_ok() { "then" } else { "else" };
                    keywords.get(next).map_or(Ok(()), |next| self.node(inner(next), value, depth + 1)).map(|()| true)?
                }
                "type" => list.iter().chain([wanted]).filter_map(Value::as_str).any(|name| has_type(value, name)),
                "enum" => list.iter().any(|one| is_equal(one, value)),
                "const" => is_equal(wanted, value),
                "minimum" => compared.is_none_or(|(own, limit)| own >= limit),
                "maximum" => compared.is_none_or(|(own, limit)| own <= limit),
                "exclusiveMinimum" => compared.is_none_or(|(own, limit)| own > limit),
                "exclusiveMaximum" => compared.is_none_or(|(own, limit)| own < limit),
                "pattern" => {
                    let matches = value.as_str().zip(wanted.as_str()).and_then(|(text, it)| self.matches(it, text));
                    matches.unwrap_or(true)
                }
                "required" => value
                    .as_object()
                    .is_none_or(|fields| list.iter().filter_map(Value::as_str).all(|name| fields.contains_key(name))),
                "uniqueItems" if wanted == true => value
                    .as_array()
                    .is_none_or(|items| items.iter().collect::<std::collections::HashSet<_>>().len() == items.len()),
                keyword => match (size, wanted.as_u64()) {
                    (Some((of, size)), Some(limit)) if keyword.strip_prefix("min") == Some(of) => size as u64 >= limit,
                    (Some((of, size)), Some(limit)) if keyword.strip_prefix("max") == Some(of) => size as u64 <= limit,
                    _ => true,
                },
            };
            if !holds {
                return Err(format!("{:.80} does not fit {keyword:?}: {:.200}", value.to_string(), wanted.to_string()));
            }
        }
        match value {
            Value::Object(fields) => self.fields(node, fields, depth),
            Value::Array(items) => items.iter().enumerate().try_for_each(|(index, item)| {
                let (first, rest) = match keywords.get("items") {
                    Some(first @ Value::Array(_)) => (Some(first), keywords.get("additionalItems")),
                    rest => (keywords.get("prefixItems"), rest),
                };
                let own = first.and_then(|first| first.get(index)).or(rest);
                own.map_or(Ok(()), |own| self.node(inner(own), item, depth + 1))
            }),
            _ => Ok(()),
        }
    }

    fn fields(&mut self, node: Node<'a>, fields: &Map<String, Value>, depth: usize) -> Valid {
        let patterns = node.value.get("patternProperties").and_then(Value::as_object);
        for (name, field) in fields {
            let named = node.value.get("properties").and_then(|properties| properties.get(name));
            let matching = patterns.into_iter().flatten().filter(|(it, _)| self.matches(it, name) == Some(true));
            let mut schemas: Vec<&'a Value> = matching.map(|(_, schema)| schema).chain(named).collect();
            if schemas.is_empty() {
                schemas.extend(node.value.get("additionalProperties"));
            }
            for value in schemas {
                self.node(Node { value, ..node }, field, depth + 1).map_err(|problem| format!("{name}: {problem}"))?;
            }
        }
        Ok(())
    }

    fn matches(&mut self, pattern: &'a str, text: &str) -> Option<bool> {
        let compiled = self.patterns.entry(pattern).or_insert_with(|| Regex::new(pattern).ok());
        compiled.as_ref().map(|pattern| pattern.is_match(text))
    }
}

fn is_equal(one: &Value, other: &Value) -> bool {
    one == other || (one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64()
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => {
            name == "number" || name == "integer" && number.as_f64().is_some_and(|n| n.fract() == 0.0)
        }
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}
