//! Prevents a stale voter, which may have lost entries that it acknowledged, from electing a leader without those
//! entries.
//!
//! A node is stale after a rollback (`generations`), a repair (`repair`) or the loss of its vote, until it has caught
//! up with a leader.
//!
//! | State | The node votes |
//! |---|---|
//! | restarted, and still asking the other voters | for nobody |
//! | stale | for nobody |
//! | stale, and all other voters responded | for a log as up to date as theirs, so a restored cluster can start |
//! | stale, and an operator has created [`FORCE_VOTE`] | likewise, but ignores the voters that do not respond |

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use strandline_log::StorageError;
use strandline_log::fs::{FileSystem, FsyncMode, remove_if_exists};
use strandline_protocol::messages::quorum_vote::QuorumGeneration;
use tokio::sync::Notify;

use super::ControllerCore;
use super::error::ControllerError;
use super::generations::VoterGenerations;
use super::journal::MetadataLog;
use super::network::HelloIntent;
use super::storage::SharedMetadataLog;
use super::types::{LogId, MetadataProposal, QuorumNode};

/// The file that an operator creates to accept losing any entries held only by unreachable voters.
pub(super) const FORCE_VOTE: &str = "force-vote";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Which candidates a node may vote for, including itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum VoteGrantPolicy {
    #[default]
    Abstain,
    /// Candidates whose log is at least as up to date as this entry.
    Require(Option<LogId>),
}

impl VoteGrantPolicy {
    pub(super) fn allows(self, last: Option<LogId>) -> bool {
        matches!(self, VoteGrantPolicy::Require(required) if last >= required)
    }
}

