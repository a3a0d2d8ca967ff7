//! `/api/control`: GET returns the state of an embedded cluster's brokers, network and clock, and POST changes it.
//!
//! The console does not depend on the broker crates, so the code that hosts the brokers implements [`ClusterControl`].

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use serde::{Deserialize, Serialize};
use strandline_common::ids::{NodeId, Timestamp};
use strandline_network::NetworkClient;

use super::Console;
use super::answer::{Problem, check_change};

/// The boxed future that the console's traits return.
pub type ControlFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Inspects and controls an embedded cluster.
pub trait ClusterControl: Debug + Send + Sync {
    /// Returns the state of the brokers, the network and the clock.
    fn state(&self) -> ControlFuture<'_, ClusterState>;
    /// Applies a change. The error is a message for the user.
    fn change(&self, change: ClusterChange) -> ControlFuture<'_, Result<(), String>>;
    /// Makes `network` try paused and stopped brokers last.
    fn doubt_unreachable(&self, network: &NetworkClient);
}

/// The state of an embedded cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterState {
    /// All brokers, running or not.
    pub brokers: Vec<BrokerState>,
    /// Whether any link between two brokers is cut.
    pub has_cut_links: bool,
    /// The manual clock's time in milliseconds since the Unix epoch, or `None` if the cluster uses the system clock.
    pub clock: Option<Timestamp>,
}

/// The state of a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct BrokerState {
    /// `node.id`
    pub id: NodeId,
    /// `running`, `paused`, `stopped` or `died`.
    pub state: String,
    /// The reason that the broker died.
    pub reason: Option<String>,
    /// Whether cut links separate the broker from a majority of the brokers.
    pub is_cut_off: bool,
}

/// An action on an embedded cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterChange {
    /// Kills a broker.
    Kill(NodeId),
    /// Stops a broker cleanly.
    Stop(NodeId),
    /// Restarts a broker that is down.
    Start(NodeId),
    /// Pauses a broker.
    Pause(NodeId),
    /// Resumes a paused broker.
    Resume(NodeId),
    /// Cuts the links between a broker and all others.
    CutOff(NodeId),
    /// Restores all links.
    Heal,
    /// Advances the manual clock by a duration such as `90s`, `15m`, `12h` or `7d`.
    Advance(String),
}

#[derive(Debug, Serialize)]
pub(super) struct Controlled {
    can_change: bool,
    #[serde(flatten)]
    state: ClusterState,
}

/// Handles `GET /api/control`. Returns null if the brokers do not run in this process.
pub(super) async fn get(State(console): State<Arc<Console>>) -> Json<Option<Controlled>> {
    let Some(control) = &console.options.control else { return Json(None) };
    Json(Some(Controlled { can_change: console.options.can_change, state: control.state().await }))
}

/// Handles `POST /api/control`, and returns the state after the change.
pub(super) async fn post(
    State(console): State<Arc<Console>>,
    headers: HeaderMap,
    Json(change): Json<ClusterChange>,
) -> Result<Json<Option<Controlled>>, Problem> {
    check_change(&console.options, &headers)?;
    let missing = || Problem::missing("the brokers of this cluster do not run in this process");
    let control = console.options.control.as_ref().ok_or_else(missing)?;
    control.change(change).await.map_err(Problem::failed)?;
    Ok(get(State(console)).await)
}
