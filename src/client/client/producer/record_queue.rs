//! Queues records that cannot be accepted at once, in order and without blocking the caller.
//!
//! A caller that must not wait, such as an event loop, passes its records to [`ProducerBacklog::send`]. Usually a record is
//! accepted at once. While its topic's metadata is unknown, or `buffer.memory` is used up, a copy of the record is
//! queued in its topic's line. All later records to that topic are queued too, so that the order is kept. A task sends
//! the queued records as memory becomes free. A record waits at most `max.block.ms` from the call of `send`. Topics do
//! not block each other.
//!
//! The size of all queued records together is limited to `buffer.memory` as well. Beyond that a record is refused at
//! once, because the caller sends without ever waiting.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::Timestamp;
use strandline_record::Header;
use tokio::sync::{Notify, watch};

use super::{Producer, ProducerRecord, ProducerTrySendError, RecordDeliveryFuture};
use crate::{ClientError, Result};

/// Called with the delivery of a queued record, once it was accepted or has failed permanently.
pub type RecordAcceptedCallback = Box<dyn FnOnce(RecordDeliveryFuture) + Send>;

/// The size that a record counts for until it is encoded, in bytes.
const DEFERRED_SIZE: usize = 128;

/// An encoded key and value.
#[derive(Debug)]
pub struct SerializedKeyValue {
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Option<Vec<u8>>,
}

/// Encodes a record. It is first polled when the record reaches the front of its queue.
pub type SerializedKeyValueFuture = BoxFuture<'static, Result<SerializedKeyValue>>;

/// A producer, and the records that wait for memory or metadata; see the module.
pub struct ProducerBacklog {
    producer: Producer,
    lines: Mutex<ProducerBacklogState>,
    emptied: Notify,
    /// Set when closing ends: records that are still queued then fail.
    ended: watch::Sender<bool>,
}

#[derive(Default)]
struct ProducerBacklogState {
    /// A topic is removed after the last record of its line was accepted.
    by_topic: HashMap<String, VecDeque<BackloggedProducerRecord>>,
    bytes: usize,
}

/// A queued record.
struct BackloggedProducerRecord {
    partition: Option<i32>,
    timestamp: Option<Timestamp>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Provides `key` and `value`, if the record is not encoded yet.
    deferred: Option<SerializedKeyValueFuture>,
    /// On the monotonic clock.
    deadline: Duration,
    taken: RecordAcceptedCallback,
}

impl BackloggedProducerRecord {
    fn size(&self) -> usize {
        let byte_len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers: usize = self.headers.iter().map(|(key, value)| key.len() + byte_len(value)).sum();
        let payload = if self.deferred.is_some() { DEFERRED_SIZE } else { byte_len(&self.key) + byte_len(&self.value) };
        size_of::<BackloggedProducerRecord>() + payload + headers
    }
}

impl ProducerBacklog {
    /// Creates the queues for `producer`.
    pub fn new(producer: Producer) -> Arc<ProducerBacklog> {
        Arc::new(ProducerBacklog {
            producer,
            lines: Mutex::default(),
            emptied: Notify::new(),
            ended: watch::Sender::new(false),
        })
    }

    /// Returns the producer.
    pub fn producer(&self) -> &Producer {
        &self.producer
    }

    /// Accepts a record if that is possible at once, and otherwise queues it; never waits. A queued record has no
    /// delivery yet: `taken` returns the function that will get it, on a task that it must not block.
    ///
    /// # Errors
    /// The errors of [`Producer::send`] that are known at once; [`ClientError::BufferFull`] if the queues are full too.
    #[inline]
    pub fn send(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        taken: impl FnOnce() -> RecordAcceptedCallback,
    ) -> Result<Option<RecordDeliveryFuture>> {
        let waits = {
            let lines = self.lines.lock();
            !lines.by_topic.is_empty() && lines.by_topic.contains_key(record.topic)
        };
        if !waits {
            match self.producer.try_send(record) {
                Ok(delivery) => return Ok(Some(delivery)),
                Err(ProducerTrySendError::Failed(error)) => return Err(error),
                Err(ProducerTrySendError::WouldBlock) => {}
            }
        }
        self.hold(record, None, taken).map(|()| None)
    }

    /// Queues a record whose key and value come from `payload`. Later records to its topic wait behind it.
    ///
    /// # Errors
    /// [`ClientError::BufferFull`] if the queues are full.
    pub fn send_deferred(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        payload: SerializedKeyValueFuture,
        taken: impl FnOnce() -> RecordAcceptedCallback,
    ) -> Result<()> {
        self.hold(record, Some(payload), taken)
    }

