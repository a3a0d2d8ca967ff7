//! Replaces the tokens that `object_store` obtains, after the store has rejected them.
//!
//! `object_store` ages a token by the monotonic clock, which stops while a laptop sleeps, and its cache cannot be
//! cleared. A rejection therefore replaces the whole credential provider.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use object_store::CredentialProvider;
use object_store::azure::AzureCredential;
use object_store::client::HttpRequest;
use object_store::gcp::GcpCredential;
use parking_lot::Mutex;
use strandline_common::clock::SystemClock;
use strandline_common::ids::Timestamp;

use crate::http::RequestReauthorizer;

/// The minimum time between replacements, so that a missing permission does not flood the token endpoint.
const BACKOFF_MS: u64 = 1_000;

type SharedProvider<C> = Arc<dyn CredentialProvider<Credential = C>>;

/// A credential that can be attached to a request that is already built.
pub(crate) trait RequestCredential: Send + Sync + 'static {
    /// Returns whether `request` carries this credential.
    fn is_used_by(&self, request: &HttpRequest) -> bool;

    /// Replaces the credential in `request`. Returns `None` if the request cannot carry this one.
    fn authorize(&self, request: HttpRequest) -> Option<HttpRequest>;
}

/// A credential provider that is recreated when the store rejects its token.
pub(crate) struct ReplaceableTokens<C> {
    create_provider: Arc<dyn Fn() -> object_store::Result<SharedProvider<C>> + Send + Sync>,
    provider: Mutex<SharedProvider<C>>,
    /// The time of the last replacement. Locked during a replacement, so that concurrent rejections share it.
    replaced_at: tokio::sync::Mutex<Option<Timestamp>>,
}

impl<C: RequestCredential> ReplaceableTokens<C> {
    /// Calls `create` for the first provider. Requests no token.
    pub(crate) fn new(
        create: impl Fn() -> object_store::Result<SharedProvider<C>> + Send + Sync + 'static,
    ) -> object_store::Result<Arc<ReplaceableTokens<C>>> {
        let provider = Mutex::new(create()?);
        Ok(Arc::new(ReplaceableTokens { create_provider: Arc::new(create), provider, replaced_at: Default::default() }))
    }

    /// Returns the credential to use after the store has rejected a request.
    async fn after_rejection(&self, rejected: &HttpRequest) -> object_store::Result<Arc<C>> {
        let mut replaced_at = self.replaced_at.lock().await;
        let current = self.get_credential().await?;
        let now = SystemClock::shared().now();
        let is_recent = replaced_at.is_some_and(|at| at.abs_diff(now) < BACKOFF_MS);
        // Replace the provider at most once per backoff, and not if the credential has changed since the request.
        if is_recent || !current.is_used_by(rejected) {
            return Ok(current);
        }

        // Creating a provider reads key files and certificates.
        let create = self.create_provider.clone();
        let created = tokio::task::spawn_blocking(move || create()).await?;
        *replaced_at = Some(now);
        *self.provider.lock() = created?;
        self.get_credential().await
    }
}

impl<C: RequestCredential> CredentialProvider for ReplaceableTokens<C> {
    type Credential = C;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<C>>>
    where
        'a: 'b,
        Self: 'b,
    {
        let provider = self.provider.lock().clone();
        Box::pin(async move { provider.get_credential().await })
    }
}

impl<C: RequestCredential> RequestReauthorizer for ReplaceableTokens<C> {
    fn reauthorize(&self, rejected: HttpRequest) -> BoxFuture<'_, Option<HttpRequest>> {
        Box::pin(async move {
            match self.after_rejection(&rejected).await {
                Ok(credential) if credential.is_used_by(&rejected) => None,
                Ok(credential) => credential.authorize(rejected),
                Err(error) => {
                    tracing::warn!(%error, "could not replace the token that the object store rejected");
                    None
                }
            }
        })
    }
}

impl<C> fmt::Debug for ReplaceableTokens<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplaceableTokens").finish_non_exhaustive()
    }
}

impl RequestCredential for GcpCredential {
    fn is_used_by(&self, request: &HttpRequest) -> bool {
        bearer_token(request) == Some(self.bearer.as_str())
    }

    fn authorize(&self, request: HttpRequest) -> Option<HttpRequest> {
        with_bearer_token(request, &self.bearer)
    }
}

impl RequestCredential for AzureCredential {
    fn is_used_by(&self, request: &HttpRequest) -> bool {
        matches!(self, AzureCredential::BearerToken(token) if bearer_token(request) == Some(token.as_str()))
    }

    fn authorize(&self, request: HttpRequest) -> Option<HttpRequest> {
        let AzureCredential::BearerToken(token) = self else { return None };
        with_bearer_token(request, token)
    }
}

fn bearer_token(request: &HttpRequest) -> Option<&str> {
    request.headers().get("authorization")?.to_str().ok()?.strip_prefix("Bearer ")
}

fn with_bearer_token(mut request: HttpRequest, token: &str) -> Option<HttpRequest> {
    let header = request.headers_mut().get_mut("authorization")?;
    *header = format!("Bearer {token}").parse().ok()?;
    header.set_sensitive(true);
    Some(request)
}
