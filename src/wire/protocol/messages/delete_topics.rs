//! DeleteTopics (key 20): deletes topics, with their records.
//!
//! Versions 1-6.
//!
//! ```text
//!  2  no change on the wire                            5  error messages (KIP-599)
//!  3  the response may be TOPIC_DELETION_DISABLED      6  by id as well as by name (KIP-516)
//!  4  flexible
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The topics to delete: by name in versions up to 5, by name or id from 6.
    DeleteTopicsRequest (request of DeleteTopics, answered by DeleteTopicsResponse) {
        topics: Vec<DeleteTopicState> [6+],
        topic_names: Vec<Str>         [0-5] ignorable,
        /// How long to wait for the topics to be deleted, in milliseconds.
        timeout_ms: i32,
    }

    /// One topic, by name or by id.
    DeleteTopicState {
        /// Null if the topic is identified by id.
        name: Option<Str>,
        topic_id: Uuid,
    }

    /// The result for each topic.
    DeleteTopicsResponse (response of DeleteTopics) {
        throttle_time_ms: i32,
        responses: Vec<DeletableTopicResult>,
    }

    /// The result for one topic.
    DeletableTopicResult {
        /// Null if the request had an unknown id.
        name: Option<Str>          [0+] null [6+],
        topic_id: Uuid             [6+] ignorable,
        error_code: ErrorCode,
        error_message: Option<Str> [5+] ignorable,
    }
}
