//! Control commands sent to a broker outside of the Kafka protocol, and their responses. In-process brokers and
//! subprocesses use the same commands.
//!
//! ```text
//!  LocalCluster -- BrokerCommand --> Runner::InProcess ---------------------------------------> CommandTarget::execute
//!               \- BrokerCommand --> Runner::Subprocess -- {"id": 7, "order": ...} -- stdin --> CommandTarget::execute
//!                                               <- {"id": 7, "answer": ..} -- stdout --
//! ```
//! A subprocess also receives commands to bind, start and stop ([`ToChild`]). Each message is one line of JSON, and
//! both ends run the same build.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strandline_broker::{Broker, BrokerSnapshot, BrokerSnapshotPartition, KafkaRelease, RequestFault, RequestLogEntry};
use strandline_common::address::HostPort;
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, Offset};
use strandline_controller::{QuorumNode, write_metadata};
use strandline_log::fs::faulty::{DiskFault, DiskFaults};
use strandline_log::fs::{FsyncMode, RealFs};
use strandline_metadata::MetadataImage;
use strandline_metrics::samples::MetricSample;
use strandline_snapshot::CopyError;

use super::fork::file_system_for;
use super::health::{self, Conditions};
use super::links::LinkFaults;
use super::network::Network;
use super::properties::Properties;
use super::running::StartError;

/// A command to a running broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum BrokerCommand {
    /// Set the network faults between brokers.
    Links(LinkFaults),
    /// Add a fault to the disk.
    BreakDisk(DiskFault),
    /// Remove all faults from the disk.
    HealDisk,
    /// End the probation of slow brokers.
    EndProbations,
    /// Add a request fault.
    Refuse(RequestFault),
    /// Remove a request fault.
    EndRefusal(u64),
    /// Return how many more requests a fault will reject.
    RefusalsLeft(u64),
    /// Respond once a fault has rejected all of its requests, or has been removed.
    UntilRefused(u64),
    /// Start recording requests into an empty log, or stop recording.
    RecordRequests(bool),
    /// Return the recorded requests, starting at this index.
    Requests(u64),
    /// Advertise the API versions of an Apache Kafka release. `None` restores the broker's own versions.
    Advertise(Option<KafkaRelease>),
    /// Expire a group member's session. The fields are the group id and the member id.
    EndSession(String, String),
    /// Return the reason that this broker considers the cluster unhealthy, without waiting.
    Problem(Conditions),
    /// Respond once this broker considers the cluster healthy.
    UntilHealthy(Conditions),
    /// Wait until a partition has a leader that is not in this set, and return that leader.
    UntilLed(String, i32, BTreeSet<NodeId>),
    /// Respond once all replicas of a topic are in sync.
    UntilInSync(String, Conditions),
    /// Respond once these topics appear in the broker's metadata.
    UntilKnown(Vec<String>),
    /// Respond once the broker's metadata shows the given broker as fenced.
    UntilFenced(NodeId),
    /// Respond once the broker's metadata shows the given broker as active.
    UntilActive(NodeId),
    /// Register the ports of a new broker, so that link faults apply to it.
    Ports(Vec<(u16, NodeId)>),
    /// Return the values of all metrics.
    Metrics,
    /// Return the id of the cluster.
    ClusterId,
    /// Prepare a cut ([`ToChild::Lock`]).
    PrepareCut,
    /// Write the last cut's partitions and the metadata. The fields are the target directory, the topics (`None` for
    /// all), an earlier copy to share files with, and whether to verify every batch.
    WriteCut(PathBuf, Option<Vec<String>>, Option<PathBuf>, bool),
}

/// The response to a [`BrokerCommand`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum BrokerReply {
    /// The command was executed.
    Done,
    /// The reason that the cluster is unhealthy, or `None` if it is healthy.
    Problem(Option<String>),
    /// How many more requests the fault will reject, or `None` if it has no limit.
    Left(Option<u64>),
    /// The request fault does not exist.
    NoRefusal,
    /// Whether the fault rejected all of its requests.
    Refused(bool),
    /// The recorded requests, or `None` if recording was never enabled.
    Requests(Option<Vec<RequestLogEntry>>),
    /// Kafka's error code.
    Code(i16),
    /// The leader.
    Leader(NodeId),
    /// The values of all metrics.
    Metrics(Vec<MetricSample>),
    /// The id of the cluster.
    ClusterId(String),
    /// The partitions that were written, the followed partitions that contain records, and the last applied metadata
    /// offset.
    Written(Vec<BrokerSnapshotPartition>, Vec<(String, i32)>, Offset),
    /// Why the copy could not be written.
    NotWritten(String),
}

