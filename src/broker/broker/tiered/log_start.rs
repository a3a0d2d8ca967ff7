//! Positions an empty local log after the records in the object store.
//!
//! A leader with an empty log may have lost its disk, or belong to a restored topic. It must not restart at offset 0,
//! so it serves no requests until it has read the store once in its leader epoch. A request may include other
//! partitions, so it waits for at most `remote.fetch.max.wait.ms`. After that, this partition returns a retriable
//! error.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, Offset, TopicIdPartition, TopicPartition, Uuid};
use strandline_log::TieredLogStart;
use strandline_protocol::ErrorCode;
use strandline_replica::{Partition, PartitionSpec};
use strandline_tiered::{RemoteLog, RemoteLogState, RemotePartitionDir, RemoteStorageError};

use super::RemoteSegments;
use super::loading::{self, SharedRemoteReadFuture};

/// Caches the starting state of empty leader logs. A start is `None` if the store has no records either.
#[derive(Default)]
pub(super) struct RemoteLogStartResolver {
    /// The resolved starts, each valid for one leader epoch.
    resolved: HashMap<TopicIdPartition, (LeaderEpoch, Option<TieredLogStart>)>,
    pending: HashMap<(TopicIdPartition, LeaderEpoch), PendingRemoteLogStartRead>,
}

/// A read in progress, and the deadline for requests that wait for it.
type PendingRemoteLogStartRead = (Duration, SharedRemoteReadFuture<Option<TieredLogStart>>);

impl RemoteLogStartResolver {
    /// Removes the entries of a deleted topic.
    pub(super) fn remove(&mut self, topic_id: Uuid) {
        self.resolved.retain(|key, _| key.topic_id != topic_id);
    }
}

impl RemoteSegments {
    /// Returns the starting state for a leader's log whose directory is missing, or `None` if the store has no records
    /// for it.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the store is slow, or cannot be read.
    pub(crate) async fn start_of(self: &Arc<Self>, spec: &PartitionSpec) -> Result<Option<TieredLogStart>, ErrorCode> {
        if self.is_new(spec.topic_id, spec.leader_epoch) {
            return Ok(None);
        }
        self.start(&spec.id, spec.topic_id, spec.leader_epoch).await
    }

    /// Positions a leader's open log after the store's records, if the log is empty and the store is not.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the store is slow, or if the store or the disk cannot be read.
    pub(crate) async fn fill(self: &Arc<Self>, partition: &Arc<Partition>) -> Result<(), ErrorCode> {
        let epoch = partition.leader_epoch();
        let is_empty = partition.log_end_offset() == 0;
        let may_be_missing_records = is_empty && !self.is_new(partition.topic_id(), epoch) && partition.is_leader();
        if !may_be_missing_records || partition.with_log(|log| log.config().tiered.is_none()) {
            return Ok(());
        }

        let Some(start) = self.start(partition.id(), partition.topic_id(), epoch).await? else { return Ok(()) };

        let working = partition.clone();
        let now = self.node.clock.now();
        let continued = self.node.shutdown.blocking(move || working.resume_after_remote_log(&start, now)).await;
        continued.unwrap_or(Ok(())).map_err(|error| {
            tracing::error!(partition = %partition.id(), %error, "could not continue a log after the object store");
            ErrorCode::KAFKA_STORAGE_ERROR
        })
    }

    /// Returns the starting state for an empty follower log, given that the leader's first local record is at `offset`.
    pub(crate) async fn follower_log_start(
        &self,
        partition: &Partition,
        offset: Offset,
    ) -> Result<TieredLogStart, String> {
        let reaches_offset = |state: &RemoteLogState| state.end().is_some_and(|end| end >= offset);
        let state = self.states.get(partition, reaches_offset).await.map_err(|error| error.to_string())?;
        let name = self.states.name(partition.id(), partition.topic_id());
        let start = RemoteLog { state: &state, reader: &self.cache }.log_start_after(&name, offset, None).await;
        start.map_err(|error| error.to_string())?.ok_or_else(|| format!("the object store ends before offset {offset}"))
    }

    /// Returns whether this broker has led a partition since its creation, so that the store cannot contain unknown
    /// records. The epoch alone is not enough, because a single broker keeps its leader epochs when it restarts.
    fn is_new(&self, topic_id: Uuid, epoch: LeaderEpoch) -> bool {
        epoch == 0 && !self.topics_at_start.contains(&topic_id)
    }

    /// Returns where an empty log must resume after the store's records. The store is read once per leader epoch, and
    /// concurrent callers share that read.
    async fn start(
        self: &Arc<Self>,
        id: &TopicPartition,
        topic_id: Uuid,
        epoch: LeaderEpoch,
    ) -> Result<Option<TieredLogStart>, ErrorCode> {
        let key = TopicIdPartition { topic_id, partition: id.partition };
        let clock = &self.node.socket_clock;

        let (deadline, start) = {
            let mut starts = self.log_start_resolver.lock();
            if let Some((_, start)) = starts.resolved.get(&key).filter(|(found_in, _)| *found_in == epoch) {
                return Ok(start.clone());
            }

            let (own_deadline, start) = starts
                .pending
                .entry((key, epoch))
                .or_insert_with(|| {
                    let deadline = clock.monotonic() + self.fetch_wait();
                    (deadline, self.load_start(self.states.name(id, topic_id), epoch))
                })
                .clone();

            // Use the earliest pending deadline, so that a request for many partitions waits for a slow store only
            // once.
            let deadlines = starts.pending.values().map(|(deadline, _)| *deadline);
            (deadlines.fold(own_deadline, Duration::min), start)
        };

        tokio::select! {
            biased;
            start = start => start.map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR),
            () = clock.sleep_until(deadline) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    /// Starts reading a log's starting state from the store.
    fn load_start(
        self: &Arc<Self>,
        name: RemotePartitionDir,
        epoch: LeaderEpoch,
    ) -> SharedRemoteReadFuture<Option<TieredLogStart>> {
        let this = self.clone();
        let key = TopicIdPartition { topic_id: name.topic_id, partition: name.partition };
        loading::spawn(&self.node.shutdown, async move {
            let start = this.read_start(&name, epoch).await;

            let mut starts = this.log_start_resolver.lock();
            starts.pending.remove(&(key, epoch));
            match &start {
                Ok(start) => drop(starts.resolved.insert(key, (epoch, start.clone()))),
                Err(error) => tracing::error!(
                    partition = %TopicPartition::new(&*name.topic, name.partition),
                    %error,
                    "a leader without records serves no requests until it can read the object store"
                ),
            }
            start
        })
    }

    async fn read_start(
        &self,
        name: &RemotePartitionDir,
        epoch: LeaderEpoch,
    ) -> Result<Option<TieredLogStart>, RemoteStorageError> {
        let Some((_, state)) = self.states.read_newest(name).await? else { return Ok(None) };

        // Even if retention has deleted all segments, their offsets must not be reused.
        let Some(end) = state.end() else {
            return Ok((state.log_start > 0).then(|| TieredLogStart::empty(state.log_start)));
        };
        RemoteLog { state: &state, reader: &self.cache }.log_start_after(name, end, Some(epoch)).await
    }
}
