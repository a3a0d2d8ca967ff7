//! Sends requests from this broker to other brokers.
//!
//! There is one connection per broker and API, because responses arrive in request order and a slow API would delay the
//! others. A connection is opened on first use, and replaced if it closes or a response is outstanding for
//! `request.timeout.ms`. A request fails soon after its broker is fenced, so that the caller can retry with the successor.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_config::ConfigValues;
use strandline_connection::{ClientError, ConnectionFactory};
use strandline_connection::{Connection, ConnectionOptions, NodeDialer, ResponseBuffers, TrafficCounters};
use strandline_protocol::{ApiKey, Request, Str};
use strandline_security::nodes;

use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;

/// How long connecting to a broker may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a request that has no response yet checks whether its broker has been fenced.
const FENCING_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection slot. It is locked while connecting, so that concurrent requests share one connection.
type InterBrokerConnectionSlot = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

/// The connections to other brokers.
#[derive(Debug)]
pub(crate) struct InterBrokerChannel {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    dialer: NodeDialer,
    connections: Mutex<HashMap<(NodeId, ApiKey), InterBrokerConnectionSlot>>,
}

/// Why a request to another broker failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterBrokerError {
    /// The broker is not registered, or has no inter-broker listener.
    #[error("broker {0} has no known address")]
    NoAddress(NodeId),
    /// The broker has not responded, and is out of service.
    #[error("broker {0} has not responded, and is fenced")]
    Fenced(NodeId),
    /// The broker is unreachable, or the connection closed before it responded.
    #[error(transparent)]
    Connection(#[from] ClientError),
}

impl InterBrokerChannel {
    pub(crate) fn new(node: Arc<LocalNode>, metadata: Arc<ClusterMetadata>, dialer: NodeDialer) -> InterBrokerChannel {
        InterBrokerChannel { node, metadata, dialer, connections: Mutex::default() }
    }

    /// Returns the factory for connections to other brokers.
    pub(crate) fn connector(&self) -> &ConnectionFactory {
        self.dialer.connector()
    }

    pub(crate) fn dialer(&self) -> &NodeDialer {
        &self.dialer
    }

    /// Reloads the certificates and keys for new connections after a config change.
    pub(crate) fn reload_security(&self, values: &ConfigValues) {
        if let Err(error) = nodes::follow(&self.connector().security, values) {
            tracing::warn!(%error, "could not reload the certificates: the old ones stay in use");
        }
    }

    /// Returns another broker's inter-broker address, or `None` if it is not registered or has no listener with the
    /// same name as this broker's.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<HostPort> {
        self.metadata.read(|image| {
            let endpoint = image.broker(id)?.endpoint(&self.node.inter_broker_listener)?;
            Some(HostPort::new(&endpoint.host, endpoint.port))
        })
    }

    /// Sends a request to another broker, without retrying.
    pub(crate) async fn send_request<R: Request>(
        &self,
        id: NodeId,
        request: &R,
    ) -> Result<R::Response, InterBrokerError> {
        tokio::select! {
            biased;
            response = self.exchange(id, request) => response,
            () = self.wait_until_fenced(id) => Err(InterBrokerError::Fenced(id)),
        }
    }

    /// Waits until a broker is fenced. It sleeps first, because a broker that is starting or stopping still responds.
    async fn wait_until_fenced(&self, id: NodeId) {
        loop {
            self.node.socket_clock.sleep(FENCING_CHECK_INTERVAL).await;
            if self.metadata.read(|image| image.broker(id).is_none_or(|broker| broker.fenced)) {
                return;
            }
        }
    }

    async fn exchange<R: Request>(&self, id: NodeId, request: &R) -> Result<R::Response, InterBrokerError> {
        let connection = self.connection_to(id, R::KEY).await?;
        // The other broker may itself wait for a full request timeout.
        let timeout = 2 * self.node.request_timeout();
        // Internal APIs are not advertised, and have only one version.
        let version = if R::KEY.is_internal() { R::KEY.spec().served.max } else { connection.version(R::KEY)? };
        Ok(connection.call_at(request, version, timeout).await?)
    }

    /// Returns the cached connection to a broker, or opens one. Each API has its own connection, because responses
    /// arrive in request order and a slow API would delay the others.
    async fn connection_to(&self, id: NodeId, api: ApiKey) -> Result<Arc<Connection>, InterBrokerError> {
        let slot = self.connections.lock().entry((id, api)).or_default().clone();
        let mut cached = slot.lock().await;
        let address = self.address_of(id).ok_or(InterBrokerError::NoAddress(id))?;
        let name: Arc<str> = address.to_string().into();

        // A restarted broker may have another address.
        if let Some(connection) = cached.as_ref()
            && connection.is_responsive(self.node.request_timeout())
            && *connection.address() == name
        {
            return Ok(connection.clone());
        }

        *cached = None;
        let options = ConnectionOptions {
            client_id: Str::from(format!("broker-{}", self.node.id)),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: self.node.request_timeout(),
            max_idle: None,
            buffers: ResponseBuffers::default(),
            traffic: TrafficCounters::default(),
        };
        let connection = self.dialer.dial(Some(id), &address.host, address.port, options).await?;
        *cached = Some(connection.clone());
        Ok(connection)
    }
}
