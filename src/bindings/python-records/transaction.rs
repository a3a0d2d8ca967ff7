//! Producer transactions, used as `with` and `async with` blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{Either, ready};
use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use strandline_client::consumer::UncommittedRecords;
use strandline_client::{ClientError, Result};
use strandline_network::preconnect;
use strandline_protocol::ErrorCode;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::log::Level;
use strandline_python_runtime::{ProcessLocal, errors, log};
use strandline_python_scan::stream;
use strandline_python_source::transactions::{InputOffsets, TransactionOutput, TransactionRegistry};

use crate::consumer::group_offsets;
use crate::producer_state::ProducerState;

/// Marks the error for a transaction that could not begin because another is open. `_workers/failures.py` reads it.
const BUSY_ATTRIBUTE: &str = "_strandline_producer_is_busy";
/// Marks an exception that left the transaction of a fenced producer. `_workers/failures.py` reads it.
const FATAL_ATTRIBUTE: &str = "_strandline_is_fatal";

/// A context manager that writes records atomically, returned by `Producer.transaction`.
///
/// Every record that the producer sends inside the `with` block is part of the transaction. The
/// transaction commits when the block exits normally, and aborts if the block raises an exception.
/// Consumers with `isolation_level="read_committed"` see the records only after a commit.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, cluster.producer(transactional_id="billing") as producer:
/// ...     with producer.transaction():
/// ...         _ = producer.send("invoices", "invoice 1")
/// ...         _ = producer.send("ledger", "42.00")
/// ...     with producer.transaction() as tx:
/// ...         _ = producer.send("invoices", "invoice 2")
/// ...         tx.abort()
/// ...     options = {"start": "earliest", "isolation_level": "read_committed", "stop_at_end": True}
/// ...     [message.value for message in cluster.consumer("invoices", **options)]
/// [b'invoice 1']
#[pyclass(frozen, module = "strandline")]
pub struct Transaction(Shared);

/// The asyncio version of `Transaction`, returned by `AsyncProducer.transaction`.
///
/// The transaction commits when its `async with` block exits normally, and aborts if the block raises
/// an exception.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> import strandline as sl
/// >>> async def main():
/// ...     async with sl.Cluster() as cluster, cluster.async_producer(transactional_id="billing") as producer:
/// ...         async with producer.transaction():
/// ...             first = producer.send("invoices", "invoice 1")
/// ...             second = producer.send("invoices", "invoice 2")
/// ...         return (await first).offset, (await second).offset
/// >>> asyncio.run(main())
/// (0, 1)
#[pyclass(frozen, module = "strandline")]
pub struct AsyncTransaction(Shared);

/// The implementation that both `Transaction` and `AsyncTransaction` wrap.
struct Shared {
    inner: ProcessLocal<Arc<ProducerState>>,
    /// True while the transaction is open.
    is_open: Arc<AtomicBool>,
    inputs: Arc<Mutex<TransactionInputs>>,
}

/// The results of a transaction's `send_offsets` calls.
#[derive(Default)]
struct TransactionInputs {
    sent: Vec<InputOffsets>,
    /// Whether an input was rewound. It delivers its records again, so committing their output would duplicate it.
    is_rewound: bool,
}

impl Shared {
    fn new(inner: &Arc<ProducerState>) -> Shared {
        Shared {
            inner: ProcessLocal::new("transaction", inner.clone()),
            is_open: Arc::default(),
            inputs: Arc::default(),
        }
    }

