//! The native implementation of queues, which return the records of a share group as individual messages.
//!
//! The public classes, `strandline.Queue` and `strandline.AsyncQueue`, are written in Python
//! (`python/strandline/queue/__init__.py`).

mod loops;
mod message;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::exceptions::{PyStopAsyncIteration, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client as client;
use strandline_client::metrics::QUEUE;
use strandline_client::queue::{
    self, ShareConsumer, ShareConsumerConfig, ShareConsumerPollStatus, ShareConsumerRecordId, ShareRecordOutcome,
};
use strandline_config::ConfigScope;
use strandline_python_names as names;
use tokio::sync::watch;

use self::loops::Current;
pub use self::loops::{NativeAsyncQueueMessages, NativeQueueMessages};
pub use self::message::QueueMessage;
use crate::handler_meter::HandlerMeter;
use crate::identity::{ClientIdentity, client_identity};
use crate::producer::{AsyncProducer, Producer};
use crate::slow_close::SlowClose;
use strandline_python_runtime as runtime;
use strandline_python_runtime::awaitable::RunningFuture;
use strandline_python_runtime::call::{Call, nothing};
use strandline_python_runtime::closing::{CloseCause, LastCallback};
use strandline_python_runtime::coroutine::{Coroutine, CoroutineStep};
use strandline_python_runtime::{Close, CloseFuture, ProcessLocal, arg, convert, errors};
use strandline_python_source::ClusterSource;

/// The timeout for sending acknowledgements and leaving the group when a queue is closed or dropped.
const CLOSE: Duration = Duration::from_secs(30);

/// The options of a new queue.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct QueueSpec<'a, 'py> {
    pub topics: Vec<String>,
    pub group_id: &'a str,
    pub acknowledgement: &'a str,
    pub start: Option<String>,
    pub isolation_level: Option<String>,
    pub idle_timeout: Option<f64>,
    pub config: Option<&'a Bound<'py, PyDict>>,
    pub keywords: Option<&'a Bound<'py, PyDict>>,
}

/// Creates a queue and wraps it in the public Python class `class`.
pub fn make<'py>(
    py: Python<'py>,
    source: &Arc<ClusterSource>,
    class: &names::LazyAttribute,
    spec: QueueSpec<'_, 'py>,
) -> PyResult<Bound<'py, PyAny>> {
    if spec.topics.is_empty() || spec.group_id.is_empty() {
        return Err(PyValueError::new_err(
            "a queue needs a topic and a group_id: queue(\"emails\", group_id=\"senders\")",
        ));
    }
    let is_explicit = match spec.acknowledgement {
        "explicit" => true,
        "implicit" => false,
        other => {
            let message = format!("acknowledgement is {other:?}: it must be \"explicit\" or \"implicit\"");
            return Err(PyValueError::new_err(message));
        }
    };

    if let Some(level) = spec.isolation_level.as_deref()
        && !matches!(level, "read_committed" | "read_uncommitted")
    {
        let message = format!("isolation_level is {level:?}: it must be \"read_committed\" or \"read_uncommitted\"");
        return Err(PyValueError::new_err(message));
    }

    let values = source.values(py, ConfigScope::Client, spec.config, spec.keywords, &[])?;
    let mut config = ShareConsumerConfig::new(spec.group_id, spec.topics);
    config.start = spec.start;
    config.isolation_level = spec.isolation_level;
    let queue = ShareConsumer::new(source.connector()?, &values, config).map_err(errors::client)?;
    let opened = Arc::new(Opened { queue, is_running: watch::Sender::new(false), unfinished: Mutex::default() });
    source.register(&opened)?;

    let idle_timeout = convert::timeout(spec.idle_timeout)?;
    let native = NativeQueue {
        opened: ProcessLocal::new("queue", opened),
        idle_timeout,
        source: source.clone(),
        run: OnceLock::new(),
        is_explicit,
        has_logged_hint: AtomicBool::new(false),
        handlers: HandlerMeter::new(),
    };
    class.call(py, (native,))
}

