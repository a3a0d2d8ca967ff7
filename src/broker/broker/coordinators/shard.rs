//! A coordinator shard: one partition of an internal topic and its state machine.
//!
//! Each request is passed to the coordinator with a token. The coordinator returns a step, which contains replies to
//! waiting requests and records to write. Each write is appended to the partition as one batch. The coordinator is
//! notified when the batch is in the log, when all in-sync replicas have it, and when replication exceeds the write
//! timeout. Each notification may produce another step.
//!
//! The coordinator is locked during each step and its appends, and receives write results in write order. Its log and
//! its state therefore change in the same order. A timer task sleeps on the broker's clock until the coordinator's next
//! deadline.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use strandline_common::blocking::DiskMutex;
use strandline_common::clock::{ClockWorkGuard, SharedClock};
use strandline_common::ids::Timestamp;
use strandline_common::shutdown::Shutdown;
use strandline_coordinator::machine::{CoordinatorWrite, EncodedRecord};
use strandline_coordinator::{
    Coordinator, CoordinatorEndTxnMarker, CoordinatorResultOf, CoordinatorWriteId, PendingRequestId,
    ProducerIdAndEpoch, TransactionalWrite,
};
use strandline_log::{AppendOptions, AppendOrigin, TxnVerificationGuard};
use strandline_protocol::{EncodeError, ErrorCode};
use strandline_record::{BatchBuilder, BatchError, BatchOptions, BatchProducerFields, EndTxnMarker};
use strandline_replica::{Partition, PendingProduceAck, RequiredAcks};
use tokio::sync::{Notify, mpsc, oneshot};

use super::CoordinatorRpcDispatcher;
use crate::node::LocalNode;

/// A partition and its coordinator.
pub struct CoordinatorShard<C: Coordinator> {
    /// Held during appends.
    state: DiskMutex<CoordinatorShardState<C>>,
    partition: Arc<Partition>,
    /// Triggered when the shard is unloaded. The shard's tasks then stop, and it writes nothing more.
    unload_signal: Shutdown,
    /// Queue of writes awaiting replication, in log order.
    write_sender: mpsc::UnboundedSender<(CoordinatorWriteId, Option<PendingProduceAck>)>,
    /// Requests to other brokers.
    calls: mpsc::UnboundedSender<C::Call>,
    clock: SharedClock,
    /// Notified when the coordinator's next deadline changes.
    deadline: Notify,
    /// Whether the last write failed. Requests are retried quickly, so only the first failure is logged.
    is_failing: AtomicBool,
}

struct CoordinatorShardState<C: Coordinator> {
    machine: C,
    pending_replies: HashMap<PendingRequestId, oneshot::Sender<C::Reply>>,
    /// The number of writes awaiting replication.
    unreplicated_writes: usize,
    /// Keeps the clock busy from a deadline change until the timer task has started waiting for the new deadline.
    clock_guard: Option<ClockWorkGuard>,
}

/// The receiving ends of a shard's channels, for its background tasks.
pub struct CoordinatorShardChannels<C: Coordinator> {
    /// Writes awaiting replication.
    pub(super) writes: mpsc::UnboundedReceiver<(CoordinatorWriteId, Option<PendingProduceAck>)>,
    pub calls: mpsc::UnboundedReceiver<C::Call>,
}

impl<C: CoordinatorRpcDispatcher> CoordinatorShard<C> {
    /// Starts the background tasks of a loaded coordinator. A request fails if its write is not replicated within
    /// `timeout`.
    pub(super) fn start(
        node: &LocalNode,
        caller: &Arc<C::Caller>,
        machine: C,
        partition: Arc<Partition>,
        timeout: Duration,
    ) -> Arc<CoordinatorShard<C>> {
        let (shard, CoordinatorShardChannels { writes, calls }) =
            CoordinatorShard::new(machine, partition, node.clock.clone());

        let calling = caller.clone();
        let shutdown = &node.shutdown;
        shutdown.spawn(shard.clone().run_timer(shutdown.clone()));
        shutdown.spawn(shard.clone().report_writes(writes, timeout, node.socket_clock.clone(), shutdown.clone()));
        let send = move |call| C::call(calling.clone(), call);
        shutdown.spawn(shard.clone().make_calls(calls, send, shutdown.clone()));
        shard
    }
}

