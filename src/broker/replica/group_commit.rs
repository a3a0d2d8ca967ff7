//! Group commit: stores the new records of all partitions on a disk with as few syncs as possible.
//!
//! ```text
//!              a few bytes    ┌─ round: one journal write for all queued partitions ─┐
//!   request ──────────────────┤                                                      ├──▶ stored
//!              otherwise      └─ task: a sync of one partition's segments ───────────┘
//! ```
//! Rounds run one at a time, without a timer: the next starts as soon as the previous has ended and a partition is
//! queued. While the disk is fast, they run on the runtime worker that appended, because the handoffs to another thread
//! and back would cost more CPU time than the sync. On a slower disk, they run on a blocking thread, so that other
//! requests do not wait for the disk.
//!
//! Tasks run in parallel on other threads, so that a large write does not delay the small ones. A partition has at most
//! one pending request, and collects further appends in the meantime. An idle broker uses no thread.
//!
//! A round never waits long for a partition's lock, which may be held during disk I/O. A task waits instead.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_log::journal::{JournalPreparation, RoundEntry};
use strandline_log::{MAX_JOURNALED_BYTES, StorageError, StoredRecords};
use tokio::runtime::Handle;

use super::{Partition, ReplicaManager};

/// The maximum number of threads that run tasks. A file system commits concurrent syncs together.
const MAX_TASK_THREADS: usize = 16;
/// The most bytes of one partition that are journaled even on a busy disk. On a volume with 125 MB/s and 3,000 IOPS,
/// writing this much twice uses as much of its capacity as the three operations of a segment's sync.
const SMALL_WRITE_BYTES: usize = 64 << 10;
/// The longest journal write after which the next round still runs on a runtime worker.
const FAST_WRITE: Duration = Duration::from_micros(500);
/// How long a round waits for a partition's lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);
/// How long the journal's next file is not prepared after a failure.
const PREPARATION_BACKOFF: Duration = Duration::from_secs(60);

/// The queues of one broker's rounds and tasks.
pub(super) struct GroupCommit {
    socket_clock: SharedClock,
    queues: Mutex<Queues>,
    /// Each [`PendingSync`] holds a reference.
    pending_syncs: Arc<()>,
    /// Without it, work runs only when [`ReplicaManager::run_round`] or [`ReplicaManager::run_disk_task`] is called.
    threads: OnceLock<ThreadSource>,
}

#[derive(Default)]
struct Queues {
    next_round: Vec<Weak<Partition>>,
    /// Whether a worker or a thread will run `next_round`.
    is_running_rounds: bool,
    /// Whether the last journal write took at most [`FAST_WRITE`].
    is_disk_fast: bool,
    tasks: VecDeque<DiskTask>,
    task_thread_count: usize,
    /// The monotonic time before which the journal's next file is not prepared.
    prepare_after: Duration,
}

/// Marks the disk as busy with a sync of segments, until it is dropped.
pub(super) struct PendingSync {
    _reference: Arc<()>,
}

enum DiskTask {
    SyncSegments(Weak<Partition>, PendingSync),
    /// Completes a round for a partition that was locked.
    CompleteRound(Weak<Partition>, StoredRecords),
    PrepareJournal(JournalPreparation),
}

struct ThreadSource {
    runtime: Handle,
    shutdown: Shutdown,
    manager: Weak<ReplicaManager>,
}

impl GroupCommit {
    pub(super) fn new(socket_clock: SharedClock) -> GroupCommit {
        GroupCommit { socket_clock, queues: Mutex::default(), pending_syncs: Arc::default(), threads: OnceLock::new() }
    }

