//! AlterReplicaLogDirs (key 34): moves replicas to another log dir of their broker.
//!
//! Versions 1-2 are served; 2 is flexible.
//!
//! Rules
//!   the broker's only log dir       accepted: the replica is already there, or will be created there
//!   any other directory             LOG_DIR_NOT_FOUND

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::partitions::LocalPartitions;

pub(super) async fn handle(
    partitions: &LocalPartitions,
    _context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> ApiHandlerOutcome<AlterReplicaLogDirsResponse> {
    let log_dir = partitions.absolute_log_dir();
    let mut results: Vec<AlterReplicaLogDirTopicResult> = Vec::new();
    for dir in request.dirs {
        // A broker has one log directory, so a replica is either already there or cannot be moved.
        let is_known = std::path::Path::new(&*dir.path) == log_dir;
        let error_code = if is_known { ErrorCode::NONE } else { ErrorCode::LOG_DIR_NOT_FOUND };
        for topic in dir.topics {
            let partitions = topic.partitions.into_iter();
            let partitions =
                partitions.map(|index| AlterReplicaLogDirPartitionResult { partition_index: index, error_code });
            results.push(AlterReplicaLogDirTopicResult { topic_name: topic.name, partitions: partitions.collect() });
        }
    }
    ApiHandlerOutcome::Reply(AlterReplicaLogDirsResponse { results, ..Default::default() })
}
