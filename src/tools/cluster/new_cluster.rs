//! Generates the files of a new cluster with TLS, users and access control (`strandline init`).
//!
//! ```text
//! ca.pem, ca.key                 the CA that signs the certificates of all nodes
//! admin.properties               the client config for admin; each additional user gets a similar file
//! node-1/server.properties       the settings of a node
//! node-1/keystore.pem, ca.pem    the node's certificate and key, and the CA
//! node-1/data                    the node's data directory, formatted with the initial voters and users
//! ```
//! Brokers and clients authenticate with SCRAM. Controllers use PLAIN, because SCRAM credentials are stored in the
//! metadata log, which a controller can read only after it has joined the quorum.

use std::num::NonZeroU32;
use std::path::Path;

use strandline_common::ids::{NodeId, Timestamp, Uuid};
use strandline_common::random;
use strandline_controller::{self as controller, QuorumNode};
use strandline_log::dir::create_data_dir;
use strandline_log::fs::FileSystem;
use strandline_log::meta_properties::MetaProperties;
use strandline_metadata::MetadataRecord;
use strandline_metadata::plan::credential_record;
use strandline_security::Secret;
use strandline_security::sasl::scram::{MIN_ITERATIONS, ScramHashAlgorithm, StoredScramCredential};

use super::ca::{self, CertificateAuthority, IssuedCertificate, Validity, subject_alt_names};

/// The user that brokers authenticate as.
const BROKER: &str = "broker";
/// The super user for administration.
const ADMIN: &str = "admin";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

/// `strandline init` cannot create or change a cluster's files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InitError(pub String);

impl From<String> for InitError {
    fn from(message: String) -> InitError {
        InitError(message)
    }
}

/// The generated files and credentials of a new cluster.
#[derive(Debug)]
pub struct NewCluster {
    /// The cluster's nodes.
    pub nodes: Vec<NewNode>,
    /// The cluster-wide files, such as the CA and the client configs.
    pub files: Vec<NewFile>,
    /// The earliest certificate expiry date.
    pub valid_until: String,
    cluster_id: String,
    /// The SCRAM credential records of the initial users.
    records: Vec<MetadataRecord>,
}

/// A node of a [`NewCluster`].
#[derive(Debug)]
pub struct NewNode {
    /// The node's directory, relative to the cluster's directory.
    pub dir: String,
    /// The files to write to that directory.
    pub files: Vec<NewFile>,
    voter: QuorumNode,
}

/// A file to write.
#[derive(Debug)]
pub struct NewFile {
    /// The file name, without a directory.
    pub name: String,
    /// The file's contents.
    pub text: String,
    /// Whether the file contains a password or a private key, and must be readable only by its owner.
    pub is_secret: bool,
}

impl NewFile {
    pub(super) fn open(name: impl Into<String>, text: &str) -> NewFile {
        NewFile { name: name.into(), text: text.to_owned(), is_secret: false }
    }

    pub(super) fn secret(name: impl Into<String>, text: String) -> NewFile {
        NewFile { name: name.into(), text, is_secret: true }
    }
}

/// A node's host and client port. The controller listener uses `port + 1`.
struct NodeAddress {
    host: String,
    port: u16,
}

impl NewCluster {
    /// Generates a cluster with one node per entry of `hosts`. Nodes that share a host get consecutive port pairs.
    /// `target` is the parent of the node directories.
    ///
    /// # Errors
    /// Returns a message if a host, a port or a user is invalid.
    pub fn new(
        hosts: &[String],
        port: u16,
        users: &[String],
        target: &Path,
        now: Timestamp,
        days: u32,
    ) -> Result<NewCluster, InitError> {
        let target = target.to_str().ok_or_else(|| InitError("the directory path is not valid UTF-8".to_owned()))?;
        let validity = Validity::days(now, days);
        let authority = CertificateAuthority::new(ca::NAME, Some(validity.for_authority()))?;

        let mut addresses: Vec<NodeAddress> = Vec::new();
        for host in hosts {
            // A node uses `port` for clients and `port + 1` for controllers.
            let nodes_on_host = addresses.iter().filter(|address| address.host == *host).count();
            let next_port = u16::try_from(2 * nodes_on_host).ok().and_then(|offset| port.checked_add(offset));
            let port = next_port
                .filter(|port| *port < u16::MAX)
                .ok_or_else(|| InitError("the ports are too high: choose a lower --port".to_owned()))?;
            addresses.push(NodeAddress { host: host.clone(), port });
        }

        let mut passwords = Vec::new();
        for user in [BROKER, ADMIN].into_iter().chain(users.iter().map(String::as_str)) {
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '@');
            if user.is_empty() || !user.chars().all(is_name_char) {
                return Err(InitError(format!("user {user:?}: a name may contain only letters, digits and _ - . @")));
            }
            if passwords.iter().any(|(known, _)| known == user) {
                return Err(InitError(format!("user {user} already exists: {BROKER} and {ADMIN} are always created")));
            }
            passwords.push((user.to_owned(), Secret::new(format!("{:032x}", random::value::<u128>()))));
        }

