//! Split-brain detection: a node serves only in the quorum named by its settings, and never leads a second cluster with
//! the same ID.
//!
//! | when | nodes queried | result |
//! |---|---|---|
//! | before creating a cluster | every configured node | joins instead if any has a metadata log (`bootstrap`) |
//! | before a sole voter leads after a restart | every configured node | same as the next row |
//! | every second while leading | configured non-followers, and unknown senders | the smaller of two quorums stops |
//! | before a voter joins a leader | that leader | does not join an unknown node of a smaller quorum |
//! | a leader has a new log dir | that leader | follows only if its log and quorum continue this node's |
//!
//! A rival is a node with the same cluster ID that claims to be the active controller but is not a voter in this
//! quorum. A deposed leader can make that claim briefly, so a rival must be seen twice, a second apart, within one term
//! of this node's leadership. The quorum with fewer voters must stop. On a tie, the quorum with the shorter log stops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Offset, Uuid};
use strandline_protocol::messages::quorum_hello::QuorumHelloResponse;
use strandline_protocol::messages::quorum_vote::QuorumWay;
use tokio::sync::{Notify, watch};

use super::joining::bootstrap_node;
use super::types::QuorumNode;
use super::{Controller, ControllerCore, wire};

/// The interval between checks for a rival leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of unknown nodes to query per check.
const MAX_STRANGERS: usize = 16;

/// State for detecting another quorum with the same cluster ID.
#[derive(Debug, Default)]
pub(super) struct QuorumIdentity {
    /// The other nodes listed in this node's settings.
    pub(super) configured_nodes: Vec<QuorumNode>,
    /// The addresses of unknown nodes that contacted this node since the last check, and may lead another quorum.
    unknown_senders: Mutex<BTreeSet<HostPort>>,
    has_unknown_senders: Notify,
    /// Whether this node must not act as leader, because a rival has been found or not yet ruled out.
    is_in_doubt: AtomicBool,
    /// The reason this node has permanently stopped leading, if it has.
    superseded_reason: watch::Sender<Option<String>>,
}

impl QuorumIdentity {
    /// Creates the state for `node`. A restarted node is in doubt until it has queried the other configured nodes.
    pub(super) fn new(
        node: &QuorumNode,
        configured_nodes: impl Iterator<Item = QuorumNode>,
        restarts: bool,
    ) -> QuorumIdentity {
        let configured_nodes = other_nodes(node, configured_nodes);
        QuorumIdentity {
            is_in_doubt: AtomicBool::new(restarts && !configured_nodes.is_empty()),
            configured_nodes,
            ..QuorumIdentity::default()
        }
    }

    /// Returns whether this node must not announce itself as leader.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    /// Records the sender of a request that no member of this quorum would send.
    pub(super) fn record_unknown_sender(&self, way: &QuorumWay) {
        self.queue_unknown_sender(way.sender_host.to_string(), way.sender_port);
    }

    fn queue_unknown_sender(&self, host: String, port: u16) {
        let mut strangers = self.unknown_senders.lock();
        if strangers.len() < MAX_STRANGERS && !host.is_empty() && strangers.insert(HostPort { host, port }) {
            self.has_unknown_senders.notify_one();
        }
    }
}

/// Returns the nodes in `named` other than `node`.
pub(super) fn other_nodes(node: &QuorumNode, named: impl Iterator<Item = QuorumNode>) -> Vec<QuorumNode> {
    named.filter(|other| other.id != node.id && (&other.host, other.port) != (&node.host, node.port)).collect()
}

/// The active controller of another quorum.
#[derive(Debug)]
struct ForeignQuorumLeader {
    node: QuorumNode,
    term: i32,
    size: VoterCountAndLogEnd,
}

/// A quorum's voter count and log end offset, in the order in which quorums are compared.
type VoterCountAndLogEnd = (i32, Offset);

impl ControllerCore {
    /// Returns this quorum's voter count and applied end offset.
    pub(super) fn quorum_size(&self) -> VoterCountAndLogEnd {
        let voters = self.raft().server_metrics().borrow().membership_config.voter_ids().count();
        (i32::try_from(voters).unwrap_or(i32::MAX), self.state.end())
    }

