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

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Float64Array};
use arrow_schema::{DataType, Field, Fields, TimeUnit};
use futures_util::future::BoxFuture;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::{SchemaKey, put_prefix};
use strandline_registry::protobuf::wire::{put_bytes, put_number, put_varint, zigzag};
use strandline_registry::protobuf::{self, FieldType, Found, Label, Message, ProtoSchema, Scalar};
use strandline_registry::{Definition, Parsed, SchemaType};

use crate::Error;
use crate::avro::recipe::record_name;
use crate::given::{ABSENT, has_nan_as_null, is_empty, merged, merged_field, merged_part, written_as};
use crate::protobuf::evolve::{extended, named};
use crate::protobuf::message::choose;
use crate::protobuf::types::{Special, scalar_type, special};
use crate::texts::nanos;
use crate::write_cells::{
    At, Entries, NOT_NULL, OTHER_KIND, as_text, bytes, bytes_as_text, child_of, double, float, integer, is_null,
    may_be_whole, widest, within,
};
use crate::{WritesRows, Written, check_registers};
use strandline_columns::types::{flat, item_of};

/// Returns the schemas of a topic's newest records, each with the indexes of its message.
pub type Newest<'a, E> = BoxFuture<'a, Result<HashSet<(SchemaKey, Vec<usize>)>, E>>;

/// How rows become messages.
#[derive(Debug)]
pub struct ProtobufRecipe {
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
    /// The bytes for a null, and the type id of the cells that are left out. Without bytes the field cannot be null, because
    /// its reader would find a default instead.
    null: (Option<Vec<u8>>, Option<i8>),
    write: Write,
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
    Repeated(Box<Write>),
    /// With the type of its keys, and how each type of its values is written.
    Map(Scalar, Entries, Vec<Write>),
    /// How each child of a union of Arrow is written, by its type id.
    Kinds(Vec<(i8, Write)>),
    /// A cell of this type as text.
    Text(DataType, Box<Write>),
    /// Only nulls fit.
    Nothing,
}

impl Write {
    /// Returns the first warning about the values of a field, at any depth.
    fn warning(&self, field: &str) -> Option<String> {
        match self {
            Write::Text(own, _) => bytes_as_text(own, field),
            Write::Group(puts) | Write::Message(puts) => puts.iter().find_map(|put| put.write.warning(&put.name)),
            Write::Repeated(write) => write.warning(field),
            Write::Map(.., writes) => writes.iter().find_map(|write| write.warning(field)),
            Write::Kinds(writes) => writes.iter().find_map(|(_, write)| write.warning(field)),
            _ => None,
        }
    }
}

impl ProtobufRecipe {
    /// Finds or registers the schema for these columns, each with its index in the table.
    ///
    /// # Errors
    /// [`Error::Registry`]; [`Error::Invalid`] for a column that Protobuf cannot have.
    pub async fn register<E: From<Error>>(
        registry: &RegistryClient,
        (topic, newest): (&str, Newest<'_, E>),
        columns: &[(usize, &Field)],
    ) -> Result<ProtobufRecipe, E> {
        let subject = registry.settings().subjects.subject(topic, &record_name(topic));
        let fields: Fields = columns.iter().map(|(_, field)| (*field).clone()).collect();
        let all: Fields = fields.iter().map(|field| merged_field(field)).collect();
        let named = named(&all);
        let compile_at = |schema: &ProtoSchema, path: &[usize]| {
            let (scope, message) = schema.message_at(path).ok_or("its schema has no message")?;
            compile_message(schema, &scope, message, &fields, &DataType::Struct(all.clone()))
        };
        let recipe = |id, path: &[usize], fields| {
            let mut prefix = Vec::new();
            put_prefix(&mut prefix, id, Some(path));
            let kinds = columns.iter().map(|(_, field)| widest(field.data_type())).collect();
            ProtobufRecipe { columns: columns.iter().map(|(index, _)| *index).collect(), prefix, fields, kinds }
        };
        let latest = registry.latest_version(&subject).await.map_err(Error::from)?;
        let (path, (definition, parsed)) = match latest.as_ref().map(|latest| (latest, &*latest.parsed)) {
            Some((latest, Parsed::Protobuf(schema))) => {
                let fits = |path: &[usize]| compile_at(schema, path).is_ok();
                let path = choose(schema, &named, fits, (registry, &subject, newest)).await?;
                match compile_at(schema, &path) {
                    Ok(fields) => return Ok(recipe(latest.id, &path, fields)),
                    Err(misfit) => check_registers(registry, &subject, &misfit)?,
                }
                let history = registry.history(&subject).await.map_err(Error::from)?;
                let next = extended(schema, &path, &named, &history).and_then(|text| latest.changed(text));
                (path, next.map_err(Error::Invalid)?)
            }
            _ => {
                check_registers(registry, &subject, "it does not exist")?;
                let empty =
                    ProtoSchema::parse(&format!("syntax = \"proto3\"; message {} {{}}", record_name(topic)), &[]);
                let text = empty.and_then(|empty| extended(&empty, &[0], &named, &[])).map_err(Error::Invalid)?;
                let schema = ProtoSchema::parse(&text, &[]).map_err(Error::Invalid)?;
                (vec![0], (Definition::new(SchemaType::Protobuf, text), Parsed::Protobuf(schema)))
            }
        };
        let Parsed::Protobuf(schema) = &parsed else {
            return Err(Error::Invalid("its schema is no Protobuf".into()).into());
        };
        let fields = compile_at(schema, &path).map_err(Error::Invalid)?;
        Ok(recipe(registry.register(&subject, &definition).await.map_err(Error::from)?, &path, fields))
    }
}

impl WritesRows for ProtobufRecipe {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn kinds(&self) -> &[DataType] {
        &self.kinds
    }

