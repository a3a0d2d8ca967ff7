//! The health of a cluster: each broker is asked for its own facts and problems, also if it is fenced.
//!
//! A broker without contact to the quorum describes the cluster as it once was. So a caller reads the rest through
//! [`ClusterHealth::source`], and says so if no broker is current. Only Strandline's brokers report their health.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, Connection, Result};
use strandline_network::NetworkClient;
use strandline_network::config::NetworkConfig;
use strandline_protocol::ApiKey;
pub use strandline_protocol::messages::describe_cluster::NodeHealth;
use strandline_protocol::messages::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};

use super::{Admin, outcome};

/// How long a broker may take to answer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first broker may take before all others are asked.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The cause of a problem that the client finds itself: a broker does not report its health.
pub const NO_ANSWER: &str = "no-answer";

/// The health of all registered brokers.
#[derive(Debug, Clone, Default)]
pub struct ClusterHealth {
    /// The brokers, by id. There are none if the cluster does not report its health to this user.
    pub brokers: Vec<BrokerHealth>,
    /// The controller-only voters, whose disk and clock problems a broker has relayed.
    pub controllers: Vec<NodeHealth>,
}

/// The health of one broker.
#[derive(Debug, Clone)]
pub struct BrokerHealth {
    /// Its id.
    pub id: NodeId,
    /// Its advertised host and port.
    pub address: (String, u16),
    /// Its answer; `None` from a release that reports no health.
    pub answer: Result<Option<NodeHealth>>,
}

/// Something that is wrong with a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthProblem {
    /// The node.
    pub node: NodeId,
    /// A name that does not change between releases, such as `disk-full`.
    pub cause: String,
    /// Whether the node is not ready because of it. Otherwise it is a warning.
    pub is_severe: bool,
    /// What is wrong, and what to do.
    pub text: String,
}

impl BrokerHealth {
    /// Returns its facts, if it has reported them.
    pub fn diagnostics(&self) -> Option<&NodeHealth> {
        self.answer.as_ref().ok()?.as_ref()
    }
}

impl ClusterHealth {
    /// Returns the problems of all nodes, the severe ones first.
    pub fn problems(&self) -> Vec<HealthProblem> {
        let controller = self.controller();
        let mut problems = Vec::new();
        for BrokerHealth { id, address: (host, port), answer } in &self.brokers {
            let reported = answer.iter().flatten().flat_map(|diagnostics| &diagnostics.problems);
            problems.extend(reported.map(|problem| {
                let text = match controller.filter(|_| *problem.cause == *"no-quorum") {
                    Some(other) => {
                        format!("{}. The node is cut off, because controller {other} has a majority", problem.text)
                    }
                    None => problem.text.to_string(),
                };
                HealthProblem { node: *id, cause: problem.cause.to_string(), is_severe: problem.is_severe, text }
            }));
            problems.extend(answer.as_ref().err().map(|error| HealthProblem {
                node: *id,
                cause: NO_ANSWER.to_owned(),
                is_severe: false,
                text: format!("broker {id} does not answer at {host}:{port} ({error}): start it, or check the network"),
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

    /// Returns the age of the newest metadata that a broker has, if all brokers that answer have outdated metadata.
    pub fn outdated_for(&self) -> Option<Duration> {
        let has_current = self.brokers.iter().any(|broker| match &broker.answer {
            Ok(diagnostics) => diagnostics.as_ref().is_none_or(|diagnostics| diagnostics.is_current),
            Err(_) => false,
        });
        let youngest = self.health_reports().map(|diagnostics| diagnostics.metadata_age_ms.unsigned_abs()).min();
        youngest.filter(|_| !has_current).map(Duration::from_millis)
    }

    /// Returns a client that asks the broker with the newest metadata, if `admin` might ask one that is outdated or hangs.
    pub fn source(&self, admin: &Admin) -> Option<Admin> {
        self.brokers.iter().find(|broker| match &broker.answer {
            Ok(diagnostics) => diagnostics.as_ref().is_some_and(|diagnostics| !diagnostics.is_current),
            Err(error) => matches!(error, ClientError::Timeout { .. }),
        })?;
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
    /// Returns the health of all registered brokers. It waits only a few seconds for each but the first.
    ///
    /// # Errors
    /// The errors of the request to the first broker.
    pub async fn health(&self) -> Result<ClusterHealth> {
        let response = tokio::select! {
            response = self.health_of_any() => response?,
            Some(response) = self.health_of_fastest() => Some(response),
        };
        let Some(response) = response else { return Ok(ClusterHealth::default()) };
        outcome(
            ApiKey::DescribeCluster,
            response.error_code,
            response.error_message.as_ref(),
            || "describe the cluster".to_owned(),
            (),
        )?;
        let Some((first, controllers)) = response.health.split_first() else { return Ok(ClusterHealth::default()) };
        let mut asking = Vec::new();
        for broker in &response.brokers {
            let (id, address) = (broker.broker_id, (broker.host.to_string(), u16::try_from(broker.port).unwrap_or(0)));
            asking.push(async move {
                let answer =
                    if id == first.node_id { Ok(Some(first.clone())) } else { self.health_at(id, &address).await };
                BrokerHealth { id, address, answer }
            });
        }
        let mut brokers = join_all(asking).await;
        brokers.sort_by_key(|broker| broker.id);
        Ok(ClusterHealth { brokers, controllers: controllers.to_vec() })
    }

    /// Asks the broker that this client prefers. Returns `None` if that lacks the request.
    async fn health_of_any(&self) -> Result<Option<DescribeClusterResponse>> {
        let include_fenced_brokers = match self.lists_fenced_brokers().await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            lists => lists?,
        };
        let request = DescribeClusterRequest { include_fenced_brokers, include_health: true, ..Default::default() };
        self.ask(&request).await.map(Some)
    }

    /// Asks all known brokers after a while, because the preferred one may hang with its connection open. Before the first
    /// metadata, those are the bootstrap servers.
    async fn health_of_fastest(&self) -> Option<DescribeClusterResponse> {
        self.network.connector().clock.sleep(HEDGE_DELAY).await;
        let request =
            &DescribeClusterRequest { include_fenced_brokers: true, include_health: true, ..Default::default() };
        let (connector, config) = (self.network.connector(), self.network.config());
        let ask = |id: NodeId| async move { self.network.connection(id).await?.call(request).await }.boxed();
        let mut asking: Vec<_> = self.network.view().brokers.keys().copied().map(ask).collect();
        if asking.is_empty() {
            asking.extend(config.bootstrap.iter().map(|(host, port)| {
                async move { Connection::dial(connector, host, *port, config.connections()).await?.call(request).await }
                    .boxed()
            }));
        }
        if asking.is_empty() {
            return None;
        }
        select_ok(asking).await.ok().map(|(response, _)| response)
    }

    async fn health_at(&self, id: NodeId, (host, port): &(String, u16)) -> Result<Option<NodeHealth>> {
        let (connector, options) = (self.network.connector(), self.network.config().connections());
        let asking = async {
            // The metadata for clients lacks fenced brokers.
            let connection = match self.network.view().brokers.contains_key(&id) {
                true => self.network.connection(id).await?,
                false => Connection::dial(connector, host, *port, options).await?,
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
            answer = asking => answer,
            () = connector.clock.sleep(HEALTH_TIMEOUT) => Err(ClientError::timeout("the request for its health", HEALTH_TIMEOUT)),
        }
    }
}
