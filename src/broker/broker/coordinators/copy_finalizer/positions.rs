//! Group offsets in a copy of a cluster. This module writes them into a copy that was fetched over the Kafka protocol,
//! and clamps them to the log end offsets in every copy. A group whose offset is past the end of a log would skip the
//! next records.

use std::collections::BTreeMap;
use std::path::Path;

use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::job_names;
use strandline_config::ConfigValues;
use strandline_coordinator::groups::offsets::CommittedOffset;
use strandline_coordinator::groups::share::records::{ShareGroupRecord, ShareStatePartitionMetadata};
use strandline_coordinator::groups::{GroupEpoch, TargetEpoch};
use strandline_coordinator::records::GroupRecord;
use strandline_coordinator::share::SharePartitionKey;
use strandline_coordinator::share::records::{self as share, ShareSnapshot, ShareStateRecordValue, ShareUpdate};
use strandline_coordinator::share::shard::ShareCoordinatorShard;
use strandline_coordinator::{Coordinator, GroupCoordinatorShard, partition_for};
use strandline_log::StorageError;
use strandline_log::checkpoint::CheckpointOffsets;
use strandline_log::fs::SharedFs;
use strandline_metadata::image::MetadataImageError;
use strandline_metadata::records::{PartitionRecord, TopicRecord};
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType};
use strandline_protocol::Str;

use super::super::loading::{CoordinatorLoadError, replay_log};
use super::super::topics::{InternalTopic, OFFSETS, SHARE_STATE};
use super::{ClusterSnapshotRecovery, NO_GROUP_HISTORY, SnapshotRecoveryError, SnapshotRecoveryInput, done_ranges};

/// The maximum number of records per batch.
const MAX_BATCH_RECORDS: usize = 1_000;

/// The offsets of all groups in a cluster.
#[derive(Debug, Default)]
pub struct ClusterGroupOffsets {
    /// The committed offsets of each consumer group and streams group, with their metadata.
    pub committed: BTreeMap<String, Vec<(TopicPartition, Offset, String)>>,
    /// The start offsets of each share group.
    pub share_starts: BTreeMap<String, BTreeMap<TopicPartition, Offset>>,
}

