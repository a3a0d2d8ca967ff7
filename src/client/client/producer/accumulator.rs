//! Per-partition queues of unsent records. Each queue holds at most one open batch and any number of full batches.
//!
//! Any thread may append records, but only the sender removes batches. A partition with unsent batches appears exactly
//! once in the sender's list. Memory is accounted per batch: at least `batch.size` is reserved when a batch is created,
//! the reservation doubles as the batch grows beyond that, and it is released when the batch completes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use strandline_common::clock::SharedClock;
use strandline_common::ids::{Timestamp, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_connection::TrafficSnapshot;
use strandline_network::config::ProducerConfig;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_protocol::ErrorCode;
use strandline_record::{BatchBuilder, BatchError, BatchOptions, Codec};
use tokio::sync::Notify;

use super::ProducerRecord;
use super::coordinator::TransactionManager;
use super::delivery::{BatchDeliveryHandle, RecordDeliveryFuture};
use super::failures::UnreportedSendFailures;
use super::partition_queue::{CompressionRatio, UnsentBatch, UnsentBatchQueue};
use super::partitioner::{StickyPartitioner, partition_of_key, random_partition};
use super::repartition::{DisplacedBatch, PinnedRecords, RepartitionedBatch, TopicLayout};
use super::size_limits::describe_oversized_record;
use super::wakeup::SenderWakeup;
use crate::ClientError;
use crate::metrics::{ProducerCounters, ProducerSnapshot};

/// Why a record was not accepted.
#[derive(Debug)]
pub enum RecordAppendRejection {
    /// The topic or the given partition is not known (yet), or the caller's queues were replaced.
    Topic,
    /// `buffer.memory` is used up.
    Memory,
    /// Retrying will not help.
    Never(ClientError),
}

/// The queues of unsent records.
#[derive(Debug)]
pub struct RecordAccumulator {
    config: ProducerConfig,
    clock: SharedClock,
    /// Each record looks up its topic, and comparing a few names costs less than hashing one.
    topics: RwLock<BTreeMap<Arc<str>, Arc<TopicBatchQueues>>>,
    /// The topics that the sender must [repartition](super::repartition).
    recreated_topics: Mutex<BTreeSet<Arc<str>>>,
    repartitioned: Notify,
    memory: BufferMemory,
    /// Partitions with unsent batches that the sender has not seen yet.
    ready_queues: Mutex<Vec<Arc<UnsentBatchQueue>>>,
    /// Wakes the sender.
    pub(crate) sender_wakeup: Arc<SenderWakeup>,
    /// While nonzero, batches are sent without waiting for `linger.ms`.
    flushes_in_progress: AtomicUsize,
    /// While nonzero, time spent throttled by a quota does not count toward `delivery.timeout.ms`.
    bulk_sends_in_progress: AtomicUsize,
    pub(crate) is_closed: AtomicBool,
    /// The reason for closing, if the producer was closed because its cluster failed.
    pub(crate) close_cause: OnceLock<Arc<str>>,
    /// Triggered when the producer has shut down, to cancel sends that are waiting for metadata.
    pub(crate) shutdown: Shutdown,
    /// All incomplete batches, which a flush waits for.
    incomplete_batches: Mutex<HashMap<usize, Arc<BatchDeliveryHandle>>>,
    pub(super) failures: Mutex<UnreportedSendFailures>,
    pub(super) counters: Mutex<ProducerCounters>,
    /// Set if the producer has a transactional id.
    pub transactions: Option<Arc<TransactionManager>>,
}

/// The queues of a topic's partitions.
#[derive(Debug)]
pub(crate) struct TopicBatchQueues {
    /// The topic for which records are partitioned.
    layout: TopicLayout,
    /// Set once a recreated topic has replaced this one.
    is_replaced: AtomicBool,
    /// Queues are never removed. A replacement queue would reuse the old queue's sequence numbers, and the broker would
    /// acknowledge its batches as duplicates without writing them.
    partitions: Vec<Arc<UnsentBatchQueue>>,
    sticky_partitioner: StickyPartitioner,
    compression_ratio: Arc<CompressionRatio>,
}

#[derive(Debug, Default)]
struct BufferMemory {
    limit: usize,
    used: AtomicUsize,
    /// The largest reservation that was denied since the buffer was last empty.
    largest_denied: AtomicUsize,
    freed: Notify,
}

impl RecordAccumulator {
    /// Creates an empty accumulator. `seed` makes the backoff of transactional requests deterministic.
    pub fn new(config: ProducerConfig, clock: SharedClock, seed: u64) -> RecordAccumulator {
        let transactional = config.transactional.as_ref();
        let transactions = transactional.map(|transaction| {
            Arc::new(TransactionManager::new(&transaction.id, transaction.timeout_ms, &config, seed))
        });
        let memory = BufferMemory { limit: config.buffer_memory, ..BufferMemory::default() };
        RecordAccumulator {
            config,
            clock,
            topics: RwLock::default(),
            recreated_topics: Mutex::default(),
            repartitioned: Notify::new(),
            memory,
            ready_queues: Mutex::default(),
            sender_wakeup: Arc::default(),
            flushes_in_progress: AtomicUsize::new(0),
            bulk_sends_in_progress: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
            close_cause: OnceLock::new(),
            shutdown: Shutdown::new(),
            incomplete_batches: Mutex::default(),
            failures: Mutex::default(),
            counters: Mutex::default(),
            transactions,
        }
    }

    /// Appends a record, or returns the reason for rejecting it. Never waits for memory or metadata.
    #[inline]
    pub fn append(
        &self,
        record: &ProducerRecord<'_>,
        view: impl Fn() -> Option<Arc<CachedTopicMetadata>>,
    ) -> Result<RecordDeliveryFuture, RecordAppendRejection> {
        let topics = self.topics.read();
        let topic = topics.get(record.topic).ok_or_else(|| self.unknown_topic())?;
        self.append_to_topic(topic, record, view, |batch, index, timestamp| batch.delivery(index, timestamp))
    }

    /// Returns the queues of a known topic: see [`RecordAccumulator::append_to_topic`].
    pub(crate) fn queues(&self, topic: &str) -> Option<Arc<TopicBatchQueues>> {
        self.topics.read().get(topic).cloned()
    }

    /// Returns the error for records and calls that fail because the producer is closed.
    #[cold]
    pub(crate) fn closed_error(&self) -> ClientError {
        self.close_cause.get().cloned().map_or(ClientError::Closed("producer"), ClientError::ClusterFailed)
    }

    fn unknown_topic(&self) -> RecordAppendRejection {
        if self.is_closed.load(Ordering::Acquire) {
            RecordAppendRejection::Never(self.closed_error())
        } else {
            RecordAppendRejection::Topic
        }
    }

    /// Like [`RecordAccumulator::append`], for an already resolved topic. `on_appended` runs under the partition's
    /// lock with the batch, and with the record's index and timestamp.
    #[inline]
    pub(crate) fn append_to_topic<T>(
        &self,
        topic: &TopicBatchQueues,
        record: &ProducerRecord<'_>,
        topic_metadata: impl Fn() -> Option<Arc<CachedTopicMetadata>>,
        on_appended: impl FnOnce(&Arc<BatchDeliveryHandle>, u32, Timestamp) -> T,
    ) -> Result<T, RecordAppendRejection> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(RecordAppendRejection::Never(self.closed_error()));
        }
        if let Some(transactions) = &self.transactions {
            transactions.check_accepts_records().map_err(RecordAppendRejection::Never)?;
        }

        let max_record_size = record_size_bound(record);
        if max_record_size > self.config.max_request_size || max_record_size > self.memory.limit {
            return Err(RecordAppendRejection::Never(self.too_large_error(max_record_size)));
        }

        let count = topic.partition_count();
        let partition = match record.partition {
            Some(partition) => partition,
            None if count == 1 => 0,
            None => partition_of_key(self.config.partitioner, record.key, count).unwrap_or_else(|| {
                topic.sticky_partitioner.next_partition(max_record_size, self.config.batch_size, || {
                    random_partition(topic_metadata().as_deref(), count)
                })
            }),
        };
        let queue = usize::try_from(partition)
            .ok()
            .and_then(|index| topic.partitions[..count].get(index))
            .ok_or(RecordAppendRejection::Topic)?;

        let timestamp = match record.timestamp {
            None => self.clock.now(),
            Some(timestamp) if timestamp >= 0 => timestamp,
            Some(timestamp) => {
                let message = format!("timestamp is {timestamp}: it must be at least 0, milliseconds since 1970");
                return Err(RecordAppendRejection::Never(ClientError::invalid(message)));
            }
        };

        let mut inner = queue.inner.lock();
        // Checked under the queue's lock, so that a repartition misses no record.
        if topic.is_replaced() {
            return Err(RecordAppendRejection::Topic);
        }
        // The transaction may have been closed since the first check.
        if let Some(transactions) = self.transactions.as_ref().filter(|transactions| !transactions.accepts_records()) {
            // Release the queue lock to avoid a deadlock: the sender locks the transaction before the queue.
            drop(inner);
            return Err(RecordAppendRejection::Never(transactions.rejection_error()));
        }

        if !matches!(&inner.open_batch, Some(open) if open.builder.has_room(max_record_size, open.size_limit)) {
            if let Some(full) = inner.open_batch.take() {
                inner.full_batches.push_back(full);
                self.sender_wakeup.notify_one();
            }
            // Behind a full batch, this one will probably fill too, and growing it in steps would copy its records.
            let expected_size = inner.full_batches.back().map_or(0, |full| full.reserved_bytes);
            inner.open_batch = Some(self.open_batch(topic, queue, max_record_size, expected_size)?);
            // Add the queue to the sender's ready list, unless it is already there.
            if !std::mem::replace(&mut inner.is_in_ready_list, true) {
                self.ready_queues.lock().push(queue.clone());
                self.sender_wakeup.notify_one();
            }
        }

        let Some(open) = &mut inner.open_batch else { return Err(RecordAppendRejection::Memory) };
        let needed = open.builder.uncompressed_size() + max_record_size;
        if needed > open.reserved_bytes && open.size_limit > self.config.batch_size {
            self.grow_batch(open, needed)?;
        }
        let index = open.builder.append(timestamp, record.key, record.value, record.headers.iter().copied());
        if record.partition.is_some() {
            open.pinned.push(index as u32);
        }

        // A compressed batch can outgrow its reservation. Account for the excess, but never wait for it.
        let excess = open.builder.uncompressed_size().saturating_sub(open.reserved_bytes);
        if excess > 0 {
            open.reserved_bytes += excess;
            self.memory.used.fetch_add(excess, Ordering::AcqRel);
        }

        open.delivery.set_records(index as u32 + 1);
        let result = on_appended(&open.delivery, index as u32, timestamp);
        if open.builder.is_full(open.size_limit)
            && let Some(full) = inner.open_batch.take()
        {
            inner.full_batches.push_back(full);
            self.sender_wakeup.notify_one();
        }
        Ok(result)
    }

    /// Reserves memory for a new batch with room for at least one record of `max_record_size` bytes.
    #[cold]
    fn open_batch(
        &self,
        topic: &TopicBatchQueues,
        queue: &UnsentBatchQueue,
        max_record_size: usize,
        expected_size: usize,
    ) -> Result<UnsentBatch, RecordAppendRejection> {
        let batch_size = self.config.batch_size;
        let size_limit = batch_size.max(queue.size_limit.load(Ordering::Relaxed));
        let size = expected_size.clamp(batch_size, size_limit).max(max_record_size + strandline_record::HEADER_LEN);
        self.reserve_memory(size)?;

        let compression = self.config.compression;
        let transactional = self.transactions.is_some();
        let options = BatchOptions { compression, transactional, capacity: size, ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        // The ratio is only an estimate, so do not rely on it for an enlarged batch, which must stay within the size
        // limit, or with `acks=0`, where an oversized batch is silently lost.
        if compression.codec() != Codec::None && size_limit == batch_size && self.config.acks != 0 {
            builder.set_expected_ratio(topic.compression_ratio.get());
        }

        let delivery = BatchDeliveryHandle::new(queue.topic.clone(), queue.partition);
        if !self.config.is_linger_explicit {
            delivery.skip_linger_when_awaited(self.sender_wakeup.clone());
        }
        self.track_batch(&delivery);
        Ok(UnsentBatch {
            builder,
            delivery,
            pinned: PinnedRecords::default(),
            created_at: self.clock.monotonic(),
            reserved_bytes: size,
            size_limit,
        })
    }

    /// Reserves more memory for an open batch, so that it can hold at least `needed` bytes.
    #[cold]
    fn grow_batch(&self, batch: &mut UnsentBatch, needed: usize) -> Result<(), RecordAppendRejection> {
        let size = (2 * batch.reserved_bytes).min(batch.size_limit).max(needed);
        self.reserve_memory(size - batch.reserved_bytes)?;
        batch.reserved_bytes = size;
        batch.builder.set_capacity(size);
        Ok(())
    }

    fn reserve_memory(&self, bytes: usize) -> Result<(), RecordAppendRejection> {
        if self.memory.reserve(bytes) {
            return Ok(());
        }
        // Wake the sender so that open batches stop lingering: no records can be added until memory is freed.
        self.sender_wakeup.notify_one();
        Err(RecordAppendRejection::Memory)
    }

    fn too_large_error(&self, bound: usize) -> ClientError {
        let message = describe_oversized_record(bound, self.config.max_request_size, self.memory.limit);
        ClientError::with_message(ErrorCode::MESSAGE_TOO_LARGE, "send", Some(&message))
    }

    /// Creates the queues of a topic's partitions, or adds queues for new partitions. If the topic was recreated with
    /// another partition count, only asks the sender to switch to it.
    pub fn set_partitions(&self, name: &Arc<str>, id: Uuid, partition_count: usize) {
        let layout = TopicLayout { id, partition_count };
        let mut topics = self.topics.write();
        match topics.get(name) {
            Some(known) if known.layout == layout => {}
            Some(known) if known.layout.needs_repartition_for(layout) => self.request_repartition(name.clone()),
            known => {
                let queues = TopicBatchQueues::new(name, layout, known.map(Arc::as_ref));
                topics.insert(name.clone(), Arc::new(queues));
            }
        }
    }

    /// Asks the sender to switch to a recreated topic.
    pub(super) fn request_repartition(&self, topic: Arc<str>) {
        if self.recreated_topics.lock().insert(topic) {
            self.sender_wakeup.notify_one();
        }
    }

    /// Returns the topics for which a repartition was requested.
    pub(super) fn recreated_topics(&self) -> Vec<Arc<str>> {
        self.recreated_topics.lock().iter().cloned().collect()
    }

    /// Withdraws the request to repartition a topic, and wakes the calls that wait for it.
    pub(super) fn end_repartition(&self, topic: &str) {
        self.recreated_topics.lock().remove(topic);
        self.repartitioned.notify_waiters();
    }

    /// Waits until no repartition of a topic is pending.
    pub(super) async fn until_repartitioned(&self, topic: &str) {
        loop {
            let repartitioned = self.repartitioned.notified();
            if !self.recreated_topics.lock().contains(topic) {
                return;
            }
            repartitioned.await;
        }
    }

    /// Switches to a recreated topic, and moves the records of `sent_batches` and of all unsent batches to their new
    /// partitions. Returns the batches that could not be moved.
    pub(super) fn repartition(
        &self,
        name: &Arc<str>,
        layout: TopicLayout,
        sent_batches: Vec<DisplacedBatch>,
    ) -> Vec<(DisplacedBatch, BatchError)> {
        // The write lock keeps new records from overtaking the displaced ones.
        let mut topics = self.topics.write();
        let previous = topics.get(name).cloned();
        let mut displaced = sent_batches;
        if let Some(previous) = &previous {
            previous.is_replaced.store(true, Ordering::Release);
            let unsent = previous.partitions.iter().flat_map(|queue| queue.take_older(Duration::MAX));
            displaced.extend(unsent.map(DisplacedBatch::from));
        }
        // Batches expire from the front of a queue. The sort is stable, so it preserves each partition's order.
        displaced.sort_by_key(|batch| batch.created_at);

        let queues = Arc::new(TopicBatchQueues::new(name, layout, previous.as_deref()));
        let mut moved = Vec::new();
        let mut failed = Vec::new();
        for batch in displaced {
            match batch.repartition(&self.config, layout.partition_count) {
                Ok(RepartitionedBatch { parts, positions }) => {
                    let deliveries: Vec<_> = parts.into_iter().map(|part| self.enqueue_part(&queues, part)).collect();
                    moved.push((batch.delivery, deliveries, positions));
                }
                Err(error) => failed.push((batch, error)),
            }
        }
        topics.insert(name.clone(), queues);
        drop(topics);

        // This wakes the application's tasks, so it must not hold the lock that they need to send.
        for (whole, parts, positions) in moved {
            whole.distribute(parts, positions);
            self.release_batch(&whole, 0);
        }
        self.sender_wakeup.notify_one();
        failed
    }

    /// Queues one part of a displaced batch, and returns its delivery handle.
    fn enqueue_part(&self, topic: &TopicBatchQueues, part: UnsentBatch) -> Arc<BatchDeliveryHandle> {
        let delivery = part.delivery.clone();
        self.track_batch(&delivery);

        // Queues are never removed, so even a pinned record of a deleted partition has one.
        let queue = &topic.partitions[delivery.partition() as usize];
        if queue.push_full(part) {
            self.ready_queues.lock().push(queue.clone());
        }
        delivery
    }

    /// Like [`RecordAccumulator::set_partitions`], but only for a topic that records were sent to.
    pub(crate) fn set_partitions_if_known(&self, name: &Arc<str>, id: Uuid, count: usize) {
        if count > 0 && self.topics.read().contains_key(name) {
            self.set_partitions(name, id, count);
        }
    }

    /// Waits for in-progress appends to finish. Later appends see that the transaction is closed.
    pub(crate) fn finish_appends(&self) {
        for topic in self.topics.read().values() {
            topic.partitions.iter().for_each(|queue| drop(queue.inner.lock()));
        }
    }

    /// Fails all pending transaction calls and all incomplete batches, because the producer is closed.
    pub(crate) fn shut_down(&self) {
        // Fail the transaction first, so that it cannot commit without these batches.
        if let Some(transactions) = &self.transactions {
            transactions.handle_event(|transaction| transaction.shut_down(self.closed_error()));
        }

        self.shutdown.begin();
        self.memory.freed.notify_waiters();

        let error = self.closed_error();
        let incomplete = std::mem::take(&mut *self.incomplete_batches.lock());
        for batch in incomplete.into_values() {
            self.record_failure(batch.clone());
            batch.complete(super::delivery::BatchDeliveryOutcome::failed(error.clone()));
        }
    }

    /// Queues a failed batch for the next failure report.
    pub(crate) fn record_failure(&self, batch: Arc<BatchDeliveryHandle>) {
        self.counters.lock().records_failed += u64::from(batch.record_count());
        let mut failures = self.failures.lock();
        if failures.due_at().is_none() {
            // The sender has to schedule the report.
            self.sender_wakeup.notify_one();
        }
        failures.push(self.clock.monotonic(), batch);
    }

    pub(super) fn metrics(&self, traffic: TrafficSnapshot) -> ProducerSnapshot {
        ProducerSnapshot {
            traffic,
            now: self.clock.monotonic(),
            counters: *self.counters.lock(),
            buffer_limit: self.memory.limit as u64,
            buffer_used: self.memory.used.load(Ordering::Acquire) as u64,
        }
    }

    /// Returns the number of incomplete records in each topic.
    pub(super) fn pending_records(&self) -> BTreeMap<String, usize> {
        let mut pending = BTreeMap::new();
        for batch in self.incomplete_batches.lock().values() {
            *pending.entry(batch.topic().to_owned()).or_default() += batch.record_count() as usize;
        }
        pending
    }

    /// Returns the topics that records were sent to.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.topics.read().keys().cloned().collect()
    }

    /// Takes the partitions that have received unsent batches since the last call.
    pub(crate) fn take_ready_queues(&self) -> Vec<Arc<UnsentBatchQueue>> {
        std::mem::take(&mut *self.ready_queues.lock())
    }

    /// Returns whether [`RecordAccumulator::take_ready_queues`] would return any partitions.
    pub(crate) fn has_ready_queues(&self) -> bool {
        !self.ready_queues.lock().is_empty()
    }

    /// Returns whether open batches must be sent without waiting for `linger.ms`.
    pub(crate) fn is_flush_in_progress(&self) -> bool {
        self.flushes_in_progress.load(Ordering::Acquire) > 0
            || self.is_closed.load(Ordering::Acquire)
            || self.memory.is_exhausted(self.config.batch_size)
    }

    /// Disables `linger.ms` until the guard is dropped.
    pub(crate) fn begin_flush(&self) -> FlushInProgressGuard<'_> {
        self.flushes_in_progress.fetch_add(1, Ordering::AcqRel);
        self.sender_wakeup.notify_one();
        FlushInProgressGuard(self)
    }

    /// Lets batches outlive `delivery.timeout.ms` while a quota or a slow link delays them, until the guard is dropped.
    pub(super) fn begin_bulk_send(&self) -> LingerGuard<'_> {
        self.bulk_sends_in_progress.fetch_add(1, Ordering::AcqRel);
        LingerGuard(self)
    }

    /// Returns whether batches outlive `delivery.timeout.ms` while a quota or a slow link delays them.
    pub(super) fn is_bulk_send_in_progress(&self) -> bool {
        self.bulk_sends_in_progress.load(Ordering::Acquire) > 0
    }

    /// Returns a future for each incomplete batch.
    pub fn incomplete_batches(&self) -> Vec<RecordDeliveryFuture> {
        self.incomplete_batches.lock().values().map(|batch| batch.delivery(0, -1)).collect()
    }

    pub(crate) fn track_batch(&self, batch: &Arc<BatchDeliveryHandle>) {
        self.incomplete_batches.lock().insert(Arc::as_ptr(batch) as usize, batch.clone());
    }

    /// Stops tracking a completed batch and releases its memory.
    pub(crate) fn release_batch(&self, batch: &Arc<BatchDeliveryHandle>, reserved: usize) {
        self.incomplete_batches.lock().remove(&(Arc::as_ptr(batch) as usize));
        self.memory.release(reserved);
    }

    /// Returns a future that completes when memory is released after this call (even if it is first polled later).
    pub(crate) fn memory_freed(&self) -> impl Future<Output = ()> + '_ {
        let mut freed = Box::pin(self.memory.freed.notified());
        freed.as_mut().enable();
        freed
    }
}

