//! The leader's side of replication to nodes without a controller listener.
//!
//! openraft pushes entries and snapshots, but a broker-only node accepts no connections from controllers. The leader
//! therefore queues each request as a *call*, which the node collects with a long poll (`fetching`):
//!
//! ```text
//! node                            leader
//!   QuorumFetch            ──▶    waits for openraft's next request
//!                          ◀──    call 7: QuorumAppend
//!   QuorumFetch, reply 7   ──▶    completes that request, and waits for the next one
//! ```
//! A fetch without the reply fails the delivered call, and openraft retries as after any network error.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_protocol::messages::quorum_fetch::{QuorumFetchRequest, QuorumFetchResponse};
use strandline_protocol::messages::quorum_vote::QuorumWay;
use strandline_protocol::{ApiKey, ErrorCode, Message, Request};
use tokio::sync::oneshot;

use super::transport::VERSION;
use super::types::QuorumNode;
use super::{Controller, ControllerCore};

/// How long a fetch waits for a call.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct QueuedCall {
    response: QuorumFetchResponse,
    caller: oneshot::Sender<Bytes>,
}

#[derive(Debug)]
struct DeliveredCall {
    call_id: i64,
    caller: oneshot::Sender<Bytes>,
}

/// The queued and in-flight calls for one fetching node.
#[derive(Debug, Default)]
struct RelaySession {
    /// After this time, calls fail immediately, so that openraft does not wait for a node that has stopped.
    expires_at: Duration,
    next_call_id: i64,
    queued: VecDeque<QueuedCall>,
    delivered: Option<DeliveredCall>,
    /// Only the latest fetch receives a call, because earlier ones may be on half-open connections.
    waiting_fetch: Option<oneshot::Sender<QuorumFetchResponse>>,
}

impl RelaySession {
    fn call(&mut self, api: ApiKey, call: Bytes) -> oneshot::Receiver<Bytes> {
        let call_id = self.next_call_id;
        self.next_call_id += 1;

        let (caller, reply) = oneshot::channel();
        let response = QuorumFetchResponse { error_code: ErrorCode::NONE, call_id, call_api_key: api as i16, call };
        self.queued.push_back(QueuedCall { response, caller });
        self.deliver();
        reply
    }

    fn fetch(&mut self, call_id: i64, reply: Bytes) -> oneshot::Receiver<QuorumFetchResponse> {
        if let Some(DeliveredCall { caller, .. }) = self.delivered.take().filter(|call| call.call_id == call_id) {
            // The caller may have timed out.
            let _ = caller.send(reply);
        }

        let (fetch, response) = oneshot::channel();
        self.waiting_fetch = Some(fetch);
        self.deliver();
        response
    }

    fn deliver(&mut self) {
        self.queued.retain(|call| !call.caller.is_closed());
        if let Some(fetch) = self.waiting_fetch.take_if(|_| !self.queued.is_empty())
            && let Some(QueuedCall { response, caller }) = self.queued.pop_front()
        {
            let call_id = response.call_id;
            match fetch.send(response) {
                Ok(()) => self.delivered = Some(DeliveredCall { call_id, caller }),
                Err(response) => self.queued.push_front(QueuedCall { response, caller }),
            }
        }
    }
}

/// The sessions of the nodes that fetch from this leader.
#[derive(Debug, Default)]
pub(super) struct ReplicationRelay {
    sessions: Mutex<HashMap<NodeId, RelaySession>>,
}

impl ReplicationRelay {
    /// Sends a request through the node's next fetch, and waits for the reply.
    pub(super) async fn call<R: Request>(&self, to: NodeId, request: R, now: Duration) -> Result<R::Response, String> {
        let reply = {
            let mut sessions = self.sessions.lock();
            let session = sessions.get_mut(&to).filter(|session| now < session.expires_at);
            let session = session.ok_or("it has no known address, and is not fetching metadata")?;
            session.call(R::KEY, request.to_bytes(VERSION).map_err(|error| error.to_string())?)
        };
        let reply = reply.await.map_err(|_| "it fetched again without replying")?;
        R::Response::from_bytes(reply, VERSION).map_err(|error| error.to_string())
    }

