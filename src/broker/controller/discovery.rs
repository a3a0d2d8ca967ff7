//! Leader discovery for nodes without a controller listener, which the leader cannot connect to.
//!
//! The node queries all known controllers concurrently, so an unreachable controller causes no delay. It only joins a
//! controller whose ID it knows and can therefore verify. A bootstrap server only redirects it to the leader.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::quorum_hello::QuorumHelloResponse;

use super::ControllerCore;
use super::joining::{HELLO_TIMEOUT, bootstrap_node};
use super::network::HelloIntent;
use super::transport::QuorumRoute;
use super::types::QuorumNode;

/// The retry backoff is a quarter of the time spent searching so far, clamped to these limits.
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Connection failures are logged only after a search has taken longer than a normal election.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// A leader that has accepted this node as a member.
#[derive(Debug)]
pub(super) struct JoinedLeader {
    pub(super) node: QuorumNode,
    /// Whether the leader serves QuorumFetch requests from this node.
    pub(super) accepts_fetch: bool,
}

impl ControllerCore {
    /// Returns the other controllers listed in this node's settings or its log.
    pub(super) fn known_controllers(&self) -> Vec<QuorumNode> {
        let mut controllers = self.identity.configured_nodes.clone();
        controllers.extend(self.other_voters());

        let mut seen = HashSet::new();
        controllers.retain(|node| !node.host.is_empty() && seen.insert(QuorumRoute::to(node)));
        controllers
    }

    /// Waits until a leader other than `excluded` accepts this node.
    pub(super) async fn find_leader(&self, excluded: Option<NodeId>) -> JoinedLeader {
        let started_at = self.clock.monotonic();
        let mut discovered = self.known_controllers();
        let mut contacted = HashSet::new();
        let mut logged = HashSet::new();
        let mut requests = FuturesUnordered::new();

        loop {
            for node in discovered.drain(..) {
                if Some(node.id) != excluded && contacted.insert(QuorumRoute::to(&node)) {
                    requests.push(self.hello_after(Duration::ZERO, node));
                }
            }
            // Every finished request is queued again, so `requests` is empty only if there is no node to ask.
            let Some((node, result)) = requests.next().await else { return std::future::pending().await };
            let elapsed = self.clock.monotonic().saturating_sub(started_at);

            match result {
                Ok(response) if response.error_code.is_none() && node.id >= 0 && response.leader_id == node.id => {
                    return JoinedLeader { node, accepts_fetch: response.accepts_fetch };
                }
                Ok(response) => match response.error_code {
                    ErrorCode::NONE | ErrorCode::NOT_CONTROLLER | ErrorCode::REQUEST_TIMED_OUT => {
                        discovered.extend(reported_leader(&response));
                    }
                    code if logged.insert((node.host.clone(), node.port, code.code())) => {
                        let problem = response.error_message.map_or(code.to_string(), |message| message.to_string());
                        tracing::error!(node = self.node.id, to = %node, problem, "the quorum does not accept this node");
                    }
                    _ => {}
                },
                Err(reason) if elapsed >= QUIET_PERIOD && logged.insert((node.host.clone(), node.port, 0)) => {
                    tracing::warn!(to = %node, reason, "cannot reach a controller");
                    // If a different controller now has this address, it can still report the leader.
                    discovered.push(bootstrap_node(HostPort::new(&node.host, node.port)));
                }
                Err(_) => {}
            }

            requests.push(self.hello_after((elapsed / 4).clamp(MIN_BACKOFF, MAX_BACKOFF), node));
        }
    }

    async fn hello_after(&self, delay: Duration, to: QuorumNode) -> (QuorumNode, Result<QuorumHelloResponse, String>) {
        self.clock.sleep(delay).await;

        let intent = if to.id >= 0 { HelloIntent::Join { wants_vote: false } } else { HelloIntent::Query };
        let result = tokio::select! {
            biased;
            result = self.peers.hello(&to, intent) => result,
            () = self.clock.sleep(HELLO_TIMEOUT.max(2 * self.timeouts.response)) => Err("it did not respond in time".to_owned()),
        };
        (to, result)
    }
}

/// Returns the leader reported in `response`, if any.
pub(super) fn reported_leader(response: &QuorumHelloResponse) -> Option<QuorumNode> {
    (response.leader_id >= 0).then(|| QuorumNode {
        id: response.leader_id,
        host: response.leader_host.to_string(),
        port: response.leader_port,
        ..QuorumNode::default()
    })
}
