//! The network between the brokers of one cluster, with fault injection.
//!
//! ```text
//!            broker gate         link gates, one per direction           broker gate
//!  broker 0 ------||---------------------||------||------------------------||------ broker 1
//!                  \
//!                   \------- clients: only the broker's own gate
//! ```
//! Each broker has its own [`Transport`], which wraps the real one. A connection between two brokers passes through
//! four gates, and a client connection passes only through the broker's gate. A closed gate holds data back without
//! losing it, as TCP does: the peer sees silence rather than an error, until the gate reopens or a timeout expires.
//! Closing a broker's gate pauses the broker, which then neither sends nor receives.
//!
//! The peer of a connection is identified by its listening port, so this works only for brokers on one machine. The
//! connecting side enforces both link gates. Broker subprocesses therefore behave the same way: each has its own
//! network, which receives the same [`LinkFaults`] and the ports of all brokers.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::{SharedClock, SleepFuture};
use strandline_common::ids::NodeId;
use strandline_common::os::CloseOnFork;
use strandline_common::random;
use strandline_common::transport::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::links::LinkFaults;

/// The read buffer size for a delayed stream.
const DELAYED_READ_BYTES: usize = 64 << 10;

/// Holds back one direction of a link, or all traffic of a broker.
#[derive(Debug, Default)]
struct Gate {
    is_closed: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

impl Gate {
    fn set(&self, closed: bool) {
        if closed { self.close() } else { self.open() }
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn open(&self) {
        if !self.is_closed.swap(false, Ordering::AcqRel) {
            return;
        }
        self.wakers.lock().drain(..).for_each(Waker::wake);
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_closed() {
            return Poll::Ready(());
        }

        let mut waiting = self.wakers.lock();
        // Recheck under the lock, in case the gate has just opened.
        if !self.is_closed() {
            return Poll::Ready(());
        }

        if !waiting.iter().any(|known| known.will_wake(context.waker())) {
            waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// One direction of the network between two brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Link {
    from: NodeId,
    to: NodeId,
}

/// A fault-injecting network that can cut, delay and break links between brokers, and pause brokers.
#[derive(Debug)]
pub struct Network {
    inner: SharedTransport,
    clock: SharedClock,
    ports: Mutex<HashMap<u16, NodeId>>,
    broker_gates: Mutex<HashMap<NodeId, Arc<Gate>>>,
    /// The gate of each link, derived from `link_faults`. Lock this before `link_faults`.
    link_gates: Mutex<HashMap<Link, Arc<Gate>>>,
    link_faults: Mutex<LinkFaults>,
    faults: Arc<Faults>,
}

/// The faults that apply to every connection between brokers.
#[derive(Debug, Default)]
struct Faults {
    delay_ms: AtomicU64,
    /// The probability that a write breaks its connection, in parts per million.
    break_rate: AtomicU32,
}

impl Network {
    /// Creates a fault-free network on top of `under`. Delays are measured with `clock`.
    pub fn new(under: SharedTransport, clock: SharedClock) -> Arc<Network> {
        Arc::new(Network {
            inner: under,
            clock,
            ports: Mutex::default(),
            broker_gates: Mutex::default(),
            link_gates: Mutex::default(),
            link_faults: Mutex::default(),
            faults: Arc::default(),
        })
    }

    /// Returns the transport of one broker.
    pub fn transport_for(self: &Arc<Self>, id: NodeId) -> SharedTransport {
        Arc::new(Port { network: self.clone(), id })
    }

    /// Applies the faults in `links`. A link that reopens delivers the data it held back.
    pub fn set(&self, links: &LinkFaults) {
        let gates = self.link_gates.lock();
        *self.link_faults.lock() = links.clone();
        self.faults.delay_ms.store(links.delay_ms(), Ordering::Relaxed);
        self.faults.break_rate.store(links.break_rate(), Ordering::Relaxed);
        for (Link { from, to }, gate) in gates.iter() {
            gate.set(links.is_cut(*from, *to));
        }
    }

    /// Registers the port of a broker in another process.
    pub fn register_port(&self, port: u16, id: NodeId) {
        self.ports.lock().insert(port, id);
    }

    /// Holds back all of a broker's traffic, including client traffic, until it is resumed.
    pub fn pause(&self, id: NodeId) {
        self.gate(id).close();
    }

    /// Resumes a paused broker.
    pub fn resume(&self, id: NodeId) {
        self.gate(id).open();
    }

    /// Returns whether a broker is paused.
    pub fn is_paused(&self, id: NodeId) -> bool {
        self.gate(id).is_closed()
    }

    fn gate(&self, id: NodeId) -> Arc<Gate> {
        self.broker_gates.lock().entry(id).or_default().clone()
    }

    fn link(&self, from: NodeId, to: NodeId) -> Arc<Gate> {
        let mut links = self.link_gates.lock();
        let gate = links.entry(Link { from, to }).or_default();
        gate.set(self.link_faults.lock().is_cut(from, to));
        gate.clone()
    }
}

/// The transport of one broker.
#[derive(Debug)]
struct Port {
    network: Arc<Network>,
    id: NodeId,
}

impl Transport for Port {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        Box::pin(async move {
            let listener = self.network.inner.bind(host, port).await?;
            self.network.ports.lock().insert(listener.local_addr()?.port(), self.id);
            let gate = self.network.gate(self.id);
            let close_on_fork = Arc::new(CloseOnFork::listener(listener.local_addr()?));
            let gated = GatedListener { close_on_fork, listener, gate, network: self.network.clone() };
            Ok(Box::new(gated) as Box<dyn TransportListener>)
        })
    }

    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        self.network.inner.resolve(host)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let network = &self.network;
            // A closed gate stalls traffic. Each broker has one, and so has each direction of a link between two
            // brokers.
            let mut send_gates = vec![network.gate(self.id)];
            let mut receive_gates = send_gates.clone();
            let peer = network.ports.lock().get(&port).copied().filter(|id| *id != self.id);
            if let Some(peer) = peer {
                send_gates.extend([network.link(self.id, peer), network.gate(peer)]);
                receive_gates.extend([network.link(peer, self.id), network.gate(peer)]);
            }

            // Opening a connection needs both directions.
            std::future::poll_fn(|context| all_open(send_gates.iter().chain(&receive_gates), context)).await;
            let inner = network.inner.connect(host, port).await?;
            // Injected delays apply only between two different brokers.
            let faults = peer.map(|_| network.faults.clone()).unwrap_or_default();
            let clock = network.clock.clone();
            Ok(Box::new(Gated {
                _close_on_fork: None,
                inner,
                send_gates,
                receive_gates,
                faults,
                clock,
                delayed_data: None,
            }) as BoxStream)
        })
    }
}

