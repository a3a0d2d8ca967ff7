//! Tracks the clients that push metrics: validates GetTelemetrySubscriptions and PushTelemetry, and stores the latest
//! values.
//!
//! ```text
//! no instance id yet       the client is assigned an id
//! a request too early      THROTTLING_QUOTA_EXCEEDED. One push is allowed per interval, and the first push may
//!                          directly follow GetTelemetrySubscriptions. A client's final push is never too early
//! an old subscription      UNKNOWN_SUBSCRIPTION_ID. The client may request its subscription again immediately
//! after the final push     INVALID_REQUEST
//! ```
//! A client is evicted when its connection closes, or after three idle intervals (at least [`MIN_IDLE_TIMEOUT`]). At
//! most [`MAX_CLIENTS`] clients and [`MAX_VALUES`] values are stored.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use strandline_common::ids::Uuid;
use strandline_protocol::ErrorCode;

use super::otlp::OtlpDataPoint;
use super::subscriptions::{ClientMetricsSubscriptions, RequestedClientMetrics, TelemetryClientAttributes};

/// The minimum idle time before a client is evicted.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of tracked clients. Beyond this, the clients closest to expiry are evicted.
const MAX_CLIENTS: usize = 16_384;
/// The maximum number of values across all clients.
pub(super) const MAX_VALUES: usize = 20_000;
/// The maximum number of values per client.
pub(super) const MAX_VALUES_PER_CLIENT: usize = 1_000;
/// The maximum combined length of a metric's name and attributes, in bytes.
const MAX_NAME_BYTES: usize = 500;

/// The fields of a PushTelemetry request, excluding the metrics.
#[derive(Debug, Clone, Copy)]
pub(super) struct PushTelemetryHeader {
    pub(super) client_instance_id: Uuid,
    pub(super) subscription_id: i32,
    /// Whether this is the client's final push.
    pub(super) is_terminating: bool,
    /// Whether the compression codec is supported.
    pub(super) is_codec_supported: bool,
    /// Whether the payload is within `telemetry.max.bytes`.
    pub(super) is_within_size_limit: bool,
}

/// A value that a client has pushed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ClientMetricValue {
    pub(super) number: f64,
    pub(super) is_counter: bool,
}

/// A client's values, keyed by metric name and attributes.
pub(super) type ClientMetricValues = BTreeMap<(Box<str>, Box<str>), ClientMetricValue>;

/// The state of one client instance that pushes metrics.
#[derive(Debug)]
pub(super) struct TelemetryClient {
    pub(super) sender: TelemetryClientAttributes,
    /// The resource attributes that the client has pushed, such as its group.
    pub(super) attributes: String,
    pub(super) values: ClientMetricValues,
    /// The metrics that the client must push, derived from the subscriptions as of `version`.
    requested: RequestedClientMetrics,
    version: u64,
    last_get: Option<Duration>,
    last_push: Option<Duration>,
    has_ended: bool,
    last_error: ErrorCode,
    forgotten_at: Duration,
}

/// The clients that push metrics to this broker.
#[derive(Debug, Default)]
pub(super) struct TelemetryClients {
    clients: HashMap<Uuid, TelemetryClient>,
    by_age: BTreeSet<(Duration, Uuid)>,
    /// The client instance on each connection.
    connections: HashMap<u64, Uuid>,
    /// The total number of stored values.
    value_count: usize,
}

impl TelemetryClients {
    /// Handles GetTelemetrySubscriptions.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED.
    pub(super) fn get(
        &mut self,
        instance: Uuid,
        sender: &TelemetryClientAttributes,
        subscriptions: &ClientMetricsSubscriptions,
        now: Duration,
    ) -> Result<RequestedClientMetrics, ErrorCode> {
        let client = self.client(instance, sender, subscriptions, now);
        let last_request = client.last_get.max(client.last_push);
        let is_early =
            last_request.is_some_and(|last_request| now.saturating_sub(last_request) < client.requested.interval());
        // After these push errors, a client must fetch its subscription again, so it is not throttled (KIP-714).
        let errors_exempt_from_throttling =
            [ErrorCode::UNKNOWN_SUBSCRIPTION_ID, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE];
        if is_early && !errors_exempt_from_throttling.contains(&client.last_error) {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }

        if !is_early {
            client.last_get = Some(now);
        }
        client.last_error = ErrorCode::NONE;
        Ok(client.requested.clone())
    }

