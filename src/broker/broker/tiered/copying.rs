//! Executes the remote log managers' tasks: uploads closed segments to the store, and deletes expired segments from it.
//!
//! Every `remote.log.manager.task.interval.ms`, each partition that this broker leads is examined. A partition whose
//! previous task is still running is skipped, so a slow store delays only the partitions that are waiting for it. The
//! work holds a turn of the clock, except while it waits for its quota.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::ClockWorkGuard;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_config::{broker as key, topic as topic_key};
use strandline_log::{LogConfig, StorageError};
use strandline_metadata::image::TopicImage;
use strandline_metadata::{MetadataImage, ResourceType, plan};
use strandline_replica::Partition;
use strandline_tiered::object::SegmentUploadPayload;
use strandline_tiered::state::RemoteTopicMetadata;
use strandline_tiered::{
    LocalLogState, RemoteLogManager, RemoteLogState, RemotePartitionDir, RemoteSegment, RemoteStorageError,
    TieringTask, TieringTaskOutcome,
};

use super::{RemoteSegments, RemoteTransferDirection, is_tiered, key_of};
use crate::partitions::LocalPartitions;

/// Why a partition is examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TieringTrigger {
    Periodic,
    /// The broker is shutting down. Retention does not apply, so that stopping a broker never deletes records.
    Final,
}

/// Starts the periodic tiering task, if tiered storage is enabled.
pub(crate) fn start(partitions: &Arc<LocalPartitions>) {
    let Some(remote_segments) = partitions.remote_segments.clone() else { return };
    let partitions = partitions.clone();
    let clock = remote_segments.node.clock.clone();
    let shutdown = remote_segments.node.shutdown.clone();
    // A test's manual clock does not advance while this guard is held. It is released only after the next timer is set,
    // so that no round is skipped.
    let mut clock_guard = clock.busy();

    shutdown.clone().spawn(async move {
        loop {
            let interval = remote_segments.node.values().get(key::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS);
            let next = clock.turn(Duration::from_millis(u64::try_from(interval).unwrap_or(1)));
            drop(clock_guard);
            clock_guard = tokio::select! {
                clock_guard = next => clock_guard,
                () = shutdown.begun() => return,
            };

            remote_segments.spawn_due_tasks(&partitions);

            let deleting = remote_segments.clone();
            let deletion_clock_guard = clock.busy();
            shutdown.spawn(async move {
                tokio::select! {
                    () = deleting.delete_topics() => {}
                    () = deleting.node.shutdown.begun() => {}
                }
                drop(deletion_clock_guard);
            });
        }
    });
}

/// Collects the local log state that a partition's manager needs. `stored_end` is the end offset of the records in the
/// store. Blocks on disk I/O.
///
/// Closed segments are synced only once all previously synced segments are uploaded. Under high load, a sync is slow
/// and there is always a new segment, so syncing before every task would leave no time for uploads.
///
/// # Errors
/// File system errors.
#[cfg_attr(not(feature = "test-util"), allow(unreachable_pub))]
pub fn collect_log_state(
    partition: &Partition,
    topic: RemoteTopicMetadata,
    stored_end: Option<Offset>,
    now: Timestamp,
) -> Result<LocalLogState, StorageError> {
    let segments = partition.with_log(|log| log.segment_infos(now))?;
    let has_pending_upload = segments.iter().any(|segment| segment.is_closed && Some(segment.end) > stored_end);
    if !has_pending_upload && let Some(job) = partition.with_log(|log| log.flush_closed_job()) {
        let result = job.run();
        partition.with_log(|log| log.complete_flush(result))?;
    }

    let last_stable = partition.last_stable_offset();
    partition.with_log(|log| {
        let LogConfig { tiered: tiering, retention_ms, retention_bytes, delete, .. } = *log.config();
        Ok(LocalLogState {
            log_start: log.log_start_offset(),
            local_start: partition.local_log_start_offset(),
            log_end: log.log_end_offset(),
            last_stable,
            epochs: log.leader_epochs().entries().to_vec(),
            segments: log.segment_infos(now)?,
            tiering,
            retention_ms: if delete { retention_ms } else { None },
            expirable_to: Offset::MAX,
            retention_bytes: if delete { retention_bytes } else { None },
            topic,
        })
    })
}

