//! Imports schemas, record batches and streams through the Arrow PyCapsule interface.
//!
//! An Arrow null array has no buffers, but polars exports it with one, which arrow-rs rejects. This module therefore
//! reads streams itself, and corrects the buffer count before arrow-rs imports each batch.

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
    // SAFETY: a capsule with this name holds an ArrowSchema that lives as long as the capsule. The schema is only read.
    #[allow(unsafe_code)]
    Ok(unsafe { pointer.cast().as_ref() })
}

/// Returns the batch of an object with `__arrow_c_array__`.
#[allow(unsafe_code)]
pub(crate) fn batch(data: &Bound<'_, PyAny>) -> PyResult<Result<RecordBatch, ArrowError>> {
    let (layout, array): (Bound<'_, PyCapsule>, Bound<'_, PyCapsule>) =
        data.call_method0("__arrow_c_array__")?.extract()?;
    // SAFETY: a capsule with this name holds an ArrowArray that no other code uses. The array is moved out and the
    // source is marked as released, so the capsule's destructor frees nothing.
    let array = unsafe { FFI_ArrowArray::from_raw(array.pointer_checked(Some(ARRAY))?.cast().as_ptr()) };
    let layout = schema(&layout)?;
    if array.is_released() {
        return Ok(Err(ArrowError::CDataInterface("its array was already released".to_owned())));
    }
    // SAFETY: the array and the schema come from the same `__arrow_c_array__` call, so the schema describes the array's
    // layout.
    Ok(Schema::try_from(layout).and_then(|schema| unsafe { import(array, layout, Arc::new(schema)) }))
}

/// Returns the batches of an object with `__arrow_c_stream__`.
#[allow(unsafe_code)]
pub(crate) fn batches(data: &Bound<'_, PyAny>) -> PyResult<Result<InputBatches, ArrowError>> {
    let capsule = data.call_method0("__arrow_c_stream__")?.cast_into::<PyCapsule>()?;
    // SAFETY: a capsule with this name holds an ArrowArrayStream that no other code uses. The stream is moved out and
    // the source is marked as released, so the capsule's destructor frees nothing.
    let stream = unsafe { FFI_ArrowArrayStream::from_raw(capsule.pointer_checked(Some(STREAM))?.cast().as_ptr()) };
    Ok(read(Box::new(stream)))
}

/// Reads a stream's schema and returns an iterator over its batches. Boxing keeps the stream's address stable across
/// calls.
#[allow(unsafe_code)]
fn read(mut stream: Box<FFI_ArrowArrayStream>) -> Result<InputBatches, ArrowError> {
    let (Some(_), Some(get_schema), Some(get_next)) = (stream.release(), stream.get_schema(), stream.get_next()) else {
        return Err(ArrowError::CDataInterface("its stream was already released".to_owned()));
    };

    let mut layout = FFI_ArrowSchema::empty();
    // SAFETY: the stream has not been released, and `get_schema` is this stream's callback.
    unsafe { check(get_schema(&raw mut *stream, &raw mut layout), &mut stream, "schema")? };
    let schema = Arc::new(Schema::try_from(&layout)?);

    let batch_schema = schema.clone();
    // SAFETY: the stream is released only when it is dropped, and its schema describes each of its arrays.
    let mut next = move || unsafe {
        let mut array = FFI_ArrowArray::empty();
        check(get_next(&raw mut *stream, &raw mut array), &mut stream, "next batch")?;
        // A released array marks the end.
        if array.is_released() { Ok(None) } else { import(array, &layout, batch_schema.clone()).map(Some) }
    };
    Ok(Box::new(RecordBatchIterator::new(std::iter::from_fn(move || next().transpose()), schema)))
}

/// Converts a nonzero return code from a stream callback into an error.
// SAFETY: the stream must not have been released, and `code` must be the result of its most recent callback.
#[allow(unsafe_code)]
unsafe fn check(code: c_int, stream: &mut FFI_ArrowArrayStream, what: &str) -> Result<(), ArrowError> {
    if code == 0 {
        return Ok(());
    }
    // SAFETY: after a failed call, `get_last_error` returns null or a C string that is valid until the next call on the
    // stream.
    let cause = unsafe {
        let text = stream.get_last_error().map(|get| get(stream)).filter(|text| !text.is_null());
        text.map(|text| format!(". Producer error: {}", CStr::from_ptr(text).to_string_lossy())).unwrap_or_default()
    };
    Err(ArrowError::CDataInterface(format!("Cannot get {what} from input stream. Error code: {code}{cause}")))
}

/// Converts an array of structs to a batch.
// SAFETY: the array must not have been released, and both `layout` and `schema` must describe it.
#[allow(unsafe_code)]
unsafe fn import(
    mut array: FFI_ArrowArray,
    layout: &FFI_ArrowSchema,
    schema: SchemaRef,
) -> Result<RecordBatch, ArrowError> {
    // SAFETY: `Array` and `FFI_ArrowArray` both have the layout that the C data interface specifies.
    let data = unsafe {
        clear_null_buffers((&raw mut array).cast(), layout);
        from_ffi_and_data_type(array, DataType::Struct(schema.fields().clone()))?
    };
    let options = RecordBatchOptions::new().with_row_count(Some(data.len()));
    RecordBatch::try_new_with_options(schema, StructArray::from(data).into_parts().1, &options)
}

/// The `ArrowArray` struct of the Arrow C data interface. It mirrors `FFI_ArrowArray`, whose fields are private.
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
    // SAFETY: only arrow-rs calls this callback, following the rules of the C data interface.
    release: Option<unsafe extern "C" fn(*mut Array)>,
    private_data: *mut c_void,
}

/// Recursively sets the buffer count of null arrays to zero. The producer still frees the buffers through its private
/// data.
// SAFETY: the array must not have been released, and `schema` must describe it.
#[allow(unsafe_code)]
unsafe fn clear_null_buffers(array: *mut Array, schema: &FFI_ArrowSchema) {
    // SAFETY: the array has not been released and matches the schema, so its child and dictionary pointers are valid.
    unsafe {
        // "n" is Arrow's null type, which must have no buffers.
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
