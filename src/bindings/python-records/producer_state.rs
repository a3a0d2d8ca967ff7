//! The state of `Producer` and `AsyncProducer`, which their transactions and tables share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use strandline_client::producer::failures::{OBSERVATION_WINDOW, UnreportedSendFailures};
use strandline_client::producer::{Producer as Sender, ProducerBacklog};
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::log::Level;
use strandline_python_runtime::{Close, CloseFuture, log};
use strandline_python_source::{self as source, ClusterSource};

use crate::retention::Retention;
use crate::send_failures::SendFailureReporter;
use crate::slow_close::SlowClose;

/// Extra time for closing after the delivery timeout, because the last response may arrive just then.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// A producer, and the cluster that it may be the last user of.
pub struct ProducerState {
    pub(crate) line: Arc<ProducerBacklog>,
    /// Set when closing begins.
    pub(crate) closed: AtomicBool,
    /// Held during closing.
    pub(crate) closing: tokio::sync::Mutex<()>,
    pub(crate) source: Arc<ClusterSource>,
    pub(crate) retention: Retention,
    pub(crate) reporter: Arc<SendFailureReporter>,
}

impl ProducerState {
    /// Returns the producer.
    #[inline]
    pub(crate) fn sender(&self) -> &Sender {
        self.line.producer()
    }

    /// Warns if retention deletes a record with this timestamp at once.
    pub(crate) fn warn_if_old(&self, py: Python<'_>, topic: &str, timestamp: Option<Timestamp>) -> PyResult<()> {
        let Some(age) = self.retention.claim(&self.source, topic, timestamp) else { return Ok(()) };
        let warning = runtime::wait(py, self.retention.check(&self.source, topic, age))?;
        source::warn(py, warning.as_slice())
    }

    /// Logs the same warning from the background, for an event loop.
    pub(crate) fn log_if_old(self: &Arc<Self>, topic: &str, timestamp: Option<Timestamp>) -> PyResult<()> {
        let Some(age) = self.retention.claim(&self.source, topic, timestamp) else { return Ok(()) };
        let (inner, topic) = (self.clone(), topic.to_owned());
        runtime::handle()?.spawn(async move {
            // The record may be about to create its topic.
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
        self.line.flush().await;
    }

    /// Waits until no record is queued for its topic, while the producer refuses records.
    pub(crate) async fn let_queued_records_fail(&self) {
        self.line.empty().await;
    }
}

impl ProducerState {
    pub(crate) async fn end(&self, timeout: Duration) {
        self.closed.store(true, Ordering::Release);
        // A second call waits for the first. If its own time is over before, it gives the records up.
        let mut close = SlowClose::new("producer", timeout);
        let _turn = tokio::time::timeout(timeout, self.closing.lock()).await;
        let closing = self.line.close(close.remaining());
        close.wait(closing, || self.describe_pending()).await;
        if !self.sender().failures().is_empty() {
            FinalReport::schedule(self.reporter.clone());
        }
    }

    fn describe_pending(&self) -> String {
        const TOPICS_SHOWN: usize = 5;
        let pending = self.line.pending_records();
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
        let cause = self.sender().network().trouble().map(|error| format!(" ({error})")).unwrap_or_default();
        format!("{records} to be written to {topics}{cause}. Use close(timeout=...) to give up sooner")
    }

    /// Logs the unobserved failures, and raises them if the cluster has failed.
    pub(crate) fn report(&self, py: Python<'_>) -> PyResult<()> {
        self.reporter.report(py)
    }
}

impl Close for ProducerState {
    fn set_cause(&self, cause: &str) {
        self.sender().set_close_cause(cause);
        let reporter = self.reporter.clone();
        self.source.add_unsent_check(Box::new(move || Python::attach(|py| reporter.report(py))));
    }

    fn close(self: Arc<Self>, within: Duration) -> CloseFuture {
        Box::pin(async move {
            self.end(within).await;
            // Unless the program is exiting, it may be about to check the deliveries that it has kept.
            match runtime::running() {
                Some(_) => self.reporter.log_soon(UnreportedSendFailures::take_abandoned),
                None => self.reporter.log_soon(UnreportedSendFailures::take_all),
            }
        })
    }
}

/// Logs the remaining failures of a closed producer after the observation window, or at exit if that comes first.
struct FinalReport(Arc<SendFailureReporter>);

impl FinalReport {
    fn schedule(reporter: Arc<SendFailureReporter>) {
        let Some(handle) = runtime::running() else { return };
        let report = Arc::new(FinalReport(reporter));
        let is_registered = runtime::close_at_exit(&report).is_ok();
        handle.spawn(async move {
            if is_registered {
                tokio::time::sleep(OBSERVATION_WINDOW).await;
            }
            report.close(Duration::ZERO).await;
        });
    }
}

impl Close for FinalReport {
    fn close(self: Arc<Self>, _within: Duration) -> CloseFuture {
        self.0.log_soon(UnreportedSendFailures::take_all);
        Box::pin(async {})
    }
}
