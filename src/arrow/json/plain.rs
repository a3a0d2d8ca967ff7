//! Decodes plain objects without a tape: their fields are numbers, texts, true, false and null. That is several times as
//! fast, and most records are such objects.
//!
//! It accepts only what it decodes to the same cells as the other decoders. For anything else, such as columns of nested
//! objects, misfits and mistakes, [`Plain::push`] returns false, and they decode the value.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, NullArray, RecordBatch, StringArray};
use arrow_buffer::{BooleanBufferBuilder, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, SchemaRef};
use memchr::memchr2;

use super::number;
use super::tokens::{Lead, Value};
use crate::modes::Inferred;

/// The number of fields from which their names are looked up in a hash table.
const MANY: usize = 16;
/// The largest number of fields whose order is remembered.
const MAX_EXPECTED: usize = 4096;

/// The cells of a column.
enum Cells {
    Nothing,
    Booleans(BooleanBufferBuilder),
    Integers(Vec<i64>),
    Doubles(Vec<f64>),
    /// All bytes, and the end of each text.
    Texts(Vec<u8>, Vec<i32>),
}

struct PlainColumn {
    /// Its name in quotes, as it is in the objects.
    quoted: Vec<u8>,
    cells: Cells,
    nulls: NullBufferBuilder,
}

/// The decoder; see the module.
pub(super) struct Plain {
    schema: SchemaRef,
    columns: Vec<PlainColumn>,
    by_name: HashMap<Vec<u8>, usize>,
    /// The fields of the last objects in their order, each with its column if it has one. Most objects have the same.
    expected: Vec<(Lead, Option<usize>)>,
    /// Reads a double.
    double: fn(&str) -> Option<f64>,
    /// Whether a field without a column must be reported.
    notes_others: bool,
    rows: usize,
    /// The size of the values.
    size: usize,
}

impl PlainColumn {
    fn new(name: &str, kind: &DataType) -> Option<PlainColumn> {
        let cells = match kind {
            DataType::Null => Cells::Nothing,
            DataType::Boolean => Cells::Booleans(BooleanBufferBuilder::new(0)),
            DataType::Int64 => Cells::Integers(Vec::new()),
            DataType::Float64 => Cells::Doubles(Vec::new()),
            DataType::Utf8 => Cells::Texts(Vec::new(), vec![0]),
            _ => return None,
        };
        let has_escapes = name.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\');
        let quoted = format!("\"{name}\"").into_bytes();
        (!has_escapes).then(|| PlainColumn { quoted, cells, nulls: NullBufferBuilder::new(0) })
    }

    fn push_null(&mut self) {
        match &mut self.cells {
            Cells::Nothing => {}
            Cells::Booleans(cells) => cells.append(false),
            Cells::Integers(cells) => cells.push(0),
            Cells::Doubles(cells) => cells.push(0.0),
            Cells::Texts(bytes, ends) => ends.push(bytes.len() as i32),
        }
        self.nulls.append_null();
    }

    /// Reads the next value into the column.
    #[inline]
    fn read(&mut self, value: &mut Value<'_>, double: fn(&str) -> Option<f64>) -> Option<()> {
        match (value.token()?, &mut self.cells) {
            (b'n', _) => {
                value.literal("null")?;
                self.push_null();
                return Some(());
            }
            (b'"', Cells::Texts(bytes, ends)) => {
                value.text(bytes)?;
                ends.push(i32::try_from(bytes.len()).ok()?);
            }
            (b'-' | b'0'..=b'9', Cells::Integers(cells)) => {
                cells.push(value.short_integer().or_else(|| number::integer(value.number()?)?.try_into().ok())?);
            }
            (b'-' | b'0'..=b'9', Cells::Doubles(cells)) => cells.push(double(value.number()?)?),
            (b't', Cells::Booleans(cells)) => {
                value.literal("true")?;
                cells.append(true);
            }
            (b'f', Cells::Booleans(cells)) => {
                value.literal("false")?;
                cells.append(false);
            }
            _ => return None,
        }
        self.nulls.append_non_null();
        Some(())
    }

    fn truncate(&mut self, rows: usize) {
        match &mut self.cells {
            Cells::Nothing => {}
            Cells::Booleans(cells) => cells.truncate(rows),
            Cells::Integers(cells) => cells.truncate(rows),
            Cells::Doubles(cells) => cells.truncate(rows),
            Cells::Texts(bytes, ends) => {
                ends.truncate(rows + 1);
                bytes.truncate(ends.last().map_or(0, |end| *end as usize));
            }
        }
        self.nulls.truncate(rows);
    }

