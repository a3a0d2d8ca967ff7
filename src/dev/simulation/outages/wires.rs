//! An in-memory network that behaves like TCP: bytes sent over a cut link are held back and delivered late.
//!
//! A lost packet is retransmitted with exponential backoff. Each direction of each connection therefore resumes at a
//! different time, delayed by up to the length of the outage, and the held responses arrive in any order.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use strandline_common::clock::SystemClock;
use strandline_common::ids::{LeaderEpoch, NodeId};
use strandline_common::transport::{BoxStream, IoFuture, SharedTransport, Transport, TransportListener};
use strandline_log::fs::memory::choices;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::addressing::{Addressing, node_at};
use super::pauses::PausedNodes;

/// How many bytes a connection buffers in each direction.
const BUFFER: usize = 1 << 16;
/// Linux's retransmission timeouts, in milliseconds: the initial timeout for data, the initial timeout for a new
/// connection, and the maximum.
const RETRANSMIT: usize = 200;
const RECONNECT: usize = 1_000;
const LONGEST_PAUSE: usize = 120_000;
/// The latency of a slow link, in milliseconds.
const SLOW_LINK_DELAY: usize = 3_000;

/// The sender and the receiver of a link.
pub(super) type Link = (NodeId, NodeId);
/// The client and the server of a connection.
type Endpoints = (Ipv4Addr, SocketAddrV4);
/// An incoming connection and its client.
type Incoming = (BoxStream, SocketAddr);

/// Returns a node's client port. The last two digits of every port are the node id.
pub(super) fn client_port(node: NodeId) -> u16 {
    9000 + u16::try_from(node).unwrap()
}

/// Returns a node's controller port.
pub(super) fn controller_port(node: NodeId) -> u16 {
    client_port(node) + 100
}

/// Sleeps for `millis` milliseconds of simulated time.
pub(super) async fn pass(millis: usize) {
    SystemClock::shared().sleep(Duration::from_millis(millis as u64)).await;
}

/// The simulated network.
pub(super) struct Wires {
    pub(super) paused: PausedNodes,
    /// The first leader that a Metadata response named for each partition and leader epoch.
    pub(super) reported_leaders: Mutex<HashMap<(i32, LeaderEpoch), NodeId>>,
    listeners: Mutex<HashMap<u16, mpsc::UnboundedSender<Incoming>>>,
    addressing: Mutex<Addressing>,
    cut_links: Mutex<BTreeSet<Link>>,
    /// The links on which replication is slow.
    slow_links: Mutex<BTreeSet<Link>>,
    choose: Mutex<Box<dyn FnMut(usize) -> usize + Send>>,
}

impl Wires {
    pub(super) fn new(seed: u64) -> Arc<Wires> {
        let choose = Mutex::new(Box::new(choices(seed)) as Box<_>);
        Arc::new(Wires {
            paused: PausedNodes::default(),
            reported_leaders: Mutex::default(),
            listeners: Mutex::default(),
            addressing: Mutex::default(),
            cut_links: Mutex::default(),
            slow_links: Mutex::default(),
            choose,
        })
    }

    /// Returns a random number below `count`.
    pub(super) fn one_of(&self, count: usize) -> usize {
        (self.choose.lock().unwrap())(count)
    }

    /// Cuts these links, and repairs all others.
    pub(super) fn cut(&self, links: BTreeSet<Link>) {
        *self.cut_links.lock().unwrap() = links;
    }

    /// Delays the traffic of the client ports on these links by [`SLOW_LINK_DELAY`], and restores all other links.
    pub(super) fn slow_down(&self, links: BTreeSet<Link>) {
        *self.slow_links.lock().unwrap() = links;
    }

