//! A Python coroutine implemented in Rust.
//!
//! asyncio treats it like any other coroutine: `await` it, or pass it to `create_task`, a `TaskGroup`, `gather` or
//! `wait_for`. Its body is a closure that returns one [`CoroutineStep`] per call, and does not run until the coroutine
//! is first resumed.
//!
//! The body takes its result, such as a message from the buffer, only in the step that returns it. A task therefore
//! loses nothing if it is cancelled while waiting, or between its wakeup and its next step.

use parking_lot::Mutex;
use pyo3::exceptions::{PyRuntimeError, PyRuntimeWarning, PyStopIteration, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyTuple, PyType};
use pyo3::{PyClass, intern};

/// The next action of a coroutine.
pub enum CoroutineStep {
    /// Await a Python object, and run the next step if the object completes without an error.
    Await(Py<PyAny>),
    /// Return this result.
    Done(Py<PyAny>),
}

type Steps = Box<dyn FnMut(Python<'_>) -> PyResult<CoroutineStep> + Send>;

/// A Python coroutine; see the module.
#[pyclass(frozen, module = "strandline._strandline", name = "_Coroutine")]
pub struct Coroutine {
    name: &'static str,
    state: Mutex<CoroutineState>,
}

enum CoroutineState {
    New(Steps),
    /// Suspended on an awaitable. Holds the awaitable's `__await__` iterator.
    Suspended(Steps, Py<PyAny>),
    Running,
    Ended,
}

/// How a coroutine is resumed.
enum Drive {
    Resume,
    Throw(PyErr),
}

impl Coroutine {
    /// Creates the coroutine for a method of `owner`. It keeps `owner` alive until it completes, because a client is
    /// closed when its last reference is dropped. `name` appears in the "never awaited" warning.
    pub fn new<T: PyClass>(
        name: &'static str,
        owner: &Bound<'_, T>,
        mut steps: impl FnMut(Python<'_>) -> PyResult<CoroutineStep> + Send + 'static,
    ) -> Coroutine {
        let owner = owner.as_any().clone().unbind();
        let steps = move |py: Python<'_>| {
            let _ = &owner;
            steps(py)
        };
        Coroutine { name, state: Mutex::new(CoroutineState::New(Box::new(steps))) }
    }

    /// Creates an `__aenter__` coroutine that immediately returns `owner`.
    pub fn for_aenter<T: PyClass>(name: &'static str, owner: &Bound<'_, T>) -> Coroutine {
        let entered = owner.as_any().clone().unbind();
        Coroutine::new(name, owner, move |py| Ok(CoroutineStep::Done(entered.clone_ref(py))))
    }

    /// Resumes the coroutine, or throws an exception into it. The `Running` state rejects reentrant calls, as Python
    /// does.
    fn drive<'py>(&self, py: Python<'py>, action: Drive) -> PyResult<Bound<'py, PyAny>> {
        let previous = std::mem::replace(&mut *self.state.lock(), CoroutineState::Running);
        let (mut steps, mut awaited) = match previous {
            CoroutineState::New(steps) => (steps, None),
            CoroutineState::Suspended(steps, awaited) => (steps, Some(awaited)),
            CoroutineState::Running => return Err(PyValueError::new_err("coroutine already executing")),
            CoroutineState::Ended => {
                *self.state.lock() = CoroutineState::Ended;
                return Err(PyRuntimeError::new_err("cannot reuse already awaited coroutine"));
            }
        };

        // The lock is released while Python runs.
        let result = run(py, &mut steps, &mut awaited, action);
        *self.state.lock() = match (awaited, &result) {
            (Some(awaited), Ok(_)) => CoroutineState::Suspended(steps, awaited),
            _ => CoroutineState::Ended,
        };
        result
    }
}

