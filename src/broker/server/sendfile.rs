//! A TCP transport whose accepted connections write large slices of log segments with `sendfile` (Linux only).
#![cfg(target_os = "linux")]

use std::any::Any;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use strandline_common::transport::{BoxStream, IoFuture, TcpConnection, TcpTransport, Transport, TransportListener};
use strandline_log::fs::sendfile::FileRegion;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Shorter slices are cheaper to copy, because they then share a system call with the rest of their response.
const MIN_SENDFILE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct SendfileTransport;

impl Transport for SendfileTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        TcpTransport::bind_with(host, port, |socket| Box::new(SendfileStream { socket }))
    }

    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        TcpTransport.resolve(host)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        TcpTransport.connect(host, port)
    }
}

#[derive(Debug)]
struct SendfileStream {
    socket: TcpConnection,
}

/// Returns the socket of a stream that this transport has accepted.
pub(super) fn socket_of(stream: &BoxStream) -> Option<BorrowedFd<'_>> {
    let stream: &dyn Any = &**stream;
    stream.downcast_ref::<SendfileStream>().map(|stream| stream.socket.as_fd())
}

impl AsyncRead for SendfileStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, to)
    }
}

impl AsyncWrite for SendfileStream {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut large_parts = parts.iter().enumerate().filter(|(_, part)| part.len() >= MIN_SENDFILE_BYTES);
        let Some((index, region)) = large_parts.find_map(|(index, part)| Some((index, FileRegion::find(part)?))) else {
            return Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        };

        let headers = &parts[..index];
        if headers.iter().any(|header| !header.is_empty()) {
            // With `MORE`, the headers share a TCP segment with the records, which the next call sends.
            let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
            return self.socket.poll_send(context, |socket| {
                Ok(sendmsg(socket, headers, &mut SendAncillaryBuffer::default(), flags)?)
            });
        }

        match ready!(self.socket.poll_send(context, |socket| region.send_to(socket.as_fd()))) {
            // Some file systems and sandboxes do not support `sendfile`.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
                ) =>
            {
                Pin::new(&mut self.socket).poll_write_vectored(context, parts)
            }
            result => Poll::Ready(result),
        }
    }

    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
