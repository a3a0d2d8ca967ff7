//! A connection's in-flight requests, and the completed responses queued behind them.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use strandline_broker::{Listener, ResponseAction, ResponseActionFuture};
use strandline_common::wake_tracker::WakeTracker;
use strandline_protocol::ApiKey;

/// The maximum number of in-flight requests per connection, other than unfinished writes.
pub(super) const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// The maximum number of unfinished writes. A connection completes at most this many in the time of one replicated
/// sync, which can be 100 ms on a saturated disk.
const MAX_IN_FLIGHT_WRITES: usize = 256;
/// The size of buffered requests and responses at which a connection stops reading. An empty pipeline accepts a request
/// of any size.
pub(super) const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// The separate limit for unfinished produce requests. A producer's five in-flight requests can then await replication
/// together.
const MAX_PRODUCE_BYTES: usize = 5 << 20;

/// A request's concurrency class, which determines what may begin while it is in flight. A response must never show
/// older state than its predecessor, so reads overlap only with requests that enforce their own ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestConcurrencyClass {
    /// Requests on the controller listener. They are independent, even though they share a connection.
    BetweenNodes,
    /// Records are appended in request order, and only the waits for replication overlap.
    Produce,
    /// Fetches read in request order, and a session's next fetch ends the previous long poll.
    Fetch,
    /// The session's next request ends the long poll, so it must be allowed to begin.
    ShareFetch,
    ShareAcknowledge,
    /// Offset commits are appended in request order, and then share a sync. Heartbeats are interleaved with them.
    Group,
    /// Exclusive: no other request begins while this one is in flight.
    None,
}

impl RequestConcurrencyClass {
    #[inline]
    pub(super) fn for_request(listener: Listener, frame: &[u8]) -> RequestConcurrencyClass {
        let key = frame.first_chunk().and_then(|key| ApiKey::from_i16(i16::from_be_bytes(*key)));
        match key {
            _ if listener == Listener::Controller => RequestConcurrencyClass::BetweenNodes,
            Some(ApiKey::Produce) => RequestConcurrencyClass::Produce,
            Some(ApiKey::Fetch) => RequestConcurrencyClass::Fetch,
            Some(ApiKey::ShareFetch) => RequestConcurrencyClass::ShareFetch,
            Some(ApiKey::ShareAcknowledge) => RequestConcurrencyClass::ShareAcknowledge,
            Some(ApiKey::OffsetCommit | ApiKey::Heartbeat) => RequestConcurrencyClass::Group,
            _ => RequestConcurrencyClass::None,
        }
    }

    /// Returns whether requests of this class append to a log, and then wait until their records are stored.
    #[inline]
    pub(super) fn is_write(self) -> bool {
        matches!(self, RequestConcurrencyClass::Produce | RequestConcurrencyClass::Group)
    }

    /// Returns whether `next` may start while a request of this class is in flight.
    #[inline]
    pub(super) fn allows(self, next: RequestConcurrencyClass) -> bool {
        match self {
            RequestConcurrencyClass::BetweenNodes
            | RequestConcurrencyClass::Produce
            | RequestConcurrencyClass::Fetch
            | RequestConcurrencyClass::Group => next == self,
            RequestConcurrencyClass::ShareFetch => {
                matches!(next, RequestConcurrencyClass::ShareFetch | RequestConcurrencyClass::ShareAcknowledge)
            }
            RequestConcurrencyClass::ShareAcknowledge | RequestConcurrencyClass::None => false,
        }
    }
}

/// A pipeline entry: a running or deferred request, or a reply queued behind earlier ones.
pub(super) enum InFlightRequest {
    Running(RunningRequest),
    Done(ResponseAction),
}

/// An unfinished request, which begins when its future is first polled.
pub(super) struct RunningRequest {
    pub(super) reply: ResponseActionFuture,
    request_bytes: usize,
    pub(super) concurrency_class: RequestConcurrencyClass,
    pub(super) has_begun: bool,
    /// Skips polls until the request is woken. Without it, the request is polled on every connection event.
    wake_tracker: Option<WakeTracker>,
}

