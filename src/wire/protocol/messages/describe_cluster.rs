//! DescribeCluster (key 60): the cluster's id, its controller and its brokers.
//!
//! Versions 0-2, flexible from the start.
//!
//! ```text
//!  1  brokers or controllers (KIP-919)     2  fenced brokers too (KIP-1073)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Requests the description of the cluster.
    DescribeClusterRequest (request of DescribeCluster, answered by DescribeClusterResponse) {
        include_cluster_authorized_operations: bool,
        /// 1 brokers, 2 controllers.
        endpoint_type: i8            [1+] = 1,
        include_fenced_brokers: bool [2+],
        /// Not Kafka's: whether to return the health of the node that answers.
        include_health: bool         [0+] tag 10000,
    }

    /// The cluster.
    DescribeClusterResponse (response of DescribeCluster) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// 1 brokers, 2 controllers.
        endpoint_type: i8                  [1+] = 1,
        cluster_id: Str,
        controller_id: i32                 = -1,
        brokers: Vec<DescribeClusterBroker>,
        /// One bit for each allowed operation; `i32::MIN` if not requested.
        cluster_authorized_operations: i32 = i32::MIN,
        /// Not Kafka's: the health of this node, if it was requested and the client may describe the cluster.
        health: Vec<NodeHealth>            [0+] tag 10000,
    }

    /// What a node can do at the moment of its response. Ages are in milliseconds, on its own clock.
    NodeHealth {
        node_id: i32,
        /// The active controller; -1 if the node has no contact with one.
        controller_id: i32 = -1,
        /// The age of its last contact with the quorum, or of its start.
        contact_age_ms: i64,
        /// How long ago it last had all committed metadata, or started.
        metadata_age_ms: i64,
        /// The committed entries that it knows of and has not applied.
        metadata_lag: i64,
        /// Whether its metadata is recent enough to describe the cluster.
        is_current: bool,
        voters: Vec<VoterHealth>,
        log_dir: Str,
        /// The free space of the log dir's volume; -1 if unknown.
        usable_bytes: i64 = -1,
        /// The free space below which it refuses records.
        reserve_bytes: i64,
        stray_folders: i32,
        certificates: Vec<CertificateHealth>,
        /// What follows from these facts.
        problems: Vec<HealthProblem>,
    }

    /// A voter of the metadata quorum.
    VoterHealth {
        id: i32,
        /// How long it has left this node's requests unanswered; -1 if this node sends it none.
        silence_ms: i64 = -1,
    }

    /// The certificate that expires first in the chain of a listener.
    CertificateHealth {
        listener: Str,
        subject: Str,
        /// The time until it expires; negative afterwards.
        left_ms: i64,
    }

    /// Something that is wrong with a node.
    HealthProblem {
        /// A name that does not change between releases, such as `disk-full`.
        cause: Str,
        /// Whether the node is not ready because of it. Otherwise it is a warning.
        is_severe: bool,
        /// What is wrong, and what to do.
        text: Str,
    }

    /// The address of a broker.
    DescribeClusterBroker {
        broker_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str>,
        is_fenced: bool [2+],
    }
}
