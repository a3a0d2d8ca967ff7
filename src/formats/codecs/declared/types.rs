//! Compiles an Avro, Protobuf or JSON schema into a flat list of types that refer to each other by index.

use std::collections::HashMap;

use arrow_schema::{DataType, TimeUnit};
use serde_json::Value;
use strandline_registry::ParsedSchema;
use strandline_registry::avro::{AvroSchema, Kind, TypeId};
use strandline_registry::document::address;
use strandline_registry::json::{self, JsonSchema};
use strandline_registry::protobuf::names::full;
use strandline_registry::protobuf::wire::zigzag;
use strandline_registry::protobuf::{FieldType, Label, Message, ProtoSchema, ResolvedType, Scalar};

use super::Declaration;
use super::model::restricted;
use super::write::wire_type;
use crate::avro::defaults::put_default;
use crate::json_schema::{EXACT, exact_type};
use crate::logical::Logical;
use crate::protobuf::types::{Special, scalar_type, special};

/// Maximum nesting depth of a schema's type definitions.
const MAX_DEPTH: usize = 400;
/// Maximum number of values in an Avro field's default. Bounds the expansion of a recursive record's default.
const MAX_DEFAULT: usize = 500;
/// Fixed indexes of the type that accepts any value, and of the string type.
pub(super) const ANY: usize = 0;
pub(super) const TEXT: usize = 1;

/// A type in any of the three schema languages.
#[derive(Debug)]
pub(super) enum Type {
    Any,
    Null,
    Bool,
    /// An integer with its inclusive minimum and maximum.
    Int(i128, i128),
    Float,
    Double,
    /// A decimal with its precision, its scale and, for a fixed type, its size in bytes.
    Decimal(i64, i64, Option<usize>),
    Text,
    /// Bytes, with the required length for a fixed type.
    Bytes(Option<usize>),
    /// A UUID stored as 16 bytes.
    Uuid,
    Enum(Vec<(String, i32)>),
    /// Another type, restricted to the values that a model allows.
    Choice(usize, Vec<Value>),
    /// A date, a time, a timestamp or a duration.
    Temporal(DataType),
    List(usize),
    /// A map with its key type and value type.
    Map(usize, usize),
    Record(Record),
    Union(Vec<usize>),
    /// A Protobuf wrapper message, such as `Int64Value`.
    Wrapper(usize),
}

/// A type and its name in the schema.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Type,
    pub(super) name: String,
    /// The Protobuf scalar type, which determines the wire encoding.
    pub(super) scalar: Option<Scalar>,
    /// The declared length of a fixed-size list or binary, which the schema itself does not express.
    pub(super) length: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) fields: Vec<Field>,
    pub(super) by_name: HashMap<String, usize>,
    /// The type of undeclared fields, if a JSON Schema allows additional properties.
    pub(super) additional_properties: Option<usize>,
    /// The model's fields that are never written.
    pub(super) excluded: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) kind: usize,
    pub(super) missing: Missing,
    /// Whether null is encoded by omitting the field.
    pub(super) omits_null: bool,
    pub(super) number: u32,
    pub(super) oneof: Option<usize>,
    pub(super) is_group: bool,
    pub(super) direct: Option<Direct>,
}

/// The fast path for a single-type Avro or Protobuf field whose value needs no conversion.
#[derive(Debug)]
pub(super) struct Direct {
    /// The type of the field's non-null values.
    pub(super) kind: usize,
    /// The varint that precedes a non-null value: the Avro union branch index or the Protobuf tag.
    pub(super) value_prefix: Option<u64>,
    /// The varint that selects the null branch of an Avro union.
    pub(super) null_branch: Option<u64>,
}

/// What to write when a value omits a field.
#[derive(Debug, Default)]
pub(super) enum Missing {
    #[default]
    Refused,
    Bytes(Vec<u8>),
    /// A default in JSON, encoded as if the value had contained it.
    Json(String),
}

/// The types of a schema.
#[derive(Debug, Default)]
pub(super) struct CompiledTypes {
    pub(super) nodes: Vec<Node>,
    pub(super) root: usize,
    /// The root type's full name, if any.
    pub(super) name: Option<String>,
    /// The Protobuf message indexes, which locate the message in its file.
    pub(super) path: Option<Vec<usize>>,
}

