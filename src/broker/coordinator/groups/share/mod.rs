//! Share group (KIP-932) membership and assignment. Several members may read the same partition, so there is no
//! revocation step.
//!
//! When a group subscribes to a new topic, the share coordinator initializes each partition's state before the
//! partition is assigned. A joining member's first heartbeat waits for that. The group epoch increases when the
//! members, the topics or the initialized partitions change.
//!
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
