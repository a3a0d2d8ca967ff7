//! Records the exceptions of Python's signal handlers, because the Python code that is interrupted may swallow them.
//!
//! Python runs signal handlers between two steps of any Python code in the main thread. If that code is a callback of a
//! library, the library handles the exception: pyarrow drops it while it looks for pandas, and an Arrow stream turns it
//! into text. A [`Watch`] wraps each handler in a [`Noting`], which keeps the exception.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

/// The exception that a handler raised.
#[derive(Clone, Default)]
pub struct SignalException(Arc<Mutex<Option<PyErr>>>);

impl SignalException {
    /// Returns whether a handler raised something.
    pub fn is_some(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns the exception, once.
    pub fn take(&self) -> Option<PyErr> {
        self.0.lock().take()
    }

    fn note(&self, error: PyErr) {
        let before = self.0.lock().replace(error);
        // Dropping an exception may run Python code, so it happens after the lock is released.
        drop(before);
    }
}

/// A signal handler that records the exception of the original handler.
#[pyclass(frozen, module = "strandline._strandline")]
struct Noting {
    handler: Py<PyAny>,
    raised: SignalException,
}

#[pymethods]
impl Noting {
    #[pyo3(signature = (*arguments))]
    fn __call__(&self, py: Python<'_>, arguments: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.handler.call1(py, arguments).inspect_err(|error| self.raised.note(error.clone_ref(py)))
    }
}

/// Runs `f` and keeps the exceptions of signal handlers meanwhile. Python interrupts only the main thread, so in other
/// threads there is nothing to keep.
pub fn watched<T>(py: Python<'_>, f: impl FnOnce(&SignalException) -> PyResult<T>) -> PyResult<T> {
    let raised = SignalException::default();
    let mut watch = Watch { module: py.import("_signal")?, replaced: Vec::new() };
    let result = watch.begin(&raised).and_then(|()| f(&raised));
    // An interrupt at this moment must not leave a replaced handler.
    watch.end().and(result)
}

struct Watch<'py> {
    module: Bound<'py, PyModule>,
    /// The signals whose handlers were replaced: number, replacement, original.
    replaced: Vec<(i32, Bound<'py, PyAny>, Bound<'py, PyAny>)>,
}

impl Watch<'_> {
    fn begin(&mut self, raised: &SignalException) -> PyResult<()> {
        let py = self.module.py();
        let signals: Vec<i32> =
            self.module.call_method0("valid_signals")?.try_iter()?.map(|s| s?.extract()).collect::<PyResult<_>>()?;
        for number in signals {
            let handler = self.module.call_method1("getsignal", (number,))?;
            // The default handlers are numbers, and `None` is a handler that Python did not set.
            if !handler.is_callable() {
                continue;
            }
            let noting = Noting { handler: handler.clone().unbind(), raised: raised.clone() };
            let noting = Bound::new(py, noting)?.into_any();
            match self.module.call_method1("signal", (number, &noting)) {
                Ok(_) => self.replaced.push((number, noting, handler)),
                // Only the main thread sets handlers, and only it runs them.
                Err(error) if error.is_instance_of::<PyValueError>(py) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Restores the original handlers, except where the watched code has set others.
    fn end(&mut self) -> PyResult<()> {
        let mut interrupted = Ok(());
        for (number, noting, handler) in self.replaced.drain(..) {
            if !self.module.call_method1("getsignal", (number,))?.is(&noting) {
                continue;
            }
            // `signal` first runs the handlers of pending signals. Their exception is kept until all handlers are
            // restored.
            while let Err(error) = self.module.call_method1("signal", (number, &handler)) {
                interrupted = Err(error);
            }
        }
        interrupted
    }
}
