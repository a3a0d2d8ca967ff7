//! The journal, which makes the small appends of all logs in a data directory durable with one fsync.
//!
//! Appends go to their segments as usual, and stay in the page cache. A *round* copies the new bytes of many segments
//! into the journal, and syncs only that. The journal is filled with zeros in advance, so the sync changes no file
//! system metadata. After a crash, the bytes are written back before any log is opened ([`replay`]).
//!
//! ```text
//!            synced segments,              the other file
//!            a new ID, more zeros          is full
//!   used ─────────────────────────▶ ready ─────────────────▶ active ──▶ used
//! ```
//! Two files take turns. Each is four times as large as the previous one, up to [`MAX_FILE_BYTES`]. The journal is
//! only an optimization: while it has no space, callers sync the segments instead. A clean shutdown removes it, so that
//! Apache Kafka and earlier releases can open the directory.
//!
//! Crash: an entry names a byte range of a segment, so replaying it again, or out of order, is harmless. It applies
//! unless its journal key was revoked (`revocation.rs`). A file is reused only after all of its segments have been
//! synced. File IDs increase, and the older file is always removed first, so a revocation outlives the entries that it
//! cancels.

pub mod format;
pub(crate) mod replay;
mod revocation;

use std::collections::{HashMap, HashSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use strandline_common::ids::Offset;
use strandline_common::random;

use self::format::{ENTRY_HEADER_LEN, ROUND_HEADER_LEN};
use super::dir::LogDir;
use super::durability::StoredRecords;
use super::error::StorageError;
use super::fs::{File, FileSystem, OpenMode, SharedFs, remove_if_exists};
use super::log::Log;
use super::segment::Segment;

/// The size of the first file.
const FIRST_FILE_BYTES: u64 = 256 << 10;
const MAX_FILE_BYTES: u64 = 64 << 20;
/// A file grows to at most the volume's free space divided by this value.
const FREE_SPACE_DIVISOR: u64 = 32;
/// The maximum size of a round, which bounds its latency and its buffer.
const MAX_ROUND_BYTES: usize = 4 << 20;
/// The number of zeros per sync. Rounds share the disk, so a larger step would delay them.
const ZEROS_STEP_BYTES: u64 = 1 << 20;
/// The maximum number of segments to sync individually. With more, the whole volume is synced at once.
const MAX_INDIVIDUAL_SYNCS: usize = 256;

/// The journal of one data directory.
#[derive(Debug)]
pub struct Journal {
    fs: SharedFs,
    root: PathBuf,
    first_file_bytes: u64,
    max_file_bytes: u64,
    last_file_id: AtomicU64,
    /// Locked for the duration of a round. Lock this before the other fields.
    writer: Mutex<JournalWriter>,
    /// The previous active file, until it is reused. Locked for the duration of a preparation.
    used_file: Mutex<Option<JournalFile>>,
    next_file: Mutex<NextFile>,
}

#[derive(Debug, Default)]
struct JournalWriter {
    file: Option<JournalFile>,
    buffer: Vec<u8>,
    /// Whether an entry has found no space since the active file was last replaced.
    has_overflowed: bool,
    /// The unrevoked journal key of each log directory that has entries in either file.
    journaled_keys: HashMap<String, u64>,
}

#[derive(Debug)]
struct JournalFile {
    id: u64,
    file: Arc<dyn File>,
    len: u64,
    /// The position of the next round.
    position: u64,
    /// Whether a write or a sync has failed. The file's contents are then unknown, so it accepts no more rounds.
    has_failed: bool,
    /// The segments that have entries in this file, by journal key and base offset.
    segments: HashMap<(u64, Offset), Weak<Segment>>,
}

/// The state of the file that replaces the active one.
#[derive(Debug)]
enum NextFile {
    Unprepared,
    Preparing,
    Ready(JournalFile),
}

/// The result of adding a log's new records to a round.
#[derive(Debug)]
pub enum RoundEntry {
    /// The records are stored once the round is committed. Then pass this to [`Log::complete_store`].
    Added(StoredRecords),
    /// The round is full. Add the log to the next one.
    NextRound,
    /// The journal cannot store the records. Use [`Log::sync_job`].
    NeedsSync,
}

/// A round that is being collected. Only one exists at a time.
#[derive(Debug)]
pub struct JournalRound<'a> {
    journal: &'a Journal,
    writer: MutexGuard<'a, JournalWriter>,
}

