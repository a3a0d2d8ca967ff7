//! On-disk metadata storage: the `__cluster_metadata-0` partition log and its snapshot.
//!
//! ```text
//! __cluster_metadata-0/
//!   00000000000000000000.log                   the entries, one batch each; its leader epoch is the entry's term
//!   00000000000000001234-0000000003.checkpoint a snapshot: the records of the image as of offset 1234, epoch 3
//!   quorum-state                               the vote (`vote`)
//!   committed-offset                           how far the log is known to be committed (`committed`)
//!   voter-generations                          the voters' run counters (`generations`)
//! ```
//! Entry indexes are distinct from offsets and start at 0. A snapshot stores the index of its last entry, and the
//! following batches are numbered from there. [`MetadataLog`] keeps the term and offset of each of those batches in
//! memory. Entries are read from disk, except the newest, which are cached because they are needed immediately.
//!
//! A log dir formatted with initial voters starts with a snapshot that contains only those voters (see `bootstrap`).
//! That snapshot is ignored once the log has an entry.
//!
//! A log from an earlier Strandline version or a single Apache Kafka node has no entry indexes. The whole log is
//! treated as committed by a quorum of this node alone. Opening it replays the image and writes a snapshot with the
//! missing information. For a Kafka log, that snapshot starts a separate log (see `from_kafka`).
//!
//! Crash: the log recovers like any other, by truncating at the first incomplete batch. With `durable` set, the lost
//! entries were never acknowledged to a client or a leader. This node writes its own snapshot only after syncing the
//! log that it covers, and deletes the replaced entries only after syncing the snapshot, so a power loss never loses
//! both.

mod restore;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_log::fs::{SharedFs, remove_if_exists};
use strandline_log::{FlushJob, FlushResult};
use strandline_log::{Log, LogConfig, LogDir, ReadError};
use strandline_metadata::topic_name::METADATA_TOPIC;
use strandline_metadata::{MetadataImage, MetadataRecord};

use super::batches::{self, parse};
use super::committed::{self, RaftCommitPosition};
use super::error::ControllerError;
use super::snapshot::{self, SnapshotId};
use super::types::{EntryPayload, LogEntry, LogId, QuorumNode, StoredMembership, Vote, log_id};
use super::{SnapshotThresholds, from_kafka, verify, vote};

/// The maximum size of one log read, in bytes.
const READ_CHUNK_BYTES: usize = 8 << 20;
/// The capacity of the cache of newest entries, as (bytes, entries).
pub(super) const RECENT: (usize, usize) = (4 << 20, 1024);

/// The metadata log.
#[derive(Debug)]
pub(super) struct MetadataLog {
    log: Log,
    fs: SharedFs,
    node: NodeId,
    snapshot_thresholds: SnapshotThresholds,
    /// The voters according to the newest membership entry.
    voters: Vec<NodeId>,
    /// The index of the first entry in `entry_positions`.
    first_index: u64,
    entry_positions: VecDeque<RaftEntryPosition>,
    recent_entries: VecDeque<LogEntry>,
    recent_bytes: usize,
    last_purged: Option<LogId>,
    snapshot: Option<LatestSnapshot>,
    /// When the last snapshot attempt started, or when the log was opened if there has been none since.
    snapshot_time: Timestamp,
    /// The bytes appended since the last snapshot attempt. Opening the log initializes it to the log's size.
    bytes_since_snapshot: u64,
    committed: RaftCommitPosition,
    /// The committed offset that this process last tried to save.
    saved_committed: Option<Offset>,
}

/// Whether a cleanup rolls the active segment first, so that its entries can be deleted too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ActiveSegment {
    Keep,
    Roll,
}

/// The position of an entry.
#[derive(Debug, Clone, Copy)]
struct RaftEntryPosition {
    offset: Offset,
    term: LeaderEpoch,
}

impl RaftEntryPosition {
    /// Checks that `bytes` starts with the intact batch of this entry, and returns its size.
    fn verify(self, bytes: &[u8]) -> Result<usize, ControllerError> {
        let offset = self.offset;
        let batch = parse(bytes, offset)?;
        batch.verify_crc().map_err(|source| ControllerError::Batch { offset, source })?;
        if (batch.base_offset(), batch.partition_leader_epoch()) != (offset, self.term) {
            return Err(ControllerError::Mismatch { offset, problem: "its offset or term has changed".to_owned() });
        }
        Ok(batch.size_in_bytes())
    }
}

