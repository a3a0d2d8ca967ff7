//! Decodes values that are JSON objects to typed columns, one value after the other.
//!
//! A field that does not fit its column is null, and is reported. A value that is no object is null in all columns.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::take;
use std::sync::Arc;

use arrow_array::ArrayRef;
use arrow_schema::{ArrowError, Schema, SchemaRef};
use strandline_json::Reader;

use crate::cells::{Notes, Object};
use crate::modes::SchemaOrigin;
use crate::scalars::Rules;
use crate::values::{data, explained};

/// The largest number of fields without a column that are counted.
const MAX_LEFT_OUT: usize = 1_000;

/// Collects the columns of values.
pub struct JsonBuilder {
    object: Object,
    notes: Notes,
    rows: usize,
    size: usize,
    bad: Vec<BadValue>,
    left_out: BTreeMap<String, u64>,
}

/// A value that cannot be decoded, which is null in every column; or one invalid field, which alone is null.
#[derive(Debug)]
pub struct BadValue {
    /// The index of the value.
    pub row: usize,
    /// The whole value.
    pub bytes: Vec<u8>,
    /// What is wrong.
    pub reason: MismatchReason,
}

/// Why a value is invalid.
#[derive(Debug)]
pub enum MismatchReason {
    /// The whole value is invalid: for example, it is not a JSON object.
    Value(String),
    /// A field does not fit its column.
    Field(TypeMismatch),
}

impl fmt::Display for MismatchReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MismatchReason::Value(reason) => f.write_str(reason),
            MismatchReason::Field(TypeMismatch { field, value, problem, .. }) => {
                write!(f, "{field} = {value}, {problem}")
            }
        }
    }
}

/// A value that does not fit its column.
#[derive(Debug, Clone)]
pub struct TypeMismatch {
    /// The path of the field: `order.price`.
    pub field: String,
    /// The value as JSON, or its beginning.
    pub value: String,
    /// Why it does not fit.
    pub problem: String,
    /// Whether no column can have the value: it is a text that is not UTF-8, or a malformed number.
    pub is_unreadable: bool,
}

/// The result of a [`JsonBuilder`].
#[derive(Debug)]
pub struct DecodedJson {
    /// The columns.
    pub columns: Vec<ArrayRef>,
    /// The invalid values, in the order of their rows.
    pub bad: Vec<BadValue>,
    /// If all fields are wanted: the fields without a column, and the number of records that have them.
    pub left_out: BTreeMap<String, u64>,
    /// The warnings about values that fit, and that probably mean something else.
    pub warnings: Vec<String>,
}

impl JsonBuilder {
    /// Creates a builder of the columns in `schema`, which has passed [`check`]. Without columns, values are only checked.
    pub fn new(schema: &Schema, inferred: SchemaOrigin) -> JsonBuilder {
        JsonBuilder::with(schema, Rules { inferred, has_schema: false })
    }

    /// Creates such a builder for values with a schema.
    pub fn exact(schema: &Schema, inferred: SchemaOrigin) -> JsonBuilder {
        JsonBuilder::with(schema, Rules { inferred, has_schema: true })
    }

    fn with(schema: &Schema, rules: Rules) -> JsonBuilder {
        let object = Object::new(schema.fields(), "", rules, rules.inferred == SchemaOrigin::Fields);
        JsonBuilder { object, notes: Notes::default(), rows: 0, size: 0, bad: Vec::new(), left_out: BTreeMap::new() }
    }

    /// Returns about how many bytes the values have used so far.
    pub fn copied(&self) -> usize {
        self.size
    }

    /// Adds the value of a record.
    pub fn push(&mut self, value: Option<&[u8]>) {
        let value = value.map_or(&b"null"[..], data);
        let read = self.read(value);
        if read.is_err() || !self.notes.is_empty() {
            self.report(value, read);
        }
        (self.rows, self.size) = (self.rows + 1, self.size + value.len());
    }

    /// Adds a value if each of its fields has a column of its own type. Returns whether it has.
    pub fn push_plain(&mut self, value: &[u8]) -> bool {
        self.notes.has_other_as_text = false;
        let is_plain = self.read(value).is_ok() && self.notes.is_empty() && !self.notes.has_other_as_text;
        match is_plain {
            true => (self.rows, self.size) = (self.rows + 1, self.size + value.len()),
            false => self.discard(),
        }
        is_plain
    }

