//! This broker's partition replicas, as leader or follower: appends, reads and delayed requests.
//!
//! | Topic | Where to look |
//! |---|---|
//! | the broker's partitions and their log directories | [`ReplicaManager`]; `roles` for metadata changes |
//! | partition state and the write path | [`Partition`] |
//! | the in-sync replicas and the high watermark | `isr`, a state machine without I/O |
//! | storing records before they are acknowledged | `durability`; `group_commit` schedules the syncs |
//! | consumer and follower reads | `reading`; `waiters` for delayed requests |
//! | applying fetch responses on a follower | `following` |
//! | replica fetching | `fetcher`; `session` plans requests, `link` sends them, `lost` tracks failures |
//! | replication throttling | `throttle` |
//! | compaction and file deletion | `cleaner`, `trash` |
//! | planned handovers | `drain` |
//! | slow appends | `stalls` |
//! | slow followers | `slow_followers`, `probation` |
//! | detection and repair of corrupt logs | `scrub`, `repair` |
//! | state that truncation, replacement and removal reset | `invalidation` |
//! | logs from another topic or an earlier assignment | `strays`, `outdated`; `quarantine` keeps replaced logs |
//! | full disks | `full_disk` |
//! | log dirs in an object store | `remote_dir` |
//! | point-in-time snapshots of all logs, for cluster copies | `snapshot` |
//!
//! This crate is independent of groups, authorization and the controller. ISR change requests leave it through a
//! channel.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod cleaner;
mod coalescing;
mod drain;
mod durability;
mod election_times;
mod error;
mod fetcher;
mod following;
mod full_disk;
mod group_commit;
mod invalidation;
mod isr;
mod link;
mod log_ends;
mod lost;
mod lost_logs;
mod lost_records;
mod manager;
mod mirroring;
mod opening;
mod outdated;
mod partition;
mod pauses;
mod probation;
mod quarantine;
mod reading;
mod remote_dir;
mod repair;
mod roles;
mod scrub;
mod session;
mod shared_state;
mod slow_followers;
mod snapshot;
mod stalls;
mod strays;
#[cfg(test)]
mod tests;
mod throttle;
mod trash;
mod waiters;

pub use drain::DrainEpochs;
pub use error::{FetchError, FollowerAppendError, LeaderHint, PartitionAppendError};
pub use fetcher::{
    LeaderClient, LeaderConnector, LeaderRequestError, LeaderResponseFuture, RemoteLogSource, RemoteLogStartFuture,
    RemoteLogStartLookup,
};
pub use following::{FetchPosition, LeaderFetchData};
pub use isr::{IsrState, SLOWNESS_CHECK_INTERVAL};
pub use link::BrokerAddressLookup;
pub use log_ends::PartitionOffsets;
pub use lost_records::RecordLoss;
pub use manager::{PartitionSpec, ReplicaManager};
pub use mirroring::MirroredAppend;
pub use partition::{Partition, PendingProduceAck, RequiredAcks};
pub use probation::Probation;
pub use reading::{FetchRequestReplicaState, FetchResult, PartitionReadParams};
pub use repair::CorruptReplica;
pub use roles::FetcherOptions;
pub use scrub::LogScrubProgress;
pub use session::FetchLimits;
pub use shared_state::{IsrChangeRequest, IsrEligibility};
pub use snapshot::{LeaderPartitionSnapshot, ReplicaManagerSnapshot};
pub use throttle::{ReplicationThrottleRates, ThrottledReplicaRoles};
pub use waiters::{ChangedSessionPartitions, FetchSessionPartitionWatch, PartitionWaiter};
