//! Finds out whether a process that listened on a port has certainly ended: its machine then refuses connections to
//! that port.
//!
//! A process that is about to end may still accept connections, because its listener is among the last files that Linux
//! closes (it closes the last opened first). It then closes the new connection without a response, or resets it, and is
//! probed again. A suspended process accepts the connection and sends nothing: it is alive.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, ConnectionOptions, NodeDialer};
use strandline_protocol::Str;

/// How long a listening process may take to respond.
const PATIENCE: Duration = Duration::from_secs(1);
/// The delay before the next probe after the connection was closed.
const REST: Duration = Duration::from_millis(20);
/// The `client.id` of the probe.
const NAME: Str = Str::from_static("controller-probe");

/// Returns whether no process listens at `host:port` any more; `false` if that is not certain.
pub(crate) async fn is_gone(dialer: &NodeDialer, id: NodeId, host: &str, port: u16) -> bool {
    let connector = dialer.connector();
    let asking = async {
        loop {
            let options = ConnectionOptions {
                client_id: NAME,
                connect_timeout: PATIENCE,
                request_timeout: PATIENCE,
                max_idle: None,
            };
            let Err(ClientError::Disconnected { kind, .. }) = dialer.dial(Some(id), host, port, options).await else {
                return false;
            };
            match kind {
                Some(io::ErrorKind::ConnectionRefused) => return true,
                // It was closed or reset, while it was opened or afterwards.
                None | Some(io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted) => {
                    connector.clock.sleep(REST).await;
                }
                _ => return false,
            }
        }
    };
    tokio::select! {
        closed_error = asking => closed_error,
        () = connector.clock.sleep(PATIENCE) => false,
    }
}

/// Returns whether `host` cannot be a stale name of a broker whose last heartbeat came from `source`.
pub(crate) async fn is_current_host(dialer: &NodeDialer, host: &str, source: Option<IpAddr>) -> bool {
    let addresses = dialer.resolve(host).await.unwrap_or_default();
    let is_literal = addresses == [host];
    is_literal || host == "localhost" || source.is_some_and(|source| addresses.contains(&source.to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use strandline_common::clock::ManualClock;
    use strandline_common::transport::{BoxStream, IoFuture, Transport, TransportListener};
    use strandline_connection::ConnectionFactory;
    use strandline_security::ClientSecurity;

    use super::*;

    /// The results of the attempts to connect. The last one repeats.
    #[derive(Debug, Clone, Copy)]
    enum Found {
        Refused,
        Resets,
        HangsUp,
        Silent,
        Unreachable,
    }

    #[derive(Debug)]
    struct Machine {
        left: Mutex<Vec<Found>>,
        /// The remote ends of the silent connections.
        held: Mutex<Vec<tokio::io::DuplexStream>>,
    }

    impl Transport for Machine {
        fn bind<'a>(&'a self, _: &'a str, _: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn connect<'a>(&'a self, _: &'a str, _: u16) -> IoFuture<'a, BoxStream> {
            let mut left = self.left.lock();
            let found = if left.len() > 1 { left.remove(0) } else { left[0] };
            let (near, far) = tokio::io::duplex(1 << 10);
            if matches!(found, Found::Silent) {
                self.held.lock().push(far);
            }
            Box::pin(async move {
                match found {
                    Found::Refused => Err(io::ErrorKind::ConnectionRefused.into()),
                    Found::Resets => Err(io::ErrorKind::ConnectionReset.into()),
                    Found::Unreachable => Err(io::ErrorKind::HostUnreachable.into()),
                    Found::HangsUp | Found::Silent => Ok(Box::new(near) as BoxStream),
                }
            })
        }
    }

    async fn look(found: &[Found]) -> bool {
        let clock = ManualClock::new(0);
        let transport = Arc::new(Machine { left: Mutex::new(found.to_vec()), held: Mutex::default() });
        let connector = ConnectionFactory {
            transport,
            clock: clock.clone(),
            runtime: tokio::runtime::Handle::current(),
            tokens: None,
            security: ClientSecurity::default(),
        };
        let dialer = NodeDialer::new(connector, None);
        let mut looking = std::pin::pin!(is_gone(&dialer, 1, "fake", 9092));
        loop {
            tokio::select! {
                biased;
                closed_error = &mut looking => return closed_error,
                () = async { for _ in 0..50 { tokio::task::yield_now().await } } => clock.advance(REST),
            }
        }
    }

    #[tokio::test]
    async fn only_a_refused_connection_is_certain() {
        assert!(look(&[Found::Refused]).await);
        assert!(look(&[Found::HangsUp, Found::Resets, Found::HangsUp, Found::Refused]).await);
        assert!(!look(&[Found::Resets]).await);
        assert!(!look(&[Found::HangsUp]).await);
        assert!(!look(&[Found::Silent]).await);
        assert!(!look(&[Found::Unreachable]).await);
    }
}
