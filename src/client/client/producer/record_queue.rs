//! A non-blocking, order-preserving backlog for records that the producer cannot accept immediately.
//!
//! A caller that must not block, such as an event loop, passes its records to [`ProducerBacklog::send`]. A record is
//! usually accepted immediately. If its topic's metadata is unknown or `buffer.memory` is exhausted, the record is
//! copied to a per-topic queue. Later records for that topic are queued behind it to preserve the order. A background
//! task drains the queue as memory becomes available. A record waits at most `max.block.ms` from the call to `send`,
//! unless it or an earlier queued record still has to be encoded, which may take up to `delivery.timeout.ms`. Topics do
//! not block each other.
//!
//! The total size of the queued records is also limited to `buffer.memory`. Beyond that, records are rejected
//! immediately, because the caller never waits and so gets no other backpressure.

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

/// Called with a queued record's delivery future once the record has been accepted or has failed permanently.
pub type RecordAcceptedCallback = Box<dyn FnOnce(RecordDeliveryFuture) + Send>;

/// The assumed payload size of a record that has not been encoded yet, in bytes.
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

/// A producer, plus the queues of records that are waiting for memory or metadata.
pub struct ProducerBacklog {
    producer: Producer,
    state: Mutex<ProducerBacklogState>,
    emptied: Notify,
    /// Set at the end of `close`, to fail the records that are still queued.
    is_closed: watch::Sender<bool>,
}

#[derive(Default)]
struct ProducerBacklogState {
    /// The queue of each topic. An entry is removed only after its last record has been accepted or has failed.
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
    deferred_payload: Option<SerializedKeyValueFuture>,
    /// The monotonic time at which `max.block.ms` expires for this record.
    deadline: Duration,
    on_accepted: RecordAcceptedCallback,
}

impl BackloggedProducerRecord {
    fn size(&self) -> usize {
        let byte_len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers: usize = self.headers.iter().map(|(key, value)| key.len() + byte_len(value)).sum();
        let payload =
            if self.deferred_payload.is_some() { DEFERRED_SIZE } else { byte_len(&self.key) + byte_len(&self.value) };
        size_of::<BackloggedProducerRecord>() + payload + headers
    }
}

impl ProducerBacklog {
    /// Creates the queues for `producer`.
    pub fn new(producer: Producer) -> Arc<ProducerBacklog> {
        Arc::new(ProducerBacklog {
            producer,
            state: Mutex::default(),
            emptied: Notify::new(),
            is_closed: watch::Sender::new(false),
        })
    }

    /// Returns the producer.
    pub fn producer(&self) -> &Producer {
        &self.producer
    }

    /// Accepts a record immediately if possible, and otherwise queues it and returns `None`. Never blocks. For a queued
    /// record, `make_callback` supplies the callback that later receives the delivery future. The callback runs on a
    /// task and must not block.
    ///
    /// # Errors
    /// The errors of [`Producer::send`] that are known immediately, and [`ClientError::BufferFull`] if the backlog is
    /// full too.
    #[inline]
    pub fn send(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        make_callback: impl FnOnce() -> RecordAcceptedCallback,
    ) -> Result<Option<RecordDeliveryFuture>> {
        // A record must not overtake the queued records of its topic.
        let has_backlog = {
            let backlog = self.state.lock();
            !backlog.by_topic.is_empty() && backlog.by_topic.contains_key(record.topic)
        };

        if !has_backlog {
            match self.producer.try_send(record) {
                Ok(delivery) => return Ok(Some(delivery)),
                Err(ProducerTrySendError::Failed(error)) => return Err(error),
                Err(ProducerTrySendError::WouldBlock) => {}
            }
        }
        self.enqueue(record, None, make_callback).map(|()| None)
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
        self.enqueue(record, Some(payload), taken)
    }