impl ClusterSnapshotRecovery<'_> {
    /// Returns the number of partitions of an internal topic.
    fn count(&self, topic: &InternalTopic) -> i32 {
        self.image.topic(topic.name).map_or(0, |topic| i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
    }

    /// Returns a partition's log end offset, including any markers that finalization appended.
    fn end(&self, copy: &SnapshotRecoveryInput<'_>, id: &TopicPartition) -> Offset {
        let known = copy.end_offsets.get(id).copied().unwrap_or(0);
        self.logs.get(id).map_or(known, |log| log.log_end_offset().max(known))
    }

    /// Replays a partition's records before `end` into a new coordinator. Returns `None` if the partition has no log.
    fn replay_partition<C: Coordinator>(
        &mut self,
        partition: &TopicPartition,
        end: Offset,
        values: &ConfigValues,
    ) -> Result<Option<C>, SnapshotRecoveryError> {
        let Some(log) = self.log(partition)? else { return Ok(None) };
        let mut machine = C::configured(values);

        let load_error = |error: CoordinatorLoadError| SnapshotRecoveryError::Load {
            partition: partition.clone(),
            problem: error.to_string(),
        };
        replay_log(partition, &log.reader(), end.min(log.log_end_offset()), &mut machine).map_err(load_error)?;
        Ok(Some(machine))
    }

    fn append_all<C: Coordinator>(
        &mut self,
        id: &TopicPartition,
        records: &[C::Record],
    ) -> Result<(), SnapshotRecoveryError> {
        records.chunks(MAX_BATCH_RECORDS).try_for_each(|records| self.append::<C>(id, records, None))
    }

    /// Clamps committed offsets to the end offset of their partition.
    ///
    /// In a point-in-time restore, a group that had not yet committed an offset gets its later offset, also clamped.
    /// If the copy may lack its earlier commit, it restarts at the log start offset instead. Jobs that had
    /// not started yet lose their offsets.
    pub(super) fn clamp_group_offsets(
        &mut self,
        copy: &SnapshotRecoveryInput<'_>,
        values: &ConfigValues,
    ) -> Result<(), SnapshotRecoveryError> {
        let partition_count = self.count(&OFFSETS);
        for index in 0..partition_count {
            let partition = TopicPartition::new(OFFSETS.name, index);
            let Some(groups) = self.replay_partition::<GroupCoordinatorShard>(&partition, Offset::MAX, values)? else {
                continue;
            };

            let committed_offsets: BTreeMap<_, _> = groups.committed_offsets().collect();
            let is_first_commit = |key: &(String, TopicPartition)| {
                !committed_offsets.contains_key(key)
                    && partition_for(&key.0, partition_count) == index
                    && copy.end_offsets.contains_key(&key.1)
            };
            let later_commits =
                copy.as_of.into_iter().flat_map(|as_of| &as_of.later_commits).filter(|(key, _)| is_first_commit(key));

            // If the copy may lack a group's earlier commit, its later commit could skip records. A job's position is
            // in its state topic.
            let loss_cause = copy.as_of.and_then(|as_of| as_of.missing_commits_cause(&partition));
            let is_lossy = loss_cause.is_some();
            let (uncertain_commits, later_commits): (Vec<_>, Vec<_>) = later_commits
                .partition(|((group, _), _)| is_lossy && self.image.topic(&job_names::state_topic(group)).is_none());

            let mut records = Vec::new();
            let mut uncertain_by_group: BTreeMap<&str, Vec<String>> = BTreeMap::new();
            for ((group, id), _) in uncertain_commits {
                let start = copy.as_of.map_or(0, |as_of| as_of.start_offset(id));
                records.push(offset_record(group, id.clone(), start, String::new(), self.now));
                uncertain_by_group.entry(group).or_default().push(id.to_string());
            }

            let later_commits =
                later_commits.into_iter().filter_map(|(key, committed)| Some((key, committed.as_ref()?)));
            for (key, committed) in
                committed_offsets.iter().map(|(key, committed)| (key, *committed)).chain(later_commits)
            {
                let (group, id) = key;
                let end = self.end(copy, id);
                // A Strandline job marks its commits with a tag in the offset metadata.
                let is_job = job_names::is_offset_tag(&committed.metadata);

                if is_job && copy.as_of.is_some_and(|as_of| as_of.precedes_job(group)) {
                    records.push(offset_tombstone(group, id));
                } else if committed.offset > end {
                    // An application's metadata describes the original offset, but a job's tag describes the group.
                    let metadata = if is_job { committed.metadata.clone() } else { String::new() };
                    records.push(offset_record(group, id.clone(), end, metadata, self.now));
                } else if let Some(metadata) =
                    done_ranges::limit(&committed.metadata, end.saturating_sub(committed.offset))
                {
                    // The metadata lists finished records beyond `end`, whose offsets new records will reuse.
                    records.push(offset_record(group, id.clone(), committed.offset, metadata, self.now));
                } else if !committed_offsets.contains_key(key) {
                    let metadata = committed.metadata.clone();
                    records.push(offset_record(group, id.clone(), committed.offset, metadata, self.now));
                }
            }

            self.append_all::<GroupCoordinatorShard>(&partition, &records)?;
            if let Some(cause) = loss_cause {
                let warnings = uncertain_by_group.iter().map(|(group, ids)| rewind_warning("group", group, ids, cause));
                self.warnings.extend(warnings);
            }
        }
        Ok(())
    }

    /// Removes offsets past the end of each partition from the share group states. A point-in-time restore also rolls
    /// the states back to the restore time, or to the log start offset if the copy may lack their state of that time.
    pub(super) fn clamp_share_states(
        &mut self,
        copy: &SnapshotRecoveryInput<'_>,
        values: &ConfigValues,
    ) -> Result<(), SnapshotRecoveryError> {
        for index in 0..self.count(&SHARE_STATE) {
            let partition = TopicPartition::new(SHARE_STATE.name, index);
            let Some(latest) = self.replay_partition::<ShareCoordinatorShard>(&partition, Offset::MAX, values)? else {
                continue;
            };

            let restore_offset = copy.as_of.and_then(|as_of| as_of.truncation_offsets.get(&partition));
            let at_restore_time = match restore_offset {
                Some(offset) => self.replay_partition::<ShareCoordinatorShard>(&partition, *offset, values)?,
                None => None,
            };
            let loss_cause = restore_offset.and_then(|_| self.missing_share_states_cause(copy, &partition));

            let mut records = Vec::new();
            let mut rewound_by_group: BTreeMap<&str, Vec<String>> = BTreeMap::new();
            for (key, state) in latest.states() {
                let Some(topic) = self.image.topic_by_id(key.topic_id) else { continue };
                let id = TopicPartition::new(topic.name.as_str(), key.partition);
                let end = self.end(copy, &id);
                if restore_offset.is_none() && !state.reaches_beyond(end) {
                    continue;
                }

                let restored_state = at_restore_time.as_ref().and_then(|at_restore_time| at_restore_time.state(key));
                let mut snapshot = state.replaced_by(restored_state.unwrap_or(state), end, self.now);
                if restore_offset.is_some() && restored_state.is_none() {
                    // The state may be newer than the restore time, and the restored group is at an earlier epoch.
                    snapshot.state_epoch = 0;
                }

                // The group's later progress could skip records that it had not finished at the restore time.
                let is_start_known = restored_state.is_some_and(|restored| restored.start_offset >= 0);
                if loss_cause.is_some() && !is_start_known && state.start_offset >= 0 {
                    snapshot.update.start_offset = copy.as_of.map_or(0, |as_of| as_of.start_offset(&id)).min(end);
                    snapshot.update.completed_count = 0;
                    snapshot.update.batches.clear();
                    rewound_by_group.entry(&key.group_id).or_default().push(id.to_string());
                }
                records.push(share::ShareStateRecord {
                    key: key.clone(),
                    value: ShareStateRecordValue::Snapshot(snapshot),
                });
            }

            self.append_all::<ShareCoordinatorShard>(&partition, &records)?;
            if let Some(cause) = loss_cause {
                let warnings =
                    rewound_by_group.iter().map(|(group, ids)| rewind_warning("share group", group, ids, cause));
                self.warnings.extend(warnings);
            }
        }
        Ok(())
    }

    /// Returns why a partition of the share state log may lack states from before the restore time.
    fn missing_share_states_cause(
        &self,
        copy: &SnapshotRecoveryInput<'_>,
        partition: &TopicPartition,
    ) -> Option<&'static str> {
        if copy.as_of?.lacks_group_history {
            return Some(NO_GROUP_HISTORY);
        }
        let is_pruned = self.logs.get(partition)?.log_start_offset() > 0;
        is_pruned.then_some("its state of that time may have been deleted")
    }

    /// Appends records to the internal topic's partition for `key`, creating the partition's log if necessary.
    fn append_for_key<C: Coordinator>(
        &mut self,
        topic: &InternalTopic,
        key: &str,
        records: &[C::Record],
    ) -> Result<(), SnapshotRecoveryError> {
        let partition = TopicPartition::new(topic.name, partition_for(key, self.count(topic)));
        let dir = self.root.join(partition.to_string());
        let image = self.image;
        self.file_cache.fs().create_dir_all(&dir).map_err(StorageError::io("making", &dir))?;

        if let (Some(log), Some(topic)) = (self.log(&partition)?, image.topic(topic.name)) {
            log.set_topic_id(topic.id)?;
        }
        self.append_all::<C>(&partition, records)
    }

    /// Writes an empty share group and the state of each of its partitions.
    fn add_share_group(
        &mut self,
        group: &str,
        starts: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), SnapshotRecoveryError> {
        let mut topics = ShareStatePartitionMetadata::default();
        let now = self.now;
        for (id, start) in starts {
            let Some(topic_id) = self.image.topic(&id.topic).map(|topic| topic.id) else { continue };
            let (_, partitions) = topics.initialized.entry(topic_id).or_insert_with(|| (id.topic.clone(), [].into()));
            partitions.insert(id.partition);

            let key = SharePartitionKey { group_id: group.to_owned(), topic_id, partition: id.partition };
            let update =
                ShareUpdate { leader_epoch: -1, start_offset: *start, completed_count: 0, batches: Vec::new() };
            let snapshot = ShareSnapshot { epoch: 0, state_epoch: 0, created_at: now, written_at: now, update };
            let coordinator_key = key.text();
            let value = ShareStateRecordValue::Snapshot(snapshot);
            self.append_for_key::<ShareCoordinatorShard>(
                &SHARE_STATE,
                &coordinator_key,
                &[share::ShareStateRecord { key, value }],
            )?;
        }

        // The group and its target assignment are at epoch 1, with no topic hash and no assignment time.
        let records = [
            ShareGroupRecord::Group(Some(GroupEpoch { epoch: 1, metadata_hash: 0 })),
            ShareGroupRecord::Target(Some(TargetEpoch { epoch: 1, assigned_at: 0 })),
            ShareGroupRecord::States(Some(topics)),
        ];
        let records = records.map(|record| GroupRecord::Share { group_id: group.to_owned(), record });
        self.append_for_key::<GroupCoordinatorShard>(&OFFSETS, group, &records)
    }
}