/// Returns the configs of a producer for dead letters.
pub(crate) fn dead_letter_configs(py: Python<'_>) -> PyResult<Bound<'_, PyDict>> {
    pyo3::types::IntoPyDict::into_py_dict(queue::redrive::LETTERS, py)
}

struct Opened {
    queue: ShareConsumer,
    /// Whether `run` may still be processing messages.
    is_running: watch::Sender<bool>,
    /// Messages left unacknowledged by loops that have exited. If a loop exited because of Ctrl-C, `close` hands its
    /// message back.
    unfinished: Mutex<Vec<ShareConsumerRecordId>>,
}

impl Opened {
    /// Releases the messages in `unfinished`. The application is still using the queue, so their loops were not
    /// interrupted.
    fn release_unfinished(&self) {
        for id in std::mem::take(&mut *self.unfinished.lock()) {
            self.queue.acknowledge(id, ShareRecordOutcome::Release);
        }
    }

    /// Removes a message from `unfinished`. Returns `false` if the message was already released.
    fn reclaim(&self, id: ShareConsumerRecordId) -> bool {
        let mut unfinished = self.unfinished.lock();
        unfinished.iter().position(|known| *known == id).map(|at| unfinished.remove(at)).is_some()
    }

    async fn close_now(self: Arc<Self>, timeout: Duration) {
        // If this times out, the brokers release the messages when the connections close.
        let closing = tokio::time::timeout(timeout, self.queue.close());
        let describe = || "the brokers, to acknowledge finished jobs and leave the group".to_owned();
        let _ = SlowClose::new("queue", timeout).wait(closing, describe).await;
    }
}

impl Close for Opened {
    /// Stops `process` before the client closes its producers, so that a handler that then fails is not an error.
    fn begin_close(self: Arc<Self>, _py: Python<'_>, _cause: CloseCause) -> PyResult<Option<LastCallback>> {
        if *self.is_running.borrow() {
            self.queue.stop();
        }
        Ok(None)
    }

    /// Closes the queue when its client closes, after waiting for the messages that `run` is processing.
    fn close(self: Arc<Self>, within: Duration) -> CloseFuture {
        Box::pin(async move {
            let began = Instant::now();
            let mut running = self.is_running.subscribe();
            let is_running = *running.borrow();
            if is_running {
                self.queue.stop();
                let ended = async { running.wait_for(|is_running| !is_running).await.is_ok() };
                let _ = tokio::time::timeout(within.mul_f64(0.8), ended).await;
                self.queue.hand_back();
            }
            self.close_now(within.saturating_sub(began.elapsed())).await;
        })
    }
}

/// The native part of `strandline.Queue` and `strandline.AsyncQueue`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeQueue {
    opened: ProcessLocal<Arc<Opened>>,
    idle_timeout: Option<Duration>,
    source: Arc<ClusterSource>,
    /// Set when `run` starts.
    run: OnceLock<Run>,
    /// Whether acknowledgement is explicit, so that loops never accept a message automatically.
    is_explicit: bool,
    /// Whether the hint about explicit acknowledgement has been logged.
    has_logged_hint: AtomicBool,
    handlers: HandlerMeter,
}

/// A `run` call. `run` acknowledges every message itself, so a message that is dropped unacknowledged was interrupted
/// and is handed back.
struct Run {
    /// Whether a rejected message stays locked until it has been written to the dead-letter topic.
    has_dead_letters: bool,
}

impl NativeQueue {
    fn queue(&self) -> PyResult<&ShareConsumer> {
        Ok(&self.opened.get()?.queue)
    }

    /// Returns the next message if one is available, without waiting.
    fn try_take_message(slf: &Bound<'_, Self>) -> PyResult<Option<Py<QueueMessage>>> {
        slf.get().release_unfinished()?;
        slf.get().queue()?.take().map(|job| QueueMessage::create(slf, &job)).transpose()
    }

