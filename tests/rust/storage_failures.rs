//! Tests for disk failures. A full or read-only disk rejects writes but serves reads, and accepts writes again once it
//! recovers. An unreadable disk rejects reads. If a crash interrupts a shutdown, the clean shutdown marker exists only
//! if no data can be lost.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::runtime::Runtime;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_log::fs::FileSystem;
use strandline_log::fs::faulty::{DiskFault, DiskFaultKind, DiskFaults};
use strandline_log::fs::memory::{MemoryFs, MemoryFsFault, choices};
use strandline_protocol::ErrorCode;

use crate::wire::{Wire, batch};

fn start(runtime: &Runtime, fs: &MemoryFs) -> RunningBroker {
    let mut settings = BrokerSettings::new().with_file_system(Arc::new(fs.clone()));
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", "/data");
    runtime.block_on(RunningBroker::start(settings)).unwrap()
}

/// Makes all subsequent writes fail. The first failed write still stores `written` bytes.
fn fail(fs: &MemoryFs, kind: io::ErrorKind, partial_write_bytes: usize) {
    fs.fail_at(Some(MemoryFsFault { at: fs.operations(), kind, is_permanent: true, partial_write_bytes }));
}

fn check_write_failure_and_recovery(kind: io::ErrorKind, written: usize) {
    let runtime = Runtime::new().unwrap();
    let fs = MemoryFs::new();
    let broker = start(&runtime, &fs);
    let mut wire = Wire::connect(broker.address());
    assert_eq!(wire.create("tide"), ErrorCode::NONE);
    assert_eq!(wire.produce("tide", batch(&["ebb"])).error_code, ErrorCode::NONE);

    fail(&fs, kind, written);
    for _ in 0..3 {
        let answer = wire.produce("tide", batch(&["lost"]));
        assert_eq!(answer.error_code, ErrorCode::KAFKA_STORAGE_ERROR, "{:?}", answer.error_message);
        assert_eq!(wire.fetch("tide", 0), (ErrorCode::NONE, vec!["ebb".to_owned()]));
    }
    assert_eq!(wire.create("another"), ErrorCode::KAFKA_STORAGE_ERROR);

    fs.fail_at(None);
    let answer = wire.produce("tide", batch(&["flow"]));
    assert_eq!((answer.error_code, answer.base_offset), (ErrorCode::NONE, 1), "{:?}", answer.error_message);
    assert_eq!(wire.fetch("tide", 0), (ErrorCode::NONE, vec!["ebb".to_owned(), "flow".to_owned()]));
    assert_eq!(wire.create("another"), ErrorCode::NONE);
    runtime.block_on(broker.stop()).unwrap();

    // The rejected records do not reappear after a restart.
    let broker = start(&runtime, &fs);
    let mut wire = Wire::connect(broker.address());
    assert_eq!(wire.fetch("tide", 0), (ErrorCode::NONE, vec!["ebb".to_owned(), "flow".to_owned()]));
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn unreadable_disk_rejects_reads_but_accepts_writes() {
    let runtime = Runtime::new().unwrap();
    let faults = DiskFaults::default();
    let mut settings = BrokerSettings::new().with_file_system(faults.wrap(Arc::new(MemoryFs::new())));
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", "/data");
    let broker = runtime.block_on(RunningBroker::start(settings)).unwrap();
    let mut wire = Wire::connect(broker.address());
    assert_eq!(wire.create("tide"), ErrorCode::NONE);
    assert_eq!(wire.produce("tide", batch(&["ebb"])).error_code, ErrorCode::NONE);
    faults.set(vec![DiskFault { breakage: DiskFaultKind::Reads, names: Some("tide-0/*".to_owned()), times: None }]);
    for _ in 0..3 {
        assert_eq!(wire.fetch("tide", 0), (ErrorCode::KAFKA_STORAGE_ERROR, Vec::new()));
    }
    assert_eq!(wire.produce("tide", batch(&["flow"])).error_code, ErrorCode::NONE);
    assert_eq!(broker.exit_reason(), None, "there is nobody else");
    faults.set(Vec::new());
    assert_eq!(wire.fetch("tide", 0), (ErrorCode::NONE, vec!["ebb".to_owned(), "flow".to_owned()]));
    runtime.block_on(broker.stop()).unwrap();
}

#[test]
fn full_disk_rejects_writes_until_space_is_available() {
    check_write_failure_and_recovery(io::ErrorKind::StorageFull, 0);
}

#[test]
fn disk_full_in_mid_batch_leaves_no_partial_batch() {
    check_write_failure_and_recovery(io::ErrorKind::StorageFull, 20);
}

#[test]
fn read_only_disk_rejects_writes_until_it_is_writable() {
    check_write_failure_and_recovery(io::ErrorKind::ReadOnlyFilesystem, 0);
}

#[test]
fn clean_shutdown_marker_is_written_after_all_logs_are_synced() {
    let runtime = Runtime::new().unwrap();
    let fs = MemoryFs::new();
    let broker = start(&runtime, &fs);
    let mut wire = Wire::connect(broker.address());
    // Create more logs than the broker syncs individually.
    let topics: Vec<String> = (0..40).map(|n| format!("tide-{n}")).collect();
    for topic in &topics {
        assert_eq!(wire.create(topic), ErrorCode::NONE);
        assert_eq!(wire.produce(topic, batch(&["ebb", "flow"])).error_code, ErrorCode::NONE);
    }
    let begin = fs.operations();
    runtime.block_on(broker.stop()).unwrap();
    let end = fs.operations();
    let mut clean = 0;
    for at in (begin..end - 20).step_by(97).chain(end - 20..=end) {
        let image = fs.crash(at, &mut choices(at as u64));
        let marked = image.stat(Path::new("/data/.kafka_cleanshutdown")).unwrap().is_some();
        let broker = start(&runtime, &image);
        let mut wire = Wire::connect(broker.address());
        for topic in topics.iter().filter(|_| marked) {
            let whole = (ErrorCode::NONE, vec!["ebb".to_owned(), "flow".to_owned()]);
            assert_eq!(wire.fetch(topic, 0), whole, "{topic} at {at} of {begin}..{end}");
        }
        clean += usize::from(marked);
        runtime.block_on(broker.stop()).unwrap();
    }
    assert!(clean > 0);
}
