//! The API versions of older Apache Kafka releases, which a broker can advertise to test client compatibility.
//!
//! The versions are those that real brokers report, as recorded by the kafka-python project. Releases before 4.0 were
//! recorded in ZooKeeper mode.

use std::fmt;
use std::sync::atomic::{AtomicU16, Ordering};

use serde::{Deserialize, Serialize};
use strandline_protocol::ApiKey::{self, *};
use strandline_protocol::messages::api_versions::ApiVersionsResponse;

/// An Apache Kafka release, identified by its major and minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KafkaRelease(u8, u8);

/// Each release, with the new maximum version of every API that it added or changed.
#[rustfmt::skip]
const RELEASES: &[(KafkaRelease, &[(ApiKey, i16)])] = &[
    (KafkaRelease(2, 1), &[
        (Produce, 7), (Fetch, 10), (ListOffsets, 4), (Metadata, 7), (OffsetCommit, 6), (OffsetFetch, 5),
        (FindCoordinator, 2), (JoinGroup, 3), (Heartbeat, 2), (LeaveGroup, 2), (SyncGroup, 2), (DescribeGroups, 2),
        (ListGroups, 2), (SaslHandshake, 1), (ApiVersions, 2), (CreateTopics, 3), (DeleteTopics, 3),
        (DeleteRecords, 1), (InitProducerId, 1), (OffsetForLeaderEpoch, 2), (AddPartitionsToTxn, 1),
        (AddOffsetsToTxn, 1), (EndTxn, 1), (WriteTxnMarkers, 0), (TxnOffsetCommit, 2), (DescribeAcls, 1),
        (CreateAcls, 1), (DeleteAcls, 1), (DescribeConfigs, 2), (AlterConfigs, 1), (AlterReplicaLogDirs, 1),
        (DescribeLogDirs, 1), (SaslAuthenticate, 0), (CreatePartitions, 1), (CreateDelegationToken, 1),
        (RenewDelegationToken, 1), (ExpireDelegationToken, 1), (DescribeDelegationToken, 1), (DeleteGroups, 1),
    ]),
    (KafkaRelease(2, 2), &[
        (ListOffsets, 5), (JoinGroup, 4), (SaslAuthenticate, 1), (ElectLeaders, 0),
    ]),
    (KafkaRelease(2, 3), &[
        (Fetch, 11), (Metadata, 8), (OffsetCommit, 7), (JoinGroup, 5), (Heartbeat, 3), (SyncGroup, 3),
        (DescribeGroups, 3), (OffsetForLeaderEpoch, 3), (IncrementalAlterConfigs, 0),
    ]),
    (KafkaRelease(2, 4), &[
        (Produce, 8), (Metadata, 9), (OffsetCommit, 8), (OffsetFetch, 6), (FindCoordinator, 3), (JoinGroup, 6),
        (Heartbeat, 4), (LeaveGroup, 4), (SyncGroup, 4), (DescribeGroups, 5), (ListGroups, 3), (ApiVersions, 3),
        (CreateTopics, 5), (DeleteTopics, 4), (InitProducerId, 2), (CreateDelegationToken, 2), (DeleteGroups, 2),
        (ElectLeaders, 2), (IncrementalAlterConfigs, 1), (AlterPartitionReassignments, 0),
        (ListPartitionReassignments, 0), (OffsetDelete, 0),
    ]),
    (KafkaRelease(2, 5), &[
        (OffsetFetch, 7), (JoinGroup, 7), (SyncGroup, 5), (InitProducerId, 3), (TxnOffsetCommit, 3),
        (DescribeAcls, 2), (CreateAcls, 2), (DeleteAcls, 2), (SaslAuthenticate, 2), (CreatePartitions, 2),
        (RenewDelegationToken, 2), (ExpireDelegationToken, 2), (DescribeDelegationToken, 2),
    ]),
    (KafkaRelease(2, 6), &[
        (ListGroups, 4), (DeleteRecords, 2), (DescribeConfigs, 3), (DescribeLogDirs, 2), (DescribeClientQuotas, 0),
        (AlterClientQuotas, 0),
    ]),
    (KafkaRelease(2, 7), &[
        (Fetch, 12), (CreateTopics, 6), (DeleteTopics, 5), (InitProducerId, 4), (AddPartitionsToTxn, 2),
        (AddOffsetsToTxn, 2), (EndTxn, 2), (CreatePartitions, 3), (DescribeUserScramCredentials, 0),
        (AlterUserScramCredentials, 0), (UpdateFeatures, 0),
    ]),
    (KafkaRelease(2, 8), &[
        (Produce, 9), (ListOffsets, 6), (Metadata, 11), (CreateTopics, 7), (DeleteTopics, 6),
        (OffsetForLeaderEpoch, 4), (AddPartitionsToTxn, 3), (AddOffsetsToTxn, 3), (EndTxn, 3), (WriteTxnMarkers, 1),
        (DescribeConfigs, 4), (AlterConfigs, 2), (AlterReplicaLogDirs, 2), (DescribeClientQuotas, 1),
        (AlterClientQuotas, 1), (DescribeCluster, 0), (DescribeProducers, 0),
    ]),
    (KafkaRelease(3, 0), &[
        (ListOffsets, 7), (OffsetFetch, 8), (FindCoordinator, 4), (DescribeTransactions, 0), (ListTransactions, 0),
    ]),
    (KafkaRelease(3, 1), &[
        (Fetch, 13), (Metadata, 12),
    ]),
    (KafkaRelease(3, 2), &[
        (JoinGroup, 9), (LeaveGroup, 5), (DescribeLogDirs, 3),
    ]),
    (KafkaRelease(3, 3), &[
        (DescribeAcls, 3), (CreateAcls, 3), (DeleteAcls, 3), (DescribeLogDirs, 4), (CreateDelegationToken, 3),
        (DescribeDelegationToken, 3), (UpdateFeatures, 1),
    ]),
    (KafkaRelease(3, 4), &[

    ]),
    (KafkaRelease(3, 5), &[
        (Fetch, 15), (ListOffsets, 8),
    ]),
    (KafkaRelease(3, 6), &[
        (AddPartitionsToTxn, 4),
    ]),
    (KafkaRelease(3, 7), &[
        (Produce, 10), (Fetch, 16), (OffsetCommit, 9), (OffsetFetch, 9), (DescribeCluster, 1),
        (ConsumerGroupHeartbeat, 0),
    ]),
    (KafkaRelease(3, 8), &[
        (Produce, 11), (FindCoordinator, 5), (ListGroups, 5), (InitProducerId, 5), (AddPartitionsToTxn, 5),
        (AddOffsetsToTxn, 4), (EndTxn, 4), (TxnOffsetCommit, 4), (ListTransactions, 1), (ConsumerGroupDescribe, 0),
    ]),
    (KafkaRelease(3, 9), &[
        (Fetch, 17), (ListOffsets, 9), (FindCoordinator, 6), (ApiVersions, 4),
    ]),
    (KafkaRelease(4, 0), &[
        (Produce, 12), (ListOffsets, 10), (Metadata, 13), (DescribeGroups, 6), (EndTxn, 5), (TxnOffsetCommit, 5),
        (DescribeQuorum, 2), (UpdateFeatures, 2), (DescribeCluster, 2), (UnregisterBroker, 0),
        (ConsumerGroupHeartbeat, 1), (ConsumerGroupDescribe, 1), (ListConfigResources, 0),
        (DescribeTopicPartitions, 0), (AddRaftVoter, 0), (RemoveRaftVoter, 0),
    ]),
    (KafkaRelease(4, 1), &[
        (Produce, 13), (Fetch, 18), (AlterPartitionReassignments, 1), (ListTransactions, 2), (ListConfigResources, 1),
        (ShareGroupHeartbeat, 1), (ShareGroupDescribe, 1), (ShareFetch, 1), (ShareAcknowledge, 1),
        (InitializeShareGroupState, 0), (ReadShareGroupState, 0), (WriteShareGroupState, 0),
        (DeleteShareGroupState, 0), (ReadShareGroupStateSummary, 0), (DescribeShareGroupOffsets, 0),
        (AlterShareGroupOffsets, 0), (DeleteShareGroupOffsets, 0),
    ]),
    (KafkaRelease(4, 2), &[
        (ListOffsets, 11), (OffsetCommit, 10), (OffsetFetch, 10), (WriteTxnMarkers, 2), (ShareFetch, 2),
        (ShareAcknowledge, 2), (AddRaftVoter, 1), (WriteShareGroupState, 1), (ReadShareGroupStateSummary, 1),
        (StreamsGroupHeartbeat, 0), (StreamsGroupDescribe, 0), (DescribeShareGroupOffsets, 1),
    ]),
    (KafkaRelease(4, 3), &[
        (DescribeLogDirs, 5),
    ]),
];

