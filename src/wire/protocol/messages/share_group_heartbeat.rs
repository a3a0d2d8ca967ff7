//! ShareGroupHeartbeat (key 76): lets a member join a share group, report its state and receive its assignment
//! (KIP-932).
//!
//! Version 1.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The changes since the last heartbeat. Unchanged fields are null.
    ShareGroupHeartbeatRequest (request of ShareGroupHeartbeat, answered by ShareGroupHeartbeatResponse) {
        group_id: Str,
        member_id: Str,
        /// 0 to join, -1 to leave.
        member_epoch: i32,
        rack_id: Option<Str>,
        subscribed_topic_names: Option<Vec<Str>>,
    }

    /// The member's epoch, and its assignment if that changed.
    ShareGroupHeartbeatResponse (response of ShareGroupHeartbeat) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        member_id: Option<Str>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }

    /// The partitions that the member reads.
    Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }

    /// Partitions of one topic.
    TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }
}
