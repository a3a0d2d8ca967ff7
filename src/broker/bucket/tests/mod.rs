//! Tests that span several modules.
//!
//! | file | what it checks |
//! |---|---|
//! | `simulation` | the protocol, with several writers and readers on the store of `slow_store` |
//! | `small_disk` | eviction, and files that are only partly cached |
//! | `states` | that recovery yields a state that the file system actually passed through |
//! | `traps` | individual store faults and damaged objects |

mod simulation;
mod slow_store;
mod small_disk;
mod states;
mod traps;

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use strandline_common::clock::SystemClock;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::{FileSystem, OpenMode, RemoteFs, read_file};
use strandline_store::Store;
use strandline_store::faulty::FaultyStore;

use crate::{BucketError, BucketOptions, ObjectStoreFs};

const URL: &str = "s3://shop/events";

/// An in-memory object store with fault injection, and the options for opening a data directory in it.
struct Fixture {
    objects: Arc<InMemory>,
    faulty: FaultyStore,
    options: BucketOptions,
}

impl Fixture {
    fn new() -> Fixture {
        let objects = Arc::new(InMemory::new());
        let faulty = FaultyStore::over(objects.clone());
        let options = BucketOptions {
            url: URL.to_owned(),
            store: Store::over(Arc::new(faulty.clone()), "events".into(), URL),
            local: Arc::new(MemoryFs::new()),
            clock: SystemClock::shared(),
            cache_dir: "/cache".into(),
            cache_bytes: u64::MAX,
            interval: Duration::ZERO,
            timeout: Duration::from_secs(100),
            cancel: Default::default(),
        };
        Fixture { objects, faulty, options }
    }

    fn try_open(&self) -> Result<Arc<ObjectStoreFs>, BucketError> {
        ObjectStoreFs::open(self.options.clone())
    }

    fn open(&self) -> Arc<ObjectStoreFs> {
        self.try_open().unwrap()
    }

    fn reader(&self) -> Arc<ObjectStoreFs> {
        ObjectStoreFs::read(self.options.clone()).unwrap().unwrap().0
    }

    /// Returns the sorted names of the objects under a prefix.
    fn names(&self, prefix: &str) -> Vec<String> {
        let listed: Vec<_> = wait(self.objects.list(Some(&format!("events/{prefix}").into())).try_collect()).unwrap();
        listed.iter().map(|object| object.location.as_ref()["events/".len()..].to_owned()).collect()
    }

    fn put(&self, name: &str, bytes: &'static [u8]) {
        wait(self.objects.put(&format!("events/{name}").into(), bytes.into())).unwrap();
    }

    fn delete(&self, name: &str) {
        wait(self.objects.delete(&format!("events/{name}").into())).unwrap();
    }
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

fn path(name: &str) -> PathBuf {
    Path::new(URL).join(name)
}

fn append(fs: &dyn FileSystem, name: &str, bytes: &[u8]) {
    let file = fs.open(&path(name), OpenMode::Create).unwrap();
    file.write_at(file.len().unwrap(), &mut [IoSlice::new(bytes)]).unwrap();
}

/// Appends to a file, and waits until the write is uploaded.
fn store(bucket: &ObjectStoreFs, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    append(bucket, name, bytes);
    wait(bucket.stored())
}

fn content(fs: &dyn FileSystem, name: &str) -> std::io::Result<Option<Vec<u8>>> {
    read_file(fs, &path(name), usize::MAX)
}
