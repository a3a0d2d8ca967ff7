//! The data that the doctor collects from a cluster. Findings are derived from it without further I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp, TopicPartition};
use strandline_connection::ConnectStage;
use strandline_connection::{ClientError, Result};
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};
use strandline_network::offsets::CommittedOffset;
use strandline_protocol::ErrorCode;
use strandline_security::sasl::SaslMechanism;

use super::report::DiagnosticReport;
use super::{addresses, groups, jobs, nodes, quorum, reader, topics, transactions};
use crate::configs::MirrorState;
use crate::groups::GroupDescription;
use crate::health::ClusterHealth;
use crate::jobs::StreamingJobListing;
use crate::quorum::QuorumDescription;
use crate::share_groups::SharePartitionBacklog;
use crate::share_stalls::SharePartitionStall;

/// All the data collected in one doctor run.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterDiagnostics {
    /// The time on this host.
    pub(super) now: Timestamp,
    /// Whether the client is configured to authenticate.
    pub(super) uses_authentication: bool,
    /// The connectivity check of each bootstrap server.
    pub(super) bootstrap: Vec<ConnectivityCheck>,
    /// The connectivity check of each broker's advertised address, sorted by broker id.
    pub(super) brokers: Vec<(NodeId, ConnectivityCheck)>,
    /// The error, if no broker returned cluster metadata.
    pub(super) metadata_error: Option<ClientError>,
    /// The brokers' self-reported health.
    pub(super) health: ClusterHealth,
    /// The state of the metadata quorum; `None` if it was not requested.
    pub(super) quorum: Option<Result<QuorumDiagnostics>>,
    /// Whether the user specified which topics to examine.
    pub(super) has_named_topics: bool,
    /// The topics in scope, or all topics if there is no scope, sorted by name.
    pub(super) topics: Vec<TopicDiagnostics>,
    /// The brokers' `default.replication.factor`, if it was fetched.
    pub(super) default_replication_factor: Option<usize>,
    /// The open transactions that hold back the last stable offset in these topics.
    pub(super) transactions: Vec<OpenTransaction>,
    /// The group being examined, if any.
    pub(super) group: Option<GroupDiagnostics>,
    /// The share group's stalled partitions; `None` if they were not requested.
    pub(super) stalls: Option<Result<Vec<SharePartitionStall>>>,
    /// The jobs; `None` if they were not requested.
    pub(super) jobs: Option<Result<StreamingJobListing>>,
    /// The idle consumer being diagnosed, if any.
    pub(super) idle_consumer: Option<IdleConsumer>,
}

/// The result of trying to connect to an address.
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
    /// The attempt timed out at the given stage.
    Silent(ConnectStage),
    /// The TLS handshake failed for the given reason.
    Tls(Arc<str>),
    /// The broker rejected the login. The message names the login, the reason and the remedy.
    Login(String),
    /// Any other error.
    Other(Arc<str>),
}

/// The quorum leader's description of the quorum, and the local time at which it was obtained.
#[derive(Debug, Clone)]
pub(super) struct QuorumDiagnostics {
    pub(super) quorum: QuorumDescription,
    pub(super) described_at: Timestamp,
    /// How long the request took.
    pub(super) latency: Duration,
}

/// The data collected about one topic.
#[derive(Debug, Clone)]
pub(super) struct TopicDiagnostics {
    pub(super) name: String,
    /// Whether the topic is in scope, as opposed to being included in a cluster-wide check.
    pub(super) is_in_scope: bool,
    pub(super) metadata: std::result::Result<Arc<CachedTopicMetadata>, ErrorCode>,
    /// An existing topic with a similar name, if this one does not exist.
    pub(super) similar_name: Option<String>,
    /// Whether the user may read and write the topic; `None` if the broker did not report it.
    pub(super) permissions: Option<TopicPermissions>,
    /// `min.insync.replicas`, if it was fetched.
    pub(super) min_isr: Option<usize>,
    /// The source cluster id and the mirror state, if this is a mirror topic and its configs were fetched.
    pub(super) mirror: Option<MirrorState>,
    /// The offsets of each partition whose leader returned them.
    pub(super) offsets: BTreeMap<i32, PartitionOffsets>,
}

/// The user's permissions on a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicPermissions {
    pub(super) can_read: bool,
    pub(super) can_write: bool,
}

/// A partition's start and end offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PartitionOffsets {
    /// The log start offset.
    pub(super) start: Offset,
    /// The high watermark.
    pub(super) end: Offset,
    /// The last stable offset.
    pub(super) last_stable: Offset,
}

/// An open transaction that holds back a partition's last stable offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OpenTransaction {
    pub(super) partition: TopicPartition,
    /// The offset of the transaction's first record.
    pub(super) first_offset: Offset,
    pub(super) producer: ProducerId,
    /// The timestamp of the producer's last record.
    pub(super) last_timestamp: Timestamp,
    pub(super) owner: TransactionalIdLookupResult,
}

