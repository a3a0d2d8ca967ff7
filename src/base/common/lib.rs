//! The lowest layer, which every other module may use.
//!
//! It contains ids and plain aliases ([`ids`]), page-aligned buffers ([`buffer`]), timestamps in text form
//! ([`datetime`]), limits on rates ([`quota`] for replication, [`token_bucket`] for clients), ranges of offsets ([`runs`]), the identity of clients
//! ([`principal`]), the [`clock`], the [`transport`] and
//! the [`shutdown`] signal, the task [`supervisor`], and what differs between Unix and Windows for several crates ([`os`]).
//! Two of the three traits for access to the outside are defined here, so that a simulator or a
//! test can replace them. Nothing here depends on brokers, logs or messages.

pub mod blocking;
pub mod buffer;
pub mod clock;
pub mod datetime;
pub mod ids;
pub mod job_names;
pub mod log_levels;
pub mod numbers;
pub mod os;
pub mod principal;
pub mod quota;
pub mod runs;
pub mod shutdown;
pub mod soak;
pub mod supervisor;
pub mod text;
pub mod token_bucket;
pub mod transport;
pub mod units;
