//! The controller: stores and replicates the cluster metadata with Raft.
//!
//! [`Controller::propose`] is the only way to change the metadata image. The caller's records are replicated as one
//! entry of `__cluster_metadata-0`, a batch in Kafka's format. Every node applies the entry once a majority of the
//! voters has persisted it, so changes are atomic and an image is never ahead of its log. A single-node quorum runs the
//! same code, and elects itself at startup.
//!
//! | Topic | Modules |
//! |---|---|
//! | Raft entries, and why a change computed from a stale image is never applied | `types`, `batches` |
//! | storage of entries, snapshots and votes; crash recovery | `journal`, `snapshot`, `vote`, `control` |
//! | the openraft storage adapters | `storage`, `state_machine` |
//! | communication between controllers | [`network`], `transport`, `wire`, `handlers` |
//! | opening the log and choosing the address at startup | `startup` |
//! | leader election | `election`, `host_load` |
//! | leader activation and resignation | `leadership`, `reachability` |
//! | quorum contact and metadata age | `contact` |
//! | takeover of Apache Kafka's metadata | `from_kafka` |
//! | voters and observers | `membership` |
//! | creating and joining a cluster | `bootstrap`, `joining` |
//! | replication to broker-only nodes | `discovery`, `fetching`, `relay` |
//! | split-brain detection | `identity` |
//! | recovery from disk write failures | `restart` |
//! | detection and repair of corrupt files | `verify`, `committed`, `repair` |
//! | detection of voters restored from an old copy | `generations`, `staleness` |
//! | debug checks on code that holds the image lock | `read_guard` |
//!
//! Quorum timeouts use the dialer's clock, except inside openraft, which uses tokio's time. A simulation pauses tokio's
//! time and passes a clock that follows it. Record and snapshot timestamps come from a separate clock.
//!
//! This crate is independent of the code that proposes changes.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod batches;
mod bootstrap;
mod committed;
mod contact;
mod control;
mod discovery;
mod election;
mod error;
mod fetching;
mod from_kafka;
mod generations;
mod handlers;
mod host_load;
mod identity;
mod joining;
mod journal;
mod leadership;
mod membership;
mod network;
mod options;
mod reachability;
#[cfg(debug_assertions)]
mod read_guard;
mod relay;
mod repair;
mod replay;
mod restart;
mod runtime;
pub mod sessions;
mod snapshot;
mod staleness;
mod startup;
mod state_machine;
mod storage;
#[cfg(test)]
mod tests;
mod transport;
mod types;
mod verify;
mod vote;
mod wire;

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::Config;
use openraft::error::{ClientWriteError, Fatal};
use openraft::raft::ClientWriteResponse;
use parking_lot::{Mutex, RwLock};
use strandline_common::blocking::in_place;
use strandline_common::clock::SharedClock;
use strandline_common::disk_health::DiskMonitor;
use strandline_common::ids::{NodeId, Offset, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_common::supervisor::Supervisor;
use strandline_log::LogDir;
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::ErrorCode;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use contact::LeaderContactState;
use generations::VoterGenerations;
use identity::QuorumIdentity;
use joining::QuorumJoinState;
use network::QuorumPeers;
use reachability::LeaderReachability;
use staleness::StaleVoterDetector;
use startup::ControllerStartup;
use state_machine::AppliedMetadataState;
use storage::SharedMetadataLog;
use types::{MetadataProposal, Raft, RaftApplyOutcome};

pub use bootstrap::{format_dir, has_lost_metadata, metadata_dir, read_metadata, write_metadata};
pub use contact::{QuorumContactTracker, VoterContact};
pub use error::ControllerError;
pub use leadership::QuorumLeadership;
pub use membership::{QuorumReplicaStatus, QuorumStatus};
pub use options::{ControllerOptions, QuorumTimeouts, SnapshotThresholds};
pub use replay::{peek_metadata, replay_metadata};
pub use state_machine::MetadataUpdate;
pub use types::QuorumNode;
pub use verify::verify_metadata;

/// A handle to the cluster metadata, its log, and this node's membership in the quorum.
#[derive(Debug)]
pub struct Controller {
    core: Arc<ControllerCore>,
}

/// A request from a remote leader.
#[derive(Debug, Clone, Copy)]
struct LeaderContact {
    id: NodeId,
    /// On the monotonic clock.
    received_at: Duration,
}

/// The last remote leader to contact this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    /// The leader's ID.
    pub id: NodeId,
    /// The time since that contact.
    pub silence: Duration,
}

/// What determines the directory names of a topic's partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicLayout {
    /// The topic's name.
    pub name: String,
    /// The number of partitions.
    pub partition_count: usize,
}

