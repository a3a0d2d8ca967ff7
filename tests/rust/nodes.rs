//! Tests for nodes that run as separate processes: formatting, joining a cluster and becoming a voter.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use strandline_log::fs::RealFs;
use strandline_log::meta_properties::MetaProperties;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::describe_cluster::DescribeClusterRequest;
use strandline_protocol::messages::describe_quorum::{
    DescribeQuorumRequest, PartitionData, PartitionQuorum, ReplicaState, TopicData,
};
use tempfile::TempDir;

use crate::wire::{Wire, batch};

pub(crate) const CLUSTER: &str = "MkU3OEVBNTcwNTJENDM2Qg";
/// How long the tests wait for a condition.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a free port that stays free until it is used. The OS does not assign ephemeral ports below 32768, and this
/// function returns each port only once. The Python tests, which run concurrently, use the ports below 24000.
pub(crate) fn free_port() -> u16 {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    // Derive the first port from the process ID, so that concurrent test runs are unlikely to collide.
    let first = std::process::id() as u16 % 40 * 200;
    loop {
        let port = 24_000 + (first + TAKEN.fetch_add(1, Ordering::Relaxed)) % 8_000;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}

/// A node's configuration, and its process while it is running.
pub(crate) struct Node {
    pub(crate) id: i32,
    pub(crate) dir: PathBuf,
    pub(crate) port: u16,
    pub(crate) controller_port: u16,
    options: Vec<String>,
    process: Option<Child>,
}

impl Node {
    /// Creates a node with the given roles, and with its own data directory and ports.
    pub(crate) fn new(directory: &TempDir, id: i32, roles: &str, overrides: &[(&str, &str)]) -> Node {
        let port = free_port();
        let controller_port = free_port();
        let mut node = Node {
            id,
            dir: directory.path().join(format!("node-{id}")),
            port,
            controller_port,
            options: Vec::new(),
            process: None,
        };
        let listeners: Vec<String> = [
            roles.contains("broker").then(|| format!("PLAINTEXT://127.0.0.1:{port}")),
            roles.contains("controller").then(|| format!("CONTROLLER://127.0.0.1:{controller_port}")),
        ]
        .into_iter()
        .flatten()
        .collect();
        node.set("process.roles", roles);
        node.set("node.id", &id.to_string());
        node.set("listeners", &listeners.join(","));
        node.set("controller.listener.names", "CONTROLLER");
        node.set("log.dirs", node.dir.to_str().unwrap().to_owned().as_str());
        overrides.iter().for_each(|(key, value)| node.set(key, value));
        node
    }

    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.options.extend(["--override".to_owned(), format!("{key}={value}")]);
    }

    pub(crate) fn controller(&self) -> String {
        format!("127.0.0.1:{}", self.controller_port)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_strandline"));
        command.arg(name).args(&self.options);
        command
    }

    /// Formats the node's data directory, and returns the command's output.
    pub(crate) fn format(&self, options: &[&str]) -> Output {
        self.command("format").args(["-t", CLUSTER]).args(options).output().unwrap()
    }

    /// Formats the node's data directory, and asserts that the command succeeds.
    pub(crate) fn formatted(&self, options: &[&str]) {
        let done = self.format(options);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }

    /// Starts the node's process without waiting for it to be ready.
    pub(crate) fn spawn(&mut self) {
        let mut command = self.command("serve");
        command.args(["--log-level", "warn"]).stdout(Stdio::piped());
        self.process = Some(command.spawn().unwrap());
    }

    /// Waits until the node serves requests.
    pub(crate) fn until_ready(&mut self) {
        let stdout = self.process.as_mut().unwrap().stdout.take().unwrap();
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).unwrap();
        assert!(line.contains("is ready at"), "node {}: {line:?}", self.id);
    }

    pub(crate) fn start(&mut self) {
        self.spawn();
        self.until_ready();
    }

    /// Sends SIGTERM to the node.
    fn terminate(&self) {
        let pid = Pid::from_child(self.process.as_ref().unwrap());
        kill_process(pid, Signal::TERM).unwrap();
    }

    /// Waits for the process to exit, and asserts that it succeeded.
    fn until_ended(&mut self) {
        let ended = self.process.take().unwrap().wait().unwrap();
        assert!(ended.success(), "node {}: {ended}", self.id);
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Returns a connection to the client listener.
    pub(crate) fn wire(&self) -> Wire {
        Wire::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, self.port)))
    }

    /// Returns the ID of the node's log directory.
    pub(crate) fn directory_id(&self) -> strandline_common::ids::Uuid {
        MetaProperties::read(RealFs::shared().as_ref(), &self.dir).unwrap().unwrap().directory_id
    }

    /// Returns the quorum as this node describes it.
    pub(crate) fn quorum(&self) -> PartitionQuorum {
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions }];
        let request = DescribeQuorumRequest { topics };
        let mut response = self.wire().call(&request, 2).unwrap();
        response.topics.remove(0).partitions.remove(0)
    }

    /// Waits until the quorum has these voters and observers.
    pub(crate) fn until_quorum(&self, voters: &[i32], observers: &[i32]) {
        let ids = |replicas: &[ReplicaState]| replicas.iter().map(|one| one.replica_id).collect::<Vec<_>>();
        until("the quorum is as it should be", || {
            let quorum = self.quorum();
            (ids(&quorum.current_voters), ids(&quorum.observers)) == (voters.to_vec(), observers.to_vec())
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Polls a condition until it is true. Polling is necessary because other processes send no notifications.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "it never came about that {what}");
        std::thread::yield_now();
    }
}

