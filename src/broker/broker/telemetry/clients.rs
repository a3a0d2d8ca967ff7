//! The clients that push metrics: the rules of GetTelemetrySubscriptions and PushTelemetry, and the last values.
//!
//! ```text
//! no instance id yet       the client gets one
//! a request too early      THROTTLING_QUOTA_EXCEEDED: one push in each interval, and the first one directly after the
//!                          client has asked. The last push of a client that ends is always accepted
//! an old subscription      UNKNOWN_SUBSCRIPTION_ID: the client asks again, which it may do at once
//! after the last push      INVALID_REQUEST
//! ```
//! A client is forgotten when its connection ends, or after three intervals without a request, but not within
//! [`MIN_IDLE_TIMEOUT`]. At most [`MAX_CLIENTS`] clients are known, and at most [`MAX_VALUES`] values.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use strandline_common::ids::Uuid;
use strandline_protocol::ErrorCode;

use super::otlp::OtlpDataPoint;
use super::subscriptions::{ClientMetricsSubscriptions, RequestedClientMetrics, TelemetryClientAttributes};

/// The shortest time after which a client is forgotten.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How many clients are known at most. Those that would be forgotten first make room for others.
const MAX_CLIENTS: usize = 16_384;
/// How many values are kept at most for all clients.
pub(super) const MAX_VALUES: usize = 20_000;
/// How many values are kept at most for one client.
pub(super) const MAX_VALUES_OF_ONE: usize = 1_000;
/// The longest name of a metric with its attributes, in bytes.
const MAX_NAME_BYTES: usize = 500;

/// A push without its metrics.
#[derive(Debug, Clone, Copy)]
pub(super) struct PushTelemetryHeader {
    pub(super) instance: Uuid,
    pub(super) subscription_id: i32,
    /// Whether it is the last one of the client.
    pub(super) is_last: bool,
    /// Whether its compression is known.
    pub(super) is_readable: bool,
    /// Whether it is small enough.
    pub(super) is_small: bool,
}

/// A value that a client has pushed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ClientMetricValue {
    pub(super) number: f64,
    pub(super) is_counter: bool,
}

/// The values of a client, by the name of the metric and its attributes.
pub(super) type ClientMetricValues = BTreeMap<(Box<str>, Box<str>), ClientMetricValue>;

/// A client.
#[derive(Debug)]
pub(super) struct TelemetryClient {
    pub(super) sender: TelemetryClientAttributes,
    /// The attributes that it has pushed, such as its group.
    pub(super) attributes: String,
    pub(super) values: ClientMetricValues,
    /// What it must push, and the subscriptions from which this follows.
    requested: RequestedClientMetrics,
    version: u64,
    last_get: Option<Duration>,
    last_push: Option<Duration>,
    has_ended: bool,
    last_error: ErrorCode,
    forgotten_at: Duration,
}

/// The clients of a broker.
#[derive(Debug, Default)]
pub(super) struct TelemetryClients {
    clients: HashMap<Uuid, TelemetryClient>,
    by_age: BTreeSet<(Duration, Uuid)>,
    /// The client of each connection.
    connections: HashMap<u64, Uuid>,
    /// The number of all values.
    values: usize,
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
        let last = client.last_get.max(client.last_push);
        let is_early = last.is_some_and(|last| now.saturating_sub(last) < client.requested.interval());
        let may_repeat = [ErrorCode::UNKNOWN_SUBSCRIPTION_ID, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE];
        if is_early && !may_repeat.contains(&client.last_error) {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        if !is_early {
            client.last_get = Some(now);
        }
        client.last_error = ErrorCode::NONE;
        Ok(client.requested.clone())
    }

