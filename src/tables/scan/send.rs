//! Produces the rows of a stream of `RecordBatch`es to a topic.
//!
//! Sending runs in time slices on the caller's thread, because the stream may execute arbitrary code, even in another
//! language. Each call sends rows until its deadline, and the next call resumes from there. Delivery results are
//! collected while later rows are sent, so memory usage stays near the producer's `buffer.memory` plus one
//! `RecordBatch`.

use std::fmt;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use strandline_client::ClientError;
use strandline_client::producer::bulk::{BulkSendCounts, BulkSendReport};
use strandline_client::producer::{BulkProducer, ProducerRecord};
use strandline_common::clock::SharedClock;
use strandline_common::ids::Timestamp;

use super::ArrowProduceError;
use super::encode::RowEncoder;
use super::pace::ReplayRate;
use super::plan::{ArrowProducePlan, KeyOrValueEncodingPlan};

/// The number of rows to prepare at a time, because a `RecordBatch` can be arbitrarily large.
const SLICE_ROWS: usize = 8192;
/// The number of rows between two checks of the clock.
const ROWS_PER_CLOCK_CHECK: usize = 64;

/// A trait object, so that the loop over the rows is compiled in this optimized crate instead of the caller's.
type Batches<'a> = dyn Iterator<Item = Result<RecordBatch, ArrowError>> + 'a;

/// The slice of a batch that is being sent.
struct PendingSlice {
    rows: RowEncoder,
    next_row: usize,
}

/// Sends the rows of a table to a topic, one time slice per call.
pub struct ArrowTableProducer<'a> {
    plan: ArrowProducePlan,
    bulk: BulkProducer<'a>,
    clock: SharedClock,
    /// The rest of the current `RecordBatch`.
    batch: Option<RecordBatch>,
    slice: Option<PendingSlice>,
    /// The number of rows before the slice.
    sent_rows: u64,
    is_input_exhausted: bool,
    oldest_timestamp: Option<Timestamp>,
    pace: Option<ReplayRate>,
}

impl<'a> ArrowTableProducer<'a> {
    /// Creates a sender for the topic of `bulk`. Sends nothing yet.
    ///
    /// # Errors
    /// [`ArrowProduceError::Invalid`] if the plan's fixed partition does not exist.
    pub fn new(plan: ArrowProducePlan, bulk: BulkProducer<'a>) -> Result<ArrowTableProducer<'a>, ArrowProduceError> {
        if let Some(partition) = plan.fixed_partition() {
            let topic = bulk.topic();
            let partition_count = bulk.partition_count();
            if usize::try_from(partition).is_err() {
                return Err(ArrowProduceError::Invalid(format!("partition is {partition}: it must be at least 0")));
            }
            if partition as usize >= partition_count {
                let message = format!("topic {topic} has no partition {partition}: it has {partition_count}");
                return Err(ArrowProduceError::Invalid(message));
            }
        }

        let clock = bulk.producer().network().connector().clock.clone();
        Ok(ArrowTableProducer {
            plan,
            bulk,
            clock,
            batch: None,
            slice: None,
            sent_rows: 0,
            is_input_exhausted: false,
            oldest_timestamp: None,
            pace: None,
        })
    }

    /// Delays each row until its timestamp is due at the given replay rate. `None` disables pacing.
    pub fn at_pace(self, pace: Option<ReplayRate>) -> ArrowTableProducer<'a> {
        ArrowTableProducer { pace, ..self }
    }

    /// Sends rows for approximately `time_budget`. Returns `true` once every row has been delivered or has failed.
    /// Every call must pass the same `batches`, which must match the plan's schema.
    ///
    /// # Errors
    /// Fails on an error that aborts the whole table. Rows that the producer has already accepted are still sent.
    pub fn advance(&mut self, batches: &mut Batches<'_>, time_budget: Duration) -> Result<bool, ArrowProduceError> {
        let deadline = self.clock.monotonic() + time_budget;
        while !self.is_input_exhausted {
            if self.slice.is_none() && !self.prepare_slice(batches)? {
                self.is_input_exhausted = true;
                break;
            }

            let oldest = self.oldest_timestamp;
            self.send(deadline)?;
            // Return if the oldest timestamp changed, so that the caller can check it against retention before the
            // stream blocks.
            if self.slice.is_some() || self.oldest_timestamp != oldest || self.clock.monotonic() >= deadline {
                return Ok(false);
            }
        }
        Ok(self.bulk.finish(deadline))
    }

    /// Counts the rows so far by state.
    pub fn counts(&mut self) -> BulkSendCounts {
        self.bulk.counts()
    }

