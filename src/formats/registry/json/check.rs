//! Validates a JSON Schema: each keyword's value must have the right type, and every reference must resolve.

use std::fmt;

use serde_json::Value;

use super::{JsonSchema, Node};
use crate::sizes::check_length;

/// Maximum nesting depth of subschemas.
const MAX_DEPTH: usize = 100;
const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];

/// The required type of a keyword's value.
#[derive(Clone, Copy)]
enum Must {
    Schema,
    Schemas,
    SchemaOrSchemas,
    SchemasByName,
    Strings,
    Count,
    Number,
    Text,
    List,
}

const KEYWORDS: &[(&str, Must)] = &[
    ("additionalProperties", Must::Schema),
    ("additionalItems", Must::Schema),
    ("contains", Must::Schema),
    ("else", Must::Schema),
    ("if", Must::Schema),
    ("not", Must::Schema),
    ("propertyNames", Must::Schema),
    ("then", Must::Schema),
    ("unevaluatedItems", Must::Schema),
    ("unevaluatedProperties", Must::Schema),
    ("allOf", Must::Schemas),
    ("anyOf", Must::Schemas),
    ("oneOf", Must::Schemas),
    ("prefixItems", Must::Schemas),
    ("items", Must::SchemaOrSchemas),
    ("$defs", Must::SchemasByName),
    ("definitions", Must::SchemasByName),
    ("patternProperties", Must::SchemasByName),
    ("properties", Must::SchemasByName),
    ("maxItems", Must::Count),
    ("maxLength", Must::Count),
    ("maxProperties", Must::Count),
    ("minItems", Must::Count),
    ("minLength", Must::Count),
    ("minProperties", Must::Count),
    ("maximum", Must::Number),
    ("minimum", Must::Number),
    ("multipleOf", Must::Number),
    ("enum", Must::List),
    ("pattern", Must::Text),
    ("$ref", Must::Text),
];

/// A location in a schema, as a parent link and a last segment. Only formatted when there is an error.
struct Path<'a>(Option<&'a Path<'a>>, &'a dyn fmt::Display);

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(outer) => write!(f, "{outer}/{}", self.1),
            None => write!(f, "{}", self.1),
        }
    }
}

impl JsonSchema {
    /// Validates this schema. Referenced schemas were validated when they were registered.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.check_node(self.root(), &Path(None, &"#"), 0)
    }

    /// Checks that a subschema's keywords have valid values and that its `$ref` resolves, recursively.
    fn check_node(&self, node: Node<'_>, path: &Path<'_>, depth: usize) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!("its parts are nested more than {MAX_DEPTH} deep"));
        }

        let object = match node.value {
            Value::Bool(_) => return Ok(()),
            Value::Object(object) => object,
            other => return Err(format!("{path} is {other}: a schema is an object, true or false")),
        };
        let check_child = |value, path: &Path<'_>| self.check_node(Node { value, ..node }, path, depth + 1);

        match object.get("type") {
            None => {}
            Some(Value::String(name)) if TYPES.contains(&name.as_str()) => {}
            Some(Value::Array(names)) if names.iter().all(|name| TYPES.iter().any(|known| name == known)) => {}
            Some(other) => {
                return Err(format!("{path}/type is {other}: it must be one or more of {}", TYPES.join(", ")));
            }
        }

        // `required: true` on a property is draft 3 syntax, and has no effect.
        if let Some(required) = object.get("required").filter(|required| !required.is_boolean()) {
            must(Must::Strings, required)
                .ok_or_else(|| format!("{path}/required is {required}: it must be a list of names"))?;
        }

        for (keyword, kind) in KEYWORDS {
            let Some(value) = object.get(*keyword) else { continue };
            let path = &Path(Some(path), keyword);
            match (kind, value) {
                (Must::Schema, value) => check_child(value, path)?,
                (Must::Schemas, Value::Array(list)) | (Must::SchemaOrSchemas, Value::Array(list)) => {
                    for (index, value) in list.iter().enumerate() {
                        check_child(value, &Path(Some(path), &index))?;
                    }
                }
                (Must::SchemaOrSchemas, value) => check_child(value, path)?,
                (Must::SchemasByName, Value::Object(schemas)) => {
                    for (name, value) in schemas {
                        check_length(name).map_err(|problem| format!("in {path}: {problem}"))?;
                        check_child(value, &Path(Some(path), name))?;
                    }
                }
                (kind, value) => {
                    must(*kind, value)
                        .ok_or_else(|| format!("{path} is {value}, which is invalid for this keyword"))?;
                }
            }
        }

        if let Some(Value::String(reference)) = object.get("$ref")
            && self.resolve(reference, node.document).is_none()
        {
            return Err(format!(
                "{path}/$ref is {reference:?}, which does not exist: define it, or add a reference to its schema"
            ));
        }

        Ok(())
    }
}

fn must(kind: Must, value: &Value) -> Option<()> {
    let is_valid = match kind {
        Must::Strings => value.as_array().is_some_and(|list| list.iter().all(Value::is_string)),
        Must::Count => value.as_f64().is_some_and(|count| count >= 0.0 && count.fract() == 0.0),
        Must::Number => value.is_number(),
        Must::Text => value.is_string(),
        Must::List => value.is_array(),
        Must::Schema | Must::Schemas | Must::SchemaOrSchemas | Must::SchemasByName => false,
    };
    is_valid.then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_schema_error_includes_location() {
        for (text, place) in [
            ("[]", "# is []"),
            (r#"{"type":"text"}"#, "#/type is \"text\""),
            (r#"{"properties":{"a":{"items":[5]}}}"#, "#/properties/a/items/0 is 5"),
            (r#"{"required":"a"}"#, "#/required"),
            (r#"{"maxLength":-1}"#, "#/maxLength"),
            (r##"{"$ref":"#/definitions/A"}"##, "does not exist"),
            (r#"{"$ref":"other.json"}"#, "does not exist"),
        ] {
            let problem = JsonSchema::parse(text, &[]).unwrap_err();
            assert!(problem.contains(place), "{text}: {problem}");
        }
        for text in
            ["true", "{}", r#"{"type":["null","string"],"x-own":5}"#, r#"{"properties":{"a":{"required":true}}}"#]
        {
            assert!(JsonSchema::parse(text, &[]).is_ok(), "{text}");
        }
    }

    #[test]
    fn refs_resolve_within_and_across_documents() {
        let text = r##"{"$id":"http://a.b/order.json","definitions":{"a b":{"$anchor":"here","type":"null"}},
            "anyOf":[{"$ref":"#/definitions/a%20b"},{"$ref":"#here"},{"$ref":"line.json#/properties/n"},{"$ref":"#"},
            {"$ref":"http://a.b/order.json"}]}"##;
        let line = r#"{"properties":{"n":{"type":"integer"}}}"#;
        let schema = JsonSchema::parse(text, &[("line.json", line)]).unwrap();
        assert_eq!(schema.resolve("line.json#/properties/n", 0).unwrap().value["type"], "integer");
        assert_eq!(schema.resolve("#here", 0).unwrap().value["type"], "null");
    }
}
