//! Handling of full, failed and stalled disks.
//!
//! A full disk is not a failure. The broker rejects records ([`DiskSpace`]), frees what it can, and notifies the
//! controller, which moves the broker's partitions to replicas with free space ([`monitor_disk_space`]).
//!
//! Apache Kafka halts a broker when its last log directory fails. This broker has only one log directory, so a failure
//! is handled as follows:
//!
//! | other brokers | what this broker does |
//! |---|---|
//! | other brokers can lead | exits immediately, as if killed. The others take over its partitions. It never acknowledged an unwritten record |
//! | none | keeps running, and rejects requests whose I/O fails (KAFKA_STORAGE_ERROR) until the disk recovers. Exiting would help no client |
//!
//! Every other write error counts as a failure, whether in a partition's log, the metadata log or a checkpoint. So does
//! every read error ([`ErrorReportingFs`](strandline_log::fs::watched::ErrorReportingFs)).
//!
//! A stalled disk returns no error. A broker with peers therefore syncs a small file periodically
//! ([`DiskLatencyProbe`]), unless other writes are making progress. The broker asks to be fenced while its
//! [`DiskMonitor`] finds the disk hung (`lifecycle`).

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::disk_health::DiskMonitor;
use strandline_config::{ConfigValues, broker as key};
use strandline_log::disk_space::{DiskSpace, DiskSpaceReserve};
use strandline_log::fs::watched::ErrorReportingFs;
use strandline_log::fs::{OpenMode, SharedFs};
use tokio::sync::watch;

use super::Broker;
use super::lifecycle::BrokerLifecycle;
use super::partitions::LocalPartitions;

/// The file that the probe writes. Its content is irrelevant.
const PROBE_FILE: &str = ".disk-probe";
/// The interval between disk probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the configured disk space reserve.
pub(super) fn reserve(values: &ConfigValues) -> DiskSpaceReserve {
    let bytes = u64::try_from(values.get(key::LOG_DIR_RESERVE_BYTES)).unwrap_or(0);
    DiskSpaceReserve { bytes, is_default: !values.is_set(key::LOG_DIR_RESERVE_BYTES) }
}

/// Returns the configured size limit of the column cache.
pub(super) fn column_cache_limit(values: &ConfigValues) -> u64 {
    u64::try_from(values.get(key::LOG_COLUMN_CACHE_BYTES)).unwrap_or(0)
}

/// Measures free space every second until the broker stops. While the disk is full, frees data that is deleted or past
/// retention.
pub(super) async fn monitor_disk_space(
    partitions: Arc<LocalPartitions>,
    lifecycle: Arc<BrokerLifecycle>,
    failures: LogDirFailureChannel,
) {
    let node = &partitions.node;
    let disk_space = &partitions.disk_space;

    while node.next_tick().await.is_some() {
        let working = partitions.clone();
        let failures = failures.clone();
        node.shutdown.blocking(move || check_disk_space(&working, &failures)).await;
        lifecycle.report_full(disk_space.was_full());
    }
}

/// Measures the free space, and frees some if the disk is full. Reports a write that could not be undone as a failure.
fn check_disk_space(partitions: &LocalPartitions, failures: &LogDirFailureChannel) {
    let disk_space = &partitions.disk_space;
    disk_space.column_cache().find_unopened_logs();
    disk_space.measure();
    if disk_space.was_full() && partitions.metadata.has_joined() {
        partitions.free_space();
        disk_space.measure();
    }

    if disk_space.take_exhaustion()
        && let Some(partition) = partitions.replicas.failed_log()
    {
        let failure = format!("{partition}: a write ran out of disk space and could not be undone");
        failures.0.send_replace(Some(failure));
    }
}

/// Measures the disk's latency while nothing else is written.
#[derive(Debug, Clone)]
pub(super) struct DiskLatencyProbe {
    partitions: Arc<LocalPartitions>,
    fs: SharedFs,
}

impl DiskLatencyProbe {
    pub(super) fn new(partitions: Arc<LocalPartitions>, fs: SharedFs) -> DiskLatencyProbe {
        DiskLatencyProbe { partitions, fs }
    }

    /// Probes the log directory until the broker stops, but only while another broker could take over its partitions.
    pub(super) async fn run(self) {
        let LocalPartitions { node, metadata, .. } = &*self.partitions;
        loop {
            let progress = self.fs.progress();
            tokio::select! {
                () = node.socket_clock.sleep(PROBE_INTERVAL) => {}
                () = node.shutdown.begun() => return,
            }

            // Skip the probe under load: a sync flushes the drive's cache, which blocks appends for up to a second at
            // 150 MB/s.
            let is_busy = self.fs.progress() != progress;
            if !is_busy && metadata.read(|image| image.live_brokers().any(|broker| broker.id != node.id)) {
                self.probe().await;
            }
        }
    }

    /// Writes and syncs the probe's file once.
    pub(super) async fn probe(&self) {
        let fs = self.fs.clone();
        let monitor = self.partitions.node.disk.clone();
        let path = self.partitions.replicas.root().join(PROBE_FILE);
        let write = move || -> io::Result<()> {
            let _timer = monitor.time_sync(0);
            let file = fs.open(&path, OpenMode::Create)?;
            file.write_at(0, &mut [IoSlice::new(b"\n")])?;
            file.sync()
        };

        // An error still shows that the disk responds, so ignore it. Record writes determine whether the disk has
        // failed.
        let _ = self.partitions.node.shutdown.blocking(write).await;
    }
}

/// Publishes a description of the most recent failed read or write.
#[derive(Debug, Clone, Default)]
pub(super) struct LogDirFailureChannel(Arc<watch::Sender<Option<String>>>);

impl LogDirFailureChannel {
    /// Wraps a file system so that it reports its failures to this channel and its latency to `monitor`, and
    /// respects the disk space reserve.
    pub(super) fn watch(&self, inner: SharedFs, disk_space: Arc<DiskSpace>, monitor: Arc<DiskMonitor>) -> SharedFs {
        let failures = self.clone();
        ErrorReportingFs::with_disk_space(inner, disk_space, monitor, move |path, error| {
            failures.0.send_replace(Some(format!("{}: {error}", path.display())));
        })
    }
}

impl Broker {
    /// Waits for a failed read or write at a time when other brokers can take over this broker's partitions. Returns
    /// the failure, or `None` if this broker stops first.
    pub fn disk_failed(&self) -> impl Future<Output = Option<String>> + Send + use<> {
        let mut failures = self.disk_failures.0.subscribe();
        let shutdown = self.node.shutdown.clone();
        let controller = self.metadata.controller.clone();
        let id = self.node.id;

        async move {
            loop {
                // This includes a failure from before the broker joined its cluster.
                let failure = failures.borrow_and_update().clone();
                if let Some(failure) = failure {
                    let has_active_peers =
                        controller.read(|image| image.brokers().any(|broker| broker.id != id && broker.is_active()));
                    if has_active_peers {
                        return Some(failure);
                    }
                    tracing::error!(
                        %failure,
                        "a disk failed: this broker keeps running, because no other broker can lead"
                    );
                }

                tokio::select! {
                    // The sender lives until the shutdown is over.
                    _ = failures.changed() => {}
                    () = shutdown.begun() => return None,
                }
            }
        }
    }
}
