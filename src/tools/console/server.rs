//! A console with a server of its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use strandline_admin::Admin;
use strandline_common::clock::SharedClock;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Console, Options, metrics, pages};
use crate::http;

/// How long open requests may take when the server ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A console that is served. It ends when it is closed or dropped.
#[derive(Debug)]
pub struct ConsoleServer {
    url: String,
    clock: SharedClock,
    end: Option<oneshot::Sender<()>>,
    task: JoinHandle<io::Result<()>>,
}

/// Serves the console of the cluster of `admin` at `host:port`; port 0 chooses a free one. Requests through a browser
/// are accepted only from the page itself.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve(admin: Admin, options: Options, (host, port): (&str, u16)) -> io::Result<ConsoleServer> {
    let connector = admin.network().connector().clone();
    let listener = connector.transport.bind(host, port).await?;
    let url = format!("http://{}/", shown(host, listener.local_addr()?));
    let console = Arc::new(Console { admin, options });
    // Prometheus may know this machine by another name.
    let router = metrics::router(console.clone()).merge(http::only_from_here(pages(console), vec![host.to_owned()]));
    let (end, ending) = oneshot::channel();
    let serving = http::serve(listener, connector.clock.clone(), router, async move {
        // Dropping the sender ends the server too.
        let _ = ending.await;
    });
    let task = connector.runtime.spawn(serving);
    Ok(ConsoleServer { url, clock: connector.clock, end: Some(end), task })
}

impl ConsoleServer {
    /// Returns the address of the page.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Ends the server. Requests that take long are dropped.
    pub async fn close(mut self) {
        self.end.take();
        tokio::select! {
            _ = &mut self.task => {}
            () = self.clock.sleep(SHUTDOWN_TIMEOUT) => self.task.abort(),
        }
    }
}

/// Returns the host and port for a browser on this machine.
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
