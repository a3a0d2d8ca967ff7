//! Defines an I/O method once for both a blocking class and its asyncio counterpart.
//!
//! Each such method is a function that validates its arguments and returns a [`Call`]: a `'static` future, and a
//! function that converts its output to Python. `Admin.delete_topic` blocks on the call without the GIL, and
//! `AsyncAdmin.delete_topic` wraps it in a coroutine. Both classes therefore have the same names, options, errors and
//! documentation.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;

use pyo3::prelude::*;
use pyo3::{IntoPyObjectExt, PyClass};
use strandline_client as client;

use crate::awaitable::RunningFuture;
use crate::closing::LastCallback;
use crate::coroutine::{Coroutine, CoroutineStep};
use crate::errors;

/// Converts a result to a Python object.
type Conversion = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A future and the conversion of its output to Python. See the module documentation.
pub struct Call {
    future: Pin<Box<dyn Future<Output = Conversion> + Send>>,
    is_uncancellable: bool,
    /// Callbacks that run before the future. The future runs even if a callback fails.
    callbacks: VecDeque<LastCallback>,
}

impl Call {
    /// Creates a call that waits for `future` and converts its output with `convert`.
    pub fn new<T: Send + 'static>(
        future: impl Future<Output = client::Result<T>> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Call {
        Call::raw(future, move |py, output| convert(py, output.map_err(errors::client)?))
    }

