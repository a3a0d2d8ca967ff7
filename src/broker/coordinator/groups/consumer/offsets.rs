//! Implements `GroupOperations` for consumer groups: offset validation, listing, expiry and deletion.

use strandline_common::ids::TopicIdPartition;
use strandline_protocol::ErrorCode;

use super::group::ConsumerGroup;
use crate::groups::kind::{GroupOperations, OffsetExpirationCondition};
use crate::groups::offsets::CommitOffsetsRequest;
use crate::records::GroupRecord;

impl GroupOperations for ConsumerGroup {
    fn id(&self) -> &str {
        &self.group_id
    }

    fn type_name(&self) -> &'static str {
        "consumer"
    }

    fn state_name(&self) -> &'static str {
        ConsumerGroup::state_name(self)
    }

    fn protocol_type_name(&self) -> &str {
        "consumer"
    }

    /// A member normally commits with its current epoch. An older epoch is accepted for partitions that the member has
    /// held since that epoch, so that its final commit before revoking partitions succeeds.
    fn check_commit(&self, request: &CommitOffsetsRequest, is_transactional: bool) -> Result<(), ErrorCode> {
        let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
        // A commit without an epoch comes from an admin client, a consumer with a manual assignment, or a transactional
        // producer that sends no group metadata.
        if request.generation_id < 0 && (self.members.is_empty() || (is_transactional && is_anonymous)) {
            return Ok(());
        }

        let member = self.members.get(&request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let current = &member.current;
        let stale_error = match member.subscription.classic {
            Some(_) => ErrorCode::ILLEGAL_GENERATION,
            None if !request.knows_member_epochs => return Err(ErrorCode::UNSUPPORTED_VERSION),
            None => ErrorCode::STALE_MEMBER_EPOCH,
        };
        if request.generation_id == current.epoch {
            return Ok(());
        }

        let has_held = |topic_id, partition| {
            let key = TopicIdPartition { topic_id, partition };
            let since = current.assigned.get(&key).or(current.revoked.get(&key));
            since.is_some_and(|since| *since <= request.generation_id)
        };
        let has_held_all = request.topics.iter().all(|topic| {
            let topic_id = if topic.topic_id.is_zero() {
                self.topics.get(&topic.name).map_or(topic.topic_id, |known| known.id)
            } else {
                topic.topic_id
            };
            topic.partitions.iter().all(|partition| has_held(topic_id, partition.partition))
        });

        if (0..current.epoch).contains(&request.generation_id) && has_held_all {
            return Ok(());
        }
        Err(stale_error)
    }

    fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if epoch == member.current.epoch { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    fn check_delete_offsets(&self) -> Result<(), ErrorCode> {
        Ok(())
    }

    fn check_delete(&self) -> Result<(), ErrorCode> {
        if self.members.is_empty() { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) }
    }

    fn subscribes_to(&self, topic: &str) -> bool {
        self.members.values().any(|member| self.subscribed_topics(&member.subscription).any(|name| name == topic))
    }

    fn expiry(&self) -> OffsetExpirationCondition {
        OffsetExpirationCondition::SinceCommit
    }

    fn member_count(&self) -> usize {
        self.members.len()
    }

    fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn tombstones(&self) -> Vec<GroupRecord> {
        let records = ConsumerGroup::tombstones(self).into_iter();
        records.map(|record| GroupRecord::Consumer { group_id: self.group_id.clone(), record }).collect()
    }
}