    fn begin(&self, transaction: Py<PyAny>) -> PyResult<Call> {
        let inner = self.inner.get()?.clone();
        let is_open = self.is_open.clone();
        let is_transactional = inner.sender().config().transactional.is_some();
        let registry = TransactionRegistry::get()?;
        let inputs = self.inputs.clone();
        let beginning = async move {
            inner.sender().begin_transaction().await.inspect_err(|error| {
                // The block is skipped, so its input is as unprocessed as after an abort.
                if !matches!(error, ClientError::Invalid(_)) {
                    registry.note_abort(inner.transactional_id());
                }
            })?;
            *inputs.lock() = TransactionInputs::default();
            is_open.store(true, Ordering::Release);
            Ok(())
        };
        let begun = move |py: Python<'_>, result: Result<()>| {
            let Err(error) = result else { return Ok(transaction) };
            // A transactional producer fails this way if a transaction is already open. Mark the exception for Python
            // code that needs to recognize that case.
            let is_busy = is_transactional && matches!(error, ClientError::Invalid(_));
            let exception = errors::client(error);
            if is_busy {
                exception.value(py).setattr(BUSY_ATTRIBUTE, true)?;
            }
            Err(exception)
        };
        Ok(Call::raw(beginning, begun))
    }

    /// Commits the transaction when its block exits, or aborts it if the block raised an exception.
    fn end(&self, exception: &Bound<'_, PyTuple>) -> PyResult<Call> {
        let has_failed = exception.get_item(0).is_ok_and(|kind| !kind.is_none());
        let block_exception = exception.get_item(1).ok().map(Bound::unbind);
        let inner = self.inner.get()?.clone();
        let is_open = self.is_open.clone();
        let registry = TransactionRegistry::get()?;
        let inputs = self.inputs.clone();

        let ending = async move {
            if !is_open.swap(false, Ordering::AcqRel) {
                return Ok(());
            }

            let TransactionInputs { sent, is_rewound } = std::mem::take(&mut *inputs.lock());
            if has_failed || is_rewound {
                registry.note_abort(inner.transactional_id());
                inner.abort().await?;
                return if has_failed { Ok(()) } else { Err(UncommittedRecords::rewind_error()) };
            }

            inner.commit().await.inspect_err(|_| registry.note_abort(inner.transactional_id()))?;
            sent.iter().for_each(|sent| sent.input.note_commit(&sent.offsets));
            Ok(())
        };

        let ended = move |py: Python<'_>, ended: Result<()>| match ended {
            Err(error) if has_failed => {
                if error.code() == Some(ErrorCode::PRODUCER_FENCED)
                    && let Some(exception) = &block_exception
                {
                    // An exception that rejects attributes stays unmarked, and the next transaction raises instead.
                    let _ = exception.setattr(py, FATAL_ATTRIBUTE, true);
                }
                // Only log this error, so that it does not replace the block's exception.
                log::now(py, Level::Warning, &format!("could not abort a transaction: {error}"))?;
                Ok(py.None())
            }
            ended => ended.map(|()| py.None()).map_err(errors::client),
        };
        Ok(Call::raw(ending, ended).uncancellable())
    }

    fn repr(&self, class: &str) -> String {
        let state = if self.is_open.load(Ordering::Acquire) { "open" } else { "not open" };
        format!("<{class}, {state}>")
    }
}

impl TransactionOutput for ProducerState {
    fn initialize(&self) {
        if !self.is_closed.load(Ordering::Acquire) {
            self.sender().initialize_transactions();
        }
    }
}

impl ProducerState {
    /// Lets a consumer or stream initialize this producer, if it is transactional.
    pub(crate) fn register_as_output(self: &Arc<Self>) -> PyResult<()> {
        if self.sender().config().transactional.is_some() {
            TransactionRegistry::get()?.add_output(&self.source, self);
        }
        Ok(())
    }

    /// Connects in the background. A job must not fence its running predecessor until its own checks have passed.
    pub(crate) fn preconnect_for_job(self: &Arc<Self>, group_id: Option<String>) -> PyResult<()> {
        TransactionRegistry::get()?.remove_output(self);
        preconnect::for_transactions(self.sender().network(), group_id);
        Ok(())
    }

    fn transactional_id(&self) -> &str {
        self.sender().config().transactional.as_ref().map_or("", |transactional| &transactional.id)
    }

    /// Replaces an `INVALID_PRODUCER_EPOCH` error with `PRODUCER_FENCED` if another producer caused it.
    async fn with_reason(&self, error: ClientError) -> ClientError {
        if error.code() != Some(ErrorCode::INVALID_PRODUCER_EPOCH) || !self.sender().must_abort() {
            return error;
        }
        // Committing a failed transaction commits nothing, but reveals whether it timed out or was fenced.
        self.flush().await;
        let reason = self.sender().commit_transaction().await.err();
        reason.filter(|reason| reason.code() == Some(ErrorCode::PRODUCER_FENCED)).unwrap_or(error)
    }

    /// Commits the transaction. If any record failed, aborts the transaction instead and returns the error.
    async fn commit(&self) -> Result<()> {
        self.flush().await;
        let committed = self.sender().commit_transaction().await;
        if self.sender().must_abort()
            && let Err(error) = self.abort().await
        {
            log::soon(Level::Warning, format!("could not abort a transaction: {error}"));
        }
        committed
    }

    /// Aborts the transaction.
    async fn abort(&self) -> Result<()> {
        // Records that are still queued must not end up in the next transaction.
        self.sender().refuse_records()?;
        self.let_queued_records_fail().await;
        self.sender().abort_transaction().await
    }
}

impl Transaction {
    /// Creates a transaction, which begins when its block is entered.
    pub fn new(inner: &Arc<ProducerState>) -> Transaction {
        Transaction(Shared::new(inner))
    }
}

impl AsyncTransaction {
    /// Creates a transaction, which begins when its block is entered.
    pub fn new(inner: &Arc<ProducerState>) -> AsyncTransaction {
        AsyncTransaction(Shared::new(inner))
    }
}

fn not_open_error() -> ClientError {
    ClientError::invalid("the transaction is not open: use it within its `with` block")
}

