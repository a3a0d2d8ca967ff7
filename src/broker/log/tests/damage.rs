//! Tests that a read of a synced log either returns the original records or fails, however the files are corrupted.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proptest::prelude::*;
use strandline_common::ids::Uuid;
use strandline_record::EndTxnMarker;

use super::*;
use crate::fs::memory::MemoryFs;
use crate::fs::{OpenMode, read_file};
use crate::{AbortedTxn, AppendOrigin, LogDir, LogReader, LogScrubber, ReadError, ReadOnlyDataDir};

const DIR: &str = "/data/flights-0";
const TOPIC_ID: Uuid = Uuid([7; 16]);

#[derive(Debug, Clone, Copy)]
enum Fault {
    FlipBit(usize),
    ZeroBlock(usize),
    Shorten(usize),
    Delete,
}

fn any_fault() -> impl Strategy<Value = Fault> {
    let position = || 0..1usize << 20;
    prop_oneof![
        4 => position().prop_map(Fault::FlipBit),
        1 => position().prop_map(Fault::ZeroBlock),
        1 => position().prop_map(Fault::Shorten),
        1 => Just(Fault::Delete),
    ]
}

fn inject(fs: &SharedFs, path: &Path, fault: Fault) {
    let mut bytes = read_file(fs.as_ref(), path, usize::MAX).unwrap().unwrap();
    let len = bytes.len();
    match fault {
        Fault::FlipBit(bit) => bytes[bit / 8 % len] ^= 1 << (bit % 8),
        Fault::ZeroBlock(position) => bytes[position % len..].iter_mut().take(200).for_each(|byte| *byte = 0),
        Fault::Shorten(position) => bytes.truncate(position % len),
        Fault::Delete => return fs.remove_file(path).unwrap(),
    }

    let file = fs.open(path, OpenMode::Create).unwrap();
    file.write_at(0, &mut [IoSlice::new(&bytes)]).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
}

fn reopen(fs: &SharedFs, was_clean: bool) -> Log {
    let config = LogConfig { segment_bytes: 1024, ..small() };
    let (mut log, _) = Log::open(LogOptions { was_clean, ..options(fs, DIR, config) }).unwrap();
    log.enable_manifest(TOPIC_ID);
    log
}

/// Writes and syncs several segments with several leader epochs and aborted transactions.
fn filled(has_gaps: bool) -> (SharedFs, Log) {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    fs.create_dir_all(Path::new("/data")).unwrap();
    let mut log = reopen(&fs, false);

    for index in 0..36 {
        let is_aborted = index % 6 == 1;
        let producer = BatchProducerFields { id: index.into(), epoch: 0, base_sequence: 0 };
        let timestamp = NOW + i64::from(index);
        let leader_epoch = index / 10;
        let base_offset = log.log_end_offset() + 9 * i64::from(has_gaps);
        let options =
            BatchOptions { base_offset, leader_epoch, producer, transactional: is_aborted, ..Default::default() };

        let mut builder = BatchBuilder::new(options);
        for value in ["first", "second"] {
            builder.append(timestamp, None, Some(format!("{value} {index}").as_bytes()), std::iter::empty());
        }
        log.append_as_follower(builder.build().unwrap(), NOW).unwrap();

        if is_aborted {
            let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 }.build(timestamp, producer.id, 0);
            log.append(marker.unwrap(), leader_epoch, AppendOrigin::Coordinator, NOW).unwrap();
        }
    }

    log.flush().unwrap();
    log.save_manifest().unwrap();
    (fs, log)
}

/// Returns the non-empty files whose names satisfy `is_wanted`.
fn files(fs: &SharedFs, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let entries = fs.list(Path::new(DIR)).unwrap().into_iter().filter(|entry| is_wanted(&entry.name));
    let mut paths: Vec<_> = entries.map(|entry| Path::new(DIR).join(entry.name)).collect();
    paths.retain(|path| fs.stat(path).unwrap().unwrap().len > 0);
    paths.sort();
    paths
}

fn segment_files(fs: &SharedFs) -> Vec<PathBuf> {
    files(fs, |name| name.ends_with(".log"))
}

