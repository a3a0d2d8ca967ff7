//! Streams groups (KIP-1071): the coordinator distributes the tasks of a Kafka Streams application, and knows its program.
//!
//! ```text
//! the first member      brings the program (the topology). Later ones must have the same
//! internal topics       are created by the broker that serves the heartbeat, in the name of the client
//! group epoch           increases when members, topics or the number of standby tasks change
//! target assignment     after a delay for an empty group, so that its first member does not get all tasks
//! ```
//! | file | content |
//! |---|---|
//! | [`records`] | the group's records |
//! | [`tasks`] | tasks and sets of them |
//! | [`topology`] | the topics that a program needs, and the number of its tasks |
//! | [`group`] | [`StreamsGroup`]: the state that the records describe |
//! | [`heartbeat`] | the request of members: join, report, leave |
//! | [`assignor`] | which member runs which task |
//! | [`reconcile`] | the step of a member towards its target assignment |
//! | [`endpoints`] | which member answers queries about which partitions |

pub mod assignor;
pub mod endpoints;
pub mod group;
pub mod heartbeat;
pub mod reconcile;
pub mod records;
pub mod tasks;
pub mod topology;

pub use group::{StreamsGroup, StreamsGroupChange};
