//! The `leader-epoch-checkpoint` file in a partition's directory, which stores the start offset of each leader epoch.
//!
//! ```text
//! 0          version
//! 2          how many lines follow
//! 0 0        leader epoch, its first offset; both ascending
//! 3 1234
//! ```
//! Followers use the epochs to find where their log diverges from the leader's. Clients use them to detect that records
//! they have read were truncated.
//!
//! Crash: each batch carries its leader epoch, so the epochs of local records can be rebuilt from the batches. The file
//! is replaced atomically with the first batch of an epoch, and fsynced when the log is flushed or closed. After a
//! crash, the epochs beyond the recovery point are reread from the batches, which take precedence over the file. A
//! corrupt file is rebuilt the same way.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use strandline_common::ids::{LeaderEpoch, Offset};

use super::checkpoint;
use super::error::{FileCorruption, StorageError};
use super::fs::{FileSystem, FsyncMode, OpenMode, read_file, replace_file};

/// The file's name.
pub const FILE: &str = "leader-epoch-checkpoint";

/// A leader epoch and its first offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderEpochEntry {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The first offset written in this epoch.
    pub start_offset: Offset,
}

/// A leader epoch and the offset at which it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderEpochEnd {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The offset after the epoch's last record.
    pub end_offset: Offset,
}

impl LeaderEpochEnd {
    /// The result for an unknown epoch, as in Kafka's OffsetForLeaderEpoch.
    pub const UNDEFINED: LeaderEpochEnd = LeaderEpochEnd { epoch: -1, end_offset: -1 };
}

/// The leader epochs of a log, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    entries: Vec<LeaderEpochEntry>,
    /// Whether the entries differ from the file.
    is_dirty: bool,
    /// Whether the file has been written but not fsynced.
    is_unsynced: bool,
}

impl LeaderEpochs {
    /// Creates an empty list.
    pub fn new() -> LeaderEpochs {
        LeaderEpochs::default()
    }

    /// Creates a list from existing entries.
    pub fn from_entries(entries: &[LeaderEpochEntry]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::new();
        entries.iter().for_each(|entry| epochs.assign(entry.epoch, entry.start_offset));
        epochs
    }

