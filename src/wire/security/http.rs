//! A minimal HTTP client for token endpoints, JWKS endpoints and schema registries.
//!
//! It speaks HTTP/1.1 through hyper over the caller's transport, and leaves redirects to the caller. Use an
//! [`HttpPool`] to reuse connections across many requests.

mod pool;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strandline_common::address::HostPort;
use strandline_common::transport::{BoxStream, SharedTransport, TransportStream};

pub use self::pool::HttpPool;
use super::tls::TlsClient;
use super::{Secret, tls_errors};

/// The maximum size of a response from a token or JWKS endpoint.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// An HTTP request got no response. The message starts with the address of the server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HttpError(pub String);

impl From<HttpError> for String {
    fn from(error: HttpError) -> String {
        error.0
    }
}

/// The parts of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl {
    /// Whether the scheme is `https`.
    pub is_secure: bool,
    /// The host.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The path with the query.
    pub path: String,
}

impl HttpUrl {
    /// Parses `http://` and `https://` URLs without user and password.
    pub fn parse(text: &str) -> Option<HttpUrl> {
        let (scheme, rest) = text.trim().split_once("://")?;
        let is_secure = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return None,
        };

        let authority_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(authority_end);
        let (host, port) = match authority.rsplit_once(':') {
            // A colon inside a bracketed IPv6 address does not start a port.
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
            _ => (authority, if is_secure { 443 } else { 80 }),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_valid = !host.is_empty() && !text.contains(['@', ' ', '\r', '\n']);

        let path = path.split('#').next().unwrap_or_default();
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        is_valid.then(|| HttpUrl { is_secure, host: host.to_owned(), port, path })
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn authority(&self) -> String {
        HostPort::new(&self.host, self.port).to_string()
    }
}

/// An HTTP proxy.
#[derive(Debug, Clone)]
pub struct HttpProxy {
    /// The proxy's address.
    pub url: HttpUrl,
    /// The value of the `proxy-authorization` header, if the proxy requires one.
    pub authorization: Option<Secret>,
}

/// An HTTP response.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpClientResponse {
    /// The status, such as 200.
    pub status: u16,
    /// The response body.
    pub body: Vec<u8>,
}

/// A request's method and body, and the size limit for its response.
#[derive(Debug, Clone, Copy)]
pub struct HttpRequestSpec<'a> {
    /// The method, such as `POST`.
    pub method: &'a str,
    /// The media type and the body, or `None` for a request without a body.
    pub body: Option<(&'a str, &'a [u8])>,
    /// The maximum size of the response body, in bytes.
    pub max_response_bytes: usize,
}

/// Sends a POST request with `form` as its body, or a GET request if there is no form.
///
/// # Errors
/// A message that names the server and the failure. An HTTP error status is not an error here.
pub fn send<'a>(
    transport: &'a SharedTransport,
    tls: Option<&'a TlsClient>,
    url: &'a HttpUrl,
    headers: &'a [(&'a str, String)],
    form: Option<&'a str>,
) -> BoxFuture<'a, Result<HttpClientResponse, HttpError>> {
    Box::pin(async move {
        let body = form.map(|form| ("application/x-www-form-urlencoded", form.as_bytes()));
        let method = if form.is_some() { "POST" } else { "GET" };
        exchange(transport, tls, url, headers, HttpRequestSpec { method, body, max_response_bytes: MAX_RESPONSE_BYTES })
            .await
    })
}

/// Sends a request and returns the response.
///
/// # Errors
/// A message that names the server and the failure. An HTTP error status is not an error here.
pub async fn exchange(
    transport: &SharedTransport,
    tls: Option<&TlsClient>,
    url: &HttpUrl,
    headers: &[(&str, String)],
    content: HttpRequestSpec<'_>,
) -> Result<HttpClientResponse, HttpError> {
    exchange_through(None, transport, tls, url, headers, content).await.map(|(response, _)| response)
}