impl CompiledTypes {
    /// Compiles a schema into the format-independent types that the writer uses.
    pub(super) fn compile_schema(parsed: &ParsedSchema, declaration: &Declaration) -> Result<CompiledTypes, String> {
        let defaults = declaration.defaults.as_deref().and_then(|text| serde_json::from_str(text).ok());
        let mut compiler = Compiler { nodes: Vec::new(), index_by_address: HashMap::new(), defaults, depth: 0 };
        // These two nodes must come first, at the indexes `ANY` and `TEXT`.
        compiler.add(Type::Any, "a JSON-compatible value");
        compiler.add(Type::Text, "string");

        let (root, name, path) = match parsed {
            ParsedSchema::Avro(schema) => (compiler.avro(schema, schema.root())?, schema.name(), None),
            ParsedSchema::Json(schema) => {
                let title = schema.root().value["title"].as_str().map(str::to_owned);
                (compiler.json(schema, schema.root())?, title, None)
            }
            ParsedSchema::Protobuf(schema) => {
                let path = match &declaration.message {
                    Some(name) => message_path(schema, name)?,
                    None => vec![0],
                };
                let (name, message) = schema.message_at(&path).ok_or("the schema has no message")?;
                (compiler.message(schema, &name, message)?, Some(name), Some(path))
            }
        };

        let model = declaration.model.as_deref().and_then(|text| serde_json::from_str(text).ok());
        let root = model.map_or(root, |model| restricted(&mut compiler.nodes, root, &model));
        set_direct(&mut compiler.nodes, parsed);

        Ok(CompiledTypes { nodes: compiler.nodes, root, name, path })
    }

    /// Returns the type at index `id`, after unwrapping a nullable union, a Protobuf wrapper or a [`Type::Choice`].
    pub(super) fn without_null(&self, id: usize) -> &Type {
        &self.node_without_null(id).kind
    }

    /// Like [`CompiledTypes::without_null`], but returns the node, which includes the type's name.
    pub(super) fn node_without_null(&self, id: usize) -> &Node {
        let inner = match &self.nodes[id].kind {
            Type::Wrapper(inner) => *inner,
            Type::Union(branches) => match branches[..] {
                [null, other] | [other, null] if matches!(self.nodes[null].kind, Type::Null) => other,
                _ => id,
            },
            _ => id,
        };
        &self.nodes[if let Type::Choice(plain, _) = self.nodes[inner].kind { plain } else { inner }]
    }
}

/// Returns the message indexes for the Protobuf message `name`, which may omit the package.
fn message_path(schema: &ProtoSchema, name: &str) -> Result<Vec<usize>, String> {
    let file = schema.file();
    let full_names = [name.trim_start_matches('.').to_owned(), full(&file.package, name)];
    let found = full_names.iter().find_map(|full_name| path(&file.messages, &file.package, full_name));
    found.ok_or_else(|| match schema.message_names().as_slice() {
        [] => "the schema has no message".to_owned(),
        names => format!("the schema has no message {name:?}: it declares {}", super::listed(names)),
    })
}

/// Returns the message indexes for the Protobuf message named `full_name`.
fn path(messages: &[Message], scope: &str, full_name: &str) -> Option<Vec<usize>> {
    messages.iter().enumerate().find_map(|(index, message)| match full(scope, &message.name) {
        name if name == full_name => Some(vec![index]),
        name => path(&message.messages, &name, full_name).map(|inner| [vec![index], inner].concat()),
    })
}

