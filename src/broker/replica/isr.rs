//! The in-sync replicas and the high watermark of a partition: a state machine without I/O.
//!
//! [`LeaderState`] is a leader's view of its followers. Its inputs are appends, fetches, the time and controller
//! responses. Each returns an [`IsrUpdateOutcome`]: whether the high watermark advanced, and which ISR to request from
//! the controller.
//!
//! ```text
//!   the controller's ISR ──┬── fetch: a follower reached the high watermark ──▶ request: ISR + follower ──┐
//!            ▲             └── time: a follower was behind for too long ──────▶ request: ISR - follower ──┤
//!            └── response or metadata image: the next partition epoch ◀─────────────────────────────────────┘
//! ```
//! - **The high watermark** is the smallest stored offset in the *maximal* ISR: the in-sync replicas plus any that the
//!   leader has asked the controller to add. It never decreases. It does not advance while fewer than
//!   `min.insync.replicas` (capped at the replica count) are in sync. It also waits for a caught-up follower that is
//!   eligible to join the ISR. Otherwise a busy leader would be ahead of that follower at every fetch, and the follower
//!   could never join.
//! - **The replicated end** is the same, but also advances while too few replicas are in sync. Records before it are
//!   acknowledged to `acks=1` producers, so a follower must reach it to join the ISR.
//! - **A follower is caught up** while its fetch offset equals the leader's log end offset, so it stays in the ISR of
//!   an idle partition without fetching. A follower that reaches the log end offset seen at its previous fetch counts
//!   as caught up at the time of that fetch, so continuous appends do not evict it.
//! - **ISR changes** are requested one at a time. If the controller's error only means that the leader's metadata is
//!   stale, the change may have been applied, so the request stays pending until the next image. After any other error,
//!   the leader retries after a backoff.
//!
//! Except for the replicated end, these rules are Kafka's (its `Partition`). [`slowness`] adds a faster way out of the
//! ISR. Times come from a monotonic clock.

mod slowness;

use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset};
use strandline_metadata::plan::IsrMember;
use strandline_protocol::ErrorCode;

use self::slowness::FollowerLag;
pub use self::slowness::SLOWNESS_CHECK_INTERVAL;

/// The backoff after an ISR request was rejected or could not be sent.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Returns whether a broker may join the ISR: it is registered with this broker epoch, not fenced and not shutting
/// down.
pub(super) type IsrEligibilityFn<'a> = &'a dyn Fn(NodeId, i64) -> bool;

/// The state of a partition that this broker leads, according to the metadata image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LeaderAndIsr {
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) partition_epoch: i32,
    pub(super) replicas: Vec<NodeId>,
    pub(super) isr: Vec<NodeId>,
    pub(super) min_in_sync_replicas: i32,
}

/// The ends of the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEnds {
    pub(super) log_end: Offset,
    /// The limit of the high watermark. The leader has not stored the records after it yet.
    pub(super) committable_end: Offset,
}

/// The effects of an event.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use = "wake the requests that wait for the high watermark, and send the ISR request"]
pub(super) struct IsrUpdateOutcome {
    /// Whether the high watermark moved.
    pub(super) high_watermark_advanced: bool,
    /// The new replicated end, if it moved beyond the high watermark.
    pub(super) replicated_end: Option<Offset>,
    /// The ISR to request from the controller.
    pub(super) proposal: Option<IsrProposal>,
    /// Whether the low watermark (the smallest log start offset of all replicas) may have moved.
    pub(super) low_watermark_changed: bool,
}

/// The progress of an in-sync follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct InSyncFollower {
    pub(super) node: NodeId,
    pub(super) log_end: Offset,
    pub(super) last_caught_up: Option<Duration>,
}

/// An ISR that the leader requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IsrProposal {
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) partition_epoch: i32,
    /// The in-sync replicas with their broker epochs; -1 for the leader itself and for followers that did not send one.
    pub(super) isr: Vec<IsrMember>,
}

/// The partition's state at the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrState {
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch.
    pub partition_epoch: i32,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
}

/// The fields of a fetch request that describe the follower's state.
#[derive(Debug, Clone, Copy)]
pub(super) struct FollowerFetch {
    pub(super) node: NodeId,
    /// The follower's broker epoch, or -1 if the request has none.
    pub(super) broker_epoch: i64,
    /// The next offset that the follower needs.
    pub(super) offset: Offset,
    /// The follower's log start offset.
    pub(super) log_start: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LastFetch {
    leader_log_end: Offset,
    time: Duration,
}

/// The state of a follower. An offset is -1 if unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FollowerState {
    node: NodeId,
    log_end: Offset,
    log_start: Offset,
    last_fetch: Option<LastFetch>,
    last_caught_up: Option<Duration>,
    broker_epoch: Option<i64>,
    lag: FollowerLag,
}

