//! Tests for edge-case responses that tools and clients depend on, where a broker could easily diverge from Kafka. The
//! expected values come from Apache Kafka 4.3.1.

use std::path::Path;

use bytes::Bytes;
use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::ids::Uuid;
use strandline_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use strandline_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use strandline_protocol::messages::describe_cluster::DescribeClusterRequest;
use strandline_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use strandline_protocol::{ErrorCode, Str};
use strandline_record::{BatchBuilder, BatchOptions};
use tempfile::TempDir;

use crate::wire::{Wire, batch};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Starts a single broker, and connects to it.
async fn broker(dir: &Path) -> (RunningBroker, Wire) {
    let mut settings = BrokerSettings::new();
    settings.set("log.dirs", &dir.display().to_string());
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    let broker = RunningBroker::start(settings).await.unwrap();
    let wire = Wire::connect(broker.address());
    (broker, wire)
}

/// Runs `test` with a connection to a new broker. `test` runs outside the runtime, so it may block.
fn with_broker(test: impl FnOnce(&mut Wire, &Path) + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let dir = TempDir::new().unwrap();
    let (broker, mut wire) = runtime.block_on(broker(dir.path()));
    test(&mut wire, dir.path());
    runtime.block_on(broker.stop()).unwrap();
}

fn describe(wire: &mut Wire, resource_type: i8, name: &str) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource { resource_type, resource_name: name.into(), ..Default::default() };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    wire.call(&request, 4).unwrap().results.remove(0)
}

fn set(wire: &mut Wire, resource_type: i8, name: &str, (key, value): (&str, &str)) -> ErrorCode {
    let config = AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.into()) };
    let resource = AlterConfigsResource { resource_type, resource_name: name.into(), configs: vec![config] };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    wire.call(&request, 1).unwrap().responses.remove(0).error_code
}

#[test]
fn api_versions_requires_rebootstrap_for_wrong_node_or_cluster() {
    with_broker(|wire, _| {
        let cluster_id = wire.call(&DescribeClusterRequest::default(), 0).unwrap().cluster_id;
        for (cluster_id, node_id, expected) in [
            (None, -1, ErrorCode::NONE),
            (Some(cluster_id.clone()), 1, ErrorCode::NONE),
            (Some(cluster_id.clone()), 2, ErrorCode::REBOOTSTRAP_REQUIRED),
            (Some("another".into()), 1, ErrorCode::REBOOTSTRAP_REQUIRED),
            (Some(cluster_id), -1, ErrorCode::INVALID_REQUEST),
            (None, 1, ErrorCode::INVALID_REQUEST),
        ] {
            let client_software_name = "tests".into();
            let client_software_version = "1".into();
            let request = ApiVersionsRequest { client_software_name, client_software_version, cluster_id, node_id };
            assert_eq!(wire.call(&request, 5).unwrap().error_code, expected, "{request:?}");
        }
    });
}

#[test]
fn invalid_topic_requests_return_the_same_codes_as_kafka() {
    with_broker(|wire, _| {
        assert_eq!(wire.create("__cluster_metadata"), ErrorCode::INVALID_REQUEST);
        assert_eq!(describe(wire, TOPIC, "a b").error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
        assert_eq!(describe(wire, TOPIC, "none").error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

        let assignment = |partition_index, brokers: &[i32]| CreatableReplicaAssignment {
            partition_index,
            broker_ids: brokers.to_vec(),
        };
        let topic = CreatableTopic {
            name: "uneven".into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![assignment(0, &[1]), assignment(1, &[])],
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        assert_eq!(wire.call(&request, 7).unwrap().topics[0].error_code, ErrorCode::INVALID_REPLICA_ASSIGNMENT);

        assert_eq!(wire.create("twice"), ErrorCode::NONE);
        let more = |count| CreatePartitionsTopic { name: "twice".into(), count, assignments: None };
        let request = CreatePartitionsRequest { topics: vec![more(2), more(3)], ..Default::default() };
        let results = wire.call(&request, 3).unwrap().results;
        let codes: Vec<_> = results.iter().map(|result| (&*result.name, result.error_code)).collect();
        assert_eq!(codes, [("twice", ErrorCode::INVALID_REQUEST)], "none of the two counts is taken");
    });
}

#[test]
fn without_an_authorizer_every_operation_is_authorized() {
    with_broker(|wire, _| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let ask = |topics: Vec<MetadataRequestTopic>| MetadataRequest {
            topics: Some(topics),
            include_topic_authorized_operations: true,
            ..Default::default()
        };
        let by_name = MetadataRequestTopic { name: Some("t".into()), ..Default::default() };
        let named = wire.call(&ask(vec![by_name]), 12).unwrap().topics.remove(0);
        assert_eq!(named.topic_authorized_operations, 3576);
        // When it requests a topic by ID, the Java client sends an empty name instead of null.
        let by_id = MetadataRequestTopic { name: Some(Str::default()), topic_id: named.topic_id };
        let found = wire.call(&ask(vec![by_id]), 12).unwrap().topics.remove(0);
        assert_eq!((found.error_code, found.name.as_deref()), (ErrorCode::NONE, Some("t")));
        let unknown = MetadataRequestTopic { name: Some(Str::default()), topic_id: Uuid::random() };
        let unknown = wire.call(&ask(vec![unknown]), 12).unwrap().topics.remove(0);
        assert_eq!(unknown.error_code, ErrorCode::UNKNOWN_TOPIC_ID);
        let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
        assert_eq!(wire.call(&request, 0).unwrap().cluster_authorized_operations, 8096);
    });
}

#[test]
fn delete_records_is_rejected_only_for_compact_only_topics() {
    with_broker(|wire, _| {
        let partition = DeleteRecordsPartition { partition_index: 0, offset: 1 };
        let delete = |topic: &str| DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic { name: topic.into(), partitions: vec![partition.clone()] }],
            timeout_ms: 10_000,
        };
        for (topic, policy, expected) in
            [("kept", "", ErrorCode::NONE), ("compacted", "compact", ErrorCode::POLICY_VIOLATION)]
        {
            assert_eq!(wire.create_with(topic, &[("cleanup.policy", policy)]), ErrorCode::NONE);
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for _ in 0..2 {
                builder.append(1_700_000_000_000, Some(b"k"), Some(b"v"), std::iter::empty());
            }
            assert_eq!(wire.produce(topic, builder.build().unwrap()).error_code, ErrorCode::NONE);
            let deleted = wire.call(&delete(topic), 2).unwrap().topics.remove(0).partitions.remove(0);
            assert_eq!(deleted.error_code, expected, "{topic}");
        }
    });
}

