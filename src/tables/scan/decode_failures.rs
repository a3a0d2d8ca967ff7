//! The cells of a batch that could not be decoded, and the notices about values that could.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::builder::{BinaryBuilder, StringBuilder};
use arrow_array::{ArrayRef, StructArray};
use arrow_buffer::NullBuffer;
use arrow_schema::ArrowError;

use super::schema::error_fields;
use strandline_columns::model::ModelFindings;
use strandline_columns::{BadValue, count};

/// What a reader has found in the values so far, for warnings to the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DecodeWarnings {
    /// The fields that have no column, although all fields were wanted, because the columns were inferred from a sample.
    /// Each has the number of records with this field.
    pub left_out: BTreeMap<String, u64>,
    /// The columns that [`ScanSchema::untyped`](super::ScanSchema::untyped) has found in the rows of a scan.
    pub untyped: BTreeSet<String>,
    /// The warnings about values that were read otherwise than they were probably meant.
    pub warnings: BTreeSet<String>,
    /// What the columns of a model have had.
    pub of_model: ModelFindings,
}

impl DecodeWarnings {
    /// Adds the notices about further rows.
    pub(super) fn add(&mut self, other: DecodeWarnings) {
        other.left_out.into_iter().for_each(|(field, records)| count(&mut self.left_out, field, records));
        self.untyped.extend(other.untyped);
        self.warnings.extend(other.warnings);
        self.of_model.add(other.of_model);
    }

    /// Returns the warnings about all values so far.
    pub fn all_warnings(&self) -> Vec<String> {
        self.warnings.iter().cloned().chain(self.of_model.warnings()).collect()
    }
}

/// A cell that could not be decoded.
pub(super) struct DecodeFailure {
    /// `key` or `value`.
    pub(super) column: &'static str,
    /// The expected format.
    pub(super) wanted: &'static str,
    pub(super) bad: BadValue,
}

/// The first problem of each row, if it has one.
pub(super) struct DecodeFailures {
    rows: usize,
    by_row: BTreeMap<usize, DecodeFailure>,
}

impl DecodeFailures {
    pub(super) fn new(rows: usize) -> DecodeFailures {
        DecodeFailures { rows, by_row: BTreeMap::new() }
    }

    /// Adds the invalid cells of the key or the value, which were expected in the format `wanted`.
    pub(super) fn note(
        &mut self,
        column: &'static str,
        wanted: &'static str,
        cells: impl IntoIterator<Item = BadValue>,
    ) {
        for bad in cells {
            self.by_row.entry(bad.row).or_insert(DecodeFailure { column, wanted, bad });
        }
    }

    /// Returns the problem of the first row that has one.
    pub(super) fn first(&self) -> Option<(usize, &DecodeFailure)> {
        self.by_row.first_key_value().map(|(row, problem)| (*row, problem))
    }

    /// Returns the error column: null for rows without a problem.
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
