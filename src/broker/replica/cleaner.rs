//! The log cleaner: compacts eligible logs one at a time, dirtiest first.
//!
//! Each log decides whether it needs compaction ([`Log::compaction`](strandline_log::Log::compaction)). The log is
//! locked only for that decision and while a group of segments is swapped in. Segments are read and rewritten without
//! the lock. `cleaner-offset-checkpoint` is written after each log, so that progress survives a restart.
//!
//! A log that has a corrupt segment, or whose compaction cannot be planned, is reported once and skipped until it is
//! replaced or the broker restarts. After any other error, such as a full disk, the log is retried in the next round.
//!
//! Tombstones and transaction markers are retained while any replica is outside the ISR. That replica may hold the
//! records that they delete or abort, and would otherwise keep those records forever. Followers retain them too,
//! because any follower may become the leader.
//!
//! Each round starts by rolling the active segments that are older than `max.compaction.lag.ms`. An unopened log is
//! opened for compaction only if it has closed segments, or once its active segment is that old.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp, TopicIdPartition, TopicPartition};
use strandline_log::{CompactionJob, CompactionReport, LogConfig, StorageError, checkpoint};

use super::{Partition, PartitionSpec, ReplicaManager};

/// The logs that the cleaner skips.
#[derive(Debug, Default)]
pub(super) struct LogCleaner {
    /// Logs that cannot be compacted, by topic id and partition.
    uncleanable: Mutex<HashSet<TopicIdPartition>>,
    /// What the cleaner has found out about unopened logs, so that it reads their files only once.
    unopened: Mutex<HashMap<TopicPartition, UnopenedLog>>,
    removal_limit: OnceLock<CompactionOffsetLimit>,
}

/// An unopened log that does not need compaction yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnopenedLog {
    /// The log has only an active segment, which has not been read.
    ActiveOnly,
    /// The log has only an active segment, whose first batch has this timestamp.
    ActiveSince(Timestamp),
    /// The log is empty, or failed to open.
    Skipped,
}

impl LogCleaner {
    /// Stops skipping a partition, because its log has been replaced.
    pub(super) fn forget(&self, partition: &Partition) {
        self.uncleanable.lock().remove(&key_of(partition));
    }
}

/// Returns the offset below which a partition's records may be compacted or deleted by time-based retention.
type CompactionLimitFn = Box<dyn Fn(&Partition) -> Offset + Send + Sync>;

struct CompactionOffsetLimit(CompactionLimitFn);

impl fmt::Debug for CompactionOffsetLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Limit")
    }
}

/// Returns whether to stop a compaction early.
type CleanerCancelCheck<'a> = &'a dyn Fn() -> bool;

impl ReplicaManager {
    /// Compacts the eligible logs, dirtiest first, until none is left or `stop` returns `true`. Holds at most
    /// `max_key_bytes` of keys in memory. `spec` looks up the spec of an unopened partition.
    pub fn clean(
        &self,
        max_key_bytes: usize,
        stop: CleanerCancelCheck<'_>,
        spec: impl Fn(&TopicPartition) -> Option<PartitionSpec>,
    ) {
        self.open_compacted(spec);
        self.roll_overdue_segments(stop);

        let mut tried = HashSet::new();
        while let Some((partition, compaction)) = self.dirtiest_log(&tried)
            && !stop()
        {
            let key = key_of(&partition);
            // Compact each log at most once per round, whatever the result.
            tried.insert(key);

            match self.compact(&partition, compaction, max_key_bytes, stop) {
                Ok(report) => {
                    let CompactionReport { bytes_before, bytes_after, cleaned_to } = report;
                    if let Some(counters) = self.shared_state.metrics.counters() {
                        counters.cleaner_read.add(bytes_before);
                        counters.cleaner_written.add(bytes_after);
                    }
                    tracing::info!(
                        partition = %partition.id(),
                        bytes_before,
                        bytes_after,
                        cleaned_to,
                        "compacted a log"
                    );
                }
                Err(_) if stop() || partition.is_closed() => {}
                Err(error) if is_damage(&error) => {
                    let partition = partition.id();
                    tracing::error!(%partition, %error, "cannot compact a log: skipping it until the next start");
                    self.cleaner.uncleanable.lock().insert(key);
                }
                Err(error) => tracing::warn!(partition = %partition.id(), %error, "could not compact a log"),
            }
        }
    }

