//! Streams groups (KIP-1071): the coordinator stores the topology of a Kafka Streams application, and assigns its
//! tasks.
//!
//! - The first member supplies the topology, and later members must send the same one.
//! - The broker that serves the heartbeat creates the internal topics, on behalf of the client.
//! - The group epoch increases when the members, the topics or the number of standby replicas change.
//! - An empty group's first assignment is delayed, so that its first member does not get all the tasks.
//!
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
