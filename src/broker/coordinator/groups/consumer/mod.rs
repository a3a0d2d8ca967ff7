//! Consumer groups (KIP-848): the coordinator computes the assignment, and moves partitions between members
//! incrementally.
//!
//! ```text
//! heartbeat: update the member -> bump the group epoch -> compute the target assignment -> reconcile the member
//!
//! group epoch        increases with every change that affects the assignment
//! assignment epoch   the group epoch for which the target assignment was computed
//! member epoch       the assignment epoch that a member has reached
//! ```
//!
//! | file | content |
//! |---|---|
//! | [`records`] | the group's log records |
//! | [`group`] | [`ConsumerGroup`]: the state built from those records |
//! | [`heartbeat`] | the request with which members join, report changes and leave |
//! | [`target`] | when and how the target assignment is computed |
//! | [`assignor`] | the `uniform` and `range` assignors |
//! | [`reconcile`] | moving a member towards its target: revoke first, then assign |
//! | [`classic`] | members that use the classic protocol |
//! | [`migration`] | upgrading or downgrading a non-empty group |
//! | [`offsets`] | offset commit validation, and the interface shared by all group types |
//!
//! A request works on a copy of the group ([`ConsumerGroupChange`]) and produces records. The copy replaces the group
//! when the records are in the log.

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