/// Updates the log with the uploaded offset and log start offset that its manager has confirmed in the store.
#[cfg_attr(not(feature = "test-util"), allow(unreachable_pub))]
pub fn apply_to_log(partition: &Partition, manager: &RemoteLogManager) {
    let (Some(state), Some(copied_to)) = (manager.state(), manager.copied_to()) else { return };
    partition.with_log(|log| log.set_copied_to(copied_to));
    if state.log_start > partition.log_start_offset()
        && let Err(code) = partition.delete_records(state.log_start)
    {
        tracing::debug!(partition = %partition.id(), %code, "could not move the log start offset");
    }
}

/// Tells the operator how to recover from offsets that are in neither the store nor the local log.
fn log_lacking_offsets(id: &TopicPartition, lacking: &Range<Offset>) {
    let TopicPartition { topic, partition: index } = id;
    tracing::error!(
        partition = %id,
        "the object store lacks the offsets {} to {}, which are no longer on this disk, so no segment is \
         uploaded or deleted: mount the store's volume, or correct object.store.url. If they are \
         permanently lost, run `strandline topics delete-records {topic} --partition {index} --before {}`",
        lacking.start,
        lacking.end - 1,
        lacking.end
    );
}

/// Returns the metadata that a state file stores, so that the topic can be recreated from the store.
fn topic_metadata(image: &MetadataImage, topic: &str, retention: BTreeMap<String, i64>) -> RemoteTopicMetadata {
    let mut configs = image.configs(ResourceType::Topic, topic).cloned().unwrap_or_default();
    configs.retain(|name, _| !strandline_config::mirror::is_own_key(name));
    // Omit this config, because each partition's state stores its own part of these offsets.
    if image.origin_of(topic).is_some_and(|origin| origin.ends.is_some()) {
        configs.remove(topic_key::REMOTE_LOG_RESTORE_FROM.name());
    }

    let topic_image = image.topic(topic);
    let first_partition = topic_image.and_then(|topic| topic.partitions.first());
    RemoteTopicMetadata {
        partitions: topic_image.map_or(0, |topic| i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)),
        replicas: first_partition.map_or(1, |partition| i32::try_from(partition.replicas.len()).unwrap_or(1)),
        configs,
        retention,
    }
}

/// A failure to upload a segment.
struct SegmentCopyError {
    /// The name of an object that may have been created.
    object: Option<String>,
    message: String,
}

impl SegmentCopyError {
    fn before_upload(message: String) -> SegmentCopyError {
        SegmentCopyError { object: None, message }
    }
}

impl RemoteSegments {
    /// Uploads the segments that are due, and deletes the objects of deleted topics.
    pub(crate) async fn drain(&self, partitions: &LocalPartitions) {
        for id in self.unopened_partitions(partitions) {
            // `find` logs its own failures.
            let _ = partitions.find(&id.topic, id.partition).await;
        }

        let mut led = partitions.replicas.all_open();
        led.retain(|partition| partition.is_leader() && partition.with_log(|log| log.config().tiered.is_some()));

        let clock_guard = Mutex::new(None);
        let mut uploads = Vec::new();
        for partition in &led {
            uploads.push(self.run_partition_tasks(partitions, partition, &clock_guard, TieringTrigger::Final));
        }
        tokio::join!(futures_util::future::join_all(uploads), self.delete_topics());
    }

    /// Spawns a tiering task for each partition that needs one.
    fn spawn_due_tasks(self: &Arc<Self>, partitions: &Arc<LocalPartitions>) {
        for id in self.unopened_partitions(partitions) {
            let remote_segments = self.clone();
            let partitions = partitions.clone();
            let clock_guard = Mutex::new(Some(self.node.clock.busy()));
            self.node.shutdown.spawn(async move {
                let work = async {
                    // `find` logs its own failures, and the next round retries.
                    if let Ok(partition) = partitions.find(&id.topic, id.partition).await {
                        remote_segments
                            .run_partition_tasks(&partitions, &partition, &clock_guard, TieringTrigger::Periodic)
                            .await;
                    }
                };
                remote_segments.node.shutdown.unless_begun(work).await;
            });
        }

        for partition in partitions.replicas.all_open() {
            let is_tiered = partition.with_log(|log| log.config().tiered.is_some());
            let must_delete = partition.is_leader() && self.is_to_be_deleted(&partition);
            if !is_tiered && !must_delete {
                continue;
            }

            let remote_segments = self.clone();
            let partitions = partitions.clone();
            let clock_guard = Mutex::new(Some(self.node.clock.busy()));
            self.node.shutdown.spawn(async move {
                tokio::select! {
                    () = remote_segments
                        .run_partition_tasks(&partitions, &partition, &clock_guard, TieringTrigger::Periodic) => {}
                    () = remote_segments.node.shutdown.begun() => {}
                }
            });
        }
    }

