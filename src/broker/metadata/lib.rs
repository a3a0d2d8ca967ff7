//! The cluster metadata image and the records that change it: a pure state machine.
//!
//! The state of a cluster (topics, partitions, configs, brokers, features, producer ids, [`acls`], [`quotas`],
//! [`delegation_tokens`]) is the result of its metadata [`records`], in Kafka's format. [`image`] applies them one by one, and answers queries. [`plan`] returns the
//! records for a request (create this topic, alter that config), or the reason to reject it. `snapshot` converts the
//! image to the smallest list of records that creates it. None of them knows where the records are stored, or who sends
//! the request.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod acls;
mod cluster_copy;
pub mod delegation_tokens;
pub mod image;
pub mod plan;
pub mod quotas;
pub mod records;
mod snapshot;
pub mod topic_name;

#[cfg(test)]
mod tests;

pub use image::{MetadataImage, ResourceType};
pub use plan::ApiError;
pub use records::MetadataRecord;
