//! A log directory, which contains a broker's partitions.
//!
//! ```text
//! root/
//!   .lock                                  locked while a broker runs; contains the process id
//!   meta.properties                        the cluster id and node id
//!   .kafka_cleanshutdown                   {"version":0,"brokerEpoch":5}: the previous broker shut down cleanly
//!   *-offset-checkpoint                    an offset for each partition
//!   strandline-journal-ID                  recent appends, unless the previous broker shut down cleanly
//!   flights-0/                             a partition
//!   flights-1.3f2a...-delete/              a partition that is being deleted
//!   flights-2.3f2a...-future/              a replica that Kafka was moving between disks; ignored
//!   flights-3.3f2a...-stray/               a replica that was set aside; ignored
//!   sales-2024/  notes.txt                 the user's files, which are never touched (`ownership.rs`)
//! ```
//! Opening a log directory locks it, replays the journal, reads the metadata files and lists the partitions. Individual
//! logs are opened on demand.
//!
//! Crash: the clean-shutdown file is durably removed before any log is opened. It is written only after the last log is
//! closed and the checkpoints are fsynced, so its presence means that all logs are complete.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};

use super::checkpoint::{self, CheckpointOffsets};
use super::config::LogConfig;
use super::error::{RecoveryReport, StorageError};
use super::fs::file_cache::FileCache;
use super::fs::names::{FileNameRules, check_partition_dir};
use super::fs::{
    DirEntry, FileLock, FileSystem, FsyncMode, OpenMode, read_file, read_lock_holder, remove_if_exists, replace_file,
};
use super::journal::Journal;
use super::journal::replay::replay_journal;
use super::log::{Log, LogOptions};
use super::manifest::LogManifest;
use super::meta_properties::MetaProperties;
use super::ownership::{self, LogDirContents, LogDirSuffix, segment_base, split_suffix};
use super::partition_metadata;
use super::segment::{self, LOG, Segment, SegmentConfig, first_batch_timestamp};
use super::segment_checkpoint::SegmentCheckpoint;

/// The clean-shutdown file's name.
pub const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// The lock file's name.
pub const LOCK: &str = ".lock";
/// The subdirectory that serves as an embedded cluster's object store when no other store is configured.
pub const WAREHOUSE: &str = "warehouse";

/// A log directory that this broker has locked.
#[derive(Debug)]
pub struct LogDir {
    root: PathBuf,
    file_cache: FileCache,
    /// Declared before `lock`, so that its files are closed before another broker can open the directory.
    pub(super) journal: Arc<Journal>,
    lock: Box<dyn FileLock>,
    name_rules: FileNameRules,
    was_clean: bool,
    previous_broker_epoch: Option<i64>,
    recovery_points: CheckpointOffsets,
    log_starts: CheckpointOffsets,
    cleaner_offsets: CheckpointOffsets,
    high_watermarks: CheckpointOffsets,
    notes: Vec<String>,
}

/// A partition directory that is awaiting deletion.
#[derive(Debug)]
#[must_use = "the directory stays until it is deleted"]
pub struct LogPendingDeletion {
    dir: PathBuf,
    file_cache: FileCache,
    segments: Vec<Arc<Segment>>,
}

impl LogPendingDeletion {
    /// Removes the log's files and their directory.
    ///
    /// # Errors
    /// File system errors. Any remaining files are removed when the log directory is next opened.
    pub fn delete(&self) -> Result<(), StorageError> {
        self.segments.iter().for_each(|segment| segment.mark_removed());
        ownership::remove_log(self.file_cache.fs().as_ref(), &self.dir).map_err(StorageError::io("removing", &self.dir))
    }
}

impl LogDir {
    /// Opens and locks the log directory `root`, creating it if necessary, and finishes any pending partition
    /// deletions. `holder` is this process's id, which other brokers report when they find the directory locked.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another broker has locked it, and file system errors.
    pub fn open(file_cache: FileCache, root: &Path, holder: &str) -> Result<LogDir, StorageError> {
        let fs = file_cache.fs().clone();
        create_data_dir(fs.as_ref(), root).map_err(StorageError::io("making", root))?;

        let lock_path = root.join(LOCK);
        let lock = match fs.lock(&lock_path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let holder = read_lock_holder(fs.as_ref(), &lock_path);
                return Err(StorageError::Locked { path: root.to_owned(), holder });
            }
            lock => lock.map_err(StorageError::io("locking", &lock_path))?,
        };

