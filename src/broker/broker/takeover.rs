//! Claims a data directory in an object store.
//!
//! A claim stops the broker that is currently using the directory. The new broker therefore first validates its
//! settings against a read-only view of the directory, so that a typo cannot leave the cluster without a broker.

use std::sync::Arc;

use strandline_bucket::{BucketOptions, ObjectStoreFs};
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, broker as key, rules};
use strandline_controller::{QuorumNode, replay_metadata};
use strandline_log::{FileCache, LogDir};
use strandline_metadata::plan;
use strandline_security::nodes;

use crate::{BrokerOptions, BrokerStartError, remote_store, tiered};

/// The checks open only the metadata log.
const MAX_OPEN_FILES: usize = 16;

/// Validates the settings against the stored cluster, and then claims the data directory at `url`. Blocks until it is
/// writable or `cancel` is triggered.
pub(super) fn claim(
    url: &str,
    options: &BrokerOptions,
    cancel: Shutdown,
) -> Result<Arc<ObjectStoreFs>, BrokerStartError> {
    let bucket_options = BucketOptions::from_properties(
        url,
        &options.properties,
        options.file_system.clone(),
        options.socket_clock.clone(),
    )
    .map_err(|error| BrokerStartError::Unsupported(error.to_string()))?;
    let bucket_options = BucketOptions { cancel, ..bucket_options };

    // Validate before claiming, so that a misconfigured broker does not take the directory from a running one.
    if let Some(preview) = ObjectStoreFs::preview_takeover(bucket_options.clone())? {
        check_stored_state(options, &preview)?;
    }
    Ok(ObjectStoreFs::open(bucket_options)?)
}

/// Checks the settings that must match the stored cluster. Writes to `preview` never leave this machine.
fn check_stored_state(options: &BrokerOptions, preview: &Arc<ObjectStoreFs>) -> Result<(), BrokerStartError> {
    let properties = &options.properties;
    let node_id = rules::node_id(properties);
    let dir = LogDir::open(FileCache::new(preview.clone(), MAX_OPEN_FILES), preview.root(), "preview")?;
    let meta = dir.claim(options.cluster_id.as_deref(), node_id)?;

    let node = QuorumNode { id: node_id, directory_id: meta.directory_id, ..QuorumNode::default() };
    let image = replay_metadata(&dir, &node, options.clock.now())?;
    let (values, _) = plan::broker_values(&image, properties, node_id);

    remote_store::open(properties, &values).map_err(BrokerStartError::Unsupported)?;
    if !properties.get(key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        tiered::check_topics(&image, preview.as_ref(), preview.root()).map_err(BrokerStartError::Unsupported)?;
    }

    // `nodes::between` returns the security settings for connections to controllers, and then to brokers.
    let check_certificates = |values: &ConfigValues| nodes::check(&nodes::between(values)?.to_brokers);
    // Either the static configs or the stored dynamic configs may provide valid certificates.
    let checked = check_certificates(properties).or_else(|_| check_certificates(&values));
    checked.map_err(|error| BrokerStartError::Unsupported(error.0))
}
