//! Tests of Iceberg tables in a running broker, with faults injected into the object store.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;
use strandline_broker::{Broker, BrokerOptions, Listener};
use strandline_common::clock::{Clock, ManualClock, SystemClock};
use strandline_common::transport::TcpTransport;
use strandline_config::ConfigValues;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::encode_request;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_store::Store;
use strandline_store::faulty::{FaultyStore, InjectedStoreFault};
use tokio::sync::mpsc;

/// Runs `work`, and panics if it takes more than 20 seconds, which means that it is blocked on the store.
async fn within_timeout<T>(work: impl Future<Output = T>) -> T {
    let clock = SystemClock::shared();
    tokio::select! {
        result = work => result,
        () = clock.sleep(Duration::from_secs(20)) => panic!("it waits for the store"),
    }
}

/// Starts a broker with an Iceberg-enabled topic that contains one record.
async fn with_a_table(clock: &Arc<ManualClock>, store: &FaultyStore) -> Arc<Broker> {
    let options = BrokerOptions {
        properties: Arc::new(
            ConfigValues::broker([("log.dirs", "/data"), ("object.store.url", "memory://")]).unwrap().0,
        ),
        clock: clock.clone(),
        socket_clock: SystemClock::shared(),
        transport: TcpTransport::shared(),
        metrics: Metrics::default(),
        file_system: Arc::new(MemoryFs::new()),
        is_durable: false,
        cluster_id: None,
        controller_listener: None,
        voters: Vec::new(),
        iceberg_sink_factory: Some(crate::PROVIDER),
        object_store: Some(Store::over(Arc::new(store.clone()), Default::default(), "faulty")),
    };
    let broker = Broker::open(options).await.unwrap();
    let endpoint = BrokerEndpoint { name: "PLAINTEXT".into(), host: "h".into(), port: 9092, security_protocol: 0 };
    broker.join(vec![endpoint]).await.unwrap();
    let configs = vec![CreatableTopicConfig { name: "iceberg.mode".into(), value: Some("key_value".into()) }];
    let topic =
        CreatableTopic { name: "t".into(), num_partitions: 1, replication_factor: 1, configs, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let connection = broker.connect((Ipv4Addr::LOCALHOST, 1).into(), Listener::Client, "PLAINTEXT".into());
    broker.handle(&connection, encode_request(&request, 7, 1, None).unwrap().into_bytes().slice(4..)).await;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(clock.now(), None, Some(b"value"), std::iter::empty());
    broker.open_partition("t", 0).await.unwrap().append(builder.build().unwrap(), clock.now()).unwrap();
    broker
}

#[tokio::test]
async fn broker_shuts_down_while_a_table_upload_hangs() {
    for (file, is_killed) in [(".parquet", true), (".parquet", false), (".avro", false), (".metadata.json", false)] {
        let clock = ManualClock::new(1_700_000_000_000);
        let store = FaultyStore::over(Arc::new(InMemory::new()));
        let broker = with_a_table(&clock, &store).await;
        let (requested, mut requests) = mpsc::unbounded_channel();
        store.set(move |_, path| {
            if path.as_ref().ends_with(file) {
                requested.send(()).map_or(InjectedStoreFault::Refused, |()| InjectedStoreFault::Hangs)
            } else {
                InjectedStoreFault::Works
            }
        });
        clock.advance(Duration::from_secs(61));
        within_timeout(requests.recv()).await;
        if is_killed { within_timeout(broker.kill()).await } else { within_timeout(broker.stop(false)).await.unwrap() }
    }
}
