//! Tests for an in-process broker, using raw protocol requests over TCP.

use std::time::Duration;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{DecodedResponse, ErrorCode, Records, Request, Str, decode_response, encode_request};
use strandline_record::{BatchBuilder, BatchOptions, batches};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A connection that sends requests one after another.
struct Client {
    stream: TcpStream,
    correlation_id: i32,
}

impl Client {
    async fn connect(broker: &RunningBroker) -> Client {
        Client { stream: TcpStream::connect(broker.address()).await.unwrap(), correlation_id: 0 }
    }

    /// Sends a request without waiting for its response.
    async fn send<R: Request>(&mut self, request: &R, version: i16) {
        self.correlation_id += 1;
        let frame = encode_request(request, version, self.correlation_id, Some(&Str::from("test"))).unwrap();
        self.stream.write_all(&frame.into_bytes()).await.unwrap();
    }

    async fn receive<R: Request>(&mut self, version: i16) -> DecodedResponse<R::Response> {
        let length = self.stream.read_i32().await.unwrap();
        let mut frame = vec![0; usize::try_from(length).unwrap()];
        self.stream.read_exact(&mut frame).await.unwrap();
        decode_response::<R>(frame.into(), version).unwrap()
    }

    async fn ask<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.send(request, version).await;
        let DecodedResponse { correlation_id, message: response } = self.receive::<R>(version).await;
        assert_eq!(correlation_id, self.correlation_id);
        response
    }

    async fn create_topic(&mut self, name: &str) {
        let topic =
            CreatableTopic { name: Str::from(name), num_partitions: 1, replication_factor: 1, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        assert_eq!(self.ask(&request, 7).await.topics[0].error_code, ErrorCode::NONE);
    }

    async fn end_offset(&mut self, topic: &str) -> i64 {
        let partition = ListOffsetsPartition { timestamp: -1, ..Default::default() };
        let topic = ListOffsetsTopic { name: Str::from(topic), partitions: vec![partition] };
        let request = ListOffsetsRequest { topics: vec![topic], ..Default::default() };
        self.ask(&request, 7).await.topics[0].partitions[0].offset
    }
}

