//! Rewrites spellings that Java's and Python's validators accept in a schema, but the specification does not.

use std::sync::LazyLock;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use regex::{Captures, Regex};
use serde_json::Value;

/// The characters of generated names, such as `Page<Item>`, that a URI cannot contain.
const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'[').add(b']').add(b'`').add(b'|');

/// An escape sequence in a pattern. A class escape includes the hyphen that follows it.
static ESCAPE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\\[dsw]-|\\.").expect("the expression is valid"));

/// Returns a schema with standard references and patterns.
pub(super) fn standardized(schema: &Value) -> Value {
    match schema {
        Value::Array(items) => items.iter().map(standardized).collect(),
        Value::Object(members) => {
            // `"required": true` on a property is from draft 3, and means nothing in later drafts.
            let keywords = members.iter().filter(|(name, value)| *name != "required" || !value.is_boolean());
            keywords.map(|(name, value)| (name.clone(), member(name, value))).collect()
        }
        _ => schema.clone(),
    }
}

fn member(name: &str, value: &Value) -> Value {
    match (name, value) {
        ("$ref" | "$id", Value::String(uri)) => utf8_percent_encode(uri, NOT_IN_URI).to_string().into(),
        ("pattern", Value::String(pattern)) => ESCAPE.replace_all(pattern, escape).into(),
        ("properties", Value::Object(properties)) => {
            properties.iter().map(|(name, schema)| (name.clone(), standardized(schema))).collect()
        }
        ("const", _) | ("enum", Value::Array(_)) => value.clone(),
        _ => standardized(value),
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
