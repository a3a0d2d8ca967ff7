//! Errors returned by requests to a cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::ConfigError;
use strandline_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode};
use strandline_record::BatchError;

use crate::requirements;

/// Formats `message` followed by the name of `code`. The code's generic description may suggest a different cause, so
/// it is used only when there is no message.
fn explanation(code: ErrorCode, message: Option<&str>) -> String {
    match message.filter(|text| !text.is_empty() && *text != code.message()) {
        Some(text) => format!("{text} ({})", code.name()),
        None => code.to_string(),
    }
}

/// Describes the range of lost offsets, from `end` (negative if unknown) to just before `position`.
pub fn describe_lost_offsets(end: Offset, position: Offset) -> String {
    match end {
        ..0 => format!("up to offset {}", position - 1),
        _ => format!("from offset {end} to {}", position - 1),
    }
}

/// Formats an optional cause as a suffix for an error message.
fn reason(cause: Option<&str>) -> String {
    cause.map(|cause| format!(": {cause}")).unwrap_or_default()
}

fn buffer_full(waited: Option<Duration>) -> String {
    match waited {
        Some(waited) => format!("has been full for {} ms (max.block.ms)", waited.as_millis()),
        None => "is full, and an asynchronous send cannot block: await earlier deliveries before sending more, or \
                 raise buffer.memory"
            .to_owned(),
    }
}

/// A client error.
///
/// Cloning is cheap, because all records of a batch may get the same error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// A broker responded with an error code.
    #[error("{context}: {}", explanation(*code, message.as_deref()))]
    Kafka {
        /// The Kafka error code.
        code: ErrorCode,
        /// The request that failed and the resource it referred to.
        context: Arc<str>,
        /// The broker's error message, or an explanation added by the client.
        message: Option<Arc<str>>,
    },
    /// A timeout.
    #[error("{what} took longer than {} ms{}", after.as_millis(), reason(cause.as_deref()))]
    Timeout {
        /// The action that timed out.
        what: Arc<str>,
        /// The time limit.
        after: Duration,
        /// The error from an attempt that failed before the time limit, if any.
        cause: Option<Arc<str>>,
    },
    /// The connection could not be opened, or was closed.
    #[error("no connection to {address}: {cause}")]
    Disconnected {
        /// `host:port`, or a description if it is not known.
        address: Arc<str>,
        /// The I/O error kind, if the connection could not be opened.
        kind: Option<io::ErrorKind>,
        /// The reason.
        cause: Arc<str>,
    },
    /// TLS with the broker failed in a way that retrying will not fix.
    #[error("no TLS connection to {address}: {cause}")]
    Tls {
        /// `host:port`
        address: Arc<str>,
        /// The problem, and what to change.
        cause: Arc<str>,
    },
    /// The broker and this client have no common version of an API.
    #[error("{address} supports {api} versions {broker}, but this client supports {client}{}", reason(requirements::release(*api)))]
    UnsupportedVersion {
        /// The broker.
        address: Arc<str>,
        /// The API.
        api: ApiKey,
        /// The versions that the broker supports, or "none" if it does not support the API.
        broker: String,
        /// The versions that the client supports.
        client: String,
    },
    /// A response cannot be decoded.
    #[error("could not decode the response from {address}: {cause}")]
    Response {
        /// The broker.
        address: Arc<str>,
        /// The reason.
        cause: DecodeError,
    },
    /// A request cannot be encoded in the broker's version.
    #[error("could not encode the request: {0}")]
    Request(#[from] EncodeError),
    /// A fetched batch is invalid.
    #[error("{partition}: {cause}")]
    Batch {
        /// The partition that the batch was fetched from.
        partition: TopicPartition,
        /// The reason.
        cause: BatchError,
    },
    /// A broker rejected a fetch because its log is corrupt. Unlike a producer's CORRUPT_MESSAGE, this is not
    /// retriable.
    #[error("fetch of {partition}: {}", explanation(ErrorCode::CORRUPT_MESSAGE, message.as_deref()))]
    CorruptLog {
        /// The partition.
        partition: TopicPartition,
        /// The broker's description of the damage. Apache Kafka sends none.
        message: Option<Arc<str>>,
    },
    /// An invalid configuration.
    #[error(transparent)]
    Config(Arc<ConfigError>),
    /// An invalid argument or state. The message explains what is valid.
    #[error("{0}")]
    Invalid(Arc<str>),
    /// There is no committed offset (or it is gone), and `auto.offset.reset` is `none`.
    #[error("no offset to start from for {0}: commit one, seek, or set auto.offset.reset")]
    NoOffset(TopicPartition),
    /// Records that were read are no longer in the log, and `auto.offset.reset` is `none`.
    #[error(
        "{partition} lost records that this consumer has read, {}: its leader was elected from outside the in-sync \
         replicas. Seek to resume, or set auto.offset.reset",
        describe_lost_offsets(*end, *position)
    )]
    Truncated {
        /// The partition.
        partition: TopicPartition,
        /// The first offset that was lost; -1 if the leader does not know.
        end: Offset,
        /// The consumer's position: the offset after the last record that it has read.
        position: Offset,
    },
    /// `buffer.memory` is exhausted.
    #[error("buffer.memory ({limit} bytes) {}", buffer_full(*after))]
    BufferFull {
        /// `buffer.memory`, in bytes.
        limit: usize,
        /// How long the producer waited; `None` for an asynchronous send, which cannot wait.
        after: Option<Duration>,
    },
    /// The producer, consumer or client was closed.
    #[error("the {0} is closed")]
    Closed(&'static str),
    /// A record failed only because of another record, whose error this wraps.
    #[error("another record in the same batch or transaction was rejected: {0}")]
    Collateral(Arc<ClientError>),
    /// The producer was closed because its cluster has failed permanently, for this reason.
    #[error("the producer is closed, because {0}")]
    ClusterFailed(Arc<str>),
    /// No connection can be opened, because an embedded cluster has failed permanently for this reason.
    #[error("{0}")]
    ClusterUnavailable(Arc<str>),
}

