//! JSON objects: one per line, or the elements of one list. Each is sent as it is in the file, on one line.

use std::io::Read;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch};
use arrow_schema::{ArrowError, DataType, Field, Schema};

use super::Pairs;
use super::values::Values;
use crate::json::{JsonBuilder, Reason};
use crate::schema::Inferred;

/// The records of a file of JSON objects.
pub struct Lines<R> {
    values: Values<R>,
    /// The field whose value is the key.
    key: Option<String>,
    ended: bool,
}

impl<R: Read> Lines<R> {
    /// Reads text in UTF-8. The key is the field with this name: a string without its quotes, any other value as JSON.
    pub fn new(source: R, key: Option<&str>) -> Lines<R> {
        Lines { values: Values::new(source), key: key.map(str::to_owned), ended: false }
    }

    fn read(&mut self) -> Result<Option<RecordBatch>, String> {
        let mut found = Vec::new();
        let field = self.key.iter().map(|key| Field::new(key, DataType::LargeUtf8, true));
        let mut json = JsonBuilder::new(Arc::new(Schema::new(field.collect::<Vec<_>>())), Inferred::No);
        while found.len() < super::ROWS
            && let Some(value) = self.values.next()?
        {
            json.push(Some(value.text.as_bytes()));
            found.push(value);
        }
        let decoded = json.finish().map_err(|error| error.to_string())?;
        let null = found.iter().find(|value| value.text == "null").map(|value| (value.line, "it is null".to_owned()));
        let bad = decoded.bad.first().map(|bad| {
            let reason = match &bad.reason {
                Reason::Value(reason) => reason.clone(),
                Reason::Field(misfit) => format!("{} = {}", misfit.field, misfit.value),
            };
            (found[bad.row].line, reason)
        });
        if let Some((line, reason)) = bad.or(null) {
            return Err(format!("line {line} is not a JSON object: {reason}"));
        }
        let keys = decoded.columns.first().map(|keys| keys.as_string::<i64>());
        let mut pairs = Pairs::default();
        for (row, value) in found.iter().enumerate() {
            let key = keys.filter(|keys| keys.is_valid(row)).map(|keys| keys.value(row));
            pairs.push(key, &value.text);
        }
        pairs.take().transpose().map_err(|error| error.to_string())
    }
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read();
        self.ended = !matches!(next, Ok(Some(_)));
        next.map_err(ArrowError::JsonError).transpose()
    }
}

impl<R> std::fmt::Debug for Lines<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lines").field("key", &self.key).finish_non_exhaustive()
    }
}
