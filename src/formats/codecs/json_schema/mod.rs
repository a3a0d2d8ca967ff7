//! Maps JSON Schemas to Arrow column types. The values themselves are decoded like any other JSON.
//!
//! | JSON Schema | column |
//! |---|---|
//! | integer, number, boolean, string | int64, float64, boolean, string |
//! | object with properties, array with one schema for its items | struct, list |
//! | a type with `strandline.type`, as generated from a DataFrame | the named date, time, decimal, bytes or map type |
//! | a type or null | that type, with nulls |
//! | anything else, such as an object with arbitrary properties | JSON string |
//!
//! Fields that the schema does not declare also become columns, with types inferred from the values.

pub mod annotations;
pub(crate) mod bytes;
mod inferred;
mod scanned;
pub(crate) mod values;
pub mod write;

use arrow_schema::{DataType, Field, FieldRef, Fields, TimeUnit};
use serde_json::{Map, Value};
use strandline_registry::json::{JsonSchema, Node};

use crate::columns::{fieldless, resolved, with_empty_structs};
use crate::decoded::VALUE;
use strandline_columns::column_name;
use strandline_columns::join::{joined, joined_fields, merge_fields};
use strandline_columns::types::{
    EnclosingTypes, MAX_DIGITS, by_name, field, list, map, marked, retyped, with_children,
};

/// The keyword that records a DataFrame column's type when JSON has no equivalent.
pub(crate) const EXACT: &str = "strandline.type";

/// The value of [`EXACT`] for an object that is a map.
const MAP: &str = "map";
/// In a [`described`] type, the type of a column that contains only strings. There, `Utf8` stands for any JSON value.
pub(crate) const STRING: DataType = DataType::LargeUtf8;
/// In a [`described`] type, a marker field in a struct whose schema also allows non-object values.
const UNTYPED: &str = "strandline.untyped";
/// Metadata key that marks a field observed in the sampled JSON values.
const OBSERVED: &str = "strandline.observed";

/// Returns whether a field is the [`UNTYPED`] marker.
pub(crate) fn is_untyped(field: &FieldRef) -> bool {
    field.metadata().contains_key(UNTYPED)
}

/// Returns whether a [`described`] type allows values of several types.
fn is_any(kind: &DataType) -> bool {
    *kind == DataType::Utf8 || matches!(kind, DataType::Struct(fields) if fields.iter().any(is_untyped))
}

/// Returns each non-decimal value of [`EXACT`] with its Arrow type.
fn exact_types() -> impl Iterator<Item = (String, DataType)> {
    let units = [("millis", TimeUnit::Millisecond), ("micros", TimeUnit::Microsecond), ("nanos", TimeUnit::Nanosecond)];
    let times = units.into_iter().flat_map(|(name, unit)| {
        let is_coarse = unit == TimeUnit::Millisecond;
        let kinds = [
            ("timestamp", Some(DataType::Timestamp(unit, Some("UTC".into())))),
            ("local-timestamp", Some(DataType::Timestamp(unit, None))),
            ("time", Some(if is_coarse { DataType::Time32(unit) } else { DataType::Time64(unit) })),
            ("duration", (!is_coarse).then_some(DataType::Duration(unit))),
        ];
        kinds.into_iter().filter_map(move |(word, kind)| Some((format!("{word}-{name}"), kind?)))
    });
    let others = [("date", DataType::Date32), ("bytes", DataType::Binary), ("uint64", DataType::UInt64)];
    times.chain(others.map(|(name, kind)| (name.to_owned(), kind)))
}

/// Returns the [`EXACT`] value for an Arrow type, or `None` if the type does not need one.
pub(crate) fn exact_name(kind: &DataType) -> Option<String> {
    use DataType::*;
    let finer = |unit: &TimeUnit| if *unit == TimeUnit::Second { TimeUnit::Millisecond } else { *unit };
    let kind = match kind {
        Decimal32(digits, scale) | Decimal64(digits, scale) | Decimal128(digits, scale) | Decimal256(digits, scale) => {
            return Some(format!("decimal({digits},{scale})"));
        }
        Timestamp(unit, zone) => Timestamp(finer(unit), zone.as_ref().map(|_| "UTC".into())),
        Map(..) => return Some(MAP.to_owned()),
        Date64 => Date32,
        Time32(unit) => Time32(finer(unit)),
        Duration(TimeUnit::Second | TimeUnit::Millisecond) => Duration(TimeUnit::Microsecond),
        LargeBinary | BinaryView | FixedSizeBinary(_) => Binary,
        kind => kind.clone(),
    };
    exact_types().find(|(_, known)| *known == kind).map(|(name, _)| name)
}

