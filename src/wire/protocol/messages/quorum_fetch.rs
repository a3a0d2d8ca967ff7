//! QuorumFetch (key 10005): a node without a controller listener polls the active controller for metadata.
//!
//! Version 0. This API is private to Strandline and is not advertised to clients. Each response carries one *call*,
//! which is a QuorumAppend or QuorumSnapshot request. The next fetch carries the reply to that call.

use bytes::Bytes;

use super::quorum_vote::QuorumWay;
use crate::{ErrorCode, message};

message! {
    /// Replies to the previous call, and waits for the next one.
    QuorumFetchRequest (request of QuorumFetch, answered by QuorumFetchResponse) {
        way: QuorumWay,
        /// The ID of the call that `reply` responds to, or -1 if there is none.
        call_id: i64 = -1,
        reply: Bytes,
    }

    /// The next call.
    QuorumFetchResponse (response of QuorumFetch) {
        error_code: ErrorCode,
        /// -1 if the leader had nothing to send.
        call_id: i64 = -1,
        call_api_key: i16,
        call: Bytes,
    }
}
