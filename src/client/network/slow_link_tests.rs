//! A transfer that is making progress does not time out, but a silent broker does.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::{Clock, ManualClock};
use strandline_config::ConfigScope;
use strandline_connection::ClientError;
use strandline_connection::testing::{FakeBroker, ScriptedResponse, connector, values, while_time_passes};
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_protocol::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use strandline_protocol::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};

use crate::config::NetworkConfig;
use crate::offsets::retrying;
use crate::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};

const TIMEOUT: Duration = Duration::from_secs(1);

async fn connected() -> (Arc<FakeBroker>, Arc<NetworkClient>, Arc<ManualClock>) {
    let broker = FakeBroker::new(1);
    let (connector, clock) = connector(&broker);
    let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &[])).unwrap();
    let network = NetworkClient::new(connector, config);
    network.refresh(MetadataRequestScope::All).await.unwrap();
    (broker, network, clock)
}

#[tokio::test]
async fn a_slow_response_and_the_request_behind_it_outlast_their_timeouts() {
    let (broker, network, clock) = connected().await;
    broker.on(|_: HeartbeatRequest, _| ScriptedResponse::Reply(HeartbeatResponse::default()));
    *broker.transfer_delay.lock() = Some(TIMEOUT / 10);
    let connection = network.any_connection().await.unwrap();
    let request = HeartbeatRequest::default();
    let call = || retrying(&network, TIMEOUT, || connection.call_at(&request, 4, TIMEOUT));

    while_time_passes(&clock, async { tokio::try_join!(call(), call()) }).await.unwrap();
    assert!(clock.monotonic() > 3 * TIMEOUT);
}

#[tokio::test]
async fn a_slow_upload_outlasts_its_timeout() {
    let (broker, network, clock) = connected().await;
    broker.on(|_: SaslAuthenticateRequest, _| ScriptedResponse::Reply(SaslAuthenticateResponse::default()));
    *broker.transfer_delay.lock() = Some(TIMEOUT / 20);
    let connection = network.any_connection().await.unwrap();
    let request = SaslAuthenticateRequest { auth_bytes: vec![0; 1 << 20].into() };

    while_time_passes(&clock, connection.call_at(&request, 0, TIMEOUT)).await.unwrap();
    assert!(clock.monotonic() > 2 * TIMEOUT);
}

#[tokio::test]
async fn later_requests_do_not_hide_a_silent_broker() {
    let (broker, network, clock) = connected().await;
    broker.on(|_: SaslAuthenticateRequest, _| ScriptedResponse::Silence);
    let connection = network.any_connection().await.unwrap();
    let request = SaslAuthenticateRequest { auth_bytes: vec![0; 100_000].into() };
    let first = connection.start(&request, 0).unwrap();
    let keep_sending = async {
        while connection.start(&request, 0).is_ok() {
            clock.sleep(TIMEOUT / 10).await;
        }
    };

    let (result, ()) = while_time_passes(&clock, async { tokio::join!(first.wait(TIMEOUT), keep_sending) }).await;
    assert!(matches!(result, Err(ClientError::Timeout { .. })));
    assert!(clock.monotonic() < TIMEOUT * 3 / 2);
}

#[tokio::test]
async fn a_transfer_on_another_connection_does_not_extend_a_call() {
    let (broker, network, clock) = connected().await;
    broker.on(|_: HeartbeatRequest, _| ScriptedResponse::Silence);
    let other = network.connection_for(1, BrokerConnectionPurpose::Fetch).await.unwrap();
    *broker.transfer_delay.lock() = Some(TIMEOUT / 10);
    let _download = other.start(&MetadataRequest::default(), 9).unwrap();

    let request = HeartbeatRequest::default();
    let result = while_time_passes(&clock, retrying(&network, TIMEOUT, || network.call(1, &request))).await;
    assert!(matches!(result, Err(ClientError::Timeout { .. })));
    assert!(clock.monotonic() < TIMEOUT * 3 / 2);
}

#[tokio::test]
async fn slow_login_is_reported_only_if_one_step_stalls() {
    for (millis, is_reported) in [(800, false), (1500, true)] {
        let delay = Duration::from_millis(millis);
        let broker = FakeBroker::new(1);
        broker.on(move |_: SaslHandshakeRequest, _| ScriptedResponse::Later(delay, SaslHandshakeResponse::default()));
        broker.on(|_: SaslAuthenticateRequest, _| ScriptedResponse::Silence);
        let (connector, clock) = connector(&broker);
        let login = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "PLAIN"),
            ("sasl.username", "ann"),
            ("sasl.password", "secret"),
        ];
        let config = NetworkConfig::new(&connector, &values(ConfigScope::Admin, &login)).unwrap();
        let network = NetworkClient::new(connector, config);

        while_time_passes(&clock, futures_util::future::select(network.any_connection(), clock.sleep(2 * delay))).await;
        assert_eq!(network.recent_error().is_some(), is_reported);
    }
}
