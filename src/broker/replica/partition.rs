//! This broker's replica of one partition, as leader or follower.
//!
//! The log has a single writer, guarded by a lock. Records are read through a separate handle, without that lock. The
//! same lock guards the replica's role, so an append and its effect on the high watermark are atomic:
//!
//! | role | written by | the high watermark moves |
//! |---|---|---|
//! | leader | producers ([`Partition::append`]) | when all in-sync replicas have [stored](super::durability) the records ([`isr`](super::isr)) |
//! | follower | its fetches from the leader ([`following`](super::following)) | with the leader's responses |
//!
//! Waiting requests are kept in three lists. Followers wait for the log to grow, consumers and acks=all produce requests
//! for the high watermark, and acks=1 requests for the stored or replicated end. [`reading`](super::reading) serves
//! followers and consumers.

mod append;

pub use self::append::RequiredAcks;

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::blocking::DiskMutex;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, ProducerId, Timestamp, TopicPartition, Uuid};
use strandline_log::producer_state::ProducerStateEntry;
use strandline_log::{
    AppendOptions, AppendOrigin, Log, LogConfig, LogReader, ReadError, StorageError, TieredLogStart,
    TimestampAndOffset, TxnVerificationGuard,
};
use strandline_metrics::traffic::TopicTrafficCounters;
use strandline_protocol::ErrorCode;

use super::PartitionSpec;
use super::error::LeaderHint;
use super::isr::{IsrProposal, IsrState, IsrUpdateOutcome, LeaderAndIsr, LeaderState};
use super::lost_records::RecordLoss;
use super::shared_state::{IsrChangeRequest, SharedReplicaState};
use super::throttle::ThrottledReplicaRoles;
use super::waiters::{FetchSessionPartitionWatches, PartitionWaiter, PartitionWaiters};

/// The append options for non-transactional producers.
pub(super) const NON_TRANSACTIONAL: AppendOptions =
    AppendOptions { origin: AppendOrigin::Client, guard: TxnVerificationGuard::Open, transaction_version: 0 };

/// This broker's role for a partition.
#[derive(Debug)]
pub(super) enum ReplicaRole {
    /// This broker is the leader.
    Leading(Box<LeaderState>),
    /// This broker is a follower, or the partition has no leader.
    Following,
}

/// Identifies an acks=all append that is waiting for replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingProduceAck {
    /// The high watermark at which all in-sync replicas have the append.
    pub(super) offset: Offset,
    /// The leadership period of the append. The log may have been truncated between two periods.
    pub(super) leadership_period: u32,
}

/// The log, and the role that determines who may write to it.
#[derive(Debug)]
pub(super) struct PartitionInner {
    pub(super) log: Log,
    pub(super) role: ReplicaRole,
    /// Incremented when this broker stops leading, which invalidates the appends that await replication.
    pub(super) leadership_period: u32,
    /// The high watermark at the end of the previous leadership period.
    pub(super) previous_period_high_watermark: Offset,
    /// The end of the last batch that a producer appended in this leadership period.
    pub(super) produced_end: Offset,
    /// The high watermark in the last fetch response, which can be beyond the end of a lagging follower's log.
    pub(super) leader_high_watermark: Offset,
    /// The assigned replicas and the ISR in the last metadata image.
    replicas: Vec<NodeId>,
    isr: Vec<NodeId>,
}

impl PartitionInner {
    fn stop_leading(&mut self) {
        if let ReplicaRole::Leading(leadership) = std::mem::replace(&mut self.role, ReplicaRole::Following) {
            self.previous_period_high_watermark = leadership.high_watermark();
            self.leadership_period += 1;
        }
    }
}

