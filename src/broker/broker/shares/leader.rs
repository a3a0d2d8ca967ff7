//! A share partition that this broker leads: its state machine, its log, and the fetches waiting for records.
//!
//! State changes are written to the share coordinator immediately. If the coordinator is local and unreplicated, the
//! write completes synchronously, and no task needs to be spawned.
//!
//! Waiting fetches are served in FIFO order. Only the first fetch watches the log, and it wakes the next fetch when it
//! leaves the queue, with or without records. New records therefore wake one member rather than all.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::noop_waker_ref;
use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_config::{ConfigValues, share};
use strandline_coordinator::PendingRequestId;
use strandline_coordinator::share::SharePartitionKey;
use strandline_coordinator::share::partition::acknowledge::ShareAcknowledgement;
use strandline_coordinator::share::partition::acquire::{AcquiredOffsetRange, ShareAcquireLimit, ShareFetchBatchInfo};
use strandline_coordinator::share::partition::{
    DeadLetterRange, MemberId, SharePartition, SharePartitionConfig, SharePartitionEffects, ShareStateChange,
};
use strandline_coordinator::share::records::ShareUpdate;
use strandline_log::AbortedTxn;
use strandline_metadata::plan;
use strandline_protocol::ErrorCode;
use strandline_record::{RecordBatchIter, batches};
use strandline_replica::{Partition, PartitionReadParams, PartitionWaiter};
use tokio::sync::{Notify, oneshot};

use super::SharePartitionManager;
use crate::coordinators::LoadedShareState;
use crate::fetching::excerpt;
use crate::tiered::{RemoteFetch, RemoteRecords, RemoteSegments};

/// The maximum number of attempts per share coordinator request before members get an error.
const MAX_ATTEMPTS: usize = 8;
/// The backoff after a state change could not be persisted.
const FAILED_WRITE_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum number of log reads per acquisition, when reads return only batches that cannot be delivered.
const MAX_READS: usize = 16;

/// A share partition that this broker leads.
#[derive(Debug)]
pub(crate) struct SharePartitionLeader {
    pub(crate) key: SharePartitionKey,
    pub(crate) partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    state_epoch: i32,
    manager: Weak<SharePartitionManager>,
    state: Mutex<ShareLeaderState>,
    /// The fetches waiting for records, in arrival order.
    waiting_fetches: Mutex<VecDeque<Weak<PartitionWaiter>>>,
    next_request_id: AtomicU64,
    deadline: Notify,
    /// Set when no member reads this share partition any more. It closes once its state is persisted.
    is_retired: AtomicBool,
    has_ended: AtomicBool,
    ended: Notify,
    /// Held while dead letters are written, to keep them in order.
    pub(super) dead_letter_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct ShareLeaderState {
    machine: SharePartition,
    pending_replies: HashMap<PendingRequestId, oneshot::Sender<Result<(), ErrorCode>>>,
    read_committed: bool,
    /// The version of the group configs that the state machine is using.
    config_version: u64,
}

/// Records read from the object store.
pub(crate) struct RemoteRecordReader {
    /// The offset at which the read started.
    offset: Offset,
    records: RemoteRecords,
}

/// Records that are locked for a member.
#[derive(Debug)]
pub(crate) struct AcquiredBatches {
    /// Batches that may also contain records not acquired by this member.
    pub(crate) records: Bytes,
    pub(crate) ranges: Vec<AcquiredOffsetRange>,
}

impl AcquiredBatches {
    /// Replaces a single large batch, of which few records were acquired, with an excerpt.
    fn shortened(self) -> AcquiredBatches {
        let (Some(first), Some(last)) = (self.ranges.first(), self.ranges.last()) else { return self };
        if batches(&self.records).nth(1).is_some() {
            return self;
        }
        match excerpt::of_first_batch(&self.records, first.first..last.last + 1, usize::MAX) {
            Some(records) => AcquiredBatches { records, ..self },
            None => self,
        }
    }
}

impl SharePartitionLeader {
    /// Loads the state of a share partition.
    pub(super) async fn load(
        shares: &Arc<SharePartitionManager>,
        key: &SharePartitionKey,
        partition: Arc<Partition>,
        leader_epoch: LeaderEpoch,
    ) -> Result<Arc<SharePartitionLeader>, ErrorCode> {
        let states = &shares.persister;
        let LoadedShareState { state_epoch, start_offset, batches } =
            states.with_retries(MAX_ATTEMPTS, || states.read(key, leader_epoch)).await?;

        let has_stored_start = start_offset >= 0;
        // If the coordinator has stored no start offset, the leader must choose it.
        let start_offset =
            if has_stored_start { start_offset } else { shares.groups.share_rpcs.first_offset(key).await? };

        let config_version = shares.persister.config_version();
        let values = shares.group_values(&key.group_id);
        let (machine, effects) = SharePartition::load(
            shares.rules(&values),
            start_offset.max(partition.log_start_offset()),
            has_stored_start,
            batches,
        );

        let state = ShareLeaderState {
            machine,
            pending_replies: HashMap::new(),
            read_committed: reads_committed(&values),
            config_version,
        };
        let leader = Arc::new(SharePartitionLeader {
            key: key.clone(),
            partition,
            leader_epoch,
            state_epoch,
            manager: Arc::downgrade(shares),
            state: Mutex::new(state),
            waiting_fetches: Mutex::default(),
            next_request_id: AtomicU64::new(0),
            deadline: Notify::new(),
            is_retired: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            ended: Notify::new(),
            dead_letter_lock: tokio::sync::Mutex::default(),
        });

        shares.node.shutdown.spawn(leader.clone().expire_locks(shares.clone()));
        leader.apply_effects(effects);
        Ok(leader)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Closes the share partition, for example because another broker leads it or its state was replaced.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.ended.notify_one();
        // Dropping the senders makes the waiting requests report a leader change.
        self.state.lock().pending_replies.clear();
        let queue = std::mem::take(&mut *self.waiting_fetches.lock());
        queue.iter().filter_map(Weak::upgrade).for_each(|waiter| waiter.wake());
    }

