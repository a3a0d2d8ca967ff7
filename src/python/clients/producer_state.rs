//! The state of `Producer` and `AsyncProducer`, which their transactions and tables share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyo3::prelude::*;

use strandline::client::producer::{Producer as Sender, RecordQueue};

use crate::runtime::log::Level;
use crate::runtime::{Close, Closing, log};
use crate::source::Source;

pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// A producer, and the cluster that it may be the last user of.
pub(crate) struct Inner {
    pub(crate) line: Arc<RecordQueue>,
    /// Set when closing begins.
    pub(crate) closed: AtomicBool,
    /// Held during closing; true once the producer is closed.
    pub(crate) closing: tokio::sync::Mutex<bool>,
    pub(crate) source: Arc<Source>,
}

impl Inner {
    /// Returns the producer.
    #[inline]
    pub(crate) fn sender(&self) -> &Sender {
        self.line.producer()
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
        // A second call waits for the first.
        let mut done = self.closing.lock().await;
        if !*done {
            self.line.close(within).await;
            *done = true;
        }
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
            // The program may be about to check the others.
            if let Some(unseen) = self.sender().take_unseen(true) {
                log::soon(Level::Error, unseen.to_string());
            }
        })
    }
}
