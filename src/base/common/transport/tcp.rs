//! TCP sockets for clients and brokers.
//!
//! Every connection has keepalive on and Nagle's algorithm off, and never raises SIGPIPE.

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use super::addresses::{connect_to_any, no_address, numeric_host, rotated};
use super::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};
use crate::clock::SystemClock;

/// NAT gateways and load balancers silently drop connections that have been idle for a minute or more.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));
/// The operating system reduces this to its own limit, which is `net.core.somaxconn` on Linux.
const LISTEN_BACKLOG: u32 = i32::MAX.unsigned_abs();
/// Bounds the kernel memory of a client that stops reading. Unlike a fixed send buffer, it does not limit the bytes in
/// flight.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;
/// How long to wait for a local connection that tests whether a port has a listener.
const LISTENER_PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The TCP transport.
#[derive(Debug, Default, Clone, Copy)]
pub struct TcpTransport;

impl TcpTransport {
    /// Returns a shared TCP transport.
    pub fn shared() -> SharedTransport {
        Arc::new(TcpTransport)
    }

    /// Like [`Transport::bind`], and passes each accepted connection through `wrap`.
    pub fn bind_with(
        host: &str,
        port: u16,
        wrap: fn(TcpConnection) -> BoxStream,
    ) -> IoFuture<'_, Box<dyn TransportListener>> {
        Box::pin(async move {
            let acceptor = TcpAcceptor { listener: bind(host, port).await?, wrap };
            Ok(Box::new(acceptor) as Box<dyn TransportListener>)
        })
    }
}

impl Transport for TcpTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        TcpTransport::bind_with(host, port, |connection| Box::new(connection))
    }

    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        Box::pin(async move {
            let addresses = rotated(lookup_host((host, 0)).await?.collect());
            Ok(addresses.into_iter().map(numeric_host).collect())
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let addresses = rotated(lookup_host((host, port)).await?.collect());
            let socket = connect_to_any(addresses, SystemClock::shared(), TcpStream::connect).await?;
            Ok(Box::new(TcpConnection::new(socket)?) as BoxStream)
        })
    }
}

async fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    if host.is_empty() {
        // One socket for IPv4 and IPv6, if the machine has IPv6.
        return match listen((Ipv6Addr::UNSPECIFIED, port).into()) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => listen((Ipv4Addr::UNSPECIFIED, port).into()),
            result => result,
        };
    }

    listen_on_first(lookup_host((host, port)).await?.collect())
}

/// Listens on the first of a host's addresses that this machine has. As in Kafka, IPv4 comes first, because many clients
/// try nothing else for `localhost`.
fn listen_on_first(mut addresses: Vec<SocketAddr>) -> io::Result<TcpListener> {
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut last_error = no_address();
    for address in addresses {
        match listen(address) {
            // Another address would leave two servers behind one host name and port.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => last_error = error,
            result => return result,
        }
    }
    Err(last_error)
}

/// Listens on an address that no other socket listens on, even if the port has connections in TIME_WAIT.
///
/// That is what `SO_REUSEADDR` means on Linux. On Windows it is the default, and the option would let another process
/// take over the port. On macOS the option is required, but also allows a specific address beside a wildcard listener.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = new_socket(address)?;
    if cfg!(target_os = "linux") {
        socket.set_reuseaddr(true)?;
    }

    match socket.bind(address) {
        Err(error)
            if cfg!(all(unix, not(target_os = "linux")))
                && error.kind() == io::ErrorKind::AddrInUse
                && !has_listener(address) =>
        {
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
        }
        bound => bound?,
    }
    socket.listen(LISTEN_BACKLOG)
}

fn new_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if cfg!(windows) && address.ip() == Ipv6Addr::UNSPECIFIED {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    Ok(socket)
}

/// Returns whether a local address accepts connections. A wildcard address is probed through loopback.
fn has_listener(address: SocketAddr) -> bool {
    let accepts = |target: SocketAddr| std::net::TcpStream::connect_timeout(&target, LISTENER_PROBE_TIMEOUT).is_ok();
    if !address.ip().is_unspecified() {
        return accepts(address);
    }

    let port = address.port();
    accepts((Ipv4Addr::LOCALHOST, port).into()) || (address.is_ipv6() && accepts((Ipv6Addr::LOCALHOST, port).into()))
}

#[derive(Debug)]
struct TcpAcceptor {
    listener: TcpListener,
    wrap: fn(TcpConnection) -> BoxStream,
}