    #[inline]
    fn read(&mut self, value: &[u8]) -> Result<(), String> {
        let mut json = Reader::new(value);
        let read = match json.peek() {
            Some(b'{') => self.object.read(&mut json, self.rows, &mut self.notes),
            Some(b'n') => json.literal(b"null").map(|()| self.object.fill(self.rows)),
            _ => json.skip().and(None),
        };
        if read.is_none() {
            return Err(self.notes.refusal.take().unwrap_or_else(|| json.error().to_string()));
        }
        match json.peek() {
            Some(b'{') => Err("it contains more than one object".to_owned()),
            _ => json.end().ok_or_else(|| json.error().to_string()),
        }
    }

    /// Drops what was read of the current value.
    fn discard(&mut self) {
        self.object.truncate(self.rows);
        self.notes.misfits.clear();
        self.notes.left_out.clear();
    }

    #[cold]
    fn report(&mut self, value: &[u8], read: Result<(), String>) {
        let row = self.rows;
        if let Err(reason) = read {
            self.discard();
            self.object.fill(row);
            self.bad.push(BadValue {
                row,
                bytes: value.to_vec(),
                reason: MismatchReason::Value(explained(value, reason)),
            });
        }
        // Only the first misfit of a value is shown with its bytes, so that memory does not grow with their product.
        let mut bytes = value;
        for (_, misfit) in self.notes.misfits.drain(..) {
            self.bad.push(BadValue { row, bytes: take(&mut bytes).to_vec(), reason: MismatchReason::Field(misfit) });
        }
        self.notes.left_out.drain(..).for_each(|field| count(&mut self.left_out, field, 1));
    }

    /// Returns the columns.
    ///
    /// # Errors
    /// A dictionary has more values than its keys can number.
    pub fn finish(self) -> Result<DecodedJson, ArrowError> {
        let JsonBuilder { object, notes, bad, left_out, .. } = self;
        Ok(DecodedJson { columns: object.finish()?, bad, left_out, warnings: Vec::from_iter(notes.warnings) })
    }
}

/// Counts a field without a column that `count` records have.
pub fn count(left_out: &mut BTreeMap<String, u64>, field: String, count: u64) {
    if left_out.len() < MAX_LEFT_OUT || left_out.contains_key(&field) {
        *left_out.entry(field).or_default() += count;
    }
}

/// The columns of values, and the rows that are invalid or do not fit, each with the reason.
type ColumnsAndErrors = (Vec<ArrayRef>, Vec<(usize, String)>);

/// Decodes objects to these columns; other fields are only checked.
///
/// # Errors
/// A type has no decoder.
pub fn decode<'a>(schema: SchemaRef, values: impl Iterator<Item = &'a [u8]>) -> Result<ColumnsAndErrors, ArrowError> {
    let mut builder = JsonBuilder::new(&schema, SchemaOrigin::Types);
    values.for_each(|value| builder.push(Some(value)));
    let decoded = builder.finish()?;
    let bad = decoded.bad.into_iter().map(|bad| match bad.reason {
        MismatchReason::Value(reason) => (bad.row, reason),
        MismatchReason::Field(misfit) if misfit.is_unreadable && misfit.value.starts_with('"') => {
            (bad.row, format!("{} is not UTF-8", misfit.value))
        }
        MismatchReason::Field(misfit) => (bad.row, format!("it contains {}, which is not valid JSON", misfit.value)),
    });
    Ok((decoded.columns, bad.collect()))
}

/// Checks whether values can be decoded to these columns.
///
/// # Errors
/// The reason: one of the types has no decoder.
pub fn check(schema: &Schema) -> Result<(), String> {
    schema.fields().iter().try_for_each(|field| {
        let built = JsonBuilder::new(&Schema::new(vec![Arc::clone(field)]), SchemaOrigin::No).finish();
        built.map(drop).map_err(|error| {
            format!("JSON cannot be read into column {:?} of type {}: {error}", field.name(), field.data_type())
        })
    })
}
