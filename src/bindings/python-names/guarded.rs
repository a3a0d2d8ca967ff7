//! Calls into Python code that a daemon thread may still be running when the interpreter exits.
//!
//! Before Python 3.14, a thread that reacquires the GIL during finalization calls `pthread_exit`. With glibc, that
//! unwinds its stack: Rust frames drop Python objects without the GIL, and `catch_unwind` aborts the process. These
//! functions stop the unwinding at the first Rust frame by parking the thread, which is what Python 3.14 does. PyO3
//! does the same when it acquires the GIL itself, but not when it calls Python code.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};
use pyo3::{IntoPyObjectExt, ffi};

type Object = *mut ffi::PyObject;
// SAFETY: both types are the signature of `PyObject_Call`, whose requirements `call` meets.
type ObjectCall = unsafe extern "C" fn(Object, Object, Object) -> Object;
type UnwindingObjectCall = unsafe extern "C-unwind" fn(Object, Object, Object) -> Object;

/// Parks the thread forever when dropped.
struct ParkOnDrop;

impl Drop for ParkOnDrop {
    fn drop(&mut self) {
        loop {
            std::thread::park();
        }
    }
}

/// Calls `function`. Never returns if the interpreter ends the thread during the call.
#[allow(unsafe_code)]
pub fn call<'py>(
    function: &Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py, Target = PyTuple>,
    keywords: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = function.py();
    let arguments = arguments.into_bound_py_any(py)?;
    let keywords = keywords.map_or(std::ptr::null_mut(), |keywords| keywords.as_ptr());

    // SAFETY: a "C" function may be called as "C-unwind".
    let object_call = unsafe { std::mem::transmute::<ObjectCall, UnwindingObjectCall>(ffi::PyObject_Call) };
    // Otherwise, the optimizer would see PyO3's declaration, which cannot unwind, and remove the guard.
    let object_call = std::hint::black_box(object_call);

    // Only `pthread_exit` can drop the guard, because PyO3 converts panics to exceptions before they reach Python.
    let guard = ParkOnDrop;
    // SAFETY: the thread is attached, `arguments` is a tuple, `keywords` is a dict or null, and all outlive the call.
    let result = unsafe { object_call(function.as_ptr(), arguments.as_ptr(), keywords) };
    std::mem::forget(guard);

    // SAFETY: `PyObject_Call` returns a new reference, or null with an exception set.
    unsafe { Bound::from_owned_ptr_or_err(py, result) }
}

/// Imports a module. Never returns if the interpreter ends the thread during the import.
pub fn import<'py>(py: Python<'py>, module: &str) -> PyResult<Bound<'py, PyAny>> {
    let import_module = py.import("importlib")?.getattr("import_module")?;
    call(&import_module, (module,), None)
}
