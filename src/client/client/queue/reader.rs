//! The per-broker task that fetches records and sends acknowledgements.
//!
//! A fetch waits at the broker until records are available. Acknowledgements do not wait for its response: they are
//! pipelined on the same connection, in session epoch order. If the connection breaks, the broker releases the records
//! for redelivery.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::Connection;
use strandline_network::metadata::{CachedBrokerMetadata, MetadataSnapshot};
use strandline_network::{BrokerConnectionPurpose, NetworkClient};
use strandline_protocol::messages::share_acknowledge::ShareAcknowledgeResponse;
use strandline_protocol::messages::share_fetch::{NodeEndpoint, PartitionData, ShareFetchResponse};
use strandline_protocol::{ApiKey, ErrorCode};
use tokio::task::JoinHandle;

use super::locks::{AcknowledgeType, AcknowledgedRange};
use super::session::{CorruptRange, ShareSession, acquired_records};
use super::state::PrefetchedShareRecords;
use super::{PartitionId, ShareConsumerInner};
use crate::{ClientError, Result};

/// The first version of ShareFetch and ShareAcknowledge that supports lock renewal and strict record limits.
const RENEW_VERSION: i16 = 2;

/// The pending response to an in-flight request, if there is one.
type InFlightShareRequest<T> = Option<BoxFuture<'static, Result<T>>>;

/// Starts reading from a broker. The task exits when this member has no partitions or locks left on that broker, or
/// when the queue closes or fails.
pub(super) fn start(inner: &Arc<ShareConsumerInner>, node: NodeId) -> JoinHandle<()> {
    let weak = Arc::downgrade(inner);
    let network = inner.network.clone();
    let subject = format!("group {} at broker {node}", inner.config.group_id);

    inner.network.spawn(async move {
        let mut failures = 0;
        loop {
            let started_at = network.connector().clock.monotonic();
            let error = match read(&weak, node).await {
                Ok(()) => {
                    let are_leaders_stale = false;
                    return weak.upgrade().map_or((), |inner| inner.on_session_lost(node, are_leaders_stale));
                }
                Err(error) => error,
            };

            let Some(inner) = weak.upgrade() else { return };
            inner.on_session_lost(node, error.wants_metadata());
            if !error.retriable() && !error.code().is_some_and(is_session_lost) {
                return inner.fail(error);
            }
            if inner.state.lock().is_closing_or_failed() {
                return;
            }
            drop(inner);

            // Reset the failure count if the session stayed healthy for a while.
            let session_lifetime = network.connector().clock.monotonic() - started_at;
            let was_healthy = session_lifetime > 10 * network.config().retry.after(1);
            failures = if was_healthy { 1 } else { failures + 1 };
            network.record_error(&subject, &error);
            network.connector().clock.sleep(network.config().retry.after(failures)).await;
        }
    })
}

/// Returns whether `code` means that the broker has no session for this member, so a new one must be started.
fn is_session_lost(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::SHARE_SESSION_NOT_FOUND
            | ErrorCode::INVALID_SHARE_SESSION_EPOCH
            | ErrorCode::SHARE_SESSION_LIMIT_REACHED
            | ErrorCode::UNKNOWN_MEMBER_ID
    )
}

/// Caches the assigned partitions that a broker leads, until the assignment or the metadata changes.
#[derive(Default)]
struct ShareFetchPartitionCache {
    computed_from: Option<(Arc<BTreeSet<PartitionId>>, Arc<MetadataSnapshot>)>,
    led_partitions: BTreeSet<PartitionId>,
}

impl ShareFetchPartitionCache {
    /// Returns the assigned partitions that `node` leads. Recomputes them only if the assignment or metadata changed.
    fn update(&mut self, inner: &ShareConsumerInner, node: NodeId) -> &BTreeSet<PartitionId> {
        let state = inner.state.lock();
        let assigned = state.assigned.clone();
        let view = inner.network.view();
        drop(state);

        let is_same = |(known, seen): &(Arc<_>, Arc<_>)| Arc::ptr_eq(known, &assigned) && Arc::ptr_eq(seen, &view);
        if !self.computed_from.as_ref().is_some_and(is_same) {
            let leaders = inner.leaders().into_iter();
            self.led_partitions =
                leaders.filter(|(_, leader)| *leader == Some(node)).map(|(partition, _)| partition).collect();
            self.computed_from = Some((assigned, view));
        }
        &self.led_partitions
    }
}

