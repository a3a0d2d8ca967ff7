//! Delivery results: one shared state per batch, and a handle per record.
//!
//! A [`RecordDeliveryFuture`] is a reference to the batch's state plus the record's index, so it needs no allocation.
//! When a batch is split because it is too large or contains invalid records, its state points to the states of its two
//! parts. When a batch is merged into an earlier batch, its state points to that batch's state. When its topic is
//! recreated, its state points to one part per new partition.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp};

use super::wakeup::SenderWakeup;
use crate::{ClientError, Result};

/// Called once a batch is done.
type DeliveryCallback = Box<dyn FnOnce() + Send>;

/// The invalid records of a batch with their errors, sorted by index.
pub(crate) type BatchRecordErrors = Arc<[(u32, ClientError)]>;

/// The position of a written record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredRecord {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The offset; `None` if the broker did not return it (`acks` is 0, or a duplicate of an old batch).
    pub offset: Option<Offset>,
    /// The timestamp: the record's own, or the broker's under log append time.
    pub timestamp: Timestamp,
}

/// The pending or final result of a record. A future; cheap to clone and to drop.
#[derive(Clone)]
pub struct RecordDeliveryFuture {
    batch: Arc<BatchDeliveryHandle>,
    index: u32,
    timestamp: Timestamp,
}

/// The result of a batch.
#[derive(Debug, Clone)]
pub(crate) enum BatchDeliveryOutcome {
    /// The broker has written the batch.
    Written {
        /// The offset of its first record, if the broker returned it.
        base_offset: Option<Offset>,
        /// The broker's timestamp for all records, if the topic has log append time.
        append_time: Option<Timestamp>,
    },
    /// The batch was not written, or its outcome is unknown.
    Failed {
        /// The reason.
        error: ClientError,
        /// The records that caused the error, if the broker identified them.
        culprits: BatchRecordErrors,
    },
}

impl BatchDeliveryOutcome {
    pub(crate) fn failed(error: ClientError) -> BatchDeliveryOutcome {
        BatchDeliveryOutcome::Failed { error, culprits: Arc::new([]) }
    }
}

/// The state that all records of a batch share.
pub(crate) struct BatchDeliveryHandle {
    topic: Arc<str>,
    partition: i32,
    /// The number of records in the batch.
    record_count: AtomicU32,
    state: Mutex<BatchDeliveryState>,
    /// The sender that the first wait for one of the records asks to skip `linger.ms`.
    lingering_sender: Mutex<Option<Arc<SenderWakeup>>>,
}

/// Selects the records for the first part of a split batch. The second part gets the rest.
pub(crate) enum BatchSplitPoint {
    /// The records before this index.
    Before(u32),
    /// The records at these indexes, in ascending order.
    Indexes(Vec<u32>),
}

/// Where a record is after its batch has been split.
pub(crate) struct SplitPosition {
    /// The index of the part.
    pub(crate) part: usize,
    /// The record's index in that part.
    pub(crate) index: u32,
}

impl BatchSplitPoint {
    pub(crate) fn locate(&self, index: u32) -> SplitPosition {
        match self {
            BatchSplitPoint::Before(end) if index < *end => SplitPosition { part: 0, index },
            BatchSplitPoint::Before(end) => SplitPosition { part: 1, index: index - end },
            BatchSplitPoint::Indexes(indexes) => match indexes.binary_search(&index) {
                Ok(position) => SplitPosition { part: 0, index: position as u32 },
                Err(removed) => SplitPosition { part: 1, index: index - removed as u32 },
            },
        }
    }

    /// Returns the number of records in the first part.
    pub(crate) fn count(&self) -> u32 {
        match self {
            BatchSplitPoint::Before(end) => *end,
            BatchSplitPoint::Indexes(indexes) => indexes.len() as u32,
        }
    }
}

enum BatchDeliveryState {
    Waiting {
        wakers: Vec<Waker>,
        callbacks: Vec<DeliveryCallback>,
    },
    /// The outcome, and the indexes of the failed records whose errors the application has observed.
    Done(BatchDeliveryOutcome, BTreeSet<u32>),
    Split(BatchSplitPoint, [Arc<BatchDeliveryHandle>; 2]),
    /// The batch into which these records were merged, and the index of the first record in that batch.
    Joined(Arc<BatchDeliveryHandle>, u32),
    /// The batches in other partitions that these records were moved to, and each record's position in them.
    Distributed(Vec<Arc<BatchDeliveryHandle>>, Vec<SplitPosition>),
}

impl BatchDeliveryHandle {
    pub(crate) fn new(topic: Arc<str>, partition: i32) -> Arc<BatchDeliveryHandle> {
        let state = BatchDeliveryState::Waiting { wakers: Vec::new(), callbacks: Vec::new() };
        Arc::new(BatchDeliveryHandle {
            topic,
            partition,
            record_count: AtomicU32::new(0),
            state: Mutex::new(state),
            lingering_sender: Mutex::default(),
        })
    }

