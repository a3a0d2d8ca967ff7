//! Values that are encoded before their table is sent, because only the caller can read the source objects.

use std::ops::Range;
use std::sync::Arc;

use super::{DeclaredSchema, FieldWarnings};
use crate::EncodeResult;
use crate::ValueMismatch;

/// The encoded values for all rows of a table.
#[derive(Debug)]
pub struct EncodedValues {
    declared: Arc<DeclaredSchema>,
    /// The concatenated values. They have no schema ID prefix, because the schema may not be registered yet.
    bytes: Vec<u8>,
    rows: Vec<Encoded>,
    warnings: FieldWarnings,
}

/// The result of encoding one row.
#[derive(Debug)]
enum Encoded {
    Null,
    Value(Range<usize>),
    Misfit(String),
}

impl EncodedValues {
    /// Creates an empty set of values for the `declared` schema.
    pub fn new(declared: Arc<DeclaredSchema>) -> EncodedValues {
        EncodedValues { declared, bytes: Vec::new(), rows: Vec::new(), warnings: FieldWarnings::new() }
    }

    /// Adds a row with a null record value.
    pub fn push_null(&mut self) {
        self.rows.push(Encoded::Null);
    }

    /// Adds a row that `write` encodes, and returns whether the row matched the schema.
    ///
    /// # Errors
    /// Propagates a fatal error from `write`, which aborts the whole table.
    pub fn push<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>, &mut FieldWarnings) -> Result<EncodeResult, E>,
    ) -> Result<bool, E> {
        let start = self.bytes.len();
        let written = write(&mut self.bytes, &mut self.warnings)?;
        let fits = written.is_ok();
        if !fits {
            self.bytes.truncate(start);
        }
        self.rows.push(written.map_or_else(Encoded::Misfit, |()| Encoded::Value(start..self.bytes.len())));
        Ok(fits)
    }

    /// Writes a row's value to `out`, including the schema ID prefix, and returns it. Returns `None` for a null value.
    ///
    /// # Errors
    /// Returns the reason the row does not match the schema.
    pub fn value<'a>(&self, row: usize, out: &'a mut Vec<u8>) -> Result<Option<&'a [u8]>, ValueMismatch> {
        match self.rows.get(row) {
            Some(Encoded::Value(range)) => {
                out.clear();
                out.extend_from_slice(self.declared.prefix());
                out.extend_from_slice(&self.bytes[range.clone()]);
                Ok(Some(out))
            }
            Some(Encoded::Null) => Ok(None),
            Some(Encoded::Misfit(problem)) => Err(ValueMismatch(problem.clone())),
            None => Err(ValueMismatch("the table has more rows than values".to_owned())),
        }
    }

    /// Returns warnings about values that were encoded but may have been misinterpreted.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.values().cloned().collect()
    }
}