/// The share session with one broker, and its in-flight requests.
struct ShareReader {
    node: NodeId,
    fetch_version: i16,
    acknowledge_version: i16,
    timeout: Duration,
    acknowledge_request: InFlightShareRequest<ShareAcknowledgeResponse>,
    /// The acknowledgements in the `acknowledge_request` request.
    sent_acknowledgements: Vec<AcknowledgedRange>,
    fetch_request: InFlightShareRequest<ShareFetchResponse>,
    /// Whether another request was sent after the current fetch. On Strandline brokers, this makes the fetch return
    /// early.
    is_fetch_superseded: bool,
    session: ShareSession,
    connection: Arc<Connection>,
}

/// What a reader does after it has sent the requests that are due.
enum ShareReaderStep {
    /// Waits for a response, a state change or the deadline.
    Wait(Option<Duration>),
    /// Closes the session with these final acknowledgements.
    CloseSession(Vec<AcknowledgedRange>),
    Exit,
}

impl ShareReader {
    /// Sends the acknowledgements and the fetch that are due.
    fn send_requests(
        &mut self,
        inner: &ShareConsumerInner,
        partitions: &BTreeSet<PartitionId>,
        now: Duration,
    ) -> Result<ShareReaderStep> {
        let node = self.node;
        let supports_renewal = self.acknowledge_version >= RENEW_VERSION;

        let mut state = inner.state.lock();
        let hand_back_at = state.hand_back_expired(now);
        let backoff_end = state.end_backoffs(now);
        if !state.released.redeliveries.is_empty() {
            inner.record_arrived.notify_waiters();
        }
        let is_done = state.is_closing_or_failed() || (partitions.is_empty() && !state.locks.has_locks_on(node));
        if is_done && !self.session.is_open() {
            return Ok(ShareReaderStep::Exit);
        }

        let mut final_acknowledgements = None;
        if self.acknowledge_request.is_none() && self.session.is_open() {
            let may_renew = supports_renewal && !state.is_closing_or_failed();
            let acknowledgements = state.locks.take_acknowledgements(node, may_renew, now);
            // Make a pending fetch return first: closing the session under it would cost its records a delivery
            // attempt.
            let must_end_fetch =
                self.fetch_request.is_some() && !self.is_fetch_superseded && (is_done || state.is_suspect_next());
            if is_done && self.fetch_request.is_none() {
                final_acknowledgements = Some(acknowledgements);
            } else if !acknowledgements.is_empty() || must_end_fetch {
                self.is_fetch_superseded = true;
                let closes_session = false;
                let request = self.session.acknowledge(&acknowledgements, closes_session);
                let reply = self.connection.start(&request, self.acknowledge_version)?;
                self.acknowledge_request = Some(Box::pin(reply.wait(self.timeout)));
                self.sent_acknowledgements = acknowledgements;
            }
        }

        if self.fetch_request.is_none()
            && !partitions.is_empty()
            && !is_done
            && let Some(limits) = state.next_fetch_limits(node, inner.config.max_records, now)
        {
            state.first_fetch_at.get_or_insert(now);
            let mut request = self.session.fetch(partitions, limits, &inner.config);
            request.dead_letter_delivery = state.delivery_limit.unprocessed_delivery();
            let reply = self.connection.start(&request, self.fetch_version)?;
            self.fetch_request = Some(Box::pin(reply.wait(self.timeout)));
            self.is_fetch_superseded = false;
        }

        set_pending(&mut state.fetching_brokers, node, self.fetch_request.is_some());
        set_pending(&mut state.acknowledging_brokers, node, self.acknowledge_request.is_some());
        if state.are_acknowledgements_confirmed() {
            inner.acknowledgements_confirmed.notify_waiters();
            // A record that may crash its worker is held back until no request is pending, so announce it now.
            if state.is_suspect_next() && state.fetching_brokers.is_empty() {
                inner.record_arrived.notify_waiters();
            }
        }

        if let Some(acknowledgements) = final_acknowledgements {
            return Ok(ShareReaderStep::CloseSession(acknowledgements));
        }
        let can_renew = supports_renewal && self.acknowledge_request.is_none();
        let renew_at = if can_renew { state.locks.next_renewal(node) } else { None };
        Ok(ShareReaderStep::Wait(renew_at.into_iter().chain(hand_back_at).chain(backoff_end).min()))
    }
}