    /// Copies a record into its topic's backlog, and starts a task to drain that backlog if none is running.
    #[cold]
    fn enqueue(
        self: &Arc<Self>,
        record: &ProducerRecord<'_>,
        deferred_payload: Option<SerializedKeyValueFuture>,
        make_callback: impl FnOnce() -> RecordAcceptedCallback,
    ) -> Result<()> {
        let Producer { config, network, .. } = &self.producer;
        let queued = BackloggedProducerRecord {
            partition: record.partition,
            timestamp: record.timestamp,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record
                .headers
                .iter()
                .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)))
                .collect(),
            deferred_payload,
            deadline: network.connector().clock.monotonic() + config.max_block,
            // Call this outside the lock: it may run user code, such as Python's garbage collector, which may also
            // send.
            on_accepted: make_callback(),
        };

        let size = queued.size();
        let limit = config.buffer_memory;
        let mut backlog = self.state.lock();
        // An empty backlog accepts a record of any size.
        if backlog.bytes > 0 && backlog.bytes + size > limit {
            drop(backlog);
            return Err(self.producer.report_rejection(ClientError::BufferFull { limit, after: None }));
        }

        backlog.bytes += size;
        if let Some(queue) = backlog.by_topic.get_mut(record.topic) {
            queue.push_back(queued);
            return Ok(());
        }

        backlog.by_topic.insert(record.topic.to_owned(), VecDeque::from([queued]));
        drop(backlog);
        network.spawn(self.clone().drain(record.topic.to_owned()));
        Ok(())
    }

    /// Sends the queued records of one topic, until there are none.
    async fn drain(self: Arc<Self>, topic: String) {
        let mut is_closed = self.is_closed.subscribe();
        loop {
            let mut queued = {
                let mut backlog = self.state.lock();
                let Some(queued) = backlog.by_topic.get_mut(&topic).and_then(VecDeque::pop_front) else {
                    backlog.by_topic.remove(&topic);
                    break;
                };
                queued
            };
            let size = queued.size();

            // A panic closes the producer. This task must survive it, so that every queued record gets that error.
            let supervisor = self.producer.network.supervisor();
            let sending = supervisor.supervise(self.send_queued(&topic, &mut queued).boxed());
            let result = tokio::select! {
                result = AssertUnwindSafe(sending).catch_unwind() => {
                    result.unwrap_or_else(|_| Err(self.producer.accumulator.closed_error()))
                }
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(self.producer.accumulator.closed_error()),
            };

            self.state.lock().bytes -= size;
            let delivery =
                result.unwrap_or_else(|error| self.producer.failed_delivery(&topic, queued.partition, error));
            supervisor.isolate_call(|| (queued.on_accepted)(delivery));
        }
        self.emptied.notify_waiters();
    }

    /// Encodes a queued record if necessary, and waits until the producer accepts it.
    async fn send_queued(&self, topic: &str, queued: &mut BackloggedProducerRecord) -> Result<RecordDeliveryFuture> {
        if let Some(deferred) = queued.deferred_payload.take() {
            let Producer { config, network, .. } = &self.producer;
            let clock = &network.connector().clock;
            let queued_at = queued.deadline.saturating_sub(config.max_block);
            let remaining = (queued_at + config.delivery_timeout).saturating_sub(clock.monotonic());
            let payload = tokio::select! {
                payload = deferred, if !remaining.is_zero() => match payload {
                    Ok(payload) => payload,
                    Err(error) => return Ok(self.producer.failed_to_encode(topic, queued.partition, error)),
                },
                () = clock.sleep(remaining) => {
                    return Err(ClientError::timeout("the schema registry", config.delivery_timeout));
                }
            };

            queued.key = payload.key;
            queued.value = payload.value;
            queued.deadline = clock.monotonic() + config.max_block;
        }

        let headers: Vec<_> =
            queued.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() }).collect();
        let record = ProducerRecord {
            topic,
            partition: queued.partition,
            timestamp: queued.timestamp,
            key: queued.key.as_deref(),
            value: queued.value.as_deref(),
            headers: &headers,
        };
        self.producer.send_with_deadline(&record, queued.deadline).await
    }

    /// Returns the number of incomplete records in each topic, including queued records.
    pub fn pending_records(&self) -> BTreeMap<String, usize> {
        let mut pending = self.producer.accumulator.pending_records();
        for (topic, queue) in &self.state.lock().by_topic {
            // Add one for the record that the drain task has already popped.
            *pending.entry(topic.clone()).or_default() += queue.len() + 1;
        }
        pending
    }

    /// Waits until no record is queued.
    pub async fn wait_until_empty(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.state.lock().by_topic.is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Like [`Producer::flush`], including the queued records.
    pub async fn flush(&self) {
        self.wait_until_empty().await;
        self.producer.flush().await;
    }

    /// Like [`Producer::close`], including the queued records.
    pub async fn close(&self, timeout: Duration) {
        let clock = &self.producer.network.connector().clock;
        let deadline = clock.monotonic() + timeout;
        tokio::select! {
            () = self.wait_until_empty() => {}
            () = clock.sleep(timeout) => {}
        }
        self.producer.close(deadline.saturating_sub(clock.monotonic())).await;
        self.is_closed.send_replace(true);
        // The queued records must have failed before the caller reports the failures.
        self.wait_until_empty().await;
    }
}
