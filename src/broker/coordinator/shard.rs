//! The group coordinator shard, which holds the groups and offsets of one `__consumer_offsets` partition. Every group
//! request enters here. `runtime_hooks` handles log, timer and metadata events.

mod consumers;
mod runtime_hooks;
mod shares;
mod streams;

use std::collections::BTreeMap;

use strandline_common::ids::{ProducerId, Timestamp, TopicPartition};
use strandline_config::{ConfigValues, broker};
use strandline_log::TxnVerificationGuard;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;

use super::groups::admin::{self, DeleteGroupOutcome, DescribedGroup, GroupMetricsSnapshot, ListedGroup};
use super::groups::classic::group::{ClassicGroup, ClassicGroupState};
use super::groups::classic::heartbeat::{HeartbeatRequest, heartbeat};
use super::groups::classic::join::{ClassicJoinRequest, JoinGroupReply};
use super::groups::classic::leave::{ClassicLeaveRequest, LeaveGroupReply};
use super::groups::classic::sync::{ClassicSyncRequest, SyncGroupReply};
use super::groups::classic::{ClassicGroupContext, join, leave, sync};
use super::groups::consumer::heartbeat::ConsumerGroupConfig;
use super::groups::consumer::records::MemberStateEncoding;
use super::groups::kind::{Group, GroupOperations};
use super::groups::offsets::{
    self, CommitOffsetsReply, CommitOffsetsRequest, CommittedOffset, DeleteOffsetsReply, ExpiredOffsets,
    FetchedTopicOffsets, OffsetFetchSelection, OffsetStore,
};
use super::groups::pending::PendingTxnOffsets;
use super::groups::share::heartbeat::ShareGroupConfig;
use super::groups::streams::heartbeat::StreamsGroupConfig;
use super::machine::{CoordinatorEndTxnMarker, ProducerIdAndEpoch, TransactionalWrite, TypedPendingRequestId};
use super::records::GroupRecord;
use super::result::{GroupCoordinatorResult, GroupPostWriteActions, PendingGroupWrites, Reply, TxnMarkerWriteResult};
use super::timers::CoordinatorTimers;
use shares::ShareGroupsState;

pub use shares::{ShareOffsetsChangeResult, SharePartitionOffsetReset};

pub(super) use consumers::PendingConsumerGroupChange;
pub(super) use shares::{PendingShareGroupChange, ShareGroupPostWriteActions};
pub(super) use streams::PendingStreamsGroupChange;

/// The maximum number of records in one write. Bulk deletions, such as offset expiry, are split into several writes.
const MAX_RECORDS_PER_WRITE: usize = 1_000;

/// The part of the broker's configuration that the coordinator uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCoordinatorConfig {
    /// group.initial.rebalance.delay.ms
    pub initial_rebalance_delay_ms: i64,
    /// group.min.session.timeout.ms
    pub min_session_timeout_ms: i64,
    /// group.max.session.timeout.ms
    pub max_session_timeout_ms: i64,
    /// group.max.size
    pub max_size: usize,
    /// offset.metadata.max.bytes
    pub offset_metadata_max: usize,
    /// offsets.retention.minutes, in milliseconds; `None` for no limit
    pub offsets_retention_ms: Option<i64>,
    /// offsets.retention.check.interval.ms
    pub offsets_retention_check_interval_ms: i64,
    /// The configuration of consumer groups.
    pub consumer: ConsumerGroupConfig,
    /// The configuration of share groups.
    pub share: ShareGroupConfig,
    /// The configuration of streams groups.
    pub streams: StreamsGroupConfig,
}

