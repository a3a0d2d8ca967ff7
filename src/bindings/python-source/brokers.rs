//! The brokers of a local cluster. They are stopped when the cluster is closed or the interpreter exits.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_cluster::temporary::TemporaryDir;
use strandline_cluster::{ClusterAccess, LocalCluster};
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{Close, CloseFuture, errors};

use crate::store_keys;
use crate::time::ClusterTime;

/// A broker failed while it ran or stopped, or its temporary data could not be removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct UncleanStopError {
    message: String,
    /// Whether a broker's data directory was moved, replaced or deleted.
    is_directory_lost: bool,
}

impl UncleanStopError {
    pub(crate) fn new(message: String, local: &LocalCluster) -> UncleanStopError {
        UncleanStopError { message, is_directory_lost: local.has_lost_directory() }
    }
}

impl From<UncleanStopError> for PyErr {
    fn from(error: UncleanStopError) -> PyErr {
        if error.is_directory_lost {
            errors::cluster_failed(error.message)
        } else {
            errors::coded(ErrorCode::KAFKA_STORAGE_ERROR, error.message)
        }
    }
}

impl From<String> for UncleanStopError {
    fn from(message: String) -> UncleanStopError {
        UncleanStopError { message, is_directory_lost: false }
    }
}

/// A cluster's temporary data, which is deleted when the cluster is closed.
pub struct TemporaryData {
    dir: TemporaryDir,
    /// Whether the cluster is a fork, whose remote segments and tables are deleted too.
    is_fork: bool,
}

/// Identifies a fault that was injected into a broker.
#[derive(Debug, Clone, Copy)]
pub struct InjectedFault {
    /// The broker that has the fault.
    pub broker_id: NodeId,
    /// The fault's ID on that broker.
    pub fault_id: u64,
}

/// The brokers of a cluster on this machine.
pub struct LocalBrokers {
    /// The running brokers.
    pub local: Arc<LocalCluster>,
    /// The temporary data, if any. It is deleted after the brokers have stopped.
    temporary_data: Mutex<Option<TemporaryData>>,
    /// The directory that contains the data of all brokers.
    pub data_dir: PathBuf,
    /// The certificates and users of the cluster.
    pub access: ClusterAccess,
    pub(crate) time: ClusterTime,
    /// The injected faults that reject requests.
    pub request_faults: Mutex<Vec<InjectedFault>>,
    is_closed: AtomicBool,
}

impl LocalBrokers {
    /// Wraps the brokers of a started cluster, and registers them to be closed at interpreter exit.
    pub fn new(
        local: Arc<LocalCluster>,
        temporary: Option<TemporaryDir>,
        data_dir: PathBuf,
        access: ClusterAccess,
        time: ClusterTime,
    ) -> PyResult<Arc<LocalBrokers>> {
        let temporary = temporary.map(|dir| TemporaryData { dir, is_fork: false });
        let temporary = Mutex::new(temporary);
        let is_closed = AtomicBool::new(false);
        let brokers = Arc::new(LocalBrokers {
            local,
            temporary_data: temporary,
            data_dir,
            access,
            time,
            request_faults: Mutex::default(),
            is_closed,
        });
        runtime::close_at_exit(&brokers)?;
        Ok(brokers)
    }

    /// Wraps the brokers of a shared directory. The caller must close them at interpreter exit, which may already be
    /// under way.
    pub(crate) fn of_shared_dir(local: Arc<LocalCluster>, data_dir: PathBuf) -> Arc<LocalBrokers> {
        Arc::new(LocalBrokers {
            local,
            temporary_data: Mutex::default(),
            data_dir,
            access: ClusterAccess::open(),
            time: ClusterTime::System,
            request_faults: Mutex::default(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Returns the settings of the cluster's own clients.
    pub(crate) fn client_config(&self) -> PyResult<Vec<(String, String)>> {
        let mut config = self.access.internal_client_config();
        let urls = self.local.schema_registries();
        if !urls.is_empty() {
            config.push(("schema.registry.url".to_owned(), urls.join(",")));
            if let Some((user, password)) = self.access.users.first() {
                let login = format!("{user}:{}", password.reveal());
                config.push(("schema.registry.basic.auth.user.info".to_owned(), login));
            }
        }
        if let Some((url, options)) = self.local.store_of_remote_segments() {
            config.extend(store_keys::client_keys(&url, store_keys::options(&options)?)?);
        }
        Ok(config)
    }

    /// Marks a temporary cluster as a fork, so that closing it also deletes its data in the object store.
    pub fn mark_as_fork(&self) {
        if let Some(temporary) = self.temporary_data.lock().as_mut() {
            temporary.is_fork = true;
        }
    }

    /// Returns the certificates and credentials that a client needs to connect.
    pub fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the directory for files that clients need: the temporary directory if there is one, or else the data
    /// directory.
    pub fn client_files_dir(&self) -> PathBuf {
        self.temporary_data.lock().as_ref().map_or(self.data_dir.as_path(), |temporary| temporary.dir.path()).to_owned()
    }

    /// Returns whether the cluster was closed.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns the clock that the brokers use.
    pub fn time(&self) -> &ClusterTime {
        &self.time
    }

    /// Returns the underlying [`LocalCluster`].
    pub fn local(&self) -> &Arc<LocalCluster> {
        &self.local
    }

    /// Stops the brokers, then deletes the temporary data directory, if any.
    pub async fn stop(local: Arc<LocalCluster>, temporary: Option<TemporaryData>) -> Result<(), UncleanStopError> {
        let failure = local.failure().or_else(|| local.panic_cause());
        let was_directory_lost = local.has_lost_directory();
        // A temporary fork also deletes what it wrote to the object store.
        let stopped = if temporary.as_ref().is_some_and(|temporary| temporary.is_fork) {
            local.discard().await
        } else {
            local.stop_all().await
        };
        // An earlier broker failure takes precedence over an error from stopping.
        let stopped = failure.map_or(stopped.map_err(|error| error.to_string()), Err);
        // Deleting files may block on disk I/O.
        let deleted =
            tokio::task::spawn_blocking(move || temporary.map_or(Ok(()), |temporary| temporary.dir.close())).await;
        // Return this error only now, so that the directory is deleted even after an unclean stop.
        let is_directory_lost = was_directory_lost || local.has_lost_directory();
        stopped.map_err(|message| UncleanStopError { message, is_directory_lost })?;
        let deleted = deleted.map_err(|error| error.to_string())?;
        deleted.map_err(|error| format!("could not remove the temporary data directory: {error}").into())
    }

    /// Marks the cluster as closed. The first call returns the arguments for [`LocalBrokers::stop`], and later calls
    /// return `None`.
    pub fn mark_closed(&self) -> Option<(Arc<LocalCluster>, Option<TemporaryData>)> {
        let first = !self.is_closed.swap(true, Ordering::AcqRel);
        first.then(|| (self.local.clone(), self.temporary_data.lock().take()))
    }
}

impl Close for LocalBrokers {
    fn close(self: Arc<Self>, _within: Duration) -> CloseFuture {
        let taken = self.mark_closed();
        Box::pin(async move {
            let Some((local, temporary)) = taken else { return };
            if let Err(error) = LocalBrokers::stop(local, temporary).await {
                tracing::error!("could not close the cluster: {error}");
            }
        })
    }

    fn is_broker(&self) -> bool {
        true
    }
}

impl Drop for LocalBrokers {
    fn drop(&mut self) {
        let Some((local, temporary)) = self.mark_closed() else { return };
        if let Some(handle) = runtime::running() {
            handle.spawn(LocalBrokers::stop(local, temporary));
        }
    }
}
