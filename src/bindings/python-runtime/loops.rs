//! Notices that an exception leaves a loop over messages, also if the program catches it before it closes the client.
//!
//! Python drops the iterator of a `for` while the exception of its body is on its way. So each loop gets an iterator of its
//! own, which passes on the items of the real one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::exceptions::PyGeneratorExit;
use pyo3::prelude::*;
use pyo3::types::{PyIterator, PyString};
use pyo3::{PyTraverseError, PyVisit, intern};

/// Returns whether an exception leaves a loop. The end of a generator is none: its caller may still work on the item.
pub fn has_raised(py: Python<'_>) -> bool {
    let Some(error) = PyErr::take(py) else { return false };
    let has_raised = !error.is_instance_of::<PyGeneratorExit>(py);
    error.restore(py);
    has_raised
}

/// Whether an exception has left a loop since the last messages of a client were taken.
#[pyclass(frozen, module = "strandline._strandline")]
#[derive(Clone, Default)]
pub struct LoopWatch(Arc<AtomicBool>);

impl LoopWatch {
    #[inline]
    pub(crate) fn clear(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    pub(crate) fn has_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the iterator for one `async for` over `inner`.
    pub fn watch_async(&self, inner: Py<PyAny>) -> AsyncLoop {
        AsyncLoop { inner, watch: Watching(self.clone()) }
    }
}

#[pymethods]
impl LoopWatch {
    /// Return the iterator for one `for` over `inner`.
    pub fn watch(&self, inner: Py<PyIterator>) -> Loop {
        Loop { inner, watch: Watching(self.clone()) }
    }
}

struct Watching(LoopWatch);

impl Drop for Watching {
    fn drop(&mut self) {
        if Python::try_attach(has_raised) == Some(true) {
            self.0.0.store(true, Ordering::Relaxed);
        }
    }
}

/// The iterator of one loop over messages.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct Loop {
    // It is dropped first, because dropping the client begins its end.
    watch: Watching,
    inner: Py<PyIterator>,
}

#[pymethods]
impl Loop {
    fn __iter__(&self, py: Python<'_>) -> PyResult<Loop> {
        Ok(self.watch.0.watch(self.inner.bind(py).try_iter()?.unbind()))
    }

    fn __next__<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.inner.bind(py).clone().next().transpose()
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        let found = self.inner.bind(name.py()).getattr(name)?;
        // `yield from` calls this method if its generator is dropped, which an exception in the caller's loop also does.
        if name == "close" {
            self.watch.0.0.store(true, Ordering::Relaxed);
        }
        Ok(found)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.inner)
    }
}

/// The iterator of one `async for` over messages.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct AsyncLoop {
    watch: Watching,
    inner: Py<PyAny>,
}

#[pymethods]
impl AsyncLoop {
    fn __aiter__(&self, py: Python<'_>) -> PyResult<AsyncLoop> {
        Ok(self.watch.0.watch_async(self.inner.call_method0(py, intern!(py, "__aiter__"))?))
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.inner.call_method0(py, intern!(py, "__anext__"))
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        self.inner.bind(name.py()).getattr(name)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.inner)
    }
}
