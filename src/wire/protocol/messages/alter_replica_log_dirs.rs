//! AlterReplicaLogDirs (key 34): moves replicas to another log dir of their broker.
//!
//! Versions 1-2; 2 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The new log dirs of replicas.
    AlterReplicaLogDirsRequest (request of AlterReplicaLogDirs, answered by AlterReplicaLogDirsResponse) {
        dirs: Vec<AlterReplicaLogDir>,
    }

    /// One log dir.
    AlterReplicaLogDir {
        /// Its absolute path.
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
