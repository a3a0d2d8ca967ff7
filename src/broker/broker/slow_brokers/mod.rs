//! Takes slow brokers out of the write path without fencing them (`slow.broker.detection.enable`).
//!
//! A leader removes a slow follower from its ISRs on its own. A broker that finds itself slow reports that in its
//! heartbeats, and the active controller may then move its partitions to other replicas. Every heartbeat response names
//! the broker that has stepped aside. The metadata does not, so a new controller starts from the brokers' next reports.
//!
//! | file | content |
//! |---|---|
//! | [`monitor`] | the periodic check on each broker |
//! | [`tracker`] | which broker steps aside: a state machine without I/O |
//! | [`handover`] | how the active controller carries out that decision |

pub(crate) mod handover;
pub(crate) mod monitor;
mod tracker;

use strandline_protocol::Str;

use crate::Broker;

/// What a broker reports about its own speed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Slowness {
    /// Why the broker is slow, or `None` if it is not.
    pub(crate) cause: Option<Str>,
    /// Whether the cause is a write that has not returned, which load alone does not explain.
    pub(crate) has_stuck_write: bool,
    /// Whether the disk is near its limit.
    pub(crate) is_disk_busy: bool,
}

impl Broker {
    /// Ends the probations that this node has imposed on slow brokers. Call it after removing an injected fault.
    pub fn end_probations(&self) {
        self.partitions.replicas.end_probations();
        self.active_controller.slow_brokers.end_probation();
    }
}