/// The newest snapshot.
#[derive(Debug, Clone)]
pub(super) struct LatestSnapshot {
    pub(super) id: SnapshotId,
    pub(super) last_log_id: LogId,
    pub(super) membership: StoredMembership,
    /// The content, if it could not be written to disk.
    unwritten_content: Option<Bytes>,
}

/// The state recovered when the log is opened: the snapshot's image and its position in the log.
#[derive(Debug, Default)]
pub(super) struct RestoredMetadataState {
    pub(super) image: MetadataImage,
    pub(super) last_log_id: Option<LogId>,
    pub(super) membership: StoredMembership,
    pub(super) end_offset: Offset,
    /// The initial voters, if the log dir was formatted with them and has no entries yet.
    pub(super) initial_voters: Vec<QuorumNode>,
    /// This node's entry in the snapshot's membership or initial voters.
    pub(super) local_node: Option<QuorumNode>,
    /// Extra bootstrap records that the log dir was formatted with.
    pub(super) bootstrap_records: Vec<MetadataRecord>,
}

impl MetadataLog {
    /// Opens the log.
    pub(super) fn open(
        dir: &LogDir,
        node: &QuorumNode,
        now: Timestamp,
        snapshot_thresholds: SnapshotThresholds,
    ) -> Result<(MetadataLog, RestoredMetadataState), ControllerError> {
        if !dir.is_remote() {
            verify::verify_metadata(dir.file_cache().fs().as_ref(), dir.root(), dir.was_clean())?;
        }

        let id = TopicPartition::new(METADATA_TOPIC, 0);
        // Retention is disabled, because entries may only be deleted once a snapshot covers them.
        let config = LogConfig {
            delete: false,
            retention_ms: None,
            max_message_bytes: batches::MAX_BATCH,
            segment_ms: i64::MAX,
            ..LogConfig::default()
        };
        let (log, report) = dir.open_log(id.clone(), config, now)?;
        for note in &report.notes {
            tracing::warn!(partition = %id, "{note}");
        }
        if dir.topic_id(&id)? != Some(Uuid::METADATA_TOPIC) {
            log.set_topic_id(Uuid::METADATA_TOPIC)?;
        }

        let mut log = from_kafka::open_node_log(dir, log, now)?;
        let fs = dir.file_cache().fs().clone();
        let newest = snapshot::newest(fs.as_ref(), log.dir())?;
        if let Some((id, _)) = &newest
            && log.log_end_offset() < id.offset
        {
            // The whole log was in the snapshot and was removed.
            log.truncate_fully_and_start_at(id.offset, now)?;
        }

        let mut journal = MetadataLog {
            committed: RaftCommitPosition::read(fs.as_ref(), log.dir()),
            saved_committed: None,
            bytes_since_snapshot: log.size(),
            log,
            fs,
            node: node.id,
            snapshot_thresholds,
            voters: Vec::new(),
            first_index: 0,
            entry_positions: VecDeque::new(),
            recent_entries: VecDeque::new(),
            recent_bytes: 0,
            last_purged: None,
            snapshot: None,
            snapshot_time: now,
        };

        let restored = journal.restore(dir, newest, node, now).map_err(|error| journal.classify(error))?;
        Ok((journal, restored))
    }

    /// Converts a read error to [`ControllerError::Damaged`] if it was caused by corrupt data.
    fn classify(&self, error: ControllerError) -> ControllerError {
        match error {
            ControllerError::Read(ReadError::Corrupt { .. })
            | ControllerError::Batch { .. }
            | ControllerError::Mismatch { .. } => ControllerError::damaged(self.log.dir(), error.to_string()),
            error => error,
        }
    }

    /// Returns whether the vote file is missing even though this node has accepted a leader in a multi-voter quorum.
    pub(super) fn has_lost_vote(&self) -> Result<bool, ControllerError> {
        let has_voted = self.voters.len() > 1 && self.entry_positions.back().is_some_and(|slot| slot.term > 0);
        Ok(has_voted && vote::read(self.fs.as_ref(), self.log.dir(), self.node)?.is_none())
    }

