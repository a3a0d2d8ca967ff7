//! Tails a topic, returning records as Arrow record batches as they arrive. By default the stream is unbounded.
//!
//! A [`TopicTailReader`] reads all partitions concurrently through a [`Consumer`]. Rows are in offset order within a
//! partition, and in arrival order across partitions. A record batch is returned when it reaches `batch_rows` rows or a
//! size limit, or `max_wait` after its first row arrived. It is never empty.
//!
//! Without a consumer group, each partition starts at its given offset, and new partitions are read from their first
//! record. With a group, the group assigns the partitions, and each starts at its committed offset, falling back to the
//! given offset. Automatic commits cover a batch only once the next batch is requested, so a batch is redelivered if
//! processing fails midway. Each partition's start offset is committed too, so that a restart skips nothing in a
//! partition that has not yet received a record.
//!
//! Rows are buffered in the reader rather than in a future, so calls are cancel-safe.

mod control;
mod empty_offsets;
mod ending;
mod row_buffer;
mod widening;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::{Field, Fields, Schema, SchemaRef};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_client::ClientError;
use strandline_client::consumer::{Consumer, FetchedBatch, PollResult, RebalanceEvent, UncommittedRecords};
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::MetadataRequestScope;
use strandline_network::offsets::{CommittedOffset, EARLIEST, LATEST};
use strandline_protocol::ErrorCode;

use self::ending::END_CHECK_INTERVAL;
use self::row_buffer::{FetchedBatchBuffer, RowBatchLimits};
use super::ScanError;
use super::decode_failures::DecodeWarnings;
use super::parts::TopicScanSpec;
use super::paths::FieldPath;
use super::rows::{ArrowRowsBuilder, DecodedArrowRows};
use super::schema::{ScanColumn, ScanSchema, UntypedFields};
use super::time_range::TimeRange;
use strandline_columns::Inference;

/// The default time to wait for more rows before returning a partial batch.
pub const MAX_WAIT: Duration = Duration::from_secs(1);
/// The maximum poll duration between checks of the topic's metadata.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reads a topic's records as they arrive. See the module documentation for batching and commit behavior.
pub struct TopicTailReader {
    consumer: Consumer,
    topic: Arc<str>,
    topic_id: Uuid,
    /// Whether to also read partitions that are added later.
    follows_new_partitions: bool,
    /// The start offset for each partition that has no committed offset. A partition missing from this map starts at
    /// its first record.
    start_offsets: BTreeMap<i32, Offset>,
    /// The start timestamp, if any. Earlier rows are skipped until a partition is in `started_partitions`, which holds
    /// the partitions that have reached this time or were positioned by a seek or a committed offset.
    start_timestamp: Option<Timestamp>,
    started_partitions: BTreeSet<i32>,
    scan_schema: ScanSchema,
    schema: SchemaRef,
    limits: RowBatchLimits,
    /// Whether the offsets of returned rows are committed when the next batch is requested.
    auto_commits: bool,
    buffer: FetchedBatchBuffer,
    /// The next offset to commit for each partition with uncommitted progress.
    uncommitted: HashMap<TopicPartition, CommittedOffset>,
    /// The returned rows that no commit covers, including those of transactions. Other threads report aborts to it.
    uncommitted_records: Arc<Mutex<UncommittedRecords>>,
    /// The highest offset that may be committed for each partition that has a limit.
    commit_limits: BTreeMap<i32, Offset>,
    /// Partitions that the group has assigned, and that have no position yet.
    unpositioned: Vec<TopicPartition>,
    /// Revoked partitions, which the next poll removes.
    revoked: Vec<TopicPartition>,
    /// Rebalance events that the caller has not retrieved yet. `None` unless rebalance reporting is enabled.
    events: Option<VecDeque<RebalanceEvent>>,
    /// Whether the topic has appeared in the cluster's metadata.
    has_seen_topic: bool,
    notices: DecodeWarnings,
    /// The offset after the last returned row of each partition.
    positions: BTreeMap<i32, Offset>,
    /// Whether the fields of JSON values still have to be inferred.
    needs_inference: bool,
    /// The columns to select after inference, or `None` for all columns.
    columns: Option<Vec<(String, String)>>,
    /// The end offset of each partition, if the stream is bounded.
    end_offsets: Option<BTreeMap<i32, Offset>>,
    /// The timestamps of the rows to return, if the stream ends at a time.
    times: Option<TimeRange>,
    is_at_end: bool,
    /// Whether the assignment is complete. Only then does an empty assignment mean that there is nothing to read.
    has_assignment: bool,
    /// When the last batch was returned, on the monotonic clock.
    returned_at: Option<Duration>,
}

