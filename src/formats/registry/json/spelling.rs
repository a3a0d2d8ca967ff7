//! Rewrites spellings that Java's and Python's validators accept in a schema, but the specification does not.

use std::sync::LazyLock;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use regex::{Captures, Regex};
use serde_json::{Map, Value, json};

/// The characters of generated names, such as `Page<Item>`, that a URI cannot contain.
const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'[').add(b']').add(b'`').add(b'|');

/// An escape sequence in a pattern. A class escape includes the hyphen that follows it.
static ESCAPE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\\[dsw]-|\\.").expect("the expression is valid"));

/// Whether the keywords beside a `$ref` apply. Drafts before 2019-09 ignore them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefSiblings {
    ByDraft,
    Applied,
}

/// Returns a schema with standard references and patterns.
pub(super) fn standardized(schema: &Value, siblings: RefSiblings) -> Value {
    match schema {
        Value::Array(items) => items.iter().map(|item| standardized(item, siblings)).collect(),
        Value::Object(members) => {
            // `"required": true` on a property is from draft 3, and means nothing in later drafts.
            let keywords = members.iter().filter(|(name, value)| *name != "required" || !value.is_boolean());
            let mut keywords = keywords.map(|(name, value)| (name.clone(), member(name, value, siblings))).collect();
            if siblings == RefSiblings::Applied {
                move_reference_into_all_of(&mut keywords);
            }
            Value::Object(keywords)
        }
        _ => schema.clone(),
    }
}

fn member(name: &str, value: &Value, siblings: RefSiblings) -> Value {
    match (name, value) {
        ("$ref" | "$id", Value::String(uri)) => utf8_percent_encode(uri, NOT_IN_URI).to_string().into(),
        ("pattern", Value::String(pattern)) => ESCAPE.replace_all(pattern, escape).into(),
        ("properties", Value::Object(properties)) => {
            properties.iter().map(|(name, schema)| (name.clone(), standardized(schema, siblings))).collect()
        }
        ("const", _) | ("enum", Value::Array(_)) => value.clone(),
        _ => standardized(value, siblings),
    }
}

/// Makes a `$ref` that has siblings the last entry of `allOf`, which changes no pointer into the schema.
fn move_reference_into_all_of(keywords: &mut Map<String, Value>) {
    let Some(reference @ Value::String(_)) = keywords.get("$ref").filter(|_| keywords.len() > 1) else { return };
    let subschema = json!({ "$ref": reference });
    if let Value::Array(subschemas) = keywords.entry("allOf").or_insert_with(|| json!([])) {
        subschemas.push(subschema);
        keywords.remove("$ref");
    }
}

/// In `[\w-.]`, the hyphen is a literal. `\<` and `\>` are literals too, and not word boundaries.
fn escape(found: &Captures<'_>) -> String {
    match &found[0] {
        bracket @ (r"\<" | r"\>") => bracket[1..].to_owned(),
        class @ (r"\d-" | r"\s-" | r"\w-") => class.replace('-', r"\-"),
        other => other.to_owned(),
    }
}
