//! Metadata (key 3): returns the brokers, and the leader of each partition.
//!
//! Versions 0-13.
//!
//! ```text
//!  0  an empty list of topics means all               8  authorized operations (KIP-430)
//!  1  null means all, an empty list means none;       9  flexible
//!     the controller, racks, internal topics         10  topic ids in the response; ids in the request
//!  2  the cluster's id                               11  cluster operations move to DescribeCluster
//!  3  throttle time                                  12  lookup by topic id (KIP-516)
//!  4  whether to create missing topics               13  an error for the whole response (KIP-1102)
//!  5  offline replicas
//!  6  no change on the wire
//!  7  the leader epoch
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The topics to describe.
    MetadataRequest (request of Metadata, answered by MetadataResponse) {
        /// Null means all topics. In version 0, which has no null, an empty list means all.
        topics: Option<Vec<MetadataRequestTopic>>   [0+] null [1+],
        /// Whether the broker may create missing topics, if its configs allow it.
        allow_auto_topic_creation: bool             [4+] = true,
        include_cluster_authorized_operations: bool [8-10],
        include_topic_authorized_operations: bool   [8+],
    }

    /// One topic, by id or by name.
    MetadataRequestTopic {
        topic_id: Uuid    [10+] ignorable,
        /// Null if the topic is identified by id.
        name: Option<Str> [0+] null [10+],
    }

    /// The broker's view of the cluster.
    MetadataResponse (response of Metadata) {
        throttle_time_ms: i32              [3+] ignorable,
        brokers: Vec<MetadataResponseBroker>,
        cluster_id: Option<Str>            [2+] ignorable,
        controller_id: i32                 [1+] ignorable = -1,
        topics: Vec<MetadataResponseTopic>,
        /// One bit for each allowed operation; `i32::MIN` if not requested.
        cluster_authorized_operations: i32 [8-10] = i32::MIN,
        error_code: ErrorCode              [13+] ignorable,
    }

    /// The address of a broker.
    MetadataResponseBroker {
        node_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str> [1+] ignorable,
    }

    /// One topic, or an error.
    MetadataResponseTopic {
        error_code: ErrorCode,
        /// Null if the request had an unknown id.
        name: Option<Str>                [0+] null [12+],
        topic_id: Uuid                   [10+] ignorable,
        is_internal: bool                [1+] ignorable,
        partitions: Vec<MetadataResponsePartition>,
        /// One bit for each allowed operation; `i32::MIN` if not requested.
        topic_authorized_operations: i32 [8+] = i32::MIN,
    }

    /// One partition: its leader and its replicas.
    MetadataResponsePartition {
        error_code: ErrorCode,
        partition_index: i32,
        /// -1 if there is no leader.
        leader_id: i32,
        leader_epoch: i32          [7+] ignorable = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5+] ignorable,
    }
}