    /// Queues a partition whose log has unstored records. `journal_bytes` is `None` if the journal cannot store them.
    pub(super) fn request(&self, partition: Weak<Partition>, journal_bytes: Option<usize>) {
        if !journal_bytes.is_some_and(|bytes| self.should_journal(bytes, 0)) {
            return self.push_sync(partition);
        }

        let mut queues = self.queues.lock();
        queues.next_round.push(partition);
        let Some(threads) = self.threads.get() else { return };
        if std::mem::replace(&mut queues.is_running_rounds, true) {
            return;
        }

        let is_disk_fast = queues.is_disk_fast;
        drop(queues);
        if is_disk_fast && threads.runtime.metrics().num_workers() > 1 {
            let _runtime_guard = threads.runtime.enter();
            threads.shutdown.spawn(run_rounds_on_worker(threads.manager.clone()));
        } else {
            self.spawn(ReplicaManager::run_rounds);
        }
    }

    /// Returns whether a write of `bytes` should join a round that already contains `round_bytes`. The journal saves
    /// latency but writes each byte twice, so a larger write uses it only while the disk has capacity to spare.
    fn should_journal(&self, bytes: usize, round_bytes: usize) -> bool {
        let is_disk_busy = Arc::strong_count(&self.pending_syncs) > 1;
        bytes <= SMALL_WRITE_BYTES || (!is_disk_busy && round_bytes + bytes <= MAX_JOURNALED_BYTES)
    }

    /// Returns whether a partition is queued. If none is, the caller must stop running rounds.
    fn continues_rounds(&self) -> bool {
        let mut queues = self.queues.lock();
        queues.is_running_rounds = !queues.next_round.is_empty();
        queues.is_running_rounds
    }

    fn push_sync(&self, partition: Weak<Partition>) {
        self.push_task(DiskTask::SyncSegments(partition, PendingSync { _reference: self.pending_syncs.clone() }));
    }

    fn push_task(&self, task: DiskTask) {
        let mut queues = self.queues.lock();
        queues.tasks.push_back(task);
        if self.threads.get().is_some() && queues.task_thread_count < MAX_TASK_THREADS {
            queues.task_thread_count += 1;
            drop(queues);
            self.spawn(ReplicaManager::run_disk_tasks);
        }
    }

    /// Runs `work` on a blocking thread. It continues during a shutdown, so that appended records are acknowledged.
    fn spawn(&self, work: fn(&ReplicaManager)) {
        let Some(ThreadSource { runtime, shutdown, manager }) = self.threads.get() else { return };
        let manager = manager.clone();
        let _runtime_guard = runtime.enter();
        shutdown.spawn_blocking(Box::new(move || manager.upgrade().into_iter().for_each(|manager| work(&manager))));
    }

    /// Calls `action` after `delay`, unless the broker stops first.
    pub(super) fn run_after(&self, delay: Duration, action: impl FnOnce() + Send + 'static) {
        let Some(ThreadSource { runtime, shutdown, .. }) = self.threads.get() else { return };
        let _runtime_guard = runtime.enter();
        let timer = self.socket_clock.sleep(delay);
        let signal = shutdown.clone();

        shutdown.spawn(async move {
            if signal.unless_begun(timer).await.is_some() {
                action();
            }
        });
    }

    fn is_stopping(&self) -> bool {
        self.threads.get().is_some_and(|threads| threads.shutdown.has_begun())
    }
}

/// Runs rounds until no partition is queued, or hands them to a blocking thread.
async fn run_rounds_on_worker(manager: Weak<ReplicaManager>) {
    loop {
        let Some(manager) = manager.upgrade() else { return };
        let group_commit = &manager.shared_state.group_commit;
        let is_disk_fast = group_commit.queues.lock().is_disk_fast;
        if !is_disk_fast || manager.shared_state.stalls.try_sync_on_worker(|| manager.run_round()).is_none() {
            return group_commit.spawn(ReplicaManager::run_rounds);
        }
        if !group_commit.continues_rounds() {
            return;
        }

        // The requests that this round has woken are queued on this worker, and must not wait for the next round.
        tokio::task::yield_now().await;
    }
}

impl ReplicaManager {
    /// Makes this broker store records in the background. Call it on the runtime, before opening any partition.
    pub fn start_storing(self: &Arc<Self>, shutdown: Shutdown) {
        self.register_upload_hook();
        let threads = ThreadSource { runtime: Handle::current(), shutdown, manager: Arc::downgrade(self) };
        self.shared_state.group_commit.threads.get_or_init(|| threads);
    }

