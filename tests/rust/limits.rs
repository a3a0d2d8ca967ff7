//! Tests for the connection limits and the request memory limit, over real sockets.

use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_log::fs::memory::MemoryFs;
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::{ErrorCode, encode_request};

use crate::wire::Wire;

fn start(runtime: &Runtime, configs: &[(&str, &str)]) -> RunningBroker {
    let mut settings = BrokerSettings::new().with_file_system(Arc::new(MemoryFs::new()));
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", "/data");
    for (key, value) in configs {
        settings.set(key, value);
    }
    runtime.block_on(RunningBroker::start(settings)).unwrap()
}

fn round_trip(wire: &mut Wire) {
    wire.call(&ApiVersionsRequest::default(), 0).unwrap();
}

/// Sets a config for all brokers.
fn set(wire: &mut Wire, key: &str, value: &str) {
    let config = AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.into()) };
    let resource = AlterConfigsResource { resource_type: 4, configs: vec![config], ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    assert_eq!(wire.call(&request, 1).unwrap().responses[0].error_code, ErrorCode::NONE);
}

/// Sends a request without waiting for its response.
fn send(wire: &mut Wire) {
    let frame = encode_request(&ApiVersionsRequest::default(), 0, 7, None).unwrap();
    wire.stream.write_all(&frame.into_bytes()).unwrap();
}

/// Returns whether a response arrives within 50 ms.
fn is_answered(wire: &mut Wire) -> bool {
    wire.stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let read = wire.stream.peek(&mut [0]);
    wire.stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    match read {
        Ok(bytes) => bytes == 1,
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => false,
        Err(error) => panic!("{error}"),
    }
}

/// Reads the response to a request from [`send`].
fn receive(wire: &mut Wire) {
    let mut length = [0; 4];
    wire.stream.read_exact(&mut length).unwrap();
    let mut frame = vec![0; i32::from_be_bytes(length) as usize];
    wire.stream.read_exact(&mut frame).unwrap();
    assert_eq!(frame[..4], 7i32.to_be_bytes());
}

#[test]
fn connection_over_max_connections_waits_for_a_free_slot() {
    let runtime = Runtime::new().unwrap();
    let broker = start(&runtime, &[("max.connections", "2")]);
    let mut first = Wire::connect(broker.address());
    let mut second = Wire::connect(broker.address());
    round_trip(&mut first);
    round_trip(&mut second);
    let mut third = Wire::connect(broker.address());
    send(&mut third);
    assert!(!is_answered(&mut third));
    drop(first);
    receive(&mut third);
    round_trip(&mut second);
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn max_connections_can_change_at_runtime() {
    let runtime = Runtime::new().unwrap();
    let broker = start(&runtime, &[("max.connections", "2")]);
    let mut first = Wire::connect(broker.address());
    let mut second = Wire::connect(broker.address());
    round_trip(&mut first);
    round_trip(&mut second);
    let mut third = Wire::connect(broker.address());
    send(&mut third);
    assert!(!is_answered(&mut third));
    set(&mut first, "max.connections", "3");
    receive(&mut third);
    round_trip(&mut second);
    // Lowering the limit closes the connection that has been idle longest, which is the third.
    set(&mut first, "max.connections", "2");
    assert!(third.read_to_end().is_empty());
    round_trip(&mut first);
    round_trip(&mut second);
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn connection_over_the_per_ip_limit_is_closed_immediately() {
    let runtime = Runtime::new().unwrap();
    let broker = start(&runtime, &[("max.connections.per.ip", "2")]);
    let mut first = Wire::connect(broker.address());
    let mut second = Wire::connect(broker.address());
    round_trip(&mut first);
    round_trip(&mut second);
    assert!(Wire::connect(broker.address()).read_to_end().is_empty());
    set(&mut first, "max.connections.per.ip", "3");
    let mut third = Wire::connect(broker.address());
    round_trip(&mut third);
    // A lower limit applies only to new connections.
    set(&mut first, "max.connections.per.ip", "1");
    round_trip(&mut third);
    assert!(Wire::connect(broker.address()).read_to_end().is_empty());
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn socket_reads_pause_when_request_memory_is_exhausted() {
    const MOST: usize = 1 << 20;
    let runtime = Runtime::new().unwrap();
    let limit = MOST.to_string();
    let broker = start(&runtime, &[("socket.request.max.bytes", &limit), ("queued.max.request.bytes", &limit)]);
    let mut greedy = Wire::connect(broker.address());
    let mut patient = Wire::connect(broker.address());
    round_trip(&mut greedy);
    round_trip(&mut patient);
    // An `ApiVersions` request, padded to the limit with bytes that the broker ignores. Its last byte is withheld for
    // now.
    let mut frame = encode_request(&ApiVersionsRequest::default(), 0, 7, None).unwrap().into_bytes().to_vec();
    frame.resize(4 + MOST, 0);
    frame[..4].copy_from_slice(&(MOST as i32).to_be_bytes());
    let (last, all_but_last) = frame.split_last().unwrap();
    greedy.stream.write_all(all_but_last).unwrap();
    assert!(!is_answered(&mut greedy));
    send(&mut patient);
    assert!(!is_answered(&mut patient));
    greedy.stream.write_all(&[*last]).unwrap();
    receive(&mut greedy);
    receive(&mut patient);
    // Closing a connection in the middle of a frame releases the frame's memory.
    greedy.stream.write_all(all_but_last).unwrap();
    drop(greedy);
    round_trip(&mut patient);
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn per_ip_override_takes_precedence_over_the_per_ip_limit() {
    let runtime = Runtime::new().unwrap();
    let overrides = [("max.connections.per.ip", "1"), ("max.connections.per.ip.overrides", "192.0.2.1:9, 127.0.0.1:2")];
    let broker = start(&runtime, &overrides);
    let mut first = Wire::connect(broker.address());
    let mut second = Wire::connect(broker.address());
    round_trip(&mut first);
    round_trip(&mut second);
    assert!(Wire::connect(broker.address()).read_to_end().is_empty());
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn connections_over_the_creation_rate_are_delayed() {
    let runtime = Runtime::new().unwrap();
    let broker = start(&runtime, &[("max.connection.creation.rate", "2")]);
    let begun = Instant::now();
    // The burst allowance is 20 connections. The broker accepts one more, and then pauses for half a second.
    let open = (0..22).map(|_| {
        let mut wire = Wire::connect(broker.address());
        round_trip(&mut wire);
        wire
    });
    assert_eq!(open.collect::<Vec<_>>().len(), 22);
    assert!(begun.elapsed() >= Duration::from_millis(500), "{:?}", begun.elapsed());
    runtime.block_on(broker.stop()).unwrap();
}
