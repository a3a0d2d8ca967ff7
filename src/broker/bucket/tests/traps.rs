//! Tests the real client and upload rounds against individual store faults and damaged objects.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::ObjectStore;
use parking_lot::Mutex;
use strandline_common::clock::{Clock, ManualClock};
use strandline_log::fs::{FileSystem, FsyncMode, OpenMode, RemoteFs, replace_file};
use strandline_store::faulty::InjectedStoreFault;

use super::{Fixture, append, content, path, store, wait};
use crate::{BucketErrorKind, ObjectStoreFs};

const MIB: usize = 1 << 20;
const FIRST_CHECKPOINT: &str = "journal/0000000001-0000000000.checkpoint";

/// Runs `work` while fast-forwarding the fixture's clock. Returns the result and the simulated time that elapsed.
fn with_fast_clock<T: Send>(site: &mut Fixture, work: impl FnOnce(&Fixture) -> T + Send) -> (T, Duration) {
    let clock = ManualClock::new(0);
    site.options.clock = clock.clone();
    std::thread::scope(|scope| {
        let working = scope.spawn(|| work(site));
        while !working.is_finished() {
            clock.advance(Duration::from_millis(100));
            std::thread::yield_now();
        }
        (working.join().unwrap(), clock.monotonic())
    })
}

/// Starts counting store requests of the given type, such as `get` or `put`.
pub(super) fn count(site: &Fixture, name: &'static str) -> Arc<AtomicUsize> {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    site.faulty.set(move |request, _| {
        counted.fetch_add((request == name).into(), Relaxed);
        InjectedStoreFault::Works
    });
    count
}

#[test]
fn paused_writer_is_fenced_even_after_successors_collect_garbage() {
    let site = Fixture::new();
    let paused = site.open();
    store(&paused, "log", b"first").unwrap();
    for _ in 0..2 {
        site.open().close_blocking().unwrap();
    }
    assert!(site.names("journal").iter().all(|name| name.starts_with("journal/0000000003")));
    let error = store(&paused, "log", b" and late").unwrap_err().to_string();
    assert!(error.starts_with("s3://shop/events was taken over by host "), "{error}");
    assert_eq!(content(site.open().as_ref(), "log").unwrap().unwrap(), b"first");
}

#[test]
fn claim_with_lost_response_uses_only_one_epoch() {
    let site = Fixture::new();
    let mut is_first = true;
    site.faulty.set(move |request, _| {
        if request == "put" && std::mem::take(&mut is_first) {
            InjectedStoreFault::AnswerLost
        } else {
            InjectedStoreFault::Works
        }
    });
    site.open();
    assert_eq!(site.names("writers"), ["writers/0000000001"]);
}

#[test]
fn takeover_succeeds_while_the_old_broker_keeps_writing() {
    let site = Fixture::new();
    let running = site.open();
    let writes = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while store(&running, "log", b"x").is_ok() {
                writes.fetch_add(1, Relaxed);
            }
        });
        wait(running.stored()).unwrap();
        let successor = site.open();
        let loaded = content(successor.as_ref(), "log").unwrap().unwrap_or_default();
        assert!(matches!(wait(running.failed()).unwrap().cause, BucketErrorKind::TakenOver { .. }));
        assert!(loaded.len() >= writes.load(Relaxed));
    });
    assert_eq!(site.names("writers").len(), 2);
}

#[test]
fn store_errors_never_look_like_a_missing_or_short_file() {
    let mut site = Fixture::new();
    let first = site.open();
    append(first.as_ref(), "other", b"small");
    store(&first, "log", &vec![7; 2 * MIB]).unwrap();
    first.close_blocking().unwrap();
    with_fast_clock(&mut site, |site| {
        let bucket = site.reader();
        let failure = || content(bucket.as_ref(), "log").unwrap_err();
        site.faulty.set(|_, _| InjectedStoreFault::Refused);
        assert_eq!(failure().kind(), io::ErrorKind::Other);
        site.faulty.set(|_, _| InjectedStoreFault::Works);
        let chunk = site.names("chunks").remove(0);
        site.put(&chunk, b"other bytes");
        assert!(failure().to_string().contains(&format!("{chunk} of log failed its CRC check")));
        site.delete(&chunk);
        assert!(failure().to_string().contains(&format!("{chunk} of log is missing")));
        assert_eq!(failure().kind(), io::ErrorKind::Other);
        assert_eq!(content(bucket.as_ref(), "other").unwrap().unwrap(), b"small");
    });
}

