//! Reads the cells of an Arrow array as [`Datum`]s. The array is downcast once, so reading a cell is little more than
//! indexing.

use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, IntervalMonthDayNanoType, UInt64Type,
};
use arrow_array::{Array, ArrayRef, BooleanArray, LargeBinaryArray, LargeStringArray, UnionArray};
use arrow_buffer::NullBuffer;
use arrow_cast::display::array_value_to_string;
use arrow_schema::{DataType, IntervalUnit, TimeUnit};
use strandline_columns::types::absent_id;

use super::datum::{CompositeDatum, DAY, Datum, EntryVisitor, short_float};
use super::vectors::Vector;
use super::view::{Member, View};
use crate::EncodeResult;
use crate::texts::nanos;
use crate::write_cells::{as_text, is_nan, is_null};

/// Identifies the cells of a union that stand for a key missing from a dict.
#[derive(Clone, Copy)]
struct AbsentKeys<'a> {
    absent_type_id: i8,
    cell_type_ids: &'a [i8],
}

/// An array, already cast to its widest type, read through a [`View`].
pub(super) struct Cells<'a> {
    column: &'a ArrayRef,
    nulls: Option<&'a NullBuffer>,
    /// The datum that a null cell produces.
    null: Datum<'static>,
    absent: Option<AbsentKeys<'a>>,
    values: Values<'a>,
}

