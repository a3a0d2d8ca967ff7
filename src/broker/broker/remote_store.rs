//! The broker's object store (`object.store.url`), shared by tiered storage and Iceberg tables.
//!
//! Credentials expire, so `object.store.options` is a dynamic config. Its stored value also applies after a restart,
//! when the static properties may still contain the expired credentials.

use strandline_config::{ConfigValues, broker as key};
use strandline_store::{self as store, ObjectStoreOptions, OpenStoreError, Store};

use crate::LocalNode;

/// Opens the store, if one is configured. `values` are the `properties` with the dynamic configs applied on top.
///
/// # Errors
/// A message that names the config key.
pub(super) fn open(properties: &ConfigValues, values: &ConfigValues) -> Result<Option<Store>, String> {
    open_with(values).or_else(|error| {
        // Fall back to the static configs, because a dynamic config can only be corrected on a running broker.
        let store = open_with(properties)?;
        tracing::error!(error, "the dynamic object store options are invalid: using the static configuration");
        Ok(store)
    })
}

/// Checks that the store can be opened with these configs. Sends no request.
///
/// # Errors
/// A message that names the config key.
pub(super) fn check(values: &ConfigValues) -> Result<(), String> {
    open_with(values).map(drop)
}

/// Applies changed options to the store.
pub(super) fn configure(store: &Store, values: &ConfigValues) {
    if let Err(error) = options(values).and_then(|options| store.set_options(&options)) {
        tracing::error!(error = message(&error), "keeping the previous object store options");
    }
}

/// Lets a data directory in an object store fall back to the credentials in the dynamic configs.
pub(super) fn offer_credentials(node: &LocalNode, values: &ConfigValues) {
    let is_dynamic = values.get(key::OBJECT_STORE_OPTIONS) != node.properties.get(key::OBJECT_STORE_OPTIONS);
    if !is_dynamic {
        return;
    }

    let Some(bucket) = &node.bucket else { return };
    if let Err(error) = options(values).and_then(|options| bucket.offer_credentials(options)) {
        tracing::warn!(error = message(&error), "the data directory cannot use the updated credentials");
    }
}

fn open_with(values: &ConfigValues) -> Result<Option<Store>, String> {
    let Some(url) = values.get(key::OBJECT_STORE_URL) else { return Ok(None) };
    options(values).and_then(|options| Store::open(&url, &options)).map(Some).map_err(|error| message(&error))
}

fn options(values: &ConfigValues) -> Result<ObjectStoreOptions, OpenStoreError> {
    store::parse(&values.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default())
}

/// Formats an error, prefixed with the config key that caused it.
fn message(error: &OpenStoreError) -> String {
    match error {
        OpenStoreError::Url(_) | OpenStoreError::Directory { .. } => {
            format!("{}: {error}", key::OBJECT_STORE_URL.name())
        }
        _ => format!("{}: {error}", key::OBJECT_STORE_OPTIONS.name()),
    }
}
