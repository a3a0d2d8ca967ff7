//! `strandline cluster`: shows brokers, voters and unhealthy partitions, and adds and removes nodes.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use strandline_admin::Admin;
use strandline_admin::cluster::DescribedBroker;
use strandline_admin::configs::ConfigResource;
use strandline_admin::health::ClusterHealth;
use strandline_admin::quorum::{QuorumDescription, QuorumReplica};
use strandline_admin::reassign::Reassignment;
use strandline_client::ClientError;
use strandline_common::address::HostPort;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_config::ConfigScope;
use strandline_metadata::topic_name::is_internal;
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};

use super::Failure;
use super::balance::{Balance, Drain};
use super::connect::{self, Connect};
use super::health;
use super::output::{Output, counted};
use super::table::Table;
use super::voters::{AddVoter, RemoveVoter};

/// How often `status --wait` polls the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline cluster status -b 127.0.0.1:9092")]
pub(super) struct Cluster {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Connect to these controllers instead of brokers (for add-voter and remove-voter)
    #[arg(short = 'C', long, global = true, value_name = "HOST:PORT,..", conflicts_with = "bootstrap_server")]
    bootstrap_controller: Option<String>,
    /// Print the result as a JSON object
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show broker health, the controller, and partitions that are leaderless, under-replicated, or at or below their
    /// minimum ISR. Exits with status 1 if a full disk is blocking writes
    Status {
        /// Wait until all brokers are active and have free disk space, and all replicas are in sync
        #[arg(long)]
        wait: bool,
    },
    /// Spread data, replicas and leaders evenly across brokers. Run it again to resume after an interruption
    Balance(Balance),
    /// Cordon brokers, move their replicas elsewhere, and remove them from the metadata quorum. Run it again to resume
    /// after an interruption
    #[command(after_help = "Example: strandline cluster drain 4 --throttle 50000000 -b 10.0.0.1:9092")]
    Drain(Drain),
    /// Allow a drained broker to host replicas again
    Uncordon {
        /// Node ID of the broker
        id: NodeId,
    },
    /// Remove the broker and controller registrations of a drained, stopped node
    Unregister {
        /// ID of the node to remove
        id: NodeId,
    },
    /// Add a controller to the metadata quorum, like `kafka-metadata-quorum.sh add-controller`
    AddVoter(AddVoter),
    /// Remove a controller from the metadata quorum, like `kafka-metadata-quorum.sh remove-controller`
    RemoveVoter(RemoveVoter),
}

impl Cluster {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.bootstrap_controller.is_some() && !matches!(self.action, Action::AddVoter(_) | Action::RemoveVoter(_)) {
            return Err("a controller does not describe partitions: --bootstrap-server must be a broker".into());
        }

        let values = match &self.bootstrap_controller {
            Some(servers) => self.connect.values_at(servers, ConfigScope::Admin)?,
            None => self.connect.values(ConfigScope::Admin, &[])?,
        };

        connect::run(async |connector| {
            let mut admin = Admin::new(connector.clone(), &values)?;
            // Report an unreachable cluster immediately instead of after `default.api.timeout.ms`, except with
            // `--wait`, where it may still be starting.
            if !matches!(self.action, Action::Status { wait: true }) {
                admin.network().any_connection().await?;
            }

            if self.bootstrap_controller.is_some()
                && let Some(controller) = admin.active_controller().await?
            {
                // Apache Kafka's controllers do not forward requests.
                let server = controller.to_string();
                admin = Admin::new(connector, &self.connect.values_at(&server, ConfigScope::Admin)?)?;
            }

            let mut output = Output::stdout();
            match &self.action {
                Action::Status { wait: false } => {
                    let health = admin.health().await?;
                    health::require_current(&health, &mut output, self.json)?;
                    let status = Status::load(&admin, health).await?;
                    status.write(&mut output, self.json)?;
                    output.flush()?;
                    status.check_disk_space()?;
                }
                Action::Status { wait: true } => {
                    Status::wait_until_healthy(&admin).await?.write(&mut output, self.json)?
                }
                Action::Balance(balance) => balance.act(&admin, &mut output, self.json).await?,
                Action::Drain(drain) => drain.act(&admin, &mut output, self.json).await?,
                Action::Uncordon { id } => {
                    let is_cordoned = false;
                    admin.set_cordoned(*id, is_cordoned).await?;
                    writeln!(output, "Broker {id} is uncordoned: new replicas can be assigned to it.")?;
                }
                Action::Unregister { id } => {
                    admin.unregister(*id).await?;
                    writeln!(output, "Node {id} is unregistered.")?;
                }
                Action::AddVoter(add) => add.act(&admin, &mut output).await?,
                Action::RemoveVoter(remove) => remove.act(&admin, &mut output).await?,
            }
            output.flush()?;
            Ok(())
        })
    }
}