#[test]
fn open_rejects_damaged_journal_and_writes_only_its_claim() {
    type Damage = fn(&Fixture);
    let damages: [(Damage, &str); 4] = [
        (
            |site| site.delete("journal/0000000001-0000000001.changes"),
            "the object before journal/0000000001-0000000002",
        ),
        (|site| site.delete(FIRST_CHECKPOINT), "the object before journal/0000000001-0000000001"),
        (|site| site.put(FIRST_CHECKPOINT, b"SLBJ and other bytes"), "0000000000.checkpoint failed its CRC check"),
        (|site| site.names("journal").iter().for_each(|name| site.delete(name)), "but no checkpoint"),
    ];
    for (damage, expected) in damages {
        let site = Fixture::new();
        let first = site.open();
        store(&first, "log", &vec![7; MIB]).unwrap();
        store(&first, "log", b"more").unwrap();
        first.kill();
        damage(&site);
        let before = [site.names("journal"), site.names("chunks")];
        let error = site.try_open().unwrap_err().to_string();
        assert!(error.contains(expected) && error.ends_with("no lifecycle rule expires objects here"), "{error}");
        assert_eq!([site.names("journal"), site.names("chunks")], before);
    }
}

#[test]
fn open_rejects_foreign_prefix_and_never_deletes_foreign_objects() {
    let site = Fixture::new();
    site.put("notes.txt", b"mine");
    assert_eq!(site.try_open().unwrap_err().cause, BucketErrorKind::Foreign("notes.txt".to_owned()));
    assert_eq!(site.names(""), ["notes.txt"]);
    site.delete("notes.txt");
    site.open().close_blocking().unwrap();
    site.put("chunks/notes.txt", b"mine");
    site.open().close_blocking().unwrap();
    assert_eq!(site.names("chunks"), ["chunks/notes.txt"]);
}

#[test]
fn idle_broker_detects_takeover_or_deleted_claim() {
    let (causes, _) = with_fast_clock(&mut Fixture::new(), |site| {
        let first = site.open();
        let second = site.open();
        let fenced = wait(first.failed()).unwrap().cause;
        site.delete("writers/0000000002");
        (fenced, wait(second.failed()).unwrap().cause)
    });
    assert!(matches!(causes, (BucketErrorKind::TakenOver { .. }, BucketErrorKind::Replaced)), "{causes:?}");
}

#[test]
fn store_outage_fails_startup_and_stops_broker_after_timeout() {
    for fault in [InjectedStoreFault::Refused, InjectedStoreFault::Hangs] {
        let mut site = Fixture::new();
        let ((), elapsed) = with_fast_clock(&mut site, |site| {
            let bucket = site.open();
            store(&bucket, "log", b"kept").unwrap();
            site.faulty.set(move |_, _| fault);
            let error = store(&bucket, "log", b" and not").unwrap_err().to_string();
            assert!(
                error.contains("could not be written for 100 s, and nothing that was acknowledged is lost"),
                "{error}"
            );
            assert!(matches!(site.try_open().unwrap_err().cause, BucketErrorKind::Failed(_)));
            site.faulty.set(|_, _| InjectedStoreFault::Works);
            assert_eq!(content(site.open().as_ref(), "log").unwrap().unwrap(), b"kept");
        });
        assert!(elapsed >= Duration::from_secs(100));
    }
}

#[test]
fn startup_waits_30_seconds_for_a_listing() {
    let mut site = Fixture::new();
    site.faulty.set(|_, _| InjectedStoreFault::Hangs);
    let (error, _) = with_fast_clock(&mut site, |site| site.try_open().unwrap_err().to_string());

    let (_, waited) = error.split_once("did not respond within ").unwrap();
    let seconds: u64 = waited.split(' ').next().unwrap().parse().unwrap();
    assert!(seconds >= 30, "{error}");
}

