//! The native part of `Topic.stream`, which follows a topic and returns batches as records arrive.
//!
//! The public class, `strandline.Stream`, is written in Python (`python/strandline/stream.py`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::ffi::FFI_ArrowSchema;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyIterator;
use pyo3::types::{PyCapsule, PyList};
use strandline_client::ClientError;
use strandline_client::consumer::{Consumer, RebalanceEvent};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::ConfigScope;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::{Call, nothing};
use strandline_python_runtime::closing::{CloseCause, LastCallback, MessageRecipient};
use strandline_python_runtime::loops::Loop;
use strandline_python_runtime::{Close, CloseFuture, ProcessLocal, convert, errors, handlers, types};
use strandline_python_source::ClusterSource;
use strandline_python_source::failure::FailureCheck;
use strandline_python_source::transactions::{InputOffsets, TransactionRegistry};
use strandline_scan::follow::{MAX_WAIT, TopicTailReader};
use strandline_scan::{Binary, ScanError, ScanSchema, TopicScanSpec};
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use crate::batches::NativeBatch;
use crate::capsules::SCHEMA;
use crate::origin::TopicOrigin;
use crate::scan;
use crate::scan::{ResolvedScan, ScanArguments};

/// Timeout for leaving the consumer group when a stream is closed or dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

type Next = Result<Option<RecordBatch>, ScanError>;

struct Inner {
    reader: Arc<tokio::sync::Mutex<TopicTailReader>>,
    on_revoke: Option<Py<PyAny>>,
    /// The partitions that have been reported to the callbacks as assigned.
    announced_partitions: Mutex<BTreeSet<TopicPartition>>,
    /// The thread that received the most recent batch.
    recipient: MessageRecipient,
    /// Set at shutdown if the most recent batch was not fully processed. Nothing is committed in that case.
    is_unfinished: AtomicBool,
    /// Set when shutdown starts. No more rows are returned after that, but `on_revoke` can still commit.
    is_ending: AtomicBool,
    /// Whether `on_revoke` is running as part of shutdown.
    is_revoking: watch::Sender<bool>,
    /// Copies of the schema and the positions after the most recent batch, which any thread can read.
    scan_schema: Mutex<ScanSchema>,
    positions: Mutex<BTreeMap<i32, Offset>>,
    /// Whether the last read reached the end offsets. Only applies with `stop_at_end`.
    is_at_end: AtomicBool,
    closed: AtomicBool,
    /// Whether the application closed the stream itself, rather than by closing the cluster.
    is_closed_by_user: AtomicBool,
    closing: Notify,
    failure: FailureCheck,
    /// The decode warnings that have already been reported.
    reported_warnings: Mutex<BTreeSet<String>>,
    /// The requested columns, if the topic had no fields to infer when the stream started.
    requested_columns: Option<Vec<(String, String)>>,
}

impl Inner {
    fn new(
        source: &ClusterSource,
        tail_reader: TopicTailReader,
        scan_schema: ScanSchema,
        on_revoke: Option<Py<PyAny>>,
        requested_columns: Option<Vec<(String, String)>>,
    ) -> Inner {
        Inner {
            positions: Mutex::new(tail_reader.positions().clone()),
            reader: Arc::new(tokio::sync::Mutex::new(tail_reader)),
            on_revoke,
            announced_partitions: Mutex::default(),
            recipient: MessageRecipient::default(),
            is_unfinished: AtomicBool::new(false),
            is_ending: AtomicBool::new(false),
            is_revoking: watch::Sender::new(false),
            scan_schema: Mutex::new(scan_schema),
            is_at_end: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            is_closed_by_user: AtomicBool::new(false),
            closing: Notify::new(),
            failure: source.failure().clone(),
            reported_warnings: Mutex::default(),
            requested_columns,
        }
    }

    fn lock_reader(&self, py: Python<'_>) -> PyResult<OwnedMutexGuard<TopicTailReader>> {
        self.check_open()?;
        handlers::end_interrupted_waits(py);
        self.reader.clone().try_lock_owned().map_err(|_| {
            errors::invalid("another thread is reading this stream: only one thread can read a stream at a time")
        })
    }

    /// Returns the result of [`TopicTailReader::next`], or `None` if the stream is closed while waiting.
    async fn next_batch(&self, follow: &mut TopicTailReader, timeout: Option<Duration>) -> Option<Next> {
        let closing = self.closing.notified();
        if self.is_ending.load(Ordering::Acquire) {
            return None;
        }
        tokio::select! {
            next = follow.next(timeout) => Some(next),
            () = closing => None,
        }
    }

