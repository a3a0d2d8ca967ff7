//! The leader epoch lookups with which a job detects that a topic's log was rewritten.

use std::collections::HashMap;

use pyo3::prelude::*;
use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition};
use strandline_network::offsets::{EpochQuery, epoch_ends};
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;

use crate::clients::topic::Topic;

#[pymethods]
impl Topic {
    /// Return each partition's leader epoch, or -1 if the cluster does not report one.
    ///
    /// The epochs are at least as recent as the offsets of the last scan, and usually require no request.
    fn _leader_epochs(&self, py: Python<'_>) -> PyResult<Vec<LeaderEpoch>> {
        let (source, name) = self.parts()?;
        // A scan of in-process brokers does not refresh the client's metadata.
        if let Some(cluster) = source.embedded_cluster()
            && let Some(epochs) = runtime::outside(py, || cluster.leader_epochs(name))
        {
            return Ok(epochs);
        }

        let admin = source.admin()?;
        let name = name.into();
        let auto_create = false;
        let lookup = admin.network().topic(&name, auto_create, admin.timeout());
        let topic = runtime::wait(py, lookup)?.map_err(errors::client)?;
        Ok(topic.partitions.iter().map(|partition| partition.leader_epoch).collect())
    }

    /// Return, by partition, the log's largest epoch up to the requested one, and its end offset.
    ///
    /// Each query contains a partition, its current leader epoch, and the epoch to look up. Partitions without such an
    /// epoch are omitted.
    fn _epoch_ends(
        &self,
        py: Python<'_>,
        queries: Vec<(i32, LeaderEpoch, LeaderEpoch)>,
    ) -> PyResult<HashMap<i32, (LeaderEpoch, Offset)>> {
        let (source, name) = self.parts()?;
        let admin = source.admin()?;
        let queries = queries.into_iter().map(|(index, leader_epoch, epoch)| EpochQuery {
            partition: TopicPartition::new(name, index),
            leader_epoch,
            epoch,
        });
        let queries: Vec<_> = queries.collect();

        let ends =
            runtime::wait(py, epoch_ends(admin.network(), &queries, admin.timeout()))?.map_err(errors::client)?;
        let known_ends = ends.into_values().filter(|end| end.leader_epoch >= 0);
        Ok(known_ends.map(|end| (end.partition, (end.leader_epoch, end.end_offset))).collect())
    }
}
