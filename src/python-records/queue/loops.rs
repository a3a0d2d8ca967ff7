//! Loops over a queue: a job is accepted when its loop asks for the next one, or is seen to end without an exception.
//!
//! `python/strandline/_loops.py` looks at the program's frames for that.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use pyo3::exceptions::{PyException, PyGeneratorExit, PyKeyboardInterrupt, PySystemExit, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use strandline_client::queue::Decision;
use strandline_python_runtime::coroutine::Coroutine;

use super::{Job, NativeQueue};

/// The state of a loop over a queue.
#[derive(Clone, Default)]
pub(super) struct Current(Arc<Mutex<Turn>>);

#[derive(Default)]
struct Turn {
    job: Option<Py<Job>>,
    /// The code and the instruction that have asked for the job.
    caller: Option<(usize, i64)>,
    /// The `Loop` of `_loops.py` for that caller.
    watcher: Option<Py<PyAny>>,
    /// The most references to a job that a check has found harmless. A check takes long, so it is not repeated for as many.
    harmless: isize,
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

    /// Begins a turn: accepts the last job, unless the body has decided about it.
    ///
    /// # Errors
    /// The loop passes its jobs to other workers, so they would be accepted before they are done.
    pub(super) fn turn(&self, py: Python<'_>) -> PyResult<()> {
        if let Some(job) = self.take_undecided() {
            let checked = self.check(job.bind(py));
            // In a forked child the queue does not exist.
            let _ = job.get().0.decide(match &checked {
                // The body has ended if an interrupt comes during the check.
                Err(error) if error.is_instance_of::<PyException>(py) => Decision::HandBack,
                _ => Decision::Accept,
            });
            checked?;
        }
        self.watch(py)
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
        let watcher = py.import("strandline._loops")?.call_method0("Loop")?;
        let harmless = watcher.getattr("harmless")?.extract()?;
        let mut turn = self.0.lock();
        (turn.caller, turn.harmless) = (caller, harmless);
        let before = turn.watcher.replace(watcher.unbind());
        drop(turn);
        drop(before);
        Ok(())
    }

    /// Fails if another worker still has the job, or has failed with it.
    fn check(&self, job: &Bound<'_, Job>) -> PyResult<()> {
        let (before, has_failed) = (references(job), job.get().0.has_failed.load(Ordering::Acquire));
        if before <= self.0.lock().harmless && !has_failed {
            return Ok(());
        }
        let Some(watcher) = self.watcher(job.py()) else { return Ok(()) };
        let is_lasting = watcher.call_method1("check", (job, has_failed))?.is_truthy()?;
        // A thread may have failed during the check.
        if job.get().0.has_failed.load(Ordering::Acquire) {
            watcher.call_method1("check", (job, true))?;
        }
        if is_lasting {
            let mut turn = self.0.lock();
            turn.harmless = turn.harmless.max(before.min(references(job)));
        }
        Ok(())
    }

    /// Ends the last turn. Python drops the iterator of a loop while an exception of the body leaves the loop, and after
    /// `break` or `return` without one. But a generator hides the exception, and a variable or a traceback delays the drop.
    fn end(&self) {
        // The traceback may keep the job for long.
        let Some(job) = self.take_undecided() else { return };
        let decision = Python::try_attach(|py| {
            let error = PyErr::take(py);
            let decision = match error.as_ref().filter(|error| !error.is_instance_of::<PyGeneratorExit>(py)) {
                Some(error) => Some(after_error(py, error)),
                None => self
                    .is_done(job.bind(py))
                    .map_err(|error| pass_on(py, error))
                    .unwrap_or(false)
                    .then_some(Decision::Accept),
            };
            error.into_iter().for_each(|error| error.restore(py));
            decision
        });
        let _ = match decision.unwrap_or(Some(Decision::Release)) {
            Some(decision) => job.get().0.decide(decision).map(drop),
            None => job.get().0.release_soon(),
        };
    }

    /// Notes whether a `for` over a kept iterator is seen to end without an exception.
    fn leave(&self, py: Python<'_>) {
        let has_job = self.0.lock().job.is_some();
        let Some(watcher) = self.watcher(py).filter(|_| has_job) else { return };
        let pending = PyErr::take(py);
        match watcher.call_method0("has_left").and_then(|has_left| has_left.is_truthy()) {
            Ok(has_left) => self.0.lock().has_left |= has_left,
            Err(error) => pass_on(py, error),
        }
        pending.into_iter().for_each(|error| error.restore(py));
    }

    /// Returns whether the loop has finished its last job. Otherwise it logs a warning.
    fn is_done(&self, job: &Bound<'_, Job>) -> PyResult<bool> {
        let Some(watcher) = self.watcher(job.py()) else { return Ok(false) };
        // In a forked child the queue does not exist.
        if job.get().0.queue.get().queue().is_err() {
            return Ok(false);
        }
        let has_left = self.0.lock().has_left;
        let is_done = (has_left || watcher.call_method0("has_left")?.is_truthy()?)
            && match self.check(job) {
                Err(error) if error.is_instance_of::<PyTypeError>(job.py()) => false,
                checked => checked.map(|()| true)?,
            };
        if !is_done {
            watcher.call_method1("warn", (job,))?;
        }
        Ok(is_done)
    }
}

/// Handles an error during a drop, which cannot raise it: Ctrl-C comes again, and others are printed.
fn pass_on(py: Python<'_>, error: PyErr) {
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

/// Returns whether an exception leaves a loop. The end of a generator is none: its caller may still work on the job.
fn has_raised(py: Python<'_>) -> bool {
    let Some(error) = PyErr::take(py) else { return false };
    let has_raised = !error.is_instance_of::<PyGeneratorExit>(py);
    error.restore(py);
    has_raised
}

/// Returns the number of references to a job.
fn references(job: &Bound<'_, Job>) -> isize {
    #[allow(deprecated)]
    job.as_any().get_refcnt()
}

/// Returns what becomes of the last job of a loop that an exception has left. Ctrl-C, a cancellation and an exit with success
/// are orderly stops, and not failures of the job.
fn after_error(py: Python<'_>, error: &PyErr) -> Decision {
    let is_failure = match error.is_instance_of::<PySystemExit>(py) {
        true => error.value(py).getattr("code").and_then(|code| code.is_truthy()).unwrap_or(true),
        false => error.is_instance_of::<PyException>(py),
    };
    if is_failure { Decision::Release } else { Decision::HandBack }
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
        self.place.current().turn(py)?;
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
