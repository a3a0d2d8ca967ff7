//! A cluster of brokers on this machine, each running in this process or in a subprocess ([`runner`](super::runner)).
//!
//! In a multi-broker cluster, node ids start at 0. Each broker has a `broker-<id>` directory under the cluster's data
//! directory, a client listener and a controller listener. Its ports are stable across restarts. The first three
//! brokers are voters (one in a cluster of two, five in a cluster of ten or more), until brokers are added or removed
//! ([`resize`](super::resize)).
//!
//! A single broker is configured only by its settings: it uses the cluster's data directory directly, and is its own
//! controller.
//!
//! In-process brokers share one [`Network`]. Each subprocess has its own, and all of them receive the same
//! [`LinkFaults`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_broker::{Broker, can_be_refused_for_a_topic};
use strandline_client::ClientError;
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{NodeId, Uuid};
use strandline_common::supervisor::TASK_PANICKED;
use strandline_config::{bucket, listener};
use strandline_controller::QuorumNode;
use strandline_log::dir::create_data_dir;
use strandline_log::fs::faulty::DiskFault;
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_snapshot::CopyError;

use super::access::CONTROLLERS;
use super::data_dirs::format;
use super::links::LinkFaults;
use super::members::{Members, Roster, check_single};
use super::network::Network;
use super::orders::{Bound, StartupInfo};
use super::runner::{BrokerState, Changes, Runner, StopMode};
use super::running::StartError;
use super::settings::BrokerSettings;
use super::transition::ClusterTransition;

/// The placeholder id of the broker in a single-broker cluster's network.
const SINGLE_BROKER_ID: NodeId = 0;

/// Lists the APIs whose requests can be rejected for a single topic.
fn per_topic_apis() -> String {
    let apis: Vec<&str> =
        ApiKey::ALL.iter().filter(|api| can_be_refused_for_a_topic(**api)).map(|api| api.name()).collect();
    apis.join(", ")
}

/// An error from a local cluster or one of its brokers.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// A broker failed to start.
    #[error("broker {id}: {source}")]
    Start {
        /// The broker.
        id: NodeId,
        /// The reason.
        source: StartError,
    },
    /// A broker failed to stop cleanly.
    #[error("broker {id}: {reason}")]
    Stop {
        /// The broker.
        id: NodeId,
        /// The reason.
        reason: String,
    },
    /// The data directory cannot be read or created.
    #[error("{path}: {source}")]
    DataDir {
        /// The path.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The cluster cannot be copied.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The requested broker count or membership change is invalid.
    #[error("{0}")]
    Members(String),
    /// A request to the cluster failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The broker does not exist.
    #[error("there is no broker {id}: the brokers are {known:?}")]
    Unknown {
        /// The given id.
        id: NodeId,
        /// The ids of all brokers.
        known: Vec<NodeId>,
    },
    /// The broker is in the wrong state for the operation, such as starting a running broker or stopping a stopped one.
    #[error("broker {id} {state}")]
    State {
        /// The broker.
        id: NodeId,
        /// A description of the broker's current state.
        state: &'static str,
    },
    /// Requests of this API cannot be rejected with an error code.
    #[error("{api} cannot be rejected: clients do not send it, or its response has no error code")]
    CannotRefuse {
        /// The API.
        api: ApiKey,
    },
    /// The API's response has no per-topic error code.
    #[error(
        "{api} cannot be rejected for one topic because its response has no per-topic error code (supported: {})",
        per_topic_apis()
    )]
    CannotRefuseTopic {
        /// The API.
        api: ApiKey,
    },
    /// The fault does not exist.
    #[error("broker {id} has no such fault: it was removed, or the broker has restarted")]
    NoRefusal {
        /// The broker.
        id: NodeId,
    },
    /// The broker received fewer matching requests than the fault was set to reject.
    #[error("broker {id} received too few requests matching this fault within {within:?}")]
    NotRefused {
        /// The broker.
        id: NodeId,
        /// The time limit.
        within: Duration,
    },
    /// A condition was not met in time.
    #[error("{what} after {within:?}")]
    Late {
        /// The condition that was not met.
        what: String,
        /// The time limit.
        within: Duration,
    },
    /// The broker did not exit in time.
    #[error("broker {id} is still running after {within:?}")]
    StillUp {
        /// The broker.
        id: NodeId,
        /// The time limit.
        within: Duration,
    },
    /// The cluster did not become healthy in time.
    #[error("the cluster is not healthy after {within:?}: {what}")]
    Unhealthy {
        /// The time limit.
        within: Duration,
        /// The condition that was not met.
        what: String,
    },
}

