//! The API table: one row for each API that is served.
//!
//! Adding an API takes a row, a message file and a handler file. The ApiVersions response, the accepted versions, the
//! header versions, the module declarations for both files, and request dispatch are all derived from the row.
//!
//! ```text
//! 19  CreateTopics  create_topics  [2-7, flexible 5, on controller, needs (Create Topic or Create)];
//!
//! the API's key, Kafka's name, and the name of its files in protocol/messages/ and broker/handlers/; then in brackets
//!   2-7                 the versions that are fully served
//!   flexible 5          the first flexible version; `none` if there is none
//!   advertised from 0   ApiVersions also reports unserved lower versions, because old clients look for them
//!   on controller       handled only by the active controller; other brokers forward the request
//!   between nodes       internal to brokers and controllers: served only on controller listeners, and requires
//!                       ClusterAction on the cluster
//!   needs (Read Group, Read Topic)      the required permissions, each as an operation and a resource type.
//!                                       They are checked before the handler is called
//!   needs (Create Topic or Create)      the operation after `or` is accepted instead if granted on the cluster
//!   checked by handler                  the permissions depend on more than the names in the request
//! ```

use std::fmt;

use super::acl::Operation;
use super::primitives::ApiVersionRange;
use crate::is_given;

/// One row of the API table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiSpec {
    /// The API key.
    pub key: i16,
    /// Kafka's name for the API.
    pub name: &'static str,
    /// The name shared by the API's message file and handler file, without `.rs`.
    pub file: &'static str,
    /// The versions that are fully served.
    pub served: ApiVersionRange,
    /// The versions reported by ApiVersions. For Produce they start below `served`, because old clients look for those
    /// versions.
    pub advertised: ApiVersionRange,
    /// The flexible versions.
    pub flexible: ApiVersionRange,
    /// Whether only the active controller can handle the API. Other brokers forward its requests.
    pub on_controller: bool,
    /// Whether only brokers and controllers use the API. If so, it is served only on controller listeners.
    pub is_internal: bool,
    /// The permissions that a request requires.
    pub required_permissions: &'static [RequiredPermission],
    /// Whether the handler checks the permissions.
    pub checked_by_handler: bool,
}

/// A permission that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The operation.
    pub operation: Operation,
    /// The resources on which the permission is required.
    pub resource: RequiredAclResource,
    /// A cluster-level operation that is accepted as an alternative.
    pub cluster_alternative: Option<Operation>,
}

/// The resources on which a request needs a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredAclResource {
    /// The cluster.
    Cluster,
    /// The groups named in the request.
    Group,
    /// The topics named in the request.
    Topic,
    /// The transactional IDs named in the request.
    TransactionalId,
    /// The topics, groups and brokers whose configs the request refers to.
    Config,
}

/// The first API key reserved for Strandline's own APIs.
const FIRST_PRIVATE_KEY: i16 = 10_000;

/// The permission for requests between nodes.
const CLUSTER_ACTION: &[RequiredPermission] = &[RequiredPermission {
    operation: Operation::ClusterAction,
    resource: RequiredAclResource::Cluster,
    cluster_alternative: None,
}];

