//! Quorum membership: voters, observers, their replication progress, and membership changes.
//!
//! An observer (a learner in openraft) receives the log but does not vote. Observers are broker-only nodes, and
//! controllers that are catching up before becoming voters. A removed voter remains an observer.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::ChangeMembers;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};
use strandline_metadata::ApiError;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::quorum_vote::QuorumWay;

use super::types::{QuorumNode, RaftTypeConfig, epoch};
use super::{Controller, ControllerCore};

/// Whether openraft's `add_learner` waits for the learner to catch up.
const WAIT_FOR_LEARNER: bool = false;
/// Whether openraft keeps removed voters as learners.
const RETAIN_AS_LEARNERS: bool = true;

/// The state of the quorum as seen by its leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The leader's node id; -1 if there is none.
    pub leader: NodeId,
    /// The newest term.
    pub epoch: LeaderEpoch,
    /// The offset up to which this node has applied committed entries.
    pub high_watermark: Offset,
    /// The voters.
    pub voters: Vec<QuorumReplicaStatus>,
    /// The observers.
    pub observers: Vec<QuorumReplicaStatus>,
}

/// One replica of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumReplicaStatus {
    /// The node and its address.
    pub voter: QuorumNode,
    /// The replica's log end offset, or -1 if unknown.
    pub log_end_offset: Offset,
    /// When the replica last responded, or -1 if unknown.
    pub last_fetch: Timestamp,
    /// When the replica was last fully caught up, or -1 if unknown.
    pub last_caught_up: Timestamp,
}

type MembershipChangeError = RaftError<NodeId, ClientWriteError<NodeId, QuorumNode>>;

impl ControllerCore {
    /// Returns whether the quorum has other nodes.
    pub(super) fn has_others(&self) -> bool {
        self.raft().server_metrics().borrow().membership_config.nodes().count() > 1
    }