/// The right to prepare the journal's next file, with [`LogDir::prepare_journal`].
#[derive(Debug)]
#[must_use = "no other file is prepared until this one is"]
pub struct JournalPreparation {
    len: u64,
}

impl Journal {
    pub(super) fn new(fs: SharedFs, root: &Path) -> Journal {
        Journal {
            fs,
            root: root.to_owned(),
            first_file_bytes: FIRST_FILE_BYTES,
            max_file_bytes: MAX_FILE_BYTES,
            last_file_id: AtomicU64::new(random::in_range(0..=u64::MAX / 2)),
            writer: Mutex::default(),
            used_file: Mutex::default(),
            next_file: Mutex::new(NextFile::Unprepared),
        }
    }

    /// Starts a round. Waits until the previous one has ended.
    pub fn begin_round(&self) -> JournalRound<'_> {
        let mut writer = self.writer.lock();
        format::begin_round(&mut writer.buffer);
        JournalRound { journal: self, writer }
    }

    /// Returns the preparation of the next file if that is due: once a quarter of the active file is used.
    pub fn due_preparation(&self) -> Option<JournalPreparation> {
        let writer = self.writer.lock();
        let is_due = writer.has_overflowed || writer.file.as_ref().is_some_and(|file| file.position >= file.len / 4);
        if !is_due {
            return None;
        }

        let mut next_file = self.next_file.lock();
        if !matches!(*next_file, NextFile::Unprepared) {
            return None;
        }
        *next_file = NextFile::Preparing;

        let len = writer.file.as_ref().map_or(self.first_file_bytes, |active| self.max_file_bytes.min(4 * active.len));
        Some(JournalPreparation { len })
    }

    /// Removes the journal's files. Every log must have been closed and synced.
    pub(super) fn remove(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        self.remove_file(&mut self.used_file.lock())?;
        self.remove_file(&mut writer.file)?;
        writer.journaled_keys.clear();

        match std::mem::replace(&mut *self.next_file.lock(), NextFile::Unprepared) {
            NextFile::Ready(file) => self.remove_file(&mut Some(file)),
            NextFile::Unprepared | NextFile::Preparing => Ok(()),
        }
    }

    /// Durably removes the file in `slot`, if there is one. After a failure, the file stays in `slot`.
    fn remove_file(&self, slot: &mut Option<JournalFile>) -> Result<(), StorageError> {
        let Some(file) = slot else { return Ok(()) };
        file.has_failed = true;

        let path = self.path(file.id);
        let removed = remove_if_exists(self.fs.as_ref(), &path).and_then(|()| self.fs.sync_dir(&self.root));
        removed.map_err(StorageError::io("removing", &path))?;
        *slot = None;
        Ok(())
    }

    fn path(&self, file_id: u64) -> PathBuf {
        self.root.join(format::file_name(file_id))
    }

    /// Returns an empty file of about `len` bytes. The segments of `used` must have been synced.
    fn create_file(
        &self,
        used: Option<&JournalFile>,
        len: u64,
        should_stop: &dyn Fn() -> bool,
    ) -> Result<JournalFile, StorageError> {
        let fs = self.fs.as_ref();
        let increment = random::in_range(1..=u64::from(u32::MAX));
        let id = self.last_file_id.fetch_add(increment, Ordering::Relaxed) + increment;
        let path = self.path(id);

        let create = || {
            match used.map(|used| (self.path(used.id), used.has_failed)) {
                Some((old_path, true)) => remove_if_exists(fs, &old_path)?,
                Some((old_path, false)) => fs.rename(&old_path, &path)?,
                None => {}
            }

            let len = len.min(self.first_file_bytes.max(fs.volume(&self.root)?.usable / FREE_SPACE_DIVISOR));
            let file = fs.open(&path, OpenMode::Create)?;
            let len = extend_with_zeros(file.as_ref(), len, should_stop)?;
            fs.sync_dir(&self.root)?;

            // Under its previous name, the file would look damaged after this write, so the rename is synced first.
            let mut file = JournalFile { id, file, len, position: 0, has_failed: false, segments: HashMap::new() };
            file.write_round(&mut [0; ROUND_HEADER_LEN])?;
            Ok(file)
        };

        create().map_err(|error: io::Error| {
            // If this fails, the file is removed at the next startup.
            let _ = remove_if_exists(fs, &path);
            StorageError::io("preparing", &path)(error)
        })
    }
}

