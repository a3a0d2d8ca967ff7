//! A client that pipelines raw protocol requests, and checks that reads on its connection are monotonic.

use std::sync::Arc;

use futures_util::FutureExt;
use strandline_common::ids::{NodeId, Offset};
use strandline_common::transport::BoxStream;
use strandline_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::elect_leaders::ElectLeadersRequest;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{ErrorCode, Records, Request, Str, decode_response, encode_request};
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields, batches};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::wires::{Wires, client_port};
use crate::{NOW, TOPIC};

/// The node that all clients run on. Its links are never cut.
const CLIENTS: NodeId = 99;
/// The API version of every request. In this version, only the leader serves fetches, and topics are identified by
/// name.
const VERSION: i16 = 7;

/// A request that reads the end offset of a partition.
#[derive(Debug, Clone, Copy)]
enum Reading {
    /// A fetch that waits at most this many milliseconds for a new record.
    Fetch(i32),
    ListOffsets,
}

/// A connection to one broker.
pub(super) struct Client {
    wires: Arc<Wires>,
    stream: BoxStream,
}

impl Client {
    pub(super) async fn connect(wires: &Arc<Wires>, node: NodeId) -> Client {
        Client::try_connect(wires, node).await.expect("the broker refused the connection")
    }

    pub(super) async fn try_connect(wires: &Arc<Wires>, node: NodeId) -> Option<Client> {
        let host = wires.addressing().address_of(node).to_string();
        let stream = wires.transport_for(CLIENTS).connect(&host, client_port(node)).await.ok()?;
        Some(Client { wires: wires.clone(), stream })
    }

    /// Connects, and sends the name and version of a client library.
    pub(super) async fn connect_as(wires: &Arc<Wires>, node: NodeId, name: &str, version: &str) -> Client {
        let mut client = Client::connect(wires, node).await;
        let request = ApiVersionsRequest {
            client_software_name: name.into(),
            client_software_version: version.into(),
            ..Default::default()
        };
        client.stream.write_all(&encode_request(&request, 3, 0, None).unwrap().into_bytes()).await.unwrap();
        client.read_frame().await.unwrap();
        client
    }

    /// Returns whether the broker has closed the connection. No response may be outstanding.
    pub(super) fn is_closed(&mut self) -> bool {
        self.stream.read_u8().now_or_never().is_some()
    }

    async fn read_frame(&mut self) -> Option<Vec<u8>> {
        let mut frame = vec![0; usize::try_from(self.stream.read_i32().await.ok()?).unwrap()];
        self.stream.read_exact(&mut frame).await.unwrap();
        Some(frame)
    }

    async fn send<R: Request>(&mut self, request: &R) {
        // If the broker has closed the connection, reading the response fails too.
        let _ = self.stream.write_all(&encode_request(request, VERSION, 0, None).unwrap().into_bytes()).await;
    }

