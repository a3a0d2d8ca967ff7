//! CreateTopics (key 19): creates topics.
//!
//! Versions 2-7.
//!
//! ```text
//!  2  (the oldest supported)              5  flexible; returns the created topic (KIP-525)
//!  3  no change on the wire               6  no change on the wire (quotas, KIP-599)
//!  4  -1 selects default partitions and   7  the topic's id (KIP-516)
//!     default replication factor
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The topics to create.
    CreateTopicsRequest (request of CreateTopics, answered by CreateTopicsResponse) {
        topics: Vec<CreatableTopic>,
        /// How long to wait for the topics to be created, in milliseconds.
        timeout_ms: i32 = 60000,
        /// Whether to validate the request without applying it.
        validate_only: bool,
        /// Strandline extension: a random number that the client repeats in its retries, or 0. A topic that an earlier
        /// attempt has created is then reported as created.
        retry_token: i64 [5+] tag 10000 ignorable,
    }

    /// One topic to create.
    CreatableTopic {
        name: Str,
        /// -1 to use the broker's default, or when `assignments` is set.
        num_partitions: i32,
        /// -1 to use the broker's default, or when `assignments` is set.
        replication_factor: i16,
        /// The replicas of each partition; empty lets the controller choose.
        assignments: Vec<CreatableReplicaAssignment>,
        configs: Vec<CreatableTopicConfig>,
    }

    /// The replicas of one partition.
    CreatableReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    /// A config of the new topic.
    CreatableTopicConfig {
        name: Str,
        value: Option<Str>,
    }

    /// The result for each topic.
    CreateTopicsResponse (response of CreateTopics) {
        throttle_time_ms: i32,
        topics: Vec<CreatableTopicResult>,
    }

    /// The result for one topic.
    CreatableTopicResult {
        name: Str,
        topic_id: Uuid                              [7+] ignorable,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// The error that prevented the topic's configs from being returned, if any.
        topic_config_error_code: ErrorCode          [5+] tag 0 ignorable,
        num_partitions: i32                         [5+] ignorable = -1,
        replication_factor: i16                     [5+] ignorable = -1,
        /// The configs of the new topic; null if the client may not read them.
        configs: Option<Vec<CreatableTopicConfigs>> [5+] ignorable,
    }

    /// A config of the new topic.
    CreatableTopicConfigs {
        name: Str,
        value: Option<Str>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }
}