    fn warning(&self) -> Option<String> {
        self.fields.iter().find_map(|put| put.write.warning(&put.name))
    }

    fn write(&self, columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<bool, String> {
        out.clear();
        out.extend_from_slice(&self.prefix);
        let written = message(&self.fields, columns, row, out);
        written.map(|()| true).map_err(|reason| format!("the row cannot be written as Protobuf: {reason}"))
    }
}

/// Compiles the writing of columns as a message. `all` is the [`merged`] type of all values at its place.
fn compile_message(
    schema: &ProtoSchema,
    scope: &str,
    message: &Message,
    columns: &Fields,
    all: &DataType,
) -> Result<Vec<Put>, String> {
    let is_required = |field: &protobuf::Field| {
        field.label == Some(Label::Required)
            || schema.feature(scope, field, "field_presence") == Some("LEGACY_REQUIRED")
    };
    let mut required = message.fields.iter().filter(|field| is_required(field));
    if let Some(missing) = required.find(|field| columns.find(&field.name).is_none()) {
        return Err(format!("field {:?} is required and has no column", missing.name));
    }
    let mut puts = Vec::with_capacity(columns.len());
    for (index, column) in columns.iter().enumerate() {
        let (name, kind) = (column.name(), flat(column.data_type()));
        let field = schema.fields(scope, message).find(|field| field.name == *name);
        let field = field.ok_or_else(|| format!("message {scope} has no field {name:?}"))?;
        let is_enum = matches!(schema.type_of(&field.kind, scope), Some((_, Found::Enum(_))));
        let is_scalar = is_enum || matches!(field.kind, FieldType::Scalar(_));
        let is_plain = is_required(field) || is_scalar && !field.is_repeated() && !schema.has_presence(scope, field);
        let (place, all) = (Place { schema, scope, field }, merged_part(all, Some(name), &kind));
        let write = match place.compile(&field.kind, field.is_repeated(), &kind, written_as(column, &all)) {
            Ok(Some(write)) => write,
            _ if is_empty(column) && !is_plain => Write::Nothing,
            Ok(None) => return Err(format!("column {name:?} is {all}, and its field is {}", field.kind)),
            Err(reason) => return Err(reason),
        };
        let (number, mut null) = (field.number.unsigned_abs(), (!is_plain).then(Vec::new));
        if is_plain && has_nan_as_null(column) {
            let (nan, mut bytes): (ArrayRef, _) = (Arc::new(Float64Array::from(vec![f64::NAN])), Vec::new());
            null = put(number, &write, (&nan, 0), &mut bytes).ok().map(|()| bytes);
        }
        let absent = match &kind {
            DataType::Union(kinds, _) if !is_required(field) => kinds.iter().find(|(_, it)| it.name() == ABSENT),
            _ => None,
        };
        let null = (null, absent.map(|(id, _)| id));
        puts.push(Put { name: field.name.clone(), oneof: field.oneof, number, index, null, write });
    }
    Ok(puts)
}

/// A field, with the schema and the name of its message.
struct Place<'a> {
    schema: &'a ProtoSchema,
    scope: &'a str,
    field: &'a protobuf::Field,
}

impl Place<'_> {
    /// Returns how the values of a column are written as a type, or as a list of it; `None` if they do not fit. Among values of
    /// several kinds, one that does not fit becomes text if the field takes that. Otherwise its row fails.
    fn compile(
        &self,
        kind: &FieldType,
        is_list: bool,
        column: &DataType,
        all: &DataType,
    ) -> Result<Option<Write>, String> {
        let column = flat(column);
        Ok(match (kind, &column) {
            (_, DataType::Null) => Some(Write::Nothing),
            (_, DataType::Union(kinds, _)) => {
                let each = kinds
                    .iter()
                    .map(|(id, it)| Ok((id, self.compile(kind, is_list, it.data_type(), written_as(it, all))?)));
                let each = each.collect::<Result<Vec<_>, String>>()?;
                let fits = each.iter().any(|(_, write)| !matches!(write, None | Some(Write::Nothing))) || all.is_null();
                if !fits && *all == DataType::Float64 {
                    // Integers beside floats are of several kinds too.
                    return self.compile(kind, is_list, &column, &DataType::Utf8);
                }
                fits.then(|| {
                    Write::Kinds(each.into_iter().map(|(id, it)| (id, it.unwrap_or(Write::Nothing))).collect())
                })
            }
            (FieldType::Map(key, value), _) => {
                let Some((entries, kinds)) = Entries::of(&column) else { return Ok(None) };
                let writes = kinds.iter().map(|kind| self.compile(value, false, kind, &merged(kind)));
                writes.collect::<Result<Option<_>, _>>()?.map(|writes| Write::Map(*key, entries, writes))
            }
            _ if is_list => {
                let Some(item) = item_of(&column) else { return Ok(None) };
                self.compile(
                    kind,
                    false,
                    item.data_type(),
                    written_as(item, &merged_part(all, None, item.data_type())),
                )?
                .map(|item| Write::Repeated(Box::new(item)))
            }
            _ => match self.single(kind, &column, all)? {
                None if *all == DataType::Utf8 => {
                    self.single(kind, all, all)?.map(|it| Write::Text(column, Box::new(it)))
                }
                write => write,
            },
        })
    }

