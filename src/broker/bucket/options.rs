//! Options for opening a data directory in an object store.

use std::path::PathBuf;
use std::time::Duration;

use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, broker as key};
use strandline_log::fs::SharedFs;
use strandline_store::{ObjectStoreOptions, OpenStoreError, Store};

/// Options for opening an [`ObjectStoreFs`](crate::ObjectStoreFs).
#[derive(Debug, Clone)]
pub struct BucketOptions {
    /// The data directory's URL, which is the prefix of all its file paths.
    pub url: String,
    /// The store at that URL.
    pub store: Store,
    /// The file system for the cache and for all paths outside the data directory.
    pub local: SharedFs,
    /// The clock that schedules rounds and request retries.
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
    /// Builds the options from a broker's static properties. Dynamic configs are ignored, because changing them
    /// requires a working store.
    ///
    /// # Errors
    /// The URL or a store option is invalid, or there are no credentials.
    pub fn from_properties(
        url: &str,
        properties: &ConfigValues,
        local: SharedFs,
        clock: SharedClock,
    ) -> Result<BucketOptions, OpenStoreError> {
        let store_options = strandline_store::parse(&properties.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default())?;
        BucketOptions::with_store_options(url, store_options, properties, local, clock)
    }

    pub(crate) fn with_store_options(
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
