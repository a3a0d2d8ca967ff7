//! All partitions of a broker, opened on first use.
//!
//! A partition has no files or open log until it is first used. A follower opens its partition immediately, to fetch.
//!
//! A shutdown is marked clean only if no log can still be damaged by an earlier unclean shutdown. Every partition with
//! a directory must therefore have been opened, and thus recovered, since then (see [`ReplicaManager::recover_all`]).
//!
//! Directories of partitions that are not in the cluster metadata are renamed with Kafka's `-stray` suffix rather than
//! deleted, because the metadata may be wrong (see `strays`).

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_log::checkpoint::{self, CheckpointOffsets};
use strandline_log::{LogConfig, LogDir, StorageError};
use strandline_metadata::topic_name::METADATA_TOPIC;
use strandline_metrics::Metrics;

use super::Partition;
use super::cleaner::LogCleaner;
use super::fetcher::FetcherManager;
use super::invalidation::truncation_hook;
use super::log_ends;
use super::opening::PartitionsBeingOpened;
use super::outdated::OutdatedLogs;
use super::repair::ReplicaRepairTracker;
use super::shared_state::SharedReplicaState;
use super::strays::set_aside;
use super::throttle::ThrottledReplicaRoles;
use super::trash::FileDeletionQueue;

/// A partition's state in the metadata image, with everything that is needed to open its log.
#[derive(Debug, Clone)]
pub struct PartitionSpec {
    /// The topic and partition index.
    pub id: TopicPartition,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The id of this broker.
    pub local_id: NodeId,
    /// The leader's broker id, -1 if there is none.
    pub leader: NodeId,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch, which increases with each change to the partition's metadata.
    pub partition_epoch: i32,
    /// The brokers with a replica.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The partition epoch in which a reassignment added this broker's replica, until that replica first joins the ISR.
    pub assignment_epoch: Option<i32>,
    /// The topic's log configuration.
    pub config: LogConfig,
    /// `min.insync.replicas`.
    pub min_in_sync_replicas: i32,
    /// Whether `*.replication.throttled.replicas` lists this replica, as leader and as follower.
    pub throttled: ThrottledReplicaRoles,
}

/// The maximum number of logs to sync individually at shutdown. With more, the whole volume is synced at once.
const MAX_INDIVIDUAL_SYNCS: usize = 32;

/// All partitions of a broker.
#[derive(Debug)]
pub struct ReplicaManager {
    pub(super) dir: Arc<LogDir>,
    pub(super) clock: SharedClock,
    pub(super) open_partitions: RwLock<HashMap<String, HashMap<i32, Arc<Partition>>>>,
    pub(super) openings: PartitionsBeingOpened,
    /// The partitions that have a directory but are not open yet.
    pub(super) unopened_partitions: Mutex<BTreeSet<TopicPartition>>,
    /// The checkpointed offsets of the partitions that are not open. Lock this before a partition, never after it.
    pub(super) checkpoints: Arc<Mutex<OffsetCheckpoints>>,
    pub(super) deletion_queue: FileDeletionQueue,
    pub(super) cleaner: LogCleaner,
    pub(super) shared_state: Arc<SharedReplicaState>,
    pub(super) fetchers: FetcherManager,
    /// Held while a partition's role changes or its log is replaced. Lock this before claiming an opening.
    pub(super) role_changes: Mutex<()>,
    pub(super) repairs: ReplicaRepairTracker,
    pub(super) outdated_logs: OutdatedLogs,
    pub(super) scrubbed_bytes: AtomicU64,
    /// The broker epoch of the latest registration, or -1 if there is none.
    broker_epoch: AtomicI64,
    pub(super) has_lost_logs: bool,
    /// See [`ReplicaManager::lost_logs`].
    pub(super) lost_logs: Mutex<CheckpointOffsets>,
    /// The unopened logs whose tail was missing or corrupt at startup.
    pub(super) short_logs: Mutex<BTreeSet<TopicPartition>>,
    /// The open logs without a topic ID that are waiting for a leader (see `strays`).
    pub(super) logs_without_topic_id: Mutex<BTreeSet<TopicPartition>>,
    /// The partitions whose opening is deferred until the metadata is current, or `None` once it is (see `strays`).
    pub(super) deferred_partitions: Mutex<Option<BTreeSet<TopicPartition>>>,
    /// The last error of each log that cannot be opened.
    pub(super) open_failures: Mutex<HashMap<TopicPartition, String>>,
    /// The directories that are a user's copy of another partition (`strays`).
    pub(super) user_copies: Mutex<BTreeSet<TopicPartition>>,
}

