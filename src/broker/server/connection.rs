//! One connection: requests are read in sequence, handled concurrently if possible, and answered in order.
//!
//! A client may send a request before it has the response to the last one, and expects Kafka's behaviour: one request
//! after another. So a request begins when those before it are done, unless no client can see the difference
//! ([`Overlap`]). If the client reads a response slowly, requests that have begun still continue, because one may hold
//! a lock that others wait for.
//!
//! Produce requests that are in the socket together are gathered, up to [`GATHERED`] bytes: their batches share a write
//! to the log, and their responses a write to the socket. The connection never waits for more of them.
//!
//! The connection's [`Pipeline`] limits the requests in progress. While it is full, the next request
//! stays in the socket, so a client that sends faster than it reads is slowed down. A
//! client that does not read at all is disconnected after `connections.max.idle.ms`, or when the broker stops. An
//! invalid frame ends the connection with a logged reason, because nothing after it can be trusted.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use strandline_broker::{Broker, Connection, Gathering, Identity, Listener, Reply, ReplyFuture};
use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::BoxStream;
use strandline_protocol::Str;
use strandline_security::listener::{ListenerSecurity, TlsServer};
use strandline_security::problem;
use tokio::io::AsyncWriteExt;
use tracing::{debug, info, warn};

use super::frame::{FrameError, FrameReader};
use super::gate::Admission;
use super::pipeline::{Overlap, Pipeline, Slot, Work};
use super::round_pipeline::RoundPipeline;

/// After how many bytes of produce requests no more are gathered.
const GATHERED: usize = 256 << 10;
/// The largest response that is copied, to be written together with the one before it.
const JOINED: usize = 4096;
/// How long a connection may take to send its last responses when the broker stops.
const DRAIN: Duration = Duration::from_secs(2);

/// How long a client may take for the TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(30);

/// What a connection needs from its listener.
pub(super) struct Session {
    pub(super) broker: Arc<Broker>,
    pub(super) listener: Listener,
    pub(super) name: Str,
    pub(super) security: Arc<ListenerSecurity>,
    pub(super) clock: SharedClock,
    pub(super) shutdown: Shutdown,
    pub(super) max_idle: Option<Duration>,
    pub(super) reader: FrameReader,
    pub(super) place: Admission,
}

/// The reason why a connection ended, unless the client just closed it.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("idle for {0:?} (connections.max.idle.ms)")]
    Idle(Duration),
    #[error("least recently used when the connection limit was reached (max.connections)")]
    Excess,
    #[error("the client did not read its responses while the broker was stopping")]
    Unread,
}

/// Serves one connection until it ends. An idle connection keeps this future, so its rare and large parts are boxed.
pub(super) async fn serve(mut session: Session, stream: BoxStream, peer: SocketAddr) {
    let mut identity = Identity { user: None, logins: session.security.logins.clone() };
    let mut stream = match &session.security.tls {
        None => stream,
        Some(tls) => match Box::pin(shake_hands(tls, stream, peer, &session.name, Line::of(&session))).await {
            Some((stream, user)) => {
                identity.user = user;
                stream
            }
            None => return,
        },
    };
    let connection = session.broker.connect_as(identity, peer, session.listener, session.name.clone());
    let ended = match session.broker.node().bucket.is_some() {
        true => Box::pin(converse::<RoundPipeline>(&mut session, &connection, &mut stream)).await,
        false => converse::<VecDeque<Slot>>(&mut session, &connection, &mut stream).await,
    };
    session.broker.disconnected(&connection);
    match ended {
        Ok(()) => debug!(%peer, "connection closed"),
        Err(Ended::Io(reason) | Ended::Frame(FrameError::Io(reason))) => debug!(%peer, %reason, "connection lost"),
        Err(reason @ (Ended::Idle(_) | Ended::Excess | Ended::Unread)) => debug!(%peer, %reason, "connection closed"),
        Err(reason) => warn!(%peer, %reason, "connection closed"),
    }
    // This informs the client at once. The connection may be closed already.
    let _ = stream.shutdown().await;
}

