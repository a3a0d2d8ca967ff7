//! ConsumerGroupHeartbeat (key 68): lets a consumer join its group, report its state and receive its assignment
//! (KIP-848).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  a regular expression over topic names; the client chooses its own member id (KIP-1082)
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The changes since the last heartbeat. Unchanged fields are null or -1.
    ConsumerGroupHeartbeatRequest (request of ConsumerGroupHeartbeat, answered by ConsumerGroupHeartbeatResponse) {
        group_id: Str,
        member_id: Str,
        /// 0 to join, -1 to leave, or -2 for a static member to leave temporarily.
        member_epoch: i32,
        instance_id: Option<Str>,
        rack_id: Option<Str>,
        rebalance_timeout_ms: i32 = -1,
        subscribed_topic_names: Option<Vec<Str>>,
        subscribed_topic_regex: Option<Str> [1+],
        server_assignor: Option<Str>,
        /// The partitions that the member owns.
        topic_partitions: Option<Vec<TopicPartitions>>,
    }

    /// Partitions of one topic.
    TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The member's epoch, and its assignment if that changed.
    ConsumerGroupHeartbeatResponse (response of ConsumerGroupHeartbeat) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        member_id: Option<Str>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }

    /// The partitions that the member should own.
    Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}
