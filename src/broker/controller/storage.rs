//! openraft's log storage on top of the [`MetadataLog`]: appends, reads, truncates and purges entries, and saves the
//! vote.
//!
//! Writes run on a blocking thread, and the journal is not locked while appended entries are synced. Writes run inline
//! if `sync_writes` is off, and on a single-threaded runtime, which keeps simulations and tests deterministic.

use std::ops::{Bound, Range, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use strandline_common::blocking::{DiskMutex, in_place};
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::DiskMonitor;
use strandline_common::shutdown::Shutdown;
use strandline_log::fs::{FsyncMode, SharedFs};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;

use super::error::ControllerError;
use super::journal::MetadataLog;
use super::types::{LogEntry, LogId, QuorumNode, RaftStorageError, RaftTypeConfig, Vote};
use super::vote;

/// The approximate maximum size of the entries in one replication request.
const MAX_APPEND_BYTES: usize = 1 << 20;

/// The journal, shared by openraft's log storage and state machine.
#[derive(Debug)]
pub(super) struct SharedMetadataLog {
    pub(super) journal: DiskMutex<MetadataLog>,
    pub(super) fs: SharedFs,
    /// The log's directory.
    pub(super) dir: PathBuf,
    pub(super) clock: SharedClock,
    pub(super) sync_writes: bool,
    /// The controller's tasks and shutdown signal.
    pub(super) tasks: Shutdown,
    /// Notified when a snapshot was installed, or the storage failed.
    pub(super) snapshot_installed: Notify,
    /// Why the storage failed, if it did.
    pub(super) failure: Mutex<Option<String>>,
    /// Whether a read has found damage, which a new snapshot must replace (`restart`).
    pub(super) is_damaged: AtomicBool,
    /// The initial voters, with their directory IDs.
    pub(super) voters: Vec<QuorumNode>,
    /// Whether openraft is waiting for a disk operation.
    pub(super) is_raft_waiting: AtomicBool,
    pub(super) disk: Arc<DiskMonitor>,
    /// The simulated latency of each sync that openraft waits for.
    #[cfg(test)]
    pub(super) sync_delay: Mutex<std::time::Duration>,
}

/// Marks openraft as blocked on a disk operation until the guard is dropped.
struct PendingRaftIoGuard<'a>(&'a SharedMetadataLog);

impl PendingRaftIoGuard<'_> {
    fn begin(store: &SharedMetadataLog) -> PendingRaftIoGuard<'_> {
        store.is_raft_waiting.store(true, Ordering::Relaxed);
        PendingRaftIoGuard(store)
    }
}

impl Drop for PendingRaftIoGuard<'_> {
    fn drop(&mut self) {
        self.0.is_raft_waiting.store(false, Ordering::Relaxed);
    }
}

impl SharedMetadataLog {
    pub(super) fn new(
        fs: SharedFs,
        journal: MetadataLog,
        clock: SharedClock,
        sync_writes: bool,
        disk: Arc<DiskMonitor>,
        tasks: Shutdown,
        voters: Vec<QuorumNode>,
    ) -> SharedMetadataLog {
        SharedMetadataLog {
            fs,
            dir: journal.dir(),
            journal: DiskMutex::new(journal),
            clock,
            sync_writes,
            tasks,
            snapshot_installed: Notify::new(),
            failure: Mutex::new(None),
            is_damaged: AtomicBool::new(false),
            voters,
            is_raft_waiting: AtomicBool::new(false),
            disk,
            #[cfg(test)]
            sync_delay: Mutex::default(),
        }
    }

    /// Runs a disk operation on a blocking thread, or inline if `sync_writes` is off or the runtime is single-threaded.
    pub(super) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&SharedMetadataLog) -> Result<T, ControllerError> + Send + 'static,
    ) -> Result<T, ControllerError> {
        let is_single_threaded = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
        if !self.sync_writes || is_single_threaded {
            // Even an unsynced write can hang, and appends may occupy all other workers.
            return in_place(|| job(self));
        }
        let store = self.clone();
        let result = self.tasks.blocking(move || job(&store)).await;
        result.unwrap_or_else(|| Err(ControllerError::Ended("its runtime is gone".to_owned())))
    }

    /// Runs a disk operation that blocks openraft. `syncs` is the number of syncs it performs, which tests use to
    /// simulate a slow disk.
    async fn run_awaited_by_raft(
        self: &Arc<Self>,
        #[cfg_attr(not(test), expect(unused_variables))] syncs: u32,
        job: impl FnOnce(&SharedMetadataLog) -> Result<(), ControllerError> + Send + 'static,
    ) -> Result<(), ControllerError> {
        let _awaited = PendingRaftIoGuard::begin(self);
        #[cfg(test)]
        {
            let delay = *self.sync_delay.lock() * syncs;
            if !delay.is_zero() {
                let _timer = self.disk.time_sync(0);
                strandline_common::clock::SystemClock::shared().sleep(delay).await;
            }
        }
        self.run_blocking(job).await
    }

    /// Runs a final disk operation, then waits for all tasks to end.
    pub(super) async fn run_final_job<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&SharedMetadataLog) -> Result<T, ControllerError> + Send + 'static,
    ) -> Result<T, ControllerError> {
        let result = self.run_blocking(job).await;
        self.tasks.finish().await;
        result
    }

    /// Returns whether the committed offset is saved on every append. This requires synced entries, and is skipped on
    /// object storage to avoid extra uploads.
    pub(super) fn tracks_committed(&self) -> bool {
        self.sync_writes && self.fs.remote().is_none()
    }

    /// Records an error after which the quorum cannot continue.
    pub(super) fn record_failure(&self, error: &ControllerError) -> AnyError {
        tracing::error!(%error, "the metadata quorum failed");
        self.is_damaged.fetch_or(matches!(error, ControllerError::Damaged { .. }), Ordering::Relaxed);
        self.failure.lock().get_or_insert_with(|| error.to_string());
        self.snapshot_installed.notify_waiters();
        AnyError::error(error.to_string())
    }
}