    /// Returns whether this node is the only voter.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.raft().server_metrics().borrow().membership_config.voter_ids().eq([self.node.id])
    }

    /// Like [`ControllerCore::is_sole_voter`], but also correct before openraft has published its first metrics.
    pub(super) async fn is_only_voter(&self) -> bool {
        let us = self.node.id;
        let raft = self.raft();
        raft.with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([us])).await == Ok(true)
    }

    fn membership_error(&self, error: &MembershipChangeError) -> ApiError {
        match error {
            RaftError::Fatal(error) => self.stopped_error(error),
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => self.not_controller(),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(change)) => match change {
                ChangeMembershipError::InProgress(_) => {
                    ApiError::new(ErrorCode::REQUEST_TIMED_OUT, "another change of the voters is in progress")
                }
                ChangeMembershipError::EmptyMembership(_) => {
                    ApiError::new(ErrorCode::INVALID_REQUEST, "the last voter cannot be removed")
                }
                ChangeMembershipError::LearnerNotFound(error) => {
                    ApiError::new(ErrorCode::VOTER_NOT_FOUND, error.to_string())
                }
            },
        }
    }

    /// Returns a voter as it is stored in the log.
    pub(super) fn voter(&self, id: NodeId) -> Option<QuorumNode> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        let is_voter = metrics.membership_config.voter_ids().any(|voter| voter == id);
        if is_voter { metrics.membership_config.membership().get_node(&id).cloned() } else { None }
    }

    /// Returns whether this node's own log lists it, with its current log dir, as a voter or an observer.
    pub(super) fn is_member(&self) -> bool {
        let members = self.raft().server_metrics().borrow().membership_config.clone();
        let listed = members.membership().get_node(&self.node.id);
        listed.is_some_and(|listed| listed.matches_directory(self.node.directory_id))
    }

    /// Returns the observer that sent a request, as it is stored in the log.
    pub(super) fn observer(&self, way: &QuorumWay) -> Option<QuorumNode> {
        let members = self.raft().server_metrics().borrow().membership_config.clone();
        let node = members.membership().get_node(&way.sender_id)?;
        let is_voter = members.voter_ids().any(|id| id == way.sender_id);
        (!is_voter && node.directory_id == way.sender_directory_id).then(|| node.clone())
    }

    /// Returns whether a node has recently responded to this leader.
    pub(super) fn is_responsive(&self, id: NodeId) -> bool {
        self.peers.has_answered_within(id, self.quorum_timeout())
    }

    /// Takes the membership lock. Fails if this node is not the active leader, or an earlier change removed it from the
    /// voters.
    async fn begin_change(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, ApiError> {
        let guard = self.membership_lock.lock().await;

        let us = self.node.id;
        let raft = self.raft();
        let is_voter =
            raft.with_raft_state(move |state| state.membership_state.effective().voter_ids().any(|id| id == us));
        if is_voter.await == Ok(true) && self.active_term().is_some() { Ok(guard) } else { Err(self.not_controller()) }
    }

    /// Adds a node as an observer, waits up to `timeout` for it to catch up, and then promotes it to voter.
    pub(super) fn add_voter(&self, voter: QuorumNode, timeout: Duration) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            self.active_term().ok_or_else(|| self.not_controller())?;
            let membership = self.raft().server_metrics().borrow().membership_config.clone();
            if membership.voter_ids().any(|id| id == voter.id) {
                let message = format!("node {} is a voter already", voter.id);
                return Err(ApiError::new(ErrorCode::DUPLICATE_VOTER, message));
            }

            let id = voter.id;
            self.add_observer(voter).await?;

            let has_caught_up = tokio::select! {
                has_caught_up = self.wait_for_catch_up(id) => has_caught_up,
                () = self.clock.sleep(timeout) => false,
            };
            if !has_caught_up {
                let message = format!("node {id} did not catch up with the metadata log in time");
                return Err(ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message));
            }

            let _guard = self.begin_change().await?;
            self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await
        })
    }

    /// Waits until a node has replicated the log up to its current end, or this node stops leading. Returns `false` if
    /// openraft has stopped.
    async fn wait_for_catch_up(&self, id: NodeId) -> bool {
        let mut metrics = self.raft().metrics();
        let target = metrics.borrow().last_log_index;

        let caught_up = metrics.wait_for(|metrics| {
            let progress = metrics.replication.as_ref();
            let matching = progress.and_then(|progress| progress.get(&id).copied()).flatten();
            progress.is_none() || matching.map(|matching| matching.index) >= target
        });
        caught_up.await.is_ok()
    }

    /// Adds a node as an observer, or updates its entry if it is already a member.
    pub(super) fn add_observer(&self, observer: QuorumNode) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let _guard = self.begin_change().await?;
            self.peers.record_address(observer.id, &observer.host, observer.port);

            let membership = self.raft().server_metrics().borrow().membership_config.clone();
            let id = observer.id;
            match membership.nodes().find(|(known, _)| **known == id) {
                Some((_, known)) if *known == observer => Ok(()),
                // Remove and re-add the node, so that the old log dir's replication progress is not credited to the new
                // one.
                Some((_, known)) if known.has_lost_directory(observer.directory_id) => {
                    self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
                    let added = self.raft().add_learner(id, observer, WAIT_FOR_LEARNER).await;
                    added.map(|_| ()).map_err(|error| self.membership_error(&error))
                }
                Some(_) => self.change_membership(ChangeMembers::SetNodes([(id, observer)].into())).await,
                None => {
                    let added = self.raft().add_learner(id, observer, WAIT_FOR_LEARNER).await;
                    added.map(|_| ()).map_err(|error| self.membership_error(&error))
                }
            }
        })
    }

    pub(super) fn remove_voter(&self, id: NodeId, directory_id: Uuid) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let _guard = self.begin_change().await?;
            let membership = self.raft().server_metrics().borrow().membership_config.clone();
            let voter = membership.voter_ids().find(|voter| *voter == id);
            let voter = voter.and_then(|id| membership.membership().get_node(&id));

            if !voter.is_some_and(|voter| voter.matches_directory(directory_id)) {
                let message = format!("there is no voter {id} with the directory {directory_id}");
                return Err(ApiError::new(ErrorCode::VOTER_NOT_FOUND, message));
            }

            self.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await
        })
    }

    fn remove_observer(&self, id: NodeId) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let _guard = self.begin_change().await?;
            let membership = self.raft().server_metrics().borrow().membership_config.clone();

            if membership.voter_ids().any(|voter| voter == id) {
                let message =
                    format!("controller {id} cannot be unregistered, because it is a voter: remove its vote first");
                return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
            }
            if id == self.node.id {
                let message =
                    format!("controller {id} cannot be unregistered, because it is the active one: stop it first");
                return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
            }
            if membership.membership().get_node(&id).is_none() {
                let message = format!("no controller {id} is registered");
                return Err(ApiError::new(ErrorCode::CONTROLLER_ID_NOT_REGISTERED, message));
            }

            self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
        })
    }

    /// Completes a voter change that an earlier leader left in joint consensus, where every commit needs a majority of
    /// both the old and the new voters.
    pub(super) async fn complete_voter_change(&self) -> Result<(), ApiError> {
        let is_joint =
            || self.raft().server_metrics().borrow().membership_config.membership().get_joint_config().len() > 1;
        if !is_joint() {
            return Ok(());
        }
        let _guard = self.begin_change().await?;
        if is_joint() { self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new())).await } else { Ok(()) }
    }

    async fn change_membership(&self, change: ChangeMembers<NodeId, QuorumNode>) -> Result<(), ApiError> {
        let changed = self.raft().change_membership(change, RETAIN_AS_LEARNERS).await;
        changed
            .map(|_: openraft::raft::ClientWriteResponse<RaftTypeConfig>| ())
            .map_err(|error| self.membership_error(&error))
    }
}

