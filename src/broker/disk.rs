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

use std::sync::Arc;

use strandline_log::fs::SharedFs;
use strandline_log::fs::watched::WatchedFs;
use tokio::sync::watch;

use super::Broker;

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