impl TcpAcceptor {
    /// Returns the next connection, after `configure` has set its socket options. Skips connections that the client has
    /// already reset, because they are not failures of the listener.
    async fn accept_connection(
        &self,
        configure: impl Fn(TcpStream) -> io::Result<TcpConnection>,
    ) -> io::Result<(TcpConnection, SocketAddr)> {
        loop {
            let (socket, peer) = match self.accept_socket().await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                accepted => accepted?,
            };
            match configure(socket) {
                // On macOS, `setsockopt` returns EINVAL for a connection that has been reset.
                Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::ConnectionReset) => {
                    tracing::debug!(%peer, %error, "connection reset before it was accepted");
                }
                configured => return Ok((configured?, peer)),
            }
        }
    }

    async fn accept_socket(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (socket, mut peer) = self.listener.accept().await?;
        #[cfg(target_os = "linux")]
        if let Err(error) = SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
            // Some sandboxes do not support this option. The send buffer limit applies there instead.
            tracing::debug!(%error, "could not set TCP_NOTSENT_LOWAT");
        }

        // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
        peer.set_ip(peer.ip().to_canonical());
        Ok((socket, peer))
    }
}

impl TransportListener for TcpAcceptor {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()> {
        // Accepted connections inherit the setting.
        SockRef::from(&self.listener).set_send_buffer_size(bytes)
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            let (connection, peer) = self.accept_connection(TcpConnection::new).await?;
            Ok(((self.wrap)(connection), peer))
        })
    }
}

/// An established TCP connection.
#[derive(Debug)]
pub struct TcpConnection {
    socket: TcpStream,
}

impl TcpConnection {
    fn new(socket: TcpStream) -> io::Result<TcpConnection> {
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)?;
        Ok(TcpConnection { socket })
    }

    /// Calls `send` once the socket is writable.
    pub fn poll_send(
        &self,
        context: &mut Context<'_>,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.poll_write_ready(context))?;
            match self.socket.try_io(Interest::WRITABLE, || send(&self.socket)) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                result => return Poll::Ready(result),
            }
        }
    }
}

#[cfg(unix)]
impl std::os::fd::AsFd for TcpConnection {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for TcpConnection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, to)
    }
}

impl AsyncWrite for TcpConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // The standard library passes MSG_NOSIGNAL here, but uses `writev` for vectored writes.
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        const IOV_MAX: usize = 1024;
        #[cfg(target_os = "linux")]
        const FLAGS: i32 = rustix::net::SendFlags::NOSIGNAL.bits() as i32;
        // On macOS, sockets are created with SO_NOSIGPIPE. Windows has no such signal.
        #[cfg(not(target_os = "linux"))]
        const FLAGS: i32 = 0;

        let parts = &parts[..parts.len().min(IOV_MAX)];
        self.poll_send(context, |socket| SockRef::from(socket).send_vectored_with_flags(parts, FLAGS))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acceptor() -> TcpAcceptor {
        let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        TcpAcceptor { listener, wrap: |connection| Box::new(connection) }
    }

    #[tokio::test]
    async fn a_host_with_both_address_families_listens_on_ipv4() {
        let localhost = |port| vec![(Ipv6Addr::LOCALHOST, port).into(), (Ipv4Addr::LOCALHOST, port).into()];
        let listener = listen_on_first(localhost(0)).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(address.ip(), Ipv4Addr::LOCALHOST);
        assert_eq!(listen_on_first(localhost(address.port())).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn empty_host_binds_all_interfaces() {
        let listener = TcpTransport.bind("", 0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _client = TcpTransport.connect("127.0.0.1", port).await.unwrap();
        let (_, peer) = listener.accept().await.unwrap();
        assert_eq!(peer.ip(), Ipv4Addr::LOCALHOST);
        assert_eq!(TcpTransport.bind("", port).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "other systems round the buffer size differently")]
    async fn accepted_connections_inherit_send_buffer_limit() {
        let acceptor = acceptor();
        acceptor.limit_send_buffer(50_000).unwrap();
        let _client = TcpTransport.connect("127.0.0.1", acceptor.local_addr().unwrap().port()).await.unwrap();
        let (connection, _) = acceptor.accept_connection(TcpConnection::new).await.unwrap();
        // Linux doubles the given size to account for its own overhead.
        assert_eq!(SockRef::from(&connection.socket).send_buffer_size().unwrap(), 100_000);
    }

    #[tokio::test]
    async fn a_connection_that_was_reset_before_its_options_are_set_is_skipped() {
        let acceptor = acceptor();
        let address = acceptor.local_addr().unwrap();
        let reset_client = TcpStream::connect(address).await.unwrap();
        let next_client = TcpStream::connect(address).await.unwrap();

        let configure_like_macos = |socket: TcpStream| {
            if socket.peer_addr()? == reset_client.local_addr()? {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            TcpConnection::new(socket)
        };
        let (_, peer) = acceptor.accept_connection(configure_like_macos).await.unwrap();
        assert_eq!(peer, next_client.local_addr().unwrap());
    }

    #[tokio::test]
    async fn a_specific_address_is_rejected_beside_a_wildcard_listener() {
        let wildcard = listen((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
        let wildcard_address = wildcard.local_addr().unwrap();
        let specific_address = SocketAddr::from((Ipv4Addr::LOCALHOST, wildcard_address.port()));

        assert!(has_listener(wildcard_address));
        assert!(has_listener(specific_address));
        assert_eq!(listen(specific_address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn a_bound_socket_that_does_not_listen_is_not_a_listener() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        assert!(!has_listener(socket.local_addr().unwrap()));
    }
}