impl Controller {
    /// Returns the state of the quorum.
    pub fn quorum(&self) -> QuorumStatus {
        let core = &self.core;
        let metrics = core.raft().metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();

        let now = core.store.clock.now();
        let journal = core.store.journal.lock();
        let applied_end = core.state.end();
        let log_end = journal.end();

        let replica_status = |(id, voter): (&NodeId, &QuorumNode)| {
            let matching = metrics.replication.as_ref().and_then(|all| all.get(id).copied()).flatten();
            let is_us = *id == core.node.id;
            let replica_end = if is_us { Some(log_end) } else { matching.and_then(|id| journal.end_of(id.index)) };
            let contact_times = core.peers.follower_contact(*id);
            QuorumReplicaStatus {
                voter: core.peers.with_current_address(voter),
                log_end_offset: replica_end.unwrap_or(-1),
                last_fetch: if is_us { now } else { contact_times.responded_at },
                last_caught_up: if is_us { now } else { contact_times.caught_up_at },
            }
        };

        QuorumStatus {
            leader: metrics.current_leader.unwrap_or(-1),
            epoch: epoch(metrics.current_term),
            high_watermark: applied_end,
            voters: membership.nodes().filter(|(id, _)| voters.contains(id)).map(replica_status).collect(),
            observers: membership.nodes().filter(|(id, _)| !voters.contains(id)).map(replica_status).collect(),
        }
    }

    /// Makes a node a voter after it has caught up.
    ///
    /// # Errors
    /// NOT_CONTROLLER if this node is not the leader, DUPLICATE_VOTER if the node is already a voter, REQUEST_TIMED_OUT
    /// if it does not catch up within `timeout`. In the last case it remains an observer.
    pub async fn add_voter(&self, voter: QuorumNode, timeout: Duration) -> Result<(), ApiError> {
        self.core.add_voter(voter, timeout).await
    }

    /// Adds a node as an observer, or updates the address and log dir id of a known one.
    ///
    /// # Errors
    /// NOT_CONTROLLER if this node is not the leader.
    pub async fn add_observer(&self, observer: QuorumNode) -> Result<(), ApiError> {
        self.core.add_observer(observer).await
    }

    /// Removes an observer, so that the leader no longer sends it the log.
    ///
    /// # Errors
    /// NOT_CONTROLLER if this node is not the leader, INVALID_REQUEST for a voter and for this node,
    /// CONTROLLER_ID_NOT_REGISTERED if there is no such node.
    pub async fn remove_observer(&self, id: NodeId) -> Result<(), ApiError> {
        self.core.remove_observer(id).await
    }

    /// Removes a voter. It remains an observer.
    ///
    /// # Errors
    /// NOT_CONTROLLER if this node is not the leader, VOTER_NOT_FOUND if there is no voter with this id and directory,
    /// INVALID_REQUEST if it is the last voter.
    pub async fn remove_voter(&self, id: NodeId, directory_id: Uuid) -> Result<(), ApiError> {
        self.core.remove_voter(id, directory_id).await
    }
}
