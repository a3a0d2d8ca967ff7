//! Parses the JSON text of an Avro schema.
//!
//! All attributes are preserved, including those that Avro does not define. The parser only checks what decoding
//! requires; [`check`](super::check) validates new schemas. As in Java, the text may contain comments.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use strandline_json::Reader;

use super::{AvroSchema, Enum, Field, Fixed, Kind, Name, Named, Record, Type, TypeId};
use crate::document::Document;
use crate::error::SchemaParseError;

/// Maximum nesting depth of types.
pub(super) const MAX_DEPTH: usize = 100;
/// Maximum size of a fixed type, in bytes.
const MAX_FIXED: u64 = 1 << 28;

/// Limit on the total bytes of namespaces copied for all type definitions, aliases and references.
const MAX_NAMESPACES: usize = 16 << 20;

/// The attributes that Avro defines, which are therefore not stored as additional properties.
const TYPE_ATTRIBUTES: [&str; 10] =
    ["type", "name", "namespace", "doc", "fields", "items", "values", "symbols", "size", "aliases"];
const FIELD_ATTRIBUTES: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

impl AvroSchema {
    /// Parses and validates a new schema. `references` are the texts of the schemas that it refers to, with
    /// dependencies first.
    ///
    /// # Errors
    /// Returns a message that identifies the invalid part of the schema.
    pub fn parse(text: &str, references: &[&str]) -> Result<AvroSchema, SchemaParseError> {
        let schema = AvroSchema::read(text, references)?;
        schema.check()?;
        Ok(schema)
    }

    /// Parses an already registered schema, without validating its names and default values.
    ///
    /// # Errors
    /// Returns a message that identifies the invalid part of the schema.
    pub(crate) fn read(text: &str, references: &[&str]) -> Result<AvroSchema, String> {
        let mut parser = Parser { types: Vec::new(), names: HashMap::new(), remaining_namespace_bytes: MAX_NAMESPACES };
        for reference in references {
            parser.text(reference).map_err(|problem| format!("in a referenced schema: {problem}"))?;
        }
        let referenced_type_count = parser.types.len();
        let root = parser.text(text)?;
        let schema = AvroSchema { types: parser.types, root, referenced_type_count };
        if !schema.is_shallow(root, 0, &mut HashSet::from([root])) {
            return Err(format!("with those of its references, its types are nested more than {MAX_DEPTH} deep"));
        }
        Ok(schema)
    }

    /// Returns whether a type stays within the depth limit when referenced types are inlined at their first use.
    fn is_shallow(&self, id: TypeId, depth: usize, seen: &mut HashSet<TypeId>) -> bool {
        let mut fits = |inner: TypeId| !seen.insert(inner) || self.is_shallow(inner, depth + 1, seen);
        depth <= MAX_DEPTH
            && match self.kind(id) {
                Kind::Array(inner) | Kind::Map(inner) => fits(*inner),
                Kind::Union(branches) => branches.iter().all(|branch| fits(*branch)),
                Kind::Record(record) => record.fields.iter().all(|field| fits(field.schema)),
                _ => true,
            }
    }

    /// Describes a type for an error message.
    pub fn described(&self, id: TypeId) -> String {
        match self.kind(id) {
            Kind::Union(branches) => {
                let branches: Vec<String> = branches.iter().map(|branch| self.described(*branch)).collect();
                format!("union of {}", branches.join(", "))
            }
            Kind::Array(items) => format!("array of {}", self.short(*items)),
            Kind::Map(values) => format!("map of {}", self.short(*values)),
            kind => match kind.named() {
                Some(named) => format!("{} {}", kind.word(), named.name),
                None => kind.word().to_owned(),
            },
        }
    }

    fn short(&self, id: TypeId) -> String {
        let kind = self.kind(id);
        kind.named().map_or_else(|| kind.word().to_owned(), |named| named.name.to_string())
    }
}

struct Parser {
    types: Vec<Type>,
    names: HashMap<Name, TypeId>,
    remaining_namespace_bytes: usize,
}

impl Parser {
    /// Splits a full name, or qualifies a simple name with `namespace`.
    fn name(&mut self, name: &str, namespace: &str) -> Result<Name, String> {
        let left = self.remaining_namespace_bytes.checked_sub(namespace.len());
        self.remaining_namespace_bytes =
            left.ok_or("the full names of its types have more than 16 MiB in total: use shorter namespaces")?;
        Ok(Name::new(name, namespace))
    }

    fn named(&mut self, object: &Map<String, Value>, enclosing: &str) -> Result<Named, String> {
        let word = object["type"].as_str().unwrap_or_default();
        let name = text_of(object, "name").ok_or_else(|| format!("a type {word} has no \"name\""))?;
        let namespace = text_of(object, "namespace");
        let name = self.name(&name, namespace.as_deref().unwrap_or(enclosing))?;
        let aliases = object.get("aliases").map_or(Ok(Vec::new()), |list| strings(list, "aliases"))?;
        let aliases = aliases.iter().map(|alias| self.name(alias, &name.namespace)).collect::<Result<_, _>>()?;
        Ok(Named { name, aliases, doc: text_of(object, "doc") })
    }

