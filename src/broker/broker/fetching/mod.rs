//! Support for consumer and follower fetch requests.
//!
//! [`fetch_session`] stores consumer sessions, and [`follower_sessions`] stores follower sessions. [`long_poll`]
//! implements waiting for both, and [`throttling`] delays records of throttled partitions. [`excerpt`] shortens
//! large batches.

pub(super) mod config;
pub(super) mod excerpt;
pub(super) mod fetch_session;
pub(super) mod follower_sessions;
pub(super) mod long_poll;
pub(super) mod queued_lookups;
pub(super) mod throttling;
