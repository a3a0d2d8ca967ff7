//! The shutdown sequence for `close` and `unsubscribe`: call `on_revoke`, commit, and leave the group.
//!
//! The commit covers only finished messages. The messages that the application received last count as finished if it
//! committed them, or if [`MessageRecipient::has_finished`](runtime::closing::MessageRecipient::has_finished) returns
//! true. Nothing is committed until `on_revoke` has completed, because that is where applications flush buffered
//! results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pyo3::prelude::*;
use strandline_client::consumer::Consumer as Reader;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::{Call, nothing};
use strandline_python_runtime::closing::{CloseCause, LastCallback};
use strandline_python_runtime::log::Level;
use strandline_python_runtime::{Close, CloseFuture, log, types};

use crate::consumer::inner::Inner;
use crate::slow_close::SlowClose;

/// The state of the final `on_revoke` call during a close or unsubscribe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revoking {
    Idle,
    Running,
    Failed,
}

impl Inner {
    /// Returns the call that closes the consumer.
    pub(crate) fn close_call(self: &Arc<Self>, py: Python<'_>, cause: CloseCause, timeout: Duration) -> PyResult<Call> {
        // A `process` handler that waited for the close would wait for itself, so the processor closes the consumer
        // instead.
        let is_outside =
            self.processor(py).map_or(Ok(true), |processor| processor.call_method0("close_requested")?.is_truthy())?;
        let callback = self.clone().begin_close(py, cause)?;
        let closing = self.clone().close(timeout);
        let closing = async move {
            if is_outside {
                closing.await;
            }
        };
        Ok(Call::raw(closing, nothing).uncancellable().after_callbacks(callback))
    }

    /// Returns the call that unsubscribes the consumer.
    pub(crate) fn unsubscribe_call(self: &Arc<Self>, py: Python<'_>) -> PyResult<Call> {
        self.check_open()?;
        let callback =
            if self.processing.borrow().is_some() { None } else { self.last_callback(py, CloseCause::Call)? };

        let inner = self.clone();
        let leaving = async move {
            let mut reader = inner.lock_for_request().await?;
            inner.unresolved_topics.lock().clear();
            let auto_commit = inner.prepare_last_commit(&mut reader);
            reader.unsubscribe().await;
            reader.set_auto_commit(auto_commit);
            inner.revoking.send_replace(Revoking::Idle);
            Ok(())
        };
        Ok(Call::new(leaving, nothing).uncancellable().after_callbacks(callback))
    }

    /// Determines whether the in-progress messages are finished, and returns the final `on_revoke` call if one is
    /// needed.
    fn last_callback(self: &Arc<Self>, py: Python<'_>, cause: CloseCause) -> PyResult<Option<LastCallback>> {
        let has_in_progress = self.buffer.lock().has_in_progress();
        let is_finished = !has_in_progress || self.recipient.has_finished(py, cause)?;
        self.buffer.lock().record_completion(is_finished);

        let has_loop_ended = self.buffer.lock().has_loop_ended();
        if has_loop_ended && cause.is_failure(py)? {
            self.buffer.lock().fail_loop();
        }

        let callbacks = self.callbacks.lock().clone();
        let Some(callback) = &callbacks.revoke else { return Ok(None) };
        if !self.is_revoke_due() {
            return Ok(None);
        }

        // Closing waits while the state is `Running`. The callback is passed the partitions that were reported as
        // assigned.
        self.revoking.send_replace(Revoking::Running);
        let partitions: Vec<_> = std::mem::take(&mut self.buffer.lock().announced_partitions).into_iter().collect();

        let inner = self.clone();
        let ended = move |has_run| {
            inner.revoking.send_replace(if has_run { Revoking::Idle } else { Revoking::Failed });
        };
        let callback = callback.clone_ref(py);
        let partitions = types::partitions(py, &partitions)?.into_any().unbind();
        Ok(Some(LastCallback::new(callback, partitions, ended)))
    }

    fn is_revoke_due(&self) -> bool {
        let has_callback = self.callbacks.lock().revoke.is_some();
        has_callback && !self.buffer.lock().announced_partitions.is_empty()
    }

