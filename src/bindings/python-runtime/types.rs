//! Creates the named tuples that `strandline.types` defines.

use std::collections::HashMap;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition};
use strandline_network::offsets::CommittedOffset;
use strandline_python_names as names;

use crate::kinds;

/// Returns the leader epoch, or `None` if the broker did not report it.
pub fn epoch(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    (epoch >= 0).then_some(epoch)
}

/// Converts a partition.
pub fn partition<'py>(py: Python<'py>, partition: &TopicPartition) -> PyResult<Bound<'py, PyAny>> {
    names::types::TopicPartition.call(py, (&partition.topic, partition.partition))
}

/// Returns a sorted list of partitions.
pub fn partitions<'py>(py: Python<'py>, partitions: &[TopicPartition]) -> PyResult<Bound<'py, PyList>> {
    let mut sorted: Vec<_> = partitions.iter().collect();
    sorted.sort();
    PyList::new(py, sorted.into_iter().map(|one| partition(py, one)).collect::<PyResult<Vec<_>>>()?)
}

/// Converts a committed offset.
pub fn committed<'py>(py: Python<'py>, committed: &CommittedOffset) -> PyResult<Bound<'py, PyAny>> {
    names::types::CommittedOffset.call(py, (committed.offset, &committed.metadata, epoch(committed.leader_epoch)))
}

/// Converts a map to a dict that is keyed and sorted by `TopicPartition`.
pub fn by_partition<'py, T>(
    py: Python<'py>,
    values: &HashMap<TopicPartition, T>,
    mut value: impl FnMut(&T) -> PyResult<Bound<'py, PyAny>>,
) -> PyResult<Bound<'py, PyDict>> {
    let mut sorted: Vec<_> = values.iter().collect();
    sorted.sort_by_key(|(name, _)| *name);
    let dict = PyDict::new(py);
    for (name, found) in sorted {
        dict.set_item(partition(py, name)?, value(found)?)?;
    }
    Ok(dict)
}

/// A partition argument: a `TopicPartition` or any `(topic, partition)` pair.
#[derive(PartialEq, Eq, Hash)]
pub struct PartitionArgument(pub TopicPartition);

impl<'py> FromPyObject<'_, 'py> for PartitionArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<PartitionArgument> {
        kinds::partition("partition", &object).map(PartitionArgument)
    }
}

/// The `partitions` argument: one partition or a list of partitions.
#[derive(Default)]
pub struct PartitionsArgument(Vec<TopicPartition>);

impl<'py> FromPyObject<'_, 'py> for PartitionsArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<PartitionsArgument> {
        kinds::partitions("partitions", &object).map(PartitionsArgument)
    }
}

/// Unwraps the list of partitions.
pub fn names(partitions: PartitionsArgument) -> Vec<TopicPartition> {
    partitions.0
}

/// An offset to commit: a number, or a `CommittedOffset`.
pub struct OffsetArgument(pub CommittedOffset);

impl<'py> FromPyObject<'_, 'py> for OffsetArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<OffsetArgument> {
        if object.hasattr("__index__")? {
            let offset: Offset = object.extract()?;
            return Ok(OffsetArgument(CommittedOffset::new(offset)));
        }
        let (offset, metadata, epoch): (Offset, String, Option<LeaderEpoch>) = object.extract()?;
        Ok(OffsetArgument(CommittedOffset {
            metadata,
            leader_epoch: epoch.unwrap_or(-1),
            ..CommittedOffset::new(offset)
        }))
    }
}
