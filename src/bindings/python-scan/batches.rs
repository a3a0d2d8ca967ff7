//! Exports a scan's record batches through the Arrow PyCapsule interface, and emits the scan's warnings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow_array::ffi::to_ffi;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_array::{Array, RecordBatch, RecordBatchIterator, RecordBatchReader, StructArray};
use arrow_schema::{ArrowError, SchemaRef};
use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use strandline_common::ids::Offset;
use strandline_python_runtime::{ProcessLocal, errors, foreign};
use strandline_python_source as source;
use strandline_scan::{DecodeWarnings, LostRange, ScanError, ScanProgress, ScanReader, TopicScan, Widening};

use crate::arrow_input;
use crate::capsules::{ARRAY, SCHEMA, STREAM};
use crate::receipts::Receipt;
use crate::work::{self, ScanWork};

/// Warns about deleted offsets that a reader has skipped.
pub(crate) fn warn_of_lost(py: Python<'_>, lost: &[LostRange]) -> PyResult<()> {
    source::warn(py, &lost.iter().map(ToString::to_string).collect::<Vec<_>>())
}

/// Emits a warning from a thread owned by another library. Returns an error if Python's warning filter raises.
fn warn_from_foreign_thread(warn: impl FnOnce(Python<'_>) -> PyResult<()>) -> Result<(), ArrowError> {
    // While the interpreter exits, the warning cannot be shown.
    let warned = foreign::unless_exiting(|| Python::try_attach(warn)).flatten();
    warned.unwrap_or(Ok(())).map_err(|error| ArrowError::ExternalError(Box::new(error)))
}

fn exiting() -> ArrowError {
    ArrowError::ExternalError("the interpreter is shutting down".into())
}

/// A batch reader for consumers that may run outside Python. Its schema is fixed, so it fails at a field that has no
/// column. It warns about skipped offsets as it reads, and about values after the last batch.
pub struct WarningReader {
    topic: String,
    reader: ScanReader,
    receipt: Option<Receipt>,
    has_begun: bool,
    has_ended: bool,
}

impl WarningReader {
    pub(crate) fn new(scan: &TopicScan, reader: ScanReader, receipt: Option<Receipt>) -> WarningReader {
        WarningReader { topic: scan.topic().to_owned(), reader, receipt, has_begun: false, has_ended: false }
    }

    fn read(&mut self) -> Result<Option<RecordBatch>, ArrowError> {
        // Some engines open a stream only to get its schema, so the read does not start until the first batch is
        // requested.
        if !std::mem::replace(&mut self.has_begun, true) {
            self.receipt.iter().for_each(Receipt::begin);
        }
        let next = self.reader.next_batch()?;
        self.reader.notices().check_complete(&self.topic)?;
        let lost = self.reader.take_lost();
        if !lost.is_empty() {
            warn_from_foreign_thread(|py| warn_of_lost(py, &lost))?;
        }

        // Some consumers call `next` again after the end of the stream.
        if next.is_none() && !std::mem::replace(&mut self.has_ended, true) {
            if *self.reader.notices() != DecodeWarnings::default() {
                warn_from_foreign_thread(|py| source::warn(py, &self.reader.notices().all_warnings()))?;
            }
            self.receipt.iter().for_each(|receipt| receipt.finish(&self.reader));
        }
        Ok(next)
    }
}

impl Iterator for WarningReader {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        if foreign::is_shut_out() {
            return Some(Err(exiting()));
        }
        let next = self.read();
        Receipt::note_result(self.receipt.as_ref(), next).transpose()
    }
}

impl RecordBatchReader for WarningReader {
    fn schema(&self) -> SchemaRef {
        self.reader.schema()
    }
}

/// An iterator over the batches of a scan.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeBatches {
    inner: ProcessLocal<Batches>,
    progress: Arc<ScanProgress>,
    topic: String,
    outgrown: AtomicBool,
    is_quiet: AtomicBool,
    receipt: Option<Receipt>,
}

