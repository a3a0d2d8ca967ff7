//! Sends the requests of the protocol to a store: repeats those that fail or are slow, and limits the transfers in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, PutPayload};
use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_store::Store;
use tokio::sync::Semaphore;

use crate::error::Cause;
use crate::names::Object;
use crate::plan::LIMITS;
use crate::protocol::{Objects, Reply};

/// How long an attempt may take, besides the time for its bytes,
const ATTEMPT: Duration = Duration::from_secs(4);
/// which is that at this many bytes a second.
const SLOWEST_RATE: u64 = 256 << 10;
/// What a list or a deletion counts as, because it may need several pages.
const PAGES: u64 = 16 * SLOWEST_RATE;
/// The first and the longest pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));
/// The number of attempts, and the time, after which a request with [`Patience::Brief`] fails.
const BRIEF: (u32, Duration) = (8, Duration::from_secs(7));

/// How long a request is repeated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Patience {
    /// For a few seconds, because a start or a read waits for it.
    Brief,
    /// For this time, after which the broker ends.
    Until(Duration),
}

impl Patience {
    /// Returns the error of a request that must not be repeated again.
    fn exhausted(self, failures: u32, elapsed: Duration, error: &str) -> Option<Cause> {
        match self {
            // The process may have been paused during the first attempt.
            _ if failures < 2 => None,
            Patience::Brief => (failures >= BRIEF.0 || elapsed >= BRIEF.1).then(|| Cause::Failed(error.to_owned())),
            Patience::Until(limit) => {
                (elapsed >= limit).then(|| Cause::Unwritable { seconds: limit.as_secs(), error: error.to_owned() })
            }
        }
    }
}

/// Limits the transfers in one direction, so that each ends in time on a slow link, and a fast link is used.
#[derive(Debug)]
struct Link {
    permits: Semaphore,
    /// How many bytes of a transfer take one permit.
    unit: AtomicU64,
}

impl Link {
    const PERMITS: u32 = 64;
    /// With the least unit one chunk is in flight, and with the greatest eight.
    const UNITS: (u64, u64) = (128 << 10, 1 << 20);
    /// More may be in flight after a transfer within the first time, and less after one beyond the second.
    const TIMES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));

    fn new() -> Link {
        Link { permits: Semaphore::new(Link::PERMITS as usize), unit: AtomicU64::new(2 * Link::UNITS.0) }
    }

    fn weight(&self, len: u64) -> u32 {
        len.div_ceil(self.unit.load(Ordering::Relaxed)).min(Link::PERMITS.into()) as u32
    }

    fn note(&self, len: u64, took: Duration) {
        let unit = self.unit.load(Ordering::Relaxed);
        if took > Link::TIMES.1 {
            self.unit.store(Link::UNITS.0, Ordering::Relaxed);
        } else if took < Link::TIMES.0 && len >= unit {
            self.unit.store(Link::UNITS.1.min(2 * unit), Ordering::Relaxed);
        }
    }
}

/// The requests to the store of one data dir.
#[derive(Debug)]
pub(crate) struct Requests {
    store: Store,
    clock: SharedClock,
    patience: Patience,
    uploads: Link,
    downloads: Link,
    /// The last error of a request that has failed repeatedly. It counts as long as that request holds it.
    trouble: Mutex<std::sync::Weak<String>>,
}

impl Requests {
    pub(crate) fn new(store: Store, clock: SharedClock, patience: Patience) -> Requests {
        Requests { store, clock, patience, uploads: Link::new(), downloads: Link::new(), trouble: Mutex::default() }
    }

