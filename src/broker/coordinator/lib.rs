//! The group, transaction and share coordinators. Each is a pure state machine whose records are stored in an internal
//! topic.
//!
//! | file | content |
//! |---|---|
//! | [`machine`] | [`Coordinator`]: the interface between a coordinator and its runtime |
//! | [`shard`] | [`GroupCoordinatorShard`]: the groups and offsets of one partition of `__consumer_offsets`; the entry point of every request |
//! | [`result`] | the result of a group request: replies, and actions deferred until a write completes |
//! | [`timers`] | the shard's deadlines |
//! | [`records`] | the records of `__consumer_offsets`, in Kafka's format |
//! | [`groups`] | the group types, committed offsets and administrative requests |
//! | [`transactions`] | the transactional IDs of one partition of `__transaction_state`, and their transactions |
//! | [`share`] | per-record delivery state of share groups: acquisition locks, and the state in `__share_group_state` |
//!
//! These modules do not depend on sockets, protocol versions or the location of the log.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod groups;
pub mod machine;
pub mod records;
mod result;
mod shard;
pub mod share;
mod timers;
pub mod transactions;

pub use machine::{
    Coordinator, CoordinatorEndTxnMarker, CoordinatorResultOf, CoordinatorWriteId, PendingRequestId,
    ProducerIdAndEpoch, TransactionalWrite, TypedPendingRequestId,
};
pub use result::{GroupCoordinatorResult, GroupCoordinatorWrite, Reply, TxnMarkerWriteResult};
pub use shard::{GroupCoordinatorConfig, GroupCoordinatorShard, ShareOffsetsChangeResult, SharePartitionOffsetReset};
pub use share::ShareCoordinatorShard;
pub use transactions::TxnCoordinatorShard;

/// Returns the internal topic partition that stores a group or transactional ID: the absolute value of Java's
/// `String.hashCode`, modulo `partitions`.
pub fn partition_for(id: &str, partitions: i32) -> i32 {
    // Java hashes UTF-16 units, with wrapping 32-bit arithmetic.
    let hash = id.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // As in Kafka's `abs`, MIN becomes 0.
    let positive = if hash == i32::MIN { 0 } else { hash.abs() };
    positive % partitions.max(1)
}

#[cfg(test)]
mod tests {
    use super::partition_for;

    #[test]
    fn partition_for_matches_java_string_hash() {
        // "abc".hashCode() is 96354, "g".hashCode() is 103, "polygenelubricants".hashCode() is MIN_VALUE.
        assert_eq!(partition_for("abc", 50), 96354 % 50);
        assert_eq!(partition_for("g", 50), 3);
        assert_eq!(partition_for("polygenelubricants", 50), 0);
        // Two UTF-16 units: 0xD83D * 31 + 0xDE00.
        assert_eq!(partition_for("\u{1F600}", 50), (0xD83D * 31 + 0xDE00) % 50);
        assert_eq!(partition_for("", 50), 0);
    }
}
