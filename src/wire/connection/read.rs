//! Reads responses from a connection and delivers each one to its waiting caller.

use std::io;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes, BytesMut};
use strandline_common::buffer::PoolableBytesMut;
use strandline_security::tls_errors;
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;

use super::ConnectionState;
use crate::ConnectionFactory;
use crate::buffers::{MAX_POOLED_RESPONSE, ResponseBuffers};

/// The maximum response size, far above what any request from this client asks for.
const MAX_RESPONSE: usize = 1 << 30;
/// The most memory to allocate up front from a response's size prefix. Beyond this, the buffer grows as data arrives.
const TRUSTED_RESPONSE: usize = MAX_POOLED_RESPONSE;
/// Responses of at least this size get a dedicated buffer, which is reused once all of its slices are dropped.
const MIN_POOLED_RESPONSE: usize = 64 << 10;
/// The read size, in bytes, while waiting for the start of a response.
const READ_AHEAD: usize = 64 << 10;

/// The peer is an HTTP server rather than a Kafka broker.
#[derive(Debug, thiserror::Error)]
#[error("is an HTTP server, not a Kafka broker: check the port")]
struct NonKafkaServerError;

/// Returns whether a read error means that the peer is not a Kafka broker.
pub(super) fn is_other_server(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<NonKafkaServerError>())
}

/// Reads responses until an error occurs, and returns the error.
pub(super) async fn read(
    reader: impl AsyncReadExt + Unpin,
    shared: &ConnectionState,
    connector: &ConnectionFactory,
    buffers: &ResponseBuffers,
) -> io::Error {
    let buffer_taken = Notify::new();
    let take_buffer = |len| {
        buffer_taken.notify_one();
        buffers.take(len, connector.clock.monotonic())
    };
    let expire_buffers = async {
        loop {
            buffer_taken.notified().await;
            buffers.expire(&connector.clock).await;
        }
    };

    tokio::select! {
        biased;
        error = deliver_responses(reader, shared, connector, take_buffer) => error,
        never = expire_buffers => never,
    }
}

/// Passes each response to the oldest pending request, because a broker responds in order. Returns the first error.
async fn deliver_responses(
    mut reader: impl AsyncReadExt + Unpin,
    shared: &ConnectionState,
    connector: &ConnectionFactory,
    take_buffer: impl Fn(usize) -> io::Result<PoolableBytesMut>,
) -> io::Error {
    let mut buffer = BytesMut::with_capacity(READ_AHEAD);
    let mut is_first = true;
    loop {
        let on_progress = || shared.record_partial_transfer(connector);
        let frame = match read_frame(&mut reader, &mut buffer, &take_buffer, is_first, on_progress).await {
            Ok(frame) => frame,
            Err(error) => return error,
        };
        is_first = false;

        shared.touch(connector);
        shared.restart_response_timer();

        let Some((expected_id, reply)) = shared.pending_responses.lock().pop_front() else {
            return io::Error::new(io::ErrorKind::InvalidData, "the broker sent a response without a request");
        };
        shared.in_flight.fetch_sub(1, Ordering::Relaxed);

        let correlation = frame.first_chunk().map(|id| i32::from_be_bytes(*id));
        if correlation != Some(expected_id) {
            let text = format!("the broker responded to request {correlation:?}, but {expected_id} was expected");
            return io::Error::new(io::ErrorKind::InvalidData, text);
        }

        // The caller may have cancelled.
        let _ = reply.send(frame);
    }
}

/// Reads one response, calling `on_progress` whenever part of it has arrived and more is needed.
async fn read_frame(
    reader: &mut (impl AsyncReadExt + Unpin),
    buffer: &mut BytesMut,
    take_buffer: impl Fn(usize) -> io::Result<PoolableBytesMut>,
    is_first: bool,
    on_progress: impl Fn(),
) -> io::Result<Bytes> {
    let size = loop {
        if let Some(size) = buffer.first_chunk() {
            break i32::from_be_bytes(*size);
        }
        buffer.reserve(READ_AHEAD);
        read_some(reader, buffer).await?;
    };

    // Recognize a TLS or HTTP server, whose first bytes would otherwise be misread as a size.
    if is_first && buffer.starts_with(&tls_errors::ALERT) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, tls_errors::UnexpectedTlsResponse));
    }
    if is_first && buffer.starts_with(b"HTTP") {
        return Err(io::Error::new(io::ErrorKind::InvalidData, NonKafkaServerError));
    }

    let Some(size) = usize::try_from(size).ok().filter(|size| *size <= MAX_RESPONSE) else {
        let message = format!("the size of the response is invalid: {size} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    };
    let frame_len = 4 + size;

    if (MIN_POOLED_RESPONSE..=TRUSTED_RESPONSE).contains(&size) {
        let mut pooled = take_buffer(frame_len)?;
        // A table retains the responses that it was read from, so its buffers are freshly allocated rather than reused.
        pooled.prepare_to_fill();

        let mut filled = buffer.len().min(frame_len);
        pooled.bytes_mut()[..filled].copy_from_slice(&buffer[..filled]);
        buffer.advance(filled);

        while filled < frame_len {
            on_progress();
            match reader.read(&mut pooled.bytes_mut()[filled..]).await? {
                0 => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed it")),
                read => filled += read,
            }
        }
        return Ok(pooled.freeze().slice(4..));
    }

    // The declared size may be false, so a very large buffer grows only as its data arrives.
    while buffer.len() < frame_len {
        on_progress();
        let missing = frame_len - buffer.len();
        if buffer.capacity() == buffer.len() || missing <= TRUSTED_RESPONSE {
            buffer.reserve(missing.min(TRUSTED_RESPONSE));
        }
        read_some(reader, buffer).await?;
    }

    let mut frame = buffer.split_to(frame_len).freeze();
    Ok(frame.split_off(4))
}

async fn read_some(reader: &mut (impl AsyncReadExt + Unpin), buffer: &mut BytesMut) -> io::Result<()> {
    match reader.read_buf(buffer).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed it")),
        _ => Ok(()),
    }
}