impl TopicTailReader {
    /// Creates a reader with the topic, schema and `batch_rows` of `spec`. Each partition starts at the beginning of
    /// its range. If `follows_new_partitions` is set, partitions that are added later are read too.
    ///
    /// If `consumer` has a group ID, the reader joins that group, and `spec` must cover all partitions. The consumer
    /// must not have auto-commit enabled.
    ///
    /// # Errors
    /// [`ScanError::Client`] if the consumer fails.
    pub fn new(
        mut consumer: Consumer,
        spec: &TopicScanSpec,
        follows_new_partitions: bool,
        max_wait: Duration,
        auto_commits: bool,
    ) -> Result<TopicTailReader, ScanError> {
        let start_offsets: BTreeMap<i32, Offset> =
            spec.ranges.iter().map(|range| (range.partition, range.start)).collect();
        if consumer.config().group_id.is_some() {
            consumer.subscribe([spec.topic.as_str()])?;
        } else {
            let name = |partition| TopicPartition::new(spec.topic.as_str(), partition);
            consumer.assign_from(start_offsets.iter().map(|(partition, offset)| (name(*partition), Some(*offset))))?;
        }

        Ok(TopicTailReader {
            positions: start_offsets.clone(),
            end_offsets: None,
            times: Some(spec.times).filter(|times| times.end.is_some()),
            is_at_end: false,
            has_assignment: consumer.config().group_id.is_none(),
            returned_at: None,
            needs_inference: false,
            columns: None,
            auto_commits: auto_commits && consumer.config().group_id.is_some(),
            consumer,
            topic: spec.topic.as_str().into(),
            topic_id: spec.topic_id,
            follows_new_partitions,
            start_offsets,
            start_timestamp: spec.times.start,
            started_partitions: BTreeSet::new(),
            schema: spec.scan_schema.schema(),
            scan_schema: spec.scan_schema.clone(),
            limits: RowBatchLimits { batch_rows: spec.batch_rows.max(1), max_wait },
            buffer: FetchedBatchBuffer::default(),
            uncommitted: HashMap::new(),
            uncommitted_records: Arc::default(),
            commit_limits: BTreeMap::new(),
            unpositioned: Vec::new(),
            revoked: Vec::new(),
            events: None,
            has_seen_topic: false,
            notices: DecodeWarnings::default(),
        })
    }

    /// Defers JSON schema inference until the first rows with fields arrive, and then selects `columns`.
    pub fn infer_from_first_rows(&mut self, columns: Option<Vec<(String, String)>>) {
        self.needs_inference = true;
        self.columns = columns;
    }

    /// Returns the reader's column definitions.
    pub fn scan_schema(&self) -> &ScanSchema {
        &self.scan_schema
    }

    /// Sets the positions that a group member reports until the partitions are assigned to it.
    pub fn expect_committed(&mut self, offsets: BTreeMap<i32, Offset>) {
        self.positions.extend(offsets);
    }

    /// Returns the next offset to read in each partition. For a partition of another group member, this is the last
    /// position that this member knows.
    pub fn positions(&self) -> &BTreeMap<i32, Offset> {
        &self.positions
    }

    /// Returns the Arrow schema of the record batches.
    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Returns the decode warnings collected so far.
    pub fn notices(&self) -> &DecodeWarnings {
        &self.notices
    }

