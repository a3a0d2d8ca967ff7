//! Accepts connections only from this process's user and from root.
//!
//! TCP has no peer credentials, but the other end of a loopback connection is a socket on this machine, and Linux reports
//! its owner through `sock_diag(7)`. A connection whose owner is unknown is rejected.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};
use strandline_common::transport::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};

use super::BrokerSettings;

const ROOT: u32 = 0;
/// `SOCK_DIAG_BY_FAMILY`, the type of a request and of its successful response.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST`
const REQUEST_FLAG: u16 = 1;
/// `IPPROTO_TCP`
const TCP: u8 = 6;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_LEN: u32 = 72;
/// The positions of fields in a response, which consists of `nlmsghdr` and `inet_diag_msg`.
const TYPE_AT: usize = 4;
const REMOTE_PORT_AT: usize = 22;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// Wraps the transport if the settings admit only the owner.
pub(super) fn restrict(settings: BrokerSettings) -> BrokerSettings {
    if !settings.is_owner_only {
        return settings;
    }
    let transport = OwnerOnlyTransport(settings.transport.clone());
    settings.with_transport(Arc::new(transport))
}

#[derive(Debug)]
struct OwnerOnlyTransport(SharedTransport);

impl Transport for OwnerOnlyTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        Box::pin(async move {
            let listener = self.0.bind(host, port).await?;
            let address = listener.local_addr()?;
            // A listener with its own, explicitly configured address is meant for other hosts.
            if !address.ip().is_loopback() {
                return Ok(listener);
            }

            // Some sandboxes do not implement `sock_diag`. Every connection would be rejected there.
            if let Err(error) = socket_owner(address, SocketAddr::new(address.ip(), 0)) {
                tracing::warn!(
                    %address,
                    %error,
                    "other users of this machine can connect, because its kernel does not report who owns a socket: \
                     require a login to keep them out"
                );
                return Ok(listener);
            }
            Ok(Box::new(OwnerOnlyListener { listener, address }) as Box<dyn TransportListener>)
        })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        self.0.connect(host, port)
    }

    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        self.0.resolve(host)
    }

    fn explain_silence(&self) -> Option<String> {
        self.0.explain_silence()
    }
}

#[derive(Debug)]
struct OwnerOnlyListener {
    listener: Box<dyn TransportListener>,
    address: SocketAddr,
}

impl TransportListener for OwnerOnlyListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()> {
        self.listener.limit_send_buffer(bytes)
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            loop {
                let (stream, peer) = self.listener.accept().await?;
                match socket_owner(peer, self.address) {
                    Ok(uid) if uid == ROOT || uid == rustix::process::geteuid().as_raw() => return Ok((stream, peer)),
                    Ok(uid) => tracing::warn!(
                        %peer,
                        uid,
                        "rejected a connection from another OS user: to admit it, start the cluster with listen= or \
                         users=, or run `strandline serve`"
                    ),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        tracing::debug!(%peer, "connection closed before it was accepted");
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }
}

/// Returns the user who owns the open TCP socket from `local` to `remote`. With port 0 in `remote`, finds a listener.
///
/// # Errors
/// `NotFound` if no process has such a socket open.
fn socket_owner(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?;
    send(&socket, &lookup_request(local, remote), SendFlags::empty())?;
    // The kernel has responded by the time that `send` returns.
    let mut response = [0; 256];
    recv(&socket, &mut response[..], RecvFlags::DONTWAIT)?;

    let short_at = |at: usize| [response[at], response[at + 1]];
    let word_at = |at: usize| u32::from_ne_bytes([response[at], response[at + 1], response[at + 2], response[at + 3]]);
    let is_found = u16::from_ne_bytes(short_at(TYPE_AT)) == SOCK_DIAG_BY_FAMILY;
    // Without a matching connection, the kernel returns any listener on that port instead.
    let is_same_socket = u16::from_be_bytes(short_at(REMOTE_PORT_AT)) == remote.port();
    // A closed socket has no inode, and may be reported as root's.
    let is_open = word_at(INODE_AT) != 0;

    if is_found && is_same_socket && is_open { Ok(word_at(UID_AT)) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn lookup_request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut request = Vec::new();

    // `nlmsghdr`, without a sequence number or a port id.
    request.extend(REQUEST_LEN.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(REQUEST_FLAG.to_ne_bytes());
    request.extend([0; 8]);

    // `inet_diag_req_v2`, without extensions, for a socket in any state.
    request.extend([family.as_raw() as u8, TCP, 0, 0]);
    request.extend(u32::MAX.to_ne_bytes());

    // `inet_diag_sockid`, on any interface and without a cookie.
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    request.extend(padded(local.ip()));
    request.extend(padded(remote.ip()));
    request.extend([0; 4]);
    request.extend([u8::MAX; 8]);
    request
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::transport::TcpTransport;

    use super::*;

    #[tokio::test]
    async fn only_an_open_socket_has_an_owner() {
        let listener = TcpTransport.bind("127.0.0.1", 0).await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpTransport.connect("127.0.0.1", address.port()).await.unwrap();
        let (_accepted, peer) = listener.accept().await.unwrap();
        assert_eq!(socket_owner(peer, address).unwrap(), rustix::process::geteuid().as_raw());

        drop(client);
        assert_eq!(socket_owner(peer, address).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_listener_does_not_stand_in_for_a_connection_from_its_port() {
        let listener = TcpTransport.bind("127.0.0.1", 0).await.unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(socket_owner(address, address).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
