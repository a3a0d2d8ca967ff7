//! Copies of a cluster: creates the log directories of forks, snapshots and restored clusters, and diffs two clusters.
//!
//! ```text
//! brokers of a running cluster --cut--> one directory each --assemble--> one log directory, one copy of each partition
//! any Kafka cluster -----------------------------------------fetched---> the same
//!                                                                        | plus a manifest: a snapshot
//!                                                                        v
//! data directories of new brokers <------------------------------------- restore, distribute
//! ```
//! | file | contents |
//! |---|---|
//! | `lineage` | the rules that make every copy a new incarnation of its origin |
//! | `assemble` | merging the brokers' partitions into one log directory, and distributing replicas |
//! | `remote` | the remote segments of a copy |
//! | `directory`, `archive`, `workspace` | the directory and single-file snapshot formats; the staging directory |
//! | `verify` | verifying a snapshot's records |
//! | `restore`, `as_of`, `later_schemas` | restoring a snapshot, optionally to a point in time |
//! | `expiry` | warnings about data that a restored cluster will delete immediately |
//! | `destination` | guarding the data directory of a restore or fork until it is complete |
//! | `defaults` | preserving the original brokers' retention defaults |
//! | `fetched`, `groups`, `access`, `mask` | snapshots over the Kafka protocol, with optional masking of personal data |
//! | `diff` | the differences between two clusters |
//! | `json` | replacing or omitting JSON fields, for masks and diffs |

mod access;
mod archive;
mod as_of;
mod assemble;
mod defaults;
mod deletions;
mod destination;
mod diff;
mod directory;
mod expiry;
mod fetched;
mod groups;
mod json;
mod later_schemas;
mod lineage;
mod mask;
mod remote;
mod restore;
mod verify;
mod workspace;

pub use archive::{is_archive, unpack};
pub use assemble::{
    AssembledLogDir, BrokerCopyParts, CopyError, CopySpec, TargetLogDir, assemble, distribute, identity,
};
pub use destination::{Destination, WAREHOUSE, clear};
pub use diff::{DiffError, DiffOptions, Difference, SharedOffsets, diff, diff_table};
pub use directory::{MANIFEST, Manifest, Reference, SnapshotSize, begin};
pub use expiry::expired_records;
pub use fetched::{FetchedError, fetch_snapshot};
pub use lineage::{Lineage, origin_in_store};
pub use mask::{Mask, MaskFunction};
pub use remote::check_references;
pub use restore::{RestoreOptions, RestoreResult, restore};
pub use workspace::Workspace;