/// The result of looking up an open transaction's transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TransactionalIdLookupResult {
    /// The transactional id, and the transaction's start time if known.
    Id(String, Option<Timestamp>),
    /// No coordinator is tracking the transaction, so it will never complete.
    Gone,
    /// The lookup failed.
    Unknown,
}

/// The data collected about a group: one sample, plus a second sample a second later if the group is lagging or
/// rebalancing.
#[derive(Debug, Clone)]
pub(super) struct GroupDiagnostics {
    pub(super) id: String,
    /// An existing group with a similar id, if this one does not exist.
    pub(super) similar_id: Option<String>,
    pub(super) first_sample: GroupStateSample,
    /// The number of records after the committed offset, or after the start of the log, by partition.
    pub(super) unread_counts: HashMap<TopicPartition, i64>,
    pub(super) second_sample: Option<GroupStateSample>,
}

/// A snapshot of a group's state and offsets.
#[derive(Debug, Clone)]
pub(super) struct GroupStateSample {
    pub(super) description: Result<GroupDescription>,
    pub(super) committed: Result<HashMap<TopicPartition, CommittedOffset>>,
    /// The per-partition backlog of a share group. For a share group, `committed` holds the start offsets.
    pub(super) backlog: HashMap<TopicPartition, SharePartitionBacklog>,
    /// The end offset of each partition that has a committed offset.
    pub(super) end_offsets: HashMap<TopicPartition, Offset>,
}

/// The state, at the start of the diagnosis, of a consumer that has received no records.
#[derive(Debug, Clone, Default)]
pub struct IdleConsumer {
    /// The assigned partitions and the consumer's position in each.
    pub positions: BTreeMap<TopicPartition, Option<Offset>>,
    /// The partitions that were paused before the first record arrived.
    pub paused: BTreeSet<TopicPartition>,
    /// The partitions that started at the end of the log because `auto.offset.reset` is not set.
    pub began_at_end: BTreeSet<TopicPartition>,
}

impl ClusterDiagnostics {
    /// Returns the findings, the most severe first.
    pub(super) fn report(&self) -> DiagnosticReport {
        let mut report = DiagnosticReport::default();
        if addresses::add_findings(self, &mut report) && nodes::add_findings(self, &mut report) {
            quorum::add_findings(self, &mut report);
            topics::add_findings(self, &mut report);
            transactions::add_findings(self, &mut report);
            groups::add_findings(self, &mut report);
            jobs::add_findings(self, &mut report);
            reader::add_findings(self, &mut report);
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
        HostPort::new(&self.host, self.port).to_string()
    }
}

impl ConnectivityFailure {
    /// Classifies the error of a connection attempt that failed at `stage`. `mechanism` is the client's.
    pub(super) fn new(
        error: &ClientError,
        stage: ConnectStage,
        mechanism: Option<SaslMechanism>,
    ) -> ConnectivityFailure {
        match error {
            ClientError::Timeout { .. } => ConnectivityFailure::Silent(stage),
            ClientError::Tls { cause, .. } => ConnectivityFailure::Tls(cause.clone()),
            ClientError::Disconnected { cause, .. } if stage == ConnectStage::ReachingProxy => {
                ConnectivityFailure::Other(cause.clone())
            }
            ClientError::Disconnected { kind: Some(io::ErrorKind::ConnectionRefused), .. } => {
                ConnectivityFailure::Refused
            }
            ClientError::Disconnected { cause, .. } if stage == ConnectStage::Handshaking => {
                ConnectivityFailure::Tls(cause.clone())
            }
            // A TLS listener closes the connection when the first request arrives in plaintext.
            ClientError::Disconnected { cause, .. } if stage == ConnectStage::RequestingApiVersions => {
                let message = format!(
                    "it accepts the connection and closes it ({cause}): if it expects TLS, set security.protocol to \
                     SSL or SASL_SSL"
                );
                ConnectivityFailure::Other(message.into())
            }
            ClientError::Disconnected { cause, .. } => ConnectivityFailure::Other(cause.clone()),
            ClientError::Kafka { code, context, message } if stage == ConnectStage::LoggingIn => {
                let reason = message.as_deref().unwrap_or(code.message()).trim_end_matches('.');
                let is_kerberos = mechanism == Some(SaslMechanism::Gssapi);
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
    /// Returns the topic's partitions, or an empty iterator if the topic was not found.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &CachedPartitionMetadata)> {
        let partitions = self.metadata.as_ref().map(|found| found.partitions.as_slice()).unwrap_or_default();
        (0..).zip(partitions).map(|(index, partition)| (TopicPartition::new(&self.name, index), partition))
    }
}