impl RunningRequest {
    #[inline]
    pub(super) fn new(
        reply: ResponseActionFuture,
        request_bytes: usize,
        concurrency_class: RequestConcurrencyClass,
        is_first: bool,
    ) -> RunningRequest {
        // Only writes queue in large numbers. The append lock orders them even if polls are skipped.
        let wake_tracker = (concurrency_class.is_write() && !is_first).then(WakeTracker::default);
        RunningRequest { reply, request_bytes, concurrency_class, has_begun: false, wake_tracker }
    }

    /// Performs the first poll of a request in a burst. No waker is needed, because every request is polled again when
    /// the burst closes.
    #[inline]
    pub(super) fn poll_without_waker(&mut self) -> Poll<ResponseAction> {
        debug_assert!(!self.has_begun, "a no-op waker must not replace a registered one");

        self.has_begun = true;
        self.reply.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[inline]
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<ResponseAction> {
        self.has_begun = true;
        match &mut self.wake_tracker {
            Some(alarm) => alarm.poll(&mut self.reply, context),
            None => self.reply.as_mut().poll(context),
        }
    }
}

impl InFlightRequest {
    #[inline]
    fn is_unfinished_write(&self) -> bool {
        matches!(self, InFlightRequest::Running(request) if request.concurrency_class.is_write())
    }

    /// Returns the approximate memory usage, in bytes.
    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        match self {
            InFlightRequest::Running(work) => work.request_bytes,
            InFlightRequest::Done(
                ResponseAction::Send(frame) | ResponseAction::Last(frame, _) | ResponseAction::Mute(Some(frame), _),
            ) => frame.len(),
            InFlightRequest::Done(
                ResponseAction::Nothing
                | ResponseAction::Mute(None, _)
                | ResponseAction::Close(_)
                | ResponseAction::NotController,
            ) => 0,
        }
    }
}

/// A queue of requests in arrival order.
pub(super) trait RequestPipeline: Default {
    fn is_empty(&self) -> bool;

    /// Returns whether another request may be read.
    fn may_read(&self) -> bool;

    /// Returns whether a new request may begin immediately. Otherwise [`RequestPipeline::advance`] begins it.
    fn may_begin(&self, next: RequestConcurrencyClass) -> bool;

    /// Returns whether a request may still have to append to a log.
    fn has_writes(&self) -> bool;

    fn push(&mut self, slot: InFlightRequest);

    /// Polls the running requests, and starts any deferred requests that are allowed to run.
    fn advance(&mut self, context: &mut Context<'_>);

    /// Removes the first request if it is complete, and returns its reply.
    fn pop_reply(&mut self) -> Option<ResponseAction>;

    fn first_mut(&mut self) -> Option<&mut InFlightRequest>;

    /// Removes the first request, which must be complete.
    fn discard_first(&mut self);
}

/// The pipeline for a broker with a local disk. Few requests are in flight, so a linear scan is cheapest.
impl RequestPipeline for VecDeque<InFlightRequest> {
    #[inline]
    fn is_empty(&self) -> bool {
        VecDeque::is_empty(self)
    }

    #[inline]
    fn may_read(&self) -> bool {
        let mut produce_bytes = 0;
        let mut other_bytes = 0;
        let mut write_count = 0;
        for slot in self {
            write_count += usize::from(slot.is_unfinished_write());
            match slot {
                InFlightRequest::Running(request) if request.concurrency_class == RequestConcurrencyClass::Produce => {
                    produce_bytes += request.request_bytes;
                }
                other => other_bytes += other.buffered_bytes(),
            }
        }

        let has_free_slot = write_count < MAX_IN_FLIGHT_WRITES && self.len() - write_count < MAX_IN_FLIGHT_REQUESTS;
        has_free_slot && produce_bytes < MAX_PRODUCE_BYTES && other_bytes < MAX_BUFFERED_BYTES
    }

    #[inline]
    fn may_begin(&self, next: RequestConcurrencyClass) -> bool {
        may_begin(self.iter(), next)
    }

    fn has_writes(&self) -> bool {
        self.iter().any(|slot| {
            matches!(
                slot,
                InFlightRequest::Running(RunningRequest {
                    concurrency_class: RequestConcurrencyClass::Produce,
                    has_begun: true,
                    ..
                })
            )
        })
    }