/// Returns the data batches with their base offsets, resuming after each damaged range.
fn readable(reader: &LogReader) -> Vec<(Offset, Vec<u8>)> {
    let mut found = Vec::new();
    let mut offset = reader.log_start_offset();
    while offset < reader.log_end_offset() {
        match reader.read(offset, 300, Offset::MAX, true) {
            Ok(read) => {
                assert!(!read.records.is_empty(), "a reader stalls at offset {offset}");
                for batch in batches(&read.records).map(Result::unwrap) {
                    offset = batch.next_offset();
                    if !batch.is_control() && batch.record_count() > 0 {
                        found.push((batch.base_offset(), batch.as_bytes().to_vec()));
                    }
                }
            }
            Err(ReadError::Corrupt { text, .. }) => {
                offset = reader.damage().iter().map(|damage| damage.offsets.end).find(|end| *end > offset).unwrap();
                assert!(text.contains(&format!("Resume reading at offset {offset},")), "{text}");
            }
            Err(error) => panic!("{error}"),
        }
    }
    found
}

fn aborted(reader: &LogReader) -> Vec<AbortedTxn> {
    reader.aborted_transactions(0, Offset::MAX)
}

fn offsets_by_time(reader: &LogReader) -> Vec<Option<Option<Offset>>> {
    let lookup = |time| Some(reader.offset_for_timestamp(time).ok()?.map(|found| found.offset));
    (NOW..NOW + 37).map(lookup).collect()
}

fn scrub(reader: &LogReader) {
    let mut scrubber = LogScrubber::new(reader.clone(), 1);
    while scrubber.step(500).unwrap().is_some() {}
}

proptest! {
    #[test]
    fn damaged_records_are_reported_and_the_others_survive(
        has_gaps: bool, clean: bool, file: prop::sample::Index, fault in any_fault(),
    ) {
        let (fs, mut log) = filled(has_gaps);
        let mut expected = readable(&log.reader());
        let expected_aborted = aborted(&log.reader());
        let expected_offsets = offsets_by_time(&log.reader());
        let end = log.log_end_offset();
        if clean {
            log.close().unwrap();
        }
        drop(log);

        let path = file.get(&segment_files(&fs)).clone();
        inject(&fs, &path, fault);
        let damaged_bytes = read_file(fs.as_ref(), &path, usize::MAX).unwrap();

        let mut log = reopen(&fs, clean);
        prop_assert_eq!((log.log_start_offset(), log.log_end_offset()), (0, end));
        for (found, expected) in offsets_by_time(&log.reader()).into_iter().zip(expected_offsets) {
            prop_assert!(found.is_none() || found == expected);
        }
        let found = readable(&log.reader());
        let damage = log.reader().damage();
        expected.retain(|(offset, _)| !damage.iter().any(|damage| damage.offsets.contains(offset)));
        prop_assert_eq!(&found, &expected);
        prop_assert_eq!(&aborted(&log.reader()), &expected_aborted);
        prop_assert_eq!(read_file(fs.as_ref(), &path, usize::MAX).unwrap(), damaged_bytes);
        if matches!(fault, Fault::FlipBit(_)) && !has_gaps {
            prop_assert_eq!(found.len() + damage[0].offsets.clone().count() / 2, 36, "a bit costs one batch");
        }

        // The damaged log still accepts appends, and the damage is still known after it is closed.
        log.append_as_leader(batch(&["later"]), 9, NOW).unwrap();
        let expected = readable(&log.reader());
        log.close().unwrap();
        log.save_manifest().unwrap();
        drop(log);
        let dir = ReadOnlyDataDir::open(fs.clone(), Path::new("/data")).unwrap().strict();
        let offline = dir.open_topic("flights").unwrap().remove(&0).unwrap();
        prop_assert_eq!(offline.reader.damage().is_empty(), damage.is_empty());

        scrub(&offline.reader);
        let is_whole_segment = damage.iter().any(|damage| damage.reason.contains("has changed"));
        offline.drop_damaged(fs.as_ref()).unwrap();
        let log = reopen(&fs, clean);
        scrub(&log.reader());
        prop_assert_eq!((log.damage(), log.log_end_offset()), (None, end + 1));
        prop_assert!(is_whole_segment || readable(&log.reader()) == expected);
    }

    #[test]
    fn damaged_auxiliary_files_are_rebuilt(has_gaps: bool, clean: bool, file: prop::sample::Index, fault in any_fault()) {
        let state = |log: &Log| {
            let reader = log.reader();
            let producers = log.producers().describe().len();
            (offsets_by_time(&reader), readable(&reader), aborted(&reader), log.leader_epochs().encode(), producers)
        };
        let (fs, mut log) = filled(has_gaps);
        let expected = state(&log);
        if clean {
            log.close().unwrap();
        }
        drop(log);

        let paths = files(&fs, |name| !name.ends_with(".log"));
        inject(&fs, &paths[file.index(paths.len())], fault);
        let mut log = reopen(&fs, clean);
        prop_assert!(log.enforce_retention(NOW, Offset::MAX).unwrap().is_empty());
        prop_assert_eq!(state(&log), expected);
        prop_assert_eq!(log.damage(), None);
    }
}

