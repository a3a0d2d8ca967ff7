//! The interface between a coordinator and the runtime that drives it. A coordinator is a state machine whose records
//! are stored in one partition of an internal topic.
//!
//! ## How a runtime drives a [`Coordinator`]
//!
//! 1. Create it, [`Coordinator::replay`] each record of the partition in order and [`Coordinator::replay_marker`] each
//!    end of a transaction, then call [`Coordinator::on_loaded`] and [`Coordinator::on_metadata`].
//! 2. For each request, call the coordinator's own method with a new [`TypedPendingRequestId`] and the time, and handle the returned
//!    [`CoordinatorResult`].
//! 3. To handle a step: send its replies. Append each of its writes as one batch, and report its progress as below. Send
//!    its calls to other brokers, and call [`Coordinator::on_answer`] with each answer. Each report and each answer
//!    returns a further step to handle.
//! 4. Sleep until [`Coordinator::next_deadline`], then call [`Coordinator::on_time`] and handle its step.
//! 5. When topics are deleted, or features or configs of groups change, call [`Coordinator::on_metadata`] and handle its step.
//! 6. When another broker leads the partition, call [`Coordinator::unload`] and send its replies.
//!
//! ## The progress of a write
//!
//! ```text
//! it cannot be appended                  on_written, with the error
//! all in-sync replicas have it at once   on_written
//! otherwise                              on_appended at once, on_written when they have it
//! that takes too long                    on_late in between: the client gets an error, and the write goes on
//! ```
//! The state is never ahead of the log: a record takes effect only when it is in the log. From then on every request,
//! deadline and expiry sees it, because a leader's log loses no records while it leads. Replies that depend on it wait
//! until all in-sync replicas have it. State that exists only in memory (joining members, running deadlines) changes at
//! once, as in Kafka, and is lost in a restart.
//!
//! Time is an argument. It is used for deadlines and for the timestamps in records, so pass a wall clock that does not
//! jump.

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