#[test]
fn produce_response_lists_the_index_of_each_invalid_record() {
    with_broker(|wire, _| {
        assert_eq!(wire.create_with("compacted", &[("cleanup.policy", "compact")]), ErrorCode::NONE);
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for key in [Some(b"a"), None, Some(b"c"), None] {
            builder.append(1_700_000_000_000, key.map(|key| &key[..]), Some(b"v"), std::iter::empty());
        }
        let refused = wire.produce("compacted", builder.build().unwrap());
        assert_eq!(refused.error_code, ErrorCode::INVALID_RECORD);
        let named: Vec<i32> = refused.record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!(named, [1, 3]);
    });
}

#[test]
fn third_party_broker_configs_are_stored_as_sensitive() {
    with_broker(|wire, _| {
        assert_eq!(set(wire, BROKER, "1", ("com.example.plugin.token", "hush")), ErrorCode::NONE);
        assert_eq!(set(wire, BROKER, "1", ("log.retention.mss", "5")), ErrorCode::INVALID_CONFIG);
        assert_eq!(set(wire, BROKER, "", ("replica.alter.log.dirs.io.max.bytes.per.second", "5")), ErrorCode::NONE);
        let described = describe(wire, BROKER, "1");
        let own = described.configs.iter().find(|config| &*config.name == "com.example.plugin.token").unwrap();
        assert!(own.is_sensitive && own.value.is_none());
    });
}

#[test]
fn moving_a_replica_to_its_own_log_dir_succeeds() {
    with_broker(|wire, dir| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut ask = |path: &str| {
            let topics = vec![AlterReplicaLogDirTopic { name: "t".into(), partitions: vec![0] }];
            let request = AlterReplicaLogDirsRequest { dirs: vec![AlterReplicaLogDir { path: path.into(), topics }] };
            wire.call(&request, 2).unwrap().results.remove(0).partitions.remove(0).error_code
        };
        assert_eq!(ask(dir.to_str().unwrap()), ErrorCode::NONE);
        assert_eq!(ask("/elsewhere"), ErrorCode::LOG_DIR_NOT_FOUND);
    });
}

/// A backlog is read at full speed regardless of `fetch.min.bytes`, because a response that cannot grow is sent
/// immediately.
#[test]
fn fetch_that_reaches_max_bytes_does_not_wait_for_min_bytes() {
    with_broker(|wire, _| {
        assert_eq!(wire.create("backlog"), ErrorCode::NONE);
        let value = "x".repeat(400_000);
        let records: Bytes = batch(&[&value]);
        (0..3).for_each(|_| assert_eq!(wire.produce("backlog", records.clone()).error_code, ErrorCode::NONE));
        let partition = FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() };
        let topics = vec![FetchTopic { topic: "backlog".into(), partitions: vec![partition], ..Default::default() }];
        // `max_wait_ms` exceeds the connection's read timeout, so the test fails if the fetch waits.
        let request = FetchRequest {
            max_wait_ms: 600_000,
            min_bytes: 1_000_000,
            max_bytes: 1 << 20,
            topics,
            ..Default::default()
        };
        let read = wire.call(&request, 12).unwrap().responses.remove(0).partitions.remove(0);
        assert_eq!(read.records.unwrap().len(), 2 * records.len());
    });
}
