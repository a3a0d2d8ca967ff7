//! Pull-based metadata replication for nodes without a controller listener, over a connection that the node opens.
//!
//! The node joins the leader (`discovery`) and polls it for calls (`relay`). While the leader is silent, the node looks
//! for a successor without abandoning its fetch, which may be transferring a snapshot.
//!
//! A leader pushes entries to its voters. A former controller that is still a voter therefore asks the code that embeds
//! it to open a *fallback listener*, and rejoins with that address.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_common::os::host_name;
use strandline_protocol::messages::quorum_append::QuorumAppendRequest;
use strandline_protocol::messages::quorum_fetch::QuorumFetchResponse;
use strandline_protocol::messages::quorum_snapshot::QuorumSnapshotRequest;
use strandline_protocol::{ApiKey, ErrorCode, Message};
use tokio::sync::{Notify, watch};

use super::discovery::{JoinedLeader, MIN_BACKOFF};
use super::joining::LEADER_SILENCE_TIMEOUT;
use super::transport::VERSION;
use super::types::QuorumNode;
use super::{Controller, ControllerCore};

/// The listener that a fetching node opens while it is still a voter.
#[derive(Debug, Default)]
pub(super) struct FallbackListener {
    needed: Notify,
    pub(super) address: watch::Sender<Option<HostPort>>,
}

/// Follows the current leader until the controller stops.
pub(super) async fn follow_leaders(core: Arc<ControllerCore>, controller: Weak<Controller>) {
    // A former controller that is still a voter must stay reachable. `is_only_voter` comes first because it waits for
    // openraft's state.
    if core.is_only_voter().await || core.voter(core.node.id).is_some() {
        core.open_fallback_listener().await;
    }

    let mut successor = None;
    loop {
        let JoinedLeader { node: leader, accepts_fetch } = match successor.take() {
            Some(successor) => successor,
            None => core.find_leader(None).await,
        };
        core.peers.record_address(leader.id, &leader.host, leader.port);
        core.set_reported_leader(Some(leader.clone()));

        // The leader does not accept fetches from a voter, so this node then needs a listener.
        let following = async {
            if accepts_fetch {
                core.fetch_from(&leader, &controller).await;
            } else if core.peers.fallback_listener.address.borrow().is_some() {
                core.receive_pushes(leader.id).await;
            } else {
                core.open_fallback_listener().await;
            }
        };
        tokio::select! {
            biased;
            () = following => {}
            found = core.find_successor(leader.id) => successor = Some(found),
        }
    }
}

impl ControllerCore {
    /// Fetches and executes the leader's calls. After an error, it backs off and returns.
    async fn fetch_from(&self, leader: &QuorumNode, controller: &Weak<Controller>) {
        let mut reply = None;
        let problem = loop {
            let response = match self.peers.fetch(leader, reply.take()).await {
                Ok(response) if response.error_code != ErrorCode::NOT_CONTROLLER => response,
                result => {
                    tracing::debug!(%leader, ?result, "lost the active controller");
                    return self.clock.sleep(MIN_BACKOFF).await;
                }
            };
            match response.error_code {
                // The long poll ended without a call.
                ErrorCode::NONE if response.call_id < 0 => continue,
                ErrorCode::NONE => {}
                ErrorCode::INVALID_VOTER_KEY => {
                    break "this node was unregistered, or another node uses its node.id".to_owned();
                }
                code => break code.to_string(),
            }

            let Some(controller) = controller.upgrade() else { return };
            match controller.execute_call(&response).await {
                Ok(bytes) => reply = bytes.map(|bytes| (response.call_id, bytes)),
                Err(problem) => break problem,
            }
        };
        tracing::warn!(%leader, problem, "cannot fetch metadata: joining the quorum again");
        self.clock.sleep(LEADER_SILENCE_TIMEOUT).await;
    }

    /// Looks for another leader whenever `leader` is silent.
    async fn find_successor(&self, leader: NodeId) -> JoinedLeader {
        loop {
            self.clock.sleep(self.timeouts.election).await;
            if self.has_contact() {
                continue;
            }

            let contact = async {
                while !self.has_contact() {
                    self.clock.sleep(self.timeouts.heartbeat).await;
                }
            };
            tokio::select! {
                biased;
                successor = self.find_leader(Some(leader)) => return successor,
                () = contact => {}
            }
        }
    }

    /// Waits until `leader` stops pushing to the fallback listener.
    async fn receive_pushes(&self, leader: NodeId) {
        loop {
            self.clock.sleep(LEADER_SILENCE_TIMEOUT).await;
            let current = self.leadership.borrow().leader.as_ref().map(|node| node.id);
            if current != Some(leader) || !self.has_contact() {
                return;
            }
        }
    }

    async fn open_fallback_listener(&self) {
        let listener = &self.peers.fallback_listener;
        let mut address = listener.address.subscribe();
        listener.needed.notify_one();
        tokio::select! {
            biased;
            _ = address.changed() => {}
            // The embedding broker logs any failure to listen. Retry, because the next leader may not need the
            // listener.
            () = self.clock.sleep(LEADER_SILENCE_TIMEOUT) => {}
        }
    }
}

impl Controller {
    /// Waits until this fetching node needs a controller listener, because it is still a voter.
    pub async fn fallback_listener_needed(&self) {
        self.core.peers.fallback_listener.needed.notified().await;
    }

    /// Sets the address of the fallback listener. An empty host means this machine's hostname.
    pub fn set_fallback_listener(&self, mut address: HostPort) {
        if address.host.is_empty() {
            address.host = host_name();
        }
        self.core.peers.fallback_listener.address.send_replace(Some(address));
    }

    /// Executes a relayed call and returns the encoded reply, or `None` if the leader has stopped waiting for it.
    async fn execute_call(&self, response: &QuorumFetchResponse) -> Result<Option<Bytes>, String> {
        let call = response.call.clone();
        let reply = match ApiKey::from_i16(response.call_api_key) {
            Some(ApiKey::QuorumAppend) => {
                let request = QuorumAppendRequest::from_bytes(call, VERSION).map_err(|error| error.to_string())?;
                tokio::select! {
                    biased;
                    reply = self.handle_append(request) => reply.to_bytes(VERSION),
                    // Fetching continues, so that a slow disk is not mistaken for a lost quorum.
                    () = self.core.clock.sleep(self.core.timeouts.response) => return Ok(None),
                }
            }
            Some(ApiKey::QuorumSnapshot) => {
                let request = QuorumSnapshotRequest::from_bytes(call, VERSION).map_err(|error| error.to_string())?;
                self.handle_snapshot(request).await.to_bytes(VERSION)
            }
            _ => return Err(format!("the leader sent a call with the unknown API key {}", response.call_api_key)),
        };
        reply.map(Some).map_err(|error| error.to_string())
    }
}
