//! Connections through a SOCKS5 proxy (RFC 1928), with an optional username and password (RFC 1929).
//!
//! Host names are sent to the proxy unresolved. TLS runs inside the tunnel, so it verifies the destination's name.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use strandline_common::clock::SharedClock;
use strandline_common::transport::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::http::HttpUrl;
use crate::{Secret, SecurityConfigError};

const DEFAULT_PORT: u16 = 1080;
/// The timeout of each stage of a connection to an HTTP server.
const HTTP_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const VERSION: u8 = 5;
const LOGIN_VERSION: u8 = 1;
const METHOD_NONE: u8 = 0;
const METHOD_PASSWORD: u8 = 2;
const COMMAND_CONNECT: u8 = 1;
const ADDRESS_IPV4: u8 = 1;
const ADDRESS_NAME: u8 = 3;
const ADDRESS_IPV6: u8 = 4;
const SUCCEEDED: u8 = 0;

/// The credentials for a proxy, each at most 255 bytes long.
#[derive(Debug, Clone)]
struct ProxyLogin {
    user: Secret,
    password: Secret,
}

/// The proxy that `socks5.proxy` names.
#[derive(Debug, Clone)]
pub struct Socks5Proxy {
    host: String,
    port: u16,
    /// `host:port`, for messages.
    address: String,
    login: Option<ProxyLogin>,
}

/// Why a connection through a proxy failed. Each variant contains the proxy's address and the reason.
#[derive(Debug, thiserror::Error)]
pub enum Socks5Error {
    /// The proxy is unreachable, or does not follow the protocol.
    #[error("the SOCKS5 proxy {0} failed: {1}; check socks5.proxy, and that the proxy is running")]
    Proxy(String, String),
    /// The proxy did not accept the login.
    #[error("the SOCKS5 proxy {0} {1}: set socks5.proxy to socks5://USER:PASSWORD@{0}")]
    Login(String, &'static str),
    /// The proxy could not connect to the destination.
    #[error("the SOCKS5 proxy {0} is running, but cannot reach this address: {1}")]
    Destination(String, String),
}

impl Socks5Proxy {
    /// Parses `[socks5://][user:password@]host[:port]`. Returns `None` for an empty value.
    ///
    /// # Errors
    /// A message that omits the value, which may contain a password.
    pub fn parse(text: &str) -> Result<Option<Socks5Proxy>, SecurityConfigError> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(None);
        }
        let invalid = |problem: &str| {
            let expected = "socks5://HOST:PORT or socks5://USER:PASSWORD@HOST:PORT";
            SecurityConfigError(format!("socks5.proxy {problem}: expected {expected}"))
        };

        let (scheme, rest) = text.split_once("://").unwrap_or(("socks5", text));
        if !["socks5", "socks5h"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
            return Err(invalid("has an unsupported scheme"));
        }
        let (user_info, authority) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authority = authority.trim_end_matches('/');
        let url = HttpUrl::parse(&format!("http://{authority}")).filter(|url| url.path == "/" && url.port != 0);
        let url = url.ok_or_else(|| invalid("has an invalid host or port"))?;
        let has_port = authority.contains(':') && !authority.ends_with(']');
        let url = if has_port { url } else { HttpUrl { port: DEFAULT_PORT, ..url } };

        let decode = |part: &str| {
            let decoded = percent_decode_str(part).decode_utf8().ok().filter(|decoded| decoded.len() <= 255);
            decoded
                .map(Secret::new)
                .ok_or_else(|| invalid("has a username or password over 255 bytes, or not in UTF-8"))
        };
        let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
        let login = if user_info.is_empty() {
            None
        } else {
            Some(ProxyLogin { user: decode(user)?, password: decode(password)? })
        };
        Ok(Some(Socks5Proxy { address: url.authority(), host: url.host, port: url.port, login }))
    }

    /// Returns the proxy's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a transport that connects through this proxy.
    pub fn transport(&self, direct: SharedTransport, clock: SharedClock) -> SharedTransport {
        Arc::new(Socks5Transport { proxy: self.clone(), direct, clock })
    }

    /// Connects to the proxy and logs in. Pass the stream to [`Socks5Proxy::tunnel`].
    ///
    /// # Errors
    /// [`Socks5Error::Proxy`], [`Socks5Error::Login`].
    pub async fn open(
        &self,
        direct: &SharedTransport,
        clock: &SharedClock,
        timeout: Duration,
    ) -> Result<BoxStream, Socks5Error> {
        let opening = async {
            let mut stream = direct.connect(&self.host, self.port).await?;
            let rejection = self.log_in(&mut stream).await?;
            Ok::<_, io::Error>((stream, rejection))
        };
        match within(clock, timeout, opening).await {
            Ok((stream, None)) => Ok(stream),
            Ok((_, Some(rejection))) => Err(Socks5Error::Login(self.address.clone(), rejection)),
            Err(reason) => Err(Socks5Error::Proxy(self.address.clone(), reason)),
        }
    }

    /// Asks the proxy to connect `stream` to `host:port`.
    ///
    /// # Errors
    /// [`Socks5Error::Destination`].
    pub async fn tunnel(
        &self,
        stream: &mut BoxStream,
        host: &str,
        port: u16,
        clock: &SharedClock,
        timeout: Duration,
    ) -> Result<(), Socks5Error> {
        let connected = within(clock, timeout, request_connection(stream, host, port)).await;
        connected.map_err(|reason| Socks5Error::Destination(self.address.clone(), reason))
    }

    /// Negotiates the authentication method and logs in. Returns the reason if the proxy rejects the client.
    async fn log_in(&self, stream: &mut BoxStream) -> io::Result<Option<&'static str>> {
        // The greeting is the version, the number of methods, and the methods (RFC 1928).
        let greeting: &[u8] = match self.login {
            Some(_) => &[VERSION, 2, METHOD_NONE, METHOD_PASSWORD],
            None => &[VERSION, 1, METHOD_NONE],
        };
        let [version, method] = exchange(stream, greeting).await?;
        if version != VERSION {
            return Err(io::Error::other("its response is not SOCKS5"));
        }

        match (method, &self.login) {
            (METHOD_NONE, _) => Ok(None),
            (METHOD_PASSWORD, Some(ProxyLogin { user, password })) => {
                let mut request = vec![LOGIN_VERSION];
                push_text(&mut request, user.reveal())?;
                push_text(&mut request, password.reveal())?;
                let [_, status] = exchange(stream, &request).await?;
                Ok((status != SUCCEEDED).then_some("rejected the username or password"))
            }
            (_, None) => Ok(Some("requires a login")),
            (_, Some(_)) => Err(io::Error::other("it does not support logins with a username and password")),
        }
    }
}