    /// Waits for the next message until the deadline. Returns `None` on a timeout or if the queue was closed.
    fn wait_for_message(slf: &Bound<'_, Self>, deadline: Option<Instant>) -> PyResult<Option<Py<QueueMessage>>> {
        loop {
            if let Some(job) = NativeQueue::try_take_message(slf)? {
                return Ok(Some(job));
            }
            let arrival = wait_for_job(slf.get().queue()?.clone(), slf.get().idle_timeout, deadline);
            if runtime::wait(slf.py(), arrival)?.map_err(errors::client)? != ShareConsumerPollStatus::Message {
                slf.get().source.failure().check()?;
                return Ok(None);
            }
        }
    }

    /// Returns the coroutine for `next`, or for a loop's `__anext__` if `current` is given.
    fn next_coroutine(
        slf: &Bound<'_, Self>,
        name: &'static str,
        timeout: Option<Duration>,
        current: Option<Current>,
    ) -> PyResult<Coroutine> {
        let queue = slf.get().queue()?.clone();
        let idle = slf.get().idle_timeout;
        let native = slf.clone().unbind();

        let mut running: Option<RunningFuture<client::Result<ShareConsumerPollStatus>>> = None;
        let mut deadline = None;
        Ok(Coroutine::new(name, slf, move |py| {
            if let Some(waited) = running.take() {
                if waited.output()?.map_err(errors::client)? != ShareConsumerPollStatus::Message {
                    native.get().source.failure().check()?;
                    return match current {
                        Some(_) => Err(PyStopAsyncIteration::new_err(())),
                        None => Ok(CoroutineStep::Done(py.None())),
                    };
                }
            } else {
                deadline = timeout.map(|timeout| Instant::now() + timeout);
                current.iter().try_for_each(|current| current.begin_iteration(py, native.get()))?;
            }

            // Take the message only after the wait, so that a task that is cancelled while waiting holds no message.
            if let Some(job) = NativeQueue::try_take_message(native.bind(py))? {
                current.iter().for_each(|current| current.set(py, &job));
                return Ok(CoroutineStep::Done(job.into_any()));
            }

            let started = running.insert(RunningFuture::start(py, wait_for_job(queue.clone(), idle, deadline))?);
            Ok(CoroutineStep::Await(started.awaited(py)))
        }))
    }
}

/// Waits until a message arrives, the queue has been idle for `idle`, or the deadline passes.
async fn wait_for_job(
    queue: ShareConsumer,
    idle: Option<Duration>,
    deadline: Option<Instant>,
) -> client::Result<ShareConsumerPollStatus> {
    match deadline {
        None => queue.wait(idle).await,
        Some(deadline) => {
            let waited = tokio::time::timeout_at(deadline.into(), queue.wait(idle)).await;
            waited.unwrap_or(Ok(ShareConsumerPollStatus::Nothing))
        }
    }
}

#[pymethods]
impl NativeQueue {
    /// The topics and the group.
    #[getter]
    fn names(&self) -> PyResult<(Vec<String>, String)> {
        let config = self.queue()?.config();
        Ok((config.topics.iter().cloned().collect(), config.group_id.clone()))
    }

    fn _identity(&self) -> PyResult<ClientIdentity> {
        let queue = self.queue()?;
        Ok(client_identity(queue.network(), Some(queue.config().group_id.as_str())))
    }

    /// How many messages were accepted, released, rejected, and decided too late.
    #[getter]
    fn counts(&self) -> PyResult<(u64, u64, u64, u64)> {
        let counts = self.queue()?.counts();
        Ok((counts.accepted, counts.released, counts.rejected, counts.late))
    }

    /// Return the metrics of the queue and its handlers.
    fn metrics(&self, py: Python<'_>) -> PyResult<Py<PyDict>> {
        let values = crate::metrics::to_dict(py, QUEUE, &self.queue()?.metrics())?;
        self.handlers.add_values(values.bind(py))?;
        Ok(values)
    }

    fn _client_id(&self) -> PyResult<String> {
        Ok(self.queue()?.network().config().client_id.clone())
    }

    fn _handler_meter(&self) -> HandlerMeter {
        self.handlers.share()
    }