#[test]
fn reader_warns_that_unfinished_takeover_may_drop_last_round() {
    let mut site = Fixture::new();
    store(&site.open(), "log", b"first").unwrap();
    site.put("writers/0000000002", br#"{"host": "web-2", "time": 0}"#);
    let writes = count(&site, "put");
    let (read, _) = with_fast_clock(&mut site, |site| ObjectStoreFs::read(site.options.clone()));
    let (bucket, note) = read.unwrap().unwrap();
    assert!(note.unwrap().starts_with("a broker on host web-2 started a takeover"));
    assert_eq!(content(bucket.as_ref(), "log").unwrap().unwrap(), b"first");
    assert_eq!(writes.load(Relaxed), 0);
}

#[test]
fn identical_rewrites_and_local_only_files_are_not_uploaded() {
    let site = Fixture::new();
    let bucket = site.open();
    let replace = |name| {
        replace_file(bucket.as_ref(), &path(name), b"0\n", FsyncMode::Synced).unwrap();
        wait(bucket.stored()).unwrap();
    };
    let writes = count(&site, "put");
    replace("log-start-offset-checkpoint");
    replace("log-start-offset-checkpoint");
    replace("recovery-point-offset-checkpoint");
    assert_eq!(writes.load(Relaxed), 1);
}

#[test]
fn garbage_collection_removes_duplicate_and_deleted_data() {
    let site = Fixture::new();
    let bucket = site.open();
    store(&bucket, "removed", &vec![1; 3 * MIB]).unwrap();
    for _ in 0..2 * 256 {
        store(&bucket, "kept", &[2; 2048]).unwrap();
    }
    bucket.remove_file(&path("removed")).unwrap();
    bucket.close_blocking().unwrap();
    let objects: Vec<_> = wait(site.objects.list(None).try_collect()).unwrap();
    let bytes: u64 = objects.iter().map(|object| object.size).sum();
    assert!((MIB..MIB + 4096).contains(&(bytes as usize)) && objects.len() < 10, "{objects:?}");
}

#[test]
fn scan_larger_than_cache_downloads_each_chunk_once() {
    let mut site = Fixture::new();
    let names: Vec<String> = (0..40).map(|number| format!("{number:02}.log")).collect();
    let first = site.open();
    for (name, number) in names.iter().zip(0..) {
        append(first.as_ref(), name, &vec![number; MIB]);
    }
    first.close_blocking().unwrap();
    site.options.cache_bytes = 12 * MIB as u64;
    let bucket = site.reader();
    let reads = count(&site, "get");
    for (name, number) in names.iter().zip(0..) {
        assert!(content(bucket.as_ref(), name).unwrap().unwrap() == vec![number; MIB]);
        assert!(bucket.shared.cache.bytes.load(Relaxed) <= 16 * MIB as u64);
    }
    assert_eq!(reads.load(Relaxed), names.len());
}

#[test]
fn upload_backlog_blocks_compaction_before_rejecting_producers() {
    let site = Fixture::new();
    let bucket = site.open();
    let is_released = AtomicBool::new(false);
    site.faulty.set(|request, _| if request == "put" { InjectedStoreFault::Waits } else { InjectedStoreFault::Works });
    append(bucket.as_ref(), "0.log", &vec![0; 33 * MIB]);
    std::thread::scope(|scope| {
        let copying = scope.spawn(|| {
            let copy = bucket.open(&path("1.log.cleaned"), OpenMode::Fresh).unwrap();
            copy.write_at(0, &mut [IoSlice::new(b"compacted")]).unwrap();
            is_released.load(Relaxed)
        });
        assert!(!bucket.is_behind());
        append(bucket.as_ref(), "0.log", &vec![0; 96 * MIB]);
        assert!(bucket.is_behind());
        is_released.store(true, Relaxed);
        site.faulty.release();
        assert!(copying.join().unwrap());
    });
    wait(bucket.stored()).unwrap();
    assert!(!bucket.is_behind());
    let objects: Vec<_> = wait(site.objects.list(None).try_collect()).unwrap();
    assert_eq!(objects.iter().map(|object| object.size).max(), Some(8 * MIB as u64));
}

#[test]
fn a_reader_distinguishes_a_removed_file_from_damage() {
    let site = Fixture::new();
    let writer = site.open();
    store(&writer, "log", &vec![7; MIB]).unwrap();
    let reader = site.reader();
    writer.remove_file(&path("log")).unwrap();
    writer.close_blocking().unwrap();
    let error = content(reader.as_ref(), "log").unwrap_err().to_string();
    assert!(error.contains("its broker removed log through retention"), "{error}");
}

#[test]
fn a_cancelled_startup_claims_nothing() {
    let site = Fixture::new();
    let cancel = site.options.cancel.clone();
    site.faulty.set(move |_, _| {
        cancel.begin();
        InjectedStoreFault::Hangs
    });
    assert_eq!(site.try_open().unwrap_err().cause, BucketErrorKind::Closed);
    assert!(site.names("writers").is_empty());
}

#[test]
fn round_requested_during_pre_upload_hook_gets_another_round() {
    let bucket = Fixture::new().open();
    let (sender, confirmations) = std::sync::mpsc::channel();
    let late_writer = Mutex::new(Some(bucket.clone()));
    bucket.before_each_round(Box::new(move || {
        if let Some(bucket) = late_writer.lock().take() {
            append(&*bucket, "log", b"late");
            bucket.request_round();
        }
        let sender = sender.clone();
        Box::new(move || sender.send(()).unwrap())
    }));

    bucket.request_round();
    let timeout = Duration::from_secs(20);
    confirmations.recv_timeout(timeout).expect("the first round was not confirmed");
    confirmations.recv_timeout(timeout).expect("no round confirmed the late append");
}