fn produce(topic: &str, values: &[&str]) -> ProduceRequest {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in values {
        builder.append(1_700_000_000_000, None, Some(value.as_bytes()), std::iter::empty());
    }
    let records = Some(Records(builder.build().unwrap()));
    ProduceRequest {
        acks: -1,
        timeout_ms: 1_000,
        topic_data: vec![TopicProduceData {
            name: Str::from(topic),
            partition_data: vec![PartitionProduceData { index: 0, records, ..Default::default() }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn fetch(topic: &str, fetch_offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
    FetchRequest {
        max_wait_ms,
        min_bytes: 1,
        topics: vec![FetchTopic { topic: Str::from(topic), partitions: vec![partition], ..Default::default() }],
        ..Default::default()
    }
}

fn values(records: &[u8]) -> Vec<String> {
    let mut values = Vec::new();
    for batch in batches(records) {
        let batch = batch.unwrap();
        let body = batch.body(1 << 20).unwrap();
        values.extend(body.iter().map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()));
    }
    values
}

async fn start(dir: &TempDir) -> RunningBroker {
    let mut settings = BrokerSettings::new();
    settings.set("log.dirs", &dir.path().display().to_string());
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    RunningBroker::start(settings).await.unwrap()
}

#[tokio::test]
async fn produced_records_are_fetched_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    client.create_topic("t").await;
    let produced = client.ask(&produce("t", &["a", "b"]), 9).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
    broker.stop().await.unwrap();
    assert!(dir.path().join(".kafka_cleanshutdown").exists());

    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    let fetched = client.ask(&fetch("t", 0, 0), 11).await;
    let records = fetched.responses[0].partitions[0].records.clone().unwrap();
    assert_eq!(values(&records), ["a", "b"]);
    assert_eq!(client.end_offset("t").await, 2);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn append_wakes_a_waiting_fetch() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut reader = Client::connect(&broker).await;
    reader.create_topic("t").await;
    // The maximum wait is much longer than the test, so only an append can complete the fetch.
    reader.send(&fetch("t", 0, 600_000), 11).await;
    let mut writer = Client::connect(&broker).await;
    writer.ask(&produce("t", &["late"]), 9).await;
    let fetched = reader.receive::<FetchRequest>(11).await.message;
    assert_eq!(values(&fetched.responses[0].partitions[0].records.clone().unwrap()), ["late"]);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn find_coordinator_completes_only_the_long_polls_queued_before_it() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    client.create_topic("t").await;

    client.send(&fetch("t", 0, 600_000), 11).await;
    client.send(&fetch("t", 0, 600_000), 11).await;
    client.send(&FindCoordinatorRequest { key: Str::from("g"), ..Default::default() }, 2).await;
    client.send(&fetch("t", 0, 600_000), 11).await;
    for _ in 0..2 {
        let response = client.receive::<FetchRequest>(11);
        let fetched = tokio::time::timeout(Duration::from_secs(60), response).await.unwrap().message;
        assert_eq!(fetched.responses[0].partitions[0].error_code, ErrorCode::NONE);
    }
    client.receive::<FindCoordinatorRequest>(2).await;

    Client::connect(&broker).await.ask(&produce("t", &["late"]), 9).await;
    let fetched = client.receive::<FetchRequest>(11).await.message;
    assert_eq!(values(&fetched.responses[0].partitions[0].records.clone().unwrap()), ["late"]);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn find_coordinator_does_not_complete_fetch_with_large_min_bytes() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    client.create_topic("t").await;

    client.send(&FetchRequest { min_bytes: 1_000, ..fetch("t", 0, 600_000) }, 11).await;
    client.send(&FindCoordinatorRequest { key: Str::from("g"), ..Default::default() }, 2).await;
    let large = "x".repeat(1_000);
    let mut writer = Client::connect(&broker).await;
    writer.ask(&produce("t", &["small"]), 9).await;
    writer.ask(&produce("t", &[&large]), 9).await;

    let fetched = client.receive::<FetchRequest>(11).await.message;
    assert_eq!(values(&fetched.responses[0].partitions[0].records.clone().unwrap()), ["small", &large]);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn responses_are_sent_in_request_order() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    client.create_topic("t").await;
    client.send(&fetch("t", 0, 600_000), 11).await;
    client.send(&produce("t", &["second"]), 9).await;
    // As in Kafka, the produce request is queued behind the fetch, so the other connection's record is appended first.
    Client::connect(&broker).await.ask(&produce("t", &["first"]), 9).await;
    let DecodedResponse { correlation_id: first, message: fetched } = client.receive::<FetchRequest>(11).await;
    let DecodedResponse { correlation_id: second, message: produced } = client.receive::<ProduceRequest>(9).await;
    assert_eq!(values(&fetched.responses[0].partitions[0].records.clone().unwrap()), ["first"]);
    assert_eq!((second, produced.responses[0].partition_responses[0].base_offset), (first + 1, 1));
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn pipelined_produce_requests_are_appended_in_order() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    for topic in 0..20 {
        let topic = format!("t{topic}");
        client.create_topic(&topic).await;
        // The first produce request is slower, because it opens the log. Later requests must not overtake it.
        for value in ["a", "b", "c"] {
            client.send(&produce(&topic, &[value]), 9).await;
        }
        for offset in 0..3 {
            let produced = client.receive::<ProduceRequest>(9).await.message;
            assert_eq!(produced.responses[0].partition_responses[0].base_offset, offset);
        }
        let fetched = client.ask(&fetch(&topic, 0, 0), 11).await;
        assert_eq!(values(&fetched.responses[0].partitions[0].records.clone().unwrap()), ["a", "b", "c"]);
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn shutdown_does_not_hang_on_a_waiting_fetch() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    client.create_topic("t").await;
    client.send(&fetch("t", 0, 600_000), 11).await;
    // A round trip on another connection gives the fetch time to reach the broker.
    let mut other = Client::connect(&broker).await;
    other.end_offset("t").await;
    broker.stop().await.unwrap();
    // The fetch may arrive before or after shutdown starts. Either way, the connection closes and nothing hangs.
    let mut rest = Vec::new();
    client.stream.read_to_end(&mut rest).await.unwrap();
}

#[tokio::test]
async fn locked_data_directory_error_names_the_owning_process() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut settings = BrokerSettings::new();
    settings.set("log.dirs", &dir.path().display().to_string());
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    let refused = RunningBroker::start(settings).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("process {}", std::process::id())), "{refused}");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn unsupported_api_versions_request_gets_a_version_0_response() {
    let dir = TempDir::new().unwrap();
    let broker = start(&dir).await;
    let mut client = Client::connect(&broker).await;
    let mut frame = encode_request(&ApiVersionsRequest::default(), 4, 7, None).unwrap().into_bytes().to_vec();
    // The version follows the length and the API key.
    frame[6..8].copy_from_slice(&99i16.to_be_bytes());
    client.stream.write_all(&frame).await.unwrap();
    let response: ApiVersionsResponse = client.receive::<ApiVersionsRequest>(0).await.message;
    assert_eq!(response.error_code, ErrorCode::UNSUPPORTED_VERSION);
    broker.stop().await.unwrap();
}
