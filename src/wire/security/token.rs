//! OAUTHBEARER tokens, supplied by the application or fetched from a token endpoint with client credentials.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures_util::future::BoxFuture;
use serde_json::Value;
use strandline_common::clock::SharedClock;
use strandline_common::ids::Timestamp;
use strandline_common::transport::SharedTransport;
use url::form_urlencoded;

use super::Secret;
use super::http::{HttpClient, HttpClientResponse, HttpProxy, HttpRequestSpec, HttpUrl, MAX_TOKEN_RESPONSE_BYTES};
use super::tls::TlsClient;

/// The fraction of its lifetime after which a token is refreshed (`sasl.login.refresh.window.factor`).
const REFRESH_FACTOR: f64 = 0.8;

/// An OAuth bearer token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OAuthToken {
    /// The token itself.
    pub value: Secret,
    /// When the token expires, or `None` if that is unknown.
    pub expires_at: Option<Timestamp>,
}

/// The end of the year 9999, in Unix seconds. Expiry times are clamped to it so that arithmetic on them cannot
/// overflow.
const LAST_SECOND: Timestamp = 253_402_300_799;

impl OAuthToken {
    /// Creates a token. If it is a JWT and no expiry is given, the expiry is read from it.
    pub fn new(value: impl Into<String>, expires_at: Option<Timestamp>) -> OAuthToken {
        let value = Secret::new(value);
        let expires_at = expires_at.or_else(|| {
            let seconds = claims(value.reveal())?.get("exp")?.as_f64()? as Timestamp;
            Some(seconds.clamp(0, LAST_SECOND) * 1000)
        });
        OAuthToken { value, expires_at }
    }
}

/// Returns the claims of a JWT, without checking its signature.
pub(super) fn claims(token: &str) -> Option<Value> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    serde_json::from_slice(&payload).ok()
}

/// Why a token could not be obtained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct OAuthTokenError {
    /// The reason, without secrets.
    pub message: String,
    /// Whether a retry may succeed.
    pub retriable: bool,
}

impl OAuthTokenError {
    /// Creates a non-retriable error.
    pub fn lasting(message: impl Into<String>) -> OAuthTokenError {
        OAuthTokenError { message: message.into(), retriable: false }
    }
}

/// A future that resolves to a token.
pub type OAuthTokenFuture<'a> = Pin<Box<dyn Future<Output = Result<OAuthToken, OAuthTokenError>> + Send + 'a>>;

/// Provides tokens.
pub trait OAuthTokenSource: Send + Sync + fmt::Debug {
    /// Returns a new token.
    fn fetch<'a>(&'a self, transport: &'a SharedTransport, clock: &'a SharedClock) -> OAuthTokenFuture<'a>;
}

/// Caches a client's token across connections, and refreshes it before it expires.
#[derive(Debug)]
pub struct OAuthTokenCache {
    source: Arc<dyn OAuthTokenSource>,
    cached: tokio::sync::Mutex<Option<CachedToken>>,
}

#[derive(Debug)]
struct CachedToken {
    token: OAuthToken,
    renew_at: Timestamp,
}

impl OAuthTokenCache {
    /// Creates an empty cache of tokens from `source`.
    pub fn new(source: Arc<dyn OAuthTokenSource>) -> OAuthTokenCache {
        OAuthTokenCache { source, cached: tokio::sync::Mutex::default() }
    }

    /// Returns a valid token.
    ///
    /// # Errors
    /// The source's error, unless the cached token is still valid.
    pub fn current<'a>(
        &'a self,
        transport: &'a SharedTransport,
        clock: &'a SharedClock,
    ) -> BoxFuture<'a, Result<OAuthToken, OAuthTokenError>> {
        Box::pin(async move {
            let mut cached = self.cached.lock().await;
            let now = clock.now();
            if let Some(CachedToken { token, renew_at }) = &*cached
                && now < *renew_at
            {
                return Ok(token.clone());
            }

            match self.source.fetch(transport, clock).await {
                Ok(token) => {
                    // A token without an expiry is due for renewal immediately, so each login fetches a new one.
                    let lifetime = token.expires_at.map_or(0, |expires| expires.saturating_sub(now));
                    let renew_at = now.saturating_add((lifetime as f64 * REFRESH_FACTOR) as Timestamp);
                    *cached = Some(CachedToken { token: token.clone(), renew_at });
                    Ok(token)
                }
                Err(error) => match &*cached {
                    Some(CachedToken { token, .. }) if token.expires_at.is_some_and(|expires| now < expires) => {
                        Ok(token.clone())
                    }
                    _ => Err(error),
                },
            }
        })
    }
}

