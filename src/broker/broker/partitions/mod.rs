//! This broker's partition replicas, and the log directory that contains them.
//!
//! A partition is opened by the first request for it. `replication` connects partitions to their leaders and followers,
//! and `background` runs their periodic jobs.

pub(super) mod background;
pub(super) mod replication;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{NodeId, Offset, TopicPartition, Uuid};
use strandline_config::broker as broker_key;
use strandline_log::disk_space::DiskSpace;
use strandline_log::{LogConfig, TieredLogStart};
use strandline_metadata::image::BrokerImage;
use strandline_metadata::{MetadataImage, plan};
use strandline_protocol::ErrorCode;
use strandline_replica::{Partition, PartitionSpec, ReplicaManager, ThrottledReplicaRoles};

use crate::metadata::configs::{ThrottledReplicaLists, log_config};
use crate::metadata::{ClusterMetadata, TopicRef};
use crate::node::LocalNode;
use crate::tiered::RemoteSegments;

/// The size of the volume that holds the log directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogDirVolume {
    pub(super) total_bytes: i64,
    pub(super) usable_bytes: i64,
}

/// The partitions that have a replica on this broker.
#[derive(Debug, Clone)]
pub struct LocalPartitions {
    pub(super) node: Arc<LocalNode>,
    pub(super) metadata: Arc<ClusterMetadata>,
    pub(super) replicas: Arc<ReplicaManager>,
    /// The log directory's free space.
    pub(super) disk_space: Arc<DiskSpace>,
    /// The remote segments, if tiered storage is enabled (`remote.log.storage.system.enable`).
    pub(super) remote_segments: Option<Arc<RemoteSegments>>,
    /// The record of what this broker has seen in the object store, if one is configured (`object.store.url`).
    pub(super) store_checkpoint: Option<Arc<crate::ObjectStoreCheckpoint>>,
}

impl LocalPartitions {
    /// Returns the partition `index` of `topic`, and opens it if needed. This broker may be its leader or a follower.
    ///
    /// Fails with UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER if this broker does not hold it, or
    /// KAFKA_STORAGE_ERROR if its log cannot be opened.
    pub(super) async fn find(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        // The second attempt follows the removal of a deleted topic with the same name.
        for _ in 0..2 {
            let partition = match self.replicas.get(topic, index) {
                Some(partition) => partition,
                None => self.open(topic, index).await?,
            };
            let is_current =
                |image: &MetadataImage| image.topic(topic).is_none_or(|known| known.id == partition.topic_id());
            if self.metadata.read(is_current) {
                return self.wait_until_log_ready(partition).await;
            }
            // This partition belongs to a deleted topic with the same name, and is about to be removed.
            self.metadata.wait_until_published().await;
        }
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }

    /// Opens a partition. The blocking task continues if the caller is cancelled, so it must complete all the work
    /// itself.
    async fn open(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        let spec = self.metadata.read(|image| self.spec(image, topic, index));
        let spec = spec.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if !spec.replicas.contains(&self.node.id) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        let start = self.start_of(&spec).await?;
        let id = spec.id.clone();
        let partitions = self.clone();
        let opening = self.node.shutdown.blocking(move || {
            let current = || {
                let current = partitions.metadata.read(|image| partitions.spec(image, &spec.id.topic, index));
                current.filter(|current| current.topic_id == spec.topic_id)
            };
            partitions.replicas.open_current(&spec.id, current, start.as_ref())
        });

        let error = match opening.await {
            Some(Some(Ok(partition))) => return Ok(partition),
            // The replica was concurrently deleted or reassigned.
            Some(None) => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Some(Some(Err(error))) => error.to_string(),
            None => "the broker is stopping".to_owned(),
        };
        self.replicas.log_open_failure(&id, &error);
        Err(ErrorCode::KAFKA_STORAGE_ERROR)
    }

    /// Waits for partitions that are being opened, because they may have read the metadata before the last change.
    pub(super) async fn until_opened(&self) {
        let begun = self.replicas.being_opened();
        let replicas = self.replicas.clone();
        if !begun.is_empty() {
            self.node.shutdown.blocking(move || replicas.until_opened(&begun)).await;
        }
    }

