//! The group types: [`classic`], [`consumer`] (KIP-848), [`share`] (KIP-932) and [`streams`] (KIP-1071).
//!
//! `kind` defines their common interface, and [`admin`] handles administrative requests. [`offsets`] stores committed
//! offsets, `pending` holds offsets in open transactions, and `replicated` hides unreplicated commits from readers.

pub mod admin;
pub mod classic;
pub mod consumer;
pub(crate) mod encoding;
pub(crate) mod kind;
pub mod offsets;
pub(crate) mod pending;
pub(crate) mod replicated;
pub mod share;
pub mod streams;
pub mod timeouts;

pub use encoding::{GroupEpoch, TargetEpoch};
