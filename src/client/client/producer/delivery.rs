//! The results of records: one state for a batch, and a handle for each record.
//!
//! A [`Delivery`] consists of the batch's state and the record's index in it; a record needs no allocation. A batch
//! that was too large for the broker is split: its state then refers to the states of its parts. The state of a batch that
//! was joined to an earlier one refers to the state of that one.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp};

use crate::{ClientError, Result};

/// Called once a batch is done.
type Callback = Box<dyn FnOnce() + Send>;

/// The position of a written record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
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
pub struct Delivery {
    batch: Arc<BatchDelivery>,
    index: u32,
    timestamp: Timestamp,
}

/// The result of a batch.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    /// The broker has written it.
    Written {
        /// The offset of its first record, if the broker returned it.
        base_offset: Option<Offset>,
        /// The broker's timestamp for all records, if the topic has log append time.
        append_time: Option<Timestamp>,
    },
    /// It was not written, or the result is unknown.
    Failed {
        /// The reason.
        error: ClientError,
        /// The records that caused the error, if the broker named them, each with its own message.
        culprits: Arc<[(u32, ClientError)]>,
    },
}

impl Outcome {
    pub(crate) fn failed(error: ClientError) -> Outcome {
        Outcome::Failed { error, culprits: Arc::new([]) }
    }
}

/// The state that all records of a batch share.
pub(crate) struct BatchDelivery {
    topic: Arc<str>,
    partition: i32,
    /// The number of its records.
    records: AtomicU32,
    /// Whether the program has seen its error.
    seen: AtomicBool,
    state: Mutex<BatchState>,
}

/// Failed records whose deliveries were not checked.
#[derive(Debug, Clone)]
pub struct Unseen {
    /// The number of records.
    pub records: u64,
    /// The error of the first one.
    pub error: ClientError,
}

impl fmt::Display for Unseen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unseen { records, error } = self;
        match records {
            1 => write!(f, "1 record was not written: {error}"),
            _ => write!(f, "{records} records were not written; the first: {error}"),
        }
    }
}

enum BatchState {
    Waiting {
        wakers: Vec<Waker>,
        callbacks: Vec<Callback>,
    },
    Done(Outcome),
    /// The index of each part's first record, and the part.
    Split(Vec<(u32, Arc<BatchDelivery>)>),
    /// The batch that has its records, and the index of the first one there.
    Joined(Arc<BatchDelivery>, u32),
}

impl BatchDelivery {
    pub(crate) fn new(topic: Arc<str>, partition: i32) -> Arc<BatchDelivery> {
        let state = BatchState::Waiting { wakers: Vec::new(), callbacks: Vec::new() };
        let (records, seen) = (AtomicU32::new(0), AtomicBool::new(false));
        Arc::new(BatchDelivery { topic, partition, records, seen, state: Mutex::new(state) })
    }

    /// Sets the current number of records in the batch. Called under the partition's lock.
    #[inline]
    pub(crate) fn set_records(&self, records: u32) {
        self.records.store(records, Ordering::Relaxed);
    }

    /// Returns the number of records and the error, if the batch failed and the program has not seen it.
    pub(crate) fn unseen(&self) -> Option<Unseen> {
        match &*self.state.lock() {
            BatchState::Done(Outcome::Failed { error, .. }) if !self.seen.load(Ordering::Relaxed) => {
                Some(Unseen { records: self.records.load(Ordering::Relaxed).into(), error: error.clone() })
            }
            _ => None,
        }
    }

    /// Returns the handle of the record `index`.
    #[inline]
    pub(crate) fn delivery(self: &Arc<Self>, index: u32, timestamp: Timestamp) -> Delivery {
        Delivery { batch: self.clone(), index, timestamp }
    }

    /// Returns the partition of its records.
    pub(crate) fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns whether the results of all records are known.
    pub(crate) fn is_done(&self) -> bool {
        let parts: Vec<_> = match &*self.state.lock() {
            BatchState::Waiting { .. } => return false,
            BatchState::Done(_) => return true,
            BatchState::Split(parts) => parts.iter().map(|(_, part)| part.clone()).collect(),
            BatchState::Joined(whole, _) => vec![whole.clone()],
        };
        parts.iter().all(|part| part.is_done())
    }

    /// Returns the offset of the first record (`None` if the broker did not return it), if the batch was written as a
    /// whole. Otherwise each record has its own result.
    pub(crate) fn written(&self) -> Option<Option<Offset>> {
        match &*self.state.lock() {
            BatchState::Done(Outcome::Written { base_offset, .. }) => Some(*base_offset),
            BatchState::Joined(whole, start) => Some(whole.written()?.map(|base| base + i64::from(*start))),
            _ => None,
        }
    }

