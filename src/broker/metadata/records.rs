//! The records of `__cluster_metadata`, in Kafka's own format.
//!
//! ```text
//! +------------------+-------------+--------------+------------ - -
//! | frame version: 1 | record type | version      | the record, flexible
//! | varint           | varint      | varint       |
//! +------------------+-------------+--------------+------------ - -
//! ```
//!
//! Each metadata record is the value of a log record with a null key. The types that Strandline uses are defined in the
//! table below. Other types in an Apache Kafka log are preserved as [`MetadataRecord::Other`] and have no effect.
//!
//! Crash: the records of one change form a single batch, which is written atomically.

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_protocol::{DecodeError, Decoder, EncodeError, Encoder, Message, Str, message};

/// The version of the frame around a record.
const FRAME_VERSION: u32 = 1;

message! {
    /// A broker has registered.
    RegisterBrokerRecord (versions 0-4, flexible 0+) {
        broker_id: i32,
        is_migrating_zk_broker: bool [2+],
        incarnation_id: Uuid,
        broker_epoch: i64,
        end_points: Vec<BrokerEndpoint>,
        features: Vec<BrokerFeature>,
        rack: Option<Str>,
        fenced: bool = true,
        in_controlled_shutdown: bool [1+],
        log_dirs: Vec<Uuid> [3+] tag 0,
        cordoned_log_dirs: Option<Vec<Uuid>> [4+] tag 1,
        /// Strandline extension: whether the broker's static config sets `cordoned.log.dirs`. Earlier releases ignore
        /// it.
        is_cordoned: bool [0+] tag 10000,
        /// Strandline extension: whether the broker's disk is full.
        is_full: bool [0+] tag 10001,
        /// Strandline extension, in snapshots: the broker's session timeout, or 0 if it has registered none.
        session_timeout_ms: i32 [0+] tag 10002,
    }

    /// A broker was removed permanently.
    UnregisterBrokerRecord (versions 0, flexible 0+) {
        broker_id: i32,
        broker_epoch: i64,
    }

    /// The address of a broker's listener.
    BrokerEndpoint {
        name: Str,
        host: Str,
        port: u16,
        security_protocol: i16,
    }

    /// A feature that a broker supports, with its range of levels.
    BrokerFeature {
        name: Str,
        min_supported_version: i16,
        max_supported_version: i16,
    }

    /// A topic was created.
    TopicRecord (versions 0, flexible 0+) {
        name: Str,
        topic_id: Uuid,
    }

    /// A partition was created. In a snapshot, this is its complete state.
    PartitionRecord (versions 0-2, flexible 0+) {
        partition_id: i32 = -1,
        topic_id: Uuid,
        replicas: Vec<i32>,
        isr: Vec<i32>,
        removing_replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        leader: i32 = -1,
        leader_recovery_state: i8 [0+] tag 0,
        leader_epoch: i32 = -1,
        partition_epoch: i32 = -1,
        directories: Vec<Uuid> [1+],
        eligible_leader_replicas: Option<Vec<i32>> [2+] tag 1,
        last_known_elr: Option<Vec<i32>> [2+] tag 2,
        /// Strandline extension, in snapshots: the replicas that have not been in sync since they were assigned.
        new_replicas: Vec<NewReplica> [0+] tag 10000,
    }

    /// A replica that has not been in sync since a reassignment added it.
    NewReplica {
        broker_id: i32,
        /// The partition epoch that added the replica.
        assignment_epoch: i32,
    }

    /// A config of a resource was set or deleted.
    ConfigRecord (versions 0, flexible 0+) {
        resource_type: i8,
        resource_name: Str,
        name: Str,
        value: Option<Str>,
    }

    /// A partition changed. Fields that are null or have their default are unchanged.
    PartitionChangeRecord (versions 0-2, flexible 0+) {
        partition_id: i32 = -1,
        topic_id: Uuid,
        isr: Option<Vec<i32>> [0+] tag 0,
        leader: i32 [0+] tag 1 = -2,
        replicas: Option<Vec<i32>> [0+] tag 2,
        removing_replicas: Option<Vec<i32>> [0+] tag 3,
        adding_replicas: Option<Vec<i32>> [0+] tag 4,
        leader_recovery_state: i8 [0+] tag 5 = -1,
        eligible_leader_replicas: Option<Vec<i32>> [2+] tag 6,
        last_known_elr: Option<Vec<i32>> [2+] tag 7,
        directories: Option<Vec<Uuid>> [1+] tag 8,
    }

    /// A topic was deleted.
    RemoveTopicRecord (versions 0, flexible 0+) {
        topic_id: Uuid,
    }

    /// A delegation token was created or renewed. Its HMAC is not stored: every node derives it from the id.
    DelegationTokenRecord (versions 0, flexible 0+) {
        /// The principal that the token acts for, such as `User:alice`.
        owner: Str,
        /// The principal that created the token.
        requester: Str,
        /// The principals, besides the owner, that may renew the token.
        renewers: Vec<Str>,
        issue_timestamp: i64,
        /// The end of the token's maximum lifetime, beyond which it cannot be renewed.
        max_timestamp: i64,
        /// When the token expires, unless it is renewed.
        expiration_timestamp: i64,
        token_id: Str,
    }

    /// A delegation token was deleted.
    RemoveDelegationTokenRecord (versions 0, flexible 0+) {
        token_id: Str,
    }

    /// A user's credential for one SCRAM mechanism was set. Neither the password nor the salted password is stored.
    UserScramCredentialRecord (versions 0, flexible 0+) {
        name: Str,
        /// 1: SCRAM-SHA-256, 2: SCRAM-SHA-512.
        mechanism: i8,
        salt: Bytes,
        stored_key: Bytes,
        server_key: Bytes,
        iterations: i32,
    }

    /// A user's credential for one SCRAM mechanism was deleted.
    RemoveUserScramCredentialRecord (versions 0, flexible 0+) {
        name: Str,
        mechanism: i8,
    }

    /// The level of a feature was set; 0 removes the feature.
    FeatureLevelRecord (versions 0, flexible 0+) {
        name: Str,
        feature_level: i16,
    }

    /// A broker was allocated a block of producer IDs. All IDs below `next_producer_id` are allocated. In a snapshot,
    /// `broker_id` is -1, and `broker_epoch` is the highest epoch ever assigned if that broker has been unregistered.
    ProducerIdsRecord (versions 0, flexible 0+) {
        broker_id: i32,
        broker_epoch: i64 = -1,
        next_producer_id: i64,
    }

    /// A client quota was set or removed.
    ClientQuotaRecord (versions 0, flexible 0+) {
        entity: Vec<ClientQuotaEntity>,
        key: Str,
        value: f64,
        remove: bool,
    }

    /// One component of a quota entity. A null name means the default entity.
    ClientQuotaEntity {
        entity_type: Str,
        entity_name: Option<Str>,
    }

    /// An ACL entry was created.
    AccessControlEntryRecord (versions 0, flexible 0+) {
        id: Uuid,
        resource_type: i8,
        resource_name: Str,
        pattern_type: i8,
        principal: Str,
        host: Str,
        operation: i8,
        permission_type: i8,
    }

    /// An ACL entry was deleted.
    RemoveAccessControlEntryRecord (versions 0, flexible 0+) {
        id: Uuid,
    }

    /// A broker's registration changed. For `fenced`, 1 fences, -1 unfences and 0 leaves it unchanged.
    BrokerRegistrationChangeRecord (versions 0-3, flexible 0+) {
        broker_id: i32,
        broker_epoch: i64,
        fenced: i8 [0+] tag 0,
        in_controlled_shutdown: i8 [1+] tag 1,
        log_dirs: Vec<Uuid> [2+] tag 2,
        cordoned_log_dirs: Option<Vec<Uuid>> [3+] tag 3,
        /// Strandline extension: 1 if the broker's disk has become full, -1 if it has free space again.
        is_full: i8 [0+] tag 10000,
        /// Strandline extension: the broker's session timeout, 0 to remove it, or -1 to leave it unchanged.
        session_timeout_ms: i32 [0+] tag 10001 = -1,
    }
}

