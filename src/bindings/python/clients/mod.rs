//! The classes for managing and inspecting a cluster: `Client`, `Admin`, `Topic` and `Console`.

pub(crate) mod acls;
pub(crate) mod admin;
pub(crate) mod admin_moves;
pub(crate) mod admin_offsets;
pub(crate) mod admin_queues;
pub(crate) mod admin_transactions;
pub(crate) mod client;
pub(crate) mod console;
pub(crate) mod delegation_tokens;
pub(crate) mod described;
pub(crate) mod diff;
pub(crate) mod display;
pub(crate) mod doctor;
pub(crate) mod factories;
pub(crate) mod job_factories;
pub(crate) mod jobs;
pub(crate) mod mirror;
pub(crate) mod new_topics;
pub(crate) mod topic;
pub(crate) mod topic_epochs;
pub(crate) mod users;