    /// Saves the schema and positions after a batch, and emits any new decode warnings.
    fn note_batch(
        &self,
        py: Python<'_>,
        mut tail_reader: OwnedMutexGuard<TopicTailReader>,
        batch: Option<&RecordBatch>,
    ) -> PyResult<()> {
        self.scan_schema.lock().clone_from(tail_reader.scan_schema());
        self.positions.lock().clone_from(tail_reader.positions());
        self.is_at_end.store(tail_reader.is_at_end(), Ordering::Release);

        let mut warned = self.reported_warnings.lock();
        let warnings: Vec<String> =
            tail_reader.notices().all_warnings().into_iter().filter(|warning| warned.insert(warning.clone())).collect();
        drop(warned);

        if batch.is_some() {
            self.infer_again_if_untyped(&mut tail_reader);
        }
        // Warnings run Python code, in which a signal handler may need the stream.
        drop(tail_reader);
        strandline_python_source::warn(py, &warnings)
    }

    /// Selects the requested columns again at the next batch if none of them has had a value, because their names may
    /// turn out to be paths.
    fn infer_again_if_untyped(&self, follow: &mut TopicTailReader) {
        let scan_schema = follow.scan_schema();
        let Some(json) = &scan_schema.json else { return };
        let mut fields =
            scan_schema.columns.iter().filter_map(|(_, column)| json.fields().get(scan_schema.field_of(*column)?));
        if self.requested_columns.is_some() && fields.all(|field| field.data_type().is_null()) {
            follow.infer_from_first_rows(self.requested_columns.clone());
        }
    }

    /// Interrupts any pending reads, and prevents new ones.
    fn stop_reading(&self) {
        self.is_ending.store(true, Ordering::Release);
        self.closing.notify_waiters();
    }

    /// Runs a call that needs the stream's lock, restarting it if a signal handler needed the stream in the meantime.
    fn wait<T: Send + 'static>(
        &self,
        py: Python<'_>,
        call: impl Fn(OwnedMutexGuard<TopicTailReader>) -> BoxFuture<'static, T>,
    ) -> PyResult<T> {
        loop {
            if let Some(output) = handlers::wait_or_yield(py, call(self.lock_reader(py)?))? {
                return Ok(output);
            }
        }
    }

    fn check_open(&self) -> PyResult<()> {
        if self.closed.load(Ordering::Acquire) { Err(self.failure.closed_error("stream")) } else { Ok(()) }
    }
}

impl Close for Inner {
    /// Returns the final `on_revoke` call, if the stream still owns partitions that it reported as assigned.
    fn begin_close(self: Arc<Self>, py: Python<'_>, ending: CloseCause) -> PyResult<Option<LastCallback>> {
        let partitions: Vec<_> = std::mem::take(&mut *self.announced_partitions.lock()).into_iter().collect();
        let is_due = !partitions.is_empty() && !self.is_ending.load(Ordering::Acquire);
        if !is_due {
            return Ok(None);
        }
        let Some(on_revoke) = &self.on_revoke else { return Ok(None) };

        let partitions = types::partitions(py, &partitions)?.into_any().unbind();
        let inner = self.clone();
        self.is_revoking.send_replace(true);
        let callback = LastCallback::new(on_revoke.clone_ref(py), partitions, move |_| {
            inner.is_revoking.send_replace(false);
        });

        self.stop_reading();
        self.is_unfinished.store(!self.recipient.has_finished(py, ending)?, Ordering::Release);
        // The callback may use the stream, so a thread that waits for rows must have released it.
        runtime::wait(py, async { drop(self.reader.lock().await) })?;
        Ok(Some(callback))
    }

    fn close(self: Arc<Self>, within: Duration) -> CloseFuture {
        self.stop_reading();
        let closing = async move {
            let _ = self.is_revoking.subscribe().wait_for(|is_revoking| !is_revoking).await;
            self.closed.store(true, Ordering::Release);
            self.reader.lock().await.close(within).await;
        };
        Box::pin(async move { tokio::time::timeout(within, closing).await.unwrap_or_default() })
    }
}

/// The outcome of reading one of several streams.
struct FinishedRead {
    stream_index: usize,
    /// `None` if the stream was closed during the read.
    result: Option<Next>,
    /// The stream's reader, which is still locked.
    reader: OwnedMutexGuard<TopicTailReader>,
}

