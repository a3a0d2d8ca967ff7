//! Tests connections against a broker that responds late, responds incorrectly, or disconnects.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::Clock;
use strandline_config::ConfigScope;
use strandline_connection::testing::{
    FakeBroker, ScriptedResponse, all_versions, connector, values, while_time_passes,
};
use strandline_connection::*;
use strandline_protocol::messages::api_versions::ApiVersion;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_protocol::{ApiKey, ErrorCode};

use crate::config::NetworkConfig;
use crate::network::{MetadataRequestScope, NetworkClient};

fn options() -> ConnectionOptions {
    let connect_timeout = Duration::from_secs(10);
    let request_timeout = Duration::from_secs(30);
    let buffers = strandline_connection::ResponseBuffers::default();
    let traffic = strandline_connection::TrafficCounters::default();
    ConnectionOptions { client_id: "test".into(), connect_timeout, request_timeout, max_idle: None, buffers, traffic }
}

async fn open(connector: &ConnectionFactory, options: ConnectionOptions) -> Result<Arc<Connection>> {
    Connection::dial(connector, "fake", 9092, options).await
}

fn echo(broker: &FakeBroker) {
    broker.on(|request: HeartbeatRequest, _| {
        // The request's generation is returned as the error code, so that responses can be distinguished.
        let error_code = ErrorCode::from_code(request.generation_id as i16);
        ScriptedResponse::Reply(HeartbeatResponse { error_code, ..Default::default() })
    });
}

#[tokio::test]
async fn pipelined_requests_get_their_own_replies() {
    let broker = FakeBroker::new(1);
    echo(&broker);
    let (connector, _clock) = connector(&broker);
    let connection = open(&connector, options()).await.unwrap();
    let version = connection.version(ApiKey::Heartbeat).unwrap();
    let ask = |generation_id| HeartbeatRequest { generation_id, ..Default::default() };
    let replies: Vec<_> = (0..20).map(|n| connection.start(&ask(n), version).unwrap()).collect();
    for (n, reply) in replies.into_iter().enumerate() {
        // A response that is not awaited does not affect the others.
        if n != 7 {
            assert_eq!(reply.wait(Duration::from_secs(1)).await.unwrap().error_code, ErrorCode::from_code(n as i16));
        }
    }
    assert_eq!(connection.in_flight(), 0);
}

#[tokio::test]
async fn api_versions_falls_back_to_broker_version() {
    let broker = FakeBroker::new(1);
    let (connector, _clock) = connector(&broker);
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    // Simulate a very old broker, which responds to an unsupported version in version 0.
    broker.on_raw(ApiKey::ApiVersions, move |version, correlation| {
        seen.lock().push(version);
        let mut response = all_versions();
        if version > 1 {
            response.error_code = ErrorCode::UNSUPPORTED_VERSION;
            response.api_keys = vec![ApiVersion { api_key: 18, min_version: 0, max_version: 1 }];
        }
        let version = if version > 1 { 0 } else { version };
        strandline_protocol::encode_response::<ApiVersionsRequest>(&response, version, correlation).unwrap()
    });
    open(&connector, options()).await.unwrap();
    assert_eq!(*requests.lock(), [ApiKey::ApiVersions.spec().served.max, 1]);
}

#[tokio::test]
async fn requests_use_highest_mutually_supported_version() {
    let broker = FakeBroker::new(1);
    broker.on(|_: ApiVersionsRequest, _| {
        let mut response = all_versions();
        response.api_keys.retain(|api| api.api_key != ApiKey::LeaveGroup as i16);
        for api in &mut response.api_keys {
            if api.api_key == ApiKey::Metadata as i16 {
                api.max_version = 5;
            }
            if api.api_key == ApiKey::Fetch as i16 {
                (api.min_version, api.max_version) = (90, 99);
            }
        }
        ScriptedResponse::Reply(response)
    });
    let (connector, _clock) = connector(&broker);
    let connection = open(&connector, options()).await.unwrap();
    connection.call(&MetadataRequest { topics: None, ..Default::default() }).await.unwrap();
    assert_eq!(broker.requests.lock().last(), Some(&(ApiKey::Metadata, 5)));
    let none = connection.version(ApiKey::LeaveGroup).unwrap_err().to_string();
    assert_eq!(none, "fake:9092 supports LeaveGroup versions none, but this client supports 0-5");
    assert!(connection.version(ApiKey::Fetch).unwrap_err().to_string().contains("90-99"));
}

