//! The options and timeouts of a controller.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use strandline_common::clock::SharedClock;
use strandline_config::{ConfigValues, broker as key};
use strandline_connection::NodeDialer;

use super::error::ControllerError;
use super::network::QuorumNetwork;
use super::types::QuorumNode;

/// How many entries that a snapshot replaces are kept for nodes that are only a little behind.
pub(super) const KEPT_FOR_OTHERS: u64 = 1_000;

/// The lower limit of election timeouts.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(20);

/// When a snapshot is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotThresholds {
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; 0 for never.
    pub interval_ms: i64,
}

/// The timeouts of the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumTimeouts {
    /// How often a leader sends heartbeats.
    pub heartbeat: Duration,
    /// How long a leader waits for a response before it sends the same again. Controllers with longer round trips
    /// cannot agree on anything.
    pub answer: Duration,
    /// A leader that was silent for the longer of these two times is given up. Each voter then starts an election after
    /// another random time, which is at most the shorter one.
    pub election: (Duration, Duration),
    /// How long a proposed change, and a request on a connection, waits for its response.
    pub request: Duration,
    /// The seed of the random times; `None`: from the system. A simulation sets it to get the same run again.
    pub seed: Option<u64>,
}

impl QuorumTimeouts {
    /// Reads the timeouts from the properties that are set: `controller.quorum.fetch.timeout.ms` is how long a leader
    /// may be silent, and `controller.quorum.election.timeout.ms` the time after that in which each voter starts an
    /// election. Kafka's defaults are made for followers that poll, so they are not used for properties that are not
    /// set.
    pub fn of(values: &ConfigValues) -> QuorumTimeouts {
        let mut timing = QuorumTimeouts::default();
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0)).max(MIN_ELECTION_TIMEOUT);
        if values.is_set(key::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS) {
            timing.election.0 = millis(values.get(key::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS));
        }
        if values.is_set(key::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS) {
            timing.election.1 = millis(values.get(key::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS));
        }
        timing.heartbeat = timing.heartbeat.min(timing.election.1 / 4);
        timing.answer = timing.answer.max(timing.election.1 * 2 / 3);
        timing
    }

    /// Returns the configuration for openraft.
    pub(super) fn openraft(&self, is_sole_voter: bool) -> Result<Arc<Config>, ControllerError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = Config {
            cluster_name: "strandline".to_owned(),
            // `leadership::beat` sends heartbeats.
            enable_heartbeat: false,
            heartbeat_interval: 1,
            // The first is how long openraft waits for votes, the second how long it rejects other candidates.
            election_timeout_min: millis(self.election.1 - Duration::from_millis(1)),
            election_timeout_max: millis(self.election.1),
            install_snapshot_timeout: millis(self.request),
            snapshot_policy: SnapshotPolicy::Never,
            // `election::run_election_timer` starts elections. openraft draws each node's random time only once, so two nodes with
            // similar times would split the votes again and again.
            enable_elect: false,
            max_in_snapshot_log_to_keep: if is_sole_voter { 0 } else { KEPT_FOR_OTHERS },
            ..Config::default()
        };
        let config = config.validate().map_err(|error| ControllerError::Ended(error.to_string()))?;
        // openraft uses this interval as the timeout of its requests. It need not be below the election timeout, because
        // a follower gets signs of life while its response is awaited.
        Ok(Arc::new(Config { heartbeat_interval: millis(self.answer), ..config }))
    }
}

impl Default for QuorumTimeouts {
    /// A failed leader is replaced within 0.3 to 0.45 s, unless an election has no winner.
    fn default() -> QuorumTimeouts {
        QuorumTimeouts {
            heartbeat: Duration::from_millis(75),
            answer: Duration::from_secs(1),
            election: (Duration::from_millis(150), Duration::from_millis(300)),
            request: Duration::from_secs(30),
            seed: None,
        }
    }
}

/// The options of a controller.
#[derive(Debug, Clone)]
pub struct ControllerOptions {
    /// This node, with the host and port of its controller listener. A quorum of one node uses neither. The host is empty
    /// for a listener on all addresses.
    pub node: QuorumNode,
    /// The id of its cluster; `None`: that of the cluster that it finds.
    pub cluster_id: Option<String>,
    /// The first voters of a new cluster. A formatted log dir takes precedence. A node that is not in the list is an
    /// observer.
    pub voters: Vec<QuorumNode>,
    /// `controller.quorum.bootstrap.servers`: nodes that can be asked for the leader.
    pub bootstrap_servers: Vec<(String, u16)>,
    /// Whether it joins the voters if it is not one of the first (`controller.quorum.auto.join.enable`).
    pub wants_vote: bool,
    /// Whether it has no controller listener, and fetches the log from the leader.
    pub fetches: bool,
    /// How to connect to other nodes.
    pub dialer: NodeDialer,
    /// A network that replaces connections through this dialer.
    pub network: Option<Arc<dyn QuorumNetwork>>,
    /// The clock for the timestamps in records and snapshots.
    pub clock: SharedClock,
    /// Whether an entry must be synced to disk before it counts.
    pub durable: bool,
    /// When a snapshot is due.
    pub limits: SnapshotThresholds,
    /// The timeouts of the quorum.
    pub timing: QuorumTimeouts,
    /// How long a node with damaged metadata waits for a peer that has a copy.
    pub repair_timeout: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_come_from_the_properties_or_have_short_defaults() {
        let timing =
            |given: &[(&str, &str)]| QuorumTimeouts::of(&ConfigValues::broker(given.iter().copied()).unwrap().0);
        assert_eq!(timing(&[]), QuorumTimeouts::default());
        let (fetch, election) = ("controller.quorum.fetch.timeout.ms", "controller.quorum.election.timeout.ms");
        let slow = timing(&[(fetch, "2000"), (election, "1000")]);
        assert_eq!(slow.election, (Duration::from_secs(1), Duration::from_secs(2)));
        assert_eq!((slow.heartbeat, slow.answer), (Duration::from_millis(75), Duration::from_secs(4) / 3));
        for (fetch_ms, election_ms) in [("0", "0"), ("100", "3000"), ("2147483647", "0")] {
            timing(&[(fetch, fetch_ms), (election, election_ms)]).openraft(false).unwrap();
        }
    }
}