/// An error decoding a metadata record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The frame around the record has an unknown version.
    #[error("a metadata record has frame version {0}: it must be 1")]
    Frame(u32),
    /// A number in the frame is out of range.
    #[error("a metadata record has type or version {0}: it must be at most 32767")]
    Number(u32),
    /// The record itself cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Generates [`MetadataRecord`] from a table of variant name, struct, on-disk record type and written version.
macro_rules! records {
    ($($name:ident($record:ident) = $key:literal, written as $version:literal;)+) => {
        /// A change of the cluster metadata.
        #[derive(Debug, Clone, PartialEq)]
        pub enum MetadataRecord {
            $(
                #[doc = concat!("[`", stringify!($record), "`].")]
                $name($record),
            )+
            /// An Apache Kafka record that Strandline preserves but does not interpret.
            Other {
                /// The record type.
                key: i16,
                /// The encoded record, including its frame.
                value: Bytes,
            },
        }

        impl MetadataRecord {
            /// Decodes a record with its frame.
            pub fn decode(value: Bytes) -> Result<MetadataRecord, RecordError> {
                let mut decoder = Decoder::new(value.clone());
                let frame = decoder.uvarint()?;
                if frame != FRAME_VERSION {
                    return Err(RecordError::Frame(frame));
                }
                let mut number = || decoder.uvarint().map_err(RecordError::from).and_then(to_i16);
                let key = number()?;
                let version = number()?;
                Ok(match key {
                    $($key => MetadataRecord::$name($record::decode(&mut decoder, version)?),)+
                    _ => MetadataRecord::Other { key, value },
                })
            }

            /// Encodes the record with its frame.
            pub fn encode(&self) -> Result<Bytes, EncodeError> {
                let mut encoder = Encoder::new();
                encoder.uvarint(FRAME_VERSION);
                match self {
                    $(MetadataRecord::$name(record) => {
                        encoder.uvarint($key);
                        encoder.uvarint($version);
                        record.encode(&mut encoder, $version)?;
                    })+
                    MetadataRecord::Other { value, .. } => return Ok(value.clone()),
                }
                Ok(encoder.finish().into_bytes())
            }
        }
    };
}