impl<C: Coordinator> CoordinatorShard<C> {
    pub fn new(
        machine: C,
        partition: Arc<Partition>,
        clock: SharedClock,
    ) -> (Arc<CoordinatorShard<C>>, CoordinatorShardChannels<C>) {
        let (write_sender, writes) = mpsc::unbounded_channel();
        let (calls, call_receiver) = mpsc::unbounded_channel();

        let state = DiskMutex::new(CoordinatorShardState {
            machine,
            pending_replies: HashMap::new(),
            unreplicated_writes: 0,
            clock_guard: None,
        });
        let unload_signal = Shutdown::new();
        let deadline = Notify::new();
        let shard = CoordinatorShard {
            state,
            partition,
            unload_signal,
            write_sender,
            calls,
            clock,
            deadline,
            is_failing: AtomicBool::new(false),
        };
        (Arc::new(shard), CoordinatorShardChannels { writes, calls: call_receiver })
    }

    /// Sends a request to the coordinator. The receiver returns an error if the shard is unloaded before it replies.
    pub fn send_request(
        &self,
        token: PendingRequestId,
        submit: impl FnOnce(&mut C, PendingRequestId, Timestamp) -> CoordinatorResultOf<C>,
    ) -> oneshot::Receiver<C::Reply> {
        let (sender, receiver) = oneshot::channel();
        self.run(self.clock.now(), |state, now| {
            // An unloaded coordinator has lost its state, and would wrongly reply that the member is unknown.
            if self.unload_signal.has_begun() {
                return CoordinatorResultOf::<C>::default();
            }
            state.pending_replies.insert(token, sender);
            submit(&mut state.machine, token, now)
        });
        receiver
    }

    /// Reads from the coordinator.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the shard has been unloaded.
    pub fn read<R>(&self, read: impl FnOnce(&C) -> R) -> Result<R, ErrorCode> {
        let state = self.state.lock();
        if self.unload_signal.has_begun() { Err(ErrorCode::NOT_COORDINATOR) } else { Ok(read(&state.machine)) }
    }

    /// Runs a state machine step and any follow-up steps.
    pub fn step(&self, now: Timestamp, work: impl FnOnce(&mut C, Timestamp) -> CoordinatorResultOf<C>) {
        self.run(now, |state, now| work(&mut state.machine, now));
    }