/// Reads until there is nothing more to read from the broker.
async fn read(weak: &Weak<ShareConsumerInner>, node: NodeId) -> Result<()> {
    let Some(inner) = weak.upgrade() else { return Ok(()) };
    let network = inner.network.clone();
    let connection = network.connection_for(node, BrokerConnectionPurpose::Fetch).await?;
    let mut reader = ShareReader {
        node,
        fetch_version: connection.version(ApiKey::ShareFetch)?,
        acknowledge_version: connection.version(ApiKey::ShareAcknowledge)?,
        timeout: network.config().request_timeout + inner.config.max_wait,
        acknowledge_request: None,
        sent_acknowledgements: Vec::new(),
        fetch_request: None,
        is_fetch_superseded: false,
        session: ShareSession::new(&inner.config.group_id, &inner.member_id),
        connection,
    };
    let mut revisions = inner.revision.subscribe();
    drop(inner);

    let mut partition_cache = ShareFetchPartitionCache::default();
    loop {
        let Some(inner) = weak.upgrade() else { return Ok(()) };
        // Mark the revision as seen before reading the state, so that a later change ends the wait below.
        revisions.borrow_and_update();
        let now = network.connector().clock.monotonic();

        let partitions = partition_cache.update(&inner, node);
        let step = reader.send_requests(&inner, partitions, now)?;
        let due = match step {
            ShareReaderStep::Wait(due) => due,
            ShareReaderStep::CloseSession(reports) => {
                let closes_session = true;
                let reply = reader
                    .connection
                    .start(&reader.session.acknowledge(&reports, closes_session), reader.acknowledge_version)?;
                let response = reply.wait(reader.timeout).await?;
                inner.on_acknowledge_response(node, &reports, &response, now);
                return Ok(());
            }
            ShareReaderStep::Exit => return Ok(()),
        };
        drop(inner);

        tokio::select! {
            response = wait_for_response(&mut reader.fetch_request) => {
                reader.fetch_request = None;
                let Some(inner) = weak.upgrade() else { return Ok(()) };
                inner.on_fetch_response(node, response?)?;
            }
            response = wait_for_response(&mut reader.acknowledge_request) => {
                reader.acknowledge_request = None;
                let Some(inner) = weak.upgrade() else { return Ok(()) };
                let response = response?;
                let now = network.connector().clock.monotonic();
                let acknowledgements = std::mem::take(&mut reader.sent_acknowledgements);
                if inner.on_acknowledge_response(node, &acknowledgements, &response, now) {
                    network.connector().clock.sleep(network.config().retry.after(1)).await;
                }
                if is_session_lost(response.error_code) {
                    return Err(ClientError::kafka(response.error_code, "ShareAcknowledge"));
                }
            }
            // An error means that the queue was dropped.
            changed = revisions.changed() => if changed.is_err() { return Ok(()) },
            () = sleep(&network, due.map(|due| due.saturating_sub(now))) => {}
        }
    }
}

/// Adds `node` to `brokers` while it has a request in flight, and removes it otherwise.
fn set_pending(brokers: &mut BTreeSet<NodeId>, node: NodeId, is_pending: bool) {
    if is_pending {
        brokers.insert(node);
    } else {
        brokers.remove(&node);
    }
}

/// Waits for the pending response, or forever if there is none.
async fn wait_for_response<T>(pending: &mut InFlightShareRequest<T>) -> Result<T> {
    match pending {
        Some(pending) => pending.await,
        None => std::future::pending().await,
    }
}

