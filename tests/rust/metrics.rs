//! Tests for a broker's metrics and health checks, read over HTTP while clients use the broker.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_metrics::table::Metric;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::get_telemetry_subscriptions::GetTelemetrySubscriptionsRequest;
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use strandline_protocol::messages::push_telemetry::PushTelemetryRequest;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::wire::{Wire, batch};

/// Sends a GET request, and returns the response's status, headers and body.
fn get(address: SocketAddr, path: &str, headers: &str) -> (u16, String, String) {
    get_as(address, path, "kafka.internal", headers)
}

/// Like [`get`], but with a custom `Host` header.
fn get_as(address: SocketAddr, path: &str, host: &str, headers: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), head.to_ascii_lowercase(), body.to_owned())
}

/// Returns the value of a sample in Prometheus text output.
fn value(text: &str, sample: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("{sample} is missing in\n{text}")).parse().unwrap()
}

struct Served {
    runtime: Runtime,
    broker: RunningBroker,
    _dir: TempDir,
}

impl Served {
    fn new(overrides: &[(&str, &str)]) -> Served {
        let runtime = Runtime::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut settings = BrokerSettings::new().with_http("127.0.0.1:0");
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("log.dirs", dir.path().to_str().unwrap());
        settings.set("offsets.topic.num.partitions", "1");
        overrides.iter().for_each(|(key, value)| settings.set(key, value));
        let broker = runtime.block_on(RunningBroker::start(settings)).unwrap();
        Served { runtime, broker, _dir: dir }
    }

    fn http(&self) -> SocketAddr {
        self.broker.http_address().unwrap()
    }

    fn metrics(&self) -> String {
        let (status, _, text) = get(self.http(), "/metrics", "");
        assert_eq!(status, 200, "{text}");
        text
    }
}

/// Commits an offset of partition 0 of a topic, without being a member of the group.
fn commit(wire: &mut Wire, group: &str, topic: &str, offset: i64) {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }],
        ..Default::default()
    };
    let response = wire.call(&request, 8).unwrap();
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
}

/// Encodes `parts` as one length-delimited Protobuf field. Their total length must be under 128 bytes.
fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    [&[number << 3 | 2, u8::try_from(bytes.len()).unwrap()], &*bytes].concat()
}

/// Creates a subscription to all client metrics, and pushes a gauge and a counter in OpenTelemetry format.
fn push(wire: &mut Wire) {
    let set =
        |name: &str, value: &str| AlterableConfig { name: name.into(), config_operation: 0, value: Some(value.into()) };
    let resource = AlterConfigsResource {
        resource_type: 16,
        resource_name: "all".into(),
        configs: vec![set("metrics", "*"), set("interval.ms", "100")],
    };
    let altered = wire.call(&IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false }, 1);
    assert_eq!(altered.unwrap().responses[0].error_code, ErrorCode::NONE);
    let subscription = wire.call(&GetTelemetrySubscriptionsRequest::default(), 0).unwrap();
    assert_eq!((subscription.error_code, &*subscription.requested_metrics), (ErrorCode::NONE, &["*".into()][..]));
    let double = [&[4 << 3 | 1], &7.0f64.to_le_bytes()[..]].concat();
    let point = field(1, &[&double]);
    let gauge = field(2, &[&field(1, &[b"queue.size"]), &field(5, &[&point])]);
    let counter = field(2, &[&field(1, &[b"sent.total"]), &field(7, &[&point, &[2 << 3, 1, 3 << 3, 1]])]);
    let group = field(1, &[&field(1, &[b"group_id"]), &field(2, &[&field(1, &[b"billing"])])]);
    let metrics = field(1, &[&field(1, &[&group]), &field(2, &[&gauge, &counter])]);
    let pushed = PushTelemetryRequest {
        client_instance_id: subscription.client_instance_id,
        subscription_id: subscription.subscription_id,
        metrics: metrics.into(),
        ..Default::default()
    };
    assert_eq!(wire.call(&pushed, 0).unwrap().error_code, ErrorCode::NONE);
}

