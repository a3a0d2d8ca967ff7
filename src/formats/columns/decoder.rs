//! Decodes JSON objects into typed Arrow columns, one value at a time.
//!
//! A field that does not match its column's type becomes null and is reported. A value that is not an object becomes
//! null in all columns.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::take;
use std::sync::Arc;

use arrow_array::ArrayRef;
use arrow_schema::{ArrowError, Schema, SchemaRef};
use strandline_json::Reader;

use super::infer::JsonColumnsError;
use crate::cells::{Notes, Object};
use crate::lists;
use crate::modes::SchemaOrigin;
use crate::scalars::Rules;
use crate::values::{data, explained};

/// The maximum number of distinct fields without a column that are tracked.
pub const MAX_LEFT_OUT: usize = 1_000;

/// Builds Arrow columns from JSON values.
pub struct JsonBuilder {
    object: Object,
    notes: Notes,
    rows: usize,
    size: usize,
    bad_values: Vec<BadValue>,
    omitted_fields: BTreeMap<String, u64>,
}

/// A decoding error: either an invalid value, which is null in every column, or a single invalid field, which is null
/// only in its own column.
#[derive(Debug)]
pub struct BadValue {
    /// The row index of the value.
    pub row: usize,
    /// The raw bytes of the whole value. Set only for the first error in a row.
    pub bytes: Vec<u8>,
    /// Why decoding failed.
    pub reason: MismatchReason,
}

/// Why a value is invalid.
#[derive(Debug)]
pub enum MismatchReason {
    /// The whole value is invalid: for example, it is not a JSON object.
    Value(String),
    /// A field does not match its column's type.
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

/// A field value that does not match its column's type.
#[derive(Debug, Clone)]
pub struct TypeMismatch {
    /// The path of the field: `order.price`.
    pub field: String,
    /// The value as JSON, possibly truncated.
    pub value: String,
    /// A description of the mismatch.
    pub problem: String,
    /// Whether no column type could hold the value, because it is invalid UTF-8 or a malformed number.
    pub is_unreadable: bool,
}

/// The result of a [`JsonBuilder`].
#[derive(Debug)]
pub struct DecodedJson {
    /// The columns.
    pub columns: Vec<ArrayRef>,
    /// The invalid values, in row order.
    pub bad_values: Vec<BadValue>,
    /// The fields that have no column, each with the number of records that contain it. Only tracked if the schema was
    /// inferred.
    pub omitted_fields: BTreeMap<String, u64>,
    /// Warnings about values that decoded successfully but were probably misinterpreted.
    pub warnings: Vec<String>,
}

impl JsonBuilder {
    /// Creates a builder for the columns in `schema`, which must have passed [`check`]. With an empty schema, values
    /// are only validated.
    pub fn new(schema: &Schema, origin: SchemaOrigin) -> JsonBuilder {
        JsonBuilder::with_rules(schema, Rules { origin, has_schema: false })
    }

    /// Creates a builder for values that were written with a schema, so numbers are never rounded.
    pub fn exact(schema: &Schema, origin: SchemaOrigin) -> JsonBuilder {
        JsonBuilder::with_rules(schema, Rules { origin, has_schema: true })
    }

    fn with_rules(schema: &Schema, rules: Rules) -> JsonBuilder {
        let object = Object::new(schema.fields(), "", rules, rules.origin == SchemaOrigin::Fields);
        JsonBuilder {
            object,
            notes: Notes::default(),
            rows: 0,
            size: 0,
            bad_values: Vec::new(),
            omitted_fields: BTreeMap::new(),
        }
    }

    /// Returns the approximate memory usage in bytes, measured as the total size of the values added so far.
    pub fn copied(&self) -> usize {
        self.size
    }

    /// Returns whether a column has accepted a value from which a wider type would be inferred: a number such as `2.0`
    /// as an integer, a time as a date, or a time with a zone as one without.
    pub fn has_loose_values(&self) -> bool {
        self.notes.has_loose_values
    }

    /// Adds the value of a record.
    pub fn push(&mut self, value: Option<&[u8]>) {
        let value = value.map_or(&b"null"[..], data);
        let read = self.read(value);
        if read.is_err() || !self.notes.is_empty() {
            self.report(value, read);
        }

        self.rows += 1;
        self.size += value.len();
    }

    /// Adds the value of a record as a [list of objects](lists).
    pub fn push_list(&mut self, value: Option<&[u8]>) {
        let Some(value) = value.filter(|value| value.trim_ascii() != b"null") else { return self.push(None) };
        let first_error = self.bad_values.len();

        match lists::objects(value) {
            Ok(objects) => self.push(Some(&lists::wrapped(&objects))),
            Err(reason) => {
                self.bad_values.push(BadValue {
                    row: self.rows,
                    bytes: Vec::new(),
                    reason: MismatchReason::Value(reason),
                });
                self.push(None);
            }
        }
        // Report the original bytes rather than the wrapped list.
        if let Some(error) = self.bad_values.get_mut(first_error) {
            error.bytes = value.to_vec();
        }
    }

