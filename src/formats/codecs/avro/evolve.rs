//! Generates Avro schemas from a DataFrame's columns: the first version of a topic's schema, or the next one.

use std::collections::HashSet;

use arrow_schema::{DataType, Field, TimeUnit};
use serde_json::{Value, json};
use strandline_registry::avro::{AvroSchema, Name};
use strandline_registry::document::Document;

use crate::avro::compile::Change;
use crate::avro::schema_proposal::has_decimal;
use crate::column_hints::{has_fractions, may_be_text};
use strandline_columns::types::{flat, item_of, map_types};

/// The next version of a schema.
pub(crate) struct EvolvedSchema {
    pub(crate) text: String,
    /// If a field's type was replaced, the reason for the first replacement.
    pub(crate) replace_reason: Option<String>,
}

/// Returns the schema with `changes` applied and everything else preserved. A decimal column promotes an integer field
/// to `double` only if `converts_decimals` is set.
pub(crate) fn changed(
    schema: &AvroSchema,
    changes: &[Change],
    converts_decimals: bool,
) -> Result<EvolvedSchema, String> {
    let text = schema.text();
    let mut root = Document::parse(text.as_bytes())?.root().clone();

    let used_names = &mut HashSet::new();
    let mut replace_reason = None;
    let mut seen = HashSet::new();
    for Change { record, column, is_new, reason } in changes {
        // The same record type may be used by several columns, or by dicts of several shapes.
        if !seen.insert((record.to_string(), column.name())) {
            continue;
        }

        let fields = find_record_definition(&mut root, "", record).and_then(|record| record["fields"].as_array_mut());
        let fields =
            fields.ok_or_else(|| format!("{reason}, and it is defined in a referenced schema: update that schema"))?;

        // Nested types are named after `path`, so extend it until it cannot collide with a name in the schema.
        let mut path = record.name.clone();
        while text.contains(&format!("\"{path}_{}", column.name())) {
            path.push('_');
        }
        let new_field = generate_fields([column.as_ref()].into_iter(), &path, used_names)?[0].take();

        match fields.iter_mut().find(|field| field["name"] == *column.name()) {
            None => fields.push(new_field),
            Some(field) if !is_new => {
                let needs_doubles = has_fractions(column) && (converts_decimals || !has_decimal(column.data_type()));
                let is_promoted = needs_doubles && promote(&mut field["type"], column.data_type());
                // Replace the type only if it can be neither promoted to `double` nor widened from null.
                if !is_promoted && !widen_null(&mut field["type"], &new_field["type"]) {
                    field["type"] = new_field["type"].clone();
                    field["default"] = Value::Null;
                    replace_reason.get_or_insert_with(|| reason.clone());
                }
            }
            Some(_) => {}
        }
    }

    Ok(EvolvedSchema { text: root.to_string(), replace_reason })
}

/// Widens the null type in a non-record schema to the type in `new`. Returns the new schema text, or `None` if there is
/// no null type to widen.
pub(crate) fn widened(schema: &AvroSchema, new: Value) -> Option<String> {
    let mut value = Document::parse(schema.text().as_bytes()).ok()?.root().clone();
    widen_null(&mut value, &or_null(new)).then(|| value.to_string())
}

/// Replaces the `null` type in `known` with the nullable union at the same position in `new`, descending into array
/// items and map values. Returns whether a type was replaced.
fn widen_null(known: &mut Value, new: &Value) -> bool {
    if *known == "null" || known["type"] == "null" || *known == json!(["null"]) {
        *known = new.clone();
        return true;
    }
    let Some(key) = ["items", "values"].into_iter().find(|key| !new[1][*key].is_null()) else { return false };
    let same = match known {
        Value::Array(branches) => branches.iter_mut().find(|branch| branch["type"] == new[1]["type"]),
        known => Some(known),
    };
    same.and_then(|same| same.get_mut(key)).is_some_and(|inner| widen_null(inner, &new[1][key]))
}

/// Promotes the plain `int` or `long` that holds the column's numbers to `double`. Returns whether a type was promoted.
fn promote(known: &mut Value, column: &DataType) -> bool {
    match (known, item_of(column)) {
        (Value::Array(branches), _) => branches.iter_mut().any(|branch| promote(branch, column)),
        (known, Some(item)) => known.get_mut("items").is_some_and(|items| promote(items, item.data_type())),
        (known, None) if *known == "int" || *known == "long" => {
            *known = "double".into();
            true
        }
        _ => false,
    }
}