records! {
    RegisterBroker(RegisterBrokerRecord) = 0, written as 3;
    UnregisterBroker(UnregisterBrokerRecord) = 1, written as 0;
    Topic(TopicRecord) = 2, written as 0;
    Partition(PartitionRecord) = 3, written as 2;
    Config(ConfigRecord) = 4, written as 0;
    PartitionChange(PartitionChangeRecord) = 5, written as 2;
    RemoveTopic(RemoveTopicRecord) = 9, written as 0;
    DelegationToken(DelegationTokenRecord) = 10, written as 0;
    UserScram(UserScramCredentialRecord) = 11, written as 0;
    FeatureLevel(FeatureLevelRecord) = 12, written as 0;
    ClientQuota(ClientQuotaRecord) = 14, written as 0;
    ProducerIds(ProducerIdsRecord) = 15, written as 0;
    BrokerRegistrationChange(BrokerRegistrationChangeRecord) = 17, written as 2;
    AccessControlEntry(AccessControlEntryRecord) = 18, written as 0;
    RemoveAccessControlEntry(RemoveAccessControlEntryRecord) = 19, written as 0;
    RemoveUserScram(RemoveUserScramCredentialRecord) = 22, written as 0;
    RemoveDelegationToken(RemoveDelegationTokenRecord) = 26, written as 0;
}

fn to_i16(number: u32) -> Result<i16, RecordError> {
    i16::try_from(number).map_err(|_| RecordError::Number(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_record_encoding_matches_kafka() {
        // Written by Apache Kafka 4.3.1 for a topic "t1".
        let record = MetadataRecord::Topic(TopicRecord {
            name: Str::from("t1"),
            topic_id: "T_g5ChGQTXe29S6lMn0h5Q".parse().unwrap(),
        });
        let bytes = record.encode().unwrap();
        assert_eq!(bytes[..6], [1, 2, 0, 3, b't', b'1']);
        assert_eq!(bytes.len(), 23, "as Kafka's dump tool shows");
        assert_eq!(MetadataRecord::decode(bytes).unwrap(), record);
    }

    #[test]
    fn unknown_records_are_kept_as_they_are() {
        let no_op = Bytes::from_static(&[1, 20, 0, 0]);
        assert_eq!(MetadataRecord::decode(no_op.clone()).unwrap(), MetadataRecord::Other { key: 20, value: no_op });
        assert!(matches!(MetadataRecord::decode(Bytes::from_static(&[2, 2, 0])), Err(RecordError::Frame(2))));
        assert!(MetadataRecord::decode(Bytes::from_static(&[1, 2, 0, 9])).is_err());
    }
}
