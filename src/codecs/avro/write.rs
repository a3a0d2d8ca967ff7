//! Compiles an Avro schema for the columns of a frame, and writes their cells.

use std::collections::HashMap;

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_schema::{DataType, FieldRef, Fields, TimeUnit, UnionFields};
use serde_json::Value;
use strandline_registry::avro::{AvroSchema, Kind, Name, Record, TypeId};
use strandline_registry::definition::guid_bytes;
use strandline_registry::protobuf::wire::{put_varint, zigzag};

use crate::Written;
use crate::avro::defaults::put_default;
use crate::avro::types::{branch_names, branches};
use crate::given::{ABSENT, has_nan_as_null, is_empty, merged, merged_part, written_as};
use crate::logical::Logical;
use crate::texts::nanos;
use crate::write_cells::{
    Entries, NOT_NULL, OTHER_KIND, as_text, bytes, child_of, decimal, double, float, integer, is_null, within,
};
use strandline_columns::types::{flat, item_of, retyped};

/// How many values the default of a field may have. Records may have themselves as their default.
const MAX_DEFAULT: usize = 500;

/// How a cell is written.
#[derive(Debug)]
pub(crate) enum Write {
    Null,
    Boolean,
    /// An int or a long, with the nanoseconds in a unit of the column and of the field.
    Integer {
        is_long: bool,
        units: (i128, i128),
    },
    Float,
    Double,
    /// With whether the column has bytes, which must be UTF-8.
    String(bool),
    Bytes,
    Fixed(usize),
    Uuid,
    /// With the number of bytes if they are fixed.
    Decimal {
        size: Option<usize>,
        precision: u32,
        scale: i64,
    },
    /// The symbols of an enum.
    Enum(Vec<String>),
    /// The index of null, and the branches that may take a value, the best first.
    Union(Option<i64>, Vec<(i64, Write)>),
    /// The index of null, and the branch of each child of a struct.
    Branches(Option<i64>, Vec<(i64, Write)>),
    Array(Box<Write>),
    /// With how each type of its values is written.
    Map(Entries, Vec<Write>),
    /// How each child of a union of Arrow is written, by its type id; otherwise why it cannot be.
    Kinds(Vec<(i8, Result<Write, String>)>),
    /// A cell of this type as text.
    Text(DataType, Box<Write>),
    /// These bytes for a null, and any other cell as usual.
    OrElse(Vec<u8>, Box<Write>),
    /// The name and the column or child of each field; otherwise the bytes of its default.
    Record(Vec<Result<(String, usize, Write), Vec<u8>>>),
}

/// Why a column cannot be written as a type.
#[derive(Debug)]
pub(crate) enum Misfit {
    /// Their kinds differ.
    Type(String),
    /// A field needs a column.
    Field(String),
}

/// A field that a record lacks, or has with a type of another kind.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) record: Name,
    pub(crate) column: FieldRef,
    pub(crate) is_new: bool,
    pub(crate) reason: String,
}

