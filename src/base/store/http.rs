//! Observes the HTTP status of responses, which the errors of `object_store` only expose as text, and repeats a
//! rejected request once with new credentials.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

use crate::ObjectStoreOptions;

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
        } else if causes().any(|cause| cause.is::<WrongRegionError>()) {
            StoreRequestFailure::Rejected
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

#[derive(Debug, thiserror::Error)]
enum WrongRegionError {
    #[error("the bucket is in region {actual}, not {configured}: set the option aws_region={actual}")]
    Known { configured: String, actual: String },
    #[error("the bucket is not in region {configured} (status 301): set the option aws_region to the bucket's region")]
    Unknown { configured: String },
}

/// Replaces credentials that the store has rejected.
pub(crate) trait RequestReauthorizer: fmt::Debug + Send + Sync {
    /// Returns the request with new credentials, or `None` if there are no others.
    fn reauthorize(&self, rejected: HttpRequest) -> BoxFuture<'_, Option<HttpRequest>>;
}

/// Creates the HTTP clients of a store.
#[derive(Debug, Clone)]
pub(crate) struct StoreHttpConnector {
    caller_retries: bool,
    credentials: Option<Arc<dyn RequestReauthorizer>>,
    /// The region that requests are signed for, if the store is S3.
    region: Option<String>,
}

impl StoreHttpConnector {
    pub(crate) fn new(options: &ObjectStoreOptions) -> StoreHttpConnector {
        StoreHttpConnector { caller_retries: options.retries().max_retries == 0, credentials: None, region: None }
    }

    pub(crate) fn with_credentials(self, credentials: Arc<dyn RequestReauthorizer>) -> StoreHttpConnector {
        StoreHttpConnector { credentials: Some(credentials), ..self }
    }

    pub(crate) fn with_region(self, region: Option<&str>) -> StoreHttpConnector {
        StoreHttpConnector { region: region.map(str::to_owned), ..self }
    }

    /// Returns an error if S3 responded that the bucket is in another region.
    fn check_region(&self, response: &HttpResponse) -> Result<(), HttpError> {
        let status = response.status().as_u16();
        if !matches!(status, 301 | 400) {
            return Ok(());
        }
        let Some(configured) = self.region.clone() else { return Ok(()) };

        let actual = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let cause = match actual {
            Some(actual) if actual != configured => WrongRegionError::Known { configured, actual: actual.to_owned() },
            None if status == 301 => WrongRegionError::Unknown { configured },
            _ => return Ok(()),
        };
        Err(HttpError::new(HttpErrorKind::Unknown, cause))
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

impl StatusCheckingHttpService {
    /// Sends a request, and repeats it once if the store rejects credentials that can be replaced.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.execute(request.clone()).await?;
        self.connector.check_region(&response)?;
        // S3 reports an expired session token with status 400.
        if matches!(response.status().as_u16(), 400 | 401 | 403)
            && let Some(credentials) = &self.connector.credentials
            && let Some(reauthorized) = credentials.reauthorize(request).await
        {
            return self.client.execute(reauthorized).await;
        }
        Ok(response)
    }
}

impl HttpService for StatusCheckingHttpService {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let response = self.send(request).await?;
            let status = response.status();
            // Report transient statuses as a typed error, so that the caller can recognize and retry them.
            if self.connector.caller_retries && matches!(status.as_u16(), 408 | 429 | 500 | 502..=504) {
                let body = response.into_body().bytes().await?;
                let cause = StoreUnavailableError(format!("{status}: {}", String::from_utf8_lossy(&body)));
                return Err(HttpError::new(HttpErrorKind::Unknown, cause));
            }
            Ok(response)
        })
    }
}
