//! Tests of the ownership rules. `tests/python/storage/test_foreign_files.py` checks them for whole features.

use std::io::{self, IoSlice};
use std::path::Path;

use strandline_common::checksum::crc32c;
use strandline_common::ids::Uuid;

use super::*;
use crate::fs::memory::{MemoryFs, MemoryFsFault};
use crate::fs::{DirEntry, FileSystem, OpenMode};
use crate::partition_metadata;

const SEGMENT: &str = "00000000000000000000.log";
const UNIQUE: &str = "0123456789abcdef0123456789abcdef";
const LOG_DIR: &str = "/data/orders-0";

fn directory_with(dir: &str, files: &[(&str, &[u8])]) -> MemoryFs {
    let fs = MemoryFs::new();
    fs.create_dir_all(Path::new(dir)).unwrap();
    for (name, content) in files {
        let file = fs.open(&Path::new(dir).join(name), OpenMode::Fresh).unwrap();
        file.write_at(0, &mut [IoSlice::new(content)]).unwrap();
    }
    fs
}

fn names(fs: &MemoryFs, dir: &str) -> Vec<String> {
    let mut names: Vec<String> = fs.list(Path::new(dir)).unwrap().into_iter().map(|entry| entry.name).collect();
    names.sort_unstable();
    names
}

#[test]
fn log_files_are_recognized_only_by_their_exact_names() {
    let is_ours = |name: &str| is_log_file(&DirEntry { name: name.to_owned(), is_dir: false, is_link: false });
    for suffix in ["", ".deleted", ".swap", ".tmp", ".damaged.damaged", ".2.set-aside", ".set-aside.tmp"] {
        assert!(is_ours(&format!("{SEGMENT}{suffix}")), "{suffix}");
    }
    for name in ["00000000000000000007-0000000002.checkpoint.part", "next-segment.tmp.tmp", "partition.metadata"] {
        assert!(is_ours(name), "{name}");
    }

    for suffix in [".bak", ".1", "s", ".", " copy", ".bak.tmp"] {
        assert!(!is_ours(&format!("{SEGMENT}{suffix}")), "{suffix}");
    }
    for name in ["notes.tmp", "rows.deleted", "1.log", "train.log.swap", "partition.metadata.bak", "1-2.checkpoint"] {
        assert!(!is_ours(name), "{name}");
    }
}

#[test]
fn directory_suffixes_require_a_partition_and_a_unique_id() {
    assert_eq!(split_suffix(&format!("a.b-0.{UNIQUE}-delete")), Some(("a.b-0", LogDirSuffix::Delete)));
    assert_eq!(split_suffix(&format!("a-0.damaged_7_{UNIQUE}-stray")), Some(("a-0", LogDirSuffix::Stray)));
    for name in ["to-delete", "cats-stray", "a-0.old-delete", &format!("notes.{UNIQUE}-delete")] {
        assert_eq!(split_suffix(name), None, "{name}");
    }
    for name in ["run-01", "run-+1", "-1", "run-"] {
        assert_eq!(parse_partition(name), None, "{name}");
    }
}

#[test]
fn a_directory_is_a_log_only_if_its_files_prove_it() {
    let contents = |files: &[(&str, &[u8])]| inspect(&directory_with(LOG_DIR, files), Path::new(LOG_DIR)).unwrap();
    assert_eq!(contents(&[]), LogDirContents::Vacant);
    assert_eq!(contents(&[(".DS_Store", b"icons")]), LogDirContents::Vacant);

    assert_eq!(contents(&[("rows.csv", b"a,b")]), LogDirContents::Foreign);
    assert_eq!(contents(&[(SEGMENT, b"epoch 1: loss 0.3")]), LogDirContents::Foreign);
    assert_eq!(contents(&[("partition.metadata", b"owner: sales")]), LogDirContents::Foreign);

    assert_eq!(contents(&[("partition.metadata", b"vers")]), LogDirContents::Log);
    assert_eq!(contents(&[("partition.metadata", b"wersion: 0\ntopic_id: ")]), LogDirContents::Log);
    assert_eq!(contents(&[(SEGMENT, &[0; 61]), ("notes.txt", b"mine")]), LogDirContents::Log);
    assert_eq!(contents(&[(SEGMENT, b"damaged"), ("partition.metadata", b"damaged")]), LogDirContents::Log);
}

#[test]
fn an_interrupted_move_keeps_the_topic_id_with_the_remaining_segments() {
    let topic_id = Uuid::random();
    let metadata = partition_metadata::encode(topic_id);
    let files: [(&str, &[u8]); 3] = [(SEGMENT, &[0; 61]), ("partition.metadata", metadata.as_bytes()), ("a.txt", b"a")];

    for step in 0.. {
        let fs = directory_with(LOG_DIR, &files);
        let fault = MemoryFsFault {
            at: fs.operations() + step,
            kind: io::ErrorKind::Other,
            is_permanent: true,
            partial_write_bytes: 0,
        };
        fs.fail_at(Some(fault));
        let is_complete = move_log(&fs, Path::new(LOG_DIR), Path::new("/data/moved")).is_ok();
        fs.fail_at(None);

        let remaining = names(&fs, LOG_DIR);
        assert!(remaining.contains(&"a.txt".to_owned()), "step {step}");
        match inspect(&fs, Path::new(LOG_DIR)).unwrap() {
            LogDirContents::Log => {
                assert_eq!(partition_metadata::read(&fs, Path::new(LOG_DIR)).unwrap(), Some(topic_id))
            }
            other => assert_eq!(other, LogDirContents::Vacant, "step {step}"),
        }
        if is_complete {
            assert_eq!(names(&fs, "/data/moved"), [SEGMENT, "partition.metadata"]);
            return;
        }
    }
}

#[test]
fn formatting_rejects_a_users_file_with_a_reserved_name() {
    let check = |name, content| check_unformatted(&directory_with("/data", &[(name, content)]), Path::new("/data"));
    for name in [".lock", ".address", ".unconfigured", ".disk-reserve", "meta.properties.tmp"] {
        assert!(check(name, b"mine").unwrap_err().to_string().contains(name));
        check(name, b"").unwrap();
    }

    let reserve = crc32c(&0u32.to_le_bytes()).to_le_bytes();
    check(".disk-reserve", &reserve).unwrap();
    check(".lock", b"4711").unwrap();
    check("model-checkpoint", b"mine").unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn a_file_whose_name_is_not_utf8_survives_its_log() {
    use std::os::unix::ffi::OsStrExt;

    let dir = tempfile::tempdir().unwrap();
    let foreign = dir.path().join(std::ffi::OsStr::from_bytes(b"r\xe9sum\xe9"));
    std::fs::write(&foreign, "mine").unwrap();
    std::fs::write(dir.path().join(SEGMENT), "").unwrap();

    remove_log(&crate::fs::RealFs, dir.path()).unwrap();
    assert!(foreign.exists());
    assert!(!dir.path().join(SEGMENT).exists());
}