    /// Indexes the term and offset of each batch, starting at `offset`.
    fn scan(&mut self, mut offset: Offset) -> Result<(), ControllerError> {
        let mut cursor = self.log.reader().batches(offset..Offset::MAX);
        while let Some(batch) = cursor.next_batch()? {
            if batch.base_offset() != offset {
                let problem = format!("the batch here begins at offset {}", batch.base_offset());
                return Err(ControllerError::Mismatch { offset, problem });
            }

            let term = batch.partition_leader_epoch();
            // Copied, so that later damage to the mapped file cannot change a cached entry.
            let entry = batches::entry(Bytes::copy_from_slice(batch.as_bytes()), self.next_index())?;
            self.index_entry(RaftEntryPosition { offset, term }, entry);
            offset = batch.next_offset();
        }
        Ok(())
    }

    fn index_entry(&mut self, slot: RaftEntryPosition, entry: LogEntry) {
        if let EntryPayload::Membership(membership) = &entry.content {
            self.voters = membership.voter_ids().collect();
        }
        self.entry_positions.push_back(slot);
        self.recent_bytes += entry.batch.len();
        self.recent_entries.push_back(entry);

        while self.recent_bytes > RECENT.0 || self.recent_entries.len() > RECENT.1 {
            let Some(entry) = self.recent_entries.pop_front() else { break };
            self.recent_bytes -= entry.batch.len();
        }
    }

    /// Returns the log's directory.
    pub(super) fn dir(&self) -> PathBuf {
        self.log.dir().to_owned()
    }

    /// Returns whether the log has never had an entry.
    pub(super) fn is_pristine(&self) -> bool {
        self.last().is_none()
    }

    fn next_index(&self) -> u64 {
        self.first_index + self.entry_positions.len() as u64
    }

    /// Returns the last entry, or the last purged entry if the log is empty.
    pub(super) fn last(&self) -> Option<LogId> {
        self.entry_positions.back().map_or(self.last_purged, |slot| Some(log_id(slot.term, self.next_index() - 1)))
    }

    /// Returns the last purged entry.
    pub(super) fn last_purged(&self) -> Option<LogId> {
        self.last_purged
    }

    /// Returns the offset after an entry, if known.
    pub(super) fn end_of(&self, index: u64) -> Option<Offset> {
        if let Some(slot_index) =
            index.checked_sub(self.first_index).and_then(|slot_index| usize::try_from(slot_index).ok())
        {
            let next = self.entry_positions.get(slot_index + 1).map(|slot| slot.offset);
            return self.entry_positions.get(slot_index).map(|_| next.unwrap_or(self.log.log_end_offset()));
        }

        // The entry has been purged, so its end is known only if a snapshot ends there or the next entry remains.
        let saved = self.snapshot.as_ref().filter(|saved| saved.last_log_id.index == index);
        match saved {
            Some(saved) => Some(saved.id.offset),
            None if index + 1 == self.first_index => self.entry_positions.front().map(|slot| slot.offset),
            None => None,
        }
    }

    /// Returns the offset after the last entry.
    pub(super) fn end(&self) -> Offset {
        self.log.log_end_offset()
    }

    /// Returns the entries in `range` that have not been purged, up to roughly `bytes` in total but always at least
    /// one.
    pub(super) fn entries(&self, range: Range<u64>, bytes: usize) -> Result<Vec<LogEntry>, ControllerError> {
        self.read_entries(range, bytes).map_err(|error| self.classify(error))
    }

    fn read_entries(&self, range: Range<u64>, bytes: usize) -> Result<Vec<LogEntry>, ControllerError> {
        let range = range.start.max(self.first_index)..range.end.min(self.next_index());
        let mut entries = Vec::new();
        let mut index = range.start;
        let mut remaining_bytes = bytes;
        // The newest entries are cached in memory. Older ones are read from the log.
        let recent_from = self.next_index() - self.recent_entries.len() as u64;
        let reader = self.log.reader();

        while index < range.end && (entries.is_empty() || remaining_bytes > 0) {
            if index >= recent_from {
                let entry = &self.recent_entries[(index - recent_from) as usize];
                remaining_bytes = remaining_bytes.saturating_sub(entry.batch.len());
                entries.push(entry.clone());
                index += 1;
                continue;
            }

            let offset = self.entry_positions[(index - self.first_index) as usize].offset;
            let at_least_one_batch = true;
            let read =
                reader.read(offset, READ_CHUNK_BYTES.min(remaining_bytes), Offset::MAX, at_least_one_batch)?.records;
            let mut position = 0;
            while position < read.len() && index < range.end {
                let size = self.entry_positions[(index - self.first_index) as usize].verify(&read[position..])?;
                // Copied, so that the memory map can be released after the read.
                entries.push(batches::entry(Bytes::copy_from_slice(&read[position..position + size]), index)?);
                position += size;
                index += 1;
            }

            if position == 0 {
                let problem = format!("could not read entry {index}");
                return Err(ControllerError::Mismatch { offset, problem });
            }
            remaining_bytes = remaining_bytes.saturating_sub(position);
        }

        Ok(entries)
    }

