//! The protocol for claiming an epoch, loading the manifest and deleting garbage. Each operation is an async function
//! whose only side effects are [`ObjectStoreOperations`] requests. Upload rounds are in `writer`.
//!
//! Rules
//! - A starting broker claims an epoch before it loads the manifest. Create-if-absent is the only conditional write
//!   that the store must support.
//! - A round is confirmed if the next epoch's claim is absent *after* the round's journal object was written. Every
//!   successor lists the journal after writing its claim, so it finds that round.
//! - Claims are never deleted, so a broker detects its successor even after an arbitrarily long pause.
//! - A broker deletes only objects that a confirmed round has made obsolete. Every successor loads that round, so a
//!   delayed deletion is harmless.
//! - A checkpoint is deleted before the changes that follow it. If a reader's listing misses some of those changes, the
//!   reader therefore fails to read the checkpoint, and lists again.
//!
//! A listing may be in any order, but must include every object that exists for its entire duration. If listings are
//! unordered, a delayed retry must not recreate a checkpoint that has been replaced, because a reader could mistake it
//! for the newest one.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use strandline_common::checksum::crc32c;

use crate::error::BucketErrorKind;
use crate::format::{self, WriterEpochOwner};
use crate::names::{CHUNKS, ChunkObjectName, JOURNAL, JournalObjectName, ObjectName, WriterEpoch};
use crate::table::{DataDirManifest, UploadedFileChunk};

/// The maximum number of journal objects that are read concurrently.
const CONCURRENT_READS: usize = 32;
/// The maximum number of retries when the store rejects the creation of a claim that does not exist.
const MAX_CONFLICTS: usize = 20;

/// The result of a request.
pub(crate) type ObjectStoreFuture<'a, T> = BoxFuture<'a, Result<T, BucketErrorKind>>;

/// An object in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListedObject<N = ObjectName> {
    pub(crate) name: N,
    pub(crate) len: u64,
}

/// The object store requests that the protocol uses. A failed or dropped request may still take effect at any later
/// time.
pub(crate) trait ObjectStoreOperations: Send + Sync {
    /// Reads an object whose expected size is about `len` bytes. Returns `None` if it does not exist.
    fn get(&self, object: ObjectName, len: u64) -> ObjectStoreFuture<'_, Option<Bytes>>;

    /// Writes an object.
    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()>;

    /// Writes an object if it does not exist. `false` is inconclusive: this request may have written the object, and
    /// the object may not exist at all.
    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool>;

    /// Lists the objects under a prefix. Skips names that are not valid [`ObjectName`]s.
    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<ListedObject>>;

    /// Returns the name of any one object. Ignores the files that a desktop or Jupyter creates.
    fn any_object(&self) -> ObjectStoreFuture<'_, Option<String>>;

    /// Deletes objects, in any order. Missing objects are ignored.
    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()>;
}

/// The claim of a running broker.
#[derive(Debug, Clone)]
pub(crate) struct WriterEpochClaim {
    pub(crate) epoch: WriterEpoch,
    bytes: Bytes,
}

impl WriterEpochClaim {
    /// Claims the first unclaimed epoch after the newest epoch in the journal, writing `bytes` as the claim object.
    pub(crate) async fn claim_epoch(
        objects: &dyn ObjectStoreOperations,
        bytes: Bytes,
    ) -> Result<WriterEpochClaim, BucketErrorKind> {
        let journal = objects.list(JOURNAL).await?;
        let newest = journal.iter().map(|object| object.name.epoch()).max();
        // Read the first claim last, because another starting broker may create it between these requests.
        if newest.is_none()
            && let Some(name) = objects.any_object().await?
            && read_claim(objects, 1).await?.is_none()
        {
            return Err(BucketErrorKind::Foreign(name));
        }

        let mut epoch = newest.unwrap_or(0).saturating_add(1);
        let mut conflicts = 0;
        while !objects.create(ObjectName::Claim(epoch), bytes.clone()).await? {
            match objects.get(ObjectName::Claim(epoch), 0).await? {
                // This is our own claim: an earlier attempt succeeded, but its response was lost.
                Some(found) if found == bytes => break,
                Some(_) => epoch += 1,
                None if conflicts < MAX_CONFLICTS => conflicts += 1,
                None => {
                    let message = format!("the store rejected the creation of {}", ObjectName::Claim(epoch));
                    return Err(BucketErrorKind::Failed(message));
                }
            }
        }

        // Creating the claim again must fail. A store that ignores conditional writes cannot fence an old writer.
        if objects.create(ObjectName::Claim(epoch), bytes.clone()).await? {
            return Err(BucketErrorKind::Unconditional);
        }
        Ok(WriterEpochClaim { epoch, bytes })
    }

