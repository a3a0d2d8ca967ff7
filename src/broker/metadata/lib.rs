//! The cluster metadata image and the records that change it: a pure state machine.
//!
//! The cluster state (topics, partitions, configs, brokers, features, producer IDs, [`acls`], [`quotas`] and
//! [`delegation_tokens`]) is derived from metadata [`records`] in Kafka's format. [`image`] applies the records and
//! answers queries. [`plan`] turns a request, such as creating a topic or altering a config, into records or an error.
//! `snapshot` converts the image to the minimal list of records that rebuilds it. Record storage and request handling
//! are outside this crate.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod acls;
mod cluster_copy;
pub mod delegation_tokens;
pub mod image;
pub mod plan;
mod provenance;
pub mod quotas;
pub mod records;
mod snapshot;
pub mod topic_name;

#[cfg(test)]
mod tests;

pub use image::{MetadataImage, ResourceType};
pub use plan::ApiError;
pub use provenance::PROVENANCE_RESOURCE;
pub use records::MetadataRecord;