    /// Appends entries. The first one must follow the last entry of the log.
    pub(super) fn append(&mut self, entries: Vec<LogEntry>, now: Timestamp) -> Result<(), ControllerError> {
        let mut offset = self.log.log_end_offset();
        let mut stamped = Vec::with_capacity(entries.len());
        for (expected, entry) in (self.next_index()..).zip(entries) {
            let index = entry.log_id.index;
            if index != expected {
                let problem = format!("the next entry has index {index}: it must be {expected}");
                return Err(ControllerError::Mismatch { offset, problem });
            }

            let entry = batches::prepare_for_append(entry, offset, (self.node, &self.voters), now)?;
            let batch = parse(&entry.batch, offset)?;
            let base_offset = batch.base_offset();
            let term = batch.partition_leader_epoch();
            let next = batch.next_offset();
            if (base_offset, term) != (offset, entry.epoch()) || next <= offset {
                let problem = format!("the batch of entry {} is at offset {base_offset}, epoch {term}", entry.log_id);
                return Err(ControllerError::Mismatch { offset, problem });
            }

            stamped.push((RaftEntryPosition { offset, term }, entry));
            offset = next;
        }

        let bytes = match stamped.as_slice() {
            [(_, entry)] => entry.batch.clone(),
            many => {
                let mut joined = BytesMut::new();
                for (_, entry) in many {
                    joined.extend_from_slice(&entry.batch);
                }
                joined.freeze()
            }
        };

        let appended = self.log.append_as_follower(bytes, now)?;
        self.bytes_since_snapshot += appended.size as u64;
        for (slot, entry) in stamped {
            self.index_entry(slot, entry);
        }
        Ok(())
    }

    /// Returns the job that syncs all entries. Run it without locking the journal, then call
    /// [`MetadataLog::complete_flush`].
    pub(super) fn flush_job(&self) -> Option<FlushJob> {
        self.log.flush_job()
    }

    /// Handles the result of [`FlushJob::run`].
    pub(super) fn complete_flush(
        &mut self,
        result: Result<FlushResult, strandline_log::StorageError>,
    ) -> Result<(), ControllerError> {
        Ok(self.log.complete_flush(result)?)
    }

    /// Syncs all entries, including any from before the log was opened that may still be only in the page cache.
    pub(super) fn sync(&mut self) -> Result<(), ControllerError> {
        Ok(self.log.flush()?)
    }

    /// Records that the entries before `offset` are committed. `last_log_id` is the last committed entry.
    pub(super) fn note_committed(&mut self, offset: Offset, last_log_id: Option<LogId>) {
        if offset >= self.committed.end_offset {
            self.committed = RaftCommitPosition { end_offset: offset, last_log_id };
        }
    }

    /// Saves the committed offset if it has changed. The committed entries must be synced.
    pub(super) fn save_committed(&mut self) {
        if self.committed.last_log_id.is_none() || self.saved_committed == Some(self.committed.end_offset) {
            return;
        }
        let in_place = self.saved_committed.replace(self.committed.end_offset).is_some();
        if let Err(error) = self.committed.write(self.fs.as_ref(), self.log.dir(), in_place) {
            tracing::warn!(%error, "could not save the committed offset of the metadata log");
        }
    }

    /// If truncating the log to `end` loses committed entries, logs an error and resets the committed position.
    fn report_loss(&mut self, end: Offset) {
        if end < self.committed.end_offset {
            let committed =
                std::mem::replace(&mut self.committed, RaftCommitPosition { end_offset: end, last_log_id: None })
                    .end_offset;
            self.saved_committed = None;
            tracing::error!(
                end,
                committed,
                "the metadata log is truncated below its committed offset: it loses committed changes"
            );
            // If the removal fails, the worst case is that the next startup repairs the log.
            let _ = remove_if_exists(self.fs.as_ref(), &self.log.dir().join(committed::FILE));
        }
    }

