//! Tests for transactions. The first tests check the exact responses of a single broker at each step. The last tests
//! use Strandline's producer on three brokers, including a coordinator failure.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use strandline_client::producer::{Producer, ProducerRecord};
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_network::MetadataRequestScope;
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata};
use strandline_protocol::messages::describe_transactions::DescribeTransactionsRequest;
use strandline_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::list_transactions::ListTransactionsRequest;
use strandline_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use strandline_protocol::{ErrorCode, Records};
use strandline_record::builder::BatchProducerFields;
use strandline_record::{BatchBuilder, BatchOptions, batches};

use crate::cli::answer;
use crate::cluster::{ClusterFixture, PATIENCE, numbers, run};
use crate::internal_topics::{on_one_broker, on_one_broker_with};
use crate::nodes::until;
use crate::wire::Wire;

const ID: &str = "billing";

/// A minimal transactional producer that sends one raw request per step.
pub(crate) struct RawTxnProducer<'a> {
    wire: &'a mut Wire,
    id: i64,
    epoch: i16,
    /// The next sequence number by topic.
    sequences: BTreeMap<String, i32>,
}

fn init(wire: &mut Wire) -> InitProducerIdResponse {
    let request = InitProducerIdRequest {
        transactional_id: Some(ID.into()),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };
    // The coordinator's topic is created by the first request.
    let mut response = InitProducerIdResponse::default();
    until("the coordinator is ready", || {
        let find = FindCoordinatorRequest { key: ID.into(), key_type: 1, ..Default::default() };
        let is_found = wire.call(&find, 2).unwrap().error_code.is_none();
        response = wire.call(&request, 5).unwrap();
        is_found && response.error_code != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    });
    response
}

impl RawTxnProducer<'_> {
    pub(crate) fn new(wire: &mut Wire) -> RawTxnProducer<'_> {
        let begun = init(wire);
        assert_eq!(begun.error_code, ErrorCode::NONE);
        RawTxnProducer { wire, id: begun.producer_id, epoch: begun.producer_epoch, sequences: BTreeMap::new() }
    }

    /// Writes one record with the given `Produce` version.
    pub(crate) fn write(&mut self, topic: &str, value: &str, version: i16) -> ErrorCode {
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        let producer = BatchProducerFields { id: self.id, epoch: self.epoch, base_sequence: *sequence };
        let options = BatchOptions { producer, transactional: true, ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        // Use the current time, as the markers do, so that all batches stay in one segment.
        builder.append(SystemClock::shared().now(), None, Some(value.as_bytes()), std::iter::empty());
        let data =
            PartitionProduceData { index: 0, records: Some(Records(builder.build().unwrap())), ..Default::default() };
        let request = ProduceRequest {
            transactional_id: Some(ID.into()),
            acks: -1,
            timeout_ms: 10_000,
            topic_data: vec![TopicProduceData {
                name: topic.into(),
                partition_data: vec![data],
                ..TopicProduceData::default()
            }],
        };
        let written = self.wire.call(&request, version).unwrap().responses.remove(0).partition_responses.remove(0);
        *sequence += i32::from(written.error_code.is_none());
        written.error_code
    }

    fn end(&mut self, committed: bool) -> EndTxnResponse {
        let request =
            EndTxnRequest { transactional_id: ID.into(), producer_id: self.id, producer_epoch: self.epoch, committed };
        let mut ended = self.wire.call(&request, 5).unwrap();
        while ended.error_code == ErrorCode::CONCURRENT_TRANSACTIONS {
            ended = self.wire.call(&request, 5).unwrap();
        }
        if ended.error_code.is_none() {
            (self.id, self.epoch) = (ended.producer_id, ended.producer_epoch);
            self.sequences.clear();
        }
        ended
    }

    fn commit_offset(&mut self, topic: &str, offset: i64, version: i16) -> ErrorCode {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: "g".into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }],
            ..Default::default()
        };
        self.wire.call(&request, version).unwrap().topics[0].partitions[0].error_code
    }
}

/// What a `read_committed` fetch returns for a topic.
#[derive(Debug, PartialEq)]
struct Committed {
    /// The values of all batches up to the last stable offset, including those from aborted transactions.
    values: Vec<String>,
    last_stable_offset: i64,
    /// The first offsets of the aborted transactions.
    aborted: Vec<i64>,
}