/// Tracks whether this node is stale, and the resulting voting policy.
#[derive(Debug, Default)]
pub(super) struct StaleVoterDetector {
    state: Mutex<StaleVoterDetectorState>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct StaleVoterDetectorState {
    generations: VoterGenerations,
    has_asked_peers: bool,
    policy_if_stale: VoteGrantPolicy,
}

impl StaleVoterDetector {
    /// A node that `is_new` does not wait for its peers, because it has acknowledged nothing.
    pub(super) fn new(generations: VoterGenerations, is_new: bool) -> StaleVoterDetector {
        let state =
            StaleVoterDetectorState { generations, has_asked_peers: is_new, policy_if_stale: VoteGrantPolicy::Abstain };
        StaleVoterDetector { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(super) fn is_stale(&self) -> bool {
        self.state.lock().generations.is_stale()
    }

    pub(super) fn policy(&self) -> VoteGrantPolicy {
        let state = self.state.lock();
        match (state.generations.is_stale(), state.has_asked_peers) {
            (true, _) => state.policy_if_stale,
            (false, true) => VoteGrantPolicy::Require(None),
            (false, false) => VoteGrantPolicy::Abstain,
        }
    }

    pub(super) fn to_message(&self) -> Vec<QuorumGeneration> {
        self.state.lock().generations.to_message()
    }

    /// Merges the generations reported by a peer.
    pub(super) fn merge(&self, reported: &[QuorumGeneration]) {
        let mut state = self.state.lock();
        let was_stale = state.generations.is_stale();
        if state.generations.merge(reported) {
            self.changed.notify_one();
        }
        let is_stale = state.generations.is_stale();
        drop(state);

        if is_stale && !was_stale {
            tracing::error!(
                "a peer knows a later run of this node: its data directory was restored from an old copy, or has lost files"
            );
        }
    }
}

/// Reads the generations at startup.
pub(super) fn load(
    fs: &dyn FileSystem,
    journal: &MetadataLog,
    us: &QuorumNode,
) -> Result<VoterGenerations, ControllerError> {
    let dir = journal.dir();
    let mut generations = VoterGenerations::read(fs, &dir, us)?;
    if journal.has_lost_vote()? {
        tracing::error!("{} is missing: this node has lost its vote", dir.join(super::vote::FILE).display());
        generations.mark_stale();
        generations.write(fs, &dir, FsyncMode::Synced)?;
    }
    Ok(generations)
}

/// Exchanges and persists voter generations until the controller stops. `saved` is the state currently on disk.
pub(super) async fn watch(core: Arc<ControllerCore>, mut saved: VoterGenerations) {
    let detector = &core.peers.staleness;
    let mut applied = core.state.last_applied.subscribe();

    // `is_only_voter` also waits until openraft has published the voters.
    if !core.is_only_voter().await && detector.policy() == VoteGrantPolicy::Abstain {
        core.poll_voters(core.other_voters()).await;
    }
    detector.state.lock().has_asked_peers = true;

    let mut has_advanced = false;
    let mut was_stale = false;
    let mut has_failed = false;
    // The voters that do not know this node's generation yet.
    let mut uninformed_voters = Vec::new();
    loop {
        let is_stale = detector.is_stale();
        if is_stale != std::mem::replace(&mut was_stale, is_stale) {
            core.log_staleness(is_stale);
        }

        let has_fellow_voters = core.voter(core.node.id).is_some() && !core.is_sole_voter();
        // A voter increments its generation once per run, so that peers can detect a rollback of its data directory. A
        // stale node increments it to become current again. Both must catch up with the leader first.
        let must_advance = is_stale || has_fellow_voters && !has_advanced;
        let advances = must_advance && core.is_caught_up();
        let result = core.save_generations(&mut saved, advances).await;
        if !has_failed && let Err(error) = &result {
            tracing::warn!(%error, "could not save the voter generations");
        }
        has_failed = result.is_err();

        if advances && !has_failed {
            has_advanced = true;
            uninformed_voters = core.other_voters();
            continue;
        }
        if is_stale {
            core.request_entries();
            let policy = core.policy_while_stale().await;
            detector.state.lock().policy_if_stale = policy;
        }
        uninformed_voters.retain(|voter| core.is_voter(voter.id, voter.directory_id));
        uninformed_voters = core.poll_voters(uninformed_voters).await.silent_voters;

        let must_retry = must_advance || has_failed || !uninformed_voters.is_empty();
        tokio::select! {
            biased;
            () = detector.changed.notified() => {}
            _ = applied.changed(), if !has_advanced && !is_stale && !has_failed => {}
            () = async { core.clock.sleep(RETRY_INTERVAL).await }, if must_retry => {}
        }
    }
}

/// The combined result of polling the voters.
#[derive(Default)]
struct VoterLogEndResponses {
    /// The last entry of the most up-to-date log among the responses.
    last_log_id: Option<LogId>,
    silent_voters: Vec<QuorumNode>,
}

impl ControllerCore {
    /// Exchanges generations with `voters`, and collects their log positions.
    async fn poll_voters(&self, voters: Vec<QuorumNode>) -> VoterLogEndResponses {
        let requests = voters.into_iter().map(|voter| async move {
            let state = tokio::select! {
                biased;
                state = self.peers.poll_voter(&voter) => state,
                () = self.clock.sleep(self.timeouts.response) => None,
            };
            (voter, state)
        });

        let mut poll = VoterLogEndResponses::default();
        for (voter, state) in join_all(requests).await {
            match state {
                Some(state) => poll.last_log_id = poll.last_log_id.max(state.last_log_id),
                None => poll.silent_voters.push(voter),
            }
        }
        poll
    }

    /// Decides how this node votes while it may have lost entries. It abstains until all other voters have reported
    /// their log ends, or an operator has created the `FORCE_VOTE` file. It then supports only candidates that have
    /// reached the latest reported entry.
    async fn policy_while_stale(&self) -> VoteGrantPolicy {
        let mut voters = self.other_voters();
        if voters.is_empty() {
            voters.extend(self.voters.iter().filter(|voter| voter.id != self.node.id).cloned());
        }
        let knows_voters = !voters.is_empty();
        let poll = self.poll_voters(voters).await;

        let force_vote = self.store.run_blocking(|store| Ok(store.fs.stat(&store.dir.join(FORCE_VOTE)))).await;
        let is_forced = matches!(force_vote, Ok(Ok(Some(_))));
        if is_forced || knows_voters && poll.silent_voters.is_empty() {
            return VoteGrantPolicy::Require(poll.last_log_id);
        }
        VoteGrantPolicy::Abstain
    }

    /// Persists the generations if they differ from `saved`. If `advances` is set, first increments this node's
    /// generation.
    async fn save_generations(&self, saved: &mut VoterGenerations, advances: bool) -> Result<(), ControllerError> {
        let mut generations = self.peers.staleness.state.lock().generations.clone();
        let ends_staleness = advances && generations.is_stale();
        if advances {
            generations.advance();
        }
        if generations == *saved {
            return Ok(());
        }

        let write = move |store: &SharedMetadataLog| {
            if ends_staleness {
                let path = store.dir.join(FORCE_VOTE);
                remove_if_exists(store.fs.as_ref(), &path).map_err(StorageError::io("removing", &path))?;
            }
            let durability = if store.sync_writes { FsyncMode::Synced } else { FsyncMode::Lazy };
            generations.write(store.fs.as_ref(), &store.dir, durability)?;
            Ok(generations)
        };
        *saved = self.store.run_blocking(write).await?;

        if advances {
            let mut state = self.peers.staleness.state.lock();
            // Keep any generations that peers reported during the write.
            let reported = std::mem::replace(&mut state.generations, saved.clone()).to_message();
            state.generations.merge(&reported);
            state.policy_if_stale = VoteGrantPolicy::Abstain;
        }
        Ok(())
    }

    /// Tells the leader that this node is stale, to which it responds with [`ControllerCore::append_no_op`].
    fn request_entries(self: &Arc<Self>) {
        let Some(leader) = self.leadership.borrow().leader.clone() else { return };
        let core = self.clone();
        self.spawn_request(async move { _ = core.peers.hello(&leader, HelloIntent::Query).await });
    }

    /// Appends an empty entry, because openraft only notices that a follower's log has shrunk when it sends entries.
    pub(super) fn append_no_op(self: &Arc<Self>) {
        // Term 0 never matches the leader's term, so this proposal is written as a no-op.
        let proposal = MetadataProposal { term: 0, records: Arc::from([]), batch: bytes::Bytes::new() };
        let raft = self.raft();
        self.spawn_request(async move { _ = raft.client_write_ff(proposal).await });
    }

    fn log_staleness(&self, is_stale: bool) {
        if !is_stale {
            return tracing::info!(node = self.node.id, "the metadata log has caught up with the quorum");
        }
        tracing::warn!(
            node = self.node.id,
            "this node may lack committed metadata, so it does not vote until it has caught up or all voters respond. \
             If a voter is permanently lost and no leader is elected, create the file {} to continue without the \
             changes that only that voter had",
            self.store.dir.join(FORCE_VOTE).display()
        );
    }
}