        // Finish pending deletions before the first write, because the deleted partitions may have filled the disk.
        for entry in fs.list(root).map_err(StorageError::io("listing", root))? {
            let path = root.join(&entry.name);
            if has_suffix(&entry, LogDirSuffix::Delete) && !is_foreign(fs.as_ref(), &path)? {
                ownership::remove_log(fs.as_ref(), &path).map_err(StorageError::io("removing", &path))?;
            }
        }

        lock.set_holder(holder).map_err(StorageError::io("writing", &lock_path))?;
        replay_journal(fs.as_ref(), root, lock.as_ref())?;

        let mut dir = LogDir {
            root: root.to_owned(),
            file_cache,
            journal: Arc::new(Journal::new(fs.clone(), root)),
            lock,
            name_rules: FileNameRules::detect_beside(fs.as_ref(), &lock_path)
                .map_err(StorageError::io("reading", root))?,
            was_clean: false,
            previous_broker_epoch: None,
            recovery_points: CheckpointOffsets::new(),
            log_starts: CheckpointOffsets::new(),
            cleaner_offsets: CheckpointOffsets::new(),
            high_watermarks: CheckpointOffsets::new(),
            notes: Vec::new(),
        };

        dir.take_clean_shutdown()?;
        dir.recovery_points = dir.read_checkpoint(checkpoint::RECOVERY_POINT)?;
        dir.log_starts = dir.read_checkpoint(checkpoint::LOG_START)?;
        dir.cleaner_offsets = dir.read_checkpoint(checkpoint::CLEANER)?;
        dir.high_watermarks = dir.read_checkpoint(checkpoint::HIGH_WATERMARK)?;
        Ok(dir)
    }

    fn fs(&self) -> &dyn FileSystem {
        self.file_cache.fs().as_ref()
    }

    fn take_clean_shutdown(&mut self) -> Result<(), StorageError> {
        let path = self.root.join(CLEAN_SHUTDOWN);
        let text = read_file(self.fs(), &path, 4096).map_err(StorageError::io("reading", &path))?;
        let Some(text) = text else { return Ok(()) };
        self.was_clean = true;

        // Older Kafka versions wrote an empty file.
        let content = serde_json::from_slice::<serde_json::Value>(&text).ok();
        self.previous_broker_epoch = content.and_then(|content| content.get("brokerEpoch")?.as_i64());

        remove_if_exists(self.fs(), &path).map_err(StorageError::io("removing", &path))?;
        self.fs().sync_dir(&self.root).map_err(StorageError::io("syncing", &self.root))
    }

    fn read_checkpoint(&mut self, name: &str) -> Result<CheckpointOffsets, StorageError> {
        match checkpoint::read(self.file_cache.fs().as_ref(), &self.root, name) {
            Err(StorageError::Damaged { path, damage }) => {
                self.notes.push(format!("{}: {damage}; treated as empty", path.display()));
                Ok(CheckpointOffsets::new())
            }
            result => result,
        }
    }

    /// The path of the log directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The cache of open files.
    pub fn file_cache(&self) -> &FileCache {
        &self.file_cache
    }

    /// The volume's rules for comparing directory names.
    pub fn name_rules(&self) -> FileNameRules {
        self.name_rules
    }

    /// Returns whether the directory's files are in an object store ([`RemoteFs`](super::fs::RemoteFs)).
    pub fn is_remote(&self) -> bool {
        self.fs().remote().is_some()
    }

    /// Returns whether the previous broker shut down cleanly.
    pub fn was_clean(&self) -> bool {
        self.was_clean
    }

    /// The previous broker's epoch, if that broker shut down cleanly.
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        self.previous_broker_epoch
    }

    /// Drains the messages that describe the corruption found and repaired so far.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    /// The high watermarks that the previous broker checkpointed.
    pub fn high_watermarks(&self) -> &CheckpointOffsets {
        &self.high_watermarks
    }

    /// Checks that the log directory belongs to this broker by reading `meta.properties`, or creates that file if it is
    /// missing. If `cluster_id` is `None`, uses the stored id or generates a new one.
    ///
    /// # Errors
    /// [`StorageError::Foreign`] if the log directory belongs to another cluster or node.
    pub fn claim(&self, cluster_id: Option<&str>, node_id: NodeId) -> Result<MetaProperties, StorageError> {
        let Some(meta) = MetaProperties::read(self.fs(), &self.root)? else {
            let cluster_id = cluster_id.map_or_else(|| Uuid::random().to_string(), str::to_owned);
            let meta = MetaProperties { cluster_id, node_id, directory_id: Uuid::random() };
            meta.write(self.fs(), &self.root)?;
            return Ok(meta);
        };

        let path = self.root.join(super::meta_properties::FILE);
        if let Some(wanted) = cluster_id.filter(|wanted| *wanted != meta.cluster_id) {
            let text = format!("cluster.id is {}: this broker belongs to cluster {wanted}", meta.cluster_id);
            return Err(StorageError::Foreign { path, text });
        }
        if meta.node_id != node_id {
            let text = format!("node.id is {}: this broker is node {node_id}", meta.node_id);
            return Err(StorageError::Foreign { path, text });
        }
        Ok(meta)
    }

    /// Returns the partitions that have a log, sorted.
    ///
    /// # Errors
    /// File system errors.
    pub fn partitions(&mut self) -> Result<Vec<TopicPartition>, StorageError> {
        let entries = self.fs().list(&self.root).map_err(StorageError::io("listing", &self.root))?;
        let partitions = find_partitions(self.fs(), &self.root, &entries)?;

        // The remaining code only reports the directories that are ignored.
        for DirEntry { name, .. } in entries.iter().filter(|entry| entry.is_dir) {
            let partition = ownership::parse_partition(name);
            let is_log = partition.as_ref().is_some_and(|partition| partitions.binary_search(partition).is_ok());
            if is_log || ownership::is_system_entry(name) || name == WAREHOUSE || name.starts_with(".strandline-") {
                continue;
            }

            let is_vacant =
                || matches!(ownership::inspect(self.fs(), &self.root.join(name)), Ok(LogDirContents::Vacant));
            if split_suffix(name).is_some() {
                self.notes.push(format!("{name} is ignored"));
            } else if partition.is_none() || !is_vacant() {
                tracing::info!("ignoring {name}: not a partition directory");
            }
        }
        Ok(partitions)
    }

    /// Returns the paths of stray logs, which are renamed with a `-stray` suffix and otherwise ignored.
    ///
    /// # Errors
    /// File system errors.
    pub fn strays(&self) -> Result<Vec<PathBuf>, StorageError> {
        let entries = self.fs().list(&self.root).map_err(StorageError::io("listing", &self.root))?;
        let strays = entries.iter().filter(|entry| has_suffix(entry, LogDirSuffix::Stray));
        let is_log = |path: &PathBuf| matches!(ownership::inspect(self.fs(), path), Ok(LogDirContents::Log));
        Ok(strays.map(|entry| self.root.join(&entry.name)).filter(is_log).collect())
    }

    /// Deletes a log that is not open.
    ///
    /// # Errors
    /// File system errors. Files that have already been moved to a `-delete` directory are removed when the log
    /// directory is next opened.
    pub fn remove_log_dir(&self, path: &Path) -> Result<(), StorageError> {
        let deleted = self.root.join(format!("deleted-0.{:032x}-delete", u128::from_be_bytes(Uuid::random().0)));
        ownership::move_log(self.fs(), path, &deleted).map_err(StorageError::io("renaming", path))?;
        ownership::remove_log(self.fs(), &deleted).map_err(StorageError::io("removing", &deleted))
    }

    /// Returns the path of a partition's directory.
    pub fn path_of(&self, partition: &TopicPartition) -> PathBuf {
        self.root.join(partition.to_string())
    }

    /// Returns whether a partition's directory contains any segment besides the active one.
    ///
    /// # Errors
    /// File system errors.
    pub fn closed_segments(&self, partition: &TopicPartition) -> Result<bool, StorageError> {
        let path = self.path_of(partition);
        let entries = self.fs().list(&path).map_err(StorageError::io("listing", &path))?;
        Ok(entries.iter().filter_map(|entry| segment_base(&entry.name)).nth(1).is_some())
    }

    /// Returns the timestamp of a partition's first batch without opening its log, or `None` if it has no batch.
    ///
    /// # Errors
    /// File system errors, or a batch that cannot be parsed.
    pub fn first_timestamp(&self, partition: &TopicPartition) -> Result<Option<Timestamp>, StorageError> {
        let path = self.path_of(partition);
        let entries = self.fs().list(&path).map_err(StorageError::io("listing", &path))?;
        let segments = entries.iter().filter_map(|entry| Some((segment_base(&entry.name)?, &entry.name)));
        let Some((_, name)) = segments.min() else { return Ok(None) };

        let segment = path.join(name);
        let timestamp = self.fs().open(&segment, OpenMode::Read).and_then(|file| first_batch_timestamp(file.as_ref()));
        timestamp.map_err(StorageError::io("reading", &segment))
    }

    /// Returns whether a partition's directory contains a non-empty segment.
    ///
    /// # Errors
    /// File system errors.
    pub fn holds_records(&self, partition: &TopicPartition) -> Result<bool, StorageError> {
        let path = self.path_of(partition);
        for entry in self.fs().list(&path).map_err(StorageError::io("listing", &path))? {
            if segment_base(&entry.name).is_some() {
                let segment = path.join(&entry.name);
                let stat = self.fs().stat(&segment).map_err(StorageError::io("reading", &segment))?;
                if stat.is_some_and(|stat| stat.len > 0) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Checks whether a cleanly closed log has lost its tail, by comparing its end offset with the checkpoints. Returns
    /// a description of the mismatch, if any. Reads only the end of the last segment and modifies no files.
    ///
    /// # Errors
    /// File system errors.
    pub fn lost_end(&self, partition: &TopicPartition) -> Result<Option<String>, StorageError> {
        let saved_offset = |offsets: &CheckpointOffsets| offsets.get(partition).copied().unwrap_or(0);
        // A follower's high watermark may lag, but the recovery point of a closed log equals its end offset.
        let expected = saved_offset(&self.high_watermarks).max(saved_offset(&self.recovery_points));
        if expected <= 0 {
            return Ok(None);
        }

        let dir = self.path_of(partition);
        let entries = self.fs().list(&dir).map_err(StorageError::io("listing", &dir))?;
        let bases = entries.iter().filter_map(|entry| segment_base(&entry.name));
        let Some(base) = bases.max() else { return Ok(Some("it has no segment".to_owned())) };

        let path = segment::path(&dir, base, LOG);
        let size = self.fs().stat(&path).map_err(StorageError::io("reading", &path))?.map_or(0, |stat| stat.len);
        // Only the end offset is needed, so the index interval is irrelevant.
        let config = SegmentConfig { map_len: size, index_interval: usize::MAX };
        let last_segment = Segment::open(&self.file_cache, &dir, base, size, config);
        let end = if size == 0 { Ok(base) } else { last_segment.reopen().and_then(|()| last_segment.next_offset()) };
        last_segment.close();

        match end {
            Ok(end) => Ok((end < expected).then(|| format!("it ends at offset {end}: it was closed at {expected}"))),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(error.to_string())),
            Err(error) => Err(StorageError::io("reading", &path)(error)),
        }
    }

    /// Returns the topic id stored in a partition's directory. `partition.metadata` has no checksum, so the manifest
    /// takes precedence.
    ///
    /// # Errors
    /// File system errors.
    pub fn topic_id(&self, partition: &TopicPartition) -> Result<Option<Uuid>, StorageError> {
        let dir = self.path_of(partition);
        let Some(topic_id) = partition_metadata::read(self.fs(), &dir)? else { return Ok(None) };
        let manifest = LogManifest::read(self.fs(), &dir)?;
        Ok(Some(if manifest.is_empty() { topic_id } else { manifest.topic_id }))
    }

    /// Opens a partition's existing log, or creates a new one.
    ///
    /// # Errors
    /// Same as [`Log::open`].
    pub fn open_log(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        now: Timestamp,
    ) -> Result<(Log, RecoveryReport), StorageError> {
        self.open_journaled(self.options(partition, config, now))
    }

    /// Like [`LogDir::open_log`], but opens the log in `dir` instead of the partition's usual directory.
    ///
    /// # Errors
    /// Same as [`Log::open`].
    pub fn open_log_in(
        &self,
        dir: PathBuf,
        partition: TopicPartition,
        config: LogConfig,
        now: Timestamp,
    ) -> Result<(Log, RecoveryReport), StorageError> {
        Log::open(LogOptions { dir, ..self.options(partition, config, now) })
    }

    /// Like [`LogDir::open_log`], but scans the last segment even after a clean shutdown, and truncates it at the first
    /// corrupt batch.
    ///
    /// # Errors
    /// Same as [`Log::open`].
    pub fn recover_log(
        &self,
        partition: TopicPartition,
        config: LogConfig,
        now: Timestamp,
    ) -> Result<(Log, RecoveryReport), StorageError> {
        SegmentCheckpoint::remove(self.fs(), &self.path_of(&partition))?;
        self.open_journaled(LogOptions { was_clean: false, ..self.options(partition, config, now) })
    }

    fn options(&self, partition: TopicPartition, config: LogConfig, now: Timestamp) -> LogOptions {
        let offset = |offsets: &CheckpointOffsets| offsets.get(&partition).copied().unwrap_or(0);
        LogOptions {
            dir: self.path_of(&partition),
            file_cache: self.file_cache.clone(),
            recovery_point: if self.is_remote() { Offset::MAX } else { offset(&self.recovery_points) },
            log_start_offset: offset(&self.log_starts),
            cleaned_to: offset(&self.cleaner_offsets),
            was_clean: self.was_clean,
            partition,
            config,
            now,
        }
    }

    /// Creates the log for a new partition. Nothing is fsynced, because a lost log is recreated from the cluster
    /// metadata.
    ///
    /// # Errors
    /// Same as [`Log::open`], plus [`StorageError::Foreign`] if the user has a file or directory with the partition's
    /// name.
    pub fn create_log(
        &self,
        partition: TopicPartition,
        topic_id: Uuid,
        config: LogConfig,
        now: Timestamp,
    ) -> Result<Log, StorageError> {
        let options = LogOptions {
            dir: self.path_of(&partition),
            file_cache: self.file_cache.clone(),
            recovery_point: 0,
            log_start_offset: 0,
            cleaned_to: 0,
            was_clean: false,
            partition,
            config,
            now,
        };

        check_partition_dir(self.fs(), &options.dir).map_err(StorageError::io("opening", &options.dir))?;
        ownership::check_available(self.fs(), &options.dir, Some(topic_id))?;
        self.revoke_previous_log(&options.partition)?;
        let (log, _) = self.open_journaled(options)?;
        log.set_topic_id(topic_id)?;
        Ok(log)
    }

    /// Marks a log as deleted by renaming its directory. Existing readers can finish.
    ///
    /// # Errors
    /// Same as [`Log::rename_dir`].
    pub fn delete_log(&self, log: &mut Log) -> Result<LogPendingDeletion, StorageError> {
        let unique = format!("{:032x}", u128::from_be_bytes(Uuid::random().0));
        let mut name = format!("{}.{unique}-delete", log.partition());
        // Directory names are limited to 255 bytes. Keep the end of the name, which holds the unique id and the suffix.
        let excess = name.len().saturating_sub(255);
        name.drain(..excess);

        let dir = self.root.join(name);
        log.rename_dir(dir.clone())?;
        let segments = log.segments.clone();
        log.end();
        Ok(LogPendingDeletion { dir, file_cache: self.file_cache.clone(), segments })
    }

    /// Makes the earlier calls of [`LogDir::delete_log`] durable.
    ///
    /// # Errors
    /// File system errors. After a power loss, a reader without a broker may then find the deleted logs.
    pub fn sync_deletions(&self) -> Result<(), StorageError> {
        self.fs().sync_dir(&self.root).map_err(StorageError::io("syncing", &self.root))
    }

    /// Closes an open log and moves its directory to `to` without deleting it.
    ///
    /// # Errors
    /// Same as [`Log::rename_dir`].
    pub fn move_log(&self, log: &mut Log, to: PathBuf) -> Result<(), StorageError> {
        match log.rename_dir(to.clone()) {
            // The directory has been deleted from under the broker.
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                *log.pending_deletions.lock_dir() = to;
            }
            renamed => renamed?,
        }
        log.end();
        Ok(())
    }

    /// Syncs all writes in the log directory with a single call, regardless of the number of logs. Must be called after
    /// [`Log::close_unsynced`].
    ///
    /// # Errors
    /// On failure, some of the data may be lost.
    pub fn sync(&self) -> Result<(), StorageError> {
        self.lock.sync_volume().map_err(|source| StorageError::SyncFailed { path: self.root.clone(), source })
    }

    /// Replaces and fsyncs the checkpoint `name`, such as [`checkpoint::RECOVERY_POINT`].
    ///
    /// # Errors
    /// On failure, the file contains either the old or the new checkpoint, and the new one may not be durable.
    pub fn write_checkpoint(&self, name: &str, offsets: &CheckpointOffsets) -> Result<(), StorageError> {
        checkpoint::write(self.fs(), &self.root, name, offsets)
    }

    /// Records that all logs were closed and the checkpoints written. This is the last step of a broker's shutdown.
    ///
    /// # Errors
    /// On failure, the clean-shutdown file may be missing, in which case the next startup runs crash recovery.
    pub fn mark_clean(&self, broker_epoch: i64) -> Result<(), StorageError> {
        let path = self.root.join(CLEAN_SHUTDOWN);
        let text = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
        replace_file(self.fs(), &path, text.as_bytes(), FsyncMode::Synced).map_err(StorageError::io("writing", &path))
    }
}

