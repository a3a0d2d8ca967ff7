//! The interface shared by all group types, for committing offsets, listing, expiry and deletion.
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

/// The point from which a group's offset retention is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetExpirationCondition {
    /// Offsets do not expire in the group's current state.
    Never,
    /// Retention is measured from each offset's commit time.
    SinceCommit,
    /// Retention is measured from this time, when the group became empty.
    Since(Timestamp),
}

/// The operations that offset management, listing and cleanup need from a group of any type.
pub(crate) trait GroupOperations {
    /// Returns the group ID.
    fn id(&self) -> &str;

    /// Returns Kafka's name for the group's type.
    fn type_name(&self) -> &'static str;

    /// Returns Kafka's name for the group's state.
    fn state_name(&self) -> &'static str;

    /// Returns the members' protocol type, or an empty string if the group has never had members.
    fn protocol_type_name(&self) -> &str;

    /// Checks whether the group accepts an offset commit. Transactional commits are accepted even during a rebalance.
    ///
    /// # Errors
    /// The error code for the client.
    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode>;

    /// Checks whether a member with this epoch may read the group's offsets.
    ///
    /// # Errors
    /// The error code for the client.
    fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode>;

    /// Checks whether the group allows deleting the offsets of topics that it does not subscribe to.
    ///
    /// # Errors
    /// The error code for the client.
    fn check_delete_offsets(&self) -> Result<(), ErrorCode>;

    /// Checks whether the group may be deleted.
    ///
    /// # Errors
    /// The error code for the client.
    fn check_delete(&self) -> Result<(), ErrorCode>;

    /// Returns whether any member subscribes to `topic`.
    fn subscribes_to(&self, topic: &str) -> bool;

    /// Returns the point from which offset retention is measured.
    fn expiry(&self) -> OffsetExpirationCondition;

    /// Returns the number of members.
    fn member_count(&self) -> usize;

    /// Returns whether the group has no members. An empty group is deleted together with its last offset.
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
        // Admin clients and consumers with a manual assignment commit without a generation.
        if request.generation_id < 0 && state == ClassicGroupState::Empty {
            return Ok(());
        }

        if request.generation_id >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some() {
            self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
            if request.generation_id != self.generation_id() {
                return Err(ErrorCode::ILLEGAL_GENERATION);
            }
        } else if state != ClassicGroupState::Empty && !is_transactional {
            // A non-member must not overwrite an active group's offsets. Transactional commits are exempt, because
            // older TxnOffsetCommit versions cannot identify the member.
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }

        // In this state, the member knows the new generation but has not received its assignment yet.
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
            // The coordinator cannot decode the subscriptions of other protocol types.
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
        vec![GroupRecord::group_tombstone(&self.group_id)]
    }
}
