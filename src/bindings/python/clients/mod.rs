//! The clients that manage and show a cluster: `Client`, admin, topic and console. Each file binds the concept of its name.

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
pub(crate) mod users;
