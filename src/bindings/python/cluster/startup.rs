//! Configures and starts a cluster's brokers.

use std::path::{Path, PathBuf};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::temporary::TemporaryDir;
use strandline_cluster::{BrokerSettings, ClusterAccess, LocalCluster, LocalError};
use strandline_common::ids::NodeId;
use strandline_python_runtime::errors;
use strandline_python_source::time::ClusterTime;

use super::{PER_BROKER_KEYS, process};

/// Returns the settings for brokers with this isolation and clock.
pub(super) fn initial_settings(py: Python<'_>, isolation: &str, time: &ClusterTime) -> PyResult<BrokerSettings> {
    let mut settings = BrokerSettings::new().with_metrics();
    match (isolation, time) {
        ("thread", _) => {}
        ("process", ClusterTime::System) => settings = settings.in_processes(process::command(py)?),
        ("process", ClusterTime::Manual(_)) => {
            let message = "clock='manual' does not work with isolation='process', where brokers use the system \
                           clock: use isolation='thread'";
            return Err(errors::invalid(message));
        }
        (other, _) => {
            let message = format!("isolation is {other:?}: it must be 'thread' or 'process'");
            return Err(PyValueError::new_err(message));
        }
    }

    if let ClusterTime::Manual(clock) = time {
        settings = settings.with_moved_clock(clock.clone());
    }
    // Kafka's default would delay each new group's first records by three seconds.
    settings.set("group.initial.rebalance.delay.ms", "0");
    Ok(settings)
}

/// Configures a listener for each protocol of `access`, and for the enabled HTTP services.
pub(super) fn set_listeners(
    settings: &mut BrokerSettings,
    access: &ClusterAccess,
    listen: &str,
    schema_registry: bool,
    iceberg: bool,
) {
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let other_listeners: String =
        access.additional_protocols.iter().map(|protocol| format!(",{protocol}://{host}:0")).collect();
    settings.set("listeners", &format!("{}://{listen}{other_listeners}", access.protocol));

    if schema_registry {
        settings.set("schema.registry.listener", &format!("{}://{host}:0", access.protocol));
    }
    if iceberg {
        settings.set("iceberg.catalog.listener", &format!("{}://{host}:0", access.protocol));
    }
}

/// Applies the user's settings, which must suit a cluster with this many `brokers`.
pub(super) fn apply_configs(
    settings: &mut BrokerSettings,
    configs: impl IntoIterator<Item = (String, String)>,
    brokers: u32,
) -> PyResult<()> {
    for (key, value) in configs {
        if brokers > 1 && PER_BROKER_KEYS.contains(&key.as_str()) {
            let message = format!("{key} is a per-broker setting: with brokers={brokers}, the cluster assigns it");
            return Err(errors::invalid(message));
        }
        settings.set(&key, &value);
    }
    Ok(())
}

/// Returns the data directory, and its guard if it is temporary. The path is empty if only `settings` name a directory.
pub(super) fn choose_data_dir(
    settings: &mut BrokerSettings,
    data_dir: Option<PathBuf>,
) -> PyResult<(PathBuf, Option<TemporaryDir>)> {
    let has_log_dirs = settings.is_set("log.dirs") || settings.is_set("log.dir");
    let temporary = match (&data_dir, has_log_dirs) {
        (None, false) => Some(TemporaryDir::new()?),
        _ => None,
    };
    let data_dir = match (&temporary, data_dir) {
        (Some(directory), _) => directory.path().to_owned(),
        (None, Some(directory)) => directory,
        (None, None) => PathBuf::new(),
    };

    if !has_log_dirs {
        let text = data_dir.to_str().ok_or_else(|| errors::invalid("data_dir is not valid UTF-8"))?;
        settings.set_data_dir(text.as_ref());
    }
    Ok((data_dir, temporary))
}

/// Starts `count` brokers. A single broker takes its address and data directory from `settings`.
pub(super) async fn start_brokers(
    settings: BrokerSettings,
    count: NodeId,
    listen: &str,
    data_dir: &Path,
) -> Result<LocalCluster, LocalError> {
    if count == 1 {
        return LocalCluster::start_single(settings).await;
    }
    let (host, port) = listen.rsplit_once(':').unwrap_or((listen, "0"));
    LocalCluster::start(&settings, count, host, port.parse().unwrap_or(0), data_dir).await
}
