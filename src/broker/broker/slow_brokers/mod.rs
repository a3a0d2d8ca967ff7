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