/// A broker of the cluster, running or not.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) settings: BrokerSettings,
    pub(super) runner: Runner,
    /// The disk faults that survive a restart. The lock is held while they are sent to the broker.
    pub(super) disk_faults: tokio::sync::Mutex<Vec<DiskFault>>,
    /// Serializes starting and stopping this broker.
    pub(super) lifecycle_lock: tokio::sync::Mutex<()>,
    /// The broker's bootstrap addresses. Empty until its first start.
    pub(super) bootstrap: Mutex<String>,
    /// The address of the broker's controller listener.
    pub(super) controller_address: Option<HostPort>,
}

impl Member {
    pub(super) fn new(id: NodeId, settings: BrokerSettings, runner: Runner) -> Member {
        let disk_faults = tokio::sync::Mutex::default();
        let lifecycle_lock = tokio::sync::Mutex::default();
        Member {
            id,
            settings,
            runner,
            disk_faults,
            lifecycle_lock,
            bootstrap: Mutex::default(),
            controller_address: None,
        }
    }

    /// Stores the bound ports in the settings, so that a restart reuses them.
    pub(super) fn keep_addresses(&mut self, bound: &Bound) {
        self.id = bound.id;
        self.controller_address = bound.controller_address();
        self.settings.set("listeners", &bound.listeners);
        self.settings.http_address.clone_from(&bound.http);
        if let Some(registry) = &bound.registry {
            self.settings.set("schema.registry.listener", registry);
        }
        if let Some(catalog) = &bound.catalog {
            self.settings.set("iceberg.catalog.listener", catalog);
        }
    }

    pub(super) fn state(&self) -> BrokerState {
        self.runner.state()
    }

    pub(super) fn failed(&self, source: StartError) -> LocalError {
        LocalError::Start { id: self.id, source }
    }
}

/// A cluster on this machine. All brokers start together, and each can then be stopped, killed, paused and restarted by
/// id.
#[derive(Debug)]
pub struct LocalCluster {
    pub(super) members: Members,
    pub(super) voters: Mutex<Vec<QuorumNode>>,
    pub(super) ports: Mutex<Vec<(u16, NodeId)>>,
    /// The id for the next added broker. The lock is held while a broker is added or removed.
    pub(super) next_id: tokio::sync::Mutex<NodeId>,
    /// The network faults between brokers. The lock is held while they are sent to the brokers.
    pub(super) link_faults: tokio::sync::Mutex<LinkFaults>,
    pub(super) clock: SharedClock,
    pub(super) changes: Changes,
    /// The id for the next request fault.
    pub(super) next_fault_id: AtomicU64,
}

impl LocalCluster {
    /// Starts a single broker with these settings.
    ///
    /// # Errors
    /// [`LocalError::Start`], [`LocalError::Members`].
    pub async fn start_single(settings: BrokerSettings) -> Result<LocalCluster, LocalError> {
        check_single(&settings)?;
        let network = Network::new(settings.transport.clone(), settings.socket_clock.clone());
        let changes = Changes::default();
        // The real id is unknown until the settings are parsed, and a single-broker network does not need it.
        let runner = Runner::new(&settings, SINGLE_BROKER_ID, &network, &changes);
        let member = Member::new(SINGLE_BROKER_ID, settings, runner);
        LocalCluster::from_members(vec![member], changes, |_| Ok(Vec::new())).await
    }