/// This broker's replica of a partition.
#[derive(Debug)]
pub struct Partition {
    pub(super) id: TopicPartition,
    topic_id: Uuid,
    pub(super) local_id: NodeId,
    pub(super) inner: DiskMutex<PartitionInner>,
    pub(super) reader: LogReader,
    /// Written under the lock, but atomic so that readers never wait for disk I/O.
    leader: AtomicI32,
    leader_epoch: AtomicI32,
    partition_epoch: AtomicI32,
    pub(super) high_watermark: AtomicI64,
    /// The log end offset when this broker last became the leader.
    epoch_start_offset: AtomicI64,
    /// The stored end of a log in an object store, for the upload hook, which must not wait for the lock.
    pub(super) uploaded_end: AtomicI64,
    /// Whether a request to store the log is pending, and whether a timer will make one. Both change under the lock.
    pub(super) is_store_requested: AtomicBool,
    pub(super) has_store_timer: AtomicBool,
    pub(super) weak_self: Weak<Partition>,
    /// The log end offset when the log was opened. The records before it are from earlier runs of the broker.
    pub(super) initial_end: Offset,
    /// The last leader epoch in which a damaged replica may fetch ([`repair`](super::repair)).
    pub(super) max_fetch_epoch: Mutex<Option<LeaderEpoch>>,
    min_in_sync_replicas: AtomicI32,
    /// Whether the leader's ISR is large enough to do without slow followers.
    meets_isr_floor: AtomicBool,
    throttled_as_leader: AtomicBool,
    throttled_as_follower: AtomicBool,
    /// The requests that wait for the log to grow, and the fetch sessions that watch it.
    pub(super) append_waiters: PartitionWaiters,
    pub(super) watches: FetchSessionPartitionWatches,
    /// The requests that wait for the high watermark.
    pub(super) commit_waiters: PartitionWaiters,
    /// The requests that wait for the stored end.
    pub(super) store_waiters: PartitionWaiters,
    pub(super) shared_state: Arc<SharedReplicaState>,
    /// The counters of the partition's topic, if the broker has metrics.
    traffic: Option<Arc<TopicTrafficCounters>>,
}

impl Partition {
    /// Creates the partition that `spec` describes. `high_watermark` is the checkpointed value.
    pub(super) fn new(
        spec: &PartitionSpec,
        log: Log,
        high_watermark: Offset,
        shared_state: Arc<SharedReplicaState>,
        now: Duration,
    ) -> Arc<Partition> {
        // Recovery or retention may have shortened the log since the checkpoint.
        let high_watermark = high_watermark.clamp(log.log_start_offset(), log.log_end_offset());

        let partition = Arc::new_cyclic(|weak_self| Partition {
            weak_self: weak_self.clone(),
            uploaded_end: AtomicI64::new(log.stored_end()),
            initial_end: log.log_end_offset(),
            max_fetch_epoch: Mutex::new(None),
            id: spec.id.clone(),
            topic_id: spec.topic_id,
            local_id: spec.local_id,
            reader: log.reader(),
            inner: DiskMutex::new(PartitionInner {
                log,
                role: ReplicaRole::Following,
                leadership_period: 0,
                previous_period_high_watermark: 0,
                produced_end: 0,
                leader_high_watermark: 0,
                replicas: Vec::new(),
                isr: Vec::new(),
            }),
            leader: AtomicI32::new(-1),
            leader_epoch: AtomicI32::new(-1),
            partition_epoch: AtomicI32::new(-1),
            high_watermark: AtomicI64::new(high_watermark),
            epoch_start_offset: AtomicI64::new(0),
            is_store_requested: AtomicBool::new(false),
            has_store_timer: AtomicBool::new(false),
            min_in_sync_replicas: AtomicI32::new(spec.min_in_sync_replicas),
            meets_isr_floor: AtomicBool::new(true),
            throttled_as_leader: AtomicBool::new(false),
            throttled_as_follower: AtomicBool::new(false),
            append_waiters: PartitionWaiters::default(),
            watches: FetchSessionPartitionWatches::default(),
            commit_waiters: PartitionWaiters::default(),
            store_waiters: PartitionWaiters::default(),
            traffic: shared_state.metrics.counters().map(|counters| counters.topics.for_topic(&spec.id.topic)),
            shared_state,
        });

        partition.apply(spec, now);
        partition
    }

