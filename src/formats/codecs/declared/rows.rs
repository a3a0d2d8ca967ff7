//! Writes the rows of Arrow's columns under a declared schema.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type, Int64Type, IntervalMonthDayNanoType, UInt64Type};
use arrow_array::{Array, ArrayRef};
use arrow_cast::display::array_value_to_string;
use arrow_schema::{DataType, Field, IntervalUnit, TimeUnit};
use strandline_columns::encoder::{JSON, is_absent, is_uuid};
use strandline_columns::types::{children, flat};

use super::datum::{DAY, Datum, Each, Parts};
use super::{Declared, Fit};
use crate::texts::nanos;
use crate::write_cells::{bytes, is_null, widest};
use crate::{WritesRows, Written};

/// The extension of a column of bytes with the results of [`Declared::write`]: 0 and the value, or 1 and the error.
pub const ENCODED: &str = "strandline.encoded";

/// What a column was before it was cast to its widest type.
#[derive(Debug)]
struct Shape {
    name: String,
    kind: DataType,
    is_json: bool,
    is_uuid: bool,
    parts: Vec<Shape>,
}

impl Shape {
    fn of(field: &Field) -> Shape {
        let (kind, is_json) = (flat(field.data_type()), field.extension_type_name() == Some(JSON));
        let parts = children(&kind).iter().map(|child| Shape::of(child)).collect();
        Shape { name: field.name().clone(), kind, is_json, is_uuid: is_uuid(field), parts }
    }

    /// Calls `take` with a cell.
    fn cell(&self, column: &ArrayRef, row: usize, take: &mut dyn FnMut(Datum<'_>) -> Written) -> Written {
        use DataType::*;
        let long = || match column.as_primitive_opt::<Int64Type>() {
            Some(numbers) => numbers.value(row),
            None => column.as_primitive::<Int32Type>().value(row).into(),
        };
        let shown = || array_value_to_string(column, row).unwrap_or_default();
        match (&self.kind, column.data_type()) {
            _ if is_null(column, row) => take(Datum::Null),
            (Date32, _) => take(Datum::Date(i128::from(long()) * DAY)),
            (Date64, _) => take(Datum::Timestamp(nanos(long(), TimeUnit::Millisecond), false)),
            (Time32(unit) | Time64(unit), _) => take(Datum::Time(nanos(long(), *unit))),
            (Timestamp(unit, zone), _) => take(Datum::Timestamp(nanos(long(), *unit), zone.is_some())),
            (Duration(unit), _) => take(Datum::Duration(nanos(long(), *unit))),
            (_, Int64) => take(Datum::Int(long().into())),
            (_, UInt64) => take(Datum::Int(column.as_primitive::<UInt64Type>().value(row).into())),
            (_, Float64) => take(Datum::Float(column.as_primitive::<Float64Type>().value(row))),
            (_, Boolean) => take(Datum::Bool(column.as_boolean().value(row))),
            (_, LargeUtf8) if self.is_json => take(Datum::Json(column.as_string::<i64>().value(row))),
            (_, LargeUtf8) => take(Datum::Text(column.as_string::<i64>().value(row))),
            (_, LargeBinary) if self.is_uuid => take(Datum::Uuid(bytes(column, row))),
            (_, LargeBinary) => take(Datum::Bytes(bytes(column, row))),
            (_, Decimal128(..) | Decimal256(..)) => take(Datum::Digits(&shown())),
            (_, Interval(IntervalUnit::MonthDayNano)) => match column
                .as_primitive::<IntervalMonthDayNanoType>()
                .value(row)
            {
                it if it.months == 0 => take(Datum::Duration(i128::from(it.days) * DAY + i128::from(it.nanoseconds))),
                _ => take(Datum::Other(&shown())),
            },
            (_, Struct(_)) => take(Datum::Map(&Row(&self.parts, column.as_struct().columns(), row), "")),
            (_, LargeList(_)) => {
                let (items, ends) = (column.as_list::<i64>().values(), column.as_list::<i64>().value_offsets());
                take(Datum::List(&Items(&self.parts, None, items, ends[row] as usize..ends[row + 1] as usize)))
            }
            (_, Map(..)) => {
                let (map, ends) = (column.as_map(), column.as_map().value_offsets());
                let range = ends[row] as usize..ends[row + 1] as usize;
                take(Datum::Map(&Items(&self.parts[0].parts, Some(map.keys()), map.values(), range), ""))
            }
            (_, Union(kinds, _)) => {
                let (union, id) = (column.as_union(), column.as_union().type_id(row));
                let at = kinds.iter().position(|(own, _)| own == id).unwrap_or_default();
                self.parts[at].cell(union.child(id), union.value_offset(row), take)
            }
            _ => take(Datum::Other(&shown())),
        }
    }
}

/// A row of a table, or of a struct.
struct Row<'a>(&'a [Shape], &'a [ArrayRef], usize);

impl Parts for Row<'_> {
    fn each(&self, each: Each<'_>) -> Written {
        let Row(shapes, columns, row) = *self;
        for (shape, column) in shapes.iter().zip(columns).filter(|(_, column)| !is_absent(column, row)) {
            shape.cell(column, row, &mut |cell| each(Datum::Text(&shape.name), cell))?;
        }
        Ok(())
    }
}