impl JournalFile {
    /// Completes the header of `round`, and appends and syncs it.
    fn write_round(&mut self, round: &mut [u8]) -> io::Result<()> {
        format::finish_round(round, self.id);
        let written = self.file.write_at(self.position, &mut [IoSlice::new(round)]);
        written.and_then(|()| self.file.sync()).inspect_err(|_| self.has_failed = true)?;

        self.position += round.len() as u64;
        Ok(())
    }

    /// Returns the segments that have entries in this file. A segment that no longer exists was synced before it left
    /// its log, or its log has been removed.
    fn live_segments(&self) -> Vec<Arc<Segment>> {
        self.segments.values().filter_map(Weak::upgrade).collect()
    }
}

/// Extends a file toward `target_len` with synced zeros, and returns its new length.
fn extend_with_zeros(file: &dyn File, target_len: u64, should_stop: &dyn Fn() -> bool) -> io::Result<u64> {
    let mut len = file.len()?;
    let zeros = vec![0; ZEROS_STEP_BYTES.min(target_len.saturating_sub(len)) as usize];

    while len < target_len && !should_stop() {
        let step = ZEROS_STEP_BYTES.min(target_len - len);
        file.write_at(len, &mut [IoSlice::new(&zeros[..step as usize])])?;
        file.sync()?;
        len += step;
    }
    Ok(len)
}

impl JournalRound<'_> {
    /// Copies a log's unstored records into the round.
    pub fn add(&mut self, log: &Log) -> RoundEntry {
        let Some(tail) = log.journal_tail() else { return RoundEntry::NeedsSync };
        let entry_len = ENTRY_HEADER_LEN + tail.target.dir_name.len() + tail.len;

        if !self.has_space_for(entry_len) {
            if !self.is_empty() {
                return RoundEntry::NextRound;
            }
            self.use_next_file();
            if !self.has_space_for(entry_len) {
                self.writer.has_overflowed = true;
                return RoundEntry::NeedsSync;
            }
        }

        let JournalWriter { file: Some(file), buffer, journaled_keys, .. } = &mut *self.writer else {
            return RoundEntry::NeedsSync;
        };
        let previous_len = buffer.len();
        let bytes = format::put_entry(buffer, &tail.target, tail.len);
        // A sync needs no read, and reports a file that cannot be opened.
        if tail.segment.read_exact(tail.target.position.into(), bytes).is_err() {
            buffer.truncate(previous_len);
            return RoundEntry::NeedsSync;
        }

        file.segments.entry((tail.target.key, tail.target.base_offset)).or_insert_with(|| {
            journaled_keys.insert(tail.target.dir_name.to_owned(), tail.target.key);
            Arc::downgrade(tail.segment)
        });
        RoundEntry::Added(tail.records)
    }

    /// Returns the size of the round so far, in bytes.
    pub fn size(&self) -> usize {
        self.writer.buffer.len()
    }

    /// Writes and syncs the round.
    ///
    /// # Errors
    /// The round's records are not stored. The write is never repeated, but their segments can still be synced.
    pub fn commit(mut self) -> Result<(), StorageError> {
        self.write()
    }

    fn write(&mut self) -> Result<(), StorageError> {
        if self.is_empty() {
            return Ok(());
        }
        let JournalWriter { file: Some(active), buffer, has_overflowed, .. } = &mut *self.writer else {
            unreachable!("a round with entries has a file")
        };

        let written = active.write_round(buffer);
        *has_overflowed |= written.is_err();
        written.map_err(|error| StorageError::io("writing", &self.journal.path(active.id))(error))
    }

    fn is_empty(&self) -> bool {
        self.writer.buffer.len() == ROUND_HEADER_LEN
    }

    fn has_space_for(&self, entry_len: usize) -> bool {
        let round_len = self.writer.buffer.len() + entry_len;
        let fits = |file: &JournalFile| !file.has_failed && file.position + round_len as u64 <= file.len;
        round_len <= MAX_ROUND_BYTES && self.writer.file.as_ref().is_some_and(fits)
    }

    /// Replaces the active file, if the next one is ready.
    fn use_next_file(&mut self) {
        let mut next_file = self.journal.next_file.lock();
        let file = match std::mem::replace(&mut *next_file, NextFile::Unprepared) {
            NextFile::Ready(file) => file,
            other => {
                *next_file = other;
                return;
            }
        };
        drop(next_file);

        let used = self.writer.file.replace(file);
        let used_keys: HashSet<u64> = used.iter().flat_map(|used| used.segments.keys()).map(|(key, _)| *key).collect();
        self.writer.journaled_keys.retain(|_, key| used_keys.contains(key));
        self.writer.has_overflowed = false;
        *self.journal.used_file.lock() = used;
    }
}

