//! Wakes a TLS connection once most of a large request has arrived, instead of once per TLS record (`SO_RCVLOWAT`).
//!
//! The watermark never exceeds the bytes that the client has yet to send, so it cannot delay a complete request.

use std::io;

use strandline_common::transport::BoxStream;

use super::closable_stream::StreamHandle;

/// The largest encrypted record. This much of a request may wait in the TLS layer, outside the socket.
const MAX_TLS_RECORD_BYTES: usize = 5 + (16 << 10) + 2048;
/// The minimum useful watermark. Below this, the extra system calls cost more than they save.
const MIN_WATERMARK: usize = 32 << 10;
/// The maximum watermark, because the kernel enlarges the receive buffer to fit it.
const MAX_WATERMARK: usize = 128 << 10;
const DEFAULT_WATERMARK: usize = 1;

/// The number of bytes that a socket must hold before it is reported as readable.
#[derive(Debug)]
pub(super) struct ReceiveLowWatermark {
    stream: StreamHandle,
    bytes: usize,
}

impl ReceiveLowWatermark {
    pub(super) fn new(stream: StreamHandle) -> ReceiveLowWatermark {
        ReceiveLowWatermark { stream, bytes: DEFAULT_WATERMARK }
    }

    /// Adjusts the watermark to the number of bytes still missing from the current request.
    pub(super) fn update(&mut self, missing_bytes: usize) -> io::Result<()> {
        // TLS may have buffered part of a record already. A watermark above the bytes that are still to arrive would
        // stall the request.
        let bytes = match missing_bytes.saturating_sub(MAX_TLS_RECORD_BYTES) {
            ..MIN_WATERMARK => DEFAULT_WATERMARK,
            expected => expected.min(MAX_WATERMARK),
        };
        if bytes == self.bytes {
            return Ok(());
        }

        match self.stream.with_stream(|stream| set_socket_option(stream, bytes)) {
            Ok(()) => self.bytes = bytes,
            // Some sandboxes do not support the option. A watermark that stays too low only causes extra wakeups.
            Err(error) if bytes > self.bytes => tracing::trace!(%error, "could not raise SO_RCVLOWAT"),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn set_socket_option(stream: &BoxStream, bytes: usize) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let socket = super::sendfile::socket_of(stream).ok_or(io::ErrorKind::Unsupported)?;
    let value = bytes as libc::c_int;
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the socket is borrowed, and the call only reads the `len` bytes of `value`.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, (&raw const value).cast(), len)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(not(target_os = "linux"))]
fn set_socket_option(_: &BoxStream, _: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