fn all_open<'a>(mut gates: impl Iterator<Item = &'a Arc<Gate>>, context: &Context<'_>) -> Poll<()> {
    if gates.all(|gate| gate.poll_open(context).is_ready()) { Poll::Ready(()) } else { Poll::Pending }
}

/// A broker's listener.
#[derive(Debug)]
struct GatedListener {
    close_on_fork: Arc<CloseOnFork>,
    listener: Box<dyn TransportListener>,
    gate: Arc<Gate>,
    network: Arc<Network>,
}

impl TransportListener for GatedListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn limit_send_buffer(&self, bytes: usize) -> io::Result<()> {
        self.listener.limit_send_buffer(bytes)
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            std::future::poll_fn(|context| self.gate.poll_open(context)).await;
            let (inner, peer) = self.listener.accept().await?;

            // The peer is unknown here, so only this broker's gate applies. The connecting side applies the link
            // faults.
            let send_gates = vec![self.gate.clone()];
            let receive_gates = vec![self.gate.clone()];
            let faults = Arc::default();
            let clock = self.network.clock.clone();
            let close_on_fork = Some(self.close_on_fork.clone());
            let gated = Gated {
                _close_on_fork: close_on_fork,
                inner,
                send_gates,
                receive_gates,
                faults,
                clock,
                delayed_data: None,
            };
            Ok((Box::new(gated) as BoxStream, peer))
        })
    }
}

/// Data that has been read but is still being delayed.
struct DelayedData {
    release_timer: SleepFuture,
    bytes: Vec<u8>,
}

/// A connection whose reads and writes wait for their gates to be open.
struct Gated {
    /// An accepted connection may outlive its listener.
    _close_on_fork: Option<Arc<CloseOnFork>>,
    inner: BoxStream,
    send_gates: Vec<Arc<Gate>>,
    receive_gates: Vec<Arc<Gate>>,
    faults: Arc<Faults>,
    clock: SharedClock,
    delayed_data: Option<DelayedData>,
}

impl fmt::Debug for Gated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gated").field("under", &self.inner).finish_non_exhaustive()
    }
}

impl Gated {
    fn should_break(&self) -> io::Result<()> {
        match self.faults.break_rate.load(Ordering::Relaxed) {
            0 => Ok(()),
            rate if random::in_range(0..1_000_000) < rate => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(()),
        }
    }
}