/// Invokes the macro `$then` with the API table as its input.
#[macro_export]
macro_rules! each_api {
    ($then:ident) => {
        $then! {
            0      Produce                     produce                      [3-13, flexible 9, advertised from 0, needs (Write TransactionalId, Write Topic)];
            1      Fetch                       fetch                        [4-18, flexible 12, checked by handler];
            2      ListOffsets                 list_offsets                 [1-11, flexible 6, needs (Describe Topic or ClusterAction)];
            3      Metadata                    metadata                     [0-13, flexible 9, checked by handler];
            8      OffsetCommit                offset_commit                [2-10, flexible 8, needs (Read Group, Read Topic)];
            9      OffsetFetch                 offset_fetch                 [1-10, flexible 6, checked by handler];
            10     FindCoordinator             find_coordinator             [0-6, flexible 3, checked by handler];
            11     JoinGroup                   join_group                   [0-9, flexible 6, needs (Read Group)];
            12     Heartbeat                   heartbeat                    [0-4, flexible 4, needs (Read Group)];
            13     LeaveGroup                  leave_group                  [0-5, flexible 4, needs (Read Group)];
            14     SyncGroup                   sync_group                   [0-5, flexible 4, needs (Read Group)];
            15     DescribeGroups              describe_groups              [0-6, flexible 5, needs (Describe Group)];
            16     ListGroups                  list_groups                  [0-5, flexible 3, checked by handler];
            17     SaslHandshake               sasl_handshake               [0-1, flexible none, needs ()];
            18     ApiVersions                 api_versions                 [0-5, flexible 3, needs ()];
            19     CreateTopics                create_topics                [2-7, flexible 5, on controller, needs (Create Topic or Create)];
            20     DeleteTopics                delete_topics                [1-6, flexible 4, on controller, needs (Delete Topic or Delete)];
            21     DeleteRecords               delete_records               [0-2, flexible 2, needs (Delete Topic)];
            22     InitProducerId              init_producer_id             [0-5, flexible 2, checked by handler];
            23     OffsetForLeaderEpoch        offset_for_leader_epoch      [2-4, flexible 4, needs (Describe Topic or ClusterAction)];
            24     AddPartitionsToTxn          add_partitions_to_txn        [0-5, flexible 3, checked by handler];
            25     AddOffsetsToTxn             add_offsets_to_txn           [0-4, flexible 3, needs (Write TransactionalId, Read Group)];
            26     EndTxn                      end_txn                      [0-5, flexible 3, needs (Write TransactionalId)];
            27     WriteTxnMarkers             write_txn_markers            [1-2, flexible 1, needs (ClusterAction Cluster or Alter)];
            28     TxnOffsetCommit             txn_offset_commit            [0-6, flexible 3, needs (Write TransactionalId, Read Group, Read Topic)];
            29     DescribeAcls                describe_acls                [1-3, flexible 2, needs (Describe Cluster)];
            30     CreateAcls                  create_acls                  [1-3, flexible 2, on controller, needs (Alter Cluster)];
            31     DeleteAcls                  delete_acls                  [1-3, flexible 2, on controller, needs (Alter Cluster)];
            32     DescribeConfigs             describe_configs             [1-4, flexible 4, needs (DescribeConfigs Config)];
            33     AlterConfigs                alter_configs                [0-2, flexible 2, on controller, needs (AlterConfigs Config)];
            34     AlterReplicaLogDirs         alter_replica_log_dirs       [1-2, flexible 2, needs (Alter Cluster)];
            35     DescribeLogDirs             describe_log_dirs            [1-5, flexible 2, needs (Describe Cluster)];
            36     SaslAuthenticate            sasl_authenticate            [0-2, flexible 2, needs ()];
            37     CreatePartitions            create_partitions            [0-3, flexible 2, on controller, needs (Alter Topic)];
            38     CreateDelegationToken       create_delegation_token      [1-3, flexible 2, on controller, checked by handler];
            39     RenewDelegationToken        renew_delegation_token       [1-2, flexible 2, on controller, checked by handler];
            40     ExpireDelegationToken       expire_delegation_token      [1-2, flexible 2, on controller, checked by handler];
            41     DescribeDelegationToken     describe_delegation_token    [1-3, flexible 2, checked by handler];
            42     DeleteGroups                delete_groups                [0-3, flexible 2, needs (Delete Group)];
            43     ElectLeaders                elect_leaders                [0-2, flexible 2, on controller, needs (Alter Cluster)];
            44     IncrementalAlterConfigs     incremental_alter_configs    [0-1, flexible 1, on controller, needs (AlterConfigs Config)];
            45     AlterPartitionReassignments alter_partition_reassignments [0-1, flexible 0, on controller, needs (Alter Cluster)];
            46     ListPartitionReassignments  list_partition_reassignments [0-0, flexible 0, on controller, needs (Describe Cluster)];
            47     OffsetDelete                offset_delete                [0-0, flexible none, needs (Delete Group, Read Topic)];
            48     DescribeClientQuotas        describe_client_quotas       [0-1, flexible 1, needs (DescribeConfigs Cluster)];
            49     AlterClientQuotas           alter_client_quotas          [0-1, flexible 1, on controller, needs (AlterConfigs Cluster)];
            50     DescribeUserScramCredentials describe_user_scram_credentials [0-0, flexible 0, needs (Describe Cluster)];
            51     AlterUserScramCredentials   alter_user_scram_credentials [0-0, flexible 0, on controller, needs (Alter Cluster)];
            55     DescribeQuorum              describe_quorum              [0-2, flexible 0, on controller, needs (Describe Cluster)];
            56     AlterPartition              alter_partition              [2-3, flexible 0, between nodes];
            57     UpdateFeatures              update_features              [0-2, flexible 0, on controller, needs (Alter Cluster)];
            58     Envelope                    envelope                     [0-0, flexible 0, between nodes];
            60     DescribeCluster             describe_cluster             [0-2, flexible 0, checked by handler];
            61     DescribeProducers           describe_producers           [0-0, flexible 0, needs (Read Topic)];
            62     BrokerRegistration          broker_registration          [2-4, flexible 0, between nodes];
            63     BrokerHeartbeat             broker_heartbeat             [0-1, flexible 0, between nodes];
            64     UnregisterBroker            unregister_broker            [0-0, flexible 0, on controller, needs (Alter Cluster)];
            65     DescribeTransactions        describe_transactions        [0-0, flexible 0, checked by handler];
            66     ListTransactions            list_transactions            [0-2, flexible 0, checked by handler];
            67     AllocateProducerIds         allocate_producer_ids        [0-0, flexible 0, between nodes];
            68     ConsumerGroupHeartbeat      consumer_group_heartbeat     [0-1, flexible 0, needs (Read Group)];
            69     ConsumerGroupDescribe       consumer_group_describe      [0-1, flexible 0, needs (Describe Group)];
            71     GetTelemetrySubscriptions   get_telemetry_subscriptions  [0-0, flexible 0, needs ()];
            72     PushTelemetry               push_telemetry               [0-0, flexible 0, needs ()];
            74     ListConfigResources         list_config_resources        [0-1, flexible 0, needs (DescribeConfigs Cluster)];
            75     DescribeTopicPartitions     describe_topic_partitions    [0-0, flexible 0, checked by handler];
            76     ShareGroupHeartbeat         share_group_heartbeat        [1-1, flexible 0, needs (Read Group)];
            77     ShareGroupDescribe          share_group_describe         [1-1, flexible 0, needs (Describe Group or ClusterAction)];
            78     ShareFetch                  share_fetch                  [1-2, flexible 0, checked by handler];
            79     ShareAcknowledge            share_acknowledge            [1-2, flexible 0, checked by handler];
            80     AddRaftVoter                add_raft_voter               [0-1, flexible 0, on controller, needs (Alter Cluster)];
            81     RemoveRaftVoter             remove_raft_voter            [0-0, flexible 0, on controller, needs (Alter Cluster)];
            83     InitializeShareGroupState   initialize_share_group_state [0-0, flexible 0, needs (ClusterAction Cluster)];
            84     ReadShareGroupState         read_share_group_state       [0-0, flexible 0, needs (ClusterAction Cluster)];
            85     WriteShareGroupState        write_share_group_state      [0-1, flexible 0, needs (ClusterAction Cluster)];
            86     DeleteShareGroupState       delete_share_group_state     [0-0, flexible 0, needs (ClusterAction Cluster)];
            87     ReadShareGroupStateSummary  read_share_group_state_summary [0-1, flexible 0, needs (ClusterAction Cluster)];
            88     StreamsGroupHeartbeat       streams_group_heartbeat      [0-1, flexible 0, needs (Read Group)];
            89     StreamsGroupDescribe        streams_group_describe       [0-1, flexible 0, needs (Describe Group)];
            90     DescribeShareGroupOffsets   describe_share_group_offsets [0-1, flexible 0, needs (Describe Group)];
            91     AlterShareGroupOffsets      alter_share_group_offsets    [0-0, flexible 0, needs (Read Group, Read Topic)];
            92     DeleteShareGroupOffsets     delete_share_group_offsets   [0-0, flexible 0, needs (Delete Group, Read Topic)];
            94     UnregisterController        unregister_controller        [0-0, flexible 0, on controller, needs (Alter Cluster)];
            // Requests between this implementation's controllers.
            10_000 QuorumVote                  quorum_vote                  [0-0, flexible 0, between nodes];
            10_001 QuorumAppend                quorum_append                [0-0, flexible 0, between nodes];
            10_002 QuorumSnapshot              quorum_snapshot              [0-0, flexible 0, between nodes];
            10_003 QuorumHello                 quorum_hello                 [0-0, flexible 0, between nodes];
            // A request between this implementation's brokers.
            10_004 SchemaRegistry              schema_registry              [0-0, flexible 0, needs (ClusterAction Cluster)];
            // A request from this implementation's broker-only nodes to the active controller.
            10_005 QuorumFetch                 quorum_fetch                 [0-0, flexible 0, between nodes];
        }
    };
}

