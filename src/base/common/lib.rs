//! The lowest layer, which every other module may use.
//!
//! It contains ids and type aliases ([`ids`]), page-aligned buffers ([`buffer`]), timestamp parsing ([`datetime`]),
//! rate limits ([`quota`] for replication, [`token_bucket`] for clients), offset ranges ([`runs`]), client identities
//! ([`principal`]), network addresses ([`address`]), the [`clock`], the [`transport`], the [`shutdown`] signal, the
//! task [`supervisor`], [`random`] numbers, the [`checksum`], [`disk_health`], and shared platform-specific code
//! ([`os`]). Two of the three traits that abstract the outside world are defined here, so that a simulator or a test
//! can replace them. Nothing here depends on brokers, logs or messages.

pub mod address;
pub mod blocking;
pub mod buffer;
pub mod checksum;
pub mod clock;
pub mod datetime;
pub mod disk_health;
pub mod ids;
pub mod job_names;
pub mod log_levels;
pub mod numbers;
pub mod os;
pub mod principal;
pub mod quota;
pub mod random;
pub mod runs;
pub mod shutdown;
pub mod soak;
pub mod supervisor;
pub mod text;
pub mod token_bucket;
pub mod transport;
pub mod units;
pub mod wake_tracker;
