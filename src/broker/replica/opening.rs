//! Opens the logs of partitions.
//!
//! Opening a log reads from disk and, after an unclean shutdown, runs recovery. It therefore runs outside the async
//! workers, and other requests for the same partition wait for it.
//!
//! Metadata changes are applied only to open partitions. No change is missed, because an opening is registered before
//! it reads the partition's state, and a change is applied only after all registered openings finish (see
//! [`ReplicaManager::until_opened`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_log::{Log, LogDir, StorageError, TieredLogStart};

use super::repair::accept_missing_start;
use super::strays::{MissingTopicIdPolicy, adopt, set_aside};
use super::{Partition, PartitionSpec, ReplicaManager};

/// The partitions that are being opened.
#[derive(Debug, Default)]
pub(super) struct PartitionsBeingOpened {
    in_progress: Mutex<BTreeSet<TopicPartition>>,
    pub(super) open_finished: Condvar,
}

/// An exclusive permit to open or remove one partition.
pub(super) struct PartitionOpenPermit<'a> {
    openings: &'a PartitionsBeingOpened,
    id: &'a TopicPartition,
}

impl PartitionsBeingOpened {
    pub(super) fn claim<'a>(&'a self, id: &'a TopicPartition) -> PartitionOpenPermit<'a> {
        let mut begun = self.in_progress.lock();
        self.open_finished.wait_while(&mut begun, |begun| begun.contains(id));
        begun.insert(id.clone());
        PartitionOpenPermit { openings: self, id }
    }
}

impl Drop for PartitionOpenPermit<'_> {
    fn drop(&mut self) {
        self.openings.in_progress.lock().remove(self.id);
        self.openings.open_finished.notify_all();
    }
}

impl ReplicaManager {
    /// Returns the partitions that are being opened.
    pub fn being_opened(&self) -> Vec<TopicPartition> {
        self.openings.in_progress.lock().iter().cloned().collect()
    }