/// Returns an upper bound on the encoded size of `record`.
#[inline]
fn record_size_bound(record: &ProducerRecord<'_>) -> usize {
    let key_len = record.key.map_or(0, <[u8]>::len);
    let value_len = record.value.map_or(0, <[u8]>::len);
    let header_lens = record.headers.iter().map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len) + 10);
    BatchBuilder::record_size_bound(key_len, value_len, header_lens.sum())
}

/// The guard returned by [`RecordAccumulator::begin_flush`].
pub(crate) struct FlushInProgressGuard<'a>(&'a RecordAccumulator);

impl Drop for FlushInProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.flushes_in_progress.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The guard returned by [`RecordAccumulator::begin_bulk_send`].
pub(super) struct LingerGuard<'a>(&'a RecordAccumulator);

impl Drop for LingerGuard<'_> {
    fn drop(&mut self) {
        self.0.bulk_sends_in_progress.fetch_sub(1, Ordering::AcqRel);
    }
}

impl TopicBatchQueues {
    /// Creates the queues for `layout`, keeping those of the `previous` layout.
    fn new(name: &Arc<str>, layout: TopicLayout, previous: Option<&TopicBatchQueues>) -> TopicBatchQueues {
        let mut partitions = previous.map(|previous| previous.partitions.clone()).unwrap_or_default();
        let compression_ratio =
            previous.map_or_else(|| Arc::new(CompressionRatio::new()), |previous| previous.compression_ratio.clone());

        // If the topic id is unchanged, a smaller count comes from stale metadata and does not mean that partitions
        // were deleted.
        let is_recreated = previous.is_some_and(|previous| previous.layout.id != layout.id);
        for (index, queue) in partitions.iter().enumerate() {
            *queue.layout.lock() = layout;
            if is_recreated || index < layout.partition_count {
                queue.is_deleted.store(index >= layout.partition_count, Ordering::Release);
            }
        }
        for index in partitions.len()..layout.partition_count {
            partitions.push(Arc::new(UnsentBatchQueue::new(
                name.clone(),
                index as i32,
                layout,
                compression_ratio.clone(),
            )));
        }

        TopicBatchQueues {
            layout,
            is_replaced: AtomicBool::new(false),
            partitions,
            sticky_partitioner: StickyPartitioner::default(),
            compression_ratio,
        }
    }

