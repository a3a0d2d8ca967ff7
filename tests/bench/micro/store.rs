//! Benchmarks for reads from an object store backed by a local directory.

use divan::Bencher;
use divan::counter::BytesCount;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use strandline_common::buffer::BufferPool;
use strandline_store::{self as store, Store};

use crate::LARGE;

/// Reads a byte range of an object, as a fetch from tiered storage does.
#[divan::bench(args = [LARGE, 8 * LARGE])]
fn read_folder(bencher: Bencher, size: usize) {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let store = Store::open(&dir.path().to_string_lossy(), &Default::default()).unwrap();
    let path = Path::from("segment");
    let buffers = BufferPool::new(16 * LARGE);
    runtime.block_on(store.objects().put(&path, PutPayload::from(vec![7; 2 * size]))).unwrap();
    let range = size as u64 / 2..size as u64 * 3 / 2;
    bencher
        .counter(BytesCount::new(size))
        .bench_local(|| runtime.block_on(store::read(&*store.objects(), &path, range.clone(), &buffers)).unwrap());
}
