//! Pauses a simulated node, as SIGSTOP or a virtual machine migration does.
//!
//! A paused node receives no bytes and none of its timers fires, while its clocks keep running. Its peers' bytes queue
//! up, and all arrive as soon as it resumes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::{Clock, SharedClock, SleepFuture, SystemClock};
use strandline_common::ids::{NodeId, Timestamp};
use tokio::sync::watch;

use super::wires::pass;

/// The nodes that are paused.
#[derive(Debug, Clone, Default)]
pub(super) struct PausedNodes(watch::Sender<BTreeSet<NodeId>>);

impl PausedNodes {
    /// Pauses these nodes, and resumes all others.
    pub(super) fn set(&self, nodes: &[NodeId]) {
        self.0.send_replace(nodes.iter().copied().collect());
    }

    pub(super) async fn pause_for(&self, nodes: &[NodeId], millis: usize) {
        self.set(nodes);
        pass(millis).await;
        self.set(&[]);
    }

    pub(super) async fn until_running(&self, node: NodeId) {
        self.0.subscribe().wait_for(|paused| !paused.contains(&node)).await.unwrap();
    }

    pub(super) fn clock_for(&self, node: NodeId) -> SharedClock {
        Arc::new(PausableClock { paused: self.clone(), node, system: SystemClock::shared() })
    }
}

#[derive(Debug)]
struct PausableClock {
    paused: PausedNodes,
    node: NodeId,
    system: SharedClock,
}

impl Clock for PausableClock {
    fn now(&self) -> Timestamp {
        self.system.now()
    }

    fn monotonic(&self) -> Duration {
        self.system.monotonic()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        let sleep = self.system.sleep(duration);
        let paused = self.paused.clone();
        let node = self.node;
        Box::pin(async move {
            sleep.await;
            paused.until_running(node).await;
        })
    }
}
