//! Share group (KIP-932) membership and assignment. Several members may read the same partition, so there is no
//! revocation step.
//!
//! ```text
//! a topic that is new to the group    the share coordinator creates a state for each partition, and then the partitions
//!                                     are assigned. The first heartbeat waits for that
//! group epoch                         increases when members, topics or partitions with a state change
//! ```
//! | file | content |
//! |---|---|
//! | [`records`] | the group's log records |
//! | [`group`] | [`ShareGroup`]: the state built from those records |
//! | [`heartbeat`] | the request with which members join, report changes and leave |
//! | [`assignor`] | assigning partitions to members |
//! | [`states`] | initializing, resetting and deleting partition state in the share coordinator |

pub mod assignor;
pub mod group;
pub mod heartbeat;
pub mod records;
pub mod states;

pub use group::{ShareGroup, ShareGroupChange};
pub use states::{ShareCoordinatorRpc, ShareCoordinatorRpcResult};
