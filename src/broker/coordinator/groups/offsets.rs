//! Committed group offsets: commit, fetch, deletion and expiry.
//!
//! Commit rules
//! - A commit without a generation, as sent by a simple consumer or an administrator, creates the group if necessary.
//!   Any other commit to an unknown group gets GROUP_ID_NOT_FOUND, which the API reports as ILLEGAL_GENERATION before
//!   version 9.
//! - An empty group accepts commits without a generation.
//! - A member must send its ID and the current generation. It gets REBALANCE_IN_PROGRESS while the group is waiting for
//!   the leader's assignment.
//! - In a transaction, the member ID and generation are checked only if they are present, and a rebalance does not
//!   block the commit.
//! - Metadata longer than `offset.metadata.max.bytes`, counted in UTF-16 units as in Java, gets
//!   OFFSET_METADATA_TOO_LARGE.
//!
//! If `offsets.retention.minutes` is set, an offset expires after that time, measured from
//! - when the group became empty, if the group had members;
//! - the commit, if the group never had members or its consumers no longer subscribe to the topic.
//!
//! A group without members is deleted together with its last offset.

use std::collections::BTreeMap;

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition, Uuid};
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::kind::{GroupOperations, OffsetExpirationCondition};
use super::pending::PendingTxnOffsets;
use super::replicated::{LastReplicatedOffsetCommits, ReplicatedOffset};
use crate::CoordinatorWriteId;
use crate::records::GroupRecord;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The client's metadata for the offset.
    pub metadata: String,
    /// When the offset was committed.
    pub commit_timestamp: Timestamp,
    /// An explicit expiry time, which only OffsetCommit versions 2 to 4 can set.
    pub expire_timestamp: Option<Timestamp>,
    /// The topic ID, or zero if the commit did not include it.
    pub topic_id: Uuid,
}

impl CommittedOffset {
    /// Returns whether the offset's topic exists. An offset that was stored without a topic ID adopts the ID of the
    /// topic with its name, so that it never applies to a later topic of that name.
    pub(super) fn resolve_topic(&mut self, topic: &str, image: &MetadataImage) -> bool {
        if self.topic_id.is_zero()
            && let Some(found) = image.topic(topic)
        {
            self.topic_id = found.id;
        }
        image.topic_by_id(self.topic_id).is_some()
    }
}

/// An OffsetCommit request.
#[derive(Debug, Clone)]
pub struct CommitOffsetsRequest {
    /// The group ID.
    pub group_id: String,
    /// The member's generation or epoch, or -1 if the sender is not a member.
    pub generation_id: i32,
    /// The member ID, or empty if the sender is not a member.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// Whether the request version supports the member epochs of consumer groups.
    pub knows_member_epochs: bool,
    /// The offset retention in milliseconds, or -1 to use the broker's setting.
    pub retention_time_ms: i64,
    /// The offsets to commit.
    pub topics: Vec<TopicOffsetCommit>,
}

/// The offsets to commit for one topic.
#[derive(Debug, Clone)]
pub struct TopicOffsetCommit {
    /// The topic name.
    pub name: String,
    /// The topic ID, or zero if unknown.
    pub topic_id: Uuid,
    /// The offsets to commit, by partition.
    pub partitions: Vec<PartitionOffsetCommit>,
}

/// The offset to commit for one partition.
#[derive(Debug, Clone)]
pub struct PartitionOffsetCommit {
    /// The partition index.
    pub partition: i32,
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The client's metadata for the offset; null is stored as empty.
    pub metadata: Option<String>,
}

/// An error code for each partition, grouped by topic, in request order.
pub type PartitionErrors = Vec<(String, Vec<(i32, ErrorCode)>)>;

/// The response to OffsetCommit: an error code for each partition.
#[derive(Debug, Clone, PartialEq)]
pub struct CommitOffsetsReply {
    /// The results by topic and partition, in the order of the request.
    pub topics: PartitionErrors,
}

impl CommitOffsetsReply {
    /// Creates a response with the same error for all partitions.
    pub fn error(topics: &[TopicOffsetCommit], error: ErrorCode) -> CommitOffsetsReply {
        let partitions = |topic: &TopicOffsetCommit| topic.partitions.iter().map(|p| (p.partition, error)).collect();
        CommitOffsetsReply { topics: topics.iter().map(|topic| (topic.name.clone(), partitions(topic))).collect() }
    }

