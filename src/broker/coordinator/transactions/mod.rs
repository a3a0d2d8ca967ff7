//! The transaction coordinator: pure state machines over the partitions of `__transaction_state`.
//!
//! | file | content |
//! |---|---|
//! | [`transaction`] | one transactional id, and the state that follows from each event |
//! | [`records`] | the topic's records, in Kafka's format |
//! | [`init`] | InitProducerId: a new epoch, which fences the earlier producers |
//! | [`partitions`] | AddPartitionsToTxn and AddOffsetsToTxn: the partitions that need a marker |
//! | [`end`] | EndTxn, and transactions that the coordinator aborts itself |
//! | [`admin`] | DescribeTransactions and ListTransactions |
//! | [`shard`] | [`TxnCoordinatorShard`]: the transactional ids of one partition; the entry point of every request |
//!
//! ```text
//!                  partition added        EndTxn, time-out          all markers written
//! Empty, Complete ---------------> Ongoing --------------> Prepare --------------------> Complete
//! ```
//! Each change is written before it takes effect. Until then, and while markers are under way, other changes of the
//! same id get CONCURRENT_TRANSACTIONS.
//!
//! There are two protocols. With `transaction.version` 2 (KIP-890) each end of a transaction raises the epoch, so that
//! late records of one transaction cannot get into the next. Older clients keep their epoch.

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
