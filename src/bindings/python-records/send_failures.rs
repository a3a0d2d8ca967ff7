//! Reports failed sends whose results the application has not checked.
//!
//! These failures are logged instead of raised, because applications may check deliveries after `flush` or `close`. If
//! the whole cluster has failed, the next `flush` or `close` also raises, so that a script cannot lose records and
//! still exit successfully.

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
    /// Error messages that the next `report` call raises.
    unraised_errors: Mutex<Vec<String>>,
}

impl SendFailureReporter {
    pub(crate) fn new(backlog: Arc<ProducerBacklog>, cluster_failure: FailureCheck) -> Arc<SendFailureReporter> {
        Arc::new(SendFailureReporter { backlog, cluster_failure, unraised_errors: Mutex::default() })
    }

    /// Logs the selected failures without waiting for the GIL.
    pub(crate) fn log_soon(&self, select: FailureSelector) {
        for message in self.take(select) {
            log::soon(Level::Error, message);
        }
    }

    /// Logs all unreported failures, and raises any that were collected after the cluster failed.
    pub(crate) fn report(&self, py: Python<'_>) -> PyResult<()> {
        log::all(py)?;
        for message in self.take(UnreportedSendFailures::take_all) {
            log::now(py, Level::Error, &message)?;
        }

        let unraised = std::mem::take(&mut *self.unraised_errors.lock());
        if unraised.is_empty() { Ok(()) } else { Err(errors::cluster_failed(unraised.join("; "))) }
    }

    fn take(&self, select: FailureSelector) -> Vec<String> {
        // Lock `unraised_errors` first, so that a concurrent `report` sees each failure either there or in the
        // producer's list.
        let mut unraised = self.unraised_errors.lock();
        let summaries = select(&mut self.backlog.producer().failures());
        let messages: Vec<String> = summaries.iter().map(ToString::to_string).collect();
        if self.cluster_failure.cause().is_some() {
            unraised.extend(messages.iter().cloned());
        }
        messages
    }
}
