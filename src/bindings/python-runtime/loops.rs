//! Detects an exception that propagates out of a loop over messages, even if the application catches it before closing
//! the client.
//!
//! Python drops a `for` loop's iterator while the body's exception is still pending. Each loop therefore gets its own
//! wrapper iterator, which checks for a pending exception when it is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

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
    /// The number of blocking loops that have begun, and of the items that they have yielded.
    loop_count: AtomicU64,
    item_count: AtomicU64,
}

/// How far the application had iterated at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoopPosition {
    loop_count: u64,
    item_count: u64,
}

impl LoopPosition {
    /// Returns whether the loop that was running at the `earlier` position has yielded another item.
    pub fn continues(self, earlier: LoopPosition) -> bool {
        self.loop_count == earlier.loop_count && self.item_count > earlier.item_count
    }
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

    /// Returns how far the application has iterated.
    pub fn position(&self) -> LoopPosition {
        let loop_count = self.0.loop_count.load(Ordering::Relaxed);
        LoopPosition { loop_count, item_count: self.0.item_count.load(Ordering::Relaxed) }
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
        self.0.loop_count.fetch_add(1, Ordering::Relaxed);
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
        let flags = &self.watch.0.0;
        if next.is_none() {
            flags.is_interrupted.store(false, Ordering::Relaxed);
        } else {
            // Only a change matters, so a lost update is harmless, and this path avoids a locked instruction.
            flags.item_count.store(flags.item_count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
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
