//! Streams groups (KIP-1071): the coordinator stores the topology of a Kafka Streams application, and assigns its
//! tasks.
//!
//! ```text
//! the first member      brings the program (the topology). Later ones must have the same
//! internal topics       are created by the broker that serves the heartbeat, in the name of the client
//! group epoch           increases when members, topics or the number of standby tasks change
//! target assignment     after a delay for an empty group, so that its first member does not get all tasks
//! ```
//! | file | content |
//! |---|---|
//! | [`records`] | the group's log records |
//! | [`tasks`] | task IDs and task sets |
//! | [`topology`] | the topics that a topology needs, and its task counts |
//! | [`group`] | [`StreamsGroup`]: the state built from the records |
//! | [`heartbeat`] | the request with which members join, report changes and leave |
//! | [`assignor`] | assigning tasks to members |
//! | [`reconcile`] | moving a member towards its target assignment |
//! | [`endpoints`] | routing information for interactive queries |

pub mod assignor;
pub mod endpoints;
pub mod group;
pub mod heartbeat;
pub mod reconcile;
pub mod records;
pub mod tasks;
pub mod topology;

pub use group::{StreamsGroup, StreamsGroupChange};
