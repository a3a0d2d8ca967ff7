//! Serves one connection: reads requests sequentially, handles them concurrently where possible, and responds in order.
//!
//! Clients pipeline requests but expect Kafka's sequential semantics. A request therefore begins only after the earlier
//! ones complete, unless the difference is unobservable ([`RequestConcurrencyClass`]). In-flight requests are still
//! polled while a client reads a response slowly, because one may hold a lock that other connections need.
//!
//! Produce requests that arrive together form a burst of up to [`MAX_BURST_BYTES`]: their batches share one log write,
//! and their responses share one socket write. The connection never waits to fill a burst, so it adds no delay.
//!
//! The [`RequestPipeline`] provides backpressure: while it is full, the next request stays in the socket. A client that
//! stops reading is disconnected after `connections.max.idle.ms`, or at shutdown. An invalid frame closes the
//! connection with a logged reason, because nothing after it can be trusted.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use strandline_broker::{Broker, ClientIdentity, Connection, Listener, ProduceCoalescingGuard, ResponseAction};
use strandline_common::clock::SharedClock;
use strandline_common::shutdown::Shutdown;
use strandline_common::transport::BoxStream;
use strandline_protocol::Str;
use strandline_security::listener::{AcceptedTlsStream, ListenerSecurity, TlsServer};
use strandline_security::tls_errors;
use tokio::io::AsyncWriteExt;
use tracing::{debug, info, warn};

use super::bucket_pipeline::ObjectStoreRequestPipeline;
use super::connection_limiter::ConnectionPermit;
use super::frame::{FrameError, FrameReader};
use super::interruptions::{Interruption, NextInterruption, wait_for_timer};
use super::pipeline::{InFlightRequest, RequestConcurrencyClass, RequestPipeline, RunningRequest};
use super::read_ahead::ReadAheadStream;

/// The total request size at which a burst is closed.
const MAX_BURST_BYTES: usize = 256 << 10;
/// The least that a request counts towards its burst, because one log write combines at most 64 batches.
const MIN_BURST_REQUEST_BYTES: usize = MAX_BURST_BYTES / 64;
/// The largest response that is worth copying to share a socket write with its predecessor.
const MAX_COALESCED_RESPONSE_BYTES: usize = 4096;
/// How long a connection may take to send its last responses when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping broker lets a producer without idempotence read its last response.
const LAST_RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// How long a client may take to disconnect after the broker has ended the stream. This is librdkafka's request
/// timeout.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state and settings that a listener passes to a new connection.
pub(super) struct ConnectionContext {
    pub(super) broker: Arc<Broker>,
    pub(super) listener: Listener,
    pub(super) name: Str,
    pub(super) security: Arc<ListenerSecurity>,
    pub(super) clock: SharedClock,
    pub(super) shutdown: Shutdown,
    pub(super) max_idle: Option<Duration>,
    pub(super) reader: FrameReader,
    pub(super) permit: ConnectionPermit,
}

/// Why a connection ended, other than an orderly close.
#[derive(Debug, thiserror::Error)]
enum ConnectionCloseReason {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Rejected(String),
    #[error("idle for {0:?} (connections.max.idle.ms)")]
    Idle(Duration),
    #[error(
        "least recently used when the connection limit was reached (max.connections), or inactive while the \
         broker was stalled"
    )]
    Evicted,
    #[error("the client did not read its responses while the broker was stopping")]
    DrainTimeout,
    #[error("a silent broker was fenced, and librdkafka refreshes its metadata only after a disconnect")]
    Refresh,
    #[error("its user was deleted")]
    UserDeleted,
    #[error("one of its requests panicked")]
    Panicked,
}