/// Reads all `streams` concurrently until one read finishes, and cancels the other reads.
fn wait_for_first_read(py: Python<'_>, streams: &[&Arc<Inner>], timeout: Option<Duration>) -> PyResult<FinishedRead> {
    loop {
        let mut reads = Vec::with_capacity(streams.len());
        for (stream_index, &stream) in streams.iter().enumerate() {
            let mut reader = stream.lock_reader(py)?;
            if stream.recipient.watch.is_interrupted() {
                runtime::wait(py, async { reader.redeliver_uncommitted() })?.map_err(errors::client)?;
            }
            stream.recipient.note_thread();

            let stream = Arc::clone(stream);
            reads.push(Box::pin(async move {
                let result = stream.next_batch(&mut reader, timeout).await;
                FinishedRead { stream_index, result, reader }
            }));
        }

        // A signal handler that needs one of the streams cancels the reads, which then start again.
        let first_read = select_all(reads).map(|(read, ..)| read);
        if let Some(read) = handlers::wait_or_yield(py, Box::pin(first_read))? {
            return Ok(read);
        }
    }
}

/// The unvalidated arguments that `Topic.stream` accepts in addition to the `Topic.scan` arguments.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct StreamArguments<'py> {
    pub max_wait: Option<f64>,
    pub commit: bool,
    pub stop_at_end: bool,
    /// `on_assign`, `on_revoke` and `on_lost`.
    pub callbacks: [Option<Bound<'py, PyAny>>; 3],
}

/// Creates a stream that follows `topic` from the given start.
pub fn make<'py>(
    py: Python<'py>,
    source: &Arc<ClusterSource>,
    topic: &str,
    given: ScanArguments<'_, 'py>,
    stream_arguments: StreamArguments<'py>,
) -> PyResult<Bound<'py, PyAny>> {
    let reads_all_partitions = given.partitions.is_none();
    let group_id = given.group_id;
    let has_end = given.end.is_some();
    let has_default_start = given.start.is_none() && !has_end;
    let isolation = given.isolation.to_owned();

    if !reads_all_partitions && let Some(group) = group_id {
        let message = format!(
            "partitions and group_id cannot be used together, because group {group:?} assigns the partitions: remove \
             one of them"
        );
        return Err(PyValueError::new_err(message));
    }

    let has_callbacks = stream_arguments.callbacks.iter().any(Option::is_some);
    check_callbacks(&stream_arguments.callbacks, group_id)?;

    let max_wait = match stream_arguments.max_wait {
        None => MAX_WAIT,
        Some(seconds) => Duration::try_from_secs_f64(seconds).map_err(|_| {
            PyValueError::new_err(format!("max_wait is {seconds}: it must be a non-negative number of seconds"))
        })?,
    };

    // The pending offsets of a crashed predecessor's transaction would block the lookup of the group's offsets.
    let is_transaction_input = group_id.is_some() && !stream_arguments.commit;
    if is_transaction_input {
        TransactionRegistry::get()?.initialize_outputs(source);
    }

    let ResolvedScan {
        scan, is_auto_binary, lacks_fields, columns, min_positions, member_offsets, start_group, ..
    } = scan::resolve_scan(py, &TopicOrigin::Cluster(source), topic, given)?;
    let mut parts: TopicScanSpec = scan.parts();
    if let (Some(group), Some(_)) = (group_id, parts.times.end) {
        return Err(PyValueError::new_err(format!(
            "end is a time, so group {group:?} would commit past the later rows between the selected ones: pass offsets \
             as end, or remove group_id"
        )));
    }
    for range in &mut parts.ranges {
        range.start =
            min_positions.get(&range.partition).map_or(range.start, |min_position| range.start.max(*min_position));
    }
    if is_auto_binary {
        // Use large binary columns, because pyarrow cannot process view types.
        parts.scan_schema.binary = Binary::Large;
    }

    let consumer = new_consumer(py, source, group_id, &isolation)?;

    let scan_schema = parts.scan_schema.clone();
    let mut tail_reader =
        TopicTailReader::new(consumer, &parts, reads_all_partitions, max_wait, stream_arguments.commit)
            .map_err(errors::scan)?;

    let ends: Option<BTreeMap<i32, Offset>> = (stream_arguments.stop_at_end || has_end)
        .then(|| parts.ranges.iter().map(|range| (range.partition, range.end)).collect());
    if let Some(ends) = &ends {
        tail_reader.stop_at(ends.clone());
        let skips_all = has_default_start && member_offsets.is_empty();
        if skips_all && scan.initial_logs().iter().any(|log| log.start < log.end) {
            return Err(PyValueError::new_err(format!(
                "stop_at_end would return no records from topic {topic:?}, because a stream starts at the end by \
                 default: pass start=\"earliest\" to read the existing records, or start=\"latest\" to skip them"
            )));
        }
        if start_group.is_some() && group_id.is_none() {
            let warning = format!(
                "this stream of topic {topic:?} starts at a group's offsets but never commits them, so the next run repeats \
                 its rows: pass group_id= instead of start=committed(...)"
            );
            runtime::log::now(py, runtime::log::Level::Warning, &warning)?;
        }
    }

    if is_transaction_input {
        TransactionRegistry::get()?.add_input(tail_reader.uncommitted_records());
    }
    tail_reader.expect_committed(member_offsets);
    // There were no records to infer the fields from, so the first rows that arrive determine them.
    if lacks_fields {
        tail_reader.infer_from_first_rows(columns.clone());
    }
    if has_callbacks {
        tail_reader.report_rebalances();
    }

    // The callbacks are `on_assign`, `on_revoke` and `on_lost`, in that order.
    let on_revoke = stream_arguments.callbacks[1].clone().map(Bound::unbind);
    let requested_columns = if lacks_fields { columns } else { None };
    let inner = Arc::new(Inner::new(source, tail_reader, scan_schema, on_revoke, requested_columns));
    source.register(&inner)?;

    let native = NativeStream {
        inner: ProcessLocal::new("stream", inner),
        topic: topic.to_owned(),
        group_id: group_id.map(ToOwned::to_owned),
        ends,
    };
    names::stream::Stream.call(py, (native, stream_arguments.callbacks))
}

