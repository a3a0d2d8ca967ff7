//! ElectLeaders (key 43): elects the preferred leaders, or any replica if no in-sync replica is left.
//!
//! Versions 0-2.
//!
//! ```text
//!  1  unclean elections (KIP-460)     2  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions that need an election.
    ElectLeadersRequest (request of ElectLeaders, answered by ElectLeadersResponse) {
        /// 0 = preferred, 1 = unclean.
        election_type: i8 [1+],
        /// Null for all partitions.
        topic_partitions: Option<Vec<TopicPartitions>>,
        /// How long to wait for the elections to complete, in milliseconds.
        timeout_ms: i32 = 60000,
    }

    /// Some partitions of a topic.
    TopicPartitions {
        topic: Str,
        partitions: Vec<i32>,
    }

    /// The result for each partition.
    ElectLeadersResponse (response of ElectLeaders) {
        throttle_time_ms: i32,
        error_code: ErrorCode [1+],
        replica_election_results: Vec<ReplicaElectionResult>,
    }

    /// One topic.
    ReplicaElectionResult {
        topic: Str,
        partition_result: Vec<PartitionResult>,
    }

    /// One partition.
    PartitionResult {
        partition_id: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
