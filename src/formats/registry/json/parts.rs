//! Flattens a JSON Schema into a list of constraints that must all hold.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::{JsonSchema, Node};

/// Maximum depth to which `$ref` and `allOf` are followed.
const MAX_STEPS: usize = 20;

/// Keywords that are not plain constraints: annotations, and the applicators that are handled separately.
const NOTES: &[&str] = &[
    "$schema",
    "$id",
    "id",
    "$anchor",
    "$comment",
    "$defs",
    "definitions",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
    "format",
    "$ref",
    "allOf",
    "anyOf",
    "oneOf",
    "not",
];
const OBJECT_KEYWORDS: &[&str] = &[
    "properties",
    "required",
    "additionalProperties",
    "patternProperties",
    "minProperties",
    "maxProperties",
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "propertyNames",
    "unevaluatedProperties",
];
const ARRAY_KEYWORDS: &[&str] = &[
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "minItems",
    "maxItems",
    "uniqueItems",
    "contains",
    "minContains",
    "maxContains",
];
const STRING_KEYWORDS: &[&str] = &["minLength", "maxLength", "pattern"];
const NUMBER_KEYWORDS: &[&str] = &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"];

/// One constraint of a schema.
#[derive(Debug, Clone)]
pub(super) enum Part<'a> {
    /// Keywords other than references and combinators.
    Plain(Plain<'a>),
    /// At least one of `schemas` must match, or exactly one with `is_exact`.
    Choice { schemas: Vec<Node<'a>>, is_exact: bool },
    /// The schema must not match.
    Not(Node<'a>),
    /// No value is valid.
    Never,
}

/// A JSON object in a schema.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectNode<'a> {
    /// The index of the document that contains the object.
    pub(super) document: usize,
    pub(super) members: &'a Map<String, Value>,
}

impl<'a> ObjectNode<'a> {
    pub(super) fn get(self, name: &str) -> Option<Node<'a>> {
        Some(Node { document: self.document, value: self.members.get(name)? })
    }
}

/// The plain keywords of one schema, or of several schemas that all apply.
#[derive(Debug, Clone, Default)]
pub(super) struct Plain<'a> {
    objects: Vec<ObjectNode<'a>>,
}

impl<'a> Plain<'a> {
    /// Returns the value of a keyword.
    pub(super) fn get(&self, keyword: &str) -> Option<Node<'a>> {
        self.objects.iter().find_map(|object| object.get(keyword))
    }

    /// Returns whether any of `keywords` is present.
    fn has(&self, keywords: &[&str]) -> bool {
        self.objects.iter().any(|object| keywords.iter().any(|keyword| object.members.contains_key(*keyword)))
    }

    /// Returns the allowed types, or `None` if all are allowed. Without a `type` keyword, the types are inferred from
    /// the other keywords.
    pub(super) fn types(&self) -> Option<Vec<&'a str>> {
        match self.get("type").map(|node| node.value) {
            Some(Value::String(name)) => return Some(vec![name]),
            Some(Value::Array(names)) => return Some(names.iter().filter_map(Value::as_str).collect()),
            _ => {}
        }
        let groups = [
            (OBJECT_KEYWORDS, "object"),
            (ARRAY_KEYWORDS, "array"),
            (STRING_KEYWORDS, "string"),
            (NUMBER_KEYWORDS, "number"),
        ];
        let types: Vec<&str> =
            groups.iter().filter(|(keywords, _)| self.has(keywords)).map(|(_, name)| *name).collect();
        (!types.is_empty()).then_some(types)
    }

    /// Returns the values allowed by `const` or `enum`, if either is present.
    pub(super) fn values(&self) -> Option<Vec<&'a Value>> {
        if let Some(node) = self.get("const") {
            return Some(vec![node.value]);
        }
        self.get("enum")?.value.as_array().map(|values| values.iter().collect())
    }
}

/// Returns a schema's constraints. Empty if every value is valid.
pub(super) fn parts<'a>(schema: &'a JsonSchema, node: Node<'a>) -> Vec<Part<'a>> {
    let mut parts = Vec::new();
    collect_parts(schema, node, 0, &mut HashSet::new(), &mut parts);
    parts
}

/// Flattens `node` into `parts`, the constraints that a value must all satisfy. `steps` counts the `$ref` and `allOf`
/// links followed so far.
fn collect_parts<'a>(
    schema: &'a JsonSchema,
    node: Node<'a>,
    steps: usize,
    seen: &mut HashSet<usize>,
    parts: &mut Vec<Part<'a>>,
) {
    let object = match node.value {
        Value::Object(object) => object,
        Value::Bool(false) => return parts.push(Part::Never),
        _ => return,
    };

    // Collect each subschema once, however many references lead to it.
    if steps > 0 && !seen.insert(std::ptr::from_ref(object) as usize) {
        return;
    }

    if steps < MAX_STEPS
        && let Some(reference) = object.get("$ref").and_then(Value::as_str)
        && let Some(target) = schema.resolve(reference, node.document)
    {
        collect_parts(schema, target, steps + 1, seen, parts);
    }
    if object.keys().any(|keyword| !NOTES.contains(&keyword.as_str())) {
        parts.push(Part::Plain(Plain { objects: vec![ObjectNode { document: node.document, members: object }] }));
    }

    let nodes = |value: &'a Value| {
        let list = value.as_array().map(Vec::as_slice).unwrap_or_default();
        list.iter().map(|value| Node { value, ..node }).collect::<Vec<_>>()
    };
    for (keyword, value) in object {
        match keyword.as_str() {
            "allOf" if steps < MAX_STEPS => {
                for subschema in nodes(value) {
                    collect_parts(schema, subschema, steps + 1, seen, parts);
                }
            }
            "anyOf" | "oneOf" => parts.push(Part::Choice { schemas: nodes(value), is_exact: keyword == "oneOf" }),
            "not" => parts.push(Part::Not(Node { value, ..node })),
            _ => {}
        }
    }
}

/// Combines the plain keywords of all constraints.
pub(super) fn merged<'a>(parts: &[Part<'a>]) -> Plain<'a> {
    let plain = parts.iter().filter_map(|part| match part {
        Part::Plain(plain) => Some(plain.objects.iter().copied()),
        _ => None,
    });
    Plain { objects: plain.flatten().collect() }
}
