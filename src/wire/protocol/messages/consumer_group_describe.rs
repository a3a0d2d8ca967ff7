//! ConsumerGroupDescribe (key 69): returns the state, epochs and members of consumer groups (KIP-848).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  whether a member uses the classic protocol
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The groups to describe.
    ConsumerGroupDescribeRequest (request of ConsumerGroupDescribe, answered by ConsumerGroupDescribeResponse) {
        group_ids: Vec<Str>,
        include_authorized_operations: bool,
    }

    /// The groups.
    ConsumerGroupDescribeResponse (response of ConsumerGroupDescribe) {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }

    /// A group.
    DescribedGroup {
        error_code: ErrorCode,
        error_message: Option<Str>,
        group_id: Str,
        group_state: Str,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: Str,
        members: Vec<Member>,
        authorized_operations: i32 = i32::MIN,
    }

    /// A member.
    Member {
        member_id: Str,
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        member_epoch: i32,
        client_id: Str,
        client_host: Str,
        subscribed_topic_names: Vec<Str>,
        subscribed_topic_regex: Option<Str>,
        /// The partitions that the member currently owns, including any that are pending revocation.
        assignment: Assignment,
        target_assignment: Assignment,
        /// 0 for a classic member, 1 for a consumer member.
        member_type: i8 [1+] ignorable = -1,
    }

    /// Partitions of several topics.
    Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }

    /// Partitions of one topic.
    TopicPartitions {
        topic_id: Uuid,
        topic_name: Str,
        partitions: Vec<i32>,
    }
}
