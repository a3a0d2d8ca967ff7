//! Maps the addresses of a directory's former brokers to those of its current brokers.

use std::collections::HashMap;
use std::path::PathBuf;

use strandline_cluster::owner::DirectoryOwner;
use strandline_cluster::shared_dir::DirectoryOwners;
use strandline_common::address::HostPort;

/// A client's cached view of its directory's brokers.
#[derive(Default)]
pub(super) struct BrokerRoutes {
    owners: DirectoryOwners,
    /// The listener at each address seen so far.
    listeners: HashMap<HostPort, Listener>,
}

/// Identifies a broker's listener across restarts.
struct Listener {
    log_dir: PathBuf,
    /// The index in [`DirectoryOwner::addresses`].
    index: usize,
}

impl BrokerRoutes {
    /// Records the running brokers.
    pub(super) fn update(&mut self, owners: DirectoryOwners) {
        for (log_dir, owner) in &owners {
            for (index, address) in owner.addresses().into_iter().enumerate() {
                self.listeners.extend(address.map(|address| (address, Listener { log_dir: log_dir.clone(), index })));
            }
        }
        self.owners = owners;
    }

    /// Returns the brokers that were running at the last update.
    pub(super) fn owners(&self) -> &DirectoryOwners {
        &self.owners
    }

    /// Returns the first of the brokers that were running at the last update.
    pub(super) fn first_owner(&self) -> Option<&DirectoryOwner> {
        self.owners.first().map(|(_, owner)| owner)
    }

    /// Returns the current address of the listener that was at `address`, or `None` if that listener is down. An unknown
    /// address belongs to a node with another directory, and is unchanged.
    pub(super) fn resolve(&self, address: &HostPort) -> Option<HostPort> {
        let Some(Listener { log_dir, index }) = self.listeners.get(address) else { return Some(address.clone()) };
        let (_, owner) = self.owners.iter().find(|(dir, _)| dir == log_dir)?;
        owner.addresses()[*index].take()
    }

    /// Returns the brokers' addresses, or `None` if a full disk prevented them from publishing any.
    pub(super) fn bootstrap_servers(&self) -> Option<String> {
        let servers: Vec<_> = self.owners.iter().map(|(_, owner)| owner.bootstrap_servers.as_str()).collect();
        (!servers.is_empty()).then(|| servers.join(","))
    }
}