    /// Validates a push, and updates the client's state.
    ///
    /// # Errors
    /// INVALID_REQUEST, THROTTLING_QUOTA_EXCEEDED, UNKNOWN_SUBSCRIPTION_ID, UNSUPPORTED_COMPRESSION_TYPE,
    /// TELEMETRY_TOO_LARGE.
    pub(super) fn push(
        &mut self,
        push: PushTelemetryHeader,
        sender: &TelemetryClientAttributes,
        subscriptions: &ClientMetricsSubscriptions,
        now: Duration,
    ) -> Result<(), ErrorCode> {
        let client = self.client(push.client_instance_id, sender, subscriptions, now);
        let result = client.validate_push(push, now);
        client.last_error = result.err().unwrap_or(ErrorCode::NONE);
        client.has_ended = push.is_terminating;
        result
    }

    /// Records why a client's metrics could not be decoded.
    pub(super) fn record_decode_error(&mut self, instance: Uuid, error: ErrorCode) {
        if let Some(client) = self.clients.get_mut(&instance) {
            client.last_error = error;
        }
    }

    /// Stores the values of a push. Returns how many were dropped because of the limits.
    pub(super) fn store(&mut self, instance: Uuid, attributes: String, points: Vec<OtlpDataPoint<'_>>) -> usize {
        let Some(client) = self.clients.get_mut(&instance) else { return 0 };
        client.attributes = attributes;

        let mut dropped = 0;
        for point in points {
            let OtlpDataPoint { metric, attributes, value, is_delta, is_counter } = point;
            let attributes = format_attributes(attributes);
            // The Java client pushes non-finite averages when it has no samples.
            if !value.is_finite() {
                continue;
            }

            let has_capacity = self.value_count < MAX_VALUES && client.values.len() < MAX_VALUES_PER_CLIENT;
            let key = (Box::from(metric), attributes.into_boxed_str());
            match client.values.get_mut(&key) {
                Some(stored) => {
                    let number = if is_delta { stored.number + value } else { value };
                    *stored = ClientMetricValue { number, is_counter };
                }
                None if has_capacity && key.0.len() + key.1.len() <= MAX_NAME_BYTES => {
                    client.values.insert(key, ClientMetricValue { number: value, is_counter });
                    self.value_count += 1;
                }
                None => dropped += 1,
            }
        }

        dropped
    }

    /// Evicts the client of a closed connection.
    pub(super) fn handle_disconnect(&mut self, connection: u64) {
        if let Some(instance) = self.connections.remove(&connection) {
            self.forget(instance);
        }
    }

    /// Returns all clients.
    pub(super) fn all(&mut self, now: Duration) -> impl Iterator<Item = (&Uuid, &TelemetryClient)> {
        self.forget_old(now);
        self.clients.iter()
    }

    /// Returns the state of the requesting client, creating it if necessary. A subscription change resets the client's
    /// rate limit.
    fn client(
        &mut self,
        instance: Uuid,
        sender: &TelemetryClientAttributes,
        subscriptions: &ClientMetricsSubscriptions,
        now: Duration,
    ) -> &mut TelemetryClient {
        self.forget_old(now);
        while self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&instance) {
            let Some((_, oldest)) = self.by_age.first().copied() else { break };
            self.forget(oldest);
        }

        let client = self.clients.entry(instance).or_insert_with(|| TelemetryClient {
            sender: sender.clone(),
            attributes: String::new(),
            values: ClientMetricValues::new(),
            requested: RequestedClientMetrics::default(),
            version: 0,
            last_get: None,
            last_push: None,
            has_ended: false,
            last_error: ErrorCode::NONE,
            forgotten_at: Duration::ZERO,
        });

