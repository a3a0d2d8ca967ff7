//! Tests of the log's guarantees, using examples, a reference model, and simulated crashes at every write.

mod basics;
mod checkpoints;
mod compaction;
mod copies;
mod crash;
mod damage;
mod duplicates;
mod ends;
mod found;
mod journal;
mod lz4;
mod model;
mod power_loss;
mod prefetching;
mod read_only;
mod time_bounds;
mod transactions;
mod trimming;
mod windows;

use std::cell::Cell;

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields, Compression, batches};

use super::fs::SharedFs;
use super::fs::file_cache::FileCache;
use super::fs::strict::SimulatedWindowsFs;
use super::{Log, LogConfig, LogOptions, RecoveryReport};

/// The current time in most tests.
pub(super) const NOW: Timestamp = 1_700_000_000_000;

/// The configuration of a small log.
pub(super) fn small() -> LogConfig {
    LogConfig { segment_bytes: 4096, index_interval_bytes: 256, ..LogConfig::default() }
}

thread_local! {
    /// How many logs this test has opened.
    static OPENED: Cell<usize> = const { Cell::new(0) };
}

/// Returns the options for a log in `dir` on `fs`. Every fourth log that a test opens in `/flights-0`, starting with
/// the first, runs on a simulated Windows file system.
pub(super) fn options(fs: &SharedFs, dir: &str, config: LogConfig) -> LogOptions {
    let is_strict = dir == "/flights-0" && OPENED.replace(OPENED.get() + 1).is_multiple_of(4);
    let fs = if is_strict { SimulatedWindowsFs::as_on_windows(fs.clone()) } else { fs.clone() };
    LogOptions {
        partition: TopicPartition::new("flights", 0),
        dir: dir.into(),
        config,
        file_cache: FileCache::new(fs, 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: false,
        now: NOW,
    }
}

/// Opens a log in `/flights-0` of `fs`.
pub(super) fn open(fs: &SharedFs, config: LogConfig) -> (Log, RecoveryReport) {
    Log::open(options(fs, "/flights-0", config)).unwrap()
}

/// Returns a batch with one record for each value. Timestamps start at `timestamp` and increase by one millisecond.
pub(super) fn batch_at(timestamp: Timestamp, values: &[&str]) -> Bytes {
    build(timestamp, values, Compression::NONE, BatchProducerFields::NONE)
}

/// Returns a batch with one record for each value.
pub(super) fn batch(values: &[&str]) -> Bytes {
    batch_at(NOW, values)
}

/// Returns a batch with the given compression and producer state.
pub(super) fn build(
    timestamp: Timestamp,
    values: &[&str],
    compression: Compression,
    producer: BatchProducerFields,
) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions { compression, producer, ..BatchOptions::default() });
    for (index, value) in values.iter().enumerate() {
        builder.append(timestamp + index as i64, Some(b"key"), Some(value.as_bytes()), std::iter::empty());
    }
    builder.build().unwrap()
}

/// Returns the offset and value of each record in `bytes`.
pub(super) fn records(bytes: &[u8]) -> Vec<(Offset, String)> {
    let mut all = Vec::new();
    for batch in batches(bytes) {
        let batch = batch.unwrap();
        batch.verify_crc().unwrap();
        for record in batch.body(1 << 20).unwrap().iter() {
            let record = record.unwrap();
            all.push((record.offset, String::from_utf8_lossy(record.value.unwrap_or(b"-")).into_owned()));
        }
    }
    all
}

/// Returns all records of a log, from its start to its end.
pub(super) fn all(log: &Log) -> Vec<(Offset, String)> {
    let reader = log.reader();
    let mut offset = log.log_start_offset();
    let mut all = Vec::new();
    loop {
        let read = reader.read(offset, 700, Offset::MAX, true).unwrap();
        let found = records(&read.records);
        let Some((last, _)) = found.last().cloned() else { return all };
        all.extend(found.into_iter().filter(|(found, _)| *found >= offset));
        offset = last + 1;
    }
}

/// Removes the `*.deleted` files of all logs in a data directory, as Kafka's operators do to free disk space.
fn remove_deleted_files(fs: &dyn crate::fs::FileSystem, root: &std::path::Path) {
    for log_dir in fs.list(root).unwrap().into_iter().filter(|entry| entry.is_dir) {
        let log_dir = root.join(log_dir.name);
        for entry in fs.list(&log_dir).unwrap().into_iter().filter(|entry| entry.name.ends_with(".deleted")) {
            fs.remove_file(&log_dir.join(entry.name)).unwrap();
        }
    }
}
