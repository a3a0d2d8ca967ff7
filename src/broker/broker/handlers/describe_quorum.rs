//! DescribeQuorum (key 55): returns the leader of the metadata quorum, and the log end offsets of its voters and
//! observers.
//!
//! Versions 0-2 are served.
//!   1  when a replica last fetched, and when it last caught up     2  error messages, directory ids, the voters'
//!      listeners
//!
//! Rules
//!   only partition 0 of __cluster_metadata has a quorum: others get UNKNOWN_TOPIC_OR_PARTITION
//!   only the leader knows the other replicas' offsets: other nodes respond with NOT_LEADER_OR_FOLLOWER

use strandline_controller::Controller;
use strandline_controller::{QuorumReplicaStatus, QuorumStatus};
use strandline_metadata::topic_name::METADATA_TOPIC;
use strandline_protocol::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, PartitionQuorum, ReplicaState, TopicQuorum,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};

/// The controller listener name that is reported for every voter.
const LISTENER: &str = "CONTROLLER";

pub(super) async fn handle(
    controller: &Controller,
    _: &RequestContext,
    request: DescribeQuorumRequest,
) -> ApiHandlerOutcome<DescribeQuorumResponse> {
    let is_leader = controller.leader().borrow().is_us;
    let status = controller.quorum();

    let topics = request.topics.into_iter().map(|topic| {
        let is_metadata = topic.topic_name.as_str() == METADATA_TOPIC;
        let partitions = topic.partitions.iter().map(|partition| match partition.partition_index {
            0 if is_metadata && is_leader => describe(&status),
            0 if is_metadata => refuse(0, ErrorCode::NOT_LEADER_OR_FOLLOWER),
            other => refuse(other, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        });
        TopicQuorum { partitions: partitions.collect(), topic_name: topic.topic_name }
    });

    let nodes = status.voters.iter().map(|replica| Node {
        node_id: replica.voter.id,
        listeners: vec![Listener {
            name: Str::from_static(LISTENER),
            host: Str::from(replica.voter.host.as_str()),
            port: replica.voter.port,
        }],
    });

    ApiHandlerOutcome::Reply(DescribeQuorumResponse {
        topics: topics.collect(),
        nodes: nodes.collect(),
        ..Default::default()
    })
}

fn describe(status: &QuorumStatus) -> PartitionQuorum {
    let replica = |replica: &QuorumReplicaStatus| ReplicaState {
        replica_id: replica.voter.id,
        replica_directory_id: replica.voter.directory_id,
        log_end_offset: replica.log_end_offset,
        last_fetch_timestamp: replica.last_fetch,
        last_caught_up_timestamp: replica.last_caught_up,
    };

    PartitionQuorum {
        leader_id: status.leader,
        leader_epoch: status.epoch,
        high_watermark: status.high_watermark,
        current_voters: status.voters.iter().map(replica).collect(),
        observers: status.observers.iter().map(replica).collect(),
        ..Default::default()
    }
}

fn refuse(partition_index: i32, error_code: ErrorCode) -> PartitionQuorum {
    PartitionQuorum {
        partition_index,
        error_code,
        error_message: Some(Str::from_static(error_code.message())),
        ..Default::default()
    }
}
