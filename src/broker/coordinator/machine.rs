//! The interface between a coordinator and the runtime that drives it. A coordinator is a state machine whose records
//! are stored in one partition of an internal topic.
//!
//! ## How a runtime drives a [`Coordinator`]
//!
//! 1. Create the coordinator. In log order, call [`Coordinator::replay`] for each record and
//!    [`Coordinator::replay_marker`] for each transaction marker. Then call [`Coordinator::on_loaded`] and
//!    [`Coordinator::on_metadata`].
//! 2. For each request, call the coordinator's request method with a new [`TypedPendingRequestId`] and the current
//!    time, and handle the returned [`CoordinatorResult`].
//! 3. To handle a result, send its replies. Append each write as one batch, and report its progress as shown below.
//!    Send each call to the other broker, and pass the response to [`Coordinator::on_answer`]. These callbacks return
//!    further results to handle.
//! 4. Sleep until [`Coordinator::next_deadline`], then call [`Coordinator::on_time`] and handle its result.
//! 5. When topics are deleted, or features or group configs change, call [`Coordinator::on_metadata`] and handle its
//!    result.
//! 6. When the partition's leadership moves, call [`Coordinator::unload`] and send its replies.
//!
//! ## Reporting the progress of a write
//!
//! - If the append fails, call `on_written` with the error.
//! - If all in-sync replicas have the write immediately, call `on_written`.
//! - Otherwise, call `on_appended` immediately, and `on_written` once the write is replicated.
//! - If replication times out, call `on_late` in between. The client gets an error, but the write stays in flight.
//!
//! The state is never ahead of the log: a record takes effect only once it is appended. From then on, it is visible to
//! every request, timer and expiry check, because a leader never truncates its log. Replies that depend on the record
//! wait until all in-sync replicas have it. As in Kafka, state that exists only in memory (joining members, running
//! timers) changes immediately, and is lost on restart.
//!
//! The caller supplies the current time. It is used for both deadlines and record timestamps, so it must be a wall
//! clock that does not jump.

use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};
use strandline_config::ConfigValues;
use strandline_log::TxnVerificationGuard;
use strandline_metadata::MetadataImage;
use strandline_protocol::{EncodeError, ErrorCode};

use super::records::CoordinatorRecordError;