/// The state of the cluster.
#[derive(Debug)]
struct Status {
    id: Option<String>,
    controller: Option<NodeId>,
    brokers: Vec<DescribedBroker>,
    quorum: Option<QuorumDescription>,
    /// The optional requests that the cluster denied or does not support.
    omissions: Vec<ClientError>,
    has_reassignments: bool,
    has_all_min_isrs: bool,
    partitions: Vec<Partition>,
    topics: usize,
    health: ClusterHealth,
}

/// A partition's replication state.
#[derive(Debug)]
struct Partition {
    id: TopicPartition,
    view: CachedPartitionMetadata,
    /// `min.insync.replicas`; `None` for a partition with one replica, where it does not matter.
    min_isr: Option<usize>,
    is_moving: bool,
    is_under_replicated: bool,
}

impl Partition {
    fn new(
        id: TopicPartition,
        view: &CachedPartitionMetadata,
        moving: Option<&Reassignment>,
        min_isr: Option<usize>,
    ) -> Partition {
        // Replicas that are being added do not count as missing yet.
        let coming = moving.map_or(0, |moving| moving.adding.len());
        let is_under_replicated = view.isr.len() < view.replicas.len().saturating_sub(coming);
        Partition { id, view: view.clone(), min_isr, is_moving: moving.is_some(), is_under_replicated }
    }

    fn is_under_min_isr(&self) -> bool {
        self.min_isr.is_some_and(|min| self.view.isr.len() < min)
    }

    fn is_at_min_isr(&self) -> bool {
        self.min_isr.is_some_and(|min| self.view.isr.len() == min)
    }

    /// Returns whether the partition rejects `acks=all` writes because the brokers in `full` are out of disk space.
    fn is_blocked_by_full_disks(&self, full: &[NodeId]) -> bool {
        let with_room = self.view.isr.iter().filter(|id| !full.contains(id)).count();
        let needed = self.min_isr.unwrap_or(1).min(self.view.isr.len());
        !is_internal(&self.id.topic) && (with_room < needed || self.view.leader.is_some_and(|id| full.contains(&id)))
    }

    /// Returns a label for each of the partition's problems.
    fn problem_labels(&self) -> Vec<&'static str> {
        let troubles = [
            (self.view.leader.is_none(), "no leader"),
            (self.is_under_replicated, "under-replicated"),
            (self.is_under_min_isr(), "under min ISR"),
            (self.is_at_min_isr(), "at min ISR"),
            (self.is_moving, "moving"),
        ];
        troubles.into_iter().filter(|(applies, _)| *applies).map(|(_, label)| label).collect()
    }
}

impl Status {
    /// Collects the status, preferably from the broker with the newest metadata. A part that the cluster denies or does
    /// not support is omitted, and its error is kept in `omissions`.
    async fn load(admin: &Admin, health: ClusterHealth) -> Result<Status, Failure> {
        let source = health.freshest_client(admin);
        let admin = source.as_ref().unwrap_or(admin);
        let cluster = admin.describe_cluster().await?;
        let brokers = admin.describe_brokers().await?;

        let mut omissions = Vec::new();
        let described = admin.describe_quorum().await;
        // Only KRaft clusters support DescribeQuorum.
        let uses_zookeeper = described.as_ref().is_err_and(ClientError::is_unsupported);
        let quorum = unless_unavailable(described, &mut omissions)?;

        let topics = admin.list_all_topics().await?;
        let moving = unless_unavailable(admin.list_reassignments(None).await, &mut omissions)?;
        let has_reassignments = moving.is_some();
        let moving: HashMap<&TopicPartition, &Reassignment> =
            moving.iter().flatten().map(|reassignment| (&reassignment.partition, reassignment)).collect();

        let MinIsrs { by_topic: min_isr_by_topic, denial } =
            min_isrs(admin, topics.iter().map(|topic| &**topic)).await?;
        let has_all_min_isrs = denial.is_none();
        omissions.extend(denial);

        let mut partitions = Vec::new();
        for topic in &topics {
            for (index, view) in (0..).zip(&topic.partitions) {
                let id = TopicPartition::new(&*topic.name, index);
                let moving = moving.get(&id).copied();
                partitions.push(Partition::new(id, view, moving, min_isr_by_topic.get(&*topic.name).copied()));
            }
        }

        let topics = topics.len();
        let controller = match &quorum {
            Some(quorum) => Some(quorum.leader).filter(|leader| *leader >= 0),
            None if uses_zookeeper => cluster.controller,
            // With KRaft, the controller id in client metadata may be an arbitrary broker.
            None => health.controller(),
        };
        Ok(Status {
            id: cluster.id,
            controller,
            brokers,
            quorum,
            omissions,
            has_reassignments,
            has_all_min_isrs,
            partitions,
            topics,
            health,
        })
    }