/// Serves one connection until it ends. Large, rarely used futures are boxed to keep idle connections small.
pub(super) async fn serve(mut session: ConnectionContext, stream: BoxStream, peer: SocketAddr) {
    let supervisor = session.shutdown.supervisor().clone();
    let mut identity = ClientIdentity { user: None, sasl_settings: session.security.logins.clone() };
    let mut stream = match &session.security.tls {
        None => stream,
        Some(tls) => {
            let handshake = Box::pin(accept_tls(tls, stream, peer, &session.name, ResponseWriter::new(&session)));
            match supervisor.isolate(handshake).await.flatten() {
                Some(AcceptedTlsStream { stream, certificate_user: user }) => {
                    identity.user = user;
                    stream
                }
                None => return,
            }
        }
    };

    let connection = session.broker.connect_as(identity, peer, session.listener, session.name.clone());
    // If the data directory is in an object store, many writes must be in flight to share each upload.
    let requests: Pin<Box<dyn Future<Output = _> + Send>> = if session.broker.node().bucket.is_some() {
        Box::pin(process_requests::<ObjectStoreRequestPipeline>(&mut session, &connection, &mut stream))
    } else {
        Box::pin(process_requests::<VecDeque<InFlightRequest>>(&mut session, &connection, &mut stream))
    };
    let result = supervisor.isolate(requests).await.unwrap_or(Err(ConnectionCloseReason::Panicked));
    session.broker.handle_disconnect(&connection);

    match result {
        Ok(()) => debug!(%peer, "connection closed"),
        Err(ConnectionCloseReason::Io(reason) | ConnectionCloseReason::Frame(FrameError::Io(reason)))
            if is_disconnect(&reason) =>
        {
            debug!(%peer, %reason, "connection lost")
        }
        Err(
            reason @ (ConnectionCloseReason::Idle(_)
            | ConnectionCloseReason::Evicted
            | ConnectionCloseReason::Refresh
            | ConnectionCloseReason::DrainTimeout),
        ) => {
            debug!(%peer, %reason, "connection closed")
        }
        Err(reason) => warn!(%peer, %reason, "connection closed"),
    }

    // Notify the client immediately. An error only means that the connection is already closed.
    let _ = stream.shutdown().await;
}

/// Returns whether an error only means that the client disconnected, rather than a local problem such as low memory.
fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    matches!(
        error.kind(),
        BrokenPipe
            | ConnectionAborted
            | ConnectionReset
            | HostUnreachable
            | NetworkUnreachable
            | NotConnected
            | TimedOut
            | UnexpectedEof
            | WriteZero
    )
}

/// Performs the TLS handshake. Returns `None` on failure or timeout.
async fn accept_tls(
    tls: &TlsServer,
    stream: BoxStream,
    peer: SocketAddr,
    listener: &str,
    writer: ResponseWriter<'_>,
) -> Option<AcceptedTlsStream> {
    let stream = Box::new(ReadAheadStream::new(stream));
    let cause = tokio::select! {
        accepted = tls.accept(stream, writer.clock.monotonic()) => match accepted {
            Ok(accepted) => return Some(accepted),
            Err(cause) => cause,
        },
        () = writer.clock.sleep(HANDSHAKE_TIMEOUT) => io::Error::new(io::ErrorKind::TimedOut, "it timed out"),
        () = writer.shutdown.begun() => return None,
        () = writer.permit.must_close() => return None,
    };

    match cause.kind() {
        // Health probes disconnect without a handshake, which is not an authentication failure.
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            debug!(%peer, listener, %cause, "connection lost during the TLS handshake");
        }
        _ => {
            let cause = tls_errors::explain_client(&cause);
            info!(%peer, listener, cause, "failed authentication: the TLS handshake failed");
        }
    }
    None
}