/// The state that the controller's tasks share.
struct ControllerCore {
    node: QuorumNode,
    voters: Vec<QuorumNode>,
    /// Replaced when openraft is restarted after a disk failure (`restart`).
    raft: RwLock<Raft>,
    /// Notified after each restart.
    raft_restarted: watch::Sender<()>,
    config: Arc<Config>,
    clock: SharedClock,
    state: Arc<AppliedMetadataState>,
    store: Arc<SharedMetadataLog>,
    peers: Arc<QuorumPeers>,
    timeouts: QuorumTimeouts,
    leadership: watch::Sender<QuorumLeadership>,
    cluster_id: Option<String>,
    join_state: QuorumJoinState,
    identity: QuorumIdentity,
    /// Whether the metadata log was empty at startup, and no backup was restored.
    started_empty: bool,
    /// Notified at each heartbeat interval while this node leads other nodes, so that its tasks share one timer.
    heartbeat_tick: Notify,
    /// Notified when this node has accepted a request from a leader or candidate.
    contact_signal: Notify,
    /// The time of the last such request.
    last_contact: Mutex<Duration>,
    /// The last request from a remote leader.
    last_leader_contact: Mutex<Option<LeaderContact>>,
    /// How current this node's view of the quorum is.
    leader_contact: Mutex<LeaderContactState>,
    reachability: Mutex<LeaderReachability>,
    /// The last rejection reason for each sender, used to avoid repeated warnings.
    last_rejections: Mutex<HashMap<NodeId, &'static str>>,
    /// Serializes changes. Held while a change is computed, replicated and applied, or until this leader's term ends.
    proposal_lock: Arc<tokio::sync::Mutex<()>>,
    /// Locked during a membership change, because openraft rejects a second one at the same time.
    membership_lock: tokio::sync::Mutex<()>,
    tasks: Shutdown,
    /// The initial records of a new cluster, until they are written.
    bootstrap_records: Mutex<Option<Vec<MetadataRecord>>>,
}

/// The type-erased value that a `decide` callback returns to its caller.
type BoxedControllerResponse = Box<dyn std::any::Any + Send>;
/// A `decide` callback: computes the caller's response and the records to commit from the current image.
type ControllerWriteOperation =
    Box<dyn FnOnce(&MetadataImage) -> Result<(BoxedControllerResponse, Vec<MetadataRecord>), ApiError> + Send>;

impl Controller {
    /// Starts this node's controller from the files in `dir`. A new cluster is initialized with the `bootstrap`
    /// records.
    ///
    /// If this node is the only voter, is not stale, and has no other nodes configured, it is the leader with a
    /// complete image when this returns. Otherwise it resumes from the last snapshot and follows
    /// [`Controller::leader`].
    ///
    /// # Errors
    /// The log, a snapshot or the vote cannot be read, or is damaged and no peer has a copy.
    pub async fn start(
        dir: &LogDir,
        options: ControllerOptions,
        bootstrap: impl FnOnce() -> Vec<MetadataRecord> + Send,
    ) -> Result<Arc<Controller>, ControllerError> {
        Controller::start_boxed(dir, options, Box::new(bootstrap)).await
    }

