//! The options of a data dir in an object store.

use std::path::PathBuf;
use std::time::Duration;

use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, broker as key};
use strandline_log::fs::SharedFs;
use strandline_store::{ObjectStoreOptions, OpenStoreError, Store};

/// How a data dir is opened.
#[derive(Debug, Clone)]
pub struct BucketOptions {
    /// The URL of the data dir. The paths of its files begin with it.
    pub url: String,
    /// The store at that URL.
    pub store: Store,
    /// The file system of the cache, and of all paths outside the data dir.
    pub local: SharedFs,
    /// The clock of rounds and requests.
    pub clock: SharedClock,
    /// `bucket.cache.dir`
    pub cache_dir: PathBuf,
    /// `bucket.cache.bytes`
    pub cache_bytes: u64,
    /// `bucket.journal.interval.ms`
    pub interval: Duration,
    /// `bucket.timeout.ms`
    pub timeout: Duration,
    /// Aborts startup, so that an abandoned attempt cannot take over later.
    pub cancel: Shutdown,
}

impl BucketOptions {
    /// Returns the options in the properties of a broker. Dynamic configs do not count, because changing them needs the store.
    ///
    /// # Errors
    /// The URL or an option of the store is invalid, or there are no keys.
    pub fn of(
        url: &str,
        properties: &ConfigValues,
        local: SharedFs,
        clock: SharedClock,
    ) -> Result<BucketOptions, OpenStoreError> {
        let store_options = strandline_store::parse(&properties.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default())?;
        BucketOptions::with_keys(url, store_options, properties, local, clock)
    }

    pub(crate) fn with_keys(
        url: &str,
        store_options: ObjectStoreOptions,
        properties: &ConfigValues,
        local: SharedFs,
        clock: SharedClock,
    ) -> Result<BucketOptions, OpenStoreError> {
        Ok(BucketOptions {
            url: url.to_owned(),
            store: Store::open(url, &store_options.without_retries())?,
            local,
            clock,
            cache_dir: properties.get(key::BUCKET_CACHE_DIR).map_or_else(std::env::temp_dir, PathBuf::from),
            cache_bytes: properties.get(key::BUCKET_CACHE_BYTES).unsigned_abs(),
            interval: Duration::from_millis(properties.get(key::BUCKET_JOURNAL_INTERVAL_MS).unsigned_abs()),
            timeout: Duration::from_millis(properties.get(key::BUCKET_TIMEOUT_MS).unsigned_abs()),
            cancel: Shutdown::new(),
        })
    }
}