/// The result type of client operations.
pub type Result<T> = std::result::Result<T, ClientError>;

impl ClientError {
    /// Creates an error from a broker's error code.
    pub fn kafka(code: ErrorCode, context: impl Into<Arc<str>>) -> ClientError {
        ClientError::Kafka { code, context: context.into(), message: None }
    }

    /// Creates an error from a broker's error code and message.
    pub fn with_message(code: ErrorCode, context: impl Into<Arc<str>>, message: Option<&str>) -> ClientError {
        ClientError::Kafka { code, context: context.into(), message: message.map(Into::into) }
    }

    /// Creates an error from a partition's error code and message in a fetch response.
    pub fn fetch_failed(code: ErrorCode, partition: &TopicPartition, message: Option<&str>) -> ClientError {
        if code == ErrorCode::CORRUPT_MESSAGE {
            return ClientError::CorruptLog { partition: partition.clone(), message: message.map(Into::into) };
        }
        ClientError::with_message(code, format!("fetch of {partition}"), message).for_request(ApiKey::Fetch)
    }

    /// Adds the permission or Kafka release that `api` requires, if the broker rejected the request for lack of it.
    pub fn for_request(mut self, api: ApiKey) -> ClientError {
        let ClientError::Kafka { code, message, .. } = &mut self else { return self };
        let requirement = match (*code, api) {
            // Some releases advertise these APIs, but have them disabled.
            (ErrorCode::UNSUPPORTED_VERSION, ApiKey::ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat) => {
                requirements::release(api).map(str::to_owned)
            }
            _ => requirements::permission(api, *code),
        };
        let Some(requirement) = requirement else { return self };

        let text = match message.as_deref().filter(|text| !text.is_empty() && *text != code.message()) {
            Some(text) => format!("{}; {requirement}", text.trim_end_matches('.')),
            None => requirement,
        };
        *message = Some(text.into());
        self
    }