/// openraft's handle for the log.
#[derive(Debug, Clone)]
pub(super) struct RaftLogStore(pub(super) Arc<SharedMetadataLog>);

impl RaftLogStore {
    fn read_error(&self, error: ControllerError) -> RaftStorageError {
        StorageIOError::read_logs(self.0.record_failure(&error)).into()
    }

    fn entries(&self, range: Range<u64>, bytes: usize) -> Result<Vec<LogEntry>, ControllerError> {
        self.0.journal.lock().entries(range, bytes)
    }

    /// If the data directory is in an object store, waits for the upload round that persists the log.
    async fn wait_for_upload(&self) -> Result<(), RaftStorageError> {
        let Some(remote) = self.0.fs.remote() else { return Ok(()) };
        let _awaited = PendingRaftIoGuard::begin(&self.0);
        let error = match self.0.tasks.unless_begun(remote.stored()).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => self.0.record_failure(&ControllerError::Ended(error.to_string())),
            None => AnyError::error("it ends"),
        };
        Err(StorageIOError::write_logs(error).into())
    }

    /// If entries were purged for a snapshot that is not on disk yet, waits for that snapshot.
    async fn wait_for_snapshot_install(&self) -> Result<(), RaftStorageError> {
        loop {
            let installed = self.0.snapshot_installed.notified();
            if !self.0.journal.lock().awaits_snapshot() {
                return Ok(());
            }

            // The awaited snapshot may never come.
            let failure = self.0.failure.lock().clone();
            if let Some(failure) = failure.or_else(|| self.0.tasks.has_begun().then(|| "it ends".to_owned())) {
                return Err(StorageIOError::write_logs(AnyError::error(failure)).into());
            }

            tokio::select! {
                () = installed => {}
                () = self.0.tasks.begun() => {}
            }
        }
    }

    async fn run_log_write(
        &self,
        change: impl FnOnce(&SharedMetadataLog) -> Result<(), ControllerError> + Send + 'static,
    ) -> Result<(), RaftStorageError> {
        let result = self.0.run_awaited_by_raft(1, change).await;
        result.map_err(|error| StorageIOError::write_logs(self.0.record_failure(&error)).into())
    }
}

impl RaftLogReader<RaftTypeConfig> for RaftLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<LogEntry>, RaftStorageError> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start..end, usize::MAX).map_err(|error| self.read_error(error))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, RaftStorageError> {
        self.entries(start..end, MAX_APPEND_BYTES).map_err(|error| self.read_error(error))
    }
}

impl RaftLogStorage<RaftTypeConfig> for RaftLogStore {
    type LogReader = RaftLogStore;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypeConfig>, RaftStorageError> {
        let journal = self.0.journal.lock();
        Ok(LogState { last_purged_log_id: journal.last_purged(), last_log_id: journal.last() })
    }

    async fn get_log_reader(&mut self) -> RaftLogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), RaftStorageError> {
        let vote = *vote;
        let write = move |store: &SharedMetadataLog| {
            let directory = vote::directory_of(&vote, store.voters.iter());
            let durability = if store.sync_writes { FsyncMode::Synced } else { FsyncMode::Lazy };
            vote::write(store.fs.as_ref(), &store.dir, &vote, directory, durability)
        };
        let result = self.0.run_awaited_by_raft(2, write).await;
        result.map_err(|error| StorageIOError::write_vote(self.0.record_failure(&error)).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, RaftStorageError> {
        let vote = self.0.journal.lock().vote();
        vote.map_err(|error| StorageIOError::read_vote(self.0.record_failure(&error)).into())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<RaftTypeConfig>) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        self.wait_for_snapshot_install().await?;

        let append = move |store: &SharedMetadataLog| {
            let now = store.clock.now();
            let job = {
                let mut journal = store.journal.lock();
                journal.append(entries, now)?;
                if store.tracks_committed() {
                    journal.save_committed();
                }
                if store.sync_writes { journal.flush_job() } else { None }
            };
            match job {
                Some(job) => {
                    let result = job.run();
                    store.journal.lock().complete_flush(result)
                }
                None => Ok(()),
            }
        };

        self.run_log_write(append).await?;
        self.wait_for_upload().await?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, since: LogId) -> Result<(), RaftStorageError> {
        self.run_log_write(move |store| store.journal.lock().truncate(since, store.clock.now())).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), RaftStorageError> {
        self.run_log_write(move |store| store.journal.lock().purge(upto, store.clock.now())).await
    }
}
