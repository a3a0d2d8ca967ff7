//! Claims, loads and deletions. Each is a state machine in the form of an async function, whose only effects are the requests
//! of [`ObjectStoreOperations`]. `writer` has the rounds.
//!
//! Rules
//!   - A start claims an epoch before it reads the state. "Create if absent" is the only condition that the store must offer.
//!   - A round is confirmed if the claim of the next epoch is absent *after* its journal object was written. Every successor
//!     lists the journal after its claim, and so finds that round.
//!   - Claims are never deleted, so a broker that was paused for any time still finds its successor.
//!   - A broker deletes only what a confirmed round has made unnecessary. Every successor loads that round, so a late deletion
//!     is harmless.
//!   - A checkpoint is deleted before the changes after it. A reader whose list lacks such changes therefore fails to read
//!     their checkpoint, and lists again.
//!
//! A list must have each object that exists during all of it, in any order. If lists are unordered, a repeated request must not
//! write a checkpoint again after it was replaced, because a reader could take it for the newest.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::BucketErrorKind;
use crate::format::{self, WriterEpochOwner};
use crate::names::{CHUNKS, ChunkObjectName, JOURNAL, JournalObjectName, ObjectName, WriterEpoch};
use crate::table::{DataDirManifest, UploadedFileChunk};

/// How many objects of the journal are read at once.
const CONCURRENT_READS: usize = 32;
/// How often the store may refuse to create a claim that does not exist.
const MAX_CONFLICTS: usize = 20;

/// The result of a request.
pub(crate) type ObjectStoreFuture<'a, T> = BoxFuture<'a, Result<T, BucketErrorKind>>;

/// The requests to a store. A request that has failed or was dropped may still have its effect, at any later time.
pub(crate) trait ObjectStoreOperations: Send + Sync {
    /// Returns the bytes of an object of about `len` bytes; `None` if it is absent.
    fn get(&self, object: ObjectName, len: u64) -> ObjectStoreFuture<'_, Option<Bytes>>;

    /// Writes an object.
    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()>;

    /// Writes an object if it is absent. `false` leaves open whether this request has written it, and whether it exists.
    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool>;

    /// Returns the objects in a folder with their lengths, without names of another form.
    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<(ObjectName, u64)>>;

    /// Returns whether there is no object with any name.
    fn is_empty(&self) -> ObjectStoreFuture<'_, bool>;

    /// Deletes objects, in any order. Absent ones are no error.
    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()>;
}

/// The claim of a running broker.
#[derive(Debug, Clone)]
pub(crate) struct WriterEpochClaim {
    pub(crate) epoch: WriterEpoch,
    bytes: Bytes,
}

impl WriterEpochClaim {
    /// Creates the first absent claim after the journal's newest epoch, with these bytes.
    pub(crate) async fn take(
        objects: &dyn ObjectStoreOperations,
        bytes: Bytes,
    ) -> Result<WriterEpochClaim, BucketErrorKind> {
        let journal = objects.list(JOURNAL).await?;
        let newest = journal.iter().map(|(object, _)| object.epoch()).max();
        // The first claim is read last, because another start may have created it meanwhile.
        if newest.is_none() && !objects.is_empty().await? && read_claim(objects, 1).await?.is_none() {
            return Err(BucketErrorKind::Foreign);
        }
        let mut epoch = newest.unwrap_or(0).saturating_add(1);
        let mut conflicts = 0;
        while !objects.create(ObjectName::Claim(epoch), bytes.clone()).await? {
            match objects.get(ObjectName::Claim(epoch), 0).await? {
                Some(found) if found == bytes => break,
                Some(_) => epoch += 1,
                None if conflicts < MAX_CONFLICTS => conflicts += 1,
                None => {
                    return Err(BucketErrorKind::Failed(format!(
                        "the store rejected the creation of {}",
                        ObjectName::Claim(epoch)
                    )));
                }
            }
        }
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

    /// Checks that this claim still exists, and is the last one.
    pub(crate) async fn check(&self, objects: &dyn ObjectStoreOperations) -> Result<(), BucketErrorKind> {
        if objects.get(ObjectName::Claim(self.epoch), 0).await?.as_ref() != Some(&self.bytes) {
            return Err(BucketErrorKind::Replaced);
        }
        self.check_next(objects).await
    }

    /// Returns the state that the earlier epochs have left; `None` for a new data dir.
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

    /// Returns the objects of earlier epochs, except the `chunks` of this epoch's first checkpoint, which must be confirmed.
    pub(crate) async fn leftovers(
        &self,
        objects: &dyn ObjectStoreOperations,
        chunks: &BTreeSet<ChunkObjectName>,
    ) -> Result<Vec<ObjectName>, BucketErrorKind> {
        let mut found = objects.list(JOURNAL).await?;
        found.extend(objects.list(CHUNKS).await?);
        let is_needed = |object: &ObjectName| matches!(object, ObjectName::Chunk(name) if chunks.contains(name));
        let earlier = found.into_iter().map(|(object, _)| object).filter(|object| object.epoch() < self.epoch);
        Ok(earlier.filter(|object| !is_needed(object)).collect())
    }
}

/// Returns who has claimed an epoch.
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
        Some((chunk, _)) => Err(BucketErrorKind::Damaged(format!("it has {chunk}, but no checkpoint in {JOURNAL}/"))),
        None => Ok(()),
    }
}