    /// Adds a value only if all its fields have a column of the matching type. Returns whether the value was added.
    pub fn push_plain(&mut self, value: &[u8]) -> bool {
        self.notes.has_other_as_text = false;
        let is_plain = self.read(value).is_ok() && self.notes.is_empty() && !self.notes.has_other_as_text;
        if is_plain {
            self.rows += 1;
            self.size += value.len();
        } else {
            self.discard();
        }
        is_plain
    }

    /// Decodes a value, which must be one JSON object or null, into the current row.
    #[inline]
    fn read(&mut self, value: &[u8]) -> Result<(), String> {
        let mut json = Reader::new(value);
        let read = match json.peek() {
            Some(b'{') => self.object.read(&mut json, self.rows, &mut self.notes),
            Some(b'n') => json.literal(b"null").map(|()| self.object.fill_with_nulls(self.rows)),
            // Any other value is rejected. Skipping it first detects a syntax error.
            _ => json.skip().and(None),
        };
        if read.is_none() {
            return Err(self.notes.rejection_reason.take().unwrap_or_else(|| json.error().to_string()));
        }
        match json.peek() {
            Some(b'{') => Err("it contains more than one object".to_owned()),
            _ => json.end().ok_or_else(|| json.error().to_string()),
        }
    }

    /// Discards the partially read current value.
    fn discard(&mut self) {
        self.object.truncate(self.rows);
        self.notes.mismatches.clear();
        self.notes.omitted_fields.clear();
    }

    /// Records the current row's errors and omitted fields. If `read` failed, the whole row becomes null.
    #[cold]
    fn report(&mut self, value: &[u8], read: Result<(), String>) {
        let row = self.rows;
        if let Err(reason) = read {
            self.discard();
            self.object.fill_with_nulls(row);
            let reason = MismatchReason::Value(explained(value, reason));
            self.bad_values.push(BadValue { row, bytes: value.to_vec(), reason });
        }

        // Only a value's first mismatch carries its bytes, so that memory usage does not grow with value size times
        // mismatch count.
        let mut bytes = value;
        for located in self.notes.mismatches.drain(..) {
            self.bad_values.push(BadValue {
                row,
                bytes: take(&mut bytes).to_vec(),
                reason: MismatchReason::Field(located.mismatch),
            });
        }

        for field in self.notes.omitted_fields.drain(..) {
            count(&mut self.omitted_fields, field, 1);
        }
    }

    /// Returns the columns.
    ///
    /// # Errors
    /// Fails if a dictionary has more values than its key type can index.
    pub fn finish(self) -> Result<DecodedJson, ArrowError> {
        let JsonBuilder { object, notes, bad_values, omitted_fields, .. } = self;
        Ok(DecodedJson {
            columns: object.finish()?,
            bad_values,
            omitted_fields,
            warnings: Vec::from_iter(notes.warnings),
        })
    }
}

/// Adds `count` to the number of records that contain `field`, which has no column. New fields are ignored once the map
/// is full.
pub fn count(left_out: &mut BTreeMap<String, u64>, field: String, count: u64) {
    if left_out.len() < MAX_LEFT_OUT || left_out.contains_key(&field) {
        *left_out.entry(field).or_default() += count;
    }
}

/// The decoded columns, and the index and error message of each invalid row.
type ColumnsAndErrors = (Vec<ArrayRef>, Vec<(usize, String)>);

/// Decodes JSON objects into the columns of `schema`. Other fields are only validated.
///
/// # Errors
/// Fails if a column type cannot be decoded from JSON.
pub fn decode<'a>(schema: SchemaRef, values: impl Iterator<Item = &'a [u8]>) -> Result<ColumnsAndErrors, ArrowError> {
    let mut builder = JsonBuilder::new(&schema, SchemaOrigin::Types);
    values.for_each(|value| builder.push(Some(value)));
    let decoded = builder.finish()?;
    let bad = decoded.bad_values.into_iter().map(|bad| match bad.reason {
        MismatchReason::Value(reason) => (bad.row, reason),
        MismatchReason::Field(misfit) if misfit.is_unreadable && misfit.value.starts_with('"') => {
            (bad.row, format!("{} is not UTF-8", misfit.value))
        }
        MismatchReason::Field(misfit) => (bad.row, format!("it contains {}, which is not valid JSON", misfit.value)),
    });
    Ok((decoded.columns, bad.collect()))
}

/// Checks that JSON values can be decoded into the columns of `schema`.
///
/// # Errors
/// Returns a message that names the first column with an unsupported type.
pub fn check(schema: &Schema) -> Result<(), JsonColumnsError> {
    schema.fields().iter().try_for_each(|field| {
        let built = JsonBuilder::new(&Schema::new(vec![Arc::clone(field)]), SchemaOrigin::No).finish();
        built.map(drop).map_err(|error| {
            let name = field.name();
            JsonColumnsError(format!("JSON cannot be read into column {name:?} of type {}: {error}", field.data_type()))
        })
    })
}
