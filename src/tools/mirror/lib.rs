//! Continuously mirrors topics from any Kafka cluster into a Strandline cluster, preserving their offsets.
//!
//! ```text
//! source --Fetch, read_committed--> plain batches --Produce, with the expected end--> mirror topic in the target
//! ```
//! Only committed records are copied, without their producer ids. The copy is therefore a plain log with offset gaps,
//! like a compacted log, and a failover is a single config change. Each partition resumes from the end of its copy, so
//! a mirror needs no state, name or lock. Every append carries the end offset it expects, which makes retries and
//! concurrent mirror processes harmless.
//!
//! | file | contents |
//! |---|---|
//! | `plain` | converting fetched batches into batches for the target |
//! | `partition_copy` | the state machine of one partition, without I/O |
//! | `copier` | scheduling the requests of all partitions, batched by leader |
//! | `requests` | building and sending those requests |
//! | `topics` | discovering and creating topics, and adding partitions |
//! | `configs` | choosing the topic configs to copy |
//! | `access` | copying ACLs and quotas |
//! | `groups` | copying consumer group offsets |
//! | `run` | the main loop, and its status |
//! | `summary` | reporting what was and was not copied, other than records |
//! | `promote`, `failover` | making the topics writable, with and without the source |
//! | `writable` | code shared by `promote` and `failover` |

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod configs;
mod copier;
mod failover;
mod groups;
mod partition_copy;
mod plain;
mod promote;
mod replicas;
mod requests;
mod run;
mod summary;
mod topics;
mod writable;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_admin::Admin;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{Offset, Timestamp};
use strandline_connection::ClientError;
use strandline_network::NetworkClient;

pub use failover::failover;
pub use partition_copy::DeletedRecordPolicy;
pub use promote::PromotionResult;
pub use run::Run;
pub use summary::MirrorSummary;

/// The topic of the schema registry.
const SCHEMAS: &str = "_schemas";
/// The timeout of a single call to a cluster. A run retries failed calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The source position at which mirroring of a topic starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Start {
    /// At the source's log start.
    #[default]
    Earliest,
    /// At the source's last stable offset.
    Latest,
    /// At the first record with this timestamp or a later one.
    Time(Timestamp),
}

/// Selects what a mirror copies.
#[derive(Debug, Clone)]
pub struct Options {
    /// The topics to copy. `None` selects all non-internal topics, including those created later.
    pub topics: Option<Vec<String>>,
    /// The start position for the topics that a run creates at startup.
    pub start: Start,
    /// Topic configs that override the source's.
    pub config: BTreeMap<String, String>,
    /// Whether the offsets of groups are copied.
    pub copies_groups: bool,
    /// Whether `_schemas` is copied.
    pub copies_schemas: bool,
    /// Whether ACLs and quotas are copied.
    pub copies_acls: bool,
    /// What happens if the source has deleted records before they were copied.
    pub deleted_records: DeletedRecordPolicy,
}

impl Options {
    fn selects(&self, topic: &str) -> bool {
        match &self.topics {
            _ if topic == SCHEMAS && self.copies_schemas => true,
            Some(topics) => topics.iter().any(|name| name == topic),
            None => topic != SCHEMAS,
        }
    }
}

/// The mirroring state of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The topic does not exist on the target yet.
    Pending,
    /// The topic is a read-only copy.
    Mirroring,
    /// A failover has started but not finished.
    Stopping,
    /// The topic was promoted or failed over.
    Stopped,
    /// The topic cannot be copied, for the given reason.
    Failed(String),
}

impl State {
    /// Returns the state's lowercase name.
    pub fn name(&self) -> &'static str {
        match self {
            State::Pending => "pending",
            State::Mirroring => "mirroring",
            State::Stopping => "stopping",
            State::Stopped => "stopped",
            State::Failed(_) => "failed",
        }
    }

    /// Returns whether the topic is being copied, or is about to be.
    pub fn is_copied(&self) -> bool {
        matches!(self, State::Pending | State::Mirroring)
    }

    /// Returns the reason if the topic has failed.
    pub fn failure(&self) -> Option<&str> {
        if let State::Failed(message) = self { Some(message) } else { None }
    }
}

/// The progress of one mirror topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicStatus {
    /// The topic's state.
    pub state: State,
    /// The number of offsets behind the source's high watermarks.
    pub lag: Offset,
}

/// The progress of a mirror.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The progress of each topic.
    pub topics: BTreeMap<String, TopicStatus>,
    /// The number of records that this run has copied.
    pub copied_records: u64,
    /// When this run last completed a round, or 0 if it has not. It does not advance while either cluster is
    /// unreachable.
    pub last_round_at: Timestamp,
    /// For each topic that was failed over, the end offset of each partition at that time. Set only by
    /// [`Mirror::status`].
    pub failovers: BTreeMap<String, Vec<Offset>>,
    /// What was copied other than records. Set only by [`Mirror::status`].
    pub summary: MirrorSummary,
}

impl Status {
    /// Returns the failed topics as an error, if there are any.
    ///
    /// # Errors
    /// [`MirrorError::Topics`].
    pub fn check(&self) -> Result<(), MirrorError> {
        let failure = |(name, topic): (&String, &TopicStatus)| Some((name.clone(), topic.state.failure()?.to_owned()));
        let failed: BTreeMap<_, _> = self.topics.iter().filter_map(failure).collect();
        if failed.is_empty() { Ok(()) } else { Err(MirrorError::Topics(failed)) }
    }
}

/// An error from a mirror operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MirrorError {
    /// A request to the source failed.
    #[error("the source: {0}")]
    Source(ClientError),
    /// A request to the target failed.
    #[error("the target: {0}")]
    Target(ClientError),
    /// The error message of each failed topic.
    #[error("{}", .0.values().cloned().collect::<Vec<_>>().join("; "))]
    Topics(BTreeMap<String, String>),
    /// A problem with the pair of clusters as a whole, rather than with one topic.
    #[error("{0}")]
    Clusters(String),
}

/// A source cluster, a target cluster, and the options that select what to copy.
#[derive(Debug)]
pub struct Mirror {
    source: Admin,
    target: Admin,
    options: Options,
}

impl Mirror {
    /// Creates a mirror without sending any request. The mirror needs exclusive use of both network clients, and closes
    /// them on drop.
    pub fn new(source: Arc<NetworkClient>, target: Arc<NetworkClient>, options: Options) -> Arc<Mirror> {
        let [source, target] = [source, target].map(|network| Admin::with_network(network, CALL_TIMEOUT));
        Arc::new(Mirror { source, target, options })
    }

    fn clock(&self) -> &SharedClock {
        &self.target.network().connector().clock
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.source.close();
        self.target.close();
    }
}
