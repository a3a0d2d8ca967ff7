//! Validates the `send_table` arguments that map table columns to record fields, and converts keys to strings on
//! request.

use arrow_array::RecordBatchReader;
use arrow_cast::can_cast_types;
use arrow_schema::{DataType, Field, Schema};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_columns::encoder::is_uuid;
use strandline_scan::plan::{KeyOrValueColumnMapping, PartitioningStrategy, with_key};
use strandline_scan::{ArrowProduceOptions, ReplayRate};

/// The batches of a table or stream.
pub type InputBatches = Box<dyn RecordBatchReader + Send>;

/// The name of the extra column that holds keys converted to strings.
const TEXT_KEY: &str = "__key_as_text__";

/// The validated arguments of `send_table`.
#[derive(Clone)]
pub struct TableSpec {
    /// How the columns map to record fields.
    pub options: ArrowProduceOptions,
    /// The record value format.
    pub format: String,
    has_text_key: bool,
    /// The replay speed, if sending is paced by the rows' timestamps.
    pub pace: Option<ReplayRate>,
}

impl TableSpec {
    /// Validates the key and value formats against the other options. `keep=True` arrives as
    /// [`ArrowProduceOptions::keeps_timestamp`], and also keeps the key column in the value.
    pub fn new(
        mut options: ArrowProduceOptions,
        key_format: &str,
        keep_key: bool,
        format: &str,
    ) -> PyResult<TableSpec> {
        let reject = |message: String| Err(PyValueError::new_err(message));
        let key_format = if key_format == "utf8" { "text" } else { key_format };
        if !matches!(key_format, "binary" | "text") {
            return reject(format!(
                "key_format is {key_format:?}: it must be 'binary' or 'text', or 'json', 'json-schema', 'avro' or 'protobuf' with a schema"
            ));
        }

        if options.key == KeyOrValueColumnMapping::Null && (keep_key || key_format == "text") {
            return reject("key_format and keep_key need a key: name its column with key=".to_owned());
        }
        if options.keeps_timestamp && options.value != KeyOrValueColumnMapping::Rest {
            return reject("keep works only without value: name the columns in value instead".to_owned());
        }
        if keep_key && options.value != KeyOrValueColumnMapping::Rest {
            return reject("keep_key works only without value: name the key's column in value instead".to_owned());
        }
        if options.allow_nan && format != "json" {
            return reject(format!("allow_nan works only with value_format='json': value_format is {format:?}"));
        }

        if keep_key || (options.keeps_timestamp && options.key != KeyOrValueColumnMapping::Null) {
            options.value = KeyOrValueColumnMapping::RestAndKey;
        }
        Ok(TableSpec { options, format: format.to_owned(), has_text_key: key_format == "text", pace: None })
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

    /// Returns the batches to send and their column mapping. With `key_format="text"`, the key is cast into a separate
    /// string column.
    pub fn apply(&self, batches: InputBatches) -> PyResult<(InputBatches, ArrowProduceOptions)> {
        let schema = batches.schema();
        let mut options = self.options.clone();
        let (true, KeyOrValueColumnMapping::Column(name)) = (self.has_text_key, &self.options.key) else {
            return Ok((batches, options));
        };

        // A missing column is reported later, when the encoding plan is built.
        let Some((index, field)) = schema.column_with_name(name) else { return Ok((batches, options)) };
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

/// Returns a warning if the key column contains UUIDs, because `send` encodes UUID keys differently.
pub fn uuid_key_warning(columns: &Schema, options: &ArrowProduceOptions) -> Option<String> {
    let KeyOrValueColumnMapping::Column(name) = &options.key else { return None };
    is_uuid(columns.field_with_name(name).ok()?).then(|| {
        format!(
            "key: the UUIDs in column {name:?} are sent as 16 bytes, but send() writes a UUID as text, so its updates \
             and deletes miss these rows: pass key_format=\"text\" to match send(), or pass key_format=\"binary\" and \
             use send(key=uuid.bytes)"
        )
    })
}
