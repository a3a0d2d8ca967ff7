//! Caches S3 credentials, and reloads them before they expire or after the store has rejected them.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::client::HttpRequest;
use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::datetime;
use strandline_common::ids::Timestamp;

use crate::http::RequestReauthorizer;
use crate::tokens::RequestCredential;

/// How long before their expiry credentials are reloaded. Short-lived ones are reloaded halfway through.
const MARGIN_MS: i64 = 5 * 60_000;
/// The minimum delay before a reload that is triggered by a failure or a rejected request.
const BACKOFF_MS: i64 = 1_000;

/// Credentials as their source returns them.
pub(super) struct LoadedCredentials {
    pub(super) credential: AwsCredential,
    pub(super) expires_at: Option<Timestamp>,
}

impl LoadedCredentials {
    /// Reads the response of a container credentials endpoint, or the output of the AWS CLI.
    pub(super) fn from_json(document: &serde_json::Value) -> Result<LoadedCredentials, String> {
        let optional = |name: &str| document[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let required = |name: &str| optional(name).ok_or_else(|| format!("its output is missing {name}"));
        let credential = AwsCredential {
            key_id: required("AccessKeyId")?,
            secret_key: required("SecretAccessKey")?,
            token: optional("Token").or_else(|| optional("SessionToken")),
        };
        let parse_time = |text: String| datetime::parse(&text).ok_or("its Expiration is not an ISO 8601 timestamp");
        let expires_at = optional("Expiration").map(parse_time).transpose()?;
        Ok(LoadedCredentials { credential, expires_at })
    }
}

/// When credentials without an expiry time are reloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CredentialReloadPolicy {
    ForEachRequest,
    WhenRejected,
}

/// A credential provider for `object_store`. Clones share the cache.
#[derive(Clone)]
pub(super) struct RefreshingCredentials {
    /// Locked during a load, which may block.
    loader: Arc<Mutex<dyn FnMut() -> Result<LoadedCredentials, String> + Send>>,
    cache: Arc<Mutex<CredentialCache>>,
    reload_policy: CredentialReloadPolicy,
    clock: SharedClock,
}

#[derive(Default)]
struct CredentialCache {
    credential: Option<Arc<AwsCredential>>,
    expires_at: Option<Timestamp>,
    /// Why the last load failed.
    error: Option<String>,
    loaded_at: Timestamp,
    reload_at: Timestamp,
}

impl CredentialCache {
    fn current(&self, now: Timestamp) -> Result<Arc<AwsCredential>, String> {
        let expires_at = self.expires_at.unwrap_or(Timestamp::MAX);
        match (&self.credential, &self.error) {
            (Some(credential), _) if now < expires_at => Ok(credential.clone()),
            (_, Some(error)) => Err(error.clone()),
            _ => Err(format!("the credentials expired at {}: log in again", datetime::show(expires_at))),
        }
    }

    /// Stores the result of a load, and schedules the next one. A failed load keeps the previous credentials.
    fn update(
        &mut self,
        loaded: Result<LoadedCredentials, String>,
        reload_policy: CredentialReloadPolicy,
        now: Timestamp,
    ) {
        self.loaded_at = now;
        self.reload_at = match &loaded {
            Ok(LoadedCredentials { expires_at: Some(expiry), .. }) if *expiry > now => {
                // Reload before the expiry, but use short-lived credentials for at least half of their lifetime.
                expiry - MARGIN_MS.min((expiry - now) / 2)
            }
            Ok(LoadedCredentials { expires_at: None, .. })
                if reload_policy == CredentialReloadPolicy::ForEachRequest =>
            {
                Timestamp::MIN
            }
            Ok(LoadedCredentials { expires_at: None, .. }) => Timestamp::MAX,
            // The load failed, or returned credentials that have already expired.
            _ => now + BACKOFF_MS,
        };

        match loaded {
            Ok(LoadedCredentials { credential, expires_at }) => {
                self.credential = Some(Arc::new(credential));
                self.expires_at = expires_at;
                self.error = None;
            }
            Err(error) => self.error = Some(error),
        }
    }
}

impl RefreshingCredentials {
    pub(super) fn new(
        reload_policy: CredentialReloadPolicy,
        clock: SharedClock,
        load: impl FnMut() -> Result<LoadedCredentials, String> + Send + 'static,
    ) -> RefreshingCredentials {
        RefreshingCredentials { loader: Arc::new(Mutex::new(load)), cache: Arc::default(), reload_policy, clock }
    }