    /// Checks that the next epoch is not claimed.
    pub(crate) async fn check_next(&self, objects: &dyn ObjectStoreOperations) -> Result<(), BucketErrorKind> {
        match read_claim(objects, self.epoch + 1).await? {
            Some(WriterEpochOwner { host, time }) => Err(BucketErrorKind::TakenOver { host, time }),
            None => Ok(()),
        }
    }

    /// Checks that this claim still exists and is the newest.
    pub(crate) async fn check(&self, objects: &dyn ObjectStoreOperations) -> Result<(), BucketErrorKind> {
        if objects.get(ObjectName::Claim(self.epoch), 0).await?.as_ref() != Some(&self.bytes) {
            return Err(BucketErrorKind::Replaced);
        }
        self.check_next(objects).await
    }

    /// Loads the manifest that earlier epochs left. Returns `None` for a new data directory.
    pub(crate) async fn load(
        &self,
        objects: &dyn ObjectStoreOperations,
    ) -> Result<Option<RecoveredManifest>, BucketErrorKind> {
        let loaded = match load(objects).await {
            Ok(None) => check_no_chunks(objects).await.map(|()| None),
            loaded => loaded,
        };
        if let Err(BucketErrorKind::Damaged(_)) = loaded {
            // A successor may have deleted the objects.
            self.check_next(objects).await?;
        }
        loaded
    }

    /// Returns the garbage left by earlier epochs: their journal objects, and their chunks that are not in `chunks`.
    ///
    /// `chunks` must come from this epoch's first checkpoint, which must already be confirmed.
    pub(crate) async fn garbage_of_earlier_epochs(
        &self,
        objects: &dyn ObjectStoreOperations,
        chunks: &BTreeSet<ChunkObjectName>,
    ) -> Result<Vec<ObjectName>, BucketErrorKind> {
        let mut found = objects.list(JOURNAL).await?;
        found.extend(objects.list(CHUNKS).await?);
        let is_needed = |object: &ObjectName| matches!(object, ObjectName::Chunk(name) if chunks.contains(name));
        let earlier = found.into_iter().map(|object| object.name).filter(|object| object.epoch() < self.epoch);
        Ok(earlier.filter(|object| !is_needed(object)).collect())
    }
}

/// Returns the owner of an epoch, or `None` if the epoch is unclaimed.
pub(crate) async fn read_claim(
    objects: &dyn ObjectStoreOperations,
    epoch: WriterEpoch,
) -> Result<Option<WriterEpochOwner>, BucketErrorKind> {
    let bytes = objects.get(ObjectName::Claim(epoch), 0).await?;
    Ok(bytes.map(|bytes| format::decode_claim(&bytes)))
}

/// Checks that a store without a journal has no chunks either.
async fn check_no_chunks(objects: &dyn ObjectStoreOperations) -> Result<(), BucketErrorKind> {
    match objects.list(CHUNKS).await?.first() {
        Some(chunk) => Err(BucketErrorKind::Damaged(format!("it has {}, but no checkpoint in {JOURNAL}/", chunk.name))),
        None => Ok(()),
    }
}

/// The manifest as of the newest journal object.
#[derive(Debug, Default)]
pub(crate) struct RecoveredManifest {
    pub(crate) manifest: DataDirManifest,
    pub(crate) epoch: WriterEpoch,
    /// Whether the writer of that object closed the data directory cleanly.
    pub(crate) is_closed: bool,
}

/// Reads the newest checkpoint and the changes after it. Returns `None` if the journal is empty.
async fn load(objects: &dyn ObjectStoreOperations) -> Result<Option<RecoveredManifest>, BucketErrorKind> {
    let chain = newest_chain(objects.list(JOURNAL).await?)?;
    let Some(epoch) = chain.first().map(|object| object.name.epoch) else { return Ok(None) };

    let read = |ListedObject { name, len }: ListedObject<JournalObjectName>| async move {
        let bytes = objects.get(ObjectName::Journal(name), len).await?;
        let content = format::decode(name, bytes.ok_or_else(|| missing_object_error(ObjectName::Journal(name)))?)?;
        Ok::<_, BucketErrorKind>((name, content))
    };
    let mut contents = stream::iter(chain).map(read).buffered(CONCURRENT_READS);

    let mut loaded = RecoveredManifest { epoch, ..RecoveredManifest::default() };
    while let Some((name, content)) = contents.try_next().await? {
        loaded.manifest.apply(&content.changes, name.is_checkpoint);
        loaded.is_closed = content.is_closed;
    }
    Ok(Some(loaded))
}

