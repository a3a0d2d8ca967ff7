//! The clients of a cluster: producer, consumer, queue, admin and topic. Each file binds the concept of its name.

pub(crate) mod acls;
pub(crate) mod admin;
pub(crate) mod admin_offsets;
pub(crate) mod admin_queues;
pub(crate) mod advice;
pub(crate) mod async_delivery;
pub(crate) mod client;
pub(crate) mod console;
pub(crate) mod consumer;
pub(crate) mod delegation_tokens;
pub(crate) mod delivery;
pub(crate) mod described;
pub(crate) mod diff;
pub(crate) mod display;
pub(crate) mod doctor;
pub(crate) mod factories;
pub(crate) mod message;
pub(crate) mod new_topics;
pub(crate) mod producer;
pub(crate) mod producer_state;
pub(crate) mod queue;
pub(crate) mod retention;
pub(crate) mod send_table;
pub(crate) mod topic;
pub(crate) mod transaction;
pub(crate) mod users;
