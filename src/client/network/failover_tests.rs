//! Tests that a client fails over from a replaced broker, but stays with a broker that is only slow.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::{Clock, ManualClock};
use strandline_config::ConfigScope;
use strandline_connection::ClientError;
use strandline_connection::testing::{FakeBroker, ScriptedResponse, connector, metadata, values, while_time_passes};
use strandline_protocol::ApiKey;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataResponseBroker};

use crate::config::NetworkConfig;
use crate::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};

const SOON: Duration = Duration::from_secs(5);

/// Scripts metadata in which broker 1 is the leader or, if `is_replaced`, broker 2 has replaced it.
fn report(broker: &FakeBroker, is_replaced: bool) {
    broker.on(move |request: MetadataRequest, _| {
        let mut response = metadata(&request, 1);
        response.brokers.push(MetadataResponseBroker { node_id: 2, host: "other".into(), port: 9092, rack: None });
        let partition = &mut response.topics[0].partitions[0];
        partition.replica_nodes = vec![1, 2];
        if is_replaced {
            partition.leader_id = 2;
            partition.leader_epoch = 2;
            response.brokers.remove(0);
        }
        ScriptedResponse::Reply(response)
    });
}

/// Returns broker 1, a network client that is connected only to that broker, and the clock.
async fn connect(is_replaced: bool) -> (Arc<FakeBroker>, Arc<NetworkClient>, Arc<ManualClock>) {
    let (leader, witness, network, clock) = connect_with(ConfigScope::Admin, &[]).await;
    report(&witness, is_replaced);
    (leader, network, clock)
}

/// Like [`connect`], with these client settings and no replacement. Also returns broker 2.
async fn connect_with(
    scope: ConfigScope,
    settings: &[(&str, &str)],
) -> (Arc<FakeBroker>, Arc<FakeBroker>, Arc<NetworkClient>, Arc<ManualClock>) {
    let leader = FakeBroker::new(1);
    let other = FakeBroker::new(1);
    leader.join("other", &other);
    report(&leader, false);
    report(&other, false);

    let (connector, clock) = connector(&leader);
    let config = NetworkConfig::new(&connector, &values(scope, settings)).unwrap();
    let network = NetworkClient::new(connector, config);
    network.refresh(MetadataRequestScope::All).await.unwrap();
    (leader, other, network, clock)
}

#[tokio::test]
async fn requests_and_connection_attempts_fail_once_their_broker_is_replaced() {
    let (leader, network, clock) = connect(true).await;
    leader.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
    leader.on(|_: ApiVersionsRequest, _| ScriptedResponse::Silence);

    let request = HeartbeatRequest::default();
    let both =
        async { tokio::join!(network.call(1, &request), network.connection_for(1, BrokerConnectionPurpose::Fetch)) };
    let (called, connected) = while_time_passes(&clock, both).await;
    assert!(matches!(called, Err(ClientError::Disconnected { .. })));
    assert!(matches!(connected, Err(ClientError::Disconnected { .. })));
    assert!(clock.monotonic() < SOON);
    assert_eq!(network.view().leader("t", 0), Some((2, 2)));
}

#[tokio::test]
async fn a_request_to_a_silent_broker_fails_within_half_a_second_of_the_election() {
    for election_ms in [1_200, 2_100, 2_700] {
        let (leader, witness, network, clock) = connect_with(ConfigScope::Admin, &[]).await;
        leader.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);

        let election = async {
            clock.sleep(Duration::from_millis(election_ms)).await;
            report(&witness, true);
            clock.monotonic()
        };
        let request = HeartbeatRequest::default();
        let both = async { tokio::join!(network.call(1, &request), election) };
        let (called, elected_at) = while_time_passes(&clock, both).await;
        assert!(matches!(called, Err(ClientError::Disconnected { .. })));
        assert!(clock.monotonic() <= elected_at + Duration::from_millis(500));
    }
}

#[tokio::test]
async fn a_silent_witness_does_not_delay_the_next_check() {
    let (healthy, frozen, network, clock) = connect_with(ConfigScope::Admin, &[]).await;
    frozen.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
    frozen.on(|_: MetadataRequest, _| ScriptedResponse::Silence);
    // The healthy broker becomes a suspect first, so the frozen one is chosen as its witness.
    healthy.on(|_: HeartbeatRequest, _| {
        ScriptedResponse::Later(Duration::from_millis(1_400), HeartbeatResponse::default())
    });

    let request = HeartbeatRequest::default();
    let call_frozen = async {
        clock.sleep(Duration::from_millis(600)).await;
        network.call(2, &request).await
    };
    let election = async {
        clock.sleep(Duration::from_secs(2)).await;
        healthy.on(|request: MetadataRequest, _| ScriptedResponse::Reply(metadata(&request, 1)));
        clock.monotonic()
    };
    let all = async { tokio::join!(network.call(1, &request), call_frozen, election) };
    let (healthy_result, frozen_result, elected_at) = while_time_passes(&clock, all).await;

    assert!(healthy_result.is_ok());
    assert!(matches!(frozen_result, Err(ClientError::Disconnected { .. })));
    assert!(clock.monotonic() <= elected_at + Duration::from_millis(500));
}

#[tokio::test]
async fn a_long_poll_or_a_rebalance_is_checked_only_every_two_seconds() {
    for purpose in [BrokerConnectionPurpose::Fetch, BrokerConnectionPurpose::Join] {
        let (leader, witness, network, clock) =
            connect_with(ConfigScope::Consumer, &[("fetch.max.wait.ms", "10000")]).await;
        leader.on(|_: HeartbeatRequest, _| ScriptedResponse::Later(2 * SOON, HeartbeatResponse::default()));

        let connection = network.connection_for(1, purpose).await.unwrap();
        while_time_passes(&clock, connection.call(&HeartbeatRequest::default())).await.unwrap();
        assert!((1..=5).contains(&witness.count(ApiKey::Metadata)));
    }
}

#[tokio::test]
async fn slow_broker_is_not_failed_over() {
    let (leader, network, clock) = connect(false).await;
    leader.on(|_: HeartbeatRequest, _| ScriptedResponse::Later(4 * SOON, HeartbeatResponse::default()));
    while_time_passes(&clock, network.call(1, &HeartbeatRequest::default())).await.unwrap();
}

#[tokio::test]
async fn a_responsive_leader_is_checked_only_if_it_makes_no_progress() {
    let (_leader, network, clock) = connect(true).await;
    for (made_progress, expected) in [(true, (1, 1)), (false, (2, 2))] {
        network.note_response(1, made_progress);
        while_time_passes(&clock, clock.sleep(SOON)).await;
        assert_eq!(network.view().leader("t", 0), Some(expected));
    }
}

#[tokio::test]
async fn slow_metadata_request_is_hedged_to_another_broker() {
    let (leader, network, clock) = connect(false).await;
    leader.on(|_: MetadataRequest, _| ScriptedResponse::Silence);
    while_time_passes(&clock, network.refresh(MetadataRequestScope::All)).await.unwrap();
    assert!(clock.monotonic() < SOON);
}
