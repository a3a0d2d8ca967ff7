//! HTTP handlers for the schema registry.

use std::net::IpAddr;

use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use strandline_broker::Broker;
use strandline_broker::schemas::{SchemaRegistryHttpRequest, SchemaRegistryHttpResponse};
use strandline_common::principal::Principal;
use strandline_registry::RegistryApiError;

use super::services::HttpRequest;

/// The supported response media types. The first is the default.
const MEDIA_TYPES: [&str; 3] =
    ["application/vnd.schemaregistry.v1+json", "application/vnd.schemaregistry+json", "application/json"];

/// Builds an error response in the registry's format.
pub(super) fn error_response(status: u16, message: &str, headers: &HeaderMap) -> Response {
    respond(Err(RegistryApiError::new(u32::from(status), message)).into(), headers)
}

/// Handles a registry request.
pub(super) async fn handle_request(
    broker: &Broker,
    request: HttpRequest<'_>,
    client: (&Principal, IpAddr),
) -> Response {
    let registry_request = SchemaRegistryHttpRequest {
        method: request.method.as_str().to_owned(),
        path: request.uri.path().to_owned(),
        query: request.uri.query().unwrap_or_default().to_owned(),
        body: request.body,
    };
    respond(broker.schemas().answer(&registry_request, client).await, request.headers)
}

fn respond(response: SchemaRegistryHttpResponse, headers: &HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    // Use the supported type that appears first in the `Accept` header.
    let named =
        |kind: &&str| accepted.split(',').position(|part| part.split(';').next().is_some_and(|p| p.trim() == *kind));
    let kind = MEDIA_TYPES.into_iter().filter(|kind| named(kind).is_some()).min_by_key(named).unwrap_or(MEDIA_TYPES[0]);
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [(CONTENT_TYPE, kind)], response.body).into_response()
}
