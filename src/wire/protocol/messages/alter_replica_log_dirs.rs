//! AlterReplicaLogDirs (key 34): moves replicas to another log directory on the same broker.
//!
//! Versions 1-2; 2 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The target log directory of each replica to move.
    AlterReplicaLogDirsRequest (request of AlterReplicaLogDirs, answered by AlterReplicaLogDirsResponse) {
        dirs: Vec<AlterReplicaLogDir>,
    }

    /// A target log directory and the partitions to move there.
    AlterReplicaLogDir {
        /// The directory's absolute path.
        path: Str,
        topics: Vec<AlterReplicaLogDirTopic>,
    }

    /// Partitions of one topic.
    AlterReplicaLogDirTopic {
        name: Str,
        partitions: Vec<i32>,
    }

    /// The result for each replica.
    AlterReplicaLogDirsResponse (response of AlterReplicaLogDirs) {
        throttle_time_ms: i32,
        results: Vec<AlterReplicaLogDirTopicResult>,
    }

    /// The partitions of one topic.
    AlterReplicaLogDirTopicResult {
        topic_name: Str,
        partitions: Vec<AlterReplicaLogDirPartitionResult>,
    }

    /// One partition.
    AlterReplicaLogDirPartitionResult {
        partition_index: i32,
        error_code: ErrorCode,
    }
}