/// Runs steps until the coroutine suspends or completes. Returns the value to yield to the event loop, or raises
/// `StopIteration` with the result.
fn run<'py>(
    py: Python<'py>,
    steps: &mut Steps,
    awaited: &mut Option<Py<PyAny>>,
    mut action: Drive,
) -> PyResult<Bound<'py, PyAny>> {
    loop {
        if let Some(inner) = awaited.as_ref().map(|inner| inner.bind(py)) {
            let yielded = match action {
                Drive::Resume => inner.call_method0(intern!(py, "__next__")),
                Drive::Throw(error) => throw(inner, error),
            };
            match yielded {
                Ok(yielded) => return Ok(yielded),
                Err(end) if end.is_instance_of::<PyStopIteration>(py) => *awaited = None,
                Err(error) => return Err(error),
            }
        } else if let Drive::Throw(error) = action {
            return Err(error);
        }

        action = Drive::Resume;
        match steps(py) {
            Ok(CoroutineStep::Await(awaitable)) => {
                *awaited = Some(awaitable.call_method0(py, intern!(py, "__await__"))?)
            }
            Ok(CoroutineStep::Done(value)) => return Err(PyStopIteration::new_err((value,))),
            // A `StopIteration` would look like the coroutine's normal end.
            Err(error) if error.is_instance_of::<PyStopIteration>(py) => {
                return Err(PyRuntimeError::new_err(format!("coroutine raised {error}")));
            }
            Err(error) => return Err(error),
        }
    }
}

fn throw<'py>(inner: &Bound<'py, PyAny>, error: PyErr) -> PyResult<Bound<'py, PyAny>> {
    let py = inner.py();
    match inner.getattr_opt(intern!(py, "throw"))? {
        Some(throw) => throw.call1((error.into_value(py),)),
        None => Err(error),
    }
}

/// Returns the exception that `throw(type, value, traceback)` raises; the first argument may be the exception itself.
pub fn thrown_exception(kind: &Bound<'_, PyAny>, value: Option<&Bound<'_, PyAny>>) -> PyResult<PyErr> {
    match (value.filter(|value| !value.is_none()), kind.cast::<PyType>()) {
        (None, Err(_)) => Ok(PyErr::from_value(kind.clone())),
        (None, Ok(class)) => Ok(PyErr::from_value(class.call0()?)),
        (Some(value), _) if value.is_instance(kind)? => Ok(PyErr::from_value(value.clone())),
        (Some(value), _) => Ok(PyErr::from_value(kind.call1(PyTuple::new(kind.py(), [value])?)?)),
    }
}

#[pymethods]
impl Coroutine {
    fn __await__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.drive(py, Drive::Resume)
    }

    fn send<'py>(&self, py: Python<'py>, _value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        self.drive(py, Drive::Resume)
    }

    #[pyo3(signature = (kind, value=None, _traceback=None))]
    fn throw<'py>(
        &self,
        py: Python<'py>,
        kind: &Bound<'py, PyAny>,
        value: Option<&Bound<'py, PyAny>>,
        _traceback: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        self.drive(py, Drive::Throw(thrown_exception(kind, value)?))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let before = std::mem::replace(&mut *self.state.lock(), CoroutineState::Ended);
        match before {
            CoroutineState::Suspended(_, awaited) => match awaited.bind(py).getattr_opt(intern!(py, "close"))? {
                Some(close) => close.call0().map(drop),
                None => Ok(()),
            },
            CoroutineState::New(_) | CoroutineState::Running | CoroutineState::Ended => Ok(()),
        }
    }

    #[getter]
    fn __name__(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    #[getter]
    fn __qualname__(&self) -> &'static str {
        self.name
    }

    fn __repr__(&self) -> String {
        format!("<coroutine {}>", self.name)
    }
}

impl Drop for Coroutine {
    fn drop(&mut self) {
        if !matches!(self.state.get_mut(), CoroutineState::New(_)) {
            return;
        }

        let message = format!("coroutine '{}' was never awaited", self.name);
        let text = std::ffi::CString::new(message).unwrap_or_default();
        let _ = Python::try_attach(|py| {
            if let Err(error) = PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), &text, 1) {
                error.write_unraisable(py, None);
            }
        });
    }
}
