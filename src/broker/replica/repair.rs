//! Repairs a corrupt replica by treating it as lost: its log is set aside and refetched from the leader.
//!
//! The controller decides when that is safe (`metadata/plan/repair.rs`). The old directory is renamed to
//! `TOPIC-PARTITION.damaged_HIGHWATERMARK_UNIQUE-stray`, and is deleted only when the new log is in sync. It is kept if
//! the leader was salvaged, because it may then contain the only copy of some records.
//!
//! Crash: after a crash before the rename, the damage is detected and reported again. After the rename, the replica is
//! an empty follower outside the ISR, and the high watermark in the old directory's name determines when that directory
//! may be deleted.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, TopicPartition};
use strandline_log::{CorruptSegmentRange, Log, LogDir, StorageError};
use strandline_metadata::plan::{CorruptReplicaReport, ReplicaRepairAction};

use super::quarantine::QuarantinedLog;
use super::{Partition, PartitionSpec, ReplicaManager};

/// The maximum number of repairs per replica within [`REPAIR_WINDOW`]. More than that indicates a failing disk.
const MAX_REPAIRS: usize = 3;
const REPAIR_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);
const QUARANTINE_REASON: &str = "damaged";

/// Tracks the repairs of a broker's replicas.
#[derive(Debug, Default)]
pub(super) struct ReplicaRepairTracker {
    /// The damaged logs whose replacements are not in sync yet.
    quarantined: Mutex<Vec<QuarantinedLog>>,
    /// When each partition's repairs began.
    start_times: Mutex<HashMap<TopicPartition, Vec<Duration>>>,
}

/// A corrupt replica on this broker.
#[derive(Debug, Clone)]
pub struct CorruptReplica {
    /// The replica.
    pub partition: Arc<Partition>,
    /// The first corrupt range in its log.
    pub damage: CorruptSegmentRange,
    /// The reason this broker cannot fetch a new copy, with advice. `None` if it can.
    pub obstacle: Option<&'static str>,
}

impl ReplicaRepairTracker {
    /// Finds the repairs that an earlier run has left unfinished.
    pub(super) fn load(dir: &LogDir) -> Result<ReplicaRepairTracker, StorageError> {
        let set_aside = QuarantinedLog::find_all(dir, QUARANTINE_REASON)?;
        Ok(ReplicaRepairTracker { quarantined: Mutex::new(set_aside), start_times: Mutex::default() })
    }
}

impl CorruptReplica {
    /// Builds the report for the controller. The replica then does not fetch in later leader epochs until the
    /// controller decides.
    pub fn report(&self) -> CorruptReplicaReport {
        let partition = &self.partition;
        let max_fetch_epoch = *partition.max_fetch_epoch.lock().get_or_insert_with(|| {
            tracing::error!(partition = %partition.id(), "found a damaged log: {}", self.damage);
            partition.leader_epoch()
        });

        CorruptReplicaReport {
            topic_id: partition.topic_id(),
            partition: partition.id().partition,
            max_fetch_epoch,
            can_replace: self.obstacle.is_none(),
            missing_before: partition.reader.missing_before(),
        }
    }
}

impl Partition {
    /// Returns whether fetching in the current leader epoch would break the promise in a [`CorruptReplicaReport`].
    pub(super) fn awaits_repair_decision(&self) -> bool {
        self.max_fetch_epoch.lock().is_some_and(|max| self.leader_epoch() > max)
    }
}

/// Advances the log start offset past missing oldest segments, which no other replica has.
pub(super) fn accept_missing_start(log: &mut Log) -> Result<(), StorageError> {
    if let Some(CorruptSegmentRange { path, offsets, .. }) = log.accept_missing_start()? {
        tracing::warn!(
            partition = %log.partition(),
            "{} is missing, and no other replica has offsets {} to {}: treating them as deleted",
            path.display(),
            offsets.start,
            offsets.end - 1
        );
    }
    Ok(())
}

