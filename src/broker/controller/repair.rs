//! Replaces a metadata log found corrupt at startup with a copy from the peers.
//!
//! The node waits until a peer either leads the quorum or has every entry that this node knows to be committed. Only
//! then does it rename its directory to `__cluster_metadata-0.ID-stray`, so the last copy is never touched. It
//! continues as a stale node with an empty log (see `staleness`), and keeps its directory ID, vote and partitions.
//!
//! Crash: after a crash before the rename, the next startup finds the same damage. After a crash between the rename and
//! persisting the stale flag, it detects a lost metadata log (see `bootstrap`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use strandline_common::blocking::in_place;
use strandline_common::clock::SharedClock;
use strandline_common::ids::Uuid;
use strandline_log::dir::{CLEAN_SHUTDOWN, make_root};
use strandline_log::fs::{FileSystem, FsyncMode, remove_if_exists, with_suffix};
use strandline_log::{LogDir, StorageError, ownership};

use super::bootstrap::metadata_dir;
use super::committed::RaftCommitPosition;
use super::error::ControllerError;
use super::generations::VoterGenerations;
use super::network::QuorumPeers;
use super::types::{LogId, QuorumNode};
use super::{from_kafka, vote, wire};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Waits for a peer that can replace this node's metadata.
pub(super) struct MetadataRepairPeerFinder {
    pub(super) peers: QuorumPeers,
    /// The other nodes in this node's settings.
    pub(super) configured_nodes: Vec<QuorumNode>,
    pub(super) clock: SharedClock,
    pub(super) timeout: Duration,
}

impl MetadataRepairPeerFinder {
    /// Sets the metadata directory aside, or fails with advice if no peer can replace it.
    pub(super) async fn run(self, log_dir: &LogDir, damage: ControllerError) -> Result<(), ControllerError> {
        let fs = log_dir.file_cache().fs().as_ref();
        let dir = from_kafka::node_log_dir(fs, &metadata_dir(log_dir.root()))?;
        if log_dir.was_clean() {
            // Restore the clean-shutdown marker, or after an aborted startup the next one would mistake the damage for
            // a torn write and truncate the log.
            in_place(|| log_dir.mark_clean(log_dir.previous_broker_epoch().unwrap_or(-1)))?;
        }
        if self.configured_nodes.is_empty() || self.timeout.is_zero() {
            return Err(unrecoverable_error(&damage, "No other node has a copy. Restore"));
        }

        tracing::error!("{damage}. Waiting for a controller that has a copy");
        let committed = RaftCommitPosition::read(fs, &dir).last_log_id;
        tokio::select! {
            () = self.wait_for_copy(committed) => {}
            () = self.clock.sleep(self.timeout) => {
                let advice = format!(
                    "No controller with a copy responded within {:?}. Start the other controllers and restart this \
                     node, or restore",
                    self.timeout
                );
                return Err(unrecoverable_error(&damage, &advice));
            }
        }

        let kept = in_place(|| set_aside(fs, log_dir.root(), &dir, &self.peers.local_node))?;
        tracing::warn!(kept = %kept.display(), "set the damaged metadata log aside: fetching it from the other nodes");
        Ok(())
    }

    /// Waits until another node confirms that it leads, or that its log reaches the entry `committed`.
    async fn wait_for_copy(&self, committed: Option<LogId>) {
        let mut nodes = self.configured_nodes.clone();
        loop {
            for (node, response) in self.peers.send_hello_to_all(nodes.clone()).await {
                if !response.error_code.is_none() {
                    continue;
                }

                let has_leader = response.leader_id >= 0 && response.leader_id != self.peers.local_node.id;
                let last = wire::read_optional_id(&response.last_entry).unwrap_or_default();
                // An observer cannot send its copy to the only voter.
                let has_committed = response.voters > 1 && committed.is_some() && last >= committed;
                if has_committed || has_leader && response.leader_id == node.id {
                    return;
                }

                // A follower may report a former leader, so the leader itself must confirm.
                if has_leader && nodes.iter().all(|known| known.id != response.leader_id) {
                    let host = response.leader_host.to_string();
                    let port = response.leader_port;
                    nodes.push(QuorumNode { id: response.leader_id, host, port, ..QuorumNode::default() });
                }
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Builds the error for damage that no peer can repair. `advice` must end with the verb "restore".
fn unrecoverable_error(damage: &ControllerError, advice: &str) -> ControllerError {
    let mut message = format!(
        "{damage}. {advice} the data directory from a backup, or export its records with strandline.open_log()"
    );
    if let ControllerError::Damaged { removable, .. } = damage
        && !removable.is_empty()
    {
        let paths: Vec<String> = removable.iter().map(|path| path.display().to_string()).collect();
        message = format!(
            "{message}. To discard the metadata from the damage onward, including later topics, remove {}",
            paths.join(" and ")
        );
    }
    ControllerError::Unrecoverable(message)
}

/// Renames the metadata directory and creates a new one without entries. `own_dir` is the directory that contains the
/// log. Returns the renamed directory's path.
fn set_aside(
    fs: &dyn FileSystem,
    root: &Path,
    own_dir: &Path,
    local_node: &QuorumNode,
) -> Result<PathBuf, ControllerError> {
    // Keep the vote, so that this node cannot vote twice in one term. Mark the node as stale, because it loses entries
    // that it may have acknowledged.
    let saved_vote = vote::read(fs, own_dir, local_node.id).unwrap_or_default();
    let mut generations = VoterGenerations::read(fs, own_dir, local_node)?;
    generations.mark_stale();

    let clean_shutdown = root.join(CLEAN_SHUTDOWN);
    remove_if_exists(fs, &clean_shutdown).map_err(StorageError::io("removing", &clean_shutdown))?;

    let dir = metadata_dir(root);
    let kept = with_suffix(&dir, &format!(".{:032x}-stray", u128::from_be_bytes(Uuid::random().0)));
    ownership::move_log(fs, &dir, &kept).map_err(StorageError::io("renaming", &dir))?;
    make_root(fs, &dir).map_err(StorageError::io("creating", &dir))?;

    generations.write(fs, &dir, FsyncMode::Synced)?;
    if let Some(saved_vote) = saved_vote {
        vote::write(fs, &dir, &saved_vote, Uuid::ZERO, FsyncMode::Synced)?;
    }
    Ok(kept)
}
