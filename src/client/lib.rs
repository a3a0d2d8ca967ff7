//! Connections, metadata, producer, consumer and admin, for any Kafka cluster.
//!
//! | topic | module |
//! |---|---|
//! | choosing the broker for a request | [`network`], with the cluster's [`metadata`] |
//! | failures that keep a client from its cluster | [`trouble`], shown by [`notices`] |
//! | config keys as typed values | [`config`] |
//! | collecting and sending records | [`producer`] |
//! | reading one partition as bytes | [`fetch`] |
//! | assigning, fetching and committing partitions | [`consumer`] |
//! | taking records one by one | [`queue`] |
//! | managing topics, groups and configs | [`admin`] |
//! | finding out why a client reads or writes nothing | [`doctor`] |
//!
//! All clients run on the runtime, the clock and the transport that they are given ([`Connector`]). This module does not
//! depend on the broker's code: it uses the Kafka protocol for Apache Kafka and for Strandline alike.

pub mod admin;
pub mod config;
#[cfg(test)]
mod connection_tests;
pub mod consumer;
pub mod doctor;
pub mod fetch;
pub mod metadata;
pub mod network;
pub mod notices;
pub mod offsets;
pub mod producer;
pub mod queue;
mod trouble;

pub use strandline_connection::{ClientError, Connector, Result};