impl GroupCoordinatorConfig {
    /// Reads a broker's configuration.
    pub fn new(values: &ConfigValues) -> GroupCoordinatorConfig {
        let size = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        let retention_minutes = i64::from(values.get(broker::OFFSETS_RETENTION_MINUTES));
        GroupCoordinatorConfig {
            initial_rebalance_delay_ms: values.get(broker::GROUP_INITIAL_REBALANCE_DELAY_MS),
            min_session_timeout_ms: values.get(broker::GROUP_MIN_SESSION_TIMEOUT_MS),
            max_session_timeout_ms: values.get(broker::GROUP_MAX_SESSION_TIMEOUT_MS),
            max_size: size(i64::from(values.get(broker::GROUP_MAX_SIZE))),
            offset_metadata_max: size(values.get(broker::OFFSET_METADATA_MAX_BYTES)),
            offsets_retention_ms: (retention_minutes > 0).then_some(retention_minutes * 60_000),
            offsets_retention_check_interval_ms: values.get(broker::OFFSETS_RETENTION_CHECK_INTERVAL_MS),
            consumer: ConsumerGroupConfig::new(values),
            share: ShareGroupConfig::new(values),
            streams: StreamsGroupConfig::new(values),
        }
    }
}

/// Counts of replayed records.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ReplayedRecordCounts {
    /// Records that were applied.
    pub applied: u64,
    /// Records with an unknown key type.
    pub skipped: u64,
    /// Records that could not be decoded.
    pub damaged: u64,
}

/// The groups and offsets of one partition of `__consumer_offsets`.
#[derive(Debug)]
pub struct GroupCoordinatorShard {
    config: GroupCoordinatorConfig,
    groups: BTreeMap<String, Group>,
    offsets: OffsetStore,
    consumer_configs: BTreeMap<String, ConsumerGroupConfig>,
    share_configs: BTreeMap<String, ShareGroupConfig>,
    streams_configs: BTreeMap<String, StreamsGroupConfig>,
    /// The member state numbering that every broker in the cluster can read.
    state_codes: MemberStateEncoding,
    /// Replies and RPCs that are waiting for the share coordinator.
    shares: ShareGroupsState,
    timers: CoordinatorTimers,
    writes: PendingGroupWrites,
    replay_counts: ReplayedRecordCounts,
    pending_txn_offsets: PendingTxnOffsets,
    /// When to check for expired offsets next. `None` until the shard has been loaded.
    next_expiry: Option<Timestamp>,
}

impl GroupCoordinatorShard {
    /// Creates a shard without groups.
    pub fn new(config: GroupCoordinatorConfig) -> GroupCoordinatorShard {
        GroupCoordinatorShard {
            config,
            groups: BTreeMap::new(),
            offsets: OffsetStore::default(),
            consumer_configs: BTreeMap::new(),
            share_configs: BTreeMap::new(),
            streams_configs: BTreeMap::new(),
            state_codes: MemberStateEncoding::Kafka,
            shares: ShareGroupsState::default(),
            timers: CoordinatorTimers::default(),
            writes: PendingGroupWrites::default(),
            replay_counts: ReplayedRecordCounts::default(),
            pending_txn_offsets: PendingTxnOffsets::default(),
            next_expiry: None,
        }
    }

    /// Returns the counts of records replayed so far.
    pub fn replay_count(&self) -> ReplayedRecordCounts {
        self.replay_counts
    }

    fn apply(&mut self, record: &GroupRecord) {
        self.apply_at(record, 0);
    }

    /// Applies a record to the in-memory state. `now` is the creation time of any group that an offset record implies.
    fn apply_at(&mut self, record: &GroupRecord, now: Timestamp) {
        match record {
            GroupRecord::Offset { group_id, topic, partition, value } => {
                // An offset without a group comes from a simple consumer. Represent it as a classic group that never
                // had members.
                if value.is_some() && !self.groups.contains_key(group_id) {
                    self.groups.insert(group_id.clone(), Group::Classic(ClassicGroup::new(group_id, now)));
                }
                self.offsets.apply(group_id, topic, *partition, value.as_ref());
                self.pending_txn_offsets.supersede(group_id, topic, *partition, value.is_some());
            }
            GroupRecord::Group { group_id, value: Some(snapshot) } => {
                let group = ClassicGroup::from_snapshot(group_id, snapshot);
                self.groups.insert(group_id.clone(), Group::Classic(group));
            }
            GroupRecord::Group { group_id, value: None } => {
                // This tombstone deletes only a classic group. A group of another type may have taken over the ID.
                if self.group(group_id).is_some() {
                    self.groups.remove(group_id);
                    self.timers.cancel_group(group_id);
                }
            }
            GroupRecord::Consumer { group_id, record } => self.apply_consumer(group_id, record),
            GroupRecord::Share { group_id, record } => self.apply_share(group_id, record),
            GroupRecord::Streams { group_id, record } => self.apply_streams(group_id, record),
        }
    }