impl AsyncRead for Gated {
    /// Reads once all gates are open. With an injected delay, each chunk is held in `delayed_data` until its timer
    /// expires.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(all_open(this.receive_gates.iter(), context));
        if let Some(DelayedData { release_timer, bytes }) = &mut this.delayed_data {
            ready!(release_timer.as_mut().poll(context));
            let count = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..count]);
            bytes.drain(..count);
            if bytes.is_empty() {
                this.delayed_data = None;
            }
            return Poll::Ready(Ok(()));
        }

        let delay = this.faults.delay_ms.load(Ordering::Relaxed);
        if delay == 0 {
            return Pin::new(&mut this.inner).poll_read(context, buffer);
        }

        let mut bytes = vec![0; DELAYED_READ_BYTES];
        let mut read = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut this.inner).poll_read(context, &mut read))?;
        let length = read.filled().len();
        // The end of the stream is reported without delay.
        if length == 0 {
            return Poll::Ready(Ok(()));
        }

        bytes.truncate(length);
        this.delayed_data = Some(DelayedData { release_timer: this.clock.sleep(Duration::from_millis(delay)), bytes });
        // Poll again to register the waker with the delay timer.
        Pin::new(this).poll_read(context, buffer)
    }
}

impl AsyncWrite for Gated {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(all_open(self.send_gates.iter(), context));
        self.should_break()?;
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(all_open(self.send_gates.iter(), context));
        self.should_break()?;
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt;
    use strandline_common::clock::{ManualClock, SystemClock};
    use strandline_common::transport::TcpTransport;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn links(broken: impl FnOnce(&mut LinkFaults)) -> LinkFaults {
        let mut links = LinkFaults::default();
        broken(&mut links);
        links
    }

    /// Connects broker 1 to broker 0.
    async fn pair(network: &Arc<Network>) -> (BoxStream, BoxStream) {
        let listener = network.transport_for(0).bind("127.0.0.1", 0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let transport = network.transport_for(1);
        let (one, zero) = tokio::join!(transport.connect("127.0.0.1", port), listener.accept());
        (zero.unwrap().0, one.unwrap())
    }

    #[tokio::test]
    async fn a_cut_link_delays_data_without_losing_it() {
        let network = Network::new(TcpTransport::shared(), SystemClock::shared());
        let (mut zero, mut one) = pair(&network).await;
        network.set(&links(|links| links.block(0, 1)));
        zero.write_all(b"late").await.unwrap();
        one.write_all(b"through").await.unwrap();
        let mut received = [0; 7];
        zero.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"through", "the other direction is open");
        let mut late = [0; 4];
        let reading = one.read_exact(&mut late);
        tokio::pin!(reading);
        assert!(reading.as_mut().now_or_never().is_none());
        network.set(&LinkFaults::default());
        reading.await.unwrap();
        assert_eq!(&late, b"late");
    }

    #[tokio::test]
    async fn a_connection_across_groups_waits_until_the_network_is_healed() {
        let network = Network::new(TcpTransport::shared(), SystemClock::shared());
        let listener = network.transport_for(0).bind("127.0.0.1", 0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        network.set(&links(|links| links.partition(&[BTreeSet::from([0]), BTreeSet::from([1, 2])])));
        let transport = network.transport_for(1);
        let other = network.transport_for(3);
        let connecting = transport.connect("127.0.0.1", port);
        tokio::pin!(connecting);
        assert!(connecting.as_mut().now_or_never().is_none());
        other.connect("127.0.0.1", port).await.unwrap();
        network.set(&LinkFaults::default());
        connecting.await.unwrap();
    }

    #[tokio::test]
    async fn a_paused_broker_neither_sends_nor_receives() {
        let network = Network::new(TcpTransport::shared(), SystemClock::shared());
        let (mut zero, mut one) = pair(&network).await;
        network.pause(0);
        assert!(one.write_all(b"x").now_or_never().is_none());
        assert!(zero.write_all(b"x").now_or_never().is_none());
        network.set(&LinkFaults::default());
        assert!(zero.write_all(b"x").now_or_never().is_none(), "only resuming ends it");
        network.resume(0);
        zero.write_all(b"x").await.unwrap();
    }

    #[tokio::test]
    async fn delays_and_broken_connections_apply_to_links() {
        let clock = ManualClock::new(0);
        let network = Network::new(TcpTransport::shared(), clock.clone());
        let (mut zero, mut one) = pair(&network).await;
        network.set(&links(|links| links.delay(Duration::from_millis(50))));
        zero.write_all(b"ab").await.unwrap();
        let mut received = [0; 2];
        {
            let reading = one.read_exact(&mut received);
            tokio::pin!(reading);
            while clock.sleepers() == 0 {
                assert!(reading.as_mut().now_or_never().is_none());
                tokio::task::yield_now().await;
            }
            clock.advance(Duration::from_millis(50));
            reading.await.unwrap();
        }
        assert_eq!(&received, b"ab");
        network.set(&links(|links| links.set_break_rate(1.0)));
        assert_eq!(one.write_all(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
