//! The state of `Producer` and `AsyncProducer`, which their transactions and tables share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use strandline_client::producer::{Producer as Sender, RecordQueue};
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::log::Level;
use strandline_python_runtime::{Close, Closing, log};
use strandline_python_source::{self as source, Source};

use crate::retention::Retention;

/// Extra time for closing after the delivery timeout, because the last response may arrive just then.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// A producer, and the cluster that it may be the last user of.
pub struct Inner {
    pub(crate) line: Arc<RecordQueue>,
    /// Set when closing begins.
    pub(crate) closed: AtomicBool,
    /// Held during closing.
    pub(crate) closing: tokio::sync::Mutex<()>,
    pub(crate) source: Arc<Source>,
    pub(crate) retention: Retention,
}

impl Inner {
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

impl Inner {
    pub(crate) async fn end(&self, within: Duration) {
        self.closed.store(true, Ordering::Release);
        // A second call waits for the first. If its own time is over before, it gives the records up.
        let began = Instant::now();
        let _turn = tokio::time::timeout(within, self.closing.lock()).await;
        self.line.close(within.saturating_sub(began.elapsed())).await;
    }

    /// Logs the records that were not written, except those whose deliveries were checked already. It raises nothing,
    /// because programs may still check deliveries after `flush` and after `with` blocks.
    pub(crate) fn report(&self, py: Python<'_>) -> PyResult<()> {
        let unseen = self.sender().take_unseen(false);
        unseen.map_or(Ok(()), |unseen| log::now(py, Level::Error, &unseen.to_string()))
    }
}

impl Close for Inner {
    fn close(self: Arc<Self>, within: Duration) -> Closing {
        Box::pin(async move {
            self.end(within).await;
            // Unless the program ends, it may be about to check the deliveries that it has kept.
            if let Some(unseen) = self.sender().take_unseen(runtime::running().is_some()) {
                log::soon(Level::Error, unseen.to_string());
            }
        })
    }
}