    /// Returns the cells as an array, and begins again.
    fn take(&mut self, rows: usize) -> Result<ArrayRef, ArrowError> {
        let nulls = self.nulls.finish();
        Ok(match &mut self.cells {
            Cells::Nothing => Arc::new(NullArray::new(rows)),
            Cells::Booleans(cells) => Arc::new(BooleanArray::new(cells.finish(), nulls)),
            Cells::Integers(cells) => Arc::new(Int64Array::try_new(std::mem::take(cells).into(), nulls)?),
            Cells::Doubles(cells) => Arc::new(Float64Array::try_new(std::mem::take(cells).into(), nulls)?),
            Cells::Texts(bytes, ends) => {
                let ends = OffsetBuffer::new(std::mem::replace(ends, vec![0]).into());
                Arc::new(StringArray::try_new(ends, std::mem::take(bytes).into(), nulls)?)
            }
        })
    }
}

impl Plain {
    /// Creates a decoder for these columns; `None` if one of them has another type.
    pub(super) fn new(schema: &SchemaRef, inferred: Inferred) -> Option<Plain> {
        let columns = schema.fields().iter().map(|field| PlainColumn::new(field.name(), field.data_type()));
        let columns: Vec<PlainColumn> = columns.collect::<Option<_>>()?;
        let names = columns.iter().enumerate().rev().map(|(index, column)| (column.quoted.clone(), index));
        let by_name = if columns.len() < MANY { HashMap::new() } else { names.collect() };
        (!columns.is_empty()).then(|| Plain {
            schema: schema.clone(),
            columns,
            by_name,
            expected: Vec::new(),
            double: if inferred == Inferred::No { number::nearest } else { number::double },
            notes_others: inferred == Inferred::Fields,
            rows: 0,
            size: 0,
        })
    }

    /// Returns the same decoder for values with a schema, whose fractions are not rounded.
    pub(super) fn exact(self) -> Plain {
        Plain { double: number::exact, ..self }
    }

    /// Returns the size of the values so far.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Decodes a record's value. Returns false, and changes nothing, if it is not a plain object that fits the columns.
    #[inline]
    pub(super) fn push(&mut self, value: Option<&[u8]>) -> bool {
        let Some(filled) = value.map_or(Some(0), |value| self.read(value)) else {
            self.columns.iter_mut().for_each(|column| column.truncate(self.rows));
            return false;
        };
        self.rows += 1;
        self.size += value.map_or(0, <[u8]>::len);
        if filled < self.columns.len() {
            self.columns.iter_mut().filter(|column| column.nulls.len() < self.rows).for_each(PlainColumn::push_null);
        }
        true
    }

    /// Reads an object. Returns how many columns it has filled.
    fn read(&mut self, value: &[u8]) -> Option<usize> {
        let mut value = Value { text: std::str::from_utf8(value).ok()?, at: 0 };
        value.take(b'{')?;
        let (mut filled, mut guess) = (0, 0);
        for position in 0.. {
            let column = match self.expected.get(position) {
                Some((lead, column)) if lead.skip(&mut value) => *column,
                _ if value.token()? == b'}' => break,
                _ => self.read_lead(&mut value, position, guess)?,
            };
            match column {
                Some(index) => {
                    let column = &mut self.columns[index];
                    // Of two fields with the same name, the last one counts.
                    (column.nulls.len() == self.rows).then_some(())?;
                    column.read(&mut value, self.double)?;
                    (filled, guess) = (filled + 1, index + 1);
                }
                None => value.skip(0)?,
            }
        }
        value.take(b'}')?;
        value.token().is_none().then_some(filled)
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

    /// Returns the decoded rows, and begins again; `None` if there are none.
    pub(super) fn take(&mut self) -> Option<Result<RecordBatch, ArrowError>> {
        let rows = std::mem::take(&mut self.rows);
        self.size = 0;
        if rows == 0 {
            return None;
        }
        let columns: Result<_, _> = self.columns.iter_mut().map(|column| column.take(rows)).collect();
        Some(columns.and_then(|columns| RecordBatch::try_new(self.schema.clone(), columns)))
    }
}
