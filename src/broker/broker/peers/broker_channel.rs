//! Sends requests from this broker to other brokers.
//!
//! There is one connection for each broker and API, opened on first use, and replaced if it is closed or owes a response for
//! `request.timeout.ms`. Responses arrive in the order of the requests, so a slow API would delay the others on the same
//! connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_config::ConfigValues;
use strandline_connection::{ClientError, ConnectionFactory};
use strandline_connection::{Connection, ConnectionOptions, NodeDialer};
use strandline_protocol::{ApiKey, Request, Str};
use strandline_security::nodes;

use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;

/// How long connecting to a broker may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that is locked while it is opened, so that requests share it.
type InterBrokerConnectionSlot = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

/// The connections to other brokers.
#[derive(Debug)]
pub(crate) struct InterBrokerChannel {
    node: Arc<LocalNode>,
    metadata: Arc<ClusterMetadata>,
    dialer: NodeDialer,
    connections: Mutex<HashMap<(NodeId, ApiKey), InterBrokerConnectionSlot>>,
}

/// The reason why another broker did not answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterBrokerError {
    /// It is not registered, or has no listener for brokers.
    #[error("broker {0} has no known address")]
    NoAddress(NodeId),
    /// It cannot be reached, or the connection ended before it answered.
    #[error(transparent)]
    Connection(#[from] ClientError),
}

impl InterBrokerChannel {
    pub(crate) fn new(node: Arc<LocalNode>, metadata: Arc<ClusterMetadata>, dialer: NodeDialer) -> InterBrokerChannel {
        InterBrokerChannel { node, metadata, dialer, connections: Mutex::default() }
    }

    /// Returns the way to other brokers.
    pub(crate) fn connector(&self) -> &ConnectionFactory {
        self.dialer.connector()
    }

    pub(crate) fn dialer(&self) -> &NodeDialer {
        &self.dialer
    }

    /// Connects with the certificates and keys of changed configs from now on.
    pub(crate) fn follow(&self, values: &ConfigValues) {
        if let Err(error) = nodes::follow(&self.connector().security, values) {
            tracing::warn!(%error, "could not reload the certificates: the old ones stay in use");
        }
    }

    /// Returns the address at which another broker listens for brokers; `None` if it is not registered or has no
    /// listener with the same name as ours.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<(String, u16)> {
        self.metadata.read(|image| {
            let endpoint = image.broker(id)?.endpoint(&self.node.inter_broker)?;
            Some((endpoint.host.clone(), endpoint.port))
        })
    }

    /// Sends a request to another broker, once.
    pub(crate) async fn ask<R: Request>(&self, id: NodeId, request: &R) -> Result<R::Response, InterBrokerError> {
        let connection = self.connection_to(id, R::KEY).await?;
        // The other broker may itself wait for as long as a request may take.
        let timeout = 2 * self.node.request_timeout();
        // An API that is not advertised to clients has one version.
        let version = if R::KEY.is_internal() { R::KEY.spec().served.max } else { connection.version(R::KEY)? };
        Ok(connection.call_at(request, version, timeout).await?)
    }

    async fn connection_to(&self, id: NodeId, api: ApiKey) -> Result<Arc<Connection>, InterBrokerError> {
        let slot = self.connections.lock().entry((id, api)).or_default().clone();
        let mut known = slot.lock().await;
        let (host, port) = self.address_of(id).ok_or(InterBrokerError::NoAddress(id))?;
        let address: Arc<str> = format!("{host}:{port}").into();
        // A restarted broker may have another address.
        if let Some(connection) = known.as_ref().filter(|connection| {
            connection.is_responsive(self.node.request_timeout()) && *connection.address() == address
        }) {
            return Ok(connection.clone());
        }
        *known = None;
        let options = ConnectionOptions {
            client_id: Str::from(format!("broker-{}", self.node.id)),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: self.node.request_timeout(),
            max_idle: None,
        };
        let connection = self.dialer.dial(Some(id), &host, port, options).await?;
        *known = Some(connection.clone());
        Ok(connection)
    }
}