    fn run_rounds(&self) {
        while self.shared_state.group_commit.continues_rounds() {
            self.run_round();
        }
    }

    fn run_disk_tasks(&self) {
        loop {
            self.run_disk_task();

            let mut queues = self.shared_state.group_commit.queues.lock();
            if queues.tasks.is_empty() {
                queues.task_thread_count -= 1;
                return;
            }
        }
    }

    /// Stores the queued partitions' records with one journal write. Returns `false` if no partition was queued.
    pub fn run_round(&self) -> bool {
        let group_commit = &self.shared_state.group_commit;
        let queued = std::mem::take(&mut group_commit.queues.lock().next_round);
        if queued.is_empty() {
            return false;
        }

        let mut round = self.dir.journal().begin_round();
        let mut added = Vec::with_capacity(queued.len());
        for partition in queued.iter().filter_map(Weak::upgrade) {
            let entry = partition.inner.try_lock_for(LOCK_TIMEOUT).and_then(|inner| {
                let should_journal = group_commit.should_journal(inner.log.journal_bytes()?, round.size());
                should_journal.then(|| round.add(&inner.log))
            });
            match entry {
                Some(RoundEntry::Added(records)) => added.push((partition, records)),
                Some(RoundEntry::NextRound) => group_commit.queues.lock().next_round.push(partition.weak_self.clone()),
                Some(RoundEntry::NeedsSync) | None => group_commit.push_sync(partition.weak_self.clone()),
            }
        }

        let began = group_commit.socket_clock.monotonic();
        let result = round.commit();
        if !added.is_empty() {
            let duration = group_commit.socket_clock.monotonic().saturating_sub(began);
            group_commit.queues.lock().is_disk_fast = duration <= FAST_WRITE;
        }

        self.complete_round(result, added);
        self.prepare_journal_if_due();
        true
    }

    fn complete_round(&self, result: Result<(), StorageError>, added: Vec<(Arc<Partition>, StoredRecords)>) {
        let group_commit = &self.shared_state.group_commit;
        if let Err(error) = result {
            tracing::error!(%error, "could not write the journal: syncing each log instead");
            for (partition, _) in added {
                group_commit.push_sync(partition.weak_self.clone());
            }
            return;
        }

        for (partition, records) in added {
            match partition.inner.try_lock_for(LOCK_TIMEOUT) {
                Some(inner) => partition.complete_store(inner, Ok(records)),
                None => group_commit.push_task(DiskTask::CompleteRound(partition.weak_self.clone(), records)),
            }
        }
    }

    fn prepare_journal_if_due(&self) {
        let group_commit = &self.shared_state.group_commit;
        let is_backing_off = group_commit.socket_clock.monotonic() < group_commit.queues.lock().prepare_after;
        if !is_backing_off && let Some(preparation) = self.dir.journal().due_preparation() {
            group_commit.push_task(DiskTask::PrepareJournal(preparation));
        }
    }

    /// Runs the oldest queued task. Returns `false` if there is none.
    pub fn run_disk_task(&self) -> bool {
        let group_commit = &self.shared_state.group_commit;
        let Some(task) = group_commit.queues.lock().tasks.pop_front() else { return false };

        match task {
            DiskTask::SyncSegments(partition, pending) => {
                if let Some(partition) = partition.upgrade() {
                    partition.sync_segments(pending);
                }
            }
            DiskTask::CompleteRound(partition, records) => {
                if let Some(partition) = partition.upgrade() {
                    partition.complete_store(partition.inner.lock(), Ok(records));
                }
            }
            DiskTask::PrepareJournal(preparation) => {
                if let Err(error) = self.dir.prepare_journal(preparation, &|| group_commit.is_stopping()) {
                    tracing::warn!(%error, "could not prepare the journal: syncing each log instead, which is slower");
                    group_commit.queues.lock().prepare_after =
                        group_commit.socket_clock.monotonic() + PREPARATION_BACKOFF;
                }
            }
        }
        true
    }
}