fn committed(wire: &mut Wire, topic: &str) -> Committed {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..FetchTopic::default() }];
    let request = FetchRequest { isolation_level: 1, topics, ..FetchRequest::default() };
    let read = wire.call(&request, 12).unwrap().responses.remove(0).partitions.remove(0);
    let records: Bytes = read.records.unwrap_or_default().0;
    let mut values = Vec::new();
    for batch in batches(&records) {
        let batch = batch.unwrap();
        for record in batch.body(1 << 20).unwrap().iter().filter(|_| !batch.is_control()) {
            values.push(String::from_utf8_lossy(record.unwrap().value.unwrap()).into_owned());
        }
    }
    let aborted = read.aborted_transactions.unwrap_or_default().iter().map(|aborted| aborted.first_offset).collect();
    Committed { values, last_stable_offset: read.last_stable_offset, aborted }
}

fn group_offset(wire: &mut Wire, topic: &str, require_stable: bool) -> (ErrorCode, i64) {
    let topics =
        vec![OffsetFetchRequestTopics { name: topic.into(), partition_indexes: vec![0], ..Default::default() }];
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics), ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group], require_stable, ..Default::default() };
    let fetched = wire.call(&request, 8).unwrap().groups.remove(0).topics.remove(0).partitions.remove(0);
    (fetched.error_code, fetched.committed_offset)
}

#[test]
fn read_committed_sees_records_after_their_transaction_ends() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut producer = RawTxnProducer::new(wire);
        let first_epoch = producer.epoch;
        assert_eq!(producer.write("t", "a", 12), ErrorCode::NONE);
        assert_eq!(producer.write("t", "b", 12), ErrorCode::NONE);
        let open = Committed { values: Vec::new(), last_stable_offset: 0, aborted: Vec::new() };
        assert_eq!(committed(producer.wire, "t"), open);
        assert_eq!(producer.wire.fetch("t", 0), (ErrorCode::NONE, vec!["a".to_owned(), "b".to_owned()]));

        let ended = producer.end(false);
        assert_eq!((ended.error_code, ended.producer_epoch), (ErrorCode::NONE, first_epoch + 1));
        // The next transaction cannot write until the previous transaction's markers are in the log.
        until("the next transaction writes", || producer.write("t", "c", 12).is_none());
        let ended = producer.end(true);
        assert_eq!((ended.error_code, ended.producer_epoch), (ErrorCode::NONE, first_epoch + 2));
        let values = ["a", "b", "c"].map(str::to_owned).to_vec();
        let both = Committed { values, last_stable_offset: 5, aborted: vec![0] };
        until("the markers are in the log", || committed(producer.wire, "t").last_stable_offset == 5);
        assert_eq!(committed(producer.wire, "t"), both);
    });
}

#[test]
fn old_produce_versions_require_adding_the_partition_first() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut producer = RawTxnProducer::new(wire);
        assert_eq!(producer.write("t", "a", 9), ErrorCode::INVALID_TXN_STATE);
        assert_eq!(producer.write("t", "a", 11), ErrorCode::TRANSACTION_ABORTABLE);
        assert_eq!(producer.write("t", "a", 12), ErrorCode::NONE, "a new client adds it with its first record");
        assert_eq!(producer.write("t", "b", 11), ErrorCode::NONE, "the partition is in the transaction");
    });
}

#[test]
fn offsets_take_effect_when_their_transaction_commits() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut producer = RawTxnProducer::new(wire);
        until("the group's coordinator is ready", || {
            let find = FindCoordinatorRequest { key: "g".into(), ..Default::default() };
            producer.wire.call(&find, 2).unwrap().error_code.is_none()
        });
        for (committed, expected) in [(false, -1), (true, 7)] {
            until("the offset is accepted", || producer.commit_offset("t", 7, 5).is_none());
            assert_eq!(group_offset(producer.wire, "t", true).0, ErrorCode::UNSTABLE_OFFSET_COMMIT);
            assert_eq!(group_offset(producer.wire, "t", false), (ErrorCode::NONE, -1));
            assert_eq!(producer.end(committed).error_code, ErrorCode::NONE);
            until("the offset is stable", || group_offset(producer.wire, "t", true) == (ErrorCode::NONE, expected));
        }
    });
}

