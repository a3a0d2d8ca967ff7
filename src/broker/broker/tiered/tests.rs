//! Tiered storage tests, using an in-memory disk and a store with fault injection.

mod slow;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use strandline_common::clock::{Clock, ManualClock, SystemClock};
use strandline_common::transport::TcpTransport;
use strandline_config::ConfigValues;
use strandline_log::fs::FileSystem;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::strict::SimulatedWindowsFs;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use strandline_protocol::messages::delete_topics::DeleteTopicsRequest;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::{ErrorCode, Request, Str, decode_response, encode_request};
use strandline_record::{BatchBuilder, BatchOptions, batches};
use strandline_store::Store;
use strandline_store::faulty::{FaultyStore, InjectedStoreFault};

use super::RemoteTransferDirection;
use crate::{Broker, BrokerOptions, Listener, ResponseAction};

const NOW: i64 = 1_700_000_000_000;
/// A short remote fetch timeout, for tests that wait for the broker to give up on the store.
const SHORT_FETCH_WAIT: (&str, &str) = ("remote.fetch.max.wait.ms", "100");

/// A test broker whose disk and store survive restarts.
struct TieredBroker {
    fs: MemoryFs,
    clock: Arc<ManualClock>,
    objects: Arc<InMemory>,
    store: FaultyStore,
    /// `None` during a restart.
    broker: Option<Arc<Broker>>,
    /// The next offset to be produced to `flights`.
    next: i64,
    properties: &'static [(&'static str, &'static str)],
}

impl TieredBroker {
    async fn new() -> TieredBroker {
        TieredBroker::with(&[]).await
    }

    /// Starts a broker with these properties in addition to the defaults.
    async fn with(properties: &'static [(&'static str, &'static str)]) -> TieredBroker {
        let fs = MemoryFs::new();
        let clock = ManualClock::new(NOW);
        let objects = Arc::new(InMemory::new());
        let store = FaultyStore::over(objects.clone());
        let broker = Some(open(&fs, &clock, &store, properties).await);
        let fixture = TieredBroker { fs, clock, objects, store, broker, next: 0, properties };
        fixture.create("flights").await;
        fixture
    }

    fn broker(&self) -> &Arc<Broker> {
        self.broker.as_ref().unwrap()
    }

    async fn create(&self, topic: &str) {
        let configs = [
            ("remote.storage.enable", "true"),
            ("segment.bytes", "1048576"),
            ("retention.ms", "604800000"),
            ("local.retention.bytes", "1"),
            ("index.interval.bytes", "1"),
        ];
        self.create_with(topic, &configs).await;
    }

