//! The state behind `Producer` and `AsyncProducer`, shared with their transactions and `send_table` calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use strandline_client::producer::failures::OBSERVATION_WINDOW;
use strandline_client::producer::{Producer as Sender, ProducerBacklog};
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::closing::{CloseCause, LastCallback};
use strandline_python_runtime::log::Level;
use strandline_python_runtime::lost_records::{LostRecords, Reporting};
use strandline_python_runtime::{Close, CloseFuture, log};
use strandline_python_source::{self as source, ClusterSource};

use crate::callbacks;
use crate::retention::Retention;
use crate::send_failures::SendFailureReporter;
use crate::slow_close::SlowClose;

/// Extra time allowed for closing beyond the delivery timeout, because the last response may arrive right at the
/// timeout.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// How long closing a client or cluster waits for each producer's delivery callbacks.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(30);

/// A producer and its cluster connection, which the producer keeps alive.
pub struct ProducerState {
    pub(crate) backlog: Arc<ProducerBacklog>,
    /// Set when the producer starts closing.
    pub(crate) is_closed: AtomicBool,
    /// Held while closing, to serialize concurrent `close` calls.
    pub(crate) close_lock: tokio::sync::Mutex<()>,
    pub(crate) source: Arc<ClusterSource>,
    pub(crate) retention: Retention,
    pub(crate) reporter: Arc<SendFailureReporter>,
}

impl ProducerState {
    /// Returns the underlying Rust producer.
    #[inline]
    pub(crate) fn sender(&self) -> &Sender {
        self.backlog.producer()
    }

    /// Returns a number that no other live producer has.
    #[inline]
    pub(crate) fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Warns if a record with this timestamp is already older than the topic's retention period.
    pub(crate) fn warn_if_old(&self, py: Python<'_>, topic: &str, timestamp: Option<Timestamp>) -> PyResult<()> {
        let Some(age) = self.retention.claim(&self.source, topic, timestamp) else { return Ok(()) };
        let warning = runtime::wait(py, self.retention.check(&self.source, topic, age))?;
        source::warn(py, warning.as_slice())
    }

    /// Like `warn_if_old`, but checks and logs in the background, so that it does not block an event loop.
    pub(crate) fn log_if_old(self: &Arc<Self>, topic: &str, timestamp: Option<Timestamp>) -> PyResult<()> {
        let Some(age) = self.retention.claim(&self.source, topic, timestamp) else { return Ok(()) };
        let inner = self.clone();
        let topic = topic.to_owned();
        runtime::handle()?.spawn(async move {
            // Wait for the topic's metadata first, because this record may be about to auto-create the topic.
            if inner.sender().partitions(&topic, inner.sender().config().max_block).await.is_ok()
                && let Some(warning) = inner.retention.check(&inner.source, &topic, age).await
            {
                log::soon(Level::Warning, warning);
            }
        });
        Ok(())
    }

    /// Sends all accepted records, and waits until each is written or has failed.
    pub(crate) async fn flush(&self) {
        self.backlog.flush().await;
    }

    /// Waits for the per-topic queues to drain. Call this while the producer is rejecting records, so that queued
    /// records fail.
    pub(crate) async fn let_queued_records_fail(&self) {
        self.backlog.wait_until_empty().await;
    }
}

impl ProducerState {
    pub(crate) async fn end(&self, timeout: Duration) {
        self.is_closed.store(true, Ordering::Release);
        // A second call waits for the first. If the second call's timeout expires earlier, it abandons the pending
        // records.
        let mut close = SlowClose::new("producer", timeout);
        let _turn = tokio::time::timeout(timeout, self.close_lock.lock()).await;
        let closing = self.backlog.close(close.remaining());
        close.wait(closing, || self.describe_pending()).await;
        if !self.reporter.is_empty() {
            self.hand_over_failures();
        }
    }

    /// Ensures that a closed producer's failures are reported, even if no `close` call raises them.
    fn hand_over_failures(&self) {
        if !self.is_transactional() {
            self.source.add_lost_records(self.reporter.clone());
        }

        // The application may still check the deliveries that it holds.
        let reporter = self.reporter.clone();
        if let Some(handle) = runtime::running() {
            handle.spawn(async move {
                tokio::time::sleep(OBSERVATION_WINDOW).await;
                reporter.log_soon();
            });
        }
    }

    /// Returns whether every record belongs to a transaction, whose commit raises if the record has failed.
    fn is_transactional(&self) -> bool {
        self.sender().config().transactional.is_some()
    }

    fn describe_pending(&self) -> String {
        const TOPICS_SHOWN: usize = 5;
        let pending = self.backlog.pending_records();
        let records = match pending.values().sum::<usize>() {
            0 => return "a response from the cluster".to_owned(),
            1 => "1 record".to_owned(),
            count => format!("{count} records"),
        };

        let mut topics: Vec<_> = pending.keys().take(TOPICS_SHOWN).map(|topic| format!("{topic:?}")).collect();
        if pending.len() > TOPICS_SHOWN {
            topics.push("...".to_owned());
        }
        let topics = topics.join(", ");

        let cause = self.sender().network().recent_error().map(|error| format!(" ({error})")).unwrap_or_default();
        format!("{records} to be written to {topics}{cause}. Use close(timeout=...) to give up sooner")
    }

    /// Waits for the delivery callbacks of a closed producer. They get at least [`GRACE`], because records that a close
    /// abandons fail only when its timeout has expired.
    pub(crate) fn finish_callbacks(&self, py: Python<'_>, timeout: Duration) -> PyResult<()> {
        if callbacks::wait(py, self.id(), Some(timeout.max(GRACE)))? {
            return Ok(());
        }
        let warning = "the producer was closed before all delivery callbacks finished, so they continue in the \
                       background: to wait longer, call close(timeout=...) on the producer";
        log::now(py, Level::Warning, warning)
    }

    /// Returns the call that closes the producer, and reports the failures that the application has not seen.
    pub(crate) fn close_call(
        self: &Arc<Self>,
        py: Python<'_>,
        cause: CloseCause,
        timeout: Option<Duration>,
    ) -> PyResult<Call> {
        let reporting = if self.is_transactional() { Reporting::Log } else { Reporting::of_close(py, cause)? };
        let timeout = timeout.unwrap_or(self.sender().config().delivery_timeout + GRACE);
        let started_at = Instant::now();

        let closing = self.clone();
        let closed = self.clone();
        let report = move |py: Python<'_>, ()| {
            closed.finish_callbacks(py, timeout.saturating_sub(started_at.elapsed()))?;
            closed.reporter.report(py, reporting).map(|_| py.None())
        };
        Ok(Call::raw(async move { closing.end(timeout).await }, report).uncancellable())
    }
}

impl Close for ProducerState {
    fn begin_close(self: Arc<Self>, py: Python<'_>, _cause: CloseCause) -> PyResult<Option<LastCallback>> {
        if callbacks::are_used(py) {
            // A strong reference would keep the source alive through its own list of hooks.
            let producer = Arc::downgrade(&self);
            let finish = move |py: Python<'_>| {
                let Some(producer) = producer.upgrade() else { return Ok(()) };
                producer.finish_callbacks(py, CALLBACK_TIMEOUT)
            };
            self.source.add_close_hook(Box::new(finish));
        }
        Ok(None)
    }

    fn is_producer(&self) -> bool {
        true
    }

    fn set_cause(&self, cause: &str) {
        self.sender().set_close_cause(cause);
    }

    fn close(self: Arc<Self>, within: Duration) -> CloseFuture {
        Box::pin(async move { self.end(within).await })
    }
}
