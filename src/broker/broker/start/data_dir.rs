//! Opens, locks and, if necessary, formats a broker's data directory.

use std::path::Path;
use std::sync::Arc;

use strandline_common::address::HostPort;
use strandline_common::ids::Uuid;
use strandline_config::broker as key;
use strandline_controller::{self as controller, ControllerError, QuorumNode};
use strandline_log::column_cache::ColumnCache;
use strandline_log::fs::{FileSystem, SharedFs, file_cache};
use strandline_log::meta_properties::{self, MetaProperties};
use strandline_log::{FileCache, LogDir, ownership};

use super::config::StartupConfig;
use super::{BrokerOptions, BrokerStartError};

/// Opens and locks the configured data directory, and returns it with its meta.properties. Blocks on disk I/O.
pub(super) fn open(
    options: &BrokerOptions,
    config: &StartupConfig,
    file_system: SharedFs,
    column_cache: Arc<ColumnCache>,
) -> Result<(LogDir, MetaProperties), BrokerStartError> {
    let root = &config.data_dir;
    let cache_budget = u64::try_from(options.properties.get(key::LOG_PAGE_CACHE_BYTES)).ok();
    let file_cache = FileCache::of_process(file_system, file_cache::PROCESS_LIMIT)
        .with_cache_budget(cache_budget)
        .with_column_cache(column_cache);

    // Nodes that must discover each other would each generate a different cluster id.
    let is_new = MetaProperties::read(file_cache.fs().as_ref(), root)?.is_none();
    let can_generate_cluster_id = config.is_single_node || config.sole_bootstrap_address.is_some();
    if is_new && !can_generate_cluster_id && options.cluster_id.is_none() {
        return Err(BrokerStartError::Unsupported(format!(
            "{} is not formatted, which a multi-node cluster requires: run strandline format --cluster-id ID",
            root.display()
        )));
    }

    ownership::check_unformatted(file_cache.fs().as_ref(), root)?;
    let dir = LogDir::open(file_cache, root, &std::process::id().to_string())?;
    let fs = dir.file_cache().fs().as_ref();

    if is_new && let Some(HostPort { host, port }) = config.sole_bootstrap_address.clone() {
        // There is no other node to discover.
        let voter = QuorumNode { id: config.node_id, directory_id: Uuid::random(), host, port };
        format_for_single_voter(options, fs, root, voter)?;
    }

    let mut meta = dir.claim(options.cluster_id.as_deref(), config.node_id)?;
    let needs_metadata = config.is_single_node || config.may_vote;
    if needs_metadata && !is_new && controller::has_lost_metadata(fs, root)? {
        if config.is_single_node {
            return Err(lost_metadata_error(root).into());
        }
        // A voter that has lost its log and its vote must rejoin the quorum under a new identity.
        replace_directory_id(&mut meta, fs, root)?;
    }
    Ok((dir, meta))
}

/// Formats a new directory for a quorum that consists only of `voter`.
fn format_for_single_voter(
    options: &BrokerOptions,
    fs: &dyn FileSystem,
    root: &Path,
    voter: QuorumNode,
) -> Result<(), BrokerStartError> {
    let cluster_id = options.cluster_id.clone().unwrap_or_else(|| Uuid::random().to_string());
    let meta = MetaProperties { cluster_id, node_id: voter.id, directory_id: voter.directory_id };

    controller::format_dir(fs, root, &[voter], &[], options.clock.now())?;
    meta.write(fs, root)?;
    Ok(())
}

/// Assigns a new directory id to a voter that has lost its metadata log. The quorum identifies a voter by this id. With
/// the old id, the node could help to elect an outdated leader.
fn replace_directory_id(meta: &mut MetaProperties, fs: &dyn FileSystem, root: &Path) -> Result<(), BrokerStartError> {
    let old = std::mem::replace(&mut meta.directory_id, Uuid::random());
    meta.write(fs, root)?;

    tracing::error!(
        dir = %root.display(), %old, new = %meta.directory_id,
        "the metadata log is missing: this node gets a new directory id, and rejoins as an empty node"
    );
    Ok(())
}

fn lost_metadata_error(root: &Path) -> ControllerError {
    ControllerError::Unrecoverable(format!(
        "the metadata log in {} is missing, and no other node has a copy. Restore the data directory from a backup. \
         Without a backup, export the records with strandline.open_log(), or remove {} to start an empty cluster",
        controller::metadata_dir(root).display(),
        root.join(meta_properties::FILE).display()
    ))
}
