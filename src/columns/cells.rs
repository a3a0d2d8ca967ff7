//! Decodes plain objects without a tape: their fields are numbers, texts, true, false, null, and lists and objects of these.
//! That is several times as fast, and most records are such objects.
//!
//! It accepts only what it decodes to the same cells as the other decoders. For anything else, such as columns of times,
//! misfits and mistakes, [`Plain::push`] returns false, and they decode the value.

use std::collections::HashMap;
use std::mem::{replace, take};
use std::sync::Arc;

use arrow_array::{
    ArrayRef, BooleanArray, Float64Array, Int64Array, ListArray, NullArray, RecordBatch, StringArray, StructArray,
};
use arrow_buffer::{BooleanBufferBuilder, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Fields, SchemaRef};
use memchr::memchr2;

use super::number;
use super::tokens::{Lead, Value};
use crate::modes::Inferred;

/// The number of fields from which their names are looked up in a hash table.
const MANY: usize = 16;
/// The largest number of fields whose order is remembered.
const MAX_EXPECTED: usize = 4096;

/// Reads a double.
type Double = fn(&str) -> Option<f64>;

/// The cells of a column.
enum Cells {
    Nothing,
    Booleans(BooleanBufferBuilder),
    Integers(Vec<i64>),
    Doubles(Vec<f64>),
    /// All bytes, and the end of each text.
    Texts(Vec<u8>, Vec<i32>),
    /// All items, and the end of each list.
    Lists(FieldRef, Box<PlainColumn>, Vec<i32>),
    Objects(Fields, Box<Object>),
}

struct PlainColumn {
    /// Its name in quotes, as it is in the objects.
    quoted: Vec<u8>,
    cells: Cells,
    rows: usize,
    /// Ends with the last null.
    nulls: NullBufferBuilder,
}

/// The columns of an object.
struct Object {
    columns: Vec<PlainColumn>,
    by_name: HashMap<Vec<u8>, usize>,
    /// The fields of the last objects in their order, each with its column if it has one. Most objects have the same.
    expected: Vec<(Lead, Option<usize>)>,
    /// Whether a field without a column must be reported.
    notes_others: bool,
}

/// The decoder; see the module.
pub(super) struct Plain {
    schema: SchemaRef,
    object: Object,
    double: Double,
    rows: usize,
    /// The size of the values.
    size: usize,
}

impl PlainColumn {
    fn new(field: &Field, inferred: Inferred) -> Option<PlainColumn> {
        let cells = match field.data_type() {
            DataType::Null => Cells::Nothing,
            DataType::Boolean => Cells::Booleans(BooleanBufferBuilder::new(0)),
            DataType::Int64 => Cells::Integers(Vec::new()),
            DataType::Float64 => Cells::Doubles(Vec::new()),
            DataType::Utf8 => Cells::Texts(Vec::new(), vec![0]),
            DataType::List(item) => Cells::Lists(item.clone(), Box::new(PlainColumn::new(item, inferred)?), vec![0]),
            DataType::Struct(fields) => {
                Cells::Objects(fields.clone(), Box::new(Object::new(fields, inferred, inferred != Inferred::No)?))
            }
            _ => return None,
        };
        let has_escapes = field.name().bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\');
        let quoted = format!("\"{}\"", field.name()).into_bytes();
        let nulls = NullBufferBuilder::new(0);
        (field.is_nullable() && !has_escapes).then_some(PlainColumn { quoted, cells, rows: 0, nulls })
    }

    fn push_null(&mut self) {
        match &mut self.cells {
            Cells::Nothing => {}
            Cells::Booleans(cells) => cells.append(false),
            Cells::Integers(cells) => cells.push(0),
            Cells::Doubles(cells) => cells.push(0.0),
            Cells::Texts(_, ends) | Cells::Lists(_, _, ends) => ends.push(ends.last().copied().unwrap_or(0)),
            Cells::Objects(_, object) => object.fill(self.rows),
        }
        self.nulls.append_n_non_nulls(self.rows - self.nulls.len());
        self.nulls.append_null();
        self.rows += 1;
    }