/// The offsets that a broker checkpoints for each partition.
#[derive(Debug, Default, Clone)]
pub(super) struct OffsetCheckpoints {
    pub(super) recovery_points: CheckpointOffsets,
    pub(super) log_starts: CheckpointOffsets,
    pub(super) high_watermarks: CheckpointOffsets,
    /// Written by the cleaner after it has compacted a log.
    pub(super) cleaner_offsets: CheckpointOffsets,
}

impl ReplicaManager {
    /// Creates a manager for the partitions that have a directory in `dir`, without opening any of them.
    pub fn new(dir: LogDir, clock: SharedClock) -> Result<ReplicaManager, StorageError> {
        ReplicaManager::with_metrics(dir, clock.clone(), clock, Metrics::default())
    }

    /// Like [`ReplicaManager::new`], but records partition traffic in `metrics`. Appends are timed with `socket_clock`.
    pub fn with_metrics(
        mut dir: LogDir,
        clock: SharedClock,
        socket_clock: SharedClock,
        metrics: Metrics,
    ) -> Result<ReplicaManager, StorageError> {
        // The controller owns the metadata log.
        let mut unopened: BTreeSet<TopicPartition> = dir.partitions()?.into_iter().collect();
        unopened.retain(|partition| partition.topic != METADATA_TOPIC);
        for note in dir.take_notes() {
            tracing::warn!("{note}");
        }

        if !dir.was_clean() && !unopened.is_empty() {
            tracing::info!(
                partitions = unopened.len(),
                "the last shutdown was not clean: logs are recovered as they are opened"
            );
        }

        let fs = dir.file_cache().fs().clone();
        let read = |name| checkpoint::read(fs.as_ref(), dir.root(), name).unwrap_or_default();
        let checkpoints = OffsetCheckpoints {
            recovery_points: read(checkpoint::RECOVERY_POINT),
            log_starts: read(checkpoint::LOG_START),
            high_watermarks: read(checkpoint::HIGH_WATERMARK),
            cleaner_offsets: read(checkpoint::CLEANER),
        };

        let mut lost_logs = checkpoints.high_watermarks.clone();
        // A log is lost if its checkpoint shows committed records but its directory is missing.
        lost_logs.retain(|id, high_watermark| *high_watermark > 0 && !unopened.contains(id));
        let has_lost_logs = log_ends::are_logs_lost(&unopened, &lost_logs, dir.was_clean());

        let dir = Arc::new(dir);
        let checkpoints = Arc::new(Mutex::new(checkpoints));
        let shared_state = SharedReplicaState::new(clock.clone(), socket_clock, metrics);
        shared_state.set_truncation_hook(truncation_hook(&dir, checkpoints.clone()));
        if dir.is_remote() {
            shared_state.set_bucket(fs);
        }

        // Until the broker registers again, the controller identifies it by its previous broker epoch.
        let known_epoch = dir.previous_broker_epoch().unwrap_or(-1);
        Ok(ReplicaManager {
            repairs: ReplicaRepairTracker::load(&dir)?,
            outdated_logs: OutdatedLogs::load(&dir)?,
            role_changes: Mutex::default(),
            scrubbed_bytes: AtomicU64::new(0),
            dir,
            clock,
            open_partitions: RwLock::default(),
            openings: PartitionsBeingOpened::default(),
            unopened_partitions: Mutex::new(unopened),
            checkpoints,
            deletion_queue: FileDeletionQueue::default(),
            cleaner: LogCleaner::default(),
            shared_state,
            fetchers: FetcherManager::default(),
            broker_epoch: AtomicI64::new(known_epoch),
            has_lost_logs,
            lost_logs: Mutex::new(lost_logs),
            short_logs: Mutex::default(),
            logs_without_topic_id: Mutex::default(),
            deferred_partitions: Mutex::default(),
            open_failures: Mutex::default(),
            user_copies: Mutex::default(),
        })
    }

