//! Avro schemas: their types, how they are read and written as text, and whether one reads what another wrote.
//!
//! | file | what is in it |
//! |---|---|
//! | [`parse`] | from JSON text to a schema, with everything that the text has |
//! | [`check`] | the rules for new schemas |
//! | [`text`] | from a schema to its JSON text |
//! | [`compatibility`] | the rules of schema resolution |
//!
//! The types of a schema are in one list and refer to each other by index, because a record may contain itself.

pub mod check;
pub mod compatibility;
pub mod parse;
pub mod text;

use std::fmt;

use serde_json::{Map, Value};

/// A schema.
#[derive(Debug, Clone, PartialEq)]
pub struct AvroSchema {
    types: Vec<Type>,
    root: TypeId,
    /// The number of types at the beginning of the list that are from referenced schemas.
    referenced: usize,
}

/// The index of a type in its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TypeId(usize);

/// A type with its attributes.
#[derive(Debug, Clone, PartialEq)]
pub struct Type {
    /// What it is.
    pub kind: Kind,
    /// The attributes that Avro itself does not use, such as `logicalType` and those of Kafka Connect, in their order.
    pub properties: Map<String, Value>,
}

/// What a type is.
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
    /// The part before the last dot.
    pub namespace: String,
    /// The part after it.
    pub name: String,
}

/// What the named types have in common.
#[derive(Debug, Clone, PartialEq)]
pub struct Named {
    /// The full name.
    pub name: Name,
    /// Other names under which writers may know the type.
    pub aliases: Vec<Name>,
    /// The description.
    pub doc: Option<String>,
}

/// A record type.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// Its names.
    pub named: Named,
    /// Its fields.
    pub fields: Vec<Field>,
    /// Whether the text calls it `error`.
    pub is_error: bool,
}

/// A field of a record.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// Its name.
    pub name: String,
    /// Other names under which writers may know it.
    pub aliases: Vec<String>,
    /// The description.
    pub doc: Option<String>,
    /// Its type.
    pub schema: TypeId,
    /// The value for readers of records without the field.
    pub default: Option<Value>,
    /// `descending` or `ignore`; `None` for `ascending`.
    pub order: Option<String>,
    /// Its other attributes.
    pub properties: Map<String, Value>,
}

/// An enum type.
#[derive(Debug, Clone, PartialEq)]
pub struct Enum {
    /// Its names.
    pub named: Named,
    /// Its symbols.
    pub symbols: Vec<String>,
    /// The symbol for readers that do not know the written one.
    pub default: Option<String>,
}

/// A type with a fixed number of bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct Fixed {
    /// Its names.
    pub named: Named,
    /// The number of bytes.
    pub size: usize,
}

impl AvroSchema {
    /// Returns the schema's own type.
    pub fn root(&self) -> TypeId {
        self.root
    }

    /// Returns a type.
    pub fn get(&self, id: TypeId) -> &Type {
        // Ids are created by the parser, for types of the same list.
        &self.types[id.0]
    }

    /// Returns what a type is.
    pub fn kind(&self, id: TypeId) -> &Kind {
        &self.get(id).kind
    }

    /// Returns the full name of the schema's own type, if it has a name.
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

/// Sorts the keys of an object, and of the objects in it.
fn sort(properties: &mut Map<String, Value>) {
    properties.sort_keys();
    properties.values_mut().for_each(Value::sort_all_objects);
}

impl Kind {
    /// Returns the word for it in a schema.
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
    /// Returns the `logicalType`, if it has one.
    pub fn logical(&self) -> Option<&str> {
        self.properties.get("logicalType").and_then(Value::as_str)
    }

    /// Returns a property that is a number.
    pub fn number(&self, name: &str) -> Option<i64> {
        self.properties.get(name).and_then(Value::as_i64)
    }
}

impl Name {
    /// Splits a full name, or qualifies a simple one by `namespace`.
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
