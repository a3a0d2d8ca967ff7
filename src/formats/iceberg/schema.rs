//! Iceberg schemas and types, and their Arrow equivalents.
//!
//! Every column, including nested ones, has a field ID that is never reused. Data files identify their columns by that
//! ID.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_schema::{DataType, Field as ArrowField, Schema as ArrowSchema, SchemaRef, TimeUnit};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The Arrow metadata key for a field ID, which the Parquet writer copies into the file.
pub const FIELD_ID: &str = "PARQUET:field_id";

/// An Iceberg type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub enum Type {
    /// A primitive type, such as `long` or `decimal(20, 0)`.
    Plain(PrimitiveType),
    /// Named fields.
    Struct(Vec<Field>),
    /// A list of items; the field is named `element`.
    List(Box<Field>),
    /// A map; the fields are named `key` and `value`.
    Map(Box<Field>, Box<Field>),
}

/// An Iceberg primitive type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrimitiveType {
    /// True or false.
    Boolean,
    /// A 32-bit signed integer.
    Int,
    /// A 64-bit signed integer.
    Long,
    /// A 32-bit float.
    Float,
    /// A 64-bit float.
    Double,
    /// A decimal with its precision and scale.
    Decimal(u8, i8),
    /// A calendar date.
    Date,
    /// A time of day in microseconds.
    Time,
    /// A timestamp in microseconds, without a time zone.
    Timestamp,
    /// A timestamp in microseconds, in UTC.
    Timestamptz,
    /// A UTF-8 string.
    String,
    /// A byte array of the given fixed length.
    Fixed(i32),
    /// A variable-length byte array.
    Binary,
}

/// A column or a nested field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// The field ID, unique within the table.
    pub id: i32,
    /// The field's name.
    pub name: String,
    /// Whether the field is non-nullable.
    pub required: bool,
    /// The field's type.
    #[serde(rename = "type")]
    pub kind: Type,
}

/// The columns of a table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct")]
pub struct Schema {
    /// The schema version's ID.
    #[serde(rename = "schema-id", default)]
    pub id: i32,
    /// The columns.
    pub fields: Vec<Field>,
}

const NAMES: [(&str, PrimitiveType); 11] = [
    ("boolean", PrimitiveType::Boolean),
    ("int", PrimitiveType::Int),
    ("long", PrimitiveType::Long),
    ("float", PrimitiveType::Float),
    ("double", PrimitiveType::Double),
    ("date", PrimitiveType::Date),
    ("time", PrimitiveType::Time),
    ("timestamp", PrimitiveType::Timestamp),
    ("timestamptz", PrimitiveType::Timestamptz),
    ("string", PrimitiveType::String),
    ("binary", PrimitiveType::Binary),
];

impl PrimitiveType {
    /// Returns the type's name in the Iceberg specification.
    pub fn name(self) -> String {
        match self {
            PrimitiveType::Decimal(precision, scale) => format!("decimal({precision}, {scale})"),
            PrimitiveType::Fixed(length) => format!("fixed[{length}]"),
            _ => {
                NAMES.iter().find(|(_, plain)| *plain == self).map_or_else(String::new, |(name, _)| (*name).to_owned())
            }
        }
    }

    fn parse(text: &str) -> Option<PrimitiveType> {
        if let Some(inner) = text.strip_prefix("decimal(").and_then(|rest| rest.strip_suffix(')')) {
            let (precision, scale) = inner.split_once(',')?;
            return Some(PrimitiveType::Decimal(precision.trim().parse().ok()?, scale.trim().parse().ok()?));
        }
        if let Some(length) = text.strip_prefix("fixed[").and_then(|rest| rest.strip_suffix(']')) {
            return Some(PrimitiveType::Fixed(length.trim().parse().ok()?));
        }
        NAMES.iter().find(|(name, _)| *name == text).map(|(_, plain)| *plain)
    }
}

impl Type {
    fn from_json(value: &Value) -> Option<Type> {
        if let Some(text) = value.as_str() {
            return PrimitiveType::parse(text).map(Type::Plain);
        }

        let part = |name: &str, prefix: &str, required: bool| {
            let id = i32::try_from(value.get(format!("{prefix}-id"))?.as_i64()?).ok()?;
            Some(Box::new(Field { id, name: name.to_owned(), required, kind: Type::from_json(value.get(prefix)?)? }))
        };
        let is_required = |key: &str| value.get(key).and_then(Value::as_bool).unwrap_or_default();

        match value.get("type")?.as_str()? {
            "struct" => Some(Type::Struct(Vec::deserialize(value.get("fields")?).ok()?)),
            "list" => Some(Type::List(part("element", "element", is_required("element-required"))?)),
            "map" => {
                let is_key_required = true;
                Some(Type::Map(
                    part("key", "key", is_key_required)?,
                    part("value", "value", is_required("value-required"))?,
                ))
            }
            _ => None,
        }
    }