fn output_of(output: &Output) -> (Option<i32>, String) {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    (output.status.code(), format!("{out}{err}"))
}

#[test]
fn format_output_matches_the_kafka_storage_tool() {
    let temp_dir = tempfile::tempdir().unwrap();
    let node =
        |id, roles: &str| Node::new(&temp_dir, id, roles, &[("controller.quorum.bootstrap.servers", "h:9093,i:9093")]);
    let format_node = |node: &Node, options: &[&str]| {
        let (code, text) = output_of(&node.format(options));
        (code, text.replace(node.dir.to_str().unwrap(), "DIR"))
    };
    let ok = |text: &str| (Some(0), format!("{text}\n"));
    let refused = |text: &str| (Some(1), format!("strandline: {text}\n"));
    let one = node(1, "broker,controller");
    let must = "Because controller.quorum.voters is not set on this controller, you must specify one of the following: \
                --standalone, --initial-controllers, or --no-initial-controllers.";
    assert_eq!(format_node(&one, &[]), refused(must));
    let voter = "Formatting dynamic metadata voter directory DIR with metadata.version 4.3-IV0.";
    assert_eq!(format_node(&one, &["--standalone"]), ok(voter));
    let again = "Log directory DIR is already formatted. Use --ignore-formatted to ignore this directory and format the others.";
    assert_eq!(format_node(&one, &["--standalone"]), refused(again));
    assert_eq!(format_node(&one, &["-s", "-g"]), ok("All of the log directories are already formatted."));
    let directory = "JEXY6aqzQY-32P5TStzaFg";
    let voters = format!("2@localhost:9093:{directory},3@[::1]:9093:MvDxzVmcRsaTz33bUuRU6A");
    let two = node(2, "controller,broker");
    assert_eq!(format_node(&two, &["-I", &voters]), ok(voter));
    assert_eq!(two.directory_id().to_string(), directory);
    let plain = "Formatting metadata directory DIR with metadata.version 4.3-IV0.";
    assert_eq!(format_node(&node(4, "broker,controller"), &["--no-initial-controllers"]), ok(plain));
    let other = "Formatting dynamic metadata directory DIR with metadata.version 4.3-IV0.";
    assert_eq!(format_node(&node(5, "broker,controller"), &["-I", &voters]), ok(other));
    assert_eq!(format_node(&node(6, "broker"), &["-s"]), refused("You can only use --standalone on a controller."));
    assert_eq!(format_node(&node(6, "broker"), &[]), ok(plain));
    for (wrong, message) in [
        ("7@h:9093", "it must be id@host:port:directory"),
        ("7@h:9093:nonsense", "it must be id@host:port:directory"),
        ("7@:9093:JEXY6aqzQY-32P5TStzaFg", "it must be id@host:port:directory"),
        ("", "is empty"),
        ("7@h:1:JEXY6aqzQY-32P5TStzaFg,7@h:2:JEXY6aqzQY-32P5TStzaFg", "Node id 7 was specified more than once."),
    ] {
        let (code, text) = format_node(&node(7, "broker,controller"), &["-I", wrong]);
        assert!(code == Some(1) && text.contains(message), "{wrong}: {text}");
    }
    let named = Node::new(&temp_dir, 8, "broker,controller", &[("controller.quorum.voters", "8@h:9093")]);
    assert!(format_node(&named, &["-s"]).1.contains("please remove controller.quorum.voters"));
}