#[test]
fn scrub_detects_damage_in_unread_segments() {
    for fault in
        [Fault::FlipBit(8 * 70), Fault::FlipBit(8 * 7), Fault::FlipBit(8 * 15), Fault::Shorten(100), Fault::Delete]
    {
        let (fs, log) = filled(true);
        scrub(&log.reader());
        let path = &segment_files(&fs)[1];
        inject(&fs, path, fault);
        assert_eq!(log.damage(), None);

        scrub(&log.reader());
        assert_eq!(&log.damage().unwrap().path, path, "{fault:?}");
    }
}

#[test]
fn operations_that_copy_segments_report_damage() {
    let damaged = || {
        let (fs, log) = filled(false);
        inject(&fs, &segment_files(&fs)[0], Fault::FlipBit(8 * 15));
        (fs, log)
    };
    let is_reported = |error: crate::StorageError| error.to_string().contains("offsets 0 to 1 are damaged");

    let (fs, log) = damaged();

    assert!(log.take_cut().verify().is_err_and(is_reported));
    assert!(log.take_cut().write(fs.as_ref(), Path::new("/copy"), TOPIC_ID, None).is_err_and(is_reported));
    assert!(damaged().1.copy_job(0).unwrap().read().is_err_and(is_reported));
    assert!(damaged().1.truncate_to(5, NOW).is_err_and(is_reported));

    let (_, mut log) = damaged();
    log.set_config(LogConfig { compact: true, ..small() });
    assert!(log.compact(NOW, 1 << 20).is_err_and(is_reported));
}

#[test]
fn missing_first_segment_advances_log_start_only_when_accepted() {
    let (fs, log) = filled(false);
    drop(log);
    inject(&fs, &segment_files(&fs)[0], Fault::Delete);

    let mut log = reopen(&fs, false);
    assert!(log.enforce_retention(NOW, Offset::MAX).unwrap().is_empty());
    assert_eq!(log.log_start_offset(), 0);

    let discarded = log.accept_missing_start().unwrap().unwrap();
    assert_eq!(discarded.offsets, 0..log.log_start_offset());
    drop(log);
    assert_eq!(reopen(&fs, false).damage(), None);
}

#[test]
fn appended_bytes_are_verified_once_their_trust_expires() {
    let (fs, mut log) = filled(false);
    log.roll(NOW).unwrap();
    log.file_cache.integrity().tick();
    let offset = log.append_as_leader(batch(&["recent"]), 9, NOW).unwrap().first_offset;
    inject(&fs, segment_files(&fs).last().unwrap(), Fault::FlipBit(8 * 70));

    let reads = |reader: LogReader| reader.read(offset, 1, Offset::MAX, true).is_ok();
    assert!(reads(log.reader()));
    log.file_cache.integrity().tick();
    log.file_cache.integrity().tick();
    assert!(reads(log.reader().without_crc_checks()));
    assert!(!reads(log.reader()));
}

#[test]
fn verifying_older_batches_does_not_extend_trust_in_an_append() {
    let (fs, mut log) = filled(false);
    log.set_config(LogConfig::default());
    log.roll(NOW).unwrap();
    let backlog_start = log.log_end_offset();
    let large_value = "x".repeat(500_000);
    for _ in 0..20 {
        log.append_as_leader(batch(&[&large_value]), 9, NOW).unwrap();
    }

    log.file_cache.integrity().tick();
    let offset = log.append_as_leader(batch(&["recent"]), 9, NOW).unwrap().first_offset;
    let path = segment_files(&fs).pop().unwrap();
    let size = fs.stat(&path).unwrap().unwrap().len as usize;
    inject(&fs, &path, Fault::FlipBit(8 * (size - 3)));
    let read = log.reader().read(backlog_start, size, Offset::MAX, true).unwrap();
    assert_eq!(read.records.len(), size);

    log.file_cache.integrity().tick();
    log.file_cache.integrity().tick();
    assert!(log.reader().read(offset, 1, Offset::MAX, true).is_err());
}

#[test]
fn the_manifest_overrides_files_that_have_no_checksum() {
    let (fs, mut log) = filled(false);
    let partition = log.partition().clone();
    log.set_replicated(true);
    log.delete_records(10);
    assert_eq!(log.confirm_log_start().unwrap(), 10);
    log.set_topic_id(Uuid([6; 16])).unwrap();
    drop(log);

    let (log, _) = Log::open(LogOptions { log_start_offset: 90, ..options(&fs, DIR, small()) }).unwrap();
    assert_eq!(log.log_start_offset(), 10);
    let dir = LogDir::open(FileCache::new(fs, 8), Path::new("/data"), "test").unwrap();
    assert_eq!(dir.topic_id(&partition).unwrap(), Some(TOPIC_ID));
}

