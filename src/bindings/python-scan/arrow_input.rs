//! Imports record batches from any object that implements the Arrow PyCapsule interface.
//!
//! An Arrow C stream reduces its producer's exceptions to strings. To preserve the original exception, a pyarrow reader
//! is read through its Python method instead. [`InterruptibleIterator`] re-raises interrupts that a stream's producer
//! swallowed.

use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchIterator};
use arrow_schema::extension::EXTENSION_TYPE_NAME_KEY;
use arrow_schema::{ArrowError, Schema};
use pyo3::exceptions::{PyStopIteration, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use strandline_columns::encoder;
use strandline_python_names as names;
use strandline_python_runtime::signals::SignalException;
use strandline_scan::plan::{KeyOrValueColumnMapping, PartitioningStrategy};

use crate::capsules;
use crate::table_spec::{InputBatches, TableSpec};

/// Imports a table's batches, to be converted to records according to `spec`. pandas and polars DataFrames are
/// converted in `python/strandline/_sending/frames.py`, because their native Arrow export alters some columns.
///
/// # Errors
/// `TypeError` or `ValueError` if the object is not a table, or has a column that cannot be converted.
pub fn import(data: &Bound<'_, PyAny>, spec: &TableSpec) -> PyResult<InputBatches> {
    let options = &spec.options;
    let mut whole_columns: Vec<&String> = options.headers.iter().chain(&options.tombstones).collect();
    whole_columns.extend([&options.key, &options.value].into_iter().filter_map(|mapping| match mapping {
        KeyOrValueColumnMapping::Column(name) => Some(name),
        KeyOrValueColumnMapping::Null
        | KeyOrValueColumnMapping::Object(_)
        | KeyOrValueColumnMapping::Rest
        | KeyOrValueColumnMapping::RestAndKey => None,
    }));
    if let PartitioningStrategy::Column(name) = &options.partition {
        whole_columns.push(name);
    }

    let keys = options.key.names();
    let values = options.value.names();
    let timestamp = options.timestamp.as_deref();
    let is_json = spec.format.starts_with("json");
    let arguments =
        (data, whole_columns, timestamp, keys, values, is_json, &spec.format, options.allow_nan, &options.headers);
    let exported = names::frames::exported.call(data.py(), arguments)?;
    let (data, json_columns): (Bound<'_, PyAny>, Vec<String>) = exported.extract()?;

    let batches = read(&data)?;
    if json_columns.is_empty() {
        return Ok(batches);
    }

    let schema = batches.schema();
    let fields = schema.fields().iter().map(|field| {
        if json_columns.contains(field.name()) {
            field.as_ref().clone().with_metadata([(EXTENSION_TYPE_NAME_KEY, encoder::JSON)])
        } else {
            field.as_ref().clone()
        }
    });
    // The record encoding plan uses only the reader's schema, so the batches can keep their original schemas.
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    Ok(Box::new(RecordBatchIterator::new(batches, schema)))
}

/// Reads the batches of an object that implements the Arrow PyCapsule interface.
pub fn read(data: &Bound<'_, PyAny>) -> PyResult<InputBatches> {
    let not_a_table = |cause: ArrowError| {
        let type_name = data.get_type().name().map_or_else(|_| "?".to_owned(), |name| name.to_string());
        PyValueError::new_err(format!("data is {type_name}, which is not a table: {cause}"))
    };

    // Call a PyArrow reader through Python, because the C stream interface would reduce its exceptions to text.
    if data.hasattr("read_next_batch")?
        && let Some(schema) = data.getattr_opt("schema")?
        && schema.hasattr("__arrow_c_schema__")?
    {
        let schema = schema.call_method0("__arrow_c_schema__")?.cast_into::<PyCapsule>()?;
        let schema = Arc::new(Schema::try_from(capsules::schema(&schema)?).map_err(not_a_table)?);
        let reader = data.clone().unbind();
        let next =
            move || Python::attach(|py| next_batch(reader.bind(py))).unwrap_or_else(|error| Some(Err(raise(error))));
        return Ok(Box::new(RecordBatchIterator::new(std::iter::from_fn(next), schema)));
    }

    if data.hasattr("__arrow_c_stream__")? {
        return capsules::batches(data)?.map_err(not_a_table);
    }
    if data.hasattr("__arrow_c_array__")? {
        let batch = capsules::batch(data)?.map_err(not_a_table)?;
        let schema = batch.schema();
        return Ok(Box::new(RecordBatchIterator::new([Ok(batch)], schema)));
    }

    let type_name = data.get_type().name()?;
    Err(PyTypeError::new_err(format!(
        "data is {type_name}: it must support Arrow (__arrow_c_stream__ or __arrow_c_array__), as pyarrow tables, polars \
         and pandas DataFrames, DuckDB relations and scans do, or be a list of dicts"
    )))
}

/// Returns the original exception if the error came from Python code.
pub fn exception(error: ArrowError) -> Result<PyErr, ArrowError> {
    match error {
        ArrowError::ExternalError(cause) => {
            cause.downcast::<PyErr>().map(|error| *error).map_err(ArrowError::ExternalError)
        }
        error => Err(error),
    }
}

fn raise(error: PyErr) -> ArrowError {
    ArrowError::ExternalError(Box::new(error))
}

/// Returns the next batch of a `pyarrow.RecordBatchReader`, or of an object with the same methods.
fn next_batch(reader: &Bound<'_, PyAny>) -> PyResult<Option<Result<RecordBatch, ArrowError>>> {
    match reader.call_method0("read_next_batch") {
        Err(error) if error.is_instance_of::<PyStopIteration>(reader.py()) => Ok(None),
        batch => capsules::batch(&batch?).map(Some),
    }
}

/// An iterator that re-raises an interrupt from the batch producer, even if the producer swallowed the exception.
///
/// A producer that deliberately catches the interrupt may return one last batch and stop. In that case nothing is
/// raised.
pub struct InterruptibleIterator {
    /// The batches of the table.
    pub batches: InputBatches,
    /// The exception, if any, that a signal handler raised while the batches were being read.
    pub raised: SignalException,
}

impl Iterator for InterruptibleIterator {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let was_interrupted = self.raised.is_some();
        let next = match self.batches.next()? {
            Ok(batch) if !was_interrupted => return Some(Ok(batch)),
            Err(ArrowError::ExternalError(cause)) => return Some(Err(ArrowError::ExternalError(cause))),
            next => next,
        };
        Some(self.raised.take().map_or(next, |interrupt| Err(raise(interrupt))))
    }
}
