//! Cluster bootstrap: determines the initial voters and which of them writes the first entry.
//!
//! ```text
//! configuration              initial voters
//! (none)                     this node alone, immediately
//! controller.quorum.voters   the listed voters, which must be the same on every node that sets the property
//! format_dir                 the voters in the formatted log dir's snapshot at offset 0, as Kafka's tool writes it
//! only bootstrap servers     none: this node cannot vote until an existing quorum adds it (`joining`)
//! ```
//! A voter with an empty log is either new or has lost its disk. In the latter case the cluster already exists and must
//! not be recreated, so the voter first queries every node listed in its settings. It creates the cluster only if no
//! responding node has any entries and a majority of the voters (itself included) has responded, because every majority
//! includes at least one node with each committed entry. The voter with the lowest ID tries first, and the others
//! follow in turn. A single voter is its own majority, so it keeps querying afterwards (see `identity`).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Timestamp, TopicPartition};
use strandline_log::dir::make_root;
use strandline_log::fs::{FileSystem, FsyncMode, replace_file};
use strandline_log::ownership::{self, LogDirContents, LogDirSuffix};
use strandline_log::{StorageError, checkpoint};
use strandline_metadata::topic_name::METADATA_TOPIC;
use strandline_metadata::{MetadataImage, MetadataRecord};

use super::committed::RaftCommitPosition;
use super::error::ControllerError;
use super::generations::VoterGenerations;
use super::snapshot::SnapshotId;
use super::types::{QuorumNode, StoredMembership, log_id, membership};
use super::{ControllerCore, from_kafka, quorum_stopped_error, snapshot};

/// The delay before retrying nodes that did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The ID of the initial snapshot of a cluster that is created from existing metadata.
const INITIAL_SNAPSHOT: SnapshotId = SnapshotId { offset: 1, epoch: 1 };

/// Returns the path of `__cluster_metadata-0` in the log dir `root`.
pub fn metadata_dir(root: &Path) -> PathBuf {
    root.join(TopicPartition::new(METADATA_TOPIC, 0).to_string())
}

/// Formats the log dir `root`, which must not have a metadata log yet, with the cluster's initial voters. The cluster
/// starts with `records` in addition to the default bootstrap records.
///
/// # Errors
/// File system errors.
pub fn format_dir(
    fs: &dyn FileSystem,
    root: &Path,
    voters: &[QuorumNode],
    records: &[MetadataRecord],
    now: Timestamp,
) -> Result<(), ControllerError> {
    let dir = metadata_dir(root);
    let bytes = snapshot::encode_bootstrap(voters, records, now)?;
    // Create the directory durably, or a power loss could remove it along with everything later written to it.
    make_root(fs, &dir)
        .map_err(|source| ControllerError::Snapshot { name: snapshot::BOOTSTRAP_SNAPSHOT.name(), source })?;
    snapshot::write(fs, &dir, snapshot::BOOTSTRAP_SNAPSHOT, &bytes)
}

/// Writes an existing cluster's metadata to the log dir `root`, which must not have a metadata log yet. The cluster
/// starts from this metadata, with `voters` as its quorum.
///
/// # Errors
/// File system errors.
pub fn write_metadata(
    fs: &dyn FileSystem,
    root: &Path,
    image: &MetadataImage,
    voters: &[QuorumNode],
    durability: FsyncMode,
    now: Timestamp,
) -> Result<(), ControllerError> {
    let dir = metadata_dir(root);
    let nodes: BTreeMap<NodeId, QuorumNode> = voters.iter().map(|voter| (voter.id, voter.clone())).collect();
    let last = log_id(INITIAL_SNAPSHOT.epoch, 0);
    let membership = StoredMembership::new(Some(last), membership(&[nodes.keys().copied().collect()], nodes));
    let bytes = snapshot::encode(INITIAL_SNAPSHOT, &image.records(), last, &membership, now)?;

    let written =
        fs.create_dir_all(&dir).and_then(|()| replace_file(fs, &dir.join(INITIAL_SNAPSHOT.name()), &bytes, durability));
    written.map_err(|source| ControllerError::Snapshot { name: INITIAL_SNAPSHOT.name(), source })
}

/// Returns the metadata that [`write_metadata`] wrote to the log dir `root`; `None` if there is none.
///
/// # Errors
/// Fails on a file system error or a corrupt snapshot.
pub fn read_metadata(fs: &dyn FileSystem, root: &Path) -> Result<Option<MetadataImage>, ControllerError> {
    let dir = metadata_dir(root);
    snapshot::read(fs, &dir, INITIAL_SNAPSHOT)?.map(|bytes| Ok(snapshot::decode(&bytes)?.image)).transpose()
}