    #[cold]
    fn hold(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        deferred: Option<SerializedKeyValueFuture>,
        taken: impl FnOnce() -> RecordAcceptedCallback,
    ) -> Result<()> {
        let Producer { config, network, .. } = &self.producer;
        let held = BackloggedProducerRecord {
            partition: record.partition,
            timestamp: record.timestamp,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record.headers.iter().map(|h| (h.key.to_vec(), h.value.map(<[u8]>::to_vec))).collect(),
            deferred,
            deadline: network.connector().clock.monotonic() + config.max_block,
            // Not under the lock: it may run the caller's code, such as Python's garbage collector, which may send too.
            taken: taken(),
        };
        let (size, limit) = (held.size(), config.buffer_memory);
        let mut lines = self.lines.lock();
        if lines.bytes > 0 && lines.bytes + size > limit {
            drop(lines);
            return Err(self.producer.refused(ClientError::BufferFull { limit, after: None }));
        }
        lines.bytes += size;
        if let Some(queue) = lines.by_topic.get_mut(record.topic) {
            queue.push_back(held);
            return Ok(());
        }
        lines.by_topic.insert(record.topic.to_owned(), VecDeque::from([held]));
        drop(lines);
        network.spawn(self.clone().drain(record.topic.to_owned()));
        Ok(())
    }

    /// Sends the queued records of one topic, until there are none.
    async fn drain(self: Arc<Self>, topic: String) {
        let mut ended = self.ended.subscribe();
        loop {
            let mut held = {
                let mut lines = self.lines.lock();
                let Some(held) = lines.by_topic.get_mut(&topic).and_then(VecDeque::pop_front) else {
                    lines.by_topic.remove(&topic);
                    break;
                };
                held
            };
            let size = held.size();
            // A panic closes the producer. This task must survive it, so that every queued record gets that error.
            let supervisor = self.producer.network.supervisor();
            let sending = supervisor.supervise(self.send_queued(&topic, &mut held).boxed());
            let result = tokio::select! {
                result = AssertUnwindSafe(sending).catch_unwind() => {
                    result.unwrap_or_else(|_| Err(self.producer.accumulator.closed_error()))
                }
                _ = ended.wait_for(|ended| *ended) => Err(self.producer.accumulator.closed_error()),
            };
            self.lines.lock().bytes -= size;
            let delivery = result.unwrap_or_else(|error| self.producer.failed(&topic, held.partition, error));
            supervisor.isolate_call(|| (held.taken)(delivery));
        }
        self.emptied.notify_waiters();
    }

    /// Encodes a queued record if necessary, and waits until the producer accepts it.
    async fn send_queued(&self, topic: &str, held: &mut BackloggedProducerRecord) -> Result<RecordDeliveryFuture> {
        if let Some(deferred) = held.deferred.take() {
            let Producer { config, network, .. } = &self.producer;
            let clock = &network.connector().clock;
            let queued_at = held.deadline.saturating_sub(config.max_block);
            let remaining = (queued_at + config.delivery_timeout).saturating_sub(clock.monotonic());
            let payload = tokio::select! {
                payload = deferred, if !remaining.is_zero() => match payload {
                    Ok(payload) => payload,
                    Err(error) => return Ok(self.producer.failed_to_encode(topic, held.partition, error)),
                },
                () = clock.sleep(remaining) => {
                    return Err(ClientError::timeout("the schema registry", config.delivery_timeout));
                }
            };
            held.key = payload.key;
            held.value = payload.value;
            held.deadline = clock.monotonic() + config.max_block;
        }

        let headers: Vec<_> = held.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() }).collect();
        let record = ProducerRecord {
            topic,
            partition: held.partition,
            timestamp: held.timestamp,
            key: held.key.as_deref(),
            value: held.value.as_deref(),
            headers: &headers,
        };
        self.producer.send_by(&record, held.deadline).await
    }

    /// Returns the number of records without a result by topic, including the queued records.
    pub fn pending_records(&self) -> BTreeMap<String, usize> {
        let mut pending = self.producer.accumulator.pending_records();
        for (topic, queue) in &self.lines.lock().by_topic {
            // The task that drains a line holds one more record.
            *pending.entry(topic.clone()).or_default() += queue.len() + 1;
        }
        pending
    }

    /// Returns once no record is queued.
    pub async fn empty(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.lines.lock().by_topic.is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Like [`Producer::flush`], including the queued records.
    pub async fn flush(&self) {
        self.empty().await;
        self.producer.flush().await;
    }

    /// Like [`Producer::close`], including the queued records.
    pub async fn close(&self, timeout: Duration) {
        let clock = &self.producer.network.connector().clock;
        let deadline = clock.monotonic() + timeout;
        tokio::select! {
            () = self.empty() => {}
            () = clock.sleep(timeout) => {}
        }
        self.producer.close(deadline.saturating_sub(clock.monotonic())).await;
        self.ended.send_replace(true);
        // The queued records must have failed before the caller reports the failures.
        self.empty().await;
    }
}