#[tokio::test]
async fn a_late_response_closes_the_connection_and_fails_all_requests() {
    let broker = FakeBroker::new(1);
    broker.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
    let (connector, clock) = connector(&broker);
    let connection = open(&connector, options()).await.unwrap();
    let request = HeartbeatRequest::default();
    let (first, second) = while_time_passes(&clock, async {
        let patient = connection.call_at(&request, 4, Duration::from_secs(300));
        tokio::join!(connection.call(&request), patient)
    })
    .await;
    let first = first.unwrap_err();
    assert_eq!(first.to_string(), "Heartbeat to fake:9092 took longer than 30000 ms");
    assert!(first.retriable() && connection.is_closed());
    assert!(second.unwrap_err().to_string().contains("Heartbeat took longer than 30000 ms"));
}

#[tokio::test]
async fn broker_disconnect_fails_all_pending_requests() {
    let broker = FakeBroker::new(1);
    broker.on(|_: HeartbeatRequest, _| ScriptedResponse::HangUp);
    let (connector, _clock) = connector(&broker);
    let connection = open(&connector, options()).await.unwrap();
    let request = HeartbeatRequest::default();
    let (first, second) = tokio::join!(connection.call(&request), connection.call(&request));
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert_eq!(error.to_string(), "no connection to fake:9092: the broker closed it");
    }
    assert!(connection.call(&request).await.unwrap_err().retriable());
}

#[tokio::test]
async fn bad_correlation_id_or_frame_size_closes_connection() {
    for bad in [&[0, 0, 0, 4, 0, 0, 9, 9][..], &[0xff; 8], &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]] {
        let broker = FakeBroker::new(1);
        broker.on_raw(ApiKey::Heartbeat, move |_, _| {
            let mut encoder = strandline_protocol::Encoder::new();
            bad.iter().for_each(|byte| encoder.i8(*byte as i8));
            encoder.finish()
        });
        let (connector, _clock) = connector(&broker);
        let connection = open(&connector, options()).await.unwrap();
        assert!(connection.call(&HeartbeatRequest::default()).await.is_err());
        assert!(connection.is_closed());
    }
}

#[tokio::test]
async fn connection_is_closed_only_when_idle() {
    let broker = FakeBroker::new(1);
    echo(&broker);
    let (connector, clock) = connector(&broker);
    let options = ConnectionOptions { max_idle: Some(Duration::from_secs(60)), ..options() };
    let connection = open(&connector, options).await.unwrap();
    for _ in 0..3 {
        let rest = async { clock.sleep(Duration::from_secs(40)).await };
        while_time_passes(&clock, rest).await;
        connection.call(&HeartbeatRequest::default()).await.unwrap();
    }
    assert!(!connection.is_closed());
    while_time_passes(&clock, clock.sleep(Duration::from_secs(70))).await;
    assert!(connection.is_closed());
}

#[tokio::test]
async fn reconnect_uses_exponential_backoff() {
    let broker = FakeBroker::new(1);
    broker.refuses.store(true, Ordering::SeqCst);
    let (connector, clock) = connector(&broker);
    let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
    let network = NetworkClient::new(connector, config);
    let start = clock.monotonic();
    for _ in 0..5 {
        assert!(while_time_passes(&clock, network.any_connection()).await.unwrap_err().retriable());
    }
    // 50, 100, 200 and 400 ms, each plus or minus a fifth.
    let took = (clock.monotonic() - start).as_millis();
    assert!((600..=900).contains(&took), "{took}");
    broker.refuses.store(false, Ordering::SeqCst);
    while_time_passes(&clock, network.any_connection()).await.unwrap();
    let connects = broker.connects.load(Ordering::SeqCst);
    network.any_connection().await.unwrap();
    assert_eq!(broker.connects.load(Ordering::SeqCst), connects);
}

