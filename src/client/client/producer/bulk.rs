//! Sends many records to one topic, such as the rows of a table. Unlike `send`, it looks up the topic only once, and
//! tracks the results by batch.
//!
//! Each in-flight record costs only eight bytes: its index in the batch, and its caller-assigned number. As long as the
//! caller calls `collect_completed` regularly, memory use therefore depends on `buffer.memory` rather than on the
//! number of records. Only failed records accumulate, in the report.
//!
//! All work runs on the caller's thread. Each call that may block takes a deadline, and resumes when called again. The
//! caller can therefore check for Ctrl-C between calls and stop at any point, in which case only the records already
//! accepted are sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::Offset;

use super::accumulator::{FlushInProgressGuard, LingerGuard, RecordAppendRejection, TopicBatchQueues};
use super::delivery::BatchDeliveryHandle;
use super::failures::{TopicSendFailureSummary, is_same_kind};
use super::{Producer, ProducerRecord, RecordDeliveryFuture};
use crate::{ClientError, Result};

/// Sends many records to one topic, tracking the results by batch.
pub struct BulkProducer<'a> {
    producer: &'a Producer,
    topic: Arc<str>,
    queues: Arc<TopicBatchQueues>,
    /// Whether the partition count has been refreshed since the last harvest.
    has_fetched_metadata: bool,
    /// The monotonic time at which `buffer.memory` became exhausted.
    buffer_full_since: Option<Duration>,
    /// Disables `linger.ms` from the first call to [`BulkProducer::finish`] onward, including between calls.
    flush_guard: Option<FlushInProgressGuard<'a>>,
    /// Makes quota throttling slow the send down instead of failing records.
    _linger_guard: LingerGuard<'a>,
    tracker: BulkDeliveryTracker,
}

/// A record that a bulk send could not write.
#[derive(Debug, Clone)]
pub struct FailedRecord {
    /// The caller-assigned number.
    pub number: u64,
    /// The reason for the failure.
    pub error: ClientError,
}

/// The outcome of a bulk send.
#[derive(Debug, Clone, Default)]
pub struct BulkSendReport {
    /// The written records, by partition.
    pub written: BTreeMap<i32, PartitionWriteSummary>,
    /// The failed records. Sorted by number once the send has finished.
    pub failed: Vec<FailedRecord>,
    /// The deliveries of the failed records. They stay unobserved, so that a slow or interrupted send still logs them.
    deliveries: Vec<RecordDeliveryFuture>,
}

impl BulkSendReport {
    /// Stops the producer from logging these failures, because the caller reports them.
    pub fn mark_observed(&self) {
        for delivery in &self.deliveries {
            delivery.result();
        }
    }

    /// Describes the failures in one line: their total, and an example of each kind of error.
    pub fn summary(&self, topic: Arc<str>) -> Option<String> {
        let FailedRecord { number: first_row, error: first_error } = self.first_cause()?;
        let mut others: Vec<(&FailedRecord, usize)> = Vec::new();
        for failed in self.failed.iter().filter(|failed| !is_same_kind(&failed.error, first_error)) {
            match others.iter_mut().find(|(example, _)| is_same_kind(&example.error, &failed.error)) {
                Some((_, count)) => *count += 1,
                None => others.push((failed, 1)),
            }
        }

        let total = TopicSendFailureSummary { topic, count: self.failed.len() as u64, error: first_error.clone() };
        let mut parts = vec![format!("{total} (row {first_row})")];
        for (FailedRecord { number: row, error }, count) in others {
            parts.push(format!("{count} of them: {error} (row {row})"));
        }
        Some(parts.join("; "))
    }

    /// Returns the first record that failed with its own error rather than a collateral one, or else the first failed
    /// record.
    pub fn first_cause(&self) -> Option<&FailedRecord> {
        let cause = self.failed.iter().find(|failed| !matches!(failed.error, ClientError::Collateral(_)));
        cause.or(self.failed.first())
    }
}

/// Counts of the records passed to a [`BulkProducer`] so far, by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BulkSendCounts {
    /// Records that were written.
    pub acknowledged: u64,
    /// Records that failed permanently.
    pub failed: u64,
    /// Records that are buffered or await a response.
    pub in_flight: u64,
}

/// The written records of one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionWriteSummary {
    /// The number of records.
    pub count: u64,
    /// The smallest offset; `None` if the broker returned no offsets, as with `acks=0`.
    pub first_offset: Option<Offset>,
    /// The largest offset.
    pub last_offset: Option<Offset>,
}