/// Describes a group that restarts at the log start offset of `partitions`.
fn rewind_warning(kind: &str, group: &str, partitions: &[String], cause: &str) -> String {
    format!(
        "{kind} {group} restarts at the beginning of {}, because {cause}: to avoid repeating records, set its offsets \
         before it starts",
        partitions.join(", ")
    )
}

fn offset_record(group: &str, id: TopicPartition, offset: Offset, metadata: String, now: Timestamp) -> GroupRecord {
    let value = CommittedOffset {
        offset,
        leader_epoch: -1,
        metadata,
        commit_timestamp: now,
        expire_timestamp: None,
        topic_id: Uuid::ZERO,
    };
    GroupRecord::Offset { group_id: group.to_owned(), topic: id.topic, partition: id.partition, value: Some(value) }
}

fn offset_tombstone(group: &str, id: &TopicPartition) -> GroupRecord {
    GroupRecord::Offset { group_id: group.to_owned(), topic: id.topic.clone(), partition: id.partition, value: None }
}

/// Adds an internal topic with one replica to the metadata.
fn create(
    image: &mut MetadataImage,
    topic: &InternalTopic,
    node: NodeId,
    values: &ConfigValues,
) -> Result<(), MetadataImageError> {
    let topic_id = Uuid::random();
    image.apply(&MetadataRecord::Topic(TopicRecord { name: Str::from(topic.name), topic_id }))?;

    for partition_id in 0..(topic.partitions)(values) {
        image.apply(&MetadataRecord::Partition(PartitionRecord {
            partition_id,
            topic_id,
            leader: node,
            isr: vec![node],
            replicas: vec![node],
            directories: vec![Uuid::ZERO],
            ..Default::default()
        }))?;
    }

    let mut configs = (topic.configs)(values).into_iter();
    configs.try_for_each(|(name, value)| image.set_config(ResourceType::Topic, topic.name, name, Some(&value)))
}