/// Compiles a schema. What it returns can only be used if there are no changes.
pub(crate) struct Compiler<'a> {
    schema: &'a AvroSchema,
    pub(crate) changes: Vec<Change>,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(schema: &'a AvroSchema) -> Compiler<'a> {
        Compiler { schema, changes: Vec::new() }
    }

    /// Returns how a column is written as a type. `all` is the [`merged`] type of all values at its place.
    pub(crate) fn compile(&mut self, id: TypeId, column: &DataType, all: &DataType) -> Result<Write, Misfit> {
        use DataType::*;
        let (schema, column) = (self.schema, flat(column));
        let known = schema.get(id);
        let logical = Logical::of_avro(known);
        let misfit = || {
            let meaning = known.logical().map(|name| format!(" with {name}")).unwrap_or_default();
            Misfit::Type(format!("the column is {column}, and the schema has {}{meaning}", schema.described(id)))
        };
        let is_long = matches!(known.kind, Kind::Long);
        let scaled = |own: i128, unit: i128| Write::Integer { is_long, units: (own, unit) };
        let (day, of) = (nanos(86_400, TimeUnit::Second), |unit: &TimeUnit| nanos(1, *unit));
        let is_number = column.is_integer() || column.is_floating();
        let (is_text, is_binary) = (column.is_string(), column.is_binary());
        Ok(match (&known.kind, logical, &column) {
            (.., Union(kinds, _)) => self.kinds(id, kinds, all)?,
            (Kind::Union(branches), ..) => return self.union(id, branches, &column, all)?.ok_or_else(misfit),
            (Kind::Null, _, Null) => Write::Null,
            (Kind::Boolean, _, Boolean) => Write::Boolean,
            (_, Some(Logical::Date), Date32) => scaled(1, 1),
            (_, Some(Logical::Date), Date64) => scaled(of(&TimeUnit::Millisecond), day),
            (_, Some(Logical::Date), Timestamp(own, None)) => scaled(of(own), day),
            (_, Some(Logical::Time(unit)), Time32(own) | Time64(own)) => scaled(of(own), of(&unit)),
            // A time without a zone is in UTC, as everywhere in this package.
            (_, Some(Logical::Timestamp(unit, is_utc)), Timestamp(own, zone))
                if is_utc || matches!(zone.as_deref(), None | Some("UTC" | "+00:00")) =>
            {
                scaled(of(own), of(&unit))
            }
            (_, Some(Logical::Uuid), _) if is_text => Write::Uuid,
            (kind, Some(Logical::Decimal { precision, scale }), _) if column.is_numeric() => {
                let size = if let Kind::Fixed(fixed) = kind { Some(fixed.size) } else { None };
                Write::Decimal { size, precision: u32::try_from(precision).unwrap_or(u32::MAX), scale }
            }
            (_, Some(Logical::Decimal { .. }), _) => return Err(misfit()),
            (Kind::Int | Kind::Long, _, _) if column.is_integer() || is_number && logical.is_none() => scaled(1, 1),
            (Kind::Float, ..) if is_number => Write::Float,
            (Kind::Double, ..) if is_number => Write::Double,
            (Kind::String, _, FixedSizeBinary(16)) if known.logical() == Some("uuid") => {
                Write::Text(column.clone(), Box::new(Write::String(false)))
            }
            (Kind::String, ..) if is_text || is_binary && *all != Utf8 => Write::String(is_binary),
            (Kind::Bytes, ..) if is_text || is_binary => Write::Bytes,
            (Kind::Fixed(fixed), ..) if is_binary => Write::Fixed(fixed.size),
            (Kind::Enum(of_symbols), ..) if is_text => Write::Enum(of_symbols.symbols.clone()),
            (Kind::Record(record), _, Struct(fields)) => self.record(record, fields, all)?,
            (Kind::Array(items), ..) => {
                let item = item_of(&column).ok_or_else(misfit)?;
                let all = merged_part(all, None, item.data_type());
                Write::Array(Box::new(self.inner(*items, item.data_type(), written_as(item, &all))?))
            }
            (Kind::Map(values), ..) => {
                let (entries, kinds) = Entries::of(&column).ok_or_else(misfit)?;
                let writes = kinds.iter().map(|kind| self.inner(*values, kind, &merged(kind)));
                Write::Map(entries, writes.collect::<Result<_, _>>()?)
            }
            _ => return Err(misfit()),
        })
    }

    /// Compiles a type within another. Lists that are all empty have items of the type null, which fit any type. Among values
    /// of several kinds, one that has no type of its own in the schema becomes text.
    fn inner(&mut self, id: TypeId, column: &DataType, all: &DataType) -> Result<Write, Misfit> {
        match self.compile(id, column, all) {
            Err(_) if column.is_null() => Ok(Write::Union(None, Vec::new())),
            Err(misfit @ Misfit::Type(_)) if *all == DataType::Utf8 => {
                Ok(Write::Text(flat(column), Box::new(self.compile(id, all, all).map_err(|_| misfit)?)))
            }
            write => write,
        }
    }

    /// Compiles each kind of values in a column. The column fits if one of them does; the rows of the others fail.
    fn kinds(&mut self, id: TypeId, kinds: &UnionFields, all: &DataType) -> Result<Write, Misfit> {
        let (mut writes, mut fits, mut first) = (Vec::new(), false, None);
        for (number, kind) in kinds.iter() {
            let write = self.inner(id, kind.data_type(), written_as(kind, all));
            fits |= write.is_ok() && !kind.data_type().is_null();
            writes.push((
                number,
                write.map_err(|misfit| {
                    let (Misfit::Type(reason) | Misfit::Field(reason)) = &misfit;
                    let reason = reason.clone();
                    first.get_or_insert(misfit);
                    reason
                }),
            ));
        }
        let has_integers = kinds.iter().any(|(_, kind)| kind.data_type().is_integer());
        match first.filter(|_| !fits) {
            // Integers beside floats or decimals are of several kinds too.
            Some(_) if *all == DataType::Float64 || all.is_decimal() && has_integers => {
                self.kinds(id, kinds, &DataType::Utf8)
            }
            misfit => misfit.map_or(Ok(Write::Kinds(writes)), Err),
        }
    }

    fn union(
        &mut self,
        id: TypeId,
        all: &[TypeId],
        column: &DataType,
        whole: &DataType,
    ) -> Result<Option<Write>, Misfit> {
        let schema = self.schema;
        let null = all.iter().position(|branch| matches!(schema.kind(*branch), Kind::Null)).map(|index| index as i64);
        if column.is_null() {
            return Ok(Some(Write::Union(null, Vec::new())));
        }
        // A struct with a field for each branch, as a scan returns it.
        if let (DataType::Struct(fields), true) = (column, branches(schema, id).count() > 1) {
            let named = |name: &str| {
                let names = || all.iter().map(|branch| branch_names(schema.kind(*branch)));
                names().position(|(_, full)| full == name).or_else(|| names().position(|(short, _)| short == name))
            };
            let found: Option<Vec<usize>> = fields.iter().map(|field| named(field.name())).collect();
            if let Some(found) = found.filter(|found| !found.is_empty()) {
                let writes = found
                    .into_iter()
                    .zip(fields)
                    .map(|(at, it)| Ok((at as i64, self.inner(all[at], it.data_type(), &merged(it.data_type()))?)));
                return Ok(Some(Write::Branches(null, writes.collect::<Result<_, _>>()?)));
            }
        }
        let (mut fitting, mut nearest, mut lacking) = (Vec::new(), None::<Vec<Change>>, None);
        for (index, branch) in (0..).zip(all) {
            let mut compiler = Compiler::new(schema);
            match compiler.compile(*branch, column, whole) {
                Ok(write) if compiler.changes.is_empty() => fitting.push((index, write)),
                Ok(_) if nearest.as_ref().is_none_or(|it| compiler.changes.len() < it.len()) => {
                    nearest = Some(compiler.changes)
                }
                Err(misfit @ Misfit::Field(_)) => lacking = Some(misfit),
                _ => {}
            }
        }
        // A branch of the column's own kind is better than one to which its values can be converted.
        fitting.sort_by_key(|(index, write)| match write {
            Write::Integer { .. } if Logical::of_avro(schema.get(all[*index as usize])).is_some() => 2,
            Write::Integer { .. } => u8::from(column.is_floating()) * 3,
            Write::Double => u8::from(*column != DataType::Float64),
            Write::Float => u8::from(*column != DataType::Float32) * 2,
            Write::Decimal { .. } | Write::String(true) => 4,
            Write::Bytes | Write::Text(..) | Write::Map(..) => 1,
            _ => 0,
        });
        match (fitting.is_empty(), nearest, lacking) {
            (true, Some(changes), _) => self.changes.extend(changes),
            (true, None, lacking) => return lacking.map_or(Ok(None), Err),
            (false, ..) => {}
        }
        Ok(Some(Write::Union(null, fitting)))
    }

    fn record(&mut self, record: &Record, columns: &Fields, all: &DataType) -> Result<Write, Misfit> {
        let (schema, name) = (self.schema, &record.named.name);
        let mut by_name: HashMap<&String, usize> = columns.iter().map(|column| column.name()).zip(0..).collect();
        let (mut fields, whole) =
            (Vec::new(), |it: &FieldRef| retyped(it, merged_part(all, Some(it.name()), it.data_type())));
        for field in &record.fields {
            let default = || {
                let (value, mut bytes) = (field.default.as_ref().unwrap_or(&Value::Null), Vec::new());
                put_default(schema, field.schema, value, &mut bytes, &mut { MAX_DEFAULT }).map(|()| bytes)
            };
            let Some(index) = by_name.remove(&field.name) else {
                let bytes = default().map_err(|problem| {
                    let problem = if field.default.is_some() { problem.as_str() } else { "no default" };
                    Misfit::Field(format!(
                        "field {:?} of {name} has no column and {problem}: add the column",
                        field.name
                    ))
                })?;
                fields.push(Err(bytes));
                continue;
            };
            let (column, changes) = (&columns[index], self.changes.len());
            let mut write = self.inner(field.schema, column.data_type(), written_as(column, whole(column).data_type()));
            let is_optional = matches!(schema.kind(field.schema), Kind::Union(all) if all.len() > 1);
            if is_empty(column) && is_optional && (write.is_err() || self.changes.len() > changes) {
                self.changes.truncate(changes);
                write = self.inner(field.schema, &DataType::Null, &DataType::Null);
            }
            match write {
                Ok(write) => fields.push(Ok((field.name.clone(), index, write.or_else(column, default)))),
                Err(Misfit::Type(problem)) => {
                    let reason = format!("field {:?} of {name}: {problem}", field.name);
                    self.changes.push(Change { record: name.clone(), column: whole(column), is_new: false, reason });
                }
                Err(misfit) => return Err(misfit),
            }
        }
        for column in columns.iter().filter(|column| by_name.contains_key(column.name())) {
            let reason = format!("record {name} has no field {:?}", column.name());
            self.changes.push(Change { record: name.clone(), column: whole(column), is_new: true, reason });
        }
        Ok(Write::Record(fields))
    }
}