fn check_callbacks(callbacks: &[Option<Bound<'_, PyAny>>], group_id: Option<&str>) -> PyResult<()> {
    if callbacks.iter().any(Option::is_some) && group_id.is_none() {
        return Err(PyValueError::new_err("on_assign, on_revoke and on_lost require a consumer group: pass group_id"));
    }
    if let Some(invalid) = callbacks.iter().flatten().find(|callback| !callback.is_callable()) {
        return Err(PyTypeError::new_err(format!(
            "a callback is {invalid:?}: it must be a function that accepts the partitions"
        )));
    }
    Ok(())
}

/// Creates the consumer that a stream reads from.
fn new_consumer(
    py: Python<'_>,
    source: &Arc<ClusterSource>,
    group_id: Option<&str>,
    isolation: &str,
) -> PyResult<Consumer> {
    let overrides = [
        ("enable.auto.commit", "false"),
        // If retention has removed the next records, the stream must fail.
        ("auto.offset.reset", "none"),
        ("isolation.level", isolation),
        // Following a deleted topic must not create it again.
        ("allow.auto.create.topics", "false"),
        // Always override `group.id`, so that a stream without a group does not inherit the client's.
        ("group.id", group_id.unwrap_or_default()),
    ];

    let values = source.values(py, ConfigScope::Consumer, None, None, &overrides)?;
    Consumer::new(source.connector()?, &values).map_err(errors::client)
}

fn native_stream<'py>(given: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, NativeStream>>> {
    Ok(given.getattr_opt("_native")?.and_then(|native| native.cast_into().ok()))
}

/// Returns whether `given` is a `Stream`.
pub fn is_stream(given: &Bound<'_, PyAny>) -> PyResult<bool> {
    Ok(native_stream(given)?.is_some())
}

/// Returns the offsets that a transaction commits for a `Stream`, or `None` if `given` is not a `Stream`.
pub fn offsets_to_send(
    given: &Bound<'_, PyAny>,
    transactional_id: &str,
) -> PyResult<Option<Result<InputOffsets, ClientError>>> {
    let Some(native) = native_stream(given)? else { return Ok(None) };
    let inner = native.get().inner.get()?;
    let mut reader = inner.lock_reader(given.py())?;

    // A rewind starts fetches, which need the runtime.
    let result = runtime::wait(given.py(), async { reader.offsets_to_send(transactional_id) })?;
    if result.is_err() {
        inner.positions.lock().clone_from(reader.positions());
        inner.is_at_end.store(false, Ordering::Release);
    }

    let input = reader.uncommitted_records().clone();
    Ok(Some(result.map(|(committer, offsets)| InputOffsets { input, committer, offsets })))
}