/// Reads requests, dispatches them and writes responses until the connection closes or the broker shuts down.
async fn process_requests<P: RequestPipeline>(
    session: &mut ConnectionContext,
    connection: &Arc<Connection>,
    stream: &mut BoxStream,
) -> Result<(), ConnectionCloseReason> {
    let ConnectionContext { broker, listener, clock, shutdown, max_idle, reader, permit, .. } = session;
    let writer = ResponseWriter { clock, shutdown, max_idle: *max_idle, permit };

    let mut pipeline = P::default();
    let mut last_request_at = clock.monotonic();
    // When the last request arrived, or the last delayed response was sent.
    let mut last_active_at = last_request_at;
    let mut interruption =
        NextInterruption::new(broker.node(), connection, permit, max_idle.map(|idle| clock.sleep(idle)));
    // The offset of a fencing that the client may not know of.
    let mut fencing_offset = None;
    // While the client is throttled, no requests are read.
    let mut throttle = None;
    // The burst that still accepts requests, and its size in bytes. The pipeline must not be polled while it is open.
    let mut open_burst: Option<(ProduceCoalescingGuard<'_>, usize)> = None;

    loop {
        if let Some(login) = &connection.sasl_session {
            reader.limit(login.largest_frame());
        }

        // Closing makes librdkafka refresh its metadata. Close only between requests, so that a retry cannot duplicate
        // records.
        let closes_for_refresh = fencing_offset.is_some_and(|offset| {
            connection.needs_refresh(offset) && pipeline.is_empty() && throttle.is_none() && reader.is_between_frames()
        });

        tokio::select! {
            biased;
            reply = next_reply(&mut pipeline), if !pipeline.is_empty() && open_burst.is_none() => {
                let throttle_time = writer.send_reply(stream, reply, &mut pipeline).await?;
                throttle = throttle_time.map(|duration| clock.sleep(duration)).or(throttle);
                last_active_at = clock.monotonic();
            }
            () = wait_for_timer(&mut throttle) => throttle = None,
            frame = reader.next(stream), if throttle.is_none() && pipeline.may_read() => {
                let burst = open_burst.take();
                let Ok(Some(frame)) = frame else {
                    drop(burst);
                    Box::pin(finish_appends(connection, &mut pipeline, shutdown)).await;
                    return frame.map(drop).map_err(ConnectionCloseReason::Frame);
                };

                last_request_at = clock.monotonic();
                last_active_at = last_request_at;
                permit.touch(last_request_at);

                let request_bytes = frame.len();
                let class = RequestConcurrencyClass::for_request(*listener, &frame);
                if !pipeline.may_begin(class) {
                    let reply = broker.handle_deferred(connection, frame, last_request_at);
                    let is_first = false;
                    pipeline.push(InFlightRequest::Running(RunningRequest::new(reply, request_bytes, class, is_first)));
                    continue;
                }

                // Produce requests that arrive together form a burst, whose batches share one log write.
                let has_more = class == RequestConcurrencyClass::Produce && reader.has_more();
                let burst = burst.or_else(|| has_more.then(|| (connection.begin_burst(), 0)));
                let handling = broker.handle(connection, frame);
                let mut request = RunningRequest::new(handling, request_bytes, class, pipeline.is_empty());
                let first_poll = poll_once(&mut request, burst.is_some()).await;

                let counted_bytes = request_bytes.max(MIN_BURST_REQUEST_BYTES);
                let burst = burst.map(|(burst, burst_bytes)| (burst, burst_bytes + counted_bytes));
                let may_extend_burst = has_more && first_poll.is_pending();
                open_burst = burst.filter(|(_, burst_bytes)| may_extend_burst && *burst_bytes < MAX_BURST_BYTES);

                match first_poll {
                    Poll::Ready(reply) if pipeline.is_empty() => {
                        let throttle_time = writer.send_reply(stream, reply, &mut pipeline).await?;
                        throttle = throttle_time.map(|duration| clock.sleep(duration));
                    }
                    Poll::Ready(reply) => pipeline.push(InFlightRequest::Done(reply)),
                    Poll::Pending => pipeline.push(InFlightRequest::Running(request)),
                }
            }
            // No further request is readable, so close the burst instead of waiting for one.
            () = std::future::ready(()), if open_burst.is_some() => open_burst = None,
            () = std::future::ready(()), if closes_for_refresh => {
                Box::pin(close_without_reset(&writer, stream)).await;
                return Err(ConnectionCloseReason::Refresh);
            }
            cause = interruption.wait() => {
                match cause {
                    Interruption::Eviction => return Err(ConnectionCloseReason::Evicted),
                    Interruption::Revocation => return Err(ConnectionCloseReason::UserDeleted),
                    Interruption::Shutdown => break,
                    Interruption::RefreshTurn(offset) if connection.needs_refresh(offset) => {
                        fencing_offset = Some(offset);
                    }
                    Interruption::RefreshTurn(_) | Interruption::IdleCheck => {}
                }

                let idle = clock.monotonic().saturating_sub(last_request_at);
                let remaining = max_idle.map(|max_idle| check_idle(idle, max_idle, !pipeline.is_empty())).transpose()?;
                interruption = NextInterruption::new(broker.node(), connection, permit, remaining.map(|time| clock.sleep(time)));
            }
        }
    }

    let has_requests = !pipeline.is_empty();
    Box::pin(drain(&writer, stream, &mut pipeline)).await?;

    if connection.has_non_idempotent_batches() {
        let silence = if has_requests { Duration::ZERO } else { clock.monotonic().saturating_sub(last_active_at) };
        Box::pin(linger(&writer, stream, LAST_RESPONSE_GRACE.saturating_sub(silence))).await;
    }
    Ok(())
}

/// Polls a request as soon as it is read, so that appends happen in request order.
async fn poll_once(request: &mut RunningRequest, is_in_burst: bool) -> Poll<ResponseAction> {
    if is_in_burst {
        return request.poll_without_waker();
    }
    poll_fn(|context| Poll::Ready(request.poll(context))).await
}

/// Fails if the connection has been idle for too long, and otherwise returns when to check again. Re-arming the timer
/// only when it fires is cheaper than resetting it for every request.
fn check_idle(idle: Duration, max_idle: Duration, has_requests: bool) -> Result<Duration, ConnectionCloseReason> {
    if idle >= max_idle && !has_requests {
        return Err(ConnectionCloseReason::Idle(idle));
    }
    Ok(max_idle.saturating_sub(idle).max(Duration::from_millis(100)))
}

/// Ends the stream, and discards any further requests until the client disconnects. If they reached a closed socket,
/// the resulting reset could destroy a response that the client has not read yet, and it would repeat that request.
async fn close_without_reset(writer: &ResponseWriter<'_>, stream: &mut BoxStream) {
    let discard_requests = async {
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await
    };

    tokio::select! {
        // An error only means that the connection is already closed.
        _ = discard_requests => {}
        () = writer.clock.sleep(LINGER_TIMEOUT) => {}
        () = writer.shutdown.begun() => {}
    }
}

/// Sends the responses to the requests in progress, for at most [`DRAIN_TIMEOUT`]. No new requests are read.
async fn drain(
    writer: &ResponseWriter<'_>,
    stream: &mut BoxStream,
    pipeline: &mut impl RequestPipeline,
) -> Result<(), ConnectionCloseReason> {
    let send_all = async {
        while !pipeline.is_empty() {
            let reply = next_reply(&mut *pipeline).await;
            writer.send_reply(stream, reply, &mut *pipeline).await?;
        }
        Ok(())
    };

    tokio::select! {
        result = send_all => result,
        () = writer.clock.sleep(DRAIN_TIMEOUT) => Ok(()),
    }
}

/// Keeps the stream open for `duration` or until the client disconnects, and discards its requests. Some clients drop
/// the responses that they read together with the end of the stream or a reset, and then repeat those batches.
async fn linger(writer: &ResponseWriter<'_>, stream: &mut BoxStream, duration: Duration) {
    if duration.is_zero() {
        return;
    }

    let mut discarded = tokio::io::sink();
    tokio::select! {
        // An error only means that the connection is already closed.
        _ = tokio::io::copy(stream, &mut discarded) => {}
        () = writer.clock.sleep(duration) => {}
    }
}

/// Completes the appends in flight, because a producer with acks=0 may disconnect immediately after sending.
async fn finish_appends(connection: &Connection, pipeline: &mut impl RequestPipeline, shutdown: &Shutdown) {
    if !pipeline.has_writes() {
        return;
    }

    tokio::select! {
        biased;
        never = drive_requests(pipeline) => match never {},
        () = connection.wait_for_appends() => {}
        () = shutdown.begun() => {}
    }
}

/// Polls the in-flight requests until the oldest has its response.
async fn next_reply(pipeline: &mut impl RequestPipeline) -> ResponseAction {
    poll_fn(|context| {
        pipeline.advance(context);
        pipeline.pop_reply().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Polls all requests in progress until the future is dropped.
async fn drive_requests(pipeline: &mut impl RequestPipeline) -> Infallible {
    poll_fn(|context| {
        pipeline.advance(context);
        Poll::Pending
    })
    .await
}

/// Removes consecutive small, completed responses from the front of the pipeline and concatenates them.
fn take_ready_responses(pipeline: &mut impl RequestPipeline) -> Bytes {
    let mut coalesced = Vec::new();
    while let Some(InFlightRequest::Done(ResponseAction::Send(frame))) = pipeline.first_mut()
        && frame.len() <= MAX_COALESCED_RESPONSE_BYTES
    {
        coalesced.put(frame);
        pipeline.discard_first();
    }
    coalesced.into()
}

/// Writes responses, subject to the idle timeout, eviction and shutdown.
struct ResponseWriter<'a> {
    clock: &'a SharedClock,
    shutdown: &'a Shutdown,
    max_idle: Option<Duration>,
    permit: &'a ConnectionPermit,
}

impl<'a> ResponseWriter<'a> {
    fn new(session: &'a ConnectionContext) -> ResponseWriter<'a> {
        let ConnectionContext { clock, shutdown, max_idle, permit, .. } = session;
        ResponseWriter { clock, shutdown, max_idle: *max_idle, permit }
    }

    /// Writes a reply together with the small responses that are ready behind it. Returns the throttle time, if any.
    async fn send_reply(
        &self,
        stream: &mut BoxStream,
        reply: ResponseAction,
        pipeline: &mut impl RequestPipeline,
    ) -> Result<Option<Duration>, ConnectionCloseReason> {
        let (frame, throttle) = match reply {
            ResponseAction::Send(frame) => (frame, None),
            ResponseAction::Mute(Some(frame), time) => (frame, Some(time)),
            ResponseAction::Mute(None, time) => return Ok(Some(time)),
            ResponseAction::Nothing => return Ok(None),
            ResponseAction::Last(frame, reason) => {
                Box::pin(self.write_remaining(stream, frame, pipeline)).await?;
                return Err(ConnectionCloseReason::Rejected(reason));
            }
            ResponseAction::Close(reason) => return Err(ConnectionCloseReason::Rejected(reason)),
            ResponseAction::NotController => {
                return Err(ConnectionCloseReason::Rejected("this node is not the active controller".to_owned()));
            }
        };

        let mut frame = frame.chain(take_ready_responses(pipeline));
        // Fast path: the socket nearly always accepts the whole response, so no timers are needed.
        let first_attempt = {
            // TLS may buffer the tail of the response until it is flushed.
            let mut write = pin!(async {
                stream.write_all_buf(&mut frame).await?;
                stream.flush().await
            });
            poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await
        };

        match first_attempt {
            Poll::Ready(written) => written?,
            Poll::Pending => Box::pin(self.write_remaining(stream, frame, pipeline)).await?,
        }
        Ok(throttle)
    }

    /// Writes the rest of a response to a slow client while polling the in-flight requests. Fails if the client stalls.
    async fn write_remaining(
        &self,
        stream: &mut BoxStream,
        mut frame: impl Buf,
        pipeline: &mut impl RequestPipeline,
    ) -> Result<(), ConnectionCloseReason> {
        let mut drain_deadline = pin!(async {
            self.shutdown.begun().await;
            self.clock.sleep(DRAIN_TIMEOUT).await;
        });
        let mut must_close = pin!(self.permit.must_close());

        loop {
            let write = async {
                if frame.has_remaining() {
                    stream.write_buf(&mut frame).await.map(Some)
                } else {
                    stream.flush().await.map(|()| None)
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
                    Some(_) => self.permit.touch(self.clock.monotonic()),
                },
                () = &mut drain_deadline => return Err(ConnectionCloseReason::DrainTimeout),
                () = &mut must_close => return Err(ConnectionCloseReason::Evicted),
                () = idle => return Err(ConnectionCloseReason::Idle(self.max_idle.unwrap_or_default())),
                never = drive_requests(pipeline) => match never {},
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_broker::ResponseActionFuture;
    use strandline_common::clock::{ManualClock, SystemClock};
    use strandline_protocol::Frame;
    use tokio::io::AsyncReadExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::connection_limiter::ConnectionLimiter;

    #[tokio::test(start_paused = true)]
    async fn in_flight_requests_progress_while_a_response_is_unread() {
        let clock: SharedClock = ManualClock::new(0);
        let shutdown = Shutdown::new();
        let permit = ConnectionLimiter::default().admit([127, 0, 0, 1].into(), 1, Duration::ZERO).unwrap();
        let writer = ResponseWriter { clock: &clock, shutdown: &shutdown, max_idle: None, permit: &permit };
        // The client does not read.
        let (server, _client) = tokio::io::duplex(16);
        let (begin, begun) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel::<()>();
        let work: ResponseActionFuture = Box::pin(async move {
            begun.await.unwrap();
            end.send(()).unwrap();
            ResponseAction::Nothing
        });
        let working = |reply, overlap| InFlightRequest::Running(RunningRequest::new(reply, 0, overlap, false));
        let mut pipeline = VecDeque::from([working(work, RequestConcurrencyClass::None)]);
        let mut stream: BoxStream = Box::new(server);
        let reply = ResponseAction::Send(Frame::sized(Bytes::from(vec![0; 100])));

        tokio::select! {
            biased;
            _ = writer.send_reply(&mut stream, reply, &mut pipeline) => panic!("no client reads"),
            () = async { begin.send(()).unwrap(); ended.await.unwrap() } => {}
            () = SystemClock::shared().sleep(DRAIN_TIMEOUT) => panic!("it is not in progress"),
        }
        assert!(matches!(pipeline[0], InFlightRequest::Done(ResponseAction::Nothing)));
    }

    #[tokio::test]
    async fn ready_responses_are_coalesced_in_order_even_for_slow_client() {
        let clock: SharedClock = ManualClock::new(0);
        let shutdown = Shutdown::new();
        let permit = ConnectionLimiter::default().admit([127, 0, 0, 1].into(), 1, Duration::ZERO).unwrap();
        let writer = ResponseWriter { clock: &clock, shutdown: &shutdown, max_idle: None, permit: &permit };
        let frame = |byte: u8, len| Frame::sized(Bytes::from(vec![byte; len]));
        let done = |byte, len| InFlightRequest::Done(ResponseAction::Send(frame(byte, len)));
        let waiting = InFlightRequest::Running(RunningRequest::new(
            Box::pin(std::future::pending()),
            0,
            RequestConcurrencyClass::Produce,
            false,
        ));
        let muting = InFlightRequest::Done(ResponseAction::Mute(Some(frame(9, 1)), DRAIN_TIMEOUT));
        for (next, buffer) in [(waiting, 1000), (done(9, MAX_COALESCED_RESPONSE_BYTES), 3), (muting, 7)] {
            let (server, mut client) = tokio::io::duplex(buffer);
            let mut pipeline = VecDeque::from([done(2, 2), done(3, 1), next, done(4, 1)]);
            let writing = async {
                let mut stream: BoxStream = Box::new(server);
                writer.send_reply(&mut stream, ResponseAction::Send(frame(1, 1)), &mut pipeline).await.unwrap();
            };
            let mut read = Vec::new();
            tokio::join!(writing, client.read_to_end(&mut read)).1.unwrap();
            assert_eq!((read, pipeline.len()), (vec![0, 0, 0, 1, 1, 0, 0, 0, 2, 2, 2, 0, 0, 0, 1, 3], 2));
        }
    }

    #[tokio::test]
    async fn request_waits_for_earlier_requests_unless_order_is_irrelevant() {
        // Returns whether the second request begins while the first one is in progress.
        let begins = async |first: RequestConcurrencyClass, next: RequestConcurrencyClass| {
            let (begun, has_begun) = oneshot::channel::<()>();
            let waits: ResponseActionFuture = Box::pin(std::future::pending());
            let next_work: ResponseActionFuture = Box::pin(async move {
                let _ = begun.send(());
                ResponseAction::Nothing
            });
            let working = |reply, overlap| InFlightRequest::Running(RunningRequest::new(reply, 0, overlap, false));
            let mut pipeline = VecDeque::from([working(waits, first), working(next_work, next)]);
            poll_fn(|context| {
                pipeline.advance(context);
                Poll::Ready(())
            })
            .await;
            // An error means that the request was dropped before it began.
            drop(pipeline);
            has_begun.await.is_ok()
        };
        assert!(begins(RequestConcurrencyClass::Produce, RequestConcurrencyClass::Produce).await);
        assert!(begins(RequestConcurrencyClass::ShareFetch, RequestConcurrencyClass::ShareAcknowledge).await);
        assert!(
            !begins(RequestConcurrencyClass::Fetch, RequestConcurrencyClass::None).await,
            "it may ask for an offset that the fetch then passes"
        );
        assert!(
            !begins(RequestConcurrencyClass::Produce, RequestConcurrencyClass::None).await,
            "it may ask for the offset of what is appended"
        );
        assert!(!begins(RequestConcurrencyClass::None, RequestConcurrencyClass::Fetch).await);
    }
}
