//! Tests for the log cleaner in a complete broker, with an in-memory disk and a manual clock.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Runtime;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::clock::{Clock, ManualClock};
use strandline_log::checkpoint;
use strandline_log::fs::memory::{MemoryFs, choices};
use strandline_log::fs::{FileSystem, read_file};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::delete_topics::DeleteTopicsRequest;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use strandline_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use strandline_record::{BatchBuilder, BatchOptions, batches};

use crate::wire::Wire;

const NOW: i64 = 1_700_000_000_000;
/// The config of a compacted topic that rolls a new segment every second.
const COMPACT: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];

/// Records as key, value (empty for a tombstone) and offset.
type Rows = Vec<(String, String, i64)>;

/// A broker with an in-memory disk and a manual clock.
struct BrokerFixture {
    runtime: Runtime,
    fs: MemoryFs,
    clock: Arc<ManualClock>,
    extra: Vec<(&'static str, &'static str)>,
    broker: Option<RunningBroker>,
}

impl BrokerFixture {
    fn new(extra: &[(&'static str, &'static str)]) -> BrokerFixture {
        BrokerFixture::on(MemoryFs::new(), NOW, extra)
    }

    fn on(fs: MemoryFs, now: i64, extra: &[(&'static str, &'static str)]) -> BrokerFixture {
        let runtime = Runtime::new().unwrap();
        let clock = ManualClock::new(now);
        let mut fixture = BrokerFixture { runtime, fs, clock, extra: extra.to_vec(), broker: None };
        fixture.start();
        fixture
    }

    fn start(&mut self) {
        let mut settings = BrokerSettings::new().with_file_system(Arc::new(self.fs.clone()));
        settings = settings.with_clock(self.clock.clone());
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("log.dirs", "/data");
        self.extra.iter().for_each(|(key, value)| settings.set(key, value));
        self.broker = Some(self.runtime.block_on(RunningBroker::start(settings)).unwrap());
    }

    fn stop(&mut self) {
        // A stopping broker waits until its producers have had this long to read their last response.
        self.advance(500);
        let broker = self.broker.take().unwrap();
        self.runtime.block_on(broker.stop()).unwrap();
    }

    fn wire(&self) -> Wire {
        Wire::connect(self.broker.as_ref().unwrap().address())
    }

    /// Advances the clock, and waits until all tasks that became due are done.
    fn advance(&self, ms: u64) {
        self.fs.set_now(self.clock.now() + ms as i64);
        self.runtime.block_on(self.clock.pass(Duration::from_millis(ms)));
    }

    /// Returns the checkpointed offset up to which a partition is compacted.
    fn cleaned_to(&self, topic: &str) -> Option<i64> {
        let offsets = checkpoint::read(&self.fs, Path::new("/data"), checkpoint::CLEANER).unwrap();
        offsets.iter().find(|(id, _)| id.topic == topic).map(|(_, offset)| *offset)
    }

    /// Triggers a cleaner run, and waits until the topic's cleaner checkpoint reaches `offset`.
    fn clean(&self, topic: &str, offset: i64) {
        self.advance(15_000);
        until(&format!("{topic} is compacted up to {offset}"), || self.cleaned_to(topic) == Some(offset));
    }

    fn files(&self, directory: &str, suffix: &str) -> Vec<String> {
        let entries = self.fs.list(Path::new(directory)).unwrap();
        let mut names: Vec<String> = entries.into_iter().map(|entry| entry.name).collect();
        names.retain(|name| name.ends_with(suffix));
        names.sort_unstable();
        names
    }

    fn send(&self, wire: &mut Wire, topic: &str, pairs: &[(&str, &str)]) {
        let produced = wire.produce(topic, keyed(self.clock.now(), pairs));
        assert_eq!(produced.error_code, ErrorCode::NONE, "{:?}", produced.error_message);
    }

    /// Writes three closed segments and an active segment, with two records each.
    fn fill(&self, wire: &mut Wire, topic: &str) {
        for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")] {
            self.send(wire, topic, &[(key, value), ("d", value)]);
            self.advance(2_000);
        }
    }
}

/// Spins until `happened` returns true, and panics after 60 seconds.
fn until(what: &str, happened: impl Fn() -> bool) {
    let patience = Instant::now() + Duration::from_secs(60);
    while !happened() {
        assert!(Instant::now() < patience, "it never came that {what}");
        std::thread::yield_now();
    }
}