/// An array's downcast values.
enum Values<'a> {
    Null,
    Bool(&'a BooleanArray),
    Int(&'a [i64]),
    Float(&'a [f64]),
    Float32(&'a [f32]),
    Text(&'a LargeStringArray),
    Bytes(&'a LargeBinaryArray),
    Decimal(&'a [i128], i8),
    Date(&'a [i32]),
    Timestamp {
        values: &'a [i64],
        nanos_per_unit: i128,
        has_zone: bool,
    },
    /// Any other scalar type, handled on the slow path.
    Rare(&'a View),
    Record(Vec<(&'a str, Cells<'a>)>),
    Entries(Vec<(&'a str, Cells<'a>)>),
    List(&'a [i64], Box<Cells<'a>>),
    Map(&'a [i32], Box<[Cells<'a>; 2]>),
    Pair(&'a [i64], Box<[Cells<'a>; 2]>),
    Kinds(&'a UnionArray, Vec<(i8, Cells<'a>)>),
    Choices(Vec<(usize, Cells<'a>)>),
    Branches(Vec<(usize, Cells<'a>)>),
    NanAsNull(Box<Cells<'a>>),
}

type Take<'a> = &'a mut dyn FnMut(Datum<'_>) -> EncodeResult;

impl<'a> Cells<'a> {
    pub(super) fn new(view: &'a View, column: &'a ArrayRef) -> Cells<'a> {
        if let View::NullAsNan(inner) = view {
            return Cells { null: Datum::Float(f64::NAN), ..Cells::new(inner, column) };
        }
        let absent = absent_id(column.data_type())
            .map(|absent_type_id| AbsentKeys { absent_type_id, cell_type_ids: column.as_union().type_ids() });
        Cells { column, nulls: column.nulls(), null: Datum::Null, absent, values: Values::new(view, column) }
    }

    /// Returns each field's name and cells, if this is a record array without nulls.
    pub(super) fn fields(&self) -> Option<&[(&'a str, Cells<'a>)]> {
        match &self.values {
            Values::Record(fields) if self.nulls.is_none() => Some(fields),
            _ => None,
        }
    }

    /// Returns whether this field is missing from the dict in `row`.
    #[inline(always)]
    pub(super) fn is_absent(&self, row: usize) -> bool {
        self.absent.is_some_and(|absent| absent.cell_type_ids[row] == absent.absent_type_id)
    }

    pub(super) fn is_null(&self, row: usize) -> bool {
        is_null(self.column, row)
    }

    /// Calls `take` with the value in `row`. Inlined into the per-cell loops, so that common types need no extra call.
    #[inline(always)]
    pub(super) fn cell(&self, row: usize, mut take: impl FnMut(Datum<'_>) -> EncodeResult) -> EncodeResult {
        let datum = match &self.values {
            _ if self.nulls.is_some_and(|nulls| nulls.is_null(row)) => self.null,
            Values::Null => self.null,
            Values::Bool(values) => Datum::Bool(values.value(row)),
            Values::Int(values) => Datum::Int(values[row].into()),
            Values::Float(values) => Datum::Float(values[row]),
            Values::Float32(values) => Datum::Float(values[row].into()),
            Values::Text(values) => Datum::Text(values.value(row)),
            Values::Bytes(values) => Datum::Bytes(values.value(row)),
            Values::Decimal(values, scale) => Datum::Decimal(values[row], *scale),
            Values::Date(values) => Datum::Date(i128::from(values[row]) * DAY),
            Values::Timestamp { values, nanos_per_unit, has_zone } => {
                Datum::Timestamp { nanos: i128::from(values[row]) * nanos_per_unit, has_zone: *has_zone }
            }
            _ => return self.uncommon_cell(row, &mut take),
        };
        take(datum)
    }

    /// Calls `take` with the value in `row`, for the nested and rare types that `cell` does not handle inline.
    #[inline(never)]
    fn uncommon_cell(&self, row: usize, take: Take<'_>) -> EncodeResult {
        let range = |ends: &[i64]| ends[row] as usize..ends[row + 1] as usize;
        match &self.values {
            Values::Record(fields) => take(Datum::Map(&Row { fields, row, skips_nulls: false }, "")),
            Values::Entries(fields) => take(Datum::Map(&Row { fields, row, skips_nulls: true }, "")),
            Values::List(ends, items) => take(Datum::List(&Items(items, range(ends)))),
            Values::Map(ends, pair) => take(Datum::Map(&Entries(pair, ends[row] as usize..ends[row + 1] as usize), "")),
            Values::Pair(ends, pair) => take(Datum::List(&Pair(pair, range(ends)))),
            Values::Kinds(union, kinds) => match kinds.iter().find(|(id, _)| *id == union.type_id(row)) {
                Some((_, cells)) => cells.cell(union.value_offset(row), take),
                None => self.mismatched_cell(row, take),
            },
            Values::Choices(choices) => take(Datum::Choices(&Choices(choices, row))),
            Values::Branches(branches) => {
                let mut set = branches.iter().filter(|(_, cells)| !cells.is_null(row));
                match (set.next(), set.next()) {
                    (None, _) => take(Datum::Null),
                    (Some(only), None) => take(Datum::Choices(&Choices(std::slice::from_ref(only), row))),
                    _ => take(Datum::Other("an object in which two branches of a union have a value")),
                }
            }
            Values::NanAsNull(_) if is_nan(self.column, row) => take(Datum::Null),
            Values::NanAsNull(cells) => cells.cell(row, take),
            Values::Rare(view) => self.viewed_cell(view, row, take),
            _ => self.mismatched_cell(row, take),
        }
    }

    /// Returns `rows` as a slice, if they are all floats and none is null or NaN.
    fn vector(&self, rows: Range<usize>) -> Option<Vector<'a>> {
        let vector = match &self.values {
            Values::Float32(values) => Vector::Float32(&values[rows.clone()]),
            Values::Float(values) => Vector::Float64(&values[rows.clone()]),
            Values::NanAsNull(cells) => return cells.vector(rows),
            Values::Choices(choices) => return choices.first()?.1.vector(rows),
            _ => return None,
        };
        let has_null = self.nulls.is_some_and(|nulls| nulls.slice(rows.start, rows.len()).null_count() > 0);
        (!has_null && !vector.has_nan()).then_some(vector)
    }

    /// Calls `take` with the value in `row`, interpreting the column's physical type as `view` specifies.
    fn viewed_cell(&self, view: &View, row: usize, take: Take<'_>) -> EncodeResult {
        use DataType::*;
        let column = self.column;
        let integer = || match column.data_type() {
            Int32 => i128::from(column.as_primitive::<Int32Type>().value(row)),
            UInt64 => column.as_primitive::<UInt64Type>().value(row).into(),
            _ => column.as_primitive::<Int64Type>().value(row).into(),
        };

        match (view, column.data_type()) {
            (View::Single(Time32(unit) | Time64(unit)), Int32 | Int64) => {
                take(Datum::Time(integer() * nanos(1, *unit)))
            }
            (View::Single(Duration(unit)), Int64) => take(Datum::Duration(integer() * nanos(1, *unit))),
            (View::Single(_) | View::Key, Int32 | UInt64) => take(Datum::Int(integer())),
            (View::Single(_) | View::Key, Decimal256(..)) => take(Datum::Digits(&self.display_text(row))),
            (View::Single(_), Interval(IntervalUnit::MonthDayNano)) => {
                let interval = column.as_primitive::<IntervalMonthDayNanoType>().value(row);
                match interval.months {
                    // A month has no fixed length, so only an interval without months is a duration.
                    0 => take(Datum::Duration(i128::from(interval.days) * DAY + i128::from(interval.nanoseconds))),
                    _ => self.mismatched_cell(row, take),
                }
            }
            (View::Json, LargeUtf8) => take(Datum::Json(column.as_string::<i64>().value(row))),
            (View::Uuid, LargeBinary) => take(Datum::Uuid(column.as_binary::<i64>().value(row))),
            (View::ShortFloat, Float64) => take(short_float(column.as_primitive::<Float64Type>().value(row) as f32)),
            (View::ShortFloat, Float32) => take(short_float(column.as_primitive::<Float32Type>().value(row))),
            (View::Utf8, LargeBinary) => match str::from_utf8(column.as_binary::<i64>().value(row)) {
                Ok(text) => take(Datum::Text(text)),
                Err(_) => take(Datum::Other("not UTF-8")),
            },
            (View::Constant, Int64 | UInt64) => take(Datum::Constant(integer())),
            (View::Presence, Boolean) => {
                if column.as_boolean().value(row) {
                    take(Datum::Map(&Row { fields: &[], row, skips_nulls: false }, ""))
                } else {
                    take(Datum::Other("false, and a message without fields must be true, or null if it is missing"))
                }
            }
            (View::Text(source_type), _) => match as_text(column, row, source_type) {
                Ok(text) => take(text.as_deref().map_or(Datum::Null, Datum::Text)),
                Err(problem) => take(Datum::Other(&format!("a value that cannot be converted to text ({problem})"))),
            },
            _ if self.is_null(row) => take(Datum::Null),
            _ => self.mismatched_cell(row, take),
        }
    }

    /// Calls `take` with a description of a cell that matches no schema type.
    #[cold]
    fn mismatched_cell(&self, row: usize, take: Take<'_>) -> EncodeResult {
        take(Datum::Other(&self.display_text(row)))
    }

    fn display_text(&self, row: usize) -> String {
        array_value_to_string(self.column, row).unwrap_or_default()
    }
}

impl<'a> Values<'a> {
    /// Downcasts `column` once for its `view`, so that reading a row needs no type checks. Other combinations become
    /// `Rare`, which is resolved row by row.
    fn new(view: &'a View, column: &'a ArrayRef) -> Values<'a> {
        use DataType::*;
        let longs = || &column.as_primitive::<Int64Type>().values()[..];
        let members = |members: &'a [Member]| {
            let fields = column.as_struct().columns();
            members
                .iter()
                .map(|member| (member.name.as_str(), Cells::new(&member.view, &fields[member.index])))
                .collect::<Vec<_>>()
        };

        match (view, column.data_type()) {
            (View::Null, _) | (_, Null) => Values::Null,
            (View::NanAsNull(inner), _) => Values::NanAsNull(Box::new(Cells::new(inner, column))),
            (View::Choices(choices), _) => {
                Values::Choices(choices.iter().map(|(index, view)| (*index, Cells::new(view, column))).collect())
            }
            (View::Single(Date32), Int32) => Values::Date(column.as_primitive::<Int32Type>().values()),
            (View::Single(Date64), Int64) => {
                Values::Timestamp { values: longs(), nanos_per_unit: nanos(1, TimeUnit::Millisecond), has_zone: false }
            }
            (View::Single(Timestamp(unit, zone)), Int64) => {
                Values::Timestamp { values: longs(), nanos_per_unit: nanos(1, *unit), has_zone: zone.is_some() }
            }
            (View::Single(Time64(_) | Duration(_)), _) => Values::Rare(view),
            (View::Single(_) | View::Key, Boolean) => Values::Bool(column.as_boolean()),
            (View::Single(_) | View::Key, Int64) => Values::Int(longs()),
            (View::Single(_) | View::Key, Float64) => Values::Float(column.as_primitive::<Float64Type>().values()),
            (View::Single(_) | View::Key, Float32) => Values::Float32(column.as_primitive::<Float32Type>().values()),
            (View::Single(_) | View::Key, LargeUtf8) => Values::Text(column.as_string()),
            (View::Single(_) | View::Key, LargeBinary) => Values::Bytes(column.as_binary()),
            (View::Single(_) | View::Key, Decimal128(_, scale)) => {
                Values::Decimal(column.as_primitive::<Decimal128Type>().values(), *scale)
            }
            (View::Key, Union(kinds, _)) => {
                let union = column.as_union();
                Values::Kinds(union, kinds.iter().map(|(id, _)| (id, Cells::new(view, union.child(id)))).collect())
            }
            (View::Kinds(kinds), Union(..)) => {
                let union = column.as_union();
                let children = kinds.iter().map(|(id, child_view)| (*id, Cells::new(child_view, union.child(*id))));
                Values::Kinds(union, children.collect())
            }
            (View::Record(fields), Struct(_)) => Values::Record(members(fields)),
            (View::Entries(fields), Struct(_)) => Values::Entries(members(fields)),
            (View::Branches(branches), Struct(_)) => {
                let pairs = branches.iter().zip(column.as_struct().columns());
                Values::Branches(pairs.map(|((index, view), field)| (*index, Cells::new(view, field))).collect())
            }
            (View::List(item), LargeList(_)) => {
                let lists = column.as_list::<i64>();
                Values::List(lists.value_offsets(), Box::new(Cells::new(item, lists.values())))
            }
            (View::Pair(value), LargeList(_)) => {
                let lists = column.as_list::<i64>();
                let pair = [Cells::new(&KEY, lists.values()), Cells::new(value, lists.values())];
                Values::Pair(lists.value_offsets(), Box::new(pair))
            }
            (View::Map(views), Map(..)) => {
                let maps = column.as_map();
                let pair = [Cells::new(&views[0], maps.keys()), Cells::new(&views[1], maps.values())];
                Values::Map(maps.value_offsets(), Box::new(pair))
            }
            _ => Values::Rare(view),
        }
    }
}

static KEY: View = View::Key;

/// One row of a table or struct array.
struct Row<'a, 'c> {
    fields: &'a [(&'c str, Cells<'c>)],
    row: usize,
    skips_nulls: bool,
}

impl CompositeDatum for Row<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        for (name, cells) in self.fields {
            let is_left_out = cells.is_absent(self.row) || self.skips_nulls && cells.is_null(self.row);
            if !is_left_out {
                cells.cell(self.row, |cell| each(Datum::Text(name), cell))?;
            }
        }
        Ok(())
    }
}

/// The items of a list.
struct Items<'a, 'c>(&'a Cells<'c>, Range<usize>);

impl CompositeDatum for Items<'_, '_> {
    fn vector(&self) -> Option<Vector<'_>> {
        self.0.vector(self.1.clone())
    }

    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        self.1.clone().try_for_each(|row| self.0.cell(row, |item| each(Datum::Null, item)))
    }
}

/// The keys and the values of a map.
struct Entries<'a, 'c>(&'a [Cells<'c>; 2], Range<usize>);

impl CompositeDatum for Entries<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        let [keys, values] = self.0;
        self.1.clone().try_for_each(|row| keys.cell(row, |key| values.cell(row, |value| each(key, value))))
    }
}

/// A key-value pair stored as a list, with the key first.
struct Pair<'a, 'c>(&'a [Cells<'c>; 2], Range<usize>);

impl CompositeDatum for Pair<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        let Pair(pair, rows) = self;
        rows.clone().try_for_each(|row| pair[usize::from(row > rows.start)].cell(row, |item| each(Datum::Null, item)))
    }
}

/// A cell that may match several union branches. See [`Datum::Choices`].
struct Choices<'a, 'c>(&'a [(usize, Cells<'c>)], usize);

impl CompositeDatum for Choices<'_, '_> {
    fn each(&self, each: EntryVisitor<'_>) -> EncodeResult {
        let mut first = None;
        for (at, cells) in self.0 {
            let Err(problem) = cells.cell(self.1, |cell| each(Datum::Int(*at as i128), cell)) else { return Ok(()) };
            first.get_or_insert(problem);
        }
        Err(first.unwrap_or_else(|| " matches no branch of its union".to_owned()))
    }
}