    /// Reads the next value into the column.
    #[inline(always)]
    fn read(&mut self, value: &mut Value<'_>, double: Double) -> Option<()> {
        match (value.token()?, &mut self.cells) {
            (b'-' | b'0'..=b'9', Cells::Integers(cells)) => {
                cells.push(value.short_integer().or_else(|| number::integer(value.number()?)?.try_into().ok())?);
            }
            (b'"', Cells::Texts(bytes, ends)) => {
                value.text(bytes)?;
                ends.push(i32::try_from(bytes.len()).ok()?);
            }
            (b'-' | b'0'..=b'9', Cells::Doubles(cells)) => cells.push(double(value.number()?)?),
            (b'n', _) => {
                value.literal("null")?;
                self.push_null();
                return Some(());
            }
            (b't', Cells::Booleans(cells)) => {
                value.literal("true")?;
                cells.append(true);
            }
            (b'f', Cells::Booleans(cells)) => {
                value.literal("false")?;
                cells.append(false);
            }
            (b'[', Cells::Lists(_, items, ends)) => {
                items.read_items(value, double)?;
                ends.push(i32::try_from(items.rows).ok()?);
            }
            (b'{', Cells::Objects(_, object)) => object.read(value, self.rows, double)?,
            _ => return None,
        }
        self.rows += 1;
        Some(())
    }

    /// Reads the items of a list into the column.
    #[inline(never)]
    fn read_items(&mut self, value: &mut Value<'_>, double: Double) -> Option<()> {
        value.take(b'[')?;
        let mut is_open = value.token()? != b']';
        while is_open {
            self.read(value, double)?;
            is_open = value.token()? != b']';
            if is_open {
                value.take(b',')?;
            }
        }
        value.take(b']')
    }

    /// Drops the rows after these, and what was read of an incomplete one.
    fn truncate(&mut self, rows: usize) {
        let last_of = |ends: &mut Vec<i32>| {
            ends.truncate(rows + 1);
            ends.last().map_or(0, |end| *end as usize)
        };
        match &mut self.cells {
            Cells::Nothing => {}
            Cells::Booleans(cells) => cells.truncate(rows),
            Cells::Integers(cells) => cells.truncate(rows),
            Cells::Doubles(cells) => cells.truncate(rows),
            Cells::Texts(bytes, ends) => bytes.truncate(last_of(ends)),
            Cells::Lists(_, items, ends) => items.truncate(last_of(ends)),
            Cells::Objects(_, object) => object.truncate(rows),
        }
        self.nulls.truncate(rows.min(self.nulls.len()));
        self.rows = rows;
    }

    /// Returns the cells as an array, and begins again.
    fn take(&mut self) -> Result<ArrayRef, ArrowError> {
        let rows = take(&mut self.rows);
        self.nulls.append_n_non_nulls(rows - self.nulls.len());
        let nulls = self.nulls.finish();
        let offsets = |ends: &mut Vec<i32>| OffsetBuffer::new(replace(ends, vec![0]).into());
        Ok(match &mut self.cells {
            Cells::Nothing => Arc::new(NullArray::new(rows)),
            Cells::Booleans(cells) => Arc::new(BooleanArray::new(cells.finish(), nulls)),
            Cells::Integers(cells) => Arc::new(Int64Array::try_new(take(cells).into(), nulls)?),
            Cells::Doubles(cells) => Arc::new(Float64Array::try_new(take(cells).into(), nulls)?),
            Cells::Texts(bytes, ends) => Arc::new(StringArray::try_new(offsets(ends), take(bytes).into(), nulls)?),
            Cells::Lists(item, items, ends) => {
                Arc::new(ListArray::try_new(item.clone(), offsets(ends), items.take()?, nulls)?)
            }
            Cells::Objects(fields, object) => Arc::new(StructArray::try_new(fields.clone(), object.take()?, nulls)?),
        })
    }
}

impl Object {
    fn new(fields: &Fields, inferred: Inferred, notes_others: bool) -> Option<Object> {
        let columns: Vec<_> = fields.iter().map(|field| PlainColumn::new(field, inferred)).collect::<Option<_>>()?;
        let names = columns.iter().enumerate().rev().map(|(index, column)| (column.quoted.clone(), index));
        let by_name = if columns.len() < MANY { HashMap::new() } else { names.collect() };
        (!columns.is_empty()).then(|| Object { columns, by_name, expected: Vec::new(), notes_others })
    }

    /// Reads an object into this row.
    #[inline(never)]
    fn read(&mut self, value: &mut Value<'_>, row: usize, double: Double) -> Option<()> {
        value.take(b'{')?;
        let (mut filled, mut guess) = (0, 0);
        for position in 0.. {
            let column = match self.expected.get(position) {
                Some((lead, column)) if lead.skip(value) => *column,
                _ if value.token()? == b'}' => break,
                _ => self.read_lead(value, position, guess)?,
            };
            match column {
                Some(index) => {
                    let column = &mut self.columns[index];
                    // Of two fields with the same name, the last one counts.
                    (column.rows == row).then_some(())?;
                    column.read(value, double)?;
                    (filled, guess) = (filled + 1, index + 1);
                }
                None => value.skip(0)?,
            }
        }
        value.take(b'}')?;
        if filled < self.columns.len() {
            self.fill(row);
        }
        Some(())
    }