    /// Starts `count` brokers that store their data under `data_dir`. They listen on `host`, on consecutive ports
    /// starting at `port`, or on free ports if `port` is 0. Returns once all brokers serve requests.
    ///
    /// # Errors
    /// [`LocalError::Start`], [`LocalError::DataDir`], [`LocalError::Members`].
    pub async fn start(
        settings: &BrokerSettings,
        count: NodeId,
        host: &str,
        port: u16,
        data_dir: &Path,
    ) -> Result<LocalCluster, LocalError> {
        let network = Network::new(settings.transport.clone(), settings.socket_clock.clone());
        let changes = Changes::default();
        if let Some(url) = data_dir.to_str().filter(|data_dir| bucket::is_url(data_dir)) {
            return Err(LocalError::Members(bucket::only_one_broker(url)));
        }

        let roster = Roster::read(settings.file_system.as_ref(), data_dir, count)?;
        let dirs: Vec<_> = roster.brokers.iter().map(|id| (*id, data_dir.join(format!("broker-{id}")))).collect();
        let fs = settings.data_file_system();
        create_data_dir(fs.as_ref(), data_dir)
            .map_err(|source| LocalError::DataDir { path: data_dir.to_owned(), source })?;
        let directories = format(fs.as_ref(), &dirs, None)?;

        let client_listener = settings.get("inter.broker.listener.name").unwrap_or("PLAINTEXT").to_owned();
        let mut members = Vec::new();
        for (position, (id, dir)) in (0..).zip(dirs) {
            let mut settings = settings.clone().in_cluster(&directories.cluster_id);
            settings.set("node.id", &id.to_string());
            settings.set_data_dir(&dir);
            settings.set("controller.listener.names", CONTROLLERS);

            let client_port = if port == 0 { 0 } else { port.saturating_add(position) };
            // `host` and `port` replace the first configured listener. The other listeners are kept.
            let other_listeners = settings.get("listeners").unwrap_or_default().split(',').skip(1);
            let other_listeners: String = other_listeners.map(|listener| format!(",{listener}")).collect();
            settings.set(
                "listeners",
                &format!("{client_listener}://{host}:{client_port}{other_listeners},{CONTROLLERS}://{host}:0"),
            );

            let runner = Runner::new(&settings, id, &network, &changes);
            members.push(Member::new(id, settings, runner));
        }

        let voter = |(broker, directory_id): (&Bound, &Uuid)| {
            if !roster.voters.contains(&broker.id) {
                return None;
            }
            let HostPort { host, port } = broker.controller_address()?;
            Some(QuorumNode { id: broker.id, directory_id: *directory_id, host, port })
        };
        let voters = |bound: &[Bound]| Ok(bound.iter().zip(&directories.ids).filter_map(voter).collect());
        let mut cluster = LocalCluster::from_members(members, changes, voters).await?;
        *cluster.next_id.get_mut() = roster.next;
        Ok(cluster)
    }

    /// Binds all brokers' listeners, and then starts the brokers with the voters that the `voters` callback returns.
    pub(super) async fn from_members(
        mut members: Vec<Member>,
        changes: Changes,
        voters: impl FnOnce(&[Bound]) -> Result<Vec<QuorumNode>, LocalError>,
    ) -> Result<LocalCluster, LocalError> {
        let binding = members.iter().map(|member| async {
            member.runner.bind(&member.settings, Vec::new()).await.map_err(|source| member.failed(source))
        });
        // A bind error is kept until the cluster exists, so that `kill_all` below can clean up the other brokers.
        let bound = collect_results(binding).await;
        let bound = bound.and_then(|bound| voters(&bound).map(|voters| (bound, voters)));

        let mut ports = Vec::new();
        for (member, bound) in members.iter_mut().zip(bound.iter().flat_map(|(bound, _)| bound)) {
            member.keep_addresses(bound);
            ports.extend(bound.ports.iter().map(|port| (*port, bound.id)));
        }

        let next_id = Roster::new(members.iter().map(|member| member.id).collect()).next;
        let members = Members::new(members)
            .ok_or_else(|| LocalError::Members("a cluster needs at least one broker".to_owned()))?;
        let cluster = LocalCluster {
            clock: members.first().settings.socket_clock.clone(),
            members,
            voters: Mutex::new(bound.as_ref().map(|(_, voters)| voters.clone()).unwrap_or_default()),
            ports: Mutex::new(ports),
            next_id: tokio::sync::Mutex::new(next_id),
            link_faults: tokio::sync::Mutex::default(),
            changes,
            next_fault_id: AtomicU64::new(0),
        };

        let started = match bound {
            Ok(_) => cluster.start_all().await,
            Err(error) => Err(error),
        };
        // If one broker fails to start, the others are killed, and the first error is returned.
        if started.is_err() {
            cluster.kill_all().await;
        }
        started.map(|()| cluster)
    }