impl KafkaRelease {
    /// Returns all known releases, oldest first.
    pub fn all() -> impl Iterator<Item = KafkaRelease> {
        RELEASES.iter().map(|(release, _)| *release)
    }

    /// Returns the release with a name such as "2.8" or "2.8.1".
    pub fn find_by_name(name: &str) -> Option<KafkaRelease> {
        let is_patch = |rest: &str| rest.strip_prefix('.').is_some_and(|patch| patch.parse::<u8>().is_ok());
        KafkaRelease::all().find(|release| {
            name.strip_prefix(&release.to_string()).is_some_and(|rest| rest.is_empty() || is_patch(rest))
        })
    }

    /// Returns the maximum version of an API, or `None` if the release does not support the API.
    pub(crate) fn highest(self, api: ApiKey) -> Option<i16> {
        let changes = RELEASES.iter().rev().filter(|(release, _)| *release <= self);
        changes.flat_map(|(_, apis)| apis.iter()).find(|(known, _)| *known == api).map(|(_, version)| *version)
    }

    /// Restricts an ApiVersions response to what this release supports.
    pub(crate) fn limit(self, response: &mut ApiVersionsResponse) {
        response.api_keys.retain_mut(|api| {
            let highest = ApiKey::from_i16(api.api_key).and_then(|key| self.highest(key));
            api.max_version = api.max_version.min(highest.unwrap_or(-1));
            api.min_version <= api.max_version
        });

        // Clients select the transaction protocol by feature level, and the newer protocol needs the API versions of
        // 4.0.
        if self < KafkaRelease(4, 0) {
            response.supported_features.clear();
            response.finalized_features.clear();
        }
    }
}

