//! This broker's part of a cluster snapshot: a point-in-time copy of the partitions that it leads.
//!
//! ```text
//! prepare_cut            opens unopened partitions, and rolls large active segments so that they can be shared
//! replicas().cut         captures the state of the logs while all brokers in the cluster hold their log locks
//! BrokerSnapshot::write  writes the snapshot
//! ```

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use strandline_log::StorageError;
use strandline_log::fs::FileSystem;
use strandline_replica::{Partition, ReplicaManager, ReplicaManagerSnapshot};

use super::Broker;
use super::coordinators::topics::InternalTopic;
use super::schemas::SCHEMAS;

/// An active segment larger than this is rolled before a snapshot, so that its file can be shared instead of copied.
const MAX_COPIED_BYTES: u64 = 128 << 10;
/// How many times to try rolling a compacted log's segment while new records keep arriving. After that, it is copied.
const MAX_ROLL_ATTEMPTS: usize = 3;

/// A partition in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerSnapshotPartition {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The leader epoch at the time of the snapshot.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The offset after the last record.
    pub log_end: Offset,
    /// The offset up to which the log is compacted.
    pub cleaned_to: Offset,
    /// Whether a transaction was open.
    pub has_open_transaction: bool,
}

impl BrokerSnapshotPartition {
    /// Returns the topic name and partition index.
    pub fn id(&self) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), self.partition)
    }
}

/// A broker's partitions at the time of a snapshot.
#[derive(Debug, Default)]
pub struct BrokerSnapshot(ReplicaManagerSnapshot);

impl BrokerSnapshot {
    /// Captures the logs of several brokers at the same point in time. Blocks until all logs are locked.
    pub fn capture_all(brokers: &[Arc<ReplicaManager>]) -> Vec<BrokerSnapshot> {
        let Some((first, others)) = brokers.split_first() else { return Vec::new() };
        let (cut, mut cuts) = BrokerSnapshot::capture(first, || BrokerSnapshot::capture_all(others));
        cuts.insert(0, cut);
        cuts
    }

    /// Captures a broker's logs, keeping them locked while `locked` runs.
    pub fn capture<R>(broker: &ReplicaManager, locked: impl FnOnce() -> R) -> (BrokerSnapshot, R) {
        let (partitions, result) = broker.cut(locked);
        (BrokerSnapshot(partitions), result)
    }

    /// Verifies every batch of the partitions that [`BrokerSnapshot::write`] would copy.
    ///
    /// # Errors
    /// A file system error, or a corrupt batch.
    pub fn verify(&self, topics: Option<&[String]>) -> Result<(), StorageError> {
        self.0
            .leader_partitions
            .iter()
            .filter(|cut| is_copied(&cut.id.topic, topics))
            .try_for_each(|cut| cut.log.verify())
    }

    /// Writes the partitions of `topics` and of the internal topics to `dir`. If `topics` is `None`, writes all topics.
    /// `earlier` is a previous snapshot, whose files are shared if the broker's own files cannot be.
    ///
    /// # Errors
    /// A file system error, which leaves the snapshot incomplete.
    pub fn write(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        topics: Option<&[String]>,
        earlier: Option<&Path>,
    ) -> Result<Vec<BrokerSnapshotPartition>, StorageError> {
        let mut written = Vec::new();
        for partition in self.0.leader_partitions.iter().filter(|partition| is_copied(&partition.id.topic, topics)) {
            let name = partition.id.to_string();
            let earlier = earlier.map(|earlier| earlier.join(&name));
            partition.log.write(fs, &dir.join(&name), partition.topic_id, earlier.as_deref())?;

            written.push(BrokerSnapshotPartition {
                topic: partition.id.topic.to_string(),
                partition: partition.id.partition,
                leader_epoch: partition.leader_epoch,
                log_start: partition.log.log_start_offset(),
                log_end: partition.log.log_end_offset(),
                cleaned_to: partition.log.cleaned_to(),
                has_open_transaction: partition.log.has_open_transaction(),
            });
        }
        Ok(written)
    }

    /// Returns the non-empty partitions that the broker did not lead.
    pub fn followed_partitions(&self) -> &[TopicPartition] {
        &self.0.follower_partitions
    }
}

/// Returns whether a snapshot of `topics` includes `topic`. Internal topics are always included.
pub fn is_copied(topic: &str, topics: Option<&[String]>) -> bool {
    let is_internal = || InternalTopic::find_by_name(topic).is_some() || topic == SCHEMAS.name;
    topics.is_none_or(|topics| topics.iter().any(|wanted| wanted == topic) || is_internal())
}

impl Broker {
    /// Returns this broker's replica manager.
    pub fn replicas(&self) -> &Arc<ReplicaManager> {
        &self.partitions.replicas
    }

    /// Prepares for a snapshot: opens the partitions not used since startup, and rolls large active segments.
    pub async fn prepare_cut(&self) {
        let partitions = self.partitions.clone();
        let now = self.node.clock.now();
        let preparing = self.node.shutdown.blocking(move || {
            let spec =
                |id: &TopicPartition| partitions.metadata.read(|image| partitions.spec(image, &id.topic, id.partition));
            partitions.replicas.open_stored(spec);

            for partition in partitions.replicas.all_open().into_iter().filter(|partition| partition.is_leader()) {
                if let Err(error) = close_large_segment(&partition, now) {
                    tracing::warn!(partition = %partition.id(), %error, "could not close a segment before a copy");
                }
            }
        });
        preparing.await;
    }
}

/// Rolls the active segment if it is large, without blocking appends on disk I/O.
fn close_large_segment(partition: &Partition, now: Timestamp) -> Result<(), StorageError> {
    for _ in 0..MAX_ROLL_ATTEMPTS {
        let Some(job) = partition.with_log(|log| log.prepare_roll(MAX_COPIED_BYTES))? else { return Ok(()) };
        let ran = job.run();
        if partition.with_log(|log| log.roll_prepared(ran, now))? {
            return Ok(());
        }
    }
    Ok(())
}
