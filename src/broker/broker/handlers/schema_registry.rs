//! SchemaRegistry (key 10004): handles a schema registry request that another broker has forwarded.
//!
//! Version 0 is served.
//!
//! Rules
//!   the forwarding broker has already authorized the client
//!   the status is 0 if the sender is wrong about which broker leads `_schemas`

use strandline_protocol::messages::schema_registry::{SchemaRegistryRequest, SchemaRegistryResponse};

use super::{ApiHandlerOutcome, RequestContext};
use crate::schemas::{SchemaRegistry, SchemaRegistryHttpRequest};

pub(super) async fn handle(
    registry: &SchemaRegistry,
    _context: &RequestContext,
    request: SchemaRegistryRequest,
) -> ApiHandlerOutcome<SchemaRegistryResponse> {
    let SchemaRegistryRequest { method, path, query, body, .. } = request;
    let request = SchemaRegistryHttpRequest {
        method: method.to_string(),
        path: path.to_string(),
        query: query.to_string(),
        body,
    };
    let response = registry.handle_peer_request(&request).await;
    let response = response.map(|response| SchemaRegistryResponse {
        status: i16::try_from(response.status).unwrap_or(500),
        body: response.body,
    });
    ApiHandlerOutcome::Reply(response.unwrap_or_default())
}