    fn single(&self, kind: &FieldType, column: &DataType, all: &DataType) -> Result<Option<Write>, String> {
        use DataType::*;
        let Place { schema, scope, field } = *self;
        if let FieldType::Scalar(scalar) = kind {
            return Ok(fits(*scalar, column).then_some(Write::Scalar(*scalar)));
        }
        let (name, found) = schema.type_of(kind, scope).ok_or("its schema lacks a type")?;
        let is_group = matches!(field.kind, FieldType::Group(_))
            || !matches!(field.kind, FieldType::Map(..))
                && schema.feature(scope, field, "message_encoding") == Some("DELIMITED");
        Ok(match (found, column) {
            (Found::Enum(constants), Utf8 | LargeUtf8 | Utf8View) => {
                Some(Write::Enum(constants.values.iter().map(|value| (value.name.clone(), value.number)).collect()))
            }
            (Found::Enum(_), _) => column.is_integer().then_some(Write::Scalar(Scalar::Int32)),
            (Found::Message(message), _) => match (special(name, message), column) {
                (Some(_), _) if is_group => None,
                (Some(Special::Timestamp), Timestamp(unit, _)) => Some(Write::Time(true, *unit)),
                (Some(Special::Duration), Duration(unit)) => Some(Write::Time(false, *unit)),
                (Some(Special::Wrapper(scalar)), _) => fits(scalar, column).then_some(Write::Wrapper(scalar)),
                (None, Boolean) if schema.fields(name, message).next().is_none() => Some(Write::Empty(is_group)),
                (None, Struct(fields)) => {
                    let puts = compile_message(schema, name, message, fields, all)?;
                    Some(if is_group { Write::Group(puts) } else { Write::Message(puts) })
                }
                _ => None,
            },
        })
    }
}