    /// The non-generic body of [`Controller::start`], so that openraft is only monomorphized in this crate.
    fn start_boxed<'a>(
        dir: &'a LogDir,
        options: ControllerOptions,
        bootstrap: Box<dyn FnOnce() -> Vec<MetadataRecord> + Send + 'a>,
    ) -> BoxFuture<'a, Result<Arc<Controller>, ControllerError>> {
        Box::pin(async move {
            let mut startup = ControllerStartup::new(options);
            let (journal, mut restored) = startup.open_log(dir).await?;
            let fs = dir.file_cache().fs().clone();
            let generations = in_place(|| staleness::load(fs.as_ref(), &journal, &startup.options.node))?;
            startup.adopt_stored_identity(&mut restored);

            let is_new = journal.is_pristine() && !generations.is_stale();
            let peers = Arc::new(startup.peers(StaleVoterDetector::new(generations.clone(), is_new)));
            let ControllerStartup { options, bootstrap_servers, timer_clock, .. } = startup;
            let ControllerOptions { node, cluster_id, voters, wants_vote, clock, sync_writes, disk, timeouts, .. } =
                options;

            let is_initial_voter = voters.iter().any(|voter| voter.id == node.id);
            let restored_records = std::mem::take(&mut restored.bootstrap_records);
            let has_restored_topics = restored_records.iter().any(|record| matches!(record, MetadataRecord::Topic(_)));
            let bootstrap = || bootstrap().into_iter().chain(restored_records).collect();

            let tasks = Shutdown::new();
            let store =
                Arc::new(SharedMetadataLog::new(fs, journal, clock, sync_writes, disk, tasks.clone(), voters.clone()));
            let state = Arc::new(AppliedMetadataState::new(restored));

            let is_sole_voter = is_initial_voter && voters.len() == 1;
            let config = timeouts.openraft(is_sole_voter)?;
            let raft = restart::start_raft(node.id, &config, &timeouts, &peers, &store, &state).await?;

            let core = Arc::new(ControllerCore {
                leadership: watch::Sender::new(QuorumLeadership::default()),
                cluster_id,
                identity: QuorumIdentity::new(&node, voters.iter().chain(&bootstrap_servers).cloned(), !is_new),
                started_empty: is_new && !has_restored_topics,
                join_state: QuorumJoinState::new(bootstrap_servers, wants_vote, is_new && is_initial_voter),
                heartbeat_tick: Notify::new(),
                contact_signal: Notify::new(),
                last_contact: Mutex::default(),
                last_leader_contact: Mutex::default(),
                leader_contact: Mutex::new(LeaderContactState::new(timer_clock.monotonic())),
                reachability: Mutex::default(),
                last_rejections: Mutex::default(),
                bootstrap_records: Mutex::new(is_initial_voter.then(bootstrap)),
                proposal_lock: Arc::default(),
                membership_lock: tokio::sync::Mutex::default(),
                node,
                voters,
                raft: RwLock::new(raft),
                raft_restarted: watch::Sender::new(()),
                config,
                clock: timer_clock,
                state,
                store,
                peers,
                timeouts,
                tasks,
            });

            Controller::launch(core, generations, is_new && is_initial_voter).await
        })
    }

    /// Spawns the controller's tasks, and elects this node if it is the only voter. `may_create_cluster` is set for an
    /// initial voter with an empty log.
    async fn launch(
        core: Arc<ControllerCore>,
        generations: VoterGenerations,
        may_create_cluster: bool,
    ) -> Result<Arc<Controller>, ControllerError> {
        core.spawn(leadership::watch_quorum(core.clone()));
        core.spawn(leadership::send_heartbeats(core.clone()));
        core.spawn(election::run_election_timer(core.clone()));
        core.spawn(host_load::measure(core.clone()));
        if !core.peers.fetches_log {
            core.spawn(joining::join(core.clone()));
        }
        core.spawn(staleness::watch(core.clone(), generations));

        if may_create_cluster {
            core.bootstrap_quorum().await?;
        }
        core.elect_sole_voter().await?;
        core.bootstrap().await.map_err(|refusal| quorum_stopped_error(&core.store, &refusal))?;
        core.publish_leadership();
        core.spawn(identity::watch(core.clone()));

        let controller = Arc::new(Controller { core: core.clone() });
        if core.peers.fetches_log {
            core.spawn(fetching::follow_leaders(core.clone(), Arc::downgrade(&controller)));
        }
        Ok(controller)
    }

    /// Calls `reader` with the image that this node has applied. `reader` must be quick, because it blocks changes.
    pub fn read<R>(&self, reader: impl FnOnce(&MetadataImage) -> R) -> R {
        #[cfg(debug_assertions)]
        let _reading = read_guard::MetadataImageReadGuard::begin();
        reader(&self.core.state.image.read())
    }

    /// Returns the supervisor of the controller's tasks, which the rest of the node shares.
    pub fn supervisor(&self) -> &Supervisor {
        self.core.tasks.supervisor()
    }

    /// Returns the offset of the last record in the image; -1 if there is none.
    pub fn last_applied(&self) -> Offset {
        self.core.state.end() - 1
    }

    /// Commits the records that `decide` returns, and waits until this node has applied them.
    ///
    /// `decide` is called with the latest image. Its change is applied at most once, even if the caller stops waiting.
    ///
    /// # Errors
    /// Any error from `decide`, or UNKNOWN_SERVER_ERROR if it panics. NOT_CONTROLLER if this node is not the leader, or
    /// loses leadership during the write, in which case the next leader determines whether the change is applied.
    /// REQUEST_TIMED_OUT if no majority responds in time, with the same uncertainty. KAFKA_STORAGE_ERROR if the records
    /// cannot be encoded as one batch, or this node's log cannot be written.
    pub async fn propose<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let decide = |image: &MetadataImage| {
            decide(image).map(|(answer, records)| (Box::new(answer) as BoxedControllerResponse, records))
        };
        let answer = self.propose_any(Box::new(decide)).await?;
        Ok(*answer.downcast().unwrap_or_else(|_| unreachable!("`decide` returned the answer")))
    }

    /// The type-erased body of [`Controller::propose`], so that it is only compiled once.
    fn propose_any(
        &self,
        decide: ControllerWriteOperation,
    ) -> BoxFuture<'_, Result<BoxedControllerResponse, ApiError>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            let core = self.core.clone();
            // A separate task survives cancellation of the caller. Otherwise the next change could be computed from an
            // image that lacks this one.
            self.core.spawn(async move {
                // `decide` handles client input. If a panic in it stopped the node, the client's retries would stop
                // every controller.
                let decide = |image: &MetadataImage| {
                    let panicked =
                        || ApiError::new(ErrorCode::UNKNOWN_SERVER_ERROR, "internal error: see the controller's log");
                    core.tasks.supervisor().isolate_call(|| decide(image)).ok_or_else(panicked)?
                };
                let result = core.commit_change(decide).await;
                let _ = sender.send(result);
            });

            tokio::select! {
                result = receiver => {
                    result.unwrap_or_else(|_| Err(ApiError::new(ErrorCode::NOT_CONTROLLER, "the controller is stopping")))
                }
                // A single node waits for no peers, so it needs no timeout.
                () = async { self.core.clock.sleep(self.core.timeouts.request).await }, if self.core.has_others() => {
                    let message = "the controllers did not confirm the change in time: it may still take effect";
                    Err(ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message))
                }
            }
        })
    }

    /// Returns the monitor of this node's disk.
    pub fn disk(&self) -> &Arc<DiskMonitor> {
        &self.core.store.disk
    }

    /// Returns whether the quorum is waiting for a write to this node's metadata log.
    pub fn is_waiting_for_disk(&self) -> bool {
        self.core.store.is_raft_waiting.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Subscribes to changes of the quorum's leader and term.
    pub fn leader(&self) -> watch::Receiver<QuorumLeadership> {
        self.core.leadership.subscribe()
    }

    /// Returns the last remote leader to contact this node since the previous call. If this node is the leader, that
    /// node is its predecessor.
    pub fn take_predecessor(&self) -> Option<Predecessor> {
        let last = self.core.last_leader_contact.lock().take();
        last.map(|LeaderContact { id, received_at }| Predecessor {
            id,
            silence: self.core.clock.monotonic().saturating_sub(received_at),
        })
    }

    /// Returns whether this node has applied the topic's deletion since startup.
    pub fn has_deleted(&self, topic_id: Uuid) -> bool {
        self.core.state.deleted_topics.lock().contains_key(&topic_id)
    }

    /// Returns the name and partition count of a topic that exists, or that [`Controller::has_deleted`].
    pub fn topic_layout(&self, topic_id: Uuid) -> Option<TopicLayout> {
        let current = self.read(|image| {
            image
                .topic_by_id(topic_id)
                .map(|topic| TopicLayout { name: topic.name.clone(), partition_count: topic.partitions.len() })
        });
        current.or_else(|| self.core.state.deleted_topics.lock().get(&topic_id).cloned())
    }

    /// Subscribes to all records applied after this call. The first message is [`MetadataUpdate::Snapshot`], which
    /// tells the subscriber to read the whole image.
    pub fn subscribe(&self) -> mpsc::UnboundedReceiver<MetadataUpdate> {
        self.core.state.subscribe()
    }

    /// Triggers a snapshot if there are new records and the age or size threshold has been reached.
    pub fn snapshot_if_due(&self) {
        let core = &self.core;
        if core.store.journal.lock().snapshot_due(core.state.end(), core.store.clock.now()) {
            core.state.snapshot_due.notify_one();
        }
    }

    /// Stops this node's controller, then syncs and closes the log.
    ///
    /// # Errors
    /// The log could not be synced or closed.
    pub fn close(&self) -> BoxFuture<'_, Result<(), ControllerError>> {
        Box::pin(async move {
            self.kill().await;
            self.core.store.run_final_job(|store| store.journal.lock().close()).await
        })
    }

    /// Stops this node's controller as a crash would, without syncing or closing anything. Only data already written to
    /// the OS survives.
    pub fn kill(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.core.tasks.begin();
            // If a task panicked, this was already logged.
            let _ = self.core.raft().shutdown().await;
            tracing::debug!(node = self.core.node.id, "openraft has ended");
            self.core.tasks.finish().await;
            tracing::debug!(node = self.core.node.id, "this controller's tasks have ended");

            self.core.state.end_subscriptions();
            self.core.leadership.send_replace(QuorumLeadership::default());
        })
    }
}

