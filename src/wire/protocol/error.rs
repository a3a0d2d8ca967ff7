//! Kafka's error codes. Each row of the table lists a code, its name, whether it is retriable, and its description.
//!
//! An unknown code keeps its number, so that it can be forwarded and printed. Otherwise it is treated as
//! UNKNOWN_SERVER_ERROR.

use std::fmt;

use super::fields::FieldValueMut;
use super::primitives::{DecodeError, Decoder, EncodeError, Encoder, MessageVersion, RandomSource, WireCodec};

/// An error code in a response; [`ErrorCode::NONE`] for success.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct ErrorCode(i16);

/// One row of the error table.
struct ErrorCodeDefinition {
    code: i16,
    name: &'static str,
    retriable: bool,
    message: &'static str,
}

macro_rules! retriable {
    (retriable) => {
        true
    };
    (final) => {
        false
    };
}

macro_rules! errors {
    ($($code:literal $name:ident $retriable:tt $message:literal;)+) => {
        impl ErrorCode {
            $(
                #[doc = concat!($message, " (", $code, ")")]
                pub const $name: ErrorCode = ErrorCode($code);
            )+
        }

        /// The error table, indexed by code + 1: the codes start at -1 and have no gaps.
        const DEFINITIONS: &[ErrorCodeDefinition] = &[
            $(ErrorCodeDefinition {
                code: $code,
                name: stringify!($name),
                retriable: retriable!($retriable),
                message: $message,
            }),+
        ];
    };
}

