//! The common interface of all group types: they commit offsets, are listed, expire and are deleted.
//!
//! To add a type, implement [`GroupOperations`] in a module beside `classic` and add a variant to [`Group`].

use strandline_common::ids::Timestamp;
use strandline_protocol::ErrorCode;

use super::classic::group::{ClassicGroup, ClassicGroupState};
use super::consumer::ConsumerGroup;
use super::offsets::CommitOffsetsRequest;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use crate::records::GroupRecord;

/// A group of any type.
#[derive(Debug, Clone)]
pub(crate) enum Group {
    /// A group whose members send JoinGroup and SyncGroup.
    Classic(ClassicGroup),
    /// A group whose members send ConsumerGroupHeartbeat.
    Consumer(ConsumerGroup),
    /// A group whose members send ShareGroupHeartbeat.
    Share(ShareGroup),
    /// A group whose members send StreamsGroupHeartbeat.
    Streams(StreamsGroup),
}

/// When the offsets of a group begin to expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetExpirationCondition {
    /// Not in the current state of the group.
    Never,
    /// At their commit.
    SinceCommit,
    /// When the group became empty.
    Since(Timestamp),
}

/// What the code for offsets, lists and clean-up needs from a group.
pub(crate) trait GroupOperations {
    /// Returns its id.
    fn id(&self) -> &str;

    /// Returns Kafka's name for its type.
    fn type_name(&self) -> &'static str;

    /// Returns Kafka's name for its state.
    fn state_name(&self) -> &'static str;

    /// Returns the protocol type of its members; empty if it never had any.
    fn protocol_type_name(&self) -> &str;

    /// Checks whether the group accepts a commit. In a transaction, a rebalance does not matter.
    ///
    /// # Errors
    /// The error that the client gets.
    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode>;

    /// Checks whether a member with this epoch may read the group's offsets.
    ///
    /// # Errors
    /// The error that the client gets.
    fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode>;

    /// Checks whether offsets of topics without a subscription may be deleted.
    ///
    /// # Errors
    /// The error that the client gets.
    fn check_delete_offsets(&self) -> Result<(), ErrorCode>;

    /// Checks whether the group may be deleted.
    ///
    /// # Errors
    /// The error that the client gets.
    fn check_delete(&self) -> Result<(), ErrorCode>;

    /// Returns whether a member subscribes to a topic.
    fn subscribes_to(&self, topic: &str) -> bool;

    /// Returns when its offsets begin to expire.
    fn expiry(&self) -> OffsetExpirationCondition;

    /// Returns the number of its members.
    fn member_count(&self) -> usize;

    /// Returns whether the group has no members, so that it is deleted together with its last offset.
    fn is_empty(&self) -> bool;

    /// Returns the records that delete the group.
    fn tombstones(&self) -> Vec<GroupRecord>;
}

impl Group {
    /// Returns the common interface of the group.
    pub(crate) fn kind(&self) -> &dyn GroupOperations {
        match self {
            Group::Classic(group) => group,
            Group::Consumer(group) => group,
            Group::Share(group) => group,
            Group::Streams(group) => group,
        }
    }
}

impl GroupOperations for ClassicGroup {
    fn id(&self) -> &str {
        &self.group_id
    }

    fn type_name(&self) -> &'static str {
        "classic"
    }

    fn state_name(&self) -> &'static str {
        self.state().name()
    }

    fn protocol_type_name(&self) -> &str {
        self.protocol_type().unwrap_or_default()
    }

    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode> {
        let state = self.state();
        if state == ClassicGroupState::Dead {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        if request.generation_id < 0 && state == ClassicGroupState::Empty {
            return Ok(());
        }
        if request.generation_id >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some() {
            self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
            if request.generation_id != self.generation_id() {
                return Err(ErrorCode::ILLEGAL_GENERATION);
            }
        } else if state != ClassicGroupState::Empty && !is_transactional {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        if state == ClassicGroupState::CompletingRebalance && !is_transactional {
            Err(ErrorCode::REBALANCE_IN_PROGRESS)
        } else {
            Ok(())
        }
    }

    /// Members of classic groups send no epoch.
    fn check_fetch(&self, _: &str, _: i32) -> Result<(), ErrorCode> {
        Ok(())
    }

    fn check_delete_offsets(&self) -> Result<(), ErrorCode> {
        match self.state() {
            ClassicGroupState::Dead => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            // Only the subscriptions of consumers can be read.
            ClassicGroupState::Stable
            | ClassicGroupState::PreparingRebalance
            | ClassicGroupState::CompletingRebalance
                if !self.has_consumers() =>
            {
                Err(ErrorCode::NON_EMPTY_GROUP)
            }
            _ => Ok(()),
        }
    }

    fn check_delete(&self) -> Result<(), ErrorCode> {
        match self.state() {
            ClassicGroupState::Dead => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            ClassicGroupState::Empty => Ok(()),
            _ => Err(ErrorCode::NON_EMPTY_GROUP),
        }
    }

    fn subscribes_to(&self, topic: &str) -> bool {
        self.is_subscribed_to(topic)
    }

    fn expiry(&self) -> OffsetExpirationCondition {
        match (self.protocol_type(), self.state()) {
            // The group never had members.
            (None, _) => OffsetExpirationCondition::SinceCommit,
            (Some(_), ClassicGroupState::Empty) => {
                self.state_since().map_or(OffsetExpirationCondition::SinceCommit, OffsetExpirationCondition::Since)
            }
            (Some(_), ClassicGroupState::Stable) if self.has_consumers() && self.subscribed_topics().is_some() => {
                OffsetExpirationCondition::SinceCommit
            }
            _ => OffsetExpirationCondition::Never,
        }
    }

    fn member_count(&self) -> usize {
        self.members().len()
    }

    fn is_empty(&self) -> bool {
        self.state() == ClassicGroupState::Empty
    }

    fn tombstones(&self) -> Vec<GroupRecord> {
        vec![GroupRecord::group_gone(&self.group_id)]
    }
}