    /// Sets the result of the batch; only the first call counts.
    pub(crate) fn complete(&self, outcome: Outcome) {
        self.settle(BatchState::Done(outcome));
    }

    /// Splits the batch into parts that begin at these indexes, and returns the parts' states.
    pub(crate) fn split(&self, starts: &[u32]) -> Vec<Arc<BatchDelivery>> {
        let parts: Vec<_> = starts.iter().map(|_| BatchDelivery::new(self.topic.clone(), self.partition)).collect();
        let ends = starts.iter().skip(1).copied().chain([self.records.load(Ordering::Relaxed)]);
        for ((part, start), end) in parts.iter().zip(starts).zip(ends) {
            part.set_records(end.saturating_sub(*start));
        }
        let callbacks = self.settle(BatchState::Split(starts.iter().copied().zip(parts.iter().cloned()).collect()));
        // Callbacks for the whole batch run when the last part is done.
        if !callbacks.is_empty() {
            let left = Arc::new(AtomicUsize::new(parts.len()));
            let callbacks = Arc::new(Mutex::new(callbacks));
            for part in &parts {
                let (left, callbacks) = (left.clone(), callbacks.clone());
                part.on_done(Box::new(move || {
                    if left.fetch_sub(1, Ordering::AcqRel) == 1 {
                        let callbacks = std::mem::take(&mut *callbacks.lock());
                        callbacks.into_iter().for_each(|callback| callback());
                    }
                }));
            }
        }
        parts
    }

    /// Notes that its records are those of `whole` from the index `start` on.
    pub(crate) fn join(&self, whole: &Arc<BatchDelivery>, start: u32) {
        let callbacks = self.settle(BatchState::Joined(whole.clone(), start));
        callbacks.into_iter().for_each(|callback| whole.on_done(callback));
    }

    /// Changes the state, and wakes waiting tasks. Runs the callbacks if the batch is done, and otherwise returns them.
    fn settle(&self, settled: BatchState) -> Vec<Callback> {
        let is_done = matches!(settled, BatchState::Done(_));
        let mut state = self.state.lock();
        if !matches!(*state, BatchState::Waiting { .. }) {
            return Vec::new();
        }
        let before = std::mem::replace(&mut *state, settled);
        drop(state);
        let BatchState::Waiting { wakers, callbacks } = before else { return Vec::new() };
        wakers.into_iter().for_each(Waker::wake);
        if !is_done {
            return callbacks;
        }
        callbacks.into_iter().for_each(|callback| callback());
        Vec::new()
    }

    fn on_done(&self, callback: Callback) {
        let mut state = self.state.lock();
        match &mut *state {
            BatchState::Waiting { callbacks, .. } => callbacks.push(callback),
            BatchState::Done(_) => {
                drop(state);
                callback();
            }
            BatchState::Joined(whole, _) => {
                let whole = whole.clone();
                drop(state);
                whole.on_done(callback);
            }
            BatchState::Split(parts) => {
                let parts: Vec<_> = parts.iter().map(|(_, part)| part.clone()).collect();
                drop(state);
                let left = Arc::new(AtomicUsize::new(parts.len()));
                let callback = Arc::new(Mutex::new(Some(callback)));
                for part in parts {
                    let (left, callback) = (left.clone(), callback.clone());
                    part.on_done(Box::new(move || {
                        if left.fetch_sub(1, Ordering::AcqRel) == 1
                            && let Some(callback) = callback.lock().take()
                        {
                            callback();
                        }
                    }));
                }
            }
        }
    }
}

impl Delivery {
    /// Returns the topic of the record.
    pub fn topic(&self) -> &Arc<str> {
        &self.batch.topic
    }

    /// Returns the partition of the record.
    pub fn partition(&self) -> i32 {
        self.batch.partition
    }

    /// Returns whether the result is known.
    pub fn is_done(&self) -> bool {
        self.look(false, |_| ()).is_some()
    }

    /// Returns the result, once it is known.
    pub fn result(&self) -> Option<Result<Delivered>> {
        self.look(true, |_| ())
    }

    /// Runs `callback` once the record's whole batch is done: at once if it is done already, otherwise on the
    /// producer's own task, which it must not block. Records of one batch need only one callback: see
    /// [`Delivery::same_batch`].
    pub fn on_batch_done(&self, callback: impl FnOnce() + Send + 'static) {
        self.batch.on_done(Box::new(callback));
    }

    /// Returns whether both records were sent in one batch, and will be done together.
    pub fn same_batch(&self, other: &Delivery) -> bool {
        Arc::ptr_eq(&self.batch, &other.batch)
    }

