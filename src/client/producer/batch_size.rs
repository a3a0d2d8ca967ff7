//! The size of a table's batches. A request has one batch of a partition, so with the default `batch.size` most of the time
//! of a large table would go into requests.
//!
//! If `batch.size` is not set, the batches grow once a table has proved to be large. The topic's configs are requested first,
//! because a batch that the broker refuses is lost with `acks` 0, and can be overtaken without idempotence. The sending does
//! not wait for the answer, and without one the size stays.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::task::JoinHandle;

use super::Producer;
use crate::admin::Admin;
use crate::admin::configs::Resource;
use crate::config::ProducerConfig;

/// The number of batches after which a table is large.
const MANY_BATCHES: usize = 64;
/// Larger batches gain little.
const LARGEST: usize = 256 << 10;
/// The configs of a topic that limit a batch.
const LIMITS: [&str; 2] = ["max.message.bytes", "segment.bytes"];

/// See the module.
pub(super) struct BatchSize {
    pub(super) bytes: usize,
    state: State,
}

enum State {
    Small,
    /// The request for the largest batch that the topic takes.
    Asking(JoinHandle<Option<usize>>),
    Settled,
}

impl BatchSize {
    pub(super) fn new(config: &ProducerConfig) -> BatchSize {
        BatchSize { bytes: config.batch_size, state: if config.may_grow { State::Small } else { State::Settled } }
    }

    /// Lets the size grow if it is time, after this many batches. Never waits.
    pub(super) fn adjust(&mut self, producer: &Producer, topic: &Arc<str>, partitions: usize, batches: usize) {
        match &mut self.state {
            State::Small if batches >= MANY_BATCHES => {
                let admin = Admin::with_network(producer.network.clone(), producer.config.request_timeout);
                self.state = State::Asking(producer.network.connector().runtime.spawn(limit(admin, topic.clone())));
            }
            State::Asking(request) => {
                let Some(answer) = request.now_or_never() else { return };
                if let Ok(Some(limit)) = answer {
                    self.bytes = grown(&producer.config, limit, partitions);
                }
                self.state = State::Settled;
            }
            State::Small | State::Settled => {}
        }
    }
}

impl Drop for BatchSize {
    fn drop(&mut self) {
        if let State::Asking(request) = &self.state {
            request.abort();
        }
    }
}

/// Returns the size of the largest batch that a topic takes; `None` if its configs cannot be read.
async fn limit(admin: Admin, topic: Arc<str>) -> Option<usize> {
    let described = admin.describe_configs(&[Resource::Topic(topic.to_string())], false).await.ok()?;
    let configs = described.into_iter().next()?.1.ok()?;
    let value = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_ref()?.parse::<usize>().ok();
    // `None` is less than any number.
    LIMITS.into_iter().map(value).min()?
}

/// Returns the size for a topic with this limit. It is the size before compression, and leaves most of the memory for batches
/// that are not open.
fn grown(config: &ProducerConfig, limit: usize, partitions: usize) -> usize {
    let shares = [limit, config.max_request_size, config.buffer_memory / partitions.max(1)];
    shares.into_iter().fold(LARGEST, |size, share| size.min(share / 4)).max(config.batch_size)
}