#[test]
fn metrics_report_traffic_offsets_and_lag() {
    let served = Served::new(&[]);
    let mut wire = Wire::connect(served.broker.address());
    for topic in ["flights", "trains"] {
        assert_eq!(wire.create(topic), ErrorCode::NONE);
    }
    let records = batch(&["a", "b", "c"]);
    let bytes = records.len() as f64;
    assert_eq!(wire.produce("flights", records).error_code, ErrorCode::NONE);
    assert_eq!(wire.produce("trains", batch(&["d"])).error_code, ErrorCode::NONE);
    assert_eq!(wire.produce("ships", batch(&["e"])).error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(wire.fetch("flights", 0).1.len(), 3);
    commit(&mut wire, "billing \"eu\"", "flights", 1);

    let text = served.metrics();
    for (sample, expected) in [
        ("kafka_server_brokertopicmetrics_messagesin_total{topic=\"flights\"}", 3.0),
        ("kafka_server_brokertopicmetrics_bytesin_total{topic=\"flights\"}", bytes),
        ("kafka_server_brokertopicmetrics_bytesout_total{topic=\"flights\"}", bytes),
        ("kafka_server_brokertopicmetrics_bytesout_total", bytes),
        ("kafka_log_log_size{topic=\"flights\",partition=\"0\"}", bytes),
        ("kafka_topic_partition_current_offset{topic=\"flights\",partition=\"0\"}", 3.0),
        ("kafka_topic_partitions{topic=\"flights\"}", 1.0),
        ("kafka_consumergroup_lag{consumergroup=\"billing \\\"eu\\\"\",topic=\"flights\",partition=\"0\"}", 2.0),
        ("kafka_consumergroup_lag_sum{consumergroup=\"billing \\\"eu\\\"\",topic=\"flights\"}", 2.0),
        ("strandline_consumergroup_state{consumergroup=\"billing \\\"eu\\\"\",state=\"Empty\"}", 1.0),
        ("kafka_network_requestmetrics_requests_total{request=\"Produce\",version=\"9\"}", 3.0),
        ("kafka_network_requestmetrics_totaltimems_count{request=\"Produce\"}", 3.0),
        ("strandline_request_duration_seconds_bucket{request=\"Produce\",le=\"+Inf\"}", 3.0),
        ("kafka_network_requestmetrics_errors_total{request=\"Produce\",error=\"UNKNOWN_TOPIC_OR_PARTITION\"}", 1.0),
        ("kafka_server_socket_server_metrics_connection_count{listener=\"PLAINTEXT\"}", 1.0),
        ("kafka_controller_kafkacontroller_activecontrollercount", 1.0),
        ("kafka_server_replicamanager_underreplicatedpartitions", 0.0),
    ] {
        assert_eq!(value(&text, sample), expected, "{sample}");
    }
    // The records are from November 2023.
    let lag = value(
        &text,
        "kafka_consumergroup_lag_seconds{consumergroup=\"billing \\\"eu\\\"\",topic=\"flights\",partition=\"0\"}",
    );
    assert!(lag > 1e7, "{lag}");
}

#[test]
fn fetch_wait_is_reported_as_remote_time() {
    let served = Served::new(&[]);
    let mut wire = Wire::connect(served.broker.address());
    assert_eq!(wire.create("flights"), ErrorCode::NONE);
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "flights".into(), partitions, ..Default::default() }];
    wire.call(&FetchRequest { max_wait_ms: 60, min_bytes: 1, topics, ..Default::default() }, 12).unwrap();
    let text = served.metrics();
    let time =
        |part| value(&text, &format!("kafka_network_requestmetrics_{part}timems_sum{{request=\"FetchConsumer\"}}"));
    assert!(time("remote") >= 50.0 && time("local") < 50.0 && time("total") >= time("remote"), "{text}");
}

