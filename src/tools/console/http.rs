//! The HTTP server for metrics, health checks and the console.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::extract::{Request, State};
use axum::http::header::{HOST, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::serve::IncomingStream;
use strandline_common::clock::SharedClock;
use strandline_common::transport::{BoxStream, TransportListener};

/// The backoff after `accept` fails, for example because the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves `router` on `listener` until `ending` completes.
///
/// # Errors
/// Fails if the listener's local address cannot be read.
pub async fn serve(
    listener: Box<dyn TransportListener>,
    clock: SharedClock,
    router: Router,
    ending: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let address = listener.local_addr()?;
    let service = router.into_make_service_with_connect_info::<PeerAddress>();
    axum::serve(AxumListener { listener, clock, address }, service).with_graceful_shutdown(ending).await
}

/// The address of a connection's client.
#[derive(Debug, Clone, Copy)]
struct PeerAddress(SocketAddr);

impl Connected<IncomingStream<'_, AxumListener>> for PeerAddress {
    fn connect_info(stream: IncomingStream<'_, AxumListener>) -> PeerAddress {
        PeerAddress(*stream.remote_addr())
    }
}

/// Responds with status 403 and `reason` to every client of [`serve`] that is not on loopback.
pub fn only_on_loopback(router: Router, reason: &'static str) -> Router {
    router.layer(middleware::from_fn(move |request: Request, next: Next| async move {
        let peer = request.extensions().get::<ConnectInfo<PeerAddress>>();
        if peer.is_some_and(|ConnectInfo(PeerAddress(address))| address.ip().is_loopback()) {
            next.run(request).await
        } else {
            (StatusCode::FORBIDDEN, reason).into_response()
        }
    }))
}

/// Adapts a [`TransportListener`] for `axum`.
struct AxumListener {
    listener: Box<dyn TransportListener>,
    clock: SharedClock,
    address: SocketAddr,
}

impl axum::serve::Listener for AxumListener {
    type Io = BoxStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (BoxStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::debug!(%error, "could not accept an HTTP connection");
                    self.clock.sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Returns whether another website sent a request through a user's browser.
pub fn is_from_another_site(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let origin = headers.get(ORIGIN).map(|origin| origin.to_str().unwrap_or_default());
    let is_same = |origin: &str| origin.split_once("://").is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host));
    origin.is_some_and(|origin| !is_same(origin))
}

/// Rejects requests that another website sends through a user's browser. To prevent DNS rebinding, `Host` must be an IP
/// address, `localhost`, or one of `names`. If an `Origin` is present, it must be this server.
pub fn only_from_here(router: Router, names: Vec<String>) -> Router {
    router.layer(middleware::from_fn_with_state(Arc::new(names), check))
}

async fn check(State(names): State<Arc<Vec<String>>>, request: Request, next: Next) -> Response {
    match refusal(request.headers(), &names) {
        None => next.run(request).await,
        Some(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
    }
}

/// Returns the reason that [`only_from_here`] rejects a request with these headers, if it does.
pub fn refusal(headers: &HeaderMap, names: &[String]) -> Option<String> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };

    let is_address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
    let is_known = name.eq_ignore_ascii_case("localhost") || names.iter().any(|known| known.eq_ignore_ascii_case(name));
    // An unknown host name may be DNS rebinding: another site's name that resolves to this machine.
    if !is_address && !is_known {
        return Some(format!(
            "the Host {host:?} is not a name of this server: use localhost or the server's IP address\n"
        ));
    }

    // Browsers send `Origin` with cross-site requests. A request without it is accepted.
    let origin = headers.get(ORIGIN)?.to_str().unwrap_or_default();
    let is_same = origin.split_once("://").is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host));
    (!is_same).then(|| format!("the Origin {origin:?} does not match {host}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(host: &str, origin: Option<&str>) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(ORIGIN, origin.parse().unwrap());
        }
        refusal(&headers, &["kafka.internal".to_owned()]).is_some()
    }

    #[test]
    fn host_check_accepts_only_ip_addresses_and_known_names() {
        for host in ["localhost", "localhost:8080", "127.0.0.1:8080", "[::1]:8080", "10.0.0.7", "Kafka.internal:80"] {
            assert!(!refused(host, None), "{host}");
        }
        for host in ["", "evil.example", "evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example"] {
            assert!(refused(host, None), "{host}");
        }
    }

    #[test]
    fn origin_check_rejects_other_websites() {
        assert!(!refused("localhost:8080", Some("http://localhost:8080")));
        for origin in ["http://evil.example", "http://localhost:9090", "null", "http://127.0.0.1:8080"] {
            assert!(refused("localhost:8080", Some(origin)), "{origin}");
        }
    }
}