/// The items of a list, or the keys and the values of a map.
struct Items<'a>(&'a [Shape], Option<&'a ArrayRef>, &'a ArrayRef, Range<usize>);

impl Parts for Items<'_> {
    fn each(&self, each: Each<'_>) -> Written {
        let Items(shapes, keys, values, rows) = self;
        rows.clone().try_for_each(|row| match keys {
            None => shapes[0].cell(values, row, &mut |item| each(Datum::Null, item)),
            Some(keys) => {
                shapes[0].cell(keys, row, &mut |key| shapes[1].cell(values, row, &mut |value| each(key, value)))
            }
        })
    }
}

/// How rows become keys or values of a declared schema.
#[derive(Debug)]
pub struct DeclaredRows {
    declared: Arc<Declared>,
    columns: Vec<usize>,
    kinds: Vec<DataType>,
    shapes: Vec<Shape>,
    /// Whether the only column is the value itself, and whether it is [`ENCODED`].
    is_alone: bool,
    is_encoded: bool,
}

impl DeclaredRows {
    /// Creates it for these columns, each with its index in the table. A column that is given `alone` is the value itself, unless
    /// the schema is a record with a field of its name.
    pub fn new(declared: Arc<Declared>, columns: &[(usize, &Field)], alone: bool) -> DeclaredRows {
        let is_encoded = matches!(columns, [(_, only)] if only.extension_type_name() == Some(ENCODED));
        let is_alone =
            matches!(columns, [(_, only)] if alone && !declared.fields().is_some_and(|it| it.contains(only.name())));
        DeclaredRows {
            declared,
            columns: columns.iter().map(|(index, _)| *index).collect(),
            kinds: columns.iter().map(|(_, field)| widest(field.data_type())).collect(),
            shapes: columns.iter().map(|(_, field)| Shape::of(field)).collect(),
            is_alone,
            is_encoded,
        }
    }
}

impl WritesRows for DeclaredRows {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn kinds(&self) -> &[DataType] {
        &self.kinds
    }

    fn warnings(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn write(&self, columns: &[ArrayRef], row: usize, out: &mut Vec<u8>) -> Result<bool, String> {
        out.clear();
        out.extend_from_slice(self.declared.prefix());
        let written = match columns {
            [only] if self.is_alone && is_null(only, row) => return Ok(false),
            [only] if self.is_encoded => match bytes(only, row).split_first() {
                Some((0, value)) => {
                    out.extend_from_slice(value);
                    Ok(())
                }
                other => Err(String::from_utf8_lossy(other.map_or(&[], |(_, error)| error)).into_owned()),
            },
            [only] if self.is_alone => {
                self.shapes[0].cell(only, row, &mut |it| self.declared.write(it, Fit::Exact, out))
            }
            _ => self.declared.write(Datum::Map(&Row(&self.shapes, columns, row), ""), Fit::Exact, out),
        };
        written.map(|()| true)
    }
}