/// Returns whether the log dir `root` has lost its metadata log, excluding losses that the controller repairs itself.
/// Call it before the controller starts.
///
/// # Errors
/// File system errors.
pub fn has_lost_metadata(fs: &dyn FileSystem, root: &Path) -> Result<bool, StorageError> {
    let dir_name = TopicPartition::new(METADATA_TOPIC, 0).to_string();
    let list = |dir: &Path| match fs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.map_err(StorageError::io("listing", dir)),
    };

    let dir = root.join(&dir_name);
    let mut files = list(&dir)?;
    files.retain(|entry| ownership::is_log_entry(&dir, entry));
    for file in &files {
        let path = dir.join(&file.name);
        let size = || fs.stat(&path).map(|stat| stat.map_or(0, |stat| stat.len));
        if file.name.ends_with(".checkpoint")
            || file.name.ends_with(".log") && size().map_err(StorageError::io("reading", &path))? > 0
        {
            return Ok(false);
        }
    }

    // The controller repairs these cases itself, and the node keeps its directory ID.
    let is_under_repair = VoterGenerations::read(fs, &dir, &QuorumNode::default())?.is_stale();
    if is_under_repair || RaftCommitPosition::read(fs, &from_kafka::node_log_dir(fs, &dir)?).end_offset > 0 {
        return Ok(false);
    }

    let entries = list(root)?;
    if entries.iter().any(|entry| ownership::split_suffix(&entry.name) == Some((&dir_name, LogDirSuffix::Stray))) {
        return Ok(true);
    }

    // Partitions are only assigned through the metadata, so any partition implies that a metadata log existed. A
    // checkpoint is weaker evidence: a node that never received an entry also writes one, but its metadata directory is
    // then not empty.
    let is_partition = |name: &str| {
        ownership::parse_partition(name).is_some()
            && matches!(ownership::inspect(fs, &root.join(name)), Ok(LogDirContents::Log))
    };
    let has_partitions =
        entries.iter().any(|entry| entry.is_dir && entry.name != dir_name && is_partition(&entry.name));
    Ok(has_partitions || files.is_empty() && entries.iter().any(|entry| entry.name == checkpoint::RECOVERY_POINT))
}

impl ControllerCore {
    /// Creates a new cluster, unless one already exists or another voter creates it first.
    pub(super) async fn bootstrap_quorum(self: &Arc<Self>) -> Result<(), ControllerError> {
        if self.identity.configured_nodes.is_empty() {
            return self.initialize().await;
        }
        // The other nodes may not be running yet.
        let core = self.clone();
        self.spawn(async move { core.bootstrap_with_peers().await });
        Ok(())
    }

    /// Creates the cluster, unless another node reports that it already exists.
    async fn bootstrap_with_peers(&self) {
        if let Some(QuorumNode { host, port, .. }) = self.find_cluster().await {
            // With several initial voters, this is the normal path for all but one of them.
            if self.voters.len() == 1 {
                let address = HostPort { host, port };
                tracing::warn!("the cluster exists at {address}: this node joins it instead of creating a new one");
            }
            return;
        }

        // Voters wait in ID order, so a voter creates the cluster only if the lower IDs have not.
        let rank = self.voters.iter().filter(|voter| voter.id < self.node.id).count();
        let wait = self.timeouts.election * 2 * u32::try_from(rank).unwrap_or(1);
        if !wait.is_zero() {
            self.clock.sleep(wait).await;
        }

        if let Err(error) = self.initialize().await {
            tracing::error!(%error, "could not initialize the metadata quorum");
        }
    }

    async fn initialize(&self) -> Result<(), ControllerError> {
        let voters: BTreeMap<NodeId, QuorumNode> = self.voters.iter().map(|voter| (voter.id, voter.clone())).collect();
        match self.raft().initialize(voters).await {
            Ok(()) => Ok(()),
            // Another voter initialized the cluster first.
            Err(error) if error.api_error().is_some() => Ok(()),
            Err(error) => Err(quorum_stopped_error(&self.store, &error)),
        }
    }

    /// Returns a configured node that has log entries, or `None` once a majority of the voters has responded and no
    /// responder has any.
    async fn find_cluster(&self) -> Option<QuorumNode> {
        loop {
            let responses = self.peers.send_hello_to_all(self.identity.configured_nodes.clone()).await;
            if let Some((node, _)) = responses.iter().find(|(_, answer)| answer.has_entries) {
                return Some(node.clone());
            }
            // A bootstrap server has no id.
            let empty_voters = 1 + responses.iter().filter(|(node, _)| node.id >= 0).count();
            if empty_voters * 2 > self.voters.len() {
                return None;
            }
            self.clock.sleep(RETRY_DELAY).await;
        }
    }
}
