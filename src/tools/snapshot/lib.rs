//! Copies of a cluster: forks, snapshots and restored clusters as log dirs, and what two clusters differ in.
//!
//! ```text
//! brokers of a running cluster --cut--> a folder for each --assemble--> one log dir: each partition once, settled
//! any Kafka cluster ----------------------------------------fetched---> the same
//!                                                                       | with a list of its files: a snapshot
//!                                                                       v
//! data dirs of new brokers <------------------------------------------- restore, distribute
//! ```
//! | file | what is in it |
//! |---|---|
//! | `lineage` | the rules for every copy: a new life of its origin |
//! | `assemble` | makes a log dir of the partitions that the brokers have written, and gives brokers their replicas |
//! | `remote` | the remote segments of a copy |
//! | `folder`, `archive`, `workspace` | a snapshot as a folder, and in one file; where it is written |
//! | `verify` | checks the records of a snapshot |
//! | `restore`, `as_of`, `later_schemas` | data dirs of a snapshot, also as of a moment |
//! | `expiry` | names what a restored cluster deletes at once |
//! | `destination` | the data dir of a restore or a fork, until it is complete |
//! | `defaults` | the properties of the origin's brokers that keep records longer |
//! | `fetched`, `groups`, `access`, `mask` | a snapshot of any cluster through its protocol, without personal details |
//! | `diff` | the differences between two clusters |
//! | `json` | replaces or leaves out fields of JSON values, for masks and differences |

mod access;
mod archive;
mod as_of;
mod assemble;
mod defaults;
mod deletions;
mod destination;
mod diff;
mod expiry;
mod fetched;
mod folder;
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
pub use expiry::expired_records;
pub use fetched::{FetchedError, fetch_snapshot};
pub use folder::{MANIFEST, Manifest, Reference, begin};
pub use lineage::{Lineage, origin_in_store};
pub use mask::{Mask, MaskFunction};
pub use remote::check_references;
pub use restore::{RestoreOptions, RestoreResult, restore};
pub use workspace::Workspace;
