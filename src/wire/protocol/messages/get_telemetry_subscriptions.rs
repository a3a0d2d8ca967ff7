//! GetTelemetrySubscriptions (key 71): which metrics a client must push (KIP-714).
//!
//! Version 0, flexible from the start.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// Requests the subscriptions that match the client.
    GetTelemetrySubscriptionsRequest (request of GetTelemetrySubscriptions, answered by GetTelemetrySubscriptionsResponse) {
        /// Zero in the first request.
        client_instance_id: Uuid,
    }

    /// The metrics that the client must push, and how.
    GetTelemetrySubscriptionsResponse (response of GetTelemetrySubscriptions) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        /// The client's instance ID, which the broker assigns if the request had none.
        client_instance_id: Uuid,
        subscription_id: i32,
        /// The compression codecs that the broker accepts, as record batch codec IDs.
        accepted_compression_types: Vec<i8>,
        push_interval_ms: i32,
        telemetry_max_bytes: i32,
        /// Whether counters are pushed as deltas since the last push.
        delta_temporality: bool,
        /// The name prefixes of the requested metrics, or `*` for all metrics.
        requested_metrics: Vec<Str>,
    }
}