/// How a token request carries the client ID and secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuthentication {
    /// In the `Authorization` header.
    Basic,
    /// In the `Authorization` header, after URL-encoding them (`sasl.oauthbearer.header.urlencode`).
    EncodedBasic,
    /// In the request's form.
    Form,
}

/// A token endpoint that issues tokens for client credentials.
#[derive(Debug)]
pub struct OAuthTokenEndpoint {
    /// The endpoint's URL.
    pub url: HttpUrl,
    /// The TLS client, for an `https` URL.
    pub tls: Option<TlsClient>,
    /// The HTTP proxy through which the endpoint is reached.
    pub proxy: Option<HttpProxy>,
    /// The OAuth client ID.
    pub client_id: String,
    /// The OAuth client secret.
    pub client_secret: Secret,
    /// The OAuth scope to request.
    pub scope: Option<String>,
    /// How the client ID and secret are sent.
    pub authentication: ClientAuthentication,
    /// How long a request may take.
    pub timeout: Duration,
}

impl OAuthTokenEndpoint {
    /// Returns the headers and the form of a token request.
    fn request(&self) -> (Vec<(&'static str, String)>, String) {
        let mut headers = vec![("accept", "application/json".to_owned())];
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials");

        let [id, secret] = [self.client_id.as_str(), self.client_secret.reveal()];
        let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let basic =
            |id: &str, secret: &str| ("authorization", format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))));
        match self.authentication {
            ClientAuthentication::Basic => headers.push(basic(id, secret)),
            ClientAuthentication::EncodedBasic => headers.push(basic(&encode(id), &encode(secret))),
            ClientAuthentication::Form => {
                form.append_pair("client_id", id).append_pair("client_secret", secret);
            }
        }

        form.extend_pairs(self.scope.iter().map(|scope| ("scope", scope)));
        (headers, form.finish())
    }
}

impl OAuthTokenSource for OAuthTokenEndpoint {
    fn fetch<'a>(&'a self, transport: &'a SharedTransport, clock: &'a SharedClock) -> OAuthTokenFuture<'a> {
        Box::pin(async move {
            let (headers, form) = self.request();
            let body = Some(("application/x-www-form-urlencoded", form.as_bytes()));
            let request = HttpRequestSpec {
                method: "POST",
                headers: &headers,
                body,
                max_response_bytes: MAX_TOKEN_RESPONSE_BYTES,
            };

            let client = HttpClient::new(transport.clone(), self.tls.clone(), self.proxy.clone());
            let retriable_error =
                |message| OAuthTokenError { message: format!("the token endpoint at {message}"), retriable: true };
            let response = tokio::select! {
                response = client.send(&self.url, request) => response.map_err(|error| retriable_error(error.0))?,
                () = clock.sleep(self.timeout) => {
                    return Err(retriable_error(format!("{} did not respond within {:?}", self.url.host, self.timeout)));
                }
            };
            token_of(&self.url.host, &response, clock.now())
        })
    }
}

/// Parses a token endpoint's response.
fn token_of(host: &str, response: &HttpClientResponse, now: Timestamp) -> Result<OAuthToken, OAuthTokenError> {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    if !matches!(response.status, 200 | 201) {
        let detail = |name: &str| body.get(name).and_then(Value::as_str).map(|text| format!(": {text}"));
        let reason = detail("error").unwrap_or_default() + &detail("error_description").unwrap_or_default();
        let message = format!("the token endpoint at {host} returned {}{reason}", response.status);
        return Err(OAuthTokenError { message, retriable: is_temporary(response.status) });
    }

    let token = body.get("access_token").and_then(Value::as_str).filter(|token| !token.is_empty());
    let token =
        token.ok_or_else(|| OAuthTokenError::lasting(format!("the response from {host} has no access_token")))?;
    let lifetime = body.get("expires_in").and_then(Value::as_f64);
    Ok(OAuthToken::new(token, lifetime.map(|seconds| now + (seconds * 1000.0) as Timestamp)))
}

/// Returns whether an HTTP status indicates a transient failure, such as an overloaded or unavailable server.
fn is_temporary(status: u16) -> bool {
    match status {
        // Request Timeout, Misdirected Request, Locked, Too Early, Too Many Requests
        408 | 421 | 423 | 425 | 429 => true,
        // Not Implemented, HTTP Version Not Supported
        501 | 505 => false,
        _ => status >= 500,
    }
}

