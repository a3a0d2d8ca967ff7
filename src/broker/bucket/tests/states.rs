//! Applies the same operations to an object store data directory and to an in-memory reference file system. After each
//! kill, the recovered state must match the reference as of the last confirmed round or later.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;

use proptest::prelude::*;
use strandline_common::checksum::crc32c;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::{FileSystem, FsyncMode, OpenMode, RemoteFs, read_file, replace_file};

use super::{Fixture, URL, wait};

const FILES: [&str; 5] = ["a", "b", "d/a", "d/b", "e/a"];
const DIRS: [&str; 2] = ["d", "e"];

#[derive(Debug, Clone)]
enum Step {
    Append(usize, usize),
    Replace(usize, usize),
    Cut(usize),
    Rename(usize, usize),
    Remove(usize),
    CreateDir(usize),
    RenameDir(usize),
    RemoveDir(usize),
    /// Requests a round without waiting for it.
    Hurry,
    Store,
    Kill,
}

fn step() -> impl Strategy<Value = Step> {
    let file = 0..FILES.len();
    let dir = 0..DIRS.len();
    let len = prop_oneof![8 => 0..100_usize, 4 => 1000..3000_usize, 2 => Just(140_000), 1 => Just(1_100_000)];
    prop_oneof![
        8 => (file.clone(), len.clone()).prop_map(|(file, len)| Step::Append(file, len)),
        2 => (file.clone(), len).prop_map(|(file, len)| Step::Replace(file, len)),
        1 => file.clone().prop_map(Step::Cut),
        2 => (file.clone(), file.clone()).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => file.prop_map(Step::Remove),
        2 => dir.clone().prop_map(Step::CreateDir),
        1 => dir.clone().prop_map(Step::RenameDir),
        1 => dir.prop_map(Step::RemoveDir),
        3 => Just(Step::Hurry),
        3 => Just(Step::Store),
        2 => Just(Step::Kill),
    ]
}

/// The length and CRC of each file by name, or `None` for a directory.
type State = BTreeMap<String, Option<(usize, u32)>>;

fn state(fs: &dyn FileSystem, dir: &Path) -> State {
    let mut found = State::new();
    for entry in fs.list(dir).unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            found.extend(state(fs, &path).into_iter().map(|(name, file)| (format!("{}/{name}", entry.name), file)));
            found.insert(entry.name, None);
        } else {
            let bytes = read_file(fs, &path, usize::MAX).unwrap().unwrap();
            found.insert(entry.name, Some((bytes.len(), crc32c(&bytes))));
        }
    }
    found
}

/// Applies one operation to the directory `root`. `number` is the fill byte, which distinguishes the writes.
fn apply(fs: &dyn FileSystem, root: &Path, step: &Step, number: u8) -> io::Result<()> {
    let file = |index: usize| root.join(FILES[index]);
    let dir = |index: usize| root.join(DIRS[index]);
    let exists = |path: &Path| fs.stat(path).unwrap().is_some();
    match *step {
        // The in-memory file system does not check that the parent directory exists.
        Step::Append(index, _) | Step::Replace(index, _) if !exists(file(index).parent().unwrap()) => Ok(()),
        // Create the file in a separate step, so that each step is atomic.
        Step::Append(index, _) if !exists(&file(index)) => fs.open(&file(index), OpenMode::Create).map(drop),
        Step::Append(index, len) => {
            let file = fs.open(&file(index), OpenMode::Create)?;
            file.write_at(file.len()?, &mut [IoSlice::new(&vec![number; len])])
        }
        Step::Replace(index, len) => replace_file(fs, &file(index), &vec![number; len], FsyncMode::Lazy),
        Step::Cut(index) if exists(&file(index)) => {
            let file = fs.open(&file(index), OpenMode::Create)?;
            file.set_len(file.len()? / 2)
        }
        Step::Rename(from, to) if from != to && exists(file(to).parent().unwrap()) => fs.rename(&file(from), &file(to)),
        Step::Remove(index) => fs.remove_file(&file(index)),
        Step::CreateDir(index) => fs.create_dir_all(&dir(index)),
        Step::RenameDir(index) if !exists(&dir(1 - index)) => fs.rename(&dir(index), &dir(1 - index)),
        Step::RemoveDir(index) if exists(&dir(index)) => fs.remove_dir_all(&dir(index)),
        _ => Ok(()),
    }
}

/// Returns a reference file system with these operations applied.
fn disk_after(changes: &[(Step, u8)]) -> MemoryFs {
    let disk = MemoryFs::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    for (step, number) in changes {
        let _ = apply(&disk, Path::new("/data"), step, *number);
    }
    disk
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn recovery_yields_a_state_at_or_after_the_last_confirmed_round(
        steps in prop::collection::vec(step(), 1..60), has_cache: bool,
    ) {
        let mut site = Fixture::new();
        site.options.cache_bytes = if has_cache { u64::MAX } else { 0 };
        let url = Path::new(URL);
        let root = Path::new("/data");
        let mut bucket = site.open();
        let mut disk = disk_after(&[]);
        // The operations so far, the state after each one, and the number that are confirmed.
        let mut changes = Vec::new();
        let mut states = vec![State::new()];
        let mut confirmed = 0;
        for (number, step) in (1..).zip(steps.into_iter().chain([Step::Kill])) {
            match step {
                Step::Hurry => bucket.request_round(),
                Step::Store => {
                    wait(bucket.stored()).unwrap();
                    confirmed = changes.len();
                    prop_assert_eq!(&state(site.reader().as_ref(), url), &states[confirmed]);
                }
                Step::Kill => {
                    prop_assert_eq!(&state(bucket.as_ref(), url), &states[changes.len()]);
                    bucket.kill();
                    bucket = site.open();
                    let loaded = state(site.reader().as_ref(), url);
                    let later = states[confirmed..].iter().position(|state| *state == loaded);
                    prop_assert!(later.is_some(), "{loaded:?} is not among {:?}", &states[confirmed..]);
                    confirmed += later.unwrap();
                    changes.truncate(confirmed);
                    states.truncate(confirmed + 1);
                    disk = disk_after(&changes);
                }
                _ => {
                    let expected = apply(&disk, root, &step, number).map_err(|error| error.kind());
                    prop_assert_eq!(apply(bucket.as_ref(), url, &step, number).map_err(|error| error.kind()), expected);
                    changes.push((step, number));
                    states.push(state(&disk, root));
                }
            }
        }
    }
}