/// A followed topic; the native part of `strandline.Stream`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeStream {
    inner: ProcessLocal<Arc<Inner>>,
    topic: String,
    group_id: Option<String>,
    ends: Option<BTreeMap<i32, Offset>>,
}

#[pymethods]
impl NativeStream {
    /// The topic's name.
    #[getter]
    fn topic(&self) -> &str {
        &self.topic
    }

    /// The id of its consumer group.
    #[getter]
    fn group_id(&self) -> Option<&str> {
        self.group_id.as_deref()
    }

    /// The columns: the name and the content of each.
    #[getter]
    fn columns(&self) -> PyResult<Vec<(String, &'static str)>> {
        let scan_schema = self.inner.get()?.scan_schema.lock();
        Ok(scan_schema.columns.iter().map(|(name, column)| (name.clone(), column.name())).collect())
    }

    /// The offset after the returned rows of each partition.
    #[getter]
    fn positions(&self) -> PyResult<BTreeMap<i32, Offset>> {
        Ok(self.inner.get()?.positions.lock().clone())
    }

    /// The exclusive end offset of each partition, or `None` if the stream has no end.
    #[getter]
    fn ends(&self) -> Option<BTreeMap<i32, Offset>> {
        self.ends.clone()
    }

    /// Whether the last read found no rows left, with `stop_at_end`.
    #[getter]
    fn is_at_end(&self) -> PyResult<bool> {
        Ok(self.inner.get()?.is_at_end.load(Ordering::Acquire))
    }

    /// Return an Arrow schema in a capsule.
    fn schema<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyCapsule>> {
        let schema = FFI_ArrowSchema::try_from(self.inner.get()?.scan_schema.lock().schema().as_ref());
        PyCapsule::new_with_value(py, schema.map_err(|cause| errors::scan(ScanError::Arrow(cause)))?, SCHEMA)
    }

    /// Return the assigned partitions; `None` while another thread reads the stream.
    fn assignment<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyList>>> {
        let inner = self.inner.get()?;
        let Ok(follow) = inner.reader.try_lock() else { return Ok(None) };
        types::partitions(py, &follow.assignment()).map(Some)
    }

    /// Return the iterator for one loop over `batches`.
    fn watch(&self, batches: Py<PyIterator>) -> PyResult<Loop> {
        Ok(self.inner.get()?.recipient.watch.watch(batches))
    }

    /// Return whether an exception has left a loop over the last batch.
    fn is_interrupted(&self) -> PyResult<bool> {
        Ok(self.inner.get()?.recipient.watch.is_interrupted())
    }

    /// Return the index of the first stream that has rows or a rebalance, and its rows. Waits without limit or up to
    /// `timeout` seconds; then there are no rows.
    #[staticmethod]
    #[pyo3(signature = (streams, timeout))]
    fn next(py: Python<'_>, streams: Vec<Py<Self>>, timeout: Option<f64>) -> PyResult<(usize, Option<NativeBatch>)> {
        let timeout = convert::timeout(timeout)?;
        let inners = streams.iter().map(|stream| stream.get().inner.get()).collect::<PyResult<Vec<_>>>()?;
        if inners.is_empty() {
            return Err(PyValueError::new_err("there is no stream to read"));
        }

        let FinishedRead { stream_index, result, reader } = wait_for_first_read(py, &inners, timeout)?;
        let inner = inners[stream_index];
        let Some(result) = result else { return Err(inner.failure.closed_error("stream")) };
        let batch = result.map_err(errors::scan)?;

        inner.note_batch(py, reader, batch.as_ref())?;
        Ok((stream_index, batch.map(NativeBatch::new)))
    }

