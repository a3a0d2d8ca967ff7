//! The HTTP client for token endpoints, JWKS endpoints, schema registries and Iceberg catalogs.
//!
//! It is hyper's pooling client with a connector for the caller's transport. `reqwest` could not reach an HTTP proxy
//! through a SOCKS5 proxy, or reload certificates. Redirects are left to the caller.

mod connector;

use std::error::Error;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{CONTENT_TYPE, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::http::uri::InvalidUri;
use hyper::{HeaderMap, Request, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use strandline_common::address::HostPort;
use strandline_common::transport::SharedTransport;
use url::{Position, Url};

use self::connector::HttpConnector;
use super::Secret;
use super::tls::TlsClient;

/// The maximum size of a response from a token or JWKS endpoint.
pub const MAX_TOKEN_RESPONSE_BYTES: usize = 1 << 20;
/// The maximum number of idle connections to one server.
const MAX_IDLE: usize = 8;
/// Connections that have been idle for longer are not reused, because a NAT may have silently dropped them.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);
/// Some firewalls reject a request without a `User-Agent` header.
const PRODUCT: &str = concat!("strandline/", env!("CARGO_PKG_VERSION"));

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
        let url = Url::parse(text).ok()?;
        // A password with an unencoded slash would become part of the path, so `@` is rejected everywhere.
        if !matches!(url.scheme(), "http" | "https") || text.contains('@') {
            return None;
        }
        Some(HttpUrl {
            is_secure: url.scheme() == "https",
            host: url.host_str()?.trim_matches(['[', ']']).to_owned(),
            port: url.port_or_known_default()?,
            path: url[Position::BeforePath..Position::AfterQuery].to_owned(),
        })
    }

    /// Resolves the target of a redirect from this URL.
    pub fn join(&self, location: &str) -> Option<HttpUrl> {
        let base = Url::parse(&self.to_uri().ok()?.to_string()).ok()?;
        HttpUrl::parse(base.join(location).ok()?.as_str())
    }

    fn to_uri(&self) -> Result<Uri, InvalidUri> {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}{}", self.authority(), self.path).parse()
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
#[derive(Debug, Default)]
pub struct HttpClientResponse {
    /// The status, such as 200.
    pub status: u16,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

/// A request's method, headers and body, and the size limit for its response.
#[derive(Debug, Clone, Copy)]
pub struct HttpRequestSpec<'a> {
    /// The method, such as `POST`.
    pub method: &'a str,
    /// The names and values of the headers.
    pub headers: &'a [(&'a str, String)],
    /// The media type and the body, or `None` for a request without a body.
    pub body: Option<(&'a str, &'a [u8])>,
    /// The maximum size of the response body, in bytes.
    pub max_response_bytes: usize,
}

/// An HTTP/1.1 client that reuses its connections.
pub struct HttpClient {
    client: Client<HttpConnector, Full<Bytes>>,
    /// The process whose tasks serve the connections of `client`.
    process_id: u32,
    connector: HttpConnector,
    proxy: Option<HttpProxy>,
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

impl HttpClient {
    /// Creates a client. `tls` is required for HTTPS.
    pub fn new(transport: SharedTransport, tls: Option<TlsClient>, proxy: Option<HttpProxy>) -> HttpClient {
        let connector = HttpConnector { transport, tls, proxy: proxy.clone() };
        HttpClient { client: pooling_client(connector.clone()), process_id: std::process::id(), connector, proxy }
    }

    /// Sends a request and returns the response.
    ///
    /// # Errors
    /// A message that names the server and the failure. An HTTP error status is not an error here.
    pub fn send<'a>(
        &'a self,
        url: &'a HttpUrl,
        spec: HttpRequestSpec<'a>,
    ) -> BoxFuture<'a, Result<HttpClientResponse, HttpError>> {
        Box::pin(async move {
            self.exchange(url, spec).await.map_err(|error| {
                // The outer errors only name the stage that failed.
                let cause = std::iter::successors(Some::<&dyn Error>(&*error), |&cause| cause.source()).last();
                let problem = cause.map(ToString::to_string).unwrap_or_default();
                let route = self.proxy.as_ref().map(|proxy| format!(", through the proxy {}", proxy.url.authority()));
                HttpError(format!("{}{}: {problem}", url.authority(), route.unwrap_or_default()))
            })
        })
    }

    async fn exchange(
        &self,
        url: &HttpUrl,
        spec: HttpRequestSpec<'_>,
    ) -> Result<HttpClientResponse, Box<dyn Error + Send + Sync>> {
        let mut request = Request::builder().method(spec.method).uri(url.to_uri()?).header(USER_AGENT, PRODUCT);
        for (name, value) in spec.headers {
            request = request.header(*name, value);
        }
        // HTTPS is tunneled, so only a plain request carries the proxy's credentials.
        if let Some(HttpProxy { authorization: Some(authorization), .. }) = &self.proxy
            && !url.is_secure
        {
            request = request.header(PROXY_AUTHORIZATION, authorization.reveal());
        }
        let mut body = Bytes::new();
        if let Some((content_type, bytes)) = spec.body {
            request = request.header(CONTENT_TYPE, content_type);
            body = Bytes::copy_from_slice(bytes);
        }

        // A forked child inherits the pool's connections, but not the tasks that serve them.
        let is_forked = std::process::id() != self.process_id;
        let client = if is_forked { pooling_client(self.connector.clone()) } else { self.client.clone() };
        let (head, body) = client.request(request.body(Full::new(body))?).await?.into_parts();
        let body = Limited::new(body, spec.max_response_bytes).collect().await?.to_bytes();
        Ok(HttpClientResponse { status: head.status.as_u16(), headers: head.headers, body })
    }
}

fn pooling_client(connector: HttpConnector) -> Client<HttpConnector, Full<Bytes>> {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(MAX_IDLE_TIME)
        .pool_max_idle_per_host(MAX_IDLE)
        // Old servers and gateways send many headers, folded headers, and spaces before colons.
        .http1_max_headers(1_000)
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .build(connector)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_parse_extracts_parts_and_rejects_invalid_urls() {
        let parts = |text: &str| HttpUrl::parse(text).map(|url| (url.is_secure, url.host, url.port, url.path));
        assert_eq!(parts("https://a.b/c?d#e"), Some((true, "a.b".to_owned(), 443, "/c?d".to_owned())));
        assert_eq!(parts("http://[::1]:8080"), Some((false, "::1".to_owned(), 8080, "/".to_owned())));
        for wrong in ["", "a.b", "ftp://a", "http://", "http://u:p@a/", "http://a:x/"] {
            assert_eq!(parts(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_ipv6_address_has_brackets_before_its_port() {
        assert_eq!(HttpUrl::parse("http://[::1]:8080").unwrap().authority(), "[::1]:8080");
    }

    #[test]
    fn redirect_targets_are_resolved() {
        let url = HttpUrl::parse("https://a:8081/b/c").unwrap();
        assert_eq!(url.join("/d?e"), HttpUrl::parse("https://a:8081/d?e"));
        assert_eq!(url.join("http://f/"), HttpUrl::parse("http://f/"));
    }
}
