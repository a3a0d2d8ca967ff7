//! The commands that a broker gets outside of the Kafka protocol, and their answers: the same for brokers in this
//! process and in processes of their own.
//!
//! ```text
//!  LocalCluster -- Order --> Runner::Here  ------------------------------------------> Subject::obey
//!               \- Order --> Runner::Apart -- {"id": 7, "order": ...} -- its stdin --> Subject::obey
//!                                          <- {"id": 7, "answer": ..} -- its stdout -
//! ```
//! A process also gets the commands to bind, start and stop ([`ToChild`]). Each message is one line of JSON; both ends
//! are the same build.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strandline_broker::{Broker, BrokerSnapshot, BrokerSnapshotPartition, KafkaRelease, RequestFault, RequestLogEntry};
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, Offset};
use strandline_controller::{QuorumNode, write_metadata};
use strandline_log::fs::faulty::{DiskFault, DiskFaults};
use strandline_log::fs::{FsyncMode, RealFs};
use strandline_metadata::MetadataImage;
use strandline_metrics::samples::MetricSample;
use strandline_snapshot::CopyError;

use super::fork::files_of;
use super::health::{self, Conditions};
use super::links::LinkFaults;
use super::network::Network;
use super::properties::Properties;
use super::running::StartError;

/// A command to a running broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Order {
    /// Set the faults of the links to the other brokers.
    Links(LinkFaults),
    /// Add a fault to the disk.
    BreakDisk(DiskFault),
    /// Remove all faults from the disk.
    HealDisk,
    /// Add a request fault.
    Refuse(RequestFault),
    /// Remove a request fault.
    EndRefusal(u64),
    /// Return the number of requests that are still to be refused.
    RefusalsLeft(u64),
    /// Answer when all requests of a fault were refused, or the fault has ended.
    UntilRefused(u64),
    /// Begin an empty list of requests, or stop adding to it.
    RecordRequests(bool),
    /// Return the recorded requests from this number on.
    Requests(u64),
    /// Advertise the API versions of a release of Apache Kafka, or the broker's own.
    Advertise(Option<KafkaRelease>),
    /// End the session of a member: the group's id and the member's.
    EndSession(String, String),
    /// Return at once why the cluster is not healthy according to this broker.
    Problem(Conditions),
    /// Answer when the cluster is healthy according to this broker.
    UntilHealthy(Conditions),
    /// Return the leader of a partition: answer when there is one that is not in this set.
    UntilLed(String, i32, BTreeSet<NodeId>),
    /// Answer when all replicas of a topic are in sync.
    UntilInSync(String, Conditions),
    /// Answer when the broker knows these topics.
    UntilKnown(Vec<String>),
    /// Answer when the broker knows that this other broker is fenced.
    UntilFenced(NodeId),
    /// Answer when the broker knows that this other broker may lead.
    UntilActive(NodeId),
    /// Learn the ports of a new broker, so that the faults of links apply to it.
    Ports(Vec<(u16, NodeId)>),
    /// Return the values of all metrics.
    Metrics,
    /// Return the id of the cluster.
    ClusterId,
    /// Prepare a cut ([`ToChild::Lock`]).
    PrepareCut,
    /// Write the partitions of the last cut, of these topics or of all, into this folder, and the metadata. The last path
    /// is that of an earlier copy. The flag says whether to verify every batch.
    WriteCut(PathBuf, Option<Vec<String>>, Option<PathBuf>, bool),
}

/// The answer to a command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The command was executed.
    Done,
    /// Why the cluster is not healthy.
    Problem(Option<String>),
    /// The number of requests that are still to be refused; `None` if there is no limit.
    Left(Option<u64>),
    /// The request fault does not exist.
    NoRefusal,
    /// Whether all requests were refused.
    Refused(bool),
    /// The recorded requests; `None` if none were ever recorded.
    Requests(Option<Vec<RequestLogEntry>>),
    /// Kafka's error code.
    Code(i16),
    /// The leader.
    Leader(NodeId),
    /// The values of all metrics.
    Metrics(Vec<MetricSample>),
    /// The id of the cluster.
    ClusterId(String),
    /// The partitions that were written, the others with records, and how far the metadata was applied.
    Written(Vec<BrokerSnapshotPartition>, Vec<(String, i32)>, Offset),
    /// Why the copy could not be written.
    NotWritten(String),
}

/// A running broker, with its network and disk, that executes commands.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    pub(super) broker: Arc<Broker>,
    pub(super) network: Arc<Network>,
    pub(super) disk: DiskFaults,
    /// The last cut, if it was not written yet.
    pub(super) cut: Arc<Mutex<Option<BrokerSnapshot>>>,
}

