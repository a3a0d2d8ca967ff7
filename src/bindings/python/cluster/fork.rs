//! Independent copies of a cluster: `Cluster.fork`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pyo3::prelude::*;
use strandline_cluster::temporary::TemporaryDir;
use strandline_cluster::{ForkOptions, LocalError};
use strandline_common::clock::{Clock as _, ManualClock};
use strandline_log::fs::RealFs;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors::local;
use strandline_python_runtime::{arg, errors};
use strandline_python_source::ClusterSource;
use strandline_python_source::brokers::LocalBrokers;
use strandline_python_source::time::ClusterTime;
use strandline_snapshot::CopyError;

use crate::cluster::Cluster;

/// Creates a temporary directory on the same volume as `data_dir` if possible, so that a fork can share its files.
fn temporary_beside(data_dir: &Path) -> PyResult<TemporaryDir> {
    match data_dir.parent() {
        Some(parent)
            if !RealFs::is_same_volume(&std::env::temp_dir(), data_dir) && RealFs::is_same_volume(parent, data_dir) =>
        {
            // If the parent is read-only, fall back to the system's temporary directory. The files are then copied.
            Ok(TemporaryDir::inside(parent).or_else(|_| TemporaryDir::new())?)
        }
        _ => Ok(TemporaryDir::new()?),
    }
}

#[pymethods]
impl Cluster {
    /// Start an independent copy of the cluster in its current state.
    ///
    /// The fork contains all records, group offsets, transactions, users, ACLs and configs. It is
    /// consistent across partitions, even if clients are writing. Immutable segment files are shared
    /// instead of copied, so forking is fast and uses little disk space.
    ///
    /// Later changes to one cluster do not affect the other. Existing clients stay connected to the
    /// original, so the fork's groups have no members and its open transactions are aborted.
    ///
    /// Parameters
    /// ----------
    /// data_dir : str or path-like, optional
    ///     New directory for the fork's data. Choose one on the same volume as the original to avoid
    ///     copying files. By default, the fork uses a temporary directory, which is deleted on close along
    ///     with anything that the fork wrote to the object store.
    /// topics : str, Topic or list of str or Topic, optional
    ///     Topics to include. Defaults to all topics. Groups, users and ACLs are always included.
    ///
    /// Returns
    /// -------
    /// Cluster
    ///     The running fork. It has its own address and cluster ID, and the same passwords.
    ///
    /// Raises
    /// ------
    /// UnknownTopicOrPartitionError
    ///     If one of the topics does not exist.
    /// TimeoutError
    ///     If a partition has no leader because its brokers are down.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     topic = cluster.create_topic("flights")
    /// ...     with cluster.producer() as producer:
    /// ...         delivery = producer.send("flights", value="EWR-IAH")
    /// ...     with cluster.fork() as copy:
    /// ...         with copy.producer() as producer:
    /// ...             delivery = producer.send("flights", value="LGA-ATL")
    /// ...         print(copy.topic("flights").record_count, topic.record_count)
    /// 2 1
    #[pyo3(signature = (data_dir=None, *, topics=None))]
    fn fork(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::local_data_dir)] data_dir: Option<PathBuf>,
        #[pyo3(from_py_with = arg::topics)] topics: Option<Vec<String>>,
    ) -> PyResult<Cluster> {
        let brokers = self.running()?;
        let time = match brokers.time() {
            ClusterTime::System => ClusterTime::System,
            ClusterTime::Manual(clock) => ClusterTime::Manual(ManualClock::new(clock.now())),
        };

        let temporary = match &data_dir {
            None => Some(temporary_beside(brokers.data_dir())?),
            Some(_) => None,
        };
        let data_dir = match (&temporary, data_dir) {
            (Some(directory), _) => directory.path().to_owned(),
            (None, given) => given.unwrap_or_default(),
        };

        let mut options = ForkOptions { topics, clock: None, durable: temporary.is_none() };
        if let ClusterTime::Manual(clock) = &time {
            options.clock = Some(clock.clone());
        }
        let forking = {
            let brokers = brokers.clone();
            let data_dir = data_dir.clone();
            async move { brokers.local().fork(&data_dir, &options).await }
        };
        let copy = Arc::new(runtime::wait(py, forking)?.map_err(|error| match error {
            LocalError::Copy(error @ CopyError::NotEmpty { .. }) => errors::invalid(error.to_string()),
            other => local(other),
        })?);

        let copy = LocalBrokers::new(copy, temporary, data_dir, brokers.access().clone(), time)?;
        copy.mark_as_fork();
        let source = ClusterSource::of_brokers(&copy, py)?;
        Ok(Cluster::from_parts(copy, source))
    }
}
