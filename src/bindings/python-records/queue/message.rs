//! A message from a queue, and its acknowledgement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::exceptions::{PyException, PyGeneratorExit, PySystemExit};
use pyo3::prelude::*;
use strandline_client::queue::{self, ShareConsumerRecordId, ShareRecordOutcome};
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;

use super::NativeQueue;
use crate::message::{Message, MessageOrigin};

/// The time allowed for an interrupt to propagate from a loop body to the queue's `close` call.
const UNWIND_GRACE: Duration = Duration::from_secs(1);

/// Returns the outcome of a message whose processing raised an exception. Ctrl-C, cancellation and a successful
/// `SystemExit` are clean shutdowns, not message failures. `GeneratorExit` counts as a failure, because it may hide an
/// exception in the generator's caller.
pub(super) fn outcome_for_exception(error: &Bound<'_, PyAny>) -> ShareRecordOutcome {
    let is_failure = if error.is_instance_of::<PySystemExit>() {
        error.getattr("code").and_then(|code| code.is_truthy()).unwrap_or(true)
    } else {
        error.is_instance_of::<PyException>() || error.is_instance_of::<PyGeneratorExit>()
    };
    if is_failure { ShareRecordOutcome::Release } else { ShareRecordOutcome::HandBack }
}

/// A message that this process has acquired. Dropping it without an acknowledgement releases it.
pub(super) struct AcquiredMessage {
    /// Keeps the queue open.
    pub(super) queue: Py<NativeQueue>,
    id: ShareConsumerRecordId,
    deliveries: i16,
    is_suspect: bool,
    is_last: bool,
    outcome: Mutex<Option<ShareRecordOutcome>>,
    /// Whether the message was rejected, but the acknowledgement is deferred until its dead letter is written.
    awaits_dead_letter: AtomicBool,
    /// Whether the message's loop exited without acknowledging it. See [`AcquiredMessage::defer_release`].
    is_release_deferred: AtomicBool,
}

impl AcquiredMessage {
    /// Acknowledges the message. Repeating the same outcome has no effect, and a different outcome is an error.
    pub(super) fn acknowledge(&self, decision: ShareRecordOutcome) -> PyResult<bool> {
        let queue = self.queue.get().queue()?;
        let mut decided = self.outcome.lock();

        match *decided {
            None => {
                *decided = Some(decision);
                // A deferred release must be cancelled first. If it has already happened, it is too late to
                // acknowledge.
                if self.is_release_deferred.load(Ordering::Acquire) && !self.queue.get().opened.get()?.reclaim(self.id)
                {
                    return Ok(false);
                }
                // The broker is told only after the message has been written to the dead-letter topic.
                if decision == ShareRecordOutcome::Reject
                    && self.queue.get().run.get().is_some_and(|run| run.has_dead_letters)
                {
                    self.awaits_dead_letter.store(true, Ordering::Release);
                    return Ok(true);
                }
                Ok(queue.acknowledge(self.id, decision))
            }
            Some(previous) if previous == decision => Ok(true),
            Some(previous) => {
                drop(decided);
                let outcome = match previous {
                    ShareRecordOutcome::Accept | ShareRecordOutcome::DeadLetter => "accepted",
                    ShareRecordOutcome::Release | ShareRecordOutcome::HandBack => "released",
                    ShareRecordOutcome::Reject => "rejected",
                };
                Err(errors::invalid(format!(
                    "the message was {outcome} already: a message can only be acknowledged once"
                )))
            }
        }
    }

    /// Defers the message's release until the queue is next used, so that the application can still acknowledge it. If
    /// an interrupt closes the queue first, the message is handed back.
    pub(super) fn defer_release(&self) -> PyResult<()> {
        self.queue.get().opened.get()?.unfinished.lock().push(self.id);
        self.is_release_deferred.store(true, Ordering::Release);
        Ok(())
    }

    /// Releases a set-aside message after [`UNWIND_GRACE`], even if the queue is never used again.
    pub(super) fn release_soon(&self) -> PyResult<()> {
        let opened = Arc::downgrade(self.queue.get().opened.get()?);
        let id = self.id;
        runtime::handle()?.spawn(async move {
            tokio::time::sleep(UNWIND_GRACE).await;
            if let Some(opened) = opened.upgrade().filter(|opened| opened.reclaim(id)) {
                opened.queue.acknowledge(id, ShareRecordOutcome::Release);
            }
        });
        Ok(())
    }

    /// Cancels a deferred release that has not happened yet, because the application has begun to work on the message.
    fn cancel_deferred_release(&self) -> PyResult<()> {
        if self.is_release_deferred.load(Ordering::Acquire) && self.queue.get().opened.get()?.reclaim(self.id) {
            self.is_release_deferred.store(false, Ordering::Release);
        }
        Ok(())
    }

    pub(super) fn offset(&self) -> i64 {
        self.id.offset()
    }

    pub(super) fn is_decided(&self) -> bool {
        self.outcome.lock().is_some()
    }
}

impl Drop for AcquiredMessage {
    fn drop(&mut self) {
        if self.outcome.get_mut().is_none() && *self.is_release_deferred.get_mut() {
            // This fails in a forked child, where the queue does not exist.
            let _ = self.release_soon();
            return;
        }
        // Return an unsettled message to the queue, so that it is redelivered without waiting for its lock to expire.
        let native = self.queue.get();
        if (self.outcome.get_mut().is_none() || *self.awaits_dead_letter.get_mut())
            && let Ok(queue) = native.queue()
        {
            queue.acknowledge(
                self.id,
                if native.run.get().is_some() { ShareRecordOutcome::HandBack } else { ShareRecordOutcome::Release },
            );
        }
    }
}

