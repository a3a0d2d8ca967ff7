//! Loads CSV and JSON files as records, including the dialects that Windows programs, spreadsheets and other tools
//! write.
//!
//! | module | purpose |
//! |---|---|
//! | [`compressed`] | decompressing gzip, zstd and zip: [`InputFile`] |
//! | [`text`] | converting any encoding to UTF-8 |
//! | [`csv`] | converting CSV rows to JSON objects: [`Csv`] |
//! | `numbers`, `cells` | parsing numbers, and inferring column types |
//! | `fence` | recognizing a Markdown code fence around a table |
//! | `padding` | removing blanks around quoted cells |
//! | `odd_rows`, `labelled_totals` | detecting non-data rows, such as units and totals |
//! | [`lines`], `values` | reading JSON Lines and JSON arrays: [`lines::records`] |
//! | [`render`] | the reverse direction: records as CSV and JSON text |
//!
//! A file is read twice: first to validate it and infer its column types, then to send it. An error in the last line is
//! therefore reported before the first record is sent. Column types are inferred from the values, and `odd_rows` uses
//! heuristics to distinguish a row of units from a record. Both can be wrong.
//!
//! The public functions accept and return trait objects. Generic code would be compiled in the unoptimized `cli` crate.

mod cells;
pub mod compressed;
pub mod csv;
mod fence;
mod labelled_totals;
pub mod lines;
mod numbers;
mod odd_rows;
mod padding;
pub mod render;
pub mod text;
mod values;

use std::sync::Arc;

use arrow_array::builder::{ArrayBuilder, LargeStringBuilder};
use arrow_array::{Array, RecordBatch};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};

pub use self::compressed::InputFile;
pub use self::csv::{Csv, CsvOptions};
pub use self::text::Utf8Reader;

/// The name of the output column that holds the record keys.
pub const KEY: &str = "key";
/// The name of the output column that holds the record values, which are JSON objects.
pub const VALUE: &str = "value";

/// An iterator over a file's records, as batches with the columns of [`schema`]. It ends after the first error.
pub type RecordBatches<'a> = Box<dyn Iterator<Item = Result<RecordBatch, ArrowError>> + 'a>;

/// The number of records per batch.
const ROWS: usize = 4096;

/// An input file cannot be read. The message continues a sentence about the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InputError(pub String);

impl From<String> for InputError {
    fn from(message: String) -> InputError {
        InputError(message)
    }
}

impl From<InputError> for String {
    fn from(error: InputError) -> String {
        error.0
    }
}

/// Returns the schema of the output batches: a key column and a value column.
pub fn schema() -> SchemaRef {
    let fields = [Field::new(KEY, DataType::LargeUtf8, true), Field::new(VALUE, DataType::LargeUtf8, false)];
    Arc::new(Schema::new(fields.to_vec()))
}

/// Collects keys and values.
#[derive(Debug)]
struct Pairs {
    keys: LargeStringBuilder,
    values: LargeStringBuilder,
}

impl Pairs {
    fn push(&mut self, key: Option<&str>, value: &str) {
        self.keys.append_option(key);
        self.values.append_value(value);
    }
}

/// Returns the records of a file in batches. `read` adds at most one record, and returns `false` at the end of the
/// file.
fn batches<'a>(mut read: impl FnMut(&mut Pairs) -> Result<bool, ArrowError> + 'a) -> RecordBatches<'a> {
    let mut previous_bytes = 0;
    let mut has_more = true;
    Box::new(std::iter::from_fn(move || {
        // Batches tend to have similar sizes, so reserve slightly more than the previous one needed.
        let values = LargeStringBuilder::with_capacity(ROWS, previous_bytes + previous_bytes / 8);
        let mut pairs = Pairs { keys: LargeStringBuilder::new(), values };
        while has_more && pairs.values.len() < ROWS {
            let read = read(&mut pairs);
            has_more = matches!(read, Ok(true));
            if let Err(error) = read {
                return Some(Err(error));
            }
        }

        previous_bytes = pairs.values.values_slice().len();
        let keys = pairs.keys.finish();
        let values = pairs.values.finish();
        (!values.is_empty()).then(|| RecordBatch::try_new(schema(), vec![Arc::new(keys), Arc::new(values)]))
    }))
}
