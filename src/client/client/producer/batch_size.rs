//! Adaptive batch size for sending tables. A request carries only one batch per partition, so with the default
//! `batch.size`, per-request overhead would dominate the time to send a large table.
//!
//! If `batch.size` is not set, batches grow once a table turns out to be large. The topic and broker configs are
//! fetched first, because a rejected batch is lost with `acks=0` and can be reordered without idempotence. Sending does
//! not wait for the configs, and the size stays unchanged if they never arrive.
//!
//! Unprivileged users cannot read these configs. A producer that receives acknowledgements then assumes Kafka's default
//! request limit. If the producer can split a rejected batch without reordering records, it also coalesces batches up
//! to Kafka's default batch limit.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use strandline_admin::Admin;
use strandline_admin::configs::ConfigResource;
use strandline_common::ids::NodeId;
use strandline_network::NetworkClient;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::MetadataSnapshot;
use tokio::task::JoinHandle;

use super::Producer;

/// The number of batches after which a table counts as large.
const LARGE_TABLE_BATCHES: usize = 64;
/// The maximum grown batch size. Larger batches gain little, and four of this size fill a coalesced batch.
const MAX_GROWN_BYTES: usize = MAX_JOINED_BYTES / 4;
/// The maximum size of a coalesced batch. It leaves room for request overhead within Kafka's default limits.
const MAX_JOINED_BYTES: usize = 1_000_000;
/// The topic configs that limit the size of a batch.
const BATCH_LIMITS: &[&str] = &["max.message.bytes", "segment.bytes"];
/// The broker configs that limit the size of a request.
const REQUEST_LIMITS: &[&str] = &["socket.request.max.bytes"];

/// Kafka's default for `max.message.bytes`.
pub(super) const DEFAULT_BATCH_LIMIT: usize = 1_048_588;
/// Kafka's default for `socket.request.max.bytes`.
pub(super) const DEFAULT_REQUEST_LIMIT: usize = 100 << 20;

/// The limits to use if the cluster does not disclose them.
#[derive(Clone, Copy)]
struct AssumedLimits {
    batch: Option<usize>,
    request: Option<usize>,
}

impl AssumedLimits {
    fn new(config: &ProducerConfig) -> AssumedLimits {
        let is_acknowledged = config.acks != 0;
        let splits_in_order = is_acknowledged && (config.idempotent || config.max_in_flight == 1);
        AssumedLimits {
            batch: splits_in_order.then_some(DEFAULT_BATCH_LIMIT),
            request: is_acknowledged.then_some(DEFAULT_REQUEST_LIMIT),
        }
    }
}

/// The batch size for one bulk send, which grows once the table turns out to be large.
pub(super) struct AdaptiveBatchSize {
    pub(super) bytes: usize,
    state: AdaptiveBatchSizeState,
}

enum AdaptiveBatchSizeState {
    Initial,
    FetchingLimits(JoinHandle<Option<ProduceSizeLimits>>),
    Settled,
}

/// The largest batch and request sizes that all of a topic's brokers accept.
struct ProduceSizeLimits {
    batch: usize,
    request: usize,
}

impl AdaptiveBatchSize {
    pub(super) fn new(config: &ProducerConfig) -> AdaptiveBatchSize {
        AdaptiveBatchSize {
            bytes: config.batch_size,
            state: if config.may_grow_batches {
                AdaptiveBatchSizeState::Initial
            } else {
                AdaptiveBatchSizeState::Settled
            },
        }
    }

    /// Grows the size once `batches` shows that the table is large and the limits have arrived. Never blocks.
    pub(super) fn adjust(&mut self, producer: &Producer, topic: &Arc<str>, partitions: usize, batches: usize) {
        match &mut self.state {
            AdaptiveBatchSizeState::Initial if batches >= LARGE_TABLE_BATCHES => {
                let admin = Admin::with_network(producer.network.clone(), producer.config.request_timeout);
                // Assume no batch limit here: unlike the coalescing limit, this size does not shrink after a rejection.
                let assumed = AssumedLimits { batch: None, ..AssumedLimits::new(&producer.config) };
                self.state = match replica_brokers(&producer.network.view(), topic) {
                    Some(brokers) => {
                        let request = producer.network.spawn(fetch_size_limits(admin, topic.clone(), brokers, assumed));
                        AdaptiveBatchSizeState::FetchingLimits(request)
                    }
                    None => AdaptiveBatchSizeState::Settled,
                };
            }
            AdaptiveBatchSizeState::FetchingLimits(request) => {
                let Some(answer) = request.now_or_never() else { return };
                if let Ok(Some(limits)) = answer {
                    self.bytes = grown_batch_size(&producer.config, &limits, partitions);
                }
                self.state = AdaptiveBatchSizeState::Settled;
            }
            AdaptiveBatchSizeState::Initial | AdaptiveBatchSizeState::Settled => {}
        }
    }
}

