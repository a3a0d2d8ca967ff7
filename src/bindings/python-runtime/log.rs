//! Forwards warnings and errors to Python's `logging`. Clients log to `strandline`, and brokers to `strandline.broker`.
//!
//! Any runtime thread may log, and must not block on the GIL. Lines are therefore queued, and at most one thread at a
//! time waits for the GIL to deliver them. Under gevent, that thread only wakes the hub, which delivers the lines:
//! gevent patches the locks in `logging`, so a native thread must not take them.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::thread::ThreadId;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_common::log_levels;
pub use strandline_network::notices::LogSeverity as Level;
use strandline_network::notices::describe_event;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

const CLIENT_LOGGER: &str = "strandline";
const BROKER_LOGGER: &str = "strandline.broker";
/// Beyond this backlog, broker lines are only counted. Client lines are always kept, because they report lost records.
const MAX_QUEUED_LINES: usize = 10_000;

struct LogLine {
    logger: &'static str,
    level: Level,
    message: String,
}

/// Log lines that are waiting to be delivered to Python. A forked child starts with an empty queue.
#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<LogQueueState>,
    hub: OnceLock<GeventHub>,
}

/// The event loop of gevent's main thread.
struct GeventHub {
    thread: ThreadId,
    /// A callable that runs its argument in a new greenlet. Any thread may call it.
    schedule: Py<PyAny>,
}

#[derive(Default)]
struct LogQueueState {
    lines: VecDeque<LogLine>,
    dropped: u64,
    has_delivery_thread: bool,
}

impl LogQueue {
    /// Queues a line, and returns whether the caller must start the delivery thread.
    fn push(&self, line: LogLine) -> bool {
        let mut state = self.state.lock();
        if line.logger == BROKER_LOGGER && state.lines.len() >= MAX_QUEUED_LINES {
            state.dropped += 1;
        } else {
            state.lines.push_back(line);
        }
        !std::mem::replace(&mut state.has_delivery_thread, true)
    }

    fn pop(&self) -> Option<LogLine> {
        let mut state = self.state.lock();
        if state.lines.is_empty() && self.hub.get().is_some() {
            state.has_delivery_thread = false;
        }
        if !state.lines.is_empty() || state.dropped == 0 {
            return state.lines.pop_front();
        }

        let dropped = std::mem::take(&mut state.dropped);
        let message = format!("{dropped} log lines were dropped, because Python did not handle them fast enough");
        Some(LogLine { logger: BROKER_LOGGER, level: Level::Warning, message })
    }

    /// Runs the delivery thread until the queue is empty. The exit hook delivers whatever is left at exit.
    fn deliver(&self) {
        // Under gevent, logging must run on the hub's thread, so only schedule the flush there.
        if let Some(hub) = self.hub.get() {
            let wake = |py: Python<'_>| {
                let scheduled = wrap_pyfunction!(_flush_log, py).and_then(|flush| hub.schedule.call1(py, (flush,)));
                scheduled.map(drop).unwrap_or_else(|error| error.write_unraisable(py, None));
            };
            if !crate::is_ending() {
                Python::try_attach(wake);
            }
            return;
        }

        let flush = |py: Python<'_>| all(py).unwrap_or_else(|error| error.write_unraisable(py, None));
        while !crate::is_ending() && Python::try_attach(flush).is_some() {
            let mut state = self.state.lock();
            if state.lines.is_empty() {
                state.has_delivery_thread = false;
                return;
            }
        }
    }
}

impl LogLine {
    fn enqueue(self) {
        if let Some(process) = crate::process()
            && process.log.push(self)
            && let Some(handle) = crate::running()
        {
            handle.spawn_blocking(|| process.log.deliver());
        }
    }

    fn emit(&self, py: Python<'_>) -> PyResult<()> {
        let logger = py.import("logging")?.call_method1("getLogger", (self.logger,))?;
        let method = match self.level {
            Level::Warning => "warning",
            Level::Error => "error",
        };
        logger.call_method1(method, ("%s", &self.message)).map(drop)
    }
}

/// Starts forwarding warnings and errors, unless a command such as `serve` has installed its own subscriber.
pub fn show(py: Python<'_>) -> PyResult<()> {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| drop(tracing::subscriber::set_global_default(PythonLogSubscriber)));

    let schedule = strandline_python_names::gevent::hub_scheduler.call(py, ())?;
    if !schedule.is_none() {
        crate::handle()?;
        let hub = GeventHub { thread: std::thread::current().id(), schedule: schedule.unbind() };
        crate::process().map(|process| process.log.hub.get_or_init(|| hub));
    }
    Ok(())
}

/// Logs the queued lines if called on the gevent hub's thread, because the hub cannot run during a blocking call.
pub(crate) fn flush_for_blocked_hub(py: Python<'_>) -> PyResult<()> {
    let hub = crate::process().and_then(|process| process.log.hub.get());
    if hub.is_some_and(|hub| hub.thread == std::thread::current().id()) { all(py) } else { Ok(()) }
}

/// Queues a client's message. Any thread may call this, with or without the GIL.
pub fn soon(level: Level, message: String) {
    LogLine { logger: CLIENT_LOGGER, level, message }.enqueue();
}

/// Logs a client's message immediately.
pub fn now(py: Python<'_>, level: Level, message: &str) -> PyResult<()> {
    LogLine { logger: CLIENT_LOGGER, level, message: message.to_owned() }.emit(py)
}

/// Logs all queued lines.
pub fn all(py: Python<'_>) -> PyResult<()> {
    while let Some(line) = crate::process().and_then(|process| process.log.pop()) {
        line.emit(py)?;
    }
    Ok(())
}

/// Logs all queued lines, for the report of a failed test.
#[pyfunction]
pub fn _flush_log(py: Python<'_>) -> PyResult<()> {
    all(py)
}

struct PythonLogSubscriber;

impl Subscriber for PythonLogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN && metadata.target().starts_with("strandline")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let target = event.metadata().target();
        let is_client = log_levels::is_client(target) || target.starts_with("strandline_scan");
        let logger = if is_client { CLIENT_LOGGER } else { BROKER_LOGGER };
        let (level, message) = describe_event(event);
        if !strandline_cluster::is_expected_warning(&message) {
            LogLine { logger, level, message }.enqueue();
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