#[test]
fn an_unformatted_node_does_not_start_in_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let others = [("controller.quorum.bootstrap.servers", "127.0.0.1:1,127.0.0.1:2")];
    let mut node = Node::new(&directory, 1, "broker,controller", &others);
    let (code, text) = output_of(&node.command("serve").output().unwrap());
    assert!(code == Some(1) && text.contains("is not formatted, which a multi-node cluster requires"), "{text}");
    // A node whose only bootstrap server is itself starts as a single-node cluster.
    node.set("controller.quorum.bootstrap.servers", &node.controller());
    node.start();
    assert_eq!(node.wire().create("tide"), ErrorCode::NONE);
    node.kill();
    node.start();
    assert_eq!(node.wire().create("tide"), ErrorCode::TOPIC_ALREADY_EXISTS);
    node.until_quorum(&[1], &[]);
}

#[test]
fn new_nodes_join_as_observers_through_a_bootstrap_server() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = Node::new(&directory, 1, "broker,controller", &[]);
    let server = first.controller();
    let servers = [("controller.quorum.bootstrap.servers", server.as_str())];
    first.set(servers[0].0, servers[0].1);
    first.formatted(&["--standalone"]);
    first.start();
    assert_eq!(first.wire().create("tide"), ErrorCode::NONE);
    // A non-voting controller, and a broker that is configured as in Apache Kafka, without a controller listener.
    let mut second = Node::new(&directory, 2, "broker,controller", &servers);
    let mut third = Node::new(&directory, 3, "broker", &servers);
    second.formatted(&["--no-initial-controllers"]);
    third.formatted(&[]);
    for node in [&mut second, &mut third] {
        node.start();
        assert_eq!(node.wire().create("tide"), ErrorCode::TOPIC_ALREADY_EXISTS);
    }
    third.until_quorum(&[1], &[2, 3]);
    let directories: Vec<_> = third.quorum().observers.iter().map(|one| one.replica_directory_id).collect();
    assert_eq!(directories, [second.directory_id(), third.directory_id()]);
    // A restarted node keeps its role.
    third.kill();
    third.start();
    third.until_quorum(&[1], &[2, 3]);
    assert_eq!(third.wire().create("ebb"), ErrorCode::NONE);
}

/// A cluster with three dedicated controllers, which were formatted together, and separate brokers.
struct DedicatedControllerCluster {
    controllers: Vec<Node>,
    brokers: Vec<Node>,
    _temp_dir: TempDir,
}