    /// Renames as strays the directories whose partition and topic ID `is_known` rejects. Call it only once the image
    /// is complete.
    pub fn set_strays_aside(
        &self,
        is_known: impl Fn(&TopicPartition, Option<Uuid>) -> bool,
    ) -> Result<(), StorageError> {
        let mut unknown: BTreeSet<TopicPartition> = self.lost_logs.lock().keys().cloned().collect();
        unknown.retain(|partition| !is_known(partition, None));

        let unopened: Vec<TopicPartition> = self.unopened_partitions.lock().iter().cloned().collect();
        for partition in unopened {
            let topic_id = self.dir.topic_id(&partition)?;
            // A partition that was opened concurrently is not a stray.
            if !is_known(&partition, topic_id) && self.unopened_partitions.lock().remove(&partition) {
                set_aside(&self.dir, &partition)?;
                unknown.insert(partition);
            }
        }
        self.forget_logs(&unknown)
    }

    /// Returns a partition if it is open.
    pub fn get(&self, topic: &str, partition: i32) -> Option<Arc<Partition>> {
        self.open_partitions.read().get(topic)?.get(&partition).cloned()
    }

    /// Like [`ReplicaManager::get`], for several partitions of one topic. A partition with a different topic ID yields
    /// `None`.
    pub fn get_many(&self, topic: &str, id: Uuid, indexes: impl Iterator<Item = i32>) -> Vec<Option<Arc<Partition>>> {
        let open = self.open_partitions.read();
        let partitions = open.get(topic);
        indexes.map(|index| partitions?.get(&index).filter(|found| found.topic_id() == id).cloned()).collect()
    }

    /// Returns whether this broker has the partition, open or not.
    pub fn has(&self, id: &TopicPartition) -> bool {
        // Check `unopened_partitions` first, because a partition leaves it only after it is in `open_partitions`.
        let is_closed = self.unopened_partitions.lock().contains(id);
        is_closed || self.get(&id.topic, id.partition).is_some()
    }

    /// Returns whether a partition holds records, without opening its log.
    pub fn holds_records(&self, id: &TopicPartition) -> bool {
        match self.get(&id.topic, id.partition) {
            Some(partition) => partition.log_end_offset() > partition.local_log_start_offset(),
            // On an error, assume that there are records. Opening the log will report the problem.
            None => self.unopened_partitions.lock().contains(id) && self.dir.holds_records(id).unwrap_or(true),
        }
    }

    /// Returns all open partitions.
    pub fn all_open(&self) -> Vec<Arc<Partition>> {
        self.open_partitions.read().values().flat_map(|partitions| partitions.values().cloned()).collect()
    }

    /// Returns the open partitions of a topic.
    pub fn open_of(&self, topic: &str) -> Vec<Arc<Partition>> {
        self.open_partitions
            .read()
            .get(topic)
            .map(|partitions| partitions.values().cloned().collect())
            .unwrap_or_default()
    }

    /// Removes partitions, and deletes their directories after `file.delete.delay.ms` so that existing readers can
    /// finish, or immediately if the disk is full. Continues after a failure, and returns the first error.
    pub fn remove(&self, specs: Vec<PartitionSpec>) -> Result<(), StorageError> {
        let mut removed = BTreeSet::new();
        let mut result = Ok(());
        for spec in specs {
            result = result.and(self.forget_replica(&spec));
            match self.remove_partition(&spec) {
                Ok(true) => _ = removed.insert(spec.id),
                Ok(false) => {}
                Err(error) => result = result.and(Err(error)),
            }
        }

        // Readers without a broker know only from the directory names that the partitions are deleted.
        if !removed.is_empty() {
            result = result.and(self.dir.sync_deletions());
        }

        self.empty_trash_if_full();
        result.and(self.forget_logs(&removed))
    }