    async fn create_with(&self, topic: &str, configs: &[(&str, &str)]) {
        let config =
            |&(name, value): &(&str, &str)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) };
        let topic = CreatableTopic {
            name: topic.into(),
            num_partitions: 1,
            replication_factor: 1,
            configs: configs.iter().map(config).collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
        assert_eq!(self.call(&request, 7).await.topics[0].error_code, ErrorCode::NONE);
    }

    async fn call<R: Request>(&self, request: &R, version: i16) -> R::Response {
        let connection = self.broker().connect((Ipv4Addr::LOCALHOST, 1).into(), Listener::Client, "PLAINTEXT".into());
        let frame = encode_request(request, version, 7, None).unwrap().into_bytes().slice(4..);
        match self.broker().handle(&connection, frame).await {
            ResponseAction::Send(frame) => {
                decode_response::<R>(frame.into_bytes().slice(4..), version).unwrap().message
            }
            other => panic!("{} {version}: {other:?}", R::KEY),
        }
    }

    /// Appends 300 KB records to `flights`. A segment holds three such records.
    async fn produce(&mut self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.append("flights", NOW + self.next).await, self.next);
            self.next += 1;
        }
    }

    /// Appends one 300 KB record, and returns its offset.
    async fn append(&self, topic: &str, timestamp: i64) -> i64 {
        let partition = self.broker().open_partition(topic, 0).await.unwrap();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(timestamp, None, Some(&vec![b'x'; 300_000]), std::iter::empty());
        partition.append(builder.build().unwrap(), self.clock.now()).unwrap().first_offset
    }

    /// Advances the clock so that the broker uploads segments and deletes their local copies.
    async fn work(&self) {
        for seconds in [31, 301] {
            self.clock.advance(Duration::from_secs(seconds));
            self.clock.settled().await;
        }
    }

    async fn restart(&mut self) {
        self.broker.take().unwrap().kill().await;
        self.broker = Some(open(&self.fs, &self.clock, &self.store, self.properties).await);
    }

    async fn fetch(&self, fetch_offset: i64) -> PartitionData {
        self.fetch_at_most(1 << 20, fetch_offset).await
    }

    async fn fetch_at_most(&self, partition_max_bytes: i32, fetch_offset: i64) -> PartitionData {
        let partition = FetchPartition { fetch_offset, partition_max_bytes, ..Default::default() };
        let topic = FetchTopic { topic: Str::from("flights"), partitions: vec![partition], ..Default::default() };
        let request = FetchRequest { max_bytes: 1 << 20, topics: vec![topic], ..Default::default() };
        self.call(&request, 11).await.responses.remove(0).partitions.remove(0)
    }

    /// Fetches like a consumer, starting at `from`, and returns the offsets of all records.
    async fn read(&self, from: i64) -> Vec<i64> {
        let mut offsets = Vec::new();
        let mut next = from;
        while next < self.next {
            let data = self.fetch(next).await;
            assert_eq!(data.error_code, ErrorCode::NONE, "at offset {next}");
            let records = data.records.unwrap().0;
            for batch in batches(&records) {
                let batch = batch.unwrap();
                offsets.push(batch.base_offset());
                next = batch.next_offset();
            }
        }
        offsets
    }

    /// Returns the ListOffsets result for `timestamp` in each topic.
    async fn list_offsets(&self, topics: &[&str], timestamp: i64, timeout_ms: i32) -> Vec<(ErrorCode, i64)> {
        let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
        let topic = |name: &&str| ListOffsetsTopic { name: (*name).into(), partitions: partitions.clone() };
        let topics = topics.iter().map(topic).collect();
        let request = ListOffsetsRequest { replica_id: -1, topics, timeout_ms, ..Default::default() };
        let found = self.call(&request, 10).await.topics.into_iter().flat_map(|topic| topic.partitions);
        found.map(|found| (found.error_code, found.offset)).collect()
    }

    async fn names(&self) -> BTreeSet<String> {
        let found: Vec<_> = self.objects.list(None).try_collect().await.unwrap();
        found.iter().map(|meta| meta.location.to_string()).collect()
    }

    /// Returns the names of the segments in the store.
    async fn segments(&self) -> BTreeSet<String> {
        self.names().await.into_iter().filter(|name| !name.contains("/state/")).collect()
    }

    async fn local_start(&self) -> i64 {
        self.broker().open_partition("flights", 0).await.unwrap().local_log_start_offset()
    }
}

async fn open(
    fs: &MemoryFs,
    clock: &Arc<ManualClock>,
    store: &FaultyStore,
    properties: &[(&str, &str)],
) -> Arc<Broker> {
    let given = [
        ("log.dirs", "/data"),
        ("offsets.topic.num.partitions", "1"),
        ("remote.log.storage.system.enable", "true"),
        ("object.store.url", "memory://"),
        ("remote.fetch.max.wait.ms", "600000"),
    ];
    let url = properties.iter().find(|(name, _)| *name == "object.store.url").map_or("faulty", |(_, url)| *url);
    let options = BrokerOptions {
        properties: Arc::new(ConfigValues::broker(given.iter().chain(properties).copied()).unwrap().0),
        clock: clock.clone(),
        socket_clock: SystemClock::shared(),
        transport: TcpTransport::shared(),
        metrics: Metrics::default(),
        file_system: SimulatedWindowsFs::as_on_windows(Arc::new(fs.clone())),
        is_durable: false,
        cluster_id: None,
        controller_listener: None,
        voters: Vec::new(),
        iceberg_sink_factory: None,
        object_store: Some(Store::over(Arc::new(store.clone()), Default::default(), url)),
    };
    let broker = Broker::open(options).await.unwrap();
    let endpoint = BrokerEndpoint { name: "PLAINTEXT".into(), host: "h".into(), port: 9092, security_protocol: 0 };
    broker.join(vec![endpoint]).await.unwrap();
    broker
}

