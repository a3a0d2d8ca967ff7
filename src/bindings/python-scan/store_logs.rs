//! Reads topics directly from an object store, either without a broker or for the remote segments of a running cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;
use strandline_log::ReadOnlyDataDir;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_python_source::ClusterSource;
use strandline_scan::source::SharedScanSource;
use strandline_scan::store::ObjectStoreSource;
use strandline_scan::store::joined::ObjectStoreThenBrokerSource;
use strandline_scan::{KafkaFetchSource, ScanError, ScanSource as _};
use strandline_tiered::topics::{RemoteTopicCatalog, RemoteTopicLookupError};

/// The information needed to open an object store, in this or another process.
#[derive(Clone)]
pub struct StoreLocation {
    /// The object store URL.
    pub(crate) url: String,
    /// The user's object store options, which may contain credentials.
    pub(crate) options: BTreeMap<String, String>,
    /// The cluster ID, if the user specified one.
    pub(crate) cluster_id: Option<String>,
}

impl StoreLocation {
    /// Opens the data directory in the object store. Returns `None` if there is none, or if `cluster_id` selects a
    /// cluster's remote segments instead.
    pub(crate) fn data_dir(&self, py: Python<'_>) -> PyResult<Option<ReadOnlyDataDir>> {
        if self.cluster_id.is_some() {
            return Ok(None);
        }
        let location = self.clone();
        let reading = move || strandline_bucket::read_dir(&location.url, location.options.into_iter().collect());
        runtime::join(py, &mut runtime::apart(reading)?)?.map_err(errors::storage)
    }

    /// Lists the topics in the object store.
    pub(crate) fn list(&self, py: Python<'_>) -> PyResult<RemoteTopicCatalog> {
        let location = self.clone();
        let listing = async move {
            let options = location.options.into_iter().collect();
            RemoteTopicCatalog::list(&location.url, &options, location.cluster_id.as_deref()).await
        };
        let listed = runtime::wait(py, listing)?;
        listed.map_err(|cause| error(if self.cluster_id.is_none() { cause.without_data_dir() } else { cause }))
    }
}

/// Opens a topic.
pub(crate) fn topic(py: Python<'_>, topics: &RemoteTopicCatalog, name: &str) -> PyResult<ObjectStoreSource> {
    let catalog = topics.clone();
    let topic_name = name.to_owned();
    let found = runtime::wait(py, async move { catalog.topic(&topic_name).await })?.map_err(error)?;
    let found = found.ok_or_else(|| {
        let known = topics.topics.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let message = format!("topic {name}: {} has {known}", topics.files.url());
        errors::coded(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
    })?;
    let runtime = runtime::handle()?.clone();
    Ok(ObjectStoreSource::new(topics.files.clone(), runtime, name, found.topic_id, found.partitions))
}

fn error(error: RemoteTopicLookupError) -> PyErr {
    let message = error.to_string();
    match error {
        RemoteTopicLookupError::Read { .. } => PyOSError::new_err(message),
        RemoteTopicLookupError::Open(_)
        | RemoteTopicLookupError::Empty(_)
        | RemoteTopicLookupError::NoData(_)
        | RemoteTopicLookupError::Cluster { .. } => PyValueError::new_err(message),
    }
}

/// Returns a source that reads remote segments directly from the cluster's object store if the client has one
/// configured, and everything else from the brokers.
pub(crate) fn joined(cluster: &ClusterSource, brokers: KafkaFetchSource) -> PyResult<SharedScanSource> {
    Ok(match cluster.store()? {
        Some(files) => Arc::new(ObjectStoreThenBrokerSource::new(brokers, files.clone(), runtime::handle()?.clone())),
        None => Arc::new(brokers),
    })
}

/// Like [`joined`], but first checks that the object store is readable. If it is not, this warns and reads all records
/// through the brokers.
pub(crate) fn checked(
    py: Python<'_>,
    cluster: &ClusterSource,
    brokers: KafkaFetchSource,
) -> PyResult<SharedScanSource> {
    let Some(files) = cluster.store()? else { return Ok(Arc::new(brokers)) };
    let source = ObjectStoreThenBrokerSource::new(brokers.clone(), files.clone(), runtime::handle()?.clone());

    let checking = source.clone();
    match runtime::join(py, &mut runtime::apart(move || checking.check())?)? {
        Ok(()) => Ok(Arc::new(source)),
        Err(ScanError::Store(reason)) => {
            let message = format!(
                "remote records of topic {} are read through the brokers, because the object store has a problem: {reason}",
                brokers.topic()
            );
            source::warn(py, &[message])?;
            Ok(Arc::new(brokers))
        }
        Err(error) => Err(errors::scan(error)),
    }
}
