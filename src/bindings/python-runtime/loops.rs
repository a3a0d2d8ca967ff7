//! Detects an exception that propagates out of a loop over messages, even if the application catches it before closing
//! the client.
//!
//! Python drops a `for` loop's iterator while the body's exception is still pending. Each loop therefore gets its own
//! wrapper iterator, which checks for a pending exception when it is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::exceptions::PyGeneratorExit;
use pyo3::prelude::*;
use pyo3::types::{PyIterator, PyString};
use pyo3::{PyTraverseError, PyVisit, intern};

/// Returns whether an exception is pending. `GeneratorExit` does not count, because the generator's caller may still be
/// processing the item.
pub fn has_raised(py: Python<'_>) -> bool {
    let Some(error) = PyErr::take(py) else { return false };
    let has_raised = !error.is_instance_of::<PyGeneratorExit>(py);
    error.restore(py);
    has_raised
}

/// Whether an exception has left a loop since the last messages of a client were taken.
#[pyclass(frozen, module = "strandline._strandline")]
#[derive(Clone, Default)]
pub struct LoopWatch(Arc<LoopFlags>);

#[derive(Default)]
struct LoopFlags {
    /// Whether an exception has left a loop, or may have.
    has_raised: AtomicBool,
    /// Whether an exception has certainly left a loop, and no later loop has reached the end of the same messages.
    is_interrupted: AtomicBool,
}

impl LoopWatch {
    #[inline]
    pub(crate) fn clear(&self) {
        self.0.has_raised.store(false, Ordering::Relaxed);
        self.0.is_interrupted.store(false, Ordering::Relaxed);
    }

    pub(crate) fn has_raised(&self) -> bool {
        self.0.has_raised.load(Ordering::Relaxed)
    }

    /// Returns whether an exception has left a loop over the last messages, and no later loop has finished them.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        self.0.is_interrupted.load(Ordering::Relaxed)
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
            self.0.0.has_raised.store(true, Ordering::Relaxed);
            self.0.0.is_interrupted.store(true, Ordering::Relaxed);
        }
    }
}

/// The iterator of one loop over messages.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct Loop {
    // Declared first so that it is dropped first, because dropping `inner` may start closing the client.
    watch: Watching,
    inner: Py<PyIterator>,
}

#[pymethods]
impl Loop {
    fn __iter__(&self, py: Python<'_>) -> PyResult<Loop> {
        Ok(self.watch.0.watch(self.inner.bind(py).try_iter()?.unbind()))
    }

    fn __next__<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let next = self.inner.bind(py).clone().next().transpose()?;
        if next.is_none() {
            self.watch.0.0.is_interrupted.store(false, Ordering::Relaxed);
        }
        Ok(next)
    }

    fn __getattr__<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        let found = self.inner.bind(name.py()).getattr(name)?;
        // `yield from` calls `close` when its generator is dropped, which also happens when the caller's loop raises.
        if name == "close" {
            self.watch.0.0.has_raised.store(true, Ordering::Relaxed);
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
