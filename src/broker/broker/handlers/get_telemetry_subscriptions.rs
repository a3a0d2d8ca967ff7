//! GetTelemetrySubscriptions (key 71): returns which metrics a client must push (KIP-714).
//!
//! Version 0 is served.
//!
//! Rules
//!   a new client     gets an instance id, which it then uses with all brokers
//!   too early        THROTTLING_QUOTA_EXCEEDED: a client may send one request per push interval
//!   no subscription  no metrics, and the default interval
//!   other rules      in `broker/telemetry/`

use strandline_common::ids::Uuid;
use strandline_protocol::Str;
use strandline_protocol::messages::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use strandline_record::Codec;

use super::{ApiHandlerOutcome, RequestContext};
use crate::telemetry::{ClientMetricsManager, TelemetryClientAttributes};

/// The codecs in the order of preference.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];

pub(super) async fn handle(
    telemetry: &ClientMetricsManager,
    context: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> ApiHandlerOutcome<GetTelemetrySubscriptionsResponse> {
    let sender = TelemetryClientAttributes::from_connection(&context.connection, context.client_id());
    let client_instance_id = match request.client_instance_id {
        Uuid::ZERO => Uuid::random(),
        known => known,
    };

    ApiHandlerOutcome::Reply(match telemetry.requested_metrics(client_instance_id, &sender) {
        Err(error_code) => GetTelemetrySubscriptionsResponse { error_code, ..Default::default() },
        Ok(requested) => GetTelemetrySubscriptionsResponse {
            client_instance_id,
            subscription_id: requested.subscription_id,
            accepted_compression_types: CODECS.iter().filter_map(|codec| i8::try_from(codec.id()).ok()).collect(),
            push_interval_ms: requested.interval_ms,
            telemetry_max_bytes: telemetry.max_bytes(),
            delta_temporality: true,
            requested_metrics: requested.metrics.into_iter().map(Str::from).collect(),
            ..Default::default()
        },
    })
}
