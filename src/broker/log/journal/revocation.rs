//! Cancels a log's journal entries, before the bytes that they describe are truncated or replaced.
//!
//! A revocation is a round of its own. If the journal is full or has failed, all journaled segments are synced and the
//! journal is removed instead, which needs no disk space.
//!
//! Crash: a revocation is synced before the log changes, so the journal cannot bring the old bytes back.

use std::sync::Arc;

use strandline_common::ids::TopicPartition;

use super::format::{self, ENTRY_HEADER_LEN};
use super::{Journal, JournalRound};
use crate::{Log, LogDir, LogOptions, RecoveryReport, StorageError};

impl Journal {
    /// Returns whether the journal has entries for the log directory `dir_name` that are not revoked.
    fn has_entries(&self, dir_name: &str) -> bool {
        self.writer.lock().journaled_keys.contains_key(dir_name)
    }

    /// Durably cancels the entries for the log directory `dir_name`. Their bytes must be synced, or no longer needed.
    ///
    /// # Errors
    /// File system errors. The entries may then still be replayed.
    pub(crate) fn revoke(&self, dir_name: &str) -> Result<(), StorageError> {
        let mut round = self.begin_round();
        let Some(&key) = round.writer.journaled_keys.get(dir_name) else { return Ok(()) };

        if !round.write_revocation(dir_name, key) {
            round.discard_journal()?;
        }
        round.writer.journaled_keys.remove(dir_name);
        Ok(())
    }
}

impl LogDir {
    /// Opens a log that may use the journal. If the log was open before, the entries from that time are revoked.
    pub(crate) fn open_journaled(&self, options: LogOptions) -> Result<(Log, RecoveryReport), StorageError> {
        let dir_name = options.partition.to_string();
        let (mut log, report) = Log::open(options)?;
        log.journal = Arc::downgrade(&self.journal);

        if self.journal.has_entries(&dir_name) {
            if let Some(job) = log.sync_job() {
                log.complete_store(job.run())?;
            }
            self.journal.revoke(&dir_name)?;
        }
        Ok((log, report))
    }

    /// Revokes the entries of a partition's deleted or moved log, which must not be replayed into its successor.
    pub(crate) fn revoke_previous_log(&self, partition: &TopicPartition) -> Result<(), StorageError> {
        let dir_name = partition.to_string();
        if !self.journal.has_entries(&dir_name) {
            return Ok(());
        }

        // Otherwise, a power loss could bring the previous log back without its last records.
        self.sync_deletions()?;
        self.journal.revoke(&dir_name)
    }
}

impl JournalRound<'_> {
    /// Returns whether the revocation is durable.
    fn write_revocation(&mut self, dir_name: &str, key: u64) -> bool {
        let entry_len = ENTRY_HEADER_LEN + dir_name.len();
        if !self.has_space_for(entry_len) {
            self.use_next_file();
        }
        if !self.has_space_for(entry_len) {
            return false;
        }

        format::put_revocation(&mut self.writer.buffer, dir_name, key);
        self.write().inspect_err(|error| tracing::error!(%error, "could not write the journal: replacing it")).is_ok()
    }

    /// Syncs every journaled segment, and removes the files that have entries.
    fn discard_journal(&mut self) -> Result<(), StorageError> {
        let mut used_file = self.journal.used_file.lock();
        for file in used_file.iter().chain(&self.writer.file) {
            file.live_segments().iter().try_for_each(|segment| segment.sync())?;
        }

        self.writer.has_overflowed = true;
        self.journal.remove_file(&mut used_file)?;
        self.journal.remove_file(&mut self.writer.file)?;
        self.writer.journaled_keys.clear();
        Ok(())
    }
}
