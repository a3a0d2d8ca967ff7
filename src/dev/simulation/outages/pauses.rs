//! Pauses a simulated node, as SIGSTOP or a virtual machine migration does.
//!
//! A paused node receives no bytes and none of its timers fires, while its clocks keep running. Its peers' bytes queue
//! up, and all arrive as soon as it resumes. An overloaded host pauses each task briefly whenever it wakes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use strandline_common::clock::{Clock, SharedClock, SleepFuture, SystemClock};
use strandline_common::ids::{NodeId, Timestamp};
use strandline_log::fs::memory::choices;
use tokio::sync::watch;

use super::wires::pass;

/// The nodes that are paused.
#[derive(Debug, Clone, Default)]
pub(super) struct PausedNodes {
    nodes: watch::Sender<BTreeSet<NodeId>>,
    load: Arc<Mutex<Option<HostLoad>>>,
}

struct HostLoad {
    max_delay_ms: usize,
    choose: Box<dyn FnMut(usize) -> usize + Send>,
}

impl std::fmt::Debug for HostLoad {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "delays of up to {} ms", self.max_delay_ms)
    }
}

impl PausedNodes {
    /// Delays every timer and every received packet by a random time of up to `max_delay_ms`.
    pub(super) fn overload(&self, max_delay_ms: usize, seed: u64) {
        *self.load.lock().unwrap() = Some(HostLoad { max_delay_ms, choose: Box::new(choices(seed)) });
    }

    pub(super) fn end_overload(&self) {
        *self.load.lock().unwrap() = None;
    }

    /// Pauses these nodes, and resumes all others.
    pub(super) fn set(&self, nodes: &[NodeId]) {
        self.nodes.send_replace(nodes.iter().copied().collect());
    }

    pub(super) async fn pause_for(&self, nodes: &[NodeId], millis: usize) {
        self.set(nodes);
        pass(millis).await;
        self.set(&[]);
    }

    pub(super) async fn until_running(&self, node: NodeId) {
        let delay = self.load.lock().unwrap().as_mut().map(|load| (load.choose)(load.max_delay_ms + 1));
        if let Some(delay) = delay {
            pass(delay).await;
        }
        self.nodes.subscribe().wait_for(|paused| !paused.contains(&node)).await.unwrap();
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