fn keyed(now: i64, pairs: &[(&str, &str)]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (key, value) in pairs {
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        builder.append(now, Some(key.as_bytes()), value, std::iter::empty());
    }
    builder.build().unwrap()
}

/// Returns all records of partition 0.
fn rows(wire: &mut Wire, topic: &str) -> Rows {
    rows_from(wire, topic, 0)
}

fn rows_from(wire: &mut Wire, topic: &str, mut offset: i64) -> Rows {
    let mut rows = Rows::new();
    loop {
        let partitions =
            vec![FetchPartition { fetch_offset: offset, partition_max_bytes: 1 << 20, ..FetchPartition::default() }];
        let topics = vec![FetchTopic { topic: topic.into(), partitions, ..FetchTopic::default() }];
        let request = FetchRequest { max_wait_ms: 0, topics, ..FetchRequest::default() };
        let read = wire.call(&request, 12).unwrap().responses.remove(0).partitions.remove(0);
        assert_eq!(read.error_code, ErrorCode::NONE);
        let records = read.records.unwrap_or_default();
        if records.is_empty() {
            return rows;
        }
        for batch in batches(&records) {
            let batch = batch.unwrap();
            batch.verify_crc().unwrap();
            for record in batch.body(1 << 20).unwrap().iter() {
                let record = record.unwrap();
                let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap_or(b"").to_vec()).unwrap();
                rows.push((text(record.key), text(record.value), record.offset));
            }
            offset = batch.next_offset();
        }
    }
}

fn row(key: &str, value: &str, offset: i64) -> (String, String, i64) {
    (key.to_owned(), value.to_owned(), offset)
}

/// Returns the last value of each key.
fn latest(rows: &Rows) -> BTreeMap<String, String> {
    rows.iter().map(|(key, value, _)| (key.clone(), value.clone())).collect()
}

#[test]
fn compaction_keeps_latest_record_per_key_across_restarts() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("tide", &COMPACT);
    fixture.fill(&mut wire, "tide");
    assert_eq!(rows(&mut wire, "tide").len(), 8);
    fixture.clean("tide", 6);
    // The active segment is not compacted, and its records do not supersede older ones.
    let kept = vec![row("b", "1", 2), row("a", "2", 4), row("d", "2", 5), row("c", "1", 6), row("d", "1", 7)];
    assert_eq!(rows(&mut wire, "tide"), kept);
    assert_eq!(fixture.files("/data/tide-0", ".log"), ["00000000000000000000.log", "00000000000000000006.log"]);

    // The replaced files and their indexes are deleted after `file.delete.delay.ms`.
    let has_deleted =
        |fixture: &BrokerFixture| fixture.files("/data/tide-0", ".deleted").iter().any(|name| name.starts_with('0'));
    assert!(has_deleted(&fixture));
    fixture.advance(61_000);
    until("removed files are unlinked", || !has_deleted(&fixture));
    until("their snapshots too", || fixture.files("/data/tide-0", ".snapshot").len() == 1);

    fixture.stop();
    assert_eq!(fixture.cleaned_to("tide"), Some(6));
    fixture.start();
    let mut wire = fixture.wire();
    assert_eq!(rows(&mut wire, "tide"), kept);
    // The cleaner's checkpoint survives the restart, so only newer records are dirty.
    fixture.send(&mut wire, "tide", &[("b", "3")]);
    fixture.advance(2_000);
    fixture.send(&mut wire, "tide", &[("e", "1")]);
    fixture.clean("tide", 9);
    let kept = vec![row("a", "2", 4), row("c", "1", 6), row("d", "1", 7), row("b", "3", 8), row("e", "1", 9)];
    assert_eq!(rows(&mut wire, "tide"), kept);
    fixture.stop();
}

#[test]
fn log_not_opened_since_startup_is_compacted() {
    let mut fixture = BrokerFixture::new(&[("log.cleaner.enable", "false")]);
    let mut wire = fixture.wire();
    wire.create_with("tide", &COMPACT);
    wire.create_with("still", &COMPACT);
    fixture.send(&mut wire, "still", &[("a", "1")]);
    fixture.fill(&mut wire, "tide");
    fixture.advance(15_000);
    fixture.advance(15_000);
    assert_eq!((fixture.cleaned_to("tide"), rows(&mut wire, "tide").len()), (None, 8), "log.cleaner.enable is false");
    fixture.stop();
    fixture.extra.clear();
    fixture.start();
    fixture.clean("tide", 6);
    assert_eq!(rows(&mut fixture.wire(), "tide").len(), 5);
    assert_eq!(fixture.cleaned_to("still"), None);
    fixture.stop();
}

