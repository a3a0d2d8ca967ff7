//! What every client of a Kafka cluster needs: connections to its brokers, its metadata, and the requests for offsets.
//!
//! | topic | module |
//! |---|---|
//! | choosing the broker for a request | [`NetworkClient`], with the cluster's [`metadata`] |
//! | failures that keep a client from its cluster | [`connection_errors`], shown by [`notices`] |
//! | overlapping logins | [`preconnect`] |
//! | config keys as typed values | [`config`] |
//! | the ends of logs, and the commits of groups | [`offsets`] |
//! | reading offset ranges as bytes | [`scheduler`]; [`fetch`] for a single request |
//!
//! All clients run on the runtime, the clock and the transport that they are given
//! ([`ConnectionFactory`](strandline_connection::ConnectionFactory)). This crate does not depend on the broker's code: it uses the Kafka
//! protocol for Apache Kafka and for Strandline alike.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod config;
pub mod connection_errors;
#[cfg(test)]
mod connection_tests;
#[cfg(test)]
mod failover_tests;
pub mod fetch;
mod leader_fetch;
pub mod metadata;
mod network;
pub mod notices;
pub mod offsets;
pub mod preconnect;
pub mod scheduler;
#[cfg(test)]
mod slow_link_tests;

pub use network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};