/// The target of a [`BrokerCommand`]: a running broker, with its network and disk faults.
#[derive(Debug, Clone)]
pub(super) struct CommandTarget {
    pub(super) broker: Arc<Broker>,
    pub(super) network: Arc<Network>,
    pub(super) disk: DiskFaults,
    /// The last cut, until it is written.
    pub(super) captured_snapshot: Arc<Mutex<Option<BrokerSnapshot>>>,
}

impl CommandTarget {
    /// Executes a command.
    pub(super) async fn execute(&self, command: BrokerCommand) -> BrokerReply {
        match command {
            BrokerCommand::Links(links) => self.network.set(&links),
            BrokerCommand::BreakDisk(fault) => self.disk.add(fault),
            BrokerCommand::HealDisk => self.disk.set(Vec::new()),
            BrokerCommand::EndProbations => self.broker.end_probations(),
            // A refusal is an injected fault that makes the broker fail matching requests.
            BrokerCommand::Refuse(fault) => self.broker.request_faults().add(fault),
            BrokerCommand::EndRefusal(id) => self.broker.request_faults().end(id),
            BrokerCommand::RefusalsLeft(id) => {
                return self
                    .broker
                    .request_faults()
                    .remaining_count(id)
                    .map_or(BrokerReply::NoRefusal, BrokerReply::Left);
            }
            BrokerCommand::UntilRefused(id) => {
                return BrokerReply::Refused(self.broker.request_faults().until_used(id).await);
            }
            BrokerCommand::RecordRequests(is_on) => self.broker.request_log().record(is_on),
            BrokerCommand::Requests(start) => return BrokerReply::Requests(self.broker.request_log().since(start)),
            BrokerCommand::Advertise(release) => self.broker.advertised_release().set(release),
            BrokerCommand::EndSession(group, member) => {
                return BrokerReply::Code(self.broker.end_session(&group, &member).await.code());
            }
            BrokerCommand::Problem(conditions) => {
                return BrokerReply::Problem(health::check(&self.broker, &conditions).await);
            }
            BrokerCommand::UntilHealthy(conditions) => health::until_healthy(&self.broker, &conditions).await,
            BrokerCommand::UntilLed(topic, partition, not_in) => {
                let find = |image: &MetadataImage| health::leader(image, &topic, partition, &not_in);
                return BrokerReply::Leader(health::wait_for_metadata(&self.broker, find).await);
            }
            BrokerCommand::UntilInSync(topic, conditions) => {
                health::wait_for_metadata(&self.broker, |image| health::in_sync(image, &topic, &conditions)).await;
            }
            BrokerCommand::UntilKnown(topics) => {
                health::wait_for_metadata(&self.broker, |image| health::topics_exist(image, &topics)).await
            }
            BrokerCommand::Metrics => return BrokerReply::Metrics(self.broker.metrics().await.all().collect()),
            BrokerCommand::ClusterId => return BrokerReply::ClusterId(self.broker.node().cluster_id.to_string()),
            BrokerCommand::PrepareCut => self.broker.prepare_cut().await,
            BrokerCommand::WriteCut(dir, topics, earlier, verify) => {
                // The snapshot was captured by the preceding `Lock` command.
                let Some(snapshot) = self.captured_snapshot.lock().take() else {
                    return BrokerReply::NotWritten("the broker has no cut".to_owned());
                };

                let broker = self.broker.clone();
                let writing = move || -> Result<BrokerReply, CopyError> {
                    let fs = file_system_for(&broker, RealFs::shared());
                    let led = snapshot.write(fs.as_ref(), &dir, topics.as_deref(), earlier.as_deref())?;
                    if verify {
                        snapshot.verify(topics.as_deref())?;
                    }

                    let image = broker.controller().read(MetadataImage::clone);
                    let applied = broker.controller().last_applied();
                    let now = SystemClock::shared().now();
                    write_metadata(fs.as_ref(), &dir, &image, &[], FsyncMode::Lazy, now)?;

                    let followed = snapshot.followed_partitions().iter().map(|id| (id.topic.clone(), id.partition));
                    Ok(BrokerReply::Written(led, followed.collect(), applied))
                };
                let written = tokio::task::block_in_place(writing);
                return written.unwrap_or_else(|error| BrokerReply::NotWritten(error.to_string()));
            }
            BrokerCommand::UntilFenced(id) => {
                health::wait_for_metadata(&self.broker, |image| health::is_fenced(image, id)).await
            }
            BrokerCommand::UntilActive(id) => {
                health::wait_for_metadata(&self.broker, |image| health::is_active(image, id)).await
            }
            BrokerCommand::Ports(ports) => {
                ports.into_iter().for_each(|(port, id)| self.network.register_port(port, id))
            }
        }
        BrokerReply::Done
    }
}