    /// Take the oldest rebalance: 0 for assigned, 1 for revoked or 2 for lost, and the partitions.
    fn next_rebalance<'py>(&self, py: Python<'py>) -> PyResult<Option<(usize, Bound<'py, PyList>)>> {
        let inner = self.inner.get()?;
        let rebalance = inner.lock_reader(py)?.next_rebalance();
        let (kind, partitions) = match rebalance {
            None => return Ok(None),
            Some(RebalanceEvent::Assigned(partitions)) => (0, partitions),
            Some(RebalanceEvent::Revoked(partitions)) => (1, partitions),
            Some(RebalanceEvent::Lost(partitions)) => (2, partitions),
        };
        for name in &partitions {
            let mut announced = inner.announced_partitions.lock();
            if kind == 0 {
                announced.insert(name.clone());
            } else {
                announced.remove(name);
            }
        }
        Ok(Some((kind, types::partitions(py, &partitions)?)))
    }

    /// Continue these partitions at these offsets.
    fn seek(&self, py: Python<'_>, offsets: BTreeMap<i32, Offset>) -> PyResult<()> {
        let inner = self.inner.get()?;
        let mut follow = inner.lock_reader(py)?;
        let moved = runtime::wait(py, async { follow.seek(&offsets) })?;
        inner.positions.lock().clone_from(follow.positions());
        inner.is_at_end.store(false, Ordering::Release);
        moved.map_err(errors::client)
    }

    /// Pause or resume these partitions.
    fn set_paused(&self, py: Python<'_>, partitions: Vec<i32>, paused: bool) -> PyResult<()> {
        let mut follow = self.inner.get()?.lock_reader(py)?;
        let setting = async { if paused { follow.pause(&partitions) } else { follow.resume(&partitions) } };
        runtime::wait(py, setting)?.map_err(errors::client)
    }

    /// Return the paused partitions.
    fn paused(&self, py: Python<'_>) -> PyResult<Vec<i32>> {
        Ok(self.inner.get()?.lock_reader(py)?.paused())
    }

    /// Return the offset after the last readable record of each partition.
    fn end_offsets(&self, py: Python<'_>) -> PyResult<BTreeMap<i32, Offset>> {
        self.inner
            .get()?
            .wait(py, |follow| Box::pin(async move { follow.end_offsets().await }))?
            .map_err(errors::client)
    }

    /// Commit the offsets of the returned rows.
    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        let inner = self.inner.get()?;
        if inner.is_unfinished.load(Ordering::Acquire) {
            return inner.check_open();
        }
        inner.wait(py, |mut follow| Box::pin(async move { follow.commit().await }))?.map_err(errors::scan)
    }

    /// Commit as the next read would: only if the stream has a group and commits automatically.
    fn commit_if_automatic(&self, py: Python<'_>) -> PyResult<()> {
        let inner = self.inner.get()?;
        inner.wait(py, |mut follow| Box::pin(async move { follow.commit_if_automatic().await }))?.map_err(errors::scan)
    }

    /// Never commit beyond these offsets, until the next call. Other partitions have no limit.
    fn limit_commits(&self, py: Python<'_>, offsets: BTreeMap<i32, Offset>) -> PyResult<()> {
        self.inner.get()?.lock_reader(py)?.limit_commits(offsets);
        Ok(())
    }

    /// Record that the reader has asked for more rows, which a merge serves without a read.
    fn note_poll(&self, py: Python<'_>) -> PyResult<()> {
        self.inner.get()?.lock_reader(py)?.uncommitted_records().lock().note_poll();
        Ok(())
    }

    /// Return whether `send_offsets` has rewound the stream since its last read.
    fn is_rewound(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.inner.get()?.lock_reader(py)?.uncommitted_records().lock().is_rewound())
    }

    /// Continue at the first row that has been read but not committed.
    fn rewind_uncommitted(&self, py: Python<'_>) -> PyResult<()> {
        let inner = self.inner.get()?;
        let mut reader = inner.lock_reader(py)?;
        let result = runtime::wait(py, async { reader.rewind_uncommitted() })?;
        inner.positions.lock().clone_from(reader.positions());
        inner.is_at_end.store(false, Ordering::Release);
        result.map(drop).map_err(errors::client)
    }

    /// Leave the group and close all connections; a second call does nothing.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let inner = self.inner.get()?;
        inner.is_closed_by_user.store(true, Ordering::Release);
        let callback = inner.clone().begin_close(py, CloseCause::Call)?;
        Call::raw(inner.clone().close(CLOSE_TIMEOUT), nothing).after_callbacks(callback).wait(py).map(drop)
    }

    /// Whether the reader closed it, and whether it is closed at all.
    #[getter]
    fn closed(&self) -> PyResult<(bool, bool)> {
        let inner = self.inner.get()?;
        Ok((inner.is_closed_by_user.load(Ordering::Acquire), inner.closed.load(Ordering::Acquire)))
    }
}

impl Drop for NativeStream {
    fn drop(&mut self) {
        if let Ok(inner) = self.inner.get()
            && !inner.closed.load(Ordering::Acquire)
        {
            runtime::close_behind(inner.clone(), CLOSE_TIMEOUT);
        }
    }
}
