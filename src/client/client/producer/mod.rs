//! The producer: collects records into batches, sends them, and returns each record's offset.
//!
//! | module | contents |
//! |---|---|
//! | `accumulator`, `partition_queue` | the queues of unsent records and their memory, which are all that `send` touches |
//! | [`partitioner`] | choosing the partition of a record |
//! | `repartition` | moving pending records after their topic was recreated with another partition count |
//! | `size_limits` | the message for an oversized record |
//! | `topic_limits` | the largest batch that a topic and its brokers accept |
//! | `partitions` | the state machine that schedules batches, assigns sequence numbers, and handles responses |
//! | `transaction` | the state machine for beginning, committing and aborting transactions |
//! | `machine` | the I/O-free core that connects the queues and both state machines |
//! | `coordinator` | pending transactional calls, and requests to the coordinators |
//! | `sender` | the task that drives `machine` over the cluster's connections |
//! | `wakeup` | waking that task |
//! | [`delivery`] | delivery results |
//! | [`failures`] | logging of errors that the application has not observed |
//! | [`bulk`] | sending many records to one topic, such as the rows of a table |
//! | [`record_queue`] | a backlog for callers that must not block on memory or metadata |
//!
//! `send` appends to the partition's open batch under that partition's lock, and normally allocates only when it starts
//! a batch. Like Kafka's producer, it blocks only for topic metadata and buffer memory, for up to `max.block.ms`.

#[doc(hidden)]
pub mod accumulator;
pub mod bulk;
#[doc(hidden)]
pub mod coordinator;
pub mod delivery;
pub mod failures;
#[doc(hidden)]
pub mod machine;
pub mod partition_queue;
pub mod partitioner;
pub(crate) mod partitions;
pub mod record_queue;
mod repartition;
mod sender;
mod size_limits;
mod topic_limits;
#[doc(hidden)]
pub mod transaction;
mod wakeup;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_common::random;
use strandline_config::ConfigValues;
use strandline_record::Header;
use tokio::task::{AbortHandle, JoinHandle};

use crate::metrics::ProducerSnapshot;
use crate::{ClientError, ConnectionFactory, Result};
use accumulator::{RecordAccumulator, RecordAppendRejection};
pub use bulk::{BulkProducer, FailedRecord};
use coordinator::TransactionManager;
use delivery::{BatchDeliveryHandle, BatchDeliveryOutcome};
pub use delivery::{DeliveredRecord, RecordDeliveryFuture};
use failures::UnreportedSendFailures;
pub use record_queue::ProducerBacklog;
use sender::ProducerSender;
use strandline_network::config::{NetworkConfig, ProducerConfig};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata};
use strandline_network::{MetadataRequestScope, NetworkClient};
use transaction::{TxnOperationId, TxnStateMachine};

/// A record to send. Its bytes are copied into the batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProducerRecord<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition. If `None`, the partitioner chooses one, based on the key if there is one.
    pub partition: Option<i32>,
    /// The timestamp in Unix milliseconds. If `None`, the current time is used.
    pub timestamp: Option<Timestamp>,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// The record value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record headers.
    pub headers: &'a [Header<'a>],
}

/// Why [`Producer::try_send`] did not accept a record.
#[derive(Debug, Clone)]
pub enum ProducerTrySendError {
    /// The call would have to wait for metadata or memory.
    WouldBlock,
    /// Retrying will not help.
    Failed(ClientError),
}

/// Sends records to a cluster. Cheap to share behind an [`Arc`]; any thread may send.
#[derive(Debug)]
pub struct Producer {
    accumulator: Arc<RecordAccumulator>,
    network: Arc<NetworkClient>,
    config: ProducerConfig,
    sender: Mutex<Option<JoinHandle<()>>>,
    /// Aborts the sender task, even while another call to `close` holds its join handle.
    sender_abort: AbortHandle,
    /// The records of the open transaction that could not be encoded.
    encoding_failures: Mutex<Vec<Arc<BatchDeliveryHandle>>>,
}

