//! `strandline format`: prepares a cluster node's data directory before the node's first start.
//!
//! A standalone broker formats its directory automatically, but multiple nodes must first agree on the cluster id and
//! the voters. This command sets both on each node, with the same options and messages as Kafka's `kafka-storage.sh
//! format`.
//!
//! ```text
//! --standalone               this node is the first and only voter
//! --initial-controllers ...  the initial voters, identical on every node; also sets each voter's directory id
//! --no-initial-controllers   the node finds the voters through controller.quorum.bootstrap.servers
//! ```
//! Crash: `meta.properties` is written last, and a directory without it counts as unformatted.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use strandline_cluster::BrokerSettings;
use strandline_common::address::HostPort;
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, Uuid};
use strandline_common::random;
use strandline_config::{ConfigValues, broker as key, listener, rules};
use strandline_controller::{self as controller, QuorumNode};
use strandline_log::dir::create_data_dir;
use strandline_log::fs::RealFs;
use strandline_log::meta_properties::MetaProperties;
use strandline_metadata::MetadataRecord;
use strandline_metadata::plan::credential_record;
use strandline_security::Secret;
use strandline_security::sasl::scram::{MIN_ITERATIONS, ScramHashAlgorithm, StoredScramCredential};

use super::Failure;

/// Kafka's name for the initial `metadata.version` of a new cluster.
const METADATA_VERSION: &str = "4.3-IV0";

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline format -t MkU3OEVBNTcwNTJENDM2Qg --standalone -c server.properties")]
pub(super) struct Format {
    /// Kafka server.properties file that sets the node ID and data directory
    file: Option<PathBuf>,
    /// Alternative to the FILE argument, for compatibility with kafka-storage.sh
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Broker config that overrides the properties file (may be repeated)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<Secret>,
    /// Data directory (log.dirs)
    #[arg(long, value_name = "DIR", value_parser = super::local_path())]
    data_dir: Option<PathBuf>,
    /// Cluster ID, which must be the same on every node [default: generate and print a new ID]
    #[arg(short = 't', long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Make this controller the only voter of a new cluster
    #[arg(short, long)]
    standalone: bool,
    /// Initial voters of a new cluster, as a comma-separated list of id@host:port:directory. Must be the same on every
    /// node
    #[arg(short = 'I', long, value_name = "VOTERS", conflicts_with = "standalone")]
    initial_controllers: Option<String>,
    /// Discover the voters through controller.quorum.bootstrap.servers
    #[arg(short = 'N', long, conflicts_with_all = ["standalone", "initial_controllers"])]
    no_initial_controllers: bool,
    /// Create an initial user: SCRAM-SHA-256=[name=alice,password=...]. Also accepts SCRAM-SHA-512 and iterations=8192
    /// (may be repeated)
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<Secret>,
    /// Do nothing if the data directory is already formatted
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
}

impl Format {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut settings = match self.file.as_ref().or(self.config.as_ref()) {
            Some(file) => BrokerSettings::from_properties(file)?,
            None => BrokerSettings::new(),
        };
        for pair in &self.overrides {
            let (key, value) = super::connect::parse_key_value("--override", pair.reveal())?;
            settings.set(key, &value);
        }
        match (&self.data_dir, settings.is_set("log.dirs") || settings.is_set("log.dir")) {
            (Some(dir), _) => settings.set("log.dirs", &dir.display().to_string()),
            (None, false) => settings.set("log.dirs", "strandline-data"),
            (None, true) => {}
        }

        let values = settings.values()?;
        rules::data_dirs(&values).iter().try_for_each(|dir| rules::check_local_dir("log.dirs", Path::new(dir)))?;
        let node_id = rules::node_id(&values);
        let voters = self.voters(&values)?;

        let users = self.add_scram.iter().map(|text| scram_user(text.reveal())).collect::<Result<Vec<_>, _>>()?;
        if !users.is_empty() && voters.is_none() {
            let message =
                "--add-scram needs --standalone or --initial-controllers: the first voters store the passwords";
            return Err(Failure::Message(message.to_owned()));
        }

