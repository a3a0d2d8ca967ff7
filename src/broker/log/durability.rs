//! The *stored end* of a log: the offset before which every record survives a power loss.
//!
//! A few new bytes are stored by copying them into the [`journal`](crate::journal). Otherwise a [`SegmentSyncJob`]
//! syncs the segments, so that large appends are written only once. Neither syncs the indexes or advances the recovery
//! point, because recovery rebuilds everything else from the batches.
//!
//! The journal only extends the segment that the last sync has covered, so it never has to create a file. Its entries
//! carry the log's *journal key*, a random number, and are replayed unless the journal records the key's revocation.
//!
//! The key also names an empty file in the log's directory. Its name ends in `.deleted`, so any broker removes it when
//! it opens the log, including Apache Kafka. While the file exists, nothing else has written to the log.
//!
//! Crash: a key is durable before its first entry is written. Before segments are truncated or replaced, the journaled
//! bytes are synced and the key is revoked.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::Offset;
use strandline_common::random;

use super::error::StorageError;
use super::fs::{OpenMode, SharedFs, remove_if_exists};
use super::journal::format::JournalTarget;
use super::log::Log;
use super::partition_metadata;
use super::segment::{self, Segment};

/// The most bytes of one log that a round copies into the journal. On a volume with 125 MB/s and a latency of 1 ms,
/// writing this much twice takes as long as the two further round trips of a segment's sync.
pub const MAX_JOURNALED_BYTES: usize = 256 << 10;
/// Earlier releases only remove files whose names they know, so a key's file is named like a removed segment.
const KEY_SUFFIX: &str = ".log.part.deleted";

/// Returns the path of the file that is named after a journal key of the log in `dir`.
pub(crate) fn key_path(dir: &Path, key: u64) -> PathBuf {
    segment::path(dir, key.cast_signed(), KEY_SUFFIX)
}

/// A log's connection to the journal.
#[derive(Debug)]
pub(super) struct JournalLink {
    key: u64,
    dir_name: String,
    /// Where the next entry starts. `None` until the key is durable.
    tail: Option<SegmentPosition>,
}

#[derive(Debug, Clone, Copy)]
struct SegmentPosition {
    base_offset: Offset,
    position: u64,
}

/// The extent of a log that a round or a sync stores.
#[derive(Debug, Clone, Copy)]
pub struct StoredRecords {
    end: Offset,
    tail: SegmentPosition,
    key: Option<u64>,
    truncation_count: u64,
}

/// The bytes of the active segment that the journal has to store.
pub(super) struct JournalTail<'a> {
    pub(super) segment: &'a Arc<Segment>,
    pub(super) target: JournalTarget<&'a str>,
    pub(super) len: usize,
    pub(super) records: StoredRecords,
}

/// A job that syncs a log's batches, and whatever recovery needs to find them. It runs without access to the log.
#[derive(Debug)]
pub struct SegmentSyncJob {
    fs: SharedFs,
    dir: PathBuf,
    segments: Vec<Arc<Segment>>,
    /// Whether the directory itself and the topic ID may be unsynced.
    is_first: bool,
    /// Whether the directory has an unsynced segment, removal or journal key.
    has_unsynced_entries: bool,
    records: StoredRecords,
}

impl SegmentSyncJob {
    /// Syncs the files, which may be slow. Pass the result to [`Log::complete_store`].
    ///
    /// # Errors
    /// [`StorageError::SyncFailed`] if batches may be lost. After other errors, the batches can be synced again.
    pub fn run(self) -> Result<StoredRecords, StorageError> {
        self.segments.iter().try_for_each(|segment| segment.sync())?;

        let sync_dir = |dir| self.fs.sync_dir(dir).map_err(StorageError::io("syncing", dir));
        if self.is_first {
            partition_metadata::sync(self.fs.as_ref(), &self.dir)?;
            self.dir.parent().into_iter().try_for_each(sync_dir)?;
        }
        if self.is_first || self.has_unsynced_entries {
            sync_dir(&self.dir)?;
            self.segments.iter().for_each(|segment| segment.mark_dir_entry_synced());
        }
        Ok(self.records)
    }
}

impl Log {
    /// The offset before which every record survives a power loss.
    pub fn stored_end(&self) -> Offset {
        self.stored_end
    }

    /// Returns the offset before which this replica may acknowledge records. With `write.caching`, it is the log end
    /// offset, unless `flush.messages` records or a durable transaction are unstored. Otherwise, it is the stored end.
    pub fn committable_end(&self) -> Offset {
        let config = &self.config;
        let is_sync_due = self.log_end - self.stored_end >= config.flush_messages
            || (self.stored_end < self.transactional_end && !config.caches_transactions);
        if config.write_caching && !is_sync_due && !self.is_remote { self.log_end } else { self.stored_end }
    }

    /// Returns whether the log has unstored records that it can still store.
    pub fn needs_storing(&self) -> bool {
        self.stored_end < self.log_end && !self.has_failed && !self.is_closed
    }

    /// Returns the size of the unstored records, or `None` if the journal cannot store them.
    pub fn journal_bytes(&self) -> Option<usize> {
        self.journal_tail().map(|tail| tail.len)
    }

