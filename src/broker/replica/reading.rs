//! Reads from a partition: consumers read up to the high watermark, followers up to the end of the log.
//!
//! A fetch may carry the client's current leader epoch, and is rejected if it differs from this broker's. A fetch may
//! also carry the epoch of the client's last record. If the client has records beyond the end of that epoch, they never
//! reached this leader, so the response returns the epoch's end offset and the client must truncate to it.
//!
//! A follower's fetch offset shows how far it has replicated. That progress is recorded before the read, so the
//! response already carries the resulting high watermark.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset};
use strandline_log::leader_epoch::LeaderEpochEnd;
use strandline_log::{AbortedTxn, Log, ReadError};

use super::error::FetchError;
use super::isr::FollowerFetch;
use super::partition::{Partition, ReplicaRole};
use super::waiters::{FetchSessionPartitionWatch, PartitionWaiter};

/// The parameters of a fetch for one partition.
#[derive(Debug, Clone, Copy)]
pub struct PartitionReadParams {
    /// The next offset that the client needs.
    pub offset: Offset,
    /// The client's current leader epoch, -1 if it sent none.
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the client's last record, -1 if it sent none.
    pub last_fetched_epoch: LeaderEpoch,
    /// The maximum number of bytes.
    pub max_bytes: usize,
    /// Whether to return the first batch even if it exceeds `max_bytes`.
    pub min_one: bool,
    /// Whether to stop at the first open transaction.
    pub read_committed: bool,
}

/// The state of the follower that sent a fetch.
#[derive(Debug, Clone, Copy)]
pub struct FetchRequestReplicaState {
    /// The follower's broker ID.
    pub node: NodeId,
    /// The follower's broker epoch, or -1 if it sent none.
    pub broker_epoch: i64,
    /// The follower's log start offset.
    pub log_start_offset: Offset,
}

/// The result of a fetch.
#[derive(Debug, Clone)]
pub struct FetchResult {
    /// Complete batches, memory-mapped from the segment.
    pub records: Bytes,
    /// Whether more batches are already available. If so, waiting would not make this response larger.
    pub has_more: bool,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The last stable offset.
    pub last_stable_offset: Offset,
    /// The log start offset.
    pub log_start_offset: Offset,
    /// The end of the client's last epoch on this broker, if the client has records beyond it.
    pub diverging_epoch: Option<LeaderEpochEnd>,
    /// The aborted transactions that overlap `records`. Empty unless the fetch is read_committed.
    pub aborted: Vec<AbortedTxn>,
    /// Whether the fetching follower is in sync. Always true for other clients.
    pub is_in_sync: bool,
    /// Whether the requested records are only in the object store.
    pub is_remote: bool,
}

