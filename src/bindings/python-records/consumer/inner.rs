//! The state behind `Consumer` and `AsyncConsumer`: the Rust client's consumer, and a buffer of fetched messages that
//! Python has not received yet.
//!
//! The Rust consumer's positions advance when it adds a batch to the buffer, whereas Python's positions advance with
//! each message. Reading a position, committing, pausing and closing all use Python's positions, which the buffer
//! tracks per partition. The buffer is refilled only when empty, so auto-commit covers only messages that Python has
//! received.
//!
//! | | `Consumer` | `AsyncConsumer` |
//! |---|---|---|
//! | concurrent use | one thread at a time, otherwise an error | any task; waits for messages yield to other calls |
//! | topics without a group | partitions looked up immediately | by the first task that waits: see [`Inner::resolve_topics`] |

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_client::consumer::{Consumer as Reader, RebalanceEvent};
use strandline_client::{self as client, ClientError};
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_network::offsets::{CommittedOffset, LATEST};
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::closing::MessageRecipient;
use strandline_python_runtime::{errors, log, types};
use strandline_python_source::ClusterSource;
use strandline_python_source::transactions::TransactionRegistry;
use tokio::sync::{MutexGuard, Notify};

use crate::consumer::buffer::{Buffer, BufferedRange};
use crate::consumer::closing::Revoking;
use crate::consumer::metrics::ConsumerMeters;
use crate::consumer::seeks::EarlySeek;
use crate::identity::ClientIdentity;
use crate::message::Message;

/// How often an iteration with `stop_at_end` checks whether it has reached the end.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster must report a topic as missing before an iteration with `stop_at_end` considers it deleted.
const DELETED_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of each poll in an iteration without `stop_at_end`.
pub(crate) const WAIT: Duration = Duration::from_secs(10);
/// How long a call that makes no broker request waits for another task to finish closing or unsubscribing the consumer.
const READER_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The callbacks for rebalances.
#[derive(Default)]
pub(crate) struct Callbacks {
    pub(crate) assign: Option<Py<PyAny>>,
    pub(crate) revoke: Option<Py<PyAny>>,
    pub(crate) lost: Option<Py<PyAny>>,
}

/// The state behind `Consumer` and `AsyncConsumer`. See the module documentation.
pub(super) struct Inner {
    pub(crate) reader: tokio::sync::Mutex<Reader>,
    pub(crate) buffer: Mutex<Buffer>,
    pub(crate) meters: ConsumerMeters,
    pub(crate) callbacks: Mutex<Arc<Callbacks>>,
    pub(crate) stop_at_end: bool,
    /// Whether the consumer has a group and commits automatically, outside of `process`.
    pub(crate) auto_commits: bool,
    /// Set if transactions can commit this consumer's offsets.
    pub(crate) transaction_registry: Option<&'static TransactionRegistry>,
    pub(crate) end_offsets: Mutex<Ends>,
    /// The thread or task that received the in-progress messages.
    pub(crate) recipient: MessageRecipient,
    /// Seeks that are deferred until the first assignment.
    pub(crate) early_seeks: Mutex<Vec<EarlySeek>>,
    /// Set when the consumer starts closing. It returns no more messages after that, but `on_revoke` can still commit.
    pub(crate) is_closing: AtomicBool,
    pub(crate) revoking: tokio::sync::watch::Sender<Revoking>,
    pub(crate) is_closed: AtomicBool,
    /// Notified when `is_closing` is set.
    pub(crate) close_started: Notify,
    pub(crate) api_timeout: Duration,
    pub(crate) identity: ClientIdentity,
    pub(crate) source: Arc<ClusterSource>,
    /// Whether several tasks may use the consumer.
    pub(crate) is_multi_task: bool,
    /// Notified to make a task that is waiting for messages release the `reader` lock.
    pub(crate) reader_wanted: Notify,
    /// The number of tasks that are waiting for the `reader` lock in [`Inner::lock_with_priority`].
    pub(crate) reader_claims: AtomicUsize,
    /// Topics whose partitions still have to be looked up and assigned.
    pub(crate) unresolved_topics: Mutex<Vec<String>>,
    /// The running `process` call, if any.
    pub(crate) processing: tokio::sync::watch::Sender<Option<Arc<Processing>>>,
}

