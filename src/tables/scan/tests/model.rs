//! Compares cached with uncached reads of a log that changes at random.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow_select::concat::concat_batches;
use proptest::test_runner::{RngAlgorithm, TestRng};
use strandline_log::AppendOrigin;
use strandline_log::disk_space::{DiskSpace, DiskSpaceReserve};
use strandline_log::fs::{NoFsyncFs, RealFs};

use super::*;
use crate::schema::SchemaOrigin;

const STEPS: usize = 40;
const PARTITIONS: i32 = 2;

/// The number of batches that came from the cache, which shows that the comparison is not vacuous.
static HITS: AtomicUsize = AtomicUsize::new(0);

struct Dice(TestRng);

impl Dice {
    fn below(&mut self, bound: i64) -> i64 {
        (self.0.next_u64() % bound.max(1).cast_unsigned()).cast_signed()
    }

    fn one_in(&mut self, count: i64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as i64) as usize].clone()
    }
}

/// The logs of a topic, with a column cache.
struct Topic {
    dir: tempfile::TempDir,
    disk: DiskSpace,
    logs: Vec<Log>,
    /// Numbers the records and the transactions.
    serial: i64,
    /// The producer of each partition's open transaction.
    open_transactions: BTreeMap<usize, i64>,
}

impl Topic {
    fn new(limit: u64) -> Topic {
        let dir = tempfile::tempdir().unwrap();
        let reserve = DiskSpaceReserve { bytes: 0, is_default: false };
        let disk = DiskSpace::new(RealFs::shared(), dir.path().to_owned(), reserve, false);
        disk.set_column_cache_limit(limit);

        let mut topic = Topic { dir, disk, logs: Vec::new(), serial: 0, open_transactions: BTreeMap::new() };
        topic.logs = (0..PARTITIONS).map(|partition| topic.open(partition, 0, 0, false)).collect();
        topic
    }

    fn open(&self, partition: i32, log_start_offset: Offset, recovery_point: Offset, was_clean: bool) -> Log {
        let config = LogConfig {
            segment_bytes: 8192,
            retention_ms: None,
            compact: true,
            min_cleanable_dirty_ratio: 0.0,
            ..LogConfig::default()
        };
        let file_cache = FileCache::new(NoFsyncFs::over(RealFs::shared()), 64);
        let options = LogOptions {
            partition: TopicPartition::new("t", partition),
            dir: self.dir.path().join(format!("t-{partition}")),
            config,
            file_cache: file_cache.with_column_cache(self.disk.column_cache().clone()),
            recovery_point,
            log_start_offset,
            cleaned_to: 0,
            was_clean,
            now: NOW,
        };
        Log::open(options).unwrap().0
    }

    fn cache_files(&self, index: usize) -> Vec<PathBuf> {
        let paths = std::fs::read_dir(self.logs[index].dir()).unwrap().map(|entry| entry.unwrap().path());
        let mut paths: Vec<_> = paths.filter(|path| path.to_str().unwrap().contains(".index.")).collect();
        paths.sort();
        paths
    }

    fn append(&mut self, index: usize, dice: &mut Dice, producer_id: Option<i64>) {
        let producer =
            producer_id.map_or(BatchProducerFields::NONE, |id| BatchProducerFields { id, epoch: 0, base_sequence: 0 });
        let compression = Compression::new(dice.pick(&[Codec::None, Codec::None, Codec::Lz4]));
        let options =
            BatchOptions { producer, transactional: producer_id.is_some(), compression, ..Default::default() };
        let mut builder = BatchBuilder::new(options);

        let is_messy = dice.one_in(8);
        for _ in 0..=dice.below(30) {
            self.serial += 1;
            let value = value(self.serial, dice, is_messy);
            let key = dice.below(400).to_string();
            let headers = dice.one_in(4).then_some(Header { key: b"h", value: Some(b"x") });
            builder.append(
                NOW + dice.below(100),
                Some(key.as_bytes()),
                value.as_deref().map(str::as_bytes),
                headers.into_iter(),
            );
        }
        self.logs[index].append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
    }

    fn end_transaction(&mut self, index: usize, committed: bool) {
        let Some(id) = self.open_transactions.remove(&index) else { return };
        let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(NOW, id, 0).unwrap();
        self.logs[index].append(marker, 0, AppendOrigin::Coordinator, NOW).unwrap();
    }