impl Producer {
    /// Creates a producer from configuration `values` in
    /// [`ConfigScope::Producer`](strandline_config::ConfigScope::Producer). Connections are opened lazily, by the first
    /// request.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for invalid values.
    pub fn new(connector: ConnectionFactory, values: &ConfigValues) -> Result<Producer> {
        let config = ProducerConfig::new(values)?;
        let network_config = NetworkConfig::new(&connector, values)?;
        let network = NetworkClient::new(connector.clone(), network_config);
        let accumulator = Arc::new(RecordAccumulator::new(config.clone(), connector.clock.clone(), random::value()));

        let weak = Arc::downgrade(&accumulator);
        network.supervisor().on_failure(move |cause| {
            if let Some(accumulator) = weak.upgrade() {
                accumulator.close_cause.get_or_init(|| cause.into());
                accumulator.is_closed.store(true, Ordering::Release);
                accumulator.shut_down();
            }
        });

        let sender = ProducerSender::new(accumulator.clone(), network.clone(), config.clone());
        let sender = network.spawn(sender.run());
        Ok(Producer {
            accumulator,
            network,
            config,
            sender_abort: sender.abort_handle(),
            sender: Mutex::new(Some(sender)),
            encoding_failures: Mutex::default(),
        })
    }

    /// Returns the producer's configuration.
    pub fn config(&self) -> &ProducerConfig {
        &self.config
    }

    /// Returns the producer's network client.
    pub fn network(&self) -> &Arc<NetworkClient> {
        &self.network
    }

    /// Returns a snapshot for reading the [producer's metrics](crate::metrics::PRODUCER).
    pub fn metrics(&self) -> ProducerSnapshot {
        self.accumulator.metrics(self.network.config().traffic.snapshot())
    }

    /// Accepts a record if that is possible without blocking.
    ///
    /// # Errors
    /// [`ProducerTrySendError::WouldBlock`] while the topic is not known or `buffer.memory` is used up.
    #[inline]
    pub fn try_send(
        &self,
        record: &ProducerRecord<'_>,
    ) -> std::result::Result<RecordDeliveryFuture, ProducerTrySendError> {
        self.append(record).map_err(|refused| match refused {
            RecordAppendRejection::Never(error) => ProducerTrySendError::Failed(self.report_rejection(error)),
            RecordAppendRejection::Topic | RecordAppendRejection::Memory => ProducerTrySendError::WouldBlock,
        })
    }

    /// Accepts a record, blocking for up to `max.block.ms` for topic metadata and buffer memory. In an async task, use
    /// [`Producer::send_async`] instead.
    ///
    /// # Errors
    /// [`ClientError::BufferFull`], the topic's metadata error, `MESSAGE_TOO_LARGE` for a record over
    /// `max.request.size`, and [`ClientError::Invalid`] for an invalid record or if the call would block an async task.
    #[inline]
    pub fn send(&self, record: &ProducerRecord<'_>) -> Result<RecordDeliveryFuture> {
        match self.append(record) {
            Ok(delivery) => Ok(delivery),
            Err(RecordAppendRejection::Never(error)) => Err(self.report_rejection(error)),
            Err(_) if tokio::runtime::Handle::try_current().is_ok() => {
                Err(ClientError::invalid("send would block this async task: use send_async"))
            }
            Err(_) => self.network.connector().runtime.block_on(self.send_async(record)),
        }
    }

