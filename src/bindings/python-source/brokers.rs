//! The brokers of a cluster, which stop with the cluster or with the interpreter.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_cluster::temporary::TemporaryDir;
use strandline_cluster::{ClusterAccess, LocalCluster};
use strandline_common::ids::NodeId;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{Close, CloseFuture};

use crate::store_keys;
use crate::time::ClusterTime;

/// The data of a cluster that is deleted when the cluster is closed.
pub struct TemporaryData {
    dir: TemporaryDir,
    /// Whether its remote segments and tables are deleted too.
    is_fork: bool,
}

/// The brokers of a cluster on this machine.
pub struct LocalBrokers {
    /// The running brokers.
    pub local: Arc<LocalCluster>,
    /// Dropped, and so deleted, once the brokers have stopped.
    temporary: Mutex<Option<TemporaryData>>,
    /// The folder with the data of all brokers.
    pub data_dir: PathBuf,
    /// The certificates and users of the cluster.
    pub access: ClusterAccess,
    pub(crate) time: ClusterTime,
    /// The faults that refuse requests, each with its broker.
    pub refusals: Mutex<Vec<(NodeId, u64)>>,
    closed: AtomicBool,
}

impl LocalBrokers {
    /// Holds the brokers of a cluster that has started.
    pub fn new(
        local: Arc<LocalCluster>,
        temporary: Option<TemporaryDir>,
        data_dir: PathBuf,
        access: ClusterAccess,
        time: ClusterTime,
    ) -> PyResult<Arc<LocalBrokers>> {
        let temporary = temporary.map(|dir| TemporaryData { dir, is_fork: false });
        let (temporary, closed) = (Mutex::new(temporary), AtomicBool::new(false));
        let brokers =
            Arc::new(LocalBrokers { local, temporary, data_dir, access, time, refusals: Mutex::default(), closed });
        runtime::close_at_exit(&brokers)?;
        Ok(brokers)
    }

    /// Holds the brokers of a shared directory. The caller closes them at exit, which may have begun already.
    pub(crate) fn of_shared_dir(local: Arc<LocalCluster>, data_dir: PathBuf) -> Arc<LocalBrokers> {
        Arc::new(LocalBrokers {
            local,
            temporary: Mutex::default(),
            data_dir,
            access: ClusterAccess::open(),
            time: ClusterTime::System,
            refusals: Mutex::default(),
            closed: AtomicBool::new(false),
        })
    }

    /// Returns the settings of the cluster's own clients.
    pub(crate) fn client_config(&self) -> PyResult<Vec<(String, String)>> {
        let mut config = self.access.own_client();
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

    /// Lets a temporary cluster delete what it has in the object store when it is closed.
    pub fn mark_as_fork(&self) {
        if let Some(temporary) = self.temporary.lock().as_mut() {
            temporary.is_fork = true;
        }
    }

    /// What a client needs to connect.
    pub fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// The folder with the data.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the folder for files that clients need: the temporary one if there is one, and otherwise the data dir.
    pub fn folder_for_clients(&self) -> PathBuf {
        self.temporary.lock().as_ref().map_or(self.data_dir.as_path(), |temporary| temporary.dir.path()).to_owned()
    }

    /// Returns whether the cluster was closed.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns the clock that the brokers use.
    pub fn time(&self) -> &ClusterTime {
        &self.time
    }

    /// Returns the brokers themselves.
    pub fn local(&self) -> &Arc<LocalCluster> {
        &self.local
    }

    /// Stops the brokers, then deletes a temporary data dir.
    pub async fn stop(local: Arc<LocalCluster>, temporary: Option<TemporaryData>) -> Result<(), String> {
        let failure = local.failure().or_else(|| local.panic());
        let stopped = match temporary.as_ref().is_some_and(|temporary| temporary.is_fork) {
            true => local.discard().await,
            false => local.stop_all().await,
        };
        let stopped = failure.map_or(stopped.map_err(|error| error.to_string()), Err);
        // Deleting files may wait for the disk.
        let deleted =
            tokio::task::spawn_blocking(move || temporary.map_or(Ok(()), |temporary| temporary.dir.close())).await;
        stopped?;
        deleted
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("could not remove the temporary data directory: {error}"))
    }

    /// Returns the brokers and the temporary data dir to close, on the first call only.
    pub fn take(&self) -> Option<(Arc<LocalCluster>, Option<TemporaryData>)> {
        let first = !self.closed.swap(true, Ordering::AcqRel);
        first.then(|| (self.local.clone(), self.temporary.lock().take()))
    }
}

impl Close for LocalBrokers {
    fn close(self: Arc<Self>, _within: Duration) -> CloseFuture {
        let taken = self.take();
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
        let Some((local, temporary)) = self.take() else { return };
        if let Some(handle) = runtime::running() {
            handle.spawn(LocalBrokers::stop(local, temporary));
        }
    }
}
