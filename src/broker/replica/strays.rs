//! Handles partition directories that may belong to another topic, by renaming them with a `-stray` suffix. A directory
//! is deleted only if this node has read the record that deletes its topic ID, never merely because the topic is absent
//! from the metadata.
//!
//! A directory can be missing its topic ID after a power loss, or if an old Apache Kafka version wrote it. It may then
//! belong to a deleted topic with the same name. Leader epochs cannot reveal this, because they start at 0 in every
//! topic.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use strandline_common::ids::{TopicPartition, Uuid};
use strandline_log::{Log, LogDir, StorageError, ownership, partition_metadata};

use super::{Partition, PartitionSpec, ReplicaManager};

/// How to handle a partition directory without a topic ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingTopicIdPolicy {
    /// Assign it the topic's ID, because the cluster relies on this replica's records.
    Adopt,
    /// Set it aside, and refetch the log from the leader.
    SetAside,
    /// Keep it until the partition has a leader, because the other replicas may have lost more.
    Wait,
}

impl ReplicaManager {
    /// Marks the first metadata images as possibly outdated. Until [`ReplicaManager::end_deferring`], a directory is
    /// opened in the background only if its topic ID matches the image.
    pub fn begin_deferring(&mut self) {
        *self.deferred_partitions.get_mut() = Some(BTreeSet::new());
    }

    /// Returns the partitions whose opening was deferred. Call it once the image is current, then apply their state
    /// again.
    pub fn end_deferring(&self) -> BTreeSet<TopicPartition> {
        self.deferred_partitions.lock().take().unwrap_or_default()
    }

    /// Returns whether a partition must stay closed until the image is current, and records it as deferred if so.
    pub(super) fn defers(&self, spec: &PartitionSpec) -> bool {
        if self.deferred_partitions.lock().is_none() || !self.unopened_partitions.lock().contains(&spec.id) {
            return false;
        }
        let is_doubtful = self.dir.topic_id(&spec.id).is_ok_and(|id| id != Some(spec.topic_id));
        is_doubtful && self.defer(&spec.id)
    }

    /// Records that a partition's state must be applied again once the image is current. Returns `false` if it is.
    pub(super) fn defer(&self, id: &TopicPartition) -> bool {
        self.deferred_partitions.lock().as_mut().map(|deferred| deferred.insert(id.clone())).is_some()
    }

    /// Forgets the unopened directories for whose name and topic ID `is_copy` returns `true`. The user has copied a
    /// partition to such a directory, so it is neither served, renamed nor deleted.
    ///
    /// # Errors
    /// File system errors.
    pub fn ignore_copies(&self, is_copy: impl Fn(&TopicPartition, Uuid) -> bool) -> Result<(), StorageError> {
        let unopened: Vec<TopicPartition> = self.unopened_partitions.lock().iter().cloned().collect();
        for id in &unopened {
            if self.dir.topic_id(id)?.is_some_and(|topic_id| is_copy(id, topic_id))
                && self.unopened_partitions.lock().remove(id)
            {
                self.user_copies.lock().insert(id.clone());
                let path = self.dir.path_of(id);
                tracing::warn!(
                    "ignoring {}, a copy of another partition: move it out of the data directory",
                    path.display()
                );
            }
        }
        Ok(())
    }

    /// Rejects a new partition whose name belongs to a user's copy, until the user has moved that copy.
    pub(super) fn check_not_copy(&self, id: &TopicPartition) -> Result<(), StorageError> {
        let is_copy = self.user_copies.lock().contains(id);
        if is_copy && self.dir.holds_records(id).unwrap_or(false) {
            let text = "a new partition needs this name, but it is a copy of another partition: move it out \
                        of the data directory";
            return Err(StorageError::Foreign { path: self.dir.path_of(id), text: text.to_owned() });
        }
        Ok(())
    }

