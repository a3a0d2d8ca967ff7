//! Detects whether a process has definitely exited, in which case its host refuses connections to its port.
//!
//! An exiting process may still accept connections, because Linux closes files in reverse order of opening, and so
//! closes the listener late. The process then closes or resets the new connection without responding, and is probed
//! again. A suspended process accepts the connection and sends nothing, so it counts as alive.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_connection::{ClientError, ConnectionOptions, NodeDialer, ResponseBuffers, TrafficCounters};
use strandline_protocol::Str;

/// How long a listening process may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the next probe after the connection was closed.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// The `client.id` of the probe.
const CLIENT_ID: Str = Str::from_static("controller-probe");

/// Returns `true` only if it is certain that no process is listening at `host:port`.
pub(crate) async fn is_port_closed(dialer: &NodeDialer, id: NodeId, host: &str, port: u16) -> bool {
    let connector = dialer.connector();
    let probing = async {
        loop {
            let options = ConnectionOptions {
                client_id: CLIENT_ID,
                connect_timeout: PROBE_TIMEOUT,
                request_timeout: PROBE_TIMEOUT,
                max_idle: None,
                buffers: ResponseBuffers::default(),
                traffic: TrafficCounters::default(),
            };
            let Err(ClientError::Disconnected { kind, .. }) = dialer.dial(Some(id), host, port, options).await else {
                return false;
            };

            match kind {
                Some(io::ErrorKind::ConnectionRefused) => return true,
                // The connection was closed or reset, either during or after connecting.
                None | Some(io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted) => {
                    connector.clock.sleep(RETRY_BACKOFF).await;
                }
                _ => return false,
            }
        }
    };

    tokio::select! {
        gone = probing => gone,
        () = connector.clock.sleep(PROBE_TIMEOUT) => false,
    }
}

/// Returns whether `host` is known to be the current address of a broker whose last heartbeat came from `source`.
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

    /// The outcome of a connection attempt. The last outcome in a script repeats.
    #[derive(Debug, Clone, Copy)]
    enum ConnectOutcome {
        Refused,
        Resets,
        HangsUp,
        Silent,
        Unreachable,
    }

    #[derive(Debug)]
    struct ScriptedTransport {
        left: Mutex<Vec<ConnectOutcome>>,
        /// The remote ends of the silent connections.
        held: Mutex<Vec<tokio::io::DuplexStream>>,
    }

    impl Transport for ScriptedTransport {
        fn bind<'a>(&'a self, _: &'a str, _: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn connect<'a>(&'a self, _: &'a str, _: u16) -> IoFuture<'a, BoxStream> {
            let mut left = self.left.lock();
            let found = if left.len() > 1 { left.remove(0) } else { left[0] };
            let (near, far) = tokio::io::duplex(1 << 10);
            if matches!(found, ConnectOutcome::Silent) {
                self.held.lock().push(far);
            }
            Box::pin(async move {
                match found {
                    ConnectOutcome::Refused => Err(io::ErrorKind::ConnectionRefused.into()),
                    ConnectOutcome::Resets => Err(io::ErrorKind::ConnectionReset.into()),
                    ConnectOutcome::Unreachable => Err(io::ErrorKind::HostUnreachable.into()),
                    ConnectOutcome::HangsUp | ConnectOutcome::Silent => Ok(Box::new(near) as BoxStream),
                }
            })
        }
    }

    async fn probe_with_outcomes(outcomes: &[ConnectOutcome]) -> bool {
        let clock = ManualClock::new(0);
        let transport = Arc::new(ScriptedTransport { left: Mutex::new(outcomes.to_vec()), held: Mutex::default() });
        let connector = ConnectionFactory {
            transport,
            clock: clock.clone(),
            runtime: tokio::runtime::Handle::current(),
            tokens: None,
            security: ClientSecurity::default(),
        };
        let dialer = NodeDialer::new(connector, None);
        let mut probing = std::pin::pin!(is_port_closed(&dialer, 1, "fake", 9092));
        loop {
            tokio::select! {
                biased;
                gone = &mut probing => return gone,
                () = async { for _ in 0..50 { tokio::task::yield_now().await } } => clock.advance(RETRY_BACKOFF),
            }
        }
    }

    #[tokio::test]
    async fn only_refused_connection_proves_process_exit() {
        assert!(probe_with_outcomes(&[ConnectOutcome::Refused]).await);
        assert!(
            probe_with_outcomes(&[
                ConnectOutcome::HangsUp,
                ConnectOutcome::Resets,
                ConnectOutcome::HangsUp,
                ConnectOutcome::Refused
            ])
            .await
        );
        assert!(!probe_with_outcomes(&[ConnectOutcome::Resets]).await);
        assert!(!probe_with_outcomes(&[ConnectOutcome::HangsUp]).await);
        assert!(!probe_with_outcomes(&[ConnectOutcome::Silent]).await);
        assert!(!probe_with_outcomes(&[ConnectOutcome::Unreachable]).await);
    }
}