    /// Unloads the shard, because this broker no longer leads the partition or was re-elected. The shard writes nothing
    /// afterwards, so the next coordinator loads every record.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        if self.unload_signal.has_begun() {
            return;
        }

        self.unload_signal.begin();
        let step = state.machine.unload(self.clock.now());
        for (token, reply) in step.replies {
            answer(&mut state, token, reply);
        }
        state.pending_replies.clear();
    }

    /// Runs `work` under the shard's lock, then sends the resulting replies and calls and appends the writes. Each
    /// write's outcome goes back to the coordinator, which may produce further results.
    fn run(
        &self,
        now: Timestamp,
        work: impl FnOnce(&mut CoordinatorShardState<C>, Timestamp) -> CoordinatorResultOf<C>,
    ) {
        // Mark the clock busy before sending any reply, because the receiver of a reply may advance the clock.
        let clock_guard = self.clock.busy();
        let mut state = self.state.lock();
        let previous_deadline = state.machine.next_deadline();

        let mut results = vec![work(&mut state, now)];
        while let Some(result) = results.pop() {
            for (token, reply) in result.replies {
                answer(&mut state, token, reply);
            }
            for call in result.calls {
                // The receiver is gone once the shard is unloaded.
                let _ = self.calls.send(call);
            }

            for write in result.writes {
                let id = write.id;
                let appended = self.append(&state.machine, write, now);
                match appended {
                    // Writes complete in log order, so one that needs no replication still waits for earlier ones.
                    Ok(None) if state.unreplicated_writes == 0 => {
                        results.push(state.machine.on_written(id, Ok(()), now))
                    }
                    Ok(replication) => {
                        results.push(state.machine.on_appended(id, now));
                        state.unreplicated_writes += 1;
                        // The receiver is gone once the shard is unloaded. All requests have been answered by then.
                        let _ = self.write_sender.send((id, replication));
                    }
                    Err(code) => results.push(state.machine.on_written(id, Err(code), now)),
                }
            }
        }

        // The timer task releases the guard once it waits for the new deadline.
        if state.machine.next_deadline() != previous_deadline {
            state.clock_guard = Some(clock_guard);
            self.deadline.notify_one();
        }
    }

    /// Appends records or a transaction marker. Returns the pending acknowledgement if the write must wait for
    /// replication.
    fn append(
        &self,
        machine: &C,
        write: CoordinatorWrite<C::Record>,
        now: Timestamp,
    ) -> Result<Option<PendingProduceAck>, ErrorCode> {
        if self.unload_signal.has_begun() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        if write.is_empty() {
            return Ok(None);
        }

        let CoordinatorWrite { records, transactional, is_deferrable, .. } = write;
        let (guard, transaction_version) = match transactional {
            Some(TransactionalWrite::Records { guard, .. }) => (guard, 0),
            Some(TransactionalWrite::End(end)) => (TxnVerificationGuard::Open, end.version),
            None => (TxnVerificationGuard::Open, 0),
        };

        let encode = |record| machine.encode_for_cluster(record);
        let batch = match transactional {
            Some(TransactionalWrite::End(end)) => marker(&end, now).map_err(CoordinatorBatchError::from),
            Some(TransactionalWrite::Records { producer, .. }) => {
                build_batch(records.iter().map(encode), Some(producer), now)
            }
            None => build_batch(records.iter().map(encode), None, now),
        };
        let batch = batch.map_err(|error| {
            tracing::error!(partition = %self.partition.id(), %error, "could not encode coordinator records");
            ErrorCode::UNKNOWN_SERVER_ERROR
        })?;

        let append_options = AppendOptions { origin: AppendOrigin::Coordinator, guard, transaction_version };
        let appended = if is_deferrable {
            self.partition.append_deferrable(batch, append_options, now)
        } else {
            self.partition.append_as_leader(batch, append_options, now, RequiredAcks::All)
        };
        // Only the first of a series of failures is logged.
        let was_failing = transactional.is_none() && self.is_failing.swap(appended.is_err(), Ordering::Relaxed);

        appended.map(|(_, replication)| replication).map_err(|error| {
            let code = error.code();
            // Transactional failures are not logged: the producer may be fenced or its transaction may have ended, and
            // the producer receives that error.
            if transactional.is_none() && !was_failing {
                tracing::error!(partition = %self.partition.id(), %error, "could not write coordinator records");
            }
            code
        })
    }

    /// Reports replication results to the coordinator until the shard is unloaded.
    pub(super) async fn report_writes(
        self: Arc<Self>,
        writes: mpsc::UnboundedReceiver<(CoordinatorWriteId, Option<PendingProduceAck>)>,
        timeout: Duration,
        clock: SharedClock,
        shutdown: Shutdown,
    ) {
        tokio::select! {
            () = self.report_each_write(writes, timeout, &clock) => {}
            () = self.unload_signal.begun() => {}
            () = shutdown.begun() => {}
        }
    }

    /// Reports the result of each write in log order, and reports each write that exceeds `timeout` as late.
    async fn report_each_write(
        &self,
        mut writes: mpsc::UnboundedReceiver<(CoordinatorWriteId, Option<PendingProduceAck>)>,
        timeout: Duration,
        clock: &SharedClock,
    ) {
        let mut waiting = VecDeque::new();
        // The number of waiting writes that were already reported as late.
        let mut late_count = 0;

        loop {
            if waiting.is_empty() {
                let Some((id, replication)) = writes.recv().await else { return };
                waiting.push_back((id, replication, clock.monotonic() + timeout));
            }
            let Some((id, replication, _)) = waiting.front().copied() else { continue };

            let mut replicated = pin!(async {
                match replication {
                    Some(replication) => self.partition.await_replication(replication).await,
                    None => Ok(()),
                }
            });

            let mut result = loop {
                let next_late = waiting.get(late_count).copied();
                let overdue = async {
                    match next_late {
                        Some((id, _, deadline)) => {
                            clock.sleep_until(deadline).await;
                            id
                        }
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    result = &mut replicated => break result,
                    Some((id, replication)) = writes.recv() => {
                        waiting.push_back((id, replication, clock.monotonic() + timeout));
                    }
                    id = overdue => {
                        self.report_late_write(id, ErrorCode::REQUEST_TIMED_OUT);
                        late_count += 1;
                    }
                }
            };

            if result == Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND) {
                // The records are permanently in the log, but on fewer replicas than the topic requires.
                self.report_late_write(id, ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
                result = Ok(());
            }

            waiting.pop_front();
            late_count = late_count.saturating_sub(1);
            self.run(self.clock.now(), |state, now| {
                state.unreplicated_writes -= 1;
                state.machine.on_written(id, result, now)
            });
        }
    }

    fn report_late_write(&self, id: CoordinatorWriteId, error: ErrorCode) {
        self.step(self.clock.now(), |machine, now| machine.on_late(id, error, now));
    }

    /// Sends the calls to other brokers concurrently, and passes the responses to the coordinator.
    pub(super) async fn make_calls<F: Future<Output = C::Answer>>(
        self: Arc<Self>,
        mut calls: mpsc::UnboundedReceiver<C::Call>,
        send: impl Fn(C::Call) -> F,
        shutdown: Shutdown,
    ) {
        let mut sent = FuturesUnordered::new();
        loop {
            tokio::select! {
                call = calls.recv() => match call { Some(call) => sent.push(send(call)), None => return },
                Some(answer) = sent.next() => {
                    self.step(self.clock.now(), |machine, now| machine.on_answer(answer, now));
                }
                () = self.unload_signal.begun() => return,
                () = shutdown.begun() => return,
            }
        }
    }

    /// The timer task: calls the coordinator whenever its next deadline passes.
    async fn run_timer(self: Arc<Self>, shutdown: Shutdown) {
        // A test's manual clock does not advance while a guard is held. Each guard is released only after the next
        // timer is set, so that no deadline is skipped.
        let mut work_guard = None;
        loop {
            let next_timer = {
                let mut state = self.state.lock();
                let next_timer = state.machine.next_deadline().map(|deadline| {
                    let remaining_ms = u64::try_from(deadline - self.clock.now()).unwrap_or(0);
                    self.clock.turn(Duration::from_millis(remaining_ms))
                });
                state.clock_guard = None;
                next_timer
            };
            drop(work_guard);

            let due = async {
                match next_timer {
                    Some(next_timer) => next_timer.await,
                    None => std::future::pending().await,
                }
            };
            work_guard = tokio::select! {
                work_guard = due => {
                    self.step(self.clock.now(), C::on_time);
                    Some(work_guard)
                }
                () = self.deadline.notified() => None,
                () = self.unload_signal.begun() => return,
                () = shutdown.begun() => return,
            };
        }
    }
}

