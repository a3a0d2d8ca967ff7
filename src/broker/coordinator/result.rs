//! The result of a group coordinator request: records to write and replies to send.
//!
//! The coordinator performs no I/O. Work that depends on a write is stored in [`PendingGroupWrites`] until the runtime
//! reports the outcome, so that a client never sees a change that a failover could lose.

use std::collections::BTreeMap;

use strandline_common::ids::ProducerId;
use strandline_protocol::ErrorCode;

use super::groups::admin::DeleteGroupOutcome;
use super::groups::classic::join::JoinGroupReply;
use super::groups::classic::leave::LeaveGroupReply;
use super::groups::classic::member::ClassicGroupMember;
use super::groups::classic::sync::SyncGroupReply;
use super::groups::consumer::heartbeat::{ConsumerHeartbeatResult, not_written};
use super::groups::offsets::{CommitOffsetsReply, DeleteOffsetsReply};
use super::groups::share::ShareCoordinatorRpc;
use super::groups::share::heartbeat::ShareHeartbeatResult;
use super::groups::streams::heartbeat::StreamsHeartbeatResult;
use super::machine::{
    self, CoordinatorEndTxnMarker, CoordinatorWriteId, PendingRequestId, TransactionalWrite, TypedPendingRequestId,
    replies,
};
use super::records::GroupRecord;
use super::shard::{
    PendingConsumerGroupChange, PendingShareGroupChange, PendingStreamsGroupChange, ShareGroupPostWriteActions,
    ShareOffsetsChangeResult,
};

/// Group records to append together.
pub type GroupCoordinatorWrite = machine::CoordinatorWrite<GroupRecord>;

/// The result of a group coordinator request.
pub type GroupCoordinatorResult = machine::CoordinatorResult<GroupRecord, Reply, ShareCoordinatorRpc>;

replies! {
    /// The reply to JoinGroup.
    Join(JoinGroupReply),
    /// The reply to SyncGroup.
    Sync(SyncGroupReply),
    /// The reply to Heartbeat.
    Heartbeat(ErrorCode),
    /// The reply to LeaveGroup.
    Leave(LeaveGroupReply),
    /// The reply to OffsetCommit.
    Commit(CommitOffsetsReply),
    /// The reply to OffsetDelete.
    DeleteOffsets(DeleteOffsetsReply),
    /// The reply to DeleteGroups.
    DeleteGroups(Vec<DeleteGroupOutcome>),
    /// The reply to WriteTxnMarkers.
    EndTransaction(TxnMarkerWriteResult),
    /// The reply to ConsumerGroupHeartbeat.
    ConsumerHeartbeat(ConsumerHeartbeatResult),
    /// The reply to ShareGroupHeartbeat.
    ShareHeartbeat(ShareHeartbeatResult),
    /// The reply to AlterShareGroupOffsets and DeleteShareGroupOffsets.
    ShareOffsets(ShareOffsetsChangeResult),
    /// The reply to StreamsGroupHeartbeat.
    StreamsHeartbeat(StreamsHeartbeatResult),
}

/// The result of writing the marker of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnMarkerWriteResult(pub ErrorCode);

/// The actions to perform when a write completes.
#[derive(Debug)]
pub(super) enum GroupPostWriteActions {
    /// A group was created, and `replies` are held until the write completes. If it fails, the group is removed.
    GroupCreated { group_id: String, replies: Vec<(PendingRequestId, Reply)> },
    /// A group became empty. Nothing waits for this write. If it fails, the last generation in the log will simply time
    /// out.
    GroupEmptied,
    /// The leader's assignment. If the write succeeds, the members receive it. If it fails, the group rebalances again.
    AssignmentReceived { group_id: String, generation_id: i32, assignments: BTreeMap<String, bytes::Bytes> },
    /// A static member replaced its predecessor. If the write fails, the predecessor is restored.
    StaticMemberReplaced(TypedPendingRequestId<JoinGroupReply>, Box<StaticMemberReplacement>),
    /// The records are transactional offset commits. They become pending once they are in the log.
    TransactionalOffsets { reply: Option<(PendingRequestId, Reply)>, producer: ProducerId, records: Vec<GroupRecord> },
    /// The write is the marker that commits or aborts a producer's transaction.
    TransactionMarker { reply: Option<(PendingRequestId, Reply)>, end: CoordinatorEndTxnMarker },
    /// A consumer group has changed. The change takes effect once it is in the log.
    ConsumerGroupChanged { reply: Option<(PendingRequestId, Reply)>, changed: Box<PendingConsumerGroupChange> },
    /// A streams group has changed. The change takes effect once it is in the log.
    StreamsGroupChanged { reply: Option<(PendingRequestId, Reply)>, changed: Box<PendingStreamsGroupChange> },
    /// A share group has changed. The change is applied once it is in the log, which sets `changed` to `None`.
    ShareGroupChanged { changed: Option<Box<PendingShareGroupChange>>, then: ShareGroupPostWriteActions },
    /// The records change offsets or delete groups. They take effect once they are in the log.
    ApplyRecords { reply: Option<(PendingRequestId, Reply)>, records: Vec<GroupRecord> },
    /// The records have been applied. Their offsets become visible to readers once the write is replicated.
    RecordsApplied { reply: Option<(PendingRequestId, Reply)>, records: Vec<GroupRecord> },
}