    /// Applies the state from a new metadata image, becoming leader or follower accordingly. A state with an older
    /// epoch is ignored. `now` is a monotonic time.
    pub fn apply(&self, spec: &PartitionSpec, now: Duration) {
        let mut inner = self.inner.lock();
        if spec.leader_epoch < self.leader_epoch() || spec.partition_epoch < self.partition_epoch() {
            return;
        }

        let has_new_leader_epoch = spec.leader_epoch > self.leader_epoch();
        let has_new_state = has_new_leader_epoch || spec.partition_epoch > self.partition_epoch();
        self.min_in_sync_replicas.store(spec.min_in_sync_replicas, Ordering::Relaxed);
        self.set_throttled(spec.throttled);
        inner.replicas.clone_from(&spec.replicas);
        inner.isr.clone_from(&spec.isr);
        inner.log.set_replicated(spec.replicas.len() > 1);

        let effects = if spec.leader == spec.local_id {
            if has_new_leader_epoch {
                inner.log.assign_leader_epoch(spec.leader_epoch);
                self.record_election(&mut inner, spec);
            }

            let metadata = LeaderAndIsr {
                leader_epoch: spec.leader_epoch,
                partition_epoch: spec.partition_epoch,
                replicas: spec.replicas.clone(),
                isr: spec.isr.clone(),
                min_in_sync_replicas: spec.min_in_sync_replicas,
            };
            let eligible = &self.isr_eligibility();
            match &mut inner.role {
                ReplicaRole::Leading(leadership) => {
                    let previous_isr_size = leadership.isr_size();
                    let effects = leadership.apply_metadata(&metadata, now, eligible);
                    self.shared_state.count_isr_change(previous_isr_size, leadership.isr_size());
                    effects
                }
                ReplicaRole::Following => {
                    let high_watermark = self.high_watermark();
                    let ends = self.log_ends(&inner.log);
                    let max_lag = self.shared_state.max_lag();
                    let (leadership, effects) =
                        LeaderState::new(spec.local_id, &metadata, high_watermark, ends, max_lag, now, eligible);
                    inner.role = ReplicaRole::Leading(Box::new(leadership));
                    inner.produced_end = 0;
                    effects
                }
            }
        } else {
            inner.stop_leading();
            IsrUpdateOutcome::default()
        };

        // A reader that sees this broker as the leader must also see the start of its epoch.
        if let ReplicaRole::Leading(leadership) = &inner.role {
            self.epoch_start_offset.store(leadership.epoch_start_offset(), Ordering::Release);
        }
        self.leader.store(spec.leader, Ordering::Release);
        self.leader_epoch.store(spec.leader_epoch, Ordering::Release);
        self.partition_epoch.store(spec.partition_epoch, Ordering::Release);
        self.publish_leader_state(&inner);
        drop(inner);

        self.apply_effects(effects);
        if has_new_leader_epoch {
            // Waiting requests have an older leader epoch and must get an error.
            self.wake_all_waiters();
        }
        if has_new_state {
            // A replica that was removed from the ISR must fetch again to rejoin.
            self.wake_followers();
        }
    }

    /// Records that this replica has become the leader, and reports any committed records that it is known to be
    /// missing.
    fn record_election(&self, inner: &mut PartitionInner, spec: &PartitionSpec) {
        if spec.leader_epoch > 0 {
            let elected_at = self.shared_state.election_times.take(spec);
            inner.log.record_leader_change(elected_at.unwrap_or_else(|| self.shared_state.clock.now()));
        }

        let missing = inner.log.log_end_offset()..std::mem::take(&mut inner.leader_high_watermark);
        if !missing.is_empty() {
            tracing::error!(
                partition = %self.id,
                offsets = ?missing,
                "the new leader lacks committed records, which are lost"
            );
            self.shared_state.record_losses.record(&self.id, RecordLoss::Offsets(missing));
        }
    }

    /// Ends the partition's role as leader or follower, because it is being deleted.
    pub(super) fn retire(&self) {
        let mut inner = self.inner.lock();
        inner.stop_leading();
        self.leader.store(-1, Ordering::Release);
        drop(inner);

        self.wake_followers();
        self.wake_all_waiters();
    }

    /// Publishes the leader's high watermark and partition epoch to readers that do not take the lock.
    pub(super) fn publish_leader_state(&self, inner: &PartitionInner) {
        if let ReplicaRole::Leading(leadership) = &inner.role {
            self.high_watermark.store(leadership.high_watermark(), Ordering::Release);
            self.partition_epoch.store(leadership.partition_epoch(), Ordering::Release);
            self.meets_isr_floor.store(leadership.meets_isr_floor(), Ordering::Relaxed);
        }
    }

