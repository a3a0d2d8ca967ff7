//! Files as records: CSV tables and JSON objects, in the variants that Windows programs, spreadsheets and others write.
//!
//! | file | what is in it |
//! |---|---|
//! | [`compressed`] | unpacking gzip, zstd and zip: [`InputFile`] |
//! | [`text`] | converting any encoding to UTF-8 |
//! | [`csv`] | a table of cells, which become JSON objects: [`Csv`] |
//! | `numbers`, `cells` | parsing numbers, and inferring column types |
//! | `fence` | recognizing a Markdown code fence around a table |
//! | `padding` | removing blanks around quoted cells |
//! | `odd_rows` | recognising units and totals, which are no records |
//! | [`lines`], `values` | JSON objects, one per line or in one list: [`lines::records`] |
//! | [`render`] | the reverse direction: records as CSV and JSON text |
//!
//! A file is read twice: first to check all of it and to find the types of its columns, then to send it. So an error in
//! its last line is reported before the first record is sent. The types of columns are inferred from their values, and
//! `odd_rows` tells a row of units from a record by its look. Both can be wrong.
//!
//! The public functions accept and return trait objects. Generic code would be compiled in the unoptimized `cli` crate.

mod cells;
pub mod compressed;
pub mod csv;
mod fence;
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

/// The column of keys in the result.
pub const KEY: &str = "key";
/// The value: a JSON object.
pub const VALUE: &str = "value";

/// The records of a file, with the columns of [`schema`]. An error is the last item.
pub type RecordBatches<'a> = Box<dyn Iterator<Item = Result<RecordBatch, ArrowError>> + 'a>;

/// The number of records per batch.
const ROWS: usize = 4096;

/// Returns the schema of the result: keys and values.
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

/// Returns the records of a file in batches. `read` adds at most one record, and returns `false` at the end of the file.
fn batches<'a>(mut read: impl FnMut(&mut Pairs) -> Result<bool, ArrowError> + 'a) -> RecordBatches<'a> {
    let mut previous_bytes = 0;
    let mut has_more = true;
    Box::new(std::iter::from_fn(move || {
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
