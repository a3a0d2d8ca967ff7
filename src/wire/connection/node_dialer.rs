//! Opens connections between the nodes of a cluster.
//!
//! DNS lookups do not count toward the connect timeout (`resolver`). A stale name may point to another node, so the
//! first request names the intended cluster and node (KIP-1242), and any other peer is disconnected.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_common::transport::{BoxStream, IoFuture, connect_to_any};
use strandline_protocol::{ErrorCode, Str};
use strandline_security::ClientSecurity;

use super::resolver::HostResolver;
use super::{ClientError, Connection, ConnectionFactory, ConnectionOptions, Result};

/// How long an address is avoided after it led to the wrong node.
const WRONG_NODE_BACKOFF: Duration = Duration::from_secs(1);

/// A node ID and the `host:port` where the node is expected.
type NodeRoute = (NodeId, Arc<str>);

/// A host name cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HostLookupError(pub String);

/// Connects to the other nodes of a cluster. Clones share their DNS cache.
#[derive(Debug, Clone)]
pub struct NodeDialer {
    connector: ConnectionFactory,
    cluster_id: Option<Str>,
    resolver: Arc<HostResolver>,
    /// When each route that led to the wrong node may be retried, on the monotonic clock.
    wrong_routes: Arc<Mutex<HashMap<NodeRoute, Duration>>>,
}

impl NodeDialer {
    /// Creates a dialer. Without a cluster ID, it cannot verify its peers.
    pub fn new(connector: ConnectionFactory, cluster_id: Option<&str>) -> NodeDialer {
        let cluster_id = cluster_id.map(Str::from);
        NodeDialer { connector, cluster_id, resolver: Arc::default(), wrong_routes: Arc::default() }
    }

    /// Returns a copy of this dialer for a listener with different security settings.
    pub fn with_security(&self, security: ClientSecurity) -> NodeDialer {
        NodeDialer { connector: ConnectionFactory { security, ..self.connector.clone() }, ..self.clone() }
    }

    /// Returns the dialer's transport, clock and security settings.
    pub fn connector(&self) -> &ConnectionFactory {
        &self.connector
    }

    /// Returns the last known addresses of a host, or why its lookup failed.
    pub fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, std::result::Result<Vec<String>, HostLookupError>> {
        Box::pin(async move { self.resolver.resolve(&self.connector, host).await.map_err(HostLookupError) })
    }

    /// Connects to `node` at `host:port`, or to any node at that address if `node` is `None`.
    ///
    /// # Errors
    /// The errors of [`Connection::dial`]. [`ClientError::Disconnected`] if the lookup fails or another node responds.
    pub fn dial<'a>(
        &'a self,
        node: Option<NodeId>,
        host: &'a str,
        port: u16,
        options: ConnectionOptions,
    ) -> BoxFuture<'a, Result<Arc<Connection>>> {
        Box::pin(async move {
            let clock = &self.connector.clock;
            let address: Arc<str> = HostPort::new(host, port).to_string().into();
            // Back off from an address at which a different node has recently responded.
            let route = (node.unwrap_or(-1), address.clone());
            let retry_at = self.wrong_routes.lock().get(&route).copied();
            if retry_at.is_some_and(|retry_at| clock.monotonic() < retry_at) {
                return Err(self.wrong_node(&route));
            }

            let addresses = self.resolve(host).await.map_err(|error| not_found(&address, error.0))?;
            let connecting = self.connect(addresses, port);
            let expected = self.cluster_id.clone().zip(node);
            match Connection::establish(&self.connector, host, port, connecting, expected, options, &|_| {}).await {
                Ok(connection) => {
                    self.wrong_routes.lock().remove(&route);
                    Ok(connection)
                }
                Err(ClientError::Kafka { code: ErrorCode::REBOOTSTRAP_REQUIRED, .. }) => {
                    let error = self.wrong_node(&route);
                    let retry_at = clock.monotonic() + WRONG_NODE_BACKOFF;
                    let is_first_failure = self.wrong_routes.lock().insert(route, retry_at).is_none();
                    if is_first_failure {
                        tracing::warn!(%error, "an address leads to the wrong node: retrying");
                    }
                    Err(error)
                }
                Err(error) => Err(error),
            }
        })
    }

    fn connect(&self, addresses: Vec<String>, port: u16) -> IoFuture<'static, BoxStream> {
        let transport = self.connector.transport.clone();
        let connect = move |address: String| {
            let transport = transport.clone();
            async move { transport.connect(&address, port).await }
        };
        Box::pin(connect_to_any(addresses, self.connector.clock.clone(), connect))
    }

    fn wrong_node(&self, route: &NodeRoute) -> ClientError {
        let (node, address) = route;
        let cluster_id = self.cluster_id.as_deref().unwrap_or_default();
        let cause = format!(
            "the peer is not node {node} of cluster {cluster_id}: check for a stale DNS record, or a wrong address or \
             cluster ID"
        );
        not_found(address, cause)
    }
}

fn not_found(address: &Arc<str>, cause: String) -> ClientError {
    ClientError::connect_failed(address, &io::Error::new(io::ErrorKind::NotFound, cause))
}
