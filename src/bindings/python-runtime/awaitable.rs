//! Bridges Rust futures to asyncio.
//!
//! Rust futures run on the Tokio runtime, not on the event loop or in dedicated threads. Completed futures are
//! collected in one process-wide list. The first entry spawns a blocking task, which acquires the GIL once and passes
//! each event loop all of its completed futures in a single `call_soon_threadsafe`. The list keeps growing while that
//! task waits for the GIL, so awaiting a hundred thousand futures concurrently costs only a few wakeups.
//!
//! [`SettleFuture::settle`] runs on the event loop's own thread, as asyncio requires. A loop that has been closed is
//! skipped, because nothing can be awaiting in it.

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

/// A pending result that an event loop is waiting for.
pub trait SettleFuture: Send + Sync {
    /// Returns the event loop that is waiting.
    fn event_loop(&self) -> &Py<PyAny>;

    /// Notifies the waiting tasks. Called in the loop's thread.
    fn settle(&self, py: Python<'_>) -> PyResult<()>;

    /// Called with the GIL held, just before this result is passed to its event loop.
    fn handed_over(&self) {}

    /// Called with the GIL held instead of `settle` if the event loop is closed. Releases the waiting future, which may
    /// hold a reference back to `self`. That cycle would otherwise never be freed.
    fn abandon(&self) {}
}

/// The process-wide queue of completed futures that have not been passed to their event loops yet.
#[derive(Default)]
pub struct PendingFutures {
    /// Completed futures, drained by the task that notifies Python.
    ready: Mutex<Vec<Arc<dyn SettleFuture>>>,
}

impl PendingFutures {
    /// Schedules `future` to be settled on its event loop. Any thread may call this, with or without the GIL.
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
                let same_loop = loops
                    .iter_mut()
                    .find(|futures| futures.iter().any(|other| other.event_loop().is(future.event_loop())));
                match same_loop {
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
            // An error in one future must not prevent the others from being settled.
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

/// A running Rust future, paired with an asyncio future that completes when it does. Dropping this aborts the Rust
/// future.
pub struct RunningFuture<T>(ProcessLocal<Started<T>>);

struct Started<T> {
    completion: Arc<End<T>>,
    /// `None` if the future must run to completion even when nothing awaits it.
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

/// Notifies the event loop on drop, so that the loop is woken even if the future panics.
struct Notifier<T: Send + 'static>(Arc<End<T>>, &'static PendingFutures);

impl<T: Send> Drop for Notifier<T> {
    fn drop(&mut self) {
        self.1.ready(self.0.clone());
    }
}

impl<T: Send + 'static> RunningFuture<T> {
    /// Spawns `future` on behalf of this thread's event loop. Dropping the result aborts the future.
    pub fn start(py: Python<'_>, future: impl Future<Output = T> + Send + 'static) -> PyResult<RunningFuture<T>> {
        let run_to_completion = false;
        RunningFuture::start_with(py, future, run_to_completion)
    }

    /// Like [`RunningFuture::start`], but if `run_to_completion` is set, dropping the result does not abort the future.
    pub fn start_with(
        py: Python<'_>,
        future: impl Future<Output = T> + Send + 'static,
        run_to_completion: bool,
    ) -> PyResult<RunningFuture<T>> {
        let event_loop = running_loop(py)?;
        let awaited = event_loop.call_method0(intern!(py, "create_future"))?.unbind();
        let completion = Arc::new(End { event_loop: event_loop.unbind(), future: awaited, output: Mutex::new(None) });

        let notifier = Notifier(completion.clone(), crate::local()?);
        let task = async move {
            let output = future.await;
            *notifier.0.output.lock() = Some(output);
        };

        // Box the future, so that Tokio's task code is not monomorphized for every future type.
        let task = crate::handle()?.spawn(task.boxed());
        Ok(RunningFuture(ProcessLocal::new(
            "call",
            Started { completion, task: (!run_to_completion).then(|| task.abort_handle()) },
        )))
    }

    /// Returns the asyncio future to await.
    pub fn awaited(&self, py: Python<'_>) -> Py<PyAny> {
        self.0.anywhere().completion.future.clone_ref(py)
    }

    /// Takes the output of the Rust future. Call this after the asyncio future has completed.
    ///
    /// # Errors
    /// `RuntimeError` if there is no output because the future panicked; stderr has the message.
    pub fn output(&self) -> PyResult<T> {
        let output = self.0.get()?.completion.output.lock().take();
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
