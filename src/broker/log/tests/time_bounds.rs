//! Tests that time bounds never hide a record, and that they are known without reading where possible.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use strandline_record::{Codec, EndTxnMarker};

use super::*;
use crate::fs::memory::{MemoryFs, choices};
use crate::fs::{FsyncMode, read_file, remove_if_exists, replace_file};
use crate::time_bounds::file::FILE;
use crate::{AppendOrigin, LogReader, ReadOnlyDataDir, SkipSearch};

fn config() -> LogConfig {
    LogConfig { segment_bytes: 80_000, compact: true, min_cleanable_dirty_ratio: 0.01, retention_ms: None, ..small() }
}

fn saved_path() -> std::path::PathBuf {
    Path::new("/flights-0").join(FILE)
}

/// Returns a batch of `count` records at `time`. With `late`, the second record has that timestamp instead. If it is
/// lower, the header does not reveal it.
fn timed(options: BatchOptions, count: usize, time: Timestamp, late: Option<Timestamp>) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    for index in 0..count {
        let timestamp = if index == 1 { late.unwrap_or(time) } else { time };
        builder.append(timestamp, Some(&[index as u8, time as u8 % 4]), Some(b"v"), std::iter::empty());
    }
    builder.build().unwrap()
}

/// Returns the skippable offsets of the whole log.
fn skippable(reader: &LogReader, times: Range<Timestamp>, may_rebuild: bool) -> Vec<(Offset, Offset)> {
    let mut search = SkipSearch::new(0..Offset::MAX, times);
    reader.find_skippable(&mut search, &|| !may_rebuild);
    search.skippable.iter().map(|range| (range.start, range.end)).collect()
}

/// Checks the skippable offsets against the records themselves.
fn check(reader: &LogReader, search: &SkipSearch, may_rebuild: bool) {
    let mut search = search.clone();
    reader.find_skippable(&mut search, &|| !may_rebuild);
    assert!(search.skippable.is_sorted_by(|range, next| range.end < next.start));
    assert!(search.skippable.iter().all(|range| search.clip(range) == *range));

    let mut cursor = reader.batches(reader.log_start_offset()..Offset::MAX);
    while let Some(batch) = cursor.next_batch().unwrap() {
        for record in batch.body(1 << 20).unwrap().iter().map(Result::unwrap) {
            let is_skipped = search.skippable.iter().any(|range| range.contains(&record.offset));
            let is_row = !batch.is_control() && search.times.contains(&record.timestamp);
            assert!(!(is_row && is_skipped), "offset {} at time {} is hidden", record.offset, record.timestamp);
        }
    }
}

#[derive(Debug, Clone)]
enum Source {
    Producer,
    Transaction { committed: bool },
    Leader { leap: Offset },
}

#[derive(Debug, Clone)]
enum Step {
    Append { source: Source, count: usize, time: Timestamp, late: Option<Timestamp>, codec: Codec },
    Roll,
    Truncate { percent: Offset },
    DeleteRecords { percent: Offset },
    Retain,
    Compact,
    Restart { saved: SavedFile },
    Kill,
    PowerLoss { seed: u64 },
    Search { times: Range<Timestamp>, percents: [Offset; 2], may_rebuild: bool },
}

/// What happens to the saved bounds while the log is closed.
#[derive(Debug, Clone, Copy)]
enum SavedFile {
    Kept,
    Removed,
    Torn,
    /// Replaced with the file from the first restart.
    Stale,
}

fn step() -> impl Strategy<Value = Step> {
    let source = prop_oneof![
        3 => Just(Source::Producer),
        1 => any::<bool>().prop_map(|committed| Source::Transaction { committed }),
        2 => prop::sample::select(vec![0, 7, 5000]).prop_map(|leap| Source::Leader { leap }),
    ];
    let count = prop::sample::select(vec![1, 3, 40, 2100]);
    let codec = prop::sample::select(vec![Codec::None, Codec::Lz4]);
    let append = (source, count, 0i64..20, prop::option::weighted(0.3, -1i64..20), codec);
    let saved = prop::sample::select(vec![SavedFile::Kept, SavedFile::Removed, SavedFile::Torn, SavedFile::Stale]);
    let search = (0i64..20, 1i64..5, [0i64..50, 50i64..120], any::<bool>());

    prop_oneof![
        12 => append.prop_map(|(source, count, time, late, codec)| Step::Append { source, count, time, late, codec }),
        1 => Just(Step::Roll),
        2 => (30i64..100).prop_map(|percent| Step::Truncate { percent }),
        1 => (0i64..50).prop_map(|percent| Step::DeleteRecords { percent }),
        1 => Just(Step::Retain),
        1 => Just(Step::Compact),
        3 => saved.prop_map(|saved| Step::Restart { saved }),
        1 => Just(Step::Kill),
        1 => any::<u64>().prop_map(|seed| Step::PowerLoss { seed }),
        4 => search.prop_map(|(start, len, percents, may_rebuild)| Step::Search {
            times: start..start + len,
            percents,
            may_rebuild
        }),
    ]
}