    /// Removes the entry `since` and all later entries, because they conflict with a new leader's log.
    pub(super) fn truncate(&mut self, since: LogId, now: Timestamp) -> Result<(), ControllerError> {
        let keep = usize::try_from(since.index.saturating_sub(self.first_index)).unwrap_or(usize::MAX);
        let Some(slot) = self.entry_positions.get(keep).copied() else { return Ok(()) };

        self.report_loss(slot.offset);
        self.log.truncate_to(slot.offset, now)?;
        self.entry_positions.truncate(keep);

        let end = self.next_index();
        while self.recent_entries.back().is_some_and(|entry| entry.log_id.index >= end) {
            self.recent_entries.pop_back();
        }
        self.recent_bytes = self.recent_entries.iter().map(|entry| entry.batch.len()).sum();
        Ok(())
    }

    /// Purges the entries up to and including `upto`. They stay on disk until a snapshot that covers them has been
    /// written.
    pub(super) fn purge(&mut self, upto: LogId, now: Timestamp) -> Result<(), ControllerError> {
        if self.last_purged.is_some_and(|purged| purged >= upto) {
            return Ok(());
        }

        let purged_count = usize::try_from((upto.index + 1).saturating_sub(self.first_index)).unwrap_or(usize::MAX);
        self.entry_positions.drain(..purged_count.min(self.entry_positions.len()));
        self.first_index = upto.index + 1;
        self.last_purged = Some(upto);

        while self.recent_entries.front().is_some_and(|entry| entry.log_id.index < self.first_index) {
            self.recent_entries.pop_front();
        }
        self.recent_bytes = self.recent_entries.iter().map(|entry| entry.batch.len()).sum();
        self.clean_up(ActiveSegment::Keep, now)
    }

    /// Returns whether entries were purged for a snapshot that is not on disk yet. Appends must wait for that snapshot.
    pub(super) fn awaits_snapshot(&self) -> bool {
        let saved = self.snapshot.as_ref().map(|saved| saved.last_log_id);
        self.entry_positions.is_empty() && self.last_purged > saved
    }

    /// Reconciles the in-memory state with the disk after a disk failure. Entries purged for a snapshot that could not
    /// be written are still on disk and are indexed again. Otherwise, retries deleting the entries that the snapshot
    /// covers.
    pub(super) fn repair(&mut self, now: Timestamp) -> Result<(), ControllerError> {
        if !self.awaits_snapshot() {
            return self.clean_up(ActiveSegment::Keep, now);
        }

        let saved = self.snapshot.as_ref().map(|saved| (saved.last_log_id, saved.id.offset));
        self.first_index = saved.map_or(0, |(last, _)| last.index + 1);
        self.last_purged = saved.map(|(last, _)| last);
        self.scan(saved.map_or(0, |(_, offset)| offset))
    }

    /// Returns whether a snapshot is due. `end` is the end offset of the image.
    pub(super) fn snapshot_due(&self, end: Offset, now: Timestamp) -> bool {
        let snapshot_offset = self.snapshot.as_ref().map_or(0, |saved| saved.id.offset);
        let interval = self.snapshot_thresholds.interval_ms;
        let is_expired = interval > 0 && now.saturating_sub(self.snapshot_time) >= interval;
        end > snapshot_offset && (is_expired || self.bytes_since_snapshot >= self.snapshot_thresholds.bytes)
    }

    /// Resets the snapshot time and size counters. Called when a snapshot starts, whether or not it succeeds.
    pub(super) fn reset_snapshot_counters(&mut self, now: Timestamp) {
        self.snapshot_time = now;
        self.bytes_since_snapshot = 0;
    }

    /// Records a snapshot that this node created. If it could not be written to disk, the log still has all entries.
    pub(super) fn record_snapshot(
        &mut self,
        id: SnapshotId,
        last_log_id: LogId,
        membership: StoredMembership,
        bytes: &Bytes,
        written: Result<(), ControllerError>,
        now: Timestamp,
    ) {
        if self.snapshot.as_ref().is_some_and(|saved| saved.last_log_id > last_log_id) {
            return;
        }

        let unwritten_content = match written {
            Ok(()) => {
                tracing::info!(name = id.name(), bytes = bytes.len(), "wrote a metadata snapshot");
                None
            }
            Err(error) => {
                tracing::warn!(%error, "could not write a metadata snapshot: the log keeps growing");
                Some(bytes.clone())
            }
        };

        self.snapshot = Some(LatestSnapshot { id, last_log_id, membership, unwritten_content });
        if let Err(error) = self.clean_up(ActiveSegment::Roll, now) {
            tracing::warn!(%error, "could not delete metadata log segments before a snapshot");
        }
    }

