//! Sends requests to the active controller, which is either this node or another node reached through its controller
//! listener.
//!
//! The active controller can change at any time, and there is none during an election. A request therefore goes to the
//! current leader, and is retried until an active controller responds or the timeout expires. A controller that fails
//! while a request is in flight may already have applied it, so requests may be delivered twice.
//!
//! A connection with a response outstanding for [`RESPONSE_TIMEOUT`] gets no further requests, and the broker's own
//! requests are retried on a new connection. A short session cannot wait that long, so an overdue heartbeat is also
//! sent on a new connection while the first attempt continues.
//!
//! Clients' requests are forwarded on a separate connection. Responses arrive in request order, and an election waits
//! for this broker's heartbeats, so it must not delay their responses.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, Connection, ConnectionOptions, NodeDialer, ResponseBuffers, TrafficCounters};
use strandline_controller::{QuorumLeadership, QuorumNode};
use strandline_protocol::{ApiKey, ErrorCode, Request, Str, decode_response, encode_request};

use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;
use crate::timers::BrokerTimers;
use crate::{ResponseAction, ResponseActionFuture};

/// How long connecting to a controller may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a response may be outstanding before the connection is replaced.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff before a retry if there is no leader or it is unreachable.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Handles requests on this node, through the same code path as requests from other nodes.
pub(crate) trait LocalController: std::fmt::Debug + Send + Sync {
    /// Handles the request in `frame`. Returns `None` if this broker has stopped.
    fn answer(&self, frame: Bytes) -> Option<ResponseActionFuture>;
}

/// The channel for requests to the active controller.
#[derive(Debug)]
pub(crate) struct ControllerChannel {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) metadata: Arc<ClusterMetadata>,
    /// Handles the requests when this node is the active controller.
    local: Box<dyn LocalController>,
    connection: ControllerConnection,
    forwarding_connection: ControllerConnection,
    /// The topics that a Metadata request has just auto-created, each with the time until which Metadata responses hide
    /// it.
    pub(crate) hidden_topics: Mutex<HashMap<Str, Duration>>,
}

/// The connection to the active controller.
#[derive(Debug)]
pub(crate) struct ControllerConnection {
    dialer: NodeDialer,
    connection: Mutex<Option<OpenControllerConnection>>,
    /// Why the last attempt to connect failed, if it did.
    last_failure: Mutex<Option<ClientError>>,
    /// Held while connecting, so that requests share one connection. The controller treats the closing of a connection
    /// that carried a heartbeat as a hint that the broker is dead.
    connect_lock: tokio::sync::Mutex<()>,
    /// The controllers to try in round-robin order while no leader is known.
    fallback_controllers: Vec<QuorumNode>,
    next_fallback: AtomicUsize,
}

#[derive(Debug, Clone)]
struct OpenControllerConnection {
    controller_id: NodeId,
    /// Whether the peer has confirmed that its id is `controller_id`.
    is_verified: bool,
    connection: Arc<Connection>,
}

impl ControllerConnection {
    pub(crate) fn new(dialer: NodeDialer, fallback_controllers: Vec<QuorumNode>) -> ControllerConnection {
        ControllerConnection {
            dialer,
            last_failure: Mutex::default(),
            connection: Mutex::default(),
            connect_lock: tokio::sync::Mutex::default(),
            fallback_controllers,
            next_fallback: AtomicUsize::new(0),
        }
    }

    /// Returns the connection to `leader`, opening a new one if a response has been outstanding for `max_delay`.
    async fn connection_to(
        &self,
        leader: &QuorumNode,
        expected_id: Option<NodeId>,
        options: ConnectionOptions,
        max_delay: Duration,
    ) -> Result<Arc<Connection>, ControllerRequestError> {
        let cached = || {
            let open = self.connection.lock().clone()?;
            let is_usable = open.controller_id == leader.id && open.connection.is_responsive(max_delay);
            is_usable.then_some(open.connection)
        };

        if let Some(connection) = cached() {
            return Ok(connection);
        }

        // Another request may open a connection while this one waits for the lock, so check again afterwards.
        let _opening = self.connect_lock.lock().await;
        if let Some(connection) = cached() {
            return Ok(connection);
        }

        let result = self.dialer.dial(expected_id, &leader.host, leader.port, options).await;
        *self.last_failure.lock() = result.as_ref().err().cloned();
        let connection = result?;
        *self.connection.lock() = Some(OpenControllerConnection {
            controller_id: leader.id,
            is_verified: expected_id.is_some(),
            connection: connection.clone(),
        });
        Ok(connection)
    }

    /// Drops an unverified connection, which may have reached the wrong node through a stale hostname.
    fn drop_unverified(&self) {
        self.connection.lock().take_if(|open| !open.is_verified);
    }

    fn next(&self) -> Option<QuorumNode> {
        let turn = self.next_fallback.fetch_add(1, Ordering::Relaxed);
        self.fallback_controllers.get(turn % self.fallback_controllers.len().max(1)).cloned()
    }
}

