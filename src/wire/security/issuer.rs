//! The issuer whose tokens a listener accepts, with its public keys.
//!
//! The keys come from a URL or a file (`sasl.oauthbearer.jwks.endpoint.url`). They are refreshed periodically, and
//! ahead of schedule if a token has an unknown key ID.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use strandline_common::clock::SharedClock;
use strandline_common::ids::Timestamp;
use strandline_common::text::redact_url;
use strandline_common::transport::SharedTransport;
use strandline_config::security::{self as key, SecurityConfigReader};
use tokio::sync::Notify;

use super::http::{HttpClient, HttpRequestSpec, HttpUrl, MAX_TOKEN_RESPONSE_BYTES};
use super::jwt::{self, ExpectedJwtClaims, JsonWebKey, JwtRejection, ValidatedToken};
use super::tls::{TlsClient, TlsSettings};
use super::{SecurityConfigError, files};

/// The minimum time between JWKS fetches after a success, even if a token has an unknown key ID.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How often a JWKS file is checked for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for a JWKS request, and the delay before retrying a failed one.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the issuer's public keys are loaded from.
#[derive(Debug)]
enum JwksSource {
    /// No keys are needed, because unsigned tokens are accepted.
    UnsignedTokens,
    File(String),
    Http(HttpUrl, Option<TlsClient>),
}

impl JwksSource {
    fn from_config(keys: &SecurityConfigReader<'_>) -> Result<JwksSource, SecurityConfigError> {
        let Some(url) = keys.get(key::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL) else {
            if keys.get(key::SASL_SERVER_CALLBACK_HANDLER_CLASS).as_deref() == Some(key::UNSIGNED_TOKENS) {
                return Ok(JwksSource::UnsignedTokens);
            }
            let message = format!(
                "sasl.oauthbearer.jwks.endpoint.url is not set: OAUTHBEARER needs the keys that tokens are signed with. \
                 For development, sasl.server.callback.handler.class={} accepts tokens without a signature",
                key::UNSIGNED_TOKENS
            );
            return Err(SecurityConfigError(message));
        };

        if let Some(path) = url.strip_prefix("file:") {
            let path = format!("/{}", path.trim_start_matches('/'));
            return Ok(JwksSource::File(strandline_common::os::path_in_url(&path).to_owned()));
        }

        let Some(parsed) = HttpUrl::parse(&url) else {
            let url = redact_url(&url);
            let expected = "it must be https://..., http://... or file:///...";
            return Err(SecurityConfigError(format!("sasl.oauthbearer.jwks.endpoint.url is {url}: {expected}")));
        };
        let tls = if parsed.is_secure {
            let settings = TlsSettings::from_config(keys)?.without_identity();
            Some(TlsClient::new(&settings)?)
        } else {
            None
        };
        Ok(JwksSource::Http(parsed, tls))
    }
}

/// Requires an expected audience and issuer, unless the settings opt out. The same keys usually sign the tokens of other
/// services and tenants.
fn check_expectations(
    keys: &SecurityConfigReader<'_>,
    expected: &ExpectedJwtClaims,
) -> Result<(), SecurityConfigError> {
    let missing = |name: &str, claim: &str, risk: &str| {
        Err(SecurityConfigError(format!(
            "sasl.oauthbearer.expected.{name} is not set, so a token {risk} could log in: set it to the {claim} claim \
             of your tokens, or set sasl.oauthbearer.allow.unverified.{name}=true"
        )))
    };

    if expected.audiences.is_empty() && !keys.get(key::SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE) {
        return missing("audience", "aud", "for another service");
    }
    if expected.issuer.is_none() && !keys.get(key::SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER) {
        return missing("issuer", "iss", "from another issuer");
    }
    Ok(())
}

/// The OAuth issuer that a listener trusts.
#[derive(Debug)]
pub struct OAuthIssuer {
    source: JwksSource,
    expected: ExpectedJwtClaims,
    keys: RwLock<Vec<JsonWebKey>>,
    refresh_interval: Duration,
    refresh_requested: Notify,
}

