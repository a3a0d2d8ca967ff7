//! Values that are written before their table is sent, because they are objects that only their owner can read.

use std::ops::Range;
use std::sync::Arc;

use super::{DeclaredSchema, FieldWarnings};
use crate::EncodeResult;

/// The values of all rows of a table.
#[derive(Debug)]
pub struct EncodedValues {
    declared: Arc<DeclaredSchema>,
    /// The values one after the other, without the id of their schema, which may not be registered yet.
    bytes: Vec<u8>,
    rows: Vec<Encoded>,
    warnings: FieldWarnings,
}

/// What has become of one row.
#[derive(Debug)]
enum Encoded {
    Null,
    Value(Range<usize>),
    Misfit(String),
}

impl EncodedValues {
    /// Creates it without rows.
    pub fn new(declared: Arc<DeclaredSchema>) -> EncodedValues {
        EncodedValues { declared, bytes: Vec::new(), rows: Vec::new(), warnings: FieldWarnings::new() }
    }

    /// Adds a row whose record has no value.
    pub fn push_null(&mut self) {
        self.rows.push(Encoded::Null);
    }

    /// Adds a row whose value `write` appends, and returns whether it fits.
    ///
    /// # Errors
    /// The error of `write` that ends the table.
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

    /// Returns the value of a row, which it writes to `out`; `None` if its record has no value.
    ///
    /// # Errors
    /// Why the row does not fit the schema.
    pub fn value<'a>(&self, row: usize, out: &'a mut Vec<u8>) -> Result<Option<&'a [u8]>, String> {
        match self.rows.get(row) {
            Some(Encoded::Value(range)) => {
                out.clear();
                out.extend_from_slice(self.declared.prefix());
                out.extend_from_slice(&self.bytes[range.clone()]);
                Ok(Some(out))
            }
            Some(Encoded::Null) => Ok(None),
            Some(Encoded::Misfit(problem)) => Err(problem.clone()),
            None => Err("the table has more rows than values".to_owned()),
        }
    }

    /// Returns the warnings about values that may be meant otherwise than they were written.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.values().cloned().collect()
    }
}
