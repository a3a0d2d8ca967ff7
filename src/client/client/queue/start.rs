//! Sets the start position of a new share group. A queue should process the jobs that predate its first worker, but
//! Kafka's share groups start at the end of their topics. The start position is a group config, so it is set before the
//! first member joins.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use strandline_admin::Admin;
use strandline_admin::configs::{ConfigChange, ConfigEntry, ConfigResource};
use strandline_common::ids::NodeId;
use strandline_network::NetworkClient;
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};

use super::ShareConsumerConfig;
use crate::Result;

/// The group config that sets the start position.
const KEY: &str = "share.auto.offset.reset";
/// The group config that limits the number of deliveries.
const LIMIT: &str = "share.delivery.count.limit";
/// The start position for a group that has none configured.
const DEFAULT: &str = "earliest";
/// Kafka's config source code for a value that is set on the group itself.
const GROUP_CONFIG_SOURCE: i8 = 8;
/// Kafka's resource type code for groups.
const GROUP: i8 = 32;
/// The maximum time to wait for a new value to propagate to the brokers.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);

/// Sets the group's start position if necessary. Returns the group's delivery count limit, or 0 if it is unknown.
pub(super) async fn prepare(network: &Arc<NetworkClient>, config: &ShareConsumerConfig) -> Result<i16> {
    let admin = Admin::with_network(network.clone(), network.config().request_timeout);
    let mut limit = 0;
    match set(&admin, config, &mut limit).await {
        Ok(true) => wait_for_propagation(network, config).await,
        Ok(false) => {}
        Err(error) if config.start.is_some() || error.retriable() => return Err(error),
        Err(error) => {
            tracing::warn!(
                "group {} may begin at the end of its topics, because its config {KEY} cannot be set: {error}",
                config.group_id
            );
        }
    }
    Ok(limit)
}

/// Sets the start position if necessary, and stores the delivery count limit in `limit`. Returns whether the config was
/// changed.
async fn set(admin: &Admin, config: &ShareConsumerConfig, limit: &mut i16) -> Result<bool> {
    let group = ConfigResource::Group(config.group_id.clone());
    let wanted = config.start.as_deref().unwrap_or(DEFAULT);

    let mut entries = Vec::new();
    for (_, described) in admin.describe_configs(std::slice::from_ref(&group), false).await? {
        entries.extend(described?);
    }

    let configured_limit = entries.iter().find(|entry| entry.name == LIMIT).and_then(|entry| entry.value.as_deref());
    *limit = configured_limit.and_then(|value| value.parse().ok()).unwrap_or(0);
    let is_up_to_date = |entry: &ConfigEntry| {
        entry.value.as_deref() == Some(wanted) || (config.start.is_none() && entry.source == GROUP_CONFIG_SOURCE)
    };
    if entries.iter().find(|entry| entry.name == KEY).is_some_and(is_up_to_date) {
        return Ok(false);
    }

    let change = ConfigChange::Set(KEY.to_owned(), wanted.to_owned());
    for (_, altered) in admin.alter_configs(&[(group, vec![change])], false).await? {
        altered?;
    }
    Ok(true)
}

/// Waits up to [`PROPAGATION_TIMEOUT`] until the partition leaders and the group coordinator report a start position
/// that is set on the group.
async fn wait_for_propagation(network: &NetworkClient, config: &ShareConsumerConfig) {
    let clock = &network.connector().clock;
    let deadline = clock.monotonic() + PROPAGATION_TIMEOUT;
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: GROUP,
            resource_name: config.group_id.as_str().into(),
            configuration_keys: Some(vec![KEY.into()]),
        }],
        ..Default::default()
    };

    let view = network.view();
    let topics = config.topics.iter().filter_map(|name| view.topics.get(name.as_str()));
    let mut nodes: BTreeSet<NodeId> =
        topics.flat_map(|topic| topic.partitions.iter().filter_map(|partition| partition.leader)).collect();
    nodes.extend(network.coordinator(&config.group_id).await);

    while !nodes.is_empty() && clock.monotonic() < deadline {
        let results = join_all(nodes.iter().map(|node| async { (*node, network.call(*node, &request).await) })).await;
        for (node, response) in results {
            let configs = response.iter().flat_map(|response| &response.results).flat_map(|result| &result.configs);
            // Skip an unresponsive broker, because it cannot serve members either.
            if response.is_err() || configs.into_iter().any(|config| config.config_source == GROUP_CONFIG_SOURCE) {
                nodes.remove(&node);
            }
        }
        if !nodes.is_empty() {
            clock.sleep(PAUSE).await;
        }
    }
}
