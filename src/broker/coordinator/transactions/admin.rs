//! DescribeTransactions and ListTransactions.

use std::collections::BTreeSet;

use regex::Regex;
use strandline_common::ids::{ProducerId, Timestamp, TopicPartition};

use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::ProducerIdAndEpoch;

/// Kafka state names that are valid in a filter, but never match a transaction here.
const NEVER_LISTED: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// A transactional ID's entry in a DescribeTransactions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedTransaction {
    /// The transaction's state.
    pub state: TransactionState,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// When the transaction started, or -1 if there has been none.
    pub started_at: Timestamp,
    /// The current producer.
    pub producer: ProducerIdAndEpoch,
    /// The partitions in the open transaction. While markers are being written, only the partitions still waiting for a
    /// marker.
    pub partitions: BTreeSet<TopicPartition>,
}

/// A transactional ID's entry in a ListTransactions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The transactional ID.
    pub transactional_id: String,
    /// The current producer ID.
    pub producer_id: ProducerId,
    /// The transaction's state.
    pub state: TransactionState,
}

/// The filters of a ListTransactions request. A transactional ID is listed only if it matches all of them.
#[derive(Debug, Default)]
pub struct TransactionFilter {
    /// The producer IDs to match. Empty matches all.
    pub producer_ids: Vec<ProducerId>,
    /// The state names to match. Empty matches all.
    pub states: Vec<String>,
    /// Matches transactions that started more than this many milliseconds ago, regardless of their state, as in Kafka.
    /// A negative value matches all.
    pub longer_than_ms: i64,
    /// A pattern that must match the entire transactional ID.
    pub pattern: Option<Regex>,
}

impl TransactionFilter {
    /// Returns the names in [`TransactionFilter::states`] that are not valid states.
    pub fn unknown_states(&self) -> Vec<String> {
        let is_known =
            |name: &&String| TransactionState::from_name(name).is_some() || NEVER_LISTED.contains(&name.as_str());
        self.states.iter().filter(|name| !is_known(name)).cloned().collect()
    }

    pub(super) fn accepts(&self, id: &str, transaction: &TransactionMetadata, now: Timestamp) -> bool {
        let TransactionMetadata { state, producer, started_at, .. } = transaction;
        (self.producer_ids.is_empty() || self.producer_ids.contains(&producer.id))
            && (self.states.is_empty() || self.states.iter().any(|name| name == state.name()))
            && (self.longer_than_ms < 0 || now.saturating_sub(*started_at) > self.longer_than_ms)
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
    }
}