impl Drop for AdaptiveBatchSize {
    fn drop(&mut self) {
        if let AdaptiveBatchSizeState::FetchingLimits(request) = &self.state {
            request.abort();
        }
    }
}

/// Returns the maximum uncompressed size of a topic's coalesced batches, or 0 if the limits are unknown.
pub(super) async fn max_coalesced_size(network: Arc<NetworkClient>, config: ProducerConfig, topic: Arc<str>) -> usize {
    let Some(brokers) = replica_brokers(&network.view(), &topic) else { return 0 };
    match fetch_size_limits(
        Admin::with_network(network, config.request_timeout),
        topic,
        brokers,
        AssumedLimits::new(&config),
    )
    .await
    {
        // Leave headroom: compression can add a little, and the last batch of a request can exceed `max.request.size`.
        Some(ProduceSizeLimits { batch, request }) if request / 2 >= config.max_request_size => {
            MAX_JOINED_BYTES.min(batch.min(config.max_request_size) / 32 * 31)
        }
        _ => 0,
    }
}

/// Returns the brokers that host a replica of the topic, or `None` if any of them is down and cannot be queried.
fn replica_brokers(view: &MetadataSnapshot, topic: &str) -> Option<BTreeSet<NodeId>> {
    let replicas = view.topics.get(topic)?.partitions.iter().flat_map(|partition| &partition.replicas);
    replicas.map(|id| view.brokers.contains_key(id).then_some(*id)).collect()
}

/// Fetches the size limits of a topic and its brokers. Returns `None` if a limit can be neither read nor assumed.
async fn fetch_size_limits(
    admin: Admin,
    topic: Arc<str>,
    brokers: BTreeSet<NodeId>,
    assumed: AssumedLimits,
) -> Option<ProduceSizeLimits> {
    let requests = brokers
        .into_iter()
        .map(|id| min_config_value(&admin, ConfigResource::Broker(Some(id)), REQUEST_LIMITS, assumed.request));
    let batch = min_config_value(&admin, ConfigResource::Topic(topic.to_string()), BATCH_LIMITS, assumed.batch);
    let (batch, requests) = join(batch, join_all(requests)).await;

    // `None` sorts before every `Some`, so one unknown limit makes the minimum `None`.
    Some(ProduceSizeLimits { batch: batch?, request: requests.into_iter().min()?? })
}

/// Returns the minimum value of the named configs, substituting `assumed` for any that the cluster does not disclose.
async fn min_config_value(
    admin: &Admin,
    resource: ConfigResource,
    names: &[&str],
    assumed: Option<usize>,
) -> Option<usize> {
    let configs = match admin.configs_of(resource).await {
        Ok(configs) => configs,
        Err(error) if error.retriable() => return None,
        Err(_) => return assumed,
    };
    let value = |name: &&str| configs.iter().find(|config| config.name == *name)?.value.as_ref()?.parse::<usize>().ok();
    names.iter().map(|name| value(name).or(assumed)).min()?
}

/// Returns the grown uncompressed batch size that fits within `limits`. Open batches use at most a quarter of
/// `buffer.memory`.
fn grown_batch_size(config: &ProducerConfig, limits: &ProduceSizeLimits, partitions: usize) -> usize {
    // A request takes one batch from each partition until it reaches `max.request.size`.
    let any_request_fits = limits.request / 2 >= config.max_request_size;
    let request_share = limits.request / if any_request_fits { 1 } else { partitions.max(1) };
    let shares = [limits.batch, request_share, config.max_request_size, config.buffer_memory / partitions.max(1)];
    shares.into_iter().fold(MAX_GROWN_BYTES, |size, share| size.min(share / 4)).max(config.batch_size)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use strandline_config::ConfigScope;
    use strandline_connection::testing::values;

    use super::*;

    proptest! {
        #[test]
        fn request_with_grown_batches_fits_broker_limit(
            request in 1..4usize << 20,
            max_request_size in 1..2usize << 20,
            partitions in 1..40usize,
        ) {
            let config = ProducerConfig { max_request_size, ..ProducerConfig::new(&values(ConfigScope::Producer, &[])).unwrap() };
            let size = grown_batch_size(&config, &ProduceSizeLimits { batch: 1 << 20, request }, partitions);
            let fullest = size * partitions.min(max_request_size.div_ceil(size));
            prop_assert!(size == config.batch_size || fullest < request, "{size}");
        }
    }
}
