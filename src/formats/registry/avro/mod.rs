//! Avro schemas: the type model, parsing, serialization and compatibility checks.
//!
//! | module | contents |
//! |---|---|
//! | [`parse`] | parsing JSON text into a schema, preserving all attributes |
//! | [`check`] | validation of new schemas |
//! | [`text`] | serializing a schema as JSON text |
//! | [`compatibility`] | the rules of schema resolution |
//!
//! A schema's types are stored in one list and refer to each other by index, because records may be recursive.

pub mod check;
pub mod compatibility;
pub mod parse;
pub mod text;

use std::fmt;

use serde_json::{Map, Value};

/// A parsed Avro schema.
#[derive(Debug, Clone, PartialEq)]
pub struct AvroSchema {
    types: Vec<Type>,
    root: TypeId,
    /// The number of leading entries in `types` that come from referenced schemas.
    referenced_type_count: usize,
}

/// The index of a type in its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TypeId(usize);

/// A type with its attributes.
#[derive(Debug, Clone, PartialEq)]
pub struct Type {
    /// The kind of type, and its structure.
    pub kind: Kind,
    /// Additional attributes in source order, such as `logicalType` and Kafka Connect's attributes.
    pub properties: Map<String, Value>,
}

/// The kinds of Avro types.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    /// `null`
    Null,
    /// `boolean`
    Boolean,
    /// `int`
    Int,
    /// `long`
    Long,
    /// `float`
    Float,
    /// `double`
    Double,
    /// `bytes`
    Bytes,
    /// `string`
    String,
    /// `array`, with the type of its items
    Array(TypeId),
    /// `map`, with the type of its values
    Map(TypeId),
    /// A union of these branches.
    Union(Vec<TypeId>),
    /// `record`
    Record(Record),
    /// `enum`
    Enum(Enum),
    /// `fixed`
    Fixed(Fixed),
}

/// A name with its namespace, which may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name {
    /// The part of the full name before the last dot.
    pub namespace: String,
    /// The part of the full name after the last dot.
    pub name: String,
}

/// The attributes shared by records, enums and fixed types.
#[derive(Debug, Clone, PartialEq)]
pub struct Named {
    /// The full name.
    pub name: Name,
    /// Alternative names that a writer schema may use for the type.
    pub aliases: Vec<Name>,
    /// The description.
    pub doc: Option<String>,
}

/// A record type.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The record's name, aliases and description.
    pub named: Named,
    /// The record's fields.
    pub fields: Vec<Field>,
    /// Whether the type was declared as `error` instead of `record`.
    pub is_error: bool,
}

/// A field of a record.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The field's name.
    pub name: String,
    /// Alternative names that a writer schema may use for the field.
    pub aliases: Vec<String>,
    /// The description.
    pub doc: Option<String>,
    /// The field's type.
    pub schema: TypeId,
    /// The value to use when the writer schema does not have the field.
    pub default: Option<Value>,
    /// `descending` or `ignore`; `None` for `ascending`.
    pub order: Option<String>,
    /// The field's additional attributes.
    pub properties: Map<String, Value>,
}

/// An enum type.
#[derive(Debug, Clone, PartialEq)]
pub struct Enum {
    /// The enum's name, aliases and description.
    pub named: Named,
    /// The enum's symbols.
    pub symbols: Vec<String>,
    /// The symbol to use when the written symbol is unknown to the reader.
    pub default: Option<String>,
}

/// A type with a fixed number of bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct Fixed {
    /// The type's name, aliases and description.
    pub named: Named,
    /// The number of bytes.
    pub size: usize,
}

impl AvroSchema {
    /// Returns the schema's top-level type.
    pub fn root(&self) -> TypeId {
        self.root
    }

    /// Returns the type with this ID.
    pub fn get(&self, id: TypeId) -> &Type {
        // The parser only creates IDs that index this list.
        &self.types[id.0]
    }

    /// Returns the kind of the type with this ID.
    pub fn kind(&self, id: TypeId) -> &Kind {
        &self.get(id).kind
    }

    /// Returns the full name of the top-level type, if it is a named type.
    pub fn name(&self) -> Option<String> {
        self.kind(self.root).named().map(|named| named.name.to_string())
    }

    /// Returns the schema with its properties and aliases in alphabetical order.
    pub fn normalized(mut self) -> AvroSchema {
        for known in &mut self.types {
            sort(&mut known.properties);
            if let Some(named) = known.kind.named_mut() {
                named.aliases.sort();
            }
            if let Kind::Record(record) = &mut known.kind {
                for field in &mut record.fields {
                    sort(&mut field.properties);
                    field.aliases.sort();
                }
            }
        }
        self
    }
}

/// Sorts an object's keys recursively.
fn sort(properties: &mut Map<String, Value>) {
    properties.sort_keys();
    properties.values_mut().for_each(Value::sort_all_objects);
}

impl Kind {
    /// Returns the type's keyword, such as `record`.
    pub fn word(&self) -> &'static str {
        match self {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes => "bytes",
            Kind::String => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    /// Returns the names of a record, an enum or a fixed type.
    pub fn named(&self) -> Option<&Named> {
        match self {
            Kind::Record(record) => Some(&record.named),
            Kind::Enum(enum_type) => Some(&enum_type.named),
            Kind::Fixed(fixed) => Some(&fixed.named),
            _ => None,
        }
    }

    fn named_mut(&mut self) -> Option<&mut Named> {
        match self {
            Kind::Record(record) => Some(&mut record.named),
            Kind::Enum(enum_type) => Some(&mut enum_type.named),
            Kind::Fixed(fixed) => Some(&mut fixed.named),
            _ => None,
        }
    }
}

impl Type {
    /// Returns the `logicalType` attribute, if any.
    pub fn logical(&self) -> Option<&str> {
        self.properties.get("logicalType").and_then(Value::as_str)
    }

    /// Returns the value of an integer attribute.
    pub fn number(&self, name: &str) -> Option<i64> {
        self.properties.get(name).and_then(Value::as_i64)
    }
}

impl Name {
    /// Splits a full name, or qualifies a simple name with `namespace`.
    pub fn new(name: &str, namespace: &str) -> Name {
        match name.rsplit_once('.') {
            Some((namespace, name)) => Name { namespace: namespace.to_owned(), name: name.to_owned() },
            None => Name { namespace: namespace.to_owned(), name: name.to_owned() },
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => f.write_str(&self.name),
            namespace => write!(f, "{namespace}.{}", self.name),
        }
    }
}