/// Sends a request, through `proxy` if given, and returns the response and its headers. HTTPS requests go through a
/// CONNECT tunnel.
///
/// # Errors
/// A message that names the server and the failure. An HTTP error status is not an error here.
pub fn exchange_through<'a>(
    proxy: Option<&'a HttpProxy>,
    transport: &'a SharedTransport,
    tls: Option<&'a TlsClient>,
    url: &'a HttpUrl,
    headers: &'a [(&'a str, String)],
    content: HttpRequestSpec<'a>,
) -> BoxFuture<'a, Result<(HttpClientResponse, HeaderMap), HttpError>> {
    Box::pin(async move {
        let fail = |problem| HttpError(describe_failure(proxy, url, problem));
        let mut request = build_request(proxy, url, headers, content).map_err(fail)?;
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));

        let mut connection = connect(proxy, transport, tls, url).await.map_err(fail)?;
        connection.round_trip(request, content.max_response_bytes).await.map_err(fail)
    })
}

fn describe_failure(proxy: Option<&HttpProxy>, url: &HttpUrl, problem: String) -> String {
    match proxy {
        Some(proxy) => format!("{}, through the proxy {}: {problem}", url.authority(), proxy.url.authority()),
        None => format!("{}: {problem}", url.authority()),
    }
}

fn build_request(
    proxy: Option<&HttpProxy>,
    url: &HttpUrl,
    headers: &[(&str, String)],
    content: HttpRequestSpec<'_>,
) -> Result<Request<Full<Bytes>>, String> {
    let authority = url.authority();
    let mut request = Request::builder().method(content.method).header("host", &authority);
    // A proxy needs the absolute URL of a plain HTTP request. HTTPS is tunneled, so it needs only the path.
    if let Some(proxy) = proxy
        && !url.is_secure
    {
        request = request.uri(format!("http://{authority}{}", url.path));
        if let Some(authorization) = &proxy.authorization {
            request = request.header(PROXY_AUTHORIZATION, authorization.reveal());
        }
    } else {
        request = request.uri(&url.path);
    }

    let content_type = content.body.map(|(content_type, _)| ("content-type", content_type));
    for (name, value) in headers.iter().map(|(name, value)| (*name, value.as_str())).chain(content_type) {
        request = request.header(name, value);
    }

    let body = Full::new(Bytes::copy_from_slice(content.body.map_or(&[][..], |(_, body)| body)));
    request.body(body).map_err(|error| describe_error(&error))
}

/// Connects to the server or its proxy. For HTTPS through a proxy, opens a tunnel and starts TLS inside it.
async fn connect(
    proxy: Option<&HttpProxy>,
    transport: &SharedTransport,
    tls: Option<&TlsClient>,
    url: &HttpUrl,
) -> Result<HttpConnection, String> {
    let first_hop = proxy.map_or(url, |proxy| &proxy.url);
    let stream = transport.connect(&first_hop.host, first_hop.port).await.map_err(|cause| cause.to_string())?;
    let mut stream = secured(stream, tls, first_hop).await?;

    if let Some(proxy) = proxy
        && url.is_secure
    {
        stream = tunnel(stream, &url.authority(), proxy.authorization.as_ref()).await?;
        stream = secured(stream, tls, url).await?;
    }
    HttpConnection::handshake(stream).await
}

/// Wraps `stream` in TLS if the URL is `https`.
async fn secured(stream: BoxStream, tls: Option<&TlsClient>, url: &HttpUrl) -> Result<BoxStream, String> {
    match (url.is_secure, tls) {
        (false, _) => Ok(stream),
        (true, None) => Err("it needs TLS".to_owned()),
        (true, Some(tls)) => {
            tls.connect(stream, &url.host).await.map_err(|cause| tls_errors::explain(&cause, &url.host))
        }
    }
}

/// A boxed future. Without boxing, the compiler cannot prove that a future that is generic over the stream is `Send`.
type HttpFuture<T> = BoxFuture<'static, Result<T, String>>;

/// Returns a builder that tolerates responses from old servers and gateways: many headers, folded headers, and spaces
/// before colons.
fn lenient() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .max_headers(1_000)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    builder
}