    /// Sends a request whose API does not have [`VERSION`], and returns the response.
    async fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.stream.write_all(&encode_request(request, version, 0, None).unwrap().into_bytes()).await.unwrap();
        decode_response::<R>(self.read_frame().await.unwrap().into(), version).unwrap().message
    }

    /// Elects all preferred leaders, and returns the error code of each election that was needed.
    pub(super) async fn elect_preferred_leaders(&mut self) -> Vec<ErrorCode> {
        let response = self.call(&ElectLeadersRequest { topic_partitions: None, ..Default::default() }, 2).await;
        let results = response.replica_election_results.into_iter().flat_map(|topic| topic.partition_result);
        results.map(|result| result.error_code).collect()
    }

    pub(super) async fn reassign(&mut self, partition_index: i32, replicas: &[NodeId]) {
        let partitions = vec![ReassignablePartition { partition_index, replicas: Some(replicas.to_vec()) }];
        let topics = vec![ReassignableTopic { name: TOPIC.into(), partitions }];
        let response = self.call(&AlterPartitionReassignmentsRequest { topics, ..Default::default() }, 0).await;
        assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::NONE);
    }

    async fn receive<R: Request>(&mut self) -> R::Response {
        self.receive_unless_closed::<R>().await.expect("the broker closed the connection")
    }

    async fn receive_unless_closed<R: Request>(&mut self) -> Option<R::Response> {
        let frame = self.read_frame().await?;
        Some(decode_response::<R>(frame.into(), VERSION).unwrap().message)
    }

    pub(super) async fn create_topic(&mut self, num_partitions: i32) {
        let topic = CreatableTopic { name: TOPIC.into(), num_partitions, replication_factor: 3, ..Default::default() };
        self.send(&CreateTopicsRequest { topics: vec![topic], ..Default::default() }).await;
        assert_eq!(self.receive::<CreateTopicsRequest>().await.topics[0].error_code, ErrorCode::NONE);
    }

    /// Writes one record, and returns the response's error code, or NETWORK_EXCEPTION if the broker disconnects.
    pub(super) async fn produce(&mut self, index: i32, acks: i16) -> ErrorCode {
        self.produce_with(index, acks, BatchOptions::default()).await
    }

    /// Like [`Client::produce`], as an idempotent producer.
    pub(super) async fn produce_idempotently(&mut self, index: i32, base_sequence: i32) -> ErrorCode {
        let producer = BatchProducerFields { id: 1, epoch: 0, base_sequence };
        self.produce_with(index, -1, BatchOptions { producer, ..BatchOptions::default() }).await
    }

    async fn produce_with(&mut self, index: i32, acks: i16, options: BatchOptions) -> ErrorCode {
        self.send_record(index, acks, options, b"v").await;
        self.produce_result().await
    }

    /// Sends one record without waiting for the response.
    pub(super) async fn send_record(&mut self, index: i32, acks: i16, options: BatchOptions, value: &[u8]) {
        let mut builder = BatchBuilder::new(options);
        builder.append(NOW, None, Some(value), std::iter::empty());
        let partition_data = vec![PartitionProduceData {
            index,
            records: Some(Records(builder.build().unwrap())),
            ..Default::default()
        }];
        let topic = TopicProduceData { name: Str::from(TOPIC), partition_data, ..Default::default() };
        self.send(&ProduceRequest { acks, timeout_ms: 10_000, topic_data: vec![topic], ..Default::default() }).await;
    }

    /// Returns the error code for the oldest record that was sent, or NETWORK_EXCEPTION if the broker disconnects.
    pub(super) async fn produce_result(&mut self) -> ErrorCode {
        let response = self.receive_unless_closed::<ProduceRequest>().await;
        response
            .map_or(ErrorCode::NETWORK_EXCEPTION, |response| response.responses[0].partition_responses[0].error_code)
    }

    /// Returns the values of a partition's committed records.
    pub(super) async fn values(&mut self, partition: i32) -> Vec<Vec<u8>> {
        let mut values = Vec::new();
        loop {
            let fetch_offset = values.len() as Offset;
            let wanted = FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
            let topics = vec![FetchTopic { topic: TOPIC.into(), partitions: vec![wanted], ..Default::default() }];
            self.send(&FetchRequest { topics, ..Default::default() }).await;
            let found = self.receive::<FetchRequest>().await.responses.remove(0).partitions.remove(0);
            assert_eq!(found.error_code, ErrorCode::NONE);
            if fetch_offset == found.high_watermark {
                return values;
            }

            for batch in batches(&found.records.unwrap()) {
                let body = batch.unwrap().body(usize::MAX).unwrap();
                values.extend(body.iter().map(|record| record.unwrap().value.unwrap().to_vec()));
            }
        }
    }

    /// Returns the brokers in this broker's metadata responses.
    pub(super) async fn listed_brokers(&mut self) -> Vec<NodeId> {
        self.send(&MetadataRequest { topics: None, ..Default::default() }).await;
        self.receive::<MetadataRequest>().await.brokers.iter().map(|broker| broker.node_id).collect()
    }

    /// Returns the partition's leader according to this broker's metadata, or `None` if the broker disconnects. Checks
    /// that no response has named another leader for the same epoch.
    pub(super) async fn leader(&mut self, partition: i32) -> Option<NodeId> {
        self.send(&MetadataRequest { topics: None, ..Default::default() }).await;
        let response = self.receive_unless_closed::<MetadataRequest>().await?;
        let found = &response.topics[0].partitions[partition as usize];

        let mut reported_leaders = self.wires.reported_leaders.lock().unwrap();
        let first_leader = *reported_leaders.entry((partition, found.leader_epoch)).or_insert(found.leader_id);
        assert_eq!(
            found.leader_id, first_leader,
            "epoch {} of partition {partition} has two leaders",
            found.leader_epoch
        );
        Some(found.leader_id)
    }

    /// Fetches from an offset, and returns the response's error code.
    pub(super) async fn fetch(&mut self, partition: i32, offset: Offset) -> ErrorCode {
        self.request(Reading::Fetch(0), partition, offset).await;
        self.receive::<FetchRequest>().await.responses[0].partitions[0].error_code
    }

    /// Pipelines random requests for a partition's end offset, and checks that the offset never decreases. Returns how
    /// often it increased.
    pub(super) async fn watch_end_offset(&mut self, partition: i32, rounds: usize) -> usize {
        let mut newest = 0;
        let mut grown = 0;

        for _ in 0..rounds {
            let kinds = [Reading::Fetch(500), Reading::Fetch(0), Reading::ListOffsets];
            let readings = [(); 3].map(|()| kinds[self.wires.one_of(kinds.len())]);
            for reading in readings {
                self.request(reading, partition, newest).await;
            }
            for reading in readings {
                let Some(end) = self.end_offset(reading).await else { continue };
                assert!(end >= newest, "the end offset went back from {newest} to {end}: {reading:?} of {readings:?}");
                grown += usize::from(end > newest);
                newest = end;
            }
        }
        grown
    }

    async fn request(&mut self, reading: Reading, partition: i32, fetch_offset: Offset) {
        match reading {
            Reading::Fetch(max_wait_ms) => {
                let wanted = FetchPartition { partition, fetch_offset, partition_max_bytes: 1, ..Default::default() };
                let topics = vec![FetchTopic { topic: TOPIC.into(), partitions: vec![wanted], ..Default::default() }];
                self.send(&FetchRequest { max_wait_ms, min_bytes: 1, topics, ..Default::default() }).await;
            }
            Reading::ListOffsets => {
                let wanted = ListOffsetsPartition { partition_index: partition, timestamp: -1, ..Default::default() };
                let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions: vec![wanted] }];
                self.send(&ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }).await;
            }
        }
    }

    /// Returns the end offset in the next response; `None` if the response has an error.
    async fn end_offset(&mut self, reading: Reading) -> Option<Offset> {
        let (code, end) = match reading {
            Reading::Fetch(_) => {
                let found = &self.receive::<FetchRequest>().await.responses[0].partitions[0];
                (found.error_code, found.high_watermark)
            }
            Reading::ListOffsets => {
                let found = &self.receive::<ListOffsetsRequest>().await.topics[0].partitions[0];
                (found.error_code, found.offset)
            }
        };
        code.is_none().then_some(end)
    }
}
