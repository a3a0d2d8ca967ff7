//! Exposes the state and the controls of a local cluster to the web console.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::NodeId;
use strandline_common::units;
use strandline_console::clients::PushedMetrics;
use strandline_console::control::{self, ClusterChange, ClusterControl, ClusterState, ControlFuture};
use strandline_metrics::samples::MetricSample;
use strandline_network::NetworkClient;

use super::local::LocalCluster;
use super::runner::BrokerState;

/// The maximum amount by which a manual clock can advance in one call: a century, in milliseconds.
const MAX_ADVANCE_MS: f64 = 100.0 * 365.25 * 86_400e3;

/// Lets the console stop and start brokers, partition the network, and advance the clock.
#[derive(Debug)]
pub struct LocalControl {
    cluster: Arc<LocalCluster>,
    clock: Option<Arc<ManualClock>>,
}

impl LocalControl {
    /// Creates the controls for `cluster`. Pass `clock` if the cluster uses a manual clock.
    pub fn new(cluster: Arc<LocalCluster>, clock: Option<Arc<ManualClock>>) -> LocalControl {
        LocalControl { cluster, clock }
    }

    async fn apply(&self, change: ClusterChange) -> Result<(), String> {
        let cluster = &self.cluster;
        let result = match change {
            ClusterChange::Kill(id) => cluster.kill_broker(id).await,
            ClusterChange::Stop(id) => cluster.stop_broker(id).await,
            ClusterChange::Start(id) => cluster.start_broker(id).await,
            ClusterChange::Pause(id) => cluster.pause_broker(id),
            ClusterChange::Resume(id) => cluster.resume_broker(id),
            ClusterChange::CutOff(id) => {
                cluster.state(id).map_err(|error| error.to_string())?;
                let others: BTreeSet<NodeId> = cluster.ids().into_iter().filter(|other| *other != id).collect();
                cluster.change_links(|links| links.partition(&[BTreeSet::from([id]), others])).await;
                Ok(())
            }
            ClusterChange::Heal => {
                cluster.change_links(super::LinkFaults::heal).await;
                Ok(())
            }
            ClusterChange::Advance(duration) => return self.advance(&duration).await,
        };
        result.map_err(|error| error.to_string())
    }

    async fn advance(&self, duration: &str) -> Result<(), String> {
        let clock = self.clock.as_ref().ok_or("this cluster uses the system clock, which cannot be advanced")?;
        let millis = units::millis(duration).filter(|millis| (0.0..=MAX_ADVANCE_MS).contains(millis));
        let invalid = || {
            format!(
                "the duration is {duration:?}: it must be a duration like 90s, 15m, 12h or 7d, and at most 100 years"
            )
        };
        clock.pass(Duration::from_millis(millis.ok_or_else(invalid)? as u64)).await;
        Ok(())
    }
}

impl ClusterControl for LocalControl {
    fn state(&self) -> ControlFuture<'_, ClusterState> {
        Box::pin(async {
            let links = self.cluster.link_faults.lock().await.clone();
            let ids = self.cluster.ids();

            let reachable_count = |id: NodeId| {
                ids.iter().filter(|other| !links.is_cut(id, **other) && !links.is_cut(**other, id)).count()
            };

            let brokers = ids.iter().filter_map(|id| {
                let state = self.cluster.state(*id).ok()?;
                Some(control::BrokerState {
                    id: *id,
                    state: state.to_string(),
                    reason: if let BrokerState::Died { reason } = state { Some(reason) } else { None },
                    is_cut_off: reachable_count(*id) * 2 <= ids.len(),
                })
            });
            ClusterState {
                brokers: brokers.collect(),
                has_cut_links: ids.iter().any(|id| reachable_count(*id) < ids.len()),
                clock: self.clock.as_ref().map(|clock| clock.now()),
            }
        })
    }

    fn change(&self, change: ClusterChange) -> ControlFuture<'_, Result<(), String>> {
        Box::pin(self.apply(change))
    }

    fn doubt_unreachable(&self, network: &NetworkClient) {
        self.cluster.deprioritize_unresponsive(network);
    }
}

impl PushedMetrics for LocalControl {
    fn samples(&self) -> ControlFuture<'_, Vec<(NodeId, Vec<MetricSample>)>> {
        Box::pin(self.cluster.metrics())
    }
}