/// Creates unsigned tokens, which brokers accept only for development (`unsecuredLoginStringClaim_sub`).
#[derive(Debug)]
pub struct UnsignedTokenSource {
    /// The subject.
    pub subject: String,
}

impl OAuthTokenSource for UnsignedTokenSource {
    fn fetch<'a>(&'a self, _: &'a SharedTransport, clock: &'a SharedClock) -> OAuthTokenFuture<'a> {
        let now = clock.now() / 1000;
        let claims = serde_json::json!({"sub": self.subject, "iat": now, "exp": now + 3600});
        let part = |json: &Value| URL_SAFE_NO_PAD.encode(json.to_string());
        let token = format!("{}.{}.", part(&serde_json::json!({"alg": "none"})), part(&claims));
        Box::pin(std::future::ready(Ok(OAuthToken::new(token, None))))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use strandline_common::clock::ManualClock;
    use strandline_common::transport::TcpTransport;

    use super::*;

    /// A token source that returns the tokens `1` and `2`, each valid for 100 s, and then fails.
    #[derive(Debug, Default)]
    struct Counting(AtomicI64);

    impl OAuthTokenSource for Counting {
        fn fetch<'a>(&'a self, _: &'a SharedTransport, clock: &'a SharedClock) -> OAuthTokenFuture<'a> {
            let number = self.0.fetch_add(1, Ordering::SeqCst) + 1;
            let token = OAuthToken::new(number.to_string(), Some(clock.now() + 100_000));
            let result = if number < 3 { Ok(token) } else { Err(OAuthTokenError::lasting("no more")) };
            Box::pin(std::future::ready(result))
        }
    }

    #[tokio::test]
    async fn cache_refreshes_early_and_keeps_valid_token_on_failure() {
        let manual = ManualClock::new(1_000_000);
        let (transport, clock): (SharedTransport, SharedClock) = (TcpTransport::shared(), manual.clone());
        let tokens = OAuthTokenCache::new(Arc::new(Counting::default()));
        let mut seen = Vec::new();
        for _ in 0..5 {
            seen.push(tokens.current(&transport, &clock).await.map(|token| token.value.reveal().to_owned()).ok());
            manual.advance(Duration::from_secs(45));
        }
        // The calls are at 0, 45, 90, 135 and 180 s. The second token is fetched at 90 s, and refreshing it fails.
        let expected = ["1", "1", "2", "2", "2"].map(|token| Some(token.to_owned()));
        assert_eq!(seen, expected);
        assert!(tokens.current(&transport, &clock).await.is_err());
    }

    #[test]
    fn out_of_range_expiry_is_clamped() {
        let expires = |exp: &str| {
            let claims = URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{exp}}}"#));
            OAuthToken::new(format!("e30.{claims}."), None).expires_at
        };
        assert_eq!([expires("1e30"), expires("-1e30")], [Some(LAST_SECOND * 1000), Some(0)]);
    }

    #[test]
    fn token_endpoint_response_yields_token_or_error() {
        let answer = |status, body: &str| {
            token_of("idp", &HttpClientResponse { status, body: body.to_owned().into(), ..Default::default() }, 1000)
        };
        let token = answer(200, r#"{"access_token": "t", "expires_in": 60}"#).unwrap();
        assert_eq!((token.value.reveal(), token.expires_at), ("t", Some(61_000)));
        let refused = answer(401, r#"{"error": "invalid_client", "error_description": "who"}"#).unwrap_err();
        assert_eq!(refused.message, "the token endpoint at idp returned 401: invalid_client: who");
        assert!(!refused.retriable);
        assert!(answer(200, "{}").unwrap_err().message.contains("no access_token"));
    }

    #[test]
    fn only_transient_endpoint_statuses_are_retriable() {
        let is_retriable = |status: &u16| {
            let refused = HttpClientResponse { status: *status, ..Default::default() };
            token_of("idp", &refused, 1000).unwrap_err().retriable
        };
        assert!([408, 429, 500, 502, 503, 504].iter().all(is_retriable));
        assert!(![302, 400, 401, 403, 404, 501].iter().any(is_retriable));
    }

    #[tokio::test]
    async fn an_unsigned_token_has_its_expiry_in_its_claims() {
        let (transport, clock): (SharedTransport, SharedClock) = (TcpTransport::shared(), ManualClock::new(5_000));
        let token = UnsignedTokenSource { subject: "app".to_owned() }.fetch(&transport, &clock).await.unwrap();
        assert_eq!(token.expires_at, Some(3_605_000));
        assert_eq!(claims(token.value.reveal()).unwrap()["sub"], "app");
    }
}
