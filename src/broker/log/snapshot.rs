//! Point-in-time snapshots of a log, from which a copy can be written while the log keeps accepting appends.
//!
//! ```text
//! in the log                     in the copy
//! closed segments and indexes    reflinks or hard links, because closed segments are immutable
//! the active segment             a new file with the bytes that were published at the time of the snapshot
//! producers, leader epochs and   new files, as a clean shutdown at that time would have written them
//! aborted transactions
//! ```
//! Taking a snapshot copies only in-memory metadata. Retention, compaction and topic deletion may remove segments while
//! the copy is being written, but their files remain for `file.delete.delay.ms` under a new name, which the segment
//! tracks.
//!
//! A hard-linked file is never modified. Truncation and compaction write new files. The active segment is unshared when
//! the log is opened ([`unshare`](super::fs::unshare)), and an index is unshared before each write.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::{LeaderEpoch, Offset, Uuid};

use super::column_cache::names::ChunkFileName;
use super::error::StorageError;
use super::fs::names::create_partition_dir;
use super::fs::{FileSystem, OpenMode, copy_file, remove_if_exists, share_or_copy};
use super::leader_epoch::{self, LeaderEpochs};
use super::log::{Log, LogReadSnapshot};
use super::segment::{self, INDEX, LOG, SUFFIXES, Segment, TIME_INDEX, TXN_INDEX};
use super::transaction_index::AbortedTxn;
use super::{partition_metadata, producer_snapshot};

/// The number of attempts to link a segment whose files are being renamed concurrently.
const ATTEMPTS: usize = 3;

/// The state of a log at a point in time.
#[derive(Debug)]
pub struct LogSnapshot {
    view: LogReadSnapshot,
    epochs: LeaderEpochs,
    /// A producer snapshot; `None` if the log has no producers.
    producers: Option<Vec<u8>>,
    /// The aborted transactions, sorted by marker offset.
    aborted: Vec<AbortedTxn>,
    cleaned_to: Offset,
}

impl Log {
    /// Takes a snapshot of the log's current state.
    pub fn take_cut(&self) -> LogSnapshot {
        let view = self.shared.view.read().clone();
        LogSnapshot {
            aborted: self.aborted_txns.read().clone(),
            epochs: self.epochs.clone(),
            producers: (!self.producers.is_empty()).then(|| producer_snapshot::encode(&self.producers)),
            cleaned_to: self.cleaned_to,
            view,
        }
    }
}

impl LogSnapshot {
    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.view.log_start
    }

    /// The offset after the last record.
    pub fn log_end_offset(&self) -> Offset {
        self.view.log_end
    }

    /// The offset up to which the log is compacted.
    pub fn cleaned_to(&self) -> Offset {
        self.cleaned_to
    }

    /// Returns the latest leader epoch.
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Returns whether a transaction is open.
    pub fn has_open_transaction(&self) -> bool {
        self.view.last_stable < self.view.log_end
    }

    /// Reads every batch, so that a backup does not inherit damage.
    ///
    /// # Errors
    /// File system errors, and damage.
    pub fn verify(&self) -> Result<(), StorageError> {
        self.live_segments()
            .try_for_each(|segment| segment.verify(0).map_err(StorageError::io("verifying", &segment.path())))
    }

    fn live_segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.view.segments.iter().filter(|segment| segment.summary().end_offset > self.view.log_start)
    }

    /// Writes a copy of the log to the new directory `dir`, as if after a clean shutdown. Nothing is synced. If `dir`
    /// is on another volume, so that closed segments cannot be shared with the log, they are shared with the previous
    /// copy in `earlier` where possible. Returns the number of segment bytes copied.
    ///
    /// # Errors
    /// File system errors, and known damage in the log. The directory may then be incomplete.
    pub fn write(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        topic_id: Uuid,
        earlier: Option<&Path>,
    ) -> Result<u64, StorageError> {
        if let Some(damage) = self.live_segments().flat_map(|segment| segment.damage()).next() {
            return Err(StorageError::io("copying a log to", dir)(damage.into()));
        }

        create_partition_dir(fs, dir).map_err(StorageError::io("making", dir))?;
        // Ignore an earlier copy with another topic id, because a recreated topic has different records at the same
        // offsets.
        let earlier =
            earlier.filter(|earlier| matches!(partition_metadata::read(fs, earlier), Ok(Some(id)) if id == topic_id));
        let Some((active, closed)) = self.view.segments.split_last() else { return Ok(0) };

        let write_aborted = |from: Offset, to: Offset| {
            let ended = self.aborted.iter().filter(|txn| (from..to).contains(&txn.last_offset));
            let bytes: Vec<u8> = ended.flat_map(AbortedTxn::encode).collect();
            if bytes.is_empty() { Ok(()) } else { write_file(fs, &segment::path(dir, from, TXN_INDEX), &bytes) }
        };

        let mut copied = 0;
        for (index, segment) in closed.iter().enumerate() {
            let end = closed.get(index + 1).unwrap_or(active).base_offset();
            if end > self.view.log_start {
                copied +=
                    write_closed(fs, segment, dir, earlier).map_err(StorageError::io("copying", &segment.path()))?;
                write_aborted(segment.base_offset(), end)?;
            }
        }

        let bytes = active.slice(0, self.view.active_size);
        let bytes = bytes.map_err(StorageError::io("reading", &active.path()))?;
        let base = active.base_offset();
        write_file(fs, &segment::path(dir, base, LOG), &bytes)?;
        write_aborted(base, Offset::MAX)?;

        if let Some(producers) = &self.producers {
            write_file(fs, &producer_snapshot::path(dir, self.view.log_end), producers)?;
        }
        if !self.epochs.entries().is_empty() {
            write_file(fs, &dir.join(leader_epoch::FILE), self.epochs.encode().as_bytes())?;
        }
        write_file(fs, &dir.join(partition_metadata::FILE), partition_metadata::encode(topic_id).as_bytes())?;
        Ok(copied + bytes.len() as u64)
    }
}

