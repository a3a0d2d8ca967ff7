//! The options and timeouts of a controller.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::DiskMonitor;
use strandline_config::{ConfigValues, broker as key};
use strandline_connection::NodeDialer;

use super::error::ControllerError;
use super::host_load::MAX_EXTENSION;
use super::network::QuorumNetwork;
use super::types::QuorumNode;

/// The number of entries kept after a snapshot covers them, so that slightly lagging followers do not need the
/// snapshot. A node configured as the sole voter keeps none.
pub(super) const RETAINED_ENTRIES: u64 = 1_000;

/// The lower limit of election timeouts.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(20);

/// The thresholds that trigger a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotThresholds {
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`. 0 disables time-based snapshots.
    pub interval_ms: i64,
}

/// The timeouts of the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumTimeouts {
    /// How often a leader sends heartbeats.
    pub heartbeat: Duration,
    /// How long a leader waits for a response before resending a request. The quorum cannot make progress if round
    /// trips take longer.
    pub response: Duration,
    /// How long a leader may be silent before the voters start an election.
    pub election: Duration,
    /// The longest random delay between the election timeout and a voter's election.
    pub max_election_jitter: Duration,
    /// The timeout for a proposed change, and for a request on a connection.
    pub request: Duration,
    /// The seed for the election jitter, or `None` for a random seed. Simulations set it to make runs reproducible.
    pub seed: Option<u64>,
}

impl QuorumTimeouts {
    /// Derives the timeouts from the configuration. `controller.quorum.fetch.timeout.ms` sets how long a leader may be
    /// silent, and `controller.quorum.election.timeout.ms` sets the maximum jitter before a voter then starts an
    /// election. Unset properties do not use Kafka's defaults, which are tuned for polling followers.
    pub fn from_config(values: &ConfigValues) -> QuorumTimeouts {
        let mut timing = QuorumTimeouts::default();
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0)).max(MIN_ELECTION_TIMEOUT);
        if values.is_set(key::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS) {
            timing.max_election_jitter = millis(values.get(key::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS));
        }
        if values.is_set(key::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS) {
            timing.election = millis(values.get(key::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS));
        }
        timing.heartbeat = timing.heartbeat.min(timing.election / 4);
        timing.response = timing.response.max(timing.election * 2 / 3);
        timing
    }

    /// Returns the configuration for openraft.
    pub(super) fn openraft(&self, is_sole_voter: bool) -> Result<Arc<Config>, ControllerError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = Config {
            cluster_name: "strandline".to_owned(),
            // `leadership::send_heartbeats` sends the heartbeats instead.
            enable_heartbeat: false,
            heartbeat_interval: 1,
            // openraft waits for votes for the minimum timeout, and rejects other candidates for the maximum timeout.
            election_timeout_min: millis(self.election - Duration::from_millis(1)),
            election_timeout_max: millis(self.election),
            install_snapshot_timeout: millis(self.request),
            snapshot_policy: SnapshotPolicy::Never,
            // `election::run_election_timer` starts elections instead. openraft picks each node's random timeout only
            // once, so two nodes with similar timeouts would split the vote repeatedly.
            enable_elect: false,
            max_in_snapshot_log_to_keep: if is_sole_voter { 0 } else { RETAINED_ENTRIES },
            ..Config::default()
        };
        let config = config.validate().map_err(|error| ControllerError::Ended(error.to_string()))?;
        // openraft also uses this interval as its request timeout, which `PeerConnection` shortens according to the
        // load. It may exceed the election timeout, because followers receive keepalives while a response is pending.
        Ok(Arc::new(Config { heartbeat_interval: millis(self.response + MAX_EXTENSION), ..config }))
    }
}

impl Default for QuorumTimeouts {
    /// A failed leader is replaced within 0.3 to 0.45 s, unless an election has no winner.
    fn default() -> QuorumTimeouts {
        QuorumTimeouts {
            heartbeat: Duration::from_millis(75),
            response: Duration::from_secs(1),
            election: Duration::from_millis(300),
            max_election_jitter: Duration::from_millis(150),
            request: Duration::from_secs(30),
            seed: None,
        }
    }
}

/// The options of a controller.
#[derive(Debug, Clone)]
pub struct ControllerOptions {
    /// This node, with the host and port of its controller listener. A single-node quorum uses neither. The host is
    /// empty if the listener binds all interfaces.
    pub node: QuorumNode,
    /// The cluster ID, or `None` to accept whichever cluster this node finds.
    pub cluster_id: Option<String>,
    /// The initial voters of a new cluster. The voters in a formatted log dir take precedence. A node that is not
    /// listed is an observer.
    pub voters: Vec<QuorumNode>,
    /// `controller.quorum.bootstrap.servers`: nodes that can be asked for the leader.
    pub bootstrap_servers: Vec<HostPort>,
    /// Whether this node asks to become a voter even if it is not an initial voter
    /// (`controller.quorum.auto.join.enable`).
    pub wants_vote: bool,
    /// Whether this node has no controller listener and fetches the log from the leader.
    pub fetches_log: bool,
    /// How to connect to other nodes.
    pub dialer: NodeDialer,
    /// A network to use instead of `dialer`'s connections.
    pub network: Option<Arc<dyn QuorumNetwork>>,
    /// The clock for the timestamps in records and snapshots.
    pub clock: SharedClock,
    /// Whether an entry must be synced to disk before it is acknowledged.
    pub sync_writes: bool,
    /// The monitor of the disk that holds the metadata log.
    pub disk: Arc<DiskMonitor>,
    /// The thresholds that trigger a snapshot.
    pub snapshot_thresholds: SnapshotThresholds,
    /// The timeouts of the quorum.
    pub timeouts: QuorumTimeouts,
    /// How long a node with damaged metadata waits for a peer that has a copy.
    pub repair_timeout: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_come_from_the_properties_or_have_short_defaults() {
        let timing = |given: &[(&str, &str)]| {
            QuorumTimeouts::from_config(&ConfigValues::broker(given.iter().copied()).unwrap().0)
        };
        assert_eq!(timing(&[]), QuorumTimeouts::default());
        let fetch = "controller.quorum.fetch.timeout.ms";
        let election = "controller.quorum.election.timeout.ms";
        let slow = timing(&[(fetch, "2000"), (election, "1000")]);
        assert_eq!((slow.max_election_jitter, slow.election), (Duration::from_secs(1), Duration::from_secs(2)));
        assert_eq!((slow.heartbeat, slow.response), (Duration::from_millis(75), Duration::from_secs(4) / 3));
        for (fetch_ms, election_ms) in [("0", "0"), ("100", "3000"), ("2147483647", "0")] {
            timing(&[(fetch, fetch_ms), (election, election_ms)]).openraft(false).unwrap();
        }
    }
}
