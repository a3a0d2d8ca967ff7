//! This broker's part of a copy of its cluster: the partitions that it leads, as of one moment.
//!
//! ```text
//! prepare_cut      opens the partitions that were not used yet, and closes large active segments, so that the copy can
//!                  share them
//! replicas().cut   notes the state of the logs, while all brokers of the cluster have locked theirs
//! BrokerCut::write writes the copy
//! ```

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use strandline_log::StorageError;
use strandline_log::fs::FileSystem;
use strandline_replica::{LeaderPartitionSnapshot, Partition, ReplicaManager, ReplicaManagerSnapshot};

use super::Broker;
use super::coordinators::topics::InternalTopic;
use super::schemas::SCHEMAS;

/// An active segment with more bytes is closed before a cut, so that it is shared and not copied.
const MAX_COPIED_BYTES: u64 = 128 << 10;
/// How often to try to close the segment of a compacted log that has new records each time. Then it is copied.
const MAX_ROLL_ATTEMPTS: usize = 3;

/// A partition in a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerSnapshotPartition {
    /// Its topic.
    pub topic: String,
    /// Its index.
    pub partition: i32,
    /// The leader epoch in which the broker led it.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The offset after the last record.
    pub log_end: Offset,
    /// It is compacted up to this offset.
    pub cleaned_to: Offset,
    /// Whether a transaction was open.
    pub has_open_transaction: bool,
}

impl BrokerSnapshotPartition {
    /// Returns its topic and partition index.
    pub fn id(&self) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), self.partition)
    }
}

/// The partitions of a broker at the moment of a cut.
#[derive(Debug, Default)]
pub struct BrokerSnapshot(ReplicaManagerSnapshot);

impl BrokerSnapshot {
    /// Returns the state of the logs of several brokers at the same moment. Blocks until all are locked.
    pub fn of_all(brokers: &[Arc<ReplicaManager>]) -> Vec<BrokerSnapshot> {
        let Some((first, others)) = brokers.split_first() else { return Vec::new() };
        let (cut, mut cuts) = BrokerSnapshot::of(first, || BrokerSnapshot::of_all(others));
        cuts.insert(0, cut);
        cuts
    }

    /// Returns the state of a broker's logs. They are locked while `locked` runs.
    pub fn of<R>(broker: &ReplicaManager, locked: impl FnOnce() -> R) -> (BrokerSnapshot, R) {
        let (partitions, result) = broker.cut(locked);
        (BrokerSnapshot(partitions), result)
    }

    /// Verifies every batch of the partitions that [`BrokerSnapshot::write`] would copy.
    ///
    /// # Errors
    /// File system errors, and damage.
    pub fn verify(&self, topics: Option<&[String]>) -> Result<(), StorageError> {
        self.0.led.iter().filter(|cut| is_copied(&cut.id.topic, topics)).try_for_each(|cut| cut.log.verify())
    }

    /// Writes the partitions of these topics into the folder `dir`, and the internal ones; without a list all topics.
    /// `earlier` is an earlier copy, whose files are shared if those of the broker cannot be.
    ///
    /// # Errors
    /// File system errors. The copy is then incomplete.
    pub fn write(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        topics: Option<&[String]>,
        earlier: Option<&Path>,
    ) -> Result<Vec<BrokerSnapshotPartition>, StorageError> {
        let is_wanted = |cut: &&LeaderPartitionSnapshot| is_copied(&cut.id.topic, topics);
        let write = |cut: &LeaderPartitionSnapshot| {
            let name = cut.id.to_string();
            let earlier = earlier.map(|earlier| earlier.join(&name));
            cut.log.write(fs, &dir.join(&name), cut.topic_id, earlier.as_deref())?;
            Ok(BrokerSnapshotPartition {
                topic: cut.id.topic.to_string(),
                partition: cut.id.partition,
                leader_epoch: cut.leader_epoch,
                log_start: cut.log.log_start_offset(),
                log_end: cut.log.log_end_offset(),
                cleaned_to: cut.log.cleaned_to(),
                has_open_transaction: cut.log.has_open_transaction(),
            })
        };
        self.0.led.iter().filter(is_wanted).map(write).collect()
    }

    /// Returns the partitions with records that the broker did not lead.
    pub fn followed(&self) -> &[TopicPartition] {
        &self.0.followed
    }
}

/// Returns whether a copy of these topics contains `topic`. It always contains the internal ones.
pub fn is_copied(topic: &str, topics: Option<&[String]>) -> bool {
    let is_internal = || InternalTopic::named(topic).is_some() || topic == SCHEMAS.name;
    topics.is_none_or(|topics| topics.iter().any(|wanted| wanted == topic) || is_internal())
}

impl Broker {
    /// Returns the partitions of this broker.
    pub fn replicas(&self) -> &Arc<ReplicaManager> {
        &self.partitions.replicas
    }

    /// Prepares a cut: opens the partitions that were not used since the start, and closes large active segments.
    pub async fn prepare_cut(&self) {
        let (partitions, now) = (self.partitions.clone(), self.node.clock.now());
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

/// Closes the active segment if it is large. Appends do not wait for the disk meanwhile.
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