    async fn start_all(&self) -> Result<(), LocalError> {
        let _transition = (self.members.len() > 1).then(ClusterTransition::begin);
        let birth = &self.startup_info().await;
        let starting = self.members.iter().map(|member| async move {
            let addresses = member.runner.start(birth).await.map_err(|source| member.failed(source))?;
            *member.bootstrap.lock() = addresses;
            Ok(())
        });
        collect_results(starting).await.map(drop)
    }

    /// Returns the cluster state that a bound broker needs to start. Later link changes are sent separately.
    pub(super) async fn startup_info(&self) -> StartupInfo {
        let links = self.link_faults.lock().await.clone();
        let ports = self.ports.lock().clone();
        StartupInfo { ports, links, ..StartupInfo::new(&self.voters.lock()) }
    }

    /// Returns the addresses of all brokers, for a client's `bootstrap.servers`.
    pub fn bootstrap_servers(&self) -> String {
        let all = self.members.iter().map(|member| member.bootstrap.lock().clone());
        all.filter(|addresses| !addresses.is_empty()).collect::<Vec<_>>().join(",")
    }

    /// Returns every broker's address for the listener named `name`.
    pub fn addresses_of(&self, name: &str) -> String {
        let address = |member: &Member| {
            let port = member
                .settings
                .get("listeners")?
                .split(',')
                .find_map(|listener| Some(listener.strip_prefix(name)?.strip_prefix("://")?.rsplit_once(':')?.1))?;
            Some(format!("{}:{port}", member.bootstrap.lock().rsplit_once(':')?.0))
        };
        self.members.iter().filter_map(address).collect::<Vec<_>>().join(",")
    }

    /// Returns each broker's schema registry URL. Empty if the registry is disabled.
    pub fn schema_registries(&self) -> Vec<String> {
        let specs = self.members.iter().filter_map(|member| {
            let values = member.settings.values().ok()?;
            listener::schema_registry(&values).ok()?
        });
        specs.map(|spec| spec.url()).collect()
    }

    /// Returns each broker's Iceberg catalog URL. Empty if the catalog is disabled.
    pub fn iceberg_catalogs(&self) -> Vec<String> {
        let specs = self.members.iter().filter_map(|member| {
            let values = member.settings.values().ok()?;
            listener::iceberg_catalog(&values).ok()?
        });
        specs.map(|spec| spec.url()).collect()
    }

