//! Multipart uploads, and read-back checksums to verify them.
//!
//! Crash: a cloud store hides the parts of an unfinished upload. A local directory keeps the unfinished file under the
//! object's name, so that a listing finds it and it can be deleted. The name must therefore be new, and not yet known
//! to any reader.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt, PutPayload, Result};
use strandline_common::buffer::BufferPool;
use strandline_common::checksum::crc32c_append;

use super::read::blocking;
use super::{Store, direct};

/// The size of each read-back request. A request must finish within 30 s.
const READ_BACK_REQUEST_BYTES: u64 = 16 << 20;
/// The chunk size for reading a local file, small enough to stay in the CPU cache.
const FILE_CHUNK_BYTES: usize = 4 << 20;

impl Store {
    /// Uploads an object to `path`, which must be new. `pace` is awaited before each part, with the part's size. All
    /// parts but the last must have the same size, of at least 5 MiB.
    ///
    /// # Errors
    /// Any error from the store. The uploaded parts are removed, but the object may exist.
    pub async fn upload<F: Future<Output = ()>>(
        &self,
        path: &Path,
        parts: Vec<PutPayload>,
        pace: impl Fn(usize) -> F,
    ) -> Result<()> {
        if let Some(file) = self.file_of(path)? {
            return write_file(file, parts, pace).await;
        }
        if let [only] = &parts[..] {
            pace(only.content_length()).await;
            return self.objects().put(path, only.clone()).await.map(drop);
        }

        let mut upload = self.objects().put_multipart(path).await?;
        let uploaded = async {
            for part in parts {
                pace(part.content_length()).await;
                upload.put_part(part).await?;
            }
            upload.complete().await
        };
        let uploaded = uploaded.await;

        if uploaded.is_err() {
            // The parts of an unfinished upload are invisible, but are still billed.
            let _ = upload.abort().await;
        }
        uploaded.map(drop)
    }

    /// Streams the first `len` bytes of an object and returns their CRC-32C.
    ///
    /// # Errors
    /// Any error from the store.
    pub async fn checksum(&self, path: &Path, len: u64, buffers: &BufferPool) -> Result<u32> {
        let mut crc = 0;
        for start in (0..len).step_by(READ_BACK_REQUEST_BYTES as usize) {
            let range = start..len.min(start + READ_BACK_REQUEST_BYTES);
            crc = match self.file_of(path)? {
                Some(file) => {
                    let buffers = buffers.clone();
                    blocking(move || {
                        let file = File::open(file)?;
                        let mut buffer = buffers.take(FILE_CHUNK_BYTES)?;
                        range.clone().step_by(FILE_CHUNK_BYTES).try_fold(crc, |crc, at| {
                            let bytes = &mut buffer.bytes_mut()[..FILE_CHUNK_BYTES.min((range.end - at) as usize)];
                            direct::read_at(&file, bytes, at).map(|()| crc32c_append(crc, bytes))
                        })
                    })
                    .await?
                }
                None => {
                    let body = self.objects().get_opts(path, GetOptions::new().with_range(Some(range))).await?;
                    body.into_stream().try_fold(crc, async |crc, bytes| Ok(crc32c_append(crc, &bytes))).await?
                }
            };
        }
        Ok(crc)
    }
}

async fn write_file<F: Future<Output = ()>>(
    path: PathBuf,
    parts: Vec<PutPayload>,
    pace: impl Fn(usize) -> F,
) -> Result<()> {
    let created = path.clone();
    let file = Arc::new(blocking(move || direct::create(&created)).await?);

    let mut position = 0;
    for part in parts {
        pace(part.content_length()).await;
        for bytes in part {
            let file = file.clone();
            let len = bytes.len() as u64;
            blocking(move || direct::write_at(&file, &bytes, position)).await?;
            position += len;
        }
    }
    blocking(move || direct::sync(&file, &path)).await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::{pending, ready};
    use strandline_common::checksum::crc32c;

    use super::*;

    #[tokio::test]
    async fn upload_and_checksum_work_for_local_and_in_memory_stores() {
        let dir = tempfile::tempdir().unwrap();
        let buffers = BufferPool::new(0);
        let whole: Bytes = (0..=250).collect::<Vec<u8>>().repeat(70_000).into();
        for url in [&*dir.path().to_string_lossy(), "memory://"] {
            let store = Store::open(url, &Default::default()).unwrap();
            for size in [6 << 20, whole.len()] {
                let path = Path::from(format!("a/{size}"));
                let paced = AtomicUsize::new(0);
                let parts = whole.chunks(size).map(|part| whole.slice_ref(part).into()).collect();
                store.upload(&path, parts, |len| ready(_ = paced.fetch_add(len, Ordering::Relaxed))).await.unwrap();
                assert_eq!(paced.into_inner(), whole.len());
                assert!(store.objects().get(&path).await.unwrap().bytes().await.unwrap() == whole, "{url}");
                for len in [1, whole.len() - 7] {
                    let crc = store.checksum(&path, len as u64, &buffers).await.unwrap();
                    assert_eq!(crc, crc32c(&whole[..len]), "{url}");
                }
            }
        }
    }

    #[tokio::test]
    async fn interrupted_local_upload_is_visible_to_list() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().to_string_lossy(), &Default::default()).unwrap();
        let path = Path::from("a/b");
        let interrupted = tokio::sync::Notify::new();
        let pace = |len| if len == 1 { ready(()).boxed() } else { (interrupted.notify_one(), pending().boxed()).1 };
        tokio::select! {
            _ = store.upload(&path, vec!["1".into(), "22".into()], pace) => panic!("the second part was not paced"),
            () = interrupted.notified() => {}
        }
        let found: Vec<_> = store.objects().list(None).map_ok(|meta| meta.location).try_collect().await.unwrap();
        assert_eq!(found, [path]);
    }
}
