//! Validates the `send_table` arguments that map table columns to record fields, and converts keys to strings on
//! request.

use arrow_array::RecordBatchReader;
use arrow_cast::can_cast_types;
use arrow_schema::{DataType, Field};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_columns::encoder::is_uuid;
use strandline_scan::plan::{KeyOrValueColumnMapping, PartitioningStrategy, with_key};
use strandline_scan::{ArrowProduceOptions, ReplayRate};

/// The batches of a table or stream.
pub type InputBatches = Box<dyn RecordBatchReader + Send>;

/// The name of the extra column that holds keys converted to strings.
const TEXT_KEY: &str = "__key_as_text__";

/// How a key column is encoded without a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyFormat {
    /// Like `Binary`, but UUIDs are text, as in `send`.
    Default,
    Binary,
    Text,
}

/// The validated arguments of `send_table`.
#[derive(Clone)]
pub struct TableSpec {
    /// How the columns map to record fields.
    pub options: ArrowProduceOptions,
    /// The record value format.
    pub format: String,
    key_format: KeyFormat,
    /// The replay speed, if sending is paced by the rows' timestamps.
    pub pace: Option<ReplayRate>,
}

impl TableSpec {
    /// Validates the key and value formats against the other options. With `keep`, the default value includes the key
    /// and timestamp columns.
    pub fn new(
        mut options: ArrowProduceOptions,
        key_format: Option<&str>,
        keep: bool,
        format: &str,
    ) -> PyResult<TableSpec> {
        let reject = |message: String| Err(PyValueError::new_err(message));
        let key_format = match key_format {
            None => KeyFormat::Default,
            Some("binary") => KeyFormat::Binary,
            Some("text") => KeyFormat::Text,
            Some(other) => {
                return reject(format!(
                    "key_format is {other:?}: it must be 'binary' or 'text', or 'json', 'json-schema', 'avro' or 'protobuf' with a schema"
                ));
            }
        };

        let has_key = options.key != KeyOrValueColumnMapping::Null;
        if !has_key && key_format == KeyFormat::Text {
            return reject("key_format needs a key: name its column with key=".to_owned());
        }
        if options.allow_nan && format != "json" {
            return reject(format!("allow_nan works only with value_format='json': value_format is {format:?}"));
        }

        if keep && options.value == KeyOrValueColumnMapping::Rest {
            options.keeps_timestamp = true;
            if has_key {
                options.value = KeyOrValueColumnMapping::RestAndKey;
            }
        }
        Ok(TableSpec { options, format: format.to_owned(), key_format, pace: None })
    }

    /// Validates and sets the `pace` argument.
    pub fn at_pace(self, speed: Option<f64>) -> PyResult<TableSpec> {
        let Some(speed) = speed else { return Ok(self) };
        if self.options.timestamp.is_none() {
            return Err(PyValueError::new_err("pace needs the times of the rows: name their column with timestamp="));
        }
        let invalid_pace = || {
            PyValueError::new_err(format!("pace is {speed}: it must be above 0, such as 3600 for one hour per second"))
        };
        Ok(TableSpec { pace: Some(ReplayRate::new(speed).ok_or_else(invalid_pace)?), ..self })
    }

    /// Returns the batches to send and their column mapping. A key that is sent as text is cast into a separate string
    /// column.
    pub fn apply(&self, batches: InputBatches) -> PyResult<(InputBatches, ArrowProduceOptions)> {
        let schema = batches.schema();
        let mut options = self.options.clone();
        let KeyOrValueColumnMapping::Column(name) = &self.options.key else { return Ok((batches, options)) };

        // A missing column is reported later, when the encoding plan is built.
        let Some((index, field)) = schema.column_with_name(name) else { return Ok((batches, options)) };
        let is_text = self.key_format == KeyFormat::Text || (self.key_format == KeyFormat::Default && is_uuid(field));
        if !is_text {
            return Ok((batches, options));
        }

        let kind = field.data_type();
        if kind.is_floating() || kind.is_nested() || !(is_uuid(field) || can_cast_types(kind, &DataType::LargeUtf8)) {
            let message = format!(
                "key: column {name:?} is {kind}, which has no exact text representation: cast it to integers or text"
            );
            return Err(PyValueError::new_err(message));
        }

        // Keep the original column if the value, the timestamp or the partition may also use it.
        let keeps_original = options.value != KeyOrValueColumnMapping::Rest
            || options.timestamp.as_ref() == Some(name)
            || options.partition == PartitioningStrategy::Column(name.clone());
        if options.value == KeyOrValueColumnMapping::RestAndKey {
            options.value = KeyOrValueColumnMapping::Rest;
        }

        options.key = KeyOrValueColumnMapping::Column(TEXT_KEY.to_owned());
        let key = Field::new(TEXT_KEY, DataType::LargeUtf8, true);
        Ok((Box::new(with_key(batches, index, keeps_original, key)), options))
    }
}
