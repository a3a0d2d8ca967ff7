//! Tests of the simulated disk.

use super::*;
use crate::fs::read_file;

fn write(fs: &MemoryFs, path: &str, bytes: &[u8]) -> Arc<dyn File> {
    let file = fs.open(Path::new(path), OpenMode::Create).unwrap();
    file.write_at(file.len().unwrap(), &mut [IoSlice::new(bytes)]).unwrap();
    file
}

#[test]
fn crash_keeps_synced_bytes_and_a_prefix_of_unsynced_bytes() {
    let fs = MemoryFs::new();
    fs.create_dir_all(Path::new("/d")).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    write(&fs, "/d/a", b"safe").sync().unwrap();
    fs.sync_dir(Path::new("/d")).unwrap();
    write(&fs, "/d/a", b"maybe");
    let mut seen = BTreeSet::new();
    for seed in 0..200 {
        let image = fs.crash(fs.operations(), &mut choices(seed));
        let bytes = read_file(&image, Path::new("/d/a"), 100).unwrap().unwrap();
        assert!(bytes.starts_with(b"safe"));
        seen.insert(bytes);
    }
    assert!(seen.contains(&b"safe"[..]) && seen.contains(&b"safemaybe"[..]) && seen.contains(&b"safema"[..]));
    assert!(seen.contains(&b"safe\0\0\0\0\0"[..]), "a length without its bytes");
}

#[test]
fn sync_volume_syncs_all_files_and_directories() {
    let fs = MemoryFs::new();
    let lock = fs.lock(Path::new("/lock")).unwrap();
    fs.create_dir_all(Path::new("/d")).unwrap();
    write(&fs, "/d/a", b"safe");
    write(&fs, "/d/b", b"safe too");
    lock.sync_volume().unwrap();
    write(&fs, "/d/a", b"lost");
    write(&fs, "/d/c", b"lost");
    let image = fs.crash(fs.operations(), &mut |_| 0);
    let read = |name| read_file(&image, Path::new(name), 100).unwrap();
    assert_eq!((read("/d/a").unwrap(), read("/d/b").unwrap()), (b"safe".to_vec(), b"safe too".to_vec()));
    assert_eq!(read("/d/c"), None);
}

#[test]
fn recreated_directory_shares_no_files_with_the_renamed_one() {
    let fs = MemoryFs::new();
    let root = Path::new("/");
    let dir = Path::new("/d");
    let make = |bytes| {
        fs.create_dir_all(dir).unwrap();
        write(&fs, "/d/a", bytes).sync().unwrap();
        fs.sync_dir(dir).unwrap();
    };
    let found = || read_file(&fs.crash(fs.operations(), &mut |_| 0), Path::new("/d/a"), 100).unwrap();
    make(b"old");
    fs.sync_dir(root).unwrap();
    fs.rename(dir, Path::new("/gone")).unwrap();
    make(b"new");
    assert_eq!(found().unwrap(), b"old");
    fs.sync_dir(root).unwrap();
    assert_eq!(found().unwrap(), b"new");
}

#[test]
fn written_bytes_reduce_the_free_space() {
    let fs = MemoryFs::new();
    fs.create_dir_all(Path::new("/d")).unwrap();
    write(&fs, "/d/a", b"1234");
    assert_eq!(
        fs.volume(Path::new("/d")).unwrap(),
        VolumeSpace { total: TOTAL, usable: TOTAL - 4, preallocates: false }
    );
    assert!(fs.volume(Path::new("/e")).is_err());
}

#[test]
fn fail_at_fails_the_scheduled_operation() {
    let fs = MemoryFs::new();
    let file = write(&fs, "/a", b"1");
    let kind = io::ErrorKind::StorageFull;
    fs.fail_at(Some(MemoryFsFault { at: fs.operations(), kind, is_permanent: false, partial_write_bytes: 2 }));
    assert_eq!(file.write_at(1, &mut [IoSlice::new(b"2345")]).unwrap_err().kind(), kind);
    assert_eq!(read_file(&fs, Path::new("/a"), 9).unwrap().unwrap(), b"123");
    file.set_len(1).unwrap();
    fs.fail_at(Some(MemoryFsFault { at: fs.operations(), kind, is_permanent: true, partial_write_bytes: 0 }));
    assert!(file.set_len(0).is_err() && file.set_len(0).is_err());
}
