//! Feeds the input, as one connection's request frames, to a complete broker with an in-memory disk.
//!
//! For any input, the broker must shut down cleanly and then restart from the same disk.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use strandline_broker::{Broker, BrokerOptions, Listener, ResponseAction};
use strandline_common::clock::ManualClock;
use strandline_common::transport::TcpTransport;
use strandline_config::ConfigValues;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::Str;
use tokio::runtime::{Builder, Runtime};

use crate::within;

/// How long to wait for a response. A request that takes longer is assumed to be waiting for other requests or for the
/// clock.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(5);
/// The memory limit for a broker and its requests. The most expensive request creates a topic with many partitions.
const MEMORY_LIMIT: usize = 128 << 20;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let runtime = RUNTIME
        .get_or_init(|| Builder::new_current_thread().max_blocking_threads(2).enable_all().build().expect("a runtime"));
    within(MEMORY_LIMIT, || runtime.block_on(serve_and_restart(bytes)));
}

async fn serve_and_restart(mut bytes: &[u8]) {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(1_700_000_000_000);
    let broker = open(&fs, &clock).await;
    let connection = broker.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), Listener::Client, Str::default());
    let mut waiting = Vec::new();
    while let [a, b, c, d, rest @ ..] = bytes {
        let length = (u32::from_be_bytes([*a, *b, *c, *d]) as usize).min(rest.len());
        let (frame, remaining) = rest.split_at(length);
        bytes = remaining;
        let mut reply = broker.handle(&connection, Bytes::copy_from_slice(frame));
        match tokio::time::timeout(RESPONSE_TIMEOUT, &mut reply).await {
            // The client cannot send more requests on a closed connection.
            Ok(ResponseAction::Close(reason)) => {
                assert!(!reason.is_empty());
                break;
            }
            Ok(_) => {}
            Err(_) => waiting.push(reply),
        }
    }
    if !waiting.is_empty() {
        clock.advance(Duration::from_secs(3600));
        for reply in waiting {
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, reply).await;
        }
    }
    broker.stop(false).await.expect("a disk without faults lets it stop cleanly");
    drop(broker);
    let broker = open(&fs, &clock).await;
    broker.stop(false).await.expect("and the next one too");
}

async fn open(fs: &MemoryFs, clock: &Arc<ManualClock>) -> Arc<Broker> {
    static PROPERTIES: OnceLock<Arc<ConfigValues>> = OnceLock::new();
    let properties = PROPERTIES.get_or_init(|| {
        let given =
            [("log.dirs", "/data"), ("group.initial.rebalance.delay.ms", "0"), ("offsets.topic.num.partitions", "2")];
        Arc::new(ConfigValues::broker(given).expect("good properties").0)
    });
    let options = BrokerOptions {
        properties: properties.clone(),
        clock: clock.clone(),
        socket_clock: clock.clone(),
        transport: TcpTransport::shared(),
        metrics: Metrics::default(),
        file_system: Arc::new(fs.clone()),
        is_durable: false,
        cluster_id: None,
        controller_listener: None,
        voters: Vec::new(),
        iceberg_sink_factory: Some(strandline_iceberg_sink::PROVIDER),
        object_store: None,
    };
    let broker = Broker::open(options).await.expect("what a broker left, a broker opens");
    let endpoint =
        BrokerEndpoint { name: "PLAINTEXT".into(), host: "localhost".into(), port: 9092, security_protocol: 0 };
    broker.join(vec![endpoint]).await.expect("it can be told its address");
    broker
}
