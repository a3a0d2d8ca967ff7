//! ShareGroupDescribe (key 77): returns the state, epochs and members of share groups (KIP-932).
//!
//! Version 1.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The groups to describe.
    ShareGroupDescribeRequest (request of ShareGroupDescribe, answered by ShareGroupDescribeResponse) {
        group_ids: Vec<Str>,
        include_authorized_operations: bool,
    }

    /// The groups.
    ShareGroupDescribeResponse (response of ShareGroupDescribe) {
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
        rack_id: Option<Str>,
        member_epoch: i32,
        client_id: Str,
        client_host: Str,
        subscribed_topic_names: Vec<Str>,
        assignment: Assignment,
    }

    /// Partitions of one topic.
    TopicPartitions {
        topic_id: Uuid,
        topic_name: Str,
        partitions: Vec<i32>,
    }

    /// Partitions of several topics.
    Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}