    /// Returns whether the user lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::TOPIC_AUTHORIZATION_FAILED
                    | ErrorCode::GROUP_AUTHORIZATION_FAILED
                    | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                    | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            )
        )
    }

    /// Returns whether the cluster does not support the request.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, ClientError::UnsupportedVersion { .. }) || self.code() == Some(ErrorCode::UNSUPPORTED_VERSION)
    }

    /// Returns whether the request is denied, unsupported or against a policy. Callers then omit optional information.
    pub fn is_unavailable(&self) -> bool {
        self.is_denied() || self.is_unsupported() || self.code() == Some(ErrorCode::POLICY_VIOLATION)
    }

    /// Creates the error for a user who lacks WRITE permission on all of `topics`.
    pub fn may_not_write(user: Option<&str>, topics: &[Arc<str>]) -> ClientError {
        let topics = topics.iter().map(|topic| &**topic).collect::<Vec<_>>().join(", ");
        let user = user.map_or_else(|| "an unauthenticated client".to_owned(), |user| format!("user {user}"));
        let code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        let message = format!("{user} needs WRITE on {topics}");
        ClientError::with_message(code, format!("topic {topics}"), Some(&message))
    }

    /// Creates the error for a client whose background task has panicked.
    pub fn panicked(cause: &str) -> ClientError {
        ClientError::with_message(
            ErrorCode::UNKNOWN_SERVER_ERROR,
            "this client has failed and must be recreated",
            Some(cause),
        )
    }

    /// Creates the error for a closed connection.
    pub fn disconnected(address: &Arc<str>, cause: impl Into<Arc<str>>) -> ClientError {
        ClientError::Disconnected { address: address.clone(), kind: None, cause: cause.into() }
    }

    /// Creates a timeout error for the action `what`.
    pub fn timeout(what: impl Into<Arc<str>>, after: Duration) -> ClientError {
        ClientError::Timeout { what: what.into(), after, cause: None }
    }

    /// Attaches `error` as the cause of a timeout. Other errors, and timeouts that already have a cause, are unchanged.
    pub fn with_cause(mut self, error: Option<ClientError>) -> ClientError {
        if let (ClientError::Timeout { cause: cause @ None, .. }, Some(error)) = (&mut self, error) {
            *cause = Some(error.to_string().into());
        }
        self
    }

    /// Turns an interrupted TLS handshake into a permanent error. Use this for a broker that has never been reached,
    /// whose port probably does not expect TLS.
    pub fn at_first_contact(self) -> ClientError {
        match self {
            ClientError::Disconnected { address, kind: Some(io::ErrorKind::UnexpectedEof), cause } => {
                ClientError::Tls { address, cause }
            }
            other => other,
        }
    }

    /// Extracts the client error that a transport wrapped in an I/O error to signal that retrying cannot help.
    pub fn wrapped_in(error: &io::Error) -> Option<&ClientError> {
        error.get_ref()?.downcast_ref()
    }

    /// Converts a transport's failure to connect to `address` into a client error.
    pub(crate) fn connect_failed(address: &Arc<str>, cause: &io::Error) -> ClientError {
        ClientError::wrapped_in(cause).cloned().unwrap_or_else(|| ClientError::Disconnected {
            address: address.clone(),
            kind: Some(cause.kind()),
            cause: cause.to_string().into(),
        })
    }

    /// Appends `origin`, which describes where the address came from, to a connection error or timeout.
    pub fn with_origin(mut self, origin: &str) -> ClientError {
        match &mut self {
            ClientError::Disconnected { cause: text, .. }
            | ClientError::Tls { cause: text, .. }
            | ClientError::Timeout { what: text, .. } => {
                *text = format!("{text}{origin}").into();
            }
            _ => {}
        }
        self
    }

    /// Returns whether the cluster reported that the topic does not exist.
    pub fn is_missing_topic(&self) -> bool {
        matches!(self.code(), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID))
    }

    /// Creates the error for an invalid argument or state, with `what` as its message.
    pub fn invalid(what: impl Into<Arc<str>>) -> ClientError {
        ClientError::Invalid(what.into())
    }

    /// Returns the error for other records that fail as a consequence of this error.
    pub fn collateral(&self) -> ClientError {
        ClientError::Collateral(Arc::new(self.root_cause().clone()))
    }

    /// Returns the rejected record's error for [`ClientError::Collateral`], and this error otherwise.
    pub fn root_cause(&self) -> &ClientError {
        match self {
            ClientError::Collateral(cause) => cause,
            error => error,
        }
    }

    /// Returns Kafka's error code, if a broker returned one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.root_cause() {
            ClientError::Kafka { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the broker rejected authentication, or TLS failed permanently.
    pub fn is_refusal(&self) -> bool {
        let codes = [
            ErrorCode::SASL_AUTHENTICATION_FAILED,
            ErrorCode::UNSUPPORTED_SASL_MECHANISM,
            ErrorCode::ILLEGAL_SASL_STATE,
        ];
        matches!(self, ClientError::Tls { .. }) || self.code().is_some_and(|code| codes.contains(&code))
    }

    /// Returns whether the same request may succeed later.
    pub fn retriable(&self) -> bool {
        match self.root_cause() {
            ClientError::Kafka { code, .. } => code.retriable(),
            ClientError::Timeout { .. } | ClientError::Disconnected { .. } | ClientError::BufferFull { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the error suggests that the metadata is stale and the request belongs on another broker.
    pub fn wants_metadata(&self) -> bool {
        match self {
            ClientError::Kafka { code, .. } => matches!(
                *code,
                ErrorCode::NOT_LEADER_OR_FOLLOWER
                    | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                    | ErrorCode::UNKNOWN_TOPIC_ID
                    | ErrorCode::INCONSISTENT_TOPIC_ID
                    | ErrorCode::LEADER_NOT_AVAILABLE
                    | ErrorCode::FENCED_LEADER_EPOCH
                    | ErrorCode::UNKNOWN_LEADER_EPOCH
                    | ErrorCode::REPLICA_NOT_AVAILABLE
                    | ErrorCode::LISTENER_NOT_FOUND
                    | ErrorCode::KAFKA_STORAGE_ERROR
                    | ErrorCode::OFFSET_NOT_AVAILABLE
                    // An isolated leader times out waiting for its followers, unaware that another broker has taken
                    // over.
                    | ErrorCode::REQUEST_TIMED_OUT
            ),
            ClientError::Disconnected { .. } | ClientError::Timeout { .. } => true,
            _ => false,
        }
    }
}

impl From<ConfigError> for ClientError {
    fn from(error: ConfigError) -> ClientError {
        ClientError::Config(Arc::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_reports_cause_of_last_failure() {
        let refused = ClientError::disconnected(&"a:1".into(), "refused");
        let error = ClientError::timeout("the call", Duration::from_secs(1)).with_cause(Some(refused.clone()));
        assert_eq!(error.to_string(), "the call took longer than 1000 ms: no connection to a:1: refused");
        assert_eq!(refused.clone().with_cause(Some(error)).to_string(), refused.to_string());
    }

    #[test]
    fn fetch_retries_storage_errors_but_not_corruption() {
        let partition = TopicPartition::new("t", 0);
        for (code, is_retried) in [(ErrorCode::CORRUPT_MESSAGE, false), (ErrorCode::KAFKA_STORAGE_ERROR, true)] {
            let error = ClientError::fetch_failed(code, &partition, Some("resume at 7"));
            assert_eq!(error.retriable(), is_retried);
            assert_eq!(error.wants_metadata(), is_retried);
            assert_eq!(error.to_string(), format!("fetch of t-0: resume at 7 ({})", code.name()));
        }
    }

    #[test]
    fn generic_broker_message_is_not_printed_twice() {
        let code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        let shown =
            |message: &str| ClientError::Kafka { code, context: "t".into(), message: Some(message.into()) }.to_string();
        assert_eq!(shown(code.message()), format!("t: {code}"));
        assert_eq!(shown("it is gone"), "t: it is gone (UNKNOWN_TOPIC_OR_PARTITION)");
    }
}