    pub(super) fn layout(&self) -> TopicLayout {
        self.layout
    }

    /// Returns the number of known partitions.
    pub(crate) fn partition_count(&self) -> usize {
        self.layout.partition_count
    }

    /// Returns whether a recreated topic has replaced this one, so that its queues must be looked up again.
    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }
}

impl BufferMemory {
    fn reserve(&self, size: usize) -> bool {
        let add = |used: usize| (used == 0 || used + size <= self.limit).then_some(used + size);
        let is_reserved = self.used.try_update(Ordering::AcqRel, Ordering::Acquire, add).is_ok();
        if !is_reserved {
            self.largest_denied.fetch_max(size, Ordering::AcqRel);
        }
        is_reserved
    }

    fn release(&self, size: usize) {
        if self.used.fetch_sub(size, Ordering::AcqRel) == size {
            self.largest_denied.store(0, Ordering::Release);
        }
        // A waiting send tries again, and so restores `largest_denied` if it is denied again.
        self.freed.notify_waiters();
    }

    /// Returns whether a new batch, or a reservation like one that was denied, would have to wait.
    fn is_exhausted(&self, batch_size: usize) -> bool {
        let wanted = batch_size.max(self.largest_denied.load(Ordering::Acquire));
        self.used.load(Ordering::Acquire) + wanted > self.limit
    }
}
