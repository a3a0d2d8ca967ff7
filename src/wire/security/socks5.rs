//! Connections through a SOCKS5 proxy (RFC 1928), with an optional username and password (RFC 1929).
//!
//! Host names are sent to the proxy unresolved. TLS runs inside the tunnel, so it verifies the destination's name.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::transport::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};
use tokio_socks::tcp::Socks5Stream;
use url::Url;

use crate::{Secret, SecurityConfigError};

const DEFAULT_PORT: u16 = 1080;
/// The timeout of each stage of a connection to an HTTP server.
const HTTP_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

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
    #[error("the SOCKS5 proxy {0} accepts connections, but did not connect to this address: {1}")]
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
        let url = Url::parse(&format!("socks5://{authority}")).ok();
        let url = url.filter(|url| url.path().trim_matches('/').is_empty() && url.port() != Some(0));
        let (Some(url), Some(host)) = (&url, url.as_ref().and_then(Url::host_str)) else {
            return Err(invalid("has an invalid host or port"));
        };
        let address = HostPort::new(host.trim_matches(['[', ']']), url.port().unwrap_or(DEFAULT_PORT));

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
        Ok(Some(Socks5Proxy { address: address.to_string(), host: address.host, port: address.port, login }))
    }

    /// Returns the proxy's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a transport that connects through this proxy.
    pub fn transport(&self, direct: SharedTransport, clock: SharedClock) -> SharedTransport {
        Arc::new(Socks5Transport { proxy: self.clone(), direct, clock })
    }

    /// Connects to the proxy. Pass the stream to [`Socks5Proxy::tunnel`].
    ///
    /// # Errors
    /// [`Socks5Error::Proxy`].
    pub async fn open(
        &self,
        direct: &SharedTransport,
        clock: &SharedClock,
        timeout: Duration,
    ) -> Result<BoxStream, Socks5Error> {
        let opened = within(clock, timeout, direct.connect(&self.host, self.port)).await;
        let opened = opened.and_then(|opened| opened.map_err(|error| error.to_string()));
        opened.map_err(|reason| Socks5Error::Proxy(self.address.clone(), reason))
    }

    /// Logs in, and asks the proxy to connect `stream` to `host:port`.
    ///
    /// # Errors
    /// Any [`Socks5Error`].
    pub async fn tunnel(
        &self,
        stream: &mut BoxStream,
        host: &str,
        port: u16,
        clock: &SharedClock,
        timeout: Duration,
    ) -> Result<(), Socks5Error> {
        use tokio_socks::Error as Failure;

        let handshake = async {
            match &self.login {
                None => Socks5Stream::connect_with_socket(stream, (host, port)).await,
                Some(ProxyLogin { user, password }) => {
                    Socks5Stream::connect_with_password_and_socket(
                        stream,
                        (host, port),
                        user.reveal(),
                        password.reveal(),
                    )
                    .await
                }
            }
        };

        let address = self.address.clone();
        let failure = match within(clock, timeout, handshake).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(failure)) => failure,
            Err(reason) => return Err(Socks5Error::Destination(address, reason)),
        };
        Err(match failure {
            Failure::PasswordAuthFailure(_) => Socks5Error::Login(address, "rejected the username or password"),
            Failure::InvalidAuthValues(_) => Socks5Error::Login(address, "requires both a username and a password"),
            Failure::AuthorizationRequired | Failure::NoAcceptableAuthMethods if self.login.is_none() => {
                Socks5Error::Login(address, "requires a login")
            }
            Failure::NoAcceptableAuthMethods | Failure::UnknownAuthMethod => {
                Socks5Error::Proxy(address, "it does not support logins with a username and password".to_owned())
            }
            Failure::InvalidResponseVersion => Socks5Error::Proxy(address, "its response is not SOCKS5".to_owned()),
            // OpenSSH reports an unreachable destination this way.
            Failure::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Socks5Error::Destination(address, "the proxy closed the connection".to_owned())
            }
            other => Socks5Error::Destination(address, other.to_string().to_lowercase()),
        })
    }
}

async fn within<T>(clock: &SharedClock, timeout: Duration, stage: impl Future<Output = T>) -> Result<T, String> {
    tokio::select! {
        result = stage => Ok(result),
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
