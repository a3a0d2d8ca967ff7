//! Restricts the types of a model to the values of its enums and literals.
//!
//! The enums of Avro and Protobuf take only names, so the registered schema has a plain string or number for such a field.

use serde_json::Value;

use super::datum::Datum;
use super::types::{Node, Type};

/// Returns the index of a type that takes only the values of each `enum` in `model`, which is the same type as a JSON Schema.
/// A record is changed in place. Any other type is copied, because several fields may share it.
pub(super) fn restricted(nodes: &mut Vec<Node>, id: usize, model: &Value) -> usize {
    let kind = match (&mut nodes[id].kind, model["enum"].as_array()) {
        (Type::Record(record), _) => {
            let mut fields = std::mem::take(&mut record.fields);
            for field in &mut fields {
                field.kind = restricted(nodes, field.kind, &model["properties"][&field.name]);
            }
            if let Type::Record(record) = &mut nodes[id].kind {
                record.fields = fields;
            }
            return id;
        }
        (&mut Type::List(item), _) => Type::List(restricted(nodes, item, &model["items"])),
        (&mut Type::Map(keys, values), _) => Type::Map(
            restricted(nodes, keys, &model["propertyNames"]),
            restricted(nodes, values, &model["additionalProperties"]),
        ),
        (Type::Union(branches), _) => {
            // The branches have the same order in both, except for null.
            let (mut branches, mut models) = (branches.clone(), model["anyOf"].as_array().into_iter().flatten());
            for branch in &mut branches {
                if !matches!(nodes[*branch].kind, Type::Null) {
                    *branch = restricted(nodes, *branch, models.next().unwrap_or(model));
                }
            }
            Type::Union(branches)
        }
        (Type::Choice(..), _) | (_, None) => return id,
        (_, Some(values)) => Type::Choice(id, values.iter().filter(|it| !it.is_null()).cloned().collect()),
    };
    nodes.push(Node { kind, name: nodes[id].name.clone(), scalar: nodes[id].scalar });
    nodes.len() - 1
}

/// Returns whether a datum is equal to the value of an enum.
pub(super) fn is_equal(value: &Value, datum: Datum<'_>) -> bool {
    match datum {
        Datum::Text(text) => value == text,
        Datum::Bool(is_true) => *value == is_true,
        Datum::Int(number) if value.is_i64() => i64::try_from(number).is_ok_and(|number| *value == number),
        Datum::Int(number) => *value == number as f64,
        Datum::Float(number) => *value == number,
        Datum::Digits(digits) => digits.parse::<f64>().is_ok_and(|number| *value == number),
        _ => false,
    }
}
