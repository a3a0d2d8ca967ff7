//! Captures exceptions raised by Python signal handlers, because the interrupted code may swallow them.
//!
//! Python runs signal handlers between any two bytecode instructions on the main thread. If the interrupted code is a
//! library callback, the library handles the exception: pyarrow discards it while checking for pandas, and an Arrow
//! stream converts it to a string. A [`Watch`] therefore wraps each handler in a [`Noting`], which saves the exception.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

/// The exception that a signal handler raised, if any.
#[derive(Clone, Default)]
pub struct SignalException(Arc<Mutex<Option<PyErr>>>);

impl SignalException {
    /// Returns whether a handler has raised an exception.
    pub fn is_some(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Removes and returns the exception.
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
    exception: SignalException,
}

#[pymethods]
impl Noting {
    #[pyo3(signature = (*arguments))]
    fn __call__(&self, py: Python<'_>, arguments: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.handler.call1(py, arguments).inspect_err(|error| self.exception.note(error.clone_ref(py)))
    }
}

/// Runs `f`, capturing any exception that a signal handler raises during the call. Nothing is captured outside the main
/// thread, because Python runs handlers only there.
pub fn watched<T>(py: Python<'_>, f: impl FnOnce(&SignalException) -> PyResult<T>) -> PyResult<T> {
    let raised = SignalException::default();
    let mut watch = Watch { module: py.import("_signal")?, replaced_handlers: Vec::new() };
    let result = watch.begin(&raised).and_then(|()| f(&raised));
    // Restore the original handlers even if `f` failed or was interrupted.
    watch.end().and(result)
}

struct ReplacedHandler<'py> {
    signal: i32,
    wrapper: Bound<'py, PyAny>,
    original: Bound<'py, PyAny>,
}

struct Watch<'py> {
    module: Bound<'py, PyModule>,
    replaced_handlers: Vec<ReplacedHandler<'py>>,
}

impl Watch<'_> {
    /// Wraps each Python signal handler, so that an exception that it raises is also recorded in `raised`.
    fn begin(&mut self, raised: &SignalException) -> PyResult<()> {
        let py = self.module.py();
        let valid_signals = self.module.call_method0("valid_signals")?;
        let signals: Vec<i32> = valid_signals.try_iter()?.map(|signal| signal?.extract()).collect::<PyResult<_>>()?;

        for number in signals {
            let handler = self.module.call_method1("getsignal", (number,))?;
            // `SIG_DFL` and `SIG_IGN` are integers, and `None` means a handler that was not installed from Python.
            if !handler.is_callable() {
                continue;
            }

            let wrapper = Noting { handler: handler.clone().unbind(), exception: raised.clone() };
            let wrapper = Bound::new(py, wrapper)?.into_any();
            match self.module.call_method1("signal", (number, &wrapper)) {
                Ok(_) => self.replaced_handlers.push(ReplacedHandler { signal: number, wrapper, original: handler }),
                // This is not the main thread, so it can neither install nor run handlers.
                Err(error) if error.is_instance_of::<PyValueError>(py) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Restores the original handlers, except where the watched code has installed its own.
    fn end(&mut self) -> PyResult<()> {
        let mut interrupted = Ok(());
        for ReplacedHandler { signal, wrapper, original } in self.replaced_handlers.drain(..) {
            if !self.module.call_method1("getsignal", (signal,))?.is(&wrapper) {
                continue;
            }
            // `signal` first runs the handlers of pending signals. If one raises, save the exception until all handlers
            // are restored.
            while let Err(error) = self.module.call_method1("signal", (signal, &original)) {
                interrupted = Err(error);
            }
        }
        interrupted
    }
}
