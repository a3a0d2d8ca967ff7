//! Tests for client metrics subscriptions and pushes.

use std::time::Duration;

use strandline_config::ConfigValues;
use strandline_metadata::records::ConfigRecord;
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType};

use super::clients::{ClientMetricValue, MAX_VALUES_PER_CLIENT};
use super::otlp::tests::message;
use super::*;

const INSTANCE_ID: Uuid = Uuid([1; 16]);

fn subscriptions(version: u64, configs: &[(&str, &str, &str)]) -> ClientMetricsSubscriptions {
    let mut image = MetadataImage::default();
    for (name, key, value) in configs {
        let record = ConfigRecord {
            resource_type: ResourceType::ClientMetrics as i8,
            resource_name: (*name).into(),
            name: (*key).into(),
            value: Some((*value).into()),
        };
        image.apply(&MetadataRecord::Config(record)).unwrap();
    }
    let none: [(&str, &str); 0] = [];
    ClientMetricsSubscriptions::read(&image, &Arc::new(ConfigValues::broker(none).unwrap().0), version)
}

fn sender(client_id: &str, connection_id: u64) -> TelemetryClientAttributes {
    TelemetryClientAttributes {
        client_id: client_id.to_owned(),
        software_name: "librdkafka".to_owned(),
        software_version: "2.6.1".to_owned(),
        address: ([192, 0, 2, 7], 4_000).into(),
        connection_id,
    }
}

fn push(subscription_id: i32) -> PushTelemetryHeader {
    PushTelemetryHeader {
        client_instance_id: INSTANCE_ID,
        subscription_id,
        is_terminating: false,
        is_codec_supported: true,
        is_within_size_limit: true,
    }
}

fn points(bytes: &[u8]) -> Vec<otlp::OtlpDataPoint<'_>> {
    let mut points = Vec::new();
    otlp::read(bytes, &mut |point| points.push(point)).unwrap();
    points
}

#[test]
fn requested_metrics_merge_all_matching_subscriptions() {
    let subscriptions = subscriptions(
        1,
        &[
            ("all", "metrics", "a.,b."),
            ("all", "interval.ms", "60000"),
            ("billing", "metrics", "b.,c."),
            ("billing", "match", "client_id=bill.*,client_source_address=192[.]0[.]2[.].*"),
            ("java", "match", "client_software_name=apache-kafka-java"),
            ("java", "metrics", "*"),
            ("java", "interval.ms", "100"),
        ],
    );
    let requested = |client_id| subscriptions.requested_for(INSTANCE_ID, &sender(client_id, 1));
    assert_eq!(
        (requested("billing").metrics, requested("billing").interval_ms),
        (vec!["a.".into(), "b.".into(), "c.".into()], 60_000)
    );
    assert_eq!(requested("other").metrics, ["a.", "b."]);
    assert_ne!(requested("billing").subscription_id, requested("other").subscription_id);
    assert_eq!(requested("other"), requested("another"));
}

#[test]
fn client_may_push_once_per_interval() {
    let seconds = Duration::from_secs;
    let subscriptions = subscriptions(1, &[("all", "metrics", "*"), ("all", "interval.ms", "10000")]);
    let mut clients = TelemetryClients::default();
    let sender = sender("a", 1);
    let requested = clients.get(INSTANCE_ID, &sender, &subscriptions, seconds(1)).unwrap();
    let id = requested.subscription_id;
    let mut send = |push, at| clients.push(push, &sender, &subscriptions, seconds(at));
    assert_eq!(send(push(id), 2), Ok(()), "the first one may be early");
    assert_eq!(send(push(id), 3), Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED));
    assert_eq!(send(push(id), 12), Ok(()));
    assert_eq!(send(push(id + 1), 22), Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID));
    assert_eq!(clients.get(INSTANCE_ID, &sender, &subscriptions, seconds(22)), Ok(requested), "it asks again at once");
    assert_eq!(
        clients.get(INSTANCE_ID, &sender, &subscriptions, seconds(23)),
        Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)
    );
    let mut send = |push, at| clients.push(push, &sender, &subscriptions, seconds(at));
    assert_eq!(
        send(PushTelemetryHeader { is_within_size_limit: false, ..push(id) }, 32),
        Err(ErrorCode::TELEMETRY_TOO_LARGE)
    );
    assert_eq!(
        send(PushTelemetryHeader { is_terminating: true, ..push(id) }, 33),
        Ok(()),
        "the last one is never too early"
    );
    assert_eq!(send(push(id), 60), Err(ErrorCode::INVALID_REQUEST));
}