    /// Returns the oldest value seen so far in the timestamp column.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.oldest_timestamp
    }

    /// Returns warnings about rows that may not have been encoded as the user intended.
    pub fn warnings(&self) -> Vec<String> {
        let mut cell_warnings: Vec<String> = match &self.plan.value {
            KeyOrValueEncodingPlan::Object(object) => object.warning.get().into_iter().cloned().collect(),
            KeyOrValueEncodingPlan::Schema(rows) => {
                self.plan.untyped_warning.iter().cloned().chain(rows.warnings()).collect()
            }
            KeyOrValueEncodingPlan::Encoded(values) => values.warnings(),
            KeyOrValueEncodingPlan::Null | KeyOrValueEncodingPlan::Column(_) | KeyOrValueEncodingPlan::Lacking => {
                Vec::new()
            }
        };
        if let KeyOrValueEncodingPlan::Schema(keys) = &self.plan.key {
            cell_warnings.extend(keys.warnings());
        }

        let truncated = self.plan.only_timestamp.iter().filter(|column| column.is_truncated.get().is_some());
        let timestamp_warning = truncated.map(|column| {
            let name = &column.name;
            format!(
                "timestamp: column {name:?} has fractions of a millisecond, which a record's timestamp truncates: \
                 keep=True keeps them in the value; or round the column"
            )
        });

        cell_warnings.into_iter().chain(timestamp_warning).collect()
    }

    /// Returns the delivery results, with rows numbered from 0. The report is complete once
    /// [`ArrowTableProducer::advance`] has returned `true`.
    pub fn into_report(self) -> BulkSendReport {
        self.bulk.into_report()
    }

    /// Prepares the next slice; returns `false` if there is none.
    fn prepare_slice(&mut self, batches: &mut Batches<'_>) -> Result<bool, ArrowProduceError> {
        let data_error = |row| move |source| ArrowProduceError::Data { row, source };
        // Collect delivery results, since most earlier rows have completed by this point.
        self.bulk.collect_completed();

        loop {
            let batch = match self.batch.take() {
                Some(batch) => batch,
                None => match batches.next() {
                    None => return Ok(false),
                    Some(batch) => batch.map_err(data_error(self.sent_rows))?,
                },
            };
            let rows = batch.num_rows();
            if rows == 0 {
                continue;
            }

            let slice = batch.slice(0, rows.min(SLICE_ROWS));
            let encoder =
                RowEncoder::new(&self.plan, &slice, self.sent_rows as usize).map_err(data_error(self.sent_rows))?;
            self.slice = Some(PendingSlice { rows: encoder, next_row: 0 });
            self.batch = (rows > SLICE_ROWS).then(|| batch.slice(SLICE_ROWS, rows - SLICE_ROWS));
            return Ok(true);
        }
    }

    /// Sends rows from the current slice, and clears the slice after its last row.
    fn send(&mut self, deadline: Duration) -> Result<(), ArrowProduceError> {
        let Some(PendingSlice { rows, next_row: next }) = &mut self.slice else { return Ok(()) };
        let bulk = &mut self.bulk;
        let clock = &self.clock;
        let first_table_row = self.sent_rows;
        let topic = bulk.topic().clone();

        let mut now: Timestamp = clock.now();
        let mut failed: Option<ClientError> = None;
        let start = *next;
        let mut wait = Duration::ZERO;

        // The callback returns `false` to stop at a row, which the next call retries.
        let stopped = rows.for_each_record(&self.plan, &topic, start, |row, encoded| {
            let is_clock_check_due = row % ROWS_PER_CLOCK_CHECK == ROWS_PER_CLOCK_CHECK - 1;
            if is_clock_check_due {
                // Skip the deadline check at the first row, so that each call attempts at least one row.
                if row > start && clock.monotonic() >= deadline {
                    return false;
                }
                now = clock.now();
            }

            let table_row = first_table_row + row as u64;
            let sent = match encoded {
                Ok(record) => {
                    // When sending is paced by timestamp, stop at a row that is not due yet, and sleep below.
                    if let Some((pace, timestamp)) = self.pace.as_mut().zip(record.timestamp) {
                        wait = pace.wait(timestamp, clock.monotonic());
                        if !wait.is_zero() {
                            return false;
                        }
                    }
                    let valid_timestamp = record.timestamp.filter(|timestamp| *timestamp >= 0);
                    self.oldest_timestamp = self.oldest_timestamp.into_iter().chain(valid_timestamp).min();
                    let record = ProducerRecord { timestamp: record.timestamp.or(Some(now)), ..record };
                    bulk.send(table_row, &record, deadline)
                }
                Err(ClientError::Invalid(problem)) if self.plan.is_declared => {
                    bulk.reject_record(table_row, ClientError::Invalid(format!("row {table_row}: {problem}").into()));
                    Ok(true)
                }
                Err(error) => {
                    bulk.reject_record(table_row, error);
                    Ok(true)
                }
            };
            sent.unwrap_or_else(|error| {
                failed = Some(error);
                false
            })
        });

        *next = stopped.map_err(|source| ArrowProduceError::Data { row: first_table_row, source })?;
        if let Some(error) = failed {
            return Err(error.into());
        }

        if !wait.is_zero() {
            let wait = wait.min(deadline.saturating_sub(clock.monotonic()));
            bulk.producer().network().connector().runtime.block_on(async { clock.sleep(wait).await });
        }

        if *next == rows.count() {
            self.sent_rows += rows.count() as u64;
            self.slice = None;
        }
        Ok(())
    }
}

impl fmt::Debug for ArrowTableProducer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArrowTableProducer").field("topic", self.bulk.topic()).finish_non_exhaustive()
    }
}
