//! Writes the cells of a frame as Protobuf.

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_schema::{DataType, TimeUnit};
use strandline_columns::types::flat;
use strandline_registry::protobuf::Scalar;
use strandline_registry::protobuf::wire::{put_bytes, put_number, put_varint, zigzag};

use crate::Written;
use crate::protobuf::types::scalar_type;
use crate::texts::nanos;
use crate::write_cells::{
    At, Entries, NOT_NULL, OTHER_KIND, as_text, bytes, child_of, double, float, integer, is_nan, is_null, may_be_whole,
    text_warning, within,
};

/// How the cells of a column or of a struct's child are written.
#[derive(Debug)]
pub(super) struct Put {
    pub(super) name: String,
    pub(super) oneof: Option<usize>,
    pub(super) number: u32,
    pub(super) index: usize,
    /// The bytes for a null, and the type id of the cells that are left out. Without bytes the field cannot be null, because
    /// its reader would find a default instead.
    pub(super) null: (Option<Vec<u8>>, Option<i8>),
    /// Whether the column may have floats, and the field has none.
    pub(super) nan_is_null: bool,
    pub(super) write: Write,
}

/// How a value is written.
#[derive(Debug)]
pub(super) enum Write {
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
    /// The cell counts as null.
    Null,
}

impl Write {
    /// Returns the warnings about the values of a field, at any depth.
    pub(super) fn warnings(&self, field: &str) -> Vec<String> {
        match self {
            Write::Text(own, _) => Vec::from_iter(text_warning(own, field)),
            Write::Group(puts) | Write::Message(puts) => {
                puts.iter().flat_map(|it| it.write.warnings(&it.name)).collect()
            }
            Write::Repeated(write) => write.warnings(field),
            Write::Map(.., writes) => writes.iter().flat_map(|write| write.warnings(field)).collect(),
            Write::Kinds(writes) => writes.iter().flat_map(|(_, write)| write.warnings(field)).collect(),
            _ => Vec::new(),
        }
    }
}

/// Returns whether the values of a column are of the kind of a scalar type.
pub(super) fn fits(scalar: Scalar, column: &DataType) -> bool {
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

pub(super) fn message(puts: &[Put], columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Written {
    let is_set = |put: &&Put| {
        let column = &columns[put.index];
        has_value(&put.write, (column, row)) && !(put.nan_is_null && is_nan(column, row))
    };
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

/// Returns whether a cell neither is null nor counts as null.
#[inline]
fn has_value(write: &Write, cell: At<'_>) -> bool {
    !is_null(cell.0, cell.1) && !matches!(by_kind(write, cell).0, Write::Null)
}

/// Writes a cell that is not null as the field with this number.
pub(super) fn put(number: u32, write: &Write, cell: At<'_>, out: &mut Vec<u8>) -> Written {
    match by_kind(write, cell) {
        (Write::Text(own, write), cell) => {
            let text = as_text(cell, own)?;
            if is_null(&text, 0) { Ok(()) } else { put(number, write, (&text, 0), out) }
        }
        (Write::Repeated(write), cell) => repeated(number, write, cell, out),
        (Write::Map(key, entries, writes), cell) => {
            entries.get(cell)?.into_iter().try_for_each(|(own, kind, value)| {
                if !has_value(&writes[kind], value) {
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
            (write, item) if !has_value(write, item) => {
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
        Write::Repeated(_) | Write::Map(..) | Write::Kinds(_) | Write::Text(..) | Write::Nothing | Write::Null => {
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
