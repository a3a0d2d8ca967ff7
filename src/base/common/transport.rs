//! The transport. All code listens and connects through it.
//!
//! [`TcpTransport`] is the real one. A simulator or an in-process client provides its own, and the code above works in the same
//! way.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Both directions of a connection.
pub trait TransportStream: AsyncRead + AsyncWrite + Send + Unpin + fmt::Debug + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + fmt::Debug + 'static> TransportStream for T {}

/// A connection of any transport.
pub type BoxStream = Box<dyn TransportStream>;

/// A pending result.
pub type IoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Listens and connects.
pub trait Transport: Send + Sync + fmt::Debug + 'static {
    /// Binds `host:port`. Port 0 chooses any free port, and an empty host means all addresses.
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>>;
    /// Connects to `host:port`.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream>;
}

/// A transport that several modules share.
pub type SharedTransport = Arc<dyn Transport>;

/// Accepts connections.
pub trait TransportListener: Send + Sync + fmt::Debug {
    /// Returns the bound address, with the real port.
    fn local_addr(&self) -> io::Result<SocketAddr>;
    /// Limits how many sent bytes the system may buffer for a client that does not read them. It applies to connections
    /// accepted from now on. Without a limit, the system decides.
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()>;
    /// Returns the next connection and the client's address.
    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)>;
}

/// TCP, with Nagle's algorithm off.
#[derive(Debug, Default, Clone, Copy)]
pub struct TcpTransport;

impl TcpTransport {
    /// Returns a shared TCP transport.
    pub fn shared() -> SharedTransport {
        Arc::new(TcpTransport)
    }
}

impl Transport for TcpTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        Box::pin(async move {
            let listener = match host {
                // One socket for IPv4 and IPv6, if the machine has IPv6.
                "" => match bind_both_families(port).await {
                    Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?
                    }
                    bound => bound?,
                },
                host => TcpListener::bind((host, port)).await?,
            };
            Ok(Box::new(listener) as Box<dyn TransportListener>)
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        })
    }
}

#[cfg(unix)]
async fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await
}

/// On Windows, a socket for IPv6 accepts IPv4 only on request.
#[cfg(windows)]
async fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = tokio::net::TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(1024)
}

impl TransportListener for TcpListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }

    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()> {
        // Accepted connections inherit the setting.
        Ok(rustix::net::sockopt::set_socket_send_buffer_size(self, bytes)?)
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            let (stream, mut peer) = TcpListener::accept(self).await?;
            stream.set_nodelay(true)?;
            // A socket for both families reports IPv4 addresses as IPv4-mapped IPv6 addresses.
            peer.set_ip(peer.ip().to_canonical());
            Ok((Box::new(stream) as BoxStream, peer))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_host_is_every_address() {
        let listener = TcpTransport.bind("", 0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _client = TcpTransport.connect("127.0.0.1", port).await.unwrap();
        let (_, peer) = listener.accept().await.unwrap();
        assert_eq!(peer.ip(), Ipv4Addr::LOCALHOST);
        assert_eq!(TcpTransport.bind("", port).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn accepted_connections_have_the_limited_send_buffer() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        listener.limit_send_buffer(50_000).unwrap();
        let _client = TcpTransport.connect("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        let (stream, _) = TcpListener::accept(&listener).await.unwrap();
        // Linux doubles the given size to account for its own overhead.
        assert_eq!(rustix::net::sockopt::socket_send_buffer_size(&stream).unwrap(), 100_000);
    }
}