    /// Returns whether this quorum has a voter with this node ID and directory ID.
    pub(super) fn is_voter(&self, id: NodeId, directory_id: Uuid) -> bool {
        self.voter(id).is_some_and(|voter| voter.matches_directory(directory_id))
    }

    /// Returns whether a leader that this node knows with another log dir leads this same quorum, which replaced that
    /// log dir while this node was away. The leader of a second cluster has fewer voters, or is behind this node's log.
    pub(super) async fn has_rejoined(&self, leader: &QuorumWay) -> bool {
        let Some(known) = self.voter(leader.sender_id) else { return false };
        let mut node = self.peers.with_current_address(&known);
        if !self.peers.fetches_log && !leader.sender_host.is_empty() {
            node.host = leader.sender_host.to_string();
            node.port = leader.sender_port;
        }
        node.directory_id = leader.sender_directory_id;
        let Some((_, response)) = self.peers.send_hello_to_all(vec![node]).await.pop() else { return false };

        let (voters, applied_end) = self.quorum_size();
        let own_last_entry = self.raft().data_metrics().borrow().last_log;
        let has_later_entry = wire::read_optional_id(&response.last_entry).is_ok_and(|entry| entry > own_last_entry);
        response.error_code.is_none()
            && response.directory_id == leader.sender_directory_id
            && response.voters > voters / 2
            && response.log_end_offset >= applied_end
            && has_later_entry
    }

    /// Returns whether this node is a voter, and `other` is an unknown node of a quorum with fewer voters.
    pub(super) async fn is_of_smaller_quorum(&self, other: &QuorumNode) -> bool {
        let voters = self.other_voters();
        if self.voter(self.node.id).is_none() || voters.is_empty() {
            return false;
        }
        self.peers.send_hello_to_all(vec![other.clone()]).await.iter().any(|(_, response)| {
            let is_known = voters.iter().any(|voter| voter.directory_id == response.directory_id);
            !is_known && (1..self.quorum_size().0).contains(&response.voters)
        })
    }

    /// Asks non-followers for their leader, then queries those leaders. Returns the rival with the largest quorum.
    async fn find_rival(&self) -> Option<ForeignQuorumLeader> {
        let leaders = self.reported_leaders(self.nodes_to_query()).await;
        let responses = self.peers.send_hello_to_all(leaders).await;

        let rivals = responses.into_iter().filter_map(|(node, response)| self.as_rival(node, &response));
        rivals.max_by_key(|rival| rival.size)
    }

    /// Returns the configured nodes that do not follow this leader, and drains the queued strangers.
    fn nodes_to_query(&self) -> Vec<QuorumNode> {
        let mut followers = self.other_voters();
        followers.retain(|voter| self.is_responsive(voter.id));
        let is_follower = |node: &QuorumNode| {
            let mut located = followers.iter().map(|voter| self.peers.with_current_address(voter));
            located.any(|voter| voter.host == node.host && voter.port == node.port)
        };

        let strangers = std::mem::take(&mut *self.identity.unknown_senders.lock());
        let nodes = self.identity.configured_nodes.iter().cloned().chain(strangers.into_iter().map(bootstrap_node));
        nodes.filter(|node| !is_follower(node)).collect()
    }

    /// Returns the distinct leaders that `nodes` report, except for this node.
    async fn reported_leaders(&self, nodes: Vec<QuorumNode>) -> Vec<QuorumNode> {
        let mut reported = BTreeSet::new();
        for (_, response) in self.peers.send_hello_to_all(nodes).await {
            if response.error_code.is_none() && response.leader_id >= 0 {
                reported.insert((response.leader_id, response.leader_host.to_string(), response.leader_port));
            }
        }

        let leaders =
            reported.into_iter().map(|(id, host, port)| QuorumNode { id, host, port, ..QuorumNode::default() });
        leaders.filter(|leader| leader.host != self.node.host || leader.port != self.node.port).collect()
    }

