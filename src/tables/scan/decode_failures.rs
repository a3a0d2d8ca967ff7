//! Decode failures of individual cells, and warnings about values that did decode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::builder::{BinaryBuilder, StringBuilder};
use arrow_array::{ArrayRef, StructArray};
use arrow_buffer::NullBuffer;
use arrow_schema::ArrowError;

use super::ScanError;
use super::schema::{DecodeErrorPolicy, ScanSchema, SchemaOrigin, error_fields};
use strandline_columns::model::ModelFindings;
use strandline_columns::{BadValue, MismatchReason, count, lists};

const MAX_LISTED_FIELDS: usize = 10;

/// The advice given when a value that should be one JSON object contains several.
const JSON_LIST_HINT: &str = "to read JSON lines or an array of objects, pass value_format=\"json-list\", and expand \
                              the value column with explode or unnest";

/// The warnings that a reader has accumulated while decoding values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DecodeWarnings {
    /// The fields that were dropped because the sample used for schema inference did not contain them, although the
    /// caller requested all fields. Maps each field to the number of records that contain it.
    pub left_out: BTreeMap<String, u64>,
    /// The columns in which a non-string value may have been read as text. See
    /// [`ScanSchema::untyped`](super::ScanSchema::untyped).
    pub untyped: BTreeSet<String>,
    /// Warnings about values that were probably not interpreted as the producer intended.
    pub warnings: BTreeSet<String>,
    /// The results of checking the values against a model's required fields and allowed choices.
    pub of_model: ModelFindings,
}

impl DecodeWarnings {
    /// Merges in the warnings from another set of rows.
    pub(super) fn add(&mut self, other: DecodeWarnings) {
        other.left_out.into_iter().for_each(|(field, records)| count(&mut self.left_out, field, records));
        self.untyped.extend(other.untyped);
        self.warnings.extend(other.warnings);
        self.of_model.add(other.of_model);
    }

    /// Checks that the columns of `topic` held every field of the records, with its type.
    ///
    /// # Errors
    /// [`ScanError::Invalid`], which names the fields.
    pub fn check_complete(&self, topic: &str) -> Result<(), ScanError> {
        self.check_no_field_is_omitted(topic)?;
        let Some(column) = self.untyped.first() else { return Ok(()) };
        Err(ScanError::Invalid(format!(
            "column {column} of topic {topic} had no values in the sampled records, so its type is unknown: pass a \
             schema that declares it, or read everything in one call (to_pyarrow, to_polars, to_pandas)"
        )))
    }

    pub(super) fn check_no_field_is_omitted(&self, topic: &str) -> Result<(), ScanError> {
        if self.left_out.is_empty() {
            return Ok(());
        }
        let fields: Vec<&str> = self.left_out.keys().take(MAX_LISTED_FIELDS).map(String::as_str).collect();
        Err(ScanError::Invalid(format!(
            "records in {topic} contain fields that are missing from the inferred schema: {}; pass a schema that \
             includes them, select other fields with columns=, or read everything in one call (to_pyarrow, to_polars, \
             to_pandas)",
            fields.join(", ")
        )))
    }

    /// Returns the value warnings and the model warnings collected so far.
    pub fn all_warnings(&self) -> Vec<String> {
        self.warnings.iter().cloned().chain(self.of_model.warnings()).collect()
    }
}

impl ScanSchema {
    /// Checks the declared `fields`, by index, against their model. At least one of the rows must have a value.
    pub(super) fn check_model(&self, fields: &BTreeMap<usize, ArrayRef>, notices: &mut DecodeWarnings) {
        let (SchemaOrigin::No, Some(declared)) = (self.inferred, &self.json) else { return };
        for (index, array) in fields {
            let field = declared.field(*index);
            notices.of_model.see(field, field.name(), array);
        }
    }
}

/// A cell that could not be decoded.
pub(super) struct DecodeFailure {
    /// `key`, `value` or `header`.
    pub(super) column: &'static str,
    pub(super) expected_format: &'static str,
    pub(super) bad: BadValue,
}

/// The first decode failure in each row of a batch.
pub(super) struct DecodeFailures {
    rows: usize,
    by_row: BTreeMap<usize, DecodeFailure>,
}

impl DecodeFailures {
    pub(super) fn new(rows: usize) -> DecodeFailures {
        DecodeFailures { rows, by_row: BTreeMap::new() }
    }

    /// Records invalid cells of the key or value column. `wanted` is the expected format.
    pub(super) fn add_invalid_cells(
        &mut self,
        column: &'static str,
        wanted: &'static str,
        cells: impl IntoIterator<Item = BadValue>,
    ) {
        for bad in cells {
            self.by_row.entry(bad.row).or_insert(DecodeFailure { column, expected_format: wanted, bad });
        }
    }

    /// Returns the failure of the first row that failed.
    pub(super) fn first(&self) -> Option<&DecodeFailure> {
        self.by_row.values().next()
    }

    /// Builds the error column, which is null for rows that decoded successfully.
    pub(super) fn column(&self) -> Result<ArrayRef, ArrowError> {
        let mut columns = StringBuilder::new();
        let mut bytes = BinaryBuilder::new();
        let mut reasons = StringBuilder::new();
        for row in 0..self.rows {
            let problem = self.by_row.get(&row);
            columns.append_value(problem.map_or("", |problem| problem.column));
            bytes.append_value(problem.map_or(&[][..], |problem| &problem.bad.bytes));
            reasons.append_value(problem.map(|problem| problem.bad.reason.to_string()).unwrap_or_default());
        }
        let arrays: Vec<ArrayRef> =
            vec![Arc::new(columns.finish()), Arc::new(bytes.finish()), Arc::new(reasons.finish())];
        let valid: Vec<bool> = (0..self.rows).map(|row| self.by_row.contains_key(&row)).collect();
        Ok(Arc::new(StructArray::try_new(error_fields(), arrays, Some(NullBuffer::from(valid)))?))
    }
}

/// Adds advice to the errors for values with several JSON objects. Returns a warning if those values become null.
pub(super) fn explain_json_lists(scan_schema: &ScanSchema, errors: &mut [BadValue]) -> Option<String> {
    let mut has_list = false;
    for error in errors {
        if let MismatchReason::Value(reason) = &mut error.reason
            && !scan_schema.is_json_list
            && lists::is_list(&error.bytes)
        {
            *reason = format!("{reason}: {JSON_LIST_HINT}");
            has_list = true;
        }
    }
    let drops_lists = has_list && scan_schema.on_error == DecodeErrorPolicy::Null;
    drops_lists.then(|| format!("records with several JSON objects are read as null: {JSON_LIST_HINT}"))
}
