//! Recovery from disk failures: openraft stops, and is restarted from the state on disk.
//!
//! openraft stops for good at the first write that fails. Pending changes get KAFKA_STORAGE_ERROR. They never reached
//! the log, so they are not applied. Then a new openraft instance continues with the existing log, vote and image. It
//! starts with the next proposed change, and is also tried regularly, because a follower gets no proposals. In a quorum
//! of several voters this looks like a leader that steps down, or a follower that falls behind and catches up. openraft
//! assumes that all entries in the log are synced, and a leader counts them, so all of them are synced first. If the
//! log itself accepts no more writes (after a failed sync, the content of the disk is unknown), openraft is not
//! restarted until the log is reopened.
//!
//! openraft also stops if it reads a damaged entry or snapshot, so that no peer receives it. The image in memory is intact,
//! so a snapshot of it replaces the damaged file before the restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::RaftStateMachine;
use openraft::{Config, RaftSnapshotBuilder, ServerState};
use strandline_common::blocking::in_place;
use strandline_common::ids::NodeId;

use super::error::ControllerError;
use super::network::{PeerConnectionFactory, QuorumPeers};
use super::runtime::SUPERVISOR;
use super::state_machine::{AppliedMetadataState, MetadataStateMachine};
use super::storage::{RaftLogStore, SharedMetadataLog};
use super::types::Raft;
use super::{ControllerCore, quorum_stopped_error};

/// Starts openraft with the existing state.
pub(super) async fn start_raft(
    node: NodeId,
    config: &Arc<Config>,
    peers: &Arc<QuorumPeers>,
    store: &Arc<SharedMetadataLog>,
    state: &Arc<AppliedMetadataState>,
) -> Result<Raft, ControllerError> {
    if store.durable {
        let synced = in_place(|| store.journal.lock().sync(store.clock.now()));
        synced.inspect_err(|error| drop(store.failed(error)))?;
    }
    let machine = MetadataStateMachine { state: state.clone(), store: store.clone() };
    let starting =
        Raft::new(node, config.clone(), PeerConnectionFactory(peers.clone()), RaftLogStore(store.clone()), machine);
    let raft = SUPERVISOR.scope(store.tasks.supervisor().clone(), starting).await;
    raft.map_err(|error| quorum_stopped_error(store, &error))
}

impl ControllerCore {
    /// Restarts openraft after a storage failure. The caller must hold `proposal_lock`, so that only one task does this.
    pub(super) async fn restart_raft(&self) -> Result<(), ControllerError> {
        if self.store.failure.lock().is_none() || self.tasks.has_begun() {
            return Ok(());
        }
        // If a task panicked, this was already logged.
        let _ = self.raft().shutdown().await;
        *self.store.failure.lock() = None;
        in_place(|| self.store.journal.lock().repair(self.store.clock.now())).inspect_err(|error| {
            self.store.failed(error);
        })?;
        if self.store.is_damaged.swap(false, Ordering::Relaxed) {
            self.replace_damaged_files().await.inspect_err(|error| drop(self.store.failed(error)))?;
        }
        let raft = start_raft(self.node.id, &self.config, &self.peers, &self.store, &self.state).await?;
        *self.raft.write() = raft;
        self.raft_restarted.send_replace(());
        self.lead_alone().await
    }

    /// Writes a snapshot of the image, and purges the entries that it contains.
    async fn replace_damaged_files(&self) -> Result<(), ControllerError> {
        let Some(last) = *self.state.applied.borrow() else { return Ok(()) };
        let mut machine = MetadataStateMachine { state: self.state.clone(), store: self.store.clone() };
        let built = machine.get_snapshot_builder().await.build_snapshot().await;
        built.map_err(|error| quorum_stopped_error(&self.store, &error))?;

        self.store.work(move |store| store.journal.lock().purge(last, store.clock.now())).await?;
        tracing::warn!(
            "rebuilt the metadata snapshot from memory after a damaged read: if this recurs, restart the node"
        );
        Ok(())
    }

    /// If this node is the only voter, starts an election and waits until it may decide.
    pub(super) async fn lead_alone(&self) -> Result<(), ControllerError> {
        if self.peers.staleness.is_stale() {
            return Ok(());
        }
        let (raft, us) = (self.raft(), self.node.id);
        let sole_voter_elected = raft.with_raft_state(move |state| {
            let voters = state.membership_state.effective();
            let is_elected =
                state.vote_ref().leader_id.voted_for == Some(us) && state.server_state != ServerState::Follower;
            voters.voter_ids().eq([us]).then_some(is_elected)
        });
        match sole_voter_elected.await.map_err(|error| quorum_stopped_error(&self.store, &error))? {
            None => return Ok(()),
            // It was elected when the cluster was created.
            Some(true) => {}
            Some(false) => raft.trigger().elect().await.map_err(|error| quorum_stopped_error(&self.store, &error))?,
        }
        let (mut applied, mut metrics) = (self.state.applied.subscribe(), raft.metrics());
        while self.active_term().is_none() {
            if metrics.borrow_and_update().running_state.is_err() {
                return Err(quorum_stopped_error(
                    &self.store,
                    &"this controller did not become the leader of its own quorum",
                ));
            }
            tokio::select! {
                _ = applied.changed() => {}
                changed = metrics.changed() => {
                    changed.map_err(|_| quorum_stopped_error(&self.store, &"this controller did not become the leader of its own \
                                                             quorum"))?;
                }
            }
        }
        Ok(())
    }
}
