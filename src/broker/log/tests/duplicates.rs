//! Tests that retries of a producer's in-flight batches are detected as duplicates across restarts, rolls and
//! truncations.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::fs::memory::MemoryFs;
use crate::producer_history;

/// The timestamp of backfilled records.
const LONG_AGO: Timestamp = 1_357_000_000_000;

struct ProducerFixture {
    fs: SharedFs,
    log: Log,
    timestamp: Timestamp,
    leader_epoch: i32,
}

impl ProducerFixture {
    /// Creates a log that contains one producer's batches 0 to 9, with two records each.
    fn new(timestamp: Timestamp) -> ProducerFixture {
        let memory = MemoryFs::new();
        memory.set_now(NOW);
        let fs: SharedFs = Arc::new(memory);
        let mut fixture = ProducerFixture { log: open(&fs, small()).0, fs, timestamp, leader_epoch: 0 };
        fixture.send(0..10, false);
        fixture
    }

    fn send(&mut self, batches: Range<i32>, are_duplicates: bool) {
        for number in batches {
            let producer = BatchProducerFields { id: 7, epoch: 0, base_sequence: 2 * number };
            let batch = build(self.timestamp, &["ebb", "flow"], Compression::NONE, producer);
            let appended = self.log.append_as_leader(batch, self.leader_epoch, NOW).unwrap();
            assert_eq!((appended.first_offset, appended.is_duplicate), (2 * Offset::from(number), are_duplicates));
        }
    }

    fn restart(&mut self, was_clean: bool) {
        if was_clean {
            self.log.close().unwrap();
        }
        let log_start_offset = self.log.log_start_offset();
        self.log = Log::open(LogOptions { was_clean, log_start_offset, ..options(&self.fs, "/flights-0", small()) })
            .unwrap()
            .0;
    }

    /// Rolls the log and deletes all of its records.
    fn delete_all(&mut self) {
        self.log.roll(NOW).unwrap();
        self.log.delete_records(20);
        self.log.enforce_retention(NOW, 20).unwrap().delete().unwrap();
    }
}

#[test]
fn duplicates_are_detected_after_restarts_rolls_and_truncations() {
    let events: [fn(&mut ProducerFixture); 6] = [
        |fixture| fixture.restart(true),
        |fixture| fixture.restart(false),
        |fixture| fixture.log.roll(NOW).unwrap(),
        |fixture| {
            fixture.send(10..14, false);
            fixture.log.truncate_to(20, NOW).unwrap();
        },
        ProducerFixture::delete_all,
        |fixture| fixture.log.expire_producers(NOW + 1_000),
    ];
    for (timestamp, sequence) in [NOW, LONG_AGO].into_iter().flat_map(|time| (0..6 * 6 * 6).map(move |at| (time, at))) {
        let mut fixture = ProducerFixture::new(timestamp);
        let chosen = [sequence / 36, sequence / 6 % 6, sequence % 6];
        println!("records of {timestamp}, events {chosen:?}");
        chosen.into_iter().for_each(|event| events[event](&mut fixture));
        fixture.send(5..10, true);
        fixture.send(10..11, false);
    }
}

#[test]
fn duplicates_from_before_leader_changes_are_detected_after_restart() {
    for clean in [false, true] {
        for restart_at in 10..40 {
            let mut fixture = ProducerFixture::new(NOW);
            for number in 10..40 {
                if number == restart_at {
                    fixture.restart(clean);
                }
                fixture.leader_epoch = if number < 25 { 1 } else { 2 };
                fixture.send(number..number + 1, false);
            }
            fixture.send(5..10, true);
            fixture.send(20..25, true);
        }
    }
}

#[test]
fn missing_producer_history_is_rebuilt_from_the_log() {
    for (rolls, damage) in [(false, None), (true, None), (true, Some(&b"torn"[..]))] {
        let mut fixture = ProducerFixture::new(NOW);
        if rolls {
            fixture.log.roll(NOW).unwrap();
        }
        fixture.log.close().unwrap();
        let path = producer_history::path(Path::new("/flights-0"), 20);
        fixture.fs.remove_file(&path).unwrap();
        if let Some(bytes) = damage {
            crate::fs::replace_file(fixture.fs.as_ref(), &path, bytes, crate::fs::FsyncMode::Lazy).unwrap();
        }
        fixture.log =
            Log::open(LogOptions { was_clean: true, ..options(&fixture.fs, "/flights-0", small()) }).unwrap().0;
        fixture.send(5..10, true);
    }
}

#[test]
fn backfilling_producer_expires_by_append_time() {
    let mut fixture = ProducerFixture::new(LONG_AGO);
    let expiration = fixture.log.config().producer_id_expiration_ms;
    fixture.log.expire_producers(NOW + expiration - 1);
    fixture.send(9..10, true);
    fixture.log.expire_producers(NOW + expiration);
    assert!(fixture.log.producers().is_empty());
}

#[test]
fn full_truncation_clears_producer_sequences() {
    let mut fixture = ProducerFixture::new(NOW);
    fixture.restart(true);
    fixture.log.truncate_fully_and_start_at(100, NOW).unwrap();
    fixture.send(50..52, false);
    fixture.restart(false);
    fixture.send(50..52, true);
}
