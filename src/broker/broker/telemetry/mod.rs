//! Client metrics push (KIP-714), which lets operators monitor all clients in one place.
//!
//! | file | content |
//! |---|---|
//! | [`subscriptions`] | which clients push which metrics, and how often |
//! | [`clients`] | request validation, and each client's latest values |
//! | [`otlp`] | reads metrics in OpenTelemetry's format |
//!
//! A client's values appear in this broker's metrics while the client is connected.

mod clients;
mod otlp;
mod subscriptions;

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use strandline_common::ids::Uuid;
use strandline_config::broker as key;
use strandline_metrics::MonotonicCounter;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::push_telemetry::PushTelemetryRequest;
use strandline_record::Codec;
use strandline_record::compression::decompress;

use super::metadata::ClusterMetadata;
use clients::{PushTelemetryHeader, TelemetryClients, format_attributes};
use subscriptions::ClientMetricsSubscriptions;
pub(super) use subscriptions::{RequestedClientMetrics, TelemetryClientAttributes};

/// The maximum decompressed size of a push, as a multiple of `telemetry.max.bytes`.
const MAX_EXPANSION_FACTOR: usize = 10;

/// Manages the subscriptions, and the metrics that clients push to this broker.
#[derive(Debug)]
pub(crate) struct ClientMetricsManager {
    metadata: Arc<ClusterMetadata>,
    subscriptions: RwLock<Arc<ClientMetricsSubscriptions>>,
    clients: Mutex<TelemetryClients>,
    /// Counts the values dropped because of the storage limits.
    dropped_values: MonotonicCounter,
}

impl ClientMetricsManager {
    pub(super) fn new(metadata: Arc<ClusterMetadata>) -> ClientMetricsManager {
        let telemetry = ClientMetricsManager {
            metadata,
            subscriptions: RwLock::default(),
            clients: Mutex::default(),
            dropped_values: MonotonicCounter::default(),
        };
        telemetry.subscriptions_changed();
        telemetry
    }

    /// Reloads the subscriptions from the metadata.
    pub(super) fn subscriptions_changed(&self) {
        let mut subscriptions = self.subscriptions.write();
        let broker = self.metadata.node.values();
        let version = subscriptions.version() + 1;
        *subscriptions =
            Arc::new(self.metadata.read(|image| ClientMetricsSubscriptions::read(image, &broker, version)));
    }

    /// Returns the maximum size of a push, in bytes.
    pub(super) fn max_bytes(&self) -> i32 {
        i32::try_from(self.metadata.node.values().get(key::TELEMETRY_MAX_BYTES)).unwrap_or(i32::MAX)
    }

    /// Returns the metrics that a client must push.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED if the request is too early.
    pub(super) fn requested_metrics(
        &self,
        instance: Uuid,
        sender: &TelemetryClientAttributes,
    ) -> Result<RequestedClientMetrics, ErrorCode> {
        let subscriptions = self.subscriptions.read().clone();
        self.clients.lock().get(instance, sender, &subscriptions, self.metadata.node.socket_clock.monotonic())
    }

    /// Stores the metrics that a client has pushed.
    ///
    /// # Errors
    /// The errors of [`TelemetryClients::push`], or INVALID_RECORD if the metrics cannot be decoded.
    pub(super) fn handle_push(
        &self,
        sender: &TelemetryClientAttributes,
        request: &PushTelemetryRequest,
    ) -> Result<(), ErrorCode> {
        let instance = request.client_instance_id;
        let metrics = &request.metrics;
        // These two UUIDs are reserved, so they cannot identify a client.
        if instance.is_zero() || instance == Uuid::METADATA_TOPIC {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        let max_bytes = usize::try_from(self.max_bytes()).unwrap_or(0);
        let codec = u8::try_from(request.compression_type).ok().and_then(Codec::from_id);
        let push = PushTelemetryHeader {
            client_instance_id: instance,
            subscription_id: request.subscription_id,
            is_terminating: request.terminating,
            is_codec_supported: codec.is_some(),
            is_within_size_limit: metrics.len() <= max_bytes,
        };

        let subscriptions = self.subscriptions.read().clone();
        self.clients.lock().push(push, sender, &subscriptions, self.metadata.node.socket_clock.monotonic())?;
        if metrics.is_empty() {
            return Ok(());
        }

        self.store(instance, codec.unwrap_or_default(), metrics, max_bytes * MAX_EXPANSION_FACTOR).map_err(|problem| {
            tracing::warn!(client_id = sender.client_id, %instance, problem, "rejected client metrics");
            self.clients.lock().record_decode_error(instance, ErrorCode::INVALID_RECORD);
            ErrorCode::INVALID_RECORD
        })
    }

    fn store(&self, instance: Uuid, codec: Codec, metrics: &[u8], max_decompressed_bytes: usize) -> Result<(), String> {
        let mut bytes = Vec::new();
        let metrics = match codec {
            Codec::None => metrics,
            codec => {
                decompress(codec, metrics, max_decompressed_bytes, &mut bytes).map_err(|error| error.to_string())?;
                &bytes
            }
        };

        let mut points = Vec::new();
        let attributes = otlp::read(metrics, &mut |point| points.push(point)).map_err(|error| error.to_string())?;
        let dropped_count = self.clients.lock().store(instance, format_attributes(attributes), points);
        self.dropped_values.add(u64::try_from(dropped_count).unwrap_or(0));
        Ok(())
    }

    /// Evicts the client of a closed connection.
    pub(super) fn handle_disconnect(&self, connection: u64) {
        self.clients.lock().handle_disconnect(connection);
    }

    /// Adds the values of all clients.
    pub(super) fn add_metrics(&self, samples: &mut MetricSamples) {
        let mut clients = self.clients.lock();
        let mut count = 0;

        for (instance, client) in clients.all(self.metadata.node.socket_clock.monotonic()) {
            count += 1;
            let id = client.sender.client_id.as_str();
            let instance = instance.to_string();
            let software = format!("{} {}", client.sender.software_name, client.sender.software_version);
            samples.add(Metric::ClientInfo, &[id, &instance, software.trim(), &client.attributes], 1);

            for ((metric, attributes), value) in &client.values {
                let kind = if value.is_counter { Metric::ClientCounter } else { Metric::ClientGauge };
                samples.add(kind, &[id, &instance, metric, attributes], value.number);
            }
        }

        samples.add(Metric::ClientInstances, &[], count);
        samples.add(Metric::ClientValuesLeftOut, &[], self.dropped_values.get());
    }
}

#[cfg(test)]
mod tests;
