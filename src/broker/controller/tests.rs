//! Quorum tests, using an in-memory network that can be partitioned and in-memory disks that can lose power.
//!
//! tokio's clock is paused and only advances when all tasks are idle, so long quorum timeouts take almost no real time.

mod alone;
mod capacities;
mod damage;
mod elections;
mod joining;
mod mistakes;
mod quorum;
mod rollback;
mod several;
mod storms;

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use parking_lot::Mutex;
use strandline_common::clock::{ManualClock, SystemClock};
use strandline_common::disk_health::DiskMonitor;
use strandline_common::ids::Uuid;
use strandline_common::transport::TcpTransport;
use strandline_connection::{ConnectionFactory, NodeDialer};
use strandline_log::FileCache;
use strandline_log::fs::FileSystem;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::plan;
use strandline_metadata::records::{TopicRecord, UserScramCredentialRecord};
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_fetch::{QuorumFetchRequest, QuorumFetchResponse};
use strandline_protocol::messages::quorum_hello::{QuorumHelloRequest, QuorumHelloResponse};
use strandline_protocol::messages::quorum_snapshot::{QuorumSnapshotRequest, QuorumSnapshotResponse};
use strandline_protocol::messages::quorum_vote::{QuorumVoteRequest, QuorumVoteResponse};
use strandline_protocol::{Message, Request, Str};
use strandline_security::ClientSecurity;

use super::network::{QuorumNetwork, QuorumResponseFuture};
use super::options::RETAINED_ENTRIES;
use super::*;

const NOW: i64 = 1_700_000_000_000;
const METADATA_DIR: &str = "/data/__cluster_metadata-0";
const OFTEN: SnapshotThresholds = SnapshotThresholds { bytes: 400, interval_ms: 0 };
const NEVER: SnapshotThresholds = SnapshotThresholds { bytes: u64::MAX, interval_ms: 0 };

/// An in-memory network.
#[derive(Debug, Default)]
struct Net {
    nodes: Mutex<HashMap<NodeId, Weak<Controller>>>,
    cut: Mutex<HashSet<(NodeId, NodeId)>>,
    /// The one-way latency.
    latency: Mutex<Duration>,
}

impl Net {
    fn cut(&self, node: NodeId, others: &[NodeId]) {
        let both = others.iter().flat_map(|other| [(node, *other), (*other, node)]);
        self.cut.lock().extend(both);
    }

    fn heal(&self) {
        self.cut.lock().clear();
    }

    /// Delivers a request and its response, serializing both as a connection would. Fails if either direction is cut.
    async fn deliver<R: Request, F: Future<Output = R::Response>>(
        &self,
        from: NodeId,
        to: &QuorumNode,
        request: R,
        handler: impl FnOnce(Arc<Controller>, R) -> F,
    ) -> Result<R::Response, String> {
        tokio::task::yield_now().await;
        // Route by hostname rather than by node ID.
        let to: NodeId = to.host.trim_start_matches("host-").parse().map_err(|_| format!("{to} has no known host"))?;
        let way = *self.latency.lock();
        let travel = async || {
            if !way.is_zero() {
                SystemClock::shared().sleep(way).await;
            }
        };
        travel().await;
        let is_cut = |from, to| self.cut.lock().contains(&(from, to));
        let node = self.nodes.lock().get(&to).and_then(Weak::upgrade);
        let node = match node {
            Some(node) if !is_cut(from, to) => node,
            _ => return Err(format!("{to} is not there")),
        };
        let request = R::from_bytes(request.to_bytes(0).unwrap(), 0).unwrap();
        let response = handler(node, request).await;
        travel().await;
        if is_cut(to, from) {
            return Err(format!("{to} does not answer"));
        }
        Ok(R::Response::from_bytes(response.to_bytes(0).unwrap(), 0).unwrap())
    }
}

impl QuorumNetwork for Net {
    fn vote<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumVoteRequest,
    ) -> QuorumResponseFuture<'a, QuorumVoteResponse> {
        let from = request.way.sender_id;
        Box::pin(self.deliver(from, to, request, async |node, request| node.handle_vote(request).await))
    }

    fn append<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumAppendRequest,
    ) -> QuorumResponseFuture<'a, QuorumAppendResponse> {
        let from = request.way.sender_id;
        Box::pin(self.deliver(from, to, request, async |node, request| node.handle_append(request).await))
    }

    fn snapshot<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumSnapshotRequest,
    ) -> QuorumResponseFuture<'a, QuorumSnapshotResponse> {
        let from = request.way.sender_id;
        Box::pin(self.deliver(from, to, request, async |node, request| node.handle_snapshot(request).await))
    }

    fn fetch<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumFetchRequest,
    ) -> QuorumResponseFuture<'a, QuorumFetchResponse> {
        let from = request.way.sender_id;
        Box::pin(self.deliver(from, to, request, async |node, request| node.handle_fetch(request).await))
    }

    fn hello<'a>(
        &'a self,
        to: &'a QuorumNode,
        request: QuorumHelloRequest,
    ) -> QuorumResponseFuture<'a, QuorumHelloResponse> {
        let from = request.way.sender_id;
        Box::pin(self.deliver(from, to, request, async |node, request| node.handle_hello(request).await))
    }
}