    /// Waits until all brokers are active and all replicas are in sync, printing what it is waiting for whenever that
    /// changes.
    async fn wait_until_healthy(admin: &Admin) -> Result<Status, Failure> {
        let mut printed = String::new();
        loop {
            let status = Status::load(admin, admin.health().await?).await?;
            let outdated =
                status.health.brokers.iter().filter(|entry| entry.diagnostics().is_some_and(|facts| !facts.is_current));
            let outdated: Vec<NodeId> = outdated.map(|entry| entry.id).collect();
            let full_brokers = status.full_brokers();
            let is_unready = |id: &NodeId| outdated.contains(id) || full_brokers.contains(id);
            let unready_brokers = status.brokers.iter().filter(|entry| entry.is_fenced || is_unready(&entry.broker.id));
            let mut awaited: Vec<String> = unready_brokers.map(|entry| format!("broker {}", entry.broker.id)).collect();

            let lagging = status.count(|partition| partition.is_under_replicated || partition.view.leader.is_none());
            awaited.extend((lagging > 0).then(|| counted(lagging as u64, "partition", "partitions")));
            if awaited.is_empty() {
                return Ok(status);
            }

            if printed != awaited.join(", ") {
                printed = awaited.join(", ");
                eprintln!("strandline: waiting for {printed}");
            }
            admin.network().connector().clock.sleep(POLL_INTERVAL).await;
        }
    }

    fn full_brokers(&self) -> Vec<NodeId> {
        let problems = self.health.problems().into_iter();
        problems.filter(|problem| problem.cause == "disk-full").map(|problem| problem.node).collect()
    }

    /// Fails if full disks cause any partition to reject writes, or if every active broker is full.
    fn check_disk_space(&self) -> Result<(), Failure> {
        let full = self.full_brokers();
        let has_no_room =
            !full.is_empty() && self.brokers.iter().all(|entry| entry.is_fenced || full.contains(&entry.broker.id));
        let refusing = match self.count(|partition| partition.is_blocked_by_full_disks(&full)) {
            _ if has_no_room => "all brokers".to_owned(),
            0 => return Ok(()),
            count => counted(count as u64, "partition", "partitions"),
        };
        Err(format!("writes to {refusing} are refused, because disks are full").into())
    }

    fn count(&self, predicate: impl Fn(&Partition) -> bool) -> usize {
        self.partitions.iter().filter(|partition| predicate(partition)).count()
    }

