//! The request pipeline for a broker whose data directory is in an object store.
//!
//! Every write waits for an upload round to the store, so throughput depends on how many writes share a round. Produce
//! requests and offset commits therefore run concurrently, and are limited by total size instead of count. Thousands
//! may be waiting, so no operation scans the queue: each request has its own waker.
//!
//! Writes keep their order because they are first polled in order, and then queue for the connection's fair lock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use strandline_broker::ResponseAction;
use tokio::task::coop::unconstrained;

use super::pipeline::{
    InFlightRequest, MAX_BUFFERED_BYTES, MAX_IN_FLIGHT_REQUESTS, RequestConcurrencyClass, RequestPipeline,
};

/// The maximum number of bytes held by writes that are waiting for an upload round.
const MAX_WRITE_BYTES: usize = 32 << 20;
/// The approximate memory overhead of a waiting write, in addition to its frame.
const WRITE_OVERHEAD: usize = 4 << 10;

/// A connection's in-flight requests, queued so that many writes can share one upload round.
#[derive(Default)]
pub(super) struct ObjectStoreRequestPipeline {
    entries: VecDeque<QueuedRequest>,
    /// The sequence number of the first entry.
    first_sequence: u64,
    /// How many entries at the back of the queue have not started.
    deferred_count: usize,
    /// How many requests of each class have started and not yet completed.
    running_by_class: BTreeMap<RequestConcurrencyClass, usize>,
    held_bytes: InFlightRequestBytes,
    wakeups: Arc<Mutex<WokenRequestSet>>,
}

struct QueuedRequest {
    slot: InFlightRequest,
    waker: Waker,
    held_bytes: InFlightRequestBytes,
}

/// The bytes that count towards the write limit and towards the limit for other requests.
#[derive(Default, Clone, Copy)]
struct InFlightRequestBytes {
    by_writes: usize,
    by_others: usize,
}

impl InFlightRequestBytes {
    fn for_request(slot: &InFlightRequest, is_write: bool) -> InFlightRequestBytes {
        if is_write {
            InFlightRequestBytes { by_writes: slot.buffered_bytes() + WRITE_OVERHEAD, by_others: 0 }
        } else {
            let by_others = slot.buffered_bytes().max(MAX_BUFFERED_BYTES / MAX_IN_FLIGHT_REQUESTS);
            InFlightRequestBytes { by_writes: 0, by_others }
        }
    }

    /// Replaces one entry's `share` of this total with `new`.
    fn update(&mut self, share: &mut InFlightRequestBytes, new: InFlightRequestBytes) {
        self.by_writes = self.by_writes - share.by_writes + new.by_writes;
        self.by_others = self.by_others - share.by_others + new.by_others;
        *share = new;
    }
}

#[derive(Default)]
struct WokenRequestSet {
    /// The sequence numbers of the requests to poll.
    requests: BTreeSet<u64>,
    task: Option<Waker>,
}

struct RequestWaker {
    sequence: u64,
    wakeups: Arc<Mutex<WokenRequestSet>>,
}

impl Wake for RequestWaker {
    fn wake(self: Arc<Self>) {
        let mut wakeups = self.wakeups.lock();
        wakeups.requests.insert(self.sequence);
        let task = wakeups.task.take();
        drop(wakeups);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl ObjectStoreRequestPipeline {
    /// Returns whether a request may run concurrently with all running requests.
    fn allows(&self, next: RequestConcurrencyClass) -> bool {
        let allows = |running: RequestConcurrencyClass| running.allows(next) || running.is_write() && next.is_write();
        self.running_by_class.iter().all(|(overlap, count)| *count == 0 || allows(*overlap))
    }

    /// Polls one request with its own waker, and updates the counts of running requests and held bytes.
    fn poll_entry(&mut self, index: usize) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        let InFlightRequest::Running(work) = &mut entry.slot else { return };
        let class = work.concurrency_class;

        // Bypass tokio's task budget. A request that exhausted it would not queue for the lock, and a later request
        // could overtake it.
        let polled = pin!(unconstrained(work.reply.as_mut())).poll(&mut Context::from_waker(&entry.waker));
        if let Poll::Ready(reply) = polled {
            entry.slot = InFlightRequest::Done(reply);
            *self.running_by_class.entry(class).or_default() -= 1;
        }
        self.held_bytes.update(&mut entry.held_bytes, InFlightRequestBytes::for_request(&entry.slot, class.is_write()));
    }
}

impl RequestPipeline for ObjectStoreRequestPipeline {
    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn may_read(&self) -> bool {
        self.held_bytes.by_writes < MAX_WRITE_BYTES && self.held_bytes.by_others < MAX_BUFFERED_BYTES
    }

    fn may_begin(&self, next: RequestConcurrencyClass) -> bool {
        // The produce requests of a burst have not queued for the lock yet, so a commit would overtake them.
        next != RequestConcurrencyClass::Group && self.deferred_count == 0 && self.allows(next)
    }

    fn has_writes(&self) -> bool {
        self.held_bytes.by_writes > 0
    }

