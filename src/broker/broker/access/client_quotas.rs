//! Counts what clients use against their quotas, and decides for how long their connections are muted.
//!
//! A request is served even if it exceeds a quota. The response then says for how long the client must pause
//! (`throttle_time_ms`), and the connection is not read until then. There are two exceptions: a fetch gets its records
//! only when the quota allows them, and requests that create or delete partitions may be refused ([`ControllerMutationQuota`]).
//! Clients that share an entity share its limit. While there are no quotas, nothing is counted.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::token_bucket::TokenBucket;
use strandline_config::{ConfigValues, broker as key};
use strandline_metadata::ApiError;
use strandline_metadata::quotas::{CLIENT_ID, CONTROLLER_MUTATION_RATE, USER};
use strandline_protocol::ErrorCode;

use crate::access::AccessControl;
use crate::access::quota_buckets::QuotaBuckets;
use crate::{Connection, Listener};

/// The clients that share a bucket: the key of the quota, and the user and client id if the entity has them.
type QuotaBucketKey = (&'static str, Option<String>, Option<String>);

/// How many seconds' worth of its limit a client may use at once after a quiet time: as long as Apache Kafka measures
/// a rate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuotaBurstWindows {
    /// For bytes, connections and thread time (`quota.window.*`).
    pub(crate) traffic: f64,
    /// For partitions that are created or deleted (`controller.quota.window.*`).
    mutations: f64,
}

impl QuotaBurstWindows {
    pub(crate) fn of(values: &ConfigValues) -> QuotaBurstWindows {
        let seconds = |number: i32, size: i32| f64::from(number.max(1)) * f64::from(size);
        QuotaBurstWindows {
            // Kafka's window that is being filled does not count here.
            traffic: seconds(values.get(key::QUOTA_WINDOW_NUM) - 1, values.get(key::QUOTA_WINDOW_SIZE_SECONDS)),
            mutations: seconds(
                values.get(key::CONTROLLER_QUOTA_WINDOW_NUM),
                values.get(key::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS),
            ),
        }
    }
}

/// The longest pause because of a client's use of threads, as in Apache Kafka.
const MAX_THROTTLE_TIME: Duration = Duration::from_secs(1);

/// The limit of a client, in bytes, partitions or percent of a thread per second.
#[derive(Debug, Clone)]
pub(crate) struct ClientQuotaLimit {
    bucket_key: QuotaBucketKey,
    rate: f64,
    /// How many seconds' worth may be used at once.
    burst: f64,
}

impl ClientQuotaLimit {
    /// Returns how many bytes may be sent at once after a quiet time.
    pub(crate) fn burst(&self) -> usize {
        // Larger numbers become the largest one.
        (self.rate * self.burst) as usize
    }
}

/// What the clients with a quota have used.
#[derive(Debug, Default)]
pub(crate) struct ClientQuotas {
    buckets: Mutex<QuotaBuckets<QuotaBucketKey>>,
}

impl ClientQuotas {
    /// Gives `action` the bucket of a limit.
    fn with<T>(&self, limit: &ClientQuotaLimit, now: Duration, action: impl FnOnce(&mut TokenBucket) -> T) -> T {
        let ClientQuotaLimit { bucket_key, rate, burst } = limit;
        let mut buckets = self.buckets.lock();
        let bucket = buckets.bucket(bucket_key.clone(), *rate, *burst, now);
        action(bucket)
    }
}

/// The quota for the partitions that one request creates or deletes (KIP-599). The default has no limit.
#[derive(Debug, Default)]
pub(crate) struct ControllerMutationQuota {
    limit: Option<ControllerMutationLimit>,
    /// Whether topics are refused while the client is over its quota. Otherwise it only has to pause.
    is_strict: bool,
    /// For how long the client must pause.
    pause: Mutex<Duration>,
}

#[derive(Debug)]
struct ControllerMutationLimit {
    quotas: Arc<ClientQuotas>,
    client: ClientQuotaLimit,
    /// When the request began.
    now: Duration,
}

impl ControllerMutationQuota {
    /// Counts partitions that are about to be created or deleted. One topic may exceed the quota by any number.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED if the quota is strict and was exceeded before.
    pub(crate) fn take(&self, partitions: usize) -> Result<(), ApiError> {
        let Some(ControllerMutationLimit { quotas, client, now }) = &self.limit else { return Ok(()) };
        let counted = quotas.with(client, *now, |bucket| {
            let wait = bucket.wait(*now);
            if self.is_strict && !wait.is_zero() {
                return Err(wait);
            }
            let pause = bucket.spend(partitions as f64, *now);
            Ok(if self.is_strict { Duration::ZERO } else { pause })
        });
        let (Ok(pause) | Err(pause)) = counted;
        let mut longest = self.pause.lock();
        *longest = pause.max(*longest);
        counted.map(drop).map_err(|wait| {
            let rate = client.rate;
            let sentence = format!("{CONTROLLER_MUTATION_RATE} is {rate}, and is exceeded: retry in {wait:.1?}");
            ApiError::new(ErrorCode::THROTTLING_QUOTA_EXCEEDED, sentence)
        })
    }

    /// Returns for how long the client must pause after the response.
    pub(crate) fn pause(&self) -> Duration {
        *self.pause.lock()
    }
}

