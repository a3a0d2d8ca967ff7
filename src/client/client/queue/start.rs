//! Sets the start position of a new share group. A queue should process the messages that predate its first worker, but
//! Kafka's share groups start at the end of their topics. The start position is a group config, so it is set before the
//! first member joins. So is the isolation level, because Kafka's share groups deliver aborted records.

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
const START: &str = "share.auto.offset.reset";
/// The group config that determines whether the records of aborted transactions are delivered.
const ISOLATION_LEVEL: &str = "share.isolation.level";
/// The group config that limits the number of deliveries.
const LIMIT: &str = "share.delivery.count.limit";
/// The group config that names the topic to which the broker copies abandoned records.
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// The isolation level for a group that has none configured.
const READ_COMMITTED: &str = "read_committed";
/// The start position for a group that has none configured.
const DEFAULT_START: &str = "earliest";
/// Kafka's config source code for a value that is set on the group itself.
const GROUP_CONFIG_SOURCE: i8 = 8;
/// Kafka's resource type code for groups.
const GROUP: i8 = 32;
/// The maximum time to wait for a new value to propagate to the brokers.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);

/// A group config and its new value.
type GroupSetting<'a> = (&'static str, &'a str);

/// The group configs that a member needs to know.
#[derive(Debug, Default)]
pub(super) struct GroupConfigs {
    /// The delivery count limit, or 0 if it is unknown.
    pub(super) delivery_limit: i16,
    pub(super) has_dead_letters: bool,
    pub(super) reads_committed: bool,
    /// Whether the group had to be changed for a setting that the caller gave, rather than for a default.
    lacks_explicit_setting: bool,
}

/// Sets the group's start position and isolation level if necessary.
pub(super) async fn prepare_group(network: &Arc<NetworkClient>, config: &ShareConsumerConfig) -> Result<GroupConfigs> {
    let admin = Admin::with_network(network.clone(), network.config().request_timeout);
    let lacks_explicit_setting = config.start.is_some() || config.isolation_level.is_some();
    let mut known = GroupConfigs { lacks_explicit_setting, ..GroupConfigs::default() };
    match set_group_configs(&admin, config, &mut known).await {
        Ok(changed) if changed.is_empty() => {}
        Ok(changed) => wait_for_propagation(network, config, &changed).await,
        Err(error) if known.lacks_explicit_setting || error.retriable() => return Err(error),
        Err(error) => {
            tracing::warn!(
                "group {} may begin at the end of its topics and receive aborted records, because its configs {START} \
                 and {ISOLATION_LEVEL} cannot be set: {error}",
                config.group_id
            );
        }
    }
    Ok(known)
}

/// Changes the group's configs if necessary, and returns the changes. Fills in `known` even if they cannot be changed.
async fn set_group_configs<'a>(
    admin: &Admin,
    config: &'a ShareConsumerConfig,
    known: &mut GroupConfigs,
) -> Result<Vec<GroupSetting<'a>>> {
    let group = ConfigResource::Group(config.group_id.clone());
    let mut entries = Vec::new();
    for (_, described) in admin.describe_configs(std::slice::from_ref(&group)).await? {
        entries.extend(described?);
    }

    let entry = |name: &str| entries.iter().find(|entry: &&ConfigEntry| entry.name == name);
    let value = |name: &str| entry(name).and_then(|entry| entry.value.as_deref());
    known.delivery_limit = value(LIMIT).and_then(|value| value.parse().ok()).unwrap_or(0);
    known.has_dead_letters = value(DEAD_LETTER_TOPIC).is_some_and(|topic| !topic.is_empty());
    known.reads_committed = value(ISOLATION_LEVEL) == Some(READ_COMMITTED);

    let differs = |name: &str, given: &Option<String>| given.is_some() && value(name) != given.as_deref();
    known.lacks_explicit_setting = differs(START, &config.start) || differs(ISOLATION_LEVEL, &config.isolation_level);

    let unless_set = |name: &str, default: &'static str| {
        let is_set = entry(name).is_some_and(|entry| entry.source == GROUP_CONFIG_SOURCE);
        if is_set { None } else { Some(default) }
    };
    let start = config.start.as_deref().or(unless_set(START, DEFAULT_START));
    let isolation_level = config.isolation_level.as_deref().or(unless_set(ISOLATION_LEVEL, READ_COMMITTED));
    let wanted = [(START, start), (ISOLATION_LEVEL, isolation_level)];
    let mut settings: Vec<GroupSetting<'a>> =
        wanted.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    settings.retain(|(name, wanted)| value(name) != Some(wanted));
    if settings.is_empty() {
        return Ok(settings);
    }

    let changes = settings.iter().map(|(name, value)| ConfigChange::Set((*name).to_owned(), (*value).to_owned()));
    for (_, altered) in admin.alter_configs(&[(group, changes.collect())]).await? {
        altered?;
    }
    if let Some(level) = isolation_level {
        known.reads_committed = level == READ_COMMITTED;
    }
    Ok(settings)
}

/// Waits up to [`PROPAGATION_TIMEOUT`] until the partition leaders and the group coordinator report the new settings.
async fn wait_for_propagation(network: &NetworkClient, config: &ShareConsumerConfig, settings: &[GroupSetting<'_>]) {
    let clock = &network.connector().clock;
    let deadline = clock.monotonic() + PROPAGATION_TIMEOUT;
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: GROUP,
            resource_name: config.group_id.as_str().into(),
            configuration_keys: Some(settings.iter().map(|(name, _)| (*name).into()).collect()),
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
            let reported: Vec<_> = configs.map(|config| (&*config.name, config.value.as_deref())).collect();
            let is_current = settings.iter().all(|(name, value)| reported.contains(&(name, Some(value))));
            // Skip an unresponsive broker, because it cannot serve members either.
            if response.is_err() || is_current {
                nodes.remove(&node);
            }
        }
        if !nodes.is_empty() {
            clock.sleep(PAUSE).await;
        }
    }
}
