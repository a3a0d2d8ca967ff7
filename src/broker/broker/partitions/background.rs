//! The periodic jobs of a broker: retention, compaction, syncing, checkpoints and metadata snapshots.
//!
//! Each job is a separate task. It sleeps on the broker's clock, which a test can advance, and it holds a turn of that
//! clock while it works, so that the test knows when the job is done. The jobs do file I/O, so they run on blocking
//! threads. All jobs stop when shutdown starts.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_config::broker as key;

use crate::partitions::LocalPartitions;

/// How often deleted files are unlinked and changed log start offsets are saved.
const TIDY_INTERVAL_MS: i64 = 1_000;
/// How often logs whose write rate has dropped release their preallocated space.
const PREALLOCATION_INTERVAL_MS: i64 = 30_000;

/// Starts all jobs.
pub(crate) fn start(partitions: &Arc<LocalPartitions>) {
    start_initial_pass(partitions);

    spawn_periodic(
        partitions,
        |values| values.get(key::LOG_RETENTION_CHECK_INTERVAL_MS),
        LocalPartitions::enforce_retention,
    );
    spawn_periodic(
        partitions,
        |values| values.get(key::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS),
        LocalPartitions::checkpoint,
    );
    spawn_periodic(partitions, |values| values.get(key::LOG_CLEANER_BACKOFF_MS), LocalPartitions::clean_logs);
    spawn_periodic(partitions, |_| TIDY_INTERVAL_MS, LocalPartitions::run_housekeeping);
    spawn_periodic(
        partitions,
        |_| PREALLOCATION_INTERVAL_MS,
        |partitions| partitions.release_preallocation(partitions.node.clock.now()),
    );
    spawn_periodic(partitions, |values| values.get(key::REPLICA_LAG_TIME_MAX_MS) / 2, LocalPartitions::shrink_isrs);

    // 0 means never.
    let snapshot_interval_ms =
        |values: &strandline_config::ConfigValues| match values.get(key::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS) {
            0 => i64::MAX,
            interval => interval,
        };
    spawn_periodic(partitions, snapshot_interval_ms, |partitions| partitions.metadata.controller.snapshot_if_due());

    let recovering = partitions.clone();
    partitions.node.shutdown.spawn(async move {
        recovering.node.shutdown.clone().blocking(move || recovering.recover_logs()).await;
    });
}

/// Applies retention once after `log.initial.task.delay.ms`, because a short-lived broker never reaches its
/// first regular check.
fn start_initial_pass(partitions: &Arc<LocalPartitions>) {
    let node = &partitions.node;

    // Skip this for a restored or forked directory, so that its owner has a full interval to raise the retention.
    // Such a directory is marked as clean, but has no broker epoch.
    let dir = partitions.replicas.dir();
    if dir.was_clean() && dir.previous_broker_epoch().is_none_or(|epoch| epoch < 0) {
        return;
    }

    let delay_ms = node.values().get(key::LOG_INITIAL_TASK_DELAY_MS);
    let due = node.clock.turn(Duration::from_millis(delay_ms.unsigned_abs()));
    let partitions = partitions.clone();
    node.shutdown.spawn(async move {
        let shutdown = partitions.node.shutdown.clone();
        let Some(clock_guard) = shutdown.unless_begun(due).await else { return };

        // Until the broker has joined, its topic configs may be outdated. That wait must not block a manual clock.
        let _clock_guard = partitions.metadata.has_joined().then_some(clock_guard);
        if partitions.metadata.until_joined().await.is_ok() {
            shutdown.blocking(move || partitions.enforce_initial_retention()).await;
        }
    });
}

/// Runs `job` each time the interval has passed. The interval may change between runs.
#[track_caller]
fn spawn_periodic(
    partitions: &Arc<LocalPartitions>,
    interval_ms: fn(&strandline_config::ConfigValues) -> i64,
    job: fn(&LocalPartitions),
) {
    let partitions = partitions.clone();
    let shutdown = partitions.node.shutdown.clone();

    // A test's manual clock does not advance while this guard is held. It is released only after the next timer is set,
    // so that no run is skipped.
    let mut clock_guard = partitions.node.clock.busy();
    shutdown.clone().spawn(async move {
        loop {
            let millis = interval_ms(&partitions.node.values());
            let interval = Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX));
            let next_run = partitions.node.clock.turn(interval.max(Duration::from_millis(1)));
            drop(clock_guard);
            clock_guard = tokio::select! {
                clock_guard = next_run => clock_guard,
                () = shutdown.begun() => return,
            };

            let working = partitions.clone();
            shutdown.blocking(move || job(&working)).await;
        }
    });
}

impl LocalPartitions {
    /// Compacts the logs that are due (`log.cleaner.enable`).
    fn clean_logs(&self) {
        let values = self.node.values();
        if !values.get(key::LOG_CLEANER_ENABLE) {
            return;
        }
        let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
        let buffer_size = usize::try_from(values.get(key::LOG_CLEANER_DEDUPE_BUFFER_SIZE)).unwrap_or(0);
        self.replicas.clean(buffer_size, &|| self.node.shutdown.has_begun(), spec);
    }

    /// Opens and recovers the logs left by an unclean shutdown that no request has opened yet.
    fn recover_logs(&self) {
        let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
        self.replicas.recover_all(spec);
    }

    /// Deletes expired segments, including in partitions that no request has opened yet.
    fn enforce_retention(&self) {
        let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
        self.replicas.open_stored(spec);
        self.replicas.enforce_retention(self.node.clock.now());
    }

    /// Deletes expired records from earlier runs. Historical records that an application has just loaded are kept until
    /// the first regular check.
    fn enforce_initial_retention(&self) {
        let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
        // Opening a log in an object store downloads data, which must not delay a shutdown.
        self.replicas.open_stored(|id| if self.node.shutdown.has_begun() { None } else { spec(id) });
        self.replicas.enforce_retention_on_earlier_runs(self.node.clock.now());
    }

    /// Immediately frees the space used by records that are deleted or past retention.
    pub(crate) fn free_space(&self) {
        let spec = |id: &TopicPartition| self.metadata.read(|image| self.spec(image, &id.topic, id.partition));
        self.replicas.open_stored(spec);
        self.release_preallocation(Timestamp::MAX);
        self.replicas.free_space(self.node.clock.now());
    }

    fn release_preallocation(&self, now: Timestamp) {
        for partition in self.replicas.all_open() {
            if let Err(error) = partition.with_log(|log| log.release_preallocation(now)) {
                tracing::warn!(partition = %partition.id(), %error, "could not release preallocated disk space");
            }
        }
    }

    /// Unlinks deleted files whose delay has passed, and saves the log start offsets and the object store checkpoint.
    fn run_housekeeping(&self) {
        self.store_checkpoint.iter().for_each(|checkpoint| checkpoint.save());
        self.replicas.empty_trash(self.node.clock.now());
        if let Err(error) = self.replicas.checkpoint_log_starts() {
            tracing::warn!(%error, "could not write a checkpoint");
        }
    }

    /// Syncs the logs and writes the checkpoint from which crash recovery starts.
    fn checkpoint(&self) {
        self.replicas.advance_recovery_points(|| self.node.shutdown.has_begun());
        if let Err(error) = self.replicas.checkpoint() {
            tracing::warn!(%error, "could not write a checkpoint");
        }
    }
}