impl GroupPostWriteActions {
    /// Removes and returns the replies that wait for the write.
    pub(super) fn take_replies(&mut self) -> Vec<(PendingRequestId, Reply)> {
        match self {
            GroupPostWriteActions::GroupCreated { replies, .. } => std::mem::take(replies),
            GroupPostWriteActions::StaticMemberReplaced(token, replaced) => {
                vec![(token.id(), replaced.success.clone().into())]
            }
            GroupPostWriteActions::GroupEmptied | GroupPostWriteActions::AssignmentReceived { .. } => Vec::new(),
            GroupPostWriteActions::ShareGroupChanged { then, .. } => then.take(),
            GroupPostWriteActions::TransactionalOffsets { reply, .. }
            | GroupPostWriteActions::TransactionMarker { reply, .. }
            | GroupPostWriteActions::ConsumerGroupChanged { reply, .. }
            | GroupPostWriteActions::StreamsGroupChanged { reply, .. }
            | GroupPostWriteActions::ApplyRecords { reply, .. }
            | GroupPostWriteActions::RecordsApplied { reply, .. } => reply.take().into_iter().collect(),
        }
    }
}

/// A static member that replaced its predecessor without a rebalance.
#[derive(Debug)]
pub(super) struct StaticMemberReplacement {
    pub(super) group_id: String,
    pub(super) new_member_id: String,
    pub(super) predecessor: ClassicGroupMember,
    pub(super) previous_leader: Option<String>,
    pub(super) success: JoinGroupReply,
}

/// The in-flight writes and their deferred actions.
#[derive(Debug, Default)]
pub(super) struct PendingGroupWrites {
    next_id: u64,
    pending: BTreeMap<CoordinatorWriteId, GroupPostWriteActions>,
}

impl PendingGroupWrites {
    /// Adds a write of `records` to `step`, and defers `actions` until it completes.
    pub(super) fn begin_write(
        &mut self,
        step: &mut GroupCoordinatorResult,
        records: Vec<GroupRecord>,
        actions: GroupPostWriteActions,
    ) {
        self.begin_transactional_write(step, records, None, actions);
    }

    /// Like [`PendingGroupWrites::begin_write`], but for transactional records or a transaction marker.
    pub(super) fn begin_transactional_write(
        &mut self,
        step: &mut GroupCoordinatorResult,
        records: Vec<GroupRecord>,
        transactional: Option<TransactionalWrite>,
        actions: GroupPostWriteActions,
    ) {
        let id = CoordinatorWriteId(self.next_id);
        self.next_id += 1;
        debug_assert!(!self.is_pending(id), "write ids are never reused");

        self.pending.insert(id, actions);
        step.writes.push(GroupCoordinatorWrite { id, records, transactional, is_deferrable: false });
    }

    /// Removes and returns the actions that wait for a write.
    pub(super) fn remove(&mut self, id: CoordinatorWriteId) -> Option<GroupPostWriteActions> {
        self.pending.remove(&id)
    }

    /// Defers `actions` until the in-flight write `id` completes.
    pub(super) fn insert(&mut self, id: CoordinatorWriteId, actions: GroupPostWriteActions) {
        self.pending.insert(id, actions);
    }

    pub(super) fn get_mut(&mut self, id: CoordinatorWriteId) -> Option<&mut GroupPostWriteActions> {
        self.pending.get_mut(&id)
    }

    pub(super) fn is_pending(&self, id: CoordinatorWriteId) -> bool {
        self.pending.contains_key(&id)
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = GroupPostWriteActions> {
        std::mem::take(&mut self.pending).into_values()
    }
}

/// Maps a write error as Kafka does, because group clients handle coordinator errors rather than partition errors.
pub(super) fn write_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        | ErrorCode::NOT_ENOUGH_REPLICAS
        | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
        | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE | ErrorCode::INVALID_FETCH_SIZE => {
            ErrorCode::UNKNOWN_SERVER_ERROR
        }
        error => error,
    }
}

impl Reply {
    /// Converts the reply to an error reply, because the write that it depended on failed.
    pub(super) fn into_write_error(self, error: ErrorCode) -> Reply {
        let client_error = write_error(error);
        match self {
            Reply::Join(reply) => Reply::Join(JoinGroupReply::error(&reply.member_id, client_error)),
            Reply::Sync(_) => Reply::Sync(SyncGroupReply::error(client_error)),
            Reply::Heartbeat(_) => Reply::Heartbeat(client_error),
            Reply::Leave(_) => Reply::Leave(LeaveGroupReply { error: client_error, members: Vec::new() }),
            Reply::Commit(reply) => Reply::Commit(reply.with_error(client_error)),
            Reply::ConsumerHeartbeat(_) => Reply::ConsumerHeartbeat(Err(not_written(error))),
            Reply::ShareHeartbeat(_) => ShareHeartbeatResult(Err(not_written(error))).into(),
            Reply::ShareOffsets(_) => ShareOffsetsChangeResult(Err(client_error)).into(),
            Reply::StreamsHeartbeat(_) => StreamsHeartbeatResult(Err(not_written(error))).into(),
            Reply::EndTransaction(_) => Reply::EndTransaction(TxnMarkerWriteResult(error)),
            Reply::DeleteOffsets(_) => {
                Reply::DeleteOffsets(DeleteOffsetsReply { error: client_error, topics: Vec::new() })
            }
            Reply::DeleteGroups(groups) => Reply::DeleteGroups(
                groups
                    .into_iter()
                    .map(|group| DeleteGroupOutcome { group_id: group.group_id, error: client_error })
                    .collect(),
            ),
        }
    }
}