macro_rules! apis {
    ($(
        $key:literal $api:ident $file:ident [
            $min:literal - $max:literal, flexible $flexible:tt
            $(, advertised from $from:literal)?
            $(, on $controller:ident)?
            $(, between $nodes:ident)?
            $(, needs ($($operation:ident $on:ident $(or $or:ident)?),*))?
            $(, checked by $handler:ident)?
        ];
    )+) => {
        /// An API that is served.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(i16)]
        pub enum ApiKey {
            $(
                #[doc = concat!("API ", $key, ", versions ", $min, " to ", $max, ".")]
                $api = $key,
            )+
        }

        impl ApiKey {
            /// All APIs, in the order of their keys.
            pub const ALL: &'static [ApiKey] = &[$(ApiKey::$api),+];

            /// Returns the API with this key; `None` if it is not served.
            pub const fn from_i16(key: i16) -> Option<ApiKey> {
                match key {
                    $($key => Some(ApiKey::$api),)+
                    _ => None,
                }
            }

            /// Returns this API's row of the table.
            pub const fn spec(self) -> &'static ApiSpec {
                match self {
                    $(ApiKey::$api => &const {
                        #[allow(unused_mut)]
                        let mut advertised = ApiVersionRange::new($min, $max);
                        $(advertised.min = $from;)?
                        ApiSpec {
                            key: $key,
                            name: stringify!($api),
                            file: stringify!($file),
                            served: ApiVersionRange::new($min, $max),
                            advertised,
                            flexible: flexible!($flexible),
                            on_controller: is_given!($($controller)?),
                            is_internal: is_given!($($nodes)?),
                            required_permissions: if is_given!($($nodes)?) {
                                CLUSTER_ACTION
                            } else {
                                &[$($(
                                    RequiredPermission { operation: Operation::$operation, resource: RequiredAclResource::$on, cluster_alternative: or!($($or)?) },
                                )*)?]
                            },
                            checked_by_handler: is_given!($($handler)?),
                        }
                    },)+
                }
            }
        }
    };
}

