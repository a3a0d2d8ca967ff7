//! Rows as Protobuf messages, with a message of their topic's schema or one that is made from the columns.
//!
//! | column | Protobuf |
//! |---|---|
//! | int8 to int32, uint8, uint16; int64; uint32; uint64 | int32; int64; uint32; uint64 |
//! | float16, float32; float64; boolean | float; double; bool |
//! | text, also as a dictionary; bytes | string; bytes |
//! | timestamp (without a zone: UTC); duration | google.protobuf.Timestamp; google.protobuf.Duration |
//! | list; map; struct | repeated; map; message |
//!
//! Fields are `optional`, so that null is not 0. Protobuf has no null lists and maps: they are empty.
//!
//! If the schema that is there has these fields, a row whose value does not fit fails. Otherwise a new version has the
//! fields that it lacks in addition, with numbers that no version has used.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field, TimeUnit};
use strandline_client::ClientError;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::put_prefix;
use strandline_registry::protobuf::wire::{put_bytes, put_number, put_varint, zigzag};
use strandline_registry::protobuf::{self, FieldType, Found, Label, Message, ProtoSchema, Scalar};
use strandline_registry::{Definition, Parsed, SchemaType};

use super::protobuf_types::{Special, scalar_type, special};
use super::texts::nanos;
use super::types::flat;
use super::write::record_name;
use super::write_cells::{bytes, double, float, integer, is_null, item_of, pair_of, widest, within};
use super::write_protobuf_message::choose;
use super::write_protobuf_schema::{Columns, extended, named};
use super::{WritesRows, Written, check_registers};
use crate::SendError;
use crate::source::SharedSource;

/// How rows become messages.
#[derive(Debug)]
pub(crate) struct ProtobufRecipe {
    columns: Vec<usize>,
    /// The id in front of each value, with the index of the message.
    prefix: Vec<u8>,
    fields: Vec<Put>,
    kinds: Vec<DataType>,
}

/// How the cells of a column or of a struct's child are written.
#[derive(Debug)]
struct Put {
    name: String,
    oneof: Option<usize>,
    number: u32,
    index: usize,
    shape: Shape,
    write: Write,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Shape {
    /// It is left out if it is null.
    Optional,
    /// It cannot be null, because its reader would find a default instead.
    Plain,
    Repeated,
    Map(Scalar),
}

/// How a value is written.
#[derive(Debug)]
enum Write {
    Scalar(Scalar),
    /// The constants with their numbers.
    Enum(Vec<(String, i32)>),
    /// A `Timestamp`, or otherwise a `Duration`, from numbers of a unit.
    Time(bool, TimeUnit),
    /// A message between two tags.
    Group(Vec<Put>),
    Wrapper(Scalar),
    Message(Vec<Put>),
    /// A message without fields from `true`, as a scan returns it; with whether it is a group.
    Empty(bool),
}

impl ProtobufRecipe {
    /// Finds or registers the schema for these columns, each with its index in the table.
    ///
    /// # Errors
    /// [`SendError::Registry`]; [`SendError::Invalid`] for a column that Protobuf cannot have.
    pub(crate) async fn register(
        registry: &RegistryClient,
        source: &SharedSource,
        columns: &[(usize, &Field)],
    ) -> Result<ProtobufRecipe, SendError> {
        let (settings, topic) = (registry.settings(), source.topic());
        let subject = settings.subjects.subject(topic, &record_name(topic));
        let named: Vec<(&str, &DataType)> =
            columns.iter().map(|(_, field)| (field.name().as_str(), field.data_type())).collect();
        let recipe = |id, path: &[usize], fields| {
            let mut prefix = Vec::new();
            put_prefix(&mut prefix, id, Some(path));
            let kinds = named.iter().map(|(_, kind)| widest(kind)).collect();
            ProtobufRecipe { columns: columns.iter().map(|(index, _)| *index).collect(), prefix, fields, kinds }
        };
        let latest = registry.latest_version(&subject).await?;
        let (path, (definition, parsed)) = match latest.as_ref().map(|latest| (latest, &*latest.parsed)) {
            Some((latest, Parsed::Protobuf(schema))) => {
                let fits = |path: &[usize]| compile_at(schema, path, &named).is_ok();
                let path = choose(schema, &named, fits, (registry, &subject, source)).await?;
                match compile_at(schema, &path, &named) {
                    Ok(fields) => return Ok(recipe(latest.id, &path, fields)),
                    Err(misfit) => check_registers(registry, &subject, &misfit)?,
                }
                let history = registry.history(&subject).await?;
                let next = extended(schema, &path, &named, &history).and_then(|text| latest.changed(text));
                (path, next.map_err(SendError::Invalid)?)
            }
            _ => {
                check_registers(registry, &subject, "it does not exist")?;
                let empty =
                    ProtoSchema::parse(&format!("syntax = \"proto3\"; message {} {{}}", record_name(topic)), &[]);
                let text = empty.and_then(|empty| extended(&empty, &[0], &named, &[])).map_err(SendError::Invalid)?;
                let schema = ProtoSchema::parse(&text, &[]).map_err(SendError::Invalid)?;
                (vec![0], (Definition::new(SchemaType::Protobuf, text), Parsed::Protobuf(schema)))
            }
        };
        let Parsed::Protobuf(schema) = &parsed else {
            return Err(SendError::Invalid("its schema is no Protobuf".into()));
        };
        let fields = compile_at(schema, &path, &named).map_err(SendError::Invalid)?;
        Ok(recipe(registry.register(&subject, &definition).await?, &path, fields))
    }
}

impl WritesRows for ProtobufRecipe {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn kinds(&self) -> &[DataType] {
        &self.kinds
    }

