//! How `send_table` uses the columns of a table, and keys as text.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, FixedSizeBinaryArray, LargeStringArray, RecordBatchReader};
use arrow_cast::{CastOptions, can_cast_types, cast_with_options};
use arrow_schema::{DataType, Field};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_arrow::TableOptions;
use strandline_arrow::plan::{Made, Placed, with_key};
use strandline_common::ids::Uuid;

/// The batches of a table or stream.
pub type Batches = Box<dyn RecordBatchReader + Send>;

/// The name of the column that is added for keys as text.
const TEXT_KEY: &str = "__key_as_text__";

/// The checked arguments of `send_table`.
pub struct TableSpec {
    pub(crate) options: TableOptions,
    /// The format of the value.
    pub(crate) format: String,
    has_text_key: bool,
}

impl TableSpec {
    /// Checks the formats of the key and the value against the other options.
    pub fn new(mut options: TableOptions, key_format: &str, keep: bool, format: &str) -> PyResult<TableSpec> {
        let refused = |sentence: String| Err(PyValueError::new_err(sentence));
        let key_format = if key_format == "utf8" { "text" } else { key_format };
        if !matches!(key_format, "binary" | "text") {
            return refused(format!("key_format is {key_format:?}: it must be 'binary' or 'text'"));
        }
        if options.key == Made::Null && (keep || key_format == "text") {
            return refused("key_format and keep_key need a key: name its column with key=".to_owned());
        }
        if keep && options.value != Made::Rest {
            return refused("keep_key works only without value: name the key's column in value instead".to_owned());
        }
        if options.allow_nan && format != "json" {
            return refused(format!("allow_nan works only with value_format='json': value_format is {format:?}"));
        }
        if keep {
            options.value = Made::RestAndKey;
        }
        Ok(TableSpec { options, format: format.to_owned(), has_text_key: key_format == "text" })
    }

    /// Returns the batches to send and the use of their columns: a key as text is a column of its own.
    pub fn apply(&self, batches: Batches) -> PyResult<(Batches, TableOptions)> {
        let (schema, mut options) = (batches.schema(), self.options.clone());
        let (true, Made::Column(name)) = (self.has_text_key, &self.options.key) else { return Ok((batches, options)) };
        // The plan reports a missing column.
        let Some((index, field)) = schema.column_with_name(name) else { return Ok((batches, options)) };
        let kind = field.data_type();
        let is_uuid = *kind == DataType::FixedSizeBinary(16) && field.extension_type_name() == Some("arrow.uuid");
        if kind.is_floating() || kind.is_nested() || !(is_uuid || can_cast_types(kind, &DataType::LargeUtf8)) {
            let sentence =
                format!("key: column {name:?} is {kind}, which has no exact text: cast it to integers or text");
            return Err(PyValueError::new_err(sentence));
        }
        // The original column stays if it has another use.
        let stays = options.value != Made::Rest
            || options.timestamp.as_ref() == Some(name)
            || options.partition == Placed::Column(name.clone());
        if options.value == Made::RestAndKey {
            options.value = Made::Rest;
        }
        options.key = Made::Column(TEXT_KEY.to_owned());
        let exactly = CastOptions { safe: false, ..CastOptions::default() };
        let as_text = move |keys: &ArrayRef| match keys.as_fixed_size_binary_opt().filter(|_| is_uuid) {
            Some(uuids) => Ok(with_dashes(uuids)),
            None => cast_with_options(keys, &DataType::LargeUtf8, &exactly),
        };
        let key = Field::new(TEXT_KEY, DataType::LargeUtf8, true);
        Ok((Box::new(with_key(batches, (index, stays), key, as_text)), options))
    }
}

/// Returns UUIDs as text.
fn with_dashes(uuids: &FixedSizeBinaryArray) -> ArrayRef {
    let text = |bytes: Option<&[u8]>| Some(Uuid(bytes?.try_into().ok()?).hyphenated());
    Arc::new(uuids.iter().map(text).collect::<LargeStringArray>())
}