errors! {
    -1 UNKNOWN_SERVER_ERROR final "The broker encountered an unexpected error: check its log.";
    0 NONE final "No error.";
    1 OFFSET_OUT_OF_RANGE final "The offset is outside the partition's offset range.";
    2 CORRUPT_MESSAGE retriable "A record batch is corrupt: its checksum, size or format is invalid.";
    3 UNKNOWN_TOPIC_OR_PARTITION retriable "The topic or partition does not exist on this broker.";
    4 INVALID_FETCH_SIZE final "The fetch size is invalid.";
    5 LEADER_NOT_AVAILABLE retriable "The partition currently has no leader.";
    6 NOT_LEADER_OR_FOLLOWER retriable "This broker is not the partition's leader, or not one of its replicas.";
    7 REQUEST_TIMED_OUT retriable "The request timed out.";
    8 BROKER_NOT_AVAILABLE final "The broker is not available.";
    9 REPLICA_NOT_AVAILABLE retriable "The replica is not available.";
    10 MESSAGE_TOO_LARGE final "A batch is larger than the broker or the topic allows (max.message.bytes).";
    11 STALE_CONTROLLER_EPOCH final "The controller epoch is stale: another controller is active.";
    12 OFFSET_METADATA_TOO_LARGE final "The offset commit metadata exceeds offset.metadata.max.bytes.";
    13 NETWORK_EXCEPTION retriable "The connection was lost before a response arrived.";
    14 COORDINATOR_LOAD_IN_PROGRESS retriable "The coordinator is still loading its state.";
    15 COORDINATOR_NOT_AVAILABLE retriable "The coordinator is not available.";
    16 NOT_COORDINATOR retriable "This broker is not the coordinator.";
    17 INVALID_TOPIC_EXCEPTION final "The topic name is invalid, or the topic does not allow this request.";
    18 RECORD_LIST_TOO_LARGE final "The record batches exceed the segment size (segment.bytes).";
    19 NOT_ENOUGH_REPLICAS retriable "Fewer replicas are in sync than min.insync.replicas requires; nothing was \
                                      written.";
    20 NOT_ENOUGH_REPLICAS_AFTER_APPEND retriable "The records were written, but then fewer replicas were in sync than \
                                                   min.insync.replicas requires.";
    21 INVALID_REQUIRED_ACKS final "acks must be 0, 1 or -1 (all).";
    22 ILLEGAL_GENERATION final "The group generation ID is not current.";
    23 INCONSISTENT_GROUP_PROTOCOL final "The member's protocols are incompatible with the group's.";
    24 INVALID_GROUP_ID final "The group ID is invalid.";
    25 UNKNOWN_MEMBER_ID final "The coordinator does not recognize this member ID.";
    26 INVALID_SESSION_TIMEOUT final "The session timeout must be between group.min.session.timeout.ms and \
                                      group.max.session.timeout.ms.";
    27 REBALANCE_IN_PROGRESS final "The group is rebalancing: the member must rejoin.";
    28 INVALID_COMMIT_OFFSET_SIZE final "The offset commit is too large.";
    29 TOPIC_AUTHORIZATION_FAILED final "The user lacks a required topic permission, such as READ, WRITE or CREATE.";
    30 GROUP_AUTHORIZATION_FAILED final "The user lacks a required group permission (members need READ).";
    31 CLUSTER_AUTHORIZATION_FAILED final "The user lacks a required cluster permission.";
    32 INVALID_TIMESTAMP final "A record's timestamp is too far from the broker's time.";
    33 UNSUPPORTED_SASL_MECHANISM final "The broker does not support this SASL mechanism.";
    34 ILLEGAL_SASL_STATE final "The request is invalid in the current SASL state.";
    35 UNSUPPORTED_VERSION final "The broker does not support this version of the API.";
    36 TOPIC_ALREADY_EXISTS final "A topic with this name already exists.";
    37 INVALID_PARTITIONS final "The partition count must be at least 1 and can only increase.";
    38 INVALID_REPLICATION_FACTOR final "The replication factor must be at least 1 and at most the number of brokers.";
    39 INVALID_REPLICA_ASSIGNMENT final "The replica assignment is invalid.";
    40 INVALID_CONFIG final "The configuration is invalid.";
    41 NOT_CONTROLLER retriable "This node is not the active controller.";
    42 INVALID_REQUEST final "The request is invalid, or this broker does not support it.";
    43 UNSUPPORTED_FOR_MESSAGE_FORMAT final "The log's message format does not support this request.";
    44 POLICY_VIOLATION final "The request violates the broker's policy.";
    45 OUT_OF_ORDER_SEQUENCE_NUMBER final "The batch's sequence number is out of order.";
    46 DUPLICATE_SEQUENCE_NUMBER final "The batch's sequence number is a duplicate.";
    47 INVALID_PRODUCER_EPOCH final "The producer epoch is stale.";
    48 INVALID_TXN_STATE final "The operation is invalid in the current transaction state.";
    49 INVALID_PRODUCER_ID_MAPPING final "The producer ID is not assigned to this transactional ID.";
    50 INVALID_TRANSACTION_TIMEOUT final "The transaction timeout exceeds transaction.max.timeout.ms.";
    51 CONCURRENT_TRANSACTIONS retriable "Another operation on the same transaction is in progress.";
    52 TRANSACTION_COORDINATOR_FENCED final "A newer transaction coordinator has replaced this one.";
    53 TRANSACTIONAL_ID_AUTHORIZATION_FAILED final "The user lacks a required transactional ID permission (producers \
                                                    need WRITE).";
    54 SECURITY_DISABLED final "Security features are disabled.";
    55 OPERATION_NOT_ATTEMPTED final "The operation was skipped because another part of the request failed.";
    56 KAFKA_STORAGE_ERROR retriable "A disk or object store operation failed.";
    57 LOG_DIR_NOT_FOUND final "The log directory was not found.";
    58 SASL_AUTHENTICATION_FAILED final "SASL authentication failed.";
    59 UNKNOWN_PRODUCER_ID final "The broker has no state for this producer ID.";
    60 REASSIGNMENT_IN_PROGRESS final "A partition reassignment is in progress.";
    61 DELEGATION_TOKEN_AUTH_DISABLED final "Delegation tokens are disabled.";
    62 DELEGATION_TOKEN_NOT_FOUND final "The delegation token was not found.";
    63 DELEGATION_TOKEN_OWNER_MISMATCH final "The principal is not the delegation token's owner or renewer.";
    64 DELEGATION_TOKEN_REQUEST_NOT_ALLOWED final "Delegation token requests are not allowed on this connection.";
    65 DELEGATION_TOKEN_AUTHORIZATION_FAILED final "The principal is not authorized to access the delegation token.";
    66 DELEGATION_TOKEN_EXPIRED final "The delegation token has expired.";
    67 INVALID_PRINCIPAL_TYPE final "The principal type is not supported.";
    68 NON_EMPTY_GROUP final "The group has active members.";
    69 GROUP_ID_NOT_FOUND final "The group does not exist.";
    70 FETCH_SESSION_ID_NOT_FOUND retriable "The fetch session was not found.";
    71 INVALID_FETCH_SESSION_EPOCH retriable "The fetch session epoch is invalid.";
    72 LISTENER_NOT_FOUND retriable "The leader has no listener matching the client's.";
    73 TOPIC_DELETION_DISABLED final "Topic deletion is disabled (delete.topic.enable).";
    74 FENCED_LEADER_EPOCH retriable "The client's leader epoch is older than the broker's.";
    75 UNKNOWN_LEADER_EPOCH retriable "The client's leader epoch is newer than the broker's.";
    76 UNSUPPORTED_COMPRESSION_TYPE final "The client does not support the partition's compression type.";
    77 STALE_BROKER_EPOCH final "The broker epoch is stale: the broker has re-registered.";
    78 OFFSET_NOT_AVAILABLE retriable "The new leader does not know the high watermark yet.";
    79 MEMBER_ID_REQUIRED final "The member must rejoin with the member ID from the response.";
    80 PREFERRED_LEADER_NOT_AVAILABLE retriable "The preferred leader is not available.";
    81 GROUP_MAX_SIZE_REACHED final "The group is full (group.max.size).";
    82 FENCED_INSTANCE_ID final "Another member has taken over this group.instance.id.";
    83 ELIGIBLE_LEADERS_NOT_AVAILABLE retriable "No eligible leader is available.";
    84 ELECTION_NOT_NEEDED retriable "The partition does not need a leader election.";
    85 NO_REASSIGNMENT_IN_PROGRESS final "No partition reassignment is in progress.";
    86 GROUP_SUBSCRIBED_TO_TOPIC final "Offsets cannot be deleted while the group is subscribed to the topic.";
    87 INVALID_RECORD final "A record failed broker validation.";
    88 UNSTABLE_OFFSET_COMMIT retriable "The offsets are pending in an open transaction.";
    89 THROTTLING_QUOTA_EXCEEDED retriable "A throttling quota was exceeded.";
    90 PRODUCER_FENCED final "A newer producer with the same transactional id has replaced this one.";
    91 RESOURCE_NOT_FOUND final "The resource was not found.";
    92 DUPLICATE_RESOURCE final "The request contains a duplicate resource.";
    93 UNACCEPTABLE_CREDENTIAL final "The credential does not meet the requirements.";
    94 INCONSISTENT_VOTER_SET final "The sender and receiver disagree on the voter set.";
    95 INVALID_UPDATE_VERSION final "The requested feature level is invalid.";
    96 FEATURE_UPDATE_FAILED final "The feature update failed.";
    97 PRINCIPAL_DESERIALIZATION_FAILURE final "The forwarded principal could not be deserialized.";
    98 SNAPSHOT_NOT_FOUND final "The snapshot was not found.";
    99 POSITION_OUT_OF_RANGE final "The position is outside the snapshot.";
    100 UNKNOWN_TOPIC_ID retriable "The topic ID does not exist on this broker.";
    101 DUPLICATE_BROKER_REGISTRATION final "Another broker is already registered with this ID.";
    102 BROKER_ID_NOT_REGISTERED final "The broker ID is not registered.";
    103 INCONSISTENT_TOPIC_ID retriable "The log belongs to another topic of the same name.";
    104 INCONSISTENT_CLUSTER_ID final "The request's cluster ID does not match this cluster.";
    105 TRANSACTIONAL_ID_NOT_FOUND final "The transactional ID was not found.";
    106 FETCH_SESSION_TOPIC_ID_ERROR retriable "The topic ID does not match the fetch session's.";
    107 INELIGIBLE_REPLICA final "A replica cannot join the ISR because it is fenced or shutting down.";
    108 NEW_LEADER_ELECTED final "The partition was updated, and a new leader was elected.";
    109 OFFSET_MOVED_TO_TIERED_STORAGE final "The offset has moved to tiered storage.";
    110 FENCED_MEMBER_EPOCH final "The member epoch is fenced: the member must release its partitions and rejoin.";
    111 UNRELEASED_INSTANCE_ID final "Another member still uses this group.instance.id.";
    112 UNSUPPORTED_ASSIGNOR final "The group does not support this assignor.";
    113 STALE_MEMBER_EPOCH final "The member epoch is stale: retry with the epoch from the latest heartbeat response.";
    114 MISMATCHED_ENDPOINT_TYPE final "The request was sent to the wrong endpoint type (broker or controller).";
    115 UNSUPPORTED_ENDPOINT_TYPE final "The endpoint type is not supported.";
    116 UNKNOWN_CONTROLLER_ID final "The controller ID is unknown.";
    117 UNKNOWN_SUBSCRIPTION_ID final "The telemetry subscription ID is stale or unknown.";
    118 TELEMETRY_TOO_LARGE final "The telemetry payload exceeds the broker's size limit.";
    119 INVALID_REGISTRATION final "The broker's registration is invalid.";
    120 TRANSACTION_ABORTABLE final "The transaction must be aborted; the producer can then start a new one.";
    121 INVALID_RECORD_STATE final "The record's state does not allow this acknowledgement.";
    122 SHARE_SESSION_NOT_FOUND retriable "The share session was not found.";
    123 INVALID_SHARE_SESSION_EPOCH retriable "The share session epoch is invalid.";
    124 FENCED_STATE_EPOCH final "The share group state epoch does not match.";
    125 INVALID_VOTER_KEY final "The voter ID or directory ID does not match this replica.";
    126 DUPLICATE_VOTER final "The replica is already a voter.";
    127 VOTER_NOT_FOUND final "The replica is not a voter.";
    128 INVALID_REGULAR_EXPRESSION final "The regular expression is invalid.";
    129 REBOOTSTRAP_REQUIRED final "The client's metadata is stale: it must reconnect to its bootstrap servers.";
    130 STREAMS_INVALID_TOPOLOGY final "The streams topology is invalid.";
    131 STREAMS_INVALID_TOPOLOGY_EPOCH final "The streams topology epoch is invalid.";
    132 STREAMS_TOPOLOGY_FENCED final "The streams topology epoch is stale.";
    133 SHARE_SESSION_LIMIT_REACHED retriable "The broker has too many share sessions.";
    134 GROUP_DELETION_FAILED final "The group could not be deleted.";
    135 STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED final "The streams topology description could not be updated.";
    136 CONTROLLER_ID_NOT_REGISTERED final "The controller ID is not registered.";
}