    fn write(&self, columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<bool, ClientError> {
        out.clear();
        out.extend_from_slice(&self.prefix);
        let written = message(&self.fields, columns, row, out);
        written
            .map(|()| true)
            .map_err(|reason| ClientError::Invalid(format!("the row cannot be written as Protobuf: {reason}").into()))
    }
}

/// Compiles the writing of columns as the message with these indexes in its file.
fn compile_at(schema: &ProtoSchema, path: &[usize], columns: &Columns<'_>) -> Result<Vec<Put>, String> {
    let (name, message) = schema.message_at(path).ok_or("its schema has no message")?;
    compile_message(schema, &name, message, columns)
}

fn compile_message(
    schema: &ProtoSchema,
    scope: &str,
    message: &Message,
    columns: &Columns<'_>,
) -> Result<Vec<Put>, String> {
    let is_required = |field: &protobuf::Field| {
        field.label == Some(Label::Required)
            || schema.feature(scope, field, "field_presence") == Some("LEGACY_REQUIRED")
    };
    let mut required = message.fields.iter().filter(|field| is_required(field));
    if let Some(missing) = required.find(|field| !columns.iter().any(|(name, _)| *name == field.name)) {
        return Err(format!("field {:?} is required and has no column", missing.name));
    }
    let mut puts = Vec::with_capacity(columns.len());
    for (index, (name, column)) in columns.iter().enumerate() {
        let field = schema.fields(scope, message).find(|field| field.name == *name);
        let field = field.ok_or_else(|| format!("message {scope} has no field {name:?}"))?;
        let column = flat(column);
        let misfit = || format!("column {name:?} is {column}, and its field is {}", field.kind);
        let (shape, kind, values) = match (&field.kind, pair_of(&column), item_of(&column)) {
            (FieldType::Map(key, value), Some((keys, values)), _) if fits(*key, keys) => {
                (Shape::Map(*key), &**value, values)
            }
            (kind, _, Some(item)) if field.is_repeated() => (Shape::Repeated, kind, item.data_type()),
            _ if field.is_repeated() && !column.is_null() => return Err(misfit()),
            (kind, ..) => (Shape::Optional, kind, &column),
        };
        let is_group = matches!(field.kind, FieldType::Group(_))
            || !matches!(shape, Shape::Map(_)) && schema.feature(scope, field, "message_encoding") == Some("DELIMITED");
        let write = match compile(schema, kind, scope, values)? {
            Some(Write::Message(puts)) if is_group => Write::Group(puts),
            Some(Write::Empty(_)) => Write::Empty(is_group),
            Some(Write::Time(..) | Write::Wrapper(_)) if is_group => return Err(misfit()),
            Some(write) => write,
            // Nothing is written for nulls.
            None if values.is_null() && matches!(kind, FieldType::Scalar(_)) => Write::Scalar(Scalar::Bool),
            None if values.is_null() => Write::Message(Vec::new()),
            None => return Err(misfit()),
        };
        let is_scalar = matches!(write, Write::Scalar(_) | Write::Enum(_)) && !field.is_repeated();
        let is_plain = is_required(field) || is_scalar && !schema.has_presence(scope, field);
        let shape = if shape == Shape::Optional && is_plain { Shape::Plain } else { shape };
        puts.push(Put {
            name: field.name.clone(),
            oneof: field.oneof,
            number: field.number.unsigned_abs(),
            index,
            shape,
            write,
        });
    }
    Ok(puts)
}

/// Returns how the values of a column are written; `None` if they do not fit.
fn compile(schema: &ProtoSchema, kind: &FieldType, scope: &str, column: &DataType) -> Result<Option<Write>, String> {
    use DataType::*;
    let column = flat(column);
    let name = match kind {
        FieldType::Scalar(scalar) => return Ok(fits(*scalar, &column).then_some(Write::Scalar(*scalar))),
        FieldType::Named(name) | FieldType::Group(name) => {
            schema.resolve(name, scope).ok_or("its schema lacks a type")?
        }
        FieldType::Map(..) => return Ok(None),
    };
    Ok(match (schema.get(name), &column) {
        (Some(Found::Enum(constants)), Utf8 | LargeUtf8 | Utf8View | Null) => {
            Some(Write::Enum(constants.values.iter().map(|value| (value.name.clone(), value.number)).collect()))
        }
        (Some(Found::Enum(_)), _) => column.is_integer().then_some(Write::Scalar(Scalar::Int32)),
        (Some(Found::Message(message)), _) => match (special(name, message), &column) {
            (Some(Special::Timestamp), Timestamp(unit, _)) => Some(Write::Time(true, *unit)),
            (Some(Special::Duration), Duration(unit)) => Some(Write::Time(false, *unit)),
            (Some(Special::Wrapper(scalar)), _) => fits(scalar, &column).then_some(Write::Wrapper(scalar)),
            (None, Boolean) if schema.fields(name, message).next().is_none() => Some(Write::Empty(false)),
            (None, Struct(fields)) => Some(Write::Message(compile_message(schema, name, message, &named(fields))?)),
            _ => None,
        },
        _ => None,
    })
}

/// Returns whether the values of a column are of the kind of a scalar type.
fn fits(scalar: Scalar, column: &DataType) -> bool {
    use DataType::*;
    let column = flat(column);
    match scalar_type(scalar) {
        Boolean => column == Boolean,
        Utf8 => matches!(column, Utf8 | LargeUtf8 | Utf8View),
        Binary => matches!(column, Binary | LargeBinary | BinaryView | FixedSizeBinary(_)),
        _ => column.is_integer() || column.is_floating(),
    }
}

fn message(puts: &[Put], columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Written {
    let is_set = |put: &&Put| !is_null(&columns[put.index], row);
    for (at, put) in puts.iter().enumerate() {
        let rival = put.oneof.and_then(|_| puts[..at].iter().filter(is_set).find(|other| other.oneof == put.oneof));
        let written = match (is_set(&put), put.shape, rival) {
            (false, Shape::Plain, _) => Err("a cell is null, and its field cannot be".to_owned()),
            (false, ..) => Ok(()),
            (true, _, Some(other)) => Err(format!("{} of the same oneof has a value too", other.name)),
            (true, _, None) => cell(put, &columns[put.index], row, out),
        };
        written.map_err(|problem| format!("{}: {problem}", put.name))?;
    }
    Ok(())
}

fn cell(put: &Put, column: &ArrayRef, row: usize, out: &mut Vec<u8>) -> Written {
    let key = match put.shape {
        Shape::Optional | Shape::Plain => return field(put.number, &put.write, column, row, out),
        Shape::Repeated => return repeated(put, &column.as_list::<i64>().value(row), out),
        Shape::Map(key) => key,
    };
    let entries = column.as_map().value(row);
    let (keys, values) = (entries.column(0), entries.column(1));
    for index in 0..entries.len() {
        if is_null(values, index) {
            return Err("a value of a map is null, which Protobuf lacks".to_owned());
        }
        let mut pair = Vec::new();
        field(1, &Write::Scalar(key), keys, index, &mut pair)?;
        field(2, &put.write, values, index, &mut pair)?;
        put_bytes(out, put.number, &pair);
    }
    Ok(())
}

/// Writes the items of a list. Numbers are packed into one value.
fn repeated(put: &Put, items: &ArrayRef, out: &mut Vec<u8>) -> Written {
    if items.logical_null_count() > 0 {
        return Err("an item of a list is null, which Protobuf lacks".to_owned());
    }
    if items.is_empty() || matches!(wire_type(&put.write), BYTES | GROUP) {
        return (0..items.len()).try_for_each(|index| field(put.number, &put.write, items, index, out));
    }
    let mut packed = Vec::new();
    (0..items.len()).try_for_each(|index| value(&put.write, items, index, &mut packed))?;
    put_bytes(out, put.number, &packed);
    Ok(())
}

const BYTES: u64 = 2;
/// The beginning of a group; the next number is its end.
const GROUP: u64 = 3;

/// Returns the number that says how a value is encoded.
fn wire_type(write: &Write) -> u64 {
    match write {
        Write::Scalar(Scalar::Double | Scalar::Fixed64 | Scalar::Sfixed64) => 1,
        Write::Scalar(Scalar::Float | Scalar::Fixed32 | Scalar::Sfixed32) => 5,
        Write::Scalar(Scalar::String | Scalar::Bytes) | Write::Time(..) | Write::Wrapper(_) | Write::Message(_) => {
            BYTES
        }
        Write::Empty(false) => BYTES,
        Write::Group(_) | Write::Empty(true) => GROUP,
        Write::Scalar(_) | Write::Enum(_) => 0,
    }
}

fn field(number: u32, write: &Write, column: &ArrayRef, row: usize, out: &mut Vec<u8>) -> Written {
    put_varint(out, u64::from(number) << 3 | wire_type(write));
    value(write, column, row, out)?;
    if wire_type(write) == GROUP {
        put_varint(out, u64::from(number) << 3 | (GROUP + 1));
    }
    Ok(())
}

/// Writes a cell that is not null, from a column that was cast to the type of its recipe.
fn value(write: &Write, column: &ArrayRef, row: usize, out: &mut Vec<u8>) -> Written {
    let mut run = |bytes: &[u8]| {
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    };
    match write {
        Write::Scalar(Scalar::String | Scalar::Bytes) => run(bytes(column, row)),
        Write::Scalar(scalar) => number(*scalar, column, row, out)?,
        Write::Group(puts) => message(puts, column.as_struct().columns(), row, out)?,
        Write::Empty(_) if !column.as_boolean().value(row) => {
            return Err("it is false: a message without fields must be true, or null if it is missing".to_owned());
        }
        Write::Empty(false) => run(&[]),
        Write::Empty(true) => {}
        Write::Enum(constants) => {
            let text = column.as_string::<i64>().value(row);
            let known = constants.iter().find(|(name, _)| name == text);
            let (_, number) = known.ok_or_else(|| {
                let names: Vec<&str> = constants.iter().map(|(name, _)| name.as_str()).collect();
                format!("{text:?} is none of the constants {}", names.join(", "))
            })?;
            put_varint(out, i64::from(*number) as u64);
        }
        Write::Time(is_moment, unit) => {
            // The nanoseconds of a timestamp before 1970 go forward, and those of a negative duration backward.
            let (all, second) = (integer(column, row)? * nanos(1, *unit), 1_000_000_000);
            let seconds = if *is_moment { all.div_euclid(second) } else { all / second };
            let nanos = all - seconds * second;
            let mut inner = Vec::new();
            put_number(&mut inner, 1, seconds as u64);
            put_number(&mut inner, 2, nanos as u64);
            run(&inner);
        }
        Write::Wrapper(scalar) => {
            let mut inner = Vec::new();
            field(1, &Write::Scalar(*scalar), column, row, &mut inner)?;
            run(&inner);
        }
        Write::Message(puts) => {
            let mut inner = Vec::new();
            message(puts, column.as_struct().columns(), row, &mut inner)?;
            run(&inner);
        }
    }
    Ok(())
}

fn number(scalar: Scalar, column: &ArrayRef, row: usize, out: &mut Vec<u8>) -> Written {
    let (own, name) = (|| integer(column, row), scalar.word());
    match scalar {
        Scalar::Bool => out.push(u8::from(column.as_boolean().value(row))),
        Scalar::Int32 => put_varint(out, i64::from(within::<i32>(own()?, name)?) as u64),
        Scalar::Sint32 => put_varint(out, zigzag(within::<i32>(own()?, name)?.into())),
        Scalar::Sfixed32 => out.extend(within::<i32>(own()?, name)?.to_le_bytes()),
        Scalar::Int64 => put_varint(out, within::<i64>(own()?, name)? as u64),
        Scalar::Sint64 => put_varint(out, zigzag(within(own()?, name)?)),
        Scalar::Sfixed64 => out.extend(within::<i64>(own()?, name)?.to_le_bytes()),
        Scalar::Uint32 => put_varint(out, within::<u32>(own()?, name)?.into()),
        Scalar::Fixed32 => out.extend(within::<u32>(own()?, name)?.to_le_bytes()),
        Scalar::Uint64 => put_varint(out, within(own()?, name)?),
        Scalar::Fixed64 => out.extend(within::<u64>(own()?, name)?.to_le_bytes()),
        Scalar::Float => out.extend(float(column, row)?.to_le_bytes()),
        Scalar::Double => out.extend(double(column, row)?.to_le_bytes()),
        Scalar::String | Scalar::Bytes => {}
    }
    Ok(())
}
