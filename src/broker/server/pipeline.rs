//! The requests of one connection that are in progress, and the responses that wait for their turn.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use strandline_broker::{Listener, Reply, ReplyFuture};
use strandline_protocol::ApiKey;

use super::alarm::Alarm;

/// How many requests of one connection may be in progress.
pub(super) const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// How many bytes the requests of one connection and the waiting responses may hold before the next request is read.
/// One request is always read.
pub(super) const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// The kind of a request, which decides what may begin while it is in progress. No response may show an older state than
/// the one before it, so a request that reads overlaps only with those that keep their order themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Overlap {
    /// Brokers and controllers share a connection for independent requests.
    BetweenNodes,
    /// Records are appended in the order of the requests, and only the replication is awaited.
    Produce,
    /// Fetches read in the order of the requests, and the next one of a session ends the wait of the one before it.
    Fetch,
    /// The next request of its session ends its wait.
    ShareFetch,
    ShareAcknowledge,
    /// An offset commit or a heartbeat, if the data directory is in an object store.
    Group,
    /// Nothing begins while it is in progress.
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

/// A request that is in progress or waits for earlier ones, or its response that waits for its turn.
pub(super) enum Slot {
    Working(Work),
    Done(Reply),
}

pub(super) struct Work {
    pub(super) reply: ReplyFuture,
    request_bytes: usize,
    pub(super) overlap: Overlap,
    pub(super) has_begun: bool,
    /// `None` if it is polled at each event of the connection.
    alarm: Option<Alarm>,
}

impl Work {
    #[inline]
    pub(super) fn new(reply: ReplyFuture, request_bytes: usize, overlap: Overlap, is_first: bool) -> Work {
        // Only produce requests wait in large numbers, and a lock keeps their order.
        let alarm = (overlap == Overlap::Produce && !is_first).then(Alarm::default);
        Work { reply, request_bytes, overlap, has_begun: false, alarm }
    }

    /// Polls a request of a burst for the first time. It needs no waker, because all are polled when the burst is complete.
    #[inline]
    pub(super) fn poll_without_waker(&mut self) -> Poll<Reply> {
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
    /// Returns about how many bytes it keeps in memory.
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
            let may_begin = match &self[index] {
                Slot::Working(work) => work.has_begun || may_begin(self.iter().take(index), work.overlap),
                Slot::Done(_) => false,
            };
            if let Slot::Working(work) = &mut self[index]
                && may_begin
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
        self.pop_front();
    }
}

/// Returns whether a request may begin after these.
fn may_begin<'a>(mut earlier: impl Iterator<Item = &'a Slot>, next: Overlap) -> bool {
    earlier.all(|slot| match slot {
        Slot::Working(work) => work.overlap.allows(next),
        Slot::Done(_) => true,
    })
}