/// Returns whether the log directory `root` has a clean-shutdown file.
pub(crate) fn is_marked_clean(fs: &dyn FileSystem, root: &Path) -> Result<bool, StorageError> {
    let path = root.join(CLEAN_SHUTDOWN);
    Ok(fs.stat(&path).map_err(StorageError::io("reading", &path))?.is_some())
}

/// Like [`make_root`], but a new directory is accessible only to its owner. An existing directory keeps its mode.
pub fn create_data_dir(fs: &dyn FileSystem, root: &Path) -> io::Result<()> {
    let is_new = fs.stat(root)?.is_none();
    make_root(fs, root)?;
    // Some volumes do not support permissions.
    if is_new && let Err(error) = fs.set_access(root, None) {
        tracing::warn!(path = %root.display(), %error, "the data directory may be readable by other users");
    }
    Ok(())
}

/// Creates the log directory if it is missing, and fsyncs the parent of each new directory. Otherwise, a crash could
/// lose the directory along with the fsynced files inside it.
pub fn make_root(fs: &dyn FileSystem, root: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for dir in root.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
        if fs.stat(dir)?.is_some() {
            break;
        }
        missing.push(dir);
    }

    fs.create_dir_all(root)?;
    for parent in missing.iter().filter_map(|dir| dir.parent()) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        fs.sync_dir(parent)?;
    }
    Ok(())
}