#[tokio::test]
async fn broker_killed_at_any_store_request_loses_no_records() {
    for lost in [InjectedStoreFault::Refused, InjectedStoreFault::AnswerLost] {
        for killed_at in 0.. {
            let mut fixture = TieredBroker::new().await;
            fixture.produce(11).await;
            // This request and all later requests to the store fail.
            let requests = Arc::new(AtomicUsize::new(0));
            let counted = requests.clone();
            fixture.store.set(move |_, _| match counted.fetch_add(1, Ordering::Relaxed) {
                now if now < killed_at => InjectedStoreFault::Works,
                now if now == killed_at => lost,
                _ => InjectedStoreFault::Refused,
            });
            fixture.work().await;
            fixture.restart().await;
            fixture.store.set(|_, _| InjectedStoreFault::Works);
            fixture.produce(4).await;
            for _ in 0..3 {
                fixture.work().await;
            }
            assert!(fixture.local_start().await >= 12, "killed at request {killed_at}");
            assert_eq!(fixture.read(0).await, (0..15).collect::<Vec<_>>(), "killed at request {killed_at}");
            let segments = fixture.segments().await;
            let offsets = |name: &String| name.rsplit('/').next().unwrap()[..23].to_owned();
            let ranges: BTreeSet<String> = segments.iter().map(offsets).collect();
            assert_eq!(ranges.len(), segments.len(), "killed at request {killed_at}, {lost:?}: {segments:?}");
            if requests.load(Ordering::Relaxed) <= killed_at {
                assert!(killed_at > 10);
                break;
            }
        }
    }
}

#[tokio::test]
async fn store_outage_loses_no_records_and_delays_only_remote_reads() {
    let mut fixture = TieredBroker::with(&[SHORT_FETCH_WAIT]).await;
    fixture.produce(8).await;
    fixture.work().await;
    assert_eq!(fixture.local_start().await, 6);
    fixture.store.set(|_, _| InjectedStoreFault::Refused);
    fixture.produce(16).await;
    fixture.work().await;
    assert_eq!(fixture.local_start().await, 6, "what is not copied stays here");
    assert_eq!(fixture.read(6).await.len(), 18);
    fixture.store.set(|_, _| InjectedStoreFault::Hangs);
    fixture.restart().await;
    // The consumer gets an empty response, and would retry.
    let data = fixture.fetch(0).await;
    assert_eq!((data.error_code, data.records.unwrap().is_empty()), (ErrorCode::NONE, true));
    assert_eq!(fixture.read(6).await.len(), 18);
    fixture.store.set(|_, _| InjectedStoreFault::Works);
    fixture.restart().await;
    fixture.work().await;
    fixture.work().await;
    assert!(fixture.local_start().await >= 21);
    assert_eq!(fixture.read(0).await.len(), 24);
}

#[tokio::test]
async fn single_broker_with_lost_log_resumes_after_remote_records() {
    for keeps_directory in [false, true] {
        let mut fixture = TieredBroker::new().await;
        fixture.produce(8).await;
        fixture.work().await;
        fixture.broker.take().unwrap().stop(false).await.unwrap();
        let directory = Path::new("/data/flights-0");
        for entry in fixture.fs.list(directory).unwrap().iter().filter(|entry| entry.name != "partition.metadata") {
            fixture.fs.remove_file(&directory.join(&entry.name)).unwrap();
        }
        if !keeps_directory {
            fixture.fs.remove_dir_all(directory).unwrap();
        }
        fixture.broker = Some(open(&fixture.fs, &fixture.clock, &fixture.store, &[]).await);
        // The last two records were in the open segment.
        fixture.next = 6;
        fixture.produce(1).await;
        assert_eq!(fixture.read(0).await, (0..7).collect::<Vec<_>>(), "keeps its folder: {keeps_directory}");
    }
}

#[tokio::test]
async fn slow_directory_store_is_read_through_the_cache() {
    let mut fixture = TieredBroker::with(&[("object.store.url", "file:///store"), SHORT_FETCH_WAIT]).await;
    fixture.produce(20).await;
    fixture.work().await;
    assert_eq!(fixture.read(0).await, (0..20).collect::<Vec<_>>());
    // The cache makes the second request. A third request would fail.
    let mut faults = [InjectedStoreFault::Hangs, InjectedStoreFault::Works].into_iter();
    fixture.store.set(move |_, _| faults.next().unwrap_or(InjectedStoreFault::Refused));
    assert!(fixture.fetch(0).await.records.unwrap().is_empty());
    // The first segment has three records.
    fixture.next = 3;
    for _ in 0..2 {
        assert_eq!(fixture.read(0).await, [0, 1, 2]);
    }
}