#[test]
fn every_metric_is_reported_and_documented() {
    let served = Served::new(&[("remote.log.storage.system.enable", "true"), ("object.store.url", "memory://")]);
    let mut wire = Wire::connect(served.broker.address());
    wire.create_with("flights", &[("remote.storage.enable", "true"), ("iceberg.mode", "key_value")]);
    wire.produce("flights", batch(&["a"]));
    wire.produce("ships", batch(&["a"]));
    commit(&mut wire, "billing", "flights", 0);
    push(&mut wire);
    let _member = crate::share_groups::read_as_member(Wire::connect(served.broker.address()), "flights");
    // The broker can take up to a second to discover the Iceberg table.
    let deadline = Instant::now() + Duration::from_secs(30);
    let mut text = served.metrics();
    while !text.contains(Metric::TableLag.row().name) && Instant::now() < deadline {
        text = served.metrics();
    }
    let reported: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/metrics.md")).unwrap();
    for metric in Metric::ALL {
        let name = metric.row().name;
        // These metrics require other nodes, TLS or a mirror. See `tests/peers/cluster/test_health.py` and
        // `tests/python/mirror`.
        let is_elsewhere = matches!(metric, Metric::VoterSilence | Metric::CertificateExpiry | Metric::MirrorTopic);
        let is_reported = reported.iter().any(|known| known.trim_end_matches("_total") == name);
        assert!(is_reported || is_elsewhere, "{name} is not in\n{text}");
        assert!(page.contains(&format!("| `{name}")), "{name} is not in docs/reference/metrics.md");
    }
}

#[test]
fn http_listener_serves_metrics_formats_and_health_checks() {
    let served = Served::new(&[]);
    let (_, head, text) =
        get(served.http(), "/metrics", "Accept: application/openmetrics-text;version=1.0.0,*/*;q=0.1\r\n");
    assert!(head.contains("content-type: application/openmetrics-text; version=1.0.0") && text.ends_with("# EOF\n"));
    assert!(
        get(served.http(), "/metrics", "Accept: text/plain\r\n").1.contains("content-type: text/plain; version=0.0.4")
    );
    assert_eq!(get(served.http(), "/healthz", "").0, 200);
    assert_eq!(get(served.http(), "/readyz", "").0, 200);
    let address = served.http();
    served.runtime.block_on(served.broker.stop()).unwrap();
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn console_is_served_only_without_access_control() {
    let served = Served::new(&[]);
    let page = |path, host: &str| get_as(served.http(), path, host, "");
    assert!(page("/", "localhost").2.contains("<title>"));
    let (status, _, cluster) = page("/api/cluster", "localhost");
    assert!(status == 200 && cluster.contains("\"brokers\""), "{cluster}");
    let mut wire = Wire::connect(served.broker.address());
    push(&mut wire);
    let clients = page("/api/clients?search=group_id", "localhost").2;
    let (_, instance) = clients.split_once("\"instance\":\"").unwrap_or_else(|| panic!("{clients}"));
    let path = format!("/api/clients/{}", instance.split('"').next().unwrap());
    let client = get_as(served.http(), &path, "localhost", "").2;
    assert!(client.contains("\"metric\":\"queue.size\",\"attributes\":\"\",\"value\":7.0"), "{client}");
    assert_eq!(page("/api/topics", "evil.example").0, 403);
    let secured = Served::new(&[("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")]);
    let (status, _, text) = get_as(secured.http(), "/", "localhost", "");
    assert!(status == 404 && text.contains("strandline console"), "{text}");
    assert_eq!(get(secured.http(), "/metrics", "").0, 200);
}

#[test]
fn http_bind_error_names_the_address() {
    let runtime = Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let start = |address: &str| {
        let mut settings = BrokerSettings::new().with_http(address);
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("log.dirs", dir.path().to_str().unwrap());
        runtime.block_on(RunningBroker::start(settings)).unwrap_err().to_string()
    };
    let error = start(&format!("127.0.0.1:{port}"));
    assert!(error.starts_with(&format!("cannot listen on HTTP://127.0.0.1:{port}: ")), "{error}");
    assert!(start("9644").contains("it must be HOST:PORT"));
}
