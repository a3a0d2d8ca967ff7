//! The steps of a controller's startup that precede Raft: opening or repairing the log, and choosing an address.

use std::sync::Arc;

use strandline_common::address::HostPort;
use strandline_common::blocking::in_place;
use strandline_common::clock::SharedClock;
use strandline_common::os::host_name;
use strandline_log::LogDir;

use super::error::ControllerError;
use super::journal::{MetadataLog, RestoredMetadataState};
use super::network::{QuorumNetwork, QuorumPeers};
use super::options::ControllerOptions;
use super::repair::MetadataRepairPeerFinder;
use super::staleness::StaleVoterDetector;
use super::transport::QuorumConnections;
use super::types::QuorumNode;
use super::{identity, joining};

/// A controller's options, which startup refines with the machine's host name and the stored state.
pub(super) struct ControllerStartup {
    pub(super) options: ControllerOptions,
    /// The bootstrap servers, as nodes with unknown ids.
    pub(super) bootstrap_servers: Vec<QuorumNode>,
    /// The clock for quorum timeouts.
    pub(super) timer_clock: SharedClock,
    network: Arc<dyn QuorumNetwork>,
    is_wildcard_listener: bool,
}

impl ControllerStartup {
    pub(super) fn new(mut options: ControllerOptions) -> ControllerStartup {
        let is_wildcard_listener = options.node.host.is_empty() && options.node.port != 0;
        if is_wildcard_listener {
            options.node.host = host_name();
        }

        let bootstrap_servers = options.bootstrap_servers.iter().cloned().map(joining::bootstrap_node).collect();
        let timer_clock = options.dialer.connector().clock.clone();
        let network = options.network.take().unwrap_or_else(|| {
            let timing = &options.timeouts;
            Arc::new(QuorumConnections::new(options.dialer.clone(), timing.request, 2 * timing.response))
        });
        ControllerStartup { options, bootstrap_servers, timer_clock, network, is_wildcard_listener }
    }

    /// Opens the metadata log. A damaged log is first repaired with the help of the other nodes.
    pub(super) async fn open_log(&self, dir: &LogDir) -> Result<(MetadataLog, RestoredMetadataState), ControllerError> {
        let ControllerOptions { node, voters, clock, snapshot_thresholds, repair_timeout, .. } = &self.options;
        let open = || in_place(|| MetadataLog::open(dir, node, clock.now(), *snapshot_thresholds));

        match open() {
            Err(damage @ ControllerError::Damaged { .. }) => {
                let repair = MetadataRepairPeerFinder {
                    peers: self.peers(StaleVoterDetector::default()),
                    configured_nodes: identity::other_nodes(
                        node,
                        voters.iter().chain(&self.bootstrap_servers).cloned(),
                    ),
                    clock: self.timer_clock.clone(),
                    timeout: *repair_timeout,
                };
                repair.run(dir, damage).await?;
                open()
            }
            opened => opened,
        }
    }

    /// Takes this node's host name and the initial voters from the stored state, if it has them.
    pub(super) fn adopt_stored_identity(&mut self, restored: &mut RestoredMetadataState) {
        let ControllerOptions { node, voters, bootstrap_servers, .. } = &mut self.options;

        // The machine's hostname is only a guess at how peers reach it, so prefer a name from the settings.
        if let Some(stored) = restored.local_node.take()
            && self.is_wildcard_listener
            && stored.host != "localhost"
            && bootstrap_servers.contains(&HostPort::new(&stored.host, node.port))
        {
            node.host = stored.host;
        }

        if !restored.initial_voters.is_empty() {
            *voters = std::mem::take(&mut restored.initial_voters);
        }
    }

    pub(super) fn peers(&self, staleness: StaleVoterDetector) -> QuorumPeers {
        QuorumPeers::new(
            self.options.node.clone(),
            self.options.cluster_id.clone(),
            self.network.clone(),
            self.timer_clock.clone(),
            &self.options.voters,
            staleness,
            self.options.fetches_log,
        )
    }
}
