//! Cluster health: queries every broker, including fenced brokers, for its own status and problems.
//!
//! A broker that is cut off from the quorum serves stale metadata. Callers should therefore send further requests
//! through [`ClusterHealth::freshest_client`], and tell the user if no broker is up to date. Only Strandline brokers
//! report their health.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, Connection, Result};
use strandline_network::NetworkClient;
use strandline_network::config::NetworkConfig;
use strandline_protocol::ApiKey;
pub use strandline_protocol::messages::describe_cluster::NodeHealth;
use strandline_protocol::messages::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};

use super::{Admin, item_result};

/// Timeout for one broker's health request.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the preferred broker before querying all brokers.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The problem cause that the client itself reports for a broker whose health request fails.
pub const NO_ANSWER: &str = "no-answer";

/// The health of all registered brokers.
#[derive(Debug, Clone, Default)]
pub struct ClusterHealth {
    /// The brokers, sorted by id. Empty if the cluster does not report its health to this user.
    pub brokers: Vec<BrokerHealth>,
    /// The health of controller-only voters (disk and clock problems), as relayed by a broker.
    pub controllers: Vec<NodeHealth>,
}

/// The health of one broker.
#[derive(Debug, Clone)]
pub struct BrokerHealth {
    /// The broker id.
    pub id: NodeId,
    /// The broker's advertised host and port.
    pub address: HostPort,
    /// The broker's response; `Ok(None)` if its version does not report health.
    pub response: Result<Option<NodeHealth>>,
}

/// A health problem on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthProblem {
    /// The node.
    pub node: NodeId,
    /// An identifier that is stable across releases, such as `disk-full`.
    pub cause: String,
    /// Whether the problem makes the node not ready. Otherwise it is only a warning.
    pub is_severe: bool,
    /// A message that describes the problem and the remedy.
    pub text: String,
}

impl BrokerHealth {
    /// Returns the broker's health report, if it sent one.
    pub fn diagnostics(&self) -> Option<&NodeHealth> {
        self.response.as_ref().ok()?.as_ref()
    }
}

impl ClusterHealth {
    /// Returns the problems of all nodes, the severe ones first.
    pub fn problems(&self) -> Vec<HealthProblem> {
        let controller = self.controller();
        let mut problems = Vec::new();
        for BrokerHealth { id, address, response } in &self.brokers {
            let reported = response.iter().flatten().flat_map(|diagnostics| &diagnostics.problems);
            problems.extend(reported.map(|problem| {
                let text = match controller {
                    Some(other) if *problem.cause == *"no-quorum" => {
                        format!("{}. The node is cut off, because controller {other} has a majority", problem.text)
                    }
                    _ => problem.text.to_string(),
                };
                HealthProblem { node: *id, cause: problem.cause.to_string(), is_severe: problem.is_severe, text }
            }));
            problems.extend(response.as_ref().err().map(|error| HealthProblem {
                node: *id,
                cause: NO_ANSWER.to_owned(),
                is_severe: false,
                text: format!("broker {id} does not answer at {address} ({error}): start it, or check the network"),
            }));
        }

        for diagnostics in &self.controllers {
            problems.extend(diagnostics.problems.iter().map(|problem| HealthProblem {
                node: diagnostics.node_id,
                cause: problem.cause.to_string(),
                is_severe: problem.is_severe,
                text: problem.text.to_string(),
            }));
        }

        problems.sort_by_key(|problem| !problem.is_severe);
        problems
    }

    /// Returns the active controller, according to a broker whose metadata is current.
    pub fn controller(&self) -> Option<NodeId> {
        self.health_reports()
            .filter(|diagnostics| diagnostics.is_current)
            .map(|diagnostics| diagnostics.controller_id)
            .find(|id| *id >= 0)
    }

    /// If every responding broker has stale metadata, returns the age of the freshest copy.
    pub fn outdated_for(&self) -> Option<Duration> {
        let has_current = self.brokers.iter().any(|broker| match &broker.response {
            Ok(diagnostics) => diagnostics.as_ref().is_none_or(|diagnostics| diagnostics.is_current),
            Err(_) => false,
        });
        if has_current {
            return None;
        }

        let youngest = self.health_reports().map(|diagnostics| diagnostics.metadata_age_ms.unsigned_abs()).min();
        youngest.map(Duration::from_millis)
    }

    /// Returns a client bootstrapped from the broker with the freshest metadata, if any broker is stale or timed out.
    /// Returns `None` if `admin` can be used as is, or no broker reported its health.
    pub fn freshest_client(&self, admin: &Admin) -> Option<Admin> {
        self.brokers.iter().find(|broker| match &broker.response {
            Ok(diagnostics) => diagnostics.as_ref().is_some_and(|diagnostics| !diagnostics.is_current),
            Err(error) => matches!(error, ClientError::Timeout { .. }),
        })?;
        self.new_client(admin)
    }

