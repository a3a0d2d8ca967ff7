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

    /// What the client must push.
    GetTelemetrySubscriptionsResponse (response of GetTelemetrySubscriptions) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        /// The client's own id, or the one that it gets.
        client_instance_id: Uuid,
        subscription_id: i32,
        /// The codecs that the broker can read, by their ids in a batch.
        accepted_compression_types: Vec<i8>,
        push_interval_ms: i32,
        telemetry_max_bytes: i32,
        /// Whether counters are pushed as their change since the last push.
        delta_temporality: bool,
        /// The beginnings of the metrics' names; `*` for all.
        requested_metrics: Vec<Str>,
    }
}