    /// Records that the store has rejected a request, possibly because of its credentials.
    fn record_rejection(&self) {
        let mut cache = self.cache.lock();
        cache.reload_at = cache.reload_at.min(cache.loaded_at + BACKOFF_MS);
    }

    fn is_due(&self) -> bool {
        self.cache.lock().reload_at <= self.clock.now()
    }

    fn current(&self) -> Result<Arc<AwsCredential>, String> {
        self.cache.lock().current(self.clock.now())
    }

    /// Reloads the credentials if a reload is due, and returns them. May block.
    pub(super) fn refresh(&self) -> Result<Arc<AwsCredential>, String> {
        // Lock before checking, so that concurrent callers share one reload.
        let mut load = self.loader.lock();
        if self.is_due() {
            let loaded = (*load)();
            let mut cache = self.cache.lock();
            // Warn only about the first failure in a row, and only if there are credentials to fall back on.
            if let (Err(error), Some(_), None) = (&loaded, &cache.credential, &cache.error) {
                tracing::warn!(
                    error,
                    "could not refresh AWS credentials: using the previous ones while they are valid"
                );
            }
            cache.update(loaded, self.reload_policy, self.clock.now());
        }
        self.current()
    }
}

impl fmt::Debug for RefreshingCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefreshingCredentials").finish_non_exhaustive()
    }
}

impl CredentialProvider for RefreshingCredentials {
    type Credential = AwsCredential;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let is_due = self.is_due();
            let mut current = self.current();
            // While the cached credentials are valid, only one request waits for a slow load.
            if is_due && (current.is_err() || !self.loader.is_locked()) {
                let provider = self.clone();
                current = tokio::task::spawn_blocking(move || provider.refresh()).await?;
            }
            current
                .map_err(|reason| object_store::Error::Unauthenticated { path: "S3".to_owned(), source: reason.into() })
        })
    }
}

impl RequestReauthorizer for RefreshingCredentials {
    fn reauthorize(&self, rejected: HttpRequest) -> BoxFuture<'_, Option<HttpRequest>> {
        Box::pin(async move {
            self.record_rejection();
            // `refresh` logs a failed reload, and waits for one that a concurrent request has started.
            let provider = self.clone();
            let credential = tokio::task::spawn_blocking(move || provider.refresh()).await.ok()?.ok()?;
            if credential.is_used_by(&rejected) { None } else { credential.authorize(rejected) }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use strandline_common::clock::ManualClock;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    /// Returns a provider whose loads return the keys "0", "1", ... with these expiry times, and then fail.
    fn provider(expiries: Vec<Option<Timestamp>>) -> (RefreshingCredentials, Arc<ManualClock>) {
        let clock = ManualClock::new(0);
        let mut loads = expiries.into_iter().enumerate();
        let load = move || {
            let (number, expires_at) = loads.next().ok_or("logged out")?;
            let credential = AwsCredential { key_id: number.to_string(), secret_key: String::new(), token: None };
            Ok(LoadedCredentials { credential, expires_at })
        };
        (RefreshingCredentials::new(CredentialReloadPolicy::WhenRejected, clock.clone(), load), clock)
    }

    #[test]
    fn credentials_are_reloaded_before_expiry_and_outlast_a_failed_reload() {
        let (provider, clock) = provider(vec![Some(HOUR_MS), Some(2 * HOUR_MS)]);
        for (minutes, expected) in [(0, "0"), (54, "0"), (1, "1"), (64, "1")] {
            clock.advance(Duration::from_secs(60 * minutes));
            assert_eq!(provider.refresh().unwrap().key_id, expected);
        }
        clock.advance(Duration::from_secs(60));
        assert_eq!(provider.refresh().unwrap_err(), "logged out");
    }

    #[test]
    fn rejections_trigger_at_most_one_reload_per_second() {
        let (provider, clock) = provider(vec![None; 3]);
        provider.refresh().unwrap();
        clock.advance(Duration::from_secs(86_400));
        assert_eq!(provider.refresh().unwrap().key_id, "0");
        for _ in 0..3 {
            provider.record_rejection();
            assert_eq!(provider.refresh().unwrap().key_id, "1");
        }
    }
}