    /// Returns the partition once its log is ready. If only the object store has records, the local log is first
    /// positioned after them.
    pub(super) async fn wait_until_log_ready(&self, partition: Arc<Partition>) -> Result<Arc<Partition>, ErrorCode> {
        if let Some(remote_segments) = &self.remote_segments {
            remote_segments.fill(&partition).await?;
        }
        Ok(partition)
    }

    /// Returns the starting state for a tiered partition's log, if this broker is the leader and has no directory for
    /// it.
    async fn start_of(&self, spec: &PartitionSpec) -> Result<Option<TieredLogStart>, ErrorCode> {
        let is_tiered = spec.config.tiered.is_some() && spec.leader == self.node.id;
        match &self.remote_segments {
            Some(remote_segments) if is_tiered && !self.replicas.has(&spec.id) => remote_segments.start_of(spec).await,
            _ => Ok(None),
        }
    }

    /// Like [`LocalPartitions::find`], but by topic id. Fails with UNKNOWN_TOPIC_ID if there is no such topic.
    pub(super) async fn find_by_id(&self, id: Uuid, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        let found = self.metadata.read(|image| {
            let topic = image.topic_by_id(id)?;
            let open = self.replicas.get(&topic.name, index).filter(|partition| partition.topic_id() == id);
            Some(open.ok_or_else(|| topic.name.clone()))
        });
        match found {
            None => Err(ErrorCode::UNKNOWN_TOPIC_ID),
            Some(Ok(partition)) => self.wait_until_log_ready(partition).await,
            Some(Err(name)) => self.find(&name, index).await,
        }
    }

    /// Returns the requested partitions, with `None` for any that is not open. The list is empty if the topic is
    /// unknown.
    pub(super) fn find_open(
        &self,
        topic: TopicRef<'_>,
        indexes: impl Iterator<Item = i32>,
    ) -> Vec<Option<Arc<Partition>>> {
        self.metadata.read(|image| {
            let topic = match topic {
                TopicRef::Id(id) => image.topic_by_id(id),
                TopicRef::Name(name) => image.topic(name),
            };
            topic.map_or_else(Vec::new, |topic| self.replicas.get_many(&topic.name, topic.id, indexes))
        })
    }

    /// Returns the follower that a consumer in `rack` should read from (`replica.selector.class`), or `None` if it
    /// should read from this broker.
    pub(super) fn nearest_replica(&self, partition: &Partition, rack: &str, offset: Offset) -> Option<NodeId> {
        if self.node.values().get(broker_key::REPLICA_SELECTOR_CLASS).is_none()
            || self.node.rack.as_deref() == Some(rack)
        {
            return None;
        }
        // Release the image lock before calling `nearest`, because a partition may read the image while holding its own
        // lock.
        let near: Vec<NodeId> = self.metadata.read(|image| {
            let near = |known: &&BrokerImage| !known.fenced && known.rack.as_deref() == Some(rack);
            image.brokers().filter(near).map(|known| known.id).collect()
        });
        partition.nearest(offset, |node| near.contains(&node))
    }

    /// Returns the maximum size of a fetch response (`fetch.max.bytes`).
    pub(super) fn fetch_max_bytes(&self) -> i32 {
        i32::try_from(self.node.values().get(broker_key::FETCH_MAX_BYTES)).unwrap_or(i32::MAX)
    }

    /// Returns the spec needed to open a partition, or `None` if the partition does not exist.
    pub(super) fn spec(&self, image: &MetadataImage, topic: &str, index: i32) -> Option<PartitionSpec> {
        let partition = image.partition(topic, index)?;
        let (values, _) = plan::topic_values(image, &self.node.values(), topic);
        Some(PartitionSpec {
            id: TopicPartition::new(topic, index),
            topic_id: image.topic(topic)?.id,
            local_id: self.node.id,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            replicas: partition.replicas.clone(),
            isr: partition.isr.clone(),
            assignment_epoch: partition.assignment_epochs.get(&self.node.id).copied(),
            min_in_sync_replicas: plan::leader_min_in_sync(&values, partition),
            throttled: ThrottledReplicaLists::from_config(&values).at(self.node.id, index),
            config: log_config(&values, &self.node),
        })
    }