    /// Moves a partition to the trash, and returns whether this broker had it.
    fn remove_partition(&self, spec: &PartitionSpec) -> Result<bool, StorageError> {
        let id = spec.id.clone();
        let _claim = self.openings.claim(&id);
        // Do not remove a newer topic that has the same name.
        let is_same_topic = match self.get(&id.topic, id.partition) {
            Some(open) => open.topic_id() == spec.topic_id,
            None if !self.unopened_partitions.lock().contains(&id) => {
                return Ok(self.lost_logs.lock().contains_key(&id));
            }
            None if self.has_two_topic_ids(&id)? => false,
            None => self.dir.topic_id(&id)?.is_none_or(|topic_id| topic_id == spec.topic_id),
        };
        if !is_same_topic {
            return Ok(false);
        }

        // An unopened partition is opened first, because deleting a log requires an open `Log`.
        let partition = self.open_claimed(spec, None)?;
        let delay = partition.with_log(|log| log.config().file_delete_delay_ms);
        let deleted = self.evict(&partition, |log| self.dir.delete_log(log))?;
        self.deletion_queue.schedule(deleted, self.clock.now().saturating_add(delay));
        Ok(true)
    }

    /// Removes old segments of the open logs.
    pub fn enforce_retention(&self, now: Timestamp) {
        self.enforce_retention_below(now, Partition::high_watermark);
    }

    /// Like [`ReplicaManager::enforce_retention`], but keeps every record that was appended since startup.
    pub fn enforce_retention_on_earlier_runs(&self, now: Timestamp) {
        let limit = |partition: &Partition| partition.high_watermark().min(partition.initial_end);
        self.enforce_retention_below(now, limit);

        for partition in self.all_open() {
            let offset = limit(&partition).min(self.removable_end(&partition));
            match partition.with_log(|log| log.expire_before(offset, now)) {
                Ok(false) => {}
                Ok(true) => {
                    tracing::info!(partition = %partition.id(), offset, "deleted records older than retention.ms");
                    self.shared_state.note_log_start();
                }
                Err(error) => tracing::warn!(partition = %partition.id(), %error, "could not apply retention"),
            }
        }
    }

    /// Applies local retention to uploaded segments written before this startup. The records remain in the object
    /// store.
    pub fn drop_tiered_copies_of_earlier_runs(&self, now: Timestamp) {
        self.enforce_retention_below(now, |partition| {
            let is_tiered = partition.with_log(|log| log.config().tiered.is_some());
            if is_tiered { partition.high_watermark().min(partition.initial_end) } else { 0 }
        });
    }

    fn enforce_retention_below(&self, now: Timestamp, limit: fn(&Partition) -> Offset) {
        let saved_starts = self.save_tiered_starts().unwrap_or_else(|error| {
            tracing::warn!(%error, "could not write a checkpoint");
            CheckpointOffsets::new()
        });

        for partition in self.all_open() {
            let limits = strandline_log::RetentionLimits {
                high_watermark: limit(&partition),
                expirable_to: self.removable_end(&partition),
                saved_start: saved_starts.get(partition.id()).copied().unwrap_or(0),
            };

            let removed = partition.with_log(|log| {
                if self.trusts_clock() {
                    log.expire_producers(now);
                }
                let delay = log.config().file_delete_delay_ms;
                let retention_ms = log.config().retention_ms.unwrap_or(-1);
                let is_tiered = log.config().tiered.is_some();
                log.enforce_retention_within(now, limits).map(|removed| (removed, delay, retention_ms, is_tiered))
            });

            match removed {
                Ok((removed, ..)) if removed.is_empty() => {}
                Ok((removed, delay, retention_ms, is_tiered)) => {
                    let segments = removed.len();
                    let bytes = removed.bytes();
                    let partition = partition.id();
                    if is_tiered {
                        tracing::info!(%partition, segments, bytes, "deleted the local copies of tiered segments");
                    } else if removed.expired_count() > 0 {
                        tracing::info!(
                            %partition,
                            segments,
                            bytes,
                            retention_ms,
                            "deleted segments whose records are older than retention.ms"
                        );
                    } else {
                        tracing::info!(%partition, segments, bytes, "deleted old segments");
                    }
                    self.deletion_queue.schedule(removed, now.saturating_add(delay));
                    // Checkpoint the log start offset: if the topic later becomes tiered, it cannot be derived from the
                    // first segment.
                    self.shared_state.note_log_start();
                }
                Err(error) => tracing::warn!(partition = %partition.id(), %error, "could not apply retention"),
            }

            self.sync_manifest(&partition);
        }
    }

