//! Groups: [`classic`], [`consumer`] (KIP-848), [`share`] (KIP-932) and [`streams`] groups (KIP-1071), the common interface of
//! all types (`kind`), the [`offsets`] that they commit (`pending` in transactions, `replicated` as readers see them), and
//! [`admin`]istrative requests.

pub mod admin;
pub mod classic;
pub mod consumer;
mod encoding;
pub(crate) mod kind;
pub mod offsets;
pub(crate) mod pending;
pub(crate) mod replicated;
pub mod share;
pub mod streams;
pub mod timeouts;
