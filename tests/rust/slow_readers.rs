//! Tests that a client that never reads its responses affects only its own connection, and uses little broker memory.

use std::io::{ErrorKind, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::clock::ManualClock;
use strandline_log::fs::memory::MemoryFs;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::{ErrorCode, Request, encode_request};

use crate::process_isolation::{ResourceUsage, alone};
use crate::wire::Wire;

fn start(runtime: &Runtime, clock: Option<Arc<ManualClock>>) -> RunningBroker {
    let mut settings = BrokerSettings::new().with_file_system(Arc::new(MemoryFs::new()));
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", "/data");
    if let Some(clock) = clock {
        settings = settings.with_clock(clock);
    }
    runtime.block_on(RunningBroker::start(settings)).unwrap()
}

fn frame<R: Request>(request: &R, version: i16) -> Vec<u8> {
    encode_request(request, version, 7, None).unwrap().into_bytes().to_vec()
}

/// Returns a small request with a large response: all broker configs with their documentation.
fn large_response_request() -> Vec<u8> {
    let resource = DescribeConfigsResource { resource_type: 4, resource_name: "1".into(), configuration_keys: None };
    let request =
        DescribeConfigsRequest { resources: vec![resource], include_synonyms: true, include_documentation: true };
    frame(&request, 4)
}

/// Returns a long-poll fetch request, which delays all responses queued behind it.
fn waiting(topic: &str) -> Vec<u8> {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
    frame(&FetchRequest { max_wait_ms: 600_000, min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() }, 12)
}

/// Sends `request` repeatedly until the broker stops reading.
fn flood(wire: &mut Wire, request: &[u8]) {
    wire.stream.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let many = request.repeat(100);
    loop {
        match wire.stream.write_all(&many) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn unread_responses_cost_little_memory() {
    alone("slow_readers::unread_responses_cost_little_memory", || {
        let runtime = Runtime::new().unwrap();
        let broker = start(&runtime, None);
        let mut friend = Wire::connect(broker.address());
        assert_eq!(friend.create("tide"), ErrorCode::NONE);
        friend.call(&ApiVersionsRequest::default(), 3).unwrap();
        let before = ResourceUsage::now();
        let silent: Vec<Wire> = (0..20)
            .map(|n| {
                let mut wire = Wire::connect(broker.address());
                if n % 2 == 0 {
                    wire.stream.write_all(&waiting("tide")).unwrap();
                }
                flood(&mut wire, &large_response_request());
                wire
            })
            .collect();
        friend.call(&ApiVersionsRequest::default(), 3).unwrap();
        let during = ResourceUsage::now();
        println!("{before:?}, {during:?}");
        // Ten connections may buffer a megabyte of responses each, and the other ten a single response.
        assert!(during.resident_kib < before.resident_kib + 24 * 1024, "{before:?}, {during:?}");
        drop(silent);
        runtime.block_on(broker.stop()).unwrap();
    });
}

/// Advances the clock until `stop` completes, because the broker gives its clients a grace period to read. Advancing
/// any faster would reach the shutdown deadline before the logs are closed.
async fn while_time_passes<T>(clock: &ManualClock, stop: impl Future<Output = T>) -> T {
    let mut stop = std::pin::pin!(stop);
    loop {
        match tokio::time::timeout(Duration::from_millis(250), &mut stop).await {
            Ok(stopped) => return stopped,
            Err(_) => clock.advance(Duration::from_secs(1)),
        };
    }
}

#[test]
fn client_that_never_reads_does_not_block_shutdown() {
    let runtime = Runtime::new().unwrap();
    let clock = ManualClock::new(1_700_000_000_000);
    let broker = start(&runtime, Some(clock.clone()));
    let mut silent = Wire::connect(broker.address());
    flood(&mut silent, &large_response_request());
    runtime.block_on(while_time_passes(&clock, broker.stop())).unwrap();
    drop(silent);
}

#[test]
fn client_that_never_reads_is_closed_after_the_idle_timeout() {
    let runtime = Runtime::new().unwrap();
    let clock = ManualClock::new(1_700_000_000_000);
    let broker = start(&runtime, Some(clock.clone()));
    let mut silent = Wire::connect(broker.address());
    flood(&mut silent, &large_response_request());
    // The client never reads, so it can only detect the closed connection by writing. Retry, because the broker may
    // still be filling the socket buffer.
    let ended = loop {
        clock.advance(Duration::from_secs(601));
        match silent.stream.write(&[0]) {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break error.kind(),
            _ => {}
        }
    };
    assert!(matches!(ended, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{ended}");
    let mut friend = Wire::connect(broker.address());
    friend.call(&ApiVersionsRequest::default(), 3).unwrap();
    runtime.block_on(while_time_passes(&clock, broker.stop())).unwrap();
}
