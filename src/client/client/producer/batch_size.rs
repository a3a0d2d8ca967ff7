//! The size of a table's batches. A request has one batch of a partition, so with the default `batch.size` most of the time
//! of a large table would go into requests.
//!
//! If `batch.size` is not set, the batches grow once a table has proved to be large. The configs of the topic and of its brokers
//! are requested first, because a batch that a broker refuses is lost with `acks` 0, and can be overtaken without idempotence.
//! The sending does not wait for the answers, and without one the size stays.
//!
//! An ordinary user may not read these configs. A producer that receives acknowledgements then assumes Kafka's default request
//! limit. If it can split a rejected batch without reordering records, it also joins batches up to Kafka's default batch limit.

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

/// The number of batches after which a table is large.
const LARGE_TABLE_BATCHES: usize = 64;
/// Larger batches gain little, and four of these fill a joined batch.
const MAX_GROWN_BYTES: usize = MAX_JOINED_BYTES / 4;
/// The largest joined batch, which leaves room for its request within Kafka's default limits.
const MAX_JOINED_BYTES: usize = 1_000_000;
/// The configs of a topic that limit a batch.
const BATCH_LIMITS: &[&str] = &["max.message.bytes", "segment.bytes"];
/// The configs of a broker that limit a request.
const REQUEST_LIMITS: &[&str] = &["socket.request.max.bytes"];

/// Kafka's default for `max.message.bytes`.
const DEFAULT_BATCH_LIMIT: usize = 1_048_588;
/// Kafka's default for `socket.request.max.bytes`.
const DEFAULT_REQUEST_LIMIT: usize = 100 << 20;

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

/// See the module.
pub(super) struct AdaptiveBatchSize {
    pub(super) bytes: usize,
    state: AdaptiveBatchSizeState,
}

enum AdaptiveBatchSizeState {
    Small,
    Asking(JoinHandle<Option<ProduceSizeLimits>>),
    Settled,
}

/// The largest sizes that all brokers of a topic take.
struct ProduceSizeLimits {
    batch: usize,
    request: usize,
}

impl AdaptiveBatchSize {
    pub(super) fn new(config: &ProducerConfig) -> AdaptiveBatchSize {
        AdaptiveBatchSize {
            bytes: config.batch_size,
            state: if config.may_grow { AdaptiveBatchSizeState::Small } else { AdaptiveBatchSizeState::Settled },
        }
    }

    /// Lets the size grow if it is time, after this many batches. Never waits.
    pub(super) fn adjust(&mut self, producer: &Producer, topic: &Arc<str>, partitions: usize, batches: usize) {
        match &mut self.state {
            AdaptiveBatchSizeState::Small if batches >= LARGE_TABLE_BATCHES => {
                let admin = Admin::with_network(producer.network.clone(), producer.config.request_timeout);
                // Unlike the size of joined batches, this size does not shrink after a rejection.
                let assumed = AssumedLimits { batch: None, ..AssumedLimits::new(&producer.config) };
                let ask = |brokers| producer.network.spawn(limits(admin, topic.clone(), brokers, assumed));
                self.state = brokers(&producer.network.view(), topic)
                    .map(ask)
                    .map_or(AdaptiveBatchSizeState::Settled, AdaptiveBatchSizeState::Asking);
            }
            AdaptiveBatchSizeState::Asking(request) => {
                let Some(answer) = request.now_or_never() else { return };
                if let Ok(Some(limits)) = answer {
                    self.bytes = grown(&producer.config, &limits, partitions);
                }
                self.state = AdaptiveBatchSizeState::Settled;
            }
            AdaptiveBatchSizeState::Small | AdaptiveBatchSizeState::Settled => {}
        }
    }
}

impl Drop for AdaptiveBatchSize {
    fn drop(&mut self) {
        if let AdaptiveBatchSizeState::Asking(request) = &self.state {
            request.abort();
        }
    }
}

/// Returns the size before compression up to which the batches of a topic may be joined; 0 if its limits are unknown.
pub(super) async fn largest_joined(network: Arc<NetworkClient>, config: ProducerConfig, topic: Arc<str>) -> usize {
    let Some(brokers) = brokers(&network.view(), &topic) else { return 0 };
    match limits(Admin::with_network(network, config.request_timeout), topic, brokers, AssumedLimits::new(&config))
        .await
    {
        // Compression may add a little, and a request ends with the batch that takes it past `max.request.size`.
        Some(ProduceSizeLimits { batch, request }) if request / 2 >= config.max_request_size => {
            MAX_JOINED_BYTES.min(batch.min(config.max_request_size) / 32 * 31)
        }
        _ => 0,
    }
}

/// Returns the brokers that lead a partition of a topic, or may come to; `None` if one is down, and cannot be asked.
fn brokers(view: &MetadataSnapshot, topic: &str) -> Option<BTreeSet<NodeId>> {
    let replicas = view.topics.get(topic)?.partitions.iter().flat_map(|partition| &partition.replicas);
    replicas.map(|id| view.brokers.contains_key(id).then_some(*id)).collect()
}

/// Returns `None` if a limit can be neither read nor assumed.
async fn limits(
    admin: Admin,
    topic: Arc<str>,
    brokers: BTreeSet<NodeId>,
    assumed: AssumedLimits,
) -> Option<ProduceSizeLimits> {
    let requests = brokers
        .into_iter()
        .map(|id| min_config_value(&admin, ConfigResource::Broker(Some(id)), REQUEST_LIMITS, assumed.request));
    let (batch, requests) = join(
        min_config_value(&admin, ConfigResource::Topic(topic.to_string()), BATCH_LIMITS, assumed.batch),
        join_all(requests),
    )
    .await;
    // `None` is less than any number.
    Some(ProduceSizeLimits { batch: batch?, request: requests.into_iter().min()?? })
}

/// Returns the least value of these configs, with `assumed` for each that the cluster does not disclose.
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

/// Returns the size within these limits. It is the size before compression, and leaves most of the memory for batches that are
/// not open.
fn grown(config: &ProducerConfig, limits: &ProduceSizeLimits, partitions: usize) -> usize {
    // A request takes a batch of one partition after the other, until it has reached `max.request.size`.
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
            let size = grown(&config, &ProduceSizeLimits { batch: 1 << 20, request }, partitions);
            let fullest = size * partitions.min(max_request_size.div_ceil(size));
            prop_assert!(size == config.batch_size || fullest < request, "{size}");
        }
    }
}
