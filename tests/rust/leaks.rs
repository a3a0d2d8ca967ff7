//! Tests that a stopped broker leaks no threads, file descriptors, memory maps or memory.

use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_log::fs::memory::MemoryFs;

use crate::process_isolation::{ResourceUsage, alone};
use crate::wire::{Wire, batch};

/// The total number of brokers. The first `WARM_UP` run before the baseline measurement, to fill pools and allocator
/// arenas.
const BROKERS: u64 = 1000;
const WARM_UP: u64 = 100;

/// Returns how many brokers to start. `make test-all` starts 30% of [`BROKERS`], and `make soak` at most all of them.
fn broker_count() -> u64 {
    strandline_common::soak::seeds("STRANDLINE_BROKERS", BROKERS).clamp(3 * WARM_UP, BROKERS)
}

fn runtime() -> Runtime {
    // Limit the blocking threads. Otherwise tokio keeps its peak number of them, which makes the thread count unstable.
    Builder::new_multi_thread().worker_threads(2).max_blocking_threads(4).enable_all().build().unwrap()
}

fn settings(dir: &str) -> BrokerSettings {
    let mut settings = BrokerSettings::new().without_sync();
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", dir);
    settings
}

/// Starts a broker, creates a topic, writes and reads a record, and stops the broker while a client is still connected.
fn start_use_and_stop(runtime: &Runtime, settings: BrokerSettings) {
    let broker = runtime.block_on(RunningBroker::start(settings)).unwrap();
    let mut wire = Wire::connect(broker.address());
    assert_eq!(wire.create("tide").code(), 0);
    assert_eq!(wire.produce("tide", batch(&["ebb"])).error_code.code(), 0);
    assert_eq!(wire.fetch("tide", 0).1, ["ebb"]);
    let broker_itself = Arc::downgrade(broker.broker());
    runtime.block_on(broker.stop()).unwrap();
    assert!(wire.read_to_end().is_empty());
    assert_eq!(broker_itself.strong_count(), 0, "somebody still holds the broker");
}

/// Starts and stops many brokers, and checks that resource usage has not grown since the warm-up.
fn assert_no_leaks(mut settings: impl FnMut() -> (BrokerSettings, Option<tempfile::TempDir>)) {
    let runtime = runtime();
    let brokers = broker_count();
    let mut before = None;
    for count in 0..brokers {
        if count == WARM_UP {
            before = Some(ResourceUsage::now());
        }
        let (settings, dir) = settings();
        start_use_and_stop(&runtime, settings);
        drop(dir);
    }
    let before = before.unwrap();
    let after = ResourceUsage::now();
    println!("after {WARM_UP}: {before:?}\nafter {brokers}: {after:?}");
    // The number of blocking threads varies a little. Leaking one thread per broker would exceed this limit.
    assert!(after.threads <= before.threads + 8, "threads: {before:?}, {after:?}");
    assert!(after.files <= before.files, "files: {before:?}, {after:?}");
    // The number of allocator arenas varies. Leaking one map per broker would exceed these limits, and so would 10 KiB
    // per broker in a full run.
    assert!(after.maps <= before.maps + 50, "maps: {before:?}, {after:?}");
    assert!(after.resident_kib <= before.resident_kib + 8 * 1024, "memory: {before:?}, {after:?}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn a_thousand_brokers_on_disk_leave_nothing_behind() {
    alone("leaks::a_thousand_brokers_on_disk_leave_nothing_behind", || {
        assert_no_leaks(|| {
            let dir = tempfile::tempdir().unwrap();
            (settings(dir.path().to_str().unwrap()), Some(dir))
        });
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn a_thousand_brokers_in_memory_leave_nothing_behind() {
    alone("leaks::a_thousand_brokers_in_memory_leave_nothing_behind", || {
        assert_no_leaks(|| (settings("/data").with_file_system(Arc::new(MemoryFs::new())), None));
    });
}
