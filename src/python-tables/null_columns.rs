//! Corrects streams whose null columns claim to have a buffer.
//!
//! An Arrow column of type null has no buffers. polars exports it with one, which arrow-rs refuses. So all streams pass
//! through here, where the number of buffers is corrected before arrow-rs reads it.

use std::ffi::{c_char, c_int, c_void};

use arrow_array::ffi::FFI_ArrowArray;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_schema::ffi::FFI_ArrowSchema;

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

/// A stream in the layout of Arrow's C stream interface.
#[repr(C)]
struct Stream {
    // SAFETY: these are called with the stream that contains them, before it is released.
    get_schema: Option<unsafe extern "C" fn(*mut Stream, *mut FFI_ArrowSchema) -> c_int>,
    get_next: Option<unsafe extern "C" fn(*mut Stream, *mut Array) -> c_int>,
    get_last_error: Option<unsafe extern "C" fn(*mut Stream) -> *const c_char>,
    release: Option<unsafe extern "C" fn(*mut Stream)>,
    private_data: *mut c_void,
}

/// The original stream, and its schema once it was read.
struct Inner {
    stream: FFI_ArrowArrayStream,
    schema: FFI_ArrowSchema,
}

impl Inner {
    fn stream(&mut self) -> *mut Stream {
        (&raw mut self.stream).cast()
    }
}

/// Returns the same stream, but without buffers in its null columns.
pub(crate) fn corrected(stream: FFI_ArrowArrayStream) -> FFI_ArrowArrayStream {
    let inner = Box::new(Inner { stream, schema: FFI_ArrowSchema::empty() });
    let mut outer = Stream {
        get_schema: Some(get_schema),
        get_next: Some(get_next),
        get_last_error: Some(get_last_error),
        release: Some(release),
        private_data: Box::into_raw(inner).cast(),
    };
    // SAFETY: `Stream` is laid out as the interface says, and so is what arrow-rs makes of it. It is moved out: what stays
    // behind is marked as released and frees nothing.
    #[allow(unsafe_code)]
    unsafe {
        FFI_ArrowArrayStream::from_raw((&raw mut outer).cast())
    }
}

// The interface calls the four functions with a stream that `corrected` created and that is not released, one call at a
// time, and with memory for the result. The stream's private data is the box that `corrected` leaked.

// SAFETY: see above.
#[allow(unsafe_code)]
unsafe extern "C" fn get_schema(stream: *mut Stream, out: *mut FFI_ArrowSchema) -> c_int {
    // SAFETY: see above.
    unsafe {
        let inner = &mut *(*stream).private_data.cast::<Inner>();
        let Some(get_schema) = (*inner.stream()).get_schema else { return 22 };
        get_schema(inner.stream(), out)
    }
}

// SAFETY: see above.
#[allow(unsafe_code)]
unsafe extern "C" fn get_next(stream: *mut Stream, out: *mut Array) -> c_int {
    // SAFETY: see above. The schema that the stream gives describes the arrays that it gives.
    unsafe {
        let inner = &mut *(*stream).private_data.cast::<Inner>();
        let (Some(get_schema), Some(get_next)) = ((*inner.stream()).get_schema, (*inner.stream()).get_next) else {
            return 22;
        };
        if inner.schema.release().is_none() {
            let mut schema = FFI_ArrowSchema::empty();
            let code = get_schema(inner.stream(), &raw mut schema);
            if code != 0 {
                return code;
            }
            inner.schema = schema;
        }
        let code = get_next(inner.stream(), out);
        if code == 0 && (*out).release.is_some() {
            correct(out, &inner.schema);
        }
        code
    }
}

// SAFETY: see above.
#[allow(unsafe_code)]
unsafe extern "C" fn get_last_error(stream: *mut Stream) -> *const c_char {
    // SAFETY: see above.
    unsafe {
        let inner = &mut *(*stream).private_data.cast::<Inner>();
        (*inner.stream()).get_last_error.map_or(std::ptr::null(), |get_last_error| get_last_error(inner.stream()))
    }
}

// SAFETY: see above.
#[allow(unsafe_code)]
unsafe extern "C" fn release(stream: *mut Stream) {
    // SAFETY: see above. The box is taken back once, for a released stream is not released again.
    unsafe {
        drop(Box::from_raw((*stream).private_data.cast::<Inner>()));
        (*stream).release = None;
    }
}

/// Corrects an array that was passed without a stream.
pub(crate) fn correct_array(array: &mut FFI_ArrowArray, schema: &FFI_ArrowSchema) {
    // SAFETY: both are laid out as the interface says, and the caller has them from one call, so that they agree.
    #[allow(unsafe_code)]
    unsafe {
        correct((&raw mut *array).cast(), schema);
    }
}

/// Removes the buffers of null columns, at any depth. The array's creator frees them by its private data.
// SAFETY: the caller has an array that is not released, and its schema.
#[allow(unsafe_code)]
unsafe fn correct(array: *mut Array, schema: &FFI_ArrowSchema) {
    // SAFETY: the array is not released and is what the schema says, so it has as many children.
    unsafe {
        if schema.format() == "n" {
            (*array).n_buffers = 0;
        }
        let children = usize::try_from((*array).n_children).unwrap_or(0);
        for (index, schema) in schema.children().enumerate().take(children) {
            correct(*(*array).children.add(index), schema);
        }
        if let (false, Some(schema)) = ((*array).dictionary.is_null(), schema.dictionary()) {
            correct((*array).dictionary, schema);
        }
    }
}