/// The offsets at which an iteration with `stop_at_end` stops.
#[derive(Default)]
pub(crate) struct Ends {
    /// Whether the consumer has received its partition assignment.
    pub(crate) has_assignment: bool,
    pub(crate) by_partition: HashMap<TopicPartition, EndOffset>,
    /// Warnings that have not been logged yet. `None` until an iteration first reaches the end.
    pub(crate) warnings: Option<Vec<String>>,
}

/// The offset at which an iteration stops in one partition.
#[derive(Clone, Copy)]
pub(crate) struct EndOffset {
    offset: Offset,
    /// The ID of the topic when the offset was listed, or [`Uuid::ZERO`] if it is unknown.
    topic_id: Uuid,
}

/// Why [`Inner::advance`] returned.
pub(crate) enum Advanced {
    /// There may be messages or rebalances, or the timeout expired.
    Recheck,
    /// All messages that existed when the iteration began have been returned.
    AtEnd,
}

impl Inner {
    pub(crate) fn check_open(&self) -> PyResult<()> {
        if self.is_closed.load(Ordering::Acquire) { Err(self.closed_error()) } else { Ok(()) }
    }

    /// Fails if the consumer is closing or closed, and so must not return messages.
    pub(crate) fn check_reading(&self) -> PyResult<()> {
        if self.is_closing.load(Ordering::Acquire) { Err(self.closed_error()) } else { Ok(()) }
    }

    #[cold]
    fn closed_error(&self) -> PyErr {
        self.source.failure().closed_error("consumer")
    }

    /// Returns whether several tasks or threads may use the consumer. This is the case for an `AsyncConsumer`, while
    /// `process` runs its handlers, and during a close, when `on_revoke` runs in the closing thread.
    fn is_shared(&self) -> bool {
        self.is_multi_task || self.processing.borrow().is_some() || self.is_closing.load(Ordering::Acquire)
    }

    /// Locks the Rust consumer for a call that makes no broker request.
    pub(super) fn lock_reader(&self, py: Python<'_>) -> PyResult<MutexGuard<'_, Reader>> {
        self.check_open()?;
        runtime::handlers::end_interrupted_waits(py);
        if let Ok(reader) = self.reader.try_lock() {
            return Ok(reader);
        }

        // `close` sets `is_closed` before it takes the reader.
        self.check_open()?;
        if !self.is_shared() {
            return Err(errors::client(busy_error()));
        }
        match runtime::wait_for(py, self.lock_with_priority(), Some(READER_LOCK_TIMEOUT))? {
            Some(reader) => Ok(reader),
            None => {
                Err(errors::invalid("another task is closing or unsubscribing this consumer: await that task first"))
            }
        }
    }

    /// Locks the Rust consumer for a call that waits for the broker.
    pub(crate) async fn lock_for_request(&self) -> client::Result<MutexGuard<'_, Reader>> {
        let reader = match self.reader.try_lock() {
            Ok(reader) => reader,
            // `close` sets `is_closed` before it takes the reader.
            Err(_) if self.is_closed.load(Ordering::Acquire) => return Err(ClientError::Closed("consumer")),
            Err(_) if !self.is_shared() => return Err(busy_error()),
            Err(_) => self.lock_with_priority().await,
        };
        if self.is_closed.load(Ordering::Acquire) { Err(ClientError::Closed("consumer")) } else { Ok(reader) }
    }

