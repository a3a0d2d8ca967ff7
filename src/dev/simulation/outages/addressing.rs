//! The IP addresses, DNS records and firewall rules of the simulated network.
//!
//! Node N is named `node-N`. Its address is `10.0.M.N` after it has moved M times.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use strandline_common::ids::NodeId;

/// A fault in the DNS lookups of one name.
#[derive(Debug, Clone, Copy)]
pub(super) enum DnsFault {
    /// Each lookup takes this many milliseconds.
    Slow(usize),
    Failing,
    /// The name wrongly resolves to this node.
    Stale(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Addressing {
    pub(super) dns_faults: HashMap<NodeId, DnsFault>,
    /// How often each node's name was looked up.
    pub(super) lookups: HashMap<NodeId, usize>,
    /// The (source node, destination port) pairs whose packets are dropped.
    pub(super) firewall: BTreeSet<(NodeId, u16)>,
    moves: HashMap<NodeId, u8>,
}

pub(super) fn node_at(address: Ipv4Addr) -> NodeId {
    address.octets()[3].into()
}

impl Addressing {
    pub(super) fn address_of(&self, node: NodeId) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, self.moves.get(&node).copied().unwrap_or(0), u8::try_from(node).unwrap())
    }

    /// Gives a node a new address, which leaves all its connections half-open.
    pub(super) fn move_node(&mut self, node: NodeId) {
        *self.moves.entry(node).or_default() += 1;
    }

    /// Returns how many milliseconds a lookup takes, and its result.
    pub(super) fn look_up(&mut self, host: &str) -> (usize, io::Result<Ipv4Addr>) {
        let node = host.strip_prefix("node-").unwrap().parse().unwrap();
        *self.lookups.entry(node).or_default() += 1;
        match self.dns_faults.get(&node) {
            None => (0, Ok(self.address_of(node))),
            Some(DnsFault::Slow(millis)) => (*millis, Ok(self.address_of(node))),
            Some(DnsFault::Failing) => (0, Err(io::Error::other("unknown name"))),
            Some(DnsFault::Stale(other)) => (0, Ok(self.address_of(*other))),
        }
    }

    /// Returns whether the packets of a connection are dropped.
    pub(super) fn drops(&self, client: Ipv4Addr, server: SocketAddrV4) -> bool {
        let has_moved = |address| self.address_of(node_at(address)) != address;
        has_moved(client) || has_moved(*server.ip()) || self.firewall.contains(&(node_at(client), server.port()))
    }
}
