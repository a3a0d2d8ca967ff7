//! Converts admin client results to the named tuples in `strandline.types`.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use strandline_admin::PerItemResults;
use strandline_admin::cluster::{ClusterDescription, LogDir};
use strandline_admin::configs::ConfigEntry;
use strandline_admin::groups::GroupDescription;
use strandline_admin::transactions::TransactionDescription;
use strandline_client as client;
use strandline_common::ids::NodeId;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_python_names as names;
use strandline_python_runtime::types;

/// Returns the results of all items, or the first error.
pub(crate) fn all<K, T>(results: client::Result<PerItemResults<K, T>>) -> client::Result<Vec<(K, T)>> {
    results?.into_iter().map(|(name, result)| Ok((name, result?))).collect()
}

/// Discards the per-item results, and returns the first error, if any.
pub(crate) fn done<K>(results: client::Result<PerItemResults<K, ()>>) -> client::Result<()> {
    all(results).map(drop)
}

/// Converts each item with `convert`, and returns the results as a Python list.
pub(crate) fn list<'py, T>(
    py: Python<'py>,
    items: &[T],
    convert: impl FnMut(&T) -> PyResult<Bound<'py, PyAny>>,
) -> PyResult<Py<PyAny>> {
    Ok(PyList::new(py, items.iter().map(convert).collect::<PyResult<Vec<_>>>()?)?.into_any().unbind())
}

/// Converts a topic's metadata to a `TopicDescription`.
pub(crate) fn description<'py>(py: Python<'py>, topic: &CachedTopicMetadata) -> PyResult<Bound<'py, PyAny>> {
    let partitions = topic.partitions.iter().enumerate().map(|(index, partition)| {
        let epoch = types::epoch(partition.leader_epoch);
        let replicas = &partition.replicas;
        let isr = &partition.isr;
        let offline = &partition.offline;
        names::types::PartitionDescription.call(py, (index, partition.leader, epoch, replicas, isr, offline))
    });
    let partitions = PyList::new(py, partitions.collect::<PyResult<Vec<_>>>()?)?;
    let id = (!topic.id.is_zero()).then(|| topic.id.to_string());
    names::types::TopicDescription.call(py, (&*topic.name, id, topic.internal, partitions))
}

/// Returns a dict from config name to `ConfigEntry`.
pub(crate) fn configs<'py>(py: Python<'py>, entries: &[ConfigEntry]) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    for entry in entries {
        let ConfigEntry { name, value, read_only, sensitive, documentation, .. } = entry;
        let source = source_name(entry.source);
        let fields = (name, value, source, *read_only, *sensitive, documentation);
        dict.set_item(name, names::types::ConfigEntry.call(py, fields)?)?;
    }
    Ok(dict)
}

/// Returns Kafka's name for the source of a config value.
fn source_name(code: i8) -> &'static str {
    match code {
        1 => "DYNAMIC_TOPIC_CONFIG",
        2 => "DYNAMIC_BROKER_CONFIG",
        3 => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        4 => "STATIC_BROKER_CONFIG",
        5 => "DEFAULT_CONFIG",
        6 => "DYNAMIC_BROKER_LOGGER_CONFIG",
        7 => "DYNAMIC_CLIENT_METRICS_CONFIG",
        8 => "DYNAMIC_GROUP_CONFIG",
        _ => "UNKNOWN",
    }
}

/// Returns a `GroupDescription`.
pub(crate) fn group<'py>(py: Python<'py>, group: &GroupDescription) -> PyResult<Bound<'py, PyAny>> {
    let members = group.members.iter().map(|member| {
        let assignment = types::partitions(py, &member.assignment)?;
        let fields = (&member.id, &member.instance_id, &member.client_id, &member.host, assignment);
        names::types::GroupMember.call(py, fields)
    });
    let members = PyList::new(py, members.collect::<PyResult<Vec<_>>>()?)?;
    names::types::GroupDescription.call(py, (&group.id, &group.state, &group.protocol_type, &group.protocol, members))
}

/// Returns a `TransactionDescription`.
pub(crate) fn transaction<'py>(py: Python<'py>, description: &TransactionDescription) -> PyResult<Bound<'py, PyAny>> {
    let partitions = types::partitions(py, &description.partitions)?;
    let timeout = description.timeout.as_secs_f64();
    let fields = (
        &description.id,
        &description.state,
        description.producer_id,
        description.producer_epoch,
        timeout,
        description.started_at,
        partitions,
    );
    names::types::TransactionDescription.call(py, fields)
}

/// Returns a `ClusterDescription`.
pub(crate) fn cluster(py: Python<'_>, found: &ClusterDescription) -> PyResult<Py<PyAny>> {
    let brokers = list(py, &found.brokers, |b| names::types::BrokerInfo.call(py, (b.id, &b.host, b.port, &b.rack)))?;
    Ok(names::types::ClusterDescription.call(py, (&found.id, found.controller, brokers))?.unbind())
}

/// Returns a list of `LogDir`.
pub(crate) fn log_dirs(py: Python<'_>, found: &[(NodeId, Vec<LogDir>)]) -> PyResult<Py<PyAny>> {
    let dirs: Vec<_> = found.iter().flat_map(|(broker, dirs)| dirs.iter().map(move |dir| (broker, dir))).collect();
    list(py, &dirs, |(broker, dir)| {
        let replicas = list(py, &dir.replicas, |replica| {
            let name = &replica.partition;
            let fields = (&name.topic, name.partition, replica.size, replica.offset_lag, replica.is_future);
            names::types::ReplicaSize.call(py, fields)
        })?;
        names::types::LogDir.call(py, (**broker, &dir.path, dir.total_bytes, dir.usable_bytes, replicas))
    })
}