/// Returns the newest checkpoint and the consecutive journal objects after it, oldest first. Fails if there is a gap.
fn newest_chain(mut listed: Vec<ListedObject>) -> Result<Vec<ListedObject<JournalObjectName>>, BucketErrorKind> {
    listed.sort_unstable();
    let mut chain: Vec<ListedObject<JournalObjectName>> = Vec::new();
    while let Some(ListedObject { name: ObjectName::Journal(name), len }) = listed.pop() {
        if chain.last().is_some_and(|next| next.name.epoch != name.epoch || next.name.number - name.number != 1) {
            break;
        }
        chain.push(ListedObject { name, len });
        if name.is_checkpoint {
            break;
        }
    }
    chain.reverse();

    match chain.first() {
        Some(ListedObject { name: first, .. }) if !first.is_checkpoint => {
            Err(BucketErrorKind::Damaged(format!("the object before {} is missing", ObjectName::Journal(*first))))
        }
        _ => Ok(chain),
    }
}

fn missing_object_error(object: ObjectName) -> BucketErrorKind {
    BucketErrorKind::Damaged(format!("{object} is missing"))
}

/// The result of one attempt to read the manifest without a claim.
#[derive(Debug)]
pub(crate) enum JournalReadOutcome {
    /// There is no data directory.
    Absent,
    /// The manifest includes every round that was confirmed before the attempt, and all future writers will build on
    /// it.
    Certain(DataDirManifest),
    /// The next epoch is claimed but has no checkpoint yet, so its writer may drop this manifest's last round.
    Uncertain(DataDirManifest, WriterEpochOwner),
}

/// Reads the manifest without writing anything. [`BucketErrorKind::Damaged`] may only mean that a checkpoint was
/// replaced concurrently.
pub(crate) async fn read(objects: &dyn ObjectStoreOperations) -> Result<JournalReadOutcome, BucketErrorKind> {
    let loaded = load(objects).await?;
    let next = read_claim(objects, loaded.as_ref().map_or(1, |loaded| loaded.epoch + 1)).await?;
    match (loaded, next) {
        (None, None) => Ok(JournalReadOutcome::Absent),
        (None, Some(_)) => Err(BucketErrorKind::Damaged(format!(
            "it has no checkpoint in {JOURNAL}/ (unless its first broker never finished starting)"
        ))),
        (Some(loaded), None) => Ok(JournalReadOutcome::Certain(loaded.manifest)),
        (Some(loaded), Some(claimant)) => Ok(JournalReadOutcome::Uncertain(loaded.manifest, claimant)),
    }
}

/// Returns whether a broker may be running, because the newest journal object does not record a clean shutdown.
pub(crate) async fn may_have_writer(objects: &dyn ObjectStoreOperations) -> Result<bool, BucketErrorKind> {
    let newest = objects.list(JOURNAL).await?.into_iter().max();
    let Some(ListedObject { name: object @ ObjectName::Journal(name), len }) = newest else { return Ok(false) };
    let Some(bytes) = objects.get(object, len).await? else { return Ok(true) };
    Ok(!format::decode(name, bytes)?.is_closed)
}

/// Downloads a chunk and verifies its length and CRC. `file` is used in error messages.
pub(crate) async fn read_chunk(
    objects: &dyn ObjectStoreOperations,
    chunk: UploadedFileChunk,
    file: &str,
) -> Result<Bytes, BucketErrorKind> {
    let object = ObjectName::Chunk(chunk.name);
    match objects.get(object, chunk.len.into()).await? {
        Some(bytes) if bytes.len() == chunk.len as usize && crc32c(&bytes) == chunk.crc => Ok(bytes),
        Some(_) => Err(BucketErrorKind::Damaged(format!("{object} of {file} failed its CRC check"))),
        None => Err(BucketErrorKind::Damaged(format!("{object} of {file} is missing"))),
    }
}

/// Deletes the objects that a confirmed round made obsolete, checkpoints first. The garbage of earlier rounds must
/// already be deleted.
pub(crate) async fn delete(objects: &dyn ObjectStoreOperations, garbage: &[ObjectName]) -> Result<(), BucketErrorKind> {
    let (checkpoints, others): (Vec<ObjectName>, Vec<ObjectName>) =
        garbage.iter().partition(|object| object.is_checkpoint());
    for part in [checkpoints, others] {
        if !part.is_empty() {
            objects.delete(part).await?;
        }
    }
    Ok(())
}
