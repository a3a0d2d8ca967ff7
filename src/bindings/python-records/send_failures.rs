//! Reports the failed sends that the program has not observed.
//!
//! They are logged and not raised, because programs may check deliveries after `flush` or `close`. If the whole cluster
//! has failed, the next `flush` or `close` raises as well, so that a script cannot lose records and exit successfully.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_client::producer::ProducerBacklog;
use strandline_client::producer::failures::{TopicSendFailureSummary, UnreportedSendFailures};
use strandline_python_runtime::errors;
use strandline_python_runtime::log::{self, Level};
use strandline_python_source::failure::FailureCheck;

/// Removes the failures that are due to be reported.
type FailureSelector = fn(&mut UnreportedSendFailures) -> Vec<TopicSendFailureSummary>;

pub(crate) struct SendFailureReporter {
    backlog: Arc<ProducerBacklog>,
    cluster_failure: FailureCheck,
    /// The messages that have yet to be raised.
    unraised: Mutex<Vec<String>>,
}

impl SendFailureReporter {
    pub(crate) fn new(backlog: Arc<ProducerBacklog>, cluster_failure: FailureCheck) -> Arc<SendFailureReporter> {
        Arc::new(SendFailureReporter { backlog, cluster_failure, unraised: Mutex::default() })
    }

    /// Logs the selected failures without waiting for the GIL.
    pub(crate) fn log_soon(&self, select: FailureSelector) {
        for message in self.take(select) {
            log::soon(Level::Error, message);
        }
    }

    /// Logs all failures, and raises those of a failed cluster.
    pub(crate) fn report(&self, py: Python<'_>) -> PyResult<()> {
        log::all(py)?;
        for message in self.take(UnreportedSendFailures::take_all) {
            log::now(py, Level::Error, &message)?;
        }

        let unraised = std::mem::take(&mut *self.unraised.lock());
        if unraised.is_empty() { Ok(()) } else { Err(errors::cluster_failed(unraised.join("; "))) }
    }

    fn take(&self, select: FailureSelector) -> Vec<String> {
        // Locked first, so that a concurrent report finds each failure in one of the two lists.
        let mut unraised = self.unraised.lock();
        let summaries = select(&mut self.backlog.producer().failures());
        let messages: Vec<String> = summaries.iter().map(ToString::to_string).collect();
        if self.cluster_failure.cause().is_some() {
            unraised.extend(messages.iter().cloned());
        }
        messages
    }
}