/// Returns the Arrow type that a value of [`EXACT`] names, or `None` if the name is unknown.
pub(crate) fn exact_type(name: &str) -> Option<DataType> {
    let Some(numbers) = name.strip_prefix("decimal(") else {
        return exact_types().find(|(known, _)| known == name).map(|(_, kind)| kind);
    };

    let (digits, scale) = numbers.strip_suffix(')')?.split_once(',')?;
    let digits = digits.parse::<u8>().ok()?.clamp(1, MAX_DIGITS);
    let scale = scale.parse::<u8>().ok()?;
    Some(if scale <= digits { DataType::Decimal128(digits, scale as i8) } else { DataType::Utf8 })
}

/// Replaces the types that JSON cannot represent with their plain JSON equivalents.
pub(crate) fn without_exact(kind: &DataType) -> DataType {
    match kind {
        DataType::UInt64 => DataType::Int64,
        DataType::Decimal128(..) => DataType::Float64,
        DataType::Binary | DataType::Map(..) => DataType::Utf8,
        kind if kind.is_temporal() => DataType::Utf8,
        kind => with_children(kind, |_, field| without_exact(field.data_type())),
    }
}

/// Returns the columns for a schema's values.
pub(crate) fn columns(schema: &JsonSchema) -> Fields {
    match column_type(schema) {
        kind if is_single(schema) => vec![field(VALUE, kind)].into(),
        DataType::Struct(fields) => fields,
        _ => Fields::empty(),
    }
}

/// Returns the type of a single column for whole values, before it is [`resolved`].
pub(crate) fn column_type(schema: &JsonSchema) -> DataType {
    fn unmarked(kind: &DataType) -> DataType {
        match kind {
            DataType::Struct(fields) => {
                let own = fields.iter().filter(|field| !is_untyped(field));
                DataType::Struct(own.map(|field| retyped(field, unmarked(field.data_type()))).collect())
            }
            kind if *kind == STRING => DataType::Utf8,
            kind => with_children(kind, |_, field| unmarked(field.data_type())),
        }
    }
    unmarked(&kind_of(schema, schema.root(), &mut EnclosingTypes::new()))
}

/// Returns the type of a single column for whole values, keeping the [`STRING`] and [`UNTYPED`] markers.
pub(crate) fn described(schema: &JsonSchema) -> DataType {
    resolved(&kind_of(schema, schema.root(), &mut EnclosingTypes::new()))
}

/// Returns whether a subschema maps to a string column that contains JSON.
pub(crate) fn is_json_text(schema: &JsonSchema, node: Node<'_>) -> bool {
    resolved(&kind_of(schema, node, &mut EnclosingTypes::new())) == DataType::Utf8
}

/// Returns whether a schema describes strings, optionally nullable.
fn is_string_schema(object: &Map<String, Value>) -> bool {
    let is_string = |value: &Value| value.is_string() || value.is_null();
    match (object.get("type"), object.get("enum"), object.get("const")) {
        (Some(Value::Array(names)), ..) => {
            names.iter().any(|name| name == "string") && names.iter().all(|name| name == "string" || name == "null")
        }
        (Some(name), ..) => name == "string",
        _ if ["$ref", "properties", "allOf", "anyOf", "oneOf"].iter().any(|keyword| object.contains_key(*keyword)) => {
            false
        }
        (_, Some(Value::Array(values)), _) => values.iter().all(is_string),
        (.., Some(value)) => is_string(value),
        _ => ["pattern", "format", "minLength", "maxLength"].iter().any(|keyword| object.contains_key(*keyword)),
    }
}

/// Returns whether the schema describes non-object values, which map to a single column.
pub(crate) fn is_single(schema: &JsonSchema) -> bool {
    allows_non_object(schema, schema.root(), &mut 1000, 0)
}

/// Returns whether a schema declares a type other than object or null, including through `anyOf`, `oneOf` or `$ref`.
fn allows_non_object(schema: &JsonSchema, node: Node<'_>, remaining: &mut usize, depth: usize) -> bool {
    *remaining = remaining.saturating_sub(1);
    match node.value.get("type") {
        // References can be cyclic, so the search is bounded.
        _ if *remaining == 0 || depth > 20 => false,
        // A null alternative only makes the object nullable, but a schema that is only null counts as another type.
        Some(Value::String(name)) => name != "object" && (depth == 0 || name != "null"),
        Some(Value::Array(names)) => names.iter().all(|name| name != "object"),
        _ => {
            let target = node
                .value
                .get("$ref")
                .and_then(Value::as_str)
                .and_then(|reference| schema.resolve(reference, node.document));
            let choices = ["anyOf", "oneOf"].into_iter().filter_map(|keyword| node.value.get(keyword)?.as_array());
            let mut inner = choices.flatten().map(|value| Node { value, ..node }).chain(target);
            inner.any(|inner| allows_non_object(schema, inner, remaining, depth + 1))
        }
    }
}