impl LogDir {
    /// The journal that all logs in the directory share.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Removes the journal, once every open log has been closed and synced.
    ///
    /// # Errors
    /// File system errors.
    pub fn remove_journal(&self) -> Result<(), StorageError> {
        self.journal.remove()
    }

    /// Prepares the journal's next file, which may be slow. The file stays smaller if `should_stop` returns `true`.
    ///
    /// # Errors
    /// File system errors. A file whose segments could not be synced is kept, because it may hold their only copy.
    pub fn prepare_journal(
        &self,
        preparation: JournalPreparation,
        should_stop: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        let (next_file, result) = match self.reuse_journal_file(preparation.len, should_stop) {
            Ok(file) => (NextFile::Ready(file), Ok(())),
            Err(error) => (NextFile::Unprepared, Err(error)),
        };
        *self.journal().next_file.lock() = next_file;
        result
    }

    fn reuse_journal_file(&self, len: u64, should_stop: &dyn Fn() -> bool) -> Result<JournalFile, StorageError> {
        let journal = self.journal();
        let mut used_file = journal.used_file.lock();
        if let Some(used) = &*used_file {
            self.sync_journaled_segments(used)?;
        }

        let created = journal.create_file(used_file.as_ref(), len, should_stop);
        match &mut *used_file {
            // The file may still exist under its previous name, and must not outlive the revocations of its entries.
            Some(used) if created.is_err() => used.has_failed = true,
            used => *used = None,
        }
        created
    }

    fn sync_journaled_segments(&self, used: &JournalFile) -> Result<(), StorageError> {
        let segments = used.live_segments();
        if segments.len() <= MAX_INDIVIDUAL_SYNCS {
            return segments.iter().try_for_each(|segment| segment.sync());
        }

        self.sync()?;
        segments.iter().try_for_each(|segment| segment.check_syncs())
    }

    /// Limits the journal's files to `bytes`, so that a short test reuses them.
    #[cfg(any(test, feature = "test-util"))]
    #[must_use]
    pub fn with_journal_file_bytes(mut self, bytes: u64) -> LogDir {
        let journal = Journal::new(self.journal.fs.clone(), self.root());
        self.journal = Arc::new(Journal { first_file_bytes: bytes / 2, max_file_bytes: bytes, ..journal });
        self
    }
}

/// Returns the IDs and paths of the journal files in `root`, oldest first.
pub(crate) fn list_files(fs: &dyn FileSystem, root: &Path) -> Result<Vec<(u64, PathBuf)>, StorageError> {
    let entries = fs.list(root).map_err(StorageError::io("listing", root))?;
    let mut files = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        files.extend(format::parse_file_name(&entry.name).map(|id| (id, root.join(&entry.name))));
    }
    files.sort_unstable();
    Ok(files)
}