    /// Blocks until any opening in progress for these partitions has finished.
    pub fn until_opened(&self, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|id| drop(self.openings.claim(id)));
    }

    /// Returns a partition, opening it if necessary. Only the task that applies metadata changes may call this, because
    /// only its `spec` cannot become stale. Blocks on disk I/O, so call it on a blocking thread.
    pub fn open_blocking(&self, spec: PartitionSpec) -> Result<Arc<Partition>, StorageError> {
        let _claim = self.openings.claim(&spec.id);
        self.open_claimed(&spec, None)
    }

    /// Like [`ReplicaManager::open_blocking`], for all other callers: `current` reads the spec from the image. Returns
    /// `None` if the partition does not exist or this broker has no replica. A log that has no directory yet starts at
    /// `start`.
    pub fn open_current(
        &self,
        id: &TopicPartition,
        current: impl FnOnce() -> Option<PartitionSpec>,
        start: Option<&TieredLogStart>,
    ) -> Option<Result<Arc<Partition>, StorageError>> {
        let _claim = self.openings.claim(id);
        let spec = current().filter(|spec| spec.replicas.contains(&spec.local_id))?;
        Some(self.open_claimed(&spec, start))
    }

    /// Like [`ReplicaManager::open_current`], but skips a directory whose handling is deferred until the metadata is
    /// current.
    pub(super) fn open_in_background(
        &self,
        id: &TopicPartition,
        spec: impl Fn(&TopicPartition) -> Option<PartitionSpec>,
    ) -> Option<Result<Arc<Partition>, StorageError>> {
        let is_due = |spec: &PartitionSpec| spec.replicas.contains(&spec.local_id) && !self.defers(spec);
        self.open_current(id, || spec(id).filter(is_due), None)
    }

    /// Opens a partition's log and registers the partition, unless it is already open. The caller must hold the
    /// partition's claim in `openings`, which excludes concurrent openings.
    pub(super) fn open_claimed(
        &self,
        spec: &PartitionSpec,
        start: Option<&TieredLogStart>,
    ) -> Result<Arc<Partition>, StorageError> {
        let id = &spec.id;
        if let Some(partition) = self.get(&id.topic, id.partition) {
            return Ok(partition);
        }

        let mut log = self.open_log(spec, start)?;
        log.enable_manifest(spec.topic_id);
        log.set_replicated(spec.replicas.len() > 1);
        if !self.dir.was_clean()
            && let Err(error) = log.rebuild_manifest()
        {
            tracing::warn!(partition = %id, %error, "could not rebuild the manifest of a log");
        }
        // No other replica could restore missing segments at the start of this log.
        if spec.replicas == [spec.local_id] {
            accept_missing_start(&mut log)?;
        }

        // After a crash, acknowledged records may be only in the page cache. Readers must see them immediately.
        if log.committable_end() < log.log_end_offset()
            && !self.dir.is_remote()
            && let Some(job) = log.sync_job()
        {
            log.complete_store(job.run())?;
        }

        let high_watermark = self.checkpoints.lock().high_watermarks.get(id).copied().unwrap_or(0);
        // Records in the object store are committed.
        let high_watermark = high_watermark.max(start.map_or(0, |start| start.offset));
        let shared_state = self.shared_state.clone();
        let now = self.clock.monotonic();
        let partition = Partition::new(spec, log, high_watermark, shared_state, now);

        self.open_partitions.write().entry(id.topic.clone()).or_default().insert(id.partition, partition.clone());
        self.unopened_partitions.lock().remove(id);
        self.short_logs.lock().remove(id);
        self.open_failures.lock().remove(id);
        Ok(partition)
    }

    /// Opens or creates a partition's log. A directory that may belong to another topic is renamed as a stray first.
    fn open_log(&self, spec: &PartitionSpec, start: Option<&TieredLogStart>) -> Result<Log, StorageError> {
        let now = self.clock.now();
        let mut is_new = !self.unopened_partitions.lock().contains(&spec.id);
        let topic_id = if is_new { Some(spec.topic_id) } else { self.dir.topic_id(&spec.id)? };
        let missing_id_policy = topic_id.is_none().then(|| self.missing_topic_id_policy(spec));
        self.logs_without_topic_id.lock().remove(&spec.id);

        if topic_id.is_some_and(|id| id != spec.topic_id) || missing_id_policy == Some(MissingTopicIdPolicy::SetAside) {
            // The topic was, or may have been, deleted and recreated while this broker was offline.
            if topic_id.is_none() && !self.dir.holds_records(&spec.id)? {
                // The topic ID is synced with the first records, so a power loss leaves such directories behind.
                self.dir.remove_log_dir(&self.dir.path_of(&spec.id))?;
            } else {
                set_aside(&self.dir, &spec.id)?;
            }
            self.unopened_partitions.lock().remove(&spec.id);
            is_new = true;
        }

        if is_new {
            return self.create_log(spec, start, now);
        }

        // The only replica of a partition keeps its damaged bytes, because no other replica can replace them.
        let needs_recovery = spec.replicas != [spec.local_id] && self.short_logs.lock().contains(&spec.id);
        let open = if needs_recovery { LogDir::recover_log } else { LogDir::open_log };
        let (mut log, report) = open(&self.dir, spec.id.clone(), spec.config.clone(), now)?;
        if self.dir.was_clean() {
            let saved_end = self.offsets(&spec.id).high_watermark;
            self.resume_lost_log(spec, &mut log, saved_end)?;
        }
        self.forget_lost_tail(&log)?;

        if let Some(offset) = report.truncated_at {
            let bytes = report.dropped_bytes;
            tracing::warn!(partition = %spec.id, offset, bytes, "truncated a torn or damaged log tail");
        }
        for note in &report.notes {
            tracing::warn!(partition = %spec.id, "{note}");
        }

        if topic_id.is_some() && log.topic_id()? != topic_id {
            tracing::warn!(partition = %spec.id, "partition.metadata was damaged: rewriting it");
            adopt(&log, spec);
        } else if missing_id_policy == Some(MissingTopicIdPolicy::Adopt) {
            adopt(&log, spec);
        } else if missing_id_policy == Some(MissingTopicIdPolicy::Wait) {
            self.logs_without_topic_id.lock().insert(spec.id.clone());
        }
        Ok(log)
    }

    /// Creates the log of a partition that has no directory on this broker.
    fn create_log(
        &self,
        spec: &PartitionSpec,
        start: Option<&TieredLogStart>,
        now: Timestamp,
    ) -> Result<Log, StorageError> {
        self.check_not_copy(&spec.id)?;
        let lost_end = self.lost_logs.lock().get(&spec.id).copied();
        // The checkpoints may still list a deleted partition with this name, if the disk was full when it was deleted.
        self.forget_logs(&BTreeSet::from([spec.id.clone()]))?;

        let mut log = self.dir.create_log(spec.id.clone(), spec.topic_id, spec.config.clone(), now)?;
        if let Some(epoch) = spec.assignment_epoch {
            log.set_assignment(spec.topic_id, epoch)?;
        }

        if let Some(start) = start {
            let partition = &spec.id;
            let offset = start.offset;
            tracing::warn!(
                %partition,
                offset,
                "this disk has no log: continuing after the records in the object store"
            );
            log.restart_after_remote_log(start, now)?;
        }
        if let Some(saved_end) = lost_end {
            self.resume_lost_log(spec, &mut log, saved_end)?;
        }
        Ok(log)
    }

    /// After an unclean shutdown, opens and recovers every partition that has a directory. `spec` looks up each
    /// partition's spec. Logs in an object store stay closed, because opening them downloads their last segment.
    pub fn recover_all(&self, spec: impl Fn(&TopicPartition) -> Option<PartitionSpec>) {
        if !self.dir.was_clean() && !self.dir.is_remote() {
            self.open_stored(spec);
        }
    }

    /// Opens every partition that has a directory.
    pub fn open_stored(&self, spec: impl Fn(&TopicPartition) -> Option<PartitionSpec>) {
        let closed: Vec<TopicPartition> = self.unopened_partitions.lock().iter().cloned().collect();
        for partition in closed {
            if let Some(Err(error)) = self.open_in_background(&partition, &spec) {
                self.log_open_failure(&partition, &error.to_string());
            }
        }
    }
}