    /// Whether the queue was stopped or closed.
    #[getter]
    fn ended(&self) -> PyResult<bool> {
        Ok(self.queue()?.is_over())
    }

    /// Stop returning messages. In-flight messages can still be accepted.
    fn stop(&self) -> PyResult<()> {
        self.queue()?.stop();
        Ok(())
    }

    /// Wait for the next message up to `timeout` seconds, or without limit; `None` if there is none.
    #[pyo3(signature = (timeout))]
    fn next(
        slf: &Bound<'_, Self>,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Option<Py<QueueMessage>>> {
        let deadline = convert::timeout(timeout)?.map(|timeout| Instant::now() + timeout);
        NativeQueue::wait_for_message(slf, deadline)
    }

    /// Like `next`, for asyncio.
    #[pyo3(signature = (timeout))]
    fn next_later(
        slf: &Bound<'_, Self>,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
    ) -> PyResult<Coroutine> {
        NativeQueue::next_coroutine(slf, "AsyncQueue.next", convert::timeout(timeout)?, None)
    }

    /// Note that `run` begins. The queue is closed when it ends.
    fn begin_run(&self, has_dead_letters: bool) -> PyResult<()> {
        if self.run.get_or_init(|| Run { has_dead_letters }).has_dead_letters {
            self.queue()?.keep_last_deliveries();
        }
        self.opened.get()?.is_running.send_replace(true);
        Ok(())
    }

    /// Fetch at least this many messages at a time.
    fn set_batch_size(&self, records: usize) -> PyResult<()> {
        self.queue()?.set_batch_size(records);
        Ok(())
    }

    /// Return a message that has arrived with its last delivery, also after `stop`.
    fn take_last(slf: &Bound<'_, Self>) -> PyResult<Option<Py<QueueMessage>>> {
        slf.get().queue()?.take_last().map(|job| QueueMessage::create(slf, &job)).transpose()
    }

    /// Wait until the brokers have answered all decisions so far.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        runtime::wait(py, self.queue()?.flush())
    }

    /// Like `flush`, for asyncio.
    fn flush_later(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
        let queue = slf.get().queue()?.clone();
        Ok(Call::raw(async move { queue.flush().await }, nothing).later("AsyncQueue.flush", slf))
    }

    /// Release the last messages of loops that have ended without a decision.
    fn release_unfinished(&self) -> PyResult<()> {
        self.opened.get()?.release_unfinished();
        Ok(())
    }

    /// Hand all undecided messages back, so that their deliveries do not count, and return no more.
    fn hand_back(&self) -> PyResult<()> {
        self.queue()?.hand_back();
        self.opened.get()?.is_running.send_replace(false);
        Ok(())
    }

    /// Return the iterator of a loop.
    fn jobs(slf: &Bound<'_, Self>) -> NativeQueueMessages {
        NativeQueueMessages::new(slf)
    }

    /// Like `jobs`, for asyncio.
    fn jobs_later(slf: &Bound<'_, Self>) -> NativeAsyncQueueMessages {
        NativeAsyncQueueMessages::new(slf)
    }

    /// Create a producer for dead letters.
    fn producer(&self, py: Python<'_>) -> PyResult<Producer> {
        Producer::make(py, &self.source, Some(&dead_letter_configs(py)?), None)
    }

    /// Create a producer for dead letters, for asyncio.
    fn producer_later(&self, py: Python<'_>) -> PyResult<AsyncProducer> {
        AsyncProducer::make(py, &self.source, Some(&dead_letter_configs(py)?), None)
    }

    /// Report the finished messages, release the others and leave the group.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        runtime::wait(py, self.opened.get()?.clone().close_now(CLOSE))
    }

    /// Like `close`, for asyncio.
    fn close_later(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
        let closing = slf.get().opened.get()?.clone().close_now(CLOSE);
        Ok(Call::raw(closing, nothing).uncancellable().later("AsyncQueue.close", slf))
    }
}

impl Drop for NativeQueue {
    fn drop(&mut self) {
        if let Ok(opened) = self.opened.get() {
            runtime::close_behind(opened.clone(), CLOSE);
        }
    }
}
