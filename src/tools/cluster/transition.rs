//! Recognizes the warnings that are expected while all brokers of a cluster start or stop together.
//!
//! A broker cannot know that its peers are absent on purpose. Log lines do not name their cluster, so the state is
//! process-wide. Warnings are matched by their text, which is all that a broker in a child process provides.

use std::sync::atomic::{AtomicUsize, Ordering};

const ABSENT_PEER_WARNINGS: &[&str] = &[
    "a broker with this node.id still has a session",
    "an address leads to the wrong node",
    "cannot fetch from a leader",
    "cannot reach a controller",
    "fencing a broker: its port is closed",
    "no active controller is known",
    "rejected a quorum request: this controller is the only voter",
    "resigning as the quorum's leader",
];

static TRANSITIONS: AtomicUsize = AtomicUsize::new(0);

/// A guard that is held while a whole cluster starts or stops.
pub(super) struct ClusterTransition(());

impl ClusterTransition {
    pub(super) fn begin() -> ClusterTransition {
        TRANSITIONS.fetch_add(1, Ordering::Relaxed);
        ClusterTransition(())
    }
}

impl Drop for ClusterTransition {
    fn drop(&mut self) {
        TRANSITIONS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns whether a broker's warning only reports an absent peer while a whole cluster starts or stops.
pub fn is_expected_warning(message: &str) -> bool {
    TRANSITIONS.load(Ordering::Relaxed) > 0 && ABSENT_PEER_WARNINGS.iter().any(|warning| message.starts_with(warning))
}