    /// Returns the fields of a struct, looking through list items and map values.
    pub fn fields_mut(&mut self) -> Option<&mut Vec<Field>> {
        match self {
            Type::Plain(_) => None,
            Type::Struct(fields) => Some(fields),
            Type::List(inner) | Type::Map(_, inner) => inner.kind.fields_mut(),
        }
    }

    /// Returns the Arrow type used to write data files.
    pub fn to_arrow(&self) -> DataType {
        match self {
            Type::Plain(plain) => match *plain {
                PrimitiveType::Boolean => DataType::Boolean,
                PrimitiveType::Int => DataType::Int32,
                PrimitiveType::Long => DataType::Int64,
                PrimitiveType::Float => DataType::Float32,
                PrimitiveType::Double => DataType::Float64,
                PrimitiveType::Decimal(precision, scale) => DataType::Decimal128(precision, scale),
                PrimitiveType::Date => DataType::Date32,
                PrimitiveType::Time => DataType::Time64(TimeUnit::Microsecond),
                PrimitiveType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
                PrimitiveType::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
                PrimitiveType::String => DataType::Utf8,
                PrimitiveType::Fixed(length) => DataType::FixedSizeBinary(length),
                PrimitiveType::Binary => DataType::Binary,
            },
            Type::Struct(fields) => DataType::Struct(fields.iter().map(Field::to_arrow).collect()),
            Type::List(item) => DataType::List(Arc::new(item.to_arrow())),
            Type::Map(key, value) => {
                let entries = DataType::Struct([key.to_arrow(), value.to_arrow()].into_iter().collect());
                DataType::Map(Arc::new(ArrowField::new("key_value", entries, false)), false)
            }
        }
    }

    /// Converts an Arrow type, allocating nested field IDs from `ids`. Types that Iceberg does not support become
    /// strings.
    pub fn of_arrow(kind: &DataType, ids: &mut FieldIdAllocator) -> Type {
        let plain = match kind {
            DataType::Boolean => PrimitiveType::Boolean,
            DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => {
                PrimitiveType::Int
            }
            DataType::Int64 | DataType::UInt32 => PrimitiveType::Long,
            // Iceberg has no unsigned types, and the largest `u64` has 20 digits.
            DataType::UInt64 => PrimitiveType::Decimal(20, 0),
            DataType::Float16 | DataType::Float32 => PrimitiveType::Float,
            DataType::Float64 => PrimitiveType::Double,
            DataType::Decimal32(precision, scale)
            | DataType::Decimal64(precision, scale)
            | DataType::Decimal128(precision, scale)
                if *scale >= 0 =>
            {
                PrimitiveType::Decimal(*precision, *scale)
            }
            DataType::Date32 | DataType::Date64 => PrimitiveType::Date,
            DataType::Time32(_) | DataType::Time64(_) => PrimitiveType::Time,
            DataType::Timestamp(_, None) => PrimitiveType::Timestamp,
            DataType::Timestamp(_, Some(_)) => PrimitiveType::Timestamptz,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => PrimitiveType::Binary,
            DataType::FixedSizeBinary(length) => PrimitiveType::Fixed(*length),
            DataType::Dictionary(_, value) => return Type::of_arrow(value, ids),
            DataType::List(item)
            | DataType::LargeList(item)
            | DataType::ListView(item)
            | DataType::FixedSizeList(item, _) => {
                let id = ids.take();
                return Type::List(Box::new(ids.field(id, "element", item)));
            }
            DataType::Struct(fields) if !fields.is_empty() => {
                let first: Vec<i32> = fields.iter().map(|_| ids.take()).collect();
                let fields = fields.iter().zip(first).map(|(field, id)| ids.field(id, field.name(), field));
                return Type::Struct(fields.collect());
            }
            DataType::Map(entries, _) => {
                let DataType::Struct(entries) = entries.data_type() else { return Type::Plain(PrimitiveType::String) };
                let [key, value] = &entries[..] else { return Type::Plain(PrimitiveType::String) };
                let key_id = ids.take();
                let value_id = ids.take();
                let key = Field { required: true, ..ids.field(key_id, "key", key) };
                return Type::Map(Box::new(key), Box::new(ids.field(value_id, "value", value)));
            }
            _ => PrimitiveType::String,
        };
        Type::Plain(plain)
    }
}

