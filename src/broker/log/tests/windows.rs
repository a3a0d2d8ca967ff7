//! Tests of the simulated Windows restrictions, and of running a log under them through the Windows wrapper.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Uuid;

use super::*;
use crate::fs::memory::{FileLinkSupport, MemoryFs, choices};
use crate::fs::names::{FileNameRules, check_topics};
use crate::fs::windows::WindowsFs;
use crate::fs::{File, FileSystem, FsyncMode, OpenMode, read_file, replace_file};
use crate::{LogDir, copy_log};

fn at(path: &str) -> &Path {
    Path::new(path)
}

fn disk() -> MemoryFs {
    let disk = MemoryFs::new();
    disk.create_dir_all(at("/data/t-0")).unwrap();
    ["/", "/data"].iter().for_each(|dir| disk.sync_dir(at(dir)).unwrap());
    disk
}

fn strict() -> SimulatedWindowsFs {
    SimulatedWindowsFs::new(Arc::new(disk()))
}

fn windows(disk: &MemoryFs) -> SharedFs {
    SimulatedWindowsFs::as_on_windows(Arc::new(disk.clone()))
}

fn write(fs: &dyn FileSystem, path: &str, text: &str) -> Arc<dyn File> {
    let file = fs.open(at(path), OpenMode::Fresh).unwrap();
    file.write_at(0, &mut [IoSlice::new(text.as_bytes())]).unwrap();
    file
}

#[allow(unsafe_code)]
fn text(file: &Arc<dyn File>) -> Bytes {
    // SAFETY: these bytes are written, and do not change while the slice is in use.
    unsafe { file.map(100).unwrap().slice(0, file.len().unwrap() as usize) }.unwrap()
}

fn names(fs: &dyn FileSystem, dir: &str) -> Vec<String> {
    fs.list(at(dir)).unwrap().into_iter().map(|entry| entry.name).collect()
}

