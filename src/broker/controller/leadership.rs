//! Quorum leadership: when a leader becomes the active controller, and when it resigns.
//!
//! A leader may propose changes once it has applied the blank entry that opens its term, because its image then
//! contains everything that earlier leaders committed. In a new cluster, it writes the bootstrap records before
//! announcing itself.
//!
//! A leader that hears from no majority for the quorum timeout (twice the election timeout) stops announcing itself,
//! because it may have been replaced. After another such period it resigns and stops sending heartbeats and entries,
//! which would suppress elections if only the responses were being lost. openraft cannot step down, so the node probes
//! the voters instead. If a majority responds, it resumes and learns of any successor. A leader that is removed from
//! the voters resigns permanently. A leader that no broker can reach resigns too, as does one whose broker is slow
//! (`reachability`).
//!
//! openraft blocks while it waits for the disk, and an fsync on a busy disk can take a second. Meanwhile the leader
//! sends keepalives, which followers answer immediately. If the disk is [`DiskHealth::Hung`], the leader resigns until
//! the operation completes, even if the voters respond, because a blocked openraft cannot learn of a successor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use strandline_common::disk_health::DiskHealth;
use strandline_common::ids::{LeaderEpoch, NodeId};
use strandline_metadata::{ApiError, MetadataImage};

use super::network::VoterReply;
use super::types::{QuorumNode, Vote, epoch};
use super::{ControllerCore, election};

/// How often to retry restarting openraft after a disk failure. A client's change also triggers a retry.
const RESTART_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeepaliveTargets {
    AllFollowers,
    SilentFollowers,
}

/// The quorum's leader, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QuorumLeadership {
    /// The leader; `None` if there is none or it is unknown.
    pub leader: Option<QuorumNode>,
    /// The newest known term.
    pub epoch: LeaderEpoch,
    /// Whether this node is the active controller: the leader, and allowed to propose changes.
    pub is_us: bool,
}

impl ControllerCore {
    /// Returns whether this node has accepted, or will accept, the leader in `vote`, and its disk has not failed.
    pub(super) fn accepts_leader(&self, vote: &Vote) -> bool {
        vote.committed && self.raft().server_metrics().borrow().vote <= *vote && self.store.failure.lock().is_none()
    }