impl Subject {
    /// Executes a command.
    pub(super) async fn obey(&self, order: Order) -> Answer {
        match order {
            Order::Links(links) => self.network.set(&links),
            Order::BreakDisk(fault) => self.disk.add(fault),
            Order::HealDisk => self.disk.set(Vec::new()),
            Order::Refuse(fault) => self.broker.request_faults().add(fault),
            Order::EndRefusal(id) => self.broker.request_faults().end(id),
            Order::RefusalsLeft(id) => {
                return self.broker.request_faults().left(id).map_or(Answer::NoRefusal, Answer::Left);
            }
            Order::UntilRefused(id) => return Answer::Refused(self.broker.request_faults().until_used(id).await),
            Order::RecordRequests(is_on) => self.broker.request_log().record(is_on),
            Order::Requests(start) => return Answer::Requests(self.broker.request_log().since(start)),
            Order::Advertise(release) => self.broker.advertised_release().set(release),
            Order::EndSession(group, member) => {
                return Answer::Code(self.broker.end_session(&group, &member).await.code());
            }
            Order::Problem(conditions) => return Answer::Problem(health::of(&self.broker, &conditions).await),
            Order::UntilHealthy(conditions) => health::until_well(&self.broker, &conditions).await,
            Order::UntilLed(topic, partition, not_in) => {
                let find = |image: &MetadataImage| health::leader(image, &topic, partition, &not_in);
                return Answer::Leader(health::until(&self.broker, find).await);
            }
            Order::UntilInSync(topic, conditions) => {
                health::until(&self.broker, |image| health::in_sync(image, &topic, &conditions)).await;
            }
            Order::UntilKnown(topics) => health::until(&self.broker, |image| health::known(image, &topics)).await,
            Order::Metrics => return Answer::Metrics(self.broker.metrics().await.all().collect()),
            Order::ClusterId => return Answer::ClusterId(self.broker.node().cluster_id.to_string()),
            Order::PrepareCut => self.broker.prepare_cut().await,
            Order::WriteCut(dir, topics, earlier, verify) => {
                let Some(cut) = self.cut.lock().take() else {
                    return Answer::NotWritten("the broker has no cut".to_owned());
                };
                let broker = self.broker.clone();
                let writing = move || -> Result<Answer, CopyError> {
                    let fs = files_of(&broker, RealFs::shared());
                    let led = cut.write(fs.as_ref(), &dir, topics.as_deref(), earlier.as_deref())?;
                    if verify {
                        cut.verify(topics.as_deref())?;
                    }
                    let (image, applied) =
                        (broker.controller().read(MetadataImage::clone), broker.controller().last_applied());
                    let now = SystemClock::shared().now();
                    write_metadata(fs.as_ref(), &dir, &image, &[], FsyncMode::Lazy, now)?;
                    let followed = cut.followed().iter().map(|id| (id.topic.clone(), id.partition));
                    Ok(Answer::Written(led, followed.collect(), applied))
                };
                let written = tokio::task::block_in_place(writing);
                return written.unwrap_or_else(|error| Answer::NotWritten(error.to_string()));
            }
            Order::UntilFenced(id) => health::until(&self.broker, |image| health::fenced(image, id)).await,
            Order::UntilActive(id) => health::until(&self.broker, |image| health::active(image, id)).await,
            Order::Ports(ports) => ports.into_iter().for_each(|(port, id)| self.network.learn(port, id)),
        }
        Answer::Done
    }
}

/// A command to a broker in a process of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum ToChild {
    /// Bind the listeners: the first command.
    Bind {
        /// Its properties.
        properties: Properties,
        /// Whether its data is kept after it ends.
        durable: bool,
        /// The id of its cluster.
        cluster_id: Option<String>,
        /// The faults of its disk.
        disk: Vec<DiskFault>,
        /// Whether it counts events for its metrics.
        has_metrics: bool,
        /// The address of its HTTP server.
        http: Option<String>,
    },
    /// Start the broker.
    Start(Birth),
    /// Stop the broker, without handing over partitions.
    Stop,
    /// A command that every running broker accepts.
    Do(Order),
    /// Lock all logs that the broker leads, note their state, and answer. They stay locked until the next
    /// [`ToChild::Unlock`]. Tasks may wait for the locks meanwhile, so no task is needed for these two commands.
    Lock,
    /// Release the locks.
    Unlock,
}

/// The information that a broker needs to start, after all brokers are bound.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Birth {
    /// The first controllers of its cluster: id, directory id, host and port.
    pub(super) voters: Vec<(NodeId, String, String, u16)>,
    /// The ports of all brokers.
    pub(super) ports: Vec<(u16, NodeId)>,
    /// The faults of the links.
    pub(super) links: LinkFaults,
}

impl Birth {
    pub(super) fn of(voters: &[QuorumNode]) -> Birth {
        let fields = |voter: &QuorumNode| (voter.id, voter.directory_id.to_string(), voter.host.clone(), voter.port);
        Birth { voters: voters.iter().map(fields).collect(), ..Birth::default() }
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
    /// The address for other controllers; `None` if it has no listener for them.
    pub(super) controller: Option<(String, u16)>,
    /// The address of its HTTP server.
    pub(super) http: Option<String>,
    /// `schema.registry.listener`, with the port that was bound.
    pub(super) registry: Option<String>,
    /// `iceberg.catalog.listener`, with the port that was bound.
    pub(super) catalog: Option<String>,
}

/// The answer of a broker in a process of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum FromChild {
    /// To [`ToChild::Bind`].
    Bound(Box<Bound>),
    /// To [`ToChild::Start`]: the address for clients.
    Started(String),
    /// To [`ToChild::Stop`].
    Stopped,
    /// To [`ToChild::Do`].
    Did(Answer),
    /// The broker failed to bind, start or stop, and ends.
    Failed {
        /// Kafka's error code.
        code: i16,
        /// The system's error number, if there is one.
        errno: Option<i32>,
        /// The complete message.
        sentence: String,
    },
}

impl StartError {
    /// Returns the error in the form for the parent process.
    pub(super) fn report(&self) -> FromChild {
        FromChild::Failed { code: self.code().code(), errno: self.errno(), sentence: self.to_string() }
    }
}

/// A line to or from a process; an answer has the id of its command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ProcessLine<T> {
    pub(super) id: u64,
    pub(super) message: T,
}