#[test]
fn a_tombstone_is_removed_after_delete_retention_ms() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("tide", &[&COMPACT[..], &[("delete.retention.ms", "60000")]].concat());
    for pairs in [[("gone", "1"), ("stays", "1")], [("gone", ""), ("other", "1")], [("x", "1"), ("y", "1")]] {
        fixture.send(&mut wire, "tide", &pairs);
        fixture.advance(2_000);
    }
    fixture.clean("tide", 4);
    let is_there = |wire: &mut Wire| rows(wire, "tide").contains(&row("gone", "", 2));
    assert!(is_there(&mut wire), "who reads must have time to see it");
    fixture.advance(30_000);
    fixture.send(&mut wire, "tide", &[("x", "2"), ("y", "2")]);
    fixture.clean("tide", 6);
    assert!(is_there(&mut wire));
    fixture.advance(60_000);
    fixture.send(&mut wire, "tide", &[("x", "3"), ("y", "3")]);
    fixture.clean("tide", 8);
    let kept = [row("stays", "1", 1), row("other", "1", 3), row("x", "3", 8), row("y", "3", 9)];
    // The records from offset 8 onward are in the active segment, so they were not compacted.
    assert_eq!(rows(&mut wire, "tide").into_iter().filter(|row| !(6..8).contains(&row.2)).collect::<Rows>(), kept);
    fixture.stop();
}

#[test]
fn min_and_max_compaction_lag_delay_and_force_compaction() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("young", &[&COMPACT[..], &[("min.compaction.lag.ms", "60000")]].concat());
    // Neither the age of a segment nor the dirty ratio alone would trigger a compaction.
    let old = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "1.0"), ("max.compaction.lag.ms", "20000")];
    wire.create_with("old", &old);
    fixture.fill(&mut wire, "young");
    fixture.send(&mut wire, "old", &[("a", "1"), ("a", "2")]);
    fixture.advance(15_000);
    assert_eq!((fixture.cleaned_to("young"), fixture.cleaned_to("old")), (None, None));
    // Without any append, the maximum lag forces the active segment to roll, and then forces its compaction.
    fixture.clean("old", 2);
    fixture.send(&mut wire, "old", &[("a", "3")]);
    fixture.advance(15_000);
    assert_eq!(rows(&mut wire, "old"), [row("a", "2", 1), row("a", "3", 2)]);
    assert_eq!(fixture.cleaned_to("young"), None);
    fixture.advance(30_000);
    fixture.clean("young", 6);
    fixture.stop();
}

#[test]
fn compact_delete_policy_applies_both_compaction_and_retention() {
    let mut fixture = BrokerFixture::new(&[("log.retention.check.interval.ms", "100000")]);
    let mut wire = fixture.wire();
    let both = [
        ("cleanup.policy", "compact,delete"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("retention.ms", "90000"),
    ];
    wire.create_with("tide", &both);
    fixture.fill(&mut wire, "tide");
    fixture.clean("tide", 6);
    assert_eq!(rows(&mut wire, "tide").len(), 5);
    fixture.advance(70_000);
    fixture.send(&mut wire, "tide", &[("late", "1")]);
    fixture.advance(30_000);
    until("what is old is deleted", || fixture.wire().fetch("tide", 7).0 == ErrorCode::OFFSET_OUT_OF_RANGE);
    assert_eq!(rows_from(&mut wire, "tide", 8), [row("late", "1", 8)]);
    fixture.stop();
}

#[test]
fn repeated_offset_commits_are_compacted() {
    let extra = [("offsets.topic.num.partitions", "1"), ("offsets.topic.segment.bytes", "1048576")];
    let mut fixture = BrokerFixture::new(&extra);
    let mut wire = fixture.wire();
    wire.create("tide");
    let note = "n".repeat(4_000);
    for offset in 0..800 {
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: offset,
            committed_metadata: Some(note.as_str().into()),
            ..OffsetCommitRequestPartition::default()
        }];
        let topics = vec![OffsetCommitRequestTopic { name: "tide".into(), partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id: "gulls".into(), topics, ..OffsetCommitRequest::default() };
        let response = wire.call(&request, 8).unwrap();
        assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
    }
    let directory = "/data/__consumer_offsets-0";
    let size = || -> u64 {
        let file_size =
            |name: &String| fixture.fs.stat(&Path::new(directory).join(name)).unwrap().map_or(0, |stat| stat.len);
        fixture.files(directory, ".log").iter().map(file_size).sum()
    };
    let before = size();
    assert!(before > 3 << 20, "{before}");
    fixture.advance(15_000);
    until("the offsets are compacted", || fixture.cleaned_to("__consumer_offsets").is_some());
    assert!(size() < before / 2, "{} of {before} bytes are left", size());
    fixture.stop();
    fixture.start();
    let topics = Some(vec![OffsetFetchRequestTopic { name: "tide".into(), partition_indexes: vec![0] }]);
    let request = OffsetFetchRequest { group_id: "gulls".into(), topics, ..OffsetFetchRequest::default() };
    let response = fixture.wire().call(&request, 7).unwrap();
    assert_eq!(response.topics[0].partitions[0].committed_offset, 799);
    fixture.stop();
}

