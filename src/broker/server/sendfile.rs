//! A TCP transport whose accepted connections write large slices of log segments with `sendfile` (Linux only).
#![cfg(target_os = "linux")]

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use strandline_common::transport::{BoxStream, IoFuture, TcpTransport, Transport, TransportListener};
use strandline_log::fs::sendfile::FileRegion;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

/// Shorter slices are cheaper to copy, because they then share a system call with the rest of their response.
const MIN_SENDFILE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct SendfileTransport;

impl Transport for SendfileTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        Box::pin(async move {
            let listener = match host {
                // One socket for IPv4 and IPv6, if the machine has IPv6.
                "" => match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
                    Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?
                    }
                    bound => bound?,
                },
                host => TcpListener::bind((host, port)).await?,
            };
            Ok(Box::new(SendfileListener(listener)) as Box<dyn TransportListener>)
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        TcpTransport.connect(host, port)
    }
}

#[derive(Debug)]
struct SendfileListener(TcpListener);

impl TransportListener for SendfileListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()> {
        self.0.limit_send_buffer(bytes)
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            let (socket, mut peer) = self.0.accept().await?;
            socket.set_nodelay(true)?;
            // A socket for both families reports IPv4 addresses as IPv4-mapped IPv6 addresses.
            peer.set_ip(peer.ip().to_canonical());
            Ok((Box::new(SendfileStream { socket }) as BoxStream, peer))
        })
    }
}

#[derive(Debug)]
struct SendfileStream {
    socket: TcpStream,
}

impl SendfileStream {
    /// Calls `send` once the socket is writable.
    fn poll_send(&self, context: &mut Context<'_>, send: impl Fn() -> io::Result<usize>) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.poll_write_ready(context))?;
            match self.socket.try_io(Interest::WRITABLE, &send) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                result => return Poll::Ready(result),
            }
        }
    }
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
            return self.poll_send(context, || {
                Ok(sendmsg(&self.socket, headers, &mut SendAncillaryBuffer::default(), flags)?)
            });
        }

        match ready!(self.poll_send(context, || region.send_to(self.socket.as_fd()))) {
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
