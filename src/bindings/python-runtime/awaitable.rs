//! Bridges Rust futures to asyncio: how the runtime wakes an event loop, and what that costs.
//!
//! A Rust future runs on the runtime, never in the event loop and never in a thread of its own. Finished futures are
//! collected in one list for the whole process. The first entry starts a thread, which takes the GIL once and passes
//! each event loop all its finished futures in a single `call_soon_threadsafe`. So awaiting a hundred thousand futures
//! at once costs only a few wakes: while that thread waits for the GIL, the list grows.
//!
//! Each finished future is [`SettleFuture`]d in its loop's own thread, as asyncio requires. A loop that was closed meanwhile
//! is left alone, because nothing awaits in it.

use std::future::Future;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use tokio::task::AbortHandle;

use crate::ProcessLocal;

/// Something that an event loop waits for.
pub trait SettleFuture: Send + Sync {
    /// The loop.
    fn event_loop(&self) -> &Py<PyAny>;

    /// Notifies the waiting tasks. Called in the loop's thread.
    fn settle(&self, py: Python<'_>) -> PyResult<()>;

    /// Called with the GIL when this is passed to its loop.
    fn handed_over(&self) {}

    /// Called with the GIL if the loop is closed: nothing is notified, and the waiting future is released. That future
    /// may hold a reference to this, and then neither would ever be freed.
    fn abandon(&self) {}
}

/// All futures that the event loops of one process wait for.
#[derive(Default)]
pub struct PendingFutures {
    /// Finished futures, for the thread that notifies Python.
    ready: Mutex<Vec<Arc<dyn SettleFuture>>>,
}

impl PendingFutures {
    /// Passes `future` to its event loop soon. Any thread may call this, with the GIL or without.
    pub fn ready(&'static self, future: Arc<dyn SettleFuture>) {
        let mut ready = self.ready.lock();
        ready.push(future);
        if ready.len() > 1 {
            return; // the first entry has started the thread
        }
        drop(ready);
        if let Some(handle) = crate::running() {
            handle.spawn_blocking(|| self.notify());
        }
    }

    /// Passes all finished futures to their event loops.
    fn notify(&self) {
        // While the interpreter exits there is nothing left to notify.
        let _ = Python::try_attach(|py| {
            let ready = std::mem::take(&mut *self.ready.lock());
            let mut loops: Vec<Vec<Arc<dyn SettleFuture>>> = Vec::new();
            for future in ready {
                future.handed_over();
                match loops
                    .iter_mut()
                    .find(|futures| futures.iter().any(|other| other.event_loop().is(future.event_loop())))
                {
                    Some(futures) => futures.push(future),
                    None => loops.push(vec![future]),
                }
            }
            for ready in loops {
                let Some(event_loop) = ready.first().map(|other| other.event_loop().clone_ref(py)) else { continue };
                let callback = Ready { ready: ready.clone() };
                if event_loop.call_method1(py, intern!(py, "call_soon_threadsafe"), (callback,)).is_err() {
                    ready.iter().for_each(|future| future.abandon());
                }
            }
        });
    }
}

/// The callback that runs in the event loop.
#[pyclass(frozen, module = "strandline._strandline", name = "_Ready")]
struct Ready {
    ready: Vec<Arc<dyn SettleFuture>>,
}

#[pymethods]
impl Ready {
    fn __call__(&self, py: Python<'_>) -> PyResult<()> {
        let mut result = Ok(());
        for future in &self.ready {
            // An error in one does not prevent the others from being settled.
            result = result.and(future.settle(py));
        }
        result
    }
}

/// Returns the event loop that runs in this thread.
///
/// # Errors
/// `RuntimeError` if no event loop runs.
#[inline]
pub fn running_loop(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    static RUNNING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let running = RUNNING
        .get_or_try_init(py, || -> PyResult<_> { Ok(py.import("asyncio")?.getattr("get_running_loop")?.unbind()) })?;
    running.bind(py).call0()
}

/// A Rust future that runs, together with the asyncio future that is done when it ends. Dropping this aborts the Rust
/// future.
pub struct RunningFuture<T>(ProcessLocal<Started<T>>);

struct Started<T> {
    end: Arc<End<T>>,
    /// `None` if the future runs to its end even if nothing awaits it.
    task: Option<AbortHandle>,
}

struct End<T> {
    event_loop: Py<PyAny>,
    future: Py<PyAny>,
    output: Mutex<Option<T>>,
}

impl<T: Send> SettleFuture for End<T> {
    fn event_loop(&self) -> &Py<PyAny> {
        &self.event_loop
    }

    fn settle(&self, py: Python<'_>) -> PyResult<()> {
        let future = self.future.bind(py);
        if future.call_method0(intern!(py, "done"))?.is_truthy()? {
            return Ok(()); // cancelled
        }
        future.call_method1(intern!(py, "set_result"), (py.None(),)).map(drop)
    }
}

/// Notifies the event loop when it is dropped, so that a future that panics is reported too.
struct Notifier<T: Send + 'static>(Arc<End<T>>, &'static PendingFutures);

impl<T: Send> Drop for Notifier<T> {
    fn drop(&mut self) {
        self.1.ready(self.0.clone());
    }
}

impl<T: Send + 'static> RunningFuture<T> {
    /// Runs `future` for the event loop of this thread. With `run_to_completion` the future continues when this is dropped.
    pub fn start(
        py: Python<'_>,
        future: impl Future<Output = T> + Send + 'static,
        run_to_completion: bool,
    ) -> PyResult<RunningFuture<T>> {
        let event_loop = running_loop(py)?;
        let awaited = event_loop.call_method0(intern!(py, "create_future"))?.unbind();
        let end = Arc::new(End { event_loop: event_loop.unbind(), future: awaited, output: Mutex::new(None) });
        let notifier = Notifier(end.clone(), crate::local()?);
        let task = async move {
            let output = future.await;
            *notifier.0.output.lock() = Some(output);
        };
        // Boxed, because the runtime's code for a task is compiled for each type of future.
        let task = crate::handle()?.spawn(task.boxed());
        Ok(RunningFuture(ProcessLocal::new(
            "call",
            Started { end, task: (!run_to_completion).then(|| task.abort_handle()) },
        )))
    }

    /// Returns the asyncio future to await.
    pub fn awaited(&self, py: Python<'_>) -> Py<PyAny> {
        self.0.anywhere().end.future.clone_ref(py)
    }

    /// Returns the output of the future, once it was awaited.
    ///
    /// # Errors
    /// `RuntimeError` if there is no output because the future panicked; stderr has the message.
    pub fn output(&self) -> PyResult<T> {
        let output = self.0.get()?.end.output.lock().take();
        output.ok_or_else(|| PyRuntimeError::new_err("strandline failed with an internal error: see stderr"))
    }
}

impl<T> Drop for RunningFuture<T> {
    fn drop(&mut self) {
        // In a forked child the task belongs to the parent.
        if let Ok(Started { task: Some(task), .. }) = self.0.get() {
            task.abort();
        }
    }
}