impl NativeBatches {
    pub(crate) fn new(scan: &TopicScan, reader: ScanReader, receipt: Option<Receipt>) -> NativeBatches {
        receipt.iter().for_each(Receipt::begin);
        let progress = reader.progress();
        let topic = scan.topic().to_owned();
        let inner = ProcessLocal::new("scan", Batches::new(reader));
        NativeBatches {
            inner,
            progress,
            topic,
            outgrown: AtomicBool::new(false),
            is_quiet: AtomicBool::new(false),
            receipt,
        }
    }

    /// Widens `scan` after this reader has outgrown its schema. `read` must contain the batches that the reader returned.
    pub(crate) fn widen(&self, py: Python<'_>, scan: TopicScan, read: &[Py<NativeBatch>]) -> PyResult<Widening> {
        let reader = self.inner.get()?.reader.clone();
        let batches = read.iter().map(|batch| batch.get().batch.clone()).collect();
        let widening = work::run(py, move || reader.lock().widen(&scan, batches))?;
        if matches!(widening, Widening::Complete(..)) {
            self.end(py)?;
        }
        Ok(widening)
    }

    /// Emits the reader's warnings, and records that the application has received all the batches.
    fn end(&self, py: Python<'_>) -> PyResult<()> {
        if !self.is_quiet.load(Ordering::Relaxed) {
            let warnings = self.inner.get()?.reader.lock().notices().all_warnings();
            source::warn(py, &warnings)?;
        }
        self.receipt.iter().try_for_each(|receipt| self.finish(receipt))
    }

    /// Records in `receipt` that the application has received all the batches.
    pub(crate) fn finish(&self, receipt: &Receipt) -> PyResult<()> {
        receipt.finish(&self.inner.get()?.reader.lock());
        Ok(())
    }
}

type Next = Result<Option<RecordBatch>, ScanError>;

struct Batches {
    reader: Arc<Mutex<ScanReader>>,
    /// The read that was in flight when Ctrl-C interrupted the wait. It yields the next batch, or an error if its
    /// download was cancelled.
    interrupted_read: Mutex<Option<ScanWork<Next>>>,
}

impl Batches {
    fn new(reader: ScanReader) -> Batches {
        Batches { reader: Arc::new(Mutex::new(reader)), interrupted_read: Mutex::new(None) }
    }

    fn next(&self, py: Python<'_>) -> PyResult<Next> {
        let coming = self.interrupted_read.lock().take();
        let mut coming = match coming {
            Some(coming) => coming,
            None => {
                let reader = self.reader.clone();
                ScanWork::start(move || reader.lock().next_batch())?
            }
        };

        let next = coming.join(py);
        if next.is_err() {
            *self.interrupted_read.lock() = Some(coming);
        } else {
            coming.report(py)?;
        }
        next
    }
}

#[pymethods]
impl NativeBatches {
    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<NativeBatch>> {
        let batches = self.inner.get()?;
        let mut next = batches.next(py)?;
        if next.is_ok() && !self.is_quiet.load(Ordering::Relaxed) {
            next = batches.reader.lock().notices().check_complete(&self.topic).and(next);
        }
        let lost = batches.reader.lock().take_lost();
        warn_of_lost(py, &lost)?;
        match next {
            Ok(Some(batch)) => Ok(Some(NativeBatch::new(batch))),
            Ok(None) => self.end(py).map(|()| None),
            Err(ScanError::Outgrown) => {
                self.outgrown.store(true, Ordering::Relaxed);
                Ok(None)
            }
            Err(other) => Receipt::note_result(self.receipt.as_ref(), Err(errors::scan(other))),
        }
    }

    /// Record that `to_batches` yields the last batch, so that a `with` block can commit it.
    fn mark_yielded(&self) -> PyResult<()> {
        if let Some(receipt) = &self.receipt {
            receipt.yielded(&self.inner.get()?.reader.lock());
        }
        Ok(())
    }

    /// Whether the batches ended because the scan must be `widened`.
    #[getter]
    fn outgrown(&self) -> bool {
        self.outgrown.load(Ordering::Relaxed)
    }

    /// The offset at which to resume each partition that the read has reached. If `outgrown` is set, the records before
    /// these offsets must be read again.
    #[getter]
    fn next_offsets(&self) -> PyResult<BTreeMap<i32, Offset>> {
        let next_offsets = self.inner.get()?.reader.lock().next_offsets().cloned();
        next_offsets.ok_or_else(|| PyRuntimeError::new_err("the read has no next offsets, because it has not finished"))
    }