/// The addresses of the enclosing schemas.
type Schemas = EnclosingTypes<usize>;

fn kind_of(schema: &JsonSchema, node: Node<'_>, enclosing: &mut Schemas) -> DataType {
    let Some(object) = node.value.as_object() else { return DataType::Utf8 };
    if let Some(kind) = object.get(EXACT).and_then(Value::as_str).and_then(exact_type) {
        return kind;
    }
    match object.get("type") {
        _ if is_string_schema(object) => STRING,
        Some(Value::String(name)) if !matches!(name.as_str(), "object" | "array") => {
            column_type_for_name(schema, node, name, enclosing)
        }
        _ => enclosing.column(std::ptr::from_ref(node.value) as usize, size(object), |enclosing| {
            composite_column_type(schema, node, object, enclosing)
        }),
    }
}

/// Returns the number of direct subschemas.
fn size(object: &Map<String, Value>) -> usize {
    let lists =
        ["allOf", "anyOf", "oneOf", "prefixItems"].into_iter().filter_map(|keyword| object.get(keyword)?.as_array());
    lists.map(Vec::len).sum::<usize>() + object.get("properties").and_then(Value::as_object).map_or(0, Map::len)
}

/// Merges the fields observed in the values into the declared fields, at every depth.
pub(crate) fn with_observed(declared: &Fields, observed: &Fields) -> Fields {
    fn merge(declared: &DataType, observed: &DataType) -> DataType {
        match (declared, observed) {
            (DataType::Struct(one), DataType::Struct(other)) => DataType::Struct(merge_fields(one, other, merge)),
            (DataType::List(one), DataType::List(other)) => list(merge(one.data_type(), other.data_type())),
            (DataType::Null, _) => observed.clone(),
            _ => declared.clone(),
        }
    }
    let names = by_name(observed);
    let with_mark = |field: &FieldRef| {
        if names.contains_key(field.name().as_str()) {
            annotations::with_key(field, OBSERVED, "")
        } else {
            field.clone()
        }
    };
    merge_fields(declared, observed, merge).iter().map(with_mark).collect()
}

/// Returns whether a scan replaces the null types in this field with strings, as it does for plain JSON. This applies
/// to fields that occur in the sampled values and were not inferred from Python objects.
pub fn settles(field: &Field) -> bool {
    field.metadata().contains_key(OBSERVED) && !is_inferred(field)
}

/// Returns whether a field was inferred from Python objects, so that later schema versions may widen it.
pub fn is_inferred(field: &Field) -> bool {
    field.metadata().contains_key(inferred::INFERRED)
}

/// Returns the column type for a schema that may contain subschemas.
fn composite_column_type(
    schema: &JsonSchema,
    node: Node<'_>,
    object: &Map<String, Value>,
    enclosing: &mut Schemas,
) -> DataType {
    if let Some(reference) = object.get("$ref").and_then(Value::as_str) {
        return schema
            .resolve(reference, node.document)
            .map_or(DataType::Utf8, |target| kind_of(schema, target, enclosing));
    }

    for (keyword, is_all_of) in [("allOf", true), ("anyOf", false), ("oneOf", false)] {
        let Some(Value::Array(schemas)) = object.get(keyword) else { continue };
        let own_properties = properties(schema, node, enclosing).map(DataType::Struct);
        let kinds =
            schemas.iter().map(|value| kind_of(schema, Node { value, ..node }, enclosing)).chain(own_properties);
        return kinds
            .reduce(|one, other| combined(&resolved(&one), &resolved(&other), is_all_of))
            .unwrap_or(DataType::Utf8);
    }

    match object.get("type") {
        Some(Value::String(name)) => column_type_for_name(schema, node, name, enclosing),
        Some(Value::Array(names)) => {
            let names: std::collections::BTreeSet<&str> = names.iter().filter_map(Value::as_str).collect();
            let kinds = names.into_iter().map(|name| column_type_for_name(schema, node, name, enclosing));
            kinds.reduce(|one, other| joined(&one, &other)).unwrap_or(DataType::Utf8)
        }
        _ => properties(schema, node, enclosing).map_or(DataType::Utf8, |fields| {
            // Without a `type` keyword, non-object values are valid too. A marker field records that.
            let mark = marked(UNTYPED, DataType::Null, UNTYPED, "");
            DataType::Struct(fields.iter().cloned().chain([mark]).collect())
        }),
    }
}