/// Tracks the accepted records by batch, and collects the results of completed batches.
#[derive(Default)]
struct BulkDeliveryTracker {
    /// The newest batch of each partition.
    open_batches: Vec<Option<BulkProducerBatchRecords>>,
    closed_batches: Vec<BulkProducerBatchRecords>,
    /// Empty lists for reuse.
    spare_lists: Vec<Vec<TrackedRecord>>,
    report: BulkSendReport,
}

/// One of the bulk send's records in a batch.
struct TrackedRecord {
    index_in_batch: u32,
    /// The caller-assigned number, relative to [`BulkProducerBatchRecords::first_number`].
    number_delta: u32,
}

/// The bulk send's records in one batch.
struct BulkProducerBatchRecords {
    batch: Arc<BatchDeliveryHandle>,
    /// The caller-assigned number of the first record.
    first_number: u64,
    records: Vec<TrackedRecord>,
}

impl<'a> BulkProducer<'a> {
    /// Creates a sender for `topic`, which must be known from [`Producer::partitions`].
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for an unknown topic, or if the producer needs a transaction and none is open.
    pub fn new(producer: &'a Producer, topic: &Arc<str>) -> Result<BulkProducer<'a>> {
        let queues = producer.accumulator.queues(topic);
        let queues = queues.ok_or_else(|| ClientError::invalid(format!("topic {topic} is not known yet")))?;
        if let Some(transactions) = &producer.accumulator.transactions {
            transactions.check_accepts_records()?;
        }

        Ok(BulkProducer {
            producer,
            topic: topic.clone(),
            queues,
            has_fetched_metadata: false,
            buffer_full_since: None,
            flush_guard: None,
            _linger_guard: producer.accumulator.begin_bulk_send(),
            tracker: BulkDeliveryTracker::default(),
        })
    }

    /// Returns the topic.
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// Returns the known number of partitions of the topic.
    pub fn partition_count(&self) -> usize {
        self.queues.partition_count()
    }

    /// Returns the producer.
    pub fn producer(&self) -> &'a Producer {
        self.producer
    }

    /// Appends a record under the caller-assigned `number`, waiting for memory until the monotonic `deadline`. Returns
    /// `true` if the record was accepted, or if it failed permanently and was added to the report.
    ///
    /// # Errors
    /// Errors that stop the whole send: [`ClientError::Closed`], [`ClientError::BufferFull`] if no memory was available
    /// for `max.block.ms`, or a failure to fetch the topic's metadata.
    #[inline]
    pub fn send(&mut self, number: u64, record: &ProducerRecord<'_>, deadline: Duration) -> Result<bool> {
        match self.append(number, record) {
            Ok(()) => {
                self.buffer_full_since = None;
                Ok(true)
            }
            Err(refused) => self.send_waiting(number, record, refused, deadline),
        }
    }

    /// Marks record `number` as failed without sending it.
    pub fn reject_record(&mut self, number: u64, error: ClientError) {
        self.tracker.report.deliveries.push(self.producer.failed_delivery(&self.topic, None, error.clone()));
        self.tracker.report.failed.push(FailedRecord { number, error });
    }

    #[inline]
    fn append(&mut self, number: u64, record: &ProducerRecord<'_>) -> std::result::Result<(), RecordAppendRejection> {
        let BulkProducer { producer, topic, queues, tracker, .. } = self;
        let view = || producer.network.view().topics.get(&**topic).cloned();
        let on_appended = |batch: &Arc<BatchDeliveryHandle>, index, _| tracker.track_record(batch, index, number);
        producer.accumulator.append_to_topic(queues, record, view, on_appended)
    }