impl OAuthIssuer {
    /// Reads the issuer's settings, and loads its keys if they come from a file.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn from_config(keys: &SecurityConfigReader<'_>) -> Result<OAuthIssuer, SecurityConfigError> {
        let expected = ExpectedJwtClaims {
            audiences: keys.get(key::SASL_OAUTHBEARER_EXPECTED_AUDIENCE),
            issuer: keys.get(key::SASL_OAUTHBEARER_EXPECTED_ISSUER),
            subject_claim: keys.get(key::SASL_OAUTHBEARER_SUB_CLAIM_NAME),
            clock_skew_seconds: i64::from(keys.get(key::SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS)),
        };

        let source = JwksSource::from_config(keys)?;
        // Anyone can write any claim into an unsigned token, so checking its claims protects nothing.
        if !matches!(source, JwksSource::UnsignedTokens) {
            check_expectations(keys, &expected)?;
        }

        let initial_keys = match &source {
            JwksSource::File(path) => read_file(path)?,
            _ => Vec::new(),
        };

        let refresh_ms = u64::try_from(keys.get(key::SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS)).unwrap_or(0);
        let refresh = Duration::from_millis(refresh_ms).max(MIN_REFRESH_INTERVAL);
        Ok(OAuthIssuer {
            source,
            expected,
            keys: RwLock::new(initial_keys),
            refresh_interval: refresh,
            refresh_requested: Notify::new(),
        })
    }

    /// Validates a token, and returns its user and expiry time.
    ///
    /// # Errors
    /// The reason that the token was rejected.
    pub(crate) fn check(&self, token: &str, now: Timestamp) -> Result<ValidatedToken, String> {
        let checked = match self.source {
            JwksSource::UnsignedTokens => jwt::check_claims(token, &self.expected, now),
            _ => jwt::check(token, &self.keys.read(), &self.expected, now),
        };
        checked.map_err(|rejection| {
            if matches!(rejection, JwtRejection::UnknownKey(_)) {
                self.refresh_requested.notify_one();
            }
            rejection.to_string()
        })
    }

    /// Refreshes the keys for as long as it runs. Completes only if the issuer uses no keys.
    pub fn keep_current(self: Arc<Self>, transport: SharedTransport, clock: SharedClock) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut last_modified: Option<files::ModificationTime> = None;
            loop {
                let delay = match &self.source {
                    JwksSource::UnsignedTokens => return,
                    JwksSource::File(path) => {
                        let modified = files::changed(path);
                        if modified != last_modified {
                            last_modified = modified;
                            self.replace(read_file(path).map_err(|error| error.to_string()));
                        }
                        FILE_POLL_INTERVAL
                    }
                    JwksSource::Http(url, tls) => {
                        let fetched = tokio::select! {
                            fetched = fetch(&transport, tls.as_ref(), url) => fetched,
                            () = clock.sleep(FETCH_TIMEOUT) => Err(format!("{} did not respond within {FETCH_TIMEOUT:?}", url.host)),
                        };
                        let delay = if fetched.is_ok() { self.refresh_interval } else { FETCH_TIMEOUT };
                        self.replace(fetched);
                        delay
                    }
                };

                let early_refresh = async {
                    clock.sleep(MIN_REFRESH_INTERVAL).await;
                    self.refresh_requested.notified().await;
                };
                tokio::select! {
                    () = clock.sleep(delay) => {}
                    () = early_refresh => {}
                }
            }
        })
    }

    fn replace(&self, keys: Result<Vec<JsonWebKey>, String>) {
        match keys {
            Ok(keys) => *self.keys.write() = keys,
            Err(error) => tracing::warn!(error, "could not read the token issuer's keys"),
        }
    }
}

fn read_file(path: &str) -> Result<Vec<JsonWebKey>, SecurityConfigError> {
    let name = key::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL.name();
    let bytes = files::read(name, path)?;
    jwt::keys(&bytes).map_err(|problem| SecurityConfigError(format!("{name} is file://{path}: {problem}")))
}

async fn fetch(transport: &SharedTransport, tls: Option<&TlsClient>, url: &HttpUrl) -> Result<Vec<JsonWebKey>, String> {
    let headers = &[("accept", "application/json".to_owned())];
    let request = HttpRequestSpec { method: "GET", headers, body: None, max_response_bytes: MAX_TOKEN_RESPONSE_BYTES };
    let response = HttpClient::new(transport.clone(), tls.cloned(), None).send(url, request).await?;
    match response.status {
        200 => jwt::keys(&response.body).map_err(|problem| format!("the key set of {}: {problem}", url.host)),
        status => Err(format!("{} answered {status}", url.host)),
    }
}
