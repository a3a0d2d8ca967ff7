//! Tests of opening, appending to, reading, rolling and reopening a log.

use std::sync::Arc;

use strandline_record::{Codec, TimestampType};

use super::*;
use crate::fs::RealFs;
use crate::fs::memory::MemoryFs;
use crate::{AppendError, ReadError};

fn memory() -> SharedFs {
    Arc::new(MemoryFs::new())
}

#[test]
fn records_are_readable_across_segments_and_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let fs = RealFs::shared();
    let path = dir.path().join("flights-0");
    let options = options(&fs, path.to_str().unwrap(), small());
    let (mut log, report) = Log::open(options.clone()).unwrap();
    assert!(report.is_clean());
    let mut expected = Vec::new();
    for n in 0..300 {
        let value = format!("value {n}");
        let info = log.append_as_leader(batch(&[&value, "second"]), 3, NOW).unwrap();
        assert_eq!((info.first_offset, info.last_offset), (2 * n, 2 * n + 1));
        expected.push((2 * n, value));
        expected.push((2 * n + 1, "second".to_owned()));
    }
    assert!(log.segment_count() > 5);
    assert_eq!(all(&log), expected);
    log.close().unwrap();

    let (log, report) = Log::open(LogOptions { was_clean: true, ..options.clone() }).unwrap();
    assert_eq!((report, log.log_end_offset()), (RecoveryReport::default(), 600));
    assert_eq!(all(&log), expected);
    let end = log.leader_epochs().end_offset_for(3, log.log_end_offset());
    assert_eq!((end.epoch, end.end_offset), (3, 600));

    let (log, report) = Log::open(options).unwrap();
    assert_eq!((report.is_clean(), report.segments_scanned), (true, log.segment_count()));
    assert_eq!(all(&log), expected);
}

#[test]
fn read_returns_whole_batches_within_size_and_offset_limits() {
    let (mut log, _) = open(&memory(), LogConfig::default());
    let size = batch(&["a", "b", "c"]).len();
    for _ in 0..4 {
        log.append_as_leader(batch(&["a", "b", "c"]), 0, NOW).unwrap();
    }
    let reader = log.reader();
    let offsets = |offset, max, upper, min_one| {
        let read = reader.read(offset, max, upper, min_one).unwrap();
        let found = records(&read.records);
        (found.first().map(|first| first.0), found.len())
    };
    assert_eq!(offsets(4, usize::MAX, i64::MAX, true), (Some(3), 9));
    assert_eq!(offsets(4, size * 2 + 5, i64::MAX, true), (Some(3), 6));
    assert_eq!(offsets(4, 1, i64::MAX, true), (Some(3), 3));
    assert_eq!(offsets(4, 1, i64::MAX, false), (None, 0));
    assert_eq!(offsets(4, usize::MAX, 9, true), (Some(3), 6), "nothing that reaches the bound");
    assert_eq!(offsets(12, usize::MAX, i64::MAX, true), (None, 0));
    assert!(matches!(reader.read(13, 9, i64::MAX, true), Err(ReadError::OffsetOutOfRange { log_end_offset: 12, .. })));
    assert!(matches!(reader.read(-1, 9, i64::MAX, true), Err(ReadError::OffsetOutOfRange { .. })));
}

#[test]
fn an_append_of_several_batches_is_atomic() {
    let (mut log, _) = open(&memory(), LogConfig::default());
    let good = batch(&["a"]);
    let mut bad = batch(&["b"]).to_vec();
    let last = bad.len() - 1;
    bad[last] ^= 1;
    let both: Vec<u8> = [&good[..], &bad[..]].concat();
    assert!(matches!(log.append_as_leader(both.into(), 0, NOW), Err(AppendError::CorruptMessage(_))));
    assert_eq!((log.log_end_offset(), log.size()), (0, 0));
    let both: Vec<u8> = [&good[..], &good[..]].concat();
    let info = log.append_as_leader(both.into(), 0, NOW).unwrap();
    assert_eq!((info.first_offset, info.last_offset, log.log_end_offset()), (0, 1, 2));
}