    /// Rewinds each partition to its first unfinished message. Disables the final auto-commit if `on_revoke` is
    /// pending, running or has failed. Returns the previous auto-commit interval.
    fn prepare_last_commit(&self, reader: &mut Reader) -> Option<Duration> {
        let (auto_commit, revoking) = (reader.config().auto_commit, *self.revoking.borrow());
        if revoking != Revoking::Idle || self.is_revoke_due() {
            reader.set_auto_commit(None);
        }
        self.rewind_buffered(reader, None);
        for (name, first) in self.buffer.lock().end_subscription() {
            reader.rewind(&name, first.offset);
        }
        auto_commit
    }

    /// Waits for `process` to return and for `on_revoke` to complete. Another thread or the processor may be the one
    /// that calls `on_revoke`.
    async fn until_idle(&self) {
        let mut processing = self.processing.subscribe();
        let mut revoking = self.revoking.subscribe();
        let running = processing.borrow().clone();
        if let Some(running) = &running {
            running.must_close.store(true, Ordering::Release);
        }
        let _ = processing.wait_for(Option::is_none).await;
        let is_expected = || running.is_some() && self.is_revoke_due();
        let _ = revoking.wait_for(|state| *state != Revoking::Running && !is_expected()).await;
    }

    /// Cancels all waits for messages. Returns whether this is the first call.
    fn stop_reading(&self) -> bool {
        let is_first = !self.is_closing.swap(true, Ordering::AcqRel);
        self.close_started.notify_waiters();
        is_first
    }
}

impl Close for Inner {
    fn begin_close(self: Arc<Self>, py: Python<'_>, cause: CloseCause) -> PyResult<Option<LastCallback>> {
        if let Some(processing) = &*self.processing.borrow() {
            // The client closes its producers next, and a handler that then fails must find the close under way.
            processing.must_close.store(true, Ordering::Release);
            return Ok(None);
        }
        if self.is_closing.load(Ordering::Acquire) {
            return Ok(None);
        }
        runtime::handlers::end_interrupted_waits(py);

        // Claim the callback before waking a reading thread, whose own close would otherwise not wait for it.
        let is_revoke_due = self.is_revoke_due();
        if is_revoke_due && self.revoking.send_replace(Revoking::Running) == Revoking::Running {
            return Ok(None);
        }
        // At interpreter exit, avoid raising errors in other threads, unless `on_revoke` needs the consumer.
        if cause != CloseCause::Exit || is_revoke_due {
            self.stop_reading();
        }

        let callback = self.last_callback(py, cause);
        if is_revoke_due && !matches!(callback, Ok(Some(_))) {
            self.revoking.send_replace(Revoking::Idle);
        }
        callback
    }

    fn close(self: Arc<Self>, timeout: Duration) -> CloseFuture {
        Box::pin(async move {
            let mut close = SlowClose::new("consumer", timeout);

            // Messages that are still being processed after this timeout are not committed.
            let idle = tokio::time::timeout(timeout.mul_f64(0.8), self.until_idle());
            let waited = close.wait(idle, || "running handlers and callbacks to finish and commit".to_owned()).await;
            if waited.is_err() {
                let message =
                    "close() stopped waiting for handlers and their commit, so messages may be delivered again";
                log::soon(Level::Warning, message.to_owned());
            }

            self.stop_reading();
            self.is_closed.store(true, Ordering::Release);
            let reader_lock = tokio::time::timeout(close.remaining(), self.lock_with_priority());
            let Ok(mut reader) = close.wait(reader_lock, || "another call on this consumer to return".to_owned()).await
            else {
                return;
            };

            // `begin_close` determines whether the last messages were finished, but a dropped consumer skips it.
            let is_completion_unknown = self.buffer.lock().is_completion_unknown();
            if is_completion_unknown
                && let Some(group) = &reader.config().group_id
                && reader.config().auto_commit.is_some()
            {
                let error_message = format!(
                    "a consumer of group {group} was dropped without close(), so its last messages will be delivered \
                     again: use it in a `with` block, or close it"
                );
                log::soon(Level::Warning, error_message);
            }

            self.prepare_last_commit(&mut reader);
            let group = reader.config().group_id.clone().unwrap_or_default();
            let network = reader.network().clone();
            let describe = || {
                let cause = network.recent_error().map(|error| format!(" ({error})")).unwrap_or_default();
                format!("the coordinator, to commit offsets and leave group {group:?}{cause}")
            };
            let closing = reader.close(close.remaining());
            close.wait(closing, describe).await;
        })
    }
}
