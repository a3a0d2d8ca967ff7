//! State that all partitions of a broker share: the maximum lag, the brokers that may join an ISR, the replication
//! quotas, the channel for ISR requests, the checkpoints that must be lowered before a truncation, and the metrics.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};
use strandline_log::StorageError;
use strandline_log::fs::{RemoteFs, SharedFs};
use strandline_metadata::plan::IsrMember;
use strandline_metrics::Metrics;
use tokio::sync::mpsc;

use super::drain::DrainingPartitions;
use super::election_times::ElectionTimes;
use super::error::FollowerAppendError;
use super::following::FetchPosition;
use super::full_disk::DiskStatus;
use super::group_commit::GroupCommit;
use super::lost_records::RecordLosses;
use super::slow_followers::SlowFollowers;
use super::stalls::AppendStallMonitor;
use super::throttle::ReplicationThrottles;

/// Returns whether a broker may join an ISR, given its ID and the broker epoch that it sent (-1 matches any epoch).
pub type IsrEligibility = Arc<dyn Fn(NodeId, i64) -> bool + Send + Sync>;

/// Lowers a log's checkpoints to an offset, and holds them there while the callback truncates the log.
/// The callback returns the new log end offset.
pub(super) type LogTruncationHook =
    Box<dyn Fn(&TopicPartition, Offset, &mut dyn FnMut() -> Option<Offset>) -> Result<(), StorageError> + Send + Sync>;

/// Returns whether the wall clock may be used to expire data.
pub(super) type WallClockTrustCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// An ISR that a leader requests from the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrChangeRequest {
    /// The partition.
    pub id: TopicPartition,
    /// The topic id.
    pub topic_id: Uuid,
    /// This broker's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The latest partition epoch known to this broker.
    pub partition_epoch: i32,
    /// The in-sync replicas with their broker epochs; -1 for this broker itself, and for followers that did not send
    /// one.
    pub isr: Vec<IsrMember>,
}

/// State that all partitions share; see [the module](self).
pub(super) struct SharedReplicaState {
    pub(super) clock: SharedClock,
    max_lag_ms: AtomicU64,
    isr_eligibility: RwLock<IsrEligibility>,
    pub(super) throttles: Arc<ReplicationThrottles>,
    isr_requests: mpsc::UnboundedSender<IsrChangeRequest>,
    isr_receiver: Mutex<Option<mpsc::UnboundedReceiver<IsrChangeRequest>>>,
    truncation_hook: OnceLock<LogTruncationHook>,
    pub(super) clock_check: OnceLock<WallClockTrustCheck>,
    pub(super) metrics: Metrics,
    pub(super) disk_status: DiskStatus,
    /// The file system, if the log dir is in an object store.
    bucket: OnceLock<SharedFs>,
    pub(super) stalls: AppendStallMonitor,
    pub(super) group_commit: GroupCommit,
    pub(super) slow_followers: SlowFollowers,
    pub(super) draining: DrainingPartitions,
    /// Whether a log start offset has moved and needs to be checkpointed.
    pub(super) has_new_log_start: AtomicBool,
    pub(super) election_times: ElectionTimes,
    pub(super) record_losses: RecordLosses,
}

impl SharedReplicaState {
    /// Creates the state with defaults: every broker may join an ISR, and the maximum lag is Kafka's 30 seconds.
    pub(super) fn new(clock: SharedClock, socket_clock: SharedClock, metrics: Metrics) -> Arc<SharedReplicaState> {
        let (isr_requests, isr_receiver) = mpsc::unbounded_channel();
        Arc::new(SharedReplicaState {
            clock,
            max_lag_ms: AtomicU64::new(30_000),
            isr_eligibility: RwLock::new(Arc::new(|_, _| true)),
            throttles: Arc::default(),
            isr_requests,
            isr_receiver: Mutex::new(Some(isr_receiver)),
            truncation_hook: OnceLock::new(),
            clock_check: OnceLock::new(),
            draining: DrainingPartitions::new(socket_clock.clone()),
            group_commit: GroupCommit::new(socket_clock.clone()),
            stalls: AppendStallMonitor::new(socket_clock, metrics.clone()),
            slow_followers: SlowFollowers::default(),
            metrics,
            disk_status: DiskStatus::default(),
            bucket: OnceLock::new(),
            has_new_log_start: AtomicBool::new(false),
            election_times: ElectionTimes::default(),
            record_losses: RecordLosses::default(),
        })
    }