    /// Returns the tiered partitions that this broker leads but has not opened since startup, if they may contain
    /// records.
    fn unopened_partitions(&self, partitions: &LocalPartitions) -> Vec<TopicPartition> {
        let led: Vec<(TopicPartition, bool)> = self.metadata.read(|image| {
            let tiered = image.resources_with_configs(ResourceType::Topic).filter(|topic| is_tiered(image, topic));
            let led_partitions = |topic: &TopicImage| {
                let has_origin = image.origin_of(&topic.name).is_some();
                let led = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.leader == self.node.id);
                led.map(|(index, _)| (TopicPartition::new(&*topic.name, index), has_origin)).collect::<Vec<_>>()
            };
            tiered.filter_map(|topic| image.topic(topic)).flat_map(led_partitions).collect()
        });

        let replicas = &partitions.replicas;
        let unopened = led.into_iter().filter(|(id, _)| replicas.get(&id.topic, id.partition).is_none());
        // A forked or restored topic (one with an origin) may have records in the store without any local log.
        unopened.filter(|(id, has_origin)| *has_origin || replicas.has(id)).map(|(id, _)| id).collect()
    }

    /// Returns whether a topic's objects must be deleted once it is no longer tiered (`remote.log.delete.on.disable`).
    fn is_to_be_deleted(&self, partition: &Partition) -> bool {
        let topic = &partition.id().topic;
        let key = topic_key::REMOTE_LOG_DELETE_ON_DISABLE;
        self.metadata.read(|image| {
            let has_configs = image.configs(ResourceType::Topic, topic).is_some();
            has_configs && plan::topic_values(image, &self.node.values(), topic).0.get(key)
        })
    }

    /// Runs a partition's due uploads and deletions until none is left or one fails. A follower only checks how much of
    /// its log has been uploaded.
    async fn run_partition_tasks(
        &self,
        partitions: &LocalPartitions,
        partition: &Arc<Partition>,
        clock_guard: &Mutex<Option<ClockWorkGuard>>,
        trigger: TieringTrigger,
    ) {
        if !partition.is_leader() {
            return self.refresh_uploaded_offset(partition).await;
        }

        let manager = {
            let mut managers = self.managers.lock();
            let new = || Arc::new(tokio::sync::Mutex::new(RemoteLogManager::new(partition.leader_epoch())));
            managers.entry(key_of(partition)).or_insert_with(new).clone()
        };
        let mut manager = match manager.try_lock() {
            Ok(manager) => manager,
            Err(_) if trigger == TieringTrigger::Final => manager.lock().await,
            // The previous round is still running.
            Err(_) => return,
        };
        if manager.epoch() != partition.leader_epoch() {
            *manager = RemoteLogManager::new(partition.leader_epoch());
        }

        while partition.is_leader() && manager.epoch() == partition.leader_epoch() {
            let now = self.node.clock.now();
            let local = match self.local_log_state(partition, manager.stored_end(), now).await {
                // The final round applies no retention, so that stopping a broker never deletes records.
                Some(Ok(local)) if trigger == TieringTrigger::Final => {
                    LocalLogState { retention_ms: None, retention_bytes: None, ..local }
                }
                Some(Ok(local)) => {
                    LocalLogState { expirable_to: partitions.replicas.removable_end(partition), ..local }
                }
                Some(Err(error)) => {
                    tracing::warn!(
                        partition = %partition.id(),
                        %error,
                        "could not examine the segments of a partition"
                    );
                    return;
                }
                None => return,
            };

            if let Some(missing_offsets) = manager.missing_offsets(&local) {
                log_lacking_offsets(partition.id(), &missing_offsets);
                // Reset the manager, so that the next round rereads the store.
                *manager = RemoteLogManager::new(manager.epoch());
                return;
            }

            let Some(task) = manager.next(&local, now) else { return };
            let outcome = self.run_task(partition, &task, clock_guard).await;
            let has_failed = matches!(outcome, TieringTaskOutcome::Failed(_) | TieringTaskOutcome::Rejected);
            manager.apply_outcome(&task, outcome);

            if task == TieringTask::Load && !manager.check(&local) {
                tracing::error!(
                    partition = %partition.id(),
                    "the object store has diverged from this log, because the data directory is a copy and the \
                     original kept writing: no segment is uploaded or deleted. Take a snapshot of this cluster, and \
                     restore it"
                );
            }

            self.apply(partition, &manager, local.tiering.is_some());
            if has_failed {
                return;
            }
        }
    }

    /// Publishes the manager's confirmed state to readers and to the log.
    fn apply(&self, partition: &Partition, manager: &RemoteLogManager, is_tiered: bool) {
        let Some(state) = manager.state() else { return };
        self.states.set(partition, state.clone());
        if is_tiered {
            apply_to_log(partition, manager);
        }
    }

    /// Looks up how much of a follower's log has been uploaded, if that could allow its oldest local segment to be
    /// deleted.
    async fn refresh_uploaded_offset(&self, partition: &Arc<Partition>) {
        let now = self.node.clock.now();
        let Some(needed) = partition.with_log(|log| log.needs_copied_to(now)) else { return };
        let is_sufficient = |state: &RemoteLogState| state.end().is_some_and(|end| end >= needed);
        match self.states.get(partition, is_sufficient).await {
            Ok(state) => partition.with_log(|log| log.set_copied_to(state.end().unwrap_or(0))),
            Err(error) => {
                tracing::warn!(
                    partition = %partition.id(),
                    %error,
                    "could not read the list of uploaded segments from the object store"
                );
            }
        }
    }

    /// Collects the local log state that a partition's manager needs. Returns `None` if the broker is stopping.
    async fn local_log_state(
        &self,
        partition: &Arc<Partition>,
        stored_end: Option<Offset>,
        now: Timestamp,
    ) -> Option<Result<LocalLogState, StorageError>> {
        let (retention_ms, retention_bytes, delete) =
            partition.with_log(|log| (log.config().retention_ms, log.config().retention_bytes, log.config().delete));
        let limits = [
            (topic_key::RETENTION_MS.name(), retention_ms),
            (topic_key::RETENTION_BYTES.name(), retention_bytes.and_then(|bytes| i64::try_from(bytes).ok())),
        ];
        let retention = limits.map(|(name, limit)| (name.to_owned(), if delete { limit.unwrap_or(-1) } else { -1 }));

        let topic = self.metadata.read(|image| topic_metadata(image, &partition.id().topic, retention.into()));

        let partition = partition.clone();
        self.node.shutdown.blocking(move || collect_log_state(&partition, topic, stored_end, now)).await
    }

    /// Executes one task of a partition's remote log manager against the object store, and logs any failure.
    async fn run_task(
        &self,
        partition: &Arc<Partition>,
        task: &TieringTask,
        clock_guard: &Mutex<Option<ClockWorkGuard>>,
    ) -> TieringTaskOutcome {
        let id = partition.id();
        let name = self.states.name(id, partition.topic_id());
        let failed = |what: &str, error: &dyn std::fmt::Display| {
            tracing::warn!(partition = %id, %error, "could not {what} in the object store yet");
            TieringTaskOutcome::Failed(None)
        };

        // The semaphore is never closed.
        let _permit = self.task_permits.acquire().await;
        match task {
            TieringTask::Load => match self.load(&name).await {
                Ok(found) => TieringTaskOutcome::Loaded(Some(found)),
                Err(error) => failed("read the state of a partition", &error),
            },
            TieringTask::Write { number, state } => match self.write(&name, *number, state).await {
                Ok(true) => TieringTaskOutcome::Written,
                Ok(false) => {
                    failed("write the state of a partition", &"its newest state there is not the known one");
                    TieringTaskOutcome::Rejected
                }
                Err(error) => failed("write the state of a partition", &error),
            },
            TieringTask::Sweep => match self.files.list(&name.to_string()).await {
                Ok(objects) => TieringTaskOutcome::Swept(objects),
                Err(error) => failed("look for leftovers of a partition", &error),
            },
            TieringTask::Delete(objects) => {
                let deleted = self.files.release(&name, objects).await;
                let transferred = deleted.as_ref().map(|_| 0).map_err(drop);
                self.traffic.count(&name.to_string(), RemoteTransferDirection::Delete, transferred);
                match deleted {
                    Ok(_) => TieringTaskOutcome::Deleted,
                    Err(error) => failed("delete remote segments", &error),
                }
            }
            TieringTask::Copy(from) => match self.copy(partition, *from, clock_guard).await {
                Ok(segment) => {
                    let start = segment.start;
                    let end = segment.end;
                    let bytes = segment.bytes;
                    tracing::debug!(partition = %id, start, end, bytes, "copied a segment to the object store");
                    TieringTaskOutcome::Copied(segment)
                }
                Err(SegmentCopyError { object, message: error }) => {
                    tracing::warn!(partition = %id, from, %error, "could not copy a segment to the object store yet");
                    TieringTaskOutcome::Failed(object)
                }
            },
        }
    }

    /// Creates a state file. Returns `false` if it would not directly follow the newest state in the store.
    async fn write(
        &self,
        name: &RemotePartitionDir,
        number: u64,
        state: &RemoteLogState,
    ) -> Result<bool, RemoteStorageError> {
        // The first state file has no predecessor to prove that this is the correct store, so verify the store.
        if number <= 1 {
            self.checkpoint.confirm().await?;
        }

        let is_created = self.files.create_state(name, number, state).await?;
        if is_created {
            self.checkpoint.record_file(name.topic_id, &name.states(), number);
        }
        Ok(is_created)
    }

    /// Returns a partition's newest state with its number, or an initial state numbered 0 if there is none.
    async fn load(&self, name: &RemotePartitionDir) -> Result<(u64, RemoteLogState), RemoteStorageError> {
        if let Some(newest) = self.states.read_newest(name).await? {
            return Ok(newest);
        }

        let generation = self.files.next_generation(name).await?;
        Ok((0, RemoteLogState { generation, ..RemoteLogState::none() }))
    }

    /// Uploads the closed segment whose records start at offset `from`, and verifies the upload.
    async fn copy(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        clock_guard: &Mutex<Option<ClockWorkGuard>>,
    ) -> Result<RemoteSegment, SegmentCopyError> {
        let Some(job) = partition.with_log(|log| log.copy_job(from)) else {
            return Err(SegmentCopyError::before_upload("the segment is gone".to_owned()));
        };

        // Verify the store first. If a segment went to the wrong store and the correct store then returned, its state
        // would reference a missing object.
        self.checkpoint.confirm().await.map_err(|error| SegmentCopyError::before_upload(error.to_string()))?;

        let name = self.states.name(partition.id(), partition.topic_id());
        let epoch = partition.leader_epoch();
        let reading = self.node.shutdown.blocking(move || {
            let closed = job.read().map_err(|error| error.to_string())?;
            let object = name.segment(closed.start, closed.end, epoch);
            SegmentUploadPayload::new(object, &closed).map_err(|error| error.to_string())
        });
        let stopping = || Err("the broker is stopping".to_owned());
        let object = reading.await.unwrap_or_else(stopping).map_err(SegmentCopyError::before_upload)?;

        let clock = &self.node.clock;
        // Waits for the upload quota. The guard is released meanwhile, so that a test's manual clock can advance.
        let pace = |bytes: usize| async move {
            while let Some(free_at) = self.traffic.free_at(RemoteTransferDirection::Copy, clock.monotonic()) {
                let next = clock.turn(free_at.saturating_sub(clock.monotonic()));
                drop(clock_guard.lock().take());
                let next = next.await;
                *clock_guard.lock() = Some(next);
            }
            self.traffic.record(RemoteTransferDirection::Copy, bytes, clock.monotonic());
        };

        let copied = async {
            self.files.upload(&object, pace).await?;
            self.files.compare(&object).await
        };
        let copied = copied.await;

        let transferred = copied.as_ref().map(|()| object.batches.len()).map_err(drop);
        self.traffic.count(&object.segment.object, RemoteTransferDirection::Copy, transferred);
        copied.map_err(|error| SegmentCopyError {
            object: Some(object.segment.object.clone()),
            message: error.to_string(),
        })?;
        Ok(object.segment)
    }
}