impl ErrorCode {
    /// Returns the error code with this number, which may be unknown.
    pub const fn from_code(code: i16) -> ErrorCode {
        ErrorCode(code)
    }

    /// Returns the numeric code.
    pub const fn code(self) -> i16 {
        self.0
    }

    fn definition(self) -> Option<&'static ErrorCodeDefinition> {
        DEFINITIONS.get(usize::try_from(i32::from(self.0) + 1).ok()?)
    }

    fn line(self) -> &'static ErrorCodeDefinition {
        self.definition().unwrap_or(&DEFINITIONS[0])
    }

    /// Returns Kafka's name for the code, or `UNKNOWN_SERVER_ERROR` if the code is unknown.
    pub fn name(self) -> &'static str {
        self.line().name
    }

    /// Returns whether the same request may succeed later.
    pub fn retriable(self) -> bool {
        self.line().retriable
    }

    /// Returns the description of the code.
    pub fn message(self) -> &'static str {
        self.line().message
    }

    /// Returns whether the code is in the table.
    pub fn is_known(self) -> bool {
        self.definition().is_some()
    }

    /// Returns whether the code means success.
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Returns `Ok` for success, otherwise the code as an error.
    pub const fn ok(self) -> Result<(), ErrorCode> {
        if self.is_none() { Ok(()) } else { Err(self) }
    }

    /// Returns all known error codes.
    pub fn all() -> impl Iterator<Item = ErrorCode> {
        DEFINITIONS.iter().map(|line| ErrorCode(line.code))
    }
}