    fn text(&mut self, text: &str) -> Result<TypeId, String> {
        let document = Document::parse(text.as_bytes()).or_else(|_| Document::parse(&strict_json(text)))?;
        self.schema(document.root(), "", 0)
    }

    fn add(&mut self, kind: Kind, properties: Map<String, Value>) -> TypeId {
        self.types.push(Type { kind, properties });
        TypeId(self.types.len() - 1)
    }

    fn schema(&mut self, value: &Value, namespace: &str, depth: usize) -> Result<TypeId, String> {
        if depth > MAX_DEPTH {
            return Err(format!("its types are nested more than {MAX_DEPTH} deep"));
        }
        match value {
            Value::String(name) => self.reference(name, namespace, Map::new()),
            Value::Array(branches) => self.union(branches, namespace, depth),
            Value::Object(object) => self.object(object, namespace, depth),
            other => Err(format!("{other} is not a type: a type is a name, a list or an object")),
        }
    }

    /// Resolves a name to a primitive type or a previously defined named type.
    fn reference(&mut self, name: &str, namespace: &str, properties: Map<String, Value>) -> Result<TypeId, String> {
        if let Some(kind) = primitive(name) {
            return Ok(self.add(kind, properties));
        }
        let full = self.name(name, namespace)?;
        let known = self.names.get(&full);
        // A type without a namespace is visible from every namespace.
        let known = known.or_else(|| self.names.get(&Name::new(name, "")));
        known.copied().ok_or_else(|| {
            format!("type {name:?} is not defined: define it before it is used, or add a reference to its schema")
        })
    }

    fn union(&mut self, branches: &[Value], namespace: &str, depth: usize) -> Result<TypeId, String> {
        let ids = branches.iter().map(|branch| self.schema(branch, namespace, depth + 1));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;

        let mut seen = HashSet::new();
        for id in &ids {
            let kind = &self.types[id.0].kind;
            if matches!(kind, Kind::Union(_)) {
                return Err("a union has a union as a branch: put all branches into one".to_owned());
            }
            let name = kind.named().map_or_else(|| kind.word().to_owned(), |named| named.name.to_string());
            if seen.contains(&name) {
                return Err(format!("a union has {name} twice"));
            }
            seen.insert(name);
        }

        Ok(self.add(Kind::Union(ids), Map::new()))
    }