    /// Protects each partition's records at or above the offset returned by `limit` from compaction and `retention.ms`.
    /// Only the first call has an effect.
    pub fn limit_removal(&self, limit: CompactionLimitFn) {
        self.cleaner.removal_limit.get_or_init(|| CompactionOffsetLimit(limit));
    }

    /// Suspends time-based retention, compaction and producer expiry whenever `is_trusted` returns `false`. Only the
    /// first call counts.
    pub fn set_clock_check(&self, is_trusted: impl Fn() -> bool + Send + Sync + 'static) {
        self.shared_state.clock_check.get_or_init(|| Box::new(is_trusted));
    }

    pub(super) fn trusts_clock(&self) -> bool {
        self.shared_state.clock_check.get().is_none_or(|is_trusted| is_trusted())
    }

    /// Returns the offset below which a partition's records may be compacted or deleted by time-based retention.
    pub fn removable_end(&self, partition: &Partition) -> Offset {
        if !self.trusts_clock() {
            return 0;
        }
        self.cleaner.removal_limit.get().map_or(Offset::MAX, |CompactionOffsetLimit(limit)| limit(partition))
    }

    /// Returns the number of logs that are skipped because they are corrupt or their compaction could not be planned.
    pub fn uncleanable_count(&self) -> usize {
        self.cleaner.uncleanable.lock().len()
    }

    /// Rolls each active segment that is older than `max.compaction.lag.ms`, so that it can be compacted.
    fn roll_overdue_segments(&self, stop: CleanerCancelCheck<'_>) {
        if !self.trusts_clock() {
            return;
        }

        let now = self.clock.now();
        for partition in self.all_open().into_iter().take_while(|_| !stop()) {
            if let Err(error) = roll_if_overdue(&partition, now)
                && !partition.is_closed()
            {
                tracing::warn!(partition = %partition.id(), %error, "could not roll a segment for compaction");
            }
        }
    }

    /// Returns the compactable log with the highest dirty ratio, excluding those in `tried`.
    fn dirtiest_log(&self, tried: &HashSet<TopicIdPartition>) -> Option<(Arc<Partition>, CompactionJob)> {
        let now = self.clock.now();
        let mut dirtiest: Option<(Arc<Partition>, CompactionJob)> = None;
        for partition in self.all_open() {
            let key = key_of(&partition);
            if tried.contains(&key) || self.cleaner.uncleanable.lock().contains(&key) {
                continue;
            }

            let high_watermark = partition.high_watermark().min(self.removable_end(&partition));
            match partition.with_log(|log| log.compaction(now, high_watermark)) {
                Ok(Some(job))
                    if dirtiest.as_ref().is_none_or(|(_, current)| current.dirty_ratio() < job.dirty_ratio()) =>
                {
                    dirtiest = Some((partition, job));
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::error!(
                        partition = %partition.id(),
                        %error,
                        "cannot compact a log: skipping it until the next start"
                    );
                    self.cleaner.uncleanable.lock().insert(key);
                }
            }
        }
        dirtiest
    }

