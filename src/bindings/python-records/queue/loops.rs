//! Iteration over a queue, and the outcome of a message that the loop body did not acknowledge.
//!
//! | the loop | explicit acknowledgement | implicit acknowledgement |
//! |---|---|---|
//! | asks for the next message | an error | accepted |
//! | ends with an exception | released | released |
//! | ends early in any other way | set aside | set aside, with a warning |
//!
//! A message that is set aside is released unless the application acknowledges it in time.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use pyo3::exceptions::{PyGeneratorExit, PyKeyboardInterrupt};
use pyo3::prelude::*;
use strandline_client::queue::ShareRecordOutcome;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::log::{self, Level};
use strandline_python_runtime::loops::has_raised;
use strandline_python_runtime::{self as runtime, errors, is_ending};

use super::NativeQueue;
use super::message::{QueueMessage, outcome_for_exception};

/// The state of a loop over a queue.
#[derive(Clone, Default)]
pub(super) struct Current(Arc<Mutex<Iteration>>);

#[derive(Default)]
struct Iteration {
    job: Option<Py<QueueMessage>>,
    /// The `LoopSpan` from `opentelemetry/_loops.py`, if the loop is traced.
    span: Option<Py<PyAny>>,
}

impl Current {
    pub(super) fn set(&self, py: Python<'_>, job: &Py<QueueMessage>) {
        let before = self.0.lock().job.replace(job.clone_ref(py));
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
            (None, _) => Ok(()),
            (Some(job), true) => {
                // The message stays current, but its span has ended.
                self.0.lock().job = Some(job.clone_ref(py));
                Err(errors::invalid(format!(
                    "the loop requested the next message, but {} is undecided: do the work inside `with message:`, \
                     or call its accept(), release() or reject(). To hold several messages, take them with queue.next()",
                    job.bind(py).repr()?
                )))
            }
            (Some(job), false) => accept(job.bind(py)),
        }
    }

    fn take_undecided(&self) -> Option<Py<QueueMessage>> {
        let job = self.0.lock().job.take();
        job.filter(|job| !job.get().0.is_decided())
    }

    /// Settles the last message when the loop exits. Python drops a loop's iterator with the exception pending if the
    /// body raised, and with no exception after `break` or `return`. However, a generator hides the exception, and a
    /// reference from a variable or traceback delays the drop.
    fn settle_last_message(&self) {
        // Do not rely on the message being dropped: a traceback may keep it alive for a long time.
        let Some(job) = self.take_undecided() else { return };
        // In a forked child the queue does not exist, and at exit it is closed.
        if job.get().0.queue.get().queue().is_err() || is_ending() {
            return;
        }

        let ended = Python::try_attach(|py| {
            let error = PyErr::take(py);
            let ended = match error.as_ref().filter(|error| !error.is_instance_of::<PyGeneratorExit>(py)) {
                Some(error) => job.get().0.acknowledge(outcome_for_exception(error.value(py))).map(drop),
                None => set_aside(job.bind(py)),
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
}

/// Arranges the release of the last message of a loop that ended with no exception pending.
fn set_aside(job: &Bound<'_, QueueMessage>) -> PyResult<()> {
    let acquired = &job.get().0;
    acquired.defer_release()?;
    if acquired.queue.get().is_explicit {
        return Ok(());
    }

    // A variable or a traceback could keep the message alive and locked.
    acquired.release_soon()?;
    let warning = format!(
        "{} at offset {} is not accepted, because its loop ended early. Unless it is acknowledged now, it is redelivered: call \
         message.accept() before leaving the loop, or do the work inside `with message:`",
        job.as_super().get().topic_partition(),
        acquired.offset()
    );
    log::now(job.py(), Level::Warning, &warning)
}

/// The groups for which this process has recommended explicit acknowledgement.
#[derive(Default)]
struct AdvisedGroups(Mutex<HashSet<String>>);

/// Accepts a message in implicit mode. The first call per group logs a hint about explicit acknowledgement.
fn accept(job: &Bound<'_, QueueMessage>) -> PyResult<()> {
    let held = &job.get().0;
    held.acknowledge(ShareRecordOutcome::Accept)?;

    let native = held.queue.get();
    if native.has_logged_hint.swap(true, Ordering::AcqRel) {
        return Ok(());
    }
    let group_id = &native.queue()?.config().group_id;
    if !runtime::local::<AdvisedGroups>()?.0.lock().insert(group_id.clone()) {
        return Ok(());
    }
    let hint = format!(
        "a loop in group {group_id} accepts each message when it advances, even if the message is unfinished. To \
         accept only finished messages, create the queue with acknowledgement=\"explicit\", and process each message \
         inside `with message:`"
    );
    log::now(job.py(), Level::Warning, &hint)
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
                if has_raised(py) {
                    self.current().settle_last_message();
                }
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
