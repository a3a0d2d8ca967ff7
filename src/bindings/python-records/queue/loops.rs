//! Loops over a queue, and what becomes of a job that the body has not decided.
//!
//! | the loop | explicit | implicit |
//! |---|---|---|
//! | asks for the next job | an error | accepted |
//! | ends with `break` or `return` | set aside | accepted |
//! | ends with an exception | released | released |
//! | ends for an unknown reason | set aside | set aside, with a warning |
//!
//! A job that is set aside is released, unless the program decides about it in time. Only the implicit loop needs to know
//! why it has ended, which `python/strandline/queue/_loops.py` finds out.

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
use strandline_python_runtime::errors;
use strandline_python_runtime::loops::has_raised;

use super::NativeQueue;
use super::job::{Job, after_error};

/// The state of a loop over a queue.
#[derive(Clone, Default)]
pub(super) struct Current(Arc<Mutex<Iteration>>);

#[derive(Default)]
struct Iteration {
    job: Option<Py<Job>>,
    /// The code and the instruction that have asked for the job.
    caller: Option<(usize, i64)>,
    /// The `Loop` of `queue/_loops.py` for that caller. An explicit loop has none.
    watcher: Option<Py<PyAny>>,
    /// Whether a `for` over a kept iterator has ended without an exception while it had this job.
    has_left: bool,
}

impl Current {
    pub(super) fn set(&self, py: Python<'_>, job: &Py<Job>) {
        let mut turn = self.0.lock();
        turn.has_left = false;
        let before = turn.job.replace(job.clone_ref(py));
        drop(turn);
        drop(before);
    }

    /// Begins a turn. An implicit loop accepts the last job, unless the body has decided about it.
    ///
    /// # Errors
    /// The loop is explicit, and its last job is undecided.
    pub(super) fn turn(&self, py: Python<'_>, queue: &NativeQueue) -> PyResult<()> {
        match (self.take_undecided(), queue.is_explicit) {
            (None, true) => Ok(()),
            (Some(job), true) => {
                self.set(py, &job);
                Err(errors::invalid(format!(
                    "the loop requested the next job, but {} is undecided: do the work inside `with job:`, or call \
                     job.accept(), job.release() or job.reject(). To hold several jobs, take them with queue.next()",
                    job.bind(py).repr()?
                )))
            }
            (job, false) => {
                job.map_or(Ok(()), |job| accept(job.bind(py)))?;
                self.watch(py)
            }
        }
    }

    fn take_undecided(&self) -> Option<Py<Job>> {
        let job = self.0.lock().job.take();
        job.filter(|job| !job.get().0.is_decided())
    }

    fn watcher<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        self.0.lock().watcher.as_ref().map(|watcher| watcher.bind(py).clone())
    }

    /// Creates the watcher for the code that asks for a job, unless it has also asked for the last one.
    fn watch(&self, py: Python<'_>) -> PyResult<()> {
        let caller = caller(py).ok();
        let turn = self.0.lock();
        if turn.watcher.is_some() && turn.caller == caller {
            return Ok(());
        }
        drop(turn);
        let watcher = names::loops::Loop.call(py, ())?;
        let mut turn = self.0.lock();
        turn.caller = caller;
        let before = turn.watcher.replace(watcher.unbind());
        drop(turn);
        drop(before);
        Ok(())
    }

    /// Ends the last turn. Python drops the iterator of a loop while an exception of the body leaves the loop, and after
    /// `break` or `return` without one. But a generator hides the exception, and a variable or a traceback delays the drop.
    fn end(&self) {
        // The traceback may keep the job for long.
        let Some(job) = self.take_undecided() else { return };
        // In a forked child the queue does not exist.
        if job.get().0.queue.get().queue().is_err() {
            return;
        }
        let ended = Python::try_attach(|py| {
            let error = PyErr::take(py);
            let ended = match error.as_ref().filter(|error| !error.is_instance_of::<PyGeneratorExit>(py)) {
                Some(error) => job.get().0.decide(after_error(error.value(py))).map(drop),
                None => self.end_without_error(job.bind(py)),
            };
            let ended = ended.map_err(|error| handle_drop_error(py, error)).ok();
            error.into_iter().for_each(|error| error.restore(py));
            ended
        });
        if ended.flatten().is_none() {
            // This fails only if the job is decided.
            let _ = job.get().0.decide(ShareRecordOutcome::Release);
        }
    }

    fn end_without_error(&self, job: &Bound<'_, Job>) -> PyResult<()> {
        let held = &job.get().0;
        let Some(watcher) = self.watcher(job.py()) else { return held.set_aside() };
        let has_left = self.0.lock().has_left;
        if has_left || watcher.call_method1("has_finished", (job,))?.is_truthy()? {
            return accept(job);
        }
        held.set_aside()?;
        // The result of a call may have the job. Otherwise a traceback may keep it, and it would stay locked.
        if !watcher.call_method0("is_in_call")?.is_truthy()? {
            held.release_soon()?;
        }
        names::loops::warn.call(job.py(), (job,)).map(drop)
    }

    /// Notes whether a `for` over a kept iterator is seen to end without an exception.
    fn leave(&self, py: Python<'_>) {
        let job = self.0.lock().job.as_ref().map(|job| job.clone_ref(py));
        let Some((watcher, job)) = self.watcher(py).zip(job) else { return };
        let pending = PyErr::take(py);
        match watcher.call_method1("has_finished", (job,)).and_then(|has_left| has_left.is_truthy()) {
            Ok(has_left) => self.0.lock().has_left |= has_left,
            Err(error) => handle_drop_error(py, error),
        }
        pending.into_iter().for_each(|error| error.restore(py));
    }
}