    /// Records that `epoch` starts at `start_offset`. Ignores an epoch that is unknown (-1) or not newer than the
    /// latest epoch.
    pub fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) {
        if epoch < 0 || self.latest().is_some_and(|latest| epoch <= latest) {
            return;
        }
        // Drop epochs that ended without any records.
        self.entries.retain(|entry| entry.start_offset < start_offset);
        self.entries.push(LeaderEpochEntry { epoch, start_offset });
        self.is_dirty = true;
    }

    /// Records the epoch of a batch read during recovery. Removes newer epochs that start at or before this batch,
    /// because their records were truncated after the file was written.
    pub(crate) fn record_recovered(&mut self, epoch: LeaderEpoch, offset: Offset) {
        if self.epoch_for(offset).is_some_and(|known| epoch >= 0 && known > epoch) {
            self.entries.retain(|entry| entry.epoch <= epoch || entry.start_offset > offset);
            self.is_dirty = true;
        }
        self.assign(epoch, offset);
    }

    /// Returns the latest epoch.
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.epoch)
    }

    /// Returns all entries, oldest first.
    pub fn entries(&self) -> &[LeaderEpochEntry] {
        &self.entries
    }

    /// Returns the epoch in which `offset` was written.
    pub fn epoch_for(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        self.entries.get(after.wrapping_sub(1)).map(|entry| entry.epoch)
    }

    /// Returns the largest known epoch that is at most `epoch`, and its end offset. Returns
    /// [`LeaderEpochEnd::UNDEFINED`] if there is none.
    pub fn end_offset_for(&self, epoch: LeaderEpoch, log_end_offset: Offset) -> LeaderEpochEnd {
        if epoch < 0 {
            return LeaderEpochEnd::UNDEFINED;
        }
        if self.latest() == Some(epoch) {
            return LeaderEpochEnd { epoch, end_offset: log_end_offset };
        }

        let after = self.entries.partition_point(|entry| entry.epoch <= epoch);
        match (self.entries.get(after), self.entries.get(after.wrapping_sub(1))) {
            // `epoch` is newer than all known epochs.
            (None, _) => LeaderEpochEnd::UNDEFINED,
            // `epoch` is older than all known epochs, so it ended where the first known epoch starts.
            (Some(higher), None) => LeaderEpochEnd { epoch, end_offset: higher.start_offset },
            (Some(higher), Some(floor)) => LeaderEpochEnd { epoch: floor.epoch, end_offset: higher.start_offset },
        }
    }

    /// Removes the epochs that start at or after `offset`.
    pub fn truncate_from_end(&mut self, offset: Offset) {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.start_offset < offset);
        self.is_dirty |= self.entries.len() != before;
    }

    /// Removes the epochs that ended before `offset`, and moves the start of the epoch that contains `offset` up to it.
    pub fn truncate_from_start(&mut self, offset: Offset) {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        if let Some(last) = after.checked_sub(1) {
            self.is_dirty |= last > 0 || self.entries[last].start_offset != offset;
            self.entries.drain(..last);
            self.entries[0].start_offset = offset;
        }
    }

    /// Removes all epochs.
    pub fn clear(&mut self) {
        self.is_dirty |= !self.entries.is_empty();
        self.entries.clear();
    }

    /// Serializes the epochs in the checkpoint file format.
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.entries.len());
        for entry in &self.entries {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{} {}", entry.epoch, entry.start_offset);
        }
        text
    }

    /// Parses the file's text.
    pub fn decode(text: &[u8]) -> Result<LeaderEpochs, FileCorruption> {
        let mut epochs = LeaderEpochs::new();
        for line in checkpoint::lines(text)? {
            let pair = line.split_once(' ').map(|(epoch, offset)| (epoch.parse(), offset.parse()));
            let Some((Ok(epoch), Ok(start_offset))) = pair else {
                return Err(FileCorruption(format!("{line:?} is not \"epoch offset\"")));
            };

            let entry = LeaderEpochEntry { epoch, start_offset };
            let ascends = |last: &LeaderEpochEntry| last.epoch < entry.epoch && last.start_offset <= entry.start_offset;
            if epoch < 0 || start_offset < 0 || !epochs.entries.last().is_none_or(ascends) {
                return Err(FileCorruption(format!("{line:?} is lower than the line before it")));
            }
            epochs.entries.push(entry);
        }
        Ok(epochs)
    }

    /// Reads the file in the partition directory `dir`. Returns `None` if it does not exist.
    pub(crate) fn load(fs: &dyn FileSystem, dir: &Path) -> Result<Option<LeaderEpochs>, StorageError> {
        let path = path(dir);
        match read_file(fs, &path, checkpoint::MAX_LEN).map_err(StorageError::io("reading", &path))? {
            None => Ok(None),
            Some(text) => {
                LeaderEpochs::decode(&text).map(Some).map_err(|damage| StorageError::Damaged { path, damage })
            }
        }
    }

    /// Marks the file as unsynced, because the previous broker may have stopped before syncing it.
    pub(crate) fn mark_unsynced(&mut self) {
        self.is_unsynced = true;
    }

    /// Writes the file if the entries have changed, or if `sync` requires an fsync and the file may be unsynced.
    pub(crate) fn flush(&mut self, fs: &dyn FileSystem, dir: &Path, sync: FsyncMode) -> Result<(), StorageError> {
        let must_sync = sync == FsyncMode::Synced;
        if self.is_dirty || must_sync && self.is_unsynced {
            let path = path(dir);
            replace_file(fs, &path, self.encode().as_bytes(), sync).map_err(StorageError::io("writing", &path))?;
            self.is_dirty = false;
            self.is_unsynced = !must_sync;
        }
        Ok(())
    }

    /// Returns whether the file is up to date but not yet fsynced.
    pub(crate) fn is_only_unsynced(&self) -> bool {
        self.is_unsynced && !self.is_dirty
    }

    /// Records that [`sync`] ran while the file contained `synced`. The file stays unsynced if the entries have changed
    /// since.
    pub(crate) fn mark_synced_if_unchanged(&mut self, synced: &LeaderEpochs) {
        self.is_unsynced &= self.is_dirty || self.entries != synced.entries;
    }
}