    /// Retries a rejected record, blocking for buffer memory or topic metadata. Returns `false` if `deadline` passes
    /// first, and `true` once the record is accepted or reported as failed under the caller's record `number`.
    #[cold]
    fn send_waiting(
        &mut self,
        number: u64,
        record: &ProducerRecord<'_>,
        mut rejection: RecordAppendRejection,
        deadline: Duration,
    ) -> Result<bool> {
        let producer = self.producer;
        let connector = producer.network.connector();
        let max_block = producer.config.max_block;
        loop {
            let now = connector.clock.monotonic();
            // Registered before the attempt, so that memory freed in between is not missed.
            let freed = producer.accumulator.memory_freed();
            match rejection {
                RecordAppendRejection::Memory => {
                    rejection = match self.append(number, record) {
                        Ok(()) => {
                            self.buffer_full_since = None;
                            return Ok(true);
                        }
                        Err(rejection) => rejection,
                    };

                    if !matches!(rejection, RecordAppendRejection::Memory) {
                        continue;
                    }

                    let full_since = *self.buffer_full_since.get_or_insert(now);
                    let full_until = producer.network.deadline(full_since, max_block);
                    if now >= full_until {
                        let limit = producer.config.buffer_memory;
                        return Err(ClientError::BufferFull { limit, after: Some(max_block) });
                    }
                    if now >= deadline {
                        return Ok(false);
                    }

                    let remaining = full_until.min(deadline).saturating_sub(now);
                    connector.runtime.block_on(async {
                        tokio::select! {
                            () = freed => {}
                            () = connector.clock.sleep(remaining) => {}
                        }
                    });
                }
                RecordAppendRejection::Topic if self.queues.is_replaced() => {
                    self.fetch_metadata();
                    rejection = match self.append(number, record) {
                        Ok(()) => return Ok(true),
                        Err(rejection) => rejection,
                    };
                }
                RecordAppendRejection::Topic => {
                    if !self.has_fetched_metadata {
                        let fetched = connector.runtime.block_on(async {
                            tokio::select! {
                                fetched = producer.fetch_topic_metadata(record, max_block) => Some(fetched),
                                () = connector.clock.sleep(deadline.saturating_sub(now)) => None,
                            }
                        });
                        match fetched {
                            None => return Ok(false),
                            // An invalid partition fails only this record, in the attempt below.
                            Some(Ok(()) | Err(ClientError::Invalid(_))) => self.has_fetched_metadata = true,
                            Some(Err(error)) => return Err(error),
                        }
                        self.fetch_metadata();
                    }

                    rejection = match self.append(number, record) {
                        Ok(()) => return Ok(true),
                        Err(RecordAppendRejection::Topic) if !self.queues.is_replaced() => {
                            RecordAppendRejection::Never(self.missing_partition_error(record))
                        }
                        Err(rejection) => rejection,
                    };
                }
                RecordAppendRejection::Never(error @ (ClientError::Closed(_) | ClientError::ClusterFailed(_))) => {
                    return Err(error);
                }
                RecordAppendRejection::Never(error) => {
                    self.reject_record(number, error);
                    return Ok(true);
                }
            }
        }
    }

    fn missing_partition_error(&self, record: &ProducerRecord<'_>) -> ClientError {
        let topic = &self.topic;
        let known = self.partition_count();
        ClientError::invalid(match record.partition {
            Some(partition) if partition < 0 => format!("partition is {partition}: it must be at least 0"),
            Some(partition) => format!("{topic} has no partition {partition}: it has {known}"),
            None => format!("{topic} has no partitions"),
        })
    }

    fn fetch_metadata(&mut self) {
        if let Some(queues) = self.producer.accumulator.queues(&self.topic) {
            self.queues = queues;
        }
    }

    /// Collects the results of completed batches. Never blocks.
    pub fn collect_completed(&mut self) {
        self.has_fetched_metadata = false;
        self.fetch_metadata();
        self.tracker.collect_completed();
    }

    /// Counts the records by state. Never waits.
    pub fn counts(&mut self) -> BulkSendCounts {
        self.tracker.counts()
    }

    /// Sends the accepted records without waiting for `linger.ms`, and waits up to `deadline` for all results. Returns
    /// whether all are known.
    pub fn finish(&mut self, deadline: Duration) -> bool {
        let connector = self.producer.network.connector();
        let producer = self.producer;
        self.flush_guard.get_or_insert_with(|| producer.accumulator.begin_flush());
        self.tracker.close_all();

        loop {
            self.tracker.collect_completed();
            // Wait on the newest batch, which usually completes last.
            let Some(newest) = self.tracker.closed_batches.last() else {
                self.tracker.report.failed.sort_by_key(|failed| failed.number);
                return true;
            };

            let now = connector.clock.monotonic();
            if now >= deadline {
                return false;
            }

            let (sender, done) = tokio::sync::oneshot::channel();
            // Any record's future can wait for the batch, so use the first. Its timestamp is never read.
            newest.batch.delivery(0, -1).on_batch_done(move || {
                let _ = sender.send(());
            });
            connector.runtime.block_on(async {
                tokio::select! {
                    _ = done => {}
                    () = connector.clock.sleep(deadline.saturating_sub(now)) => {}
                }
            });
        }
    }