/// A `Message` delivered by a `Queue` and locked for one worker.
///
/// No other group member receives the message while it is locked. The lock is renewed automatically until
/// you acknowledge the message with `accept`, `release` or `reject`.
///
/// A `with message:` block accepts the message on success and releases it on an exception, unless you have
/// already acknowledged it.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     with cluster.producer() as producer:
/// ...         _ = producer.send("mails", "welcome")
/// ...     with cluster.queue("mails", group_id="senders") as queue:
/// ...         with queue.next() as message:
/// ...             print(message.value, message.deliveries)
/// b'welcome' 1
#[pyclass(frozen, extends = Message, module = "strandline")]
pub struct QueueMessage(pub(super) AcquiredMessage);

impl QueueMessage {
    /// Creates the Python object for an acquired record.
    pub(super) fn create(
        native: &Bound<'_, NativeQueue>,
        job: &queue::ShareConsumerRecord,
    ) -> PyResult<Py<QueueMessage>> {
        let origin = MessageOrigin::new(&job.record, native.get().source.registry());
        let record = job.record.records().next().unwrap_or_else(|| unreachable!("a job contains one record"));
        let message = Message::new(native.py(), origin, &record);
        let held = AcquiredMessage {
            queue: native.clone().unbind(),
            id: job.id,
            deliveries: job.delivery_count,
            is_suspect: job.is_suspect,
            is_last: job.is_last_delivery,
            outcome: Mutex::new(None),
            awaits_dead_letter: AtomicBool::new(false),
            is_release_deferred: AtomicBool::new(false),
        };
        Py::new(native.py(), PyClassInitializer::from(message).add_subclass(QueueMessage(held)))
    }
}

#[pymethods]
impl QueueMessage {
    /// The number of times this message has been delivered to the group, including this delivery.
    #[getter]
    fn deliveries(&self) -> i16 {
        self.0.deliveries
    }

    /// Whether the message has been accepted, released or rejected.
    #[getter]
    fn decided(&self) -> bool {
        self.0.is_decided()
    }

    /// Mark the message as successfully processed, so that it is not redelivered.
    ///
    /// Returns
    /// -------
    /// bool
    ///     `False` if the lock had already expired, in which case the message is redelivered. A lock expires
    ///     when this process cannot reach the cluster for about 30 seconds.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the message has already been released or rejected.
    fn accept(&self) -> PyResult<bool> {
        self.0.acknowledge(ShareRecordOutcome::Accept)
    }

    /// Return the message to the queue, which redelivers it after a backoff.
    ///
    /// The backoff starts at half a second, and doubles with each delivery, up to 30 seconds. Unless a
    /// dead-letter topic receives it at the group's delivery limit, the message can be released any number
    /// of times.
    ///
    /// Returns
    /// -------
    /// bool
    ///     `False` if the lock had already expired, in which case the message is redelivered. A lock expires
    ///     when this process cannot reach the cluster for about 30 seconds.
    fn release(&self) -> PyResult<bool> {
        self.0.acknowledge(ShareRecordOutcome::Release)
    }

    /// Mark the message as permanently failed, so that it is not redelivered.
    ///
    /// If the group has a dead-letter topic, the broker copies the message there.
    ///
    /// Returns
    /// -------
    /// bool
    ///     `False` if the lock had already expired, in which case the message is redelivered. A lock expires
    ///     when this process cannot reach the cluster for about 30 seconds.
    fn reject(&self) -> PyResult<bool> {
        self.0.acknowledge(ShareRecordOutcome::Reject)
    }

    /// Renew the lock immediately. This is rarely needed, because locks are renewed automatically.
    fn renew(&self) -> PyResult<()> {
        self.0.queue.get().queue()?.renew(self.0.id);
        Ok(())
    }

    /// Whether it has used up half of its deliveries.
    #[getter]
    fn _is_suspect(&self) -> bool {
        self.0.is_suspect
    }

    /// Whether this is its last delivery.
    #[getter]
    fn _is_last(&self) -> bool {
        self.0.is_last
    }

    /// Whether its handler has rejected it, and its dead letter is not written yet.
    #[getter]
    fn _awaits_letter(&self) -> bool {
        self.0.awaits_dead_letter.load(Ordering::Acquire)
    }

    /// Report that the message is in the dead-letter topic.
    fn _dead_lettered(&self) -> PyResult<bool> {
        if self.0.awaits_dead_letter.swap(false, Ordering::AcqRel) {
            Ok(self.0.queue.get().queue()?.acknowledge(self.0.id, ShareRecordOutcome::Reject))
        } else {
            self.0.acknowledge(ShareRecordOutcome::DeadLetter)
        }
    }

    fn __enter__(slf: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        slf.get().0.cancel_deferred_release()?;
        Ok(slf)
    }

    #[pyo3(signature = (_kind, error, _traceback, /))]
    fn __exit__(
        &self,
        _kind: &Bound<'_, PyAny>,
        error: Option<&Bound<'_, PyAny>>,
        _traceback: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        if !self.0.is_decided() {
            self.0.acknowledge(error.map_or(ShareRecordOutcome::Accept, outcome_for_exception))?;
        }
        Ok(())
    }

    fn __repr__(slf: &Bound<'_, Self>) -> PyResult<String> {
        let message = slf.as_super().get().__repr__(slf.py());
        Ok(message.replacen("Message(", &format!("QueueMessage(deliveries={}, ", slf.get().0.deliveries), 1))
    }
}
