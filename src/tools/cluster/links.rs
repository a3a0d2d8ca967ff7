//! A single value that describes all network faults between brokers.
//!
//! The cluster owns this value, and sends it to each broker's [`Network`](super::Network) after every change and
//! whenever a broker restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strandline_common::ids::NodeId;

/// The network faults injected between brokers. The default has none.
///
/// ```
/// use std::collections::BTreeSet;
/// use strandline_cluster::LinkFaults;
/// let mut links = LinkFaults::default();
/// links.partition(&[BTreeSet::from([0]), BTreeSet::from([1, 2])]);
/// assert!(links.is_cut(0, 2) && links.is_cut(2, 0) && !links.is_cut(1, 2));
/// links.heal();
/// assert_eq!(links, LinkFaults::default());
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFaults {
    cut: BTreeSet<(NodeId, NodeId)>,
    delay_ms: u64,
    /// The probability that a write breaks its connection, in parts per million.
    break_rate: u32,
}

impl LinkFaults {
    /// Cuts all links between brokers of different groups, in both directions. Links within a group, and links of
    /// brokers that are in no group, are unaffected.
    pub fn partition(&mut self, groups: &[BTreeSet<NodeId>]) {
        for (index, group) in groups.iter().enumerate() {
            for other in groups.iter().skip(index + 1) {
                for (one, two) in group.iter().flat_map(|one| other.iter().map(move |two| (*one, *two))) {
                    self.block(one, two);
                    self.block(two, one);
                }
            }
        }
    }

    /// Cuts one direction of a link: data from `from` does not reach `to`.
    pub fn block(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    /// Removes all faults. Data that was held back is then delivered.
    pub fn heal(&mut self) {
        *self = LinkFaults::default();
    }

    /// Delays all data between brokers.
    pub fn delay(&mut self, delay: Duration) {
        self.delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    }

    /// Makes each write between brokers reset its connection with probability `rate`, from 0 to 1.
    pub fn set_break_rate(&mut self, rate: f64) {
        self.break_rate = (rate.clamp(0.0, 1.0) * 1e6) as u32;
    }

    /// Returns whether the link from `from` to `to` is cut.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the injected delay, in milliseconds.
    pub(super) fn delay_ms(&self) -> u64 {
        self.delay_ms
    }

    /// Returns the probability that a write breaks its connection, in parts per million.
    pub(super) fn break_rate(&self) -> u32 {
        self.break_rate
    }
}