async fn sleep(network: &NetworkClient, delay: Option<Duration>) {
    match delay {
        Some(delay) => network.connector().clock.sleep(delay).await,
        None => std::future::pending().await,
    }
}

impl ShareConsumerInner {
    /// Handles a ShareFetch response.
    fn on_fetch_response(&self, node: NodeId, response: ShareFetchResponse) -> Result<()> {
        if response.error_code != ErrorCode::NONE {
            let context = format!("share group {}", self.config.group_id);
            return Err(ClientError::with_message(response.error_code, context, response.error_message.as_deref()));
        }

        self.state.lock().delivery_limit.keeps_last_deliveries = response.keeps_last_deliveries;
        let lock_duration = Duration::from_millis(u64::try_from(response.acquisition_lock_timeout_ms).unwrap_or(0));
        let view = self.network.view();
        let mut has_records = false;
        for topic in response.responses {
            let Some(topic_metadata) = view.topics.values().find(|topic_metadata| topic_metadata.id == topic.topic_id)
            else {
                continue;
            };
            for partition in topic.partitions {
                let id = PartitionId { topic_id: topic.topic_id, index: partition.partition_index };
                let subject = format!("share fetch from {}-{}", topic_metadata.name, partition.partition_index);
                match partition.error_code {
                    ErrorCode::NONE => {
                        self.network.connection_errors().record_recovery(&subject);
                        has_records |= self.buffer_acquired(node, id, &topic_metadata.name, &partition, lock_duration);
                    }
                    code @ ErrorCode::CORRUPT_MESSAGE => {
                        let name = TopicPartition::new(&*topic_metadata.name, partition.partition_index);
                        let message = "the partition's log is corrupt: see the broker's log for the damaged file";
                        return Err(ClientError::fetch_failed(code, &name, Some(message)));
                    }
                    ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                        return Err(ClientError::kafka(partition.error_code, format!("topic {}", topic_metadata.name))
                            .for_request(ApiKey::ShareFetch));
                    }
                    code => {
                        self.network.record_error(&subject, &ClientError::kafka(code, subject.as_str()));
                        // The broker may have been replaced without knowing its successor.
                        self.network.deprioritize(node);
                        self.on_partition_moved(&topic_metadata.name, &partition, &response.node_endpoints);
                    }
                }
            }
        }