/// Fsyncs the file in the partition directory `dir`. Returns whether the file exists.
pub(crate) fn sync(fs: &dyn FileSystem, dir: &Path) -> Result<bool, StorageError> {
    let path = path(dir);
    let file = match fs.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file.map_err(StorageError::io("opening", &path))?,
    };
    let synced = file.sync().and_then(|()| fs.sync_dir(dir));
    synced.map(|()| true).map_err(StorageError::io("syncing", &path))
}

fn path(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(entries: &[(LeaderEpoch, Offset)]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::new();
        entries.iter().for_each(|(epoch, offset)| epochs.assign(*epoch, *offset));
        epochs
    }

    fn pairs(epochs: &LeaderEpochs) -> Vec<(LeaderEpoch, Offset)> {
        epochs.entries().iter().map(|entry| (entry.epoch, entry.start_offset)).collect()
    }

    #[test]
    fn epoch_ends_where_the_next_epoch_starts() {
        let epochs = epochs(&[(1, 0), (3, 10), (4, 20)]);
        let ends =
            [-1, 0, 1, 2, 3, 4, 5].map(|epoch| epochs.end_offset_for(epoch, 25)).map(|end| (end.epoch, end.end_offset));
        assert_eq!(ends, [(-1, -1), (0, 0), (1, 10), (1, 10), (3, 20), (4, 25), (-1, -1)]);
        assert_eq!([0, 9, 10, 99].map(|offset| epochs.epoch_for(offset)), [Some(1), Some(1), Some(3), Some(4)]);
    }

    #[test]
    fn recovered_batch_epochs_override_stale_entries() {
        let mut epochs = epochs(&[(1, 0), (2, 8), (3, 20)]);
        epochs.record_recovered(1, 4);
        epochs.record_recovered(2, 12);
        epochs.record_recovered(-1, 13);
        assert_eq!(pairs(&epochs), [(1, 0), (2, 8), (3, 20)]);
        epochs.record_recovered(1, 10);
        assert_eq!(pairs(&epochs), [(1, 0), (3, 20)]);
        epochs.record_recovered(4, 30);
        assert_eq!(pairs(&epochs), [(1, 0), (3, 20), (4, 30)]);
    }

    #[test]
    fn an_epoch_without_records_has_no_entry() {
        assert_eq!(pairs(&epochs(&[(1, 0), (2, 10), (3, 10), (2, 11), (-1, 12)])), [(1, 0), (3, 10)]);
    }

    #[test]
    fn entries_can_be_truncated_at_both_ends() {
        let mut truncated = epochs(&[(1, 0), (3, 10), (4, 20)]);
        truncated.truncate_from_end(20);
        assert_eq!(pairs(&truncated), [(1, 0), (3, 10)]);
        truncated.truncate_from_start(12);
        assert_eq!(pairs(&truncated), [(3, 12)]);
        truncated.truncate_from_start(5);
        assert_eq!(pairs(&truncated), [(3, 12)]);
    }

    #[test]
    fn checkpoint_round_trips_and_rejects_corrupt_text() {
        let original = epochs(&[(0, 0), (3, 1234)]);
        assert_eq!(original.encode(), "0\n2\n0 0\n3 1234\n");
        assert_eq!(pairs(&LeaderEpochs::decode(original.encode().as_bytes()).unwrap()), pairs(&original));
        for text in ["0", "0\n1\n", "0\n2\n3 0\n1 5\n", "0\n1\nx 5\n", "0\n1\n-1 5\n"] {
            assert!(LeaderEpochs::decode(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
