//! Iteration over a queue, and the outcome of a message that the loop body did not acknowledge.
//!
//! | the loop | explicit acknowledgement | implicit acknowledgement |
//! |---|---|---|
//! | asks for the next message | an error | accepted |
//! | ends with `break` or `return` | set aside | accepted |
//! | ends with an exception | released | released |
//! | ends for an unknown reason | set aside | set aside, with a warning |
//!
//! A message that is set aside is released unless the application acknowledges it in time. Only implicit mode needs to
//! know why the loop exited, which `python/strandline/queue/_loops.py` determines.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use pyo3::exceptions::{PyGeneratorExit, PyKeyboardInterrupt};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use strandline_client::queue::ShareRecordOutcome;
use strandline_python_names as names;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::loops::has_raised;
use strandline_python_runtime::{errors, is_ending};

use super::NativeQueue;
use super::message::{QueueMessage, outcome_for_exception};

/// The state of a loop over a queue.
#[derive(Clone, Default)]
pub(super) struct Current(Arc<Mutex<Iteration>>);

/// The place in Python code that requested a message.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CallSite {
    code_address: usize,
    bytecode_offset: i64,
}

#[derive(Default)]
struct Iteration {
    job: Option<Py<QueueMessage>>,
    caller: Option<CallSite>,
    /// The `Loop` object from `queue/_loops.py` that watches the caller. Always `None` in explicit mode.
    watcher: Option<Py<PyAny>>,
    /// Whether a `for` loop over a stored iterator exited without an exception while this message was current.
    has_exited_loop: bool,
    /// The `LoopSpan` from `opentelemetry/_loops.py`, if the loop is traced.
    span: Option<Py<PyAny>>,
}

impl Current {
    pub(super) fn set(&self, py: Python<'_>, job: &Py<QueueMessage>) {
        let mut turn = self.0.lock();
        turn.has_exited_loop = false;
        let before = turn.job.replace(job.clone_ref(py));
        drop(turn);
        drop(before);
        self.switch_span(py, Some(job));
    }

    /// Ends the previous message's span, and starts one for `job`.
    fn switch_span(&self, py: Python<'_>, job: Option<&Py<QueueMessage>>) {
        let span = self.0.lock().span.as_ref().map(|span| span.clone_ref(py));
        if let Some(Err(error)) = span.map(|span| span.call_method1(py, "switch", (job,))) {
            handle_drop_error(py, error);
        }
    }

    /// Ends the current message's span from a destructor, which may run while an exception is pending.
    fn end_span(&self, py: Python<'_>) {
        let pending = PyErr::take(py);
        self.switch_span(py, None);
        pending.into_iter().for_each(|error| error.restore(py));
    }

    /// Starts the next iteration. In implicit mode, accepts the previous message unless the loop body acknowledged it.
    ///
    /// # Errors
    /// Fails in explicit mode if the previous message was not acknowledged.
    pub(super) fn begin_iteration(&self, py: Python<'_>, queue: &NativeQueue) -> PyResult<()> {
        self.switch_span(py, None);
        match (self.take_undecided(), queue.is_explicit) {
            (None, true) => Ok(()),
            (Some(job), true) => {
                // The message stays current, but its span has ended.
                self.0.lock().job = Some(job.clone_ref(py));
                Err(errors::invalid(format!(
                    "the loop requested the next job, but {} is undecided: do the work inside `with job:`, or call \
                     job.accept(), job.release() or job.reject(). To hold several jobs, take them with queue.next()",
                    job.bind(py).repr()?
                )))
            }
            (job, false) => {
                job.map_or(Ok(()), |job| accept(job.bind(py)))?;
                // The watcher later determines whether the loop was left normally or by an exception.
                self.ensure_watcher(py)
            }
        }
    }

    fn take_undecided(&self) -> Option<Py<QueueMessage>> {
        let job = self.0.lock().job.take();
        job.filter(|job| !job.get().0.is_decided())
    }

