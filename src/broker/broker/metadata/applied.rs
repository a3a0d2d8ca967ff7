//! Tracks how far each broker has applied the metadata. Only the active controller uses it.
//!
//! After creating a topic, a client may send its next request to any broker. The active controller therefore responds
//! to a topic or config change only once every live broker has applied it. Each broker sends a heartbeat as soon as it
//! has applied such a change. If a broker does not report in time, later changes do not wait for that broker until it
//! has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, Offset};
use tokio::sync::Notify;

use crate::metadata::ClusterMetadata;

/// How long a client's change waits for brokers that have not applied it yet.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// For each broker, the offset up to which it has applied the metadata log.
#[derive(Debug, Default)]
pub(crate) struct AppliedMetadataOffsets {
    state: Mutex<BrokerMetadataOffsets>,
    /// Notified when an offset has changed.
    offset_changed: Notify,
}

#[derive(Debug, Default)]
struct BrokerMetadataOffsets {
    offsets: BTreeMap<NodeId, Offset>,
    /// Brokers that did not apply a change in time, with the offset that they must reach.
    late_brokers: BTreeMap<NodeId, Offset>,
}

impl BrokerMetadataOffsets {
    fn record_offset(&mut self, id: NodeId, offset: Offset) {
        self.offsets.insert(id, offset);
        if self.late_brokers.get(&id).is_some_and(|due| offset >= *due) {
            self.late_brokers.remove(&id);
        }
    }

    /// Returns the brokers in `live` that have not applied `offset`, excluding brokers already marked as late.
    fn lagging_brokers(&self, live: &BTreeSet<NodeId>, offset: Offset) -> Vec<NodeId> {
        let is_behind = |id: &&NodeId| self.offsets.get(id).is_none_or(|applied| *applied < offset);
        live.iter().filter(|id| !self.late_brokers.contains_key(id)).filter(is_behind).copied().collect()
    }
}

impl ClusterMetadata {
    /// Records the offset that a broker's heartbeat reports as applied.
    pub(crate) fn has_applied(&self, id: NodeId, offset: Offset) {
        self.applied_offsets.state.lock().record_offset(id, offset);
        self.applied_offsets.offset_changed.notify_waiters();
    }

    /// Waits up to [`APPLY_TIMEOUT`] until every live broker has caught up with this active controller's metadata.
    pub(crate) async fn applied_by_all(&self) {
        let offset = self.published_offset();
        let other_brokers = self.read(|image| {
            let live = image.live_brokers().map(|broker| broker.id);
            live.filter(|id| *id != self.node.id).collect::<BTreeSet<NodeId>>()
        });

        let behind = || self.applied_offsets.state.lock().lagging_brokers(&other_brokers, offset);
        let applying = async {
            loop {
                let progress = self.applied_offsets.offset_changed.notified();
                tokio::pin!(progress);
                progress.as_mut().enable();
                if behind().is_empty() {
                    return;
                }
                progress.await;
            }
        };

        tokio::select! {
            () = applying => {}
            () = self.node.socket_clock.sleep(APPLY_TIMEOUT) => {
                let behind = behind();
                tracing::debug!(brokers = ?behind, offset, "some brokers have not applied a metadata change in time");
                self.applied_offsets.state.lock().late_brokers.extend(behind.into_iter().map(|id| (id, offset)));
            }
            () = self.node.shutdown.begun() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_broker_is_waited_for_again_after_it_has_caught_up() {
        let live = BTreeSet::from([1, 2]);
        let mut known = BrokerMetadataOffsets::default();
        known.record_offset(1, 7);
        assert_eq!(known.lagging_brokers(&live, 7), [2]);
        known.late_brokers.insert(2, 7);
        assert!(known.lagging_brokers(&live, 7).is_empty());
        known.record_offset(2, 6);
        assert_eq!(known.lagging_brokers(&live, 8), [1]);
        known.record_offset(2, 7);
        assert_eq!(known.lagging_brokers(&live, 8), [1, 2]);
    }
}