        let fs = RealFs::shared();
        let cluster_id = self.cluster_id.clone().unwrap_or_else(|| Uuid::random().to_string());
        for dir in rules::data_dirs(&values) {
            let root = Path::new(&dir);
            if let Some(meta) = MetaProperties::read(fs.as_ref(), root)? {
                self.check_formatted(&dir, &meta, node_id)?;
                println!("All of the log directories are already formatted.");
                continue;
            }

            if self.cluster_id.is_none() {
                println!("The cluster id is {cluster_id}: format its other nodes with --cluster-id {cluster_id}.");
            }
            let own_voter = voters.iter().flatten().find(|voter| voter.id == node_id);
            let kind = match (&voters, own_voter) {
                (None, _) => "metadata directory",
                (Some(_), None) => "dynamic metadata directory",
                (Some(_), Some(_)) => "dynamic metadata voter directory",
            };
            println!("Formatting {kind} {dir} with metadata.version {METADATA_VERSION}.");

            create_data_dir(fs.as_ref(), root).map_err(|error| format!("{dir}: {error}"))?;
            if let Some(voters) = &voters {
                controller::format_dir(fs.as_ref(), root, voters, &users, SystemClock::shared().now())?;
            }
            // `meta.properties` marks the directory as formatted, so it is written last.
            let directory_id = own_voter.map_or_else(Uuid::random, |voter| voter.directory_id);
            MetaProperties { cluster_id: cluster_id.clone(), node_id, directory_id }.write(fs.as_ref(), root)?;
        }
        Ok(())
    }

    /// Accepts an already formatted directory only if it belongs to this node and `--ignore-formatted` is set.
    fn check_formatted(&self, dir: &str, meta: &MetaProperties, node_id: NodeId) -> Result<(), Failure> {
        let mismatch = |key: &str, expected: &str, read: &str| {
            Err(Failure::Message(format!(
                "Invalid {key} in: {dir}/meta.properties. Expected {expected}, but read {read}"
            )))
        };

        if let Some(expected_id) = self.cluster_id.as_ref().filter(|expected_id| **expected_id != meta.cluster_id) {
            return mismatch("cluster.id", expected_id, &meta.cluster_id);
        }
        if meta.node_id != node_id {
            return mismatch("node.id", &node_id.to_string(), &meta.node_id.to_string());
        }
        if !self.ignore_formatted {
            let message = format!(
                "Log directory {dir} is already formatted. Use --ignore-formatted to ignore this directory and format the others."
            );
            return Err(Failure::Message(message));
        }
        Ok(())
    }

    /// Returns the initial voters to store in the data directory, if any.
    fn voters(&self, values: &ConfigValues) -> Result<Option<Vec<QuorumNode>>, Failure> {
        let has_static_voters = !values.get(key::CONTROLLER_QUORUM_VOTERS).is_empty();
        if has_static_voters && (self.standalone || self.initial_controllers.is_some()) {
            let message = "You cannot specify controller.quorum.voters and format the node with --initial-controllers or \
                            --standalone. If you want to use dynamic quorum, please remove controller.quorum.voters and \
                            specify controller.quorum.bootstrap.servers instead.";
            return Err(Failure::Message(message.to_owned()));
        }

        let is_controller = listener::has_role(values, "controller");
        if self.standalone {
            if !is_controller {
                return Err(Failure::Message("You can only use --standalone on a controller.".to_owned()));
            }
            return Ok(Some(vec![local_voter(values)?]));
        }
        if let Some(text) = &self.initial_controllers {
            return Ok(Some(initial_controllers(text)?));
        }

        // Without bootstrap servers, this node is standalone and creates its own cluster at startup.
        let has_servers = !values.get(key::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS).is_empty();
        if is_controller && has_servers && !has_static_voters && !self.no_initial_controllers {
            let message = "Because controller.quorum.voters is not set on this controller, you must specify one of the \
                            following: --standalone, --initial-controllers, or --no-initial-controllers.";
            return Err(Failure::Message(message.to_owned()));
        }
        Ok(None)
    }
}

