//! Shared API plumbing: JSON errors, query parameters and pagination.

use axum::Json;
use axum::extract::{FromRequestParts, Query};
use axum::http::header::ORIGIN;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strandline_client::ClientError;
use strandline_protocol::ErrorCode;
use strandline_scan::ScanError;

use super::Options;

/// The default page size.
const DEFAULT_ROWS: usize = 50;
/// The maximum page size.
const MAX_ROWS: usize = 500;

/// An API error: an HTTP status and a message for the user.
#[derive(Debug)]
pub(super) struct Problem {
    status: StatusCode,
    message: String,
}

impl Problem {
    /// Returns the error for an invalid parameter.
    pub(super) fn invalid(message: impl Into<String>) -> Problem {
        Problem { status: StatusCode::BAD_REQUEST, message: message.into() }
    }

    /// Returns the error for something that does not exist.
    pub(super) fn missing(message: impl Into<String>) -> Problem {
        Problem { status: StatusCode::NOT_FOUND, message: message.into() }
    }

    /// Returns the error for a change that failed.
    pub(super) fn failed(message: impl Into<String>) -> Problem {
        Problem { status: StatusCode::CONFLICT, message: message.into() }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, Json(json!({"error": self.message}))).into_response()
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Problem {
        let status = match &error {
            ClientError::Invalid(_) | ClientError::Config(_) => StatusCode::BAD_REQUEST,
            ClientError::Timeout { .. } => StatusCode::GATEWAY_TIMEOUT,
            ClientError::Kafka { code, .. } => match *code {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::GROUP_ID_NOT_FOUND => StatusCode::NOT_FOUND,
                ErrorCode::INVALID_TOPIC_EXCEPTION | ErrorCode::INVALID_CONFIG => StatusCode::BAD_REQUEST,
                ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::GROUP_AUTHORIZATION_FAILED
                | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => StatusCode::FORBIDDEN,
                _ => StatusCode::BAD_GATEWAY,
            },
            _ => StatusCode::BAD_GATEWAY,
        };
        Problem { status, message: error.to_string() }
    }
}

impl From<ScanError> for Problem {
    fn from(error: ScanError) -> Problem {
        match error {
            ScanError::Client(error) => error.into(),
            ScanError::Invalid(message) => Problem::invalid(message),
            error => Problem { status: StatusCode::BAD_GATEWAY, message: error.to_string() },
        }
    }
}

/// An extractor for query parameters. A handler can use several, each with its own group of parameters.
#[derive(Debug)]
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Params<T>, Problem> {
        match Query::try_from_uri(&parts.uri) {
            Ok(Query(parameters)) => Ok(Params(parameters)),
            Err(error) => Err(Problem::invalid(error.body_text())),
        }
    }
}

/// The pagination parameters of a request.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Page {
    /// The zero-based page number.
    page: Option<u64>,
    /// The page size.
    rows: Option<u64>,
}

impl Page {
    /// Returns the items of `all` that belong to this page.
    pub(super) fn slice<T>(&self, all: Vec<T>) -> Vec<T> {
        let rows = self.rows.map_or(DEFAULT_ROWS, |rows| usize::try_from(rows).unwrap_or(MAX_ROWS).clamp(1, MAX_ROWS));
        let page = usize::try_from(self.page.unwrap_or(0)).unwrap_or(usize::MAX);
        all.into_iter().skip(page.saturating_mul(rows)).take(rows).collect()
    }
}

/// A page of a list.
#[derive(Debug, Serialize)]
pub(super) struct Rows<T> {
    /// The total number of rows across all pages.
    pub(super) total: usize,
    /// The rows of this page.
    pub(super) rows: Vec<T>,
}

/// Returns the `Content-Disposition` header for a download. Characters that are not valid in a topic name become `_`.
pub(super) fn content_disposition(name: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let name: String = name.chars().map(|character| if is_plain(character) { character } else { '_' }).collect();
    format!("attachment; filename=\"{name}\"")
}

/// Checks that a request is allowed to make changes.
///
/// # Errors
/// Fails if changes are disabled, or the request has no `Origin` header and so did not come from the console page.
pub(super) fn check_change(options: &Options, headers: &HeaderMap) -> Result<(), Problem> {
    let refused = |message: &str| Err(Problem { status: StatusCode::FORBIDDEN, message: message.to_owned() });
    if !options.can_change {
        return refused("this console is read-only: start it with --allow-changes, or allow_changes=True in Python");
    }
    if !headers.contains_key(ORIGIN) {
        return refused("changes require the Origin header, which the console page sends");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalid_parameter_error_names_the_parameter() {
        let read = async |query: &str| {
            let request = axum::http::Request::builder().uri(format!("/?{query}")).body(()).unwrap();
            let (mut parts, ()) = request.into_parts();
            let read = Params::<Page>::from_request_parts(&mut parts, &()).await;
            read.map(|Params(page)| page.page).map_err(|problem| problem.message)
        };
        assert_eq!((read("page=3&other=a").await, read("").await), (Ok(Some(3)), Ok(None)));
        assert!(read("page=three").await.unwrap_err().contains("page"));
    }

    #[test]
    fn pagination_applies_default_and_maximum_page_size() {
        let page = |page, rows| Page { page, rows }.slice((0..1_000).collect::<Vec<_>>());
        assert_eq!(page(None, None), (0..50).collect::<Vec<_>>());
        assert_eq!(page(Some(2), Some(3)), [6, 7, 8]);
        assert_eq!((page(Some(0), Some(9_999)).len(), page(Some(u64::MAX), None).len()), (500, 0));
    }

    #[test]
    fn content_disposition_sanitizes_file_name() {
        assert_eq!(content_disposition("flights-v1.csv"), "attachment; filename=\"flights-v1.csv\"");
        assert_eq!(content_disposition("a\"; x\r\n\u{e9}/.csv"), "attachment; filename=\"a___x____.csv\"");
    }

    #[test]
    fn changes_require_opt_in_and_origin_header() {
        let mut headers = HeaderMap::new();
        let allowed = Options { can_change: true, ..Options::default() };
        assert!(check_change(&allowed, &headers).unwrap_err().message.contains("Origin"));
        headers.insert(ORIGIN, "http://localhost:1".parse().unwrap());
        assert!(check_change(&allowed, &headers).is_ok());
        assert!(check_change(&Options::default(), &headers).unwrap_err().message.contains("--allow-changes"));
    }
}