    /// Accepts a record; waits up to `max.block.ms` for the topic's metadata and for memory.
    ///
    /// # Errors
    /// The errors of [`Producer::send`].
    pub fn send_async<'a>(&'a self, record: &'a ProducerRecord<'a>) -> BoxFuture<'a, Result<RecordDeliveryFuture>> {
        Box::pin(async move {
            let deadline = self.network.connector().clock.monotonic() + self.config.max_block;
            self.send_with_deadline(record, deadline).await.map_err(|error| self.report_rejection(error))
        })
    }

    /// Like [`Producer::send_async`], with a deadline on the monotonic clock instead of `max.block.ms`.
    async fn send_with_deadline(
        &self,
        record: &ProducerRecord<'_>,
        deadline: Duration,
    ) -> Result<RecordDeliveryFuture> {
        let clock = &self.network.connector().clock;
        loop {
            // Registered before the attempt, so that memory freed in between is not missed.
            let freed = self.accumulator.memory_freed();
            let rejection = match self.append(record) {
                Ok(delivery) => return Ok(delivery),
                Err(rejection) => rejection,
            };

            let remaining = deadline.saturating_sub(clock.monotonic());
            match rejection {
                RecordAppendRejection::Never(error) => return Err(error),
                RecordAppendRejection::Topic => self.fetch_topic_metadata(record, remaining).await?,
                RecordAppendRejection::Memory => tokio::select! {
                    () = freed => {}
                    () = clock.sleep(remaining) => {
                        let limit = self.config.buffer_memory;
                        return Err(ClientError::BufferFull { limit, after: Some(self.config.max_block) });
                    }
                },
            }
        }
    }

    #[inline]
    fn append(&self, record: &ProducerRecord<'_>) -> std::result::Result<RecordDeliveryFuture, RecordAppendRejection> {
        self.accumulator.append(record, || self.network.view().topics.get(record.topic).cloned())
    }

    /// Requests the metadata of a record's topic.
    async fn fetch_topic_metadata(&self, record: &ProducerRecord<'_>, within: Duration) -> Result<()> {
        let topic = self.partitions(record.topic, within).await?;
        let partition_count = topic.partitions.len();
        match record.partition {
            Some(partition) if usize::try_from(partition).is_ok_and(|index| index >= partition_count) => {
                // Partitions may have been added since the metadata was cached.
                let scope = MetadataRequestScope::Topics(std::slice::from_ref(&topic.name));
                let view = self.network.refresh(scope).await?;
                let partition_count = view.topics.get(record.topic).map_or(0, |topic| topic.partitions.len());
                self.accumulator.set_partitions_if_known(&topic.name, view.topic_id(record.topic), partition_count);
                self.wait_for_repartition(record.topic, within).await?;

                if partition as usize >= partition_count {
                    let message = format!("{} has no partition {partition}: it has {partition_count}", record.topic);
                    return Err(ClientError::invalid(message));
                }
                Ok(())
            }
            Some(partition) if partition < 0 => {
                Err(ClientError::invalid(format!("partition is {partition}: it must be at least 0")))
            }
            _ => Ok(()),
        }
    }

    /// Returns a topic's partitions; waits up to `within` until the topic exists.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::topic`].
    pub async fn partitions(&self, topic: &str, within: Duration) -> Result<Arc<CachedTopicMetadata>> {
        let name = topic.into();
        let auto_create = true;
        let topic = tokio::select! {
            biased;
            topic = self.network.topic(&name, auto_create, within) => topic?,
            () = self.accumulator.shutdown.begun() => return Err(self.accumulator.closed_error()),
        };
        self.accumulator.set_partitions(&topic.name, topic.id, topic.partitions.len());
        self.wait_for_repartition(&topic.name, within).await?;
        Ok(topic)
    }

    /// If a topic was recreated, waits up to `within` until the sender has switched to its new partitions.
    async fn wait_for_repartition(&self, topic: &str, within: Duration) -> Result<()> {
        tokio::select! {
            biased;
            () = self.accumulator.until_repartitioned(topic) => Ok(()),
            () = self.accumulator.shutdown.begun() => Err(self.accumulator.closed_error()),
            () = self.network.connector().clock.sleep(within) => {
                Err(ClientError::timeout(format!("the partitions of recreated topic {topic}"), within))
            }
        }
    }

    /// Sends all accepted records without waiting for `linger.ms`, and waits until every record has been written or has
    /// failed.
    pub async fn flush(&self) {
        let _hurry = self.accumulator.begin_flush();
        for batch in self.accumulator.incomplete_batches() {
            let (sender, done) = tokio::sync::oneshot::channel();
            batch.on_batch_done(move || {
                let _ = sender.send(());
            });
            // The result is available from the records' deliveries.
            let _ = done.await;
        }
    }

    fn transactions(&self) -> Result<&TransactionManager> {
        let none = || ClientError::invalid("transactional.id is not set: set it to use transactions");
        self.accumulator.transactions.as_deref().ok_or_else(none)
    }

    /// Passes a call to the transaction, and returns its result.
    async fn call_transaction(
        &self,
        call: impl FnOnce(&mut TxnStateMachine, Duration) -> TxnOperationId,
    ) -> Result<()> {
        let now = self.network.connector().clock.monotonic();
        let mut result = self.transactions()?.call(|transaction| call(transaction, now));
        if let Ok(result) = result.try_recv() {
            return result;
        }
        self.accumulator.sender_wakeup.notify_one();
        // The sender completes every call, even when it shuts down.
        let result = result.await.unwrap_or_else(|_| Err(self.accumulator.closed_error()));
        result.map_err(|error| error.with_cause(self.network.recent_error()))
    }

    /// Starts to fence earlier producers with the same `transactional.id` in the background, unless a transaction has
    /// already done that. Does nothing without a `transactional.id`.
    pub fn initialize_transactions(&self) {
        let Some(transactions) = &self.accumulator.transactions else { return };
        let now = self.network.connector().clock.monotonic();
        transactions.handle_event(|transaction| transaction.initialize(now));
        self.accumulator.sender_wakeup.notify_one();
    }

    /// Begins a transaction. The first call fences earlier producers with the same `transactional.id`, and aborts any
    /// transaction they left open.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] without a `transactional.id` or while a transaction is open; the coordinator's error
    /// after `max.block.ms`.
    pub fn begin_transaction(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.call_transaction(TxnStateMachine::begin).await.inspect(|()| self.encoding_failures.lock().clear())
        })
    }

    /// Adds a group's offsets to the transaction, so that they are committed atomically with its records.
    ///
    /// # Errors
    /// An error from the transaction or group coordinator. The transaction can then only be aborted.
    pub fn send_offsets<'a>(
        &'a self,
        committer: &'a ConsumerGroupMetadata,
        offsets: &'a HashMap<TopicPartition, CommittedOffset>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.call_transaction(|transaction, now| transaction.send_offsets(committer, offsets, now)).await
        })
    }

    /// Flushes all accepted records and commits the transaction. After a timeout, the outcome is unknown: either retry
    /// the commit, or begin the next transaction, which aborts this one unless it was committed.
    ///
    /// # Errors
    /// TRANSACTION_ABORTABLE if a record was not written, or if the transaction was open for longer than
    /// `transaction.timeout.ms`: then nothing is committed, and the transaction must be aborted. PRODUCER_FENCED if
    /// another producer has the same `transactional.id`.
    pub fn commit_transaction(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.check_encoding_failures();
            self.refuse_records()?;
            self.flush().await;
            self.call_transaction(TxnStateMachine::commit).await
        })
    }

    /// Returns whether the open transaction can only be aborted.
    pub fn must_abort(&self) -> bool {
        self.transactions().is_ok_and(|transactions| transactions.handle_event(|transaction| transaction.must_abort()))
    }

    /// Closes the transaction to new records, in preparation for a commit or abort.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if no transaction is open.
    pub fn refuse_records(&self) -> Result<()> {
        self.transactions()?.handle_event(TxnStateMachine::close)?;
        self.accumulator.finish_appends();
        Ok(())
    }

    /// Aborts the transaction. Records that were not sent yet are dropped.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if no transaction is open, or if its commit was already sent. PRODUCER_FENCED if the
    /// producer was fenced. Otherwise, a timeout or an error from the coordinator.
    pub fn abort_transaction(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.refuse_records()?;
            self.transactions()?.handle_event(TxnStateMachine::abandon);
            self.accumulator.sender_wakeup.notify_one();
            self.flush().await;
            // The caller knows that these records were not written.
            self.failures().take_all();
            self.call_transaction(TxnStateMachine::abort).await
        })
    }

    /// Fails the open transaction because a record was rejected, so that the remaining records are not committed
    /// without it.
    fn note_rejected_record(&self, error: &ClientError) {
        if let Some(transactions) = &self.accumulator.transactions
            && transactions.check_accepts_records().is_ok()
        {
            let now = self.network.connector().clock.monotonic();
            let was_sent = false;
            transactions.handle_event(|transaction| transaction.on_record_failed(error.clone(), was_sent, now));
            self.accumulator.sender_wakeup.notify_one();
        }
    }

    /// Reports a rejected record to the transaction and returns `error`. An invalid argument does not affect the
    /// transaction, because there was no record to send.
    #[cold]
    fn report_rejection(&self, error: ClientError) -> ClientError {
        if !matches!(error, ClientError::Invalid(_)) {
            self.accumulator.counters.lock().records_failed += 1;
            self.note_rejected_record(&error);
        }
        error
    }

    /// Returns an already failed delivery for a record that was never accepted.
    fn failed_delivery(&self, topic: &str, partition: Option<i32>, error: ClientError) -> RecordDeliveryFuture {
        self.note_rejected_record(&error);
        self.failed_batch(topic, partition, error).delivery(0, -1)
    }

    /// Returns an already failed delivery for a record that could not be encoded. Like an invalid argument, the error
    /// does not affect the transaction, provided that the application observes it before the commit.
    fn failed_to_encode(&self, topic: &str, partition: Option<i32>, error: ClientError) -> RecordDeliveryFuture {
        let batch = self.failed_batch(topic, partition, error);
        if self.transactions().is_ok_and(|transactions| transactions.check_accepts_records().is_ok()) {
            self.encoding_failures.lock().push(batch.clone());
        }
        batch.delivery(0, -1)
    }

    /// Fails the open transaction if any of its encoding errors has gone unobserved by the application.
    fn check_encoding_failures(&self) {
        let batches = std::mem::take(&mut *self.encoding_failures.lock());
        let mut unobserved = None;
        for batch in batches {
            batch.for_each_unobserved(|_, error| unobserved = Some(error.clone()));
        }
        if let Some(error) = unobserved {
            self.note_rejected_record(&error);
        }
    }

    fn failed_batch(&self, topic: &str, partition: Option<i32>, error: ClientError) -> Arc<BatchDeliveryHandle> {
        let batch = BatchDeliveryHandle::new(topic.into(), partition.unwrap_or(-1));
        batch.set_records(1);
        batch.complete(BatchDeliveryOutcome::failed(error));
        self.accumulator.record_failure(batch.clone());
        batch
    }

    /// Locks the failures that the application has not observed, so that the caller can report them.
    pub fn failures(&self) -> MutexGuard<'_, UnreportedSendFailures> {
        self.accumulator.failures.lock()
    }

    /// Records why the cluster has failed. After [`Producer::close`], pending and later sends fail with this cause.
    pub fn set_close_cause(&self, cause: &str) {
        self.accumulator.close_cause.get_or_init(|| cause.into());
    }

    /// Stops accepting records, flushes the accepted records for up to `timeout`, and fails the rest.
    pub fn close(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.accumulator.is_closed.store(true, Ordering::Release);
            self.accumulator.sender_wakeup.notify_one();

            let sender = self.sender.lock().take();
            if let Some(sender) = sender {
                tokio::select! {
                    _ = sender => {}
                    () = self.network.connector().clock.sleep(timeout) => {}
                }
            }

            self.sender_abort.abort();
            self.accumulator.shut_down();
            self.network.close();
        })
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.accumulator.is_closed.store(true, Ordering::Release);
        self.sender_abort.abort();
        self.network.close();
    }
}

#[cfg(test)]
mod tests;
