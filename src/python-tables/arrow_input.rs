//! Imports record batches from any object with Arrow's PyCapsule interface.
//!
//! An Arrow stream turns an exception of the code behind it into text. So batches of a pyarrow reader are read through
//! its own Python method, which keeps the exception. [`Interrupted`] keeps interrupts that the code behind a stream has
//! dropped.

use std::sync::Arc;

use arrow_array::ffi::{FFI_ArrowArray, from_ffi};
use arrow_array::ffi_stream::{FFI_ArrowArrayStream, RecordBatchStreamReader};
use arrow_array::{RecordBatch, RecordBatchIterator, RecordBatchOptions, RecordBatchReader, StructArray};
use arrow_schema::extension::EXTENSION_TYPE_NAME_KEY;
use arrow_schema::ffi::FFI_ArrowSchema;
use arrow_schema::{ArrowError, Schema, SchemaRef};
use pyo3::exceptions::{PyStopIteration, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use strandline_arrow::plan::{Made, Placed};
use strandline_columns::encoder;
use strandline_python_names as names;
use strandline_python_runtime::signals::Raised;

use crate::capsules::{ARRAY, SCHEMA, STREAM};
use crate::null_columns;
use crate::table_spec::{Batches, TableSpec};

/// Returns the batches of a table, for records that `spec` describes. Frames of pandas and polars are converted in
/// `python/strandline/_sending/frames.py`, because their own export changes some columns.
///
/// # Errors
/// `TypeError` or `ValueError` if the object is not a table, or has a column that cannot be converted.
pub fn import(data: &Bound<'_, PyAny>, spec: &TableSpec) -> PyResult<Batches> {
    let options = &spec.options;
    let mut whole: Vec<&String> = options.headers.iter().chain(&options.tombstones).collect();
    whole.extend([&options.key, &options.value].into_iter().filter_map(|made| match made {
        Made::Column(name) => Some(name),
        Made::Null | Made::Object(_) | Made::Rest | Made::RestAndKey => None,
    }));
    if let Placed::Column(name) = &options.partition {
        whole.push(name);
    }
    let (keys, values) = (names(&options.key), names(&options.value));
    let (timestamp, is_json) = (options.timestamp.as_deref(), spec.format.starts_with("json"));
    let arguments = (data, whole, timestamp, keys, values, is_json, &spec.format, options.allow_nan, &options.headers);
    let exported = names::frames::exported.call(data.py(), arguments)?;
    let (data, json): (Bound<'_, PyAny>, Vec<String>) = exported.extract()?;
    let batches = read(&data)?;
    if json.is_empty() {
        return Ok(batches);
    }
    let schema = batches.schema();
    let fields = schema.fields().iter().map(|field| match json.contains(field.name()) {
        true => field.as_ref().clone().with_metadata([(EXTENSION_TYPE_NAME_KEY, encoder::JSON)]),
        false => field.as_ref().clone(),
    });
    // The plan of the records uses only the schema of the reader, not those of its batches.
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    Ok(Box::new(RecordBatchIterator::new(batches, schema)))
}

/// Returns the columns that are named for a key or a value.
fn names(made: &Made) -> &[String] {
    match made {
        Made::Column(name) => std::slice::from_ref(name),
        Made::Object(names) => names,
        Made::Null | Made::Rest | Made::RestAndKey => &[],
    }
}

/// Returns the batches of an object with Arrow's PyCapsule interface.
fn read(data: &Bound<'_, PyAny>) -> PyResult<Batches> {
    let wrong = |cause: ArrowError| {
        let kind = data.get_type().name().map_or_else(|_| "?".to_owned(), |name| name.to_string());
        PyValueError::new_err(format!("data is {kind}, which is not a table: {cause}"))
    };
    if data.hasattr("read_next_batch")?
        && let Some(schema) = data.getattr_opt("schema")?
        && schema.hasattr("__arrow_c_schema__")?
    {
        let schema = schema.call_method0("__arrow_c_schema__")?.cast_into::<PyCapsule>()?;
        let schema = Arc::new(imported_schema(&schema)?.map_err(wrong)?);
        return Ok(Box::new(Reader { reader: data.clone().unbind(), schema }));
    }
    if data.hasattr("__arrow_c_stream__")? {
        let capsule = data.call_method0("__arrow_c_stream__")?.cast_into::<PyCapsule>()?;
        let pointer = capsule.pointer_checked(Some(STREAM))?.cast::<FFI_ArrowArrayStream>();
        // SAFETY: a capsule of this name holds an ArrowArrayStream (Arrow's PyCapsule interface) that no other code
        // uses. It is moved out, and its old place is marked as released, so that the capsule frees nothing.
        #[allow(unsafe_code)]
        let stream = unsafe { FFI_ArrowArrayStream::from_raw(pointer.as_ptr()) };
        return Ok(Box::new(RecordBatchStreamReader::try_new(null_columns::corrected(stream)).map_err(wrong)?));
    }
    if data.hasattr("__arrow_c_array__")? {
        let capsules = data.call_method0("__arrow_c_array__")?;
        let (schema, array): (Bound<'_, PyCapsule>, Bound<'_, PyCapsule>) = capsules.extract()?;
        let batch = one_batch(&schema, &array)?.map_err(wrong)?;
        let schema = batch.schema();
        return Ok(Box::new(RecordBatchIterator::new([Ok(batch)], schema)));
    }
    let kind = data.get_type().name()?;
    Err(PyTypeError::new_err(format!(
        "data is {kind}: it must support Arrow (__arrow_c_stream__ or __arrow_c_array__), as tables of pyarrow, frames \
         of polars and pandas, relations of DuckDB and scans do, or be a list of dicts"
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

/// A `pyarrow.RecordBatchReader`, or an object with the same methods.
struct Reader {
    reader: Py<PyAny>,
    schema: SchemaRef,
}

impl Reader {
    fn read(&self, py: Python<'_>) -> PyResult<Option<Result<RecordBatch, ArrowError>>> {
        let batch = match self.reader.bind(py).call_method0("read_next_batch") {
            Ok(batch) => batch,
            Err(error) if error.is_instance_of::<PyStopIteration>(py) => return Ok(None),
            Err(error) => return Err(error),
        };
        let (schema, array): (Bound<'_, PyCapsule>, Bound<'_, PyCapsule>) =
            batch.call_method0("__arrow_c_array__")?.extract()?;
        one_batch(&schema, &array).map(Some)
    }
}

impl Iterator for Reader {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        Python::attach(|py| self.read(py)).unwrap_or_else(|error| Some(Err(raise(error))))
    }
}

impl RecordBatchReader for Reader {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// An iterator that raises an interrupt that occurred in the code behind it, even if that code dropped the exception.
///
/// Code that catches an interrupt on purpose may still return one last batch and end: then nothing is raised.
pub struct Interrupted {
    /// The batches of the table.
    pub batches: Batches,
    /// The exception that a signal handler raised while they were read.
    pub raised: Raised,
}

impl Iterator for Interrupted {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let struck_before = self.raised.is_some();
        let next = match self.batches.next()? {
            Ok(batch) if !struck_before => return Some(Ok(batch)),
            Err(ArrowError::ExternalError(cause)) => return Some(Err(ArrowError::ExternalError(cause))),
            next => next,
        };
        Some(self.raised.take().map_or(next, |interrupt| Err(raise(interrupt))))
    }
}

/// Reads the schema in a capsule. The capsule keeps ownership.
fn imported_schema(capsule: &Bound<'_, PyCapsule>) -> PyResult<Result<Schema, ArrowError>> {
    let pointer = capsule.pointer_checked(Some(SCHEMA))?;
    // SAFETY: a capsule of this name holds an ArrowSchema (Arrow's PyCapsule interface), which lives as long as the
    // capsule does; it is only read.
    #[allow(unsafe_code)]
    let schema = unsafe { pointer.cast::<FFI_ArrowSchema>().as_ref() };
    Ok(Schema::try_from(schema))
}

/// Reads the batch in two capsules.
fn one_batch(schema: &Bound<'_, PyCapsule>, array: &Bound<'_, PyCapsule>) -> PyResult<Result<RecordBatch, ArrowError>> {
    let pointer = array.pointer_checked(Some(ARRAY))?.cast::<FFI_ArrowArray>();
    // SAFETY: a capsule of this name holds an ArrowArray (Arrow's PyCapsule interface) that no other code uses. It is
    // moved out, and its old place is marked as released, so that the capsule frees nothing.
    #[allow(unsafe_code)]
    let mut array = unsafe { FFI_ArrowArray::from_raw(pointer.as_ptr()) };
    let pointer = schema.pointer_checked(Some(SCHEMA))?;
    // SAFETY: a capsule of this name holds an ArrowSchema, which lives as long as the capsule does; it is only read.
    #[allow(unsafe_code)]
    let schema = unsafe { pointer.cast::<FFI_ArrowSchema>().as_ref() };
    if array.is_released() {
        return Ok(Err(ArrowError::CDataInterface("its array was released before".to_owned())));
    }
    null_columns::correct_array(&mut array, schema);
    // SAFETY: both come from one call of `__arrow_c_array__`, whose promise is that the array is laid out as the schema
    // says.
    #[allow(unsafe_code)]
    let data = unsafe { from_ffi(array, schema) };
    Ok(Schema::try_from(schema).and_then(|known| {
        let data = data?;
        let options = RecordBatchOptions::new().with_row_count(Some(data.len()));
        let (_, columns, _) = StructArray::from(data).into_parts();
        RecordBatch::try_new_with_options(Arc::new(known), columns, &options)
    }))
}