    /// Like [`Call::new`], for a future that cannot fail or has a different error type.
    pub fn raw<T: Send + 'static>(
        future: impl Future<Output = T> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Call {
        let future = async move {
            let output = future.await;
            Box::new(move |py: Python<'_>| convert(py, output)) as Conversion
        };
        Call { future: Box::pin(future), is_uncancellable: false, callbacks: VecDeque::new() }
    }

    /// Makes the future run to completion even if its coroutine is cancelled or dropped.
    pub fn uncancellable(mut self) -> Call {
        self.is_uncancellable = true;
        self
    }

    /// Runs these callbacks before the future.
    pub fn after_callbacks(mut self, callbacks: impl IntoIterator<Item = LastCallback>) -> Call {
        self.callbacks.extend(callbacks);
        self
    }

    /// Waits for the call without the GIL.
    pub fn wait(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let called: Vec<_> = self.callbacks.into_iter().map(|callback| callback.run(py)).collect();
        let output = crate::handlers::wait_on_runtime(py, self.future)?(py);
        called.into_iter().collect::<PyResult<()>>().and(output)
    }

    /// Returns a coroutine that awaits the call, and keeps `owner` (the method's receiver) alive until it completes.
    /// Cancelling the coroutine aborts the future.
    pub fn later<T: PyClass>(self, name: &'static str, owner: &Bound<'_, T>) -> Coroutine {
        let mut later =
            AsyncCallState { call: Some(self), awaited_callback: None, callback_error: None, running: None };
        Coroutine::new(name, owner, move |py| later.step(py))
    }
}

/// The state of the coroutine that [`Call::later`] returns.
struct AsyncCallState {
    call: Option<Call>,
    /// The callback whose awaitable is currently being awaited.
    awaited_callback: Option<LastCallback>,
    /// The first exception that a callback raised synchronously.
    callback_error: Option<PyErr>,
    running: Option<RunningFuture<Conversion>>,
}

impl AsyncCallState {
    /// Advances the call: runs the callbacks in order, then awaits the future, then converts its output.
    fn step(&mut self, py: Python<'_>) -> PyResult<CoroutineStep> {
        if let Some(callback) = self.awaited_callback.take() {
            callback.succeed();
        }

        while let Some(callback) = self.call.as_mut().and_then(|call| call.callbacks.pop_front()) {
            match callback.start(py) {
                Ok(None) => callback.succeed(),
                Ok(Some(awaitable)) => {
                    self.awaited_callback = Some(callback);
                    return Ok(CoroutineStep::Await(awaitable));
                }
                // A failed callback does not prevent the call. The first such error is raised at the end.
                Err(error) => self.callback_error = self.callback_error.take().or(Some(error)),
            }
        }

        if let Some(call) = self.call.take() {
            let started = self.running.insert(RunningFuture::start_with(py, call.future, call.is_uncancellable)?);
            return Ok(CoroutineStep::Await(started.awaited(py)));
        }

        let output = match self.running.take() {
            Some(ended) => ended.output()?(py),
            None => py.None().into_py_any(py),
        };
        self.callback_error.take().map_or(output, Err).map(CoroutineStep::Done)
    }
}

impl Drop for AsyncCallState {
    /// Runs the future in the background if an awaited callback has failed or was cancelled.
    fn drop(&mut self) {
        if let (Some(_), Some(call), Some(handle)) = (self.awaited_callback.take(), self.call.take(), crate::running())
        {
            handle.spawn(call.future);
        }
    }
}

/// Returns `None`, for a call without a result.
pub fn nothing(py: Python<'_>, (): ()) -> PyResult<Py<PyAny>> {
    Ok(py.None())
}

/// Defines the methods of a blocking class and its asyncio counterpart, which wrap the same state type.
///
/// Methods in `waits` block in the first class and return coroutines in the second. Methods in `plain` are identical in
/// both. The last two blocks contain each class's own methods. `**configs` stands for Python keyword arguments, and a
/// parameter may have a converter attribute.
#[macro_export]
macro_rules! faces {
    (
        $behind:ident
        waits {
            $(
                $(#[$meta:meta])*
                fn $name:ident(
                    &$this:ident, $py:ident $(, $(#[$how:meta])? $arg:ident: $type:ty)* $(, ** $more:ident)? $(,)?
                ) -> Call $body:block
            )*
        }
        plain {
            $(
                $(#[$plain_meta:meta])*
                fn $plain:ident(
                    &$me:ident, $gil:ident $(, $(#[$plain_how:meta])? $given:ident: $kind:ty)* $(,)?
                ) -> $result:ty $code:block
            )*
        }
        $sync:ident { $($sync_own:tt)* }
        $later:ident { $($later_own:tt)* }
    ) => {
        impl $behind {
            $(
                #[allow(clippy::too_many_arguments)]
                fn $name(
                    &$this,
                    $py: Python<'_>,
                    $($arg: $type,)*
                    $($more: Option<&Bound<'_, PyDict>>,)?
                ) -> PyResult<$crate::call::Call> {
                    let _ = $py;
                    $body
                }
            )*
            $(
                fn $plain(&$me, $gil: Python<'_>, $($given: $kind),*) -> PyResult<$result> {
                    let _ = $gil;
                    $code
                }
            )*
        }

        #[pymethods]
        impl $sync {
            $(
                $(#[$meta])*
                #[allow(clippy::too_many_arguments)]
                fn $name(
                    &self,
                    py: Python<'_>,
                    $($(#[$how])? $arg: $type,)*
                    $($more: Option<&Bound<'_, PyDict>>,)?
                ) -> PyResult<Py<PyAny>> {
                    self.0.$name(py, $($arg,)* $($more)?)?.wait(py)
                }
            )*
            $(
                $(#[$plain_meta])*
                fn $plain(&self, py: Python<'_>, $($(#[$plain_how])? $given: $kind),*) -> PyResult<$result> {
                    self.0.$plain(py, $($given),*)
                }
            )*
            $($sync_own)*
        }

        #[pymethods]
        impl $later {
            $(
                $(#[$meta])*
                #[allow(clippy::too_many_arguments)]
                fn $name(
                    slf: &Bound<'_, Self>,
                    $($(#[$how])? $arg: $type,)*
                    $($more: Option<&Bound<'_, PyDict>>,)?
                ) -> PyResult<$crate::coroutine::Coroutine> {
                    let call = slf.get().0.$name(slf.py(), $($arg,)* $($more)?)?;
                    Ok(call.later(concat!(stringify!($later), ".", stringify!($name)), slf))
                }
            )*
            $(
                $(#[$plain_meta])*
                fn $plain(&self, py: Python<'_>, $($(#[$plain_how])? $given: $kind),*) -> PyResult<$result> {
                    self.0.$plain(py, $($given),*)
                }
            )*
            $($later_own)*
        }
    };
}

pub use faces;