/// A command to a broker subprocess.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum ToChild {
    /// Bind the listeners. This is always the first command.
    Bind {
        /// The broker's properties.
        properties: Properties,
        /// Whether the broker's data must outlive it.
        durable: bool,
        /// The cluster id.
        cluster_id: Option<String>,
        /// The initial disk faults.
        disk: Vec<DiskFault>,
        /// Whether to collect metrics.
        has_metrics: bool,
        /// The address of the HTTP server.
        http: Option<String>,
        /// Whether to accept connections only from this user and from root.
        is_owner_only: bool,
    },
    /// Start the broker.
    Start(StartupInfo),
    /// Stop the broker, without handing over partitions.
    Stop,
    /// Execute a [`BrokerCommand`] on the running broker.
    Do(BrokerCommand),
    /// Lock all logs that the broker leads, record their state, and respond. The logs stay locked until
    /// [`ToChild::Unlock`]. Runtime tasks may block on these locks, so the stdin reader thread handles both commands.
    Lock,
    /// Release the locks.
    Unlock,
}

/// The cluster state that a broker needs to start, which is known once all brokers are bound.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct StartupInfo {
    /// The initial voters, as `(id, directory id, host, port)`.
    pub(super) voters: Vec<(NodeId, String, String, u16)>,
    /// The ports of all brokers.
    pub(super) ports: Vec<(u16, NodeId)>,
    /// The current network faults.
    pub(super) links: LinkFaults,
}

impl StartupInfo {
    pub(super) fn new(voters: &[QuorumNode]) -> StartupInfo {
        let fields = |voter: &QuorumNode| (voter.id, voter.directory_id.to_string(), voter.host.clone(), voter.port);
        StartupInfo { voters: voters.iter().map(fields).collect(), ..StartupInfo::default() }
    }

    pub(super) fn voters(&self) -> Vec<QuorumNode> {
        let voter = |(id, directory_id, host, port): &(NodeId, String, String, u16)| QuorumNode {
            id: *id,
            directory_id: directory_id.parse().unwrap_or_default(),
            host: host.clone(),
            port: *port,
        };
        self.voters.iter().map(voter).collect()
    }
}

/// The listeners of a bound broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Bound {
    /// `node.id`
    pub(super) id: NodeId,
    /// `listeners`, with the ports that were bound.
    pub(super) listeners: String,
    /// The ports of these listeners.
    pub(super) ports: Vec<u16>,
    /// The address of the controller listener, if the broker has one. Serialized as a pair.
    pub(super) controller: Option<(String, u16)>,
    /// The address of the HTTP server.
    pub(super) http: Option<String>,
    /// `schema.registry.listener`, with the port that was bound.
    pub(super) registry: Option<String>,
    /// `iceberg.catalog.listener`, with the port that was bound.
    pub(super) catalog: Option<String>,
}

impl Bound {
    /// Returns the address of the controller listener, if the broker has one.
    pub(super) fn controller_address(&self) -> Option<HostPort> {
        self.controller.as_ref().map(|(host, port)| HostPort::new(host, *port))
    }
}

/// A response from a broker subprocess.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum FromChild {
    /// The response to [`ToChild::Bind`].
    Bound(Box<Bound>),
    /// The response to [`ToChild::Start`], with the bootstrap address.
    Started(String),
    /// The response to [`ToChild::Stop`].
    Stopped,
    /// The response to [`ToChild::Do`].
    Did(BrokerReply),
    /// The broker failed to bind, start or stop, and is exiting.
    Failed {
        /// Kafka's error code.
        code: i16,
        /// The OS error number, if any.
        errno: Option<i32>,
        /// The complete message.
        message: String,
    },
}

impl StartError {
    /// Converts the error into a response for the parent process.
    pub(super) fn to_response(&self) -> FromChild {
        FromChild::Failed { code: self.code().code(), errno: self.errno(), message: self.to_string() }
    }
}

/// One JSON line sent to or from a subprocess. A response carries the id of its command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ProcessLine<T> {
    pub(super) id: u64,
    pub(super) message: T,
}
