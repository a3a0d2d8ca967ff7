//! Sends registry requests, with failover between servers, retries and redirects.

use std::time::Duration;

use serde_json::Value;
use strandline_security::http::{HttpClientResponse, HttpRequestSpec, HttpUrl};

use super::{RegistryClient, RegistryError, Result};

/// Maximum response size in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// Maximum number of redirects to follow per request.
const MAX_REDIRECTS: usize = 5;
/// The content type of requests.
const JSON: &str = "application/vnd.schemaregistry.v1+json";

impl RegistryClient {
    /// Sends a request to each server in turn until one responds, retrying transient failures.
    pub(super) async fn send(&self, method: &str, path: &str, body: Option<String>) -> Result<Value> {
        let content = HttpRequestSpec {
            method,
            headers: &[],
            body: body.as_ref().map(|body| (JSON, body.as_bytes())),
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        let retries = self.settings.retries;

        let mut problem = "it has no address".to_owned();
        let mut delay = retries.initial_backoff;
        let mut retry_after = Duration::ZERO;
        let mut spent = Duration::ZERO;
        let mut attempt_start = self.clock.monotonic();
        for attempt in 0..=retries.max_retries {
            if attempt > 0 {
                // Only the attempts count against the budget, not the pauses between them.
                spent += self.clock.monotonic().saturating_sub(attempt_start);
                if spent >= retries.budget {
                    break;
                }
                let wait = delay.max(std::mem::take(&mut retry_after)).min(retries.max_backoff);
                self.clock.sleep(wait).await;
                delay = delay.saturating_mul(2);
                attempt_start = self.clock.monotonic();
            }

            let token = match &self.settings.tokens {
                None => None,
                Some(tokens) => match tokens.current(&self.transport, &self.clock).await {
                    Ok(token) => Some(format!("Bearer {}", token.value.reveal())),
                    Err(error) if error.retriable => {
                        problem = error.message;
                        continue;
                    }
                    Err(error) => return Err(RegistryError::Unreachable(error.message)),
                },
            };

            for url in &self.settings.urls {
                let target = HttpUrl { path: format!("{}{path}", url.path.trim_end_matches('/')), ..url.clone() };
                let result = tokio::select! {
                    result = self.exchange(target, token.as_deref(), content) => result,
                    () = self.clock.sleep(self.settings.timeout) => {
                        Err(format!("{}: no response within {:?}", url.authority(), self.settings.timeout))
                    }
                };

                match result {
                    Ok(response) if !is_retriable(response.status) => return parse_response(url, &response),
                    Ok(response) => {
                        let seconds = header(&response, "retry-after").and_then(|seconds| seconds.parse().ok());
                        retry_after = retry_after.max(Duration::from_secs(seconds.unwrap_or(0)));
                        let value: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                        let reason =
                            value["message"].as_str().map(|message| format!(": {message}")).unwrap_or_default();
                        problem = format!("{}: HTTP status {}{reason}", url.authority(), response.status);
                    }
                    Err(reason) => problem = reason,
                }
            }
        }

        Err(RegistryError::Unreachable(problem))
    }

    /// Sends one request and follows redirects. Credentials are only sent to the configured servers.
    async fn exchange(
        &self,
        mut url: HttpUrl,
        token: Option<&str>,
        content: HttpRequestSpec<'_>,
    ) -> std::result::Result<HttpClientResponse, String> {
        let settings = &self.settings;
        for _ in 0..=MAX_REDIRECTS {
            let mut headers = vec![("accept", format!("{JSON}, application/json; q=0.5"))];
            if settings
                .urls
                .iter()
                .any(|configured| configured.is_secure == url.is_secure && configured.authority() == url.authority())
            {
                headers.extend(settings.headers.iter().map(|(name, value)| (name.as_str(), value.reveal().to_owned())));
                headers.extend(token.map(|token| ("authorization", token.to_owned())));
            }

            let response = self.http.send(&url, HttpRequestSpec { headers: &headers, ..content }).await?;

            // Statuses 301 to 303 may change the method to GET, so follow them only for a request without a body.
            let is_moved =
                matches!(response.status, 307 | 308) || matches!(response.status, 301..=303) && content.body.is_none();
            if !is_moved {
                return Ok(response);
            }

            // Never follow a redirect from HTTPS to HTTP.
            let next = header(&response, "location").and_then(|location| url.join(location));
            let Some(next) = next.filter(|next| next.is_secure || !url.is_secure) else { return Ok(response) };
            url = next;
        }

        Err(format!("{}: more than {MAX_REDIRECTS} redirects", url.authority()))
    }
}

fn header<'a>(response: &'a HttpClientResponse, name: &str) -> Option<&'a str> {
    response.headers.get(name)?.to_str().ok()
}

/// Returns whether an HTTP status indicates a transient failure.
fn is_retriable(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502 | 503 | 504)
}

/// Parses a response's JSON body, converting a failure status into an error.
fn parse_response(url: &HttpUrl, response: &HttpClientResponse) -> Result<Value> {
    let authority = url.authority();
    let value = serde_json::from_slice::<Value>(&response.body);
    if (200..300).contains(&response.status) {
        return value.map_err(|_| {
            RegistryError::Unreachable(format!("{authority} did not return JSON: is it a schema registry?"))
        });
    }

    let value = value.unwrap_or_default();
    let message = match (value.get("message").and_then(Value::as_str), response.status) {
        (Some(message), _) => message.to_owned(),
        (None, 401) => "it requires authentication, or rejected these credentials".to_owned(),
        (None, 403) => "permission denied".to_owned(),
        (None, 404) => "it returned HTTP status 404: is this the address of a registry?".to_owned(),
        (None, status) => format!("it returned HTTP status {status}"),
    };
    let code = value.get("error_code").and_then(Value::as_i64).unwrap_or(i64::from(response.status));
    Err(RegistryError::Refused { url: authority, code, message })
}
