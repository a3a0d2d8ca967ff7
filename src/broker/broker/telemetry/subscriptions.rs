//! Client metrics subscriptions (CLIENT_METRICS configs), which define which clients push which metrics, and how often.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;
use strandline_common::checksum::crc32c;
use strandline_common::ids::Uuid;
use strandline_config::ConfigValues;
use strandline_config::client_metrics::{self as key, ClientMatchAttribute};
use strandline_metadata::{MetadataImage, ResourceType, plan};

use crate::Connection;

/// The wildcard that matches all metrics.
const ALL: &str = "*";

/// The client attributes that subscriptions can match, taken from the connection.
#[derive(Debug, Clone)]
pub(crate) struct TelemetryClientAttributes {
    pub(super) client_id: String,
    /// The name and version of the client library, or empty strings if unknown.
    pub(super) software_name: String,
    pub(super) software_version: String,
    pub(super) address: SocketAddr,
    pub(super) connection_id: u64,
}

impl TelemetryClientAttributes {
    /// Collects a client's attributes from its connection.
    pub(crate) fn from_connection(connection: &Connection, client_id: String) -> TelemetryClientAttributes {
        let software = connection.client_software.get().cloned().unwrap_or_default();
        TelemetryClientAttributes {
            client_id,
            software_name: software.name.to_string(),
            software_version: software.version.to_string(),
            address: connection.peer,
            connection_id: connection.id,
        }
    }

    fn value(&self, attribute: ClientMatchAttribute, instance: Uuid) -> String {
        match attribute {
            ClientMatchAttribute::InstanceId => instance.to_string(),
            ClientMatchAttribute::ClientId => self.client_id.clone(),
            ClientMatchAttribute::SoftwareName => self.software_name.clone(),
            ClientMatchAttribute::SoftwareVersion => self.software_version.clone(),
            ClientMatchAttribute::Address => self.address.ip().to_canonical().to_string(),
            ClientMatchAttribute::Port => self.address.port().to_string(),
        }
    }
}

/// The metrics that a client must push, and how often.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestedClientMetrics {
    /// A hash of the other fields and the client instance id, so it is the same on all brokers.
    pub(crate) subscription_id: i32,
    /// The push interval.
    pub(crate) interval_ms: i32,
    /// Metric name prefixes, or `*`.
    pub(crate) metrics: Vec<String>,
}

impl RequestedClientMetrics {
    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.interval_ms).unwrap_or(0))
    }
}

#[derive(Debug)]
struct ClientMetricsSubscription {
    interval_ms: i32,
    metrics: Vec<String>,
    patterns: Vec<(ClientMatchAttribute, Regex)>,
}

/// The subscriptions of the cluster.
#[derive(Debug, Default)]
pub(super) struct ClientMetricsSubscriptions {
    version: u64,
    subscriptions: Vec<ClientMetricsSubscription>,
    /// The `interval.ms` for a client that matches no subscription.
    default_interval_ms: i32,
}

impl ClientMetricsSubscriptions {
    /// Reads the subscriptions from the metadata. `version` must differ from the previous version.
    pub(super) fn read(image: &MetadataImage, broker: &Arc<ConfigValues>, version: u64) -> ClientMetricsSubscriptions {
        let read_subscription = |name: &str| {
            let values = plan::client_metrics_values(image, broker, name);
            let patterns = key::patterns(&values);
            // Ignore a subscription with an invalid pattern, rather than letting it match every client.
            let patterns =
                patterns.inspect_err(|problem| tracing::warn!(name, problem = problem.0, "ignored a subscription"));
            let metrics = values.get(key::METRICS);
            Some(ClientMetricsSubscription {
                interval_ms: interval(values.get(key::INTERVAL_MS)),
                metrics,
                patterns: patterns.ok()?,
            })
        };
        let subscriptions =
            image.resources_with_configs(ResourceType::ClientMetrics).filter_map(read_subscription).collect();

        let default = key::INTERVAL_MS.def().default_value();
        let default_interval_ms = interval(default.text().and_then(|text| text.parse().ok()).unwrap_or(i64::MAX));
        ClientMetricsSubscriptions { version, subscriptions, default_interval_ms }
    }

    /// Returns a number that changes whenever the subscriptions change.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Merges all subscriptions that match a client.
    pub(super) fn requested_for(&self, instance: Uuid, sender: &TelemetryClientAttributes) -> RequestedClientMetrics {
        let matches = |subscription: &&ClientMetricsSubscription| {
            let mut patterns = subscription.patterns.iter();
            patterns.all(|(attribute, pattern)| pattern.is_match(&sender.value(*attribute, instance)))
        };

        let mut metrics = Vec::new();
        let mut interval_ms = self.default_interval_ms;
        for subscription in self.subscriptions.iter().filter(matches) {
            metrics.extend(subscription.metrics.iter().cloned());
            interval_ms = interval_ms.min(subscription.interval_ms);
        }

        metrics.sort_unstable();
        metrics.dedup();
        if metrics.iter().any(|metric| metric == ALL) {
            metrics = vec![ALL.to_owned()];
        }

        // The subscription id combines the settings with the client's instance id, so that it changes with the
        // settings, and every broker computes the same id without storing it.
        let crc = crc32c(format!("{metrics:?}{interval_ms}").as_bytes());
        let id = u128::from_be_bytes(instance.0);
        let hash = (id ^ id >> 32 ^ id >> 64 ^ id >> 96) as u32;
        RequestedClientMetrics { subscription_id: (crc ^ hash) as i32, interval_ms, metrics }
    }
}

fn interval(millis: i64) -> i32 {
    i32::try_from(millis).unwrap_or(i32::MAX)
}
