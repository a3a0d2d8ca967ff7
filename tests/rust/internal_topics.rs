//! Tests that internal topics get their special configs and the configured replication factor, regardless of which
//! request creates them.

use std::collections::BTreeSet;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use tokio::runtime::Runtime;

use crate::nodes::{Node, until};
use crate::wire::Wire;

const OFFSETS: &str = "__consumer_offsets";
const TRANSACTIONS: &str = "__transaction_state";

fn metadata(wire: &mut Wire, topic: &str) -> MetadataResponseTopic {
    let topics = vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }];
    let request = MetadataRequest { topics: Some(topics), allow_auto_topic_creation: true, ..Default::default() };
    wire.call(&request, 9).unwrap().topics.remove(0)
}

fn cleanup_policy(wire: &mut Wire, topic: &str) -> String {
    config(wire, topic, "cleanup.policy")
}

fn config(wire: &mut Wire, topic: &str, key: &str) -> String {
    let keys = Some(vec![key.into()]);
    let resource = DescribeConfigsResource { resource_type: 2, resource_name: topic.into(), configuration_keys: keys };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    wire.call(&request, 4).unwrap().results[0].configs[0].value.clone().unwrap().to_string()
}

fn find(wire: &mut Wire, group: &str) -> ErrorCode {
    let request = FindCoordinatorRequest { key: group.into(), ..Default::default() };
    wire.call(&request, 2).unwrap().error_code
}

pub(crate) fn on_one_broker(test: impl FnOnce(&mut Wire)) {
    on_one_broker_with(&[], |wire, _| test(wire));
}

/// Runs `test` against a single broker with the given settings, passing it a connection and the broker's address.
pub(crate) fn on_one_broker_with(overrides: &[(&str, &str)], test: impl FnOnce(&mut Wire, &str)) {
    let runtime = Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut settings = BrokerSettings::new();
    settings.set("log.dirs", &dir.path().display().to_string());
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    overrides.iter().for_each(|(key, value)| settings.set(key, value));
    let broker = runtime.block_on(RunningBroker::start(settings)).unwrap();
    test(&mut Wire::connect(broker.address()), &broker.address().to_string());
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn metadata_auto_creates_internal_topics_with_internal_configs() {
    on_one_broker(|wire| {
        for topic in [OFFSETS, TRANSACTIONS] {
            assert_eq!(metadata(wire, topic).partitions.len(), 50, "{topic}");
            assert_eq!(cleanup_policy(wire, topic), "compact", "{topic}");
        }
    });
}

#[test]
fn create_topics_can_set_an_internal_topics_partition_count() {
    on_one_broker(|wire| {
        let topic =
            CreatableTopic { name: OFFSETS.into(), num_partitions: 7, replication_factor: -1, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let created = wire.call(&request, 7).unwrap().topics.remove(0);
        assert_eq!((created.error_code, created.num_partitions, created.replication_factor), (ErrorCode::NONE, 7, 1));
        assert_eq!(cleanup_policy(wire, OFFSETS), "compact");
        assert_eq!(find(wire, "pilots"), ErrorCode::NONE);
    });
}

/// Returns the distinct replica counts and ISR sizes among the offsets topic's partitions.
fn replicas(node: &Node) -> (BTreeSet<usize>, BTreeSet<usize>) {
    let topic = metadata(&mut node.wire(), OFFSETS);
    let count = |nodes: fn(&strandline_protocol::messages::metadata::MetadataResponsePartition) -> &Vec<i32>| {
        topic.partitions.iter().map(|partition| nodes(partition).len()).collect()
    };
    (count(|partition| &partition.replica_nodes), count(|partition| &partition.isr_nodes))
}

fn commit(nodes: &[&Node], group: &str) -> bool {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 5, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: -1,
        retention_time_ms: -1,
        topics,
        ..Default::default()
    };
    let committed = |node: &&Node| {
        let response = node.wire().call(&request, 7).unwrap();
        response.topics[0].partitions[0].error_code == ErrorCode::NONE
    };
    nodes.iter().any(committed)
}

#[test]
fn internal_topic_gains_replicas_when_brokers_join() {
    let directory = tempfile::tempdir().unwrap();
    let overrides = [("min.insync.replicas", "2"), ("offsets.topic.num.partitions", "6")];
    let mut first = Node::new(&directory, 1, "broker,controller", &overrides);
    let server = first.controller();
    first.set("controller.quorum.bootstrap.servers", &server);
    first.formatted(&["--standalone"]);
    first.start();
    assert_eq!(find(&mut first.wire(), "pilots"), ErrorCode::NONE, "one node does not wait for others");
    assert_eq!(replicas(&first).0, BTreeSet::from([1]));
    assert_eq!(first.wire().create("t"), ErrorCode::NONE);
    // The minimum ISR is capped at the replica count, so the same value works before and after replicas are added.
    assert_eq!(metadata(&mut first.wire(), TRANSACTIONS).partitions.len(), 50);
    assert_eq!(config(&mut first.wire(), TRANSACTIONS, "min.insync.replicas"), "2");

    let mut others: Vec<Node> = (2..=3).map(|id| Node::new(&directory, id, "broker", &overrides)).collect();
    for node in &mut others {
        node.set("controller.quorum.bootstrap.servers", &server);
        node.formatted(&[]);
        node.start();
    }
    let three = BTreeSet::from([3]);
    until("all partitions have three replicas in sync", || replicas(&first) == (three.clone(), three.clone()));
    others[1].kill();
    for group in 0..12 {
        until("the group commits", || commit(&[&first, &others[0]], &format!("group-{group}")));
    }
}

#[test]
fn offsets_topic_creation_waits_for_brokers_during_startup() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(&directory, id, "broker,controller", &[])).collect();
    let voters: Vec<String> = nodes.iter().map(|node| format!("{}@{}", node.id, node.controller())).collect();
    for node in &mut nodes {
        node.set("controller.quorum.voters", &voters.join(","));
        node.formatted(&[]);
    }
    nodes[..2].iter_mut().for_each(Node::spawn);
    nodes[..2].iter_mut().for_each(Node::until_ready);
    assert_eq!(find(&mut nodes[0].wire(), "pilots"), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    nodes[2].start();
    until("a coordinator is found", || find(&mut nodes[0].wire(), "pilots") == ErrorCode::NONE);
    assert_eq!(replicas(&nodes[0]).0, BTreeSet::from([3]));
}
