//! Tests for the config APIs, including on a dedicated controller node.

use std::net::SocketAddr;

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use strandline_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::messages::list_config_resources::ListConfigResourcesRequest;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};

use crate::internal_topics::{on_one_broker, on_one_broker_with};
use crate::nodes::{Node, until};
use crate::wire::Wire;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

fn set(wire: &mut Wire, (resource_type, name): (i8, &str), key: &str, value: &str) -> ErrorCode {
    let config = AlterableConfig { name: key.into(), value: Some(value.into()), ..Default::default() };
    let resource = AlterConfigsResource { resource_type, resource_name: name.into(), configs: vec![config] };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    wire.call(&request, 1).unwrap().responses[0].error_code
}

fn describe(wire: &mut Wire, (resource_type, name): (i8, &str), key: &str) -> DescribeConfigsResourceResult {
    let resource = DescribeConfigsResource {
        resource_type,
        resource_name: name.into(),
        configuration_keys: Some(vec![key.into()]),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], include_synonyms: true, ..Default::default() };
    wire.call(&request, 4).unwrap().results.remove(0).configs.remove(0)
}

/// Joins the consumer group `g`, and returns the number of topics assigned in the first response.
fn join(wire: &mut Wire, member: &str, topic: &str) -> usize {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![topic.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let response = wire.call(&request, 1).unwrap();
    assert_eq!(response.error_code, ErrorCode::NONE);
    response.assignment.map_or(0, |assignment| assignment.topic_partitions.len())
}

#[test]
fn group_assignment_intervals_can_change_at_runtime() {
    on_one_broker_with(&[("group.consumer.assignment.interval.ms", "15000")], |wire, _| {
        assert_eq!(["a", "b", "c"].map(|topic| wire.create(topic)), [ErrorCode::NONE; 3]);
        assert_eq!([join(wire, "first", "a"), join(wire, "second", "b")], [1, 0]);
        for kind in ["consumer", "share", "streams"] {
            assert_eq!(set(wire, (BROKER, ""), &format!("group.{kind}.assignment.interval.ms"), "0"), ErrorCode::NONE);
        }
        assert_eq!(join(wire, "third", "c"), 1);
    });
}

#[test]
fn invalid_configs_return_the_same_error_codes_as_kafka() {
    on_one_broker(|wire| {
        assert_eq!(set(wire, (CLIENT_METRICS, "m"), "interval.ms", "bbb"), ErrorCode::INVALID_CONFIG);
        assert_eq!(set(wire, (CLIENT_METRICS, "m"), "interval.ms", "1"), ErrorCode::INVALID_REQUEST);
        assert_eq!(set(wire, (TOPIC, ""), "retention.ms", "1"), ErrorCode::INVALID_REQUEST);
    });
}

#[test]
fn group_config_without_broker_key_lists_its_default_as_synonym() {
    on_one_broker(|wire| {
        let key = "share.auto.offset.reset";
        assert_eq!(set(wire, (GROUP, "g"), key, "earliest"), ErrorCode::NONE);
        let synonyms = describe(wire, (GROUP, "g"), key).synonyms;
        let synonyms: Vec<_> =
            synonyms.iter().map(|synonym| (synonym.name.as_str(), synonym.value.as_deref().unwrap())).collect();
        assert_eq!(synonyms, [(key, "earliest"), (key, "latest")]);
    });
}

#[test]
fn groups_work_when_offsets_topic_segment_bytes_is_too_small() {
    on_one_broker_with(&[("offsets.topic.segment.bytes", "1000")], |wire, _| {
        assert_eq!(wire.create("a"), ErrorCode::NONE);
        assert_eq!(join(wire, "first", "a"), 1);
    });
}

#[test]
fn brokers_and_dedicated_controller_keep_separate_configs() {
    let directory = tempfile::tempdir().unwrap();
    let mut controller = Node::new(&directory, 9, "controller", &[]);
    let voters = format!("9@{}", controller.controller());
    controller.set("controller.quorum.voters", &voters);
    let broker_settings =
        [("controller.quorum.voters", voters.as_str()), ("num.partitions", "5"), ("default.replication.factor", "2")];
    let mut nodes = [
        controller,
        Node::new(&directory, 1, "broker", &broker_settings),
        Node::new(&directory, 2, "broker", &broker_settings),
    ];
    for node in &mut nodes {
        node.formatted(&[]);
        node.start();
    }
    let connect = |port: u16| Wire::connect(SocketAddr::from(([127, 0, 0, 1], port)));
    let controller = &mut connect(nodes[0].controller_port);
    let broker = &mut connect(nodes[2].port);

    let rate = "leader.replication.throttled.rate";
    assert_eq!(set(controller, (BROKER, "9"), rate, "1000"), ErrorCode::NONE);
    assert_eq!(describe(controller, (BROKER, "9"), rate).value.as_deref(), Some("1000"));
    assert_eq!(set(controller, (BROKER, "8"), rate, "1000"), ErrorCode::INVALID_REQUEST);

    let listed = broker.call(&ListConfigResourcesRequest { resource_types: vec![BROKER] }, 1).unwrap().config_resources;
    assert_eq!(listed.iter().map(|resource| resource.resource_name.as_str()).collect::<Vec<_>>(), ["1", "2"]);

    let topics = Some(vec![MetadataRequestTopic { name: Some("orders".into()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    let mut partitions = Vec::new();
    until("the topic is created", || {
        partitions = broker.call(&request, 9).unwrap().topics.remove(0).partitions;
        !partitions.is_empty()
    });
    assert_eq!(partitions.iter().map(|partition| partition.replica_nodes.len()).collect::<Vec<_>>(), [2; 5]);
}