impl FollowerState {
    fn new(node: NodeId, in_sync: bool, now: Duration) -> FollowerState {
        let last_caught_up = in_sync.then_some(now);
        FollowerState {
            node,
            log_end: -1,
            log_start: -1,
            last_fetch: None,
            last_caught_up,
            broker_epoch: None,
            lag: FollowerLag::default(),
        }
    }

    fn is_caught_up(&self, log_end: Offset, now: Duration, max_lag: Duration) -> bool {
        self.log_end == log_end || self.last_caught_up.is_some_and(|at| now.saturating_sub(at) <= max_lag)
    }
}

/// An ISR request that was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InFlightIsrProposal {
    proposal: IsrProposal,
    /// The replica that would join; `None` if the request removes replicas.
    joining_replica: Option<NodeId>,
    /// When to resend the request, after a failure with an unknown outcome.
    retry_at: Option<Duration>,
}

/// The state of a partition's replicas, as the leader knows it.
#[derive(Debug, Clone)]
pub(super) struct LeaderState {
    local_id: NodeId,
    leader_epoch: LeaderEpoch,
    partition_epoch: i32,
    /// The log end offset at the start of the leader epoch.
    epoch_start_offset: Offset,
    followers: Vec<FollowerState>,
    isr: Vec<NodeId>,
    pending_proposal: Option<InFlightIsrProposal>,
    /// Whether a response is pending, even if a newer image has made the request obsolete.
    awaiting_response: bool,
    /// No request is sent before this time.
    backoff_until: Duration,
    min_in_sync_replicas: i32,
    max_lag: Duration,
    log_end: Offset,
    committable_end: Offset,
    high_watermark: Offset,
    replicated_end: Offset,
    /// The latest time that was passed in.
    now: Duration,
}