    /// Returns a spec for a deleted topic's partition, with only the fields needed to remove it.
    pub(super) fn spec_of_removed(&self, topic: &str, topic_id: Uuid, index: i32) -> PartitionSpec {
        PartitionSpec {
            id: TopicPartition::new(topic, index),
            topic_id,
            local_id: self.node.id,
            leader: -1,
            leader_epoch: -1,
            partition_epoch: -1,
            replicas: Vec::new(),
            isr: Vec::new(),
            assignment_epoch: None,
            min_in_sync_replicas: 1,
            throttled: ThrottledReplicaRoles::default(),
            config: LogConfig::default(),
        }
    }
    /// Returns the log directory's absolute path, as Kafka reports it.
    pub(super) fn absolute_log_dir(&self) -> PathBuf {
        if self.node.bucket.is_some() {
            return self.log_dir().to_owned();
        }
        std::path::absolute(self.log_dir()).unwrap_or_else(|_| self.log_dir().to_owned())
    }

    /// Returns the log directory's path.
    pub(super) fn log_dir(&self) -> &Path {
        self.replicas.root()
    }

    /// Returns the total and free bytes of the log directory's volume, or `None` if the file system does not report
    /// them.
    pub(super) fn log_dir_volume(&self) -> Option<LogDirVolume> {
        let volume = self.replicas.dir().file_cache().fs().volume(self.log_dir()).ok()?;
        Some(LogDirVolume {
            total_bytes: i64::try_from(volume.total).ok()?,
            usable_bytes: i64::try_from(volume.usable).ok()?,
        })
    }

    /// Removes the directories of deleted topics, and marks directories that are not partitions of this cluster as
    /// strays. Call this only once the image has caught up.
    pub(super) async fn set_strays_aside(&self) {
        let replicas = self.replicas.clone();
        let metadata = self.metadata.clone();

        let cleanup = self.node.shutdown.blocking(move || {
            // A directory whose name does not match its topic ID is a copy that the user made, and is left untouched.
            let is_copy = |id: &TopicPartition, topic_id| {
                let Some(layout) = metadata.controller.topic_layout(topic_id) else { return false };
                *id.topic != *layout.name
                    || usize::try_from(id.partition).is_ok_and(|index| index >= layout.partition_count)
            };

            replicas.ignore_copies(is_copy)?;
            replicas
                .remove_deleted(|id, topic_id| metadata.controller.has_deleted(topic_id) && !is_copy(id, topic_id))?;
            replicas.set_strays_aside(|id, topic_id| {
                let current_id = metadata.read(|image| image.topic(&id.topic).map(|topic| topic.id));
                current_id.is_some_and(|current_id| topic_id.is_none_or(|id| id == current_id))
            })
        });

        if let Some(Err(error)) = cleanup.await {
            tracing::error!(%error, "could not set aside directories that are not partitions of this cluster");
        }
    }

    /// Opens the untiered logs whose directories are missing, so that their end offsets are durable again.
    pub(super) async fn recreate_lost_logs(self: &Arc<Self>) {
        for (id, _) in self.replicas.lost_logs() {
            let partitions = self.clone();
            let open = move || {
                let current = || {
                    let spec = partitions.metadata.read(|image| partitions.spec(image, &id.topic, id.partition))?;
                    (spec.replicas == [spec.local_id] && spec.config.tiered.is_none()).then_some(spec)
                };
                if let Some(Err(error)) = partitions.replicas.open_current(&id, current, None) {
                    partitions.replicas.log_open_failure(&id, &error.to_string());
                }
            };
            self.node.shutdown.blocking(open).await;
        }
    }

    /// Returns how many bytes of deleted segments are still in use.
    pub(super) fn held_bytes(&self) -> u64 {
        self.replicas.dir().file_cache().held_bytes()
    }
}
