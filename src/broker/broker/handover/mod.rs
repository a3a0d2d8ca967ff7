//! Planned handovers: a running leader is drained before it is replaced, so that no record is lost or duplicated.
//!
//! ```text
//! controller   plans a leader change, withholds its record, and lists the partition in its heartbeat responses
//! leader       holds new batches, and waits until its followers have the ones that it appended
//! leader       reports the partition as drained in its heartbeats
//! controller   plans again, commits the record, and stops listing the partition
//! leader       learns of its successor, and refers the held batches to it
//! ```
//! Preferred elections, reassignments, and slow or full brokers all go through [`Handovers::hand_over`]. If a drain
//! times out, the controller stops listing the partition, and the leader stays. A stopping broker drains its partitions
//! without being asked, before it requests its controlled shutdown.
//!
//! | file | content |
//! |---|---|
//! | [`controller`] | commits a plan's records as their leaders are drained |
//! | [`requests`] | the drains that the controller has requested: a state machine without I/O |
//! | [`reassignments`] | starts the handovers that complete reassignments |
//! | [`leader`] | drains this broker's partitions |

mod controller;
mod leader;
mod reassignments;
mod requests;

pub(crate) use controller::Handovers;
pub(crate) use leader::LeaderDrains;