    /// Parses a type that is written as a JSON object. Keys that Avro does not define are kept as properties.
    fn object(&mut self, object: &Map<String, Value>, namespace: &str, depth: usize) -> Result<TypeId, String> {
        let word = match object.get("type") {
            Some(Value::String(word)) => word.as_str(),
            // Some tools nest a full type definition under `type`.
            Some(inner) => return self.schema(inner, namespace, depth + 1),
            None => return Err("an object has no \"type\"".to_owned()),
        };

        let is_enum = word == "enum";
        let is_property = |key: &str| !(TYPE_ATTRIBUTES.contains(&key) || is_enum && key == "default");
        let properties: Map<String, Value> = object
            .iter()
            .filter(|(key, _)| is_property(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();

        let attribute = |key: &str| object.get(key).ok_or_else(|| format!("type {word} has no {key:?}"));
        match word {
            "array" => {
                let items = self.schema(attribute("items")?, namespace, depth + 1)?;
                Ok(self.add(Kind::Array(items), properties))
            }
            "map" => {
                let values = self.schema(attribute("values")?, namespace, depth + 1)?;
                Ok(self.add(Kind::Map(values), properties))
            }
            "record" | "error" => self.record(object, properties, namespace, depth),
            "enum" => {
                let named = self.named(object, namespace)?;
                let symbols = strings(attribute("symbols")?, "symbols")?;
                let default =
                    object.get("default").map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                self.define(Kind::Enum(Enum { named, symbols, default }), properties)
            }
            "fixed" => {
                let named = self.named(object, namespace)?;
                let size = attribute("size")?
                    .as_u64()
                    .filter(|size| *size <= MAX_FIXED)
                    .and_then(|size| usize::try_from(size).ok());
                let size = size.ok_or_else(|| format!("fixed {} has the size {}", named.name, object["size"]))?;
                self.define(Kind::Fixed(Fixed { named, size }), properties)
            }
            name => self.reference(name, namespace, properties),
        }
    }

    fn record(
        &mut self,
        object: &Map<String, Value>,
        properties: Map<String, Value>,
        namespace: &str,
        depth: usize,
    ) -> Result<TypeId, String> {
        let named = self.named(object, namespace)?;
        let name = named.name.clone();
        let is_error = object["type"] == "error";
        // Define the record before its fields, which may refer to it.
        let id = self.define(Kind::Record(Record { named, fields: Vec::new(), is_error }), properties)?;

        let Some(Value::Array(list)) = object.get("fields") else {
            return Err(format!("record {name} has no list of \"fields\""));
        };
        let mut fields: Vec<Field> = Vec::with_capacity(list.len());
        let mut names = HashSet::new();
        for field in list {
            let field = self.field(field, &name, depth)?;
            if !names.insert(field.name.clone()) {
                return Err(format!("record {name} has field {:?} twice", field.name));
            }
            fields.push(field);
        }

        if let Kind::Record(record) = &mut self.types[id.0].kind {
            record.fields = fields;
        }
        Ok(id)
    }

    fn field(&mut self, value: &Value, record: &Name, depth: usize) -> Result<Field, String> {
        let Value::Object(object) = value else { return Err(format!("record {record} has the field {value}")) };
        let Some(Value::String(name)) = object.get("name") else {
            return Err(format!("a field of record {record} has no \"name\""));
        };

        let with_location =
            |problem: String| format!("field {name:?} of record {:.200}: {problem}", record.to_string());
        let kind = object.get("type").ok_or_else(|| with_location("it has no \"type\"".to_owned()))?;
        let order = object
            .get("order")
            .map(|order_value| order_value.as_str().map_or_else(|| order_value.to_string(), str::to_ascii_lowercase));
        let aliases =
            object.get("aliases").map_or(Ok(Vec::new()), |list| strings(list, "aliases")).map_err(with_location)?;
        let schema = self.schema(kind, &record.namespace, depth + 1).map_err(|problem| {
            // Only the innermost field adds its location to the message.
            if problem.starts_with("field ") { problem } else { with_location(problem) }
        })?;

        Ok(Field {
            name: name.clone(),
            aliases,
            doc: text_of(object, "doc"),
            schema,
            default: object.get("default").cloned(),
            order: order.filter(|order| order != "ascending"),
            properties: object
                .iter()
                .filter(|(key, _)| !FIELD_ATTRIBUTES.contains(&key.as_str()))
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
        })
    }

    fn define(&mut self, kind: Kind, properties: Map<String, Value>) -> Result<TypeId, String> {
        let name = kind.named().map(|named| named.name.clone());
        let id = self.add(kind, properties);
        if let Some(name) = name {
            if primitive(&name.to_string()).is_some() {
                return Err(format!("a type is named {name}, which is a built-in Avro type"));
            }
            if self.names.contains_key(&name) {
                return Err(format!("type {name} is defined twice: refer to it by name the second time"));
            }
            self.names.insert(name, id);
        }
        Ok(id)
    }
}

fn primitive(word: &str) -> Option<Kind> {
    Some(match word {
        "null" => Kind::Null,
        "boolean" => Kind::Boolean,
        "int" => Kind::Int,
        "long" => Kind::Long,
        "float" => Kind::Float,
        "double" => Kind::Double,
        "bytes" => Kind::Bytes,
        "string" => Kind::String,
        _ => return None,
    })
}

fn text_of(object: &Map<String, Value>, key: &str) -> Option<String> {
    object.get(key).and_then(Value::as_str).map(str::to_owned)
}

fn strings(value: &Value, what: &str) -> Result<Vec<String>, String> {
    let list = value.as_array().map(|list| list.iter().map(|item| item.as_str().map(str::to_owned)));
    let list: Option<Vec<String>> = list.and_then(Iterator::collect);
    list.ok_or_else(|| format!("{what} is {value}: it must be a list of strings"))
}

/// Converts lenient JSON to strict JSON by removing comments and quoting `NaN` and `Infinity`.
fn strict_json(text: &str) -> Vec<u8> {
    let mut rest = text.as_bytes();
    let mut out = Vec::new();
    let skip_past = |rest: &[u8], end: &[u8]| memchr::memmem::find(&rest[2..], end).map(|at| at + 2 + end.len());

    while let Some(first) = rest.first() {
        let word = ["NaN", "Infinity", "-Infinity"].into_iter().find(|word| rest.starts_with(word.as_bytes()));
        let consumed = match (rest, word) {
            ([b'/', b'/', ..], _) => skip_past(rest, b"\n").unwrap_or(rest.len()),
            ([b'/', b'*', ..], _) => skip_past(rest, b"*/").unwrap_or(rest.len()),
            ([b'"', ..], _) => {
                let end = Reader::new(rest).skip().map_or(rest.len(), <[u8]>::len);
                out.extend_from_slice(&rest[..end]);
                end
            }
            (_, Some(word)) => {
                out.extend_from_slice(format!("\"{word}\"").as_bytes());
                word.len()
            }
            _ => {
                out.push(*first);
                1
            }
        };
        rest = &rest[consumed..];
    }
    out
}
