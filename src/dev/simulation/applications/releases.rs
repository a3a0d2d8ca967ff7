//! The Apache Kafka releases that the simulated brokers emulate.

use strandline_protocol::ApiKey;

/// A Kafka release: its API versions, and how it handles transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Release {
    pub(super) name: &'static str,
    /// The highest supported version of each API for which it differs from the current release.
    max_versions: &'static [(ApiKey, i16)],
    pub(super) transaction_version: i16,
    /// Whether leaders ask the coordinator whether a partition is in a transaction.
    pub(super) verifies_transactions: bool,
    /// Whether transactional offset commits can carry a group member's identity.
    pub(super) knows_members: bool,
    /// Whether there are consumer groups (KIP-848).
    pub(super) has_consumer_groups: bool,
}

/// All emulated releases. The last is the current release before `transaction.version` has been upgraded.
pub(super) const RELEASES: [Release; 5] = [
    Release {
        name: "2.0",
        max_versions: &[
            (ApiKey::Produce, 6),
            (ApiKey::OffsetCommit, 4),
            (ApiKey::OffsetFetch, 4),
            (ApiKey::JoinGroup, 3),
            (ApiKey::Heartbeat, 2),
            (ApiKey::LeaveGroup, 2),
            (ApiKey::SyncGroup, 2),
            (ApiKey::ApiVersions, 2),
            (ApiKey::InitProducerId, 1),
            (ApiKey::AddPartitionsToTxn, 1),
            (ApiKey::AddOffsetsToTxn, 1),
            (ApiKey::EndTxn, 1),
            (ApiKey::TxnOffsetCommit, 1),
        ],
        transaction_version: 0,
        verifies_transactions: false,
        knows_members: false,
        has_consumer_groups: false,
    },
    Release {
        name: "2.8",
        max_versions: &[
            (ApiKey::Produce, 9),
            (ApiKey::OffsetCommit, 8),
            (ApiKey::OffsetFetch, 7),
            (ApiKey::JoinGroup, 7),
            (ApiKey::LeaveGroup, 4),
            (ApiKey::ApiVersions, 3),
            (ApiKey::InitProducerId, 4),
            (ApiKey::AddPartitionsToTxn, 3),
            (ApiKey::AddOffsetsToTxn, 3),
            (ApiKey::EndTxn, 3),
            (ApiKey::TxnOffsetCommit, 3),
        ],
        transaction_version: 0,
        verifies_transactions: false,
        knows_members: true,
        has_consumer_groups: false,
    },
    Release {
        name: "3.5",
        max_versions: &[
            (ApiKey::Produce, 9),
            (ApiKey::OffsetCommit, 8),
            (ApiKey::OffsetFetch, 8),
            (ApiKey::ApiVersions, 3),
            (ApiKey::InitProducerId, 4),
            (ApiKey::AddPartitionsToTxn, 3),
            (ApiKey::AddOffsetsToTxn, 3),
            (ApiKey::EndTxn, 3),
            (ApiKey::TxnOffsetCommit, 3),
        ],
        transaction_version: 0,
        verifies_transactions: false,
        knows_members: true,
        has_consumer_groups: false,
    },
    Release {
        name: "4.4",
        max_versions: &[],
        transaction_version: 2,
        verifies_transactions: true,
        knows_members: true,
        has_consumer_groups: true,
    },
    Release {
        name: "4.4 with transaction.version 0",
        max_versions: &[],
        transaction_version: 0,
        verifies_transactions: true,
        knows_members: true,
        has_consumer_groups: true,
    },
];

impl Release {
    /// Returns the negotiated version of an API, for a client that supports up to `max_version`.
    pub(super) fn version(&self, key: ApiKey, max_version: i16) -> i16 {
        let known = self.max_versions.iter().find(|(api, _)| *api == key);
        known.map_or(key.spec().served.max, |(_, highest)| *highest).min(max_version)
    }
}
