//! Schemas, record batches and streams in the capsules of Arrow's PyCapsule interface.
//!
//! An Arrow column of type null has no buffers. polars exports it with one, which arrow-rs refuses. So streams are read
//! here, and the number of buffers is corrected before arrow-rs imports a batch.

use std::ffi::{CStr, c_int, c_void};
use std::sync::Arc;

use arrow_array::ffi::{FFI_ArrowArray, from_ffi_and_data_type};
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_array::{RecordBatch, RecordBatchIterator, RecordBatchOptions, StructArray};
use arrow_schema::ffi::FFI_ArrowSchema;
use arrow_schema::{ArrowError, DataType, Schema, SchemaRef};
use pyo3::prelude::*;
use pyo3::types::PyCapsule;

use crate::table_spec::InputBatches;

pub(crate) const SCHEMA: &CStr = c"arrow_schema";

pub(crate) const ARRAY: &CStr = c"arrow_array";

pub(crate) const STREAM: &CStr = c"arrow_array_stream";

/// Returns the schema in a capsule. The capsule keeps ownership.
pub(crate) fn schema<'a>(capsule: &'a Bound<'_, PyCapsule>) -> PyResult<&'a FFI_ArrowSchema> {
    let pointer = capsule.pointer_checked(Some(SCHEMA))?;
    // SAFETY: a capsule of this name holds an ArrowSchema, which lives as long as the capsule does; it is only read.
    #[allow(unsafe_code)]
    Ok(unsafe { pointer.cast().as_ref() })
}

/// Returns the batch of an object with `__arrow_c_array__`.
#[allow(unsafe_code)]
pub(crate) fn batch(data: &Bound<'_, PyAny>) -> PyResult<Result<RecordBatch, ArrowError>> {
    let (layout, array): (Bound<'_, PyCapsule>, Bound<'_, PyCapsule>) =
        data.call_method0("__arrow_c_array__")?.extract()?;
    // SAFETY: a capsule of this name holds an ArrowArray that no other code uses. It is moved out, and its old place is
    // marked as released, so that the capsule frees nothing.
    let array = unsafe { FFI_ArrowArray::from_raw(array.pointer_checked(Some(ARRAY))?.cast().as_ptr()) };
    let layout = schema(&layout)?;
    if array.is_released() {
        return Ok(Err(ArrowError::CDataInterface("its array was already released".to_owned())));
    }
    // SAFETY: both come from one call of `__arrow_c_array__`, so the array is laid out as the schema says.
    Ok(Schema::try_from(layout).and_then(|schema| unsafe { import(array, layout, Arc::new(schema)) }))
}

/// Returns the batches of an object with `__arrow_c_stream__`.
#[allow(unsafe_code)]
pub(crate) fn batches(data: &Bound<'_, PyAny>) -> PyResult<Result<InputBatches, ArrowError>> {
    let capsule = data.call_method0("__arrow_c_stream__")?.cast_into::<PyCapsule>()?;
    // SAFETY: a capsule of this name holds an ArrowArrayStream that no other code uses. It is moved out, and its old
    // place is marked as released, so that the capsule frees nothing.
    let stream = unsafe { FFI_ArrowArrayStream::from_raw(capsule.pointer_checked(Some(STREAM))?.cast().as_ptr()) };
    Ok(read(Box::new(stream)))
}

/// Reads the schema of a stream, and returns its batches. The box keeps the stream at one address for all calls.
#[allow(unsafe_code)]
fn read(mut stream: Box<FFI_ArrowArrayStream>) -> Result<InputBatches, ArrowError> {
    let (Some(_), Some(get_schema), Some(get_next)) = (stream.release(), stream.get_schema(), stream.get_next()) else {
        return Err(ArrowError::CDataInterface("its stream was already released".to_owned()));
    };
    let mut layout = FFI_ArrowSchema::empty();
    // SAFETY: the stream is not released, and the function is its own.
    unsafe { check(get_schema(&raw mut *stream, &raw mut layout), &mut stream, "schema")? };
    let schema = Arc::new(Schema::try_from(&layout)?);
    let batch_schema = schema.clone();
    // SAFETY: the stream is released only when it is dropped, and its schema describes each of its arrays.
    let mut next = move || unsafe {
        let mut array = FFI_ArrowArray::empty();
        check(get_next(&raw mut *stream, &raw mut array), &mut stream, "next batch")?;
        // A released array marks the end.
        (!array.is_released()).then(|| import(array, &layout, batch_schema.clone())).transpose()
    };
    Ok(Box::new(RecordBatchIterator::new(std::iter::from_fn(move || next().transpose()), schema)))
}

/// Returns the error of a stream, unless its last call has returned the code 0.
// SAFETY: the caller has a stream that is not released, and the code of its last call.
#[allow(unsafe_code)]
unsafe fn check(code: c_int, stream: &mut FFI_ArrowArrayStream, what: &str) -> Result<(), ArrowError> {
    if code == 0 {
        return Ok(());
    }
    // SAFETY: after a failed call, the stream returns null or a text that is valid until its next call.
    let cause = unsafe {
        let text = stream.get_last_error().map(|get| get(stream)).filter(|text| !text.is_null());
        text.map(|text| format!(". Producer error: {}", CStr::from_ptr(text).to_string_lossy())).unwrap_or_default()
    };
    Err(ArrowError::CDataInterface(format!("Cannot get {what} from input stream. Error code: {code}{cause}")))
}

/// Converts an array of structs to a batch.
// SAFETY: the caller has an array that is not released, and its schema in both forms.
#[allow(unsafe_code)]
unsafe fn import(
    mut array: FFI_ArrowArray,
    layout: &FFI_ArrowSchema,
    schema: SchemaRef,
) -> Result<RecordBatch, ArrowError> {
    // SAFETY: `Array` and `FFI_ArrowArray` are both laid out as the interface says.
    let data = unsafe {
        clear_null_buffers((&raw mut array).cast(), layout);
        from_ffi_and_data_type(array, DataType::Struct(schema.fields().clone()))?
    };
    let options = RecordBatchOptions::new().with_row_count(Some(data.len()));
    RecordBatch::try_new_with_options(schema, StructArray::from(data).into_parts().1, &options)
}

/// An array in the layout of Arrow's C data interface. arrow-rs has the same struct, with private fields.
#[repr(C)]
struct Array {
    length: i64,
    null_count: i64,
    offset: i64,
    n_buffers: i64,
    n_children: i64,
    buffers: *mut *const c_void,
    children: *mut *mut Array,
    dictionary: *mut Array,
    // SAFETY: it is called by arrow-rs only, as the interface says.
    release: Option<unsafe extern "C" fn(*mut Array)>,
    private_data: *mut c_void,
}

/// Removes the buffers of null columns, at any depth. The array's creator frees them by its private data.
// SAFETY: the caller has an array that is not released, and its schema.
#[allow(unsafe_code)]
unsafe fn clear_null_buffers(array: *mut Array, schema: &FFI_ArrowSchema) {
    // SAFETY: the array is not released and is what the schema says, so it has as many children.
    unsafe {
        if schema.format() == "n" {
            (*array).n_buffers = 0;
        }
        let children = usize::try_from((*array).n_children).unwrap_or(0);
        for (index, schema) in schema.children().enumerate().take(children) {
            clear_null_buffers(*(*array).children.add(index), schema);
        }
        if let (false, Some(schema)) = ((*array).dictionary.is_null(), schema.dictionary()) {
            clear_null_buffers((*array).dictionary, schema);
        }
    }
}
