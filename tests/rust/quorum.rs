//! Tests for the metadata quorum requests that Kafka's tools and other controllers send to a broker.

use std::net::SocketAddr;

use strandline_cluster::{BoundBroker, BrokerSettings, RunningBroker};
use strandline_common::ids::Uuid;
use strandline_protocol::messages::add_raft_voter::{AddRaftVoterRequest, Listener};
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use strandline_protocol::messages::quorum_append::QuorumAppendRequest;
use strandline_protocol::messages::quorum_snapshot::QuorumSnapshotRequest;
use strandline_protocol::messages::quorum_vote::{QuorumTerm, QuorumVoteRequest, QuorumWay};
use strandline_protocol::messages::remove_raft_voter::RemoveRaftVoterRequest;
use strandline_protocol::{ErrorCode, Str};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::wire::Wire;

/// Starts a broker with ID 3. Returns the runtime, the broker, its controller listener's address and its data
/// directory.
fn start() -> (Runtime, RunningBroker, SocketAddr, TempDir) {
    let runtime = Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut settings = BrokerSettings::new().without_sync();
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0");
    settings.set("controller.listener.names", "CONTROLLER");
    settings.set("log.dirs", dir.path().to_str().unwrap());
    settings.set("node.id", "3");
    let bound = runtime.block_on(BoundBroker::bind(settings)).unwrap();
    let controller = bound.controller_address().unwrap();
    let broker = runtime.block_on(bound.start(Vec::new())).unwrap();
    (runtime, broker, controller, dir)
}

#[test]
fn a_single_broker_describes_its_quorum() {
    let (runtime, broker, _, _dir) = start();
    let mut wire = Wire::connect(broker.address());
    assert_eq!(wire.create("tide"), ErrorCode::NONE);
    let partitions = |indexes: &[i32]| indexes.iter().map(|index| PartitionData { partition_index: *index }).collect();
    let request = DescribeQuorumRequest {
        topics: vec![
            TopicData { topic_name: "__cluster_metadata".into(), partitions: partitions(&[0, 1]) },
            TopicData { topic_name: "tide".into(), partitions: partitions(&[0]) },
        ],
    };
    for version in 0..=2 {
        let response = wire.call(&request, version).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
        let [quorum, none] = response.topics[0].partitions.as_slice() else { panic!("{response:?}") };
        assert_eq!(none.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(response.topics[1].partitions[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!((quorum.error_code, quorum.leader_id, quorum.leader_epoch), (ErrorCode::NONE, 3, 1));
        let [voter] = quorum.current_voters.as_slice() else { panic!("{quorum:?}") };
        assert!(quorum.observers.is_empty() && quorum.high_watermark > 0);
        assert_eq!((voter.replica_id, voter.log_end_offset), (3, quorum.high_watermark));
        if version == 2 {
            assert_eq!(voter.replica_directory_id, broker.broker().node().directory_id);
            assert_eq!(response.nodes.iter().map(|node| node.node_id).collect::<Vec<_>>(), [3]);
        }
    }
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn invalid_voter_changes_are_rejected() {
    let (runtime, broker, _, _dir) = start();
    let mut wire = Wire::connect(broker.address());
    let listener = Listener { name: "CONTROLLER".into(), host: "127.0.0.1".into(), port: 9 };
    let add = AddRaftVoterRequest { voter_id: 3, listeners: vec![listener], ..Default::default() };
    assert_eq!(wire.call(&add, 1).unwrap().error_code, ErrorCode::DUPLICATE_VOTER);
    let nowhere = AddRaftVoterRequest { voter_id: 4, listeners: Vec::new(), ..add.clone() };
    assert_eq!(wire.call(&nowhere, 0).unwrap().error_code, ErrorCode::INVALID_REQUEST);
    let foreign = AddRaftVoterRequest { cluster_id: Some("another".into()), ..add };
    assert_eq!(wire.call(&foreign, 0).unwrap().error_code, ErrorCode::INCONSISTENT_CLUSTER_ID);

    let remove = RemoveRaftVoterRequest { voter_id: 4, ..Default::default() };
    assert_eq!(wire.call(&remove, 0).unwrap().error_code, ErrorCode::VOTER_NOT_FOUND);
    let other = RemoveRaftVoterRequest { voter_id: 3, voter_directory_id: Uuid::random(), ..Default::default() };
    assert_eq!(wire.call(&other, 0).unwrap().error_code, ErrorCode::VOTER_NOT_FOUND);
    let last = RemoveRaftVoterRequest { voter_id: 3, ..Default::default() };
    assert_eq!(wire.call(&last, 0).unwrap().error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(wire.create("tide"), ErrorCode::NONE, "and all goes on");
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn internal_quorum_apis_are_hidden_and_validate_their_sender() {
    let (runtime, broker, controller, _dir) = start();
    let mut wire = Wire::connect(broker.address());
    let versions = wire.call(&ApiVersionsRequest::default(), 3).unwrap();
    assert!(versions.api_keys.iter().all(|api| api.api_key < 10_000));
    let way = |target_id| QuorumWay { sender_id: 9, target_id, ..Default::default() };
    let vote = |term| QuorumTerm { term, voted_for: 9, leads: false };
    let vote_request = QuorumVoteRequest { way: way(3), vote: vote(1), ..Default::default() };
    wire.call(&vote_request, 0).expect_err("on a listener for clients nobody asks for a vote");

    let mut wire = Wire::connect(controller);
    let meant_for_another = QuorumVoteRequest { way: way(4), vote: vote(1), ..Default::default() };
    assert_eq!(wire.call(&meant_for_another, 0).unwrap().error_code, ErrorCode::INVALID_VOTER_KEY);
    let replaced = QuorumWay { target_directory_id: Uuid::random(), ..way(3) };
    let of_another_disk = QuorumVoteRequest { way: replaced, vote: vote(1), ..Default::default() };
    assert_eq!(wire.call(&of_another_disk, 0).unwrap().error_code, ErrorCode::INVALID_VOTER_KEY);
    // This node is the only voter, so no other node can be the leader or a candidate.
    let candidacy = QuorumVoteRequest { way: way(3), vote: vote(1 << 20), ..Default::default() };
    assert_eq!(wire.call(&candidacy, 0).unwrap().error_code, ErrorCode::INCONSISTENT_VOTER_SET);
    let leads = QuorumAppendRequest { way: way(3), vote: vote(1 << 20), ..Default::default() };
    assert_eq!(wire.call(&leads, 0).unwrap().error_code, ErrorCode::INCONSISTENT_VOTER_SET);
    let snapshot = QuorumSnapshotRequest { way: way(3), name: Str::from("a"), ..Default::default() };
    assert_eq!(wire.call(&snapshot, 0).unwrap().error_code, ErrorCode::INCONSISTENT_VOTER_SET);
    assert_eq!(wire.create("tide"), ErrorCode::NONE, "and all goes on");
    runtime.block_on(broker.stop()).unwrap();
}