    /// Replaces all entries with a leader's snapshot.
    pub(super) fn install(
        &mut self,
        id: SnapshotId,
        last_log_id: LogId,
        membership: StoredMembership,
        bytes: &[u8],
        now: Timestamp,
    ) -> Result<(), ControllerError> {
        snapshot::write(self.fs.as_ref(), self.log.dir(), id, bytes)?;
        self.voters = membership.voter_ids().collect();
        self.snapshot = Some(LatestSnapshot { id, last_log_id, membership, unwritten_content: None });
        self.reset_snapshot_counters(now);
        // The snapshot is installed even if the old entries cannot be deleted. `repair` retries the deletion.
        if let Err(error) = self.purge(last_log_id, now).and_then(|()| self.clean_up(ActiveSegment::Roll, now)) {
            tracing::warn!(%error, "could not delete metadata log segments before a snapshot of the leader");
        }
        Ok(())
    }

    /// Deletes the segments and older snapshots that are no longer needed, even for recovery.
    fn clean_up(&mut self, active_segment: ActiveSegment, now: Timestamp) -> Result<(), ControllerError> {
        // Nothing may be deleted until the snapshot is on disk.
        let Some(LatestSnapshot { id, unwritten_content: None, .. }) = self.snapshot else { return Ok(()) };
        // A leader's snapshot may end beyond the local log, which then restarts at the snapshot's offset.
        if self.log.log_end_offset() < id.offset {
            if self.entry_positions.is_empty() {
                self.log.truncate_fully_and_start_at(id.offset, now)?;
            }
            return snapshot::remove_older(self.fs.as_ref(), self.log.dir(), id);
        }

        if active_segment == ActiveSegment::Roll {
            self.log.roll(now)?;
        }

        let needed = self.entry_positions.front().map_or(id.offset, |slot| slot.offset.min(id.offset));
        if needed > self.log.log_start_offset() {
            self.log.delete_records(needed);
            self.log.enforce_retention(now, needed)?.delete()?;
        }
        snapshot::remove_older(self.fs.as_ref(), self.log.dir(), id)
    }

    /// Returns the newest snapshot and its bytes.
    pub(super) fn snapshot_bytes(&self) -> Result<Option<(LatestSnapshot, Bytes)>, ControllerError> {
        let Some(saved) = &self.snapshot else { return Ok(None) };
        let bytes = match &saved.unwritten_content {
            Some(bytes) => Some(bytes.clone()),
            None => snapshot::read(self.fs.as_ref(), self.log.dir(), saved.id)?,
        };
        let missing = || ControllerError::damaged(self.log.dir().join(saved.id.name()), "the file is missing");
        Ok(Some((saved.clone(), bytes.ok_or_else(missing)?)))
    }

    /// Returns the saved vote, with its term raised to the last entry's term if that is higher.
    pub(super) fn vote(&self) -> Result<Option<Vote>, ControllerError> {
        let vote = vote::read(self.fs.as_ref(), self.log.dir(), self.node)?;
        let term = self.last().map_or(0, |last| last.leader_id.term);
        Ok(match vote {
            Some(vote) if vote.leader_id.term >= term => Some(vote),
            _ if term > 0 => Some(vote::undecided(term)),
            vote => vote,
        })
    }

    /// Syncs and closes the log.
    pub(super) fn close(&mut self) -> Result<(), ControllerError> {
        self.log.close()?;
        if self.fs.remote().is_none() {
            self.save_committed();
        }
        Ok(())
    }

    /// Returns the records of an entry.
    pub(super) fn records_of(entry: &LogEntry) -> Result<std::sync::Arc<[MetadataRecord]>, ControllerError> {
        match &entry.content {
            EntryPayload::Records(Some(records)) => Ok(records.clone()),
            _ => Ok(batches::records(&entry.batch)?.into()),
        }
    }
}