    /// Returns the currently assigned partitions.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.consumer.assignment()
    }

    /// Waits for the next record batch. If `timeout` expires, returns the rows buffered so far, or `None` if there are
    /// none. Also returns `None` when a rebalance event is pending or the end offsets are reached.
    ///
    /// # Errors
    /// Fails if polling the consumer fails, the topic was deleted, or a record cannot be decoded. An undecodable record
    /// stays buffered, so later calls fail again until it is dropped, for example by a seek.
    pub fn next(&mut self, timeout: Option<Duration>) -> BoxFuture<'_, Result<Option<RecordBatch>, ScanError>> {
        Box::pin(async move {
            // A member that is read again after its end polls once, so that it does not block a rebalance.
            let mut must_poll = std::mem::take(&mut self.is_at_end) && self.consumer.config().group_id.is_some();
            if self.auto_commits {
                self.auto_commit().await?;
            }
            self.returned_at = None;
            self.uncommitted_records.lock().note_poll();
            self.discard_revoked_offsets();

            // The last poll may have buffered rows from a recreated topic.
            if self.consumer.network().view().topics.contains_key(&self.topic) {
                self.check_topic_metadata()?;
            }

            let deadline = timeout.map(|timeout| self.now() + timeout);
            loop {
                self.position_new_partitions().await?;
                if let Some(start) = self.start_timestamp {
                    self.buffer.skip_before(start, &mut self.started_partitions);
                }
                if self.skip_empty_offsets() && self.auto_commits {
                    self.auto_commit().await?;
                }

                // Return the buffered rows before reporting a revocation, so that the caller can still commit them.
                let has_rows_before_revocation = !self.revoked.is_empty() && !self.buffer.batches.is_empty();
                if self.events.as_ref().is_some_and(|events| !events.is_empty()) && !has_rows_before_revocation {
                    return Ok(None);
                }

                let now = self.now();
                // `batch_wait` is `None` if no rows are buffered.
                let batch_wait = self.buffer.time_until_due(self.limits, now);
                let time_left = deadline.map(|deadline| deadline.saturating_sub(now));
                let has_fetched_all = self.has_fetched_to_end();
                if has_fetched_all && batch_wait.is_none() {
                    if std::mem::take(&mut must_poll) {
                        self.poll_consumer(Duration::ZERO).await?;
                        continue;
                    }
                    self.finish();
                    return Ok(None);
                }

                let expects_no_more = has_fetched_all || !self.revoked.is_empty();
                let is_due = batch_wait == Some(Duration::ZERO) || (batch_wait.is_some() && expects_no_more);
                if is_due || (batch_wait.is_some() && time_left == Some(Duration::ZERO)) {
                    let key_schemas = self.scan_schema.key_schemas.as_ref().map(|key| &key.schemas);
                    for schemas in self.scan_schema.schemas.iter().chain(key_schemas) {
                        schemas.set_topic(&self.topic);
                        schemas.load(self.buffer.batches.iter().flat_map(FetchedBatch::records)).await?;
                    }
                    return self.take_record_batch().map(Some);
                }

                let age = self.consumer.network().metadata_age();
                let metadata_ttl = self.consumer.network().config().metadata_max_age.saturating_sub(age);
                // Without a group, no rebalance announces new partitions, so they must be found in the metadata.
                if metadata_ttl.is_zero() && self.consumer.config().group_id.is_none() {
                    self.refresh_metadata().await;
                }

                let end_check = self.end_offsets.as_ref().map(|_| END_CHECK_INTERVAL);
                let wait =
                    [batch_wait, time_left, end_check].into_iter().flatten().fold(TOPIC_CHECK_INTERVAL, Duration::min);
                // Wake up when the metadata expires. The lower bound prevents a busy loop if it has already expired.
                let wait = wait.min(metadata_ttl.max(Duration::from_millis(100)));
                self.poll_consumer(wait).await?;
                if time_left == Some(Duration::ZERO) && self.buffer.batches.is_empty() {
                    return Ok(None);
                }
            }
        })
    }

    /// Polls the consumer for at most `wait`, buffers the fetched batches and handles the rebalance events.
    async fn poll_consumer(&mut self, wait: Duration) -> Result<(), ScanError> {
        let max_rows = self.limits.batch_rows - self.buffer.rows;
        let PollResult { events, batches } = match self.consumer.poll(Some(max_rows), wait).await {
            Err(ClientError::NoOffset(name)) => {
                self.check_topic_metadata()?;
                return Err(self.out_of_range_error(name).await);
            }
            polled => polled?,
        };

        let now = self.now();
        for batch in batches {
            for rows in self.before_end(batch) {
                self.buffer.push(rows, now);
            }
        }
        for event in events {
            self.handle_rebalance(event);
        }

        self.check_topic_metadata()
    }

    /// Commits the offsets of the returned rows for the group.
    ///
    /// # Errors
    /// The errors of [`Consumer::commit`].
    pub fn commit(&mut self) -> BoxFuture<'_, Result<(), ScanError>> {
        Box::pin(async move {
            let offsets = self.offsets_to_commit();
            if !offsets.is_empty() || self.consumer.config().group_id.is_none() {
                self.consumer.commit(Some(offsets.clone())).await?;
            }
            self.uncommitted_records.lock().note_commit(&offsets);
            self.uncommitted.retain(|name, pending| offsets.get(name).is_none_or(|done| done.offset < pending.offset));
            Ok(())
        })
    }

    /// Commits as a request for the next batch would, for a caller that returns buffered rows without reading.
    ///
    /// # Errors
    /// The errors of [`Consumer::commit`], except those caused by a rebalance.
    pub fn commit_if_automatic(&mut self) -> BoxFuture<'_, Result<(), ScanError>> {
        Box::pin(async move { if self.auto_commits { self.auto_commit().await } else { Ok(()) } })
    }

    /// Leaves the group and closes all connections, without committing the last batch's offsets.
    pub fn close(&mut self, within: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.consumer.close(within).await;
        })
    }

    fn now(&self) -> Duration {
        self.consumer.network().connector().clock.monotonic()
    }

    /// Commits the offsets of the returned rows. Errors caused by a rebalance are only logged: another member may
    /// already own the partitions, and their rows will be read again.
    async fn auto_commit(&mut self) -> Result<(), ScanError> {
        let processing_time = self.returned_at.map(|returned_at| self.now().saturating_sub(returned_at));
        let error = match self.commit().await {
            Err(ScanError::Client(error)) => error,
            result => return result,
        };
        match error.code() {
            Some(ErrorCode::REBALANCE_IN_PROGRESS) => {
                tracing::info!(topic = %self.topic, %error, "offsets were not committed: the group is rebalancing");
            }
            Some(ErrorCode::ILLEGAL_GENERATION | ErrorCode::UNKNOWN_MEMBER_ID) => {
                self.report_lost_commit(processing_time, &error);
            }
            _ => return Err(error.into()),
        }
        Ok(())
    }

    /// Logs that a batch will be delivered again. `processing_time` is `None` if no batch was waiting for the commit.
    fn report_lost_commit(&self, processing_time: Option<Duration>, error: &ClientError) {
        let topic = &self.topic;
        let Some(processing_time) = processing_time else {
            tracing::info!(%topic, %error, "offsets were not committed: the group is rebalancing");
            return;
        };
        tracing::warn!(
            target: "strandline::client",
            "the last batch of topic {topic} was not committed, so its rows will be delivered again ({error}). It took \
             {:.1} s to process: if that exceeds max_poll_interval_ms, lower batch_rows or raise max_poll_interval_ms",
            processing_time.as_secs_f64()
        );
    }

    /// Discards the uncommitted offsets of revoked partitions. Their rows were returned, and the caller had a chance to
    /// commit.
    fn discard_revoked_offsets(&mut self) {
        for name in std::mem::take(&mut self.revoked) {
            self.uncommitted.remove(&name);
        }
    }

    fn handle_rebalance(&mut self, event: RebalanceEvent) {
        if let Some(events) = &mut self.events {
            events.push_back(event.clone());
        }
        match event {
            RebalanceEvent::Assigned(_) => self.has_assignment = true,
            // Under the consumer group protocol, no assignment follows a revocation.
            RebalanceEvent::Revoked(_) if self.consumer.config().uses_consumer_protocol => {}
            RebalanceEvent::Revoked(_) | RebalanceEvent::Lost(_) => self.has_assignment = false,
        }

        match event {
            RebalanceEvent::Assigned(partitions) => {
                self.uncommitted_records.lock().forget(&partitions);
                self.unpositioned.extend(partitions);
            }
            RebalanceEvent::Revoked(partitions) => {
                self.unpositioned.retain(|name| !partitions.contains(name));
                if self.buffer.batches.is_empty() && self.events.is_none() {
                    for name in &partitions {
                        self.uncommitted.remove(name);
                    }
                } else {
                    // Keep the uncommitted offsets until the buffered rows and the event have been returned, so that
                    // the caller can still commit them.
                    self.revoked = partitions;
                }
            }
            RebalanceEvent::Lost(partitions) => {
                self.unpositioned.retain(|name| !partitions.contains(name));
                for name in &partitions {
                    self.uncommitted.remove(name);
                }
                self.buffer.drop_partitions(&partitions);
            }
        }
    }

    /// Positions newly assigned partitions. A partition without a committed offset seeks to its start offset, which
    /// also becomes its first offset to commit.
    async fn position_new_partitions(&mut self) -> Result<(), ScanError> {
        if self.unpositioned.is_empty() {
            return Ok(());
        }

        let committed = self.consumer.committed(&self.unpositioned).await?;
        let is_added =
            |name: &&TopicPartition| !self.start_offsets.contains_key(&name.partition) && !committed.contains_key(name);
        let added: HashMap<_, _> =
            self.unpositioned.iter().filter(is_added).map(|name| (name.clone(), EARLIEST)).collect();
        let log_starts = if added.is_empty() { HashMap::new() } else { self.consumer.list_offsets(&added).await? };

        for name in std::mem::take(&mut self.unpositioned) {
            if self.buffer.keeps_position(&name, committed.contains_key(&name)) {
                self.started_partitions.insert(name.partition);
                self.positions.extend(committed.get(&name).map(|committed| (name.partition, committed.offset)));
                continue;
            }

            self.started_partitions.remove(&name.partition);
            let log_start = log_starts.get(&name).map_or(0, |listed| listed.offset);
            let offset = self.start_offsets.get(&name.partition).copied().unwrap_or(log_start);
            self.consumer.seek(&name, offset)?;
            self.positions.insert(name.partition, offset);
            self.uncommitted.insert(name, CommittedOffset { topic_id: self.topic_id, ..CommittedOffset::new(offset) });
        }

        if self.auto_commits { self.auto_commit().await } else { Ok(()) }
    }

    async fn refresh_metadata(&self) {
        if let Err(error) =
            self.consumer.network().refresh(MetadataRequestScope::Topics(std::slice::from_ref(&self.topic))).await
        {
            tracing::debug!(topic = %self.topic, %error, "could not refresh the metadata");
        }
    }

    /// Checks the topic's metadata for deletion, recreation and added partitions.
    fn check_topic_metadata(&mut self) -> Result<(), ScanError> {
        let view = self.consumer.network().view();
        let Some(topic) = view.topics.get(&self.topic) else {
            if self.has_seen_topic && view.errors.contains_key(&self.topic) {
                return Err(self.topic_deleted_error());
            }
            return Ok(());
        };

        self.has_seen_topic = true;
        // A zero ID means unknown. Adopt the first real ID, so that a later change reveals a recreated topic.
        if self.topic_id.is_zero() {
            self.topic_id = topic.id;
        }
        if !topic.id.is_zero() && topic.id != self.topic_id {
            return Err(self.topic_deleted_error());
        }

        // A group assigns new partitions through a rebalance. Without one, assign them here.
        let known_count = self.start_offsets.last_key_value().map_or(0, |(partition, _)| partition + 1);
        let count = topic.partitions.len() as i32;
        if self.follows_new_partitions && known_count < count && self.consumer.config().group_id.is_none() {
            self.consumer.assign_from((0..count).map(|index| (TopicPartition::new(&*self.topic, index), None)))?;
            self.start_offsets.extend((known_count..count).map(|partition| (partition, 0)));
        }
        Ok(())
    }

    /// Builds the error for an out-of-range position: either the records were deleted or the log was truncated.
    async fn out_of_range_error(&self, partition: TopicPartition) -> ScanError {
        // Reconstruct the fetch position from the most recent source: buffered rows, then returned rows, then the
        // start.
        let last_batch = self.buffer.batches.iter().rev().find(|batch| **batch.partition() == partition);
        let from = last_batch.map(FetchedBatch::next_offset);
        let from = from.or_else(|| self.uncommitted.get(&partition).map(|pending| pending.offset));
        let from = from.or_else(|| self.positions.get(&partition.partition).copied()).unwrap_or(0);

        let look_up = async |timestamp| -> Result<Option<Offset>, ClientError> {
            let found = self.consumer.list_offsets(&HashMap::from([(partition.clone(), timestamp)])).await?;
            Ok(found.get(&partition).map(|listed| listed.offset))
        };
        match (look_up(EARLIEST).await, look_up(LATEST).await) {
            (Ok(Some(log_start)), _) if from < log_start => ScanError::Gone { partition, from, log_start },
            (_, Ok(Some(log_end))) => ScanError::Cut { partition, end: from, log_end },
            (Err(error), _) | (_, Err(error)) => error.into(),
            (_, Ok(None)) => ClientError::NoOffset(partition).into(),
        }
    }

    fn topic_deleted_error(&self) -> ScanError {
        let context = format!("topic {} was deleted", self.topic);
        ClientError::kafka(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, context).into()
    }

    /// Returns the JSON fields of the buffered rows, after the known fields.
    fn buffered_json_fields(&self) -> Result<Schema, ScanError> {
        let named = self.scan_schema.json.iter().flat_map(|json| json.fields()).map(|field| field.name().as_str());
        let mut inference = Inference::new(named).parsing_dates(self.scan_schema.date_fields.clone());
        for batch in &self.buffer.batches {
            for value in batch.records().filter_map(|record| record.value) {
                self.scan_schema.infer_from_value(&mut inference, value);
            }
        }
        Ok(inference.finish(0, &Fields::empty())?.schema)
    }

    /// Infers the JSON columns from the buffered rows. The schema becomes final once any field has a non-null type.
    fn infer(&mut self) -> Result<(), ScanError> {
        let json = self.buffered_json_fields()?;
        if self.scan_schema.is_json_list && self.scan_schema.lacks_json_fields(&json) {
            return Ok(());
        }

        // Drop null placeholder fields whose names turned out to be paths into nested objects.
        let typed: Fields = json.fields().iter().filter(|field| !field.data_type().is_null()).cloned().collect();
        let is_path = |field: &Field| field.data_type().is_null() && FieldPath::find(&typed, field.name()).is_some();
        let json = Schema::new(json.fields().iter().filter(|field| !is_path(field)).cloned().collect::<Fields>());
        if json.fields().iter().any(|field| !field.data_type().is_null()) {
            self.needs_inference = false;
        }

        // Selecting the columns again may add the headers column, so keep it only if it was present before.
        let has_headers = self.scan_schema.columns.iter().any(|(_, column)| *column == ScanColumn::Headers);
        self.scan_schema =
            ScanSchema { json: Some(Arc::new(json)), ..self.scan_schema.clone() }.choose(self.columns.as_deref())?;
        self.scan_schema.columns.retain(|(_, column)| has_headers || *column != ScanColumn::Headers);
        self.schema = self.scan_schema.schema();
        Ok(())
    }

    fn decode(&self) -> Result<DecodedArrowRows, ScanError> {
        let mut rows = ArrowRowsBuilder::new(&self.scan_schema, self.schema.clone(), usize::MAX, UntypedFields::AsText);
        self.buffer.next_rows().iter().for_each(|batch| rows.add_fetched(batch));
        rows.finish()
    }

    /// Returns the buffered rows as a record batch, stopping at the size limit or before the first record that cannot
    /// be decoded. That record's error is returned once no rows precede it.
    fn take_record_batch(&mut self) -> Result<RecordBatch, ScanError> {
        if self.needs_inference {
            self.infer()?;
        }

        let mut decoded = self.decode()?;
        if self.widen(&decoded)? {
            decoded = self.decode()?;
        }
        decoded.notices.check_no_field_is_omitted(&self.topic)?;
        let DecodedArrowRows { batch: record_batch, error: failed, notices, .. } = decoded;
        if let (0, Some(error)) = (record_batch.num_rows(), failed) {
            return Err(error);
        }

        self.notices.add(notices);
        self.returned_at = Some(self.now());
        for batch in self.buffer.take(record_batch.num_rows()) {
            self.positions.insert(batch.partition().partition, batch.next_offset());
            if let Some(first) = batch.records().next() {
                self.uncommitted_records.lock().note_returned(batch.partition(), first.offset..batch.next_offset());
            }
            let leader_epoch = batch.leader_epoch();
            let topic_id = self.topic_id;
            let committed = CommittedOffset { leader_epoch, topic_id, ..CommittedOffset::new(batch.next_offset()) };
            self.uncommitted.insert(TopicPartition::clone(batch.partition()), committed);
        }
        Ok(record_batch)
    }
}