/// Finds the definition of the record named `wanted` in a schema's JSON.
fn find_record_definition<'a>(value: &'a mut Value, namespace: &str, wanted: &Name) -> Option<&'a mut Value> {
    if let Value::Array(branches) = value {
        return branches.iter_mut().find_map(|branch| find_record_definition(branch, namespace, wanted));
    }
    if !value["fields"].is_array() {
        let inner = value.as_object_mut()?.iter_mut().find(|(key, _)| matches!(key.as_str(), "items" | "values"));
        return find_record_definition(inner?.1, namespace, wanted);
    }

    let name = Name::new(value["name"].as_str()?, value["namespace"].as_str().unwrap_or(namespace));
    if name == *wanted {
        return Some(value);
    }
    value["fields"]
        .as_array_mut()?
        .iter_mut()
        .find_map(|field| find_record_definition(field.get_mut("type")?, &name.namespace, wanted))
}

fn or_null(kind: Value) -> Value {
    if kind == "null" { kind } else { json!(["null", kind]) }
}

/// Generates a record schema for the columns. If `alone` is set and there is one column, generates a schema for that
/// column's type instead, with no enclosing record.
pub(crate) fn generate_schema(fields: &[&Field], name: &Name, alone: bool) -> Result<Value, String> {
    let taken = &mut HashSet::new();
    if let ([field], true) = (fields, alone) {
        return avro_type(field.data_type(), field.name(), &name.name, taken);
    }
    let avro_fields = generate_fields(fields.iter().copied(), &name.name, taken)?;
    let mut schema = json!({"type": "record", "name": name.name, "fields": avro_fields});
    if !name.namespace.is_empty() {
        schema["namespace"] = name.namespace.as_str().into();
    }
    Ok(schema)
}

/// Returns an Avro field for each column, nullable and with a null default. `record` prefixes the names of nested
/// types, and `taken` contains the names already in use.
fn generate_fields<'a>(
    fields: impl Iterator<Item = &'a Field>,
    record: &str,
    taken: &mut HashSet<String>,
) -> Result<Value, String> {
    fields
        .map(|field| {
            let name = field.name();
            let kind = or_null(match avro_type(field.data_type(), name, record, taken) {
                Err(_) if may_be_text(field) => avro_type(&DataType::Utf8, name, record, taken)?,
                kind => kind?,
            });
            Ok(json!({"name": name, "type": kind, "default": null}))
        })
        .collect()
}

/// Returns the Avro type for a column. Nested named types get a name derived from `path` that is not yet in `taken`.
fn avro_type(kind: &DataType, column: &str, path: &str, taken: &mut HashSet<String>) -> Result<Value, String> {
    use DataType::*;

    let is_name =
        column.chars().all(|c| c.is_alphanumeric() || c == '_') && !column.starts_with(|c: char| c.is_numeric());
    if !is_name || column.is_empty() {
        return Err(format!(
            "column {column:?}: Avro field names may contain only letters, digits and underscores, and cannot start \
             with a digit: rename it"
        ));
    }

    let mut path = format!("{path}_{column}");
    while matches!(flat(kind), Struct(_) | FixedSizeBinary(_)) && !taken.insert(path.clone()) {
        path.push('_');
    }

    let logical = |kind: &str, logical: &str| json!({"type": kind, "logicalType": logical});
    Ok(match flat(kind) {
        Null => json!("null"),
        Boolean => json!("boolean"),
        Int8 | Int16 | Int32 | UInt8 | UInt16 => json!("int"),
        Int64 | UInt32 | UInt64 => json!("long"),
        Float16 | Float32 => json!("float"),
        Float64 => json!("double"),
        Utf8 | LargeUtf8 | Utf8View => json!("string"),
        Binary | LargeBinary | BinaryView => json!("bytes"),
        FixedSizeBinary(size) => json!({"type": "fixed", "name": path, "size": size}),
        Date32 | Date64 => logical("int", "date"),
        Time32(_) => logical("int", "time-millis"),
        Time64(_) => logical("long", "time-micros"),
        Timestamp(unit, zone) => {
            let unit = match unit {
                TimeUnit::Second | TimeUnit::Millisecond => "millis",
                TimeUnit::Microsecond => "micros",
                TimeUnit::Nanosecond => "nanos",
            };
            logical("long", &format!("{}timestamp-{unit}", if zone.is_some() { "" } else { "local-" }))
        }
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal128(precision, scale)
        | Decimal256(precision, scale)
            if scale >= 0 =>
        {
            json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _) => {
            json!({"type": "array", "items": or_null(avro_type(item.data_type(), "item", &path, taken)?)})
        }
        kind @ Map(..) => {
            let values = map_types(&kind).ok_or_else(|| format!("column {column:?} is a map without pairs"))?.value;
            json!({"type": "map", "values": or_null(avro_type(values, "value", &path, taken)?)})
        }
        Struct(fields) => {
            let fields = generate_fields(fields.iter().map(|field| field.as_ref()), &path, taken)?;
            json!({"type": "record", "name": path, "fields": fields})
        }
        other => {
            return Err(format!(
                "column {column:?} is {other}, which Avro does not support: cast it to text or a number"
            ));
        }
    })
}