impl Partition {
    /// Serves a consumer fetch on the leader, reading up to the high watermark, or the last stable offset for
    /// read_committed.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn fetch(&self, params: PartitionReadParams) -> Result<FetchResult, FetchError> {
        self.check_leader_epoch(params.current_leader_epoch)?;
        self.check_leader()?;
        self.fetch_committed(params)
    }

    /// Like [`Partition::fetch`], but also works on a follower, which reads up to its own high watermark.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn fetch_nearby(&self, params: PartitionReadParams) -> Result<FetchResult, FetchError> {
        self.check_leader_epoch(params.current_leader_epoch)?;
        self.fetch_committed(params)
    }

    fn fetch_committed(&self, params: PartitionReadParams) -> Result<FetchResult, FetchError> {
        if self.may_have_diverged(&params)
            && let Some(end) = self.diverging_epoch(&self.inner.lock().log, &params)?
        {
            return Ok(FetchResult { diverging_epoch: Some(end), ..self.empty_result() });
        }

        let upper_bound = if params.read_committed { self.last_stable_offset() } else { self.high_watermark() };
        match self.read(params, upper_bound) {
            Err(FetchError::Tiered(_)) => Ok(FetchResult { is_remote: true, ..self.empty_result() }),
            result => result,
        }
    }

    /// Reads the records that a follower needs, up to the end of the log, and records the follower's progress. `now` is
    /// the time of a monotonic clock.
    ///
    /// # Errors
    /// [`FetchError`]. Progress is not recorded for a rejected request, but stays recorded if the read itself fails.
    pub fn fetch_as_replica(
        &self,
        replica: FetchRequestReplicaState,
        params: PartitionReadParams,
        now: Duration,
    ) -> Result<FetchResult, FetchError> {
        self.check_leader_epoch(params.current_leader_epoch)?;
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let ReplicaRole::Leading(leadership) = &mut inner.role else {
            return Err(FetchError::NotLeader(self.leader_hint()));
        };

        let not_replica = FetchError::NotReplica { node: replica.node, has_epoch: params.current_leader_epoch >= 0 };
        if !leadership.is_follower(replica.node) {
            return Err(not_replica);
        }

        if self.may_have_diverged(&params)
            && let Some(end) = self.diverging_epoch(&inner.log, &params)?
        {
            return Ok(FetchResult { diverging_epoch: Some(end), ..self.empty_result() });
        }

        let log_start_offset = inner.log.log_start_offset();
        let log_end_offset = inner.log.log_end_offset();
        if params.offset < log_start_offset || params.offset > log_end_offset {
            let offset = params.offset;
            return Err(ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset }.into());
        }
        // A follower does not replicate records that exist only in the object store. It restarts its log after them.
        if self.is_remote(params.offset) {
            return Err(FetchError::Tiered(params.offset));
        }

        let fetch = FollowerFetch {
            node: replica.node,
            broker_epoch: replica.broker_epoch,
            offset: params.offset,
            log_start: replica.log_start_offset,
        };
        let effects = leadership.handle_fetch(fetch, now, &self.isr_eligibility()).ok_or(not_replica)?;
        let is_in_sync = leadership.is_in_sync(replica.node);
        self.publish_leader_state(inner);
        drop(guard);

        self.apply_effects(effects);
        Ok(FetchResult { is_in_sync, ..self.read(params, Offset::MAX)? })
    }

    /// Like [`Partition::fetch_as_replica`], for retrying a delayed fetch whose progress was already recorded.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn fetch_again_as_replica(&self, node: NodeId, params: PartitionReadParams) -> Result<FetchResult, FetchError> {
        self.check_leader_epoch(params.current_leader_epoch)?;
        self.check_leader()?;
        if self.may_have_diverged(&params)
            && let Some(end) = self.diverging_epoch(&self.inner.lock().log, &params)?
        {
            return Ok(FetchResult { diverging_epoch: Some(end), ..self.empty_result() });
        }
        Ok(FetchResult { is_in_sync: self.is_in_sync(node), ..self.read(params, Offset::MAX)? })
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        matches!(&self.inner.lock().role, ReplicaRole::Leading(leadership) if leadership.is_in_sync(node))
    }

    /// Returns whether the record at `offset` is in the object store, and not on this disk.
    pub fn is_remote(&self, offset: Offset) -> bool {
        offset < self.local_log_start_offset() && offset >= self.log_start_offset()
    }

    /// Returns whether the first records are in the object store, and not on this disk.
    pub fn has_remote_records(&self) -> bool {
        self.reader.has_remote_records()
    }

    /// Returns the time until which a follower is throttled, or `None` if it may receive records now. A follower is
    /// throttled if it is out of sync, the partition is throttled, and the leader's quota is exceeded. `now` is a
    /// monotonic time.
    pub fn withheld_from(&self, node: NodeId, now: Duration) -> Option<Duration> {
        if !self.is_throttled_as_leader() {
            return None;
        }
        let free_at = self.shared_state.throttles.leader.free_at(now)?;
        (!self.is_in_sync(node)).then_some(free_at)
    }

    /// Returns the preferred read replica for `offset`: the most up-to-date in-sync follower that is `near` the
    /// consumer. Returns `None` if this broker is not the leader, or no such follower has the offset.
    pub fn nearest(&self, offset: Offset, near: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let inner = self.inner.lock();
        let ReplicaRole::Leading(leadership) = &inner.role else { return None };
        let near = leadership.in_sync_followers_with(offset).filter(|follower| near(follower.node));
        near.max_by_key(|follower| (follower.log_end, follower.last_caught_up)).map(|follower| follower.node)
    }

    /// Registers `waiter` to be woken when the high watermark rises.
    pub fn wait_with(&self, waiter: &Arc<PartitionWaiter>) {
        self.commit_waiters.add(waiter, self.high_watermark() + 1);
    }

    /// Returns a counter that changes on every event relevant to a waiting consumer, such as a new high watermark or
    /// leader.
    pub fn commit_version(&self) -> u64 {
        self.commit_waiters.version()
    }

    /// Returns [`Partition::commit_version`], and registers `waiter` to be woken when it changes.
    pub fn wait_for_next_version(&self, waiter: &Arc<PartitionWaiter>) -> u64 {
        self.commit_waiters.add(waiter, Offset::MIN)
    }

    /// Registers `waiter` to be woken when a follower's fetch may return new data or state.
    pub fn wait_as_replica(&self, waiter: &Arc<PartitionWaiter>) {
        self.append_waiters.add(waiter, 0);
    }

    /// Registers `watch` to be marked whenever a follower's fetch may return new data or state.
    pub fn watch_as_replica(&self, watch: &Arc<FetchSessionPartitionWatch>) {
        self.watches.add(watch);
    }

    /// Returns an error if a client's leader epoch is not the current one. Any negative epoch is accepted.
    ///
    /// # Errors
    /// [`FetchError::LeaderEpoch`].
    pub fn check_leader_epoch(&self, requested: LeaderEpoch) -> Result<(), FetchError> {
        if requested < 0 || requested == self.leader_epoch() {
            return Ok(());
        }
        Err(FetchError::LeaderEpoch { requested, hint: self.leader_hint() })
    }

    /// Returns an error if this broker is not the leader.
    ///
    /// # Errors
    /// [`FetchError::NotLeader`].
    pub fn check_leader(&self) -> Result<(), FetchError> {
        if self.is_leader() { Ok(()) } else { Err(FetchError::NotLeader(self.leader_hint())) }
    }

    /// Returns whether the client's last record is from an epoch other than the current one. A client with a record
    /// from the current epoch cannot have diverged.
    fn may_have_diverged(&self, params: &PartitionReadParams) -> bool {
        params.last_fetched_epoch >= 0 && params.last_fetched_epoch != self.leader_epoch()
    }

    /// Returns the diverging epoch and its end offset, if the client has records that this log does not.
    fn diverging_epoch(&self, log: &Log, params: &PartitionReadParams) -> Result<Option<LeaderEpochEnd>, FetchError> {
        let log_start_offset = log.log_start_offset();
        let log_end_offset = log.log_end_offset();
        let end = log.leader_epochs().end_offset_for(params.last_fetched_epoch, log_end_offset);
        if end.epoch < 0 || end.end_offset < 0 {
            return Err(FetchError::UnknownEpoch(params.last_fetched_epoch));
        }
        if params.offset < log_start_offset {
            let offset = params.offset;
            return Err(ReadError::OffsetOutOfRange { offset, log_start_offset, log_end_offset }.into());
        }
        Ok((end.epoch < params.last_fetched_epoch || end.end_offset < params.offset).then_some(end))
    }

    fn empty_result(&self) -> FetchResult {
        FetchResult {
            records: Bytes::new(),
            has_more: false,
            high_watermark: self.high_watermark(),
            last_stable_offset: self.last_stable_offset(),
            log_start_offset: self.log_start_offset(),
            diverging_epoch: None,
            aborted: Vec::new(),
            is_in_sync: true,
            is_remote: false,
        }
    }

    fn read(&self, params: PartitionReadParams, upper_bound: Offset) -> Result<FetchResult, FetchError> {
        let empty_result = self.empty_result();
        let read = self.reader.read(params.offset, params.max_bytes, upper_bound, params.min_one);
        let read = read.map_err(|error| self.fetch_error(error, params.offset))?;

        let aborted = if params.read_committed { read.aborted_transactions() } else { Vec::new() };
        Ok(FetchResult { records: read.records, has_more: read.has_more, aborted, ..empty_result })
    }

    fn fetch_error(&self, error: ReadError, offset: Offset) -> FetchError {
        match error {
            // A check before the read would miss a segment that local retention removes in between.
            ReadError::OffsetOutOfRange { .. } if self.is_remote(offset) => FetchError::Tiered(offset),
            ReadError::Corrupt { .. } if self.is_sole_replica() => FetchError::Unrepairable(error),
            error => error.into(),
        }
    }
}
