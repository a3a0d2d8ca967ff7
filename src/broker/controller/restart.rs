//! Recovery from disk failures: openraft stops, and is restarted from the state on disk.
//!
//! openraft stops permanently at the first failed write, and pending changes fail with KAFKA_STORAGE_ERROR. A change
//! that had already reached the log may still be committed later. A new openraft instance then resumes from the
//! existing log, vote and image. The next proposal triggers the restart, and so does a timer, because followers receive
//! no proposals. To the other voters this looks like a leader stepping down, or a follower falling behind and catching
//! up.
//!
//! With `durable` set, the log is synced before the restart, because openraft assumes that existing entries are durable
//! and a leader counts them toward a majority. If the log itself rejects writes (a failed sync leaves the disk contents
//! unknown), openraft is not restarted until the log is reopened.
//!
//! openraft also stops on reading a corrupt entry or snapshot, so that no peer receives the corrupt data. The in-memory
//! image is intact, so a snapshot of it replaces the corrupt file before the restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::RaftStateMachine;
use openraft::{Config, RaftSnapshotBuilder, ServerState};
use strandline_common::blocking::in_place;
use strandline_common::ids::NodeId;

use super::error::ControllerError;
use super::network::{PeerConnectionFactory, QuorumPeers};
use super::options::QuorumTimeouts;
use super::runtime::SUPERVISOR;
use super::state_machine::{AppliedMetadataState, MetadataStateMachine};
use super::storage::{RaftLogStore, SharedMetadataLog};
use super::types::Raft;
use super::{ControllerCore, quorum_stopped_error};

/// Starts openraft with the existing state.
pub(super) async fn start_raft(
    node: NodeId,
    config: &Arc<Config>,
    timeouts: &QuorumTimeouts,
    peers: &Arc<QuorumPeers>,
    store: &Arc<SharedMetadataLog>,
    state: &Arc<AppliedMetadataState>,
) -> Result<Raft, ControllerError> {
    // openraft treats every entry that it finds in the log as durable.
    if store.sync_writes {
        let synced = in_place(|| store.journal.lock().sync());
        synced.inspect_err(|error| drop(store.record_failure(error)))?;
    }

    let machine = MetadataStateMachine { state: state.clone(), store: store.clone() };
    let network = PeerConnectionFactory { peers: peers.clone(), response_timeout: timeouts.response };
    let starting = Raft::new(node, config.clone(), network, RaftLogStore(store.clone()), machine);
    let raft = SUPERVISOR.scope(store.tasks.supervisor().clone(), starting).await;
    raft.map_err(|error| quorum_stopped_error(store, &error))
}

impl ControllerCore {
    /// Restarts openraft after a storage failure. The caller must hold `proposal_lock`, so that only one task does
    /// this.
    pub(super) async fn restart_raft(&self) -> Result<(), ControllerError> {
        if self.store.failure.lock().is_none() || self.tasks.has_begun() {
            return Ok(());
        }

        // If a task panicked, this was already logged.
        let _ = self.raft().shutdown().await;
        *self.store.failure.lock() = None;
        in_place(|| self.store.journal.lock().repair(self.store.clock.now())).inspect_err(|error| {
            self.store.record_failure(error);
        })?;

        if self.store.is_damaged.swap(false, Ordering::Relaxed) {
            self.replace_damaged_files().await.inspect_err(|error| drop(self.store.record_failure(error)))?;
        }

        let raft =
            start_raft(self.node.id, &self.config, &self.timeouts, &self.peers, &self.store, &self.state).await?;
        *self.raft.write() = raft;
        self.raft_restarted.send_replace(());
        self.elect_sole_voter().await
    }

    /// Writes a snapshot of the image, and purges the entries that it contains.
    async fn replace_damaged_files(&self) -> Result<(), ControllerError> {
        let Some(last) = *self.state.last_applied.borrow() else { return Ok(()) };
        let mut machine = MetadataStateMachine { state: self.state.clone(), store: self.store.clone() };
        let built = machine.get_snapshot_builder().await.build_snapshot().await;
        built.map_err(|error| quorum_stopped_error(&self.store, &error))?;

        self.store.run_blocking(move |store| store.journal.lock().purge(last, store.clock.now())).await?;
        tracing::warn!(
            "rebuilt the metadata snapshot from memory after a damaged read: if this recurs, restart the node"
        );
        Ok(())
    }

    /// If this node is the only voter and is not stale, starts an election and waits until it can propose changes.
    pub(super) async fn elect_sole_voter(&self) -> Result<(), ControllerError> {
        if self.peers.staleness.is_stale() {
            return Ok(());
        }

        let raft = self.raft();
        let local_id = self.node.id;
        let sole_voter_elected = raft.with_raft_state(move |state| {
            let voters = state.membership_state.effective();
            let is_elected =
                state.vote_ref().leader_id.voted_for == Some(local_id) && state.server_state != ServerState::Follower;
            voters.voter_ids().eq([local_id]).then_some(is_elected)
        });
        match sole_voter_elected.await.map_err(|error| quorum_stopped_error(&self.store, &error))? {
            None => return Ok(()),
            // Already elected when the cluster was created.
            Some(true) => {}
            Some(false) => raft.trigger().elect().await.map_err(|error| quorum_stopped_error(&self.store, &error))?,
        }

        let not_elected =
            || quorum_stopped_error(&self.store, &"this controller did not become the leader of its own quorum");
        let mut applied = self.state.last_applied.subscribe();
        let mut metrics = raft.metrics();
        while self.active_term().is_none() {
            if metrics.borrow_and_update().running_state.is_err() {
                return Err(not_elected());
            }
            tokio::select! {
                _ = applied.changed() => {}
                changed = metrics.changed() => changed.map_err(|_| not_elected())?,
            }
        }
        Ok(())
    }
}