    /// Returns the term in which this node is the leader, if it is.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
    }

    /// Returns the term in which this node leads, once it has applied an entry from that term and can propose changes.
    pub(super) fn active_term(&self) -> Option<u64> {
        let term = self.leading_term()?;
        let applied = *self.state.last_applied.borrow();
        applied.is_some_and(|applied| applied.leader_id.term == term).then_some(term)
    }

    /// Waits until this node is no longer the leader in `term`.
    pub(super) async fn wait_for_term_end(&self, term: u64) {
        let mut metrics = self.raft().server_metrics();
        // An error means that openraft has stopped, which also ends the term.
        let _ = metrics
            .wait_for(|metrics| metrics.state != ServerState::Leader || metrics.vote.leader_id.term != term)
            .await;
    }

    /// Returns whether this leader has resigned, or has heard from no majority for the quorum timeout.
    fn has_lost_quorum(&self) -> bool {
        let silent_ms = self.raft().data_metrics().borrow().millis_since_quorum_ack;
        let quorum_timeout = self.quorum_timeout();
        let is_silent = silent_ms.is_some_and(|silent_ms| u128::from(silent_ms) > quorum_timeout.as_millis());
        self.peers.has_resigned() || is_silent && !self.quorum_acknowledged_within(quorum_timeout)
    }

    /// Returns whether a committed change has removed this node from the voters. openraft would keep it as leader.
    fn is_removed_from_voters(&self) -> bool {
        let membership = self.raft().server_metrics().borrow().membership_config.clone();
        !membership.voter_ids().any(|id| id == self.node.id)
            && *self.state.last_applied.borrow() >= *membership.log_id()
    }

    /// Returns whether a majority responded to replication or keepalives within `window`.
    fn quorum_acknowledged_within(&self, window: Duration) -> bool {
        self.is_majority(|id| self.peers.has_answered_within(id, window))
    }

    /// Returns whether a majority responded to replication, keepalives or probes within `window`.
    fn quorum_reachable_within(&self, window: Duration) -> bool {
        let is_probed = |id| {
            self.peers
                .probe_response_times
                .lock()
                .get(&id)
                .is_some_and(|probed_at| self.clock.monotonic() < *probed_at + window)
        };
        self.is_majority(|id| self.peers.has_answered_within(id, window) || is_probed(id))
    }

    /// Returns whether this node and the voters for which `has_responded` is true are a majority.
    fn is_majority(&self, has_responded: impl Fn(NodeId) -> bool) -> bool {
        let voters = self.other_voters();
        (voters.iter().filter(|voter| has_responded(voter.id)).count() + 1) * 2 > voters.len() + 1
    }

    /// Returns the voters other than this node.
    pub(super) fn other_voters(&self) -> Vec<QuorumNode> {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let others = membership.voter_ids().filter(|id| *id != self.node.id);
        others.filter_map(|id| membership.get_node(&id).cloned()).collect()
    }

    /// Returns whether a follower has missed two heartbeats.
    fn is_silent(&self, voter: &QuorumNode) -> bool {
        !self.peers.has_answered_within(voter.id, self.timeouts.heartbeat * 2)
    }

    fn send_keepalives(self: &Arc<ControllerCore>, targets: KeepaliveTargets) {
        let vote = self.raft().server_metrics().borrow().vote;
        if !vote.committed || vote.leader_id.voted_for != Some(self.node.id) {
            return;
        }

        let is_target = |voter: &QuorumNode| targets == KeepaliveTargets::AllFollowers || self.is_silent(voter);
        for voter in self.other_voters().into_iter().filter(is_target) {
            let core = self.clone();
            self.spawn_request(async move { core.peers.send_keepalive(&voter, vote).await });
        }
    }

    /// Sends a pre-vote to each voter and records which ones respond. Unlike a heartbeat, a probe does not delay
    /// elections.
    fn probe_voters(self: &Arc<ControllerCore>) {
        for voter in self.other_voters() {
            let core = self.clone();
            self.spawn_request(async move {
                let Some(VoterReply { response: state, .. }) =
                    core.peers.request_vote(&voter, &election::pre_vote()).await
                else {
                    return;
                };
                core.peers.probe_response_times.lock().insert(voter.id, core.clock.monotonic());

                // A successor may be unable to connect to this node, so resume sending requests to discover it.
                if state.vote.committed && Some(state.vote.leader_id.term) > core.leading_term() {
                    core.reachability.lock().end_resignation();
                }
            });
        }
    }

    /// Derives the leadership from openraft's state. This node reports itself as leader only while it is active.
    fn current_leadership(&self) -> QuorumLeadership {
        // This must come first, because it borrows the metrics too. Two borrows at the same time would deadlock if
        // openraft wants to write the metrics in between.
        let active_term = self.active_term();
        let is_ready = active_term.is_some()
            && self.bootstrap_records.lock().is_none()
            && !self.has_lost_quorum()
            && !self.identity.is_in_doubt();

        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let is_leader = metrics.state == ServerState::Leader;
        let is_us = is_leader && is_ready && active_term == Some(metrics.vote.leader_id.term);

        let leader = if is_leader && !is_us { None } else { metrics.current_leader };
        let leader = leader.and_then(|id| membership.get_node(&id)).map(|voter| self.peers.with_current_address(voter));
        // A node that is not in the quorum yet uses the leader from another node's response.
        let is_member = membership.get_node(&self.node.id).is_some();
        let leader = if leader.is_none() && !is_member { self.join_state.reported_leader() } else { leader };

        QuorumLeadership { leader, epoch: epoch(metrics.vote.leader_id.term), is_us }
    }

    /// Writes the initial records of a new cluster, if this node is the leader and can propose changes.
    pub(super) async fn bootstrap(&self) -> Result<(), ApiError> {
        let Some(records) = self.bootstrap_records.lock().clone() else { return Ok(()) };
        if self.active_term().is_none() {
            return Ok(());
        }

        let decide = move |image: &MetadataImage| {
            let is_new = *image == MetadataImage::default();
            Ok(((), if is_new { records } else { Vec::new() }))
        };
        self.commit_change(decide).await?;
        *self.bootstrap_records.lock() = None;
        Ok(())
    }

    /// Publishes the current leader.
    pub(super) fn publish_leadership(&self) {
        let current = self.current_leadership();
        let mut previous = None;
        self.leadership.send_if_modified(|published| {
            let changed = *published != current;
            if changed {
                previous = Some(std::mem::replace(published, current.clone()));
            }
            changed
        });

        if let Some(previous) = previous {
            log_change(self.node.id, &previous, &current);
        }
    }
}

/// Logs a change of the quorum's leader.
fn log_change(node: NodeId, previous: &QuorumLeadership, seen: &QuorumLeadership) {
    let id = |leadership: &QuorumLeadership| leadership.leader.as_ref().map(|leader| leader.id);
    match id(seen) {
        Some(_) if seen.is_us && !previous.is_us => {
            tracing::info!(node, epoch = seen.epoch, "this node is the active controller");
        }
        Some(leader) if !seen.is_us && Some(leader) != id(previous) => {
            tracing::info!(node, leader, epoch = seen.epoch, "another node is the active controller");
        }
        None if id(previous).is_some() => tracing::warn!(node, epoch = seen.epoch, "no active controller is known"),
        _ => tracing::debug!(node, ?seen, "the quorum's leader"),
    }
}

