//! AlterPartitionReassignments (key 45): moves the replicas of partitions to other brokers (KIP-455).
//!
//! Versions 0-1, flexible from the start.
//!
//! ```text
//!  1  whether a move may change the number of replicas (KIP-860)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions to reassign.
    AlterPartitionReassignmentsRequest
        (request of AlterPartitionReassignments, answered by AlterPartitionReassignmentsResponse)
    {
        /// How long to wait for the controller, in milliseconds.
        timeout_ms: i32 = 60000,
        allow_replication_factor_change: bool [1+] = true,
        topics: Vec<ReassignableTopic>,
    }

    /// One topic.
    ReassignableTopic {
        name: Str,
        partitions: Vec<ReassignablePartition>,
    }

    /// One partition.
    ReassignablePartition {
        partition_index: i32,
        /// The new replicas; null cancels the current reassignment.
        replicas: Option<Vec<i32>>,
    }

    /// The result for each partition.
    AlterPartitionReassignmentsResponse (response of AlterPartitionReassignments) {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool [1+] = true,
        error_code: ErrorCode,
        error_message: Option<Str>,
        responses: Vec<ReassignableTopicResponse>,
    }

    /// One topic.
    ReassignableTopicResponse {
        name: Str,
        partitions: Vec<ReassignablePartitionResponse>,
    }

    /// One partition.
    ReassignablePartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