#[test]
fn a_new_producer_fences_the_earlier_one() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut producer = RawTxnProducer::new(wire);
        assert_eq!(producer.write("t", "a", 12), ErrorCode::NONE);
        let mut successor = init(producer.wire);
        while successor.error_code == ErrorCode::CONCURRENT_TRANSACTIONS {
            successor = init(producer.wire);
        }
        assert_eq!((successor.error_code, successor.producer_id), (ErrorCode::NONE, producer.id));
        assert!(successor.producer_epoch > producer.epoch);
        assert_eq!(producer.end(true).error_code, ErrorCode::PRODUCER_FENCED);
        assert_eq!(producer.write("t", "b", 12), ErrorCode::INVALID_PRODUCER_EPOCH);
        let aborted = Committed { values: vec!["a".to_owned()], last_stable_offset: 2, aborted: vec![0] };
        assert_eq!(committed(producer.wire, "t"), aborted);
    });
}

#[test]
fn transactions_are_listed_and_described() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let mut producer = RawTxnProducer::new(wire);
        assert_eq!(producer.write("t", "a", 12), ErrorCode::NONE);
        let id = producer.id;
        let epoch = producer.epoch;
        let mut list = |state: &str| {
            let request = ListTransactionsRequest { state_filters: vec![state.into()], ..Default::default() };
            let listed = producer.wire.call(&request, 1).unwrap();
            assert_eq!(listed.error_code, ErrorCode::NONE);
            listed.transaction_states.into_iter().map(|state| (state.transactional_id, state.producer_id)).collect()
        };
        let (ongoing, empty): (Vec<_>, Vec<_>) = (list("Ongoing"), list("Empty"));
        assert_eq!((ongoing, empty), (vec![(ID.into(), id)], Vec::new()));
        let request = DescribeTransactionsRequest { transactional_ids: vec![ID.into(), "other".into()] };
        let described = producer.wire.call(&request, 0).unwrap().transaction_states;
        assert_eq!(described[1].error_code, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
        let ours = &described[0];
        assert_eq!((ours.transaction_state.as_str(), ours.producer_epoch), ("Ongoing", epoch));
        assert_eq!((ours.topics[0].topic.as_str(), &ours.topics[0].partitions[..]), ("t", &[0][..]));
    });
}

/// With verification disabled, an old client can write to a partition that it never added to its transaction.
#[test]
fn the_command_line_finds_and_aborts_a_hanging_transaction() {
    on_one_broker_with(&[("transaction.partition.verification.enable", "false")], |wire, address| {
        for topic in ["known", "hanging"] {
            assert_eq!(wire.create(topic), ErrorCode::NONE);
        }
        let mut producer = RawTxnProducer::new(wire);
        assert_eq!(producer.write("known", "a", 12), ErrorCode::NONE);
        assert_eq!(producer.write("hanging", "b", 11), ErrorCode::NONE);
        let find = |own: &[&str]| {
            let command = [&["transactions", "find-hanging", "--json", "-b", address], own].concat();
            let rows: Vec<serde_json::Value> =
                answer(Path::new("."), &command).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            let place = |row: &serde_json::Value| (row["topic"].to_string(), row["first_offset"].as_i64());
            rows.iter().map(place).collect::<Vec<_>>()
        };
        let hanging = [("\"hanging\"".to_owned(), Some(0))];
        assert_eq!(find(&["--topic", "known"]), []);
        assert_eq!(find(&[]), hanging);
        assert_eq!(committed(producer.wire, "hanging").last_stable_offset, 0, "nothing is aborted without --abort");
        assert_eq!(find(&["--abort"]), hanging);
        let aborted = Committed { values: vec!["b".to_owned()], last_stable_offset: 2, aborted: vec![0] };
        assert_eq!(committed(producer.wire, "hanging"), aborted);
        assert_eq!(find(&[]), []);
        // The transaction that the coordinator tracks is unaffected.
        assert_eq!(producer.end(true).error_code, ErrorCode::NONE);
        until("the marker is in the log", || committed(producer.wire, "known").last_stable_offset == 2);
        assert!(committed(producer.wire, "known").aborted.is_empty());
    });
}

