//! Makes librdkafka clients refresh their metadata after a silent broker is fenced (`slow.broker.detection.enable`).
//!
//! librdkafka waits a minute for a silent broker, unless a metadata response omits that broker. It requests metadata
//! whenever a connection closes, so the surviving brokers close their librdkafka connections. The request may go to the
//! silent broker, which is why they do so several times. They take turns, so that a client never loses all its
//! connections at once.
//!
//! The server closes a connection only between requests, and executes no request that it cannot answer. The client may
//! have sent one in the meantime, so only consumers and idempotent producers are disconnected, which always retry.
//!
//! | file | content |
//! |---|---|
//! | [`schedule`] | whose turn it is: a state machine on the active controller, without I/O |
//! | [`eligibility`] | which connections a broker closes in its turn |

pub(crate) mod eligibility;
pub(crate) mod schedule;