    /// Replaces all successful results with an error.
    pub(crate) fn with_error(mut self, error: ErrorCode) -> CommitOffsetsReply {
        for (_, partition) in self.topics.iter_mut().flat_map(|(_, partitions)| partitions).map(|p| ((), &mut p.1)) {
            if *partition == ErrorCode::NONE {
                *partition = error;
            }
        }
        self
    }
}

/// The response to OffsetDelete.
#[derive(Debug, Clone, PartialEq)]
pub struct DeleteOffsetsReply {
    /// The top-level error, if any. `topics` is empty on error.
    pub error: ErrorCode,
    /// The results by topic and partition, in the order of the request.
    pub topics: PartitionErrors,
}

/// The offsets to fetch.
#[derive(Debug, Clone)]
pub enum OffsetFetchSelection {
    /// All committed offsets of the group.
    All,
    /// The given partitions, as pairs of topic name and partition indexes.
    Named(Vec<(String, Vec<i32>)>),
}

/// A topic's name and committed offsets by partition. An offset is `None` if nothing was committed.
pub type FetchedTopicOffsets = (String, Vec<(i32, Option<CommittedOffset>)>);

/// The result of checking a group's offsets for expiration.
pub(crate) struct ExpiredOffsets {
    pub(crate) tombstones: Vec<GroupRecord>,
    /// Whether the group has no offsets left once the tombstones are applied.
    pub(crate) leaves_no_offsets: bool,
}

/// A group's committed offset for one partition.
struct PartitionOffset<'a> {
    topic: &'a str,
    partition: i32,
    committed: &'a CommittedOffset,
}

/// All committed offsets, by group, topic and partition.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct OffsetStore {
    /// The latest offsets in the log, including writes that are not yet replicated.
    groups: BTreeMap<String, BTreeMap<String, BTreeMap<i32, CommittedOffset>>>,
    /// The earlier values that readers see until a change is replicated.
    replicated: LastReplicatedOffsetCommits,
}