#[track_caller]
fn assert_rejected<T>(result: io::Result<T>, reason: &str) {
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn strict_fs_rejects_replacing_or_moving_open_files() {
    let fs = strict();
    let file = write(&fs, "/data/t-0/a", "old");
    write(&fs, "/data/b", "new");
    fs.link(at("/data/t-0/a"), at("/data/link")).unwrap();
    assert_rejected(fs.rename(at("/data/b"), at("/data/t-0/a")), "cannot be replaced");
    assert_rejected(fs.rename(at("/data/b"), at("/data/link")), "cannot be replaced");
    assert_rejected(fs.rename(at("/data/b"), at("/data/t-0")), "is a folder");
    assert_rejected(fs.rename(at("/data"), at("/other")), "keeps its folder");
    fs.rename(at("/data/t-0/a"), at("/data/t-0/c")).unwrap();
    drop(file);
    fs.rename(at("/data/b"), at("/data/t-0/c")).unwrap();
    fs.rename(at("/data"), at("/other")).unwrap();
}

#[test]
#[allow(unsafe_code)]
fn strict_fs_keeps_a_deleted_name_while_the_file_is_mapped() {
    let fs = strict();
    // SAFETY: these bytes are written, and do not change while the slice is in use.
    let slice = unsafe { write(&fs, "/data/t-0/a", "old").map(3).unwrap().slice(0, 3) }.unwrap();
    fs.remove_file(at("/data/t-0/a")).unwrap();
    assert_eq!(names(&fs, "/data/t-0"), ["a"]);
    assert_rejected(fs.open(at("/data/t-0/a"), OpenMode::Create), "is deleted");
    assert_rejected(fs.remove_dir_all(at("/data/t-0")), "keeps its folder");
    drop(slice);
    assert!(names(&fs, "/data/t-0").is_empty());
    fs.remove_dir_all(at("/data/t-0")).unwrap();
}

#[test]
fn strict_fs_rejects_oversized_maps_and_shrinking_mapped_files() {
    let fs = strict();
    let file = write(&fs, "/data/a", "records");
    assert_rejected(file.map(8), "shorter than the map");
    let map = file.map(2).unwrap();
    assert_rejected(file.set_len(5), "cannot shrink");
    assert_rejected(fs.open(at("/data/a"), OpenMode::Fresh), "cannot shrink");
    drop(map);
    file.set_len(5).unwrap();
    assert_rejected(fs.open(at("/data/a"), OpenMode::Read).unwrap().sync(), "for reading only");
    let _lock = fs.lock(at("/data/a")).unwrap();
    assert_rejected(read_file(&fs, at("/data/a"), 9), "is locked");
}

#[test]
fn strict_fs_ignores_case_and_rejects_device_names_and_colons() {
    let fs = strict();
    fs.create_dir_all(at("/DATA/T-0")).unwrap();
    write(&fs, "/data/T-0/A", "one");
    assert_eq!(names(&fs, "/data"), ["t-0"]);
    assert_eq!(read_file(&fs, at("/data/t-0/a"), 9).unwrap().unwrap(), b"one");
    for name in ["/data/aux.events-0", "/data/NUL", "/data/com1/a", "/data/a:b"] {
        assert_rejected(fs.create_dir_all(at(name)), "cannot be the name");
    }
    fs.create_dir_all(at("/data/auxiliary.events-0")).unwrap();
}

#[test]
fn an_open_file_stays_readable_when_it_is_replaced_or_deleted() {
    for sharing in [FileLinkSupport::Names, FileLinkSupport::Nothing] {
        let disk = disk();
        disk.set_sharing(sharing);
        let fs = windows(&disk);
        let replaced = write(&*fs, "/data/t-0/a", "one");
        replace_file(&*fs, at("/data/t-0/a"), b"two", FsyncMode::Synced).unwrap();
        let deleted = fs.open(at("/data/t-0/a"), OpenMode::Read).unwrap();
        deleted.sync().unwrap();
        fs.remove_file(at("/data/t-0/a")).unwrap();
        let moved = write(&*fs, "/data/t-0/a", "three");
        fs.rename(at("/data/t-0"), at("/data/gone")).unwrap();
        moved.write_at(5, &mut [IoSlice::new(b"!")]).unwrap();
        assert_eq!(names(&*fs, "/data/gone"), ["a"]);
        assert_eq!([&replaced, &deleted, &moved].map(text), ["one", "two", "three!"]);
        let _lock = fs.lock(at("/data/gone/.lock")).unwrap();
        fs.remove_dir_all(at("/data/gone")).unwrap();
        assert!(names(&*fs, "/data").is_empty());
        assert_eq!([replaced, deleted, moved].map(|file| text(&file)), ["one", "two", "three!"]);
        assert!(names(&disk, "/data").is_empty(), "the last handle deletes its file");
    }
}

#[test]
fn hard_link_can_be_deleted_while_the_original_is_open() {
    let disk = disk();
    let fs = windows(&disk);
    let original = write(&*fs, "/data/a", "one");
    ["/data/t-0/a", "/data/t-0/b"].iter().for_each(|name| fs.link(at("/data/a"), at(name)).unwrap());
    fs.remove_file(at("/data/t-0/a")).unwrap();
    assert_eq!((names(&disk, "/data/t-0"), text(&original)), (vec!["b".to_owned()], "one".into()));
    fs.remove_dir_all(at("/data/t-0")).unwrap();
    assert_eq!(text(&original), "one");
}

#[test]
fn replacing_an_open_file_is_atomic_across_a_crash() {
    for sharing in [FileLinkSupport::Names, FileLinkSupport::Nothing] {
        let disk = disk();
        disk.set_sharing(sharing);
        let fs = windows(&disk);
        replace_file(&*fs, at("/data/a"), b"old", FsyncMode::Synced).unwrap();
        let _open = fs.open(at("/data/a"), OpenMode::Read).unwrap();
        let from = disk.operations();
        replace_file(&*fs, at("/data/a"), b"new", FsyncMode::Synced).unwrap();
        for (operations, seed) in (from..=disk.operations()).flat_map(|at| (0..20).map(move |seed| (at, seed))) {
            let image = disk.crash(operations, &mut choices(seed));
            let found = read_file(&image, at("/data/a"), 9).unwrap().unwrap();
            assert!(found == b"new" || (found == b"old" && operations < disk.operations()));
            windows(&image).lock(at("/data/.lock")).unwrap();
            assert!(names(&image, "/data").iter().all(|name| !name.ends_with(".deleted")));
        }
    }
}

#[test]
fn operation_blocked_by_a_virus_scanner_is_retried() {
    let strict = strict();
    let fs = WindowsFs::over(Arc::new(strict.clone()), Duration::ZERO);
    write(&*fs, "/data/t-0/a", "one");
    strict.scan(5);
    fs.rename(at("/data/t-0/a"), at("/data/t-0/b")).unwrap();
    strict.scan(100);
    assert_rejected(fs.remove_file(at("/data/t-0/b")), "virus scanner");
    strict.scan(5);
    fs.remove_dir_all(at("/data/t-0")).unwrap();
}

#[test]
fn held_records_block_neither_truncation_nor_deletion() {
    let disk = MemoryFs::new();
    let dir = LogDir::open(FileCache::new(windows(&disk), 64), at("/data"), "1").unwrap();
    let mut log = dir.create_log(TopicPartition::new("t", 0), Uuid::random(), small(), NOW).unwrap();
    (0..100).for_each(|_| _ = log.append_as_leader(batch(&["value"]), 0, NOW).unwrap());
    let held = log.reader().read(0, 1 << 20, Offset::MAX, true).unwrap().records;
    let before = records(&held);
    log.truncate_to(3, NOW).unwrap();
    assert_eq!(all(&log), before[..3]);
    dir.delete_log(&mut log).unwrap().delete().unwrap();
    drop(log);
    assert_eq!((names(&disk, "/data"), records(&held)), (vec![".lock".to_owned()], before));
}

#[test]
fn unmapped_segment_is_read_in_chunks() {
    let (mut log, _) =
        open(&windows(&MemoryFs::new()), LogConfig { index_interval_bytes: 1 << 30, ..LogConfig::default() });
    let sizes = [10, 9_000, 9_000, 100_000, 10, 16_300, 300_000, 10];
    sizes.iter().for_each(|size| _ = log.append_as_leader(batch(&[&"x".repeat(*size)]), 0, NOW).unwrap());
    assert_eq!(all(&log).iter().map(|(_, value)| value.len()).collect::<Vec<_>>(), sizes);
}

#[test]
fn topics_that_differ_in_case_never_share_a_directory() {
    let disk = MemoryFs::new();
    let fs = windows(&disk);
    let dir = LogDir::open(FileCache::new(fs.clone(), 64), at("/data"), "1").unwrap();
    assert_eq!(dir.name_rules(), FileNameRules { ignores_case: true, reserves_devices: true });
    let create = |dir: &LogDir, topic| dir.create_log(TopicPartition::new(topic, 0), Uuid::random(), small(), NOW);
    let mut log = create(&dir, "Orders").unwrap();
    let operations = disk.operations();
    for topic in ["orders", "ORDERS"] {
        assert_rejected(create(&dir, topic).map_err(io::Error::other), "would share the directory Orders-0");
    }
    assert_rejected(create(&dir, "aux.events").map_err(io::Error::other), "name of a device");
    assert_rejected(copy_log(&*fs, at("/other"), at("/data/orders-0")).map_err(io::Error::other), "would share");
    assert_eq!(disk.operations(), operations, "nothing is written");
    assert_rejected(check_topics(&*fs, at("/data"), ["Orders", "a", "orders"].into_iter()), "ignores case");
    let _deleted = dir.delete_log(&mut log).unwrap();
    create(&dir, "orders").unwrap();

    let dir = LogDir::open(FileCache::new(Arc::new(disk.clone()), 64), at("/linux"), "1").unwrap();
    assert_eq!(dir.name_rules(), FileNameRules::default());
    ["ORDERS", "Orders", "orders", "aux.events"].into_iter().for_each(|topic| drop(create(&dir, topic).unwrap()));
    check_topics(&disk, at("/linux"), ["Orders", "orders"].into_iter()).unwrap();
}