impl<C: Coordinator> fmt::Debug for CoordinatorShard<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoordinatorShard").field("partition", self.partition.id()).finish_non_exhaustive()
    }
}

fn answer<C: Coordinator>(state: &mut CoordinatorShardState<C>, token: PendingRequestId, reply: C::Reply) {
    if let Some(sender) = state.pending_replies.remove(&token) {
        // The request may have been dropped.
        let _ = sender.send(reply);
    }
}

/// Encodes records as one batch.
pub fn batch<C: Coordinator>(records: &[C::Record], now: Timestamp) -> Result<Bytes, CoordinatorBatchError> {
    build_batch(records.iter().map(C::encode), None, now)
}

/// Builds one batch from encoded records. The batch is transactional if `producer` is set.
fn build_batch(
    records: impl Iterator<Item = Result<EncodedRecord, EncodeError>>,
    producer: Option<ProducerIdAndEpoch>,
    now: Timestamp,
) -> Result<Bytes, CoordinatorBatchError> {
    let mut builder =
        BatchBuilder::new(BatchOptions {
            transactional: producer.is_some(),
            producer: producer.map_or(BatchProducerFields::NONE, |ProducerIdAndEpoch { id, epoch }| {
                BatchProducerFields { id, epoch, base_sequence: -1 }
            }),
            ..BatchOptions::default()
        });
    for record in records {
        let EncodedRecord { key, value } = record?;
        builder.append(now, Some(&key), value.as_deref(), std::iter::empty());
    }
    Ok(builder.build()?)
}

/// Builds the control batch for a transaction marker.
pub fn marker(end: &CoordinatorEndTxnMarker, now: Timestamp) -> Result<Bytes, BatchError> {
    let marker = EndTxnMarker { committed: end.committed, coordinator_epoch: end.coordinator_epoch };
    marker.build(now, end.producer.id, end.producer.epoch)
}

/// The reason why records cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorBatchError {
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Batch(#[from] BatchError),
}