impl OffsetStore {
    /// Applies a record, which sets or deletes an offset.
    pub(crate) fn apply(&mut self, group_id: &str, topic: &str, partition: i32, value: Option<&CommittedOffset>) {
        if let Some(value) = value {
            let topics = self.groups.entry(group_id.to_owned()).or_default();
            topics.entry(topic.to_owned()).or_default().insert(partition, value.clone());
            return;
        }

        let Some(topics) = self.groups.get_mut(group_id) else { return };
        if let Some(partitions) = topics.get_mut(topic) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                topics.remove(topic);
            }
        }
        if topics.is_empty() {
            self.groups.remove(group_id);
        }
    }

    /// Keeps an offset's current value visible to readers until the write `changed_by` is replicated.
    pub(crate) fn keep_replicated_value(
        &mut self,
        group_id: &str,
        topic: &str,
        partition: i32,
        changed_by: CoordinatorWriteId,
    ) {
        let current = self.groups.get(group_id).and_then(|topics| topics.get(topic)?.get(&partition));
        self.replicated.save_previous(group_id, topic, partition, current, changed_by);
    }

    /// Makes the offsets of a replicated write visible to readers.
    pub(crate) fn mark_replicated(&mut self, records: &[GroupRecord], changed_by: CoordinatorWriteId) {
        for record in records {
            if let GroupRecord::Offset { group_id, topic, partition, value } = record {
                self.replicated.mark_replicated(group_id, topic, *partition, value.as_ref(), changed_by);
            }
        }
    }

    fn get(&self, group_id: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.groups.get(group_id)?.get(topic)?.get(&partition)
    }

    /// Returns the last replicated value of an offset.
    fn read(&self, group_id: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        let replicated = self.replicated.get(group_id, topic, partition);
        replicated.unwrap_or_else(|| self.get(group_id, topic, partition))
    }

    /// Returns the last replicated values of all of a group's offsets.
    fn read_all(&self, group_id: &str) -> BTreeMap<&str, BTreeMap<i32, &CommittedOffset>> {
        let mut topics: BTreeMap<&str, BTreeMap<i32, &CommittedOffset>> = BTreeMap::new();
        for PartitionOffset { topic, partition, committed } in self.of_group(group_id) {
            topics.entry(topic).or_default().insert(partition, committed);
        }

        // Where a change is still waiting for replication, use the value from before that change.
        for ReplicatedOffset { topic, partition, offset } in self.replicated.of_group(group_id) {
            let partitions = topics.entry(topic).or_default();
            match offset {
                Some(offset) => partitions.insert(partition, offset),
                None => partitions.remove(&partition),
            };
        }

        topics.retain(|_, partitions| !partitions.is_empty());
        topics
    }

    fn of_group(&self, group_id: &str) -> impl Iterator<Item = PartitionOffset<'_>> {
        let topics = self.groups.get(group_id).into_iter().flatten();
        topics.flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(&partition, committed)| PartitionOffset { topic, partition, committed })
        })
    }

    /// Returns the committed offsets of a group by topic and partition.
    pub(crate) fn committed(&self, group_id: &str) -> Vec<(TopicPartition, Offset)> {
        let committed =
            |PartitionOffset { topic, partition, committed }| (TopicPartition::new(topic, partition), committed.offset);
        self.of_group(group_id).map(committed).collect()
    }

    /// Returns when a group last had a member or committed an offset. Returns `None` if it has members, or no offsets.
    pub(crate) fn idle_since(&self, group: &dyn GroupOperations) -> Option<Timestamp> {
        if !group.is_empty() {
            return None;
        }
        let last_commit = self.of_group(group.id()).map(|offset| offset.committed.commit_timestamp).max()?;
        match group.expiry() {
            OffsetExpirationCondition::Since(emptied_at) => Some(last_commit.max(emptied_at)),
            OffsetExpirationCondition::SinceCommit => Some(last_commit),
            OffsetExpirationCondition::Never => None,
        }
    }

    /// Returns all stored offsets, keyed by group and partition.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ((String, TopicPartition), &CommittedOffset)> {
        self.groups.keys().flat_map(|group_id| {
            self.of_group(group_id).map(|PartitionOffset { topic, partition, committed }| {
                ((group_id.clone(), TopicPartition::new(topic, partition)), committed)
            })
        })
    }

    /// Returns the number of stored offsets.
    pub(crate) fn len(&self) -> usize {
        self.groups.values().flat_map(|topics| topics.values()).map(BTreeMap::len).sum()
    }

    /// Returns one group's offsets for an OffsetFetch response.
    pub(crate) fn fetch(
        &self,
        group_id: &str,
        topics: &OffsetFetchSelection,
        image: &MetadataImage,
    ) -> Vec<FetchedTopicOffsets> {
        // A deleted topic's offsets stay in the store until their tombstones are replicated. By then, a consumer may be
        // reading a new topic of the same name, and would skip its first records.
        let is_current =
            |offset: &CommittedOffset| offset.topic_id.is_zero() || image.topic_by_id(offset.topic_id).is_some();

        let mut fetched = Vec::new();
        match topics {
            OffsetFetchSelection::Named(topics) => {
                for (name, partitions) in topics {
                    let offsets = partitions.iter().map(|&partition| {
                        (partition, self.read(group_id, name, partition).filter(|offset| is_current(offset)).cloned())
                    });
                    fetched.push((name.clone(), offsets.collect()));
                }
            }
            OffsetFetchSelection::All => {
                for (name, mut partitions) in self.read_all(group_id) {
                    partitions.retain(|_, offset| is_current(offset));
                    if !partitions.is_empty() {
                        let offsets =
                            partitions.into_iter().map(|(partition, offset)| (partition, Some(offset.clone())));
                        fetched.push((name.to_owned(), offsets.collect()));
                    }
                }
            }
        }
        fetched
    }

    /// Returns the records that delete all offsets of a group.
    pub(crate) fn delete_all(&self, group_id: &str) -> Vec<GroupRecord> {
        self.of_group(group_id).map(|entry| GroupRecord::offset(group_id, entry.topic, entry.partition, None)).collect()
    }

    /// Returns tombstones for every group's offsets of topics that `image` does not contain.
    pub(crate) fn delete_topics(&mut self, image: &MetadataImage) -> Vec<GroupRecord> {
        let mut tombstones = Vec::new();
        for (group_id, topics) in &mut self.groups {
            for (topic, partitions) in topics {
                for (partition, committed) in partitions {
                    if !committed.resolve_topic(topic, image) {
                        tombstones.push(GroupRecord::offset(group_id, topic, *partition, None));
                    }
                }
            }
        }
        tombstones
    }

    /// Returns the response to OffsetDelete, and the records that delete the offsets.
    pub(crate) fn delete(
        &self,
        group: &dyn GroupOperations,
        topics: &[(String, Vec<i32>)],
        pending: &PendingTxnOffsets,
    ) -> (DeleteOffsetsReply, Vec<GroupRecord>) {
        if let Err(error) = group.check_delete_offsets() {
            return (DeleteOffsetsReply { error, topics: Vec::new() }, Vec::new());
        }

        let mut records = Vec::new();
        let mut reply = DeleteOffsetsReply { error: ErrorCode::NONE, topics: Vec::new() };
        for (topic, partitions) in topics {
            let is_subscribed = group.subscribes_to(topic);
            let error = if is_subscribed { ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC } else { ErrorCode::NONE };
            for partition in partitions {
                let is_known = self.get(group.id(), topic, *partition).is_some()
                    || pending.contains(group.id(), topic, *partition);
                if !is_subscribed && is_known {
                    records.push(GroupRecord::offset(group.id(), topic, *partition, None));
                }
            }

            reply.topics.push((topic.clone(), partitions.iter().map(|partition| (*partition, error)).collect()));
        }
        (reply, records)
    }

    /// Returns tombstones for a group's expired offsets.
    pub(crate) fn expire(
        &self,
        group: &dyn GroupOperations,
        now: Timestamp,
        retention_ms: Option<i64>,
        pending: &PendingTxnOffsets,
    ) -> ExpiredOffsets {
        let has_pending = pending.of_group(group.id()).next().is_some();
        let Some(topics) = self.groups.get(group.id()) else {
            return ExpiredOffsets { tombstones: Vec::new(), leaves_no_offsets: !has_pending };
        };
        let expiry = group.expiry();
        if expiry == OffsetExpirationCondition::Never {
            return ExpiredOffsets { tombstones: Vec::new(), leaves_no_offsets: false };
        }

        let mut tombstones = Vec::new();
        let mut leaves_no_offsets = !has_pending;
        for (topic, partitions) in topics {
            let is_subscribed = group.subscribes_to(topic);
            for (partition, offset) in partitions {
                let since = match expiry {
                    OffsetExpirationCondition::Since(time) => time,
                    _ => offset.commit_timestamp,
                };
                // Only a commit that requested its own retention time has an expiry timestamp.
                let is_expired = match offset.expire_timestamp {
                    Some(time) => now >= time,
                    None => retention_ms.is_some_and(|limit| now.saturating_sub(since) >= limit),
                };

                if is_expired && !is_subscribed && !pending.contains(group.id(), topic, *partition) {
                    tombstones.push(GroupRecord::offset(group.id(), topic, *partition, None));
                } else {
                    leaves_no_offsets = false;
                }
            }
        }
        ExpiredOffsets { tombstones, leaves_no_offsets }
    }
}

/// Builds the response and the records for an accepted commit.
pub(crate) fn commit(
    request: CommitOffsetsRequest,
    now: Timestamp,
    max_metadata_len: usize,
) -> (CommitOffsetsReply, Vec<GroupRecord>) {
    let expire_timestamp = (request.retention_time_ms != -1).then(|| now.saturating_add(request.retention_time_ms));

    let mut records = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut errors = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let metadata = partition.metadata.unwrap_or_default();
            // A string has no more UTF-16 units than UTF-8 bytes, so only long strings need to be counted.
            if metadata.len() > max_metadata_len && metadata.encode_utf16().count() > max_metadata_len {
                errors.push((partition.partition, ErrorCode::OFFSET_METADATA_TOO_LARGE));
                continue;
            }

            let value = CommittedOffset {
                offset: partition.offset,
                leader_epoch: partition.leader_epoch,
                metadata,
                commit_timestamp: now,
                expire_timestamp,
                topic_id: topic.topic_id,
            };
            records.push(GroupRecord::offset(&request.group_id, &topic.name, partition.partition, Some(value)));
            errors.push((partition.partition, ErrorCode::NONE));
        }
        topics.push((topic.name, errors));
    }
    (CommitOffsetsReply { topics }, records)
}
