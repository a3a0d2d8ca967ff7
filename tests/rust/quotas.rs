//! Tests for client quotas: a client over its quota receives a throttle time, and the broker enforces it.

use std::time::{Duration, Instant};

use strandline_admin::topics::NewTopic;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use strandline_protocol::messages::delete_topics::DeleteTopicsRequest;
use strandline_protocol::messages::describe_client_quotas::{ComponentData, DescribeClientQuotasRequest};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{Records, Str};

use crate::cluster::{ClusterFixture, run};
use crate::internal_topics::on_one_broker;
use crate::wire::{Wire, batch};

/// Sets a quota for the user ANONYMOUS.
fn alter(wire: &mut Wire, key: &str, value: f64) -> ErrorCode {
    alter_for_entity(wire, ("user", "ANONYMOUS"), key, value)
}

fn alter_for_entity(wire: &mut Wire, (kind, name): (&str, &str), key: &str, value: f64) -> ErrorCode {
    let entity = vec![EntityData { entity_type: kind.into(), entity_name: Some(name.into()) }];
    let ops = vec![OpData { key: key.into(), value, remove: false }];
    let request = AlterClientQuotasRequest { entries: vec![EntryData { entity, ops }], validate_only: false };
    wire.call(&request, 1).unwrap().entries[0].error_code
}

#[test]
fn producer_over_quota_gets_a_response_and_is_then_muted() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        assert_eq!(alter(wire, "producer_byte_rate", 50_000.0), ErrorCode::NONE);
        let records: Vec<u8> = "x".repeat(512_000).into_bytes();
        let records = Records(batch(&[std::str::from_utf8(&records).unwrap()]));
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(records), ..Default::default() }];
        let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
        let request = ProduceRequest { acks: 1, timeout_ms: 1000, topic_data, ..Default::default() };
        let response = wire.call(&request, 9).unwrap();
        // The burst allowance is ten seconds of quota (500,000 bytes), which this request exceeds by 12,000 bytes.
        assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
        assert!((200..=300).contains(&response.throttle_time_ms), "{} ms", response.throttle_time_ms);
        let answered = Instant::now();
        assert_eq!(wire.create("later"), ErrorCode::NONE);
        let waited = answered.elapsed();
        assert!(waited >= Duration::from_millis(response.throttle_time_ms as u64 - 50), "{waited:?}");
    });
}

#[test]
fn describe_client_quotas_filters_by_entity() {
    on_one_broker(|wire| {
        assert_eq!(alter(wire, "consumer_byte_rate", 1e9), ErrorCode::NONE);
        assert_eq!(alter(wire, "consumer_byte_rate", -1.0), ErrorCode::INVALID_REQUEST);
        let mut found = |entity_type: &str, match_type, match_name: Option<&str>| {
            let component =
                ComponentData { entity_type: entity_type.into(), match_type, match_name: match_name.map(Str::from) };
            let request = DescribeClientQuotasRequest { components: vec![component], strict: true };
            wire.call(&request, 1).unwrap().entries.unwrap()
        };
        let [user] = &found("user", 0, Some("ANONYMOUS"))[..] else { panic!() };
        assert_eq!((user.values[0].key.as_str(), user.values[0].value), ("consumer_byte_rate", 1e9));
        assert_eq!(found("user", 2, None).len(), 1);
        assert_eq!(found("user", 1, None).len(), 0);
        assert_eq!(found("client-id", 2, None).len(), 0);
    });
}

fn create(wire: &mut Wire, topic: &str, num_partitions: i32, version: i16) -> CreateTopicsResponse {
    let topic = CreatableTopic { name: topic.into(), num_partitions, replication_factor: 1, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    wire.call(&request, version).unwrap()
}

#[test]
fn create_topics_is_throttled_by_the_controller_mutation_quota() {
    on_one_broker(|wire| {
        assert_eq!(alter(wire, "controller_mutation_rate", 5.0), ErrorCode::NONE);
        // The burst allowance is 55 partitions.
        let created = create(wire, "large", 65, 7);
        assert_eq!((created.topics[0].error_code, created.throttle_time_ms), (ErrorCode::NONE, 0));
        let refused = create(wire, "next", 1, 6);
        assert_eq!(refused.topics[0].error_code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        assert!((1..=2000).contains(&refused.throttle_time_ms), "{} ms", refused.throttle_time_ms);
        // The connection is muted until the quota allows the next topic. Older request versions are never rejected.
        assert_eq!(create(wire, "next", 1, 6).topics[0].error_code, ErrorCode::NONE);
        let served = create(wire, "old", 2, 5);
        assert_eq!(served.topics[0].error_code, ErrorCode::NONE);
        assert!((1..=600).contains(&served.throttle_time_ms), "{} ms", served.throttle_time_ms);
        let request = DeleteTopicsRequest { topic_names: vec!["large".into()], ..Default::default() };
        let deleted = wire.call(&request, 5).unwrap();
        assert_eq!((deleted.responses[0].error_code, deleted.throttle_time_ms), (ErrorCode::NONE, 0));
    });
}

#[test]
fn forwarding_broker_mutes_a_client_throttled_by_the_controller() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let controller = fixture.controller();
        let ids = fixture.cluster.ids();
        let servers = fixture.cluster.bootstrap_servers();
        let (_, other) = ids.into_iter().zip(servers.split(',')).find(|(id, _)| *id != controller).unwrap();
        let address = other.parse().unwrap();
        tokio::task::block_in_place(|| {
            let wire = &mut Wire::connect(address);
            assert_eq!(alter(wire, "controller_mutation_rate", 5.0), ErrorCode::NONE);
            assert_eq!(create(wire, "large", 65, 7).topics[0].error_code, ErrorCode::NONE);
            let refused = create(wire, "next", 1, 7);
            assert_eq!(refused.topics[0].error_code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
            let answered = Instant::now();
            assert_eq!(create(wire, "next", 1, 7).topics[0].error_code, ErrorCode::NONE);
            assert!(answered.elapsed() >= Duration::from_millis(refused.throttle_time_ms as u64));
        });
    });
}

