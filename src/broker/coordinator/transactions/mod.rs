//! The transaction coordinator: pure state machines over the partitions of `__transaction_state`.
//!
//! | file | content |
//! |---|---|
//! | [`transaction`] | the state of one transactional ID, and its transitions |
//! | [`records`] | the topic's records, in Kafka's format |
//! | [`init`] | InitProducerId: a new epoch, which fences earlier producers |
//! | [`partitions`] | AddPartitionsToTxn and AddOffsetsToTxn: the partitions that need a marker |
//! | [`end`] | EndTxn, and aborts that the coordinator initiates |
//! | [`admin`] | DescribeTransactions and ListTransactions |
//! | [`shard`] | [`TxnCoordinatorShard`]: the transactional IDs of one partition; the entry point of every request |
//!
//! ```text
//!                  partition added        EndTxn, timeout           all markers written
//! Empty, Complete ---------------> Ongoing --------------> Prepare --------------------> Complete
//! ```
//! Each change is written to the log before it takes effect. While a write or markers are in flight, other changes to
//! the same transactional ID get CONCURRENT_TRANSACTIONS.
//!
//! There are two protocols. With `transaction.version` 2 (KIP-890), every commit or abort bumps the producer epoch, so
//! that delayed records from one transaction cannot leak into the next. Older clients keep their epoch.

pub mod admin;
pub mod end;
pub mod init;
pub mod partitions;
pub mod records;
pub mod shard;
pub mod transaction;

pub use shard::{
    Reply, TransactionConfig, TxnCompletedReply, TxnCoordinatorResult, TxnCoordinatorRpc, TxnCoordinatorRpcResult,
    TxnCoordinatorShard, TxnMarker,
};
pub use transaction::{TransactionMetadata, TransactionState};