    fn push(&mut self, slot: InFlightRequest) {
        let sequence = self.first_sequence + self.entries.len() as u64;
        // Writes share an upload round to the object store, so they are limited by total size instead of count.
        let is_write = match &slot {
            InFlightRequest::Running(work) if work.has_begun => {
                *self.running_by_class.entry(work.concurrency_class).or_default() += 1;
                // Schedule a poll, which registers the request's own waker.
                self.wakeups.lock().requests.insert(sequence);
                work.concurrency_class.is_write()
            }
            InFlightRequest::Running(work) => {
                self.deferred_count += 1;
                // A commit that is about to start must not stop the connection from reading.
                self.deferred_count == 1 && work.concurrency_class.is_write() && self.allows(work.concurrency_class)
            }
            // If writes are waiting, this completed request must be a write, because nothing else could have started.
            InFlightRequest::Done(_) => {
                self.running_by_class.iter().any(|(class, count)| *count > 0 && class.is_write())
            }
        };

        let mut held_bytes = InFlightRequestBytes::default();
        self.held_bytes.update(&mut held_bytes, InFlightRequestBytes::for_request(&slot, is_write));
        let waker = Waker::from(Arc::new(RequestWaker { sequence, wakeups: self.wakeups.clone() }));
        self.entries.push_back(QueuedRequest { slot, waker, held_bytes });
    }

    fn advance(&mut self, context: &mut Context<'_>) {
        let woken = {
            let mut wakeups = self.wakeups.lock();
            wakeups.task = Some(context.waker().clone());
            std::mem::take(&mut wakeups.requests)
        };

        for sequence in woken.range(self.first_sequence..) {
            self.poll_entry((sequence - self.first_sequence) as usize);
        }

        // Deferred requests are at the end of the queue. They start in order, once the running requests allow it.
        while self.deferred_count > 0 {
            let index = self.entries.len() - self.deferred_count;
            match &self.entries[index].slot {
                InFlightRequest::Running(work) if self.allows(work.concurrency_class) => {
                    *self.running_by_class.entry(work.concurrency_class).or_default() += 1
                }
                _ => break,
            }
            self.deferred_count -= 1;
            self.poll_entry(index);
        }
    }

    fn pop_reply(&mut self) -> Option<ResponseAction> {
        let mut entry = self.entries.pop_front_if(|entry| matches!(entry.slot, InFlightRequest::Done(_)))?;
        self.first_sequence += 1;
        self.held_bytes.update(&mut entry.held_bytes, InFlightRequestBytes::default());
        match entry.slot {
            InFlightRequest::Done(reply) => Some(reply),
            InFlightRequest::Running(_) => None,
        }
    }

    fn first_mut(&mut self) -> Option<&mut InFlightRequest> {
        self.entries.front_mut().map(|entry| &mut entry.slot)
    }

    fn discard_first(&mut self) {
        self.pop_reply();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::oneshot;

    use super::*;
    use crate::pipeline::RunningRequest;

    /// A pipeline that records the order in which its requests are polled.
    #[derive(Default)]
    struct Harness {
        pipeline: ObjectStoreRequestPipeline,
        polls: Arc<Mutex<Vec<usize>>>,
        /// Dropping a sender completes its request.
        pending: Vec<oneshot::Sender<()>>,
    }

    impl Harness {
        fn send(&mut self, overlap: RequestConcurrencyClass, bytes: usize) {
            let (sender, mut receiver) = oneshot::channel();
            let number = self.pending.len();
            let polls = self.polls.clone();
            self.pending.push(sender);
            let reply = poll_fn(move |context| {
                polls.lock().push(number);
                pin!(&mut receiver).poll(context).map(|_| ResponseAction::Close(number.to_string()))
            });
            self.pipeline.push(InFlightRequest::Running(RunningRequest::new(Box::pin(reply), bytes, overlap, false)));
            self.advance();
        }

        fn advance(&mut self) {
            self.pipeline.advance(&mut Context::from_waker(Waker::noop()));
        }
    }

    #[test]
    fn concurrent_writes_need_linear_polls_and_respond_in_order() {
        let mut harness = Harness::default();
        for number in 0..5000 {
            assert!(harness.pipeline.may_read());
            harness.send([RequestConcurrencyClass::Produce, RequestConcurrencyClass::Group][number % 2], 200);
        }
        assert_eq!(*harness.polls.lock(), Vec::from_iter(0..5000));
        while harness.pending.pop().is_some() {
            assert!(harness.pipeline.pop_reply().is_none());
            harness.advance();
        }
        assert_eq!(harness.polls.lock().len(), 10_000);
        for number in 0..5000 {
            assert!(
                matches!(harness.pipeline.pop_reply(), Some(ResponseAction::Close(text)) if text == number.to_string())
            );
        }
        assert!(!harness.pipeline.has_writes());
    }

    #[test]
    fn writes_are_limited_by_bytes_and_other_requests_by_count() {
        let limits = [
            (RequestConcurrencyClass::Produce, 1 << 20, 32),
            (RequestConcurrencyClass::Group, 0, 8192),
            (RequestConcurrencyClass::Fetch, 100, MAX_IN_FLIGHT_REQUESTS),
        ];
        for (overlap, bytes, expected) in limits {
            let mut harness = Harness::default();
            while harness.pipeline.may_read() {
                harness.send(overlap, bytes);
            }
            assert_eq!(harness.pending.len(), expected);
        }
    }

    #[test]
    fn read_waits_for_earlier_commits_and_blocks_later_commits() {
        let mut harness = Harness::default();
        for overlap in [RequestConcurrencyClass::Group, RequestConcurrencyClass::None, RequestConcurrencyClass::Group] {
            harness.send(overlap, 100);
        }
        assert_eq!(*harness.polls.lock(), [0]);
        harness.pending.remove(0);
        harness.advance();
        assert_eq!(*harness.polls.lock(), [0, 0, 1]);
    }
}