fn voter(id: NodeId) -> QuorumNode {
    QuorumNode { id, directory_id: Uuid([id as u8; 16]), host: format!("host-{id}"), port: 9093 }
}

/// Starts controller `id` in a quorum with the given initial voters.
async fn start(
    fs: &MemoryFs,
    clock: &Arc<ManualClock>,
    snapshot_thresholds: SnapshotThresholds,
    (net, id, voters): (&Arc<Net>, NodeId, &[NodeId]),
) -> Result<Arc<Controller>, ControllerError> {
    let options = ControllerOptions { voters: voters.iter().map(|id| voter(*id)).collect(), ..options(net, voter(id)) };
    start_with(fs, net, ControllerOptions { clock: clock.clone(), snapshot_thresholds, ..options }).await
}

/// Returns the options for a controller with no configured peers.
fn options(net: &Arc<Net>, node: QuorumNode) -> ControllerOptions {
    let runtime = tokio::runtime::Handle::current();
    let connector = ConnectionFactory {
        transport: TcpTransport::shared(),
        clock: SystemClock::shared(),
        runtime,
        tokens: None,
        security: ClientSecurity::default(),
    };
    ControllerOptions {
        node,
        cluster_id: None,
        voters: Vec::new(),
        bootstrap_servers: Vec::new(),
        wants_vote: false,
        fetches_log: false,
        dialer: NodeDialer::new(connector, None),
        network: Some(net.clone()),
        clock: ManualClock::new(NOW),
        sync_writes: true,
        disk: Arc::new(DiskMonitor::new(SystemClock::shared(), || 0)),
        snapshot_thresholds: NEVER,
        repair_timeout: Duration::from_secs(60),
        timeouts: QuorumTimeouts { seed: Some(1), ..QuorumTimeouts::default() },
    }
}

/// Starts a controller. The log dir's lock is not kept, because no other process uses the directory.
async fn start_with(
    fs: &MemoryFs,
    net: &Arc<Net>,
    options: ControllerOptions,
) -> Result<Arc<Controller>, ControllerError> {
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/data"), "1").unwrap();
    let id = options.node.id;
    let controller = Controller::start(&dir, options, || plan::bootstrap().into_iter().take(1).collect()).await?;
    net.nodes.lock().insert(id, Arc::downgrade(&controller));
    Ok(controller)
}

fn topic(name: &str) -> Vec<MetadataRecord> {
    vec![MetadataRecord::Topic(TopicRecord { name: Str::from(name), topic_id: Uuid::random() })]
}

async fn create_topic(controller: &Controller, name: &str) -> Result<(), ApiError> {
    let records = topic(name);
    controller.propose(move |_| Ok(((), records))).await
}

fn has_topic(controller: &Controller, name: &str) -> bool {
    controller.read(|image| image.topic(name).is_some())
}

fn image(controller: &Controller) -> MetadataImage {
    controller.read(MetadataImage::clone)
}

/// Waits until the topic appears in the controller's image.
async fn wait_for_topic(controller: &Controller, name: &str) {
    let mut applied = controller.subscribe();
    while !has_topic(controller, name) {
        applied.recv().await.unwrap();
    }
}

/// Waits until one of the controllers is the leader, and returns it.
async fn leader<'a>(controllers: &[&'a Arc<Controller>]) -> &'a Arc<Controller> {
    let leads = controllers.iter().map(|controller| {
        Box::pin(async move {
            let led = controller.leader().wait_for(|leadership| leadership.is_us).await.map(|_| ());
            led.unwrap();
            *controller
        })
    });
    select_all(leads).await.0
}

/// Awaits `future`, and panics if it takes longer than `timeout`.
async fn within<T>(timeout: Duration, future: impl Future<Output = T>) -> T {
    tokio::select! {
        found = future => found,
        () = SystemClock::shared().sleep(timeout) => panic!("it takes longer than {timeout:?}"),
    }
}

/// Awaits `future` for up to ten simulated seconds.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    within(Duration::from_secs(10), future).await
}

/// Sleeps for `seconds` of simulated time.
async fn sleep_secs(seconds: u64) {
    SystemClock::shared().sleep(Duration::from_secs(seconds)).await;
}

fn files(fs: &MemoryFs, suffix: &str) -> Vec<String> {
    let names = fs.list(Path::new(METADATA_DIR)).unwrap().into_iter().map(|entry| entry.name);
    let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
    names.sort_unstable();
    names
}