    /// Fsyncs a log's manifest if it has changed. The log is not locked while it syncs.
    pub(super) fn sync_manifest(&self, partition: &Partition) {
        let Some(manifest) = partition.with_log(|log| log.take_unsynced_manifest()) else { return };
        if let Err(error) = manifest.sync(self.dir.file_cache().fs().as_ref()) {
            tracing::warn!(partition = %partition.id(), %error, "could not sync the manifest of a log");
        }
    }

    /// If any tiered log has a non-zero start offset, checkpoints and returns all log start offsets.
    fn save_tiered_starts(&self) -> Result<CheckpointOffsets, StorageError> {
        let has_start = |log: &mut strandline_log::Log| log.config().tiered.is_some() && log.log_start_offset() > 0;
        if !self.all_open().iter().any(|partition| partition.with_log(has_start)) {
            return Ok(CheckpointOffsets::new());
        }
        self.save_log_starts()
    }

    /// Unlinks the deleted files whose delay has expired.
    pub fn empty_trash(&self, now: Timestamp) {
        self.deletion_queue.empty(now);
    }

    /// Syncs the open logs one at a time until `should_stop` returns `true`, to shorten crash recovery. A log is not
    /// locked while it syncs.
    pub fn advance_recovery_points(&self, should_stop: impl Fn() -> bool) {
        let sync = |partition: &Partition| {
            let Some(job) = partition.with_log(|log| log.checkpoint_job())? else { return Ok(()) };
            let result = job.run();
            partition.with_log(|log| log.complete_flush(result))
        };
        for partition in self.all_open().iter().take_while(|_| !should_stop()) {
            // A topic can be deleted while its log syncs.
            if let Err(error) = sync(partition).and_then(|()| partition.with_log(|log| log.save_manifest()))
                && !partition.is_closed()
            {
                tracing::warn!(partition = %partition.id(), %error, "could not sync a log");
            }
            self.sync_manifest(partition);
        }
    }

    /// Saves each log's recovery point, so that recovery after a crash begins there.
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        let mut checkpoints = self.checkpoints.lock();
        for partition in self.all_open() {
            let id = partition.id();
            let (recovery_point, log_start) = partition.with_log(|log| (log.recovery_point(), log.confirm_log_start()));
            checkpoints.recovery_points.insert(id.clone(), recovery_point);
            checkpoints.high_watermarks.insert(id.clone(), partition.high_watermark());
            // The log start offset is saved only if it falls inside a segment. Otherwise it is derived from the first
            // segment's name.
            put_or_remove(&mut checkpoints.log_starts, id, log_start?);
        }

