//! What an examination has learnt from a cluster: plain data, from which the findings follow without I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};
use strandline_connection::ConnectStage;
use strandline_connection::{ClientError, Result};
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};
use strandline_network::offsets::CommittedOffset;
use strandline_protocol::ErrorCode;

use super::report::DiagnosticReport;
use super::{addresses, groups, jobs, nodes, quorum, reader, topics, transactions};
use crate::groups::GroupDescription;
use crate::health::ClusterHealth;
use crate::jobs::StreamingJobListing;
use crate::quorum::QuorumDescription;
use crate::share_groups::SharePartitionBacklog;

/// Everything that one examination has learnt.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterDiagnostics {
    /// The time on this host.
    pub(super) now: Timestamp,
    /// Whether the client's configuration has a login.
    pub(super) logs_in: bool,
    /// The bootstrap servers.
    pub(super) bootstrap: Vec<ConnectivityCheck>,
    /// The brokers at their advertised addresses, by id.
    pub(super) brokers: Vec<(NodeId, ConnectivityCheck)>,
    /// Why no broker described the cluster.
    pub(super) no_metadata: Option<ClientError>,
    /// What the brokers say about themselves.
    pub(super) health: ClusterHealth,
    /// The state of the metadata quorum; `None` if it was not requested.
    pub(super) quorum: Option<Result<QuorumDiagnostics>>,
    /// Whether the user has named the topics in question.
    pub(super) names_topics: bool,
    /// The topics, sorted by name: those in question, or all.
    pub(super) topics: Vec<TopicDiagnostics>,
    /// The open transactions that hold back records of these topics.
    pub(super) transactions: Vec<OpenTransaction>,
    /// The group in question.
    pub(super) group: Option<GroupDiagnostics>,
    /// The jobs; `None` if they were not requested.
    pub(super) jobs: Option<Result<StreamingJobListing>>,
    /// The consumer that receives nothing.
    pub(super) reader: Option<IdleConsumer>,
}

/// An address, and why it cannot be used, if it cannot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConnectivityCheck {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) failure: Option<ConnectivityFailure>,
}

/// Why an address cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ConnectivityFailure {
    /// This host cannot resolve the name.
    Unresolved,
    /// Nothing listens on the port.
    Refused,
    /// No answer came in time. The attempt had come this far.
    Silent(ConnectStage),
    /// TLS is not possible, for this reason.
    Tls(Arc<str>),
    /// The broker refuses the login: which login, the reason, and what to do.
    Login(String),
    /// Another error.
    Other(Arc<str>),
}

/// The quorum, and the time on this host when its leader described it.
#[derive(Debug, Clone)]
pub(super) struct QuorumDiagnostics {
    pub(super) quorum: QuorumDescription,
    pub(super) at: Timestamp,
    /// How long the request took.
    pub(super) within: Duration,
}

/// A topic.
#[derive(Debug, Clone)]
pub(super) struct TopicDiagnostics {
    pub(super) name: String,
    /// Whether the examination is about this topic in particular.
    pub(super) is_in_question: bool,
    pub(super) found: std::result::Result<Arc<CachedTopicMetadata>, ErrorCode>,
    /// An existing topic with a similar name, if this one does not exist.
    pub(super) similar: Option<String>,
    /// Whether the user may read and write it; `None` if the broker does not say.
    pub(super) rights: Option<TopicPermissions>,
    /// `min.insync.replicas`, if it matters.
    pub(super) min_isr: Option<usize>,
    /// The cluster id of its source and its state, if it is a mirror topic whose configs were read.
    pub(super) mirror: Option<(String, String)>,
    /// The offsets of each partition whose leader returned them.
    pub(super) offsets: BTreeMap<i32, PartitionOffsets>,
}

/// What a user may do with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicPermissions {
    pub(super) read: bool,
    pub(super) write: bool,
}

/// Where a partition begins and ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PartitionOffsets {
    /// The log start offset.
    pub(super) start: Offset,
    /// The high watermark.
    pub(super) end: Offset,
    /// The last stable offset.
    pub(super) stable: Offset,
}

/// A transaction that holds back records of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OpenTransaction {
    pub(super) partition: TopicPartition,
    /// The offset of its first record.
    pub(super) first_offset: Offset,
    pub(super) producer: ProducerId,
    /// The timestamp of the producer's last record.
    pub(super) last_timestamp: Timestamp,
    pub(super) owner: TransactionalIdLookupResult,
}

/// The transactional id of an open transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TransactionalIdLookupResult {
    /// This one, which began its transaction at this time.
    Id(String, Option<Timestamp>),
    /// No coordinator knows the transaction, so nothing will end it.
    Gone,
    /// The coordinators did not say.
    Unknown,
}

