//! The clients that send and receive records, for any Kafka cluster.
//!
//! | topic | module |
//! |---|---|
//! | collecting and sending records | [`producer`] |
//! | assigning, fetching and committing partitions | [`consumer`] |
//! | taking records one by one | [`queue`] |
//! | the metrics of producers, consumers and queues | [`metrics`] |
//!
//! All clients use [`strandline_network`] to reach the brokers. Every record passes through this crate, so it is always
//! compiled with optimizations. Cluster management clients belong in [`strandline_admin`].

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod consumer;
mod link_estimate;
pub mod metrics;
mod open_transactions;
pub mod producer;
pub mod queue;

pub use strandline_connection::{ClientError, ConnectionFactory, Result};