/// Returns the groups in a finalized copy whose offsets have expired, and which a broker would delete at its first
/// expiry check.
///
/// # Errors
/// The logs cannot be read.
pub fn expiring_groups(
    fs: &SharedFs,
    root: &Path,
    image: &MetadataImage,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<Vec<String>, SnapshotRecoveryError> {
    let mut recovery = ClusterSnapshotRecovery::new(fs.clone(), root, image, now);
    let mut groups = Vec::new();

    for index in 0..recovery.count(&OFFSETS) {
        let partition = TopicPartition::new(OFFSETS.name, index);
        let shard = recovery.replay_partition::<GroupCoordinatorShard>(&partition, Offset::MAX, values)?;
        groups.extend(shard.into_iter().flat_map(|shard| shard.groups_with_expired_offsets(now)));
    }

    groups.sort_unstable();
    recovery.close().map(|_| groups)
}

/// Writes group offsets into a copy, creating the internal topics if they are missing. Returns the end offsets of the
/// partitions that were written.
///
/// # Errors
/// A topic cannot be created or a log cannot be written. The copy is left incomplete.
pub fn write_positions(
    fs: &SharedFs,
    root: &Path,
    image: &mut MetadataImage,
    node: NodeId,
    positions: &ClusterGroupOffsets,
    values: &ConfigValues,
    now: Timestamp,
) -> Result<CheckpointOffsets, SnapshotRecoveryError> {
    let has_share_groups = !positions.share_starts.is_empty();
    let has_groups = has_share_groups || !positions.committed.is_empty();
    for (topic, is_needed) in [(&OFFSETS, has_groups), (&SHARE_STATE, has_share_groups)] {
        let fail =
            |problem: String| SnapshotRecoveryError::Append { partition: TopicPartition::new(topic.name, 0), problem };
        if is_needed && image.topic(topic.name).is_none() {
            create(image, topic, node, values).map_err(|error| fail(error.to_string()))?;
        }
    }

    let mut recovery = ClusterSnapshotRecovery::new(fs.clone(), root, image, now);
    for (group, offsets) in &positions.committed {
        let records: Vec<_> = offsets
            .iter()
            .cloned()
            .map(|(id, offset, metadata)| offset_record(group, id, offset, metadata, now))
            .collect();
        recovery.append_for_key::<GroupCoordinatorShard>(&OFFSETS, group, &records)?;
    }
    for (group, starts) in &positions.share_starts {
        recovery.add_share_group(group, starts)?;
    }

    Ok(recovery.close()?.end_offsets)
}
