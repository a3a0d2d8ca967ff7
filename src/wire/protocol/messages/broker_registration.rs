//! BrokerRegistration (key 62): registers a broker that has started with the controller.
//!
//! Versions 2-4 (KIP-631, KIP-858, KIP-966), flexible from the start; between brokers and controllers only.
//!
//! ```text
//!  2  log dirs     3  the epoch before a clean stop     4  features that begin at level 0
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// A broker that has started.
    BrokerRegistrationRequest (request of BrokerRegistration, answered by BrokerRegistrationResponse) {
        broker_id: i32,
        cluster_id: Str,
        /// New with each start.
        incarnation_id: Uuid,
        listeners: Vec<Listener>,
        features: Vec<Feature>,
        rack: Option<Str>,
        is_migrating_zk_broker: bool,
        log_dirs: Vec<Uuid>,
        /// Its epoch before a clean stop; -1 if unknown.
        previous_broker_epoch: i64 [3+] = -1,
        /// Not Kafka's: whether its log dir is empty, or lacks logs that it had.
        has_lost_logs: bool [0+] tag 10000,
        /// Not Kafka's: whether its properties have `cordoned.log.dirs`.
        is_cordoned: bool [0+] tag 10001,
    }

    /// An address of the broker.
    Listener {
        name: Str,
        host: Str,
        port: u16,
        /// 0 is PLAINTEXT.
        security_protocol: i16,
    }

    /// A feature that it supports, and its levels.
    Feature {
        name: Str,
        min_supported_version: i16,
        max_supported_version: i16,
    }

    /// The result.
    BrokerRegistrationResponse (response of BrokerRegistration) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        /// Increases with every registration of the broker.
        broker_epoch: i64 = -1,
    }
}
