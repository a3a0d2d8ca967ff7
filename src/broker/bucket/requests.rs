//! Sends the protocol's requests to an object store, with retries, timeouts and a limit on concurrent transfers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt, PutMode, PutPayload};
use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_store::{Store, StoreRequestFailure};

use crate::clients::ObjectStoreClients;
use crate::error::BucketErrorKind;
use crate::names::ObjectName;
use crate::plan::LIMITS;
use crate::protocol::{ListedObject, ObjectStoreFuture, ObjectStoreOperations};
use crate::transfer_limiter::{InFlightTransfer, SLOWEST_RATE, TransferLimiter, time_for};

/// How often the deadline of a slow transfer is recomputed.
const RECHECK: Duration = Duration::from_secs(1);
/// The nominal transfer size that sets the timeout of a bulk delete, which may need several requests.
const BULK_DELETE_LEN: u64 = 16 * SLOWEST_RATE;
/// How long a listing may wait for its next page. In a versioned bucket, the store skips every delete marker first.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(25);
/// The backoff doubles up to this limit.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A request with [`RetryPolicy::Brief`] fails after this many attempts.
const BRIEF_MAX_ATTEMPTS: u32 = 8;
/// A request with [`RetryPolicy::Brief`] also fails after this much time.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a failing request is retried.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryPolicy {
    /// Retry for a few seconds, because a read is waiting.
    Brief,
    /// Retry for this long if the store has responded before and the failure is transient. Otherwise retry briefly, so
    /// that a wrong endpoint or wrong credentials are reported promptly.
    Startup(Duration),
    /// Retry for this long, after which the broker stops.
    Until(Duration),
}