/// Watches the quorum until the controller stops: publishes the leader, and triggers snapshots that are due.
pub(super) async fn watch_quorum(core: Arc<ControllerCore>) {
    let mut raft_restarted = core.raft_restarted.subscribe();
    let mut applied = core.state.last_applied.subscribe();
    let mut metrics = core.raft().server_metrics();

    loop {
        if raft_restarted.has_changed().unwrap_or(false) {
            raft_restarted.mark_unchanged();
            metrics = core.raft().server_metrics();
        }
        metrics.mark_unchanged();
        applied.mark_unchanged();
        let members = metrics.borrow().membership_config.clone();
        *core.peers.observers.lock() = members.membership().learner_ids().collect();

        if let Err(refusal) = core.bootstrap().await {
            tracing::debug!(%refusal, "could not write the first metadata records");
        }
        core.publish_leadership();

        let is_leader = core.leading_term().is_some();
        let awaits_activation = is_leader && !core.leadership.borrow().is_us;

        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { wait_for_restart(&core).await },
            _ = raft_restarted.changed() => metrics = core.raft().server_metrics(),
            _ = applied.changed(), if awaits_activation => {}
            () = core.state.snapshot_due.notified() => {
                // This fails only if the quorum has ended.
                let _ = core.raft().trigger().snapshot().await;
            }
            () = core.heartbeat_tick.notified() => {}
        }
    }
}

/// Sends heartbeats while this node is the leader, until the controller stops.
pub(super) async fn send_heartbeats(core: Arc<ControllerCore>) {
    let mut raft_restarted = core.raft_restarted.subscribe();
    let mut metrics = core.raft().server_metrics();
    // The pending disk operation, and the number of heartbeats for which openraft has been waiting on it.
    // The number of heartbeats without a majority response. Counting ticks excludes time when this process is paused.
    let mut unanswered_ticks = 0u32;

    loop {
        metrics.mark_unchanged();
        let is_leader = core.leading_term().is_some() && core.has_others();
        if !is_leader {
            unanswered_ticks = 0;
            core.peers.set_resigned(None);
            core.reachability.lock().end_term();
        }

        tokio::select! {
            _ = raft_restarted.changed() => metrics = core.raft().server_metrics(),
            () = async { core.clock.sleep(core.timeouts.heartbeat).await }, if is_leader => {
                let is_waiting_for_disk = core.store.is_raft_waiting.load(Ordering::Relaxed);
                let is_disk_hung = is_waiting_for_disk && core.store.disk.health() == DiskHealth::Hung;

                let quorum_timeout = core.quorum_timeout();
                let is_reachable = core.quorum_reachable_within(quorum_timeout);
                unanswered_ticks = if is_reachable { 0 } else { unanswered_ticks.saturating_add(1) };
                let is_isolated = core.timeouts.heartbeat * unanswered_ticks > quorum_timeout;

                let is_unreachable = core.reachability.lock().has_resigned(core.clock.monotonic());
                let is_slow = core.reachability.lock().has_resigned_as_slow(is_waiting_for_disk, core.clock.monotonic());
                let reasons = [
                    (is_slow, "this node is slow"),
                    (is_disk_hung, "this node's disk hangs"),
                    (core.is_removed_from_voters(), "this node is not a voter"),
                    (is_isolated, "no majority responds"),
                    (is_unreachable, "no broker can reach its controller listener. Check firewalls and DNS"),
                ];
                core.peers.set_resigned(reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason)));
                core.heartbeat_tick.notify_one();

                if core.peers.has_resigned() {
                    core.probe_voters();
                } else if !is_waiting_for_disk {
                    // This fails only if openraft has stopped.
                    let _ = core.raft().trigger().heartbeat().await;
                    if core.other_voters().iter().any(|voter| core.is_silent(voter)) {
                        core.spawn(send_keepalives_if_responsive(core.clone()));
                    }
                } else {
                    // openraft cannot send heartbeats while it waits for the disk, so prevent elections directly.
                    core.send_keepalives(KeepaliveTargets::AllFollowers);
                }
            }
            changed = metrics.changed(), if !is_leader => if changed.is_err() {
                let _ = raft_restarted.changed().await;
                metrics = core.raft().server_metrics();
            },
        }
    }
}

/// Sends keepalives to silent followers only if openraft responds, so that a hung leader cannot suppress elections.
async fn send_keepalives_if_responsive(core: Arc<ControllerCore>) {
    let raft = core.raft();
    tokio::select! {
        alive = raft.with_raft_state(|_| ()) => if alive.is_ok() {
            core.send_keepalives(KeepaliveTargets::SilentFollowers);
        },
        () = core.clock.sleep(core.election_timeout()) => {}
    }
}

/// Waits until a stopped openraft is running again, periodically trying to restart it.
async fn wait_for_restart(core: &Arc<ControllerCore>) {
    let mut raft_restarted = core.raft_restarted.subscribe();
    core.publish_leadership();

    loop {
        tokio::select! {
            _ = raft_restarted.changed() => return,
            () = core.clock.sleep(RESTART_RETRY_INTERVAL) => {
                let _proposal_guard = core.proposal_lock.lock().await;
                if let Err(error) = core.restart_raft().await {
                    tracing::warn!(%error, "the metadata quorum cannot continue yet");
                }
            }
        }
    }
}
