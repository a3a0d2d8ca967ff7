//! Range reads from an object store.
//!
//! Data is read into a pooled, page-aligned buffer. The `object_store` crate would allocate fresh memory instead, whose
//! page faults cost more than the read itself.

use std::io::{self, Write};
use std::ops::Range;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, GetResult, GetResultPayload, ObjectStore};
use strandline_common::buffer::BufferPool;
use strandline_common::os::FileExt;

/// Reads `range` of an object into a buffer from `buffers`. The result is shorter if the object ends within the range.
///
/// # Errors
/// Any error from the store.
pub async fn read(
    objects: &dyn ObjectStore,
    path: &Path,
    range: Range<u64>,
    buffers: &BufferPool,
) -> object_store::Result<Bytes> {
    let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
    let GetResult { payload, range, .. } = objects.get_opts(path, options).await?;

    let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
    let mut buffer = buffers.take(len).map_err(io_to_store_error)?;
    match payload {
        GetResultPayload::File(file, _) => {
            blocking(move || file.read_exact_at(buffer.bytes_mut(), range.start).map(|()| buffer.freeze())).await
        }
        GetResultPayload::Stream(mut body) => {
            let mut unfilled = buffer.bytes_mut();
            while let Some(bytes) = body.try_next().await? {
                unfilled
                    .write_all(&bytes)
                    .map_err(|_| io_to_store_error(io::Error::other("the response is longer than its range")))?;
            }
            let filled = len - unfilled.len();
            Ok(buffer.freeze().slice(..filled))
        }
    }
}

/// Runs file I/O on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> object_store::Result<T> {
    tokio::task::spawn_blocking(work).await?.map_err(io_to_store_error)
}

fn io_to_store_error(source: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "I/O", source: Box::new(source) }
}

#[cfg(test)]
mod tests {
    use object_store::{ObjectStoreExt, PutPayload};

    use super::*;
    use crate::Store;

    #[tokio::test]
    async fn range_reads_match_for_local_and_in_memory_stores() {
        let dir = tempfile::tempdir().unwrap();
        let whole: Vec<u8> = (0..300_000).map(|at| (at % 251) as u8).collect();
        let path = Path::from("a/b");
        let buffers = BufferPool::new(1 << 20);
        for url in [&*dir.path().to_string_lossy(), "memory://"] {
            let store = Store::open(url, &Default::default()).unwrap();
            store.objects().put(&path, PutPayload::from(whole.clone())).await.unwrap();
            for range in [0..300_000, 7..8, 100_000..250_000, 299_999..300_001] {
                let found = read(&*store.objects(), &path, range.clone(), &buffers).await.unwrap();
                assert_eq!(found, whole[range.start as usize..range.end.min(300_000) as usize], "{url} {range:?}");
            }
            let past = read(&*store.objects(), &path, 300_000..300_001, &buffers).await;
            assert!(past.is_err(), "{url}");
            let missing = read(&*store.objects(), &Path::from("a/c"), 0..1, &buffers).await.unwrap_err();
            assert!(matches!(missing, object_store::Error::NotFound { .. }), "{url}: {missing}");
        }
        assert!(buffers.pooled_bytes() > 0, "the buffers were returned");
    }
}