/// Maps a scalar Arrow type to a `Type`. Unsupported types map to `Any`.
fn of_column(kind: DataType) -> Type {
    match kind {
        DataType::Boolean => Type::Bool,
        DataType::Int32 => Type::Int(i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => Type::Int(i64::MIN.into(), i64::MAX.into()),
        DataType::UInt32 => Type::Int(0, u32::MAX.into()),
        DataType::UInt64 => Type::Int(0, u64::MAX.into()),
        DataType::Float32 => Type::Float,
        DataType::Float64 => Type::Double,
        DataType::Decimal128(precision, scale) => Type::Decimal(precision.into(), scale.into(), None),
        DataType::Binary => Type::Bytes(None),
        kind if kind.is_temporal() => Type::Temporal(kind),
        _ => Type::Any,
    }
}

fn record(fields: Vec<Field>, others: Option<usize>) -> Type {
    let by_name = fields.iter().map(|field| field.name.clone()).zip(0..).collect();
    Type::Record(Record { by_name, fields, additional_properties: others, excluded: Vec::new() })
}

/// Returns the fast path for a field, if it has one.
fn direct_encoding(nodes: &[Node], field: &Field, parsed: &ParsedSchema) -> Option<Direct> {
    let node = &nodes[field.kind];
    let is_null = |id: usize| matches!(nodes[id].kind, Type::Null);
    match (parsed, &node.kind) {
        (ParsedSchema::Json(_), _) => None,
        (ParsedSchema::Protobuf(_), _) => {
            let tag = u64::from(field.number) << 3 | wire_type(node);
            field.oneof.is_none().then_some(Direct { kind: field.kind, value_prefix: Some(tag), null_branch: None })
        }
        (ParsedSchema::Avro(_), Type::Union(branches)) => match branches[..] {
            [null, kind] if is_null(null) => {
                Some(Direct { kind, value_prefix: Some(zigzag(1)), null_branch: Some(zigzag(0)) })
            }
            [kind, null] if is_null(null) => {
                Some(Direct { kind, value_prefix: Some(zigzag(0)), null_branch: Some(zigzag(1)) })
            }
            _ => None,
        },
        (ParsedSchema::Avro(_), _) => Some(Direct { kind: field.kind, value_prefix: None, null_branch: None }),
    }
}

/// Sets [`Field::direct`] in all records.
fn set_direct(nodes: &mut [Node], parsed: &ParsedSchema) {
    for id in 0..nodes.len() {
        let Type::Record(record) = &nodes[id].kind else { continue };
        let found: Vec<_> = record.fields.iter().map(|field| direct_encoding(nodes, field, parsed)).collect();
        if let Type::Record(record) = &mut nodes[id].kind {
            record.fields.iter_mut().zip(found).for_each(|(field, direct)| field.direct = direct);
        }
    }
}

struct Compiler {
    nodes: Vec<Node>,
    /// Maps each definition's address to its index, so that recursive types are compiled once.
    index_by_address: HashMap<usize, usize>,
    /// See [`Declaration::defaults`].
    defaults: Option<Value>,
    depth: usize,
}

type Compile<'a> = &'a mut dyn FnMut(&mut Compiler) -> Result<(Type, String), String>;

impl Compiler {
    fn add(&mut self, kind: Type, name: &str) -> usize {
        self.nodes.push(Node { kind, name: name.to_owned(), scalar: None, length: None });
        self.nodes.len() - 1
    }

    /// Returns the index of the definition at `address`, compiling it on first use.
    fn compile_once(&mut self, address: usize, compile: Compile<'_>) -> Result<usize, String> {
        if let Some(id) = self.index_by_address.get(&address) {
            return Ok(*id);
        }
        if self.depth == MAX_DEPTH {
            return Err(format!("the types of the schema are nested more than {MAX_DEPTH} deep"));
        }
        // Reserve the index before compiling, so that a recursive type can refer to itself.
        let id = self.add(Type::Any, "");
        self.index_by_address.insert(address, id);
        self.depth += 1;
        let (kind, name) = compile(self)?;
        self.depth -= 1;
        self.nodes[id] = Node { kind, name, scalar: None, length: None };
        Ok(id)
    }

    /// Compiles an Avro type, and returns the index of its node.
    fn avro(&mut self, schema: &AvroSchema, id: TypeId) -> Result<usize, String> {
        let avro_type = schema.get(id);
        self.compile_once(std::ptr::from_ref(avro_type) as usize, &mut |this| {
            let size = if let Kind::Fixed(fixed) = &avro_type.kind { Some(fixed.size) } else { None };
            let logical = Logical::of_avro(avro_type);
            let kind = match (logical, &avro_type.kind) {
                (Some(Logical::Decimal { precision, scale }), _) => Type::Decimal(precision, scale, size),
                (Some(Logical::Uuid), _) => Type::Uuid,
                (Some(logical), _) => Type::Temporal(logical.column()),
                (_, Kind::Null) => Type::Null,
                (_, Kind::Boolean) => Type::Bool,
                (_, Kind::Int) => of_column(DataType::Int32),
                (_, Kind::Long) => of_column(DataType::Int64),
                (_, Kind::Float) => Type::Float,
                (_, Kind::Double) => Type::Double,
                (_, Kind::String) => Type::Text,
                (_, Kind::Bytes | Kind::Fixed(_)) => Type::Bytes(size),
                (_, Kind::Enum(enum_type)) => Type::Enum(enum_type.symbols.iter().cloned().zip(0..).collect()),
                (_, Kind::Array(items)) => Type::List(this.avro(schema, *items)?),
                (_, Kind::Map(values)) => Type::Map(TEXT, this.avro(schema, *values)?),
                (_, Kind::Union(branches)) => {
                    Type::Union(branches.iter().map(|branch| this.avro(schema, *branch)).collect::<Result<_, _>>()?)
                }
                (_, Kind::Record(avro_record)) => {
                    let mut fields = Vec::new();
                    for field in &avro_record.fields {
                        let default = field.default.as_ref().unwrap_or(&Value::Null);
                        let mut bytes = Vec::new();
                        // A model's field may have a default that the generated schema cannot express, so do not
                        // substitute null.
                        let mut remaining = MAX_DEFAULT;
                        let is_valid = put_default(schema, field.schema, default, &mut bytes, &mut remaining).is_ok();
                        let has_default = is_valid && (field.default.is_some() || this.defaults.is_none());
                        let missing = if has_default { Missing::Bytes(bytes) } else { Missing::Refused };

                        let kind = this.avro(schema, field.schema)?;
                        fields.push(Field { name: field.name.clone(), kind, missing, ..Field::default() });
                    }
                    record(fields, None)
                }
            };

            let name = logical.and(avro_type.logical()).map(str::to_owned);
            let name = name.or_else(|| avro_type.kind.named().map(|named| named.name.to_string()));
            Ok((kind, name.unwrap_or_else(|| avro_type.kind.word().to_owned())))
        })
    }

    fn message(&mut self, schema: &ProtoSchema, scope: &str, message: &Message) -> Result<usize, String> {
        self.compile_once(std::ptr::from_ref(message) as usize, &mut |this| {
            let well_known = if this.depth > 1 { special(scope, message) } else { None };
            let kind = match well_known {
                Some(Special::Timestamp) => Type::Temporal(DataType::Timestamp(TimeUnit::Nanosecond, None)),
                Some(Special::Duration) => Type::Temporal(DataType::Duration(TimeUnit::Nanosecond)),
                Some(Special::Wrapper(scalar)) => Type::Wrapper(this.scalar(scalar)),
                Some(Special::Json) | None => record(this.fields(schema, scope, message)?, None),
            };
            Ok((kind, scope.to_owned()))
        })
    }

    /// Compiles the fields of a Protobuf message, whose full name is `scope`.
    fn fields(&mut self, schema: &ProtoSchema, scope: &str, message: &Message) -> Result<Vec<Field>, String> {
        let mut fields = Vec::new();
        for field in schema.fields(scope, message) {
            let feature = |name| schema.feature(scope, field, name);
            let is_required =
                field.label == Some(Label::Required) || feature("field_presence") == Some("LEGACY_REQUIRED");
            let item_kind = self.field_type(schema, scope, &field.kind)?;
            let is_message = matches!(schema.type_of(&field.kind, scope), Some((_, ResolvedType::Message(_))));
            let is_many = field.is_repeated() || matches!(field.kind, FieldType::Map(..));

            // Decide what to write if a value lacks the field. A generated schema uses its model's defaults. Otherwise,
            // an optional field is omitted.
            let missing = match &self.defaults {
                Some(defaults) => defaults
                    .get(full(scope, &field.name))
                    .map_or(Missing::Refused, |default| Missing::Json(default.to_string())),
                None if is_required => Missing::Refused,
                None => Missing::Bytes(Vec::new()),
            };

            fields.push(Field {
                name: field.name.clone(),
                kind: if field.is_repeated() { self.add(Type::List(item_kind), "a list") } else { item_kind },
                omits_null: !matches!(missing, Missing::Refused)
                    && (is_many || is_message || schema.has_presence(scope, field)),
                missing,
                number: field.number.unsigned_abs(),
                oneof: field.oneof,
                is_group: matches!(field.kind, FieldType::Group(_))
                    || is_message && feature("message_encoding") == Some("DELIMITED"),
                direct: None,
            });
        }

        Ok(fields)
    }

    /// Compiles a Protobuf field's type, ignoring its `repeated` label, and returns the index of its node.
    fn field_type(&mut self, schema: &ProtoSchema, scope: &str, kind: &FieldType) -> Result<usize, String> {
        Ok(match (kind, schema.type_of(kind, scope)) {
            (FieldType::Scalar(scalar), _) => self.scalar(*scalar),
            (FieldType::Map(key, value), _) => {
                let kind = Type::Map(self.scalar(*key), self.field_type(schema, scope, value)?);
                self.add(kind, "a map")
            }
            (_, Some((name, ResolvedType::Message(message)))) => self.message(schema, name, message)?,
            (_, Some((name, ResolvedType::Enum(enum_type)))) => {
                let id = self.add(
                    Type::Enum(enum_type.values.iter().map(|value| (value.name.clone(), value.number)).collect()),
                    name,
                );
                self.nodes[id].scalar = Some(Scalar::Int32);
                id
            }
            (_, None) => return Err(format!("the schema does not define the type {kind}")),
        })
    }

    fn scalar(&mut self, scalar: Scalar) -> usize {
        let kind = if scalar == Scalar::String { Type::Text } else { of_column(scalar_type(scalar)) };
        let id = self.add(kind, scalar.word());
        self.nodes[id].scalar = Some(scalar);
        id
    }

    /// Compiles the type information in a JSON Schema. The other constraints are validated against the encoded JSON.
    fn json(&mut self, schema: &JsonSchema, node: json::Node<'_>) -> Result<usize, String> {
        let value = node.value;
        self.compile_once(address(value), &mut |this| {
            let mut branches = Vec::new();
            let type_names = value["type"].as_array().into_iter().flatten().chain([&value["type"]]);
            for name in type_names.filter_map(Value::as_str) {
                let kind = this.json_type(schema, node, name)?;
                let branch_name = if name == "null" { name } else { value[EXACT].as_str().unwrap_or(name) };
                branches.push(this.add(kind, branch_name));
            }

            if let Type::Record(_) = &this.nodes[this.nodes.len() - 1].kind
                && let Some(title) = value["title"].as_str()
                && let Some(id) = branches.last()
            {
                this.nodes[*id].name = title.to_owned();
            }

            if branches.is_empty() {
                let target = value["$ref"].as_str().and_then(|name| schema.resolve(name, node.document));
                // Compile `anyOf` as a union only in a generated schema, or if it is one type followed by null.
                // Otherwise, leave it to the validator, because constraints other than the type may select the branch.
                let choices = value["anyOf"]
                    .as_array()
                    .filter(|all| this.defaults.is_some() || all.len() == 2 && all[1]["type"] == "null");
                for inner in choices.into_iter().flatten().map(|value| json::Node { value, ..node }).chain(target) {
                    branches.push(this.json(schema, inner)?);
                }
            }

            Ok(match branches[..] {
                [] => (Type::Any, this.nodes[ANY].name.clone()),
                // The branch was just added and nothing else refers to it, so it can be moved.
                [only] if value["type"].is_string() => {
                    (std::mem::replace(&mut this.nodes[only].kind, Type::Any), this.nodes[only].name.clone())
                }
                _ => (Type::Union(branches), String::new()),
            })
        })
    }

    /// Compiles the JSON Schema type `name` for `node`. A type that is left to the validator becomes `Type::Any`.
    fn json_type(&mut self, schema: &JsonSchema, node: json::Node<'_>, name: &str) -> Result<Type, String> {
        let value = node.value;
        let is_generated = self.defaults.is_some();
        let compile_child = |this: &mut Compiler, value| this.json(schema, json::Node { value, ..node });
        let limit = |name: &str| if is_generated { value[name].as_i64().map(i128::from) } else { None };

        Ok(match (name, value[EXACT].as_str().and_then(exact_type)) {
            ("null", _) => Type::Null,
            ("integer" | "number" | "string", Some(kind)) => of_column(kind),
            ("boolean", _) => Type::Bool,
            ("integer", _) => Type::Int(limit("minimum").unwrap_or(i128::MIN), limit("maximum").unwrap_or(i128::MAX)),
            ("number", _) if is_generated => Type::Double,
            ("string", _) if is_generated => Type::Text,
            ("array", _) if value["prefixItems"].is_null() => Type::List(compile_child(self, &value["items"])?),
            ("object", _) if value["patternProperties"].is_null() => {
                let additional_properties =
                    Some(&value["additionalProperties"]).filter(|additional| **additional != false);
                let additional_properties =
                    additional_properties.map(|additional| compile_child(self, additional)).transpose()?;
                let Some(properties) = value["properties"].as_object() else {
                    return Ok(Type::Map(TEXT, additional_properties.unwrap_or(ANY)));
                };

                let mut fields = Vec::new();
                for (name, property) in properties {
                    let kind = compile_child(self, property)?;
                    let is_required =
                        value["required"].as_array().is_some_and(|names| names.iter().any(|required| required == name));
                    let missing = match (is_required, is_generated) {
                        (true, _) => Missing::Refused,
                        (false, true) => Missing::Json(property["default"].to_string()),
                        (false, false) => Missing::Bytes(Vec::new()),
                    };
                    // An optional property that does not allow null is omitted when its value is null.
                    let omits_null = !is_required
                        && !is_generated
                        && property["type"].as_str().is_some_and(|type_name| type_name != "null");
                    fields.push(Field { name: name.clone(), kind, missing, omits_null, ..Field::default() });
                }
                record(fields, additional_properties)
            }
            _ => Type::Any,
        })
    }
}