impl DedicatedControllerCluster {
    fn start(brokers: i32) -> DedicatedControllerCluster {
        let temp_dir = tempfile::tempdir().unwrap();
        let mut controllers: Vec<Node> = (101..=103).map(|id| Node::new(&temp_dir, id, "controller", &[])).collect();
        let servers: Vec<String> = controllers.iter().map(Node::controller).collect();
        let servers = servers.join(",");
        let directory = |id| strandline_common::ids::Uuid([id as u8; 16]);
        let voters = controllers.iter().map(|node| format!("{}@{}:{}", node.id, node.controller(), directory(node.id)));
        let voters = voters.collect::<Vec<_>>().join(",");
        for node in &mut controllers {
            node.set("controller.quorum.bootstrap.servers", &servers);
            node.formatted(&["--initial-controllers", &voters]);
            node.spawn();
        }
        controllers.iter_mut().for_each(Node::until_ready);
        let own = [("controller.quorum.bootstrap.servers", servers.as_str())];
        let mut brokers: Vec<Node> = (1..=brokers).map(|id| Node::new(&temp_dir, id, "broker", &own)).collect();
        for node in &mut brokers {
            node.formatted(&[]);
            node.spawn();
        }
        brokers.iter_mut().for_each(Node::until_ready);
        DedicatedControllerCluster { controllers, brokers, _temp_dir: temp_dir }
    }

    /// Returns the index of the active controller.
    fn active(&self) -> usize {
        let leader = self.brokers[0].quorum().leader_id;
        self.controllers.iter().position(|node| node.id == leader).unwrap()
    }

    /// Produces a record, trying each broker until the partition leader accepts it.
    fn produce(&self, topic: &str) {
        until("somebody leads", || {
            let written = |node: &Node| node.wire().produce(topic, batch(&["a"])).error_code == ErrorCode::NONE;
            self.brokers.iter().any(written)
        });
    }

    /// Returns the brokers that are not fenced.
    fn live(&self) -> Vec<i32> {
        let request = DescribeClusterRequest { include_fenced_brokers: true, endpoint_type: 1, ..Default::default() };
        let response = self.brokers[0].wire().call(&request, 2).unwrap();
        response.brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.broker_id).collect()
    }
}

#[test]
fn dedicated_controller_fails_over_quickly() {
    let mut cluster = DedicatedControllerCluster::start(2);
    assert_eq!(cluster.brokers[1].wire().create("before"), ErrorCode::NONE);
    cluster.brokers[0].until_quorum(&[101, 102, 103], &[1, 2]);
    assert_eq!(cluster.live(), [1, 2]);
    // A controller's `DescribeCluster` can only list controllers, not brokers.
    let mut wire = Wire::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.controllers[0].controller_port)));
    let response = wire.call(&DescribeClusterRequest { endpoint_type: 2, ..Default::default() }, 1).unwrap();
    assert_eq!(response.brokers.iter().map(|one| one.broker_id).collect::<Vec<_>>(), [101, 102, 103]);
    let brokers = wire.call(&DescribeClusterRequest { endpoint_type: 1, ..Default::default() }, 1).unwrap();
    assert_eq!(brokers.error_code, ErrorCode::MISMATCHED_ENDPOINT_TYPE);

    let active = cluster.active();
    cluster.controllers[active].kill();
    let began = Instant::now();
    assert_eq!(cluster.brokers[0].wire().create("after"), ErrorCode::NONE);
    let took = began.elapsed();
    assert!(took < Duration::from_secs(5), "a topic took {took:?} after the active controller was killed");
    assert_eq!(cluster.live(), [1, 2], "the brokers live on");
    cluster.produce("before");

    // Without a majority of the controllers, the metadata cannot change. The quorum resumes once a majority is back.
    let second = cluster.active();
    assert_ne!(second, active);
    cluster.controllers[second].kill();
    let mut wire = cluster.brokers[0].wire();
    assert!(wire.stream.set_read_timeout(Some(Duration::from_secs(3))).is_ok());
    let request = DescribeQuorumRequest::default();
    wire.call(&request, 2).expect_err("nobody leads");
    cluster.produce("before");
    cluster.controllers[active].start();
    assert_eq!(cluster.brokers[0].wire().create("again"), ErrorCode::NONE);
    cluster.controllers[second].start();
    cluster.brokers[0].until_quorum(&[101, 102, 103], &[1, 2]);
    assert_eq!(cluster.live(), [1, 2]);
}