    fn fetch(&self, request: QuorumFetchRequest, expires_at: Duration) -> oneshot::Receiver<QuorumFetchResponse> {
        let mut sessions = self.sessions.lock();
        let session = sessions.entry(request.way.sender_id).or_default();
        session.expires_at = expires_at;
        session.fetch(request.call_id, request.reply)
    }
}

impl ControllerCore {
    /// Like [`ControllerCore::observer`], but also finds a node that has only just joined. openraft acknowledges a
    /// membership change before it publishes the change in its metrics, so a node's first fetch can overtake them.
    ///
    /// # Errors
    /// NOT_CONTROLLER if this controller is stopping.
    async fn fetching_observer(&self, way: &QuorumWay) -> Result<Option<QuorumNode>, ErrorCode> {
        if let Some(observer) = self.observer(way) {
            return Ok(Some(observer));
        }

        let id = way.sender_id;
        let raft = self.raft();
        let lookup = raft.with_raft_state(move |state| {
            let members = state.membership_state.effective();
            let is_voter = members.voter_ids().any(|voter| voter == id);
            if is_voter { None } else { members.get_node(&id).cloned() }
        });
        let observer = lookup.await.map_err(|_| ErrorCode::NOT_CONTROLLER)?;
        Ok(observer.filter(|observer| observer.directory_id == way.sender_directory_id))
    }
}

impl Controller {
    /// Handles the long poll of a node that has joined as an observer without an address.
    pub fn handle_fetch(&self, request: QuorumFetchRequest) -> BoxFuture<'_, QuorumFetchResponse> {
        Box::pin(async move {
            let core = &self.core;
            let reject = |error_code| QuorumFetchResponse { error_code, ..Default::default() };
            if request.way.target_id != core.node.id || !core.leadership.borrow().is_us {
                return reject(ErrorCode::NOT_CONTROLLER);
            }
            let observer = match core.fetching_observer(&request.way).await {
                Ok(observer) => observer,
                Err(error_code) => return reject(error_code),
            };
            if !observer.is_some_and(|observer| core.peers.with_current_address(&observer).host.is_empty()) {
                return reject(ErrorCode::INVALID_VOTER_KEY);
            }

            let response = core.peers.relay.fetch(request, core.clock.monotonic() + 2 * core.timeouts.response);
            tokio::select! {
                biased;
                response = response => response.unwrap_or_default(),
                () = core.clock.sleep(MAX_FETCH_WAIT) => QuorumFetchResponse::default(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn a_call_goes_to_the_latest_fetch_and_gets_its_reply() {
        let mut session = RelaySession::default();
        let mut half_open = session.fetch(-1, Bytes::new());
        let mut latest = session.fetch(-1, Bytes::new());
        let mut reply = session.call(ApiKey::QuorumAppend, "entries".into());
        assert_eq!(half_open.try_recv().unwrap_err(), TryRecvError::Closed);

        drop(session.fetch(latest.try_recv().unwrap().call_id, "stored".into()));
        assert_eq!(reply.try_recv().unwrap(), "stored");
    }

    #[test]
    fn a_late_reply_never_completes_another_call() {
        let mut session = RelaySession::default();
        let mut replies = [(); 2].map(|()| session.call(ApiKey::QuorumAppend, Bytes::new()));
        let first = session.fetch(-1, Bytes::new()).try_recv().unwrap();
        session.fetch(-1, Bytes::new()).try_recv().unwrap();

        drop(session.fetch(first.call_id, "late".into()));
        for reply in &mut replies {
            assert_eq!(reply.try_recv(), Err(TryRecvError::Closed));
        }
    }

    #[test]
    fn abandoned_calls_and_fetches_are_skipped() {
        let mut session = RelaySession::default();
        drop(session.fetch(-1, Bytes::new()));
        drop(session.call(ApiKey::QuorumAppend, "abandoned".into()));
        let _reply = session.call(ApiKey::QuorumAppend, "awaited".into());
        assert_eq!(session.fetch(-1, Bytes::new()).try_recv().unwrap().call, "awaited");
    }
}