    fn watcher<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        self.0.lock().watcher.as_ref().map(|watcher| watcher.bind(py).clone())
    }

    /// Creates a watcher for the code that is requesting a message, unless the same call site requested the previous
    /// message.
    fn ensure_watcher(&self, py: Python<'_>) -> PyResult<()> {
        let caller = caller(py).ok();
        let state = self.0.lock();
        if state.watcher.is_some() && state.caller == caller {
            return Ok(());
        }
        // Creating or dropping a watcher runs Python code, so the lock must not be held.
        drop(state);
        let watcher = names::loops::Loop.call(py, ())?;
        let mut state = self.0.lock();
        state.caller = caller;
        let previous_watcher = state.watcher.replace(watcher.unbind());
        drop(state);
        drop(previous_watcher);
        Ok(())
    }

    /// Settles the last message when the loop exits. Python drops a loop's iterator with the exception pending if the
    /// body raised, and with no exception after `break` or `return`. However, a generator hides the exception, and a
    /// reference from a variable or traceback delays the drop.
    fn settle_last_message(&self) {
        // Do not rely on the message being dropped: a traceback may keep it alive for a long time.
        let Some(job) = self.take_undecided() else { return };
        // In a forked child the queue does not exist. At exit it is closed, and the watcher's module may be gone.
        if job.get().0.queue.get().queue().is_err() || is_ending() {
            return;
        }

        let ended = Python::try_attach(|py| {
            let error = PyErr::take(py);
            let ended = match error.as_ref().filter(|error| !error.is_instance_of::<PyGeneratorExit>(py)) {
                Some(error) => job.get().0.acknowledge(outcome_for_exception(error.value(py))).map(drop),
                None => self.end_without_error(job.bind(py)),
            };
            let ended = ended.map_err(|error| handle_drop_error(py, error)).ok();
            if let Some(error) = error {
                error.restore(py);
            }
            ended
        });

        if ended.flatten().is_none() {
            // This fails only if the message was already acknowledged.
            let _ = job.get().0.acknowledge(ShareRecordOutcome::Release);
        }
    }

    /// Settles the last message of a loop that was dropped with no exception pending. Accepts the message only if the
    /// loop body is known to have finished, and otherwise arranges its release.
    fn end_without_error(&self, job: &Bound<'_, QueueMessage>) -> PyResult<()> {
        let acquired = &job.get().0;
        let Some(watcher) = self.watcher(job.py()) else { return acquired.defer_release() };
        let has_exited_loop = self.0.lock().has_exited_loop;
        if has_exited_loop || watcher.call_method1("has_finished", (job,))?.is_truthy()? {
            return accept(job);
        }
        acquired.defer_release()?;
        // A call in progress may return the message to its caller. Otherwise release it soon, because a traceback could
        // keep it alive and locked.
        if !watcher.call_method0("is_in_call")?.is_truthy()? {
            acquired.release_soon()?;
        }
        names::loops::warn.call(job.py(), (job,)).map(drop)
    }

    /// Records whether a `for` loop over a stored iterator exited without an exception.
    fn leave(&self, py: Python<'_>) {
        if is_ending() {
            return;
        }

        let job = self.0.lock().job.as_ref().map(|job| job.clone_ref(py));
        let Some((watcher, job)) = self.watcher(py).zip(job) else { return };
        let pending = PyErr::take(py);
        match watcher.call_method1("has_finished", (job,)).and_then(|has_left| has_left.is_truthy()) {
            Ok(has_left) => self.0.lock().has_exited_loop |= has_left,
            Err(error) => handle_drop_error(py, error),
        }
        pending.into_iter().for_each(|error| error.restore(py));
    }
}

/// Accepts a message in implicit mode. The first call per queue logs a hint about explicit acknowledgement.
fn accept(job: &Bound<'_, QueueMessage>) -> PyResult<()> {
    let held = &job.get().0;
    held.acknowledge(ShareRecordOutcome::Accept)?;
    let native = held.queue.get();
    if !native.has_logged_hint.swap(true, Ordering::AcqRel) {
        names::loops::advise.call(job.py(), (native.queue()?.config().group_id.as_str(),))?;
    }
    Ok(())
}