        let join = |port: fn(&NodeAddress) -> u16| {
            let endpoints =
                addresses.iter().map(|address| format!("{}:{}", bracket_ipv6(&address.host), port(address)));
            endpoints.collect::<Vec<_>>().join(",")
        };
        let clients = join(|address| address.port);
        let controllers = join(|address| address.port + 1);

        let mut nodes = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let id = NodeId::try_from(index + 1).unwrap_or(NodeId::MAX);
            let dir = format!("node-{id}");
            let IssuedCertificate { certificate, key } =
                authority.issue_certificate(&dir, subject_alt_names(&address.host), Some(validity.for_node(id)))?;

            // Backslashes must be escaped in a properties file.
            let path = format!("{target}/{dir}").replace('\\', r"\\");
            let settings = settings(id, addresses.len(), address, &path, &controllers, &passwords[0].1);
            let files = vec![
                NewFile::secret("server.properties", settings),
                NewFile::secret("keystore.pem", format!("{certificate}{key}")),
                NewFile::open("ca.pem", &authority.certificate),
            ];
            let voter =
                QuorumNode { id, directory_id: Uuid::random(), host: address.host.clone(), port: address.port + 1 };
            nodes.push(NewNode { dir, files, voter });
        }

        let mut files = vec![NewFile::open("ca.pem", &authority.certificate), NewFile::secret("ca.key", authority.key)];
        // The first user is the brokers' own, which needs no client properties file.
        for (user, password) in &passwords[1..] {
            let text = client(&clients, user, password, &authority.certificate);
            files.push(NewFile::secret(format!("{user}.properties"), text));
        }

        let cluster_id = Uuid::random().to_string();
        let records = passwords.iter().flat_map(|(user, password)| credentials(user, password)).collect();
        Ok(NewCluster { nodes, files, valid_until: validity.last_day(), cluster_id, records })
    }

    /// Formats the `data` directory under `node_dir`.
    ///
    /// # Errors
    /// File system errors.
    pub fn format(
        &self,
        node: &NewNode,
        node_dir: &Path,
        fs: &dyn FileSystem,
        now: Timestamp,
    ) -> Result<(), InitError> {
        let voters: Vec<QuorumNode> = self.nodes.iter().map(|node| node.voter.clone()).collect();
        let root = node_dir.join("data");
        create_data_dir(fs, &root).map_err(|error| format!("{}: {error}", root.display()))?;
        controller::format_dir(fs, &root, &voters, &self.records, now).map_err(|error| error.to_string())?;

        let meta = MetaProperties {
            cluster_id: self.cluster_id.clone(),
            node_id: node.voter.id,
            directory_id: node.voter.directory_id,
        };
        meta.write(fs, &root).map_err(|error| InitError(error.to_string()))
    }
}

/// Returns a user's SCRAM credential records, one per mechanism.
fn credentials(user: &str, password: &Secret) -> impl Iterator<Item = MetadataRecord> {
    let iterations = NonZeroU32::new(MIN_ITERATIONS).unwrap_or(NonZeroU32::MIN);
    [(ScramHashAlgorithm::Sha256, 1), (ScramHashAlgorithm::Sha512, 2)].into_iter().map(move |(hash, code)| {
        let salt = random::bytes::<20>().to_vec();
        let salted = hash.salted(password, &salt, iterations);
        credential_record(user, code, &StoredScramCredential::of_salted(hash, &salted, salt, iterations.get()))
    })
}