    /// Whether a valid value so far is null because it does not fit the inferred type of its column.
    #[getter]
    fn has_lost_values(&self) -> PyResult<bool> {
        Ok(self.inner.get()?.reader.lock().has_lost_values())
    }

    /// Neither warn nor fail at a field without a column, because the caller reads `left_out`.
    fn keep_quiet(&self) {
        self.is_quiet.store(true, Ordering::Relaxed);
    }

    /// Let cached batches have string views in place of the schema's strings, for polars.
    fn prefer_string_views(&self) -> PyResult<()> {
        self.inner.get()?.reader.lock().prefer_string_views();
        Ok(())
    }

    /// Declare that this read only prepares another, so that the column cache counts the two as one.
    fn mark_as_preparatory(&self) -> PyResult<()> {
        self.inner.get()?.reader.lock().mark_as_preparatory();
        Ok(())
    }

    /// The fields without a column in the batches so far.
    #[getter]
    fn left_out(&self) -> PyResult<Vec<String>> {
        Ok(self.inner.get()?.reader.lock().notices().left_out.keys().cloned().collect())
    }

    /// Whether compaction has removed an offset that was read.
    #[getter]
    fn has_gaps(&self) -> bool {
        self.progress.has_gaps()
    }

    /// Return a reader of pyarrow as a stream in a capsule. Unlike the reader's own stream, it keeps no process from ending
    /// if a thread of another library still reads it.
    #[staticmethod]
    fn guarded<'py>(reader: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyCapsule>> {
        let batches = arrow_input::read(reader)?;
        let schema = batches.schema();
        let mut batches = foreign::ForeignOwned::new(batches);

        // Formatting a Python exception calls into the interpreter, so it must also happen inside the shutdown guard.
        let as_text = |error: ArrowError| match error {
            ArrowError::ExternalError(cause) => ArrowError::ExternalError(cause.to_string().into()),
            error => error,
        };
        let next = move || {
            let read = batches.with(|batches| batches.next().map(|batch| batch.map_err(as_text)));
            read.unwrap_or_else(|| Some(Err(exiting())))
        };

        let guarded = RecordBatchIterator::new(std::iter::from_fn(next), schema);
        PyCapsule::new_with_value(reader.py(), FFI_ArrowArrayStream::new(Box::new(guarded)), STREAM)
    }

    /// The number of offsets that were read, and their total.
    #[getter]
    fn progress(&self) -> (u64, u64) {
        (self.progress.done(), self.progress.total())
    }
}

/// One batch of rows, for libraries with Arrow's PyCapsule interface.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeBatch {
    batch: RecordBatch,
}

impl NativeBatch {
    /// Wraps a batch for Python.
    pub fn new(batch: RecordBatch) -> NativeBatch {
        NativeBatch { batch }
    }
}

#[pymethods]
impl NativeBatch {
    /// Return the batch as a pair of capsules: an Arrow schema and an array of structs.
    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_array__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<&Bound<'py, PyCapsule>>,
    ) -> PyResult<(Bound<'py, PyCapsule>, Bound<'py, PyCapsule>)> {
        // The interface allows a producer to ignore the requested schema.
        let _ = requested_schema;
        let data = StructArray::from(self.batch.clone()).into_data();
        let (array, schema) = to_ffi(&data).map_err(|cause| errors::scan(ScanError::Arrow(cause)))?;
        Ok((PyCapsule::new_with_value(py, schema, SCHEMA)?, PyCapsule::new_with_value(py, array, ARRAY)?))
    }

    /// Return a stream of only this batch in a capsule.
    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_stream__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<&Bound<'py, PyCapsule>>,
    ) -> PyResult<Bound<'py, PyCapsule>> {
        let _ = requested_schema;
        let reader = RecordBatchIterator::new([Ok(self.batch.clone())], self.batch.schema());
        PyCapsule::new_with_value(py, FFI_ArrowArrayStream::new(Box::new(reader)), STREAM)
    }

    fn __len__(&self) -> usize {
        self.batch.num_rows()
    }
}