/// What determines the timeout of an attempt.
#[derive(Clone, Copy)]
enum AttemptLimit<'a> {
    /// A transfer of this many bytes, which also determines its share of the limiter.
    Transfer(Option<&'a TransferLimiter>, u64),
    /// A listing, which continues for as long as this count of listed objects increases.
    Listing(&'a AtomicUsize),
}

/// The failed attempts of one request.
#[derive(Debug, Clone, Copy)]
struct StoreRetryState {
    count: u32,
    elapsed: Duration,
    /// Why the last attempt failed.
    failure: StoreRequestFailure,
    /// Whether the store has responded to any request.
    has_responded: bool,
}

impl RetryPolicy {
    /// Returns the final error if the request must not be retried.
    fn final_error(self, attempts: StoreRetryState, error: &str) -> Option<BucketErrorKind> {
        let StoreRetryState { count, elapsed, failure, has_responded } = attempts;
        match self {
            // Always retry once, because the process may have been paused during the first attempt.
            _ if count < 2 => None,
            RetryPolicy::Startup(limit)
                if has_responded && failure != StoreRequestFailure::Rejected && elapsed < limit =>
            {
                None
            }
            RetryPolicy::Brief | RetryPolicy::Startup(_) => (count >= BRIEF_MAX_ATTEMPTS || elapsed >= BRIEF_TIMEOUT)
                .then(|| BucketErrorKind::Failed(error.to_owned())),
            RetryPolicy::Until(limit) => (elapsed >= limit)
                .then(|| BucketErrorKind::Unwritable { seconds: limit.as_secs(), error: error.to_owned() }),
        }
    }
}

/// An object store client for one data directory, which retries failed requests.
#[derive(Debug)]
pub(crate) struct RetryingStoreClient {
    clients: Arc<ObjectStoreClients>,
    root: Path,
    clock: SharedClock,
    retry_policy: Mutex<RetryPolicy>,
    has_responded: AtomicBool,
    uploads: TransferLimiter,
    downloads: TransferLimiter,
    /// The last error of a request that keeps failing. That request owns the string, so the error clears when the
    /// request ends.
    persistent_error: Mutex<std::sync::Weak<String>>,
}

impl RetryingStoreClient {
    pub(crate) fn new(
        clients: Arc<ObjectStoreClients>,
        clock: SharedClock,
        policy: RetryPolicy,
    ) -> RetryingStoreClient {
        RetryingStoreClient {
            root: clients.current().root.clone(),
            clients,
            clock,
            retry_policy: Mutex::new(policy),
            has_responded: AtomicBool::new(false),
            uploads: TransferLimiter::new(),
            downloads: TransferLimiter::new(),
            persistent_error: Mutex::default(),
        }
    }

    pub(crate) fn set_retry_policy(&self, policy: RetryPolicy) {
        *self.retry_policy.lock() = policy;
    }

    /// Returns the error of a request that has failed repeatedly, and has not succeeded since.
    pub(crate) fn persistent_error(&self) -> Option<String> {
        self.persistent_error.lock().upgrade().map(|error| error.to_string())
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.root.clone(), |path, part| path.join(part))
    }

    /// Returns an object's name relative to the data directory.
    fn name(&self, path: &Path) -> String {
        let parts = path.parts().skip(self.root.parts().count());
        parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/")
    }

    /// Retries `request` until it succeeds or the retry policy is exhausted.
    async fn with_retries<T, F>(&self, limit: AttemptLimit<'_>, request: impl Fn() -> F) -> Result<T, BucketErrorKind>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut failures = 0;
        let mut backoff = INITIAL_BACKOFF;
        let mut first_started = None;
        let mut _reported_error = None;

        loop {
            let transfer = match limit {
                AttemptLimit::Transfer(Some(limiter), len) => Some(limiter.admit(len).await),
                _ => None,
            };

            let store = self.store();
            let started = self.clock.monotonic();
            let result = tokio::select! {
                biased;
                result = request() => result.map_err(|error| (StoreRequestFailure::classify(&error), describe(&error))),
                waited = self.time_out(transfer.as_ref(), limit, started), if !store.has_request_timeout() => {
                    Err((StoreRequestFailure::Unreachable, format!("the store did not respond within {} s", waited.as_secs())))
                }
            };

            let now = self.clock.monotonic();
            if let Some(transfer) = transfer {
                transfer.finish(started, now, result.is_ok());
            }
            if !matches!(result, Err((StoreRequestFailure::Unreachable, _))) {
                self.has_responded.store(true, Ordering::Relaxed);
            }

            let (failure, error) = match result {
                Ok(done) => return Ok(done),
                Err((failure, error)) => (failure, Arc::new(error)),
            };
            if failure == StoreRequestFailure::Rejected {
                self.clients.switch_after_rejection(&store);
            }

            failures += 1;
            let elapsed = now - *first_started.get_or_insert(started);
            let attempts = StoreRetryState {
                count: failures,
                elapsed,
                failure,
                has_responded: self.has_responded.load(Ordering::Relaxed),
            };
            let retry_policy = *self.retry_policy.lock();
            if let Some(cause) = retry_policy.final_error(attempts, &error) {
                return Err(cause);
            }

            tracing::debug!(url = store.url, %error, failures, "retrying a request to the object store");
            if failures >= 2 {
                // A running broker reports this through its health checks.
                if matches!(retry_policy, RetryPolicy::Startup(_))
                    && failure != StoreRequestFailure::Rejected
                    && self.persistent_error().is_none()
                {
                    tracing::warn!(url = store.url, %error, "the object store is unavailable: retrying");
                }
                // The shared reference is weak, so the error is reported only until this request ends.
                *self.persistent_error.lock() = Arc::downgrade(&error);
                _reported_error = Some(error);
            }

            self.clock.sleep(backoff).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    /// Waits until an attempt has timed out, and returns its duration.
    async fn time_out(
        &self,
        transfer: Option<&InFlightTransfer<'_>>,
        limit: AttemptLimit<'_>,
        started: Duration,
    ) -> Duration {
        match limit {
            AttemptLimit::Transfer(_, len) => self.clock.sleep(time_for(len)).await,
            // A listing may be arbitrarily long, so it times out only when it stops making progress.
            AttemptLimit::Listing(listed) => loop {
                let before = listed.load(Ordering::Relaxed);
                self.clock.sleep(PAGE_TIMEOUT).await;
                if listed.load(Ordering::Relaxed) == before {
                    break;
                }
            },
        }

        // Concurrent transfers share the bandwidth, so the limiter may grant a later deadline.
        while transfer.is_some_and(|transfer| self.clock.monotonic() < transfer.deadline(started)) {
            self.clock.sleep(RECHECK).await;
        }
        self.clock.monotonic() - started
    }

    fn store(&self) -> Arc<Store> {
        self.clients.current()
    }

    /// Lists the objects under `prefix`, and counts them in `listed`.
    fn list_and_count<'a>(&self, prefix: &Path, listed: &'a AtomicUsize) -> BoxStream<'a, Result<ObjectMeta, Error>> {
        let objects = self.store().objects().list(Some(prefix));
        objects.inspect_ok(move |_| _ = listed.fetch_add(1, Ordering::Relaxed)).boxed()
    }

    async fn write(&self, path: &Path, bytes: &Bytes) -> Result<(), Error> {
        let part = LIMITS.max_chunk_bytes as usize;
        // In a local directory, a multipart upload would be visible before it is complete.
        if bytes.len() <= part || self.store().is_local_dir() {
            return self.store().objects().put(path, bytes.clone().into()).await.map(drop);
        }
        let parts = bytes.chunks(part).map(|part| PutPayload::from(bytes.slice_ref(part)));
        self.store().upload(path, parts.collect(), |_| std::future::ready(())).await
    }
}