async fn transaction(producer: &Producer, topic: &str, numbers: std::ops::Range<u32>) {
    producer.begin_transaction().await.unwrap();
    for number in numbers {
        let value = number.to_string();
        let record =
            ProducerRecord { topic, partition: Some(0), value: Some(value.as_bytes()), ..ProducerRecord::default() };
        drop(producer.send_async(&record).await.unwrap());
    }
}

/// Reads at least `count` committed values from the start of a topic.
async fn read(fixture: &ClusterFixture, topic: &str, count: usize) -> Vec<String> {
    let own = [("isolation.level", "read_committed"), ("auto.offset.reset", "earliest")];
    let mut consumer = fixture.consumer_with(&own);
    consumer.assign([TopicPartition::new(topic, 0)]).unwrap();
    let mut values = Vec::new();
    while values.len() < count {
        for batch in consumer.poll(None, Duration::from_secs(1)).await.unwrap().batches {
            let value =
                |record: strandline_record::RecordView<'_>| String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            values.extend(batch.records().map(value));
        }
    }
    consumer.close(PATIENCE).await;
    values
}

async fn coordinator(fixture: &ClusterFixture) -> NodeId {
    let admin = fixture.admin();
    admin.network().refresh(MetadataRequestScope::All).await.unwrap();
    let request = FindCoordinatorRequest { key_type: 1, coordinator_keys: vec![ID.into()], ..Default::default() };
    let found = admin.network().call(fixture.cluster.ids()[0], &request).await.unwrap();
    admin.close();
    found.coordinators[0].node_id
}

#[test]
fn transaction_commits_after_its_coordinator_is_killed() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let producer = fixture.producer_with(&[("transactional.id", ID), ("linger.ms", "0")]);
        transaction(&producer, "t", 0..10).await;
        producer.commit_transaction().await.unwrap();
        transaction(&producer, "t", 10..20).await;
        producer.abort_transaction().await.unwrap();

        transaction(&producer, "t", 20..30).await;
        let group = HashMap::from([(TopicPartition::new("t", 0), CommittedOffset::new(4))]);
        producer.send_offsets(&ConsumerGroupMetadata::non_member("g"), &group).await.unwrap();
        producer.flush().await;
        let coordinator = coordinator(&fixture).await;
        fixture.cluster.kill_broker(coordinator).await.unwrap();
        producer.commit_transaction().await.unwrap();

        transaction(&producer, "t", 30..40).await;
        producer.commit_transaction().await.unwrap();
        producer.close(PATIENCE).await;
        let expected = [numbers(0..10), numbers(20..40)].concat();
        assert_eq!(read(&fixture, "t", expected.len()).await, expected);
        let consumer = fixture.consumer_with(&[("group.id", "g")]);
        let stored = consumer.committed(&[TopicPartition::new("t", 0)]).await.unwrap();
        assert_eq!(stored[&TopicPartition::new("t", 0)].offset, 4);
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn transactional_producer_errors_explain_the_fix() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 3).await;
        let own = [("transactional.id", ID), ("linger.ms", "0")];
        let first = fixture.producer_with(&own);
        let second = fixture.producer_with(&own);
        let record = ProducerRecord { topic: "t", partition: Some(0), value: Some(b"v"), ..ProducerRecord::default() };
        let refused = first.send_async(&record).await.err().unwrap();
        assert!(refused.to_string().contains("no transaction is open"), "{refused}");
        transaction(&first, "t", 0..1).await;
        let refused = first.begin_transaction().await.unwrap_err();
        assert!(refused.to_string().contains("commit or abort it first"), "{refused}");
        transaction(&second, "t", 1..2).await;
        let fenced = first.commit_transaction().await.unwrap_err();
        assert_eq!(fenced.code(), Some(ErrorCode::PRODUCER_FENCED));
        assert!(fenced.to_string().contains("close this producer"), "{fenced}");
        second.commit_transaction().await.unwrap();
        assert_eq!(read(&fixture, "t", 1).await, numbers(1..2));
        first.close(PATIENCE).await;
        second.close(PATIENCE).await;
        fixture.cluster.stop_all().await.unwrap();
    });
}
