//! Writes the cells of a frame as Avro.

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_schema::DataType;
use strandline_columns::types::mistaken_unit;
use strandline_registry::definition::guid_bytes;
use strandline_registry::protobuf::wire::{put_varint, zigzag};

use crate::Written;
use crate::write_cells::{
    Entries, NOT_NULL, OTHER_KIND, as_text, bytes, child_of, decimal, double, float, integer, is_nan, is_null,
    text_warning, within,
};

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
    /// An integer for a field of timestamps or dates, with its type. It must not look like a time in another unit.
    SinceEpoch(DataType),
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

/// What a value is written from.
#[derive(Clone, Copy)]
pub(crate) enum Cell<'a> {
    Of(&'a ArrayRef),
    /// The columns of the frame, which are like the children of a struct.
    Row(&'a [ArrayRef]),
}

impl Write {
    /// Returns the warnings about the values of a field, at any depth.
    pub(crate) fn warnings(&self, field: &str) -> Vec<String> {
        let inner = |write: &Write| write.warnings(field);
        match self {
            Write::Text(own, _) => Vec::from_iter(text_warning(own, field)),
            Write::Record(all) => all.iter().flatten().flat_map(|(name, _, write)| write.warnings(name)).collect(),
            Write::Union(_, all) | Write::Branches(_, all) => all.iter().flat_map(|(_, it)| inner(it)).collect(),
            Write::Kinds(all) => all.iter().flat_map(|(_, write)| write).flat_map(inner).collect(),
            Write::Map(_, all) => all.iter().flat_map(inner).collect(),
            Write::Array(write) | Write::OrElse(_, write) => inner(write),
            _ => Vec::new(),
        }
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
            (Write::Text(own, write), Cell::Of(column)) => match &**write {
                Write::Union(null @ Some(_), _) if is_nan(column, row) => put_null(null),
                write => write.cell(Cell::Of(&as_text((column, row), own)?), 0, out),
            },
            (Write::OrElse(bytes, _), _) if has_null => {
                out.extend_from_slice(bytes);
                Ok(())
            }
            (Write::OrElse(_, write), _) => write.checked_cell(cell, row, false, out),
            (Write::Union(null, _) | Write::Branches(null, _), _) if has_null => put_null(null),
            _ if has_null => Err(NOT_NULL.to_owned()),
            (Write::Union(null, branches), _) => {
                let (start, mut first) = (out.len(), None);
                for (index, write) in branches {
                    long(out, *index);
                    let Err(problem) = write.checked_cell(cell, row, false, out) else { return Ok(()) };
                    first.get_or_insert(problem);
                    out.truncate(start);
                }
                let null = null.filter(|_| matches!(cell, Cell::Of(column) if is_nan(column, row)));
                null.map(|null| long(out, null)).ok_or_else(|| first.unwrap_or_else(|| OTHER_KIND.to_owned()))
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
            Write::SinceEpoch(kind) => {
                let number = integer(column, row)?;
                if let Some(problem) = mistaken_unit(number, kind, "of Avro") {
                    return Err(format!("it is {number}: the {problem}"));
                }
                Write::Integer { is_long: *kind != DataType::Date32, units: (1, 1) }.value(column, row, out)?;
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
pub(crate) fn put_decimal(bytes: &[u8], size: Option<usize>, out: &mut Vec<u8>) -> Written {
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