/// Handles an error in a destructor, which cannot raise. A `KeyboardInterrupt` is signaled again, and other errors are
/// reported as unraisable.
fn handle_drop_error(py: Python<'_>, error: PyErr) {
    if !error.is_instance_of::<PyKeyboardInterrupt>(py)
        || py.import("_thread").and_then(|thread| thread.call_method0("interrupt_main")).is_err()
    {
        error.write_unraisable(py, None);
    }
}

/// Returns the address of the calling Python code object, and the offset of its current instruction.
fn caller(py: Python<'_>) -> PyResult<CallSite> {
    static GET_FRAME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let frame = GET_FRAME.import(py, "sys", "_getframe")?.call0()?;
    let code = frame.getattr(intern!(py, "f_code"))?;
    let bytecode_offset = frame.getattr(intern!(py, "f_lasti"))?.extract()?;
    Ok(CallSite { code_address: code.as_ptr().addr(), bytecode_offset })
}

/// Settles the last message when all of the loop's iterators have been dropped.
#[derive(Default)]
struct Loop(Current);

impl Drop for Loop {
    fn drop(&mut self) {
        self.0.settle_last_message();
    }
}

/// An iterator's handle on its loop. A `for` statement over a stored iterator gets a second iterator for the same loop,
/// because dropping an iterator is the only way to detect that the body raised.
#[derive(Default)]
struct LoopEntry {
    state: Arc<Loop>,
    is_shared: bool,
}

impl LoopEntry {
    fn current(&self) -> &Current {
        &self.state.0
    }

    fn share(&self) -> LoopEntry {
        LoopEntry { state: self.state.clone(), is_shared: true }
    }
}

impl Drop for LoopEntry {
    fn drop(&mut self) {
        if self.is_shared {
            Python::try_attach(|py| {
                if has_raised(py) { self.current().settle_last_message() } else { self.current().leave(py) }
            });
            Python::try_attach(|py| self.current().end_span(py));
        }
    }
}

/// The iterator of `Queue`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeQueueMessages {
    queue: Py<NativeQueue>,
    entry: LoopEntry,
}

impl NativeQueueMessages {
    pub(super) fn new(queue: &Bound<'_, NativeQueue>) -> Self {
        NativeQueueMessages { queue: queue.clone().unbind(), entry: LoopEntry::default() }
    }
}

#[pymethods]
impl NativeQueueMessages {
    fn _trace(&self, span: Py<PyAny>) {
        let _former = self.entry.current().0.lock().span.replace(span);
    }

    fn __iter__(&self, py: Python<'_>) -> Self {
        NativeQueueMessages { queue: self.queue.clone_ref(py), entry: self.entry.share() }
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Py<QueueMessage>>> {
        self.entry.current().begin_iteration(py, self.queue.get())?;
        let job = NativeQueue::wait_for_message(self.queue.bind(py), None)?;
        job.iter().for_each(|job| self.entry.current().set(py, job));
        Ok(job)
    }
}

/// The iterator of `AsyncQueue`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeAsyncQueueMessages {
    queue: Py<NativeQueue>,
    entry: LoopEntry,
}

impl NativeAsyncQueueMessages {
    pub(super) fn new(queue: &Bound<'_, NativeQueue>) -> Self {
        NativeAsyncQueueMessages { queue: queue.clone().unbind(), entry: LoopEntry::default() }
    }
}

#[pymethods]
impl NativeAsyncQueueMessages {
    fn _trace(&self, span: Py<PyAny>) {
        let _former = self.entry.current().0.lock().span.replace(span);
    }

    fn __aiter__(&self, py: Python<'_>) -> Self {
        NativeAsyncQueueMessages { queue: self.queue.clone_ref(py), entry: self.entry.share() }
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Coroutine> {
        NativeQueue::next_coroutine(
            self.queue.bind(py),
            "AsyncQueue.__anext__",
            None,
            Some(self.entry.current().clone()),
        )
    }
}