impl LeaderState {
    /// Begins a leader epoch at the log end. `high_watermark` is the last known value.
    pub(super) fn new(
        local_id: NodeId,
        metadata: &LeaderAndIsr,
        high_watermark: Offset,
        ends: LogEnds,
        max_lag: Duration,
        now: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> (LeaderState, IsrUpdateOutcome) {
        let LogEnds { log_end, committable_end } = ends;
        let mut leadership = LeaderState {
            local_id,
            leader_epoch: metadata.leader_epoch,
            partition_epoch: metadata.partition_epoch,
            epoch_start_offset: log_end,
            followers: Vec::new(),
            isr: metadata.isr.clone(),
            pending_proposal: None,
            awaiting_response: false,
            backoff_until: Duration::ZERO,
            min_in_sync_replicas: metadata.min_in_sync_replicas,
            max_lag,
            log_end,
            committable_end,
            high_watermark,
            replicated_end: high_watermark,
            now,
        };

        leadership.update_followers(&metadata.replicas);
        let effects = leadership.advance_high_watermark(eligible);
        (leadership, effects)
    }

    /// Applies the state in a new image. Stale epochs are ignored.
    pub(super) fn apply_metadata(
        &mut self,
        metadata: &LeaderAndIsr,
        now: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> IsrUpdateOutcome {
        if metadata.leader_epoch < self.leader_epoch || metadata.partition_epoch < self.partition_epoch {
            return IsrUpdateOutcome::default();
        }

        self.now = self.now.max(now);
        let is_newer = metadata.partition_epoch > self.partition_epoch || metadata.leader_epoch > self.leader_epoch;
        self.min_in_sync_replicas = metadata.min_in_sync_replicas;

        if is_newer {
            // Stop holding the high watermark back for a replica that was removed from the ISR, whether it lagged or
            // its broker is gone. Clear its last fetch too, or writes would stall while it catches up.
            for follower in &mut self.followers {
                if self.isr.contains(&follower.node) && !metadata.isr.contains(&follower.node) {
                    follower.last_caught_up = None;
                    follower.last_fetch = None;
                }
            }

            self.isr.clone_from(&metadata.isr);
            self.partition_epoch = metadata.partition_epoch;
            self.pending_proposal = None;
            self.update_followers(&metadata.replicas);
        }

        if metadata.leader_epoch > self.leader_epoch {
            self.leader_epoch = metadata.leader_epoch;
            self.epoch_start_offset = self.log_end;
            for follower in &mut self.followers {
                let in_sync = metadata.isr.contains(&follower.node);
                // Another broker may have led in between without this broker noticing, and the follower may have
                // truncated its log since.
                follower.log_end = -1;
                follower.lag = FollowerLag::default();
                follower.last_caught_up = in_sync.then_some(self.now);
                follower.last_fetch = in_sync.then_some(LastFetch { leader_log_end: self.log_end, time: self.now });
            }
        }

        self.advance_high_watermark(eligible)
    }

    /// Matches the followers to the assigned `replicas`, preserving the progress of those that remain.
    fn update_followers(&mut self, replicas: &[NodeId]) {
        self.followers.retain(|follower| replicas.contains(&follower.node));
        for node in replicas.iter().filter(|node| **node != self.local_id) {
            if !self.followers.iter().any(|follower| follower.node == *node) {
                self.followers.push(FollowerState::new(*node, self.isr.contains(node), self.now));
            }
        }
    }

    /// Handles an append, or its storage. In-sync replicas that were at the old end count as caught up as of now.
    pub(super) fn handle_append(
        &mut self,
        ends: LogEnds,
        now: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> IsrUpdateOutcome {
        self.now = self.now.max(now);
        for follower in &mut self.followers {
            if follower.log_end == self.log_end && self.isr.contains(&follower.node) {
                follower.last_caught_up = Some(self.now);
            }
        }

        self.log_end = ends.log_end;
        self.committable_end = ends.committable_end;
        self.advance_high_watermark(eligible)
    }

    /// Returns whether this broker is the partition's only replica.
    pub(super) fn is_sole_replica(&self) -> bool {
        self.followers.is_empty()
    }

    /// Returns whether the controller's ISR contains `node`.
    pub(super) fn is_in_sync(&self, node: NodeId) -> bool {
        self.isr.contains(&node)
    }

    /// Handles a follower's fetch. Returns `None` if the broker is not a follower, or has restarted since.
    pub(super) fn handle_fetch(
        &mut self,
        fetch: FollowerFetch,
        now: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> Option<IsrUpdateOutcome> {
        self.now = self.now.max(now);
        let log_end = self.log_end;
        let follower = self.followers.iter_mut().find(|follower| follower.node == fetch.node)?;
        if follower.broker_epoch.is_some_and(|known_epoch| fetch.broker_epoch != -1 && known_epoch > fetch.broker_epoch)
        {
            return None;
        }

        // A follower that has reached the log end as of its previous fetch was caught up at that time. Otherwise,
        // continuous appends would evict a healthy follower.
        let last_caught_up = match follower.last_fetch {
            _ if fetch.offset >= log_end => Some(self.now),
            Some(previous) if fetch.offset >= previous.leader_log_end => Some(previous.time),
            _ => None,
        };
        follower.last_caught_up = follower.last_caught_up.max(last_caught_up);
        follower.last_fetch = Some(LastFetch { leader_log_end: log_end, time: self.now });
        follower.broker_epoch = Some(fetch.broker_epoch);

        let low_watermark_changed = follower.log_start != fetch.log_start;
        let log_end_changed = follower.log_end != fetch.offset;
        follower.log_end = fetch.offset;
        follower.log_start = fetch.log_start;

        let proposal = self.maybe_expand_isr(fetch.node, eligible).or_else(|| self.retry_proposal());
        let effects = if log_end_changed { self.advance_high_watermark(eligible) } else { IsrUpdateOutcome::default() };
        Some(IsrUpdateOutcome { proposal, low_watermark_changed, ..effects })
    }

    /// Proposes removing the followers that have lagged for longer than `max_lag`.
    pub(super) fn maybe_shrink_isr(
        &mut self,
        now: Duration,
        max_lag: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> IsrUpdateOutcome {
        self.now = self.now.max(now);
        self.max_lag = max_lag;

        let is_lagging = |follower: &&FollowerState| {
            self.isr.contains(&follower.node) && !follower.is_caught_up(self.log_end, self.now, self.max_lag)
        };
        let lagging: Vec<NodeId> = if self.may_propose() {
            self.followers.iter().filter(is_lagging).map(|follower| follower.node).collect()
        } else {
            Vec::new()
        };

        let proposal = if lagging.is_empty() {
            self.retry_proposal()
        } else {
            let remaining = self.isr.iter().copied().filter(|node| !lagging.contains(node)).collect();
            Some(self.propose(remaining, None))
        };
        IsrUpdateOutcome { proposal, ..self.advance_high_watermark(eligible) }
    }

    /// Handles the controller's response to the last request.
    pub(super) fn handle_isr_response(
        &mut self,
        response: Result<&IsrState, ErrorCode>,
        now: Duration,
        eligible: IsrEligibilityFn<'_>,
    ) -> IsrUpdateOutcome {
        self.now = self.now.max(now);
        self.awaiting_response = false;

        match response {
            Ok(state) if state.leader_epoch == self.leader_epoch && state.partition_epoch >= self.partition_epoch => {
                self.isr.clone_from(&state.isr);
                self.partition_epoch = state.partition_epoch;
                self.pending_proposal = None;
            }
            // The response is for another leader epoch, or older than the last image.
            Ok(_) => {}
            // The change was certainly not applied, so the proposal can be dropped.
            Err(ErrorCode::OPERATION_NOT_ATTEMPTED | ErrorCode::INELIGIBLE_REPLICA) => {
                self.pending_proposal = None;
                self.backoff_until = self.now + RETRY_BACKOFF;
            }
            // The leader's metadata is outdated. The next image shows whether the change was applied.
            Err(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::FENCED_LEADER_EPOCH
                | ErrorCode::INVALID_UPDATE_VERSION
                | ErrorCode::INVALID_REQUEST
                | ErrorCode::NEW_LEADER_ELECTED,
            ) => {}
            // The outcome is unknown, so a joining replica stays in the maximal ISR until a retry settles it.
            Err(_) => {
                if let Some(pending_proposal) = &mut self.pending_proposal {
                    pending_proposal.retry_at = Some(self.now + RETRY_BACKOFF);
                }
            }
        }

        self.advance_high_watermark(eligible)
    }

    /// Proposes adding `node` to the ISR if it has caught up.
    fn maybe_expand_isr(&mut self, node: NodeId, eligible: IsrEligibilityFn<'_>) -> Option<IsrProposal> {
        let follower = self.followers.iter().find(|follower| follower.node == node)?;
        // A new leader's high watermark may be stale, so any record before its epoch may already be committed.
        let has_acknowledged_records =
            follower.log_end >= self.replicated_end && follower.log_end >= self.epoch_start_offset;
        if !has_acknowledged_records || self.isr.contains(&node) || !self.may_propose() || !may_join(follower, eligible)
        {
            return None;
        }

        let isr = self.isr.iter().copied().chain([node]).collect();
        Some(self.propose(isr, Some(node)))
    }

    fn may_propose(&self) -> bool {
        self.pending_proposal.is_none() && !self.awaiting_response && self.now >= self.backoff_until
    }

    /// Records an ISR change as in flight, and returns it with each replica's broker epoch (-1 if unknown).
    fn propose(&mut self, isr: Vec<NodeId>, joining_replica: Option<NodeId>) -> IsrProposal {
        debug_assert!(self.may_propose(), "ISR changes are proposed one at a time");
        debug_assert!(joining_replica.is_none_or(|node| !self.is_in_sync(node)), "the replica is already in the ISR");

        let broker_epoch_of = |node: &NodeId| {
            let follower = self.followers.iter().find(|follower| follower.node == *node);
            follower.and_then(|follower| follower.broker_epoch).unwrap_or(-1)
        };
        let proposal = IsrProposal {
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            isr: isr.iter().map(|node| IsrMember { id: *node, broker_epoch: broker_epoch_of(node) }).collect(),
        };

        self.pending_proposal =
            Some(InFlightIsrProposal { proposal: proposal.clone(), joining_replica, retry_at: None });
        self.awaiting_response = true;
        proposal
    }

    /// Returns the pending proposal for resending, if its outcome was unknown and its backoff has elapsed.
    fn retry_proposal(&mut self) -> Option<IsrProposal> {
        let pending_proposal = self.pending_proposal.as_mut()?;
        pending_proposal.retry_at.take_if(|retry_at| *retry_at <= self.now)?;
        self.awaiting_response = true;
        Some(pending_proposal.proposal.clone())
    }

    /// Advances the replicated end and the high watermark as far as possible.
    fn advance_high_watermark(&mut self, eligible: IsrEligibilityFn<'_>) -> IsrUpdateOutcome {
        debug_assert!(!self.is_follower(self.local_id), "the leader is not its own follower");
        // Also wait for followers that are joining the ISR. Otherwise, a busy leader would always be ahead of them.
        let mut min_log_end = self.committable_end;
        for follower in &self.followers {
            if follower.log_end < min_log_end
                && (self.is_in_maximal_isr(follower.node) || self.is_about_to_join(follower, eligible))
            {
                min_log_end = follower.log_end;
            }
        }

        let replicated_end = (min_log_end > self.replicated_end).then_some(min_log_end);
        self.replicated_end = self.replicated_end.max(min_log_end);
        // Records count as committed only while at least `min.insync.replicas` are in sync.
        if self.is_under_min_isr() {
            return IsrUpdateOutcome { replicated_end, ..IsrUpdateOutcome::default() };
        }

        let high_watermark_advanced = min_log_end > self.high_watermark;
        if high_watermark_advanced {
            self.high_watermark = min_log_end;
        }
        IsrUpdateOutcome { high_watermark_advanced, ..IsrUpdateOutcome::default() }
    }

    /// Returns whether a follower that is not in sync is about to join the ISR.
    fn is_about_to_join(&self, follower: &FollowerState, eligible: IsrEligibilityFn<'_>) -> bool {
        follower.is_caught_up(self.log_end, self.now, self.max_lag) && may_join(follower, eligible)
    }

    /// Returns whether `node` is in the maximal ISR.
    fn is_in_maximal_isr(&self, node: NodeId) -> bool {
        self.isr.contains(&node)
            || self.pending_proposal.as_ref().is_some_and(|pending| pending.joining_replica == Some(node))
    }

    /// Returns `min.insync.replicas`, capped at the number of replicas.
    pub(super) fn effective_min_isr(&self) -> usize {
        usize::try_from(self.min_in_sync_replicas).unwrap_or(0).min(self.followers.len() + 1)
    }

    fn is_under_min_isr(&self) -> bool {
        self.isr.len() < self.effective_min_isr()
    }

    /// Returns whether the records before `end` are committed. The high watermark cannot advance while too few replicas
    /// are in sync, so it then suffices that all `successors` have the records.
    pub(super) fn has_replicated(&self, end: Offset, successors: &[NodeId]) -> bool {
        let is_behind = |follower: &FollowerState| successors.contains(&follower.node) && follower.log_end < end;
        self.high_watermark >= end || self.is_under_min_isr() && !self.followers.iter().any(is_behind)
    }

    /// Returns the size of the controller's ISR.
    pub(super) fn isr_size(&self) -> usize {
        self.isr.len()
    }

    /// Returns the size of the maximal ISR.
    pub(super) fn maximal_isr_size(&self) -> usize {
        self.isr.len()
            + usize::from(self.pending_proposal.as_ref().is_some_and(|pending| pending.joining_replica.is_some()))
    }

    /// Returns the controller's ISR.
    pub(super) fn isr(&self) -> &[NodeId] {
        &self.isr
    }

    pub(super) fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    pub(super) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the offset before which all in-sync replicas have stored the records, however few they are.
    pub(super) fn replicated_end(&self) -> Offset {
        self.replicated_end
    }

    /// Returns the log end offset at the start of the leader epoch.
    pub(super) fn epoch_start_offset(&self) -> Offset {
        self.epoch_start_offset
    }

    pub(super) fn set_min_in_sync_replicas(&mut self, min: i32, eligible: IsrEligibilityFn<'_>) -> IsrUpdateOutcome {
        self.min_in_sync_replicas = min;
        self.advance_high_watermark(eligible)
    }

    /// Returns whether `node` is a follower.
    pub(super) fn is_follower(&self, node: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.node == node)
    }

    /// Returns the in-sync followers whose log contains `offset`.
    pub(super) fn in_sync_followers_with(&self, offset: Offset) -> impl Iterator<Item = InSyncFollower> {
        let contains_offset = move |follower: &&FollowerState| {
            self.isr.contains(&follower.node) && (follower.log_start.max(0)..=follower.log_end).contains(&offset)
        };
        self.followers.iter().filter(contains_offset).map(|follower| InSyncFollower {
            node: follower.node,
            log_end: follower.log_end,
            last_caught_up: follower.last_caught_up,
        })
    }

    /// Returns the minimum of `log_start` and the log start offsets of the live followers.
    pub(super) fn low_watermark(&self, log_start: Offset, is_live: impl Fn(NodeId) -> bool) -> Offset {
        let followers = self.followers.iter().filter(|follower| is_live(follower.node));
        followers.map(|follower| follower.log_start).fold(log_start, Offset::min)
    }
}

/// Returns whether `follower` is eligible for the ISR. Its broker epoch is unknown until its first fetch.
fn may_join(follower: &FollowerState, eligible: IsrEligibilityFn<'_>) -> bool {
    follower.broker_epoch.is_some_and(|epoch| eligible(follower.node, epoch))
}

#[cfg(test)]
impl LogEnds {
    /// Returns the ends of a log whose records are all stored.
    fn stored(log_end: Offset) -> LogEnds {
        LogEnds { log_end, committable_end: log_end }
    }
}

#[cfg(test)]
mod tests;