    /// Returns the node ids of all brokers, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.members.iter().map(|member| member.id).collect()
    }

    /// Returns the state of a broker.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub fn state(&self, id: NodeId) -> Result<BrokerState, LocalError> {
        Ok(self.member(id)?.state())
    }

    /// Returns the pid of a broker's subprocess, or `None` if the broker runs in this process or is not running.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub fn pid(&self, id: NodeId) -> Result<Option<i32>, LocalError> {
        Ok(self.member(id)?.runner.pid())
    }

    /// Returns the exit code of a broker's subprocess, or the negated signal number if a signal terminated it. Returns
    /// `None` if the broker has no subprocess, or is still running.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub fn exit_code(&self, id: NodeId) -> Result<Option<i32>, LocalError> {
        Ok(self.member(id)?.runner.exit_code())
    }

    /// Returns the last log lines of a broker's subprocess. Empty for an in-process broker.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub fn log(&self, id: NodeId) -> Result<Vec<String>, LocalError> {
        Ok(self.member(id)?.runner.log())
    }

    /// Pauses a broker, so that it neither sends nor receives until resumed. A subprocess gets SIGSTOP, and an
    /// in-process broker has its network traffic held back.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub fn pause_broker(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        require_up(member)?;
        member.runner.pause();
        self.changes.send_replace(());
        Ok(())
    }

    /// Resumes a paused broker.
    ///
    /// # Errors
    /// [`LocalError::Unknown`].
    pub fn resume_broker(&self, id: NodeId) -> Result<(), LocalError> {
        self.member(id)?.runner.resume();
        self.changes.send_replace(());
        Ok(())
    }

    /// Returns a broker that runs in this process.
    pub fn broker(&self, id: NodeId) -> Option<Arc<Broker>> {
        self.member(id).ok()?.runner.broker()
    }

    /// Returns all brokers that run in this process.
    pub fn running(&self) -> Vec<Arc<Broker>> {
        self.members.iter().filter_map(|member| member.runner.broker()).collect()
    }

    /// Returns whether the cluster's single broker keeps its data directory in an object store.
    pub(super) fn is_in_bucket(&self) -> bool {
        self.members.first().settings.is_in_bucket()
    }

    /// Returns the cause, if a broker is down because one of its tasks panicked.
    pub fn panic_cause(&self) -> Option<String> {
        self.members.iter().find_map(|member| match member.state() {
            // For a subprocess, the log text is the only evidence of a panic.
            BrokerState::Died { reason } if reason.contains(TASK_PANICKED) => Some(reason),
            _ => None,
        })
    }

    /// Returns the cause, if the loss of a local data directory leaves no broker running.
    fn directory_loss(&self) -> Option<String> {
        let mut cause = None;
        for member in self.members.iter() {
            match member.runner.directory_loss() {
                None if member.state().is_up() => return None,
                loss => cause = cause.or(loss),
            }
        }
        cause
    }

    /// Returns whether the data directory of any broker was moved, replaced or deleted.
    pub fn has_lost_directory(&self) -> bool {
        self.members.iter().any(|member| member.runner.directory_loss().is_some())
    }

    /// Returns why the whole cluster has failed: a panic or a lost data directory left no broker running.
    pub fn failure(&self) -> Option<String> {
        if !self.is_in_bucket() {
            return match self.panic_cause() {
                Some(cause) if !self.members.iter().any(|member| member.state().is_up()) => Some(cause),
                _ => self.directory_loss(),
            };
        }
        match self.members.first().state() {
            BrokerState::Died { reason } => Some(reason),
            _ => None,
        }
    }

    /// Waits until there is a [`LocalCluster::failure`]. Returns `None` if the cluster is dropped first.
    pub fn failed(self: &Arc<Self>) -> impl Future<Output = Option<String>> + Send + use<> {
        let cluster = Arc::downgrade(self);
        let mut changes = self.changes.subscribe();
        async move {
            loop {
                if let Some(failure) = cluster.upgrade()?.failure() {
                    return Some(failure);
                }
                changes.changed().await.ok()?;
            }
        }
    }

    /// Returns whether the brokers run in subprocesses.
    pub fn is_apart(&self) -> bool {
        self.members.iter().any(|member| matches!(member.runner, Runner::Subprocess(_)))
    }

    /// Restarts a broker that was stopped or killed, or has died, with the same data and ports.
    ///
    /// # Errors
    /// [`LocalError::Start`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn start_broker(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let _guard = member.lifecycle_lock.lock().await;
        if member.state().is_up() {
            return Err(LocalError::State { id, state: "is already running" });
        }

        // With no peer to replicate from, the broker would recreate the lost directory empty, or open whatever replaced
        // it.
        if let Some(message) = self.directory_loss() {
            let code = ErrorCode::KAFKA_STORAGE_ERROR;
            return Err(member.failed(StartError::Reported { code, errno: None, message }));
        }

        let starting = async {
            let disk = member.disk_faults.lock().await.clone();
            member.runner.bind(&member.settings, disk).await?;
            member.runner.start(&self.startup_info().await).await
        };
        let started = starting.await.map_err(|source| member.failed(source));
        self.changes.send_replace(());
        started.map(drop)
    }

    /// Stops a broker cleanly, after other brokers take over its partitions. Returns once all reachable brokers know
    /// that it has stopped.
    ///
    /// # Errors
    /// [`LocalError::Stop`], [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn stop_broker(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let _guard = member.lifecycle_lock.lock().await;
        require_up(member)?;
        if member.state() == BrokerState::Paused {
            return Err(LocalError::State { id, state: "is paused: resume it, or kill it" });
        }

        let stopped = member.runner.stop(&member.settings, StopMode::HandOver).await;
        self.changes.send_replace(());
        stopped.map_err(|reason| LocalError::Stop { id, reason })?;
        self.until_known_down(id).await;
        Ok(())
    }

    /// Kills a broker, as `kill -9` would. A subprocess receives SIGKILL.
    ///
    /// # Errors
    /// [`LocalError::State`], [`LocalError::Unknown`].
    pub async fn kill_broker(&self, id: NodeId) -> Result<(), LocalError> {
        let member = self.member(id)?;
        let _turn = member.lifecycle_lock.lock().await;
        require_up(member)?;
        member.runner.kill().await;
        self.changes.send_replace(());
        Ok(())
    }

    /// Stops all brokers at the same time, without handing over partitions.
    ///
    /// # Errors
    /// [`LocalError::Stop`] for the first broker that failed to stop cleanly. The other brokers are still stopped.
    pub async fn stop_all(&self) -> Result<(), LocalError> {
        // Committing a table reads from all leaders, so drain before the first broker stops.
        if self.members.iter().all(|member| member.state().is_up()) {
            let brokers = self.running();
            let draining: Vec<_> = brokers.iter().map(|broker| broker.drain()).collect();
            futures_util::future::join_all(draining).await;
        }

        let _transition = (self.members.len() > 1).then(ClusterTransition::begin);
        let stopping = self.members.iter().map(|member| async move {
            let _guard = member.lifecycle_lock.lock().await;
            // A paused broker cannot stop cleanly.
            member.runner.resume();
            let stopped = member.runner.stop(&member.settings, StopMode::WithAll).await;
            stopped.map_err(|reason| LocalError::Stop { id: member.id, reason })
        });
        let stopped = futures_util::future::join_all(stopping).await;
        self.changes.send_replace(());
        stopped.into_iter().collect()
    }

    pub(super) async fn kill_all(&self) {
        futures_util::future::join_all(self.members.iter().map(|member| member.runner.kill())).await;
    }

    /// Returns the brokers that are up, including paused brokers.
    pub(super) fn live_members(&self) -> Vec<&Member> {
        self.members.iter().filter(|member| member.state().is_up()).collect()
    }

    pub(super) fn member(&self, id: NodeId) -> Result<&Member, LocalError> {
        let found = self.members.iter().find(|member| member.id == id);
        found.ok_or_else(|| LocalError::Unknown { id, known: self.ids() })
    }
}

/// Returns an error if the broker is not running.
pub(super) fn require_up(member: &Member) -> Result<(), LocalError> {
    if member.state().is_up() { Ok(()) } else { Err(LocalError::State { id: member.id, state: "is not running" }) }
}

/// Returns the results of all futures, or the first error.
async fn collect_results<T, E>(futures: impl Iterator<Item = impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    // Run every future to completion, so that no broker is left half started.
    futures_util::future::join_all(futures).await.into_iter().collect()
}

/// Returns the number of voters in a cluster of this size.
pub(super) fn voter_count(brokers: usize) -> usize {
    match brokers {
        0..=2 => 1,
        3..=9 => 3,
        _ => 5,
    }
}
