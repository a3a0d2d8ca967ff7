//! The partitions of this broker, as leader or follower: appends, reads and waiting requests.
//!
//! | to know | read |
//! |---|---|
//! | the partitions of this broker and their log folders | [`ReplicaManager`]; `roles` for changes in the metadata |
//! | the state of one partition, and how it is written | [`Partition`] |
//! | the in-sync replicas and the high watermark | `isr`, a state machine without I/O |
//! | how consumers and followers read | `reading`, and `waiters` for requests that wait for records |
//! | how a follower applies its leader's responses | `following` |
//! | how a follower fetches | `fetcher`, with the plan of `session`, over a `link`; `lost` if that breaks |
//! | how replication is throttled | `throttle`, with its `quota`s |
//! | how logs are compacted, and files unlinked | `cleaner`, `trash` |
//! | what happens if an append takes long | `stalls`, and `disk_latency` for when a disk counts as slow |
//! | how damaged logs are found and replaced | `scrub`, `repair` |
//! | what changes while a disk is full | `full_disk` |
//! | what waits for a log dir in an object store | `remote_dir` |
//! | the state of all logs at one moment, for a copy | `snapshot` |
//!
//! This module does not know about groups, authorization or the controller. Requests to change the ISR are sent through
//! a channel.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod cleaner;
mod coalescing;
mod disk_latency;
mod election_times;
mod error;
mod fetcher;
mod following;
mod full_disk;
mod isr;
mod link;
mod log_ends;
mod lost;
mod lost_logs;
mod lost_records;
mod manager;
mod mirroring;
mod opening;
mod partition;
mod pauses;
mod reading;
mod remote_dir;
mod repair;
mod roles;
mod scrub;
mod session;
mod shared_state;
mod snapshot;
mod stalls;
mod strays;
#[cfg(test)]
mod tests;
mod throttle;
mod trash;
mod waiters;

pub use error::{FetchError, FollowerAppendError, LeaderHint, PartitionAppendError};
pub use fetcher::{
    LeaderClient, LeaderConnector, LeaderRequestError, LeaderResponseFuture, RemoteLogSource, RemoteLogStartFuture,
    RemoteLogStartLookup,
};
pub use following::{FetchPosition, LeaderFetchData};
pub use isr::IsrState;
pub use link::BrokerAddressLookup;
pub use lost_records::RecordLoss;
pub use manager::{PartitionSpec, ReplicaManager};
pub use partition::{Partition, PendingProduceAck};
pub use reading::{FetchRequestReplicaState, FetchResult, PartitionReadParams};
pub use repair::CorruptReplica;
pub use roles::FetcherOptions;
pub use scrub::LogScrubProgress;
pub use session::FetchLimits;
pub use shared_state::{IsrChangeRequest, IsrEligibility};
pub use snapshot::{LeaderPartitionSnapshot, ReplicaManagerSnapshot};
pub use throttle::{ReplicationThrottleRates, ThrottledReplicaRoles};
pub use waiters::{ChangedSessionPartitions, FetchSessionPartitionWatch, PartitionWaiter};