    /// Records that a log start offset has moved and needs to be checkpointed.
    pub(super) fn note_log_start(&self) {
        self.has_new_log_start.store(true, Ordering::Release);
    }

    /// Returns the monotonic time used to measure follower lag.
    pub(super) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(super) fn max_lag(&self) -> Duration {
        Duration::from_millis(self.max_lag_ms.load(Ordering::Relaxed))
    }

    pub(super) fn set_max_lag(&self, max_lag: Duration) {
        self.max_lag_ms.store(u64::try_from(max_lag.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn is_eligible(&self, node: NodeId, broker_epoch: i64) -> bool {
        let eligible = self.isr_eligibility.read().clone();
        eligible(node, broker_epoch)
    }

    pub(super) fn set_eligible(&self, eligible: IsrEligibility) {
        *self.isr_eligibility.write() = eligible;
    }

    /// Counts an ISR shrink or expansion in the metrics, given the ISR sizes before and after.
    pub(super) fn count_isr_change(&self, before: usize, after: usize) {
        let Some(counters) = self.metrics.counters() else { return };
        match before.cmp(&after) {
            std::cmp::Ordering::Greater => counters.isr_shrinks.add(1),
            std::cmp::Ordering::Less => counters.isr_expands.add(1),
            std::cmp::Ordering::Equal => {}
        }
    }

    pub(super) fn request_isr(&self, request: IsrChangeRequest) {
        // The channel is closed if the broker is shutting down.
        let _ = self.isr_requests.send(request);
    }

    pub(super) fn set_bucket(&self, fs: SharedFs) {
        let _ = self.bucket.set(fs);
    }

    /// Returns the remote file system, if the log dir is in an object store.
    pub(super) fn remote(&self) -> Option<&dyn RemoteFs> {
        self.bucket.get()?.remote()
    }

    pub(super) fn set_truncation_hook(&self, truncation_hook: LogTruncationHook) {
        let _ = self.truncation_hook.set(truncation_hook);
    }

    /// Runs `truncate` to truncate a log at `to`, after lowering its checkpoints. Otherwise new records after `to`
    /// would be treated as synced, committed or compacted after a restart.
    ///
    /// # Errors
    /// [`FollowerAppendError::Storage`] if the checkpoint cannot be written, and the errors of `truncate`.
    pub(super) fn with_lowered_checkpoints(
        &self,
        id: &TopicPartition,
        to: Offset,
        truncate: impl FnOnce() -> Result<FetchPosition, FollowerAppendError>,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let mut truncate = Some(truncate);
        let mut result = None;
        // The hook takes an `FnMut` that returns the new log end offset, so the full result is passed out separately.
        let mut run_once = || {
            result = truncate.take().map(|truncate| truncate());
            Some(result.as_ref()?.as_ref().ok()?.offset)
        };

        match self.truncation_hook.get() {
            Some(truncation_hook) => truncation_hook(id, to, &mut run_once)?,
            None => _ = run_once(),
        }
        // `truncate` did not run, because the broker is shutting down.
        result.unwrap_or(Err(FollowerAppendError::Overtaken))
    }

    pub(super) fn take_isr_requests(&self) -> Option<mpsc::UnboundedReceiver<IsrChangeRequest>> {
        self.isr_receiver.lock().take()
    }
}

impl fmt::Debug for SharedReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedReplicaState").field("max_lag", &self.max_lag()).finish_non_exhaustive()
    }
}
