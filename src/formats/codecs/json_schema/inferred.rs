//! Properties whose types were inferred from Python's objects.
//!
//! Dicts, lists and objects of several kinds declare no types, so the first of them say little about later ones. Their property
//! has the mark [`INFERRED`], and a new version widens it for each later column:
//!
//! | the types at one place | the new version has |
//! |---|---|
//! | integer and number | number |
//! | two decimals | the larger scale |
//! | strings with two meanings, such as dates and text | string |
//! | two objects | the properties of both |
//! | any other two types | no condition |
//!
//! A subject with the compatibility `FORWARD` or `FULL` refuses such versions. There, the first schema of a list of dicts
//! has no condition for these properties, and the rows of a frame are checked against the latest one.

use arrow_schema::{DataType, Field};
use serde_json::{Value, json};
use strandline_columns::MANY_FIELDS;
use strandline_registry::json::Node;

use crate::column_hints::{TEXT, has_fractions};
use crate::json_schema::write::{check_strings, is_map_as_list, value_schema};
use crate::json_schema::{EXACT, exact_type};

/// The keyword that marks such a property. Its value is the number of versions that have widened it.
pub(super) const INFERRED: &str = "strandline.inferred";
/// After this many a property allows all values. Otherwise names that are data, such as ids, would make versions without end.
const MAX_VERSIONS: u64 = 256;

/// Returns a marked property, or one of integers for a pipeline's fractions, that also allows the values of a column;
/// `None` if it stays as it is.
pub(super) fn widened(property: &Value, column: &Field) -> Option<Value> {
    if has_fractions(column) && *property == json!({"type": ["integer", "null"]}) {
        return Some(if column.data_type().is_numeric() {
            value_schema(column)
        } else {
            json!({"type": ["number", "null"]})
        });
    }
    let versions = property[INFERRED].as_u64()?;
    let mut wider = Some(either(property.clone(), &of_kinds(column))).filter(|wider| wider != property)?;
    if versions >= MAX_VERSIONS {
        return Some(json!({}));
    }
    mark(&mut wider, versions + 1);
    Some(wider)
}

/// Returns whether a schema has a marked property.
pub(super) fn has_inferred(schema: &Value) -> bool {
    schema["properties"].as_object().is_some_and(|all| all.values().any(|property| property[INFERRED].is_u64()))
}

/// Marks a property, unless it allows all values.
pub(super) fn mark(property: &mut Value, versions: u64) {
    if property.get("type").is_some() {
        property[INFERRED] = versions.into();
    }
}

/// Returns the schema of a column, with the narrowest one for the kinds of each union in it.
fn of_kinds(column: &Field) -> Value {
    let mut schema = value_schema(column);
    match column.data_type() {
        DataType::Union(kinds, _) => {
            let present = kinds.iter().filter(|(_, kind)| kind.name() != TEXT);
            return present.fold(json!({"type": "null"}), |all, (_, kind)| either(all, &of_kinds(kind)));
        }
        // DuckDB has durations as intervals, whose text would make text of the earlier ones.
        DataType::Interval(_) => return json!({"type": "null"}),
        DataType::Struct(fields) => {
            fields.iter().for_each(|field| schema["properties"][field.name()] = of_kinds(field))
        }
        DataType::List(item) | DataType::LargeList(item) => schema["items"] = of_kinds(item),
        _ => {}
    }
    schema
}

/// Returns a schema for the values of both. Each was made for a column, so it names at most one type, and then null.
fn either(mut known: Value, generated: &Value) -> Value {
    let [one, other] = [&known, generated].map(|schema| schema["type"][0].as_str().or(schema["type"].as_str()));
    let widen = |part: &mut Value, generated: &Value| *part = either(part.take(), generated);
    match (one, other) {
        (None, _) | (_, Some("null")) => {}
        (Some("null"), _) => return generated.clone(),
        _ if scale(&known).zip(scale(generated)).is_some_and(|(known, own)| own > known) => return generated.clone(),
        (Some("integer"), _) if scale(generated) == Some(0) => {}
        // A scan widens the column of a number that has more digits than its mark says.
        (Some("integer"), Some("integer")) | (Some("number"), Some("integer" | "number")) => {}
        (Some("string"), Some("string"))
            if check_strings(&[Node { document: 0, value: &known }], generated).is_ok() => {}
        (Some("string"), Some("string")) | (Some("integer"), Some("number")) => {
            return json!({"type": generated["type"]});
        }
        // An empty dict does not show that it is a map.
        (Some("object"), Some("object")) if generated["properties"] == json!({}) => {}
        _ if is_map_as_list(&known, generated) => {}
        _ if one != other || known[EXACT] != generated[EXACT] => return json!({}),
        (Some("array"), _) => widen(&mut known["items"], &generated["items"]),
        _ if generated["additionalProperties"].is_object() => {
            widen(&mut known["additionalProperties"], &generated["additionalProperties"]);
        }
        _ => {
            for (name, own) in generated["properties"].as_object().into_iter().flatten() {
                let all = known["properties"].as_object_mut();
                let Some(all) = all.filter(|all| all.len() < MANY_FIELDS || all.contains_key(name)) else {
                    return json!({});
                };
                widen(all.entry(name).or_insert(json!({"type": "null"})), own);
            }
        }
    }
    known
}

/// Returns the number of digits after the point, if a schema is marked as one of decimals.
fn scale(schema: &Value) -> Option<i8> {
    if let DataType::Decimal128(_, scale) = exact_type(schema[EXACT].as_str()?)? { Some(scale) } else { None }
}
