//! Reuses HTTP connections, which saves the TCP and TLS handshakes of every request but the first.

use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use parking_lot::Mutex;
use strandline_common::clock::SharedClock;
use strandline_common::transport::SharedTransport;

use super::{
    HttpClientResponse, HttpConnection, HttpError, HttpProxy, HttpRequestSpec, HttpUrl, build_request, connect,
    describe_failure, drive_while,
};
use crate::tls::TlsClient;

/// The maximum number of idle connections.
const MAX_IDLE: usize = 8;
/// Connections that have been idle for longer are not reused, because a NAT may have silently dropped them.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);

struct IdleConnection {
    /// The server, without a path.
    origin: HttpUrl,
    idle_since: Duration,
    connection: HttpConnection,
}

/// The connections of one HTTP client.
pub struct HttpPool {
    transport: SharedTransport,
    clock: SharedClock,
    idle: Mutex<Vec<IdleConnection>>,
}

impl HttpPool {
    /// Creates an empty pool.
    pub fn new(transport: SharedTransport, clock: SharedClock) -> HttpPool {
        HttpPool { transport, clock, idle: Mutex::default() }
    }

    /// Like [`exchange_through`](super::exchange_through). Every call must pass the same proxy and TLS settings.
    ///
    /// The request must be safe to repeat: if a reused connection fails, it is sent again on a new one.
    ///
    /// # Errors
    /// A message that names the server and the failure. An HTTP error status is not an error here.
    pub fn exchange<'a>(
        &'a self,
        proxy: Option<&'a HttpProxy>,
        tls: Option<&'a TlsClient>,
        url: &'a HttpUrl,
        headers: &'a [(&'a str, String)],
        content: HttpRequestSpec<'a>,
    ) -> BoxFuture<'a, Result<(HttpClientResponse, HeaderMap), HttpError>> {
        Box::pin(async move {
            let fail = |problem| HttpError(describe_failure(proxy, url, problem));
            let origin = HttpUrl { path: String::new(), ..url.clone() };
            let request = build_request(proxy, url, headers, content).map_err(fail)?;

            if let Some(mut connection) = self.take(&origin)
                && drive_while(&mut connection.driver, connection.sender.ready()).await.is_ok()
                && let Ok(response) = connection.round_trip(request.clone(), content.max_response_bytes).await
            {
                self.put(origin, connection);
                return Ok(response);
            }

            let mut connection = connect(proxy, &self.transport, tls, url).await.map_err(fail)?;
            let response = connection.round_trip(request, content.max_response_bytes).await.map_err(fail)?;
            self.put(origin, connection);
            Ok(response)
        })
    }

    fn take(&self, origin: &HttpUrl) -> Option<HttpConnection> {
        let now = self.clock.monotonic();
        let mut idle = self.idle.lock();
        idle.retain(|entry| now < entry.idle_since + MAX_IDLE_TIME);
        let index = idle.iter().rposition(|entry| entry.origin == *origin)?;
        Some(idle.remove(index).connection)
    }

    fn put(&self, origin: HttpUrl, connection: HttpConnection) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE && !connection.sender.is_closed() {
            idle.push(IdleConnection { origin, idle_since: self.clock.monotonic(), connection });
        }
    }
}
