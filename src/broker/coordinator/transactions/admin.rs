//! DescribeTransactions and ListTransactions.

use std::collections::BTreeSet;

use regex::Regex;
use strandline_common::ids::{ProducerId, Timestamp, TopicPartition};

use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// States that Kafka names and that are never listed.
const NEVER_LISTED: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// A transactional id for the response of DescribeTransactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedTransaction {
    /// The state.
    pub state: TransactionState,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// When the transaction began; -1 if there was none.
    pub started: Timestamp,
    /// The current producer.
    pub producer: ProducerIdAndEpoch,
    /// The partitions of the open transaction. While markers are being written, only those that still lack theirs.
    pub partitions: BTreeSet<TopicPartition>,
}

/// A transactional id for the response of ListTransactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The transactional id.
    pub transactional_id: String,
    /// The current producer id.
    pub producer_id: ProducerId,
    /// The state.
    pub state: TransactionState,
}

/// The filters of ListTransactions. All of them must accept a transactional id.
#[derive(Debug, Default)]
pub struct TransactionFilter {
    /// The accepted producer ids; empty for all.
    pub producer_ids: Vec<ProducerId>,
    /// The names of the accepted states; empty for all.
    pub states: Vec<String>,
    /// The time since the start of the transaction must be longer than this, in milliseconds; negative for any. As in
    /// Kafka, the state does not matter.
    pub longer_than_ms: i64,
    /// The pattern of the whole id.
    pub pattern: Option<Regex>,
}

impl TransactionFilter {
    /// Returns the names in [`TransactionFilter::states`] that are not states.
    pub fn unknown_states(&self) -> Vec<String> {
        let is_known =
            |name: &&String| TransactionState::from_name(name).is_some() || NEVER_LISTED.contains(&name.as_str());
        self.states.iter().filter(|name| !is_known(name)).cloned().collect()
    }

    pub(super) fn accepts(&self, id: &str, transaction: &TransactionMetadata, now: Timestamp) -> bool {
        let TransactionMetadata { state, producer, started, .. } = transaction;
        (self.producer_ids.is_empty() || self.producer_ids.contains(&producer.id))
            && (self.states.is_empty() || self.states.iter().any(|name| name == state.name()))
            && (self.longer_than_ms < 0 || now.saturating_sub(*started) > self.longer_than_ms)
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
    }
}
