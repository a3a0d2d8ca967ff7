//! SchemaRegistry (key 10004): answers a request to the schema registry that another broker has received.
//!
//! Version 0 is served.
//!
//! Rules
//!   the client was authorized by the broker that received the request
//!   a request that changes something is response only by the leader of `_schemas`: status 0 on other brokers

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
    let response = registry.answer_here(&request).await;
    let response = response.map(|response| SchemaRegistryResponse {
        status: i16::try_from(response.status).unwrap_or(500),
        body: response.body,
    });
    ApiHandlerOutcome::Reply(response.unwrap_or_default())
}
