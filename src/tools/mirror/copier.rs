//! Sends the requests for all partition copies, and dispatches the responses to them.
//!
//! At most one request of each kind is in flight per leader, and it covers all of that leader's partitions. A thousand
//! idle partitions therefore cost one long-polling fetch per source broker. When a request fails, its partitions back
//! off and the metadata is refreshed.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use strandline_common::ids::{LeaderEpoch, NodeId, TopicPartition};
use strandline_connection::{ClientError, TransferProgress};
use strandline_network::{MetadataRequestScope, NetworkClient};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::PartitionData;
use strandline_protocol::messages::produce::PartitionProduceResponse;

use super::partition_copy::{Append, Leader, PartitionCopy};
use super::requests::{self, PARTITION_BYTES, PartitionResponses, Ticket};
use super::run::{Progress, Run};
use super::{CALL_TIMEOUT, SCHEMAS};

/// How long a fetch waits for records. `SHORT_WAIT` applies instead when other partitions of the same leader will soon
/// be ready to fetch.
const MAX_WAIT: Duration = Duration::from_millis(500);
const SHORT_WAIT: Duration = Duration::from_millis(5);
/// The limit on buffered bytes across all partitions. Fetching pauses while it is reached.
const MAX_BUFFERED_BYTES: usize = 16 << 20;
/// How often the copier checks for new partitions and expired backoffs.
const TICK: Duration = Duration::from_millis(50);
/// How often an in-flight request is checked for progress. An empty fetch completes sooner, so it never counts as a
/// transfer.
const TRANSFER_CHECK: Duration = Duration::from_secs(1);

/// One of the two clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Side {
    Source,
    Target,
}

/// Identifies a request by kind and destination. At most one request per slot is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Slot {
    Append(NodeId),
    Verify(NodeId),
    Fetch(NodeId),
    Metadata(Side),
}

/// Whether [`Run::copy`] writes to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyMode {
    Append,
    DryRun,
}

/// The appends for one target leader. `tickets` and `appends` correspond by index.
#[derive(Default)]
struct AppendBatch {
    tickets: Vec<Ticket>,
    appends: Vec<Append>,
}

/// The epochs to verify with one source leader. `tickets` and `epochs` correspond by index.
#[derive(Default)]
struct EpochChecks {
    tickets: Vec<Ticket>,
    epochs: Vec<LeaderEpoch>,
}

/// The partitions that are ready for a request, grouped by leader.
#[derive(Default)]
struct Due {
    appends: BTreeMap<NodeId, AppendBatch>,
    epochs: BTreeMap<NodeId, EpochChecks>,
    fetches: BTreeMap<NodeId, Vec<Ticket>>,
    /// Leaders whose fetch uses the short wait, because one of their partitions is only briefly excluded from it.
    short_wait_leaders: HashSet<NodeId>,
    /// The clusters whose metadata may be outdated.
    stale_metadata: HashSet<Side>,
}

