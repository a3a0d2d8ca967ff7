//! A replica acknowledges a record only once it is *stored*: on its disk, or in the object store that holds its log.
//!
//! | who | waits for the log's [committable end](Log::committable_end) |
//! |---|---|
//! | a leader | before it advances the high watermark, and before it answers an `acks=1` request |
//! | a follower | before it fetches again, because its fetch offset tells the leader what it has stored |
//!
//! The high watermark therefore passes a record only when every in-sync replica has stored it. That covers `acks=all`,
//! the coordinators and all readers. `acks=1` also waits for the in-sync replicas, unless the topic has
//! `write.caching`. Followers may fetch records that the leader has not stored yet, so that their syncs overlap.
//!
//! [`group_commit`](super::group_commit) stores logs on a disk, and [`remote_dir`](super::remote_dir) in an object
//! store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use strandline_log::{Log, StorageError, StoredRecords};

use super::error::FollowerAppendError;
use super::following::FetchPosition;
use super::group_commit::PendingSync;
use super::isr::{IsrUpdateOutcome, LogEnds};
use super::partition::{Partition, PartitionInner, PendingProduceAck, ReplicaRole};
use super::waiters::PartitionWaiter;

/// How long to wait before syncing again after an error that has lost no data, such as too many open files.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a deferred append waits to share the sync of a later one.
const DEFERRED_STORE_DELAY: Duration = Duration::from_millis(10);

/// When a leader stores an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreTiming {
    Immediate,
    /// With the next append, or after [`DEFERRED_STORE_DELAY`]. A sync that started now would delay the next append.
    Deferred,
}

impl Partition {
    /// Returns the ends of this partition's locked log, and arranges for its unstored records to be stored when due.
    pub(super) fn log_ends(&self, log: &Log) -> LogEnds {
        self.log_ends_with(log, StoreTiming::Immediate)
    }

    /// Like [`Partition::log_ends`], but `timing` determines when unacknowledged records are due.
    pub(super) fn log_ends_with(&self, log: &Log, timing: StoreTiming) -> LogEnds {
        let ends = LogEnds { log_end: log.log_end_offset(), committable_end: log.committable_end() };
        if ends.committable_end < ends.log_end {
            match timing {
                StoreTiming::Immediate => self.request_store(log),
                StoreTiming::Deferred => self.request_store_after(DEFERRED_STORE_DELAY),
            }
        } else if log.config().flush_ms < i64::MAX && log.needs_storing() {
            self.request_store_after(Duration::from_millis(log.config().flush_ms.max(0).unsigned_abs()));
        }
        ends
    }

    /// Requests that this partition's locked log be stored, unless a request is pending.
    pub(super) fn request_store(&self, log: &Log) {
        if let Some(remote) = self.shared_state.remote() {
            remote.request_round();
        } else if log.needs_storing() && !self.is_store_requested.swap(true, Ordering::Relaxed) {
            self.shared_state.group_commit.request(self.weak_self.clone(), log.journal_bytes());
        }
    }

    fn request_store_after(&self, delay: Duration) {
        if self.has_store_timer.swap(true, Ordering::Relaxed) {
            return;
        }

        let partition = self.weak_self.clone();
        self.shared_state.group_commit.run_after(delay, move || {
            let Some(partition) = partition.upgrade() else { return };
            let inner = partition.inner.lock();
            partition.has_store_timer.store(false, Ordering::Relaxed);
            partition.request_store(&inner.log);
        });
    }

    /// Serves a store request by syncing the log's segments. The log is not locked while it syncs.
    pub(super) fn sync_segments(&self, pending: PendingSync) {
        let mut inner = self.inner.lock();
        let result = inner.log.sync_job().map(|job| MutexGuard::unlocked(&mut inner, || job.run()));
        // Otherwise, this partition's next request would find the disk busy with the sync that has just ended.
        drop(pending);

        match result {
            Some(result) => self.complete_store(inner, result),
            None => {
                self.is_store_requested.store(false, Ordering::Relaxed);
                self.publish_stored_end(inner);
            }
        }
    }