/// A replicated state machine whose records are stored in one partition of an internal topic.
pub trait Coordinator: fmt::Debug + Send + Sized + 'static {
    /// The coordinator's log record.
    type Record: fmt::Debug + Send;
    /// A reply to a client request.
    type Reply: fmt::Debug + Send;
    /// A request to another broker, or [`Infallible`] if the coordinator sends none.
    type Call: fmt::Debug + Send;
    /// The response to a call, or the reason why the call failed.
    type Answer: fmt::Debug + Send;

    /// Creates an empty coordinator with a broker's settings.
    fn configured(values: &ConfigValues) -> Self;

    /// Encodes a record's key and value.
    fn encode(record: &Self::Record) -> Result<EncodedRecord, EncodeError>;

    /// Like [`Coordinator::encode`], but uses a format that every broker in the cluster can read, even during a rolling
    /// upgrade.
    fn encode_for_cluster(&self, record: &Self::Record) -> Result<EncodedRecord, EncodeError> {
        Self::encode(record)
    }

    /// Applies the broker's current settings. Called before each [`Coordinator::on_metadata`].
    fn on_configs(&mut self, _values: &ConfigValues) {}

    /// Applies a record from the log. `producer` is set if the record belongs to a transaction.
    ///
    /// # Errors
    /// The record cannot be decoded. It is skipped, and the replay can continue.
    fn replay(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        producer: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError>;

    /// Applies a transaction marker from the log.
    fn replay_marker(&mut self, producer: ProducerIdAndEpoch, committed: bool);

    /// Starts the timers for the replayed state. `epoch` is this broker's leader epoch for the partition.
    fn on_loaded(&mut self, epoch: LeaderEpoch, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Applies the cluster metadata. Called after loading, and whenever features or group configs change or topics are
    /// deleted.
    fn on_metadata(&mut self, image: &MetadataImage, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Handles a write that has been appended, but has not yet reached all in-sync replicas.
    fn on_appended(&mut self, _id: CoordinatorWriteId, _now: Timestamp) -> CoordinatorResultOf<Self> {
        CoordinatorResult::default()
    }

    /// Fails the request behind a write that was appended but not replicated in time.
    fn on_late(&mut self, id: CoordinatorWriteId, error: ErrorCode, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Handles the final result of a write: its records are either replicated or not in the log.
    fn on_written(
        &mut self,
        id: CoordinatorWriteId,
        result: Result<(), ErrorCode>,
        now: Timestamp,
    ) -> CoordinatorResultOf<Self>;

    /// Handles the response to a call. Responses may arrive in any order.
    fn on_answer(&mut self, answer: Self::Answer, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Returns when [`Coordinator::on_time`] must be called next.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Performs the work whose deadline has passed.
    fn on_time(&mut self, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Expires all client timeouts immediately, because this cluster is a copy that the original clients cannot reach.
    /// [`Coordinator::on_time`] then ends their sessions and transactions. Returns whether there were any timeouts.
    fn abandon_clients(&mut self, _now: Timestamp) -> bool {
        false
    }

    /// Fails all waiting requests with NOT_COORDINATOR, because leadership has moved or this broker is stopping. Clears
    /// the coordinator's state.
    fn unload(&mut self, now: Timestamp) -> CoordinatorResultOf<Self>;
}

/// A coordinator's record as it is stored in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedRecord {
    /// The key, which starts with its type.
    pub key: Bytes,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
}

/// The producer of a record in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProducerIdAndEpoch {
    /// The producer ID.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// Identifies the request that a reply belongs to. The caller chooses the value, which must be unique among waiting
/// requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PendingRequestId(pub u64);

/// A [`PendingRequestId`] for a request whose reply has type `T`.
pub struct TypedPendingRequestId<T> {
    id: PendingRequestId,
    reply: PhantomData<fn() -> T>,
}

impl<T> TypedPendingRequestId<T> {
    /// Returns the untyped ID.
    pub fn id(self) -> PendingRequestId {
        self.id
    }
}

impl<T> From<PendingRequestId> for TypedPendingRequestId<T> {
    fn from(id: PendingRequestId) -> TypedPendingRequestId<T> {
        TypedPendingRequestId { id, reply: PhantomData }
    }
}

impl<T> Clone for TypedPendingRequestId<T> {
    fn clone(&self) -> TypedPendingRequestId<T> {
        *self
    }
}

impl<T> Copy for TypedPendingRequestId<T> {}

impl<T> PartialEq for TypedPendingRequestId<T> {
    fn eq(&self, other: &TypedPendingRequestId<T>) -> bool {
        self.id == other.id
    }
}

impl<T> fmt::Debug for TypedPendingRequestId<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

/// Identifies a write until [`Coordinator::on_written`] reports its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CoordinatorWriteId(pub u64);

/// Records to append together, as one batch, in this order.
#[derive(Debug, Clone, PartialEq)]
pub struct CoordinatorWrite<R> {
    /// The id to pass to `on_written`.
    pub id: CoordinatorWriteId,
    /// The records to append. If there are none, and the write is not a transaction marker, the write is a barrier that
    /// only waits for earlier writes to be replicated.
    pub records: Vec<R>,
    /// How the write belongs to a producer's transaction. `None` for the coordinator's own records.
    pub transactional: Option<TransactionalWrite>,
    /// Whether nothing waits for the write, so that it may share the sync of a later one.
    pub is_deferrable: bool,
}

impl<R> CoordinatorWrite<R> {
    /// Creates a non-transactional write.
    pub fn new(id: CoordinatorWriteId, records: Vec<R>) -> CoordinatorWrite<R> {
        CoordinatorWrite { id, records, transactional: None, is_deferrable: false }
    }

    /// Returns whether there is nothing to append.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.transactional.is_none()
    }
}

/// A write that belongs to a producer's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionalWrite {
    /// Records that take effect when the transaction is committed.
    Records {
        /// The producer.
        producer: ProducerIdAndEpoch,
        /// Proof that the partition was added to the transaction. See [`TxnVerificationGuard`].
        guard: TxnVerificationGuard,
    },
    /// The marker that commits or aborts the transaction.
    End(CoordinatorEndTxnMarker),
}

/// A transaction marker for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoordinatorEndTxnMarker {
    /// The producer ID, and the epoch to write in the marker.
    pub producer: ProducerIdAndEpoch,
    /// `true` to commit the transaction, `false` to abort it.
    pub committed: bool,
    /// The transaction coordinator's epoch.
    pub coordinator_epoch: i32,
    /// The `transaction.version` whose rules apply to the producer's epoch.
    pub version: i16,
}

/// The actions that the runtime must perform: replies to send, writes to append and calls to other brokers. They are
/// independent of each other. A reply that depends on a write is returned later, by `on_written`.
#[derive(Debug, PartialEq)]
#[must_use]
pub struct CoordinatorResult<R, A, C = Infallible> {
    /// Writes to append, in this order.
    pub writes: Vec<CoordinatorWrite<R>>,
    /// Replies to send, with the ID of the request that each belongs to.
    pub replies: Vec<(PendingRequestId, A)>,
    /// Calls to send to other brokers.
    pub calls: Vec<C>,
}

/// The result of a request to a coordinator.
pub type CoordinatorResultOf<C> =
    CoordinatorResult<<C as Coordinator>::Record, <C as Coordinator>::Reply, <C as Coordinator>::Call>;

impl<R, A, C> Default for CoordinatorResult<R, A, C> {
    fn default() -> CoordinatorResult<R, A, C> {
        CoordinatorResult { writes: Vec::new(), replies: Vec::new(), calls: Vec::new() }
    }
}

impl<R, A, C> CoordinatorResult<R, A, C> {
    /// Adds a reply to a request.
    pub fn reply<T: Into<A>>(&mut self, token: TypedPendingRequestId<T>, reply: T) {
        self.replies.push((token.id, reply.into()));
    }

    /// Appends the actions of another result.
    pub fn extend(&mut self, other: CoordinatorResult<R, A, C>) {
        self.writes.extend(other.writes);
        self.replies.extend(other.replies);
        self.calls.extend(other.calls);
    }
}

/// Declares the `Reply` enum, with one variant per request type.
macro_rules! replies {
    ($($(#[$text:meta])* $request:ident($reply:ty),)+) => {
        /// A reply to any request. [`TypedPendingRequestId`] ensures that each request gets a reply of the matching
        /// type.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Reply {
            $($(#[$text])* $request($reply),)+
        }

        $(
            impl From<$reply> for Reply {
                fn from(reply: $reply) -> Reply {
                    Reply::$request(reply)
                }
            }

            impl TryFrom<Reply> for $reply {
                type Error = Reply;

                fn try_from(reply: Reply) -> Result<$reply, Reply> {
                    match reply {
                        Reply::$request(reply) => Ok(reply),
                        other => Err(other),
                    }
                }
            }
        )+
    };
}

pub(super) use replies;