    /// Compacts one log and checkpoints its progress. The log is not locked while its segments are rewritten.
    fn compact(
        &self,
        partition: &Partition,
        mut compaction: CompactionJob,
        max_key_bytes: usize,
        stop: CleanerCancelCheck<'_>,
    ) -> Result<CompactionReport, StorageError> {
        let mut report = CompactionReport { bytes_before: 0, bytes_after: 0, cleaned_to: 0 };
        let stop = &|| stop() || partition.is_closed();
        // Keep expired tombstones and markers: a replica outside the ISR may still have the records that they delete or
        // abort, and would otherwise keep those records forever.
        if !partition.is_fully_replicated() {
            compaction.keep_expired();
        }

        let mut rewrite = compaction.read(max_key_bytes, stop)?;
        while let Some(cleaned) = rewrite.next(stop)? {
            let before = cleaned.bytes_before();
            let after = cleaned.bytes_after();
            let (removed, delay) = partition
                .with_log(|log| log.install(cleaned).map(|removed| (removed, log.config().file_delete_delay_ms)))?;
            // The segments changed during the rewrite. The next round will handle the new ones.
            let Some(removed) = removed else { return Ok(report) };
            report.bytes_before += before;
            report.bytes_after += after;
            self.deletion_queue.schedule(removed, self.clock.now().saturating_add(delay));
        }
        self.sync_manifest(partition);

        // Lock the checkpoint first, so that no truncation or removal resets it before this offset is written.
        let mut checkpoints = self.checkpoints.lock();
        let cleaned_to = partition.with_log(|log| {
            log.compacted(&rewrite);
            (!log.is_closed()).then(|| log.cleaned_to())
        });
        let Some(cleaned_to) = cleaned_to else { return Ok(report) };

        report.cleaned_to = cleaned_to;
        checkpoints.cleaner_offsets.insert(partition.id().clone(), cleaned_to);
        self.dir.write_checkpoint(checkpoint::CLEANER, &checkpoints.cleaner_offsets)?;
        Ok(report)
    }

    /// Opens the compacted logs that are not open and may have something to compact.
    fn open_compacted(&self, spec: impl Fn(&TopicPartition) -> Option<PartitionSpec>) {
        let candidates: Vec<TopicPartition> = {
            let unopened = self.cleaner.unopened.lock();
            self.unopened_partitions
                .lock()
                .iter()
                .filter(|id| unopened.get(*id) != Some(&UnopenedLog::Skipped))
                .cloned()
                .collect()
        };

        // The list is sorted, so the partitions of a topic are adjacent.
        for topic in candidates.chunk_by(|a, b| a.topic == b.topic) {
            let Some(topic_spec) = spec(&topic[0]).filter(|spec| spec.config.compact) else { continue };
            for id in topic {
                if let Some(state) = self.reason_to_stay_unopened(id, &topic_spec.config) {
                    self.cleaner.unopened.lock().insert(id.clone(), state);
                    continue;
                }
                if let Some(Err(error)) = self.open_in_background(id, &spec) {
                    tracing::error!(partition = %id, %error, "could not open the log of a partition");
                    self.cleaner.unopened.lock().insert(id.clone(), UnopenedLog::Skipped);
                }
            }
        }
    }

    /// Returns the state of an unopened log, or `None` if it must be opened. That includes a log whose files cannot be
    /// read, because opening it repairs or reports the problem.
    fn reason_to_stay_unopened(&self, id: &TopicPartition, config: &LogConfig) -> Option<UnopenedLog> {
        let known = self.cleaner.unopened.lock().get(id).copied();
        if known.is_none() && self.dir.closed_segments(id).ok()? {
            return None;
        }

        // A log with only an active segment needs compaction only once `max.compaction.lag.ms` has passed.
        let mut state = known.unwrap_or(UnopenedLog::ActiveOnly);
        if state == UnopenedLog::ActiveOnly && config.has_compaction_deadline() {
            state = self.dir.first_timestamp(id).ok()?.map_or(UnopenedLog::Skipped, UnopenedLog::ActiveSince);
        }
        match state {
            UnopenedLog::ActiveSince(timestamp) if config.is_compaction_overdue(timestamp, self.clock.now()) => None,
            state => Some(state),
        }
    }
}

/// Rolls an overdue active segment without blocking appends on disk I/O. If records are appended meanwhile, one of
/// those appends or the next round rolls it.
fn roll_if_overdue(partition: &Partition, now: Timestamp) -> Result<(), StorageError> {
    let Some(job) = partition.with_log(|log| log.prepare_overdue_roll(now))? else { return Ok(()) };
    let job_result = job.run();
    partition.with_log(|log| log.roll_prepared(job_result, now)).map(drop)
}

fn key_of(partition: &Partition) -> TopicIdPartition {
    TopicIdPartition { topic_id: partition.topic_id(), partition: partition.id().partition }
}

/// Returns whether the error means that the log is corrupt, rather than a possibly transient disk problem.
fn is_damage(error: &StorageError) -> bool {
    match error {
        StorageError::Io { source, .. } => source.kind() == io::ErrorKind::InvalidData,
        StorageError::Damaged { .. } => true,
        _ => false,
    }
}