    /// Wakes the affected waiters and sends any ISR proposal to the controller. Call it without holding the lock,
    /// because the woken requests need it.
    pub(super) fn apply_effects(&self, effects: IsrUpdateOutcome) {
        if effects.low_watermark_changed {
            self.commit_waiters.wake_all();
        } else if effects.high_watermark_advanced {
            self.commit_waiters.wake(self.high_watermark());
        }
        if let Some(replicated_end) = effects.replicated_end {
            self.store_waiters.wake(replicated_end);
        }
        if effects.high_watermark_advanced {
            // Followers need the new high watermark to serve their own readers.
            self.wake_followers();
        }

        if let Some(IsrProposal { leader_epoch, partition_epoch, isr }) = effects.proposal {
            let id = self.id.clone();
            let topic_id = self.topic_id;
            self.shared_state.request_isr(IsrChangeRequest { id, topic_id, leader_epoch, partition_epoch, isr });
        }
    }

    /// Wakes the followers' waiting fetches.
    pub(super) fn wake_followers(&self) {
        self.append_waiters.wake_all();
        self.watches.mark();
    }

    /// Runs `action` on the leader's state, if this broker is the leader.
    fn with_leadership(&self, action: impl FnOnce(&mut LeaderState) -> IsrUpdateOutcome) {
        let mut inner = self.inner.lock();
        let ReplicaRole::Leading(leadership) = &mut inner.role else { return };
        let effects = action(leadership);
        let has_new_isr = leadership.partition_epoch() != self.partition_epoch();
        self.publish_leader_state(&inner);
        drop(inner);

        self.apply_effects(effects);
        if has_new_isr {
            // A replica that was removed from the ISR must fetch again to rejoin.
            self.wake_followers();
        }
    }