    /// Returns a new client bootstrapped from the broker with the freshest metadata, if any broker reported its health.
    pub fn new_client(&self, admin: &Admin) -> Option<Admin> {
        let ages = self.brokers.iter().filter_map(|broker| Some((broker.diagnostics()?.metadata_age_ms, broker)));
        let (_, current) = ages.min_by_key(|(age, _)| *age)?;
        let config = NetworkConfig { bootstrap: vec![current.address.clone()], ..admin.network.config().clone() };
        Some(Admin::with_network(NetworkClient::new(admin.network.connector().clone(), config), admin.timeout))
    }

    fn health_reports(&self) -> impl Iterator<Item = &NodeHealth> {
        self.brokers.iter().filter_map(BrokerHealth::diagnostics)
    }
}

impl Admin {
    /// Returns the health of all registered brokers. After the initial request, each broker has only a few seconds to
    /// respond.
    ///
    /// # Errors
    /// Fails if the initial request fails.
    pub async fn health(&self) -> Result<ClusterHealth> {
        let response = tokio::select! {
            response = self.health_of_any() => response?,
            Some(response) = self.health_of_fastest() => Some(response),
        };
        let Some(response) = response else { return Ok(ClusterHealth::default()) };
        let context = || "describe the cluster".to_owned();
        item_result(ApiKey::DescribeCluster, response.error_code, response.error_message.as_ref(), context, ())?;

        // The first entry describes the responding broker, and the rest describe controllers. Apache Kafka sends none.
        let Some((first, controllers)) = response.health.split_first() else { return Ok(ClusterHealth::default()) };
        let mut requests = Vec::new();
        for broker in &response.brokers {
            let id = broker.broker_id;
            let address = HostPort::new(broker.host.to_string(), u16::try_from(broker.port).unwrap_or(0));
            requests.push(async move {
                let answer =
                    if id == first.node_id { Ok(Some(first.clone())) } else { self.health_at(id, &address).await };
                BrokerHealth { id, address, response: answer }
            });
        }

        let mut brokers = join_all(requests).await;
        brokers.sort_by_key(|broker| broker.id);
        Ok(ClusterHealth { brokers, controllers: controllers.to_vec() })
    }

    /// Queries this client's preferred broker. Returns `None` if the broker does not support the request.
    async fn health_of_any(&self) -> Result<Option<DescribeClusterResponse>> {
        let include_fenced_brokers = match self.lists_fenced_brokers().await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            lists => lists?,
        };
        let request = DescribeClusterRequest { include_fenced_brokers, include_health: true, ..Default::default() };
        self.call_with_retries(&request).await.map(Some)
    }

    /// After a short delay, queries all known brokers (or the bootstrap servers if there is no metadata yet) and
    /// returns the first response. This covers a preferred broker that hangs with its connection open.
    async fn health_of_fastest(&self) -> Option<DescribeClusterResponse> {
        self.network.connector().clock.sleep(HEDGE_DELAY).await;

        let request =
            &DescribeClusterRequest { include_fenced_brokers: true, include_health: true, ..Default::default() };
        let connector = self.network.connector();
        let config = self.network.config();
        let request_health = |id: NodeId| async move { self.network.connection(id).await?.call(request).await }.boxed();
        let mut requests: Vec<_> = self.network.view().brokers.keys().copied().map(request_health).collect();
        if requests.is_empty() {
            requests.extend(config.bootstrap.iter().map(|HostPort { host, port }| {
                async move {
                    Connection::dial(connector, host, *port, config.connection_config()).await?.call(request).await
                }
                .boxed()
            }));
        }
        if requests.is_empty() {
            return None;
        }

        select_ok(requests).await.ok().map(|(response, _)| response)
    }

    async fn health_at(&self, id: NodeId, address: &HostPort) -> Result<Option<NodeHealth>> {
        let HostPort { host, port } = address;
        let connector = self.network.connector();
        let options = self.network.config().connection_config();
        let exchange = async {
            // Fenced brokers are not in the client's metadata, so dial them directly.
            let is_listed = self.network.view().brokers.contains_key(&id);
            let connection = if is_listed {
                self.network.connection(id).await?
            } else {
                Connection::dial(connector, host, *port, options).await?
            };
            let request = DescribeClusterRequest { include_health: true, ..Default::default() };
            match connection.call(&request).await?.health.pop() {
                Some(other) if other.node_id != id => {
                    Err(ClientError::invalid(format!("that is node {}", other.node_id)))
                }
                diagnostics => Ok(diagnostics),
            }
        };

        tokio::select! {
            answer = exchange => answer,
            () = connector.clock.sleep(HEALTH_TIMEOUT) => Err(ClientError::timeout("the request for its health", HEALTH_TIMEOUT)),
        }
    }
}