    /// Locks the reader with priority over polls: a task that is waiting for messages, or is about to, releases the
    /// lock.
    pub(crate) async fn lock_with_priority(&self) -> MutexGuard<'_, Reader> {
        let _claim = Claim::new(&self.reader_claims);
        let request = async {
            self.reader_wanted.notify_one();
            std::future::pending().await
        };
        tokio::select! {
            // Queue for the lock before notifying its holder. Otherwise the holder releases it and immediately
            // reacquires it.
            biased;
            reader = self.reader.lock() => reader,
            reader = request => reader,
        }
    }

    /// Like [`Inner::lock_for_request`], but also assigns the partitions of unresolved topics.
    pub(crate) async fn lock_resolved(&self) -> client::Result<MutexGuard<'_, Reader>> {
        let mut reader = self.lock_for_request().await?;
        self.resolve_topics(&mut reader).await?;
        Ok(reader)
    }

    /// Starts to resolve the topics before the first awaited call, so that "latest" is close to the time of opening. That
    /// call takes over if the lookup is unfinished or has failed, and reports the error.
    pub(crate) async fn resolve_early(self: Arc<Self>) {
        let Ok(mut reader) = self.reader.try_lock() else { return };
        tokio::select! {
            _ = self.resolve_topics(&mut reader) => {}
            () = self.reader_wanted.notified() => {}
            () = self.close_started.notified() => {}
        }
    }

    /// Assigns all partitions of the topics that were subscribed to without a group. This is cancellation safe:
    /// dropping the future changes nothing. A missing topic is read once it is created, but is an error with
    /// `stop_at_end`.
    pub(crate) async fn resolve_topics(&self, reader: &mut Reader) -> client::Result<()> {
        let topics = self.unresolved_topics.lock().clone();
        if topics.is_empty() {
            return Ok(());
        }

        let missing = reader.assign_topics(&topics).await?;
        if self.stop_at_end
            && let Some(topic) = missing.first()
        {
            let code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            let message = Some("stop_at_end requires an existing topic");
            return Err(ClientError::with_message(code, format!("topic {topic}"), message));
        }

        self.end_offsets.lock().has_assignment = true;
        self.unresolved_topics.lock().clear();
        self.apply_early_seeks(reader);
        reader.resolve_latest().await
    }

    /// Fixes the positions that mean "latest" at the current end offsets. An asyncio consumer must not block, so its
    /// lookups finish in the background.
    pub(crate) fn wait_for_latest(self: &Arc<Self>, py: Python<'_>) -> PyResult<()> {
        if self.is_multi_task {
            return Ok(());
        }

        let inner = self.clone();
        let resolving = async move { inner.lock_for_request().await?.resolve_latest().await };
        runtime::handlers::wait_on_runtime(py, Box::pin(resolving))?.map_err(errors::client)
    }

    /// Rewinds to the in-progress messages if an exception has left the loop over them, because auto-commit would
    /// otherwise skip them. Call this before the application reads again.
    #[inline]
    pub(crate) fn redeliver_if_interrupted(&self, py: Python<'_>) -> PyResult<()> {
        if self.auto_commits && self.recipient.watch.is_interrupted() { self.redeliver_in_progress(py) } else { Ok(()) }
    }

    #[cold]
    fn redeliver_in_progress(&self, py: Python<'_>) -> PyResult<()> {
        let positions = self.buffer.lock().in_progress_positions();
        if positions.is_empty() || self.is_closing.load(Ordering::Acquire) {
            return Ok(());
        }

        let mut reader = self.lock_reader(py)?;
        for (name, first) in &positions {
            reader.rewind(name, first.offset);
            self.buffer.lock().drop_rewound(name);
        }
        drop(reader);

        let starts: BTreeSet<_> = positions.iter().map(|(name, first)| format!("{name} at {}", first.offset)).collect();
        let message = format!(
            "an exception left the loop over the last messages, so they are delivered again ({}). To skip a message, \
             catch its exception inside the loop",
            Vec::from_iter(starts).join(", ")
        );
        log::now(py, log::Level::Warning, &message)
    }

    /// Fetches messages into the buffer, unless it already contains messages or rebalance events.
    async fn fetch(&self, reader: &mut Reader, max_records: Option<usize>, timeout: Duration) -> client::Result<()> {
        {
            let buffer = self.buffer.lock();
            if !buffer.is_empty() || !buffer.events.is_empty() {
                return Ok(());
            }
        }
        let polled = reader.poll(max_records, timeout).await?;
        self.add_events(reader, polled.events);

        // `process` tracks its messages itself.
        let is_bounded_loop = self.stop_at_end && self.processing.borrow().is_none();
        let mut buffer = self.buffer.lock();
        buffer.extend(polled.batches, self.source.registry());
        if is_bounded_loop {
            buffer.note_loop_starts();
        }
        Ok(())
    }

    /// Processes rebalance events without fetching messages.
    pub(crate) async fn poll_events(self: Arc<Self>) -> client::Result<Advanced> {
        let mut reader = self.lock_for_request().await?;
        if self.buffer.lock().events.is_empty() {
            self.rewind_buffered(&mut reader, None);
            let events = reader.poll_events()?;
            self.add_events(&mut reader, events);
        }
        Ok(Advanced::Recheck)
    }

    fn add_events(&self, reader: &mut Reader, events: Vec<RebalanceEvent>) {
        if events.iter().any(|event| matches!(event, RebalanceEvent::Assigned(_))) {
            self.apply_early_seeks(reader);
        }
        for event in &events {
            if let RebalanceEvent::Assigned(partitions) = event
                && !partitions.is_empty()
            {
                self.buffer.lock().uncommitted().forget(partitions);
                self.initialize_producers();
            }

            // An iteration must not stop at the end while revoked partitions may still be reassigned to this consumer.
            match event {
                RebalanceEvent::Assigned(_) => self.end_offsets.lock().has_assignment = true,
                RebalanceEvent::Revoked(_) if reader.config().uses_consumer_protocol => {}
                RebalanceEvent::Revoked(_) | RebalanceEvent::Lost(_) => self.end_offsets.lock().has_assignment = false,
            }
        }
        self.buffer.lock().events.extend(events);
    }

    /// Waits for a message, a rebalance or the timeout. With `to_end`, first checks whether the iteration has reached
    /// the end, and waits only briefly so that the caller checks again. Dropping the future releases the reader and
    /// loses no messages.
    /// `Advanced::Recheck` tells the caller to check the buffer and the consumer's state again.
    pub(super) async fn advance(
        self: Arc<Self>,
        max_records: Option<usize>,
        timeout: Duration,
        to_end: bool,
    ) -> client::Result<Advanced> {
        let deadline = Instant::now() + timeout;
        loop {
            let closing = self.close_started.notified();
            // Tasks that wait for messages do not ask each other to release the reader.
            let mut reader = if self.is_shared() { self.reader.lock().await } else { self.lock_for_request().await? };

            if self.is_closing.load(Ordering::Acquire) {
                return Ok(Advanced::Recheck);
            }
            // Another call is waiting for the reader, and takes priority over fetching.
            if self.reader_claims.load(Ordering::Acquire) > 0 {
                drop(reader);
                tokio::task::yield_now().await;
                continue;
            }

            let remaining = deadline.saturating_duration_since(Instant::now());
            let work = async {
                self.resolve_topics(&mut reader).await?;
                if to_end && self.is_empty() && self.at_end(&mut reader).await? {
                    for topic in reader.check_subscription().await? {
                        let message = format!("stop_at_end skipped topic {topic:?}, which does not exist");
                        log::soon(log::Level::Warning, message);
                    }
                    self.explain_end(&reader);
                    self.buffer.lock().end_loop();
                    return Ok(Advanced::AtEnd);
                }
                let timeout = if to_end { remaining.min(END_CHECK_INTERVAL) } else { remaining };
                self.fetch(&mut reader, max_records, timeout).await?;
                Ok(Advanced::Recheck)
            };

            tokio::select! {
                done = work => return done,
                () = closing => return Ok(Advanced::Recheck),
                () = self.reader_wanted.notified(), if self.is_shared() => {}
            }
        }
    }

    fn is_empty(&self) -> bool {
        let buffer = self.buffer.lock();
        buffer.is_empty() && buffer.events.is_empty()
    }

    /// Returns whether all messages that existed when the iteration began have been returned.
    async fn at_end(&self, reader: &mut Reader) -> client::Result<bool> {
        if !self.end_offsets.lock().has_assignment {
            return Ok(false);
        }

        let partitions = reader.assignment();
        // A partition's end offset is looked up only once, so that later writes do not extend the iteration.
        let end_queries: HashMap<_, _> = {
            let ends = self.end_offsets.lock();
            partitions
                .iter()
                .filter(|name| !ends.by_partition.contains_key(name))
                .map(|name| (name.clone(), LATEST))
                .collect()
        };
        if !end_queries.is_empty() {
            let found = reader.list_offsets(&end_queries).await?;
            let metadata = reader.network().view();
            let mut ends = self.end_offsets.lock();
            for (name, listed) in found {
                let topic_id = metadata.topic_id(&name.topic);
                ends.by_partition.insert(name, EndOffset { offset: listed.offset, topic_id });
            }
        }

        for name in &partitions {
            let Some(end) = self.end_offsets.lock().by_partition.get(name).copied() else { continue };
            if reader.position(name, self.api_timeout).await? < end.offset {
                self.check_not_deleted(reader, &name.topic, end.topic_id).await?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails if a topic with unread records was deleted, because the iteration would never reach its end.
    async fn check_not_deleted(&self, reader: &mut Reader, topic: &str, topic_id: Uuid) -> client::Result<()> {
        let name = Arc::from(topic);
        let auto_create = false;
        match reader
            .network()
            .topic_with_missing_timeout(&name, auto_create, self.api_timeout, DELETED_TOPIC_TIMEOUT)
            .await
        {
            Ok(found) if found.id == topic_id || found.id == Uuid::ZERO || topic_id == Uuid::ZERO => return Ok(()),
            Err(error) if !error.is_missing_topic() => return Err(error),
            _ => {}
        }

        let code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        let message = Some("the topic was deleted before stop_at_end had returned all of its records");
        Err(ClientError::with_message(code, format!("topic {topic}"), message))
    }

    /// Records why the first iteration returned nothing from a topic, if that is probably a mistake.
    fn explain_end(&self, reader: &Reader) {
        let mut ends = self.end_offsets.lock();
        if ends.warnings.is_some() {
            return;
        }
        let topics: BTreeSet<_> = ends.by_partition.keys().map(|name| &name.topic).collect();
        let nonempty_topics: BTreeSet<_> =
            ends.by_partition.iter().filter(|(_, end)| end.offset > 0).map(|(name, _)| &name.topic).collect();
        let mut skipped = reader.skipped_partitions();
        skipped.retain(|name| ends.by_partition.get(name).is_some_and(|end| end.offset > 0));

        let mut warnings = Vec::new();
        for topic in topics {
            let cause = if skipped.iter().any(|name| name.topic == *topic) {
                "a consumer without a group starts at the end: pass start=\"earliest\" to read the existing records"
            } else if reader.config().allow_auto_create && !nonempty_topics.contains(topic) {
                "the assigned partitions are empty: check the topic's name. A consumer creates a missing topic unless \
                 you pass allow_auto_create_topics=False"
            } else {
                continue;
            };
            let warning = format!("stop_at_end returned no records from topic {topic:?}, because {cause}");
            if self.processing.borrow().is_some() {
                log::soon(log::Level::Warning, warning);
            } else {
                warnings.push(warning);
            }
        }
        ends.warnings = Some(warnings);
    }

    /// Logs the warnings from [`Inner::explain_end`] on the caller's thread, so that they appear before the caller's
    /// loop exits.
    pub(crate) fn log_end_warnings(&self, py: Python<'_>) -> PyResult<()> {
        let warnings = self.end_offsets.lock().warnings.as_mut().map(std::mem::take);
        warnings.iter().flatten().try_for_each(|warning| log::now(py, log::Level::Warning, warning))
    }

    /// Returns Python's position in a partition; waits until it is known.
    pub(crate) async fn position(&self, name: &TopicPartition) -> client::Result<Offset> {
        let deadline = Instant::now() + self.api_timeout;
        loop {
            let mut reader = self.lock_resolved().await?;
            if let Some(BufferedRange { first, .. }) = self.buffer.lock().buffered_positions().get(name) {
                return Ok(first.offset);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            tokio::select! {
                found = reader.position(name, remaining) => return found,
                () = self.reader_wanted.notified() => {}
            }
        }
    }

    /// Returns the positions after all messages that Python has received, excluding messages marked as unfinished by a
    /// close.
    pub(crate) fn handed_out(&self, reader: &Reader) -> HashMap<TopicPartition, CommittedOffset> {
        let mut all = reader.positions();
        let buffer = self.buffer.lock();
        for (name, first) in buffer
            .buffered_positions()
            .into_iter()
            .map(|(name, BufferedRange { first, .. })| (name, first))
            .chain(buffer.unfinished_positions())
        {
            all.entry(name).and_modify(|position| *position = first);
        }
        all
    }

    /// Rewinds the Rust consumer to Python's positions, and drops the buffered messages of these partitions (`None`
    /// means all partitions).
    pub(crate) fn rewind_buffered(&self, reader: &mut Reader, partitions: Option<&[TopicPartition]>) {
        let mut buffer = self.buffer.lock();
        for (name, BufferedRange { first, .. }) in buffer.buffered_positions() {
            if partitions.is_none_or(|these| these.contains(&name)) {
                reader.rewind(&name, first.offset);
                buffer.drop_buffered(std::slice::from_ref(&name));
            }
        }
    }

    /// Runs the callback for each pending rebalance event, stopping early if a callback returns an awaitable. No lock
    /// is held while Python runs, because a callback may commit or seek.
    pub(crate) fn run_callbacks<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        loop {
            let Some(event) = self.buffer.lock().events.pop_front() else { return Ok(None) };
            let callbacks = self.callbacks.lock().clone();
            let (change, callback, partitions) = match event {
                RebalanceEvent::Assigned(partitions) => ("assigned", &callbacks.assign, partitions),
                RebalanceEvent::Revoked(partitions) => ("revoked", &callbacks.revoke, partitions),
                RebalanceEvent::Lost(partitions) => ("lost", &callbacks.lost, partitions),
            };

            for name in &partitions {
                let announced = &mut self.buffer.lock().announced_partitions;
                if change == "assigned" {
                    announced.insert(name.clone());
                } else {
                    announced.remove(name);
                }
            }

            let partitions = types::partitions(py, &partitions)?;
            let returned = match (self.processor(py), callback) {
                (Some(processor), _) => processor.call_method1("rebalanced", (change, partitions, callback))?,
                (None, Some(callback)) => callback.bind(py).call1((partitions,))?,
                (None, None) => continue,
            };
            if self.is_multi_task && returned.hasattr("__await__")? {
                return Ok(Some(returned));
            }
        }
    }

    /// Blocks the calling thread on a future such as [`Inner::advance`]. A signal handler may use the consumer during
    /// the wait.
    pub(crate) fn wait(
        py: Python<'_>,
        advancing: impl Future<Output = client::Result<Advanced>> + Send + 'static,
    ) -> PyResult<Advanced> {
        let advanced = runtime::handlers::wait_or_yield(py, Box::pin(advancing))?;
        advanced.unwrap_or(Ok(Advanced::Recheck)).map_err(errors::client)
    }

    /// Takes up to `max_messages` messages from the buffer.
    pub(super) fn take_messages<'py>(
        &self,
        py: Python<'py>,
        max_messages: usize,
    ) -> PyResult<Vec<Bound<'py, Message>>> {
        let messages: Vec<Message> = {
            let mut buffer = self.buffer.lock();
            std::iter::from_fn(|| buffer.pop(py)).take(max_messages).collect()
        };
        // Allocating an object may run the garbage collector, and therefore Python code, so the lock is released first.
        messages.into_iter().map(|message| message.into_object(py)).collect()
    }
}

/// A guard that increments [`Inner::reader_claims`] for as long as it lives.
struct Claim<'a>(&'a AtomicUsize);

impl Claim<'_> {
    fn new(claims: &AtomicUsize) -> Claim<'_> {
        claims.fetch_add(1, Ordering::AcqRel);
        Claim(claims)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

fn busy_error() -> ClientError {
    ClientError::Invalid("another thread is using this consumer: a consumer serves one thread at a time".into())
}

/// A running `process` call, during which the consumer commits only what the processor reports as done.
pub(crate) struct Processing {
    /// The `Processor` object from `_workers/process.py`.
    pub(crate) processor: Py<PyAny>,
    /// The auto-commit interval to restore when `process` returns.
    pub(crate) auto_commit: Option<Duration>,
    /// Set when the consumer's client is closed. The next poll reports this to the processor.
    pub(crate) must_close: AtomicBool,
}