/// Why a request to the active controller failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControllerRequestError {
    /// This node knows of no leader.
    #[error("the quorum has no leader")]
    NoController,
    /// The leader is unreachable, or the connection closed before it responded.
    #[error(transparent)]
    Connection(#[from] ClientError),
    /// The response is invalid, or this broker could not encode the request.
    #[error("{0}")]
    Reply(String),
}

impl ControllerChannel {
    pub(crate) fn new(
        local: impl LocalController + 'static,
        node: Arc<LocalNode>,
        metadata: Arc<ClusterMetadata>,
        connection: ControllerConnection,
    ) -> ControllerChannel {
        let forwarding_connection =
            ControllerConnection::new(connection.dialer.clone(), connection.fallback_controllers.clone());
        let local = Box::new(local);
        ControllerChannel { node, metadata, local, connection, forwarding_connection, hidden_topics: Mutex::default() }
    }

    /// Sends a request to the current active controller, without retrying.
    pub(crate) async fn try_once<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ControllerRequestError> {
        self.send(request, timeout, RESPONSE_TIMEOUT).await
    }

    /// Like [`ControllerChannel::try_once`], but avoids a connection whose response has been outstanding for
    /// `max_delay`.
    async fn send<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
        max_delay: Duration,
    ) -> Result<R::Response, ControllerRequestError> {
        let leadership = self.metadata.controller.leader().borrow().clone();
        if leadership.is_us {
            return tokio::select! {
                biased;
                result = self.send_to_self(request) => result,
                // A heartbeat that waits for this node's disk must move to the successor, or the session would expire.
                () = self.until_resigned(), if R::KEY == ApiKey::BrokerHeartbeat => {
                    Err(ControllerRequestError::NoController)
                }
            };
        }

        // If no leader is known, try another controller.
        let leader =
            leadership.leader.or_else(|| self.connection.next()).ok_or(ControllerRequestError::NoController)?;
        // The first registration carries the cluster ID itself, so that a wrong ID fails startup with a precise error.
        let is_first_registration = R::KEY == ApiKey::BrokerRegistration && self.node.epoch() < 0;
        let expected_id = if is_first_registration { None } else { leader.known_id() };

        let route = if R::KEY == ApiKey::Envelope { &self.forwarding_connection } else { &self.connection };
        let sending = async {
            let connection = route.connection_to(&leader, expected_id, self.options(), max_delay).await?;
            Ok(connection.call_at(request, connection.version(R::KEY)?, timeout).await?)
        };
        tokio::select! {
            result = sending => result,
            // Otherwise, a request to a suspended or unreachable leader would keep waiting long after a new leader was
            // elected.
            () = self.until_led_by_another(leader.id) => Err(ControllerRequestError::NoController),
        }
    }

    /// Waits until this node is not the active controller.
    async fn until_resigned(&self) {
        // An error means that the controller is closed, which ends its term too.
        let _ = self.metadata.controller.leader().wait_for(|known| !known.is_us).await;
    }

    /// Waits until a node other than `id` is known to be the leader.
    async fn until_led_by_another(&self, id: NodeId) {
        let mut leader = self.metadata.controller.leader();
        let other =
            |known: &QuorumLeadership| known.is_us || known.leader.as_ref().is_some_and(|leader| leader.id != id);
        if leader.wait_for(other).await.is_err() {
            // The controller is closed. Leave it to the caller to time out or shut down.
            std::future::pending::<()>().await;
        }
    }

    /// Sends a request to the active controller, retrying until it responds. `is_not_controller` must return whether a
    /// response came from a node that is not the leader.
    ///
    /// # Errors
    /// REQUEST_TIMED_OUT after `request.timeout.ms`; NOT_CONTROLLER when this broker stops.
    pub(crate) async fn send_request<R: Request>(
        &self,
        request: &R,
        is_not_controller: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ErrorCode> {
        let timeout = self.node.request_timeout();
        let retrying = async {
            let mut attempt_timeout = RESPONSE_TIMEOUT;
            loop {
                let result = tokio::select! {
                    result = self.try_once(request, timeout) => result,
                    () = async { self.node.socket_clock.sleep(attempt_timeout).await },
                        if !self.metadata.is_active_controller() => {
                        // The controller may just be slow, so give the next attempt more time.
                        attempt_timeout *= 2;
                        continue;
                    }
                };

                match result {
                    Ok(response) if !is_not_controller(&response) => return response,
                    Ok(_) => self.connection.drop_unverified(),
                    Err(reason) => tracing::debug!(api = %R::KEY, %reason, "the controller did not respond"),
                }
                self.back_off().await;
            }
        };

        tokio::select! {
            response = retrying => Ok(response),
            () = self.node.socket_clock.sleep(timeout) => Err(ErrorCode::REQUEST_TIMED_OUT),
            () = self.node.shutdown.begun() => Err(ErrorCode::NOT_CONTROLLER),
        }
    }

    /// Like [`ControllerChannel::send_request`], for a heartbeat or a registration. While the response is overdue, this
    /// broker notifies the other controllers, so that an unreachable active controller resigns.
    pub(crate) async fn send_or_report<R: Request>(
        &self,
        request: &R,
        is_not_controller: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ErrorCode> {
        let session_timeout = BrokerTimers::from_config(&self.node.values()).session_timeout;
        let hedge_delay = session_timeout / 4;
        let hedged = self.send_hedged(request, &is_not_controller, hedge_delay);
        tokio::select! {
            biased;
            result = self.send_request(request, &is_not_controller) => result,
            // A short session cannot wait for the regular retry, so a second copy is sent earlier.
            response = hedged, if hedge_delay < RESPONSE_TIMEOUT => Ok(response),
            never = self.metadata.controller.report_disconnection((session_timeout / 8).min(RESPONSE_TIMEOUT)) => {
                match never {}
            }
        }
    }

    /// Sends a second copy of a request after `delay`, in case the first is stuck on a half-open connection or behind a
    /// slow request. Never returns unless the active controller responds to that copy.
    async fn send_hedged<R: Request>(
        &self,
        request: &R,
        is_not_controller: impl Fn(&R::Response) -> bool,
        delay: Duration,
    ) -> R::Response {
        self.node.socket_clock.sleep(delay).await;
        if !self.metadata.is_active_controller()
            && let Ok(response) = Box::pin(self.send(request, self.node.request_timeout(), delay / 2)).await
            && !is_not_controller(&response)
        {
            return response;
        }
        std::future::pending().await
    }

    /// Returns why the last attempt to connect to a controller failed, if it did.
    pub(crate) fn last_failure(&self) -> Option<ClientError> {
        self.connection.last_failure.lock().clone()
    }

    /// Sends a request to this node.
    async fn send_to_self<R: Request>(&self, request: &R) -> Result<R::Response, ControllerRequestError> {
        let version = R::KEY.spec().served.max;
        let correlation_id = 0;
        let frame = encode_request(request, version, correlation_id, Some(&Str::from_static("broker")));
        let frame = frame.map_err(|error| ControllerRequestError::Reply(error.to_string()))?.into_bytes();

        let response =
            self.local.answer(frame.slice(SIZE_PREFIX_BYTES..)).ok_or(ControllerRequestError::NoController)?;
        match response.await {
            ResponseAction::Send(frame) | ResponseAction::Mute(Some(frame), _) => {
                decode_response::<R>(frame.into_bytes().slice(SIZE_PREFIX_BYTES..), version)
                    .map(|decoded| decoded.message)
                    .map_err(|error| ControllerRequestError::Reply(error.to_string()))
            }
            ResponseAction::Nothing | ResponseAction::Mute(None, _) => {
                Err(ControllerRequestError::Reply(format!("{} has no reply", R::KEY)))
            }
            ResponseAction::Close(reason) | ResponseAction::Last(_, reason) => {
                Err(ControllerRequestError::Reply(reason))
            }
            ResponseAction::NotController => Err(ControllerRequestError::NoController),
        }
    }

    /// Sends a request to the given voter on a temporary connection, without retrying.
    pub(crate) async fn send_to_voter<R: Request>(
        &self,
        voter: &QuorumNode,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let connection = self.connection.dialer.dial(voter.known_id(), &voter.host, voter.port, self.options()).await?;
        connection.call(request).await
    }

    fn options(&self) -> ConnectionOptions {
        ConnectionOptions {
            client_id: Str::from(format!("broker-{}", self.node.id)),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: self.node.request_timeout().min(2 * RESPONSE_TIMEOUT),
            max_idle: None,
            buffers: ResponseBuffers::default(),
            traffic: TrafficCounters::default(),
        }
    }

    /// Waits for the retry backoff, or until the leader changes.
    pub(crate) async fn back_off(&self) {
        let mut leader = self.metadata.controller.leader();
        leader.mark_unchanged();
        tokio::select! {
            () = self.node.socket_clock.sleep(RETRY_BACKOFF) => {}
            // An error means that the controller is closed because the broker is stopping.
            _ = leader.changed() => {}
        }
    }
}

/// The length of a frame's size prefix, in bytes.
const SIZE_PREFIX_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;
    use strandline_connection::testing::{FakeBroker, connector};

    use super::*;

    #[tokio::test]
    async fn concurrent_requests_share_one_connection() {
        let controller = FakeBroker::new(1);
        let connection = ControllerConnection::new(NodeDialer::new(connector(&controller).0, None), Vec::new());
        let leader = QuorumNode { id: 1, directory_id: Uuid::ZERO, host: "fake".to_owned(), port: 9093 };
        let open = || {
            let options = ConnectionOptions {
                client_id: "broker-2".into(),
                connect_timeout: CONNECT_TIMEOUT,
                request_timeout: Duration::from_secs(30),
                max_idle: None,
                buffers: ResponseBuffers::default(),
                traffic: TrafficCounters::default(),
            };
            connection.connection_to(&leader, Some(1), options, RESPONSE_TIMEOUT)
        };
        let (first, second) = tokio::join!(open(), open());
        assert!(Arc::ptr_eq(&first.unwrap(), &second.unwrap()));
        assert!(Arc::ptr_eq(&open().await.unwrap(), &open().await.unwrap()));
        assert_eq!(controller.connects.load(Ordering::SeqCst), 1);
    }
}