macro_rules! flexible {
    (none) => {
        ApiVersionRange::NONE
    };
    ($from:literal) => {
        ApiVersionRange::new($from, i16::MAX)
    };
}

macro_rules! or {
    () => {
        None
    };
    ($operation:ident) => {
        Some(Operation::$operation)
    };
}

each_api!(apis);

impl ApiKey {
    /// Returns Kafka's name for the API.
    pub const fn name(self) -> &'static str {
        self.spec().name
    }

    /// Returns whether only brokers and controllers use the API. Such APIs are not advertised to clients.
    pub const fn is_internal(self) -> bool {
        self.spec().is_internal || self.spec().key >= FIRST_PRIVATE_KEY
    }

    /// Returns the header version of a request in `version`, even if that version is not served.
    pub const fn request_header_version(self, version: i16) -> i16 {
        if self.spec().flexible.contains(version) { 2 } else { 1 }
    }

    /// Returns the header version of a response in `version`.
    ///
    /// ApiVersions responses always use header version 0, because the client does not know the broker's versions yet.
    pub const fn response_header_version(self, version: i16) -> i16 {
        if self.spec().flexible.contains(version) && !matches!(self, ApiKey::ApiVersions) { 1 } else { 0 }
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ApiVersions response of an Apache Kafka 4.4 broker, as (key, name, min version, max version).
    const KAFKA_4_4: &[(i16, &str, i16, i16)] = &[
        (0, "Produce", 0, 13),
        (1, "Fetch", 4, 18),
        (2, "ListOffsets", 1, 11),
        (3, "Metadata", 0, 13),
        (8, "OffsetCommit", 2, 10),
        (9, "OffsetFetch", 1, 10),
        (10, "FindCoordinator", 0, 6),
        (11, "JoinGroup", 0, 9),
        (12, "Heartbeat", 0, 4),
        (13, "LeaveGroup", 0, 5),
        (14, "SyncGroup", 0, 5),
        (15, "DescribeGroups", 0, 6),
        (16, "ListGroups", 0, 5),
        (17, "SaslHandshake", 0, 1),
        (18, "ApiVersions", 0, 5),
        (19, "CreateTopics", 2, 7),
        (20, "DeleteTopics", 1, 6),
        (21, "DeleteRecords", 0, 2),
        (22, "InitProducerId", 0, 5),
        (23, "OffsetForLeaderEpoch", 2, 4),
        (24, "AddPartitionsToTxn", 0, 5),
        (25, "AddOffsetsToTxn", 0, 4),
        (26, "EndTxn", 0, 5),
        (27, "WriteTxnMarkers", 1, 2),
        (28, "TxnOffsetCommit", 0, 6),
        (29, "DescribeAcls", 1, 3),
        (30, "CreateAcls", 1, 3),
        (31, "DeleteAcls", 1, 3),
        (32, "DescribeConfigs", 1, 4),
        (33, "AlterConfigs", 0, 2),
        (34, "AlterReplicaLogDirs", 1, 2),
        (35, "DescribeLogDirs", 1, 5),
        (36, "SaslAuthenticate", 0, 2),
        (37, "CreatePartitions", 0, 3),
        (38, "CreateDelegationToken", 1, 3),
        (39, "RenewDelegationToken", 1, 2),
        (40, "ExpireDelegationToken", 1, 2),
        (41, "DescribeDelegationToken", 1, 3),
        (42, "DeleteGroups", 0, 3),
        (43, "ElectLeaders", 0, 2),
        (44, "IncrementalAlterConfigs", 0, 1),
        (45, "AlterPartitionReassignments", 0, 1),
        (46, "ListPartitionReassignments", 0, 0),
        (47, "OffsetDelete", 0, 0),
        (48, "DescribeClientQuotas", 0, 1),
        (49, "AlterClientQuotas", 0, 1),
        (50, "DescribeUserScramCredentials", 0, 0),
        (51, "AlterUserScramCredentials", 0, 0),
        (55, "DescribeQuorum", 0, 2),
        (57, "UpdateFeatures", 0, 2),
        (60, "DescribeCluster", 0, 2),
        (61, "DescribeProducers", 0, 0),
        (64, "UnregisterBroker", 0, 0),
        (65, "DescribeTransactions", 0, 0),
        (66, "ListTransactions", 0, 2),
        (68, "ConsumerGroupHeartbeat", 0, 1),
        (69, "ConsumerGroupDescribe", 0, 1),
        (71, "GetTelemetrySubscriptions", 0, 0),
        (72, "PushTelemetry", 0, 0),
        (74, "ListConfigResources", 0, 1),
        (75, "DescribeTopicPartitions", 0, 0),
        (76, "ShareGroupHeartbeat", 1, 1),
        (77, "ShareGroupDescribe", 1, 1),
        (78, "ShareFetch", 1, 2),
        (79, "ShareAcknowledge", 1, 2),
        (80, "AddRaftVoter", 0, 1),
        (81, "RemoveRaftVoter", 0, 0),
        (83, "InitializeShareGroupState", 0, 0),
        (84, "ReadShareGroupState", 0, 0),
        (85, "WriteShareGroupState", 0, 1),
        (86, "DeleteShareGroupState", 0, 0),
        (87, "ReadShareGroupStateSummary", 0, 1),
        (88, "StreamsGroupHeartbeat", 0, 1),
        (89, "StreamsGroupDescribe", 0, 1),
        (90, "DescribeShareGroupOffsets", 0, 1),
        (91, "AlterShareGroupOffsets", 0, 0),
        (92, "DeleteShareGroupOffsets", 0, 0),
        (94, "UnregisterController", 0, 0),
    ];

    #[test]
    fn advertised_versions_match_kafka_4_4() {
        for api in ApiKey::ALL.iter().filter(|api| !api.is_internal()) {
            let spec = api.spec();
            let line = (spec.key, spec.name, spec.advertised.min, spec.advertised.max);
            assert!(KAFKA_4_4.contains(&line), "{line:?} is not what Kafka advertises");
        }
    }

    #[test]
    fn every_api_declares_its_required_permissions() {
        // Clients send the first three before authenticating, and any client may push its metrics.
        let open = [
            ApiKey::ApiVersions,
            ApiKey::SaslHandshake,
            ApiKey::SaslAuthenticate,
            ApiKey::GetTelemetrySubscriptions,
            ApiKey::PushTelemetry,
        ];
        for api in ApiKey::ALL.iter().filter(|api| !open.contains(api)) {
            let spec = api.spec();
            let row = "add `needs (...)` or `checked by handler` to its row";
            assert!(spec.checked_by_handler == spec.required_permissions.is_empty(), "{api}: {row}");
        }
    }

    #[test]
    fn only_produce_advertises_more_than_it_serves() {
        let wider: Vec<_> = ApiKey::ALL.iter().filter(|api| api.spec().served != api.spec().advertised).collect();
        assert_eq!(wider, [&ApiKey::Produce]);
        assert_eq!(ApiKey::Produce.spec().served, ApiVersionRange::new(3, 13));
    }

    #[test]
    fn api_keys_are_sorted_and_round_trip() {
        assert!(ApiKey::ALL.is_sorted_by(|a, b| a.spec().key < b.spec().key));
        for api in ApiKey::ALL {
            assert_eq!(ApiKey::from_i16(*api as i16), Some(*api));
        }
        assert_eq!(ApiKey::from_i16(-1), None);
        assert_eq!(ApiKey::from_i16(4), None);
    }

    #[test]
    fn header_versions_follow_flexible_versions() {
        assert_eq!((ApiKey::Fetch.request_header_version(11), ApiKey::Fetch.response_header_version(11)), (1, 0));
        assert_eq!((ApiKey::Fetch.request_header_version(12), ApiKey::Fetch.response_header_version(12)), (2, 1));
        assert_eq!(ApiKey::ApiVersions.request_header_version(99), 2);
        assert_eq!(ApiKey::ApiVersions.response_header_version(4), 0);
        assert_eq!(ApiKey::OffsetDelete.request_header_version(0), 1);
    }
}
