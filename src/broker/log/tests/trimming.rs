//! Tests of enforcing `retention.bytes` within a segment.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::fs::memory::{MemoryFs, choices};

/// Returns a synced log of 50 batches in one segment, with a limit of ten and a half batches.
fn oversized(fs: &MemoryFs) -> Log {
    let shared: SharedFs = Arc::new(fs.clone());
    shared.create_dir_all(Path::new("/")).unwrap();
    let retention_bytes = Some(batch(&["00"]).len() as u64 * 21 / 2);
    let (mut log, _) = open(&shared, LogConfig { segment_bytes: 1 << 20, retention_bytes, ..small() });
    for number in 0..50 {
        log.append_as_leader(batch(&[&format!("{number:02}")]), 0, NOW).unwrap();
    }
    log.flush().unwrap();
    log
}

fn offsets(log: &Log) -> Vec<Offset> {
    all(log).into_iter().map(|(offset, _)| offset).collect()
}

#[test]
fn trimming_respects_retention_bytes_and_the_high_watermark() {
    let mut log = oversized(&MemoryFs::new());
    assert!(log.enforce_retention(NOW, 50).unwrap().is_empty());
    assert!(log.trim_to_retention(38, u64::MAX, NOW).unwrap().is_none());
    assert!(log.trim_to_retention(50, 100, NOW).unwrap().is_none(), "there is no room for the copy");
    log.trim_to_retention(50, u64::MAX, NOW).unwrap().unwrap().delete().unwrap();
    assert_eq!(log.log_start_offset(), 39);
    assert_eq!(log.size(), 11 * batch(&["00"]).len() as u64);
    assert!(log.trim_to_retention(50, u64::MAX, NOW).unwrap().is_none());
    log.append_as_leader(batch(&["50"]), 0, NOW).unwrap();
    assert_eq!(offsets(&log), Vec::from_iter(39..51));
}

#[test]
fn crash_during_trimming_leaves_the_original_or_trimmed_log() {
    let fs = MemoryFs::new();
    let mut log = oversized(&fs);
    let before = fs.operations();
    log.trim_to_retention(50, u64::MAX, NOW).unwrap().unwrap().delete().unwrap();
    for at in before..=fs.operations() {
        for seed in 0..5 {
            let image: SharedFs = Arc::new(fs.crash(at, &mut choices(seed)));
            let (log, _) = open(&image, log.config().clone());
            let found = offsets(&log);
            assert!([Vec::from_iter(0..50), Vec::from_iter(39..50)].contains(&found), "at {at}: {found:?}");
            assert_eq!(log.log_end_offset(), 50);
        }
    }
}
