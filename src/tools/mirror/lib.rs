//! A live copy of topics of any Kafka cluster in a Strandline cluster, with the same offsets.
//!
//! ```text
//! source --Fetch, read_committed--> plain batches --Produce, with the expected end--> mirror topic in the target
//! ```
//! Only committed records are copied, without their producer ids. So the copy is a plain log, like a compacted one, and a
//! failover changes one config. The position of a partition is the end of its copy: a mirror has no state, name or lock.
//! Each append names the end that it expects, so retries and a second process change nothing.
//!
//! | file | what is in it |
//! |---|---|
//! | `plain` | converts fetched batches to the batches of the copy |
//! | `partition_copy` | the state of one partition, without I/O |
//! | `copier` | sends the requests of all partitions, one for each leader at a time |
//! | `requests` | those requests |
//! | `topics` | finds and creates the topics, and makes their partitions follow |
//! | `configs` | which configs of a topic its copy gets |
//! | `access` | copies ACLs and quotas |
//! | `groups` | copies the offsets of groups, in rounds |
//! | `run` | a run, and its status |
//! | `summary` | what the target has besides records, and what it lacks |
//! | `promote`, `failover` | make the topics writable, with and without the source |
//! | `writable` | what those two share |

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod configs;
mod copier;
mod failover;
mod groups;
mod partition_copy;
mod plain;
mod promote;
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
pub use promote::PromotionResult;
pub use run::Run;
pub use summary::MirrorSummary;

/// The topic of the schema registry.
const SCHEMAS: &str = "_schemas";
/// How long one call to a cluster may take. A run repeats the calls that fail.
const CALL: Duration = Duration::from_secs(10);

/// Where the copy of a topic begins.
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

/// What a mirror copies.
#[derive(Debug, Clone)]
pub struct Options {
    /// The topics; `None` for all but internal ones, also those that are created later.
    pub topics: Option<Vec<String>>,
    /// The start of the topics that a run creates at its beginning.
    pub start: Start,
    /// Topic configs that override the source's.
    pub config: BTreeMap<String, String>,
    /// Whether the offsets of groups are copied.
    pub has_groups: bool,
    /// Whether `_schemas` is copied.
    pub has_schemas: bool,
    /// Whether ACLs and quotas are copied.
    pub has_acls: bool,
}

impl Options {
    fn selects(&self, topic: &str) -> bool {
        match &self.topics {
            _ if topic == SCHEMAS && self.has_schemas => true,
            Some(topics) => topics.iter().any(|name| name == topic),
            None => topic != SCHEMAS,
        }
    }
}

/// The state of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The target lacks it yet.
    Pending,
    /// It is a read-only copy.
    Mirroring,
    /// A failover has begun, and has not ended.
    Stopping,
    /// It was promoted or failed over.
    Stopped,
    /// It cannot be copied, for this reason.
    Failed(String),
}

impl State {
    /// Returns the word for it.
    pub fn name(&self) -> &'static str {
        match self {
            State::Pending => "pending",
            State::Mirroring => "mirroring",
            State::Stopping => "stopping",
            State::Stopped => "stopped",
            State::Failed(_) => "failed",
        }
    }

    /// Returns whether the topic is copied, or is about to be.
    pub fn is_copied(&self) -> bool {
        matches!(self, State::Pending | State::Mirroring)
    }

    /// Returns why the topic has failed.
    pub fn failure(&self) -> Option<&str> {
        if let State::Failed(sentence) = self { Some(sentence) } else { None }
    }
}

/// How far a mirror is.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The state of each topic, and the number of offsets that its copy lacks up to the source's high watermarks.
    pub topics: BTreeMap<String, (State, Offset)>,
    /// The number of records that this run has copied.
    pub copied: u64,
    /// When this run last completed a round; 0 if it has not. It stays behind while a cluster cannot be reached.
    pub last_round: Timestamp,
    /// The end of each partition at the failover, for the topics that had one. Only [`Mirror::status`] has them.
    pub failovers: BTreeMap<String, Vec<Offset>>,
    /// What the target has besides records. Only [`Mirror::status`] has it.
    pub summary: MirrorSummary,
}

impl Status {
    /// Returns the failed topics as an error, if there are any.
    ///
    /// # Errors
    /// [`MirrorError::Topics`].
    pub fn check(&self) -> Result<(), MirrorError> {
        let failure = |(name, (state, _)): (&String, &(State, _))| Some((name.clone(), state.failure()?.to_owned()));
        let failed: BTreeMap<_, _> = self.topics.iter().filter_map(failure).collect();
        if failed.is_empty() { Ok(()) } else { Err(MirrorError::Topics(failed)) }
    }
}

/// Why a call fails.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MirrorError {
    /// A request to the source has failed.
    #[error("the source: {0}")]
    Source(ClientError),
    /// A request to the target has failed.
    #[error("the target: {0}")]
    Target(ClientError),
    /// The sentence of each topic that has failed.
    #[error("{}", .0.values().cloned().collect::<Vec<_>>().join("; "))]
    Topics(BTreeMap<String, String>),
    /// The two clusters cannot have a mirror.
    #[error("{0}")]
    Clusters(String),
}

/// Two clusters, and what is copied from one to the other.
#[derive(Debug)]
pub struct Mirror {
    source: Admin,
    target: Admin,
    options: Options,
}

impl Mirror {
    /// Creates a mirror on connections that nothing else uses. It sends no request yet.
    pub fn new(source: Arc<NetworkClient>, target: Arc<NetworkClient>, options: Options) -> Arc<Mirror> {
        let [source, target] = [source, target].map(|network| Admin::with_network(network, CALL));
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
