//! Eviction, and files that are only partly cached.

use std::sync::atomic::Ordering::Relaxed;

use strandline_log::fs::{FileSystem, OpenMode, RemoteFs};

use super::slow_store::SeededRng;
use super::traps::count;
use super::{Fixture, append, content, path, store, wait};
use crate::ObjectStoreFs;
use crate::files::DataDirEntry;

const MIB: usize = 1 << 20;

fn evict(bucket: &ObjectStoreFs, name: &str) {
    let Some(DataDirEntry::File(inode)) = bucket.shared.files.lock().get(name).cloned() else {
        panic!("{name} is missing")
    };
    bucket.shared.evict_file(&inode).unwrap();
}

#[test]
fn eviction_keeps_tail_of_growing_file_so_appends_need_no_download() {
    let site = Fixture::new();
    let bucket = site.open();
    store(&bucket, "log", &vec![1; 2 * MIB]).unwrap();
    append(bucket.as_ref(), "log", b"new");
    evict(&bucket, "log");
    assert_eq!(bucket.shared.cache.bytes.load(Relaxed), 3);
    wait(bucket.stored()).unwrap();
    evict(&bucket, "log");
    let downloads = count(&site, "get");
    append(bucket.as_ref(), "log", b"er");
    assert_eq!(downloads.load(Relaxed), 0);
    assert_eq!(&content(bucket.as_ref(), "log").unwrap().unwrap()[2 * MIB..], b"newer");
}

#[test]
#[allow(unsafe_code)]
fn random_evictions_never_change_file_content() {
    for seed in 0..12 {
        let mut rng = SeededRng(seed);
        let site = Fixture::new();
        let bucket = site.open();
        let file = bucket.open(&path("log"), OpenMode::Create).unwrap();
        let mut expected = vec![0];
        append(bucket.as_ref(), "log", &expected);
        for step in 1..50 {
            let position = rng.below(expected.len());
            match rng.below(13) {
                0..4 => {
                    let bytes = vec![step; rng.below(2) * MIB + rng.below(100)];
                    append(bucket.as_ref(), "log", &bytes);
                    expected.extend_from_slice(&bytes);
                }
                4..7 => wait(bucket.stored()).unwrap(),
                7..10 => evict(&bucket, "log"),
                10..12 => {
                    let map = file.map(expected.len() as u64).unwrap();
                    // SAFETY: these bytes are written, and do not change while the slice is in use.
                    let bytes = unsafe { map.slice(position as u64, expected.len() - position) }.unwrap();
                    assert!(bytes == expected[position..], "seed {seed}, step {step}");
                }
                _ => {
                    expected.truncate(position + 1);
                    file.set_len(expected.len() as u64).unwrap();
                }
            }
        }
        bucket.close_blocking().unwrap();
        assert!(content(site.reader().as_ref(), "log").unwrap().unwrap() == expected, "seed {seed}");
    }
}
