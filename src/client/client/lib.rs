//! The clients that send and receive records, for any Kafka cluster.
//!
//! | topic | module |
//! |---|---|
//! | collecting and sending records | [`producer`] |
//! | assigning, fetching and committing partitions | [`consumer`] |
//! | taking records one by one | [`queue`] |
//!
//! They reach the brokers through [`strandline_network`]. Each record passes this crate, so it is always optimized;
//! clients that manage a cluster belong in [`strandline_admin`].

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod consumer;
pub mod producer;
pub mod queue;

pub use strandline_connection::{ClientError, ConnectionFactory, Result};