#[test]
fn aborted_records_stay_hidden_when_marker_and_index_are_lost() {
    let (fs, mut log) = filled(false);
    let producer = BatchProducerFields { id: 99, epoch: 0, base_sequence: 0 };
    let base_offset = log.log_end_offset();
    let options = BatchOptions { base_offset, leader_epoch: 9, producer, transactional: true, ..Default::default() };
    let mut builder = BatchBuilder::new(options);
    builder.append(NOW, None, Some(b"aborted".as_slice()), std::iter::empty());
    log.append_as_follower(builder.build().unwrap(), NOW).unwrap();
    for _ in 0..30 {
        log.append_as_leader(batch(&["plain"]), 9, NOW).unwrap();
    }
    let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 }.build(NOW, producer.id, 0);
    log.append(marker.unwrap(), 9, AppendOrigin::Coordinator, NOW).unwrap();

    let lost_from = log.active_segment().base_offset();
    let mut expected = readable(&log.reader());
    expected.retain(|(offset, _)| *offset != base_offset && *offset < lost_from);
    let close = |mut log: Log| {
        log.close().unwrap();
        log.save_manifest().unwrap();
    };
    close(log);
    for path in files(&fs, |name| name.starts_with(&format!("{lost_from:020}"))) {
        inject(&fs, &path, Fault::Delete);
    }

    for _restart in 0..2 {
        let log = reopen(&fs, true);
        scrub(&log.reader());
        assert_eq!(readable(&log.reader()), expected);
        assert_eq!(log.damage().unwrap().offsets, base_offset..base_offset + 1);
        close(log);
    }

    let dir = ReadOnlyDataDir::open(fs.clone(), Path::new("/data")).unwrap().strict();
    dir.open_topic("flights").unwrap().remove(&0).unwrap().drop_damaged(fs.as_ref()).unwrap();
    let log = reopen(&fs, true);
    assert_eq!((readable(&log.reader()), log.damage()), (expected, None));
}

proptest! {
    #[test]
    fn recovery_sets_aside_unsynced_records_after_a_bit_flip(file: prop::sample::Index, bit in 0..8 * 61usize) {
        let (fs, log) = filled(false);
        drop(log);
        fs.remove_file(&Path::new(DIR).join(crate::manifest::FILE)).unwrap();
        let segments = segment_files(&fs);
        inject(&fs, &segments[file.index(segments.len() - 1)], Fault::FlipBit(bit));
        let stored_bytes = || {
            let paths = files(&fs, |name| name.ends_with(".log") || name.ends_with(".set-aside"));
            Vec::from_iter(paths.iter().flat_map(|path| read_file(fs.as_ref(), path, usize::MAX).unwrap().unwrap()))
        };
        let expected = stored_bytes();
        let offline = ReadOnlyDataDir::open(fs.clone(), Path::new("/data")).unwrap().open_topic("flights").unwrap();

        let log = reopen(&fs, false);
        prop_assert_eq!(stored_bytes(), expected);
        let has_set_aside = !files(&fs, |name| name.ends_with(".set-aside")).is_empty();
        prop_assert_eq!(offline[&0].unserved_from, has_set_aside.then(|| log.log_end_offset()));
    }

    #[test]
    fn segment_missing_from_the_manifest_does_not_shadow_records(base in 1..120i64, is_empty: bool) {
        let (fs, mut log) = filled(false);
        let expected = readable(&log.reader());
        let end = log.log_end_offset();
        log.close().unwrap();
        let path = Path::new(DIR).join(format!("{base:020}.log"));
        prop_assume!(base != end && fs.stat(&path).unwrap().is_none());

        let mut builder = BatchBuilder::new(BatchOptions { base_offset: base, ..Default::default() });
        builder.append(NOW, None, Some(b"stale"), std::iter::empty());
        let file = fs.open(&path, OpenMode::Fresh).unwrap();
        if !is_empty {
            file.write_at(0, &mut [IoSlice::new(&builder.build().unwrap())]).unwrap();
        }

        let (log, _) = Log::open(LogOptions { was_clean: true, recovery_point: end, ..options(&fs, DIR, small()) }).unwrap();
        prop_assert_eq!(readable(&log.reader()), expected);
        prop_assert_eq!(log.log_end_offset(), end);
        prop_assert_eq!(files(&fs, |name| name.ends_with(".set-aside")).is_empty(), is_empty);
    }
}
