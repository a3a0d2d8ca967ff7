//! The connection to a leader, opened on first use and reopened after it closes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_connection::{Connection, ConnectionOptions, NodeDialer, ResponseBuffers, TrafficCounters};
use strandline_protocol::messages::fetch::{FetchRequest, FetchResponse, ReplicaState};
use strandline_protocol::messages::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use strandline_protocol::{ApiKey, Request, Str};

use super::fetcher::{LeaderClient, LeaderConnector, LeaderRequestError, LeaderResponseFuture};

/// The first Fetch version that identifies topics by ID, which followers require.
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 13;
/// The first version of Fetch that contains the follower's broker epoch.
const FIRST_VERSION_WITH_BROKER_EPOCH: i16 = 15;
/// The connect timeout. After a network outage, a fresh attempt succeeds sooner than one stuck in TCP retransmission
/// backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the address of a broker.
pub type BrokerAddressLookup = Arc<dyn Fn(NodeId) -> Option<HostPort> + Send + Sync>;

/// Connects to leaders by their addresses.
pub(super) struct NetworkLeaderConnector {
    pub(super) local_id: NodeId,
    pub(super) dialer: NodeDialer,
    pub(super) address_of: BrokerAddressLookup,
    /// `replica.socket.timeout.ms`
    pub(super) timeout: Duration,
}

impl fmt::Debug for NetworkLeaderConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetworkLeaderConnector").field("local", &self.local_id).finish_non_exhaustive()
    }
}

impl LeaderConnector for Arc<NetworkLeaderConnector> {
    fn link(&self, leader: NodeId) -> Arc<dyn LeaderClient> {
        Arc::new(LeaderConnection { connector: self.clone(), leader, connection: tokio::sync::Mutex::default() })
    }
}

/// The link to one leader.
#[derive(Debug)]
struct LeaderConnection {
    connector: Arc<NetworkLeaderConnector>,
    leader: NodeId,
    connection: tokio::sync::Mutex<Option<Arc<Connection>>>,
}

impl LeaderConnection {
    async fn connection(&self) -> Result<Arc<Connection>, LeaderRequestError> {
        let mut known = self.connection.lock().await;
        let address = (self.connector.address_of)(self.leader);
        let address = address.ok_or_else(|| {
            let leader = self.leader;
            LeaderRequestError(format!(
                "broker {leader} is not registered, or lacks this broker's inter.broker.listener.name"
            ))
        })?;
        let name: Arc<str> = address.to_string().into();

        // A restarted broker may have a different address.
        if let Some(connection) = known.as_ref().filter(|known| !known.is_closed() && *known.address() == name) {
            return Ok(connection.clone());
        }
        *known = None;

        let options = ConnectionOptions {
            client_id: Str::from(format!("broker-{}-fetcher-{}", self.connector.local_id, self.leader)),
            connect_timeout: self.connector.timeout.min(CONNECT_TIMEOUT),
            request_timeout: self.connector.timeout,
            max_idle: None,
            buffers: ResponseBuffers::default(),
            traffic: TrafficCounters::default(),
        };

        let opened = self.connector.dialer.dial(Some(self.leader), &address.host, address.port, options).await;
        let connection = opened.map_err(|error| LeaderRequestError(error.to_string()))?;
        *known = Some(connection.clone());
        Ok(connection)
    }

    async fn call<R: Request>(
        &self,
        connection: &Connection,
        request: &R,
        version: i16,
    ) -> Result<R::Response, LeaderRequestError> {
        let timeout = self.connector.timeout;
        connection.call_at(request, version, timeout).await.map_err(|error| LeaderRequestError(error.to_string()))
    }

    /// Returns the connection, and the version of `api` to use on it.
    async fn connection_for(&self, api: ApiKey) -> Result<(Arc<Connection>, i16), LeaderRequestError> {
        let connection = self.connection().await?;
        let version = connection.version(api).map_err(|error| LeaderRequestError(error.to_string()))?;
        Ok((connection, version))
    }
}

impl LeaderClient for LeaderConnection {
    fn fetch(&self, mut request: FetchRequest) -> LeaderResponseFuture<'_, FetchResponse> {
        Box::pin(async move {
            let (connection, version) = self.connection_for(ApiKey::Fetch).await?;
            if version < FIRST_VERSION_WITH_TOPIC_IDS {
                let message = format!(
                    "broker {} supports Fetch up to version {version}: a follower needs \
                                        {FIRST_VERSION_WITH_TOPIC_IDS}",
                    self.leader
                );
                return Err(LeaderRequestError(message));
            }

            // Older versions carry the replica id in a top-level field, and have no broker epoch.
            if version < FIRST_VERSION_WITH_BROKER_EPOCH {
                let state = std::mem::take(&mut request.replica_state);
                request.replica_id = state.replica_id;
                request.replica_state = ReplicaState::default();
            }
            self.call(&connection, &request, version).await
        })
    }

    fn list_offsets(&self, request: ListOffsetsRequest) -> LeaderResponseFuture<'_, ListOffsetsResponse> {
        Box::pin(async move {
            let (connection, version) = self.connection_for(ApiKey::ListOffsets).await?;
            self.call(&connection, &request, version).await
        })
    }
}