    pub(super) fn journal_tail(&self) -> Option<JournalTail<'_>> {
        let JournalLink { key, dir_name, tail } = self.journal_link.as_ref()?;
        let SegmentPosition { base_offset, position } = (*tail)?;
        let segment = self.active_segment();
        if base_offset != segment.base_offset() || self.config.write_caching || !self.needs_storing() {
            return None;
        }

        let len = segment.size() - position;
        let target = JournalTarget { dir_name: dir_name.as_str(), key: *key, base_offset, position: position as u32 };
        (len <= MAX_JOURNALED_BYTES as u64).then(|| JournalTail {
            segment,
            target,
            len: len as usize,
            records: self.all_records(),
        })
    }

    /// Returns a job that advances the stored end to the log end offset, or `None` unless the log
    /// [needs that](Log::needs_storing). Complete each job or round before starting the next.
    pub fn sync_job(&mut self) -> Option<SegmentSyncJob> {
        if !self.needs_storing() {
            return None;
        }
        if self.journal_link.is_none() && !self.config.write_caching {
            self.create_journal_key();
        }

        // Start at the segment with the last stored record, which may so far be only in the journal.
        let first = self.segments.partition_point(|segment| segment.base_offset() < self.stored_end).saturating_sub(1);
        let segments: Vec<_> = self.segments[first..].iter().filter(|segment| segment.size() > 0).cloned().collect();
        let has_new_key = self.journal_link.as_ref().is_some_and(|link| link.tail.is_none());

        Some(SegmentSyncJob {
            fs: self.file_cache.fs().clone(),
            dir: self.dir.clone(),
            is_first: self.stored_end <= self.segments[0].base_offset(),
            has_unsynced_entries: has_new_key || segments.iter().any(|segment| segment.has_unsynced_dir_entry()),
            segments,
            records: self.all_records(),
        })
    }

    /// Advances the stored end after a committed round or a [`SegmentSyncJob`]. Has no effect if the log has been
    /// truncated in the meantime.
    ///
    /// # Errors
    /// The job's error, or an earlier failure of the log. After a failed fsync, the log stores nothing until it is
    /// reopened, because a second fsync would report success for the data that the kernel has discarded.
    pub fn complete_store(&mut self, result: Result<StoredRecords, StorageError>) -> Result<(), StorageError> {
        self.has_failed |= matches!(result, Err(StorageError::SyncFailed { .. }));
        let StoredRecords { end, tail, key, truncation_count } = result?;
        self.check_synced()?;
        if truncation_count != self.truncation_count {
            return Ok(());
        }

        self.stored_end = self.stored_end.max(end);
        if let Some(link) = self.journal_link.as_mut().filter(|link| Some(link.key) == key) {
            // An empty segment has no synced file for the journal to extend.
            link.tail = if tail.position > 0 { Some(tail) } else { None };
        }
        Ok(())
    }

    /// Advances the stored end of a log in an object store, after the records before `end` have been uploaded.
    pub fn complete_upload(&mut self, end: Offset) {
        debug_assert!(self.is_remote && end <= self.log_end, "a log in an object store is never truncated");
        self.stored_end = self.stored_end.max(end);
    }

    /// Cancels the log's journal entries. Call it before segments are truncated or replaced.
    pub(super) fn revoke_journal_key(&mut self) -> Result<(), StorageError> {
        if let Some(segment) = self.journaled_segment().cloned() {
            segment.sync().inspect_err(|error| self.has_failed |= matches!(error, StorageError::SyncFailed { .. }))?;
        }

        // From here on, the key may be revoked, so it must not be used again. If it may also remain valid, a later
        // truncation could not cancel its entries.
        let Some(link) = self.journal_link.take() else { return Ok(()) };
        self.revoke_link(&link).inspect_err(|_| self.has_failed = true)
    }

    fn revoke_link(&self, link: &JournalLink) -> Result<(), StorageError> {
        if let Some(journal) = self.journal.upgrade() {
            journal.revoke(&link.dir_name)?;
        }

        // Earlier releases replay the entries of any key that still has its file.
        let path = key_path(&self.dir, link.key);
        let fs = self.file_cache.fs().as_ref();
        remove_if_exists(fs, &path).and_then(|()| fs.sync_dir(&self.dir)).map_err(StorageError::io("removing", &path))
    }

    /// Returns the only segment whose stored records may be missing from its file after a power loss.
    pub(super) fn journaled_segment(&self) -> Option<&Arc<Segment>> {
        let base_offset = self.journal_link.as_ref()?.tail?.base_offset;
        self.segments.iter().rfind(|segment| segment.base_offset() == base_offset)
    }

    fn create_journal_key(&mut self) {
        let key = random::in_range(0..=i64::MAX.cast_unsigned());
        // Without a key, as on a full disk, the log syncs its segment every time.
        if self.file_cache.fs().open(&key_path(&self.dir, key), OpenMode::Create).is_ok() {
            self.journal_link = Some(JournalLink { key, dir_name: self.partition.to_string(), tail: None });
        }
    }

    fn all_records(&self) -> StoredRecords {
        let segment = self.active_segment();
        StoredRecords {
            end: self.log_end,
            tail: SegmentPosition { base_offset: segment.base_offset(), position: segment.size() },
            key: self.journal_link.as_ref().map(|link| link.key),
            truncation_count: self.truncation_count,
        }
    }
}
