//! Fetches schema registry tokens using the OAuth client credentials flow.

use std::time::Duration;

use strandline_common::clock::SharedClock;
use strandline_common::transport::SharedTransport;
use strandline_security::Secret;
use strandline_security::http::{HttpProxy, HttpRequestSpec, HttpUrl, exchange_through, form_encoded};
use strandline_security::tls::TlsClient;
use strandline_security::token::{OAuthTokenError, OAuthTokenFuture, OAuthTokenSource, token_of};

/// The token endpoint, which is reached through the registry's proxy.
#[derive(Debug)]
pub(super) struct Issuer {
    pub(super) url: HttpUrl,
    pub(super) tls: Option<TlsClient>,
    pub(super) proxy: Option<HttpProxy>,
    /// The `Authorization` header value, which contains the client ID and secret.
    pub(super) authorization: Secret,
    pub(super) scope: Option<String>,
    pub(super) timeout: Duration,
}

impl OAuthTokenSource for Issuer {
    fn fetch<'a>(&'a self, transport: &'a SharedTransport, clock: &'a SharedClock) -> OAuthTokenFuture<'a> {
        Box::pin(async move {
            let headers =
                [("authorization", self.authorization.reveal().to_owned()), ("accept", "application/json".into())];
            let scope = self.scope.as_deref().map(|scope| format!("&scope={}", form_encoded(scope)));
            let form = format!("grant_type=client_credentials{}", scope.unwrap_or_default());
            let body = Some(("application/x-www-form-urlencoded", form.as_bytes()));
            let content = HttpRequestSpec { method: "POST", body, max_response_bytes: 1 << 20 };

            let sending =
                exchange_through(self.proxy.as_ref(), transport, self.tls.as_ref(), &self.url, &headers, content);
            let response = tokio::select! {
                response = sending => response.map_err(String::from),
                () = clock.sleep(self.timeout) => Err(format!("{} did not respond within {:?}", self.url.host, self.timeout)),
            };

            let temporary =
                |reason| OAuthTokenError { message: format!("the token endpoint at {reason}"), retriable: true };
            token_of(&self.url.host, &response.map_err(temporary)?.0, clock.now())
        })
    }
}
