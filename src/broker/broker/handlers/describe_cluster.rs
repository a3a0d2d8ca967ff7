//! DescribeCluster (key 60): returns the brokers and the controller.
//!
//! Versions 0-2 are served.
//!   1  endpoint type     2  fenced brokers
//!
//! Rules
//!   endpoint type   a client listener returns the brokers, and a controller listener returns the metadata quorum's
//!                   voters and leader. The other type gets MISMATCHED_ENDPOINT_TYPE, and an unknown type gets
//!                   UNSUPPORTED_ENDPOINT_TYPE
//!   addresses       from each broker's listener of the same name. Brokers without that listener are omitted
//!   fenced brokers  listed on request, or if all brokers are fenced, stopping or unreachable
//!   health          this node's health is added on request (Strandline clients only; requires Describe on the
//!                   cluster). If fenced brokers are requested too, the health of controller-only voters follows.
//!                   A controller listener returns the health alone (requires ClusterAction on the cluster)
//!   permissions     none on a client listener, Alter on the cluster on a controller listener

use std::sync::Arc;

use strandline_protocol::acl::Operation;
use strandline_protocol::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::partitions::LocalPartitions;
use crate::{Broker, Listener, health};

/// The endpoint types.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(super) async fn handle(
    partitions: &LocalPartitions,
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> ApiHandlerOutcome<DescribeClusterResponse> {
    let node = &partitions.node;
    let served_endpoint_type = match context.connection.listener {
        Listener::Client => BROKERS,
        Listener::Controller => CONTROLLERS,
    };
    if context.version >= 1 && request.endpoint_type != served_endpoint_type {
        let code = match request.endpoint_type {
            BROKERS | CONTROLLERS => ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            _ => ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
        };
        return ApiHandlerOutcome::Reply(DescribeClusterResponse {
            error_code: code,
            error_message: Some(Str::from(code.message())),
            endpoint_type: request.endpoint_type,
            ..Default::default()
        });
    }

    if served_endpoint_type == CONTROLLERS {
        return ApiHandlerOutcome::Reply(respond_as_controller(partitions, context, request.include_health));
    }

    let with_fenced = context.version >= 2 && request.include_fenced_brokers;
    let (brokers, controller_id) = partitions.metadata.read(|image| {
        let with_fenced = with_fenced || partitions.lists_fenced_brokers(image, context.listener());
        let brokers = image.brokers().filter(|broker| with_fenced || !broker.fenced).filter_map(|broker| {
            let endpoint = broker.endpoint(context.listener())?;
            Some(DescribeClusterBroker {
                broker_id: broker.id,
                host: Str::from(endpoint.host.as_str()),
                port: i32::from(endpoint.port),
                rack: broker.rack.as_deref().map(Str::from),
                is_fenced: broker.fenced,
            })
        });
        (brokers.collect(), partitions.controller_for_clients(image))
    });

    // Health reports are a Strandline extension. A request for fenced brokers also gets the health of controller-only
    // voters.
    let mut reports = Vec::new();
    if request.include_health && context.may(Operation::Describe, AuthorizerResource::CLUSTER) {
        let broker: &Arc<Broker> = context.component();
        reports.push(broker.health());
        if with_fenced {
            let request =
                DescribeClusterRequest { endpoint_type: CONTROLLERS, include_health: true, ..Default::default() };
            reports.extend(health::collect_controller_health(context.component(), &request).await);
        }
    }

    ApiHandlerOutcome::Reply(DescribeClusterResponse {
        health: reports,
        cluster_id: node.cluster_id.clone(),
        controller_id,
        brokers,
        cluster_authorized_operations: context
            .operations(AuthorizerResource::CLUSTER, request.include_cluster_authorized_operations),
        ..Default::default()
    })
}

/// Responds on a controller listener, with either this node's health or the voters.
fn respond_as_controller(
    partitions: &LocalPartitions,
    context: &RequestContext,
    include_health: bool,
) -> DescribeClusterResponse {
    if include_health && context.may(Operation::ClusterAction, AuthorizerResource::CLUSTER) {
        // Return the health alone, because listing the voters would block on a hung disk.
        let broker: &Arc<Broker> = context.component();
        return DescribeClusterResponse {
            endpoint_type: CONTROLLERS,
            health: vec![broker.health()],
            ..Default::default()
        };
    }

    if !context.authorize(Operation::Alter, AuthorizerResource::CLUSTER) {
        return DescribeClusterResponse { error_code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED, ..Default::default() };
    }
    controllers(partitions)
}

/// Returns the voters and their leader.
fn controllers(partitions: &LocalPartitions) -> DescribeClusterResponse {
    let leadership = partitions.metadata.controller.leader().borrow().clone();
    let leader = if leadership.is_us { Some(partitions.node.id) } else { leadership.leader.map(|leader| leader.id) };

    let voters = partitions.metadata.controller.quorum().voters.into_iter().map(|replica| DescribeClusterBroker {
        broker_id: replica.voter.id,
        host: Str::from(replica.voter.host),
        port: i32::from(replica.voter.port),
        ..Default::default()
    });
    DescribeClusterResponse {
        endpoint_type: CONTROLLERS,
        cluster_id: partitions.node.cluster_id.clone(),
        controller_id: leader.unwrap_or(-1),
        brokers: voters.collect(),
        ..Default::default()
    }
}
