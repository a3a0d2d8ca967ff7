//! Raises the failed sends whose results the application has not checked.

use std::sync::Arc;

use pyo3::prelude::*;
use strandline_client::producer::ProducerBacklog;
use strandline_python_runtime::errors;
use strandline_python_runtime::log::{self, Level};
use strandline_python_runtime::lost_records::{LostRecords, Reporting};
use strandline_python_source::failure::FailureCheck;

pub(crate) struct SendFailureReporter {
    backlog: Arc<ProducerBacklog>,
    cluster_failure: FailureCheck,
}

impl SendFailureReporter {
    pub(crate) fn new(backlog: Arc<ProducerBacklog>, cluster_failure: FailureCheck) -> Arc<SendFailureReporter> {
        Arc::new(SendFailureReporter { backlog, cluster_failure })
    }

    /// Logs the failures that have not been logged, without waiting for the GIL. They can still be raised.
    pub(crate) fn log_soon(&self) {
        let unlogged = self.backlog.producer().failures().take_unlogged();
        for summary in unlogged {
            log::soon(Level::Error, summary.to_string());
        }
    }
}

impl LostRecords for SendFailureReporter {
    fn is_empty(&self) -> bool {
        self.backlog.producer().failures().is_empty()
    }

    fn report(&self, py: Python<'_>, reporting: Reporting) -> PyResult<bool> {
        if reporting == Reporting::Log {
            self.log_soon();
        }
        log::all(py)?;

        let summaries = self.backlog.producer().failures().take_all();
        let Some(first) = summaries.first() else { return Ok(false) };
        if reporting == Reporting::Log {
            return Ok(true);
        }

        let message = summaries.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        if self.cluster_failure.cause().is_some() {
            return Err(errors::cluster_failed(message));
        }
        Err(errors::client_with_message(&first.error, message))
    }
}