#[tokio::test]
async fn fetch_limit_below_batch_size_returns_single_batches() {
    for properties in [&[("object.store.url", "file:///store")][..], &[]] {
        let mut fixture = TieredBroker::with(properties).await;
        fixture.produce(20).await;
        fixture.work().await;
        for limit in [i32::MIN, -1, 0, 1, 61, 300_000] {
            // Include offsets that cross a segment boundary.
            for offset in 0..8 {
                let records = fixture.fetch_at_most(limit, offset).await.records.unwrap().0;
                let found: Vec<_> = batches(&records).map(|batch| batch.unwrap().base_offset()).collect();
                assert_eq!(found, [offset], "limit {limit}, {properties:?}");
            }
        }
        let remote_segments = fixture.broker().partitions.remote_segments.clone().unwrap();
        let counts = remote_segments.traffic().counts();
        assert_eq!(counts["flights"][RemoteTransferDirection::Read as usize].errors, 0, "{properties:?}");
    }
}

#[tokio::test]
async fn deleted_topic_is_removed_from_store_after_an_outage() {
    let mut fixture = TieredBroker::new().await;
    fixture.produce(8).await;
    fixture.work().await;
    assert!(!fixture.segments().await.is_empty());
    fixture.store.set(|_, _| InjectedStoreFault::Refused);
    let request = DeleteTopicsRequest { topic_names: vec!["flights".into()], timeout_ms: 30_000, ..Default::default() };
    assert_eq!(fixture.call(&request, 5).await.responses[0].error_code, ErrorCode::NONE);
    fixture.work().await;
    fixture.restart().await;
    assert!(!fixture.names().await.is_empty());
    fixture.store.set(|_, _| InjectedStoreFault::Works);
    fixture.work().await;
    assert_eq!(fixture.names().await, BTreeSet::new());
}

#[tokio::test]
async fn retention_deletes_remote_segments_and_their_offsets() {
    let mut fixture = TieredBroker::new().await;
    fixture.produce(20).await;
    fixture.work().await;
    fixture.clock.advance(Duration::from_secs(8 * 24 * 3600));
    fixture.clock.settled().await;
    fixture.work().await;
    fixture.work().await;
    assert_eq!(fixture.segments().await, BTreeSet::new());
    assert_eq!(fixture.fetch(0).await.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    fixture.produce(1).await;
    assert_eq!(fixture.read(20).await, [20]);
}

#[tokio::test]
async fn copy_quota_throttles_uploads() {
    let mut fixture = TieredBroker::with(&[("remote.log.manager.copy.max.bytes.per.second", "100000")]).await;
    fixture.produce(8).await;
    fixture.clock.advance(Duration::from_secs(31));
    fixture.clock.settled().await;
    assert_eq!(fixture.segments().await.len(), 1, "the first 900 KB are 9 seconds' worth");
    fixture.clock.advance(Duration::from_secs(10));
    fixture.clock.settled().await;
    assert_eq!(fixture.segments().await.len(), 2);
}

#[tokio::test]
async fn fetch_quota_throttles_only_remote_reads() {
    let mut fixture = TieredBroker::with(&[("remote.log.manager.fetch.max.bytes.per.second", "10000")]).await;
    fixture.produce(8).await;
    fixture.work().await;
    let has_records = async |offset| !fixture.fetch(offset).await.records.unwrap().is_empty();
    assert!(has_records(0).await);
    assert_eq!((has_records(3).await, has_records(6).await), (false, true), "only remote records are limited");
    fixture.clock.advance(Duration::from_secs(100));
    assert!(has_records(3).await);
}

#[tokio::test]
async fn max_timestamp_lookup_includes_remote_records() {
    let mut fixture = TieredBroker::new().await;
    fixture.produce(4).await;
    fixture.next = fixture.append("flights", NOW + 1_000).await + 1;
    fixture.produce(6).await;
    fixture.work().await;
    assert!(fixture.local_start().await > 4);
    assert_eq!(fixture.list_offsets(&["flights"], -3, 0).await, [(ErrorCode::NONE, 4)]);
    let newest = fixture.append("flights", NOW + 1_001).await;
    assert_eq!(fixture.list_offsets(&["flights"], -3, 0).await, [(ErrorCode::NONE, newest)]);
}

#[tokio::test]
async fn synced_segments_are_copied_before_the_next_ones_are_synced() {
    let mut fixture = TieredBroker::new().await;
    let partition = fixture.broker().open_partition("flights", 0).await.unwrap();
    let synced = |stored_end| {
        let local = super::copying::collect_log_state(&partition, Default::default(), stored_end, NOW).unwrap();
        local.segments.iter().filter(|segment| segment.is_closed).count()
    };
    fixture.produce(8).await;
    assert_eq!(synced(None), 2);
    fixture.produce(3).await;
    assert_eq!([synced(None), synced(Some(3)), synced(Some(6))], [2, 2, 3]);
}
