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