async fn request_connection(stream: &mut BoxStream, host: &str, port: u16) -> io::Result<()> {
    let reserved = 0;
    let mut request = vec![VERSION, COMMAND_CONNECT, reserved];
    match host.parse() {
        Ok(IpAddr::V4(address)) => {
            request.push(ADDRESS_IPV4);
            request.extend(address.octets());
        }
        Ok(IpAddr::V6(address)) => {
            request.push(ADDRESS_IPV6);
            request.extend(address.octets());
        }
        Err(_) => {
            request.push(ADDRESS_NAME);
            push_text(&mut request, host)?;
        }
    }
    request.extend(port.to_be_bytes());

    let [_, status] = exchange(stream, &request).await?;
    if status != SUCCEEDED {
        return Err(io::Error::other(describe_status(status)));
    }

    // The rest of the reply is the proxy's own address and port, which must not be left in the stream.
    let _reserved = stream.read_u8().await?;
    let address_len = match stream.read_u8().await? {
        ADDRESS_IPV4 => 4,
        ADDRESS_IPV6 => 16,
        ADDRESS_NAME => usize::from(stream.read_u8().await?),
        other => return Err(io::Error::other(format!("the proxy's reply has the unknown address type {other}"))),
    };
    stream.read_exact(&mut vec![0; address_len + 2]).await.map(drop)
}

fn describe_status(status: u8) -> String {
    let reason = match status {
        2 => "the proxy's rules do not allow it",
        3 => "the network is unreachable",
        4 => "the host is unknown or unreachable",
        5 => "connection refused",
        6 => "the connection timed out",
        _ => return format!("the proxy reported error {status}"),
    };
    reason.to_owned()
}

/// Appends a string with a one-byte length.
fn push_text(request: &mut Vec<u8>, text: &str) -> io::Result<()> {
    request.push(u8::try_from(text.len()).map_err(|_| io::Error::other("the name is longer than 255 bytes"))?);
    request.extend(text.as_bytes());
    Ok(())
}

/// Sends a request, and returns the version and the status that every reply starts with.
async fn exchange(stream: &mut BoxStream, request: &[u8]) -> io::Result<[u8; 2]> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut reply = [0; 2];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

/// Runs one stage of the handshake, and describes its failure.
async fn within<T>(
    clock: &SharedClock,
    timeout: Duration,
    stage: impl Future<Output = io::Result<T>>,
) -> Result<T, String> {
    tokio::select! {
        result = stage => result.map_err(|error| match error.kind() {
            // OpenSSH reports an unreachable destination this way.
            io::ErrorKind::UnexpectedEof => "the proxy closed the connection".to_owned(),
            _ => error.to_string(),
        }),
        () = clock.sleep(timeout) => Err(format!("no response within {} ms", timeout.as_millis())),
    }
}

#[derive(Debug)]
struct Socks5Transport {
    proxy: Socks5Proxy,
    direct: SharedTransport,
    clock: SharedClock,
}

impl Transport for Socks5Transport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        self.direct.bind(host, port)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let Socks5Transport { proxy, direct, clock } = self;
            let mut stream = proxy.open(direct, clock, HTTP_CONNECT_TIMEOUT).await.map_err(io::Error::other)?;
            proxy.tunnel(&mut stream, host, port, clock, HTTP_CONNECT_TIMEOUT).await.map_err(io::Error::other)?;
            Ok(stream)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_and_port_are_optional() {
        for (text, address) in [
            ("bastion", "bastion:1080"),
            ("bastion:80", "bastion:80"),
            (" socks5://bastion:1/ ", "bastion:1"),
            ("socks5h://user:p@ss@[::1]", "[::1]:1080"),
        ] {
            assert_eq!(Socks5Proxy::parse(text).unwrap().unwrap().address, address);
        }
        assert!(Socks5Proxy::parse("").unwrap().is_none());
    }
}