/// A replicated state machine whose records are one partition of an internal topic.
pub trait Coordinator: fmt::Debug + Send + Sized + 'static {
    /// The type of its records.
    type Record: fmt::Debug + Send;
    /// A reply to one of its requests.
    type Reply: fmt::Debug + Send;
    /// A request that it sends to another broker; [`Infallible`] if it sends none.
    type Call: fmt::Debug + Send;
    /// The response to a call, or the reason why there is none.
    type Answer: fmt::Debug + Send;

    /// Returns a coordinator without state, with the settings of a broker.
    fn configured(values: &ConfigValues) -> Self;

    /// Returns a record's key and value; no value if the record deletes its key.
    fn encode(record: &Self::Record) -> Result<(Bytes, Option<Bytes>), EncodeError>;

    /// Does the same in a format that every broker of the cluster reads, also during an upgrade.
    fn encode_for_cluster(&self, record: &Self::Record) -> Result<(Bytes, Option<Bytes>), EncodeError> {
        Self::encode(record)
    }

    /// Handles the broker's current settings, before each [`Coordinator::on_metadata`].
    fn on_configs(&mut self, _values: &ConfigValues) {}

    /// Applies a record that is in the log. `producer` is set if the record belongs to a transaction.
    ///
    /// # Errors
    /// The record cannot be read. It is skipped, and the replay may go on.
    fn replay(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        producer: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError>;

    /// Applies the end of a producer's transaction that is in the log.
    fn replay_marker(&mut self, producer: ProducerIdAndEpoch, committed: bool);

    /// Starts the deadlines of the replayed state. `epoch` is the leader epoch in which this broker leads the partition.
    fn on_loaded(&mut self, epoch: LeaderEpoch, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Handles the cluster's metadata: after loading, and after each change of features or of groups' configs or deletion
    /// of topics. `deleted` contains the names of topics that were just deleted, because a new topic with the same name
    /// may exist already.
    fn on_metadata(&mut self, image: &MetadataImage, deleted: &[&str], now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Handles a write that is in the log, and that some in-sync replicas still lack.
    fn on_appended(&mut self, _id: CoordinatorWriteId, _now: Timestamp) -> CoordinatorResultOf<Self> {
        CoordinatorResult::default()
    }

    /// Answers the request of a write that is in the log, and that was not replicated in time.
    fn on_late(&mut self, id: CoordinatorWriteId, error: ErrorCode, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Handles the result of a write: its records are either permanently in the log, or not there.
    fn on_written(
        &mut self,
        id: CoordinatorWriteId,
        result: Result<(), ErrorCode>,
        now: Timestamp,
    ) -> CoordinatorResultOf<Self>;

    /// Handles the answer to a call. Answers arrive in any order.
    fn on_answer(&mut self, answer: Self::Answer, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Returns when [`Coordinator::on_time`] must be called next.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Performs the work whose deadline has passed.
    fn on_time(&mut self, now: Timestamp) -> CoordinatorResultOf<Self>;

    /// Makes the time-outs of all clients due, because none of them can reach this cluster: it is a copy of theirs.
    /// [`Coordinator::on_time`] then ends their sessions and transactions. Returns whether there was any.
    fn abandon_clients(&mut self, _now: Timestamp) -> bool {
        false
    }

    /// Answers all waiting requests with NOT_COORDINATOR, because another broker leads the partition or this one stops.
    /// The coordinator has no state afterwards.
    fn unload(&mut self, now: Timestamp) -> CoordinatorResultOf<Self>;
}

/// The producer of a record in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProducerIdAndEpoch {
    /// Its id.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: ProducerEpoch,
}

/// Identifies the request that a reply answers. The caller chooses it, and must not use the same value for two waiting
/// requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PendingRequestId(pub u64);

/// A [`PendingRequestId`] for a request whose reply has type `T`.
pub struct TypedPendingRequestId<T> {
    id: PendingRequestId,
    reply: PhantomData<fn() -> T>,
}

impl<T> TypedPendingRequestId<T> {
    /// Returns the token without its type.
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
    /// The records to append. Without any, and without the end of a transaction, the write only waits until the earlier
    /// writes are replicated.
    pub records: Vec<R>,
    /// The part of a producer's transaction that this write is; `None` for the coordinator's own records.
    pub transactional: Option<TransactionalWrite>,
}

impl<R> CoordinatorWrite<R> {
    /// Creates a write of the coordinator's own records.
    pub fn of(id: CoordinatorWriteId, records: Vec<R>) -> CoordinatorWrite<R> {
        CoordinatorWrite { id, records, transactional: None }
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
        /// The proof that the partition is in the transaction; see [`TxnVerificationGuard`].
        guard: TxnVerificationGuard,
    },
    /// The end of the transaction.
    End(CoordinatorEndTxnMarker),
}

/// The end of a producer's transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CoordinatorEndTxnMarker {
    /// The producer, with the epoch of the marker.
    pub producer: ProducerIdAndEpoch,
    /// Whether the transaction is committed. Otherwise it is aborted.
    pub committed: bool,
    /// The epoch of the transaction's coordinator.
    pub coordinator_epoch: i32,
    /// The `transaction.version` whose rules apply to the producer's epoch.
    pub version: i16,
}

/// The actions to perform next: send the replies, append the writes, call other brokers. They are independent of each
/// other. A reply that must wait for a write is not in the same step, but in the step that `on_written` returns.
#[derive(Debug, PartialEq)]
#[must_use]
pub struct CoordinatorResult<R, A, C = Infallible> {
    /// Writes to append, in this order.
    pub writes: Vec<CoordinatorWrite<R>>,
    /// Replies to send, each to the request of its token.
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

    /// Adds the actions of another step.
    pub fn extend(&mut self, other: CoordinatorResult<R, A, C>) {
        self.writes.extend(other.writes);
        self.replies.extend(other.replies);
        self.calls.extend(other.calls);
    }
}

/// Declares the replies, one type per request.
macro_rules! replies {
    ($($(#[$text:meta])* $request:ident($reply:ty),)+) => {
        /// A reply to any request. A [`TypedPendingRequestId`] ensures that each request gets the type of its own reply.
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