    #[inline]
    fn push(&mut self, slot: InFlightRequest) {
        self.push_back(slot);
    }

    fn advance(&mut self, context: &mut Context<'_>) {
        for index in 0..self.len() {
            let may_poll = match &self[index] {
                InFlightRequest::Running(work) => {
                    work.has_begun || may_begin(self.iter().take(index), work.concurrency_class)
                }
                InFlightRequest::Done(_) => false,
            };

            if let InFlightRequest::Running(work) = &mut self[index]
                && may_poll
                && let Poll::Ready(reply) = work.poll(context)
            {
                self[index] = InFlightRequest::Done(reply);
            }
        }
    }

    #[inline]
    fn pop_reply(&mut self) -> Option<ResponseAction> {
        match self.pop_front_if(|slot| matches!(slot, InFlightRequest::Done(_)))? {
            InFlightRequest::Done(reply) => Some(reply),
            InFlightRequest::Running(_) => None,
        }
    }

    #[inline]
    fn first_mut(&mut self) -> Option<&mut InFlightRequest> {
        self.front_mut()
    }

    #[inline]
    fn discard_first(&mut self) {
        debug_assert!(
            matches!(self.front(), Some(InFlightRequest::Done(_))),
            "only a completed request may be discarded"
        );
        self.pop_front();
    }
}

/// Returns whether every request in `earlier` allows `next` to begin.
fn may_begin<'a>(mut earlier: impl Iterator<Item = &'a InFlightRequest>, next: RequestConcurrencyClass) -> bool {
    earlier.all(|slot| match slot {
        InFlightRequest::Running(work) => work.concurrency_class.allows(next),
        // The client would repeat a request that is executed but never answered.
        InFlightRequest::Done(ResponseAction::Close(_) | ResponseAction::Last(..)) => false,
        InFlightRequest::Done(_) => true,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn five_full_produce_requests_await_replication_together() {
        let mut pipeline = VecDeque::<InFlightRequest>::new();
        while pipeline.may_read() {
            let reply = Box::pin(std::future::pending());
            let request = RunningRequest::new(reply, 1 << 20, RequestConcurrencyClass::Produce, false);
            pipeline.push(InFlightRequest::Running(request));
        }
        assert_eq!(pipeline.len(), 5);
    }

    #[test]
    fn hundreds_of_small_writes_await_a_sync_together() {
        for class in [RequestConcurrencyClass::Produce, RequestConcurrencyClass::Group] {
            let mut pipeline = VecDeque::<InFlightRequest>::new();
            while pipeline.may_read() {
                let request = RunningRequest::new(Box::pin(std::future::pending()), 200, class, false);
                pipeline.push(InFlightRequest::Running(request));
            }
            assert_eq!(pipeline.len(), MAX_IN_FLIGHT_WRITES);
        }
    }

    #[test]
    fn no_request_begins_behind_one_that_closes_the_connection() {
        let pipeline = VecDeque::from([InFlightRequest::Done(ResponseAction::Close(String::new()))]);
        assert!(!pipeline.may_begin(RequestConcurrencyClass::Produce));
    }

    #[test]
    fn a_full_pipeline_resumes_reading_after_its_requests_complete() {
        for (request_bytes, capacity) in [(1, MAX_IN_FLIGHT_REQUESTS), (MAX_BUFFERED_BYTES / 4, 4)] {
            let mut pipeline = VecDeque::<InFlightRequest>::new();
            for round in 0..3 {
                let numbers = round * capacity..(round + 1) * capacity;
                for number in numbers.clone() {
                    assert!(pipeline.may_read());
                    let reply: ResponseActionFuture =
                        Box::pin(std::future::ready(ResponseAction::Mute(None, Duration::from_secs(number as u64))));
                    let request = RunningRequest::new(reply, request_bytes, RequestConcurrencyClass::Fetch, false);
                    pipeline.push(InFlightRequest::Running(request));
                }
                assert!(!pipeline.may_read());

                pipeline.advance(&mut Context::from_waker(Waker::noop()));
                for number in numbers {
                    assert!(
                        matches!(pipeline.pop_reply(), Some(ResponseAction::Mute(_, time)) if time.as_secs() == number as u64)
                    );
                }
            }
        }
    }
}
