//! Infrastructure shared by all Kafka clients: broker connections, cluster metadata and offset requests.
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
//! Every client uses the runtime, clock and transport of its
//! [`ConnectionFactory`](strandline_connection::ConnectionFactory). This crate does not depend on the broker's code,
//! and speaks the same Kafka protocol to Apache Kafka and to Strandline.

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