fn has_suffix(entry: &DirEntry, suffix: LogDirSuffix) -> bool {
    entry.is_dir && split_suffix(&entry.name).is_some_and(|(_, found)| found == suffix)
}

fn is_foreign(fs: &dyn FileSystem, dir: &Path) -> Result<bool, StorageError> {
    Ok(ownership::inspect(fs, dir).map_err(StorageError::io("reading", dir))? == LogDirContents::Foreign)
}

/// Returns the sorted partitions that have a log, given the directory entries of `root`.
pub(super) fn find_partitions(
    fs: &dyn FileSystem,
    root: &Path,
    entries: &[DirEntry],
) -> Result<Vec<TopicPartition>, StorageError> {
    let mut partitions = Vec::new();
    for entry in entries.iter().filter(|entry| entry.is_dir) {
        let Some(partition) = ownership::parse_partition(&entry.name) else { continue };
        let is_log = match ownership::inspect(fs, &root.join(&entry.name)) {
            Ok(contents) => contents == LogDirContents::Log,
            // An unreadable directory is ours only if a checkpoint lists it. Opening its log then reports the error.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                checkpoint::read(fs, root, checkpoint::HIGH_WATERMARK).is_ok_and(|known| known.contains_key(&partition))
            }
            Err(error) => return Err(StorageError::io("listing", &root.join(&entry.name))(error)),
        };
        if is_log {
            partitions.push(partition);
        }
    }
    partitions.sort_unstable();
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fs::memory::MemoryFs;
    use crate::fs::{RealFs, SharedFs};

    fn open(root: &Path) -> Result<LogDir, StorageError> {
        LogDir::open(FileCache::new(RealFs::shared(), 64), root, "4711")
    }

    #[test]
    fn open_rejects_locked_directory_and_names_the_holder() {
        let root = tempfile::tempdir().unwrap();
        let first = open(root.path()).unwrap();
        assert!(open(root.path()).unwrap_err().to_string().contains("in use by process 4711"));
        drop(first);
        open(root.path()).unwrap();
    }

    #[test]
    fn new_data_directory_survives_a_crash() {
        let fs = MemoryFs::new();
        fs.create_dir_all(Path::new("/var")).unwrap();
        let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/var/lib/data"), "1").unwrap();
        let meta = dir.claim(None, 1).unwrap();
        // Simulate a crash that loses all unsynced directory entries.
        let image: SharedFs = Arc::new(fs.crash(fs.operations(), &mut |_| 0));
        assert!(image.stat(Path::new("/var/lib")).unwrap().is_none(), "/var itself was never synced");
        fs.sync_dir(Path::new("/")).unwrap();
        let image: SharedFs = Arc::new(fs.crash(fs.operations(), &mut |_| 0));
        let dir = LogDir::open(FileCache::new(image, 64), Path::new("/var/lib/data"), "1").unwrap();
        assert_eq!(dir.claim(None, 1).unwrap(), meta);
    }

    #[test]
    fn claim_rejects_directory_of_another_node_or_cluster() {
        let root = tempfile::tempdir().unwrap();
        let dir = open(root.path()).unwrap();
        let meta = dir.claim(None, 1).unwrap();
        assert_eq!(dir.claim(Some(&meta.cluster_id), 1).unwrap(), meta);
        assert!(dir.claim(Some("other"), 1).unwrap_err().to_string().contains("cluster other"));
        assert!(dir.claim(None, 2).unwrap_err().to_string().contains("node.id is 1"));
    }

    #[test]
    fn open_consumes_the_clean_shutdown_marker() {
        let root = tempfile::tempdir().unwrap();
        let dir = open(root.path()).unwrap();
        assert!(!dir.was_clean());
        dir.mark_clean(42).unwrap();
        drop(dir);
        let dir = open(root.path()).unwrap();
        assert_eq!((dir.was_clean(), dir.previous_broker_epoch()), (true, Some(42)));
        drop(dir);
        assert!(!open(root.path()).unwrap().was_clean());
    }

    #[test]
    fn reopen_lists_partitions_and_finishes_pending_deletions() {
        let root = tempfile::tempdir().unwrap();
        let dir = open(root.path()).unwrap();
        let id = Uuid::random();
        let flights = TopicPartition::new("my-flights", 12);
        dir.create_log(flights.clone(), id, LogConfig::default(), 0).unwrap();
        let mut other = dir.create_log(TopicPartition::new("other", 0), id, LogConfig::default(), 0).unwrap();
        let stray = format!("flights-3.{}-stray", "0".repeat(32));
        std::fs::create_dir(root.path().join(&stray)).unwrap();
        std::fs::create_dir(root.path().join("lost+found")).unwrap();
        let deleted = dir.delete_log(&mut other).unwrap();
        drop((deleted, other, dir));
        let mut dir = open(root.path()).unwrap();
        assert_eq!(dir.partitions().unwrap(), std::slice::from_ref(&flights));
        assert_eq!(dir.take_notes(), [format!("{stray} is ignored")]);
        assert_eq!(dir.topic_id(&flights).unwrap(), Some(id));
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 4, "the deleted one is gone");
    }
}