    /// Lets [`RecordDeliveryFuture::skip_default_linger`] wake this sender.
    pub(crate) fn skip_linger_when_awaited(&self, sender: Arc<SenderWakeup>) {
        *self.lingering_sender.lock() = Some(sender);
    }

    /// Sets the current number of records in the batch. Called under the partition's lock.
    #[inline]
    pub(crate) fn set_records(&self, records: u32) {
        self.record_count.store(records, Ordering::Relaxed);
    }

    /// Calls `visit` with the topic and error of each failed record that the application has not observed.
    pub(crate) fn for_each_unobserved(&self, mut visit: impl FnMut(&Arc<str>, &ClientError)) {
        let state = self.state.lock();
        let BatchDeliveryState::Done(BatchDeliveryOutcome::Failed { error, culprits }, observed) = &*state else {
            return;
        };
        for index in 0..self.record_count.load(Ordering::Relaxed) {
            if !observed.contains(&index) {
                visit(&self.topic, record_error(culprits, index).unwrap_or(error));
            }
        }
    }

    /// Returns the handle of the record `index`.
    #[inline]
    pub(crate) fn delivery(self: &Arc<Self>, index: u32, timestamp: Timestamp) -> RecordDeliveryFuture {
        RecordDeliveryFuture { batch: self.clone(), index, timestamp }
    }

    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }

    pub(crate) fn record_count(&self) -> u32 {
        self.record_count.load(Ordering::Relaxed)
    }

    /// Returns the batch's partition.
    pub(crate) fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns whether the results of all records are known.
    pub(crate) fn is_done(&self) -> bool {
        let parts: Vec<_> = match &*self.state.lock() {
            BatchDeliveryState::Waiting { .. } => return false,
            BatchDeliveryState::Done(..) => return true,
            BatchDeliveryState::Split(_, parts) => parts.to_vec(),
            BatchDeliveryState::Joined(whole, _) => vec![whole.clone()],
            BatchDeliveryState::Distributed(parts, _) => parts.clone(),
        };
        parts.iter().all(|part| part.is_done())
    }

    /// Returns `Some(base_offset)` if the batch was written as a whole; the base offset is `None` if the broker did not
    /// return it. Returns `None` if the records' results must be checked individually.
    pub(crate) fn written_base_offset(&self) -> Option<Option<Offset>> {
        match &*self.state.lock() {
            BatchDeliveryState::Done(BatchDeliveryOutcome::Written { base_offset, .. }, _) => Some(*base_offset),
            BatchDeliveryState::Joined(whole, start) => {
                Some(whole.written_base_offset()?.map(|base| base + i64::from(*start)))
            }
            _ => None,
        }
    }

    /// Sets the result of the batch; only the first call counts.
    pub(crate) fn complete(&self, outcome: BatchDeliveryOutcome) {
        self.set_state(BatchDeliveryState::Done(outcome, BTreeSet::new()));
    }

    /// Splits the batch in two, and returns the states of the parts.
    pub(crate) fn split(&self, cut: BatchSplitPoint) -> [Arc<BatchDeliveryHandle>; 2] {
        let rest = self.record_count.load(Ordering::Relaxed).saturating_sub(cut.count());
        let parts = [cut.count(), rest].map(|records| {
            let part = BatchDeliveryHandle::new(self.topic.clone(), self.partition);
            part.set_records(records);
            part
        });
        // Callbacks for the whole batch run when both parts are done.
        for callback in self.set_state(BatchDeliveryState::Split(cut, parts.clone())) {
            self.on_done(callback);
        }
        parts
    }

    /// Records that this batch was merged into `whole`, starting at index `start`.
    pub(crate) fn merge_into(&self, whole: &Arc<BatchDeliveryHandle>, start: u32) {
        let callbacks = self.set_state(BatchDeliveryState::Joined(whole.clone(), start));
        callbacks.into_iter().for_each(|callback| whole.on_done(callback));
    }

    /// Records that this batch's records were moved to `parts`. `positions` has an entry for each record.
    pub(crate) fn distribute(&self, parts: Vec<Arc<BatchDeliveryHandle>>, positions: Vec<SplitPosition>) {
        for callback in self.set_state(BatchDeliveryState::Distributed(parts, positions)) {
            self.on_done(callback);
        }
    }

    /// Changes the state, and wakes waiting tasks. Runs the callbacks if the batch is done, and otherwise returns them.
    fn set_state(&self, new_state: BatchDeliveryState) -> Vec<DeliveryCallback> {
        let is_done = matches!(new_state, BatchDeliveryState::Done(..));
        let mut state = self.state.lock();
        if !matches!(*state, BatchDeliveryState::Waiting { .. }) {
            return Vec::new();
        }
        let previous = std::mem::replace(&mut *state, new_state);
        drop(state);

        let BatchDeliveryState::Waiting { wakers, callbacks } = previous else { return Vec::new() };
        wakers.into_iter().for_each(Waker::wake);

        if !is_done {
            return callbacks;
        }
        callbacks.into_iter().for_each(|callback| callback());
        Vec::new()
    }

    /// Runs `callback` once the batch is done, following any merge or split. It never runs under the batch's lock.
    fn on_done(&self, callback: DeliveryCallback) {
        let mut state = self.state.lock();
        match &mut *state {
            BatchDeliveryState::Waiting { callbacks, .. } => callbacks.push(callback),
            BatchDeliveryState::Done(..) => {
                drop(state);
                callback();
            }
            BatchDeliveryState::Joined(merged_batch, _) => {
                let merged_batch = merged_batch.clone();
                drop(state);
                merged_batch.on_done(callback);
            }
            BatchDeliveryState::Split(_, parts) => {
                let [first, second] = parts.clone();
                drop(state);
                first.on_done(Box::new(move || second.on_done(callback)));
            }
            BatchDeliveryState::Distributed(parts, _) => {
                let parts = parts.clone();
                drop(state);
                on_all_done(&parts, callback);
            }
        }
    }
}