    pub(super) fn addressing(&self) -> MutexGuard<'_, Addressing> {
        self.addressing.lock().unwrap()
    }

    /// Returns every port that a node has ever bound.
    pub(super) fn bound_ports(&self) -> BTreeSet<u16> {
        self.listeners.lock().unwrap().keys().copied().collect()
    }

    async fn look_up(&self, host: &str) -> io::Result<Ipv4Addr> {
        if let Ok(address) = host.parse() {
            return Ok(address);
        }
        let (delay, result) = self.addressing().look_up(host);
        pass(delay).await;
        result
    }

    /// Returns the transport of a node.
    pub(super) fn transport_for(self: &Arc<Self>, node: NodeId) -> SharedTransport {
        Arc::new(Interface { wires: self.clone(), node })
    }

    /// Waits until a packet has crossed a link. `pause` is the initial retransmission timeout, in milliseconds.
    async fn cross(&self, link: Link, endpoints: Endpoints, mut pause: usize) {
        let (client, server) = endpoints;
        let is_slow = server.port() < controller_port(0) && self.slow_links.lock().unwrap().contains(&link);
        pass(if is_slow { SLOW_LINK_DELAY } else { self.one_of(4) }).await;
        while self.cut_links.lock().unwrap().contains(&link) || self.addressing().drops(client, server) {
            pass(pause).await;
            pause = LONGEST_PAUSE.min(2 * pause);
        }
    }

    /// Forwards the bytes of one direction of a connection, and finally its shutdown.
    async fn carry(
        self: Arc<Self>,
        link: Link,
        endpoints: Endpoints,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) {
        let mut buffer = vec![0; BUFFER];
        loop {
            let count = from.read(&mut buffer).await.unwrap_or(0);
            self.cross(link, endpoints, RETRANSMIT + self.one_of(20)).await;
            self.paused.until_running(link.1).await;
            if count == 0 || to.write_all(&buffer[..count]).await.is_err() {
                let _ = to.shutdown().await;
                return;
            }
        }
    }
}

struct Interface {
    wires: Arc<Wires>,
    node: NodeId,
}

impl std::fmt::Debug for Interface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the network interface of node {}", self.node)
    }
}

impl Transport for Interface {
    fn bind<'a>(&'a self, _: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        let (sender, streams) = mpsc::unbounded_channel();
        self.wires.listeners.lock().unwrap().insert(port, sender);
        let listener: Box<dyn TransportListener> = Box::new(Port { port, streams: streams.into() });
        Box::pin(async { Ok(listener) })
    }

    fn resolve<'a>(&'a self, host: &'a str) -> IoFuture<'a, Vec<String>> {
        Box::pin(async move { Ok(vec![self.wires.look_up(host).await?.to_string()]) })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let wires = &self.wires;
            let server = wires.look_up(host).await?;
            let other = node_at(server);
            // A stale name reaches the same kind of listener on another node.
            let port = port - port % 100 + u16::try_from(other).unwrap();
            let client = wires.addressing().address_of(self.node);
            let endpoints = (client, SocketAddrV4::new(server, port));

            wires.cross((self.node, other), endpoints, RECONNECT).await;
            wires.cross((other, self.node), endpoints, RECONNECT).await;

            let (ours, near) = tokio::io::duplex(BUFFER);
            let (theirs, far) = tokio::io::duplex(BUFFER);
            let listener = wires.listeners.lock().unwrap().get(&port).cloned();
            let incoming: Incoming = (Box::new(theirs), SocketAddr::from((client, 1)));
            listener.and_then(|listener| listener.send(incoming).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;

            let (from_near, to_near) = tokio::io::split(near);
            let (from_far, to_far) = tokio::io::split(far);
            tokio::spawn(wires.clone().carry((self.node, other), endpoints, from_near, to_far));
            tokio::spawn(wires.clone().carry((other, self.node), endpoints, from_far, to_near));
            Ok(Box::new(ours) as BoxStream)
        })
    }
}

#[derive(Debug)]
struct Port {
    port: u16,
    streams: tokio::sync::Mutex<mpsc::UnboundedReceiver<Incoming>>,
}

impl TransportListener for Port {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([127, 0, 0, 1], self.port)))
    }

    fn limit_send_buffer(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn accept(&self) -> IoFuture<'_, (BoxStream, SocketAddr)> {
        Box::pin(async move {
            let incoming = self.streams.lock().await.recv().await.ok_or(io::ErrorKind::ConnectionAborted)?;
            Ok(incoming)
        })
    }
}
