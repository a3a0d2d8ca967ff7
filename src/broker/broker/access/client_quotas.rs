//! Tracks client usage against quotas, and computes how long to throttle each connection.
//!
//! A request is served even if it exceeds a quota. The response tells the client how long to pause
//! (`throttle_time_ms`), and the connection is muted for that time. There are two exceptions: a fetch returns records
//! only when the quota allows, and requests that create or delete partitions may be rejected
//! ([`ControllerMutationQuota`]). Clients that match the same quota entity share its limit. Usage is not tracked while
//! no quotas are configured.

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

/// Identifies a token bucket: the quota key, plus the user and client id if the quota entity includes them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct QuotaBucketKey {
    quota: &'static str,
    user: Option<String>,
    client_id: Option<String>,
}

/// Token bucket capacities, in seconds at the quota's rate. They match Apache Kafka's rate measurement windows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuotaBurstWindows {
    /// For bytes, connections and thread time (`quota.window.*`).
    pub(crate) traffic: f64,
    /// For partition creation and deletion (`controller.quota.window.*`).
    mutations: f64,
}

impl QuotaBurstWindows {
    pub(crate) fn from_config(values: &ConfigValues) -> QuotaBurstWindows {
        let seconds = |number: i32, size: i32| f64::from(number.max(1)) * f64::from(size);
        QuotaBurstWindows {
            // Kafka's current, partly filled window is excluded.
            traffic: seconds(values.get(key::QUOTA_WINDOW_NUM) - 1, values.get(key::QUOTA_WINDOW_SIZE_SECONDS)),
            mutations: seconds(
                values.get(key::CONTROLLER_QUOTA_WINDOW_NUM),
                values.get(key::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS),
            ),
        }
    }
}

/// The maximum throttle time for exceeding the thread time quota, as in Apache Kafka.
const MAX_THROTTLE_TIME: Duration = Duration::from_secs(1);

/// A client's rate limit, in bytes, partitions or percent of a thread per second.
#[derive(Debug, Clone)]
pub(crate) struct ClientQuotaLimit {
    bucket_key: QuotaBucketKey,
    rate: f64,
    /// The token bucket capacity, in seconds at `rate`.
    burst_seconds: f64,
}

impl ClientQuotaLimit {
    /// Returns the token bucket capacity: the largest burst, in bytes, after an idle period.
    pub(crate) fn burst(&self) -> usize {
        // The cast saturates.
        (self.rate * self.burst_seconds) as usize
    }
}

/// The token buckets of all clients that have a quota.
#[derive(Debug, Default)]
pub(crate) struct ClientQuotas {
    buckets: Mutex<QuotaBuckets<QuotaBucketKey>>,
}

impl ClientQuotas {
    /// Calls `action` with the token bucket for `limit`.
    fn with_bucket<T>(&self, limit: &ClientQuotaLimit, now: Duration, action: impl FnOnce(&mut TokenBucket) -> T) -> T {
        let ClientQuotaLimit { bucket_key, rate, burst_seconds } = limit;
        let mut buckets = self.buckets.lock();
        let bucket = buckets.bucket(bucket_key.clone(), *rate, *burst_seconds, now);
        action(bucket)
    }
}

/// The quota for the partitions that one request creates or deletes (KIP-599). The default has no limit.
#[derive(Debug, Default)]
pub(crate) struct ControllerMutationQuota {
    limit: Option<ControllerMutationLimit>,
    /// Whether to reject topics while the client is over its quota. Otherwise, the client is only throttled.
    is_strict: bool,
    /// The throttle time for the response.
    throttle_time: Mutex<Duration>,
}

#[derive(Debug)]
struct ControllerMutationLimit {
    quotas: Arc<ClientQuotas>,
    client: ClientQuotaLimit,
    /// When the request started.
    now: Duration,
}

impl ControllerMutationQuota {
    /// Charges the quota for partitions about to be created or deleted. A single topic may exceed it by any amount.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED if the quota is strict and already exceeded.
    pub(crate) fn charge(&self, partitions: usize) -> Result<(), ApiError> {
        let Some(ControllerMutationLimit { quotas, client, now }) = &self.limit else { return Ok(()) };

        let outcome = quotas.with_bucket(client, *now, |bucket| {
            // A strict quota rejects the change while the client is over its limit. Otherwise, the change is always
            // accepted, and the client is throttled afterwards.
            let wait = bucket.wait_time(*now);
            if self.is_strict && !wait.is_zero() {
                return Err(wait);
            }
            let pause = bucket.spend(partitions as f64, *now);
            Ok(if self.is_strict { Duration::ZERO } else { pause })
        });

        let (Ok(pause) | Err(pause)) = outcome;
        let mut longest_pause = self.throttle_time.lock();
        *longest_pause = pause.max(*longest_pause);

        outcome.map(drop).map_err(|wait| {
            let rate = client.rate;
            let message = format!("{CONTROLLER_MUTATION_RATE} is {rate}, and is exceeded: retry in {wait:.1?}");
            ApiError::new(ErrorCode::THROTTLING_QUOTA_EXCEEDED, message)
        })
    }