#[test]
fn recreated_topic_does_not_inherit_the_cleaner_checkpoint() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("tide", &COMPACT);
    fixture.fill(&mut wire, "tide");
    fixture.clean("tide", 6);
    let request = DeleteTopicsRequest { topic_names: vec!["tide".into()], ..DeleteTopicsRequest::default() };
    assert_eq!(wire.call(&request, 5).unwrap().responses[0].error_code, ErrorCode::NONE);
    let text = read_file(&fixture.fs, &Path::new("/data").join(checkpoint::CLEANER), 100).unwrap().unwrap();
    assert_eq!(String::from_utf8(text).unwrap(), "0\n0\n");
    assert_eq!(wire.create_with("tide", &COMPACT), ErrorCode::NONE);
    fixture.fill(&mut wire, "tide");
    fixture.clean("tide", 6);
    assert_eq!(rows(&mut wire, "tide").len(), 5);
    fixture.stop();
}

#[test]
fn cleaner_skips_a_corrupt_log_and_compacts_the_others() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("ebb", &COMPACT);
    wire.create_with("flow", &COMPACT);
    fixture.fill(&mut wire, "ebb");
    // Corrupt the log before the first cleaner run, which starts while the other topic is being filled.
    fixture.fs.damage(Path::new("/data/ebb-0/00000000000000000002.log"), 70);
    fixture.fill(&mut wire, "flow");
    fixture.clean("flow", 6);
    assert_eq!(fixture.cleaned_to("ebb"), None);
    assert!(fixture.files("/data/ebb-0", ".cleaned").is_empty());
    // Intact records are still served, and new records are accepted.
    fixture.send(&mut wire, "ebb", &[("a", "9")]);
    assert_eq!(wire.fetch("ebb", 8), (ErrorCode::NONE, vec!["9".to_owned()]));
    fixture.stop();
}

#[test]
fn a_crash_during_compaction_loses_no_key() {
    let mut fixture = BrokerFixture::new(&[]);
    let mut wire = fixture.wire();
    wire.create_with("tide", &COMPACT);
    fixture.fill(&mut wire, "tide");
    let all = rows(&mut wire, "tide");
    let begin = fixture.fs.operations();
    fixture.clean("tide", 6);
    let end = fixture.fs.operations();
    assert!(end > begin + 10);
    let now = fixture.clock.now();
    let mut early = 0;
    let mut late = 0;
    for at in begin..=end {
        let image = fixture.fs.crash(at, &mut choices(at as u64));
        let mut after = BrokerFixture::on(image, now, &[]);
        let found = rows(&mut after.wire(), "tide");
        // The active segment was never synced, so it may be lost. All other records must survive.
        let whole: Rows = all[..if found.last().is_some_and(|row| row.2 == 7) { 8 } else { 6 }].to_vec();
        assert_eq!(latest(&found), latest(&whole), "at {at}: {found:?}");
        assert!(found.iter().all(|row| all.contains(row)), "at {at}: {found:?}");
        let compacted = !found.contains(&row("a", "1", 0));
        (early, late) = (early + usize::from(!compacted), late + usize::from(compacted));
        // The restarted broker finishes the compaction.
        let mut wire = after.wire();
        after.send(&mut wire, "tide", &[("a", "last")]);
        after.advance(2_000);
        after.send(&mut wire, "tide", &[("z", "last")]);
        after.advance(15_000);
        until("the rest is compacted", || after.cleaned_to("tide").is_some_and(|offset| offset > 6));
        let found = rows(&mut wire, "tide");
        assert_eq!(found.iter().filter(|row| row.0 == "a").count(), 1, "at {at}: {found:?}");
        after.stop();
    }
    assert!(early > 3 && late > 0, "{early} before the swap, {late} after it");
    fixture.stop();
}
