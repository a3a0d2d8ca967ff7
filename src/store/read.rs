//! Reads a part of an object.
//!
//! A file is read into a page-aligned buffer that is used again. The `object_store` crate reads it into new memory
//! instead, and zeroes that first, which takes longer than the read itself.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, GetResult, GetResultPayload, ObjectStore};

use crate::common::buffer::BufferPool;

/// Returns bytes of an object; fewer if it ends before. The buffer for those of a file is from `buffers`.
///
/// # Errors
/// Those of the store.
pub async fn read(
    objects: &dyn ObjectStore,
    path: &Path,
    range: Range<u64>,
    buffers: &BufferPool,
) -> object_store::Result<Bytes> {
    let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
    match objects.get_opts(path, options).await? {
        GetResult { payload: GetResultPayload::File(file, _), range, .. } => {
            let buffers = buffers.clone();
            let read = tokio::task::spawn_blocking(move || read_file(file, range, &buffers)).await?;
            read.map_err(|source| object_store::Error::Generic { store: "folder", source: Box::new(source) })
        }
        found => found.bytes().await,
    }
}

fn read_file(mut file: File, range: Range<u64>, buffers: &BufferPool) -> io::Result<Bytes> {
    let len = usize::try_from(range.end - range.start).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut buffer = buffers.take(len)?;
    file.seek(SeekFrom::Start(range.start))?;
    file.read_exact(buffer.bytes_mut())?;
    Ok(buffer.freeze())
}

#[cfg(test)]
mod tests {
    use object_store::{ObjectStoreExt, PutPayload};

    use super::*;
    use crate::store::Store;

    #[tokio::test]
    async fn a_folder_and_a_remote_store_return_the_same_parts() {
        let dir = tempfile::tempdir().unwrap();
        let whole: Vec<u8> = (0..300_000).map(|at| (at % 251) as u8).collect();
        let (path, buffers) = (Path::from("a/b"), BufferPool::new(1 << 20));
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
        assert!(buffers.kept() > 0, "the buffers were returned");
    }
}