/// Runs `callback` once all `parts` are done. A chain of callbacks could overflow the stack with thousands of parts.
fn on_all_done(parts: &[Arc<BatchDeliveryHandle>], callback: DeliveryCallback) {
    let pending_count = Arc::new(AtomicUsize::new(parts.len()));
    let callback = Arc::new(Mutex::new(Some(callback)));
    for part in parts {
        let pending_count = pending_count.clone();
        let callback = callback.clone();
        part.on_done(Box::new(move || {
            if pending_count.fetch_sub(1, Ordering::AcqRel) == 1 {
                let callback = callback.lock().take();
                callback.into_iter().for_each(|callback| callback());
            }
        }));
    }
}

fn record_error(culprits: &BatchRecordErrors, index: u32) -> Option<&ClientError> {
    let position = culprits.binary_search_by_key(&index, |(culprit, _)| *culprit).ok()?;
    Some(&culprits[position].1)
}

/// Whether reading a result marks its error as observed by the application.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ErrorObservation {
    Mark,
    Skip,
}

impl RecordDeliveryFuture {
    /// Returns the topic of the record.
    pub fn topic(&self) -> &Arc<str> {
        &self.batch.topic
    }

    /// Returns the partition of the record. Until it is written, a recreation of the topic can change it.
    pub fn partition(&self) -> i32 {
        self.peek().and_then(Result::ok).map_or(self.batch.partition, |delivered| delivered.partition)
    }

    /// Returns whether the result is known.
    pub fn is_done(&self) -> bool {
        self.peek().is_some()
    }

    /// Returns the result, once it is known, without marking an error as observed.
    pub fn peek(&self) -> Option<Result<DeliveredRecord>> {
        self.resolve(ErrorObservation::Skip, |_| ())
    }

    /// Returns the result, once it is known. An error counts as observed, so the producer does not log it.
    pub fn result(&self) -> Option<Result<DeliveredRecord>> {
        self.resolve(ErrorObservation::Mark, |_| ())
    }

    /// Runs `callback` when the record's whole batch is complete: immediately if it already is, and otherwise on the
    /// task that completes the batch (usually the sender), so the callback must not block. Records of the same batch
    /// need only one callback; see [`RecordDeliveryFuture::same_batch`].
    pub fn on_batch_done(&self, callback: impl FnOnce() + Send + 'static) {
        self.batch.on_done(Box::new(callback));
    }

    /// Sends the producer's open batches immediately, because the application is about to wait for this record. Does
    /// nothing if the application has set `linger.ms`, or after the first call for a batch.
    pub fn skip_default_linger(&self) {
        let sender = self.batch.lingering_sender.lock().take();
        if let Some(sender) = sender {
            sender.skip_linger();
        }
    }

    /// Returns whether both records were appended to the same batch. Their results may still differ.
    pub fn same_batch(&self, other: &RecordDeliveryFuture) -> bool {
        Arc::ptr_eq(&self.batch, &other.batch)
    }

