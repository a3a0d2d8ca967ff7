//! DescribeCluster (key 60): the cluster's id, its controller and its brokers.
//!
//! Versions 0-2, flexible from the start.
//!
//! ```text
//!  1  brokers or controllers (KIP-919)     2  can include fenced brokers (KIP-1073)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Requests the description of the cluster.
    DescribeClusterRequest (request of DescribeCluster, answered by DescribeClusterResponse) {
        include_cluster_authorized_operations: bool,
        /// 1 = brokers, 2 = controllers.
        endpoint_type: i8            [1+] = 1,
        include_fenced_brokers: bool [2+],
        /// Strandline extension: whether to include the health of the responding node.
        include_health: bool         [0+] tag 10000,
    }

    /// The cluster.
    DescribeClusterResponse (response of DescribeCluster) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// 1 = brokers, 2 = controllers.
        endpoint_type: i8                  [1+] = 1,
        cluster_id: Str,
        controller_id: i32                 = -1,
        brokers: Vec<DescribeClusterBroker>,
        /// One bit for each allowed operation; `i32::MIN` if not requested.
        cluster_authorized_operations: i32 = i32::MIN,
        /// Strandline extension: the responding node's health, if it was requested and the client may describe the
        /// cluster.
        health: Vec<NodeHealth>            [0+] tag 10000,
    }

    /// A node's health at the time of its response. Ages are in milliseconds, measured on the node's own clock.
    NodeHealth {
        node_id: i32,
        /// The active controller; -1 if the node has no contact with one.
        controller_id: i32 = -1,
        /// The time since the node's last contact with the quorum, or since startup if there was none.
        contact_age_ms: i64,
        /// The time since the node was last caught up with the committed metadata, or since startup if it never was.
        metadata_age_ms: i64,
        /// The number of entries that the node knows to be committed but has not applied yet.
        metadata_lag: i64,
        /// Whether the node's metadata is recent enough to describe the cluster.
        is_current: bool,
        voters: Vec<VoterHealth>,
        log_dir: Str,
        /// The free space on the log directory's volume, or -1 if unknown.
        usable_bytes: i64 = -1,
        /// The free space threshold below which the node rejects writes.
        reserve_bytes: i64,
        stray_folders: i32,
        certificates: Vec<CertificateHealth>,
        /// The problems diagnosed from the fields above.
        problems: Vec<HealthProblem>,
        /// The size of the node's column cache.
        column_cache_bytes: i64 [0+] tag 10000,
    }

    /// A voter of the metadata quorum.
    VoterHealth {
        id: i32,
        /// How long the voter has not responded to this node's requests, or -1 if this node sends it no requests.
        silence_ms: i64 = -1,
    }

    /// The certificate that expires first in a listener's certificate chain.
    CertificateHealth {
        listener: Str,
        subject: Str,
        /// The time until the certificate expires. Negative if it has already expired.
        left_ms: i64,
    }

    /// A problem detected on a node.
    HealthProblem {
        /// An identifier that is stable across releases, such as `disk-full`.
        cause: Str,
        /// Whether the problem makes the node unready. Otherwise it is only a warning.
        is_severe: bool,
        /// A description of the problem and how to fix it.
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
