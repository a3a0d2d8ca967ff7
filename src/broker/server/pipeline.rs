//! A connection's in-flight requests, and the completed responses queued behind them.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use strandline_broker::{Listener, Reply, ReplyFuture};
use strandline_protocol::ApiKey;

use super::alarm::Alarm;

/// The maximum number of in-flight requests per connection.
pub(super) const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// The size of buffered requests and responses at which a connection stops reading. An empty pipeline accepts a request
/// of any size.
pub(super) const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// A request's concurrency class, which determines what may begin while it is in flight. A response must never show
/// older state than its predecessor, so reads overlap only with requests that enforce their own ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Overlap {
    /// Brokers and controllers share a connection for independent requests.
    BetweenNodes,
    /// Records are appended in the order of the requests, and only the replication is awaited.
    Produce,
    /// Fetches read in request order, and a session's next fetch ends the previous long poll.
    Fetch,
    /// The session's next request ends the long poll, so it must be allowed to begin.
    ShareFetch,
    ShareAcknowledge,
    /// An offset commit or a heartbeat, if the data directory is in an object store.
    Group,
    /// Exclusive: no other request begins while this one is in flight.
    None,
}

impl Overlap {
    #[inline]
    pub(super) fn of(listener: Listener, frame: &[u8]) -> Overlap {
        let key = frame.first_chunk().and_then(|key| ApiKey::from_i16(i16::from_be_bytes(*key)));
        match key {
            _ if listener == Listener::Controller => Overlap::BetweenNodes,
            Some(ApiKey::Produce) => Overlap::Produce,
            Some(ApiKey::Fetch) => Overlap::Fetch,
            Some(ApiKey::ShareFetch) => Overlap::ShareFetch,
            Some(ApiKey::ShareAcknowledge) => Overlap::ShareAcknowledge,
            _ => Overlap::None,
        }
    }

    /// Returns whether `next` may begin while a request of this kind is in progress.
    #[inline]
    pub(super) fn allows(self, next: Overlap) -> bool {
        match self {
            Overlap::BetweenNodes | Overlap::Produce | Overlap::Fetch => next == self,
            Overlap::ShareFetch => matches!(next, Overlap::ShareFetch | Overlap::ShareAcknowledge),
            Overlap::ShareAcknowledge | Overlap::Group | Overlap::None => false,
        }
    }
}

/// A pipeline entry: a running or deferred request, or a reply queued behind earlier ones.
pub(super) enum Slot {
    Working(Work),
    Done(Reply),
}

/// An unfinished request, which begins when its future is first polled.
pub(super) struct Work {
    pub(super) reply: ReplyFuture,
    request_bytes: usize,
    pub(super) overlap: Overlap,
    pub(super) has_begun: bool,
    /// Skips polls until the request is woken. Without it, the request is polled on every connection event.
    alarm: Option<Alarm>,
}

impl Work {
    #[inline]
    pub(super) fn new(reply: ReplyFuture, request_bytes: usize, overlap: Overlap, is_first: bool) -> Work {
        // Only produce requests queue in large numbers. The append lock orders them even if polls are skipped.
        let alarm = (overlap == Overlap::Produce && !is_first).then(Alarm::default);
        Work { reply, request_bytes, overlap, has_begun: false, alarm }
    }

    /// Performs the first poll of a request in a burst. No waker is needed, because every request is polled again when
    /// the burst closes.
    #[inline]
    pub(super) fn poll_without_waker(&mut self) -> Poll<Reply> {
        debug_assert!(!self.has_begun, "a no-op waker must not replace a registered one");

        self.has_begun = true;
        self.reply.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[inline]
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Reply> {
        self.has_begun = true;
        match &mut self.alarm {
            Some(alarm) => alarm.poll(&mut self.reply, context),
            None => self.reply.as_mut().poll(context),
        }
    }
}

impl Slot {
    /// Returns the approximate memory usage, in bytes.
    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        match self {
            Slot::Working(work) => work.request_bytes,
            Slot::Done(Reply::Send(frame) | Reply::Last(frame, _) | Reply::Mute(Some(frame), _)) => frame.len(),
            Slot::Done(Reply::Nothing | Reply::Mute(None, _) | Reply::Close(_) | Reply::NotController) => 0,
        }
    }
}

/// A queue of requests, in the order of their arrival.
pub(super) trait Pipeline: Default {
    /// Classifies a request.
    fn classify(listener: Listener, frame: &[u8]) -> Overlap;

    fn is_empty(&self) -> bool;

    /// Returns whether another request may be read.
    fn may_read(&self) -> bool;

    /// Returns whether a new request may begin immediately. Otherwise [`Pipeline::advance`] begins it.
    fn may_begin(&self, next: Overlap) -> bool;

    /// Returns whether a request may still have to append to a log.
    fn has_writes(&self) -> bool;

    fn push(&mut self, slot: Slot);

    /// Polls the requests that have begun, and begins those that may.
    fn advance(&mut self, context: &mut Context<'_>);

    /// Removes the first request if it is complete, and returns its reply.
    fn pop_reply(&mut self) -> Option<Reply>;

    fn first_mut(&mut self) -> Option<&mut Slot>;

    /// Removes the first request, which must be complete.
    fn discard_first(&mut self);
}

/// The pipeline of a broker with a local disk. Few requests are in progress, so scanning them is cheapest.
impl Pipeline for VecDeque<Slot> {
    #[inline]
    fn classify(listener: Listener, frame: &[u8]) -> Overlap {
        Overlap::of(listener, frame)
    }

    #[inline]
    fn is_empty(&self) -> bool {
        VecDeque::is_empty(self)
    }

    #[inline]
    fn may_read(&self) -> bool {
        self.len() < MAX_IN_FLIGHT_REQUESTS && self.iter().map(Slot::buffered_bytes).sum::<usize>() < MAX_BUFFERED_BYTES
    }

    #[inline]
    fn may_begin(&self, next: Overlap) -> bool {
        may_begin(self.iter(), next)
    }

    fn has_writes(&self) -> bool {
        self.iter().any(|slot| matches!(slot, Slot::Working(Work { overlap: Overlap::Produce, has_begun: true, .. })))
    }

    #[inline]
    fn push(&mut self, slot: Slot) {
        self.push_back(slot);
    }

    fn advance(&mut self, context: &mut Context<'_>) {
        for index in 0..self.len() {
            let may_poll = match &self[index] {
                Slot::Working(work) => work.has_begun || may_begin(self.iter().take(index), work.overlap),
                Slot::Done(_) => false,
            };

            if let Slot::Working(work) = &mut self[index]
                && may_poll
                && let Poll::Ready(reply) = work.poll(context)
            {
                self[index] = Slot::Done(reply);
            }
        }
    }

    #[inline]
    fn pop_reply(&mut self) -> Option<Reply> {
        match self.pop_front_if(|slot| matches!(slot, Slot::Done(_)))? {
            Slot::Done(reply) => Some(reply),
            Slot::Working(_) => None,
        }
    }

    #[inline]
    fn first_mut(&mut self) -> Option<&mut Slot> {
        self.front_mut()
    }

    #[inline]
    fn discard_first(&mut self) {
        debug_assert!(matches!(self.front(), Some(Slot::Done(_))), "only a completed request may be discarded");
        self.pop_front();
    }
}

/// Returns whether every unfinished request in `earlier` allows `next` to begin.
fn may_begin<'a>(mut earlier: impl Iterator<Item = &'a Slot>, next: Overlap) -> bool {
    earlier.all(|slot| match slot {
        Slot::Working(work) => work.overlap.allows(next),
        Slot::Done(_) => true,
    })
}
