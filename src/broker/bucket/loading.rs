//! Downloads the part of a file that a read or write needs: from the first chunk accessed to the end of the file.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, TryStreamExt, stream};
use strandline_common::blocking::in_place;
use strandline_log::fs::File;

use crate::bucket::{ObjectStoreFsState, READER_TIMEOUT};
use crate::cache::CachedInode;
use crate::copy::DiskCacheFile;
use crate::error::BucketErrorKind;
use crate::protocol::{self, JournalReadOutcome};
use crate::table::UploadedFileChunk;

/// The maximum number of concurrent chunk downloads per file.
const CONCURRENT_CHUNKS: usize = 32;

impl ObjectStoreFsState {
    /// Runs `work` on a copy of the file `name` that starts at or before position `from`.
    pub(crate) fn with_local_copy<T>(
        self: &Arc<Self>,
        inode: &CachedInode,
        name: &str,
        from: u64,
        work: impl FnOnce(&mut DiskCacheFile) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut slot = inode.local_copy.lock();
        // The first use of an uploaded file suggests that the files after it will be read too.
        if !inode.was_used.swap(true, Relaxed) && inode.stored_len.load(Relaxed) > 0 {
            self.read_ahead(name);
        }

        let result = self.load(inode, name, from, &mut slot).and_then(work);
        drop(slot);
        inode.close_if_unused();
        result.map_err(|error| self.cache_error(error))
    }

    /// Returns the local copy in the file's locked `slot`, first extending it back to position `from` if necessary.
    pub(crate) fn load<'a>(
        self: &Arc<Self>,
        inode: &CachedInode,
        name: &str,
        from: u64,
        slot: &'a mut Option<DiskCacheFile>,
    ) -> io::Result<&'a mut DiskCacheFile> {
        if let Some(Err(error)) = slot.as_mut().map(DiskCacheFile::file) {
            // Some systems remove old files from the temporary directory.
            if error.kind() != io::ErrorKind::NotFound || !inode.is_fully_uploaded() {
                return Err(error);
            }
            *slot = None;
        }

        // A shorter copy stays in the slot until the download succeeds, because it may contain bytes that have not been
        // uploaded.
        let copy = match slot.take_if(|copy| copy.start <= from) {
            Some(copy) => copy,
            None => {
                let downloaded = self.download(inode, name, from, slot.as_mut());
                downloaded.inspect_err(|_| inode.is_cached.store(slot.is_some(), Relaxed))?
            }
        };

        inode.is_cached.store(true, Relaxed);
        inode.used_at.store(self.clock.monotonic().as_micros() as u64, Relaxed);
        Ok(slot.insert(copy))
    }

    /// Creates a copy that includes position `from`. Only the bytes missing from the `shorter` copy are downloaded.
    fn download(
        self: &Arc<Self>,
        inode: &CachedInode,
        name: &str,
        from: u64,
        shorter: Option<&mut DiskCacheFile>,
    ) -> io::Result<DiskCacheFile> {
        self.check_open()?;
        if inode.len() == 0 {
            return DiskCacheFile::create(&self.cache, 0);
        }

        let Some(stored) = self.manifest.lock().files.get(&inode.id()).cloned() else {
            return Err(self.error(BucketErrorKind::Superseded(name.to_owned())).into());
        };

        let missing_end = shorter.as_ref().map_or(stored.chunked_len, |copy| copy.start);
        let mut missing = Vec::new();
        let mut start = 0;
        let mut chunk_end = 0;
        for chunk in stored.chunks {
            chunk_end += u64::from(chunk.len);
            if chunk_end <= from {
                start = chunk_end;
            } else if chunk_end <= missing_end {
                missing.push(chunk);
            }
        }

        let mut copy = DiskCacheFile::create(&self.cache, start)?;
        let file = copy.file()?.clone();
        // Account for the copy's full size first, so that eviction makes room before the download.
        copy.set_end(inode.len());
        self.evict();

        if !missing.is_empty() {
            self.block_on(self.clone().download_chunks(missing, file.clone(), name.to_owned()))??;
        }
        match shorter {
            Some(shorter) => copy.fill_from(shorter)?,
            None => file.write_at(stored.chunked_len - start, &mut [IoSlice::new(&stored.tail.concat())])?,
        }
        Ok(copy)
    }

    async fn download_chunks(
        self: Arc<Self>,
        chunks: Vec<UploadedFileChunk>,
        file: Arc<dyn File>,
        name: String,
    ) -> io::Result<()> {
        let mut downloads = Vec::with_capacity(chunks.len());
        let mut position = 0;
        for chunk in chunks {
            downloads.push(self.download_chunk(chunk, position, file.as_ref(), &name));
            position += u64::from(chunk.len);
        }
        stream::iter(downloads).buffer_unordered(CONCURRENT_CHUNKS).try_collect().await
    }

    async fn download_chunk(
        self: &Arc<Self>,
        chunk: UploadedFileChunk,
        position: u64,
        file: &dyn File,
        name: &str,
    ) -> io::Result<()> {
        let cause = match protocol::read_chunk(&self.request_client, chunk, name).await {
            Ok(bytes) => return in_place(|| file.write_at(position, &mut [IoSlice::new(&bytes)])),
            // A missing or invalid chunk counts as damage only if the latest manifest still refers to it.
            Err(damage @ BucketErrorKind::Damaged(_)) => match self.is_live(chunk).await {
                Ok(true) => damage,
                Ok(false) => BucketErrorKind::Superseded(name.to_owned()),
                Err(cause) => cause,
            },
            Err(cause) => cause,
        };
        Err(self.error(cause).into())
    }

    /// Returns whether the latest manifest refers to `chunk`. If not, the broker was allowed to delete the chunk.
    async fn is_live(self: &Arc<Self>, chunk: UploadedFileChunk) -> Result<bool, BucketErrorKind> {
        if self.is_writer.load(Relaxed) {
            return Ok(self.manifest.lock().chunks().contains(&chunk.name));
        }
        let mut live = self.live_chunks.lock().await;
        // A deleted chunk is never referenced again, so only a negative result can be served from the cache.
        if live.as_ref().is_some_and(|live| !live.contains(&chunk.name)) {
            return Ok(false);
        }
        match self.clone().read_state(READER_TIMEOUT).await? {
            JournalReadOutcome::Certain(latest) | JournalReadOutcome::Uncertain(latest, _) => {
                Ok(live.insert(latest.chunks()).contains(&chunk.name))
            }
            JournalReadOutcome::Absent => Err(BucketErrorKind::Failed("it was deleted during the read".to_owned())),
        }
    }

    /// Converts a local disk error, so that a missing local copy is not reported as a missing file.
    fn cache_error(&self, error: io::Error) -> io::Error {
        match error.kind() {
            io::ErrorKind::NotFound => self.error(BucketErrorKind::Cache(error.to_string())).into(),
            _ => error,
        }
    }
}