faces! {
    Shared
    waits {
        /// Commit a consumer's offsets as part of the transaction.
        ///
        /// The offsets and output records are committed atomically, which gives a consume-transform-produce
        /// loop exactly-once semantics, even across crashes. After an abort, retry the same messages or seek
        /// before you poll again.
        ///
        /// Parameters
        /// ----------
        /// consumer : Consumer, AsyncConsumer or Stream
        ///     Consumer to commit offsets for. It must have a `group_id` and `enable_auto_commit=False`
        ///     (`commit=False` for a stream).
        /// offsets : dict or Message, optional
        ///     Either the last processed message, or a dict that maps each partition to the next offset to
        ///     read. By default, commits all messages returned so far. Inside a `Consumer.process` handler, the
        ///     default covers only the current partition and treats the current message as complete.
        ///
        /// Raises
        /// ------
        /// IllegalGenerationError, UnknownMemberIdError, RebalanceInProgressError
        ///     If the partitions have been reassigned to another member. The transaction must then be aborted.
        /// TransactionAbortableError
        ///     If the offsets would skip the messages of an aborted transaction. The consumer is rewound to its
        ///     first uncommitted message, and this transaction aborts.
        /// InvalidRequestError
        ///     If the consumer has no `group_id` or has auto-commit enabled.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster, cluster.producer(transactional_id="copy") as producer:
        /// ...     with cluster.producer() as orders:
        /// ...         _ = orders.send("orders", "order 1")
        /// ...     options = {"start": "earliest", "enable_auto_commit": False}
        /// ...     with cluster.consumer("orders", group_id="copy", **options) as consumer:
        /// ...         messages = consumer.poll(timeout=30)
        /// ...         with producer.transaction() as tx:
        /// ...             for message in messages:
        /// ...                 _ = producer.send("invoices", message.value)
        /// ...             tx.send_offsets(consumer)
        /// ...         [committed.offset for committed in consumer.committed().values()]
        /// [1]
        #[pyo3(signature = (consumer, offsets=None))]
        fn send_offsets(&self, py, consumer: &Bound<'_, PyAny>, offsets: Option<&Bound<'_, PyAny>>) -> Call {
            let inner = self.inner.get()?.clone();
            let is_open = self.is_open.clone();
            let inputs = self.inputs.clone();
            if offsets.is_some() && stream::is_stream(consumer)? {
                let message = "a stream commits the offsets of its returned rows: omit the offsets argument";
                return Err(errors::invalid(message));
            }
            let group_offsets = match stream::offsets_to_send(consumer, inner.transactional_id())? {
                Some(of_stream) => Either::Left(ready(of_stream)),
                None => Either::Right(group_offsets(consumer, offsets, inner.transactional_id().to_owned())?),
            };

            let sending = async move {
                if !is_open.load(Ordering::Acquire) {
                    return Err(not_open_error());
                }
                let input_offsets = group_offsets.await.inspect_err(|error| {
                    inputs.lock().is_rewound |= error.code() == Some(ErrorCode::TRANSACTION_ABORTABLE);
                })?;

                let InputOffsets { committer, offsets, .. } = &input_offsets;
                if let Err(error) = inner.sender().send_offsets(committer, offsets).await {
                    return Err(inner.with_reason(error).await);
                }
                inputs.lock().sent.push(input_offsets);
                Ok(())
            };
            Ok(Call::new(sending, nothing))
        }

        /// Abort the transaction immediately. No more records can be sent inside its block.
        fn abort(&self, py) -> Call {
            let inner = self.inner.get()?.clone();
            let is_open = self.is_open.clone();
            let registry = TransactionRegistry::get()?;
            let aborting = async move {
                if !is_open.swap(false, Ordering::AcqRel) {
                    return Err(not_open_error());
                }
                registry.note_abort(inner.transactional_id());
                inner.abort().await
            };
            Ok(Call::new(aborting, nothing).uncancellable())
        }
    }
    plain {}
    Transaction {
        fn __enter__(slf: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
            slf.get().0.begin(slf.as_any().clone().unbind())?.wait(slf.py())
        }

        #[pyo3(signature = (*exception))]
        fn __exit__(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<()> {
            self.0.end(exception)?.wait(py).map(drop)
        }

        fn __repr__(&self) -> String {
            self.0.repr("Transaction")
        }
    }
    AsyncTransaction {
        fn __aenter__(slf: &Bound<'_, Self>) -> PyResult<Coroutine> {
            let beginning = slf.get().0.begin(slf.as_any().clone().unbind())?;
            Ok(beginning.later("AsyncTransaction.__aenter__", slf))
        }

        #[pyo3(signature = (*exception))]
        fn __aexit__(slf: &Bound<'_, Self>, exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
            Ok(slf.get().0.end(exception)?.later("AsyncTransaction.__aexit__", slf))
        }

        fn __repr__(&self) -> String {
            self.0.repr("AsyncTransaction")
        }
    }
}