    /// Returns the throttle time for the response.
    pub(crate) fn throttle_time(&self) -> Duration {
        *self.throttle_time.lock()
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
        let burst_seconds =
            if key == CONTROLLER_MUTATION_RATE { self.burst_windows.mutations } else { self.burst_windows.traffic };
        self.metadata.read(|image| {
            let (entity, rate) = image.quotas().find(key, &principal.name, client_id)?;
            // The matching entity determines who shares the bucket. A quota for a user alone, for example, is shared by
            // all of that user's client ids.
            let user = entity.contains_key(USER).then(|| principal.name.clone());
            let bucket_key = QuotaBucketKey {
                quota: key,
                user,
                client_id: entity.contains_key(CLIENT_ID).then(|| client_id.to_owned()),
            };
            Some(ClientQuotaLimit { bucket_key, rate, burst_seconds })
        })
    }

    /// Charges `bytes` to the client's quota `key`, and returns the throttle time.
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
        self.client_quotas.with_bucket(&limit, now, |bucket| bucket.spend(bytes as f64, now))
    }

    /// Charges the record bytes of a fetch response to the quota, if the limit allows them.
    ///
    /// # Errors
    /// Returns the throttle time if the bytes exceed the limit.
    pub(crate) fn allow_bytes(&self, limit: &ClientQuotaLimit, bytes: usize) -> Result<(), Duration> {
        let now = self.node.socket_clock.monotonic();
        self.client_quotas.with_bucket(limit, now, |bucket| bucket.try_spend(bytes as f64, now))
    }

    /// Charges a request's thread time to the quota, and returns the throttle time.
    pub(crate) fn count_time(&self, limit: &ClientQuotaLimit, time: Duration) -> Duration {
        let now = self.node.socket_clock.monotonic();
        let percent = time.as_secs_f64() * 100.0;
        self.client_quotas
            .with_bucket(limit, now, |bucket| bucket.spend_and_forget(percent, now))
            .min(MAX_THROTTLE_TIME)
    }

    /// Returns the partition creation and deletion quota for a request. The controller listener is exempt.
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
        Arc::new(ControllerMutationQuota { limit, is_strict, throttle_time: Mutex::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_windows_match_kafka_quota_windows() {
        let bursts = |pairs: &[(&str, &str)]| {
            let (values, _) = ConfigValues::broker(pairs.iter().copied()).unwrap();
            let QuotaBurstWindows { traffic, mutations } = QuotaBurstWindows::from_config(&values);
            (traffic, mutations)
        };
        assert_eq!(bursts(&[]), (10.0, 11.0));
        assert_eq!(bursts(&[("quota.window.num", "1"), ("controller.quota.window.size.seconds", "2")]), (1.0, 22.0));
    }

    /// Returns the quota for a request that starts `millis` milliseconds after the first request.
    fn quota(quotas: &Arc<ClientQuotas>, is_strict: bool, millis: u64) -> ControllerMutationQuota {
        let now = Duration::from_secs(500) + Duration::from_millis(millis);
        let client = ClientQuotaLimit {
            bucket_key: QuotaBucketKey { quota: CONTROLLER_MUTATION_RATE, user: None, client_id: None },
            rate: 2.0,
            burst_seconds: 11.0,
        };
        let limit = Some(ControllerMutationLimit { quotas: quotas.clone(), client, now });
        ControllerMutationQuota { limit, is_strict, throttle_time: Mutex::default() }
    }

    #[test]
    fn strict_quota_rejects_topics_once_exceeded() {
        let quotas = Arc::new(ClientQuotas::default());
        let first = quota(&quotas, true, 0);
        // The burst is 22 partitions.
        first.charge(20).unwrap();
        first.charge(5).unwrap();
        assert_eq!(first.throttle_time(), Duration::ZERO);
        let refusal = first.charge(1).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        assert!(refusal.message.contains("retry in 1.5s"), "{}", refusal.message);
        assert_eq!(first.throttle_time(), Duration::from_millis(1500));
        quota(&quotas, true, 1499).charge(1).unwrap_err();
        quota(&quotas, true, 1500).charge(1).unwrap();
    }

    #[test]
    fn lenient_quota_only_throttles_the_client() {
        let quotas = Arc::new(ClientQuotas::default());
        let request = quota(&quotas, false, 0);
        request.charge(22).unwrap();
        assert_eq!(request.throttle_time(), Duration::ZERO);
        request.charge(1).unwrap();
        request.charge(3).unwrap();
        assert_eq!(request.throttle_time(), Duration::from_secs(2));
        ControllerMutationQuota::default().charge(usize::MAX).unwrap();
    }
}