    /// Returns the result, or calls `waiting` with the list of wakers. `is_seen` says whether the program will see the
    /// result.
    fn look(&self, is_seen: bool, waiting: impl FnOnce(&mut Vec<Waker>)) -> Option<Result<Delivered>> {
        let (mut batch, mut index) = (self.batch.clone(), self.index);
        loop {
            let part = {
                let mut state = batch.state.lock();
                match &mut *state {
                    BatchState::Waiting { wakers, .. } => {
                        waiting(wakers);
                        return None;
                    }
                    BatchState::Done(outcome) => {
                        let result = self.judge(outcome, index);
                        if is_seen && result.is_err() {
                            batch.seen.store(true, Ordering::Relaxed);
                        }
                        return Some(result);
                    }
                    BatchState::Split(parts) => {
                        let at = parts.partition_point(|(start, _)| *start <= index).saturating_sub(1);
                        let (start, part) = &parts[at];
                        index -= start;
                        part.clone()
                    }
                    BatchState::Joined(whole, start) => {
                        index += *start;
                        whole.clone()
                    }
                }
            };
            batch = part;
        }
    }

    fn judge(&self, outcome: &Outcome, index: u32) -> Result<Delivered> {
        match outcome {
            Outcome::Written { base_offset, append_time } => Ok(Delivered {
                topic: self.batch.topic.clone(),
                partition: self.batch.partition,
                offset: base_offset.map(|base| base + i64::from(index)),
                timestamp: append_time.unwrap_or(self.timestamp),
            }),
            Outcome::Failed { error, culprits } => {
                let own = culprits.iter().find(|(culprit, _)| *culprit == index);
                Err(own.map_or_else(|| error.clone(), |(_, error)| error.clone()))
            }
        }
    }
}

impl Future for Delivery {
    type Output = Result<Delivered>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = self.look(true, |wakers| {
            // A task that awaits many records of a batch needs only one waker.
            if !wakers.last().is_some_and(|last| last.will_wake(context.waker())) {
                wakers.push(context.waker().clone());
            }
        });
        result.map_or(Poll::Pending, Poll::Ready)
    }
}

impl fmt::Debug for BatchDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a batch of {}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Delivery");
        text.field("topic", &self.batch.topic).field("partition", &self.batch.partition);
        text.field("result", &self.result()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(base_offset: i64) -> Outcome {
        Outcome::Written { base_offset: Some(base_offset), append_time: None }
    }

    #[tokio::test]
    async fn each_record_gets_its_own_offset() {
        let batch = BatchDelivery::new("t".into(), 3);
        let deliveries = [batch.delivery(0, 7), batch.delivery(1, 8)];
        assert!(!deliveries[0].is_done() && deliveries[0].same_batch(&deliveries[1]));
        let waiting = tokio::spawn(deliveries[1].clone());
        tokio::task::yield_now().await;
        batch.complete(written(100));
        batch.complete(Outcome::failed(ClientError::Closed("producer")));
        let delivered = waiting.await.unwrap().unwrap();
        assert_eq!((delivered.offset, delivered.timestamp, delivered.partition), (Some(101), 8, 3));
    }

    #[test]
    fn records_of_a_split_batch_complete_with_their_part() {
        let batch = BatchDelivery::new("t".into(), 0);
        let deliveries: Vec<_> = (0..5).map(|index| batch.delivery(index, 0)).collect();
        let ran = Arc::new(AtomicUsize::new(0));
        let count = |delivery: &Delivery| {
            let ran = ran.clone();
            delivery.on_batch_done(move || {
                ran.fetch_add(1, Ordering::SeqCst);
            });
        };
        count(&deliveries[0]);
        let parts = batch.split(&[0, 2]);
        count(&deliveries[4]);
        parts[0].complete(written(10));
        assert_eq!(deliveries[1].result().unwrap().unwrap().offset, Some(11));
        assert!(!deliveries[2].is_done() && !batch.is_done());
        assert_eq!(ran.load(Ordering::SeqCst), 0);
        parts[1].complete(written(50));
        assert!(batch.is_done() && parts[0].written() == Some(Some(10)));
        assert_eq!(batch.written(), None, "not as one");
        assert_eq!(deliveries[4].result().unwrap().unwrap().offset, Some(52));
        assert_eq!(ran.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn only_the_refused_records_are_reported() {
        let batch = BatchDelivery::new("t".into(), 0);
        let culprits = [(1, ClientError::Invalid("no key".into()))].into();
        batch.complete(Outcome::Failed { error: ClientError::Invalid("another record was wrong".into()), culprits });
        assert_eq!(batch.delivery(1, 0).result().unwrap().unwrap_err().to_string(), "no key");
        assert_eq!(batch.delivery(0, 0).result().unwrap().unwrap_err().to_string(), "another record was wrong");
    }
}