    /// Ends a store request with the result of its round or sync.
    pub(super) fn complete_store(
        &self,
        mut inner: MutexGuard<'_, PartitionInner>,
        result: Result<StoredRecords, StorageError>,
    ) {
        self.is_store_requested.store(false, Ordering::Relaxed);
        match inner.log.complete_store(result) {
            Ok(()) => {}
            // The log was deleted or moved while it synced.
            Err(_) if inner.log.is_closed() => {}
            Err(error) if inner.log.needs_reopening() => tracing::error!(
                partition = %self.id,
                %error,
                "could not sync a log, which now rejects writes: check the disk, and restart the broker"
            ),
            Err(error) => {
                tracing::error!(partition = %self.id, %error, "could not sync a log: retrying");
                return self.request_store_after(RETRY_DELAY);
            }
        }
        self.publish_stored_end(inner);
    }

    /// Advances the high watermark as far as the stored end allows, and wakes the requests that wait for either.
    pub(super) fn publish_stored_end(&self, mut guard: MutexGuard<'_, PartitionInner>) {
        let inner = &mut *guard;
        let ends = self.log_ends(&inner.log);
        let has_failed = inner.log.needs_reopening();
        let effects = match &mut inner.role {
            ReplicaRole::Leading(leadership) => {
                leadership.handle_append(ends, self.shared_state.now(), &self.isr_eligibility())
            }
            ReplicaRole::Following => IsrUpdateOutcome::default(),
        };
        self.publish_leader_state(inner);
        drop(guard);

        self.apply_effects(effects);
        if has_failed {
            self.wake_all_waiters();
        } else {
            self.store_waiters.wake(ends.committable_end);
        }
    }

    /// Wakes every request that waits for the high watermark or the stored end.
    pub(super) fn wake_all_waiters(&self) {
        self.commit_waiters.wake_all();
        self.store_waiters.wake_all();
    }

    /// Returns whether this leader has stored an append, or `None` while that is pending.
    pub fn is_stored(&self, append: PendingProduceAck) -> Option<bool> {
        let inner = self.inner.lock();
        if inner.leadership_period != append.leadership_period {
            return Some(false);
        }
        if inner.log.committable_end() >= append.offset {
            return Some(true);
        }
        (!inner.log.needs_storing()).then_some(false)
    }

    /// Returns whether enough replicas have stored an append to acknowledge it with `acks=1`.
    pub fn satisfies_acks_one(&self, append: PendingProduceAck) -> bool {
        let inner = self.inner.lock();
        let ReplicaRole::Leading(leadership) = &inner.role else { return false };
        let end = if inner.log.config().acknowledges_unreplicated {
            inner.log.committable_end()
        } else {
            leadership.replicated_end()
        };
        inner.leadership_period == append.leadership_period && end >= append.offset
    }

    /// Registers `waiter` to be woken when an uncommitted `append` may [satisfy](Self::satisfies_acks_one) `acks=1`.
    pub fn wait_for_storage(&self, waiter: &Arc<PartitionWaiter>, append: PendingProduceAck) {
        self.store_waiters.add(waiter, append.offset);
    }

    /// Waits until [`Partition::is_stored`] has a result.
    pub async fn await_storage(&self, append: PendingProduceAck) {
        self.store_waiters.until(append.offset, || self.is_stored(append)).await;
    }

    /// Checks that this follower has stored the records before `position`, so that it may fetch from there. Returns
    /// `None` while they are being stored.
    ///
    /// # Errors
    /// [`FollowerAppendError::Overtaken`] if `position` is outdated; [`FollowerAppendError::Storage`] if the log has
    /// failed.
    pub fn check_stored(&self, position: &FetchPosition) -> Option<Result<(), FollowerAppendError>> {
        let inner = self.inner.lock();
        if let Err(error) = self.check_fetch_position(&inner, position) {
            return Some(Err(error));
        }
        if self.log_ends(&inner.log).committable_end >= position.offset {
            return Some(Ok(()));
        }
        (!inner.log.needs_storing()).then(|| Err(StorageError::Failed(inner.log.dir().to_owned()).into()))
    }

    /// Waits until [`Partition::check_stored`] has a result, and returns it.
    pub(super) async fn await_stored_position(&self, position: &FetchPosition) -> Result<(), FollowerAppendError> {
        self.store_waiters.until(position.offset, || self.check_stored(position)).await
    }
}
