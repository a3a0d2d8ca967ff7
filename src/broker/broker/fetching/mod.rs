//! Fetch requests of consumers and followers.
//!
//! [`fetch_session`] keeps the fetch sessions of consumers, [`follower_sessions`] those of followers. [`long_poll`] is
//! the wait of both, and [`throttling`] delays the records of throttled partitions.

pub(super) mod config;
pub(super) mod fetch_session;
pub(super) mod follower_sessions;
pub(super) mod long_poll;
pub(super) mod queued_lookups;
pub(super) mod throttling;