impl Run {
    /// Copies records until the future is dropped. A [`CopyMode::DryRun`] appends nothing and fetches each partition
    /// once.
    pub(super) fn copy(&self, mode: CopyMode) -> BoxFuture<'_, Infallible> {
        let is_dry = mode == CopyMode::DryRun;
        Box::pin(async move {
            let mut in_flight: FuturesUnordered<BoxFuture<'_, Slot>> = FuturesUnordered::new();
            // A slot is a kind of request to one broker or cluster. Each slot has at most one request in flight.
            let mut busy = HashSet::new();
            let mut rotation = 0usize;

            loop {
                let due = self.due_requests(&busy, is_dry);
                // The closure is only `Send` if it borrows the futures mutably.
                let requests = &mut in_flight;
                let busy_slots = &mut busy;
                let mut send = move |slot, request| {
                    if busy_slots.insert(slot) {
                        requests.push(finish(slot, request));
                    }
                };

                for (leader, AppendBatch { tickets, appends }) in due.appends {
                    send(Slot::Append(leader), Box::pin(self.append(leader, tickets, appends)));
                }
                for (leader, EpochChecks { tickets, epochs }) in due.epochs {
                    send(Slot::Verify(leader), Box::pin(self.verify(leader, tickets, epochs)));
                }
                for (leader, mut tickets) in due.fetches {
                    // A broker fills its response in request order, so rotate the partitions to avoid starving any.
                    rotation = rotation.wrapping_add(1);
                    let first = rotation % tickets.len();
                    tickets.rotate_left(first);

                    let is_new = |ticket: &Ticket| {
                        self.progress.lock().copy_for(ticket).is_some_and(|state| state.source_ends.is_none())
                    };
                    let is_short_wait = due.short_wait_leaders.contains(&leader) || tickets.iter().any(is_new);
                    let max_wait = if is_short_wait { SHORT_WAIT } else { MAX_WAIT };
                    send(Slot::Fetch(leader), Box::pin(self.fetch(leader, tickets, max_wait)));
                }
                for side in due.stale_metadata {
                    send(Slot::Metadata(side), Box::pin(self.refresh(side)));
                }

                tokio::select! {
                    Some(slot) = in_flight.next() => drop(busy.remove(&slot)),
                    () = self.mirror.clock().sleep(TICK) => {}
                }
            }
        })
    }

    /// Collects the requests that are due, grouped by leader. Each partition in a request gets a `Ticket`, which
    /// records the state that it was sent in, so that a stale response can be ignored.
    fn due_requests(&self, busy: &HashSet<Slot>, is_dry: bool) -> Due {
        let source = self.mirror.source.network().view();
        let target = self.mirror.target.network().view();
        let now = self.mirror.clock().monotonic();
        let progress = &mut *self.progress.lock();

        let mut due = Due::default();
        due.stale_metadata.extend(std::mem::take(&mut progress.is_source_metadata_stale).then_some(Side::Source));
        due.stale_metadata.extend(std::mem::take(&mut progress.is_target_metadata_stale).then_some(Side::Target));

        let buffered_bytes: usize = progress.partition_copies.values().map(PartitionCopy::buffered).sum();
        let is_full = buffered_bytes >= MAX_BUFFERED_BYTES;

        // Copy the schemas that existed at the start of the run before any other record.
        let schemas =
            progress.partition_copies.get(&TopicPartition::new(SCHEMAS, 0)).filter(|copy| copy.failure.is_none());
        progress.has_copied_schemas |= is_dry
            || schemas
                .is_none_or(|state| state.source_ends.is_some_and(|ends| state.has_reached(ends.last_stable_offset)));

        let failed_topics: BTreeSet<String> = progress.failures().map(|(topic, _)| topic.to_owned()).collect();
        let ready_copies = progress
            .partition_copies
            .iter_mut()
            .filter(|(id, copy)| copy.is_ready(now) && !failed_topics.contains(&id.topic));
        for (id, copy) in ready_copies {
            let ticket = |copy: &PartitionCopy, topic_id, (_, leader_epoch): Leader| Ticket {
                id: id.clone(),
                topic_id,
                generation: copy.generation,
                leader_epoch,
                offset: copy.fetch_offset().unwrap_or(-1),
            };

            let Some(target_leader) = target.leader(&id.topic, id.partition) else {
                due.stale_metadata.insert(Side::Target);
                continue;
            };
            copy.note_target(target_leader);
            if !busy.contains(&Slot::Append(target_leader.0))
                && let Some(append) = copy.take_append(target_leader, is_dry)
            {
                let AppendBatch { tickets, appends } = due.appends.entry(target_leader.0).or_default();
                tickets.push(ticket(copy, copy.spec.target_id, target_leader));
                appends.push(append);
            }

            let Some(source_leader) = source.leader(&id.topic, id.partition) else {
                due.stale_metadata.insert(Side::Source);
                continue;
            };
            // Skip a topic that was recreated on the source. The topic survey reports it.
            if source.topic_id(&id.topic) != copy.spec.source_id || is_dry && copy.source_ends.is_some() {
                continue;
            }

            let has_buffer_space = !is_full && copy.buffered() < PARTITION_BYTES as usize;
            let may_fetch = copy.fetch_offset().is_some()
                && has_buffer_space
                && (progress.has_copied_schemas || id.topic == SCHEMAS);
            match copy.epoch_to_verify(source_leader) {
                Some(epoch) => {
                    let EpochChecks { tickets, epochs } = due.epochs.entry(source_leader.0).or_default();
                    tickets.push(ticket(copy, copy.spec.source_id, source_leader));
                    epochs.push(epoch);
                    due.short_wait_leaders.insert(source_leader.0);
                }
                // This partition cannot join the leader's next fetch, so keep that fetch short, or it would delay the
                // partition once it is ready.
                None if !may_fetch => drop(due.short_wait_leaders.insert(source_leader.0)),
                None if busy.contains(&Slot::Fetch(source_leader.0)) => {}
                None => due.fetches.entry(source_leader.0).or_default().push(ticket(
                    copy,
                    copy.spec.source_id,
                    source_leader,
                )),
            }
        }
        due
    }

    async fn refresh(&self, side: Side) {
        let topics: BTreeSet<Arc<str>> =
            self.progress.lock().partition_copies.keys().map(|id| id.topic.as_str().into()).collect();
        let admin = if side == Side::Source { &self.mirror.source } else { &self.mirror.target };
        let topics = Vec::from_iter(topics);
        tokio::select! {
            // Errors are ignored: the network client logs an outage, and the partitions request another refresh.
            _ = admin.network().refresh(MetadataRequestScope::Topics(&topics)) => {}
            // Time out, because other metadata requests queue behind this one.
            () = self.mirror.clock().sleep(CALL_TIMEOUT) => {}
        }
        self.mirror.clock().sleep(2 * TICK).await;
    }

    /// Calls `handle` with each partition's response, skipping stale responses. If `handle` fails or the response is
    /// missing, the partition backs off. An authorization error fails the partition instead.
    fn handle_responses<T>(
        &self,
        side: Side,
        tickets: &[Ticket],
        responses: PartitionResponses<T>,
        mut handle: impl FnMut(&mut PartitionCopy, &Ticket, T) -> Result<(), ErrorCode>,
    ) {
        let now = self.mirror.clock().monotonic();
        let progress = &mut *self.progress.lock();
        let request_error =
            responses.as_ref().err().map(|error: &ClientError| error.code().unwrap_or(ErrorCode::NETWORK_EXCEPTION));
        let mut responses = responses.unwrap_or_default().into_iter();

        let mut has_errors = false;
        for ticket in tickets {
            let response = responses.next().flatten();
            let Some(copy) = progress
                .copy_for(ticket)
                .filter(|copy| side == Side::Target || copy.fetch_offset() == Some(ticket.offset))
            else {
                continue;
            };

            // A broker omits partitions from its response while the client is over its quota.
            let code = request_error.unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
            let Err(code) = response.map_or(Err(code), |response| handle(copy, ticket, response)) else { continue };

            if code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
                let (user, operation) = if side == Side::Source { ("source", "Read") } else { ("target", "Write") };
                copy.failure = Some(format!("the {user}'s user needs {operation} on topic {:?}", ticket.id.topic));
            }
            // The append may or may not have been applied, so query the target's end offset again.
            if side == Side::Target {
                copy.restart();
            }

            copy.back_off(now);
            has_errors = true;
        }

        match side {
            Side::Source => progress.is_source_metadata_stale |= has_errors,
            Side::Target => progress.is_target_metadata_stale |= has_errors,
        }
    }

    /// Awaits a request, and records that its bytes are moving. On a slow link, one request can take minutes.
    async fn track_transfer<T>(&self, network: &NetworkClient, request: impl Future<Output = T>) -> T {
        // Each cluster's monotonic clock has its own origin.
        let clock = &network.connector().clock;
        let transfer = TransferProgress::default();
        let mut request = Box::pin(transfer.track(request));

        loop {
            tokio::select! {
                biased;
                response = &mut request => return response,
                () = clock.sleep(TRANSFER_CHECK) => {}
            }

            let advanced_at = transfer.latest();
            // An append that was uploaded quickly and then waits for replicas is not a slow transfer.
            if clock.monotonic().saturating_sub(advanced_at) < TRANSFER_CHECK / 2 {
                self.progress.lock().last_transfer_at = self.mirror.clock().monotonic();
            }
        }
    }

    /// Sends appends to a target leader, and applies each partition's response.
    async fn append(&self, leader: NodeId, tickets: Vec<Ticket>, appends: Vec<Append>) {
        let counts: BTreeMap<_, _> =
            tickets.iter().zip(&appends).map(|(ticket, append)| (&ticket.id, append.records)).collect();
        let target = self.mirror.target.network();
        let responses = self.track_transfer(target, requests::append(target, leader, &tickets, appends)).await;

        let now = self.mirror.clock().now();
        let mut copied = 0;
        let mut rejection = None;
        self.handle_responses(Side::Target, &tickets, responses, |copy, ticket, response: PartitionProduceResponse| {
            let start = response.log_start_offset;
            let end = response.mirror_end;
            let describe_rejection = || {
                let reason = response.error_message.as_deref().unwrap_or(response.error_code.message());
                format!("the target rejected the records of {}: {reason}", ticket.id)
            };
            match response.error_code {
                ErrorCode::NONE => {
                    copy.on_appended(start, end);
                    copied += counts.get(&ticket.id).copied().unwrap_or(0);
                }
                // The target does not end at the expected offset. This is also the response to an end offset query.
                ErrorCode::OFFSET_OUT_OF_RANGE => copy.continue_at(start, end, response.mirror_epoch, now),
                // A policy violation means that the mirror topic was stopped, which the topic survey detects.
                code @ (ErrorCode::POLICY_VIOLATION | ErrorCode::TOPIC_AUTHORIZATION_FAILED) => return Err(code),
                code @ (ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::KAFKA_STORAGE_ERROR) => {
                    rejection = Some(describe_rejection());
                    return Err(code);
                }
                code if code.retriable() && code != ErrorCode::CORRUPT_MESSAGE => return Err(code),
                _ => copy.failure = Some(describe_rejection()),
            }
            Ok(())
        });

        self.progress.lock().copied_records += copied;
        if let Some(rejection) = rejection {
            self.warn_once(format!("{rejection}; trying again"));
        }
    }

    async fn verify(&self, leader: NodeId, tickets: Vec<Ticket>, epochs: Vec<LeaderEpoch>) {
        let responses = requests::epoch_ends(self.mirror.source.network(), leader, &tickets, epochs).await;
        self.handle_responses(Side::Source, &tickets, responses, |copy, ticket, response| match response.error_code {
            ErrorCode::NONE => {
                copy.on_epoch_verified(&ticket.id, ticket.leader_epoch, response.leader_epoch, response.end_offset);
                Ok(())
            }
            code => Err(code),
        });
    }

    /// Fetches from a source leader, and buffers the records. Then looks up where to continue for each partition that
    /// is out of range, or stalled at a gap that compaction left.
    async fn fetch(&self, leader: NodeId, tickets: Vec<Ticket>, max_wait: Duration) {
        let source = self.mirror.source.network();
        let clock = self.mirror.clock();
        let sent_at = clock.now();
        let responses = self.track_transfer(source, requests::fetch(source, leader, &tickets, max_wait)).await;

        let is_empty = |data: &PartitionData| data.records.as_ref().is_none_or(|records| records.is_empty());
        // If the whole response is empty, an empty partition cannot have been crowded out by the others.
        let is_response_empty = responses.iter().flatten().flatten().all(is_empty);

        let mut out_of_range = Vec::new();
        let mut at_gap = Vec::new();
        let mut storage_errors = Vec::new();
        self.handle_responses(Side::Source, &tickets, responses, |copy, ticket, data| {
            match data.error_code {
                ErrorCode::NONE => {
                    let is_compacted = copy.spec.delete_retention_ms.is_some();
                    if is_response_empty && is_compacted && ticket.offset < data.last_stable_offset {
                        at_gap.push(ticket.clone());
                    }
                    copy.on_fetched(&ticket.id, data, sent_at);
                }
                ErrorCode::OFFSET_OUT_OF_RANGE => out_of_range.push(ticket.clone()),
                // Copy the buffered intact batches before reporting the corruption.
                code @ ErrorCode::CORRUPT_MESSAGE if copy.buffered() > 0 => return Err(code),
                code @ ErrorCode::CORRUPT_MESSAGE => {
                    let error = ClientError::fetch_failed(code, &ticket.id, data.error_message.as_deref());
                    copy.failure = Some(format!("could not read from the source: {error}"));
                }
                code @ ErrorCode::KAFKA_STORAGE_ERROR => {
                    storage_errors.push(ClientError::fetch_failed(code, &ticket.id, data.error_message.as_deref()));
                    return Err(code);
                }
                code => return Err(code),
            }
            Ok(())
        });

        for error in storage_errors {
            self.warn_once(format!("could not read from the source: {error}; trying again"));
        }

        if !out_of_range.is_empty() {
            let ranges = requests::ranges(source, &out_of_range).await;
            self.handle_responses(Side::Source, &out_of_range, ranges, |copy, ticket, range| {
                copy.out_of_range(&ticket.id, range.start..range.end, self.mirror.options.deleted_records, clock.now());
                // If the position has not changed, back off before fetching it again.
                if copy.fetch_offset() == Some(ticket.offset) { Err(ErrorCode::OFFSET_OUT_OF_RANGE) } else { Ok(()) }
            });
        }

        for ticket in at_gap {
            let end = requests::end_of_gap(source, &ticket).await.map(|end| vec![end]);
            self.handle_responses(Side::Source, &[ticket], end, |copy, ticket, end| {
                copy.skip_to(&ticket.id, end, sent_at);
                Ok(())
            });
        }
    }
}

impl Progress {
    /// Returns the partition copy that a request was sent for, unless it has restarted since.
    fn copy_for(&mut self, ticket: &Ticket) -> Option<&mut PartitionCopy> {
        self.partition_copies.get_mut(&ticket.id).filter(|copy| copy.generation == ticket.generation)
    }
}

fn finish(slot: Slot, request: BoxFuture<'_, ()>) -> BoxFuture<'_, Slot> {
    Box::pin(async move {
        request.await;
        slot
    })
}
