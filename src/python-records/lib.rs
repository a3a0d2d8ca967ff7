//! The Python classes that each record passes: producers, consumers and queues, with their messages and deliveries.
//!
//! This crate is always optimized, so it holds nothing else. Each file binds the concept of its name.

pub mod advice;
pub mod async_delivery;
pub mod consumer;
pub mod delivery;
pub mod message;
pub mod producer;
mod producer_state;
pub mod queue;
mod retention;
mod send_table;
pub mod transaction;