/// Returns the column type for the JSON Schema type `name`.
fn column_type_for_name(schema: &JsonSchema, node: Node<'_>, name: &str, enclosing: &mut Schemas) -> DataType {
    match name {
        "null" => DataType::Null,
        "integer" => DataType::Int64,
        "number" => DataType::Float64,
        "boolean" => DataType::Boolean,
        "string" => STRING,
        "object" if node.value[EXACT] == MAP && node.value["properties"].is_null() => {
            enclosing.inside(1, |enclosing| {
                map(
                    DataType::Utf8,
                    kind_of(schema, Node { value: &node.value["additionalProperties"], ..node }, enclosing),
                )
            })
        }
        "object" if allows_no_property(node.value) => fieldless(DataType::Utf8),
        // An object without declared properties is stored as JSON text.
        "object" => properties(schema, node, enclosing).map_or(DataType::Utf8, DataType::Struct),
        "array" => match node.value.get("items") {
            Some(value) if value.is_object() => {
                let all = node.value["prefixItems"].as_array().into_iter().flatten().chain([value]);
                let kinds = all.map(|value| kind_of(schema, Node { value, ..node }, enclosing));
                list(kinds.fold(DataType::Null, |one, other| joined(&one, &other)))
            }
            _ => DataType::Utf8,
        },
        _ => DataType::Utf8,
    }
}

fn allows_no_property(object: &Value) -> bool {
    let lacks = |keyword: &str| object[keyword].as_object().is_none_or(Map::is_empty);
    object["additionalProperties"] == false && lacks("properties") && lacks("patternProperties")
}

/// Combines the column types of two alternatives or, with `all`, of two constraints that both apply.
fn combined(one: &DataType, other: &DataType, all: bool) -> DataType {
    match (one, other) {
        // A constraint without a type, such as a pattern.
        (DataType::Utf8, kind) | (kind, DataType::Utf8) if all => kind.clone(),
        (text, kind) | (kind, text) if all && *text == STRING => kind.clone(),
        _ => joined(one, other),
    }
}

/// Returns an object schema's fields, or `None` if it declares no properties.
fn properties(schema: &JsonSchema, node: Node<'_>, enclosing: &mut Schemas) -> Option<Fields> {
    let properties = node.value.get("properties")?.as_object().filter(|properties| !properties.is_empty())?;
    let fields = properties.iter().map(|(name, value)| {
        let kind = kind_of(schema, Node { value, ..node }, enclosing);
        // Keep an empty inferred dict as a struct: later dicts may add fields, and a stream or pipeline cannot add
        // fields to a string column.
        field(&column_name(name), if value[inferred::INFERRED].is_u64() { with_empty_structs(&kind) } else { kind })
    });
    Some(joined_fields(&Fields::empty(), &fields.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_map_to_columns() {
        let text = r##"{"definitions":{"line":{"type":"object","properties":{"n":{"type":"integer"}}}},
            "type":"object","properties":{
                "id":{"type":"integer"}, "price":{"type":["null","number"]}, "any":{}, "tags":{"type":"array","items":{"type":"string"}},
                "line":{"oneOf":[{"type":"null"},{"$ref":"#/definitions/line"}]}, "self":{"$ref":"#"}, "free":{"type":"object"}}}"##;
        let schema = JsonSchema::parse(text, &[]).unwrap();
        let columns = columns(&schema);
        let kind = |name: &str| columns.iter().find(|field| field.name() == name).unwrap().data_type().clone();
        assert_eq!([kind("id"), kind("price"), kind("any")], [DataType::Int64, DataType::Float64, DataType::Utf8]);
        assert_eq!(kind("tags"), list(DataType::Utf8));
        assert_eq!(kind("line"), DataType::Struct(vec![field("n", DataType::Int64)].into()));
        assert_eq!([kind("free"), kind("self")], [DataType::Utf8, DataType::Utf8]);
    }

    #[test]
    fn non_object_schema_maps_to_one_column() {
        let schema = JsonSchema::parse(r#"{"type":["integer","null"]}"#, &[]).unwrap();
        assert!(is_single(&schema));
        assert_eq!(columns(&schema), Fields::from(vec![field(VALUE, DataType::Int64)]));
    }
}