    /// Returns the report, which is complete only if [`BulkProducer::finish`] has returned `true`.
    pub fn into_report(self) -> BulkSendReport {
        self.tracker.report
    }
}

impl std::fmt::Debug for BulkProducer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BulkProducer").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl BulkDeliveryTracker {
    /// Tracks record `number` as being at `index` in `batch`.
    #[inline]
    fn track_record(&mut self, batch: &Arc<BatchDeliveryHandle>, index: u32, number: u64) {
        // An accepted record always has a valid partition, so the cast is safe.
        let at = batch.partition() as usize;
        if let Some(Some(run)) = self.open_batches.get_mut(at)
            && Arc::ptr_eq(&run.batch, batch)
            && let Some(number_delta) =
                number.checked_sub(run.first_number).and_then(|number_delta| u32::try_from(number_delta).ok())
        {
            return run.records.push(TrackedRecord { index_in_batch: index, number_delta });
        }
        self.begin_batch(at, batch, index, number);
    }

    #[cold]
    fn begin_batch(&mut self, at: usize, batch: &Arc<BatchDeliveryHandle>, index: u32, number: u64) {
        if self.open_batches.len() <= at {
            self.open_batches.resize_with(at + 1, || None);
        }
        let mut records = self.spare_lists.pop().unwrap_or_default();
        records.push(TrackedRecord { index_in_batch: index, number_delta: 0 });
        let before = self.open_batches[at].replace(BulkProducerBatchRecords {
            batch: batch.clone(),
            first_number: number,
            records,
        });
        self.closed_batches.extend(before);
    }

    fn counts(&mut self) -> BulkSendCounts {
        self.closed_batches
            .extend(self.open_batches.iter_mut().filter_map(|run| run.take_if(|run| run.batch.is_done())));
        self.collect_completed();

        let unfinished = self.open_batches.iter().flatten().chain(&self.closed_batches);
        BulkSendCounts {
            acknowledged: self.report.written.values().map(|written| written.count).sum(),
            failed: self.report.failed.len() as u64,
            in_flight: unfinished.map(|run| run.records.len() as u64).sum(),
        }
    }

    fn close_all(&mut self) {
        self.closed_batches.extend(self.open_batches.iter_mut().filter_map(Option::take));
    }

    fn collect_completed(&mut self) {
        let mut waiting = Vec::with_capacity(self.closed_batches.len());
        for run in std::mem::take(&mut self.closed_batches) {
            if run.batch.is_done() {
                self.report_batch(run);
            } else {
                waiting.push(run);
            }
        }
        self.closed_batches = waiting;
    }

    /// Adds a completed batch's results to the report.
    fn report_batch(&mut self, mut batch_records: BulkProducerBatchRecords) {
        match (batch_records.batch.written_base_offset(), &batch_records.records[..]) {
            // The batch was written as a whole, so the records' results need not be checked individually.
            (Some(base), [TrackedRecord { index_in_batch: first, .. }, ..]) => {
                let last = batch_records.records.last().map_or(*first, |record| record.index_in_batch);
                let offset_of = |index: u32| base.map(|base| base + i64::from(index));
                let written = self.report.written.entry(batch_records.batch.partition()).or_default();
                written.add(batch_records.records.len() as u64, offset_of(*first), offset_of(last));
            }
            _ => {
                for TrackedRecord { index_in_batch, number_delta } in &batch_records.records {
                    let delivery = batch_records.batch.delivery(*index_in_batch, -1);
                    match delivery.peek() {
                        Some(Ok(delivered)) => {
                            let written = self.report.written.entry(delivered.partition).or_default();
                            written.add(1, delivered.offset, delivered.offset);
                        }
                        Some(Err(error)) => {
                            let number = batch_records.first_number + u64::from(*number_delta);
                            self.report.failed.push(FailedRecord { number, error });
                            self.report.deliveries.push(delivery);
                        }
                        // Unreachable, because the batch is complete.
                        None => {}
                    }
                }
            }
        }

        // Reuse the allocation for a later batch.
        batch_records.records.clear();
        self.spare_lists.push(batch_records.records);
    }
}

impl PartitionWriteSummary {
    fn add(&mut self, count: u64, first: Option<Offset>, last: Option<Offset>) {
        let min_offset = |a: Offset, b: Option<Offset>| b.map_or(a, |b| a.min(b));
        self.count += count;
        self.first_offset = first.map(|first| min_offset(first, self.first_offset)).or(self.first_offset);
        self.last_offset = self.last_offset.max(last);
    }
}
