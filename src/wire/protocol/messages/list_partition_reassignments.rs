//! ListPartitionReassignments (key 46): returns the partitions that are being reassigned (KIP-455).
//!
//! Version 0, flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions to list.
    ListPartitionReassignmentsRequest
        (request of ListPartitionReassignments, answered by ListPartitionReassignmentsResponse)
    {
        /// How long to wait for the controller, in milliseconds.
        timeout_ms: i32 = 60000,
        /// Null for all partitions that are being reassigned.
        topics: Option<Vec<ListPartitionReassignmentsTopics>>,
    }

    /// Some partitions of a topic.
    ListPartitionReassignmentsTopics {
        name: Str,
        partition_indexes: Vec<i32>,
    }

    /// The requested partitions that are being reassigned.
    ListPartitionReassignmentsResponse (response of ListPartitionReassignments) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        topics: Vec<OngoingTopicReassignment>,
    }

    /// One topic.
    OngoingTopicReassignment {
        name: Str,
        partitions: Vec<OngoingPartitionReassignment>,
    }

    /// One partition.
    OngoingPartitionReassignment {
        partition_index: i32,
        /// All replicas, including those that are being added or removed.
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }
}