/// Performs the TLS handshake, for which a client has a limited time. Returns `None` if it fails.
async fn shake_hands(
    tls: &TlsServer,
    stream: BoxStream,
    peer: SocketAddr,
    listener: &str,
    line: Line<'_>,
) -> Option<(BoxStream, Option<String>)> {
    let cause = tokio::select! {
        accepted = tls.accept(stream, line.clock.monotonic()) => match accepted {
            Ok(accepted) => return Some(accepted),
            Err(cause) => cause,
        },
        () = line.clock.sleep(HANDSHAKE) => io::Error::new(io::ErrorKind::TimedOut, "it timed out"),
        () = line.shutdown.begun() => return None,
        () = line.place.must_close() => return None,
    };
    match cause.kind() {
        // A health probe connects, and closes the connection.
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            debug!(%peer, listener, %cause, "connection lost during the TLS handshake");
        }
        _ => {
            let cause = problem::explain_client(&cause);
            info!(%peer, listener, cause, "failed authentication: the TLS handshake failed");
        }
    }
    None
}

async fn converse<P: Pipeline>(
    session: &mut Session,
    connection: &Arc<Connection>,
    stream: &mut BoxStream,
) -> Result<(), Ended> {
    let Session { broker, listener, clock, shutdown, max_idle, reader, place, .. } = session;
    let line = Line { clock, shutdown, max_idle: *max_idle, place };
    let mut slots = P::default();
    let mut last_request = clock.monotonic();
    let mut idle_timer = max_idle.map(|idle| clock.sleep(idle));
    let mut stopping = pin!(shutdown.begun());
    let mut must_close = pin!(place.must_close());
    // While the client is over its quota, no request is read.
    let mut mute = None;
    // The burst that is being gathered, with its bytes so far.
    let mut gathering: Option<(Gathering<'_>, usize)> = None;
    loop {
        if let Some(login) = &connection.login {
            reader.limit(login.largest_frame());
        }
        tokio::select! {
            biased;
            reply = next_reply(&mut slots), if !slots.is_empty() && gathering.is_none() => {
                let time = line.answer(stream, reply, &mut slots).await?;
                mute = time.map(|time| clock.sleep(time)).or(mute);
            }
            () = async { match mute.as_mut() { Some(timer) => timer.await, None => std::future::pending().await } } => {
                mute = None;
            }
            frame = reader.next(stream), if mute.is_none() && slots.may_read() => {
                let burst = gathering.take();
                let Ok(Some(frame)) = frame else {
                    drop(burst);
                    Box::pin(finish_appends(connection, &mut slots, shutdown)).await;
                    return frame.map(drop).map_err(Ended::Frame);
                };
                last_request = clock.monotonic();
                place.touch(last_request);
                let (bytes, overlap) = (frame.len(), P::overlap_of(*listener, &frame));
                if !slots.may_begin(overlap) {
                    let (broker, connection) = (broker.clone(), connection.clone());
                    let arrived = last_request;
                    // The broker receives the frame when this future is polled for the first time.
                    let reply: ReplyFuture =
                        Box::pin(async move { broker.handle_late(&connection, frame, arrived).await });
                    slots.push(Slot::Working(Work::new(reply, bytes, overlap, false)));
                    continue;
                }
                let has_more = overlap == Overlap::Produce && reader.has_more();
                let burst = burst.or_else(|| has_more.then(|| (connection.gather(), 0)));
                let mut work = Work::new(broker.handle(connection, frame), bytes, overlap, slots.is_empty());
                // The request is polled once here, so that appends happen in the order of the requests.
                let first = match burst {
                    Some(_) => work.offer(),
                    None => poll_fn(|context| Poll::Ready(work.poll(context))).await,
                };
                let burst = burst.map(|(burst, so_far)| (burst, so_far + bytes));
                gathering = burst.filter(|(_, so_far)| has_more && first.is_pending() && *so_far < GATHERED);
                match first {
                    Poll::Ready(reply) if slots.is_empty() => {
                        let time = line.answer(stream, reply, &mut slots).await?;
                        mute = time.map(|time| clock.sleep(time));
                    }
                    Poll::Ready(reply) => slots.push(Slot::Done(reply)),
                    Poll::Pending => slots.push(Slot::Working(work)),
                }
            }
            () = std::future::ready(()), if gathering.is_some() => gathering = None,
            () = async { match idle_timer.as_mut() { Some(timer) => timer.await, None => std::future::pending().await } } => {
                // One timer serves many requests. When it fires, it is restarted with the time that remains since the
                // last request.
                let max_idle = max_idle.unwrap_or_default();
                let idle = clock.monotonic().saturating_sub(last_request);
                if idle >= max_idle && slots.is_empty() {
                    return Err(Ended::Idle(idle));
                }
                let left = max_idle.saturating_sub(idle).max(Duration::from_millis(100));
                idle_timer = Some(clock.sleep(left));
            },
            () = &mut must_close => return Err(Ended::Excess),
            () = &mut stopping => break,
        }
    }
    // No new requests are read, but those in progress still get their responses.
    let drain = Box::pin(async {
        while !slots.is_empty() {
            let reply = next_reply(&mut slots).await;
            line.answer(stream, reply, &mut slots).await?;
        }
        Ok(())
    });
    tokio::select! {
        ended = drain => ended,
        () = clock.sleep(DRAIN) => Ok(()),
    }
}

/// Appends the batches that were read before the connection ended. A producer with acks=0 does not wait for that.
async fn finish_appends(connection: &Connection, slots: &mut impl Pipeline, shutdown: &Shutdown) {
    if !slots.has_writes() {
        return;
    }
    tokio::select! {
        biased;
        never = work_on(slots) => match never {},
        () = connection.appended() => {}
        () = shutdown.begun() => {}
    }
}

/// Polls the requests in progress until the first one has its response.
async fn next_reply(slots: &mut impl Pipeline) -> Reply {
    poll_fn(|context| {
        slots.advance(context);
        slots.pop_reply().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Polls all requests in progress until the future is dropped.
async fn work_on(slots: &mut impl Pipeline) -> Infallible {
    poll_fn(|context| {
        slots.advance(context);
        Poll::Pending
    })
    .await
}

/// Removes the small responses that are next and ready, and returns their bytes.
fn ready_responses(slots: &mut impl Pipeline) -> Bytes {
    let mut joined = Vec::new();
    while let Some(Slot::Done(Reply::Send(frame))) = slots.first_mut()
        && frame.len() <= JOINED
    {
        joined.put(frame);
        slots.discard_first();
    }
    joined.into()
}

/// What is needed to write a response.
struct Line<'a> {
    clock: &'a SharedClock,
    shutdown: &'a Shutdown,
    max_idle: Option<Duration>,
    place: &'a Admission,
}

impl<'a> Line<'a> {
    fn of(session: &'a Session) -> Line<'a> {
        let Session { clock, shutdown, max_idle, place, .. } = session;
        Line { clock, shutdown, max_idle: *max_idle, place }
    }

    /// Writes a response, and with it the small ones that are ready. Later requests continue meanwhile. Returns for how long the connection is muted then.
    async fn answer(
        &self,
        stream: &mut BoxStream,
        reply: Reply,
        slots: &mut impl Pipeline,
    ) -> Result<Option<Duration>, Ended> {
        let (frame, mute) = match reply {
            Reply::Send(frame) => (frame, None),
            Reply::Mute(Some(frame), time) => (frame, Some(time)),
            Reply::Mute(None, time) => return Ok(Some(time)),
            Reply::Nothing => return Ok(None),
            Reply::Last(frame, reason) => {
                Box::pin(self.press(stream, frame, slots)).await?;
                return Err(Ended::Refused(reason));
            }
            Reply::Close(reason) => return Err(Ended::Refused(reason)),
            Reply::NotController => return Err(Ended::Refused("this node is not the active controller".to_owned())),
        };
        let mut frame = frame.chain(ready_responses(slots));
        // This writes all chunks in one call if the system accepts them, which is nearly always the case.
        let at_once = {
            // TLS may keep the end of the data until it is flushed.
            let mut write = pin!(async {
                stream.write_all_buf(&mut frame).await?;
                stream.flush().await
            });
            poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await
        };
        match at_once {
            Poll::Ready(written) => written?,
            Poll::Pending => Box::pin(self.press(stream, frame, slots)).await?,
        }
        Ok(mute)
    }

    /// Writes the rest of a response while the client reads it. Fails if the client does not read.
    async fn press(&self, stream: &mut BoxStream, mut frame: impl Buf, slots: &mut impl Pipeline) -> Result<(), Ended> {
        let mut stopped = pin!(async {
            self.shutdown.begun().await;
            self.clock.sleep(DRAIN).await;
        });
        let mut must_close = pin!(self.place.must_close());
        loop {
            let write = async {
                match frame.has_remaining() {
                    true => stream.write_buf(&mut frame).await.map(Some),
                    false => stream.flush().await.map(|()| None),
                }
            };
            let idle = async {
                match self.max_idle {
                    Some(idle) => self.clock.sleep(idle).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                written = write => match written? {
                    None => return Ok(()),
                    Some(0) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                    Some(_) => self.place.touch(self.clock.monotonic()),
                },
                () = &mut stopped => return Err(Ended::Unread),
                () = &mut must_close => return Err(Ended::Excess),
                () = idle => return Err(Ended::Idle(self.max_idle.unwrap_or_default())),
                never = work_on(slots) => match never {},
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::clock::{ManualClock, SystemClock};
    use strandline_protocol::Frame;
    use tokio::io::AsyncReadExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::gate::Gate;

    #[tokio::test(start_paused = true)]
    async fn what_is_under_way_goes_on_while_a_reply_is_not_read() {
        let clock: SharedClock = ManualClock::new(0);
        let (shutdown, place) = (Shutdown::new(), Gate::default().enter([127, 0, 0, 1].into(), 1, Duration::ZERO));
        let place = place.unwrap();
        let line = Line { clock: &clock, shutdown: &shutdown, max_idle: None, place: &place };
        // The client does not read.
        let (ours, _theirs) = tokio::io::duplex(16);
        let (begin, begun) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel::<()>();
        let work: ReplyFuture = Box::pin(async move {
            begun.await.unwrap();
            end.send(()).unwrap();
            Reply::Nothing
        });
        let working = |reply, overlap| Slot::Working(Work::new(reply, 0, overlap, false));
        let mut slots = VecDeque::from([working(work, Overlap::None)]);
        let mut stream: BoxStream = Box::new(ours);
        let reply = Reply::Send(Frame::sized(Bytes::from(vec![0; 100])));
        tokio::select! {
            biased;
            _ = line.answer(&mut stream, reply, &mut slots) => panic!("no client reads"),
            () = async { begin.send(()).unwrap(); ended.await.unwrap() } => {}
            () = SystemClock::shared().sleep(DRAIN) => panic!("it is not in progress"),
        }
        assert!(matches!(slots[0], Slot::Done(Reply::Nothing)));
    }

    #[tokio::test]
    async fn ready_responses_are_written_together_in_their_order_also_to_a_slow_client() {
        let clock: SharedClock = ManualClock::new(0);
        let (shutdown, place) = (Shutdown::new(), Gate::default().enter([127, 0, 0, 1].into(), 1, Duration::ZERO));
        let place = place.unwrap();
        let line = Line { clock: &clock, shutdown: &shutdown, max_idle: None, place: &place };
        let frame = |byte: u8, len| Frame::sized(Bytes::from(vec![byte; len]));
        let done = |byte, len| Slot::Done(Reply::Send(frame(byte, len)));
        let waiting = Slot::Working(Work::new(Box::pin(std::future::pending()), 0, Overlap::Produce, false));
        let muting = Slot::Done(Reply::Mute(Some(frame(9, 1)), DRAIN));
        for (next, buffer) in [(waiting, 1000), (done(9, JOINED), 3), (muting, 7)] {
            let (ours, mut theirs) = tokio::io::duplex(buffer);
            let mut slots = VecDeque::from([done(2, 2), done(3, 1), next, done(4, 1)]);
            let writing = async {
                let mut stream: BoxStream = Box::new(ours);
                line.answer(&mut stream, Reply::Send(frame(1, 1)), &mut slots).await.unwrap();
            };
            let mut read = Vec::new();
            tokio::join!(writing, theirs.read_to_end(&mut read)).1.unwrap();
            assert_eq!((read, slots.len()), (vec![0, 0, 0, 1, 1, 0, 0, 0, 2, 2, 2, 0, 0, 0, 1, 3], 2));
        }
    }

    #[tokio::test]
    async fn a_request_waits_for_earlier_ones_unless_the_order_cannot_matter() {
        // Returns whether the second request begins while the first one is in progress.
        let begins = async |first: Overlap, next: Overlap| {
            let (begun, has_begun) = oneshot::channel::<()>();
            let waits: ReplyFuture = Box::pin(std::future::pending());
            let next_work: ReplyFuture = Box::pin(async move {
                let _ = begun.send(());
                Reply::Nothing
            });
            let working = |reply, overlap| Slot::Working(Work::new(reply, 0, overlap, false));
            let mut slots = VecDeque::from([working(waits, first), working(next_work, next)]);
            poll_fn(|context| {
                slots.advance(context);
                Poll::Ready(())
            })
            .await;
            // An error means that the request was dropped before it began.
            drop(slots);
            has_begun.await.is_ok()
        };
        assert!(begins(Overlap::Produce, Overlap::Produce).await);
        assert!(begins(Overlap::ShareFetch, Overlap::ShareAcknowledge).await);
        assert!(!begins(Overlap::Fetch, Overlap::None).await, "it may ask for an offset that the fetch then passes");
        assert!(!begins(Overlap::Produce, Overlap::None).await, "it may ask for the offset of what is appended");
        assert!(!begins(Overlap::None, Overlap::Fetch).await);
    }
}
