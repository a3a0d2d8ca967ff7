//! What a broker does when its disk fails.
//!
//! Apache Kafka halts a broker when the last of its log dirs fails, also when the disk is full. This broker has a
//! single log dir. So:
//!
//! | other brokers | what this broker does |
//! |---|---|
//! | there are others that may lead | it ends at once, as if it were killed: they take over its partitions, and it never acknowledged what it had not written |
//! | there are none | it continues, and refuses requests that it cannot write or read for (KAFKA_STORAGE_ERROR) until the disk works again: its end would help no client |
//!
//! Any failed write counts, whether of a partition's log, the metadata log or a checkpoint. So does any read that
//! returns an error ([`WatchedFs`](strandline_log::fs::watched::WatchedFs)).
//!
//! A disk that hangs returns no error. So a broker that has others regularly syncs a small file ([`DiskProbe`]), unless the
//! disk is visibly taking its records. It asks to be fenced while that sync takes too long (`lifecycle`).

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_log::fs::watched::WatchedFs;
use strandline_log::fs::{OpenMode, SharedFs};
use tokio::sync::watch;

use super::Broker;
use super::metadata::ClusterMetadata;

/// The file that the probe writes. Its content means nothing.
const PROBE: &str = ".disk-probe";
/// The pause between two probes.
const BETWEEN_PROBES: Duration = Duration::from_secs(5);

/// Finds out whether the disk hangs, also while nothing else is written.
#[derive(Debug, Default)]
pub(super) struct DiskProbe {
    /// When the write that is in progress began, on the socket clock.
    began: Mutex<Option<Duration>>,
}

impl DiskProbe {
    /// Returns when the write that is in progress began.
    pub(super) fn began(&self) -> Option<Duration> {
        *self.began.lock()
    }

    /// Probes the log dir `root` until the broker stops, whenever another broker could take over its partitions.
    pub(super) async fn run(self: Arc<Self>, metadata: Arc<ClusterMetadata>, fs: SharedFs, root: PathBuf) {
        let node = &metadata.node;
        loop {
            let progress = fs.progress();
            tokio::select! {
                () = node.socket_clock.sleep(BETWEEN_PROBES) => {}
                () = node.shutdown.begun() => return,
            }
            // A sync empties the drive's cache. Under a load of 150 MB/s, appends would wait up to a second for that.
            let is_working = fs.progress() != progress;
            if is_working || metadata.read(|image| image.live_brokers().all(|broker| broker.id == node.id)) {
                continue;
            }
            let (fs, path) = (fs.clone(), root.join(PROBE));
            let write = move || -> io::Result<()> {
                let file = fs.open(&path, OpenMode::Create)?;
                file.write_at(0, &mut [IoSlice::new(b"\n")])?;
                file.sync()
            };
            *self.began.lock() = Some(node.socket_clock.monotonic());
            // An error is an answer too. The writes of records decide whether the disk has failed.
            let _ = node.shutdown.blocking(write).await;
            *self.began.lock() = None;
        }
    }
}

/// The description of the last write or read that failed.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskFailures(Arc<watch::Sender<Option<String>>>);

impl DiskFailures {
    /// Wraps a file system, so that its failures are recorded here.
    pub(super) fn watch(&self, under: SharedFs) -> SharedFs {
        let failures = self.clone();
        WatchedFs::of(under, move |path, error| {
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
                    let others = |image: &strandline_metadata::Image| {
                        image.brokers().any(|broker| broker.id != id && broker.is_active())
                    };
                    if controller.read(others) {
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