/// The state in the newest object of the journal.
#[derive(Debug, Default)]
pub(crate) struct RecoveredManifest {
    pub(crate) table: DataDirManifest,
    pub(crate) epoch: WriterEpoch,
    /// Whether its broker has closed the data dir.
    pub(crate) is_closed: bool,
}

/// Reads the newest checkpoint and the changes after it. Returns `None` if the journal is empty.
async fn load(objects: &dyn ObjectStoreOperations) -> Result<Option<RecoveredManifest>, BucketErrorKind> {
    let chain = newest_chain(objects.list(JOURNAL).await?)?;
    let Some(epoch) = chain.first().map(|(name, _)| name.epoch) else { return Ok(None) };
    let read = |(name, len): (JournalObjectName, u64)| async move {
        let bytes = objects.get(ObjectName::Journal(name), len).await?;
        let content = format::decode(name, bytes.ok_or_else(|| missing(ObjectName::Journal(name)))?)?;
        Ok::<_, BucketErrorKind>((name, content))
    };
    let mut contents = stream::iter(chain).map(read).buffered(CONCURRENT_READS);
    let mut loaded = RecoveredManifest { epoch, ..RecoveredManifest::default() };
    while let Some((name, content)) = contents.try_next().await? {
        loaded.table.apply(&content.changes, name.is_checkpoint);
        loaded.is_closed = content.is_closed;
    }
    Ok(Some(loaded))
}

/// Returns the newest object of the journal, after those that it continues, from its checkpoint on.
fn newest_chain(mut listed: Vec<(ObjectName, u64)>) -> Result<Vec<(JournalObjectName, u64)>, BucketErrorKind> {
    listed.sort_unstable();
    let mut chain: Vec<(JournalObjectName, u64)> = Vec::new();
    while let Some((ObjectName::Journal(name), len)) = listed.pop() {
        if chain.last().is_some_and(|(next, _)| next.epoch != name.epoch || next.number - name.number != 1) {
            break;
        }
        chain.push((name, len));
        if name.is_checkpoint {
            break;
        }
    }
    chain.reverse();
    match chain.first() {
        Some((first, _)) if !first.is_checkpoint => {
            Err(BucketErrorKind::Damaged(format!("the object before {} is missing", ObjectName::Journal(*first))))
        }
        _ => Ok(chain),
    }
}

fn missing(object: ObjectName) -> BucketErrorKind {
    BucketErrorKind::Damaged(format!("{object} is missing"))
}

/// What one attempt of a reader finds.
#[derive(Debug)]
pub(crate) enum JournalReadOutcome {
    /// There is no data dir.
    Absent,
    /// The table has all that was confirmed before the attempt, and every successor continues it.
    Certain(DataDirManifest),
    /// The next epoch is claimed and has no checkpoint yet, so it may drop the last round of this table.
    Uncertain(DataDirManifest, WriterEpochOwner),
}

/// Reads the state, and writes nothing. [`BucketErrorKind::Damaged`] may mean that a checkpoint was replaced meanwhile.
pub(crate) async fn read(objects: &dyn ObjectStoreOperations) -> Result<JournalReadOutcome, BucketErrorKind> {
    let loaded = load(objects).await?;
    let next = read_claim(objects, loaded.as_ref().map_or(1, |loaded| loaded.epoch + 1)).await?;
    match (loaded, next) {
        (None, None) => Ok(JournalReadOutcome::Absent),
        (None, Some(_)) => Err(BucketErrorKind::Damaged(format!(
            "it has no checkpoint in {JOURNAL}/ (unless its first broker never finished starting)"
        ))),
        (Some(loaded), None) => Ok(JournalReadOutcome::Certain(loaded.table)),
        (Some(loaded), Some(claimant)) => Ok(JournalReadOutcome::Uncertain(loaded.table, claimant)),
    }
}

/// Returns whether a broker may be running, because the newest journal object does not record a clean shutdown.
pub(crate) async fn may_have_writer(objects: &dyn ObjectStoreOperations) -> Result<bool, BucketErrorKind> {
    let newest = objects.list(JOURNAL).await?.into_iter().max();
    let Some((object @ ObjectName::Journal(name), len)) = newest else { return Ok(false) };
    let Some(bytes) = objects.get(object, len).await? else { return Ok(true) };
    Ok(!format::decode(name, bytes)?.is_closed)
}

/// Returns the bytes of a chunk of the file with this name.
pub(crate) async fn read_chunk(
    objects: &dyn ObjectStoreOperations,
    chunk: UploadedFileChunk,
    file: &str,
) -> Result<Bytes, BucketErrorKind> {
    let object = ObjectName::Chunk(chunk.name);
    match objects.get(object, chunk.len.into()).await? {
        Some(bytes) if bytes.len() == chunk.len as usize && crc32c::crc32c(&bytes) == chunk.crc => Ok(bytes),
        Some(_) => Err(BucketErrorKind::Damaged(format!("{object} of {file} failed its CRC check"))),
        None => Err(BucketErrorKind::Damaged(format!("{object} of {file} is missing"))),
    }
}

/// Deletes what a confirmed round has made unnecessary. That of earlier rounds must have been deleted before.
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
