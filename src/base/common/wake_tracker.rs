//! Polls a future only if it was woken.
//!
//! All of a connection's requests, timers and signals share one task. If every event polled all of them, the cost per
//! request would grow with their number.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Tracks whether a future has been woken since its last poll.
#[derive(Debug, Default)]
pub struct WakeTracker(Option<Arc<WakeFlag>>);

#[derive(Debug)]
struct WakeFlag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<WakeFlag>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

impl WakeTracker {
    /// Polls `future`, unless it has not been woken since the last poll.
    pub fn poll<F: Future + Unpin>(&mut self, future: &mut F, context: &Context<'_>) -> Poll<F::Output> {
        let flag = match &mut self.0 {
            Some(flag) if flag.task.will_wake(context.waker()) => flag,
            // This is the first poll, or the task's waker has changed. The new flag starts set, to force a poll.
            other => {
                other.insert(Arc::new(WakeFlag { is_woken: AtomicBool::new(true), task: context.waker().clone() }))
            }
        };

        // The load avoids an atomic write when there was no wakeup.
        if !(flag.is_woken.load(Ordering::SeqCst) && flag.is_woken.swap(false, Ordering::SeqCst)) {
            return Poll::Pending;
        }

        let polled = Pin::new(future).poll(&mut Context::from_waker(&Waker::from(flag.clone())));
        // If the task has exhausted its cooperative budget, the future did not queue for its lock, and its wakeup is
        // deferred. Poll it again before any later future, which would otherwise get the lock first.
        if !tokio::task::coop::has_budget_remaining() {
            flag.is_woken.store(true, Ordering::SeqCst);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::oneshot;
    use tokio::task::coop;

    use super::*;

    #[test]
    fn request_is_polled_again_only_after_wakeup() {
        let polls = Arc::new(AtomicUsize::new(0));
        let (wake, mut woken) = oneshot::channel::<()>();
        let counted = polls.clone();
        let mut reply: BoxFuture<'static, ()> = Box::pin(poll_fn(move |context| {
            counted.fetch_add(1, Ordering::Relaxed);
            pin!(&mut woken).poll(context).map(|_| ())
        }));
        let task = Arc::new(WakeFlag { is_woken: AtomicBool::new(false), task: Waker::noop().clone() });
        let mut alarm = WakeTracker::default();
        let waker = Waker::from(task.clone());
        let context = Context::from_waker(&waker);
        assert!((0..10).all(|_| alarm.poll(&mut reply, &context).is_pending()));
        assert_eq!(polls.load(Ordering::Relaxed), 1);
        wake.send(()).unwrap();
        assert!(task.is_woken.load(Ordering::SeqCst));
        assert!(alarm.poll(&mut reply, &context).is_ready());
    }

    #[tokio::test]
    async fn request_without_coop_budget_is_polled_again_without_wakeup() {
        let mut reply: BoxFuture<'static, ()> = Box::pin(async {
            drop(tokio::sync::Mutex::new(()).lock().await);
        });
        // This test never yields, so the runtime cannot deliver the deferred wakeup.
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        let waker = Waker::from(Arc::new(WakeFlag { is_woken: AtomicBool::new(false), task: Waker::noop().clone() }));
        let mut alarm = WakeTracker::default();
        let context = Context::from_waker(&waker);
        assert!(alarm.poll(&mut reply, &context).is_pending());
        assert!(coop::unconstrained(async { alarm.poll(&mut reply, &context) }).await.is_ready());
    }
}
