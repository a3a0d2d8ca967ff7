//! Opens a partition directory with arbitrary corruption. Opening must either repair the log or return an error. An
//! opened log must support reading, writing, truncating, closing and reopening.
//!
//! ```text
//! flags | recovery point | log start offset | file | file | ...        one byte each; flags: 1 the last close was clean
//! file: which u8 (see `name`) | length u16 | bytes                     the last may be truncated
//! ```
//! The disk is in memory, and panics if a memory map is read past the end of its file.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::TopicPartition;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::{FileSystem, OpenMode};
use strandline_log::{FileCache, Log, LogConfig, LogOptions, LogReader};
use strandline_record::{BatchBuilder, BatchOptions, batches};

use crate::{seal_snapshot, within};

const DIR: &str = "/t-0";
const NOW: i64 = 1_700_000_000_000;

/// Checks one input.
pub fn run(bytes: &[u8]) {
    let [flags, recovery_point, log_start, files @ ..] = bytes else { return };
    within((4 << 20) + 256 * bytes.len(), || {
        let fs = MemoryFs::new();
        fs.create_dir_all(Path::new(DIR)).expect("memory does not fail");
        write_files(&fs, files);
        let open = |was_clean, recovery_point, log_start_offset| {
            Log::open(LogOptions {
                partition: TopicPartition::new("t", 0),
                dir: DIR.into(),
                config: LogConfig { segment_bytes: 4096, index_interval_bytes: 64, ..LogConfig::default() },
                file_cache: FileCache::new(Arc::new(fs.clone()), 16),
                recovery_point,
                log_start_offset,
                cleaned_to: 0,
                was_clean,
                now: NOW,
            })
        };
        let Ok((mut log, report)) = open(flags & 1 != 0, i64::from(*recovery_point), i64::from(*log_start)) else {
            return;
        };
        for note in report.notes {
            assert!(note.len() < 2000);
        }
        read(&log);
        exercise_writes(&mut log);
        let start = log.log_start_offset();
        let end = log.log_end_offset();
        if log.close().is_ok() {
            drop(log);
            let (log, report) = open(true, end, start).expect("what was closed can be opened");
            // A corrupt transaction index is not rebuilt, so it is reported on every open.
            let new = report.notes.iter().filter(|note| !note.contains(".txnindex")).count();
            assert!(report.truncated_at.is_none() && new == 0, "{report:?}");
            assert_eq!((log.log_start_offset(), log.log_end_offset()), (start, end));
            read(&log);
        }
    });
}

/// Writes the files that `bytes` describes.
fn write_files(fs: &MemoryFs, mut bytes: &[u8]) {
    while let [which, high, low, rest @ ..] = bytes {
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(rest.len());
        let (content, remaining) = rest.split_at(length);
        bytes = remaining;
        let name = name(*which);
        let content = match name.rsplit('.').next() {
            Some("log" | "swap") if which & 128 == 0 => with_valid_crcs(content),
            Some("snapshot") => seal_snapshot(content),
            _ => content.to_vec(),
        };
        let path = Path::new(DIR).join(name);
        let file = fs.open(&path, OpenMode::Fresh).expect("memory does not fail");
        file.write_at(0, &mut [IoSlice::new(&content)]).expect("memory does not fail");
    }
}

fn name(which: u8) -> &'static str {
    const NAMES: [&str; 20] = [
        "00000000000000000000.log",
        "00000000000000000000.index",
        "00000000000000000000.timeindex",
        "00000000000000000000.txnindex",
        "00000000000000000000.snapshot",
        "00000000000000000005.log",
        "00000000000000000005.index",
        "00000000000000000005.timeindex",
        "00000000000000000005.txnindex",
        "00000000000000000005.snapshot",
        "00000000000000000009.log",
        "00000000000000000009.index",
        "00000000000000000009.timeindex",
        "00000000000000000009.snapshot",
        "leader-epoch-checkpoint",
        "partition.metadata",
        "00000000000000000005.log.swap",
        "00000000000000000005.log.cleaned",
        "00000000000000000000.log.deleted",
        "09223372036854775000.log",
    ];
    NAMES[usize::from(which & 127) % NAMES.len()]
}

/// Returns `content` with each batch's CRC corrected, so that the batch contents are parsed.
fn with_valid_crcs(content: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(content.len());
    for batch in batches(content).flatten() {
        out.extend_from_slice(&batch.with_producer(batch.producer_id(), batch.producer_epoch(), batch.base_sequence()));
    }
    out.extend_from_slice(&content[out.len()..]);
    out
}

fn read(log: &Log) {
    let reader = log.reader();
    let start = reader.log_start_offset();
    let end = reader.log_end_offset();
    assert!(0 <= start && start <= end && reader.last_stable_offset() <= end);
    assert!(log.topic_id().is_ok());
    walk(&reader, start, end);
    for offset in [start, start + (end - start) / 2, end - 1, end, end.saturating_add(1), -1] {
        let _ = reader.read(offset, 100, i64::MAX, true);
        let _ = reader.read(offset, 0, end, false);
    }
    for timestamp in [i64::MIN, 0, NOW, i64::MAX] {
        if let Ok(Some(found)) = reader.offset_for_timestamp(timestamp) {
            assert!(found.timestamp >= timestamp && found.offset < end);
        }
    }
    let _ = reader.max_timestamp_offset();
    reader.aborted_transactions(start, end);
}

/// Reads the whole log as a consumer does. Every read must advance the offset.
fn walk(reader: &LogReader, start: i64, end: i64) {
    let mut offset = start;
    for _ in 0..10_000 {
        let Ok(read) = reader.read(offset, 300, end, true) else { return };
        let Some(last) = batches(&read.records).flatten().last() else { return };
        assert!(last.next_offset() > offset, "a consumer would read offset {offset} for ever");
        offset = last.next_offset();
    }
}

fn exercise_writes(log: &mut Log) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in ["ebb", "flow"] {
        builder.append(NOW, Some(b"k"), Some(value.as_bytes()), std::iter::empty());
    }
    let batch = builder.build().expect("a good batch");
    let end = log.log_end_offset();
    if let Ok(done) = log.append_as_leader(batch.clone(), 3, NOW) {
        assert_eq!((done.first_offset, done.last_offset, log.log_end_offset()), (end, end + 1, end + 2));
        let read = log.reader().read(end, 1 << 20, i64::MAX, true).expect("what was appended can be read");
        let bytes = Bytes::copy_from_slice(&read.records);
        assert!(batches(&bytes).flatten().any(|found| found.body_bytes() == &batch[61..]));
        let _ = log.roll(NOW);
        let _ = log.append_as_leader(batch, 3, NOW);
    }
    let _ = log.truncate_to(log.log_start_offset() + (log.log_end_offset() - log.log_start_offset()) / 2, NOW);
    log.delete_records(log.log_start_offset() + 1);
    let _ = log.enforce_retention(NOW, log.log_end_offset());
    assert!(log.log_start_offset() <= log.log_end_offset());
}
