//! Writes the upload rounds of one epoch. The only side effects are [`ObjectStoreOperations`] requests.
//!
//! A round uploads its chunks, writes its journal object, and then checks that the next epoch is unclaimed. Rounds run
//! one at a time. The writer must not be reused after an error, because objects with the failed round's names may
//! already exist.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use strandline_common::checksum::crc32c;

use crate::error::BucketErrorKind;
use crate::format;
use crate::names::{ChunkObjectName, JournalObjectName, ObjectName};
use crate::plan::{self, DataDirChangeSet, FileRangeToUpload, UploadRoundLimits};
use crate::protocol::{ObjectStoreOperations, WriterEpochClaim};
use crate::table::{DataDirManifest, DataDirManifestEdit, FileId, UploadedFileChunk};

/// The maximum total size of the chunks that are buffered for concurrent upload.
const MAX_CONCURRENT_UPLOAD_BYTES: u64 = 64 << 20;
/// The maximum number of concurrent uploads.
const MAX_CONCURRENT_UPLOADS: u64 = 64;

/// A callback that reads a byte range from a file that has grown.
pub(crate) type FileRangeReader<'a> = &'a (dyn Fn(FileId, Range<u64>) -> Result<Bytes, BucketErrorKind> + Sync);

/// What the next round uploads.
struct RoundPlan {
    is_checkpoint: bool,
    pieces: Vec<FileRangeToUpload>,
}

/// Writes the journal of one epoch.
#[derive(Debug)]
pub(crate) struct JournalWriter {
    claim: WriterEpochClaim,
    /// The manifest as of the last confirmed round. It is also used to download files that are not cached.
    manifest: Arc<Mutex<DataDirManifest>>,
    limits: UploadRoundLimits,
    /// The last checkpoint and the journal objects after it. `journal_bytes` counts the file data in those later
    /// objects.
    journal: Vec<JournalObjectName>,
    journal_bytes: u64,
    chunk_count: u64,
}

impl JournalWriter {
    /// Creates the writer for a claimed epoch. `manifest` must have been loaded after the claim.
    pub(crate) fn new(
        claim: WriterEpochClaim,
        manifest: Arc<Mutex<DataDirManifest>>,
        limits: UploadRoundLimits,
    ) -> JournalWriter {
        JournalWriter { claim, manifest, limits, journal: Vec::new(), journal_bytes: 0, chunk_count: 0 }
    }

    /// Uploads a change set, and waits until the round is confirmed. Returns the objects that the round made obsolete.
    pub(crate) async fn run_round(
        &mut self,
        objects: &dyn ObjectStoreOperations,
        change_set: DataDirChangeSet,
        read: FileRangeReader<'_>,
    ) -> Result<Vec<ObjectName>, BucketErrorKind> {
        let RoundPlan { is_checkpoint, pieces } = self.plan(&change_set);
        let in_journal = bytes_in_journal(&pieces);
        let mut changes = self.upload(objects, pieces, read).await?;
        changes.extend(change_set.names.into_iter().map(|(name, entry)| DataDirManifestEdit::Name(name, entry)));

        let number = self.journal.last().map_or(0, |last| last.number + 1);
        let name = JournalObjectName { epoch: self.claim.epoch, number, is_checkpoint };
        objects.put(ObjectName::Journal(name), self.encode(name, change_set.is_last, &changes)).await?;
        // Check for a takeover after the upload. If there is none yet, any later broker will see this journal object.
        self.claim.check_next(objects).await?;

        let chunks = self.manifest.lock().apply(&changes, is_checkpoint);
        let mut garbage: Vec<ObjectName> = chunks.into_iter().map(ObjectName::Chunk).collect();
        self.journal_bytes += in_journal;
        if is_checkpoint {
            garbage.extend(self.journal.drain(..).map(ObjectName::Journal));
            self.journal_bytes = 0;
        }
        self.journal.push(name);
        Ok(garbage)
    }

    fn plan(&self, change_set: &DataDirChangeSet) -> RoundPlan {
        let table = self.manifest.lock();
        let plan_round = |is_checkpoint| RoundPlan {
            is_checkpoint,
            pieces: plan::ranges_to_upload(&table, change_set, is_checkpoint, &self.limits),
        };

        let incremental = plan_round(false);
        let is_checkpoint = self.journal.is_empty()
            || self.journal.len() >= self.limits.journal_objects
            || self.journal_bytes + bytes_in_journal(&incremental.pieces) >= self.limits.journal_bytes;
        if is_checkpoint { plan_round(is_checkpoint) } else { incremental }
    }

    /// Uploads the ranges that become chunks, and returns the manifest edits for all ranges.
    async fn upload(
        &mut self,
        objects: &dyn ObjectStoreOperations,
        pieces: Vec<FileRangeToUpload>,
        read: FileRangeReader<'_>,
    ) -> Result<Vec<DataDirManifestEdit>, BucketErrorKind> {
        let largest = pieces.iter().map(FileRangeToUpload::len).max().unwrap_or(0);
        let concurrency = (MAX_CONCURRENT_UPLOAD_BYTES / largest.max(1)).clamp(1, MAX_CONCURRENT_UPLOADS);

        let mut uploads = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let chunk = piece.is_chunk.then_some(ChunkObjectName { epoch: self.claim.epoch, number: self.chunk_count });
            self.chunk_count += u64::from(piece.is_chunk);
            uploads.push((piece, chunk));
        }

        let writer = &*self;
        let upload = |(piece, chunk): (FileRangeToUpload, Option<ChunkObjectName>)| async move {
            let bytes = writer.bytes_of(&piece, read)?;
            let Some(name) = chunk else { return Ok(DataDirManifestEdit::Bytes(piece.file, piece.modified, bytes)) };
            let chunk = UploadedFileChunk { name, len: bytes.len() as u32, crc: crc32c(&bytes) };
            objects.put(ObjectName::Chunk(name), bytes).await?;
            Ok(DataDirManifestEdit::Chunk(piece.file, piece.modified, chunk))
        };
        stream::iter(uploads).map(upload).buffered(concurrency as usize).try_collect().await
    }

    /// Returns the bytes of a range. Reads them from the manifest's tail if possible, because the file may not be
    /// cached.
    fn bytes_of(&self, piece: &FileRangeToUpload, read: FileRangeReader<'_>) -> Result<Bytes, BucketErrorKind> {
        if let Some(file) = self.manifest.lock().files.get(&piece.file).filter(|file| piece.bytes.end <= file.len) {
            let start = (piece.bytes.start - file.chunked_len) as usize;
            return Ok(Bytes::from(file.tail.concat()).slice(start..start + piece.len() as usize));
        }
        read(piece.file, piece.bytes.clone())
    }

    fn encode(&self, name: JournalObjectName, is_last: bool, changes: &[DataDirManifestEdit]) -> Bytes {
        if !name.is_checkpoint {
            return format::encode(name, is_last, changes);
        }
        let mut whole = self.manifest.lock().clone();
        whole.apply(changes, name.is_checkpoint);
        format::encode(name, is_last, &whole.as_changes())
    }
}

fn bytes_in_journal(pieces: &[FileRangeToUpload]) -> u64 {
    pieces.iter().filter(|piece| !piece.is_chunk).map(FileRangeToUpload::len).sum()
}
