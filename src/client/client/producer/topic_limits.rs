//! Looks up the largest batch that a topic and its brokers accept.
//!
//! Batches exceed `batch.size` only once the topic and broker configs have arrived. Sending does not wait for them.
//!
//! Unprivileged users cannot read these configs. The producer then assumes Kafka's defaults, and splits a batch that is
//! rejected as too large.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{join, join_all};
use strandline_admin::Admin;
use strandline_admin::configs::ConfigResource;
use strandline_common::ids::NodeId;
use strandline_network::NetworkClient;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::MetadataSnapshot;

/// The largest batch that the producer builds unless `batch.size` is set. Readers download whole batches, and larger ones
/// gain little.
const MAX_BATCH_BYTES: usize = 1_000_000;
/// The topic configs that limit the size of a batch.
const BATCH_LIMITS: &[&str] = &["max.message.bytes", "segment.bytes"];
/// The broker configs that limit the size of a request.
const REQUEST_LIMITS: &[&str] = &["socket.request.max.bytes"];

/// Kafka's default for `max.message.bytes`.
pub(super) const DEFAULT_BATCH_LIMIT: usize = 1_048_588;
/// Kafka's default for `socket.request.max.bytes`.
pub(super) const DEFAULT_REQUEST_LIMIT: usize = 100 << 20;

/// The largest batch and request sizes that all of a topic's brokers accept.
struct ProduceSizeLimits {
    batch: usize,
    request: usize,
}

/// Returns the maximum uncompressed size of a topic's batches, or `None` if the limits are unknown.
pub(super) async fn max_batch_size(
    network: Arc<NetworkClient>,
    config: ProducerConfig,
    topic: Arc<str>,
) -> Option<usize> {
    let view = network.view();
    let brokers = replica_brokers(&view, &topic)?;
    let partitions = view.topics.get(&topic)?.partitions.len();

    let admin = Admin::with_network(network, config.request_timeout);
    let limits = fetch_size_limits(admin, topic, brokers).await?;
    Some(batch_size_within(&config, &limits, partitions))
}

/// Returns the brokers that host a replica of the topic, or `None` if any of them is down and cannot be queried.
fn replica_brokers(view: &MetadataSnapshot, topic: &str) -> Option<BTreeSet<NodeId>> {
    let replicas = view.topics.get(topic)?.partitions.iter().flat_map(|partition| &partition.replicas);
    replicas.map(|id| view.brokers.contains_key(id).then_some(*id)).collect()
}

/// Fetches the size limits of a topic and its brokers. Returns `None` after a transient error.
async fn fetch_size_limits(admin: Admin, topic: Arc<str>, brokers: BTreeSet<NodeId>) -> Option<ProduceSizeLimits> {
    let requests = brokers
        .into_iter()
        .map(|id| min_config_value(&admin, ConfigResource::Broker(Some(id)), REQUEST_LIMITS, DEFAULT_REQUEST_LIMIT));
    let batch = min_config_value(&admin, ConfigResource::Topic(topic.to_string()), BATCH_LIMITS, DEFAULT_BATCH_LIMIT);
    let (batch, requests) = join(batch, join_all(requests)).await;

    // `None` sorts before every `Some`, so one unknown limit makes the minimum `None`.
    Some(ProduceSizeLimits { batch: batch?, request: requests.into_iter().min()?? })
}

/// Returns the minimum value of the named configs, substituting `assumed` for any that the cluster does not disclose.
async fn min_config_value(admin: &Admin, resource: ConfigResource, names: &[&str], assumed: usize) -> Option<usize> {
    let configs = match admin.configs_of(resource).await {
        Ok(configs) => configs,
        Err(error) if error.retriable() => return None,
        Err(_) => return Some(assumed),
    };
    let value = |name: &&str| configs.iter().find(|config| config.name == *name)?.value.as_ref()?.parse::<usize>().ok();
    names.iter().map(|name| value(name).unwrap_or(assumed)).min()
}

/// Returns the largest uncompressed batch size that fits within `limits`.
fn batch_size_within(config: &ProducerConfig, limits: &ProduceSizeLimits, partitions: usize) -> usize {
    // A request takes one batch from each partition until it reaches `max.request.size`, which its last batch can exceed.
    let any_request_fits = limits.request / 2 >= config.max_request_size;
    let request_share = if any_request_fits { config.max_request_size } else { limits.request / 2 / partitions.max(1) };
    // Compression adds a little to incompressible records.
    let accepted = limits.batch.min(config.max_request_size).min(request_share) / 32 * 31;
    // The buffer must have room for new records while several batches are in flight.
    MAX_BATCH_BYTES.min(accepted).min(config.buffer_memory / 4)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use strandline_config::ConfigScope;
    use strandline_connection::testing::values;

    use super::*;

    proptest! {
        #[test]
        fn a_request_of_full_batches_fits_the_broker_limit(
            request in 1..4usize << 20,
            max_request_size in 1..2usize << 20,
            partitions in 1..40usize,
        ) {
            let config = ProducerConfig { max_request_size, ..ProducerConfig::new(&values(ConfigScope::Producer, &[])).unwrap() };
            let size = batch_size_within(&config, &ProduceSizeLimits { batch: 1 << 20, request }, partitions).max(config.batch_size);
            let fullest = size * partitions.min(max_request_size.div_ceil(size));
            prop_assert!(size == config.batch_size || fullest < request, "{size}");
        }
    }
}
