//! Files as records: CSV tables and JSON objects, in the variants that Windows programs, spreadsheets and others write.
//!
//! | file | what is in it |
//! |---|---|
//! | [`packed`] | unpacking gzip, zstd and zip: [`Source`] |
//! | [`text`] | converting any encoding to UTF-8 |
//! | [`csv`] | a table of cells, which become JSON objects: [`Csv`] |
//! | `cells` | recognising numbers and their decimal sign |
//! | `padding` | removing blanks around quoted cells |
//! | `odd_rows` | recognising units and totals, which are no records |
//! | [`lines`], `values` | JSON objects, one per line or in one list: [`Lines`] |
//!
//! A file is read twice: first to check all of it and to find the types of its columns, then to send it. So an error in
//! its last line is reported before the first record is sent. Ambiguous values are not guessed: they stay text, or an
//! option decides.

mod cells;
pub mod csv;
pub mod lines;
mod odd_rows;
pub mod packed;
mod padding;
pub mod text;
mod values;

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::builder::LargeStringBuilder;
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};

pub use self::csv::{Csv, CsvOptions};
pub use self::lines::Lines;
pub use self::packed::Source;
pub use self::text::Utf8;

/// The column of keys in the result.
pub const KEY: &str = "key";
/// The value: a JSON object.
pub const VALUE: &str = "value";

/// The number of records per batch.
const ROWS: usize = 4096;

/// Returns the schema of the result: keys and values.
pub fn schema() -> SchemaRef {
    let fields = [Field::new(KEY, DataType::LargeUtf8, true), Field::new(VALUE, DataType::LargeUtf8, false)];
    Arc::new(Schema::new(fields.to_vec()))
}

/// Collects keys and values.
#[derive(Debug, Default)]
struct Pairs {
    keys: LargeStringBuilder,
    values: LargeStringBuilder,
    rows: usize,
}

impl Pairs {
    fn push(&mut self, key: Option<&str>, value: &str) {
        self.keys.append_option(key);
        self.values.append_value(value);
        self.rows += 1;
    }

    fn is_full(&self) -> bool {
        self.rows >= ROWS
    }

    /// Returns the collected records; `None` if there are none.
    fn take(&mut self) -> Option<Result<RecordBatch, ArrowError>> {
        let rows = std::mem::take(&mut self.rows);
        (rows > 0)
            .then(|| RecordBatch::try_new(schema(), vec![Arc::new(self.keys.finish()), Arc::new(self.values.finish())]))
    }
}