impl ReplicaManager {
    /// Returns the corrupt replicas, sorted by partition. Never waits for disk I/O.
    pub fn damaged(&self) -> Vec<CorruptReplica> {
        if !self.dir.file_cache().integrity().has_found_damage() {
            return Vec::new();
        }

        let mut damaged = Vec::new();
        for partition in self.all_open() {
            if let Some(damage) = partition.reader.damage().into_iter().next() {
                damaged.push(CorruptReplica { obstacle: self.repair_obstacle(&partition), partition, damage });
            }
        }
        damaged.sort_by(|a, b| a.partition.id().cmp(b.partition.id()));
        damaged
    }

    fn repair_obstacle(&self, partition: &Partition) -> Option<&'static str> {
        let now = self.clock.monotonic();
        let started = self.repairs.start_times.lock();
        let recent = started.get(partition.id()).into_iter().flatten().filter(|at| now < **at + REPAIR_WINDOW);

        if recent.count() >= MAX_REPAIRS {
            Some("it has already been repaired three times in a day: replace the disk")
        } else if !self.shared_state.disk_status.has_space_for(partition.size()) {
            Some("the disk has no room for a second copy: free up space")
        } else {
            None
        }
    }

    /// Returns the replicas that are being refetched after a repair.
    pub fn repairing(&self) -> Vec<TopicPartition> {
        self.unfinished_repairs().into_iter().map(|(partition, _)| partition.id().clone()).collect()
    }

    /// Returns the directories that were set aside, except those that will be deleted automatically.
    ///
    /// # Errors
    /// File system errors.
    pub fn strays(&self) -> Result<Vec<PathBuf>, StorageError> {
        let mut strays = self.dir.strays()?;
        let mut quarantined = self.unfinished_repairs();
        quarantined.extend(self.with_replacements(self.outdated_logs.all()));
        strays.retain(|path| quarantined.iter().all(|(_, old)| old.path != *path));
        Ok(strays)
    }

    /// Returns how many repairs have begun since startup.
    pub fn repair_count(&self) -> usize {
        self.repairs.start_times.lock().values().map(Vec::len).sum()
    }

    fn unfinished_repairs(&self) -> Vec<(Arc<Partition>, QuarantinedLog)> {
        let set_aside = self.repairs.quarantined.lock().clone();
        self.with_replacements(set_aside)
    }

    /// Executes the controller's decision for a corrupt replica. `current` reads the partition's spec from the image.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// File system errors.
    pub fn repair(
        &self,
        partition: &Arc<Partition>,
        action: ReplicaRepairAction,
        current: impl FnOnce() -> Option<PartitionSpec>,
    ) -> Result<(), StorageError> {
        let id = partition.id();
        let _roles = self.role_changes.lock();
        let _claim = self.openings.claim(id);
        if self.get(&id.topic, id.partition).is_none_or(|open| !Arc::ptr_eq(&open, partition)) {
            return Ok(());
        }

        match action {
            ReplicaRepairAction::Replace(epoch) => {
                // A log may be discarded only if no earlier fetch can still add the replica to the ISR. That holds in
                // any leader epoch after `max_fetch_epoch`, where the replica stopped fetching.
                let never_fetched_in_epoch = partition.max_fetch_epoch.lock().is_some_and(|max| max < epoch);
                let is_current =
                    |spec: &PartitionSpec| spec.topic_id == partition.topic_id() && spec.leader_epoch == epoch;
                match current().filter(is_current) {
                    Some(spec) if never_fetched_in_epoch && !spec.isr.contains(&spec.local_id) => {
                        self.replace(partition, &spec)
                    }
                    // The decision is stale. The next heartbeat will get a new one.
                    _ => Ok(()),
                }
            }
            ReplicaRepairAction::Keep => {
                self.resume_fetching(partition, Some(partition.leader_epoch()));
                // Persist the damage in the manifest, so that it survives a crash.
                partition.with_log(Log::save_manifest)
            }
            ReplicaRepairAction::AcceptMissingStart => {
                self.resume_fetching(partition, Some(partition.leader_epoch()));
                partition.with_log(accept_missing_start)
            }
        }
    }

    fn resume_fetching(&self, partition: &Arc<Partition>, max_fetch_epoch: Option<LeaderEpoch>) {
        let was_waiting = partition.awaits_repair_decision();
        *partition.max_fetch_epoch.lock() = max_fetch_epoch;

        if was_waiting {
            self.fetchers.unfollow(partition.id());
            self.update_fetcher(partition);
        }
    }

    /// Quarantines a corrupt log, and starts fetching the partition from the leader into an empty one.
    fn replace(&self, partition: &Partition, spec: &PartitionSpec) -> Result<(), StorageError> {
        debug_assert!(
            spec.leader >= 0 && !spec.isr.contains(&spec.local_id),
            "another replica has the committed records"
        );

        let id = partition.id();
        let old = QuarantinedLog::new(&self.dir, partition, QUARANTINE_REASON, partition.high_watermark());
        self.evict(partition, |log| self.dir.move_log(log, old.path.clone()))?;

        tracing::warn!(
            partition = %id,
            path = %old.path.display(),
            "set a damaged log aside: fetching it again from broker {}",
            spec.leader
        );
        self.repairs.quarantined.lock().push(old);
        self.repairs.start_times.lock().entry(id.clone()).or_default().push(self.clock.monotonic());

        self.update_fetcher(&self.open_replacement(spec)?);
        Ok(())
    }

    /// Returns whether [`ReplicaManager::finish_repairs`] may have work to do.
    pub fn may_have_repairs(&self) -> bool {
        self.dir.file_cache().integrity().has_found_damage()
            || !self.repairs.quarantined.lock().is_empty()
            || !self.outdated_logs.all().is_empty()
    }

    /// Deletes the quarantined logs that are not needed any more, and resumes replicas whose damage has been deleted or
    /// truncated. Call it regularly, once the metadata is current. Blocks on disk I/O.
    ///
    /// # Errors
    /// File system errors.
    pub fn finish_repairs(&self) -> Result<(), StorageError> {
        for partition in self.all_open().iter().filter(|partition| partition.max_fetch_epoch.lock().is_some()) {
            let _roles = self.role_changes.lock();
            if partition.reader.damage().is_empty() && !partition.is_closed() {
                self.resume_fetching(partition, None);
            }
        }

        for (partition, old) in self.unfinished_repairs() {
            let has_caught_up = partition.is_in_isr() && partition.high_watermark() >= old.high_watermark;
            if !has_caught_up || !partition.reader.damage().is_empty() {
                continue;
            }

            // Make the new log durable before the old one is released.
            let job = partition.with_log(|log| log.flush_job());
            if let Some(result) = job.map(|job| job.run()) {
                partition.with_log(|log| log.complete_flush(result).and_then(|()| log.save_manifest()))?;
            }
            if self.dir.strays()?.contains(&old.path) {
                self.release_old_log(&partition, &old)?;
            }
            self.repairs.quarantined.lock().retain(|other| other.path != old.path);
            tracing::info!(partition = %partition.id(), "repaired a damaged log: the replica is in sync again");
        }
        self.release_outdated_logs()
    }

    /// Deletes a replaced log, or keeps it as an ordinary stray directory if its replacement may be missing records.
    fn release_old_log(&self, partition: &Partition, old: &QuarantinedLog) -> Result<(), StorageError> {
        if matches!(partition.reader.was_salvaged(partition.high_watermark()), Ok(false)) {
            return self.dir.remove_log_dir(&old.path);
        }

        let kept = old.keep_as_stray(&self.dir)?;
        tracing::warn!(
            partition = %partition.id(),
            "kept the damaged log as {}, because it may contain records that `verify --drop-damaged` dropped \
             from the leader",
            kept.display()
        );
        Ok(())
    }
}
