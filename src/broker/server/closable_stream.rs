//! A stream that another task can close. Appends run on their connection's task, so a hung disk keeps that task from
//! closing the connection itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use strandline_common::transport::BoxStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream whose operations fail with `ConnectionAborted` after [`StreamHandle::close`].
#[derive(Debug)]
pub(super) struct ClosableStream(Arc<Mutex<Option<BoxStream>>>);

/// Controls a [`ClosableStream`], without keeping it open.
#[derive(Debug)]
pub(super) struct StreamHandle(Weak<Mutex<Option<BoxStream>>>);

impl StreamHandle {
    /// Closes the stream, and returns whether that succeeded. This neither wakes the stream's task nor waits for a
    /// write in progress, which may be blocked reading memory-mapped records from the disk.
    pub(super) fn close(&self) -> bool {
        self.0.upgrade().and_then(|stream| stream.try_lock()?.take()).is_some()
    }

    /// Calls `operation` with the underlying stream. Only the stream's own task may use this, because it waits for the
    /// lock.
    pub(super) fn with_stream(&self, operation: impl FnOnce(&BoxStream) -> io::Result<()>) -> io::Result<()> {
        let stream = self.0.upgrade().ok_or(io::ErrorKind::ConnectionAborted)?;
        operation(stream.lock().as_ref().ok_or(io::ErrorKind::ConnectionAborted)?)
    }
}

impl ClosableStream {
    pub(super) fn new(stream: BoxStream) -> ClosableStream {
        ClosableStream(Arc::new(Mutex::new(Some(stream))))
    }

    pub(super) fn handle(&self) -> StreamHandle {
        StreamHandle(Arc::downgrade(&self.0))
    }

    fn poll_open<T>(&self, poll: impl FnOnce(Pin<&mut BoxStream>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        match self.0.lock().as_mut() {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}

impl AsyncRead for ClosableStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_open(|stream| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for ClosableStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_open(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_open(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_open(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_open(|stream| stream.poll_shutdown(context))
    }
}