/// Returns this node as a voter, with a new log directory id.
fn local_voter(values: &ConfigValues) -> Result<QuorumNode, Failure> {
    let listeners = listener::bound(values, listener::ListenerRole::Controller)?;
    let first = listeners.first().ok_or(
        "No controller listeners found: listeners must include a listener named in controller.listener.names"
            .to_owned(),
    )?;

    let endpoint = &first.endpoint;
    let HostPort { host, port } = listener::advertised_controller(values, &endpoint.host, endpoint.port)?;
    let host = if host.is_empty() { "localhost".to_owned() } else { host };
    Ok(QuorumNode { id: rules::node_id(values), directory_id: Uuid::random(), host, port })
}

/// Parses `MECHANISM=[name=USER,password=PASSWORD]`. Also accepts Kafka's other options: `salt` and `saltedpassword`
/// (both base64), and `iterations`.
pub(super) fn scram_user(text: &str) -> Result<MetadataRecord, Failure> {
    let invalid = |problem: &str| {
        let example = "SCRAM-SHA-256=[name=alice,password=alice-secret]";
        // Do not echo the argument, because it contains a password.
        Failure::Message(format!("--add-scram: {problem}, as in {example}"))
    };

    let (mechanism, options) = text.split_once('=').ok_or_else(|| invalid("it must be MECHANISM=[name=...]"))?;
    let (hash, mechanism_id) = match mechanism {
        "SCRAM-SHA-256" => (ScramHashAlgorithm::Sha256, 1),
        "SCRAM-SHA-512" => (ScramHashAlgorithm::Sha512, 2),
        _ => return Err(invalid("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512")),
    };

    let options = options.strip_prefix('[').and_then(|options| options.strip_suffix(']'));
    let options = options.ok_or_else(|| invalid("the options must be in brackets"))?;
    let option = |wanted: &str| {
        let mut pairs = options.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| name.trim() == wanted).map(|(_, value)| value.trim_matches('"').to_owned())
    };
    let bytes = |name: &str| {
        let decode =
            |text: String| BASE64.decode(text).map_err(|_| invalid("salt and saltedpassword must be in base64"));
        option(name).map(decode).transpose()
    };

    let name = option("name").filter(|name| !name.is_empty()).ok_or_else(|| invalid("the options must have a name"))?;
    let iterations = option("iterations").map_or(Some(MIN_ITERATIONS), |text| text.parse().ok());
    let iterations = iterations.filter(|count| (MIN_ITERATIONS..=16_384).contains(count)).and_then(NonZeroU32::new);
    let iterations = iterations.ok_or_else(|| invalid("iterations must be from 4096 to 16384"))?;

    let salt = bytes("salt")?.unwrap_or_else(|| random::bytes::<20>().to_vec());
    let salted = match (option("password"), bytes("saltedpassword")?) {
        (Some(password), None) => hash.salted(&Secret::new(password), &salt, iterations),
        (None, Some(salted)) => salted,
        _ => return Err(invalid("the options must have either password or saltedpassword")),
    };
    let credential = StoredScramCredential::of_salted(hash, &salted, salt, iterations.get());
    Ok(credential_record(&name, mechanism_id, &credential))
}

/// Parses a comma-separated list of `id@host:port:directory`.
fn initial_controllers(text: &str) -> Result<Vec<QuorumNode>, Failure> {
    let mut ids = BTreeSet::new();
    let mut voters = Vec::new();
    for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let invalid = || {
            let example = "0@example.com:8082:JEXY6aqzQY-32P5TStzaFg";
            Failure::Message(format!(
                "--initial-controllers {entry}: it must be id@host:port:directory, as in {example}"
            ))
        };

        let (id, rest) = entry.split_once('@').ok_or_else(invalid)?;
        let (address, directory) = rest.rsplit_once(':').ok_or_else(invalid)?;
        let HostPort { host, port } = HostPort::parse(address).ok_or_else(invalid)?;
        let id: NodeId = id.parse().ok().filter(|id| *id >= 0).ok_or_else(invalid)?;
        let directory_id: Uuid = directory.parse().map_err(|_| invalid())?;

        if !ids.insert(id) {
            return Err(Failure::Message(format!("Node id {id} was specified more than once.")));
        }
        voters.push(QuorumNode { id, directory_id, host, port });
    }

    if voters.is_empty() {
        let message = "--initial-controllers is empty: it must have at least one controller";
        return Err(Failure::Message(message.to_owned()));
    }
    Ok(voters)
}