/// What a value is written from.
#[derive(Clone, Copy)]
pub(crate) enum Cell<'a> {
    Of(&'a ArrayRef),
    /// The columns of the frame, which are like the children of a struct.
    Row(&'a [ArrayRef]),
}

impl Write {
    /// Adds what a field gets instead of a value that is missing: its default if a dict lacks it, and NaN if pandas had that.
    fn or_else(mut self, column: &FieldRef, default: impl Fn() -> Result<Vec<u8>, String>) -> Write {
        let or_else = |bytes: Vec<u8>, write| Write::OrElse(bytes, Box::new(write));
        match (&mut self, column.data_type()) {
            (Write::Float, _) if has_nan_as_null(column) => return or_else(f32::NAN.to_le_bytes().into(), self),
            (Write::Double, _) if has_nan_as_null(column) => return or_else(f64::NAN.to_le_bytes().into(), self),
            (Write::Kinds(writes), DataType::Union(kinds, _)) => {
                for ((_, write), _) in writes.iter_mut().zip(kinds.iter()).filter(|(_, (_, it))| it.name() == ABSENT) {
                    *write = default().map(|bytes| or_else(bytes, Write::Null)).map_err(|_| NOT_NULL.to_owned());
                }
            }
            _ => {}
        }
        self
    }

    /// Writes a cell of a column that was cast to its widest type.
    #[inline]
    pub(crate) fn cell(&self, cell: Cell<'_>, row: usize, out: &mut Vec<u8>) -> Written {
        self.checked_cell(cell, row, matches!(cell, Cell::Of(column) if is_null(column, row)), out)
    }

    /// Writes a cell that was checked for null. The check takes two calls of Arrow, so a union does not repeat it.
    fn checked_cell(&self, cell: Cell<'_>, row: usize, has_null: bool, out: &mut Vec<u8>) -> Written {
        let children = || match cell {
            Cell::Of(column) => column.as_struct().columns(),
            Cell::Row(columns) => columns,
        };
        let mut put_null = |null: &Option<i64>| null.map(|null| long(out, null)).ok_or_else(|| NOT_NULL.to_owned());
        match (self, cell) {
            (Write::Null, _) => Ok(()),
            (Write::Kinds(writes), Cell::Of(column)) => {
                let (id, (child, row)) = child_of(column, row);
                let (_, write) = writes.iter().find(|(own, _)| *own == id).ok_or(OTHER_KIND)?;
                write.as_ref().map_err(Clone::clone)?.cell(Cell::Of(child), row, out)
            }
            (Write::Text(own, write), Cell::Of(column)) => write.cell(Cell::Of(&as_text((column, row), own)?), 0, out),
            (Write::OrElse(bytes, _), _) if has_null => {
                out.extend_from_slice(bytes);
                Ok(())
            }
            (Write::OrElse(_, write), _) => write.checked_cell(cell, row, false, out),
            (Write::Union(null, _) | Write::Branches(null, _), _) if has_null => put_null(null),
            _ if has_null => Err(NOT_NULL.to_owned()),
            (Write::Union(_, branches), _) => {
                let (start, mut first) = (out.len(), None);
                for (index, write) in branches {
                    long(out, *index);
                    let Err(problem) = write.checked_cell(cell, row, false, out) else { return Ok(()) };
                    first.get_or_insert(problem);
                    out.truncate(start);
                }
                Err(first.unwrap_or_else(|| OTHER_KIND.to_owned()))
            }
            (Write::Branches(null, branches), _) => {
                let mut set = branches.iter().zip(children()).filter(|(_, child)| !is_null(child, row));
                match (set.next(), set.next()) {
                    (None, _) => put_null(null),
                    (Some(((index, write), child)), None) => {
                        long(out, *index);
                        write.cell(Cell::Of(child), row, out)
                    }
                    _ => Err("two branches of a union have a value".to_owned()),
                }
            }
            (Write::Record(fields), _) => fields.iter().try_for_each(|field| match field {
                Ok((name, index, write)) => {
                    write.cell(Cell::Of(&children()[*index]), row, out).map_err(|problem| format!("{name}: {problem}"))
                }
                Err(default) => {
                    out.extend_from_slice(default);
                    Ok(())
                }
            }),
            (_, Cell::Of(column)) => self.value(column, row, out),
            (_, Cell::Row(_)) => Err("its columns are those of another schema".to_owned()),
        }
    }

    fn value(&self, column: &ArrayRef, row: usize, out: &mut Vec<u8>) -> Written {
        match self {
            Write::Boolean => out.push(u8::from(column.as_boolean().value(row))),
            Write::Integer { is_long, units: (own, unit) } => {
                let mut number = integer(column, row)?;
                if own != unit {
                    if number * own % unit != 0 {
                        return Err("a time has more digits than the unit of its field: round the column".to_owned());
                    }
                    number = number * own / unit;
                }
                long(out, if *is_long { within(number, "long")? } else { within::<i32>(number, "int")?.into() });
            }
            Write::Float => out.extend(float(column, row)?.to_le_bytes()),
            Write::Double => out.extend(double(column, row)?.to_le_bytes()),
            Write::String(true) if str::from_utf8(bytes(column, row)).is_err() => {
                return Err("it is not UTF-8".to_owned());
            }
            Write::String(_) | Write::Bytes => run(out, bytes(column, row)),
            Write::Fixed(size) => match bytes(column, row) {
                own if own.len() == *size => out.extend_from_slice(own),
                own => return Err(format!("it has {} bytes, and its field has {size}", own.len())),
            },
            Write::Uuid => out.extend(guid_bytes(column.as_string::<i64>().value(row)).ok_or("it is no UUID")?),
            Write::Enum(symbols) => {
                let text = column.as_string::<i64>().value(row);
                let index = symbols.iter().position(|symbol| symbol == text);
                long(
                    out,
                    index.ok_or_else(|| format!("{text:?} is none of the symbols {}", symbols.join(", ")))? as i64,
                );
            }
            Write::Decimal { size, precision, scale } => {
                put_decimal(&decimal(column, row, *precision, *scale)?.to_be_bytes(), *size, out)?;
            }
            Write::Array(write) => {
                let (items, ends) = (column.as_list::<i64>().values(), &column.as_list::<i64>().value_offsets()[row..]);
                if ends[1] > ends[0] {
                    long(out, ends[1] - ends[0]);
                }
                (ends[0]..ends[1]).try_for_each(|index| write.cell(Cell::Of(items), index as usize, out))?;
                out.push(0);
            }
            Write::Map(entries, writes) => {
                let entries = entries.get((column, row))?;
                if !entries.is_empty() {
                    long(out, entries.len() as i64);
                }
                for ((keys, key), kind, (values, value)) in entries {
                    match keys.data_type() {
                        DataType::Int64 | DataType::UInt64 if !is_null(keys, key) => {
                            run(out, integer(keys, key)?.to_string().as_bytes());
                        }
                        DataType::LargeUtf8 if !is_null(keys, key) => run(out, bytes(keys, key)),
                        _ => return Err("the key of a map is neither a text nor an integer".to_owned()),
                    }
                    writes[kind].cell(Cell::Of(values), value, out)?;
                }
                out.push(0);
            }
            Write::Null | Write::Union(..) | Write::Branches(..) | Write::Record(_) => {}
            Write::Kinds(_) | Write::Text(..) | Write::OrElse(..) => {}
        }
        Ok(())
    }
}

pub(crate) fn long(out: &mut Vec<u8>, number: i64) {
    put_varint(out, zigzag(number));
}

pub(crate) fn run(out: &mut Vec<u8>, bytes: &[u8]) {
    long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// Writes the unscaled number of a decimal, in as few bytes as it needs or in a fixed number.
fn put_decimal(bytes: &[u8], size: Option<usize>, out: &mut Vec<u8>) -> Written {
    let sign = if bytes[0] & 0x80 == 0 { 0 } else { 0xff };
    let is_extra = |index: usize| bytes[index] == sign && (bytes[index + 1] & 0x80 != 0) == (sign != 0);
    let start = (0..bytes.len() - 1).find(|index| !is_extra(*index)).unwrap_or(bytes.len() - 1);
    let own = &bytes[start..];
    match size {
        None => run(out, own),
        Some(size) if own.len() <= size => {
            out.extend(std::iter::repeat_n(sign, size - own.len()));
            out.extend_from_slice(own);
        }
        Some(size) => return Err(format!("a decimal needs {} bytes, and its field has {size}", own.len())),
    }
    Ok(())
}