    /// Returns a function that checks whether a broker may join the ISR.
    pub(super) fn isr_eligibility(&self) -> impl Fn(NodeId, i64) -> bool + '_ {
        |node, epoch| {
            self.shared_state.is_eligible(node, epoch) && !self.is_kept_out(node) && !self.is_on_probation(node)
        }
    }

    /// Returns whether a follower must stay out of the ISR, because it is slow and the ISR does not need it.
    fn is_on_probation(&self, node: NodeId) -> bool {
        self.meets_isr_floor.load(Ordering::Relaxed) && self.shared_state.slow_followers.is_excluded(node)
    }

    /// Proposes removing lagging followers from the ISR.
    pub(super) fn shrink_isr(&self, now: Duration) {
        self.with_leadership(|leadership| {
            leadership.maybe_shrink_isr(now, self.shared_state.max_lag(), &self.isr_eligibility())
        });
    }

    /// Handles the controller's response to an ISR request.
    pub(super) fn handle_isr_response(&self, response: Result<&IsrState, ErrorCode>, now: Duration) {
        self.with_leadership(|leadership| {
            let previous_isr_size = leadership.isr_size();
            let effects = leadership.handle_isr_response(response, now, &self.isr_eligibility());
            self.shared_state.count_isr_change(previous_isr_size, leadership.isr_size());
            effects
        });
    }

    /// The topic and the partition index.
    pub fn id(&self) -> &TopicPartition {
        &self.id
    }

    /// Returns the counters of the partition's topic; `None` if the broker has no metrics.
    pub fn traffic(&self) -> Option<&Arc<TopicTrafficCounters>> {
        self.traffic.as_ref()
    }

    /// Returns a reader of the log, for reads outside the Kafka protocol. Only records before
    /// [`Partition::high_watermark`] may be read.
    pub fn log_reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// The topic id.
    pub fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    /// Returns whether this broker is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader_id() == self.local_id
    }

    /// The leader's broker id, -1 if there is none.
    pub fn leader_id(&self) -> NodeId {
        self.leader.load(Ordering::Acquire)
    }

    /// The leader epoch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch.load(Ordering::Acquire)
    }

    /// The partition epoch of the last state from the controller.
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch.load(Ordering::Acquire)
    }

    /// Returns the leader, for clients that must connect to it.
    pub fn leader_hint(&self) -> LeaderHint {
        LeaderHint { leader_id: self.leader_id(), leader_epoch: self.leader_epoch() }
    }

    /// Returns `min.insync.replicas`, the ISR size that acks=all requires.
    pub fn min_in_sync_replicas(&self) -> i32 {
        self.min_in_sync_replicas.load(Ordering::Relaxed)
    }

    /// Returns the in-sync replicas, or an empty list if this broker is not the leader.
    pub fn isr(&self) -> Vec<NodeId> {
        match &self.inner.lock().role {
            ReplicaRole::Leading(leadership) => leadership.isr().to_vec(),
            ReplicaRole::Following => Vec::new(),
        }
    }

    /// Returns whether this replica is in the ISR, according to the last metadata image.
    pub(super) fn is_in_isr(&self) -> bool {
        self.inner.lock().isr.contains(&self.local_id)
    }

    /// Returns whether the partition has no other replica.
    pub(super) fn is_sole_replica(&self) -> bool {
        self.inner.lock().replicas == [self.local_id]
    }

    /// Returns whether every assigned replica is in the ISR, and so has all records below the high watermark.
    pub(super) fn is_fully_replicated(&self) -> bool {
        let inner = self.inner.lock();
        let isr = match &inner.role {
            ReplicaRole::Leading(leadership) => leadership.isr(),
            ReplicaRole::Following => inner.isr.as_slice(),
        };
        inner.replicas.iter().all(|replica| isr.contains(replica))
    }

    /// Resumes after the records in the object store, if this broker is the leader and its log was never written. This
    /// happens after a disk loss, or when a replica is elected before it has replicated anything.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn resume_after_remote_log(&self, start: &TieredLogStart, now: Timestamp) -> Result<(), StorageError> {
        let mut inner = self.inner.lock();
        if matches!(inner.role, ReplicaRole::Following) || inner.log.log_end_offset() > 0 {
            return Ok(());
        }

        tracing::warn!(
            partition = %self.id,
            offset = start.offset,
            "the leader has no records: continuing after those in the object store"
        );
        inner.log.restart_after_remote_log(start, now)?;
        inner.log.assign_leader_epoch(self.leader_epoch());

        self.publish_stored_end(inner);
        self.wake_followers();
        Ok(())
    }

    /// Returns the high watermark: the offset after the last committed record.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Returns the last stable offset: all transactions before it are complete, and their markers are replicated.
    pub fn last_stable_offset(&self) -> Offset {
        self.reader.last_stable_below(self.high_watermark())
    }

    /// Returns the log start offset: the first offset that can be read.
    pub fn log_start_offset(&self) -> Offset {
        self.reader.log_start_offset()
    }

    /// Returns the first offset on this disk.
    pub fn local_log_start_offset(&self) -> Offset {
        self.reader.local_log_start_offset()
    }

    /// Returns the offset of the next record.
    pub fn log_end_offset(&self) -> Offset {
        self.reader.log_end_offset()
    }

    /// Returns the size of all segments in bytes.
    pub fn size(&self) -> u64 {
        self.reader.size()
    }

    /// Returns the epoch in which `offset` was or will be written, or -1 if unknown.
    pub fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        self.inner.lock().log.leader_epochs().epoch_for(offset).unwrap_or(-1)
    }

    /// Returns the largest epoch up to `epoch`, and its end offset, or (-1, -1) if there is none.
    pub fn end_offset_for(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let inner = self.inner.lock();
        let start = inner.log.log_start_offset();
        let found = inner.log.leader_epochs().end_offset_for(epoch, inner.log.log_end_offset());
        // For an epoch whose records were all deleted, return the log start offset.
        if found.epoch >= 0 && found.end_offset <= start { (epoch, start) } else { (found.epoch, found.end_offset) }
    }

    /// Returns whether a leader's high watermark has not reached the start of its epoch, so it does not yet know which
    /// records are committed.
    pub fn is_catching_up(&self) -> bool {
        self.epoch_start_offset.load(Ordering::Acquire) > self.high_watermark()
    }

    /// Returns the first record at or after `timestamp`.
    pub fn offset_for_timestamp(&self, timestamp: Timestamp) -> Result<Option<TimestampAndOffset>, ReadError> {
        self.reader.offset_for_timestamp(timestamp)
    }

    /// Returns the record with the largest timestamp.
    pub fn offset_of_max_timestamp(&self) -> Result<Option<TimestampAndOffset>, ReadError> {
        self.reader.max_timestamp_offset()
    }

    /// Advances the log start offset to `offset` (-1 for the high watermark), and returns the new log start offset.
    /// Followers catch up asynchronously (see [`Partition::low_watermark`]).
    pub fn delete_records(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        let mut inner = self.inner.lock();
        if !matches!(inner.role, ReplicaRole::Leading(_)) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let high_watermark = self.high_watermark();
        if inner.log.config().compact && !inner.log.config().delete {
            return Err(ErrorCode::POLICY_VIOLATION);
        }

        let offset = if offset == -1 { high_watermark } else { offset };
        if offset > high_watermark || offset < 0 {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }

        let log_start_advanced = inner.log.delete_records(offset);
        let log_start = inner.log.log_start_offset();
        if log_start_advanced
            && matches!(&inner.role, ReplicaRole::Leading(leadership) if !leadership.is_sole_replica())
        {
            self.shared_state.note_log_start();
        }
        drop(inner);

        if log_start_advanced {
            // Followers must get the new log start offset.
            self.wake_followers();
        }
        Ok(log_start)
    }

    /// Returns the smallest log start offset among the replicas on live brokers.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if this broker is not the leader.
    pub fn low_watermark(&self) -> Result<Offset, ErrorCode> {
        let inner = self.inner.lock();
        let ReplicaRole::Leading(leadership) = &inner.role else { return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        let is_live = |node| self.shared_state.is_eligible(node, -1);
        Ok(leadership.low_watermark(inner.log.log_start_offset(), is_live))
    }

    /// Registers `waiter` to be woken when the low watermark or the leader may have changed.
    pub fn wait_for_low_watermark(&self, waiter: &Arc<PartitionWaiter>) {
        self.commit_waiters.add(waiter, Offset::MAX);
    }

    /// Returns the state of the known producers.
    pub fn producers(&self) -> Vec<(ProducerId, ProducerStateEntry)> {
        let inner = self.inner.lock();
        inner.log.producers().describe().into_iter().map(|(id, entry)| (id, entry.clone())).collect()
    }

    /// Applies a new configuration. Returns whether the partition is or was throttled.
    pub fn reconfigure(&self, config: LogConfig, min_in_sync_replicas: i32, throttled: ThrottledReplicaRoles) -> bool {
        self.min_in_sync_replicas.store(min_in_sync_replicas, Ordering::Relaxed);
        let mut inner = self.inner.lock();
        inner.log.set_config(config);
        // A timer for an earlier `flush.ms` must not delay a shorter one.
        self.has_store_timer.store(false, Ordering::Relaxed);
        self.publish_stored_end(inner);

        self.with_leadership(|leadership| {
            leadership.set_min_in_sync_replicas(min_in_sync_replicas, &self.isr_eligibility())
        });

        let previous = ThrottledReplicaRoles {
            as_leader: self.is_throttled_as_leader(),
            as_follower: self.is_throttled_as_follower(),
        };
        self.set_throttled(throttled);
        if previous.as_leader {
            // The throttle may have been lifted or its rate raised, so delayed fetches must check again.
            self.wake_followers();
        }
        [previous, throttled].iter().any(|throttled| *throttled != ThrottledReplicaRoles::default())
    }

    fn set_throttled(&self, throttled: ThrottledReplicaRoles) {
        self.throttled_as_leader.store(throttled.as_leader, Ordering::Relaxed);
        self.throttled_as_follower.store(throttled.as_follower, Ordering::Relaxed);
    }

    /// Returns whether fetches from followers count against the leader's quota.
    pub fn is_throttled_as_leader(&self) -> bool {
        self.throttled_as_leader.load(Ordering::Relaxed)
    }

    /// Returns whether this follower's fetches count against the follower's quota.
    pub(super) fn is_throttled_as_follower(&self) -> bool {
        self.throttled_as_follower.load(Ordering::Relaxed)
    }

    /// Returns whether the log is closed to writes, because the topic was deleted or the broker is shutting down.
    pub fn is_closed(&self) -> bool {
        self.inner.lock().log.is_closed()
    }

    /// Runs `action` on the locked log. Used by periodic tasks and at shutdown.
    pub fn with_log<R>(&self, action: impl FnOnce(&mut Log) -> R) -> R {
        action(&mut self.inner.lock().log)
    }
}