/// Allocates field IDs.
#[derive(Debug)]
pub struct FieldIdAllocator {
    /// The most recently allocated ID.
    pub last: i32,
}

impl FieldIdAllocator {
    /// Returns the next id.
    pub fn take(&mut self) -> i32 {
        self.last += 1;
        self.last
    }

    fn field(&mut self, id: i32, name: &str, field: &ArrowField) -> Field {
        Field { id, name: name.to_owned(), required: false, kind: Type::of_arrow(field.data_type(), self) }
    }
}

impl Field {
    /// Creates a required field with a primitive type.
    pub fn required(id: i32, name: &str, kind: PrimitiveType) -> Field {
        Field { id, name: name.to_owned(), required: true, kind: Type::Plain(kind) }
    }

    /// Creates an optional field with a primitive type.
    pub fn optional(id: i32, name: &str, kind: PrimitiveType) -> Field {
        Field { required: false, ..Field::required(id, name, kind) }
    }

    /// Converts the field to Arrow, with its field ID in the metadata.
    pub fn to_arrow(&self) -> ArrowField {
        let id = HashMap::from([(FIELD_ID.to_owned(), self.id.to_string())]);
        ArrowField::new(&self.name, self.kind.to_arrow(), !self.required).with_metadata(id)
    }
}

impl Schema {
    /// Converts the schema to Arrow, including all field IDs.
    pub fn to_arrow(&self) -> SchemaRef {
        Arc::new(ArrowSchema::new(self.fields.iter().map(Field::to_arrow).collect::<Vec<_>>()))
    }

    /// Returns the column with this id.
    pub fn column(&self, id: i32) -> Option<&Field> {
        self.fields.iter().find(|field| field.id == id)
    }
}

impl From<Type> for Value {
    fn from(kind: Type) -> Value {
        match kind {
            Type::Plain(plain) => plain.name().into(),
            Type::Struct(fields) => json!({"type": "struct", "fields": fields}),
            Type::List(item) => json!({
                "type": "list",
                "element-id": item.id,
                "element-required": item.required,
                "element": item.kind,
            }),
            Type::Map(key, value) => json!({
                "type": "map",
                "key-id": key.id,
                "key": key.kind,
                "value-id": value.id,
                "value-required": value.required,
                "value": value.kind,
            }),
        }
    }
}

impl TryFrom<Value> for Type {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Type, &'static str> {
        Type::from_json(&value).ok_or("a schema has an unsupported type")
    }
}

/// Returns whether a type is null, a struct of nulls, or a list of such types. Iceberg cannot represent these.
pub fn is_untyped(kind: &DataType) -> bool {
    match kind {
        DataType::List(item) => is_untyped(item.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| field.data_type().is_null()),
        kind => kind.is_null(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_round_trips_through_json_and_converts_to_arrow() {
        let item = DataType::Struct(
            [ArrowField::new("key", DataType::Utf8, true), ArrowField::new("n", DataType::UInt64, true)]
                .into_iter()
                .collect(),
        );
        let kinds = [
            DataType::Boolean,
            DataType::Decimal128(10, 2),
            DataType::FixedSizeBinary(16),
            DataType::List(Arc::new(ArrowField::new("item", item.clone(), true))),
            item,
        ];
        let mut ids = FieldIdAllocator { last: 0 };
        let fields = kinds.iter().map(|kind| {
            let id = ids.take();
            Field { id, name: format!("c{id}"), required: false, kind: Type::of_arrow(kind, &mut ids) }
        });
        let schema = Schema { id: 3, fields: fields.collect() };
        let json = json!(schema);
        let start =
            r#"{"type":"struct","schema-id":3,"fields":[{"id":1,"name":"c1","required":false,"type":"boolean"},"#;
        assert!(json.to_string().starts_with(start), "{json}");
        assert_eq!(json["fields"][3]["type"]["element"]["fields"][1]["type"], "decimal(20, 0)");
        assert_eq!(Schema::deserialize(json).unwrap(), schema);
        let arrow = schema.to_arrow();
        assert_eq!(arrow.field(1).metadata()[FIELD_ID], "2");
        assert_eq!(arrow.field(2).data_type(), &kinds[2]);
        assert!(
            Schema::deserialize(json!({"fields": [{"id": 1, "name": "x", "required": true, "type": "cube"}]})).is_err()
        );
    }
}