    fn reopen(&mut self, index: usize, was_clean: bool, while_closed: impl FnOnce(&Path)) {
        let mut log = self.logs.remove(index);
        log.close().unwrap();
        while_closed(log.dir());
        self.logs.insert(index, self.open(index as i32, log.log_start_offset(), log.log_end_offset(), was_clean));
    }

    /// Replaces the records with others at the same offsets, and puts the old cache files back, as a copy by hand might.
    fn recreate(&mut self, index: usize, dice: &mut Dice) {
        let read = |path: PathBuf| (std::fs::read(&path).unwrap(), path);
        let files: Vec<_> = self.cache_files(index).into_iter().map(read).collect();
        let end = self.logs[index].log_end_offset();

        self.open_transactions.remove(&index);
        self.logs[index].truncate_fully_and_start_at(0, NOW).unwrap();
        while self.logs[index].log_end_offset() < end {
            self.append(index, dice, None);
        }
        self.reopen(index, true, |_| files.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap()));

        // Only a read can tell that the files are stale.
        let shape = ScanSchema::from_columns(&[ScanColumn::Offset]);
        let options = ScanOptions { scan_schema: shape, read_committed: false, ..ScanOptions::default() };
        check_read(&scan(&self.logs, options), &ReadMode::default());
    }

    fn damage(&self, index: usize, dice: &mut Dice) {
        let files = self.cache_files(index);
        let Some(path) = files.get(dice.below(files.len() as i64) as usize) else { return };
        let mut bytes = std::fs::read(path).unwrap();
        let position = dice.below(bytes.len() as i64) as usize;
        if dice.one_in(3) {
            bytes[position..].fill(0);
        } else {
            bytes[position] ^= 1 << dice.below(8);
        }
        std::fs::write(path, bytes).unwrap();
    }

    fn change(&mut self, dice: &mut Dice) {
        let index = dice.below(PARTITIONS.into()) as usize;
        let log = &mut self.logs[index];
        let offset = log.log_start_offset() + dice.below(log.log_end_offset() - log.log_start_offset());

        match dice.below(16) {
            0 => drop(log.delete_records(offset.min(log.last_stable_offset()))),
            1 => log.enforce_retention(NOW, log.log_end_offset()).unwrap().delete().unwrap(),
            2 => {
                log.roll(NOW).unwrap();
                let removed = log.compact(NOW, 1 << 20).unwrap().into_iter().flat_map(|(removed, _)| removed);
                removed.for_each(|removed| removed.delete().unwrap());
            }
            3 => {
                log.truncate_to(offset, NOW).unwrap();
                self.open_transactions.remove(&index);
            }
            4 => self.reopen(index, !dice.one_in(4), |_| {}),
            5 => self.recreate(index, dice),
            6 | 7 => self.damage(index, dice),
            8 | 9 if !self.open_transactions.contains_key(&index) => {
                self.open_transactions.insert(index, self.serial);
                self.append(index, dice, Some(self.serial));
            }
            8..=11 => self.end_transaction(index, dice.one_in(2)),
            _ => (0..6).for_each(|_| self.append(index, dice, None)),
        }
    }

    /// Checks the cache's size, and that it has no copy of a record that the log has lost.
    fn check_files(&self, limit: u64) {
        let files: Vec<_> = (0..self.logs.len()).flat_map(|index| self.cache_files(index)).collect();
        let contents: Vec<_> = files.iter().map(|path| std::fs::read(path).unwrap()).collect();
        let size = contents.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        assert_eq!(self.disk.column_cache().size(), size);
        assert!(size <= limit, "{size}");

        let records = rows(&scan(&self.logs, ScanOptions { read_committed: false, ..ScanOptions::default() }));
        let live: BTreeSet<_> =
            records.iter().flat_map(|row| serials(row.value.as_deref().unwrap_or_default())).collect();
        assert!(contents.iter().flat_map(|bytes| serials(bytes)).all(|serial| live.contains(serial)));
    }
}

/// Returns the serial numbers of the records whose text is in `bytes`.
fn serials(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    const INFIX: &[u8] = b" is number ";
    memchr::memmem::find_iter(bytes, INFIX).filter_map(|position| {
        let serial = &bytes[position - 6..position];
        // A damaged digit no longer matches its repetition.
        bytes[position + INFIX.len()..].starts_with(serial).then_some(serial)
    })
}