        if client.version != subscriptions.version() {
            client.requested = subscriptions.requested_for(instance, &client.sender);
            client.version = subscriptions.version();
            client.has_ended = false;
            client.last_error = ErrorCode::NONE;
            client.last_get = None;
            client.last_push = None;
        }

        // A client may switch to another connection.
        let previous_connection = std::mem::replace(&mut client.sender.connection_id, sender.connection_id);
        if previous_connection != sender.connection_id {
            self.connections.remove(&previous_connection);
        }
        self.connections.insert(sender.connection_id, instance);

        self.by_age.remove(&(client.forgotten_at, instance));
        client.forgotten_at = now + MIN_IDLE_TIMEOUT.max(3 * client.requested.interval());
        self.by_age.insert((client.forgotten_at, instance));
        client
    }

    fn forget_old(&mut self, now: Duration) {
        while let Some((_, instance)) = self.by_age.first().copied().filter(|(at, _)| *at <= now) {
            self.forget(instance);
        }
    }

    fn forget(&mut self, instance: Uuid) {
        if let Some(client) = self.clients.remove(&instance) {
            self.by_age.remove(&(client.forgotten_at, instance));
            // Another client may have used the connection since.
            if self.connections.get(&client.sender.connection_id) == Some(&instance) {
                self.connections.remove(&client.sender.connection_id);
            }
            self.value_count -= client.values.len();
        }
    }
}

impl TelemetryClient {
    fn validate_push(&mut self, push: PushTelemetryHeader, now: Duration) -> Result<(), ErrorCode> {
        if self.has_ended {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        // The first push may be early, because a client waits for only a random fraction of the first interval.
        let is_first_push = self.last_get > self.last_push;
        let is_due = self.last_push.is_none_or(|last| now.saturating_sub(last) >= self.requested.interval());
        if is_first_push || is_due {
            self.last_push = Some(now);
        } else if !push.is_terminating {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }

        match push {
            PushTelemetryHeader { subscription_id, .. } if subscription_id != self.requested.subscription_id => {
                Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID)
            }
            PushTelemetryHeader { is_codec_supported: false, .. } => Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
            PushTelemetryHeader { is_within_size_limit: false, .. } => Err(ErrorCode::TELEMETRY_TOO_LARGE),
            _ => Ok(()),
        }
    }
}

/// Formats attributes as `key=value,key=value`, sorted by key.
pub(super) fn format_attributes(mut attributes: super::otlp::OtlpAttributes<'_>) -> String {
    attributes.sort_unstable();
    let pairs: Vec<String> = attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_beyond_the_limit_evict_the_oldest_and_free_its_values() {
        let subscriptions = ClientMetricsSubscriptions::default();
        let mut clients = TelemetryClients::default();
        let point = |metric: &'static str| OtlpDataPoint {
            metric,
            attributes: Vec::new(),
            value: 1.0,
            is_delta: false,
            is_counter: false,
        };
        for number in 0..MAX_CLIENTS + 10 {
            let instance = Uuid((number as u128).to_be_bytes());
            let sender = TelemetryClientAttributes {
                client_id: String::new(),
                software_name: String::new(),
                software_version: String::new(),
                address: ([127, 0, 0, 1], 4_000).into(),
                connection_id: number as u64,
            };
            clients.get(instance, &sender, &subscriptions, Duration::ZERO).unwrap();
            let dropped = clients.store(instance, String::new(), vec![point("a"), point("b")]);
            let is_full = (MAX_VALUES / 2..MAX_CLIENTS).contains(&number);
            assert_eq!(dropped, if is_full { 2 } else { 0 }, "client {number}");
        }

        assert_eq!([clients.clients.len(), clients.by_age.len(), clients.connections.len()], [MAX_CLIENTS; 3]);
        assert_eq!(clients.value_count, MAX_VALUES);
    }
}