impl fmt::Display for ErrorCode {
    /// Writes the code's name and description.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_known() {
            write!(f, "{}: {}", self.name(), self.message())
        } else {
            write!(f, "{} (code {}): {}", self.name(), self.0, self.message())
        }
    }
}

impl fmt::Debug for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_known() { f.write_str(self.name()) } else { write!(f, "ErrorCode({})", self.0) }
    }
}

impl std::error::Error for ErrorCode {}

impl WireCodec for ErrorCode {
    const MIN_LEN: usize = 2;

    #[inline]
    fn read(decoder: &mut Decoder, _version: MessageVersion) -> Result<Self, DecodeError> {
        decoder.i16().map(ErrorCode)
    }

    #[inline]
    fn write(&self, encoder: &mut Encoder, _version: MessageVersion) -> Result<(), EncodeError> {
        encoder.i16(self.0);
        Ok(())
    }

    fn sample<E: RandomSource>(entropy: &mut E, _version: MessageVersion) -> Self {
        ErrorCode(entropy.below(135) as i16 - 1)
    }

    fn value(&mut self) -> FieldValueMut<'_> {
        FieldValueMut::Error(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_table_has_no_gaps_or_duplicate_names() {
        for (index, line) in DEFINITIONS.iter().enumerate() {
            assert_eq!(i32::from(line.code), index as i32 - 1, "{}", line.name);
        }
        let mut names: Vec<_> = DEFINITIONS.iter().map(|line| line.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), DEFINITIONS.len());
    }