/// Accepts a job for an implicit loop. The first time, it logs how to be explicit.
fn accept(job: &Bound<'_, Job>) -> PyResult<()> {
    let held = &job.get().0;
    held.decide(ShareRecordOutcome::Accept)?;
    let native = held.queue.get();
    if !native.has_advised.swap(true, Ordering::AcqRel) {
        names::loops::advise.call(job.py(), (native.queue()?.config().group_id.as_str(),))?;
    }
    Ok(())
}

/// Handles an error during a drop, which cannot raise it: Ctrl-C comes again, and others are printed.
fn handle_drop_error(py: Python<'_>, error: PyErr) {
    if !error.is_instance_of::<PyKeyboardInterrupt>(py)
        || py.import("_thread").and_then(|thread| thread.call_method0("interrupt_main")).is_err()
    {
        error.write_unraisable(py, None);
    }
}

/// Returns the address of the running Python code, and the offset of its instruction.
fn caller(py: Python<'_>) -> PyResult<(usize, i64)> {
    static GET_FRAME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let frame = GET_FRAME.import(py, "sys", "_getframe")?.call0()?;
    let code = frame.getattr(intern!(py, "f_code"))?;
    Ok((code.as_ptr().addr(), frame.getattr(intern!(py, "f_lasti"))?.extract()?))
}

/// Ends the last turn when no iterator can continue the loop.
#[derive(Default)]
struct Loop(Current);

impl Drop for Loop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// An iterator's part in a loop. A `for` over an iterator that the program keeps gets another one for the same loop, because
/// only the drop of an iterator shows that the body has raised.
#[derive(Default)]
struct LoopEntry {
    of: Arc<Loop>,
    is_shared: bool,
}

impl LoopEntry {
    fn current(&self) -> &Current {
        &self.of.0
    }

    fn share(&self) -> LoopEntry {
        LoopEntry { of: self.of.clone(), is_shared: true }
    }
}

impl Drop for LoopEntry {
    fn drop(&mut self) {
        if self.is_shared {
            Python::try_attach(|py| if has_raised(py) { self.current().end() } else { self.current().leave(py) });
        }
    }
}

/// The iterator of `Queue`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeJobs {
    queue: Py<NativeQueue>,
    place: LoopEntry,
}

impl NativeJobs {
    pub(super) fn new(queue: &Bound<'_, NativeQueue>) -> Self {
        NativeJobs { queue: queue.clone().unbind(), place: LoopEntry::default() }
    }
}

#[pymethods]
impl NativeJobs {
    fn __iter__(&self, py: Python<'_>) -> Self {
        NativeJobs { queue: self.queue.clone_ref(py), place: self.place.share() }
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Py<Job>>> {
        self.place.current().turn(py, self.queue.get())?;
        let job = NativeQueue::awaited(self.queue.bind(py), None)?;
        job.iter().for_each(|job| self.place.current().set(py, job));
        Ok(job)
    }
}

/// The iterator of `AsyncQueue`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeAsyncJobs {
    queue: Py<NativeQueue>,
    place: LoopEntry,
}

impl NativeAsyncJobs {
    pub(super) fn new(queue: &Bound<'_, NativeQueue>) -> Self {
        NativeAsyncJobs { queue: queue.clone().unbind(), place: LoopEntry::default() }
    }
}

#[pymethods]
impl NativeAsyncJobs {
    fn __aiter__(&self, py: Python<'_>) -> Self {
        NativeAsyncJobs { queue: self.queue.clone_ref(py), place: self.place.share() }
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Coroutine> {
        NativeQueue::later(self.queue.bind(py), "AsyncQueue.__anext__", None, Some(self.place.current().clone()))
    }
}