        self.dir.write_checkpoint(checkpoint::RECOVERY_POINT, &checkpoints.recovery_points)?;
        self.dir.write_checkpoint(checkpoint::HIGH_WATERMARK, &checkpoints.high_watermarks)?;
        self.dir.write_checkpoint(checkpoint::LOG_START, &checkpoints.log_starts)
    }

    /// Checkpoints the log start offsets if a replicated partition's start has moved. A replica that restarts after a
    /// crash with an older start offset must empty its log, which loses its producer state.
    pub fn checkpoint_log_starts(&self) -> Result<(), StorageError> {
        if !self.shared_state.has_new_log_start.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        self.save_log_starts().map(drop)
    }

    /// Checkpoints the log start offsets before a deletion is acknowledged. A failure only postpones the checkpoint,
    /// because deleting records must work on a full disk.
    pub(super) fn save_log_starts_or_warn(&self) {
        if let Err(error) = self.save_log_starts() {
            tracing::warn!(%error, "could not save the log start offsets: deleted records may reappear after a crash");
            self.shared_state.note_log_start();
        }
    }

    pub(super) fn save_log_starts(&self) -> Result<CheckpointOffsets, StorageError> {
        let mut checkpoints = self.checkpoints.lock();
        for partition in self.all_open() {
            let saved_start = checkpoints.log_starts.get(partition.id()).copied().unwrap_or(0);
            if saved_start != partition.log_start_offset() {
                let log_start = partition.with_log(|log| log.confirm_log_start())?;
                put_or_remove(&mut checkpoints.log_starts, partition.id(), log_start);
            }
        }

        self.dir.write_checkpoint(checkpoint::LOG_START, &checkpoints.log_starts)?;
        Ok(checkpoints.log_starts.clone())
    }

    /// Records the broker epoch of the current registration. At the next startup, it proves to the controller that the
    /// shutdown was clean.
    pub fn set_broker_epoch(&self, epoch: i64) {
        self.broker_epoch.store(epoch, Ordering::Release);
    }

    /// Closes every log, writes the checkpoints, and marks the shutdown as clean if all logs are known to be complete.
    pub fn close(&self) -> Result<(), StorageError> {
        self.deletion_queue.empty(Timestamp::MAX);

        let mut last_error = None;
        let partitions = self.all_open();
        let unsynced_count = partitions.iter().filter(|partition| partition.with_log(|log| log.is_unsynced())).count();
        // With many unsynced logs, one sync of the volume is faster than one for each log.
        let sync_whole_volume = unsynced_count > MAX_INDIVIDUAL_SYNCS;

        for partition in &partitions {
            let closed = partition.with_log(|log| if sync_whole_volume { log.close_unsynced() } else { log.close() });
            if let Err(error) = closed {
                tracing::error!(partition = %partition.id(), %error, "could not close a log");
                last_error = Some(error);
            }
        }

        if sync_whole_volume {
            self.dir.sync()?;
            partitions.iter().for_each(|partition| partition.with_log(|log| log.closed_safely()));
        }

        for partition in &partitions {
            if let Err(error) = partition.with_log(|log| log.save_manifest().and_then(|()| log.checkpoint_closed())) {
                tracing::warn!(partition = %partition.id(), %error, "could not write a checkpoint");
            }
        }
        if let Err(error) = self.sync_manifests(&partitions) {
            last_error = Some(error);
        }

        self.checkpoint()?;
        // A log that could not be closed may need the journal.
        last_error.map_or_else(|| self.dir.remove_journal(), Err)?;

        // After an unclean shutdown, an unopened log has not been recovered yet, so the directory stays unclean.
        if self.dir.was_clean() || self.unopened_partitions.lock().is_empty() {
            self.dir.mark_clean(self.broker_epoch.load(Ordering::Acquire))?;
        }
        Ok(())
    }

    /// Fsyncs the manifests that have changed. They are not rebuilt after a clean shutdown.
    fn sync_manifests(&self, partitions: &[Arc<Partition>]) -> Result<(), StorageError> {
        let take_manifest = |partition: &Arc<Partition>| partition.with_log(|log| log.take_unsynced_manifest());
        let manifests: Vec<_> = partitions.iter().filter_map(take_manifest).collect();
        if manifests.len() > MAX_INDIVIDUAL_SYNCS {
            return self.dir.sync();
        }
        manifests.into_iter().try_for_each(|manifest| manifest.sync(self.dir.file_cache().fs().as_ref()))
    }

    /// Returns the log dir.
    pub fn dir(&self) -> &LogDir {
        &self.dir
    }

    /// Returns the path of the log dir.
    pub fn root(&self) -> &Path {
        self.dir.root()
    }
}

