//! Widens JSON Schema properties whose types were inferred from Python objects.
//!
//! Dicts, lists and mixed-type objects declare no types, so the first values do not predict later ones. The property
//! for such a column is marked [`INFERRED`], and each new schema version widens it as needed:
//!
//! | types at the same position | result in the new version |
//! |---|---|
//! | integer and number | number |
//! | two decimals | the larger scale |
//! | strings with different meanings, such as dates and plain text | string |
//! | two objects | the properties of both |
//! | any other two types | no constraint |
//!
//! A subject with `FORWARD` or `FULL` compatibility rejects such versions. For those subjects, the first schema for a
//! list of dicts leaves these properties unconstrained, and DataFrame rows are validated against the latest schema.

use arrow_schema::{DataType, Field};
use serde_json::{Value, json};
use strandline_columns::MANY_FIELDS;
use strandline_registry::json::Node;

use crate::column_hints::{TEXT, has_fractions};
use crate::json_schema::write::{check_strings, is_map_as_list, value_schema};
use crate::json_schema::{EXACT, exact_type};

/// The keyword that marks an inferred property. Its value counts the versions that have widened the property.
pub(super) const INFERRED: &str = "strandline.inferred";
/// After this many widenings, the next one makes the property accept any value. Otherwise, dicts keyed by data such as
/// IDs would create an unlimited number of schema versions.
const MAX_VERSIONS: u64 = 256;

/// Widens an inferred property to also accept a column's values. Also widens an integer property if a pipeline produces
/// fractions. Returns `None` if no change is needed.
pub(super) fn widened(property: &Value, column: &Field) -> Option<Value> {
    if has_fractions(column) && *property == json!({"type": ["integer", "null"]}) {
        return Some(if column.data_type().is_numeric() {
            value_schema(column)
        } else {
            json!({"type": ["number", "null"]})
        });
    }

    // The keyword counts how often the property has been widened. At the limit, the empty schema accepts any value,
    // which stops the stream of new versions.
    let versions = property[INFERRED].as_u64()?;
    let mut wider =
        Some(covering_schema(property.clone(), &schema_covering_unions(column))).filter(|wider| wider != property)?;
    if versions >= MAX_VERSIONS {
        return Some(json!({}));
    }
    mark(&mut wider, versions + 1);
    Some(wider)
}

/// Returns whether a schema has a property marked as inferred.
pub(super) fn has_inferred(schema: &Value) -> bool {
    schema["properties"].as_object().is_some_and(|all| all.values().any(|property| property[INFERRED].is_u64()))
}

/// Marks a property as inferred, unless it accepts any value.
pub(super) fn mark(property: &mut Value, versions: u64) {
    if property.get("type").is_some() {
        property[INFERRED] = versions.into();
    }
}

/// Returns the schema for a column, using the narrowest schema that covers the members of each union.
fn schema_covering_unions(column: &Field) -> Value {
    let mut schema = value_schema(column);
    match column.data_type() {
        DataType::Union(kinds, _) => {
            let present = kinds.iter().filter(|(_, kind)| kind.name() != TEXT);
            return present
                .fold(json!({"type": "null"}), |all, (_, kind)| covering_schema(all, &schema_covering_unions(kind)));
        }
        // DuckDB returns durations as intervals. Treat an interval as null here, because widening the property to a
        // plain string would make scans return the earlier durations as strings too.
        DataType::Interval(_) => return json!({"type": "null"}),
        DataType::Struct(fields) => {
            fields.iter().for_each(|field| schema["properties"][field.name()] = schema_covering_unions(field))
        }
        DataType::List(item) | DataType::LargeList(item) => schema["items"] = schema_covering_unions(item),
        _ => {}
    }
    schema
}

/// Returns a schema that accepts the values of both schemas. Both were generated from columns, so each lists at most
/// one type, followed by null.
fn covering_schema(mut known: Value, generated: &Value) -> Value {
    let [known_type, generated_type] =
        [&known, generated].map(|schema| schema["type"][0].as_str().or(schema["type"].as_str()));
    let widen = |part: &mut Value, generated: &Value| *part = covering_schema(part.take(), generated);

    match (known_type, generated_type) {
        (None, _) | (_, Some("null")) => {}
        (Some("null"), _) => return generated.clone(),
        _ if scale(&known).zip(scale(generated)).is_some_and(|(known, generated)| generated > known) => {
            return generated.clone();
        }
        (Some("integer"), _) if scale(generated) == Some(0) => {}
        // No change is needed, because a scan widens the column if a number has more digits than the schema declares.
        (Some("integer"), Some("integer")) | (Some("number"), Some("integer" | "number")) => {}
        (Some("string"), Some("string"))
            if check_strings(&[Node { document: 0, value: &known }], generated).is_ok() => {}
        (Some("string"), Some("string")) | (Some("integer"), Some("number")) => {
            return json!({"type": generated["type"]});
        }
        // An empty dict may be either a map or an object.
        (Some("object"), Some("object")) if generated["properties"] == json!({}) => {}
        _ if is_map_as_list(&known, generated) => {}
        // The types conflict, so fall back to the empty schema, which accepts any value.
        _ if known_type != generated_type || known[EXACT] != generated[EXACT] => return json!({}),
        (Some("array"), _) => widen(&mut known["items"], &generated["items"]),
        _ if generated["additionalProperties"].is_object() => {
            widen(&mut known["additionalProperties"], &generated["additionalProperties"]);
        }
        _ => {
            for (name, property) in generated["properties"].as_object().into_iter().flatten() {
                let properties = known["properties"].as_object_mut();
                let Some(properties) =
                    properties.filter(|properties| properties.len() < MANY_FIELDS || properties.contains_key(name))
                else {
                    return json!({});
                };
                widen(properties.entry(name).or_insert(json!({"type": "null"})), property);
            }
        }
    }

    known
}

/// Returns the scale, if the schema is marked as a decimal.
fn scale(schema: &Value) -> Option<i8> {
    if let DataType::Decimal128(_, scale) = exact_type(schema[EXACT].as_str()?)? { Some(scale) } else { None }
}