#[test]
fn admin_client_retries_throttled_topic_creation() {
    run(async {
        let fixture = ClusterFixture::new().await;
        let address = fixture.cluster.bootstrap_servers().split(',').next().unwrap().parse().unwrap();
        tokio::task::block_in_place(|| {
            assert_eq!(alter(&mut Wire::connect(address), "controller_mutation_rate", 5.0), ErrorCode::NONE);
        });
        // The first topic exhausts the quota, so the broker initially rejects the second.
        let topics = [NewTopic::new("large", 65), NewTopic::new("next", 1)];
        let created = fixture.admin().create_topics(&topics).await.unwrap();
        assert!(created.iter().all(|(_, result)| result.is_ok()), "{created:?}");
    });
}

#[test]
fn connections_over_the_per_ip_creation_rate_are_closed() {
    on_one_broker(|wire| {
        assert_eq!(alter_for_entity(wire, ("ip", "127.0.0.1"), "connection_creation_rate", 1.0), ErrorCode::NONE);
        let address = wire.stream.peer_addr().unwrap();
        let is_refused = |_| Wire::connect(address).call(&ApiVersionsRequest::default(), 0).is_err();
        let served = (0..100).position(is_refused).unwrap();
        assert!(served >= 10, "ten may come at once, and {served} did");
    });
}

#[test]
fn client_over_its_request_percentage_quota_is_throttled() {
    on_one_broker(|wire| {
        // This quota is so small that 10 microseconds of request handling exceed it.
        assert_eq!(alter(wire, "request_percentage", 1e-6), ErrorCode::NONE);
        assert_eq!(wire.call(&ApiVersionsRequest::default(), 2).unwrap().throttle_time_ms, 1000);
    });
}

/// Sends the next request in a fetch session. Only the first request lists the partition (`t-0`).
fn fetch(wire: &mut Wire, (session_id, session_epoch): (i32, i32)) -> FetchResponse {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
    let topics = if session_epoch == 0 { topics } else { Vec::new() };
    let request = FetchRequest { max_bytes: 1 << 20, topics, session_id, session_epoch, ..Default::default() };
    wire.call(&request, 12).unwrap()
}

#[test]
fn consumer_over_quota_gets_its_records_after_the_throttle_time() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        // The burst allowance (ten seconds of quota) is enough to read the record once.
        let value = "x".repeat(50_000);
        assert_eq!(wire.produce("t", batch(&[&value])).error_code, ErrorCode::NONE);
        assert_eq!(alter(wire, "consumer_byte_rate", 6_000.0), ErrorCode::NONE);
        let first = fetch(wire, (0, 0));
        let is_full = |response: &FetchResponse| {
            response.responses.first().is_some_and(|topic| topic.partitions[0].records.as_ref().unwrap().len() > 50_000)
        };
        assert!(is_full(&first) && first.session_id != 0 && first.throttle_time_ms == 0);
        assert_eq!(alter(wire, "consumer_byte_rate", 50_000.0), ErrorCode::NONE);
        let address = wire.stream.peer_addr().unwrap();
        // A second consumer shares the same quota.
        let full = fetch(&mut Wire::connect(address), (0, 0));
        assert!(full.responses.is_empty() && full.session_id == 0 && full.throttle_time_ms > 0, "{full:?}");
        let throttled = fetch(wire, (first.session_id, 1));
        assert!(throttled.responses.is_empty() && throttled.throttle_time_ms > 0, "{throttled:?}");
        assert_eq!((throttled.error_code, throttled.session_id), (ErrorCode::NONE, first.session_id));
        let next = fetch(wire, (first.session_id, 2));
        assert!(is_full(&next), "{next:?}");
    });
}
