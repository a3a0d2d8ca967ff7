//! CreatePartitions (key 37): adds partitions to topics.
//!
//! Versions 0-3; 1 and 3 changed nothing on the wire, 2 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The topics to add partitions to.
    CreatePartitionsRequest (request of CreatePartitions, answered by CreatePartitionsResponse) {
        topics: Vec<CreatePartitionsTopic>,
        /// How long to wait for the partitions to be created, in milliseconds.
        timeout_ms: i32,
        /// Whether to validate the request without applying it.
        validate_only: bool,
    }

    /// One topic.
    CreatePartitionsTopic {
        name: Str,
        /// The new total number of partitions.
        count: i32,
        /// The replicas of the new partitions; null lets the controller choose.
        assignments: Option<Vec<CreatePartitionsAssignment>>,
    }

    /// The replicas of one new partition.
    CreatePartitionsAssignment {
        broker_ids: Vec<i32>,
    }

    /// The result for each topic.
    CreatePartitionsResponse (response of CreatePartitions) {
        throttle_time_ms: i32,
        results: Vec<CreatePartitionsTopicResult>,
    }

    /// The result for one topic.
    CreatePartitionsTopicResult {
        name: Str,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