#[test]
fn changed_subscriptions_apply_immediately() {
    let mut clients = TelemetryClients::default();
    let sender = sender("a", 1);
    let now = Duration::from_secs(1);
    let before = clients.get(INSTANCE_ID, &sender, &subscriptions(1, &[]), now).unwrap();
    assert_eq!((before.metrics.len(), before.interval_ms), (0, 300_000));
    let changed = subscriptions(2, &[("all", "metrics", "*")]);
    assert_eq!(
        clients.push(push(before.subscription_id), &sender, &changed, now),
        Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID)
    );
    assert_eq!(clients.get(INSTANCE_ID, &sender, &changed, now).unwrap().metrics, ["*"]);
}

#[test]
fn counter_deltas_accumulate_until_client_is_evicted() {
    let mut clients = TelemetryClients::default();
    let now = Duration::from_secs(1);
    let subscriptions = subscriptions(1, &[]);
    clients.get(INSTANCE_ID, &sender("a", 1), &subscriptions, now).unwrap();
    let bytes =
        [message("sent", "1", 3.0, true), message("size", "1", 3.0, false), message("none", "1", f64::NAN, false)];
    for _ in 0..2 {
        assert_eq!(clients.store(INSTANCE_ID, "group_id=billing".to_owned(), points(&bytes.concat())), 0);
    }
    let values = |clients: &mut TelemetryClients, at| -> Vec<(String, ClientMetricValue)> {
        let all = clients.all(at).flat_map(|(_, client)| &client.values);
        all.map(|((metric, attributes), value)| (format!("{metric} {attributes}"), *value)).collect()
    };
    let value = |number, is_counter| ClientMetricValue { number, is_counter };
    let expected = [("sent node_id=1".to_owned(), value(6.0, true)), ("size node_id=1".to_owned(), value(3.0, false))];
    assert_eq!(values(&mut clients, now), expected);
    // The client switches to another connection, and the first connection closes.
    clients.push(push(0), &sender("a", 2), &subscriptions, now).unwrap_err();
    clients.handle_disconnect(1);
    assert_eq!(values(&mut clients, now).len(), 2);
    clients.handle_disconnect(2);
    assert_eq!(values(&mut clients, now), []);
    clients.get(INSTANCE_ID, &sender("a", 3), &subscriptions, now).unwrap();
    assert_eq!(clients.all(now + Duration::from_secs(1_000)).count(), 0, "it was silent for three intervals");
}

#[test]
fn values_beyond_per_client_limits_are_dropped() {
    let mut clients = TelemetryClients::default();
    let now = Duration::from_secs(1);
    clients.get(INSTANCE_ID, &sender("a", 1), &subscriptions(1, &[]), now).unwrap();
    let many: Vec<u8> =
        (0..MAX_VALUES_PER_CLIENT + 5).flat_map(|node| message("m", &node.to_string(), 1.0, true)).collect();
    assert_eq!(clients.store(INSTANCE_ID, String::new(), points(&many)), 5);
    assert_eq!(clients.store(INSTANCE_ID, String::new(), points(&many)), 5, "the known ones go on");
    clients.handle_disconnect(1);
    clients.get(INSTANCE_ID, &sender("a", 1), &subscriptions(1, &[]), now).unwrap();
    assert_eq!(clients.store(INSTANCE_ID, String::new(), points(&message(&"m".repeat(600), "1", 1.0, true))), 1);
}