    /// Closes the share partition as soon as its state is persisted.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.end_if_retired();
    }

    fn end_if_retired(&self) {
        if self.is_retired.load(Ordering::Acquire) && self.state.lock().machine.is_idle() {
            self.end();
        }
    }

    /// Returns how long records are locked, in milliseconds.
    pub(crate) fn lock_ms(&self) -> i64 {
        self.state.lock().machine.lock_ms()
    }

    /// Returns how many records members have locked.
    pub(super) fn locked_record_count(&self) -> i64 {
        self.state.lock().machine.locked_count()
    }

    /// Releases the records of a member.
    pub(super) fn release(self: &Arc<Self>, member_id: &str) {
        self.run(|machine, _| machine.release(member_id));
    }

    /// Applies acknowledgements, and waits until they are persisted in the share coordinator's log.
    pub(crate) async fn acknowledge(
        self: &Arc<Self>,
        member_id: &str,
        acknowledgements: &[ShareAcknowledgement],
    ) -> Result<(), ErrorCode> {
        let token = PendingRequestId(self.next_request_id.fetch_add(1, Ordering::Relaxed));
        let (sender, receiver) = oneshot::channel();
        if self.has_ended() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        self.state.lock().pending_replies.insert(token, sender);
        self.run(|machine, now| machine.acknowledge(token, member_id, acknowledgements, now));
        receiver.await.unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))
    }

    /// Reads the next records if they exist only in the object store. The result is empty if the store is slow.
    ///
    /// # Errors
    /// The errors of [`RemoteSegments::fetch`].
    pub(super) async fn read_remote(
        &self,
        remote_segments: &RemoteSegments,
        max_bytes: usize,
    ) -> Result<Option<RemoteRecordReader>, ErrorCode> {
        let (offset, read_committed) = {
            let mut state = self.state.lock();
            (state.machine.next_offset(), state.read_committed)
        };
        let Some(offset) = offset.filter(|offset| self.partition.is_remote(*offset)) else { return Ok(None) };
        let records = remote_segments.fetch(&self.partition, RemoteFetch { offset, max_bytes, read_committed }).await?;
        Ok(Some(RemoteRecordReader { offset, records }))
    }

    /// Acquires records for a member, using `remote` if it starts at the next offset. Returns `None` if there are no
    /// records, or fewer than `min_bytes`.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        member: &MemberId,
        limit: ShareAcquireLimit,
        min_bytes: usize,
        max_bytes: usize,
        remote: Option<RemoteRecordReader>,
    ) -> Result<Option<AcquiredBatches>, ErrorCode> {
        self.partition.check_leader().map_err(|error| error.code())?;
        if self.has_ended() || self.partition.leader_epoch() != self.leader_epoch {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        // A member is reading again, so cancel any pending unload, and reload the group's configs if they have changed.
        self.is_retired.store(false, Ordering::Release);
        self.refresh();
        let log_start = self.partition.log_start_offset();
        if log_start > self.state.lock().machine.start() {
            self.run(|machine, _| machine.on_log_start(log_start));
        }

        let Some(shares) = self.manager.upgrade() else { return Ok(None) };
        let now = shares.node.clock.now();
        let mut state = self.state.lock();
        let previous_deadline = state.machine.next_deadline();
        let mut acquired = None;

        // A read may yield nothing to acquire, such as only markers or aborted records, so several may be needed.
        for _ in 0..MAX_READS {
            let Some(offset) = state.machine.next_offset() else { break };
            let read_params = PartitionReadParams {
                offset,
                current_leader_epoch: -1,
                last_fetched_epoch: -1,
                max_bytes,
                min_one: true,
                read_committed: state.read_committed,
            };

            let (records, has_more, aborted) = match remote.as_ref().filter(|remote| remote.offset == offset) {
                Some(remote) => (remote.records.records.clone(), true, remote.records.aborted.clone()),
                None => {
                    let fetched = self.partition.fetch(read_params).map_err(|error| error.code())?;
                    (fetched.records, fetched.has_more, fetched.aborted)
                }
            };
            if records.is_empty() || (records.len() < min_bytes && !has_more) {
                break;
            }

            let mut batches = ShareFetchBatchIter::new(&records, aborted);
            let ranges = state.machine.acquire(member, limit, offset, &mut batches, now);
            if let (Some(first), Some(last)) = (ranges.first(), ranges.last()) {
                acquired = Some(AcquiredBatches { records: batches.slice(first.first, last.last), ranges });
                break;
            }
        }

        if state.machine.next_deadline() != previous_deadline {
            self.deadline.notify_one();
        }
        // Building an excerpt may decompress a batch, so other members must not wait for it.
        drop(state);
        Ok(acquired.map(AcquiredBatches::shortened))
    }

    /// Reloads the group's configs if they have changed.
    fn refresh(&self) {
        let Some(shares) = self.manager.upgrade() else { return };

        let version = shares.persister.config_version();
        if self.state.lock().config_version != version {
            let values = shares.group_values(&self.key.group_id);
            let rules = shares.rules(&values);
            let mut state = self.state.lock();
            state.machine.set_rules(rules);
            state.read_committed = reads_committed(&values);
            state.config_version = version;
        }
    }

    /// Adds a fetch to the wait queue, unless it is already queued. The first fetch in the queue watches the log.
    pub(super) fn enqueue_waiter(&self, waiter: &Arc<PartitionWaiter>) {
        let mut queue = self.waiting_fetches.lock();
        let is_this_waiter = |known: &Weak<PartitionWaiter>| known.as_ptr() == Arc::as_ptr(waiter);
        while queue.front().is_some_and(|first| !is_this_waiter(first) && first.strong_count() == 0) {
            queue.pop_front();
        }

        if !queue.iter().any(is_this_waiter) {
            queue.push_back(Arc::downgrade(waiter));
        }
        if queue.front().is_some_and(is_this_waiter) {
            self.partition.wait_with(waiter);
        }
    }

    /// Removes a fetch from the wait queue. If it was first, wakes the next fetch.
    pub(super) fn dequeue_waiter(&self, waiter: &Arc<PartitionWaiter>) {
        let next = {
            let mut queue = self.waiting_fetches.lock();
            let was_first = queue.front().is_some_and(|first| first.as_ptr() == Arc::as_ptr(waiter));
            queue.retain(|known| known.as_ptr() != Arc::as_ptr(waiter) && known.strong_count() > 0);
            if was_first { queue.front().and_then(Weak::upgrade) } else { None }
        };
        if let Some(next) = next {
            next.wake();
        }
    }

    /// Wakes the first waiting fetch if a record is available.
    fn wake_first_waiter(&self) {
        let Some(first) = self.waiting_fetches.lock().iter().find_map(Weak::upgrade) else { return };
        let next = self.state.lock().machine.next_offset();
        if next.is_some_and(|offset| offset < self.partition.high_watermark()) {
            first.wake();
        }
    }

    /// Runs `work` on the state machine under the lock, and executes the resulting effects after releasing it.
    pub(super) fn run(self: &Arc<Self>, work: impl FnOnce(&mut SharePartition, Timestamp) -> SharePartitionEffects) {
        let Some(shares) = self.manager.upgrade() else { return };
        let now = shares.node.clock.now();

        let effects = {
            let mut state = self.state.lock();
            let previous_deadline = state.machine.next_deadline();
            let effects = work(&mut state.machine, now);
            shares.given_up.add(&self.key, state.machine.take_given_up());
            if state.machine.next_deadline() != previous_deadline {
                self.deadline.notify_one();
            }
            effects
        };
        self.apply_effects(effects);
    }

    /// Executes the state machine's effects, and any further effects that they cause.
    fn apply_effects(self: &Arc<Self>, mut effects: SharePartitionEffects) {
        loop {
            if self.has_ended() {
                return;
            }
            {
                let mut state = self.state.lock();
                for (token, reply) in effects.replies {
                    if let Some(sender) = state.pending_replies.remove(&token) {
                        // The request may have been dropped.
                        let _ = sender.send(reply);
                    }
                }
            }

            if !effects.dead_letters.is_empty() {
                self.spawn_dead_letter_writes(effects.dead_letters);
            }

            let Some(change) = effects.write else { break };
            let mut writing = Box::pin(self.clone().persist_change(change));
            // The write often completes immediately.
            match writing.as_mut().poll(&mut Context::from_waker(noop_waker_ref())) {
                Poll::Ready(result) => effects = self.handle_write_result(result),
                Poll::Pending => {
                    let leader = self.clone();
                    if let Some(shares) = self.manager.upgrade() {
                        shares.node.shutdown.spawn(async move {
                            let result = writing.await;
                            let effects = leader.handle_write_result(result);
                            leader.apply_effects(effects);
                        });
                    }
                    return;
                }
            }
        }

        self.wake_first_waiter();
        self.end_if_retired();
    }

    fn handle_write_result(&self, result: Result<(), ErrorCode>) -> SharePartitionEffects {
        let now = self.manager.upgrade().map_or(0, |shares| shares.node.clock.now());
        self.state.lock().machine.on_written(result, now)
    }

    /// Writes a state change to the share coordinator. Unloads this share partition if its state has been superseded.
    async fn persist_change(self: Arc<Self>, change: ShareStateChange) -> Result<(), ErrorCode> {
        let Some(shares) = self.manager.upgrade() else { return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        let ShareStateChange { start_offset, completed_count, batches } = change;
        let update = ShareUpdate { leader_epoch: self.leader_epoch, start_offset, completed_count, batches };
        let states = &shares.persister;

        let written = states.with_retries(MAX_ATTEMPTS, || states.write(&self.key, self.state_epoch, &update)).await;
        match written {
            Ok(()) => Ok(()),
            // The state was replaced or deleted, or another broker leads the partition. The next fetch reloads the
            // state.
            Err(
                code @ (ErrorCode::FENCED_LEADER_EPOCH
                | ErrorCode::FENCED_STATE_EPOCH
                | ErrorCode::INVALID_REQUEST
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            ) => {
                tracing::info!(
                    %code,
                    group = self.key.group_id,
                    partition = %self.partition.id(),
                    "a share partition has a new state"
                );
                self.end();
                Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
            }
            Err(code) => {
                tracing::warn!(
                    %code,
                    group = self.key.group_id,
                    partition = %self.partition.id(),
                    "could not store the state of a share partition"
                );
                // Back off, because the next write starts immediately and may fail just as fast. After a shutdown, the
                // next leader resumes from the persisted state.
                let backoff = shares.node.socket_clock.sleep(FAILED_WRITE_BACKOFF);
                if shares.node.shutdown.unless_begun(backoff).await.is_none() {
                    self.end();
                }
                Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
        }
    }

    fn spawn_dead_letter_writes(self: &Arc<Self>, letters: Vec<DeadLetterRange>) {
        let Some(shares) = self.manager.upgrade() else { return };
        let leader = self.clone();
        shares.node.shutdown.clone().spawn(async move {
            let _write_guard = leader.dead_letter_lock.lock().await;
            for range in letters {
                tokio::select! {
                    () = shares.write_dead_letters(&leader, range) => {
                        leader.run(|machine, _| machine.on_dead_letters_written(range))
                    }
                    () = shares.node.shutdown.begun() => return,
                }
            }
        });
    }

    /// Expires record locks as their deadlines pass.
    async fn expire_locks(self: Arc<Self>, shares: Arc<SharePartitionManager>) {
        let clock = shares.node.clock.clone();
        let shutdown = shares.node.shutdown.clone();
        drop(shares);

        // A test's manual clock does not advance while a guard is held. Each guard is released only after the next
        // timer is set, so that no deadline is skipped.
        let mut clock_guard = None;
        while !self.has_ended() {
            let next_timer = self.state.lock().machine.next_deadline().map(|deadline| {
                let remaining_ms = u64::try_from(deadline - clock.now()).unwrap_or(0);
                clock.turn(Duration::from_millis(remaining_ms))
            });
            drop(clock_guard);

            let due = async {
                match next_timer {
                    Some(next_timer) => next_timer.await,
                    None => std::future::pending().await,
                }
            };
            clock_guard = tokio::select! {
                clock_guard = due => {
                    self.run(SharePartition::on_time);
                    Some(clock_guard)
                }
                () = self.deadline.notified() => None,
                () = self.ended.notified() => return,
                () = shutdown.begun() => return,
            };
        }
    }
}

impl SharePartitionManager {
    /// Returns a group's record lock duration, in milliseconds.
    pub(crate) fn lock_ms(&self, group_id: &str) -> i64 {
        share::time(&self.group_values(group_id), share::GROUP_RECORD_LOCK_DURATION_MS)
    }

    pub(super) fn group_values(&self, group_id: &str) -> ConfigValues {
        self.partitions.metadata.read(|image| plan::group_values(image, &self.node.values(), group_id))
    }

    /// Returns the group's dead-letter topic, if one is configured and `share.version` supports it.
    pub(super) fn dead_letter_topic(&self, values: &ConfigValues) -> Option<String> {
        let level = self.partitions.metadata.read(|image| plan::served_level(image, plan::SHARE_FEATURE));
        Some(values.get(share::DEAD_LETTER_TOPIC)).filter(|name| level >= 2 && !name.is_empty())
    }

    fn rules(&self, values: &ConfigValues) -> SharePartitionConfig {
        SharePartitionConfig {
            lock_ms: share::time(values, share::GROUP_RECORD_LOCK_DURATION_MS),
            delivery_limit: i16::try_from(share::count(values, share::GROUP_DELIVERY_COUNT_LIMIT)).unwrap_or(i16::MAX),
            max_locks: share::count(values, share::GROUP_PARTITION_MAX_RECORD_LOCKS).into(),
            may_renew: values.get(share::RENEW_ACKNOWLEDGE_ENABLE),
            has_dead_letters: self.dead_letter_topic(values).is_some(),
        }
    }
}

fn reads_committed(values: &ConfigValues) -> bool {
    values.get(share::ISOLATION_LEVEL) == "read_committed"
}

struct SeenBatch {
    last_offset: Offset,
    end_position: usize,
}

/// Iterates over the batches of a log read, recording their byte positions.
struct ShareFetchBatchIter<'a> {
    records: &'a Bytes,
    batches: RecordBatchIter<'a>,
    aborted: Vec<AbortedTxn>,
    /// The batches visited so far.
    seen_batches: Vec<SeenBatch>,
}

impl<'a> ShareFetchBatchIter<'a> {
    fn new(records: &'a Bytes, aborted: Vec<AbortedTxn>) -> ShareFetchBatchIter<'a> {
        ShareFetchBatchIter { records, batches: batches(records), aborted, seen_batches: Vec::new() }
    }

    /// Returns the batches that contain the offsets `first` to `last`.
    fn slice(&self, first: Offset, last: Offset) -> Bytes {
        let before = self.seen_batches.iter().take_while(|batch| batch.last_offset < first).last();
        let begin = before.map_or(0, |batch| batch.end_position);
        let end = self
            .seen_batches
            .iter()
            .find(|batch| batch.last_offset >= last)
            .map_or(self.records.len(), |batch| batch.end_position);
        self.records.slice(begin..end)
    }
}

impl Iterator for &mut ShareFetchBatchIter<'_> {
    type Item = ShareFetchBatchInfo;

    fn next(&mut self) -> Option<ShareFetchBatchInfo> {
        // The log has already validated its batches, but a read may truncate the last batch.
        let batch = self.batches.next()?.ok()?;
        let first = batch.base_offset();
        let last = batch.last_offset();
        self.seen_batches.push(SeenBatch { last_offset: last, end_position: self.batches.position() });

        let is_aborted = batch.is_transactional()
            && self.aborted.iter().any(|txn| {
                txn.producer_id == batch.producer_id() && txn.first_offset <= first && last <= txn.last_offset
            });

        Some(ShareFetchBatchInfo {
            first,
            last,
            is_skipped: batch.is_control() || is_aborted,
            size: batch.size_in_bytes(),
        })
    }
}