fn value(serial: i64, dice: &mut Dice, is_messy: bool) -> Option<String> {
    let oddities = [
        r#""n": 2.5"#,
        r#""n": 2.0"#,
        r#""n": "text""#,
        r#""rare": true"#,
        r#""timestamp": 1"#,
        r#""empty": 7"#,
        r#""nested": {"rare": 1}"#,
        r#""day": "soon""#,
        "broken",
    ];
    let oddity = if is_messy && dice.one_in(10) { dice.pick(&oddities) } else { r#""empty": null"# };
    let text = dice.pick(&[format!("\"record {serial:06} is number {serial:06}\""), "\"é\"".into(), "null".into()]);
    let nested = format!(r#"{{"a": {serial}, "tags": {}}}"#, dice.pick(&["[]", r#"["x", "y"]"#, "null"]));
    let fields = format!(r#""text": {text}, "n": {serial}, "day": "2026-03-02", "nested": {nested}"#);
    (!dice.one_in(12)).then(|| format!("{{{fields}, {oddity}}}"))
}

fn random_shape(dice: &mut Dice) -> ScanSchema {
    let tags = Field::new("tags", DataType::new_list(DataType::Utf8, true), true);
    let nested = DataType::Struct(vec![Field::new("a", DataType::Int64, true), tags].into());
    let fields = vec![
        Field::new("text", DataType::Utf8, true),
        Field::new("n", dice.pick(&[DataType::Int64, DataType::Int64, DataType::Float64]), true),
        Field::new("day", dice.pick(&[DataType::Utf8, DataType::Date32]), true),
        Field::new("nested", nested, true),
        Field::new("empty", DataType::Null, true),
    ];
    let names: &[&str] = dice.pick(&[
        &["partition", "offset", "timestamp", "key", "value", "headers"][..],
        &["value"],
        &["text", "timestamp"],
        &["key", "text", "nested.tags"],
        &["day", "n"],
        &["offset"],
    ]);
    let columns: Vec<_> = names.iter().map(|name| ((*name).to_owned(), (*name).to_owned())).collect();

    let shape = ScanSchema {
        json: Some(Arc::new(Schema::new(fields))),
        inferred: dice.pick(&[SchemaOrigin::Fields, SchemaOrigin::Fields, SchemaOrigin::No]),
        key: dice.pick(&[PrimitiveSerdeFormat::Binary, PrimitiveSerdeFormat::Utf8, PrimitiveSerdeFormat::Int16]),
        binary: dice.pick(&[Binary::View, Binary::Large, Binary::Small]),
        on_error: dice.pick(&[DecodeErrorPolicy::Raise, DecodeErrorPolicy::Null, DecodeErrorPolicy::Column]),
        ..ScanSchema::default()
    };
    shape.choose(Some(&columns)).unwrap()
}

fn random_scan(logs: &[Log], dice: &mut Dice) -> TopicScan {
    let end = logs[0].log_end_offset();
    let mut options = ScanOptions { scan_schema: random_shape(dice), ..ScanOptions::default() };
    match dice.below(12) {
        0 => options.start = ScanBound::Offset(dice.below(end)),
        1 => options.end = ScanBound::Offset(dice.below(end)),
        2 => options.start = ScanBound::Time(NOW + dice.below(100)),
        3 => options.limit = Some(dice.below(end).cast_unsigned()),
        4 => options.read_committed = false,
        5 => options.scan_schema = ScanSchema::from_columns(&[ScanColumn::Key, ScanColumn::Tombstone]),
        _ => {}
    }

    let scan = scan(logs, options);
    match dice.below(8) {
        0 => scan.with_keys(&KeyFilter::new((0..99).map(|key| Some(key.to_string().into_bytes())).collect())),
        1 => {
            let selected = (0..PARTITIONS).map(|partition| (partition, (0..end).filter(|_| dice.one_in(5)).collect()));
            scan.with_selection(SelectedOffsetsByPartition::new(selected.collect()), None)
        }
        _ => scan,
    }
}

#[derive(Debug, Default)]
struct ReadMode {
    limits: Option<ByteLimits>,
    /// Whether a value that does not fit ends the read, so that the caller can widen the schema.
    may_outgrow: bool,
    prefers_views: bool,
}

/// Everything that a caller can observe of a read, apart from the sizes of its batches.
struct Outcome {
    rows: Option<RecordBatch>,
    error: Option<String>,
    lost: Vec<LostRange>,
    /// What a read reports if it has not stopped early, when it also depends on the read-ahead.
    at_end: Option<(DecodeWarnings, BTreeMap<i32, Offset>, bool)>,
}

fn read(scan: &TopicScan, mode: &ReadMode, uses_cache: bool) -> Outcome {
    let reader = if mode.may_outgrow { scan.reader_of_all() } else { scan.reader() };
    let reader = if uses_cache { reader } else { reader.without_cache() };
    let mut reader = if let Some(limits) = mode.limits { reader.with_byte_limits(limits) } else { reader };
    if mode.prefers_views {
        reader.prefer_string_views();
    }

    let schema = reader.schema();
    let mut batches = Vec::new();
    let error = loop {
        match reader.next_batch() {
            Ok(Some(batch)) if batch.schema() == schema => batches.push(batch),
            Ok(Some(batch)) => {
                assert!(uses_cache && mode.prefers_views, "{:?}", batch.schema());
                HITS.fetch_add(1, Ordering::Relaxed);
                let columns = batch.columns().iter().zip(schema.fields());
                let columns = columns.map(|(column, field)| arrow_cast::cast(column, field.data_type()).unwrap());
                batches.push(RecordBatch::try_new(schema.clone(), columns.collect()).unwrap());
            }
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };

    let next_offsets = reader.next_offsets().filter(|_| error.is_none()).cloned();
    // The size of the batches decides whether an invalid record or a later wider one ends such a read. Its caller
    // discards the rows, and reports the invalid record either way.
    let is_outgrown = mode.may_outgrow && error.is_some();
    Outcome {
        rows: (!is_outgrown).then(|| concat_batches(&schema, &batches).unwrap()),
        error: error.map(|error| if is_outgrown { String::new() } else { error.to_string() }),
        lost: if next_offsets.is_some() { reader.take_lost() } else { Vec::new() },
        at_end: next_offsets.map(|offsets| (reader.notices().clone(), offsets, reader.progress().has_gaps())),
    }
}

/// Reads a scan three times with the cache: to mark it, to fill it, and to hit it. Two readers do so concurrently.
fn check_read(scan: &TopicScan, mode: &ReadMode) {
    let expected = read(scan, mode, false);
    let check = || {
        for _ in 0..3 {
            let found = read(scan, mode, true);
            assert_eq!(found.error, expected.error, "{mode:?} {:?}", scan.parts());
            assert_eq!(found.lost, expected.lost, "{mode:?} {:?}", scan.parts());
            assert_eq!(found.at_end, expected.at_end, "{mode:?} {:?}", scan.parts());
            assert_eq!(found.rows, expected.rows, "{mode:?} {:?}", scan.parts());
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(check);
        check();
    });
}

fn run(seed: [u8; 32]) {
    let dice = &mut Dice(TestRng::from_seed(RngAlgorithm::ChaCha, &seed));
    let limit = dice.pick(&[1 << 30, 1 << 30, 1 << 17]);
    let mut topic = Topic::new(limit);
    (0..20).for_each(|batch| topic.append(batch % 2, dice, None));

    for _ in 0..STEPS {
        let bytes = |dice: &mut Dice| dice.one_in(2).then(|| dice.below(30_000) as usize);
        let mode = ReadMode {
            limits: dice.one_in(5).then(|| ByteLimits { total: bytes(dice), per_partition: bytes(dice) }),
            may_outgrow: dice.one_in(4),
            prefers_views: dice.one_in(2),
        };

        // A scan that predates a change must report the change as it would without the cache.
        let earlier = random_scan(&topic.logs, dice).with_gap_policy(dice.pick(&[GapPolicy::Fail, GapPolicy::Skip]));
        topic.change(dice);
        topic.check_files(limit);
        let scan = if dice.one_in(4) { earlier } else { random_scan(&topic.logs, dice) };
        check_read(&scan, &mode);
    }
}

#[test]
fn cached_reads_equal_uncached_reads() {
    let config = ProptestConfig { max_shrink_iters: 0, source_file: Some(file!()), ..ProptestConfig::with_cases(6) };
    proptest!(config, |(seed: [u8; 32])| run(seed));
    assert!(HITS.load(Ordering::Relaxed) > 30, "{HITS:?}");
}
