//! Client shutdown. Whether it is triggered by `close()`, the end of a `with` block or interpreter exit, it has two
//! steps:
//!
//! 1. With the GIL, [`Close::begin_close`] determines whether the in-progress messages are finished, and returns any
//!    pending callback. The caller runs or awaits that callback.
//! 2. Without the GIL, [`Close::close`] flushes records, commits offsets and leaves the group.
//!
//! A dropped client goes through only the second step, so none of its in-progress messages count as finished.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyTuple};
use strandline_python_names as names;

use crate::loops::{LoopPosition, LoopWatch};

/// Extra time beyond the close timeout, so that a client can report what it failed to complete.
const GRACE: Duration = Duration::from_millis(500);

/// The `'static` future that [`Close::close`] returns.
pub type CloseFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A resource that is closed by its owner, or else at interpreter exit.
pub trait Close: Send + Sync {
    /// Starts closing, and returns the callback that must run before [`Close::close`], if any.
    fn begin_close(self: Arc<Self>, _py: Python<'_>, _ending: CloseCause) -> PyResult<Option<LastCallback>> {
        Ok(None)
    }

    /// Records the cluster failure that is about to cause this resource to be closed.
    fn set_cause(&self, _cause: &str) {}

    /// Closes the resource, taking at most about `within`. A second call does nothing.
    fn close(self: Arc<Self>, within: Duration) -> CloseFuture;

    /// Returns whether this is a broker. Clients are closed before brokers.
    fn is_broker(&self) -> bool {
        false
    }

    /// Returns whether this is a producer. SIGTERM closes only producers.
    fn is_producer(&self) -> bool {
        false
    }
}

/// The event that triggered a close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCause {
    /// A call of `close` or `unsubscribe`.
    Call,
    /// The end of a `with` block without an exception.
    Block,
    /// An exception that propagates out of a `with` block.
    Error,
    /// Process exit.
    Exit,
}

impl CloseCause {
    /// Returns the cause that corresponds to the arguments of `__exit__`.
    pub fn of_block(exception: &Bound<'_, PyTuple>) -> CloseCause {
        if exception.iter().all(|part| part.is_none()) { CloseCause::Block } else { CloseCause::Error }
    }

    /// Returns whether an exception has caused the close. A successful `SystemExit` does not count.
    pub fn is_failure(self, py: Python<'_>) -> PyResult<bool> {
        match self {
            CloseCause::Block => Ok(false),
            CloseCause::Error => Ok(!names::closing::is_exiting_cleanly.call(py, ())?.is_truthy()?),
            CloseCause::Call | CloseCause::Exit => names::closing::is_failing.call(py, ())?.is_truthy(),
        }
    }
}

/// The thread or asyncio task that received a client's most recent messages.
#[derive(Default)]
pub struct MessageRecipient {
    thread: AtomicU64,
    /// A `TaskEnd` object from `_base/closing.py`.
    task: Mutex<Option<Py<PyAny>>>,
    /// The iterations over the list that the last poll returned. They are relevant only if no message has been received
    /// since.
    loops: Mutex<Option<Py<PyList>>>,
    has_polled: AtomicBool,
    /// Creates the iterator for each loop over the messages, and detects whether the loop raised.
    pub watch: LoopWatch,
}

impl MessageRecipient {
    /// Records the current thread as the recipient.
    #[inline]
    pub fn note_thread(&self) {
        self.thread.store(this_thread(), Ordering::Relaxed);
        self.has_polled.store(false, Ordering::Relaxed);
        self.watch.clear();
    }

    /// Wraps the messages of a poll in a list that tracks iterations over it.
    pub fn track_polled(&self, messages: Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let py = messages.py();
        if messages.is_empty()? {
            return Ok(messages.unbind());
        }

        let polled = names::closing::Polled.call(py, (messages,))?;
        let loops = PyList::empty(py);
        polled.setattr(pyo3::intern!(py, "_loops"), (&loops, self.watch.clone()))?;
        // Drop the previous object only after the lock is released.
        let _former = self.loops.lock().replace(loops.unbind());
        self.has_polled.store(true, Ordering::Relaxed);
        Ok(polled.unbind())
    }

    /// Returns how far the application has iterated, if its last messages came from a poll.
    pub fn position_in_poll(&self) -> Option<LoopPosition> {
        self.has_polled.load(Ordering::Relaxed).then(|| self.watch.position())
    }

    /// Records the current asyncio task as the recipient.
    pub fn note_task(&self, py: Python<'_>) -> PyResult<()> {
        self.note_thread();
        let task = names::closing::task_end.call(py, ())?;
        // Drop the previous object only after the lock is released.
        let _former = self.task.lock().replace(task.unbind());
        Ok(())
    }

