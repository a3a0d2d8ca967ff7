//! What a broker does when its disk fails.
//!
//! A disk that is full has not failed. The broker refuses records ([`DiskSpace`]), frees what it can, and reports it to the
//! controller, which moves its partitions to replicas that have room ([`watch_room`]).
//!
//! Apache Kafka halts a broker when the last of its log dirs fails. This broker has a single log dir. So:
//!
//! | other brokers | what this broker does |
//! |---|---|
//! | there are others that may lead | it ends at once, as if it were killed: they take over its partitions, and it never acknowledged what it had not written |
//! | there are none | it continues, and refuses requests that it cannot write or read for (KAFKA_STORAGE_ERROR) until the disk works again: its end would help no client |
//!
//! Any other failed write counts, whether of a partition's log, the metadata log or a checkpoint. So does any read that
//! returns an error ([`ErrorReportingFs`](strandline_log::fs::watched::ErrorReportingFs)).
//!
//! A disk that hangs returns no error. So a broker that has others regularly syncs a small file ([`DiskLatencyProbe`]), unless the
//! disk is visibly taking its records. It asks to be fenced while that sync or an append takes too long (`lifecycle`).

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use strandline_config::{ConfigValues, broker as key};
use strandline_log::disk_space::{DiskSpace, DiskSpaceReserve};
use strandline_log::fs::watched::ErrorReportingFs;
use strandline_log::fs::{OpenMode, SharedFs};
use strandline_replica::ReplicaManager;
use tokio::sync::watch;

use super::Broker;
use super::lifecycle::BrokerLifecycle;
use super::node::LocalNode;
use super::partitions::LocalPartitions;

/// The file that the probe writes. Its content means nothing.
const PROBE_FILE: &str = ".disk-probe";
/// After this time in one write, the disk counts as hanging.
pub(super) const HANGING: Duration = Duration::from_secs(10);
/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two measurements of the free space.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a broker waits before it reports a full disk. Its followers copy its last records meanwhile, so that it need not
/// truncate them as a follower, which takes space.
const FULL_DISK_REPORT_DELAY: Duration = Duration::from_millis(300);

/// Returns the reserve in a broker's configs.
pub(super) fn reserve(values: &ConfigValues) -> DiskSpaceReserve {
    let bytes = u64::try_from(values.get(key::LOG_DIR_RESERVE_BYTES)).unwrap_or(0);
    DiskSpaceReserve { bytes, is_default: !values.is_set(key::LOG_DIR_RESERVE_BYTES) }
}

/// Measures the free space until the broker stops. While the disk is full, it frees what is deleted or due for retention.
pub(super) async fn watch_room(
    partitions: Arc<LocalPartitions>,
    lifecycle: Arc<BrokerLifecycle>,
    failures: LogDirFailureChannel,
) {
    let (node, room) = (&partitions.node, &partitions.room);
    let pause = |time| node.shutdown.unless_begun(node.socket_clock.sleep(time));
    while pause(MEASUREMENT_INTERVAL).await.is_some() {
        let (working, failures) = (partitions.clone(), failures.clone());
        let measuring = node.shutdown.blocking(move || {
            working.room.measure();
            if working.room.was_full() && working.metadata.has_joined() {
                working.free_space();
                working.room.measure();
            }
            if let Some(partition) = working.room.take_exhaustion().then(|| working.replicas.failed_log()).flatten() {
                failures
                    .0
                    .send_replace(Some(format!("{partition}: a write ran out of disk space and could not be undone")));
            }
        });
        measuring.await;
        if room.was_full() && !lifecycle.reports_full() {
            pause(FULL_DISK_REPORT_DELAY).await;
        }
        lifecycle.report_full(room.was_full());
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

    /// Probes the log dir until the broker stops, whenever another broker could take over its partitions.
    pub(super) async fn run(self) {
        let LocalPartitions { node, metadata, .. } = &*self.partitions;
        loop {
            let progress = self.fs.progress();
            tokio::select! {
                () = node.socket_clock.sleep(PROBE_INTERVAL) => {}
                () = node.shutdown.begun() => return,
            }
            // A sync empties the drive's cache. Under a load of 150 MB/s, appends would wait up to a second for that.
            let is_working = self.fs.progress() != progress;
            if !is_working && metadata.read(|image| image.live_brokers().any(|broker| broker.id != node.id)) {
                self.probe().await;
            }
        }
    }

    /// Writes and syncs the probe's file once.
    pub(super) async fn probe(&self) {
        let fs = self.fs.clone();
        let replicas = self.partitions.replicas.clone();
        let path = replicas.root().join(PROBE_FILE);
        let write = move || -> io::Result<()> {
            let file = fs.open(&path, OpenMode::Create)?;
            file.write_at(0, &mut [IoSlice::new(b"\n")])?;
            file.sync()
        };
        // An error is an answer too. The writes of records decide whether the disk has failed.
        let _ = self.partitions.node.shutdown.blocking(move || replicas.time_write(write)).await;
    }
}

/// Returns whether an append or a probe has been waiting for the disk for [`HANGING`].
pub(super) fn has_hung_write(node: &LocalNode, replicas: &ReplicaManager) -> bool {
    // With a data dir in an object store, the append may be waiting for the network.
    node.bucket.is_none() && replicas.longest_pending_write() >= HANGING
}

/// The description of the last write or read that failed.
#[derive(Debug, Clone, Default)]
pub(super) struct LogDirFailureChannel(Arc<watch::Sender<Option<String>>>);

impl LogDirFailureChannel {
    /// Wraps a file system, so that its failures are recorded here, and the reserve of `room` is kept.
    pub(super) fn watch(&self, inner: SharedFs, room: Arc<DiskSpace>) -> SharedFs {
        let failures = self.clone();
        ErrorReportingFs::with_room(inner, room, move |path, error| {
            failures.0.send_replace(Some(format!("{}: {error}", path.display())));
        })
    }
}

impl Broker {
    /// Waits until a write or a read has failed while other brokers may take over the partitions of this one. Returns
    /// the failure, or `None` if this broker stops first.
    pub fn disk_failed(&self) -> impl Future<Output = Option<String>> + Send + use<> {
        let mut failures = self.disk_failures.0.subscribe();
        let (shutdown, controller, id) = (self.node.shutdown.clone(), self.metadata.controller.clone(), self.node.id);
        async move {
            loop {
                // This includes a failure from before the broker joined its cluster.
                let failure = failures.borrow_and_update().clone();
                if let Some(failure) = failure {
                    let has_active_peers = |image: &strandline_metadata::MetadataImage| {
                        image.brokers().any(|broker| broker.id != id && broker.is_active())
                    };
                    if controller.read(has_active_peers) {
                        return Some(failure);
                    }
                    tracing::error!(%failure, "a disk failed: this broker keeps running, because no other broker can lead");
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