/// Formats an error, and appends its root cause (such as "connection refused") if the message omits it.
fn describe(error: &Error) -> String {
    let text = error.to_string();
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    match causes.last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

impl ObjectStoreOperations for RetryingStoreClient {
    fn get(&self, object: ObjectName, len: u64) -> ObjectStoreFuture<'_, Option<Bytes>> {
        let get = move || async move {
            match self.store().objects().get(&self.path(&object.to_string())).await {
                Ok(found) => found.bytes().await.map(Some),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        let limiter = if len > 0 { Some(&self.downloads) } else { None };
        Box::pin(self.with_retries(AttemptLimit::Transfer(limiter, len), get))
    }

    fn put(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, ()> {
        Box::pin(async move {
            let path = self.path(&object.to_string());
            let limit = AttemptLimit::Transfer(Some(&self.uploads), bytes.len() as u64);
            self.with_retries(limit, || self.write(&path, &bytes)).await
        })
    }

    fn create(&self, object: ObjectName, bytes: Bytes) -> ObjectStoreFuture<'_, bool> {
        Box::pin(async move {
            let path = self.path(&object.to_string());
            let create = || async {
                match self.store().objects().put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
                    Ok(_) => Ok(true),
                    Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
                    Err(error) => Err(error),
                }
            };
            self.with_retries(AttemptLimit::Transfer(None, 0), create).await
        })
    }

    fn list(&self, prefix: &'static str) -> ObjectStoreFuture<'_, Vec<ListedObject>> {
        Box::pin(async move {
            let path = self.path(prefix);
            let count = AtomicUsize::new(0);
            let list = || self.list_and_count(&path, &count).try_collect::<Vec<_>>();
            let listed = self.with_retries(AttemptLimit::Listing(&count), list).await?;

            let objects = listed.iter().filter_map(|object| {
                Some(ListedObject { name: ObjectName::parse(&self.name(&object.location))?, len: object.size })
            });
            Ok(objects.collect())
        })
    }

    fn any_object(&self) -> ObjectStoreFuture<'_, Option<String>> {
        Box::pin(async move {
            let count = AtomicUsize::new(0);
            let list = || async {
                let mut listed = self.list_and_count(&self.root, &count);
                while let Some(object) = listed.try_next().await? {
                    // Cloud consoles represent a directory as an empty object with the directory's name.
                    let name = self.name(&object.location);
                    if object.location != self.root && !name.split('/').any(strandline_log::ownership::is_system_entry)
                    {
                        return Ok(Some(name));
                    }
                }
                Ok(None)
            };
            self.with_retries(AttemptLimit::Listing(&count), list).await
        })
    }

    fn delete(&self, objects: Vec<ObjectName>) -> ObjectStoreFuture<'_, ()> {
        Box::pin(async move {
            for page in objects.chunks(256) {
                let delete = || async {
                    let paths: Vec<_> = page.iter().map(|object| Ok(self.path(&object.to_string()))).collect();
                    let mut results = self.store().objects().delete_stream(stream::iter(paths).boxed());
                    while let Some(result) = results.next().await {
                        match result {
                            Ok(_) | Err(Error::NotFound { .. }) => {}
                            Err(error) => return Err(error),
                        }
                    }
                    Ok(())
                };
                self.with_retries(AttemptLimit::Transfer(None, BULK_DELETE_LEN), delete).await?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_keeps_retrying_only_transient_errors_after_a_response() {
        let timeout = Duration::from_secs(100);
        let is_retried = |failure, has_responded, seconds| {
            let attempts = StoreRetryState { count: 50, elapsed: Duration::from_secs(seconds), failure, has_responded };
            RetryPolicy::Startup(timeout).final_error(attempts, "error").is_none()
        };
        assert!(is_retried(StoreRequestFailure::Unavailable, true, 99));
        assert!(is_retried(StoreRequestFailure::Unreachable, true, 99));
        assert!(!is_retried(StoreRequestFailure::Unavailable, true, 100));
        assert!(!is_retried(StoreRequestFailure::Unreachable, false, 10));
        assert!(!is_retried(StoreRequestFailure::Rejected, true, 10));
    }
}