    /// Returns the error of a request that has failed repeatedly, and has not succeeded since.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.trouble.lock().upgrade().map(|error| error.to_string())
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.store.root.clone(), |path, part| path.join(part))
    }

    /// Returns the name of an object inside the data dir.
    fn name(&self, path: &Path) -> String {
        let parts = path.parts().skip(self.store.root.parts().count());
        parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/")
    }

    /// Repeats a request until it succeeds or the patience is exhausted. It transfers `len` bytes, over `link` if it has one.
    async fn repeat<T, F>(&self, link: Option<&Link>, len: u64, request: impl Fn() -> F) -> Result<T, Cause>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let limit = ATTEMPT + Duration::from_secs(len / SLOWEST_RATE);
        let mut failures = 0;
        let mut pause = PAUSES.0;
        let mut first_began = None;
        let mut _trouble = None;
        loop {
            let permit = match link {
                Some(link) => link.permits.acquire_many(link.weight(len)).await.ok(),
                None => None,
            };
            let began = self.clock.monotonic();
            let result = tokio::select! {
                biased;
                result = request() => result.map_err(|error| describe(&error)),
                () = self.clock.sleep(limit) => Err(format!("the store has not answered within {} s", limit.as_secs())),
            };
            let now = self.clock.monotonic();
            link.inspect(|link| link.note(len, now - began));
            drop(permit);
            let error = match result {
                Ok(done) => return Ok(done),
                Err(error) => Arc::new(error),
            };
            failures += 1;
            if let Some(cause) = self.patience.exhausted(failures, now - *first_began.get_or_insert(began), &error) {
                return Err(cause);
            }
            tracing::debug!(url = self.store.url, %error, failures, "a request to the store is repeated");
            if failures >= 2 {
                *self.trouble.lock() = Arc::downgrade(&error);
                _trouble = Some(error);
            }
            self.clock.sleep(pause).await;
            pause = PAUSES.1.min(2 * pause);
        }
    }

    async fn write(&self, path: &Path, bytes: &Bytes) -> Result<(), Error> {
        let part = LIMITS.chunk as usize;
        // In a folder, an upload in parts is visible before it is complete.
        if bytes.len() <= part || self.store.is_folder() {
            return self.store.objects().put(path, bytes.clone().into()).await.map(drop);
        }
        let parts = bytes.chunks(part).map(|part| PutPayload::from(bytes.slice_ref(part)));
        self.store.upload(path, parts.collect(), |_| std::future::ready(())).await
    }
}

/// Returns an error with its deepest cause, such as a refused connection, which its own text lacks.
fn describe(error: &Error) -> String {
    let text = error.to_string();
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    match causes.last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

impl Objects for Requests {
    fn get(&self, object: Object, len: u64) -> Reply<'_, Option<Bytes>> {
        let get = move || async move {
            match self.store.objects().get(&self.path(&object.to_string())).await {
                Ok(found) => found.bytes().await.map(Some),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        Box::pin(self.repeat(Some(&self.downloads).filter(|_| len > 0), len, get))
    }

    fn put(&self, object: Object, bytes: Bytes) -> Reply<'_, ()> {
        Box::pin(async move {
            let path = self.path(&object.to_string());
            self.repeat(Some(&self.uploads), bytes.len() as u64, || self.write(&path, &bytes)).await
        })
    }

    fn create(&self, object: Object, bytes: Bytes) -> Reply<'_, bool> {
        Box::pin(async move {
            let path = self.path(&object.to_string());
            let create = || async {
                match self.store.objects().put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
                    Ok(_) => Ok(true),
                    Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
                    Err(error) => Err(error),
                }
            };
            self.repeat(None, 0, create).await
        })
    }

    fn list(&self, folder: &'static str) -> Reply<'_, Vec<(Object, u64)>> {
        Box::pin(async move {
            let path = self.path(folder);
            let list = || self.store.objects().list(Some(&path)).try_collect::<Vec<_>>();
            // The journal has one page, and its list is the first request of a start.
            let len = if folder == crate::names::JOURNAL { 0 } else { PAGES };
            let listed = self.repeat(None, len, list).await?;
            Ok(listed.iter().filter_map(|it| Some((Object::parse(&self.name(&it.location))?, it.size))).collect())
        })
    }

    fn is_empty(&self) -> Reply<'_, bool> {
        let list = || async {
            let mut listed = self.store.objects().list(Some(&self.store.root));
            while let Some(object) = listed.try_next().await? {
                // The consoles of clouds create a folder as an empty object with its name.
                if object.location != self.store.root {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        Box::pin(self.repeat(None, 0, list))
    }

    fn delete(&self, objects: Vec<Object>) -> Reply<'_, ()> {
        Box::pin(async move {
            for page in objects.chunks(256) {
                let delete = || async {
                    let paths: Vec<_> = page.iter().map(|object| Ok(self.path(&object.to_string()))).collect();
                    let mut results = self.store.objects().delete_stream(stream::iter(paths).boxed());
                    while let Some(result) = results.next().await {
                        match result {
                            Ok(_) | Err(Error::NotFound { .. }) => {}
                            Err(error) => return Err(error),
                        }
                    }
                    Ok(())
                };
                self.repeat(None, PAGES, delete).await?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_link_carries_one_chunk_at_a_time_and_a_fast_one_eight() {
        let link = Link::new();
        let at_once = || Link::PERMITS / link.weight(LIMITS.chunk);
        assert_eq!(at_once(), 2);
        link.note(LIMITS.chunk, Duration::from_secs(16));
        assert_eq!(at_once(), 1);
        // A small object says nothing about the rate.
        link.note(100, Duration::from_millis(20));
        assert_eq!(at_once(), 1);
        (0..5).for_each(|_| link.note(LIMITS.chunk, Duration::from_millis(100)));
        assert_eq!(at_once(), 8);
    }
}
