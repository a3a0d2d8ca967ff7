//! HTTP handlers for the Iceberg REST catalog.

use std::net::IpAddr;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use strandline_broker::Broker;
use strandline_common::principal::Principal;
use strandline_iceberg_sink::{CatalogResponse, IcebergTables};

use super::services::HttpRequest;

/// Builds an error response in the catalog's format.
pub(super) fn error_response(status: u16, message: &str) -> Response {
    let kind = match status {
        401 => "NotAuthorizedException",
        403 => "ForbiddenException",
        _ => "ServiceUnavailableException",
    };
    respond(&CatalogResponse::error(status, kind, message))
}

/// Handles a catalog request.
pub(super) async fn handle_request(
    broker: &Broker,
    request: HttpRequest<'_>,
    client: (&Principal, IpAddr),
) -> Response {
    let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
    match broker.tables().and_then(IcebergTables::from_service) {
        Some(tables) => respond(&tables.answer(request.method.as_str(), path, client).await),
        None => error_response(503, "this broker was started without Iceberg tables"),
    }
}

fn respond(response: &CatalogResponse) -> Response {
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [(CONTENT_TYPE, "application/json")], response.body.to_string()).into_response()
}