/// A group, as its coordinator described it, and a second later if it was active.
#[derive(Debug, Clone)]
pub(super) struct GroupDiagnostics {
    pub(super) id: String,
    /// An existing group with a similar id, if this one does not exist.
    pub(super) similar: Option<String>,
    pub(super) first: GroupStateSample,
    /// The number of records after the committed offset, or after the start of the log, by partition.
    pub(super) unread: HashMap<TopicPartition, i64>,
    pub(super) second: Option<GroupStateSample>,
}

/// A group at one moment.
#[derive(Debug, Clone)]
pub(super) struct GroupStateSample {
    pub(super) described: Result<GroupDescription>,
    pub(super) committed: Result<HashMap<TopicPartition, CommittedOffset>>,
    /// The jobs of a share group, whose committed offsets are its start offsets.
    pub(super) jobs: HashMap<TopicPartition, SharePartitionBacklog>,
    /// The end of each partition with a committed offset.
    pub(super) ends: HashMap<TopicPartition, Offset>,
}

/// A consumer that has received nothing: its state when the examination began.
#[derive(Debug, Clone, Default)]
pub struct IdleConsumer {
    /// Its partitions, each with its position.
    pub positions: BTreeMap<TopicPartition, Option<Offset>>,
    /// The partitions that it has paused before the first record.
    pub paused: BTreeSet<TopicPartition>,
    /// The partitions that it reads from their end on, because `auto.offset.reset` is not set.
    pub began_at_end: BTreeSet<TopicPartition>,
    /// Whether `isolation.level` is `read_committed`.
    pub read_committed: bool,
}

impl ClusterDiagnostics {
    /// Returns the findings, the most severe first.
    pub(super) fn report(&self) -> DiagnosticReport {
        let mut report = DiagnosticReport::default();
        if addresses::judge(self, &mut report) && nodes::judge(self, &mut report) {
            quorum::judge(self, &mut report);
            topics::judge(self, &mut report);
            transactions::judge(self, &mut report);
            groups::judge(self, &mut report);
            jobs::judge(self, &mut report);
            reader::judge(self, &mut report);
        }
        report.sorted()
    }

    /// Returns the offsets of a partition, if its leader returned them.
    pub(super) fn offsets(&self, partition: &TopicPartition) -> Option<PartitionOffsets> {
        let index = self.topics.binary_search_by(|topic| topic.name.cmp(&partition.topic)).ok()?;
        self.topics[index].offsets.get(&partition.partition).copied()
    }
}

impl ConnectivityCheck {
    /// Returns `host:port`.
    pub(super) fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl ConnectivityFailure {
    /// Returns the failure for the error of an attempt that had come to `stage`.
    pub(super) fn new(error: &ClientError, stage: ConnectStage) -> ConnectivityFailure {
        match error {
            ClientError::Timeout { .. } => ConnectivityFailure::Silent(stage),
            ClientError::Tls { cause, .. } => ConnectivityFailure::Tls(cause.clone()),
            // The system has no kind of its own for this error.
            ClientError::Disconnected { cause, .. } if cause.contains("lookup address") => ConnectivityFailure::Unresolved,
            ClientError::Disconnected { kind: Some(io::ErrorKind::ConnectionRefused), .. } => ConnectivityFailure::Refused,
            ClientError::Disconnected { cause, .. } if stage == ConnectStage::Handshaking => ConnectivityFailure::Tls(cause.clone()),
            ClientError::Disconnected { cause, .. } if stage == ConnectStage::Asking => ConnectivityFailure::Other(
                format!("it accepts the connection and closes it ({cause}): if it expects TLS, set security.protocol to SSL or SASL_SSL").into(),
            ),
            ClientError::Disconnected { cause, .. } => ConnectivityFailure::Other(cause.clone()),
            ClientError::Kafka { code, context, message } if stage == ConnectStage::LoggingIn => {
                let reason = message.as_deref().unwrap_or(code.message()).trim_end_matches('.');
                let is_kerberos = ["Kerberos", "KDC", "keytab", "ticket"].iter().any(|word| reason.contains(word));
                let advice = match *code {
                    ErrorCode::SASL_AUTHENTICATION_FAILED if !is_kerberos => "; check the username and password",
                    _ => "",
                };
                ConnectivityFailure::Login(format!("{context} fails: {reason}{advice}"))
            }
            other => ConnectivityFailure::Other(other.to_string().into()),
        }
    }
}

impl TopicDiagnostics {
    /// Returns its partitions, if it exists.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &CachedPartitionMetadata)> {
        let partitions = self.found.as_ref().map(|found| found.partitions.as_slice()).unwrap_or_default();
        (0..).zip(partitions).map(|(index, partition)| (TopicPartition::new(&self.name, index), partition))
    }
}
