//! Starts a cluster's brokers, and runs the checks that follow.

use std::path::Path;
use std::sync::Arc;

use pyo3::prelude::*;
use strandline_cluster::{BrokerSettings, LocalCluster, LocalError};
use strandline_common::ids::NodeId;
use strandline_python_names as names;
use strandline_python_source::{ClusterSource, SourceHandle};

/// Starts `count` brokers. A single broker takes its address and data directory from `settings`.
pub(super) async fn start_brokers(
    settings: BrokerSettings,
    count: NodeId,
    listen: &str,
    data_dir: &Path,
) -> Result<LocalCluster, LocalError> {
    if count == 1 {
        return LocalCluster::alone(settings).await;
    }
    let (host, port) = listen.rsplit_once(':').unwrap_or((listen, "0"));
    LocalCluster::start(&settings, count, (host, port.parse().unwrap_or(0)), data_dir).await
}

/// Returns the data directories, unless the settings configure retention.
pub(super) fn dirs_with_default_retention(settings: &BrokerSettings) -> Vec<String> {
    let keys = ["log.retention.ms", "log.retention.minutes", "log.retention.hours"];
    if keys.iter().any(|key| settings.is_set(key)) { Vec::new() } else { settings.data_dirs() }
}

/// Warns if default retention is about to delete records in these data directories.
pub(super) fn warn_of_expired(py: Python<'_>, source: &Arc<ClusterSource>, data_dirs: Vec<String>) -> PyResult<()> {
    let client = names::extension::Client.get(py)?.call_method1("_of", (SourceHandle(source.clone()),))?;
    names::retention::warn_of_expired.call(py, (client, data_dirs, source.now())).map(drop)
}