#[test]
fn voter_that_lost_its_data_can_be_removed_and_added_again() {
    let mut cluster = DedicatedControllerCluster::start(1);
    assert_eq!(cluster.brokers[0].wire().create("tide"), ErrorCode::NONE);
    let lost = (cluster.active() + 1) % 3;
    let old = cluster.controllers[lost].directory_id();
    cluster.controllers[lost].kill();
    std::fs::remove_dir_all(&cluster.controllers[lost].dir).unwrap();
    cluster.controllers[lost].formatted(&["--no-initial-controllers"]);
    cluster.controllers[lost].start();
    let id = cluster.controllers[lost].id;
    let new = cluster.controllers[lost].directory_id();
    // The node is rejected until the voter with its old directory ID is removed.
    let server = format!("127.0.0.1:{}", cluster.brokers[0].port);
    let tool = |args: &[&str], node: Option<&Node>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_strandline"));
        command.args(["cluster"]).args(args);
        if let Some(node) = node {
            command.args(&node.options);
        }
        output_of(&command.output().unwrap())
    };
    let id_text = id.to_string();
    let old_text = old.to_string();
    let remove = ["remove-voter", "-i", &id_text, "-d", &old_text, "-b", &server];
    assert_eq!(tool(&remove, None), (Some(0), format!("Removed KRaft controller {id} with directory id {old}\n")));
    assert!(tool(&remove, None).1.contains("VOTER_NOT_FOUND"));
    let mut left: Vec<i32> = vec![101, 102, 103];
    left.retain(|one| *one != id);
    cluster.brokers[0].until_quorum(&left, &[1, id]);
    let controllers = cluster.controllers[(lost + 1) % 3].controller();
    let added = tool(&["add-voter", "-C", &controllers], Some(&cluster.controllers[lost]));
    let endpoint = cluster.controllers[lost].controller();
    let expected = format!("Added controller {id} with directory id {new} and endpoints: CONTROLLER://{endpoint}\n");
    assert_eq!(added, (Some(0), expected));
    cluster.brokers[0].until_quorum(&[101, 102, 103], &[1]);
    let status = tool(&["status", "-b", &server], None).1;
    assert!(status.contains("Quorum of 3 voters and 1 observer"), "{status}");
    // After another voter is killed, the majority depends on the re-added node.
    let active = cluster.active();
    cluster.controllers[(0..3).find(|place| *place != lost && *place != active).unwrap()].kill();
    assert_eq!(cluster.brokers[0].wire().create("ebb"), ErrorCode::NONE);
}

#[test]
fn node_waiting_for_a_quorum_stops_on_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(&directory, 1, "broker,controller", &[]);
    let voters = format!("1@{},2@127.0.0.1:1,3@127.0.0.1:2", node.controller());
    node.set("controller.quorum.voters", &voters);
    node.formatted(&[]);
    node.spawn();
    until("the node listens", || TcpStream::connect(node.controller()).is_ok());
    let began = Instant::now();
    node.terminate();
    node.until_ended();
    // If it ignored the signal, the node would wait a minute for the other nodes.
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

/// The last node of a cluster has no controller that could confirm its shutdown.
#[test]
fn stopping_all_nodes_concurrently_finishes_quickly() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(&directory, id, "broker,controller", &[])).collect();
    let voters: Vec<String> = nodes.iter().map(|node| format!("{}@{}", node.id, node.controller())).collect();
    let voters = voters.join(",");
    for node in &mut nodes {
        node.set("controller.quorum.voters", &voters);
        node.formatted(&[]);
        node.spawn();
    }
    nodes.iter_mut().for_each(Node::until_ready);
    assert_eq!(nodes[0].wire().create("tide"), ErrorCode::NONE);
    let began = Instant::now();
    nodes.iter().for_each(Node::terminate);
    nodes.iter_mut().for_each(Node::until_ended);
    let took = began.elapsed();
    // This usually takes less than three seconds, but the machine may be busy.
    assert!(took < Duration::from_secs(8), "{took:?}");
}
