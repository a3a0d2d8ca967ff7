//! BrokerRegistration (key 62): registers a newly started broker with the controller.
//!
//! Versions 2-4 (KIP-631, KIP-858, KIP-966), flexible from the start; between brokers and controllers only.
//!
//! ```text
//!  2  log directories     3  the epoch before a clean shutdown     4  features with minimum level 0
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The registration of a newly started broker.
    BrokerRegistrationRequest (request of BrokerRegistration, answered by BrokerRegistrationResponse) {
        broker_id: i32,
        cluster_id: Str,
        /// A new ID for each start of the broker.
        incarnation_id: Uuid,
        listeners: Vec<Listener>,
        features: Vec<Feature>,
        rack: Option<Str>,
        is_migrating_zk_broker: bool,
        log_dirs: Vec<Uuid>,
        /// The broker's epoch before its last clean shutdown, or -1 if unknown.
        previous_broker_epoch: i64 [3+] = -1,
        /// Strandline extension: whether the broker's log directory is empty or has lost logs.
        has_lost_logs: bool [0+] tag 10000,
        /// Strandline extension: whether the broker's properties set `cordoned.log.dirs`.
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

    /// A feature that the broker supports, and its supported levels.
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