#[test]
fn append_rejects_invalid_batches_with_specific_errors() {
    let config = LogConfig { compact: true, max_message_bytes: 200, timestamp_before_max_ms: 1000, ..small() };
    let (mut log, _) = open(&memory(), config);
    let mut append = |bytes: Bytes| log.append_as_leader(bytes, 0, NOW).unwrap_err();
    assert!(matches!(append(batch(&["x".repeat(200).as_str()])), AppendError::MessageTooLarge { limit: 200, .. }));
    assert!(matches!(append(batch(&["a"]).slice(..70)), AppendError::CorruptMessage(_)));
    let mut old = batch(&["a"]).to_vec();
    old[16] = 1;
    assert!(matches!(append(old.into()), AppendError::UnsupportedMagic(1)));
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(NOW, None, Some(b"v"), std::iter::empty());
    let error = append(builder.build().unwrap());
    assert!(matches!(error, AppendError::InvalidRecord { record_errors, .. } if record_errors[0].batch_index == 0));
    let late = append(batch_at(NOW + 3_600_000, &["a", "b"]));
    assert!(matches!(late, AppendError::InvalidTimestamp { record_errors, .. } if record_errors[0].batch_index == 1));
    assert!(matches!(append(batch_at(NOW - 1001, &["a"])), AppendError::InvalidTimestamp { .. }));
    let control = BatchOptions { control: true, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(control);
    builder.append(NOW, Some(b"\0\0\0\0"), Some(b"v"), std::iter::empty());
    assert!(matches!(append(builder.build().unwrap()), AppendError::InvalidRecord { .. }));
}

#[test]
fn append_applies_topic_timestamp_type_and_compression() {
    let compression = Some(Compression::new(Codec::Zstd));
    let config = LogConfig { timestamp_type: TimestampType::LogAppendTime, compression, ..LogConfig::default() };
    let (mut log, _) = open(&memory(), config);
    let info = log.append_as_leader(batch_at(5, &["a", "b"]), 0, NOW).unwrap();
    assert_eq!(info.log_append_time, NOW);
    let read = log.reader().read(0, 1000, i64::MAX, true).unwrap();
    let found = strandline_record::Batch::parse(&read.records).unwrap();
    assert_eq!((found.codec().unwrap(), found.max_timestamp()), (Codec::Zstd, NOW));
    assert_eq!(records(&read.records), [(0, "a".to_owned()), (1, "b".to_owned())]);
}

#[test]
fn sequence_gap_is_retriable_twice_after_a_leader_change() {
    let is_retriable = |result| matches!(result, Err(AppendError::RetriableSequenceGap { .. }));
    let is_out_of_order = |result| matches!(result, Err(AppendError::OutOfOrderSequence { .. }));

    // The second run crosses the point where sequences wrap.
    for first in [100, i32::MAX - 2] {
        let (mut log, _) = open(&memory(), LogConfig::default());
        let batch = |delta: i32| {
            let base_sequence = first.wrapping_add(delta) & i32::MAX;
            build(NOW, &["a"], Compression::NONE, BatchProducerFields { id: 7, epoch: 0, base_sequence })
        };
        log.append_as_leader(batch(0), 1, NOW).unwrap();
        assert!(is_out_of_order(log.append_as_leader(batch(2), 1, NOW)), "the leader has not changed");

        log.record_leader_change(NOW);
        assert!(is_out_of_order(log.append_as_leader(batch(-9), 2, NOW)), "an old batch is not a gap");
        for next in 1..=5 {
            for _ in 0..2 {
                assert!(is_retriable(log.append_as_leader(batch(next + 1), 2, NOW)));
            }
            assert!(is_out_of_order(log.append_as_leader(batch(next + 1), 2, NOW)), "the gap is permanent");
            assert_eq!(log.append_as_leader(batch(next), 2, NOW).unwrap().first_offset, i64::from(next));
        }
        assert!(is_out_of_order(log.append_as_leader(batch(7), 2, NOW + 120_000)));
    }
}

#[test]
fn unknown_producer_gap_is_retriable_after_a_leader_change() {
    let (mut log, _) = open(&memory(), LogConfig::default());
    let batch =
        |id, base_sequence| build(NOW, &["a"], Compression::NONE, BatchProducerFields { id, epoch: 0, base_sequence });
    let is_deferred = |result| matches!(result, Err(AppendError::RetriableSequenceGap { expected: 0, .. }));
    log.append_as_leader(batch(1, 0), 0, NOW).unwrap();
    log.record_leader_change(NOW);

    let options = crate::AppendOrigin::Client.into();
    assert!(is_deferred(log.append_coalesced(&[batch(7, 1), batch(7, 2)], 1, options, NOW)));
    assert!(is_deferred(log.append_as_leader(batch(7, 1), 1, NOW)));
    let retried = log.append_coalesced(&[batch(7, 0), batch(7, 1)], 1, options, NOW).unwrap();
    assert_eq!((retried.first_offset, retried.last_offset), (1, 2));

    let deferred = (100..2_000).filter(|id| is_deferred(log.append_as_leader(batch(*id, 1), 1, NOW)));
    assert_eq!(deferred.count(), 1024);
}

#[test]
fn duplicate_batch_returns_its_original_offset_after_restart() {
    let fs = memory();
    let (mut log, _) = open(&fs, small());
    let from = |base_sequence| {
        build(NOW, &["a", "b"], Compression::NONE, BatchProducerFields { id: 7, epoch: 0, base_sequence })
    };
    log.append_as_leader(from(0), 0, NOW).unwrap();
    log.append_as_leader(from(2), 0, NOW).unwrap();
    for _ in 0..2 {
        let info = log.append_as_leader(from(2), 0, NOW).unwrap();
        assert_eq!((info.first_offset, info.is_duplicate, log.log_end_offset()), (2, true, 4));
        let gap = log.append_as_leader(from(5), 0, NOW);
        assert!(matches!(gap, Err(AppendError::OutOfOrderSequence { expected: 4, .. })));
        log.close().unwrap();
        log = Log::open(LogOptions { was_clean: true, ..options(&fs, "/flights-0", small()) }).unwrap().0;
    }
    let (mut log, _) = open(&fs, small());
    assert!(log.append_as_leader(from(2), 0, NOW).unwrap().is_duplicate);
    assert_eq!(log.append_as_leader(from(4), 0, NOW).unwrap().first_offset, 4);
}

#[test]
fn a_record_is_found_by_its_timestamp() {
    let (mut log, _) = open(&memory(), small());
    for n in 0..200 {
        log.append_as_leader(batch_at(NOW + n * 10, &["a", "b"]), 5, NOW).unwrap();
    }
    let reader = log.reader();
    let offset =
        |timestamp| reader.offset_for_timestamp(timestamp).unwrap().map(|found| (found.offset, found.timestamp));
    assert_eq!(offset(0), Some((0, NOW)));
    assert_eq!(offset(NOW + 1), Some((1, NOW + 1)));
    assert_eq!(offset(NOW + 1002), Some((202, NOW + 1010)));
    assert_eq!(offset(NOW + 1992), None);
    let max = reader.max_timestamp_offset().unwrap().unwrap();
    assert_eq!((max.offset, max.timestamp, max.leader_epoch), (399, NOW + 1991, 5));
}

#[test]
fn segment_rolls_on_age_and_on_relative_offset_overflow() {
    let (mut log, _) = open(&memory(), LogConfig { segment_ms: 1000, ..LogConfig::default() });
    for age in [0, 1000, 1001, 1500] {
        log.append_as_leader(batch_at(NOW + age, &["a"]), 0, NOW).unwrap();
    }
    assert_eq!(log.segment_count(), 2);
    let batch_at_offset = |offset| {
        let options = BatchOptions { base_offset: offset, leader_epoch: 1, ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        builder.append(NOW + 1500, Some(b"k"), None, std::iter::empty());
        builder.build().unwrap()
    };
    log.append_as_follower(batch_at_offset(5_000_000_000), NOW).unwrap();
    assert_eq!((log.segment_count(), log.log_end_offset()), (3, 5_000_000_001));
    let back = log.append_as_follower(batch_at_offset(7), NOW);
    assert!(matches!(back, Err(AppendError::UnexpectedOffset { offset: 7, .. })));
    assert_eq!(all(&log).last().unwrap().0, 5_000_000_000);
}