    #[test]
    fn error_codes_match_kafka() {
        let known = [
            (ErrorCode::UNKNOWN_SERVER_ERROR, -1, false),
            (ErrorCode::NONE, 0, false),
            (ErrorCode::OFFSET_OUT_OF_RANGE, 1, false),
            (ErrorCode::NOT_LEADER_OR_FOLLOWER, 6, true),
            (ErrorCode::REBALANCE_IN_PROGRESS, 27, false),
            (ErrorCode::KAFKA_STORAGE_ERROR, 56, true),
            (ErrorCode::INVALID_RECORD, 87, false),
            (ErrorCode::UNKNOWN_TOPIC_ID, 100, true),
            (ErrorCode::SHARE_SESSION_LIMIT_REACHED, 133, true),
        ];
        for (error, code, retriable) in known {
            assert_eq!((error.code(), error.retriable()), (code, retriable), "{error:?}");
        }
    }

    #[test]
    fn an_unknown_code_keeps_its_number() {
        let error = ErrorCode::from_code(999);
        assert_eq!((error.code(), error.name(), error.retriable()), (999, "UNKNOWN_SERVER_ERROR", false));
        assert!(!error.is_known() && error.to_string().contains("999"));
        assert_eq!(ErrorCode::from_code(i16::MIN).name(), "UNKNOWN_SERVER_ERROR");
        assert_eq!(ErrorCode::from_code(i16::MAX).name(), "UNKNOWN_SERVER_ERROR");
    }
}