struct Model {
    fs: MemoryFs,
    log: Log,
    /// Increases with each truncation, as it does in a cluster.
    leader_epoch: i32,
    last_producer_id: i64,
    first_saved_file: Option<Vec<u8>>,
}

impl Model {
    fn new() -> Model {
        let fs = MemoryFs::new();
        let (log, _) = open(&(Arc::new(fs.clone()) as SharedFs), config());
        Model { fs, log, leader_epoch: 0, last_producer_id: 0, first_saved_file: None }
    }

    fn reopen(&mut self, was_clean: bool) {
        let fs: SharedFs = Arc::new(self.fs.clone());
        let options = LogOptions { was_clean, cleaned_to: Offset::MAX, ..options(&fs, "/flights-0", config()) };
        let recovery_point = if was_clean { self.log.recovery_point() } else { 0 };
        self.log = Log::open(LogOptions { recovery_point, ..options }).unwrap().0;
    }

    fn at(&self, percent: Offset) -> Offset {
        let start = self.log.log_start_offset();
        start + (self.log.log_end_offset() - start) * percent / 100
    }

    fn append(&mut self, source: &Source, codec: Codec, build: impl Fn(BatchOptions) -> Bytes) {
        let leader_epoch = self.leader_epoch;
        let options = BatchOptions { compression: Compression::new(codec), ..BatchOptions::default() };
        match *source {
            Source::Producer => self.log.append_as_leader(build(options), leader_epoch, NOW),
            Source::Leader { leap } => {
                let base_offset = self.log.log_end_offset() + leap;
                self.log.append_as_follower(build(BatchOptions { base_offset, leader_epoch, ..options }), NOW)
            }
            Source::Transaction { committed } => {
                self.last_producer_id += 1;
                let producer = BatchProducerFields { id: self.last_producer_id, epoch: 0, base_sequence: 0 };
                let records = build(BatchOptions { producer, transactional: true, ..options });
                self.log.append_as_leader(records, leader_epoch, NOW).unwrap();
                let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(NOW, producer.id, 1).unwrap();
                self.log.append(marker, leader_epoch, AppendOrigin::Coordinator, NOW)
            }
        }
        .unwrap();
    }