/// Copies a closed log's directory to the new directory `to`, sharing closed segments where possible. Returns the
/// number of bytes copied.
///
/// # Errors
/// File system errors. The directory may then be incomplete.
pub fn copy_log(fs: &dyn FileSystem, from: &Path, to: &Path) -> Result<u64, StorageError> {
    create_partition_dir(fs, to).map_err(StorageError::io("making", to))?;
    let entries = fs.list(from).map_err(StorageError::io("listing", from))?;
    let mut names: Vec<String> =
        entries.into_iter().filter(crate::ownership::is_log_file).map(|entry| entry.name).collect();
    names.retain(|name| ChunkFileName::parse(name).is_none());
    names.sort_unstable();

    let active = names.iter().rfind(|name| name.ends_with(LOG)).map(|name| name.trim_end_matches(LOG).to_owned());
    let mut copied = 0;
    for name in &names {
        let source = from.join(name);
        let target = to.join(name);
        let is_segment = SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        // The active segment and the other files may be modified later, so they must not share storage.
        let result = if is_segment && active.as_ref().is_none_or(|active| !name.starts_with(active)) {
            share_or_copy(fs, &source, &target, None)
        } else {
            let len = fs.stat(&source).map_err(StorageError::io("reading", &source))?.map_or(0, |stat| stat.len);
            copy_file(fs, &source, &target, len).map(|()| len)
        };
        copied += result.map_err(StorageError::io("copying", &source))?;
    }
    Ok(copied)
}

fn write_file(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let file = fs.open(path, OpenMode::Fresh).map_err(StorageError::io("writing", path))?;
    if !bytes.is_empty() {
        file.write_at(0, &mut [IoSlice::new(bytes)]).map_err(StorageError::io("writing", path))?;
    }
    Ok(())
}

/// Links or copies a closed segment's files into `dir`. Returns the number of bytes copied.
fn write_closed(fs: &dyn FileSystem, segment: &Arc<Segment>, dir: &Path, earlier: Option<&Path>) -> io::Result<u64> {
    let targets = [LOG, INDEX, TIME_INDEX].map(|suffix| segment::path(dir, segment.base_offset(), suffix));
    for _ in 0..ATTEMPTS {
        let sources = segment.paths();
        let mut copied = 0;
        let mut is_missing = false;
        for (source, target) in sources.iter().zip(&targets) {
            let existing_copy = earlier.zip(target.file_name()).map(|(earlier, name)| earlier.join(name));
            match share_or_copy(fs, source, target, existing_copy.as_deref()) {
                // A missing index is fine, because it is rebuilt on demand.
                Err(error) if error.kind() == io::ErrorKind::NotFound => is_missing |= target == &targets[0],
                done => copied += done?,
            }
        }

        // If the segment was renamed concurrently, the old path may have referred to a different segment.
        let has_expected_size =
            || Ok::<_, io::Error>(fs.stat(&targets[0])?.is_some_and(|stat| stat.len == segment.size()));
        if !is_missing && segment.paths() == sources && has_expected_size()? {
            return Ok(copied);
        }
        targets.iter().try_for_each(|target| remove_if_exists(fs, target))?;
    }

    // The files kept changing, so copy the batches through the open segment instead.
    let bytes = segment.slice(0, segment.size())?;
    fs.open(&targets[0], OpenMode::Fresh)?.write_at(0, &mut [IoSlice::new(&bytes)])?;
    Ok(bytes.len() as u64)
}