impl AccessControl {
    /// Returns whether any client has a quota.
    pub(crate) fn has_quotas(&self) -> bool {
        self.metadata.read(|image| !image.quotas().is_empty())
    }

    /// Returns the limit that the quota `key` sets for a client, if any.
    pub(crate) fn client_limit(
        &self,
        key: &'static str,
        connection: &Connection,
        client_id: &str,
    ) -> Option<ClientQuotaLimit> {
        if !self.has_quotas() {
            return None;
        }
        let principal = connection.principal();
        let burst = if key == CONTROLLER_MUTATION_RATE { self.bursts.mutations } else { self.bursts.traffic };
        self.metadata.read(|image| {
            let (entity, rate) = image.quotas().find(key, &principal.name, client_id)?;
            let user = entity.contains_key(USER).then(|| principal.name.clone());
            let bucket_key = (key, user, entity.contains_key(CLIENT_ID).then(|| client_id.to_owned()));
            Some(ClientQuotaLimit { bucket_key, rate, burst })
        })
    }

    /// Counts `bytes` against the quota `key` of a client. Returns for how long it must pause.
    pub(crate) fn count_bytes(
        &self,
        key: &'static str,
        connection: &Connection,
        client_id: &str,
        bytes: usize,
    ) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let Some(limit) = self.client_limit(key, connection, client_id) else { return Duration::ZERO };
        let now = self.node.socket_clock.monotonic();
        self.client_quotas.with(&limit, now, |bucket| bucket.spend(bytes as f64, now))
    }

    /// Counts the records of a fetch response if the limit allows them.
    ///
    /// # Errors
    /// For how long the client must pause before it may have them.
    pub(crate) fn allow_bytes(&self, limit: &ClientQuotaLimit, bytes: usize) -> Result<(), Duration> {
        let now = self.node.socket_clock.monotonic();
        self.client_quotas.with(limit, now, |bucket| bucket.try_spend(bytes as f64, now))
    }

    /// Counts the time for which a request kept a thread busy. Returns for how long its client must pause.
    pub(crate) fn count_time(&self, limit: &ClientQuotaLimit, time: Duration) -> Duration {
        let now = self.node.socket_clock.monotonic();
        let percent = time.as_secs_f64() * 100.0;
        self.client_quotas.with(limit, now, |bucket| bucket.spend_and_forget(percent, now)).min(MAX_THROTTLE_TIME)
    }

    /// Returns the quota for the partitions that a request creates or deletes. Brokers have none.
    pub(crate) fn mutation_quota(
        &self,
        connection: &Connection,
        client_id: &str,
        is_strict: bool,
    ) -> Arc<ControllerMutationQuota> {
        let limit = match connection.listener {
            Listener::Controller => None,
            Listener::Client => self.client_limit(CONTROLLER_MUTATION_RATE, connection, client_id),
        };
        let limit = limit.map(|client| ControllerMutationLimit {
            quotas: self.client_quotas.clone(),
            client,
            now: self.node.socket_clock.monotonic(),
        });
        Arc::new(ControllerMutationQuota { limit, is_strict, pause: Mutex::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_windows_match_kafka_quota_windows() {
        let bursts = |pairs: &[(&str, &str)]| {
            let (values, _) = ConfigValues::broker(pairs.iter().copied()).unwrap();
            let QuotaBurstWindows { traffic, mutations } = QuotaBurstWindows::of(&values);
            (traffic, mutations)
        };
        assert_eq!(bursts(&[]), (10.0, 11.0));
        assert_eq!(bursts(&[("quota.window.num", "1"), ("controller.quota.window.size.seconds", "2")]), (1.0, 22.0));
    }

    /// Returns the quota of a request that begins so many milliseconds after the first one.
    fn quota(quotas: &Arc<ClientQuotas>, is_strict: bool, millis: u64) -> ControllerMutationQuota {
        let now = Duration::from_secs(500) + Duration::from_millis(millis);
        let client = ClientQuotaLimit { bucket_key: (CONTROLLER_MUTATION_RATE, None, None), rate: 2.0, burst: 11.0 };
        let limit = Some(ControllerMutationLimit { quotas: quotas.clone(), client, now });
        ControllerMutationQuota { limit, is_strict, pause: Mutex::default() }
    }

    #[test]
    fn strict_quota_rejects_topics_once_exceeded() {
        let quotas = Arc::new(ClientQuotas::default());
        let first = quota(&quotas, true, 0);
        // The burst is 22 partitions.
        first.take(20).unwrap();
        first.take(5).unwrap();
        assert_eq!(first.pause(), Duration::ZERO);
        let refusal = first.take(1).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        assert!(refusal.message.contains("retry in 1.5s"), "{}", refusal.message);
        assert_eq!(first.pause(), Duration::from_millis(1500));
        quota(&quotas, true, 1499).take(1).unwrap_err();
        quota(&quotas, true, 1500).take(1).unwrap();
    }

    #[test]
    fn lenient_quota_only_throttles_the_client() {
        let quotas = Arc::new(ClientQuotas::default());
        let request = quota(&quotas, false, 0);
        request.take(22).unwrap();
        assert_eq!(request.pause(), Duration::ZERO);
        request.take(1).unwrap();
        request.take(3).unwrap();
        assert_eq!(request.pause(), Duration::from_secs(2));
        ControllerMutationQuota::default().take(usize::MAX).unwrap();
    }
}
