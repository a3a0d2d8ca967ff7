//! Monitors the clocks and disks of controller-only nodes, which are not registered as brokers and are unreachable for
//! clients.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use strandline_controller::QuorumNode;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use strandline_protocol::messages::describe_cluster::{DescribeClusterRequest, NodeHealth};

use super::problems::HealthProblemCause;
use crate::Broker;
use crate::clock_skew::CLOCK_ONLY_EPOCH;
use crate::peers::controller_channel::ControllerChannel;
use crate::timers::BrokerTimers;

/// How long a controller may take to report its health.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The problems that brokers relay. Clients learn the state of the quorum from DescribeQuorum.
const RELAYED_CAUSES: [HealthProblemCause; 3] =
    [HealthProblemCause::DiskHangs, HealthProblemCause::DiskSlow, HealthProblemCause::ClockSkew];

impl Broker {
    /// Starts comparing a controller-only node's clock with the cluster's. Brokers do this through [`Broker::join`].
    pub fn start_clock_checks(&self) {
        self.node.shutdown.spawn(check_clock(self.controller_channel.clone()));
    }
}

/// Periodically exchanges times with the active controller, so that a controller-only node can detect clock skew.
async fn check_clock(channel: Arc<ControllerChannel>) {
    let node = &channel.node;
    let clock = &node.socket_clock;
    let interval = BrokerTimers::conservative(&node.values()).heartbeat_interval.max(Duration::from_millis(1));

    while node.shutdown.unless_begun(clock.sleep(interval)).await.is_some() {
        let request = BrokerHeartbeatRequest {
            broker_id: node.id,
            broker_epoch: CLOCK_ONLY_EPOCH,
            time_ms: clock.now(),
            ..Default::default()
        };
        let is_not_controller = |response: &BrokerHeartbeatResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
        // Without a quorum, keep using the last reading. The missing quorum is reported separately.
        if let Ok(response) = channel.send_request(&request, is_not_controller).await {
            node.update_cluster_time(response.cluster_time_ms);
        }
    }
}

/// Sends `request` to each controller-only voter, and returns the health of those that respond in time.
pub(crate) async fn collect_controller_health(
    channel: &ControllerChannel,
    request: &DescribeClusterRequest,
) -> Vec<NodeHealth> {
    let mut voters = channel.metadata.controller.other_voters();
    channel.metadata.read(|image| voters.retain(|voter| image.broker(voter.id).is_none()));

    let reports = join_all(voters.iter().map(|voter| request_voter_health(channel, voter, request))).await;
    reports.into_iter().flatten().collect()
}

async fn request_voter_health(
    channel: &ControllerChannel,
    voter: &QuorumNode,
    request: &DescribeClusterRequest,
) -> Option<NodeHealth> {
    let mut response = tokio::select! {
        response = channel.send_to_voter(voter, request) => response.ok()?,
        () = channel.node.socket_clock.sleep(REPORT_TIMEOUT) => return None,
    };

    let mut health = response.health.pop()?;
    health.problems.retain(|problem| RELAYED_CAUSES.iter().any(|cause| *problem.cause == *cause.name()));
    Some(health)
}
