//! Share groups (KIP-932): who reads which partition. Several members may read one, so none has to give anything up first.
//!
//! ```text
//! a topic that is new to the group    the share coordinator creates a state for each partition, and then the partitions
//!                                     are assigned. The first heartbeat waits for that
//! group epoch                         increases when members, topics or partitions with a state change
//! ```
//! | file | content |
//! |---|---|
//! | [`records`] | the group's records |
//! | [`group`] | [`ShareGroup`]: the state that the records describe |
//! | [`heartbeat`] | the request of members: join, report, leave |
//! | [`assignor`] | which member reads which partition |
//! | [`states`] | the partitions with a state at the share coordinator: created, reset, deleted |

pub mod assignor;
pub mod group;
pub mod heartbeat;
pub mod records;
pub mod states;

pub use group::{ShareGroup, ShareGroupChange};
pub use states::{ShareCoordinatorRpc, ShareCoordinatorRpcResult};