impl fmt::Display for KafkaRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The release whose API versions a broker advertises to clients, if any.
#[derive(Debug, Default)]
pub struct AdvertisedKafkaRelease(AtomicU16);

impl AdvertisedKafkaRelease {
    /// Sets the release. `None` advertises the broker's own versions.
    pub fn set(&self, release: Option<KafkaRelease>) {
        self.0.store(
            release.map_or(0, |KafkaRelease(major, minor)| u16::from_be_bytes([major, minor])),
            Ordering::Relaxed,
        );
    }

    #[inline]
    pub(crate) fn get(&self) -> Option<KafkaRelease> {
        let [major, minor] = self.0.load(Ordering::Relaxed).to_be_bytes();
        (major > 0).then_some(KafkaRelease(major, minor))
    }
}

#[cfg(test)]
mod tests {
    use super::{ApiKey, KafkaRelease};

    #[test]
    fn release_inherits_api_versions_from_earlier_releases() {
        let release = KafkaRelease::find_by_name("3.2.3").unwrap();
        let highest = [ApiKey::Produce, ApiKey::Fetch, ApiKey::ConsumerGroupHeartbeat].map(|api| release.highest(api));
        assert_eq!(highest, [Some(9), Some(13), None]);
        assert_eq!(["2.0", "2.10", "3", "3.2.x"].map(KafkaRelease::find_by_name), [None; 4]);
    }
}