    /// Returns each problem's label and the number of affected partitions, which is `None` if it could not be checked.
    fn problem_counts(&self) -> [(&'static str, Option<usize>); 5] {
        let checked = |count: usize| (count > 0 || self.has_all_min_isrs).then_some(count);
        [
            ("without leader", Some(self.count(|partition| partition.view.leader.is_none()))),
            ("under-replicated", Some(self.count(|partition| partition.is_under_replicated))),
            ("under min ISR", checked(self.count(Partition::is_under_min_isr))),
            ("at min ISR", checked(self.count(Partition::is_at_min_isr))),
            ("moving", self.has_reassignments.then(|| self.count(|partition| partition.is_moving))),
        ]
    }

    fn write(&self, output: &mut Output, as_json: bool) -> Result<(), Failure> {
        for error in &self.omissions {
            eprintln!("strandline: not shown: {error}");
        }

        let broker_columns = ["broker", "address", "rack", "state", "leads", "replicas", "in_sync"];
        let quorum_columns = ["node", "part", "directory", "log_end_offset", "lag"];
        let partition_columns = ["topic", "partition", "leader", "replicas", "isr", "min_isr", "trouble"];
        if as_json {
            let json_key = |word: &str| word.to_lowercase().replace([' ', '-'], "_");
            let counts = self.problem_counts().into_iter().map(|(word, count)| (json_key(word), json!(count)));
            let status = json!({
                "cluster": self.id,
                "controller": self.controller,
                "topics": self.topics,
                "partitions": self.partitions.len(),
                "counts": counts.collect::<serde_json::Map<_, _>>(),
                "brokers": to_json_objects(&broker_columns, self.broker_rows()),
                "quorum": self.quorum.as_ref().map(|quorum| to_json_objects(&quorum_columns, Status::quorum_rows(quorum))),
                "troubles": to_json_objects(&partition_columns, self.partitions.iter().filter_map(problem_row).collect()),
                "health": to_json_objects(&health::COLUMNS, health::rows(&self.health)),
                "problems": health::problems(&self.health),
            });
            writeln!(output, "{status}")?;
            return Ok(());
        }

        let id = self.id.as_deref().unwrap_or("without id");
        let no_controller = if self.quorum.is_some() { "no controller" } else { "controller unknown" };
        let controller = self.controller.map_or(no_controller.to_owned(), |id| format!("controller {id}"));
        let brokers = counted(self.brokers.len() as u64, "broker", "brokers");
        writeln!(output, "Cluster {id}: {brokers}, {controller}")?;
        write_table(output, &broker_columns, self.broker_rows())?;

        if let Some(quorum) = &self.quorum {
            let voters = counted(quorum.voters.len() as u64, "voter", "voters");
            let observers = counted(quorum.observers.len() as u64, "observer", "observers");
            writeln!(output, "\nQuorum of {voters} and {observers}, epoch {}", quorum.epoch)?;
            write_table(output, &quorum_columns, Status::quorum_rows(quorum))?;
        }

        health::write(&self.health, output)?;
        let partitions = counted(self.partitions.len() as u64, "partition", "partitions");
        let topics = counted(self.topics as u64, "topic", "topics");
        let counts = self
            .problem_counts()
            .into_iter()
            .filter_map(|(word, count)| Some((word, count.filter(|count| *count > 0)?)));
        let mut counts: Vec<String> = counts.map(|(word, count)| format!("{count} {word}")).collect();
        if self.health.problems().iter().any(|problem| problem.cause == "log-lost") {
            counts.push("data loss reported above".to_owned());
        }
        let summary = if counts.is_empty() { "all in sync".to_owned() } else { counts.join(", ") };
        writeln!(output, "\n{partitions} of {topics}: {summary}")?;

        let unhealthy_rows = self.problem_rows();
        if !unhealthy_rows.is_empty() {
            write_table(output, &partition_columns, unhealthy_rows)?;
        }
        Ok(())
    }

    fn broker_rows(&self) -> Vec<Vec<Value>> {
        let row = |described: &DescribedBroker| {
            let broker = &described.broker;
            let id = broker.id;
            vec![
                json!(id),
                json!(HostPort::new(&broker.host, broker.port).to_string()),
                json!(broker.rack),
                json!(if described.is_fenced { "fenced" } else { "active" }),
                json!(self.count(|partition| partition.view.leader == Some(id))),
                json!(self.count(|partition| partition.view.replicas.contains(&id))),
                json!(self.count(|partition| partition.view.isr.contains(&id))),
            ]
        };
        self.brokers.iter().map(row).collect()
    }

    /// Returns the rows of controllers and observers, with their lag behind the leader.
    fn quorum_rows(quorum: &QuorumDescription) -> Vec<Vec<Value>> {
        let leader_end =
            quorum.voters.iter().find(|replica| replica.id == quorum.leader).and_then(|leader| leader.log_end_offset);
        let row = |replica: &QuorumReplica, role: &str| {
            let role = if replica.id == quorum.leader { "leader" } else { role };
            let lag = leader_end
                .zip(replica.log_end_offset)
                .map(|(leader_end, replica_end)| (leader_end - replica_end).max(0));
            vec![
                json!(replica.id),
                json!(role),
                json!(replica.directory_id.to_string()),
                json!(replica.log_end_offset),
                json!(lag),
            ]
        };

        let voters = quorum.voters.iter().map(|replica| row(replica, "voter"));
        voters.chain(quorum.observers.iter().map(|replica| row(replica, "observer"))).collect()
    }

    /// Returns one row per unhealthy partition. An internal topic's partitions share a row if they have the same
    /// problems.
    fn problem_rows(&self) -> Vec<Vec<Value>> {
        let mut rows = Vec::new();
        let mut internal: BTreeMap<(&str, Vec<&str>), Vec<&Partition>> = BTreeMap::new();
        for partition in &self.partitions {
            if is_internal(&partition.id.topic) {
                internal.entry((&partition.id.topic, partition.problem_labels())).or_default().push(partition);
            } else {
                rows.extend(problem_row(partition));
            }
        }

        for ((topic, labels), partitions) in internal.into_iter().filter(|((_, labels), _)| !labels.is_empty()) {
            match partitions[..] {
                [only] => rows.extend(problem_row(only)),
                _ => {
                    let count = format!("{} of them", partitions.len());
                    let min_isr = partitions[0].min_isr;
                    rows.push(vec![
                        json!(topic),
                        json!(count),
                        Value::Null,
                        Value::Null,
                        Value::Null,
                        json!(min_isr),
                        json!(labels),
                    ]);
                }
            }
        }
        rows
    }
}

/// Converts a denied or unsupported request to `None`, and records the error in `omissions`.
fn unless_unavailable<T>(
    result: Result<T, ClientError>,
    omissions: &mut Vec<ClientError>,
) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.is_unavailable() => {
            omissions.push(error);
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns the row of a partition, if it has a problem.
fn problem_row(partition: &Partition) -> Option<Vec<Value>> {
    let Partition { id, view, min_isr, .. } = partition;
    let troubles = partition.problem_labels();
    if troubles.is_empty() {
        return None;
    }
    let mut row = vec![json!(id.topic), json!(id.partition), json!(view.leader), json!(view.replicas), json!(view.isr)];
    row.extend([json!(min_isr), json!(troubles)]);
    Some(row)
}

/// Returns rows as JSON objects.
pub(super) fn to_json_objects(columns: &[&str], rows: Vec<Vec<Value>>) -> Vec<Value> {
    rows.into_iter().map(|row| columns.iter().map(|name| (*name).to_owned()).zip(row).collect()).collect()
}

pub(super) fn write_table(output: &mut Output, columns: &[&str], rows: Vec<Vec<Value>>) -> Result<(), Failure> {
    let mut table = Table::new(columns);
    rows.into_iter().for_each(|row| table.row(row));
    table.write_text(output)
}

/// The `min.insync.replicas` of the replicated topics.
struct MinIsrs {
    by_topic: BTreeMap<String, usize>,
    /// The first authorization or unsupported-request error.
    denial: Option<ClientError>,
}

async fn min_isrs<'a>(
    admin: &Admin,
    topics: impl Iterator<Item = &'a CachedTopicMetadata>,
) -> Result<MinIsrs, Failure> {
    // An unreplicated topic has no followers that could fall out of sync.
    let replicated = topics.filter(|topic| topic.partitions.iter().any(|partition| partition.replicas.len() > 1));
    let resources: Vec<ConfigResource> =
        replicated.map(|topic| ConfigResource::Topic(topic.name.to_string())).collect();

    let mut min_isr_by_topic = BTreeMap::new();
    let mut denials = Vec::new();
    for (resource, configs) in admin.describe_configs(&resources).await? {
        // Skip topics whose configs are unavailable, such as a topic that was just deleted.
        let (ConfigResource::Topic(name), Ok(Some(configs))) = (resource, unless_unavailable(configs, &mut denials))
        else {
            continue;
        };
        let min = configs.into_iter().find(|config| config.name == "min.insync.replicas");
        if let Some(min) = min.and_then(|min| min.value?.parse().ok()) {
            min_isr_by_topic.insert(name, min);
        }
    }
    Ok(MinIsrs { by_topic: min_isr_by_topic, denial: denials.into_iter().next() })
}