        self.network.note_response(node, has_records);
        self.state.lock().demand.on_fetch_response(node, has_records);
        if has_records {
            self.record_arrived.notify_waiters();
        }
        // Wake the other readers, because it may now be another broker's turn.
        self.wake_tasks();
        Ok(())
    }

    /// Buffers a partition's newly acquired records and tracks their locks. Returns whether they include any messages.
    fn buffer_acquired(
        &self,
        node: NodeId,
        id: PartitionId,
        topic: &str,
        data: &PartitionData,
        lock_duration: Duration,
    ) -> bool {
        if data.acquired_records.is_empty() {
            return false;
        }

        let partition = Arc::new(TopicPartition::new(topic, id.index));
        let budget = self.state.lock().decompression_budget();
        let fetched = acquired_records(&partition, &data.records, &data.acquired_records, budget);
        let now = self.network.connector().clock.monotonic();

        let mut state = self.state.lock();
        for range in &data.acquired_records {
            state.locks.add(node, id, range.first_offset, range.last_offset, lock_duration, now);
        }
        // Acquired offsets without a record, such as transaction markers, must be acknowledged too.
        for gap in fetched.gaps {
            state.locks.acknowledge_range(id, *gap.start(), *gap.end(), AcknowledgeType::Gap);
        }
        for CorruptRange { first, last, error } in fetched.corrupt_ranges {
            tracing::error!("{partition} has a damaged batch, so the group skips offsets {first} to {last}: {error}");
            state.locks.acknowledge_range(id, first, last, AcknowledgeType::Reject);
        }

        let has_records = !fetched.messages.is_empty();
        let ready = fetched.messages.into_iter().map(|message| PrefetchedShareRecords {
            records: message.records,
            delivery_count: message.delivery_count,
            topic_id: id.topic_id,
            acquired_at: now,
        });
        state.add(ready);
        has_records
    }

    /// Handles a partition that cannot be read from this broker.
    fn on_partition_moved(&self, topic: &str, data: &PartitionData, endpoints: &[NodeEndpoint]) {
        let leader = &data.current_leader;
        let endpoint = endpoints.iter().find(|broker| broker.node_id == leader.leader_id).and_then(|broker| {
            let port = u16::try_from(broker.port).ok()?;
            let rack = broker.rack.clone().map(String::from);
            Some(CachedBrokerMetadata { id: broker.node_id, host: broker.host.to_string(), port, rack })
        });
        if leader.leader_id >= 0 {
            self.network.note_leader(topic, data.partition_index, leader.leader_id, leader.leader_epoch, endpoint);
        }
        self.state.lock().are_leaders_stale = true;
    }

    /// Handles a ShareAcknowledge response. Returns whether any acknowledgements failed transiently and were requeued.
    fn on_acknowledge_response(
        &self,
        node: NodeId,
        acknowledgements: &[AcknowledgedRange],
        response: &ShareAcknowledgeResponse,
        now: Duration,
    ) -> bool {
        let partition_code = |partition: PartitionId| {
            let topic = response.responses.iter().find(|topic| topic.topic_id == partition.topic_id)?;
            let data = topic.partitions.iter().find(|data| data.partition_index == partition.index)?;
            Some(data.error_code)
        };

        let mut needs_retry = false;
        let mut state = self.state.lock();
        for range in acknowledgements {
            let code = match response.error_code {
                ErrorCode::NONE => partition_code(range.partition).unwrap_or(ErrorCode::NONE),
                code => code,
            };

            let job_count = u64::try_from(range.last - range.first + 1).unwrap_or(0);
            // A retry cannot help after a leader change, because the locks are lost with the old leader.
            let is_temporary = code.retriable() && !ClientError::kafka(code, "").wants_metadata();
            match (range.kind, code) {
                (AcknowledgeType::Renew, ErrorCode::NONE) => state.locks.on_renewed(node, *range, now),
                (AcknowledgeType::Renew, code) => {
                    state.locks.on_renewal_failed(node, *range);
                    let group = &self.config.group_id;
                    let index = range.partition.index;
                    let AcknowledgedRange { first, last, .. } = range;
                    tracing::warn!(
                        "group {group}: the locks of messages {first} to {last} of partition {index} were not renewed, so \
                         they may run again: {code}"
                    );
                }
                (AcknowledgeType::Gap, _) | (AcknowledgeType::HandBack, ErrorCode::NONE) => {}
                (AcknowledgeType::Accept | AcknowledgeType::DeadLetter, ErrorCode::NONE) => {
                    state.counts.accepted += job_count
                }
                (AcknowledgeType::Release, ErrorCode::NONE) => state.counts.released += job_count,
                (AcknowledgeType::Reject, ErrorCode::NONE) => state.counts.rejected += job_count,
                _ if is_temporary && !state.is_closing_or_failed() => {
                    state.locks.requeue_acknowledgement(node, *range);
                    needs_retry = true;
                }
                // The lock was lost, so the record is available anyway.
                (AcknowledgeType::HandBack, _) => {}
                _ => {
                    state.counts.late += job_count;
                    let index = range.partition.index;
                    let AcknowledgedRange { first, last, .. } = range;
                    tracing::warn!(
                        "group {}: the broker did not confirm the acknowledgement of messages {first} to {last} of partition \
                         {index}, so they may run again if their topic still exists: {code}",
                        self.config.group_id
                    );
                }
            }
        }
        needs_retry
    }

    /// Drops this member's locks and pending requests on a broker whose session has ended.
    fn on_session_lost(&self, node: NodeId, is_stale: bool) {
        let mut state = self.state.lock();
        let lost = state.locks.drop_broker_locks(node);
        state.counts.late += lost;
        state.are_leaders_stale |= is_stale;
        let has_records = false;
        state.demand.on_fetch_response(node, has_records);
        state.fetching_brokers.remove(&node);
        state.acknowledging_brokers.remove(&node);
        drop(state);
        self.acknowledgements_confirmed.notify_waiters();
        self.wake_tasks();
    }
}
