//! Applies a Python model's extra constraints to the types compiled from the model's generated schema.
//!
//! | in the model's JSON Schema | meaning |
//! |---|---|
//! | `enum` | the allowed values. Avro and Protobuf enums only allow identifiers, so the schema uses a plain string or number |
//! | `strandline.type` with a decimal | a decimal that Protobuf stores as a string |
//! | `strandline.length` | the length of a fixed-size list or binary |
//! | `strandline.name` | the name of a field in Python, which a value may use in place of its alias |
//! | `strandline.default` | a default that the schema cannot express, as JSON text |
//! | `strandline.excluded` | the names of a record's fields that are never written |
//!
//! `python/strandline/_schemas/texts.py` generates this JSON Schema.

use arrow_schema::DataType;
use serde_json::Value;

use super::datum::Datum;
use super::types::{Missing, Node, Type};
use crate::json_schema::{EXACT, exact_type};

/// Applies the constraints in `model`, the JSON Schema for type `id`, and returns the index of the resulting type. A
/// record is modified in place. Any other type is copied, because several fields may share it.
pub(super) fn restricted(nodes: &mut Vec<Node>, id: usize, model: &Value) -> usize {
    let length = model["strandline.length"].as_u64().and_then(|length| usize::try_from(length).ok());
    let kind = match (&mut nodes[id].kind, model["enum"].as_array()) {
        (Type::Record(record), _) => {
            let mut fields = std::mem::take(&mut record.fields);
            let mut python_names = Vec::new();
            for (index, field) in fields.iter_mut().enumerate() {
                let property = &model["properties"][&field.name];
                field.kind = restricted(nodes, field.kind, property);
                python_names.extend(property["strandline.name"].as_str().map(|name| (name.to_owned(), index)));
                if let (Missing::Refused, Some(default)) = (&field.missing, property["strandline.default"].as_str()) {
                    field.missing = Missing::Json(default.to_owned());
                }
            }

            if let Type::Record(record) = &mut nodes[id].kind {
                record.fields = fields;
                for (name, index) in python_names {
                    record.by_name.entry(name).or_insert(index);
                }
                let excluded = model["strandline.excluded"].as_array().into_iter().flatten();
                record.excluded = excluded.filter_map(Value::as_str).map(str::to_owned).collect();
            }
            return id;
        }
        (&mut Type::List(item), _) => Type::List(restricted(nodes, item, &model["items"])),
        (&mut Type::Bytes(size), _) if length.is_some() => Type::Bytes(size),
        (&mut Type::Map(keys, values), _) => Type::Map(
            restricted(nodes, keys, &model["propertyNames"]),
            restricted(nodes, values, &model["additionalProperties"]),
        ),
        (Type::Union(branches), _) => {
            // The model lists the branches in the same order as the union, except for null.
            let mut branches = branches.clone();
            let mut models = model["anyOf"].as_array().into_iter().flatten();
            for branch in &mut branches {
                if !matches!(nodes[*branch].kind, Type::Null) {
                    *branch = restricted(nodes, *branch, models.next().unwrap_or(model));
                }
            }
            Type::Union(branches)
        }
        (Type::Text, None) => match model[EXACT].as_str().and_then(exact_type) {
            Some(DataType::Decimal128(precision, scale)) => Type::Decimal(precision.into(), scale.into(), None),
            _ => return id,
        },
        (Type::Choice(..), _) | (_, None) => return id,
        (_, Some(values)) => Type::Choice(id, values.iter().filter(|value| !value.is_null()).cloned().collect()),
    };

    nodes.push(Node { kind, name: nodes[id].name.clone(), scalar: nodes[id].scalar, length });
    nodes.len() - 1
}

/// Returns whether a datum equals an enum value.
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
