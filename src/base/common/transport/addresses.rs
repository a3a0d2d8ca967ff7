//! Connects to a host name that resolves to several addresses, any of which may be unreachable.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::clock::SharedClock;

/// How long an attempt runs before the next address is tried concurrently, as in Happy Eyeballs.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

pub(super) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "could not resolve to any address")
}

/// Rotates the addresses of the preferred IP family, so that successive connections start at different addresses. A
/// retry then avoids a load balancer that accepts connections but has no working backend.
pub(super) fn rotated(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    static ROTATIONS: AtomicUsize = AtomicUsize::new(0);

    if let Some(preferred) = addresses.chunk_by_mut(|a, b| a.is_ipv4() == b.is_ipv4()).next()
        && preferred.len() > 1
    {
        let first = ROTATIONS.fetch_add(1, Ordering::Relaxed) % preferred.len();
        preferred.rotate_left(first);
    }
    addresses
}

/// Returns the IP address as text, with the zone of a link-local IPv6 address.
pub(super) fn numeric_host(address: SocketAddr) -> String {
    match address {
        SocketAddr::V6(address) if address.scope_id() != 0 => format!("{}%{}", address.ip(), address.scope_id()),
        _ => address.ip().to_string(),
    }
}

/// Returns the first connection that succeeds.
///
/// # Errors
/// The last error, if every address fails.
pub async fn connect_to_any<A, T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<A>,
    clock: SharedClock,
    connect: impl Fn(A) -> F,
) -> io::Result<T> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = no_address();
    loop {
        // Start the next attempt after each failure or delay. Earlier attempts keep running, so an unresponsive address
        // does not block the others.
        attempts.extend(untried.next().map(&connect));
        tokio::select! {
            biased;
            result = attempts.next() => match result {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = async { clock.sleep(ATTEMPT_DELAY).await }, if untried.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::clock::ManualClock;

    const SILENT: u16 = 1;
    const CLOSED: u16 = 2;
    const OPEN: u16 = 3;

    fn addresses(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect()
    }

    async fn connect(address: SocketAddr) -> io::Result<u16> {
        match address.port() {
            SILENT => std::future::pending().await,
            CLOSED => Err(io::ErrorKind::ConnectionRefused.into()),
            port => Ok(port),
        }
    }

    #[test]
    fn unresponsive_address_delays_next_attempt_only_briefly() {
        let clock = ManualClock::new(0);
        let mut connecting = connect_to_any(addresses(&[SILENT, CLOSED, OPEN]), clock.clone(), connect).boxed();
        assert!((&mut connecting).now_or_never().is_none());
        clock.advance(ATTEMPT_DELAY);
        assert_eq!(connecting.now_or_never().unwrap().unwrap(), OPEN);
    }

    #[tokio::test]
    async fn connecting_fails_once_every_address_has_failed() {
        let result = connect_to_any(addresses(&[CLOSED, CLOSED]), ManualClock::new(0), connect).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn successive_connections_start_at_different_addresses_of_the_first_family() {
        let mut resolved = addresses(&[1, 2]);
        resolved.push("[::1]:3".parse().unwrap());
        let mut first_ports = [(); 4].map(|()| rotated(resolved.clone())[0].port());
        first_ports.sort_unstable();
        assert_eq!(first_ports, [1, 1, 2, 2]);
    }
}