    /// Returns `node` as a rival if it claims to lead, but is not a voter in this quorum.
    fn as_rival(&self, node: QuorumNode, response: &QuorumHelloResponse) -> Option<ForeignQuorumLeader> {
        let claims_to_lead = response.error_code.is_none() && response.leader_id == node.id;
        if !claims_to_lead || self.is_voter(node.id, response.directory_id) {
            return None;
        }
        Some(ForeignQuorumLeader { node, term: response.term, size: (response.voters, response.log_end_offset) })
    }

    fn set_in_doubt(&self, is_in_doubt: bool) {
        if self.identity.is_in_doubt.swap(is_in_doubt, Ordering::Relaxed) != is_in_doubt {
            self.publish_leadership();
        }
    }

    /// Permanently stops leading, because a larger quorum has the same cluster ID.
    fn yield_to_rival(&self, ForeignQuorumLeader { node, size, .. }: &ForeignQuorumLeader) {
        let reason = format!(
            "this node leads a second cluster under the same id: {node} leads the real one, with {} of the nodes as \
             voters. Records that were acknowledged here are only in this cluster's data dirs, so keep them. Format a \
             new data dir with --no-initial-controllers, and start the node again",
            size.0
        );
        self.set_in_doubt(true);
        self.identity.superseded_reason.send_replace(Some(reason));
    }
}

/// While this node leads, checks for another quorum with the same cluster ID. Returns after yielding to such a quorum.
pub(super) async fn watch(core: Arc<ControllerCore>) {
    if !core.is_only_voter().await {
        core.set_in_doubt(false);
    }

    // The rival seen in the previous check and the rival last logged, each as (node, rival's term, this node's term).
    let mut previously_seen = None;
    let mut logged = None;
    loop {
        let term = match core.leading_term() {
            Some(term) if core.leadership.borrow().is_us || core.identity.is_in_doubt() => Some(term),
            _ => None,
        };
        let rival = if term.is_some() { core.find_rival().await } else { None };
        let rival = match rival {
            Some(rival) if core.leading_term() == term && !core.peers.has_resigned() => Some(rival),
            _ => None,
        };
        let seen = rival.as_ref().map(|rival| (rival.node.clone(), rival.term, term));

        // Act only on a rival seen in two consecutive checks, because a deposed leader may briefly claim to be active.
        // The quorum with fewer voters yields. Ties are lost by the shorter log, and then by the higher node ID.
        match &rival {
            Some(rival)
                if seen == previously_seen && (rival.size, core.node.id) > (core.quorum_size(), rival.node.id) =>
            {
                return core.yield_to_rival(rival);
            }
            Some(rival) if seen == previously_seen && seen != logged => {
                let second = &rival.node;
                tracing::error!(
                    "{second} leads a second cluster under this cluster's id: it must stop, and join this one"
                );
                logged.clone_from(&seen);
            }
            Some(rival) => core.identity.queue_unknown_sender(rival.node.host.clone(), rival.node.port),
            None => {}
        }

        if rival.is_none_or(|rival| rival.size < core.quorum_size()) && (term.is_some() || !core.is_sole_voter()) {
            core.set_in_doubt(false);
        }
        previously_seen = seen;

        // Without configured peers, a rival can only be found after it has sent a request.
        if core.identity.configured_nodes.is_empty() {
            core.identity.has_unknown_senders.notified().await;
        }
        core.clock.sleep(CHECK_INTERVAL).await;
    }
}

impl Controller {
    /// Waits until this node detects that it leads a duplicate cluster with the real cluster's ID, and returns an error
    /// message. The node must then stop serving. Returns `None` if the controller is dropped first.
    pub fn wait_until_superseded(&self) -> impl Future<Output = Option<String>> + Send + use<> {
        let mut superseded = self.core.identity.superseded_reason.subscribe();
        async move { superseded.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_unknown_nodes_beyond_the_limit_are_ignored() {
        let identity = &QuorumIdentity::default();
        std::thread::scope(|scope| {
            for port in 0..4 {
                scope.spawn(move || {
                    for number in 0..MAX_STRANGERS {
                        identity.queue_unknown_sender(format!("node-{number}"), port);
                    }
                });
            }
        });

        assert_eq!(identity.unknown_senders.lock().len(), MAX_STRANGERS);
    }
}
