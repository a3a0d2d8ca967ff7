//! Read buffering below TLS. rustls reads 4 KiB at a time, so a large request would otherwise cost hundreds of system
//! calls.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use strandline_common::transport::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const READ_AHEAD_BYTES: usize = 64 << 10;

/// A buffered stream that frees its buffer whenever it is drained, so that an idle connection holds none.
#[derive(Debug)]
pub(super) struct ReadAheadStream {
    stream: BoxStream,
    buffer: BytesMut,
}

impl ReadAheadStream {
    pub(super) fn new(stream: BoxStream) -> ReadAheadStream {
        ReadAheadStream { stream, buffer: BytesMut::new() }
    }
}

impl AsyncRead for ReadAheadStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            let mut buffer = BytesMut::with_capacity(READ_AHEAD_BYTES);
            ready!(pin!(self.stream.read_buf(&mut buffer)).poll(context))?;
            self.buffer = buffer;
        }

        let len = self.buffer.len().min(to.remaining());
        to.put_slice(&self.buffer[..len]);
        self.buffer.advance(len);
        // Free the allocation, so that an idle connection holds no buffer.
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAheadStream {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn small_reads_share_a_buffer_that_is_freed_when_drained() {
        let content: Vec<u8> = (0..251).cycle().take(READ_AHEAD_BYTES + 1_000).collect();
        let (server, mut client) = tokio::io::duplex(content.len());
        client.write_all(&content).await.unwrap();
        drop(client);

        let mut stream = ReadAheadStream::new(Box::new(server));
        let mut received = vec![stream.read_u8().await.unwrap()];
        assert_eq!(stream.buffer.len(), READ_AHEAD_BYTES - 1);

        stream.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, content);
        assert_eq!(stream.buffer.capacity(), 0);
    }
}