    fn restart(&mut self, saved: SavedFile) {
        self.log.close().unwrap();
        let current = read_file(&self.fs, &saved_path(), usize::MAX).unwrap();
        self.first_saved_file = self.first_saved_file.take().or(current.clone());

        let contents = match saved {
            SavedFile::Kept => current,
            SavedFile::Removed => None,
            SavedFile::Torn => current.map(|bytes| bytes[..bytes.len() - 8].to_vec()),
            SavedFile::Stale => self.first_saved_file.clone(),
        };
        match contents {
            Some(bytes) => replace_file(&self.fs, &saved_path(), &bytes, FsyncMode::Lazy).unwrap(),
            None => remove_if_exists(&self.fs, &saved_path()).unwrap(),
        }
        self.reopen(true);
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Append { source, count, time, late, codec } => {
                self.append(&source, codec, |options| timed(options, count, time, late));
            }
            Step::Roll => self.log.roll(NOW).unwrap(),
            Step::Truncate { percent } => {
                self.log.truncate_to(self.at(percent), NOW).unwrap();
                self.leader_epoch += 1;
            }
            Step::DeleteRecords { percent } => drop(self.log.delete_records(self.at(percent))),
            Step::Retain => {
                self.log.set_config(LogConfig { retention_bytes: Some(20_000), ..config() });
                self.log.enforce_retention(NOW, self.log.log_end_offset()).unwrap().delete().unwrap();
            }
            Step::Compact => drop(self.log.compact(NOW, 1 << 20).unwrap()),
            Step::Restart { saved } => self.restart(saved),
            Step::Kill => self.reopen(false),
            Step::PowerLoss { seed } => {
                self.fs = self.fs.crash(self.fs.operations(), &mut choices(seed));
                self.reopen(false);
                self.leader_epoch += 1;
            }
            Step::Search { times, percents: [start, end], may_rebuild } => {
                check(&self.log.reader(), &SkipSearch::new(self.at(start)..self.at(end), times), may_rebuild);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn skippable_offsets_never_contain_a_record_of_the_time_range(steps in prop::collection::vec(step(), 1..50)) {
        let mut model = Model::new();
        steps.into_iter().for_each(|step| model.apply(step));

        let reader = model.log.reader();
        for start in [0, 7, 14] {
            check(&reader, &SkipSearch::new(0..Offset::MAX, start..start + 3), true);
        }
        // No record has these timestamps, so everything must be skippable.
        let offsets = (reader.log_start_offset(), reader.log_end_offset());
        let expected = if offsets.0 < offsets.1 { vec![offsets] } else { Vec::new() };
        prop_assert_eq!(skippable(&reader, 100..NOW + 1, false), expected);
    }
}

/// Returns a log with blocks at the times 10, 20 and 30. The last block also has one record at time 10.
fn three_blocks(fs: &SharedFs, is_follower: bool) -> Log {
    let (mut log, _) = open(fs, LogConfig { segment_bytes: 1 << 20, ..config() });
    for (time, late) in [(10, None), (20, None), (30, Some(10))] {
        if is_follower {
            let options = BatchOptions { base_offset: log.log_end_offset(), leader_epoch: 0, ..Default::default() };
            log.append_as_follower(timed(options, 4096, time, late), NOW).unwrap();
        } else {
            log.append_as_leader(timed(BatchOptions::default(), 4096, time, late), 0, NOW).unwrap();
        }
    }
    log
}

#[test]
fn a_leader_knows_its_bounds_without_reading_even_after_a_restart() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let mut log = three_blocks(&fs, false);
    let may_rebuild = false;
    assert_eq!(skippable(&log.reader(), 10..11, may_rebuild), [(4096, 8192)]);
    assert_eq!(skippable(&log.reader(), 21..30, may_rebuild), [(0, 8192)]);

    log.close().unwrap();
    let dir = ReadOnlyDataDir::open(fs.clone(), Path::new("/")).unwrap();
    assert_eq!(skippable(&dir.open_topic("flights").unwrap()[&0].reader, 10..11, may_rebuild), [(4096, 8192)]);
    drop(dir);

    let (log, _) = open(&fs, config());
    assert_eq!(skippable(&log.reader(), 10..11, may_rebuild), [(4096, 8192)]);
}

#[test]
fn a_follower_reads_its_records_only_for_the_first_search() {
    let log = three_blocks(&(Arc::new(MemoryFs::new()) as SharedFs), true);
    assert_eq!(skippable(&log.reader(), 10..11, false), []);
    assert_eq!(skippable(&log.reader(), 10..11, true), [(4096, 8192)]);
    assert_eq!(skippable(&log.reader(), 10..11, false), [(4096, 8192)]);
}

#[test]
fn saved_bounds_do_not_survive_a_truncation_that_leaves_identical_headers() {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    let mut log = three_blocks(&fs, false);
    log.close().unwrap();

    let config = || LogConfig { segment_bytes: 1 << 20, ..config() };
    let (mut log, _) = open(&fs, config());
    log.truncate_to(8192, NOW).unwrap();
    log.append_as_leader(timed(BatchOptions::default(), 4096, 30, Some(5)), 0, NOW).unwrap();
    drop(log);

    let (log, _) = open(&fs, config());
    assert_eq!(skippable(&log.reader(), 5..6, true), [(0, 8192)]);
}

#[test]
fn a_read_ends_with_the_batch_in_which_the_reader_stops() {
    let log = three_blocks(&(Arc::new(MemoryFs::new()) as SharedFs), false);
    let read = log.reader().stopping_at(4097).read(0, usize::MAX, Offset::MAX, true).unwrap();
    assert_eq!(batches(&read.records).count(), 2);
}