fn put_or_remove(offsets: &mut CheckpointOffsets, id: &TopicPartition, offset: Offset) {
    if offset > 0 {
        offsets.insert(id.clone(), offset);
    } else {
        offsets.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::clock::ManualClock;
    use strandline_log::FileCache;
    use strandline_log::fs::memory::{MemoryFs, MemoryFsFault};
    use strandline_record::{BatchBuilder, BatchOptions};

    use super::*;

    fn start(fs: &Arc<MemoryFs>) -> ReplicaManager {
        let dir = LogDir::open(FileCache::new(fs.clone(), 8), Path::new("/data"), "test").unwrap();
        ReplicaManager::new(dir, ManualClock::new(0)).unwrap()
    }

    fn spec() -> PartitionSpec {
        PartitionSpec {
            id: TopicPartition::new("flights", 0),
            topic_id: Uuid([7; 16]),
            local_id: 1,
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            replicas: vec![1],
            isr: vec![1],
            assignment_epoch: None,
            config: LogConfig::default(),
            min_in_sync_replicas: 1,
            throttled: ThrottledReplicaRoles::default(),
        }
    }

    #[test]
    fn recreating_a_partition_clears_checkpoints_left_by_a_full_disk() {
        let fs = Arc::new(MemoryFs::new());
        let append = |manager: &ReplicaManager| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(0, None, Some(b"value"), std::iter::empty());
            let partition = manager.open_blocking(spec()).unwrap();
            partition.append(builder.build().unwrap(), 0).unwrap();
            partition
        };
        let written = || checkpoint::read(fs.as_ref(), Path::new("/data"), checkpoint::RECOVERY_POINT).unwrap();
        let manager = start(&fs);
        append(&manager).with_log(|log| log.flush()).unwrap();
        manager.checkpoint().unwrap();
        // Let the directory rename succeed, and fail every operation after it.
        let at = fs.operations() + 1;
        let kind = std::io::ErrorKind::StorageFull;
        fs.fail_at(Some(MemoryFsFault { at, kind, is_permanent: true, partial_write_bytes: 0 }));
        assert!(manager.remove(vec![spec()]).is_err());
        fs.fail_at(None);
        assert!(!manager.has(&spec().id) && written().contains_key(&spec().id));
        drop(manager);
        append(&start(&fs));
        assert!(written().is_empty());
    }

    #[test]
    fn removing_a_topic_keeps_a_new_topic_with_its_name() {
        let fs = Arc::new(MemoryFs::new());
        let removed = || vec![PartitionSpec { topic_id: Uuid([6; 16]), ..spec() }];
        let manager = start(&fs);
        let partition = manager.open_blocking(spec()).unwrap();
        manager.remove(removed()).unwrap();
        assert!(manager.get("flights", 0).is_some_and(|open| Arc::ptr_eq(&open, &partition)));
        drop((partition, manager));
        // The same holds for a partition that is not open.
        let manager = start(&fs);
        manager.remove(removed()).unwrap();
        assert!(manager.has(&spec().id));
        manager.remove(vec![spec()]).unwrap();
        assert!(!manager.has(&spec().id));
    }

    #[test]
    fn removing_a_topic_keeps_a_new_topic_that_is_being_opened() {
        let fs = Arc::new(MemoryFs::new());
        let old = || PartitionSpec { topic_id: Uuid([6; 16]), ..spec() };
        start(&fs).open_blocking(old()).unwrap();
        let manager = start(&fs);
        std::thread::scope(|scope| {
            let current = || {
                let removal = scope.spawn(|| manager.remove(vec![old()]).unwrap());
                // `notify_one` returns `true` only once the removal is waiting for this opening.
                while !manager.openings.open_finished.notify_one() && !removal.is_finished() {
                    std::thread::yield_now();
                }
                Some(spec())
            };
            manager.open_current(&spec().id, current, None).unwrap().unwrap();
        });
        assert_eq!(manager.get("flights", 0).map(|open| open.topic_id()), Some(spec().topic_id));
    }

    #[test]
    fn deleted_topic_state_is_not_applied_to_a_recreated_topic() {
        let manager = start(&Arc::new(MemoryFs::new()));
        let partition = manager.open_blocking(spec()).unwrap();
        let topic_id = Uuid([6; 16]);
        let replicas = vec![1, 2];
        manager.apply(vec![PartitionSpec { topic_id, replicas, leader: 2, leader_epoch: 5, ..spec() }]);
        assert_eq!((partition.leader_id(), partition.leader_epoch()), (1, 0));
    }

    #[test]
    fn a_removed_partition_leaves_no_entry() {
        let manager = start(&Arc::new(MemoryFs::new()));
        manager.open_blocking(spec()).unwrap();
        manager.remove(vec![spec()]).unwrap();
        assert!(manager.open_partitions.read().is_empty() && manager.being_opened().is_empty());
    }

    #[test]
    fn the_broker_epoch_survives_clean_stops_without_a_controller() {
        let fs = Arc::new(MemoryFs::new());
        let first = start(&fs);
        first.set_broker_epoch(5);
        first.close().unwrap();
        drop(first);
        let second = start(&fs);
        second.close().unwrap();
        drop(second);
        let third = start(&fs);
        assert_eq!(third.dir().previous_broker_epoch(), Some(5));
        // Simulates a kill.
        drop(third);
        let fourth = start(&fs);
        assert_eq!(fourth.dir().previous_broker_epoch(), None);
        fourth.close().unwrap();
        drop(fourth);
        assert_eq!(start(&fs).dir().previous_broker_epoch(), Some(-1));
    }
}