    /// Returns the result, or calls `on_pending` with the list of wakers if there is none yet.
    fn resolve(
        &self,
        observation: ErrorObservation,
        on_pending: impl FnOnce(&mut Vec<Waker>),
    ) -> Option<Result<DeliveredRecord>> {
        // Follow splits and merges to the batch that contains the record, translating the record's index.
        let mut batch = self.batch.clone();
        let mut index = self.index;
        loop {
            let part = {
                let mut state = batch.state.lock();
                match &mut *state {
                    BatchDeliveryState::Waiting { wakers, .. } => {
                        on_pending(wakers);
                        return None;
                    }
                    BatchDeliveryState::Done(outcome, observed) => {
                        let result = self.record_result(outcome, batch.partition, index);
                        if observation == ErrorObservation::Mark && result.is_err() {
                            observed.insert(index);
                        }
                        return Some(result);
                    }
                    BatchDeliveryState::Split(split_point, parts) => {
                        let position = split_point.locate(index);
                        index = position.index;
                        parts[position.part].clone()
                    }
                    BatchDeliveryState::Joined(merged_batch, start) => {
                        index += *start;
                        merged_batch.clone()
                    }
                    BatchDeliveryState::Distributed(parts, positions) => {
                        let position = &positions[index as usize];
                        index = position.index;
                        parts[position.part].clone()
                    }
                }
            };
            batch = part;
        }
    }

    fn record_result(&self, outcome: &BatchDeliveryOutcome, partition: i32, index: u32) -> Result<DeliveredRecord> {
        match outcome {
            BatchDeliveryOutcome::Written { base_offset, append_time } => Ok(DeliveredRecord {
                topic: self.batch.topic.clone(),
                partition,
                offset: base_offset.map(|base| base + i64::from(index)),
                timestamp: append_time.unwrap_or(self.timestamp),
            }),
            BatchDeliveryOutcome::Failed { error, culprits } => {
                Err(record_error(culprits, index).unwrap_or(error).clone())
            }
        }
    }
}

impl Future for RecordDeliveryFuture {
    type Output = Result<DeliveredRecord>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = self.resolve(ErrorObservation::Mark, |wakers| {
            // A task that awaits many records of a batch needs only one waker.
            if !wakers.last().is_some_and(|last| last.will_wake(context.waker())) {
                wakers.push(context.waker().clone());
            }
        });
        result.map_or(Poll::Pending, Poll::Ready)
    }
}

impl fmt::Debug for BatchDeliveryHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a batch of {}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for RecordDeliveryFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("RecordDeliveryFuture");
        text.field("topic", &self.batch.topic).field("partition", &self.batch.partition);
        text.field("result", &self.peek()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(base_offset: i64) -> BatchDeliveryOutcome {
        BatchDeliveryOutcome::Written { base_offset: Some(base_offset), append_time: None }
    }

    #[tokio::test]
    async fn each_record_gets_its_own_offset() {
        let batch = BatchDeliveryHandle::new("t".into(), 3);
        let deliveries = [batch.delivery(0, 7), batch.delivery(1, 8)];
        assert!(!deliveries[0].is_done() && deliveries[0].same_batch(&deliveries[1]));
        let waiting = tokio::spawn(deliveries[1].clone());
        tokio::task::yield_now().await;
        batch.complete(written(100));
        batch.complete(BatchDeliveryOutcome::failed(ClientError::Closed("producer")));
        let delivered = waiting.await.unwrap().unwrap();
        assert_eq!((delivered.offset, delivered.timestamp, delivered.partition), (Some(101), 8, 3));
    }

    #[test]
    fn records_of_a_split_batch_complete_with_their_part() {
        let batch = BatchDeliveryHandle::new("t".into(), 0);
        let deliveries: Vec<_> = (0..5).map(|index| batch.delivery(index, 0)).collect();
        let ran = Arc::new(AtomicUsize::new(0));
        let count = |delivery: &RecordDeliveryFuture| {
            let ran = ran.clone();
            delivery.on_batch_done(move || {
                ran.fetch_add(1, Ordering::SeqCst);
            });
        };
        count(&deliveries[0]);
        let parts = batch.split(BatchSplitPoint::Before(2));
        count(&deliveries[4]);
        parts[0].complete(written(10));
        assert_eq!(deliveries[1].result().unwrap().unwrap().offset, Some(11));
        assert!(!deliveries[2].is_done() && !batch.is_done());
        assert_eq!(ran.load(Ordering::SeqCst), 0);
        parts[1].complete(written(50));
        assert!(batch.is_done() && parts[0].written_base_offset() == Some(Some(10)));
        assert_eq!(batch.written_base_offset(), None, "not as one");
        assert_eq!(deliveries[4].result().unwrap().unwrap().offset, Some(52));
        assert_eq!(ran.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn only_rejected_records_get_their_own_error() {
        let batch = BatchDeliveryHandle::new("t".into(), 0);
        let culprits = [(1, ClientError::Invalid("no key".into()))].into();
        batch.complete(BatchDeliveryOutcome::Failed {
            error: ClientError::Invalid("another record was wrong".into()),
            culprits,
        });
        assert_eq!(batch.delivery(1, 0).result().unwrap().unwrap_err().to_string(), "no key");
        assert_eq!(batch.delivery(0, 0).result().unwrap().unwrap_err().to_string(), "another record was wrong");
    }
}
