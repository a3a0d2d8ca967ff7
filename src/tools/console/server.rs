//! The standalone console server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use strandline_admin::Admin;
use strandline_common::clock::SharedClock;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Console, Options, metrics, pages};
use crate::http;

/// How long in-flight requests may take when the server shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A running console server. It stops when closed or dropped.
#[derive(Debug)]
pub struct ConsoleServer {
    url: String,
    clock: SharedClock,
    stop_sender: Option<oneshot::Sender<()>>,
    task: JoinHandle<io::Result<()>>,
}

/// Serves a console for `admin`'s cluster at `host:port`. Port 0 selects a free port. Browser requests are accepted
/// only from the console's own page.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve(admin: Admin, options: Options, host: &str, port: u16) -> io::Result<ConsoleServer> {
    let connector = admin.network().connector().clone();
    let listener = connector.transport.bind(host, port).await?;
    let url = format!("http://{}/", shown(host, listener.local_addr()?));

    let console = Console::new(admin, options);
    // `/metrics` skips the `Host` check, because Prometheus may use another name for this machine.
    let router = metrics::router(console.clone()).merge(http::only_from_here(pages(console), vec![host.to_owned()]));

    let (end, stop_signal) = oneshot::channel();
    let serving = http::serve(listener, connector.clock.clone(), router, async move {
        // Dropping the sender also stops the server.
        let _ = stop_signal.await;
    });
    let task = connector.runtime.spawn(serving);
    Ok(ConsoleServer { url, clock: connector.clock, stop_sender: Some(end), task })
}

impl ConsoleServer {
    /// Returns the address of the page.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops the server, aborting requests that do not finish within the shutdown timeout.
    pub async fn close(mut self) {
        self.stop_sender.take();
        tokio::select! {
            _ = &mut self.task => {}
            () = self.clock.sleep(SHUTDOWN_TIMEOUT) => self.task.abort(),
        }
    }
}

/// Returns the `host:port` that a browser on this machine should open.
fn shown(host: &str, address: SocketAddr) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => address.to_string(),
        Err(_) if !host.is_empty() => format!("{host}:{}", address.port()),
        _ => format!("localhost:{}", address.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_url_replaces_wildcard_host_with_localhost() {
        let shown = |host: &str, address: &str| shown(host, address.parse().unwrap());
        assert_eq!(shown("127.0.0.1", "127.0.0.1:80"), "127.0.0.1:80");
        assert_eq!(shown("::1", "[::1]:80"), "[::1]:80");
        assert_eq!(shown("broker.internal", "10.0.0.1:80"), "broker.internal:80");
        assert_eq!(
            (shown("", "[::]:80"), shown("0.0.0.0", "0.0.0.0:80")),
            ("localhost:80".into(), "localhost:80".into())
        );
    }
}