/// Wraps an IPv6 address in brackets, so that a port can follow it.
pub(super) fn bracket_ipv6(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn settings(
    id: NodeId,
    count: usize,
    address: &NodeAddress,
    path: &str,
    controllers: &str,
    password: &Secret,
) -> String {
    let host = bracket_ipv6(&address.host);
    let client = address.port;
    let controller = address.port + 1;
    let password = password.reveal();

    format!(
        "# Node {id} of {count}. All keys are Kafka's.
process.roles=broker,controller
node.id={id}
log.dirs={path}/data
controller.quorum.bootstrap.servers={controllers}

# Clients and brokers log in by SCRAM, and controllers by PLAIN: they read the passwords of SCRAM from the log that they
# must first join.
listeners=SASL_SSL://{host}:{client},CONTROLLER://{host}:{controller}
controller.listener.names=CONTROLLER
listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL
inter.broker.listener.name=SASL_SSL
sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
sasl.mechanism.controller.protocol=PLAIN
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={SCRAM} required;
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={SCRAM} required \\
  username=\"{BROKER}\" password=\"{password}\";
listener.name.controller.sasl.enabled.mechanisms=PLAIN
listener.name.controller.plain.sasl.jaas.config={PLAIN} required \\
  username=\"{BROKER}\" password=\"{password}\" user_{BROKER}=\"{password}\";

# The certificate of this node with its key, and the CA that signed those of all nodes. A changed file is read again.
ssl.keystore.type=PEM
ssl.keystore.location={path}/keystore.pem
ssl.truststore.type=PEM
ssl.truststore.location={path}/ca.pem

# Users may do what ACLs allow, and these may do everything.
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{BROKER};User:{ADMIN}
"
    )
}

/// Formats PEM certificates as a property value, using line continuations.
pub(super) fn as_value(certificates: &str) -> String {
    certificates.trim().lines().map(str::trim).collect::<Vec<_>>().join(" \\\n  ")
}

fn client(servers: &str, user: &str, password: &Secret, authority: &str) -> String {
    let password = password.reveal();
    let authority = as_value(authority);
    format!(
        "# The settings of {user}, for this package and for Kafka's own tools and clients.
bootstrap.servers={servers}
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={SCRAM} required \\
  username=\"{user}\" password=\"{password}\";
ssl.truststore.type=PEM
ssl.truststore.certificates={authority}
"
    )
}

#[cfg(test)]
mod tests {
    use strandline_config::adopt::{ClientSettingOrigin, adopt};
    use strandline_config::{ConfigScope, ConfigValues, broker, properties};

    use super::*;

    fn cluster(hosts: &[&str], users: &[&str]) -> Result<NewCluster, InitError> {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        NewCluster::new(&owned(hosts), 9092, &owned(users), Path::new("/srv"), 1_700_000_000_000, 365)
    }

    #[test]
    fn each_node_has_valid_settings_and_ports_of_its_own() {
        let cluster = cluster(&["localhost", "localhost", "a.example"], &[]).unwrap();
        let mut listeners = Vec::new();
        for node in &cluster.nodes {
            let pairs = properties::parse(&node.files[0].text).unwrap();
            let (values, notices) = ConfigValues::broker(pairs).unwrap();
            assert!(notices.is_empty(), "{notices:?}");
            listeners.push(values.get(broker::LISTENERS)[0].clone());
        }
        assert_eq!(listeners, ["SASL_SSL://localhost:9092", "SASL_SSL://localhost:9094", "SASL_SSL://a.example:9092"]);
        assert_eq!(cluster.valid_until, "2024-11-13");
    }

    #[test]
    fn each_user_has_valid_settings() {
        let cluster = cluster(&["::1"], &["alice"]).unwrap();
        let names: Vec<&str> = cluster.files.iter().map(|file| file.name.as_str()).collect();
        assert_eq!(names, ["ca.pem", "ca.key", "admin.properties", "alice.properties"]);
        let pairs = properties::parse(&cluster.files[3].text).unwrap();
        let adopted = adopt(ConfigScope::Admin, ClientSettingOrigin::Shared, pairs).unwrap();
        assert!(adopted.notices.is_empty() && adopted.pairs.contains(&("bootstrap.servers", "[::1]:9092".to_owned())));
        assert!(cluster.files.iter().all(|file| file.is_secret != (file.name == "ca.pem")));
    }

    #[test]
    fn new_rejects_invalid_users_and_ports() {
        for users in [&["a b"][..], &["admin"], &["a", "a"]] {
            assert!(cluster(&["localhost"], users).is_err(), "{users:?}");
        }
        let high = NewCluster::new(&["a".to_owned()], u16::MAX, &[], Path::new("/srv"), 0, 1).map_err(|error| error.0);
        assert!(high.unwrap_err().contains("--port"));
    }
}
