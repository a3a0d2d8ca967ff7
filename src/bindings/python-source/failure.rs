//! Handles the permanent failure of an embedded cluster: its clients are closed, and their calls raise the failure.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use strandline_python_runtime::{self as runtime, errors};
use tokio::sync::watch;

use crate::ClusterSource;

/// Holds the cause of a cluster's failure, for objects that may outlive their [`ClusterSource`]. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct FailureCheck(watch::Sender<Option<Arc<str>>>);

impl FailureCheck {
    /// Raises `ClusterFailedError` if the cluster has failed.
    pub fn check(&self) -> PyResult<()> {
        self.cause().map_or(Ok(()), |cause| Err(errors::cluster_failed(cause.to_string())))
    }

    /// Returns the exception for using a closed client: `ClusterFailedError` if the cluster has failed, or else
    /// `ClosedError`.
    pub fn closed_error(&self, client: &str) -> PyErr {
        self.check().err().unwrap_or_else(|| errors::closed(client))
    }

    /// Returns the cause, if the cluster has failed.
    pub fn cause(&self) -> Option<Arc<str>> {
        self.0.borrow().clone()
    }
}

impl ClusterSource {
    /// Raises `ClusterFailedError` if the cluster has failed.
    pub fn check_failure(&self) -> PyResult<()> {
        self.failure.check()?;
        let cause = self.brokers.as_ref().and_then(|brokers| brokers.local.failure());
        cause.map_or(Ok(()), |cause| Err(errors::cluster_failed(cause)))
    }

    /// Returns the cluster's failure state.
    pub fn failure(&self) -> &FailureCheck {
        &self.failure
    }

    /// Marks the cluster as failed and closes all clients, which would otherwise wait for the brokers forever. Pending
    /// calls fail with `cause`.
    pub(crate) fn fail(self: Arc<Self>, cause: &str) {
        if self.failure.cause().is_some() {
            return;
        }
        self.clients.set_cause(cause);
        self.failure.0.send_replace(Some(cause.into()));
        tokio::spawn(async move { self.close(Duration::ZERO).await });
    }

    /// Spawns a task that marks this source as failed when its embedded brokers fail.
    pub(crate) fn watch_brokers(self: &Arc<Self>) -> PyResult<()> {
        let Some(brokers) = &self.brokers else { return Ok(()) };
        let failed = brokers.local.failed();
        let source = Arc::downgrade(self);
        let mut state = self.failure.0.subscribe();

        runtime::handle()?.spawn(async move {
            let cause = tokio::select! {
                cause = failed => cause,
                // The source has failed already, or was dropped.
                _ = state.changed() => None,
            };
            if let Some((source, cause)) = source.upgrade().zip(cause) {
                source.fail(&cause);
            }
        });
        Ok(())
    }
}