    /// Reads up to the value of a field that was not expected, and expects it in the next object. Returns its column.
    fn read_lead(&mut self, value: &mut Value<'_>, position: usize, guess: usize) -> Option<Option<usize>> {
        let start = value.text.as_bytes().get(..value.at)?.trim_ascii_end().len();
        if position > 0 {
            value.take(b',')?;
        }
        let column = self.find(value, guess)?;
        value.take(b':')?;
        if position == self.expected.len() && position < MAX_EXPECTED {
            self.expected.push(Default::default());
        }
        if let Some(expected) = self.expected.get_mut(position) {
            expected.0.set(&value.text.as_bytes()[start..value.at]);
            expected.1 = column;
        }
        Some(column)
    }

    /// Reads the name of a field. Returns its column, if it has one.
    #[inline]
    fn find(&self, value: &mut Value<'_>, guess: usize) -> Option<Option<usize>> {
        value.token()?;
        let rest = value.rest();
        // Fields are usually in the same order.
        if let Some(column) = self.columns.get(guess)
            && rest.starts_with(&column.quoted)
        {
            value.at += column.quoted.len();
            return Some(Some(guess));
        }
        let end = memchr2(b'"', b'\\', rest.strip_prefix(b"\"")?)? + 1;
        let quoted = rest.get(..=end).filter(|quoted| quoted.ends_with(b"\""))?;
        value.at += quoted.len();
        let known = match self.columns.len() < MANY {
            true => self.columns.iter().position(|column| column.quoted == quoted),
            false => self.by_name.get(quoted).copied(),
        };
        (known.is_some() || !self.notes_others).then_some(known)
    }

    /// Adds null to the columns that lack this row.
    fn fill(&mut self, row: usize) {
        self.columns.iter_mut().filter(|column| column.rows == row).for_each(PlainColumn::push_null);
    }

    fn truncate(&mut self, rows: usize) {
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }

    fn take(&mut self) -> Result<Vec<ArrayRef>, ArrowError> {
        self.columns.iter_mut().map(PlainColumn::take).collect()
    }
}

impl Plain {
    /// Creates a decoder for these columns; `None` if one of them has another type.
    pub(super) fn new(schema: &SchemaRef, inferred: Inferred) -> Option<Plain> {
        Some(Plain {
            schema: schema.clone(),
            object: Object::new(schema.fields(), inferred, inferred == Inferred::Fields)?,
            double: if inferred == Inferred::No { number::nearest } else { number::double },
            rows: 0,
            size: 0,
        })
    }

    /// Creates a decoder for values with a schema, whose fractions are not rounded. Their nested fields may need conversions
    /// that the columns do not show, so it is `None` for those.
    pub(super) fn exact(schema: &SchemaRef, inferred: Inferred) -> Option<Plain> {
        let is_flat = schema.fields().iter().all(|field| !field.data_type().is_nested());
        Plain::new(schema, inferred).filter(|_| is_flat).map(|plain| Plain { double: number::exact, ..plain })
    }

    /// Returns the size of the values so far.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Decodes a record's value. Returns false, and changes nothing, if it is not a plain object that fits the columns.
    #[inline]
    pub(super) fn push(&mut self, value: Option<&[u8]>) -> bool {
        match value {
            None => self.object.fill(self.rows),
            Some(value) if self.read(value).is_some() => self.size += value.len(),
            Some(_) => {
                self.object.truncate(self.rows);
                return false;
            }
        }
        self.rows += 1;
        true
    }

    fn read(&mut self, value: &[u8]) -> Option<()> {
        let mut value = Value { text: simdutf8::basic::from_utf8(value).ok()?, at: 0 };
        self.object.read(&mut value, self.rows, self.double)?;
        value.token().is_none().then_some(())
    }

    /// Returns the decoded rows, and begins again; `None` if there are none.
    pub(super) fn take(&mut self) -> Option<Result<RecordBatch, ArrowError>> {
        self.size = 0;
        if take(&mut self.rows) == 0 {
            return None;
        }
        Some(self.object.take().and_then(|columns| RecordBatch::try_new(self.schema.clone(), columns)))
    }
}
