//! Observes the HTTP status of responses, which the errors of `object_store` only expose as text.

use std::error::Error;

use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

use crate::ObjectStoreOptions;
use crate::aws::RefreshingCredentials;

/// Why a request failed, for a store that was opened [without retries](ObjectStoreOptions::without_retries).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRequestFailure {
    /// The store is overloaded or temporarily broken, as with status 503.
    Unavailable,
    /// There was no complete response.
    Unreachable,
    /// Anything else, such as invalid credentials or a missing bucket.
    Rejected,
}

impl StoreRequestFailure {
    /// Classifies an error.
    pub fn classify(error: &object_store::Error) -> StoreRequestFailure {
        let causes = || std::iter::successors(error.source(), |&cause| cause.source());
        if causes().any(|cause| cause.is::<StoreUnavailableError>()) {
            StoreRequestFailure::Unavailable
        } else if causes().any(|cause| cause.is::<HttpError>()) {
            StoreRequestFailure::Unreachable
        } else {
            StoreRequestFailure::Rejected
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("status {0}")]
struct StoreUnavailableError(String);

/// Creates the HTTP clients of a store.
#[derive(Debug, Clone)]
pub(crate) struct StoreHttpConnector {
    caller_retries: bool,
    credentials: Option<RefreshingCredentials>,
}

impl StoreHttpConnector {
    pub(crate) fn new(options: &ObjectStoreOptions, credentials: Option<RefreshingCredentials>) -> StoreHttpConnector {
        StoreHttpConnector { caller_retries: options.retries().max_retries == 0, credentials }
    }
}

impl HttpConnector for StoreHttpConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(StatusCheckingHttpService { client, connector: self.clone() }))
    }
}

#[derive(Debug)]
struct StatusCheckingHttpService {
    client: HttpClient,
    connector: StoreHttpConnector,
}

impl HttpService for StatusCheckingHttpService {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let response = self.client.execute(request).await?;
            let status = response.status();
            match status.as_u16() {
                // S3 reports an expired session token with status 400.
                400 | 401 | 403 => self.connector.credentials.iter().for_each(RefreshingCredentials::rejected),
                408 | 429 | 500 | 502..=504 if self.connector.caller_retries => {
                    let body = response.into_body().bytes().await?;
                    let cause = StoreUnavailableError(format!("{status}: {}", String::from_utf8_lossy(&body)));
                    return Err(HttpError::new(HttpErrorKind::Unknown, cause));
                }
                _ => {}
            }
            Ok(response)
        })
    }
}