    /// Decides about a push.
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
        let client = self.client(push.instance, sender, subscriptions, now);
        let result = client.judge(push, now);
        client.last_error = result.err().unwrap_or(ErrorCode::NONE);
        client.has_ended = push.is_last;
        result
    }

    /// Records why the metrics of a client could not be read.
    pub(super) fn refused(&mut self, instance: Uuid, error: ErrorCode) {
        if let Some(client) = self.clients.get_mut(&instance) {
            client.last_error = error;
        }
    }

    /// Stores the values of a push. Returns how many there was no room for.
    pub(super) fn store(&mut self, instance: Uuid, attributes: String, points: Vec<OtlpDataPoint<'_>>) -> usize {
        let Some(client) = self.clients.get_mut(&instance) else { return 0 };
        client.attributes = attributes;
        let mut dropped = 0;
        for point in points {
            let OtlpDataPoint { metric, attributes, value, is_delta, is_counter } = point;
            let attributes = joined(attributes);
            // Java's clients push averages over no values.
            if !value.is_finite() {
                continue;
            }
            let has_room = self.values < MAX_VALUES && client.values.len() < MAX_VALUES_OF_ONE;
            let key = (Box::from(metric), attributes.into_boxed_str());
            match client.values.get_mut(&key) {
                Some(known) => {
                    let number = if is_delta { known.number + value } else { value };
                    *known = ClientMetricValue { number, is_counter };
                }
                None if has_room && key.0.len() + key.1.len() <= MAX_NAME_BYTES => {
                    client.values.insert(key, ClientMetricValue { number: value, is_counter });
                    self.values += 1;
                }
                None => dropped += 1,
            }
        }
        dropped
    }

    /// Forgets the client of a connection that has ended.
    pub(super) fn disconnected(&mut self, connection: u64) {
        if let Some(instance) = self.connections.remove(&connection) {
            self.forget(instance);
        }
    }

    /// Returns all clients.
    pub(super) fn all(&mut self, now: Duration) -> impl Iterator<Item = (&Uuid, &TelemetryClient)> {
        self.forget_old(now);
        self.clients.iter()
    }

    /// Returns the client that sends a request, a new one if it is not known. A change of the subscriptions resets its
    /// limits.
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
            client.requested = subscriptions.of(instance, &client.sender);
            (client.version, client.has_ended, client.last_error) = (subscriptions.version(), false, ErrorCode::NONE);
            (client.last_get, client.last_push) = (None, None);
        }
        // A client may choose another connection.
        let before = std::mem::replace(&mut client.sender.connection, sender.connection);
        if before != sender.connection {
            self.connections.remove(&before);
        }
        self.connections.insert(sender.connection, instance);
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
            // The connection may have been used for another client since.
            if self.connections.get(&client.sender.connection) == Some(&instance) {
                self.connections.remove(&client.sender.connection);
            }
            self.values -= client.values.len();
        }
    }
}

impl TelemetryClient {
    fn judge(&mut self, push: PushTelemetryHeader, now: Duration) -> Result<(), ErrorCode> {
        if self.has_ended {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        // A client waits for a random part of the first interval.
        let is_first = self.last_get > self.last_push;
        let is_due = self.last_push.is_none_or(|last| now.saturating_sub(last) >= self.requested.interval());
        if is_first || is_due {
            self.last_push = Some(now);
        } else if !push.is_last {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        match push {
            PushTelemetryHeader { subscription_id, .. } if subscription_id != self.requested.subscription_id => {
                Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID)
            }
            PushTelemetryHeader { is_readable: false, .. } => Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
            PushTelemetryHeader { is_small: false, .. } => Err(ErrorCode::TELEMETRY_TOO_LARGE),
            _ => Ok(()),
        }
    }
}

/// Returns attributes as `key=value,key=value`, in the order of the keys.
pub(super) fn joined(mut attributes: super::otlp::OtlpAttributes<'_>) -> String {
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
                software: Default::default(),
                address: ([127, 0, 0, 1], 4_000).into(),
                connection: number as u64,
            };
            clients.get(instance, &sender, &subscriptions, Duration::ZERO).unwrap();
            let dropped = clients.store(instance, String::new(), vec![point("a"), point("b")]);
            let is_full = (MAX_VALUES / 2..MAX_CLIENTS).contains(&number);
            assert_eq!(dropped, if is_full { 2 } else { 0 }, "client {number}");
        }

        assert_eq!([clients.clients.len(), clients.by_age.len(), clients.connections.len()], [MAX_CLIENTS; 3]);
        assert_eq!(clients.values, MAX_VALUES);
    }
}