    /// Deletes the unopened and stray directories whose partition and topic ID `is_deleted` accepts.
    ///
    /// # Errors
    /// File system errors.
    pub fn remove_deleted(&self, is_deleted: impl Fn(&TopicPartition, Uuid) -> bool) -> Result<(), StorageError> {
        let unopened: Vec<TopicPartition> = self.unopened_partitions.lock().iter().cloned().collect();
        let mut removed = BTreeSet::new();

        for id in &unopened {
            let _claim = self.openings.claim(id);
            if self.dir.topic_id(id)?.is_some_and(|topic_id| is_deleted(id, topic_id))
                && !self.has_two_topic_ids(id)?
                && self.unopened_partitions.lock().remove(id)
            {
                self.dir.remove_log_dir(&self.dir.path_of(id))?;
                tracing::info!(
                    partition = %id,
                    "removed the directory of a topic that was deleted while this broker was down"
                );
                removed.insert(id.clone());
            }
        }

        for path in self.dir.strays()? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let id = ownership::split_suffix(name).and_then(|(original, _)| ownership::parse_partition(original));
            let topic_id = partition_metadata::read(self.dir.file_cache().fs().as_ref(), &path)?;
            if id.zip(topic_id).is_some_and(|(id, topic_id)| is_deleted(&id, topic_id)) {
                self.dir.remove_log_dir(&path)?;
            }
        }

        self.forget_logs(&removed)
    }

    /// Returns whether a closed log may belong to either of two topics. It is then set aside instead of deleted.
    pub(super) fn has_two_topic_ids(&self, id: &TopicPartition) -> Result<bool, StorageError> {
        strandline_log::manifest::contradicts_topic_id(self.dir.file_cache().fs().as_ref(), &self.dir.path_of(id))
    }

    /// Chooses how to handle a directory without a topic ID.
    pub(super) fn missing_topic_id_policy(&self, spec: &PartitionSpec) -> MissingTopicIdPolicy {
        let may_be_eligible = self.dir.was_clean() && !self.has_lost_logs;
        if spec.replicas == [spec.local_id] || spec.leader == spec.local_id {
            MissingTopicIdPolicy::Adopt
        } else if spec.leader < 0 || !spec.replicas.contains(&spec.local_id) {
            MissingTopicIdPolicy::Wait
        } else if may_be_eligible || spec.isr.contains(&spec.local_id) {
            MissingTopicIdPolicy::Adopt
        } else {
            MissingTopicIdPolicy::SetAside
        }
    }

    /// Resolves an open log without a topic ID that was waiting for a leader. Returns the partition, with a new log if
    /// the old one was set aside.
    ///
    /// # Errors
    /// File system errors.
    pub fn identify(&self, partition: Arc<Partition>, spec: &PartitionSpec) -> Result<Arc<Partition>, StorageError> {
        let id = &spec.id;
        if !self.logs_without_topic_id.lock().contains(id) {
            return Ok(partition);
        }

        match self.missing_topic_id_policy(spec) {
            MissingTopicIdPolicy::Wait => Ok(partition),
            MissingTopicIdPolicy::Adopt => {
                partition.with_log(|log| adopt(log, spec));
                self.logs_without_topic_id.lock().remove(id);
                Ok(partition)
            }
            MissingTopicIdPolicy::SetAside if !self.dir.holds_records(id)? => {
                self.evict(&partition, |log| self.dir.delete_log(log))?.delete()?;
                self.open_blocking(spec.clone())
            }
            MissingTopicIdPolicy::SetAside => {
                self.evict(&partition, |log| self.dir.move_log(log, stray_path(&self.dir, id)))?;
                self.open_blocking(spec.clone())
            }
        }
    }
}

/// Writes the topic ID to a log's directory. The log remains usable if the write fails, as on a full disk.
pub(super) fn adopt(log: &Log, spec: &PartitionSpec) {
    if let Err(error) = log.set_topic_id(spec.topic_id) {
        tracing::warn!(partition = %spec.id, %error, "could not write the topic id of a partition");
    }
}

/// Moves a log that is not open to a stray directory.
pub(super) fn set_aside(dir: &LogDir, partition: &TopicPartition) -> Result<(), StorageError> {
    let from = dir.path_of(partition);
    let renamed = ownership::move_log(dir.file_cache().fs().as_ref(), &from, &stray_path(dir, partition));
    renamed.map_err(|source| StorageError::Io { what: "renaming", path: from, source })
}

/// Generates a unique stray path for a partition's directory, and logs it.
fn stray_path(dir: &LogDir, partition: &TopicPartition) -> PathBuf {
    let name = format!("{partition}.{:032x}-stray", u128::from_be_bytes(Uuid::random().0));
    // Directory names are limited to 255 bytes.
    let name = name.get(name.len().saturating_sub(255)..).unwrap_or(&name);
    tracing::warn!(
        %partition,
        %name,
        "set aside a directory that is not a partition of this cluster, or has no topic id"
    );
    dir.root().join(name)
}
