//! Compares the length, size, range and pattern constraints of two schemas.

use serde_json::Value;

use super::parts::Plain;

/// A constraint that is stricter in the reader than in the writer, with its error code, keyword and both values.
pub(super) struct Tightened {
    pub(super) code: &'static str,
    pub(super) keyword: &'static str,
    pub(super) reader: String,
    pub(super) writer: Option<String>,
}

/// Whether a limit is an upper or a lower bound.
#[derive(Clone, Copy, PartialEq)]
enum Side {
    Upper,
    Lower,
}

/// Each limit's JSON type, keyword and side, and its error codes for being added and for being tightened.
const LIMITS: &[(&str, &str, Side, &str, &str)] = &[
    ("string", "maxLength", Side::Upper, "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("string", "minLength", Side::Lower, "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("array", "maxItems", Side::Upper, "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("array", "minItems", Side::Lower, "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("array", "maxContains", Side::Upper, "MAX_CONTAINS_ADDED", "MAX_CONTAINS_DECREASED"),
    ("array", "minContains", Side::Lower, "MIN_CONTAINS_ADDED", "MIN_CONTAINS_INCREASED"),
    ("object", "maxProperties", Side::Upper, "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    ("object", "minProperties", Side::Lower, "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
    ("number", "maximum", Side::Upper, "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("number", "minimum", Side::Lower, "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("number", "exclusiveMaximum", Side::Upper, "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("number", "exclusiveMinimum", Side::Lower, "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
];

/// Returns the reader's constraints that the writer's values may violate.
pub(super) fn tightened(reader: &Plain<'_>, writer: &Plain<'_>, types: &[&str]) -> Vec<Tightened> {
    let value = |plain: &Plain<'_>, keyword: &str| plain.get(keyword).map(|node| node.value.clone());
    let mut found = Vec::new();
    let has_type = |kind: &str| types.contains(&kind) || (kind == "number" && types.contains(&"integer"));

    for (_, keyword, side, added_code, tighter_code) in LIMITS.iter().filter(|(kind, ..)| has_type(kind)) {
        let Some(limit) = value(reader, keyword) else { continue };
        let old = value(writer, keyword);
        let code = match (&limit, &old) {
            // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans.
            (Value::Bool(false), _) | (Value::Bool(true), Some(Value::Bool(true))) => continue,
            (Value::Bool(true), _) | (_, None) => added_code,
            (limit, Some(old)) => {
                let limit = limit.as_f64().unwrap_or_default();
                let old = old.as_f64().unwrap_or_default();
                let fits = if *side == Side::Upper { limit >= old } else { limit <= old };
                if fits {
                    continue;
                }
                tighter_code
            }
        };
        found.push(Tightened { code, keyword, reader: limit.to_string(), writer: old.map(|old| old.to_string()) });
    }

    let mut check_keyword = |kind, keyword, added_code, changed_code, fits: &dyn Fn(&Value, &Value) -> bool| {
        let Some(in_reader) = value(reader, keyword) else { return };
        if !has_type(kind) {
            return;
        }
        let in_writer = value(writer, keyword);
        if in_reader == Value::Bool(false) || in_writer.as_ref().is_some_and(|in_writer| fits(&in_reader, in_writer)) {
            return;
        }
        let code = if in_writer.is_none() { added_code } else { changed_code };
        found.push(Tightened {
            code,
            keyword,
            reader: in_reader.to_string(),
            writer: in_writer.map(|old| old.to_string()),
        });
    };
    // The writer's step must be a nonzero multiple of the reader's, within floating-point error.
    let divides = |in_reader: &Value, in_writer: &Value| {
        let ratio = in_writer.as_f64().unwrap_or_default() / in_reader.as_f64().unwrap_or(1.0);
        (ratio - ratio.round()).abs() < 1e-9 && ratio.abs() >= 0.5
    };

    check_keyword("string", "pattern", "PATTERN_ADDED", "PATTERN_CHANGED", &|in_reader, in_writer| {
        in_reader == in_writer
    });
    check_keyword("number", "multipleOf", "MULTIPLE_OF_ADDED", "MULTIPLE_OF_CHANGED", &divides);
    check_keyword("array", "uniqueItems", "UNIQUE_ITEMS_ADDED", "UNIQUE_ITEMS_ADDED", &|in_reader, in_writer| {
        in_reader == in_writer
    });

    found
}