    /// Returns whether a close with this cause implies that the recipient finished processing its messages.
    pub fn has_finished(&self, py: Python<'_>, cause: CloseCause) -> PyResult<bool> {
        if self.watch.has_raised() {
            return Ok(false);
        }

        let loops = self.loops.lock().as_ref().map(|loops| loops.clone_ref(py));
        if let Some(loops) = loops
            && self.has_polled.load(Ordering::Relaxed)
            && names::closing::has_stopped_early.call(py, (loops,))?.is_truthy()?
        {
            return Ok(false);
        }

        let task = self.task.lock().as_ref().map(|task| task.clone_ref(py));
        // Only the task or thread that received the messages can show that they were processed.
        let is_recipient = match task.filter(|task| !task.is_none(py)) {
            Some(task) => task.call_method0(py, "is_here_or_has_returned")?.is_truthy(py)?,
            None => self.thread.load(Ordering::Relaxed) == this_thread(),
        };

        match cause {
            CloseCause::Call if is_recipient => names::closing::is_orderly_call.call(py, ())?.is_truthy(),
            CloseCause::Exit if is_recipient => names::closing::has_program_returned.call(py, ())?.is_truthy(),
            CloseCause::Block => Ok(is_recipient),
            CloseCause::Call | CloseCause::Exit | CloseCause::Error => Ok(false),
        }
    }
}

/// Returns an ID for the current thread that is never reused.
#[inline]
fn this_thread() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    thread_local!(static THIS: u64 = NEXT.fetch_add(1, Ordering::Relaxed));
    THIS.with(|this| *this)
}

/// Ensures that clients are closed when this process exits, even in a `multiprocessing` child.
pub fn watch_exit(py: Python<'_>) -> PyResult<()> {
    let frames = py.import("sys")?.call_method0("_current_frames")?;
    names::closing::watch_exit.call(py, (frames,)).map(drop)
}

/// The final `on_revoke` call, with the partitions that a closing client still owns.
pub struct LastCallback {
    callback: Py<PyAny>,
    partitions: Py<PyAny>,
    on_end: Option<Box<dyn FnOnce(bool) + Send>>,
}

impl LastCallback {
    /// Creates the call. `ended` is called exactly once, with whether the callback ran to completion.
    pub fn new(callback: Py<PyAny>, partitions: Py<PyAny>, ended: impl FnOnce(bool) + Send + 'static) -> LastCallback {
        LastCallback { callback, partitions, on_end: Some(Box::new(ended)) }
    }

    /// Calls the callback, and returns its result if the result is awaitable.
    pub(crate) fn start(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let returned = self.callback.bind(py).call1((&self.partitions,))?;
        Ok(returned.hasattr("__await__")?.then(|| returned.unbind()))
    }

    /// Reports that the callback ran to completion.
    pub(crate) fn succeed(mut self) {
        if let Some(ended) = self.on_end.take() {
            ended(true);
        }
    }

    /// Runs the callback outside of an event loop.
    pub(crate) fn run(self, py: Python<'_>) -> PyResult<()> {
        let Some(awaitable) = self.start(py)? else {
            self.succeed();
            return Ok(());
        };

        if let Some(close) = awaitable.bind(py).getattr_opt("close")? {
            close.call0()?;
        }
        let message = "the last offsets were not committed, because on_revoke is async and could not be awaited: close \
                        the consumer with `await consumer.close()` or `async with`";
        crate::log::now(py, crate::log::Level::Warning, message)
    }
}

impl Drop for LastCallback {
    fn drop(&mut self) {
        if let Some(ended) = self.on_end.take() {
            ended(false);
        }
    }
}

/// Weak references to the resources that may still need to be closed.
#[derive(Default)]
pub struct CloseRegistry(Mutex<Vec<Weak<dyn Close>>>);

impl CloseRegistry {
    /// Registers a resource.
    pub fn add(&self, resource: &Arc<impl Close + 'static>) {
        let resource: Weak<dyn Close> = Arc::downgrade(&(resource.clone() as Arc<dyn Close>));
        let mut open = self.0.lock();
        open.retain(|known| known.strong_count() > 0);
        open.push(resource);
    }

    /// Starts closing all resources, and returns their pending callbacks.
    pub fn begin_close(&self, py: Python<'_>, cause: CloseCause) -> PyResult<Vec<LastCallback>> {
        let open: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        open.into_iter().filter_map(|resource| resource.begin_close(py, cause).transpose()).collect()
    }

    /// Passes the cause of a cluster failure to all resources.
    pub fn set_cause(&self, cause: &str) {
        let open: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        open.iter().for_each(|object| object.set_cause(cause));
    }

    /// Closes the producers. A producer that does not close in time is abandoned.
    pub async fn close_producers(&self, within: Duration) {
        let open: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let producers = open.into_iter().filter(|resource| resource.is_producer());
        let closing = futures_util::future::join_all(producers.map(|producer| producer.close(within)));
        let _ = tokio::time::timeout(within + GRACE, closing).await;
    }

    /// Closes all resources, clients before brokers. A resource that does not close in time is abandoned.
    pub async fn close(&self, within: Duration) {
        // Keep the resources registered while they close, so that a cluster failure during their final flush still
        // reaches them.
        let registered = self.0.lock().clone();
        let open: Vec<_> = registered.iter().filter_map(Weak::upgrade).collect();
        let (brokers, clients): (Vec<_>, Vec<_>) = open.into_iter().partition(|open| open.is_broker());

        let deadline = Instant::now() + within;
        // Clients get half of the time, so that the brokers still have time for a clean shutdown.
        for (resources, time_divisor) in [(clients, 2), (brokers, 1)] {
            let within = deadline.saturating_duration_since(Instant::now()) / time_divisor;
            let closing = futures_util::future::join_all(resources.into_iter().map(|resource| resource.close(within)));
            let _ = tokio::time::timeout(within + GRACE, closing).await;
        }

        self.0.lock().retain(|object| !registered.iter().any(|closed| closed.ptr_eq(object)));
    }
}