/// An HTTP connection without a background task. Each request drives the connection itself.
struct HttpConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    driver: Fuse<BoxFuture<'static, ()>>,
}

impl HttpConnection {
    fn handshake(stream: impl TransportStream) -> HttpFuture<HttpConnection> {
        Box::pin(async move {
            let (sender, connection) =
                lenient().handshake(TokioIo::new(stream)).await.map_err(|error| describe_error(&error))?;
            Ok(HttpConnection { sender, driver: connection.map(drop).boxed().fuse() })
        })
    }

    /// Sends a request and returns its response. Fails if the body exceeds `largest` bytes.
    async fn round_trip(
        &mut self,
        request: Request<Full<Bytes>>,
        largest: usize,
    ) -> Result<(HttpClientResponse, HeaderMap), String> {
        let HttpConnection { sender, driver } = self;
        let receiving = async move {
            let response = sender.send_request(request).await.map_err(|error| describe_error(&error))?;
            let (head, mut frames) = response.into_parts();

            let mut body = Vec::new();
            while let Some(frame) = frames.frame().await {
                let frame = frame.map_err(|error| describe_error(&error))?;
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
                if body.len() > largest {
                    return Err(format!("its response has more than {largest} bytes"));
                }
            }
            Ok((HttpClientResponse { status: head.status.as_u16(), body }, head.headers))
        };
        drive_while(driver, receiving).await
    }
}

/// Opens a CONNECT tunnel to `authority` through the proxy at the other end of `stream`.
fn tunnel(stream: impl TransportStream, authority: &str, authorization: Option<&Secret>) -> HttpFuture<BoxStream> {
    let mut request = Request::connect(authority).header("host", authority);
    if let Some(secret) = authorization {
        request = request.header(PROXY_AUTHORIZATION, secret.reveal());
    }
    let request = request.body(Full::new(Bytes::new())).map_err(|error| describe_error(&error));

    Box::pin(async move {
        let (mut sender, connection) =
            lenient().handshake(TokioIo::new(stream)).await.map_err(|error| describe_error(&error))?;
        let opening = async move {
            let response = sender.send_request(request?).await.map_err(|error| describe_error(&error))?;
            if !response.status().is_success() {
                return Err(format!("it rejected the tunnel with HTTP status {}", response.status().as_u16()));
            }

            let upgraded = hyper::upgrade::on(response).await.map_err(|error| describe_error(&error))?;
            Ok(Box::new(TokioIo::new(upgraded)) as BoxStream)
        };
        drive_while(connection.with_upgrades(), opening).await
    })
}

/// Drives `connection` until `work` completes. If the connection fails, `work` fails with its error.
async fn drive_while<T>(connection: impl Future, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        done = &mut work => return done,
        _ = connection => {}
    }
    work.await
}

/// Formats an error followed by its source.
fn describe_error(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// URL-encodes a string for use in a form body.
pub fn form_encoded(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'*').remove(b' ');
    utf8_percent_encode(text, ENCODED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_parse_extracts_parts_and_rejects_invalid_urls() {
        let parts = |text: &str| HttpUrl::parse(text).map(|url| (url.is_secure, url.host, url.port, url.path));
        assert_eq!(parts("https://a.b/c?d#e"), Some((true, "a.b".to_owned(), 443, "/c?d".to_owned())));
        assert_eq!(parts("http://[::1]:8080"), Some((false, "::1".to_owned(), 8080, "/".to_owned())));
        for wrong in ["", "a.b", "ftp://a", "http://", "http://u:p@a/", "http://a:x/", "http://a/\r\nx"] {
            assert_eq!(parts(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_ipv6_address_has_brackets_before_its_port() {
        assert_eq!(HttpUrl::parse("http://[::1]:8080").unwrap().authority(), "[::1]:8080");
    }

    #[test]
    fn forms_are_encoded() {
        assert_eq!(form_encoded("a b&c=ü"), "a+b%26c%3D%C3%BC");
    }
}