impl Drop for Controller {
    /// Cancels the controller's tasks. openraft stops when the last task ends.
    fn drop(&mut self) {
        self.core.tasks.begin();
    }
}

impl fmt::Debug for ControllerCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControllerCore")
            .field("node", &self.node)
            .field("leadership", &*self.leadership.borrow())
            .finish()
    }
}

impl ControllerCore {
    fn raft(&self) -> Raft {
        self.raft.read().clone()
    }

    /// Spawns a task that is cancelled at shutdown, when the responses it awaits may never arrive. Cancellation takes
    /// priority, so that a queued change cannot run after an earlier one was abandoned.
    #[track_caller]
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let tasks = self.tasks.clone();
        let task = task.boxed();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = tasks.begun() => {}
                () = task => {}
            }
        });
    }

    /// Runs a request in the background, abandoning it after the response timeout.
    #[track_caller]
    fn spawn_request(&self, request: impl Future<Output = ()> + Send + 'static) {
        let timeout = self.clock.sleep(self.peers.host_load.extend(self.timeouts.response));
        self.spawn(async move {
            tokio::select! {
                () = request => {}
                () = timeout => {}
            }
        });
    }

    /// Records that a request from a leader or candidate was accepted.
    fn record_contact(&self) {
        *self.last_contact.lock() = self.clock.monotonic();
        self.contact_signal.notify_one();
    }

    /// Computes a change from the current image, replicates it, and waits until it is applied.
    async fn commit_change<T>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError>,
    ) -> Result<T, ApiError> {
        let proposal_guard = self.proposal_lock.clone().lock_owned().await;
        self.restart_raft().await.map_err(|error| ApiError::new(ErrorCode::KAFKA_STORAGE_ERROR, error.to_string()))?;
        let Some(term) = self.active_term() else { return Err(self.not_controller()) };

        let (response, records) = decide(&self.state.image.read())?;
        if records.is_empty() {
            return Ok(response);
        }

        let storage_error = |error: ControllerError| {
            tracing::error!(%error, "could not write a metadata change");
            ApiError::new(ErrorCode::KAFKA_STORAGE_ERROR, error.to_string())
        };
        let batch = batches::records_batch(&records, self.store.clock.now()).map_err(storage_error)?;
        let proposal = MetadataProposal { term, records: records.into(), batch };

        let mut pending_write =
            self.raft().client_write_ff(proposal).await.map_err(|error| self.stopped_error(&error))?;
        let write_result = tokio::select! {
            result = &mut pending_write => result,
            // The next leader determines whether this change is applied. Release the lock, because later changes on
            // this node are computed from that leader's image.
            () = self.wait_for_term_end(term) => {
                drop(proposal_guard);
                pending_write.await
            }
        };

        match write_result {
            Ok(Ok(ClientWriteResponse { data: RaftApplyOutcome::Applied, .. })) => Ok(response),
            Ok(Ok(_)) => Err(self.not_controller()),
            Ok(Err(ClientWriteError::ForwardToLeader(_) | ClientWriteError::ChangeMembershipError(_))) => {
                Err(self.not_controller())
            }
            Err(_) => Err(self.stopped_error(&Fatal::Stopped)),
        }
    }

    fn not_controller(&self) -> ApiError {
        let leadership = self.leadership.borrow();
        let message = match &leadership.leader {
            Some(leader) if leader.id != self.node.id => {
                format!("{leader} is the active controller, not controller {}", self.node.id)
            }
            _ => format!("controller {} is not the active one", self.node.id),
        };
        ApiError::new(ErrorCode::NOT_CONTROLLER, message)
    }

    /// Returns the error to report after openraft has stopped. A storage failure takes precedence as the root cause.
    fn stopped_error(&self, error: &Fatal<NodeId>) -> ApiError {
        match self.store.failure.lock().clone() {
            Some(failure) => ApiError::new(ErrorCode::KAFKA_STORAGE_ERROR, failure),
            None if matches!(error, Fatal::Stopped) => {
                ApiError::new(ErrorCode::NOT_CONTROLLER, "the controller is stopping")
            }
            None => ApiError::new(ErrorCode::UNKNOWN_SERVER_ERROR, error.to_string()),
        }
    }
}

/// Builds the error for a stopped quorum, preferring a storage failure as the root cause.
fn quorum_stopped_error(store: &SharedMetadataLog, error: &dyn std::fmt::Display) -> ControllerError {
    let failure = store.failure.lock().clone();
    ControllerError::Ended(failure.unwrap_or_else(|| error.to_string()))
}