#[tokio::test]
async fn unresponsive_broker_is_tried_last() {
    let broker = FakeBroker::new(1);
    let other = FakeBroker::new(1);
    broker.join("other", &other);
    broker.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
    other.on(|_: HeartbeatRequest, _| ScriptedResponse::Reply(HeartbeatResponse::default()));
    let (connector, clock) = connector(&broker);
    let servers = [("bootstrap.servers", "fake:9092,other:9092")];
    let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &servers)).unwrap();
    let network = NetworkClient::new(connector, config);
    other.refuses.store(true, Ordering::SeqCst);
    while_time_passes(&clock, network.refresh(MetadataRequestScope::All)).await.unwrap();
    other.refuses.store(false, Ordering::SeqCst);
    let request = HeartbeatRequest::default();
    let asking = || network.call_any(&request);
    assert!(matches!(while_time_passes(&clock, asking()).await, Err(ClientError::Timeout { .. })));
    for _ in 0..5 {
        while_time_passes(&clock, asking()).await.unwrap();
    }
    assert_eq!((broker.count(ApiKey::Heartbeat), other.count(ApiKey::Heartbeat)), (1, 5));
}

#[tokio::test]
async fn stalled_connection_is_replaced_unless_order_matters() {
    for is_ordered in [false, true] {
        let broker = FakeBroker::new(1);
        broker.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
        let (connector, clock) = connector(&broker);
        let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
        let network = NetworkClient::new(connector, config);
        let first = network.any_connection().await.unwrap();
        let request = HeartbeatRequest::default();
        if is_ordered {
            drop(first.start(&request, 4).unwrap());
        }
        let giving_up = async {
            tokio::select! {
                _ = first.call(&request) => panic!("the broker is silent"),
                () = clock.sleep(Duration::from_secs(5)) => {}
            }
        };
        while_time_passes(&clock, giving_up).await;
        let second = network.any_connection().await.unwrap();
        assert_eq!(Arc::ptr_eq(&first, &second), is_ordered);
    }
}

#[tokio::test]
async fn a_missing_topic_is_looked_up_until_the_timeout() {
    let broker = FakeBroker::new(2);
    let (connector, clock) = connector(&broker);
    let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
    let network = NetworkClient::new(connector, config);
    let topic = network.topic(&"t".into(), false, Duration::from_secs(1)).await.unwrap();
    assert_eq!(topic.partitions.len(), 2);
    let missing = while_time_passes(&clock, network.topic(&"u".into(), false, Duration::from_secs(1))).await;
    assert_eq!(missing.unwrap_err().code(), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert!(broker.count(ApiKey::Metadata) > 3);
}

#[tokio::test]
async fn coordinator_is_cached_until_invalidated() {
    let broker = FakeBroker::new(1);
    broker.on(|request: FindCoordinatorRequest, _| {
        let found = strandline_protocol::messages::find_coordinator::Coordinator {
            key: request.coordinator_keys[0].clone(),
            node_id: 1,
            host: "fake".into(),
            port: 9092,
            ..Default::default()
        };
        ScriptedResponse::Reply(FindCoordinatorResponse { coordinators: vec![found], ..Default::default() })
    });
    let (connector, _clock) = connector(&broker);
    let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
    let network = NetworkClient::new(connector, config);
    for _ in 0..3 {
        assert_eq!(network.coordinator("g").await.unwrap(), 1);
    }
    assert_eq!(broker.count(ApiKey::FindCoordinator), 1);
    network.forget_coordinator("g");
    network.coordinator("g").await.unwrap();
    assert_eq!(broker.count(ApiKey::FindCoordinator), 2);
}

#[tokio::test]
async fn client_delays_requests_for_throttle_time() {
    let broker = FakeBroker::new(1);
    let (connector, clock) = connector(&broker);
    broker.on(|_: HeartbeatRequest, _| {
        ScriptedResponse::Reply(HeartbeatResponse { throttle_time_ms: 700, ..Default::default() })
    });
    let connection = open(&connector, options()).await.unwrap();
    connection.call(&HeartbeatRequest::default()).await.unwrap();
    let began = clock.monotonic();
    // The throttle time does not count toward the request's timeout.
    let request = HeartbeatRequest::default();
    let call = connection.call_at(&request, 4, Duration::from_millis(100));
    while_time_passes(&clock, call).await.unwrap();
    assert!(clock.monotonic() - began >= Duration::from_millis(700));
}
