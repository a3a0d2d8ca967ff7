//! PushTelemetry (key 72): receives a client's metrics (KIP-714).
//!
//! Version 0 is served. The rules are in `broker/telemetry/`.

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::telemetry::{ClientMetricsManager, TelemetryClientAttributes};

pub(super) async fn handle(
    telemetry: &ClientMetricsManager,
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> ApiHandlerOutcome<PushTelemetryResponse> {
    let sender = TelemetryClientAttributes::from_connection(&context.connection, context.client_id());
    let error_code = telemetry.handle_push(&sender, &request).err().unwrap_or(ErrorCode::NONE);
    ApiHandlerOutcome::Reply(PushTelemetryResponse { error_code, ..Default::default() })
}
