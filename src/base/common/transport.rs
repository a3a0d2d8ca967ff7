//! The network abstraction, which all code uses to listen and to connect.
//!
//! [`TcpTransport`] is the real implementation. A simulator or an in-process client provides its own, and higher layers
//! work unchanged.

mod addresses;
mod tcp;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

pub use addresses::connect_to_any;
pub use tcp::{TcpConnection, TcpTransport};

/// A bidirectional byte stream.
pub trait TransportStream: AsyncRead + AsyncWrite + Send + Unpin + fmt::Debug + Any {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + fmt::Debug + 'static> TransportStream for T {}

/// A connection of any transport.
pub type BoxStream = Box<dyn TransportStream>;

/// A boxed future that resolves to an I/O result.
pub type IoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Opens listeners and outgoing connections.
pub trait Transport: Send + Sync + fmt::Debug + 'static {
    /// Binds `host:port`. Port 0 chooses any free port, and an empty host means all addresses.
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>>;
    /// Connects to `host:port`.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream>;
    /// Returns the addresses of `host`, which [`Transport::connect`] accepts without another lookup. A transport
    /// without name resolution returns the host itself.
    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        Box::pin(std::future::ready(Ok(vec![host.to_owned()])))
    }
    /// Returns the likely reason why a peer accepts connections but does not respond, if this transport knows one.
    fn explain_silence(&self) -> Option<String> {
        None
    }
}

/// A transport that several modules share.
pub type SharedTransport = Arc<dyn Transport>;

/// Accepts connections.
pub trait TransportListener: Send + Sync + fmt::Debug {
    /// Returns the bound address, with the real port.
    fn local_addr(&self) -> io::Result<SocketAddr>;
    /// Limits the kernel send buffer, which fills up when a client stops reading. Applies to connections that are
    /// accepted after this call. Without a limit, the operating system chooses the size.
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()>;
    /// Returns the next connection and the client's address.
    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)>;
}