/// Returns whether the values of a column are of the kind of a scalar type.
fn fits(scalar: Scalar, column: &DataType) -> bool {
    use DataType::*;
    let column = flat(column);
    match scalar_type(scalar) {
        Boolean => column == Boolean,
        Utf8 => column.is_string(),
        Binary => column.is_binary(),
        Float32 | Float64 => column.is_numeric(),
        _ => may_be_whole(&column),
    }
}

fn message(puts: &[Put], columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Written {
    let is_set = |put: &&Put| !is_null(&columns[put.index], row);
    for (at, own) in puts.iter().enumerate() {
        let rival = own.oneof.and_then(|_| puts[..at].iter().filter(is_set).find(|other| other.oneof == own.oneof));
        let column = &columns[own.index];
        let written = match (is_set(&own), &own.null, rival) {
            (false, (_, Some(absent)), _) if child_of(column, row).0 == *absent => Ok(()),
            (false, (bytes, _), _) => bytes.as_ref().map(|bytes| out.extend(bytes)).ok_or_else(|| NOT_NULL.to_owned()),
            (true, _, Some(other)) => Err(format!("{} of the same oneof has a value too", other.name)),
            (true, _, None) => put(own.number, &own.write, (column, row), out),
        };
        written.map_err(|problem| format!("{}: {problem}", own.name))?;
    }
    Ok(())
}

/// Returns how a cell that is not null is written by its own type, and that cell.
#[inline]
fn by_kind<'a>(mut write: &'a Write, mut cell: At<'a>) -> (&'a Write, At<'a>) {
    while let Write::Kinds(writes) = write {
        let (id, child) = child_of(cell.0, cell.1);
        (write, cell) = (writes.iter().find(|(own, _)| *own == id).map_or(&Write::Nothing, |(_, write)| write), child);
    }
    (write, cell)
}

/// Writes a cell that is not null as the field with this number.
fn put(number: u32, write: &Write, cell: At<'_>, out: &mut Vec<u8>) -> Written {
    match by_kind(write, cell) {
        (Write::Text(own, write), cell) => {
            let text = as_text(cell, own)?;
            if is_null(&text, 0) { Ok(()) } else { put(number, write, (&text, 0), out) }
        }
        (Write::Repeated(write), cell) => repeated(number, write, cell, out),
        (Write::Map(key, entries, writes), cell) => {
            entries.get(cell)?.into_iter().try_for_each(|(own, kind, value)| {
                if is_null(value.0, value.1) {
                    return Err("a value of a map is null, which Protobuf lacks".to_owned());
                }
                if is_null(own.0, own.1) || !fits(*key, own.0.data_type()) {
                    return Err(format!("the key of a map is no {}", key.word()));
                }
                let mut pair = Vec::new();
                put(1, &Write::Scalar(*key), own, &mut pair)?;
                put(2, &writes[kind], value, &mut pair)?;
                put_bytes(out, number, &pair);
                Ok(())
            })
        }
        (write, (column, row)) => field(number, write, column, row, out),
    }
}

/// Writes the items of a list. Numbers are packed into one value.
fn repeated(number: u32, write: &Write, (column, row): At<'_>, out: &mut Vec<u8>) -> Written {
    let (lists, mut packed) = (column.as_list::<i64>(), Vec::new());
    for index in lists.value_offsets()[row] as usize..lists.value_offsets()[row + 1] as usize {
        match by_kind(write, (lists.values(), index)) {
            (_, (items, at)) if is_null(items, at) => {
                return Err("an item of a list is null, which Protobuf lacks".into());
            }
            (write, item) if matches!(wire_type(write), BYTES | GROUP) => put(number, write, item, out)?,
            (write, (items, at)) => value(write, items, at, &mut packed)?,
        }
    }
    if !packed.is_empty() {
        put_bytes(out, number, &packed);
    }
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
        Write::Scalar(Scalar::String | Scalar::Bytes) => BYTES,
        Write::Scalar(_) | Write::Enum(_) => 0,
        Write::Group(_) | Write::Empty(true) => GROUP,
        _ => BYTES,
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
        Write::Repeated(_) | Write::Map(..) | Write::Kinds(_) | Write::Text(..) | Write::Nothing => {
            return Err(OTHER_KIND.into());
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
