//! DeleteShareGroupOffsets (key 92): deletes an empty share group's offsets for the given topics (KIP-932).
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The topics whose offsets to delete.
    DeleteShareGroupOffsetsRequest (request of DeleteShareGroupOffsets, answered by DeleteShareGroupOffsetsResponse) {
        group_id: Str,
        topics: Vec<DeleteShareGroupOffsetsRequestTopic>,
    }

    /// A topic.
    DeleteShareGroupOffsetsRequestTopic {
        topic_name: Str,
    }

    /// The results.
    DeleteShareGroupOffsetsResponse (response of DeleteShareGroupOffsets) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        responses: Vec<DeleteShareGroupOffsetsResponseTopic>,
    }

    /// The result for one topic.
    DeleteShareGroupOffsetsResponseTopic {
        topic_name: Str,
        topic_id: Uuid,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
