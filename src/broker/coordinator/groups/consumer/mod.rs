//! Consumer groups (KIP-848): the coordinator decides who reads which partition, and moves partitions one by one.
//!
//! ```text
//! heartbeat  the member's changes -> group epoch -> target assignment -> the member's own step towards it
//!
//! group epoch        increases when something that matters to the assignment changes
//! assignment epoch   the group epoch for which the target assignment was computed
//! member epoch       the assignment epoch that a member has reached
//! ```
//! | file | content |
//! |---|---|
//! | [`records`] | the group's records |
//! | [`group`] | [`ConsumerGroup`]: the state that the records describe |
//! | [`heartbeat`] | the request of members: join, report, leave |
//! | [`target`] | when a new target assignment is due, and how it is computed |
//! | [`assignor`] | the assignors `uniform` and `range` |
//! | [`reconcile`] | the step of a member towards its target: give up first, then take over |
//! | [`classic`] | members that use the classic protocol |
//! | [`migration`] | a group with members changes from one protocol to the other |
//! | [`offsets`] | which commits a member may make; the group for the code that all group types share |
//!
//! A request works on a copy of the group ([`ConsumerGroupChange`]) and produces records. The copy replaces the group when the
//! records are in the log.

pub mod assignor;
pub mod classic;
pub mod group;
pub mod heartbeat;
pub mod migration;
pub mod offsets;
pub mod reconcile;
pub mod records;
pub mod target;

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::Uuid;

pub use group::{ConsumerGroup, ConsumerGroupChange};

/// Partitions by topic id.
pub type PartitionsByTopic = BTreeMap<Uuid, BTreeSet<i32>>;