    /// Applies a record of a producer's transaction. It takes effect when the transaction is committed.
    fn apply_pending(&mut self, producer: ProducerId, record: &GroupRecord, now: Timestamp) {
        let GroupRecord::Offset { group_id, topic, partition, value: Some(value) } = record else {
            return self.apply_at(record, now);
        };
        if !self.groups.contains_key(group_id) {
            self.groups.insert(group_id.clone(), Group::Classic(ClassicGroup::new(group_id, now)));
        }
        self.pending_txn_offsets.add(producer, group_id, topic, *partition, value.clone());
    }

    /// Applies a transaction marker, which commits or discards the producer's pending offsets.
    fn end_pending(&mut self, producer: ProducerId, committed: bool, now: Timestamp) {
        for record in self.pending_txn_offsets.end(producer, committed) {
            self.apply_at(&record, now);
        }
    }

    /// Applies a transition to a classic group, if it exists.
    fn with_group(
        &mut self,
        group_id: &str,
        now: Timestamp,
        result: &mut GroupCoordinatorResult,
        transition: impl FnOnce(&mut ClassicGroup, &mut ClassicGroupContext<'_>),
    ) {
        if let Some(Group::Classic(group)) = self.groups.get_mut(group_id) {
            let config = &self.config;
            let timers = &mut self.timers;
            let writes = &mut self.writes;
            transition(group, &mut ClassicGroupContext { config, timers, writes, result, now });
        }
    }

    // Classic group membership.

    /// Handles JoinGroup. The reply may be deferred.
    pub fn join(
        &mut self,
        token: TypedPendingRequestId<JoinGroupReply>,
        request: ClassicJoinRequest,
        image: &MetadataImage,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        match self.consumer_group(&request.group_id) {
            Some(group) if !group.members.is_empty() => self.join_consumers(token, &request, image, now),
            _ => self.join_classic(token, request, now),
        }
    }

    /// Handles JoinGroup for a classic group, creating the group if necessary.
    fn join_classic(
        &mut self,
        token: TypedPendingRequestId<JoinGroupReply>,
        request: ClassicJoinRequest,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let reject = |step: &mut GroupCoordinatorResult, error| {
            step.reply(token, JoinGroupReply::error(&request.member_id, error));
        };

        if request.group_id.is_empty() {
            reject(&mut step, ErrorCode::INVALID_GROUP_ID);
            return step;
        }
        let session_timeout_ms = i64::from(request.session_timeout_ms);
        if !(self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms).contains(&session_timeout_ms) {
            reject(&mut step, ErrorCode::INVALID_SESSION_TIMEOUT);
            return step;
        }

        let group_id = request.group_id.clone();
        let mut tombstones = Vec::new();
        match self.groups.get(&group_id).map(|group| (group, group.kind())) {
            Some((Group::Consumer(_) | Group::Streams(_), group)) if group.is_empty() => {
                // An empty group can change its type, and keeps its offsets.
                tombstones = group.tombstones();
            }
            Some((Group::Share(_) | Group::Streams(_), _)) => {
                reject(&mut step, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
                return step;
            }
            _ => {}
        }

        let is_new = !self.groups.contains_key(&group_id) || !tombstones.is_empty();
        if is_new {
            if !request.member_id.is_empty() {
                reject(&mut step, ErrorCode::UNKNOWN_MEMBER_ID);
                return step;
            }
            self.groups.insert(group_id.clone(), Group::Classic(ClassicGroup::new(&group_id, now)));
        }

        self.with_group(&group_id, now, &mut step, |group, cx| join::join(group, cx, token, request));
        if is_new && let Some(Group::Classic(group)) = self.groups.get(&group_id) {
            // The group must be in the log before any client gets a reply about it.
            let record = GroupRecord::group(&group_id, group.empty_snapshot());
            let replies = std::mem::take(&mut step.replies);
            tombstones.push(record);
            self.writes.begin_write(&mut step, tombstones, GroupPostWriteActions::GroupCreated { group_id, replies });
        }
        step
    }

    /// Handles SyncGroup. The reply may be deferred.
    pub fn sync(
        &mut self,
        token: TypedPendingRequestId<SyncGroupReply>,
        request: ClassicSyncRequest,
        image: &MetadataImage,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let group_id = request.group_id.clone();
        if let Some(error) = self.missing_group_error(&group_id) {
            step.reply(token, SyncGroupReply::error(error));
            return step;
        }

        match self.sync_consumer(&request, image, now) {
            Some(reply) => step.reply(token, reply),
            None => self.with_group(&group_id, now, &mut step, |group, cx| sync::sync(group, cx, token, request)),
        }
        step
    }

    /// Handles Heartbeat. The reply is immediate.
    pub fn heartbeat(
        &mut self,
        token: TypedPendingRequestId<ErrorCode>,
        request: &HeartbeatRequest,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let missing = self.missing_group_error(&request.group_id);
        let mut error = missing.or_else(|| self.heartbeat_consumer(request, now)).unwrap_or(ErrorCode::NONE);
        self.with_group(&request.group_id, now, &mut step, |group, cx| error = heartbeat(group, cx, request));
        step.reply(token, error);
        step
    }

    /// Handles LeaveGroup. The reply may be deferred.
    pub fn leave(
        &mut self,
        token: TypedPendingRequestId<LeaveGroupReply>,
        request: ClassicLeaveRequest,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        if self.consumer_group(&request.group_id).is_some() {
            return self.leave_consumers(token, request, now);
        }

        let mut step = GroupCoordinatorResult::default();
        let group_id = request.group_id.clone();
        match self.missing_group_error(&group_id) {
            Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
                step.reply(token, LeaveGroupReply::all(request.members, ErrorCode::UNKNOWN_MEMBER_ID));
            }
            Some(error) => step.reply(token, LeaveGroupReply { error, members: Vec::new() }),
            None => self.with_group(&group_id, now, &mut step, |group, cx| leave::leave(group, cx, token, request)),
        }
        step
    }

    /// Returns the error for a classic member's request if there is no classic or consumer group with this ID.
    fn missing_group_error(&self, group_id: &str) -> Option<ErrorCode> {
        match group_id {
            "" => Some(ErrorCode::INVALID_GROUP_ID),
            id if matches!(self.groups.get(id), Some(Group::Classic(_) | Group::Consumer(_))) => None,
            _ => Some(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    // Offsets.

    /// Handles OffsetCommit. The reply is deferred until the offsets are written.
    pub fn commit(
        &mut self,
        token: TypedPendingRequestId<CommitOffsetsReply>,
        request: CommitOffsetsRequest,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let is_transactional = false;
        if let Err(error) = self.check_commit(&request, is_transactional) {
            step.reply(token, CommitOffsetsReply::error(&request.topics, error));
            return step;
        }

        // A commit also counts as a heartbeat.
        self.with_group(&request.group_id, now, &mut step, |group, cx| {
            if matches!(group.state(), ClassicGroupState::Stable | ClassicGroupState::PreparingRebalance) {
                cx.restart_session_timer(group, &request.member_id);
            }
        });

        let (reply, records) = offsets::commit(request, now, self.config.offset_metadata_max);
        self.apply_when_written(&mut step, token, reply, records);
        step
    }

    /// Handles TxnOffsetCommit. The offsets take effect when the transaction commits, and the reply is deferred until
    /// they are written. `guard` proves that this partition was added to the transaction.
    pub fn commit_in_transaction(
        &mut self,
        token: TypedPendingRequestId<CommitOffsetsReply>,
        request: CommitOffsetsRequest,
        producer: ProducerIdAndEpoch,
        guard: TxnVerificationGuard,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let is_transactional = true;
        if let Err(error) = self.check_commit(&request, is_transactional) {
            step.reply(token, CommitOffsetsReply::error(&request.topics, error));
            return step;
        }

        let (reply, records) = offsets::commit(request, now, self.config.offset_metadata_max);
        if records.is_empty() {
            step.reply(token, reply);
            return step;
        }

        let reply = Some((token.id(), reply.into()));
        let action =
            GroupPostWriteActions::TransactionalOffsets { reply, producer: producer.id, records: records.clone() };
        let transactional = Some(TransactionalWrite::Records { producer, guard });
        self.writes.begin_transactional_write(&mut step, records, transactional, action);
        step
    }

    /// Handles WriteTxnMarkers. Once the marker is written, the transaction's offsets are committed or discarded, and
    /// the reply is sent.
    pub fn end_transaction(
        &mut self,
        token: TypedPendingRequestId<TxnMarkerWriteResult>,
        end: CoordinatorEndTxnMarker,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let reply = Some((token.id(), TxnMarkerWriteResult(ErrorCode::NONE).into()));
        self.writes.begin_transactional_write(
            &mut step,
            Vec::new(),
            Some(TransactionalWrite::End(end)),
            GroupPostWriteActions::TransactionMarker { reply, end },
        );
        step
    }

    /// Returns whether an open transaction has a pending offset for this partition, so that the committed offset may
    /// still change.
    pub fn is_unstable(&self, group_id: &str, topic: &str, partition: i32) -> bool {
        self.pending_txn_offsets.contains(group_id, topic, partition)
    }

    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode> {
        match self.groups.get(&request.group_id) {
            Some(group) => group.kind().check_commit(request, is_transactional),
            None if request.generation_id < 0 => Ok(()),
            None => Err(ErrorCode::GROUP_ID_NOT_FOUND),
        }
    }

    /// Checks whether a client may read a group's offsets. `member` is the member ID and epoch, if the request includes
    /// them.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, STALE_MEMBER_EPOCH.
    pub fn check_fetch(&self, group_id: &str, member: Option<(&str, i32)>) -> Result<(), ErrorCode> {
        match (self.groups.get(group_id), member) {
            (Some(group), Some((member_id, epoch))) => group.kind().check_fetch(member_id, epoch),
            _ => Ok(()),
        }
    }

    /// Handles OffsetFetch for one group. An unknown group has no committed offsets, and neither has a topic that was
    /// deleted from `image`.
    pub fn fetch_offsets(
        &self,
        group_id: &str,
        topics: &OffsetFetchSelection,
        image: &MetadataImage,
    ) -> Vec<FetchedTopicOffsets> {
        self.offsets.fetch(group_id, topics, image)
    }

    /// Handles OffsetDelete. The reply is deferred until the deletion is written.
    pub fn delete_offsets(
        &mut self,
        token: TypedPendingRequestId<DeleteOffsetsReply>,
        group_id: &str,
        topics: &[(String, Vec<i32>)],
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let (reply, records) = match self.groups.get(group_id) {
            Some(group) => self.offsets.delete(group.kind(), topics, &self.pending_txn_offsets),
            None => {
                let error =
                    if group_id.is_empty() { ErrorCode::INVALID_GROUP_ID } else { ErrorCode::GROUP_ID_NOT_FOUND };
                (DeleteOffsetsReply { error, topics: Vec::new() }, Vec::new())
            }
        };
        self.apply_when_written(&mut step, token, reply, records);
        step
    }

    fn expire(&mut self, now: Timestamp, step: &mut GroupCoordinatorResult) {
        let mut records = Vec::new();
        for group in self.groups.values().map(Group::kind) {
            let ExpiredOffsets { tombstones: expired, leaves_no_offsets } =
                self.offsets.expire(group, now, self.config.offsets_retention_ms, &self.pending_txn_offsets);
            records.extend(expired);
            if leaves_no_offsets && group.is_empty() {
                records.extend(group.tombstones());
            }
        }
        self.apply_in_batches(step, records);
    }

    fn apply_when_written<T: Into<Reply>>(
        &mut self,
        step: &mut GroupCoordinatorResult,
        token: TypedPendingRequestId<T>,
        reply: T,
        records: Vec<GroupRecord>,
    ) {
        if records.is_empty() {
            step.reply(token, reply);
        } else {
            let reply = Some((token.id(), reply.into()));
            self.writes.begin_write(step, records.clone(), GroupPostWriteActions::ApplyRecords { reply, records });
        }
    }

    fn apply_in_batches(&mut self, step: &mut GroupCoordinatorResult, records: Vec<GroupRecord>) {
        for batch in records.chunks(MAX_RECORDS_PER_WRITE) {
            self.writes.begin_write(
                step,
                batch.to_vec(),
                GroupPostWriteActions::ApplyRecords { reply: None, records: batch.to_vec() },
            );
        }
    }

    // Administration.

    /// Handles DescribeGroups for one group.
    pub fn describe(&self, group_id: &str) -> DescribedGroup {
        admin::describe(group_id, self.group(group_id))
    }

    /// Returns whether a group of any type has this ID.
    pub fn has_group(&self, group_id: &str) -> bool {
        self.groups.contains_key(group_id)
    }

    /// Handles ListGroups, returning the groups that match both filters. Matching is case-insensitive, and an empty
    /// filter matches every group.
    pub fn list(&self, states: &[String], types: &[String]) -> Vec<ListedGroup> {
        let listed = |group| admin::list(group, states, types, self.offsets.idle_since(group));
        self.groups.values().map(Group::kind).filter_map(listed).collect()
    }

    /// Returns all groups with their committed offsets.
    pub fn progress(&self) -> Vec<GroupMetricsSnapshot> {
        let progress = |group: &dyn GroupOperations| GroupMetricsSnapshot {
            group_id: group.id().to_owned(),
            state: group.state_name(),
            members: group.member_count(),
            offsets: self.offsets.committed(group.id()),
            idle_since: self.offsets.idle_since(group),
        };
        self.groups.values().map(Group::kind).map(progress).collect()
    }

    /// Returns the committed offsets of all groups, keyed by group and partition.
    pub fn committed_offsets(&self) -> impl Iterator<Item = ((String, TopicPartition), &CommittedOffset)> {
        self.offsets.iter()
    }

    /// Returns the IDs of the groups that have expired offsets as of `now`.
    pub fn groups_with_expired_offsets(&self, now: Timestamp) -> Vec<String> {
        let expires = |group: &&dyn GroupOperations| {
            !self
                .offsets
                .expire(*group, now, self.config.offsets_retention_ms, &self.pending_txn_offsets)
                .tombstones
                .is_empty()
        };
        self.groups.values().map(Group::kind).filter(expires).map(|group| group.id().to_owned()).collect()
    }

    /// Handles DeleteGroups. The reply is deferred until the deletion is written.
    pub fn delete_groups(
        &mut self,
        token: TypedPendingRequestId<Vec<DeleteGroupOutcome>>,
        group_ids: &[String],
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let mut records = Vec::new();
        let mut reply = Vec::new();

        for group_id in group_ids {
            let group = self.groups.get(group_id).map(Group::kind).ok_or(ErrorCode::GROUP_ID_NOT_FOUND);
            let deleted = group.and_then(|group| group.check_delete().map(|()| group.tombstones()));
            if let Ok(tombstones) = &deleted {
                records.extend(self.offsets.delete_all(group_id));
                let pending = self.pending_txn_offsets.of_group(group_id);
                records.extend(pending.map(|(topic, partition)| GroupRecord::offset(group_id, topic, partition, None)));
                records.extend(tombstones.iter().cloned());
            }
            reply.push(DeleteGroupOutcome {
                group_id: group_id.clone(),
                error: deleted.err().unwrap_or(ErrorCode::NONE),
            });
        }

        self.apply_when_written(&mut step, token, reply, records);
        step
    }

    /// Returns a classic group.
    pub fn group(&self, group_id: &str) -> Option<&ClassicGroup> {
        match self.groups.get(group_id)? {
            Group::Classic(group) => Some(group),
            Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => None,
        }
    }

    /// Returns the number of groups.
    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Returns the number of committed offsets.
    pub fn offset_count(&self) -> usize {
        self.offsets.len()
    }
}

#[cfg(test)]
mod tests;
