//! Changes to the files that `strandline init` has written: a further node, new certificates, a new CA.
//!
//! Each change returns the files to write, by their paths in the cluster's folder. The operator copies them to the hosts.
//!
//! ```text
//! a new CA   1. ca.key is replaced, and every ca.pem and client trusts both CAs    2. the certificates are renewed
//!            3. the old CA is dropped. Each step must have reached all hosts and clients before the next one
//! ```

use std::path::Path;

use strandline_common::datetime;
use strandline_common::ids::{NodeId, Timestamp, Uuid};
use strandline_config::listener::{self, ListenerRole};
use strandline_config::{broker as key, rules};
use strandline_log::fs::{FileSystem, read_file};
use strandline_log::meta_properties::{self, MetaProperties};
use strandline_security::expiry::CertificateSummary;

use super::BrokerSettings;
use super::ca::{self, CertificateAuthority, Validity, names_of};
use super::new_cluster::{NewFile, as_value, bracketed};

/// The size limit of a file that is read.
const MAX_LEN: usize = 1 << 20;
/// The end of a certificate in PEM.
const END: &str = "-----END CERTIFICATE-----";
/// The key with the CAs in the settings of a client.
const TRUSTED: &str = "ssl.truststore.certificates";

/// The folder of a cluster that `strandline init` has written.
#[derive(Debug)]
pub struct WrittenCluster<'a> {
    fs: &'a dyn FileSystem,
    folder: &'a Path,
    /// Its nodes, by id; at least one.
    nodes: Vec<WrittenNode>,
    /// The names of the files with the settings of clients.
    clients: Vec<String>,
}

#[derive(Debug)]
struct WrittenNode {
    id: NodeId,
    /// The hosts by which others reach it, without repetitions.
    hosts: Vec<String>,
    /// The addresses of its listeners.
    addresses: Vec<(String, u16)>,
    data_dir: String,
}

/// A node that is added.
#[derive(Debug)]
pub struct AddedNode {
    /// Its id.
    pub id: NodeId,
    /// The path of its folder on its host.
    pub path: String,
    /// Its files.
    pub files: Vec<NewFile>,
}

impl<'a> WrittenCluster<'a> {
    /// Reads the settings of the nodes in a folder.
    ///
    /// # Errors
    /// A sentence about a file.
    pub fn read(fs: &'a dyn FileSystem, folder: &'a Path) -> Result<WrittenCluster<'a>, String> {
        let mut cluster = WrittenCluster { fs, folder, nodes: Vec::new(), clients: Vec::new() };
        for entry in fs.list(folder).map_err(|cause| format!("{}: {cause}", folder.display()))? {
            match entry.name.strip_prefix("node-").and_then(|id| id.parse().ok()).filter(|_| entry.is_dir) {
                Some(id) => {
                    cluster.nodes.push(WrittenNode::read(id, &folder.join(&entry.name).join("server.properties"))?)
                }
                None if entry.name.ends_with(".properties") => cluster.clients.push(entry.name),
                None => {}
            }
        }
        if cluster.nodes.is_empty() {
            return Err(format!(
                "{} contains no node directory such as node-1: specify a directory created by strandline init",
                folder.display()
            ));
        }
        cluster.nodes.sort_by_key(|node| node.id);
        cluster.clients.sort();
        Ok(cluster)
    }

    /// Returns a node on `host` with the settings of the first node, and the first two free ports from `port` on. It has no
    /// vote yet.
    ///
    /// # Errors
    /// A sentence about a file or the port.
    pub fn add(&self, host: &str, port: u16, (now, days): (Timestamp, u32)) -> Result<AddedNode, String> {
        let (first, id) = (&self.nodes[0], self.nodes.iter().map(|node| node.id).max().unwrap_or(0).saturating_add(1));
        let is_used = |port| self.nodes.iter().any(|node| node.addresses.contains(&(host.to_owned(), port)));
        let port = (port..u16::MAX).step_by(2).find(|port| !is_used(*port) && !is_used(port + 1));
        let port = port.ok_or("the ports are too high: choose a lower --port")?;
        let (old, new, address) = (format!("node-{}/", first.id), format!("node-{id}/"), bracketed(host));
        let mut settings = String::new();
        for line in self.text(&format!("{old}server.properties"))?.lines() {
            settings += &match line.split_once('=').map_or(line, |(name, _)| name.trim()) {
                "node.id" => format!("node.id={id}"),
                "listeners" => format!("listeners=SASL_SSL://{address}:{port},CONTROLLER://{address}:{}", port + 1),
                // These describe the host of the other node.
                "advertised.listeners" | "broker.rack" => continue,
                _ if line.starts_with("# Node ") => format!("# Node {id}. All keys are Kafka's."),
                _ => line.replace(&old, &new),
            };
            settings.push('\n');
        }
        let meta = MetaProperties { cluster_id: self.cluster_id()?, node_id: id, directory_id: Uuid::random() };
        let (authority, _) = self.authority()?;
        let (certificate, key) =
            authority.certify(&format!("node-{id}"), names_of(host), Some(Validity::days(now, days).of_node(id)))?;
        let files = vec![
            NewFile::secret(format!("{new}keystore.pem"), format!("{certificate}{key}")),
            NewFile::open(format!("{new}ca.pem"), &authority.certificate),
            NewFile::open(format!("{new}data/{}", meta_properties::FILE), &meta.encode()),
            NewFile::secret(format!("{new}server.properties"), settings),
        ];
        Ok(AddedNode { id, path: first.data_dir.replace(&old, &new).trim_end_matches("/data").to_owned(), files })
    }

    /// Returns a new key and certificate for each node, and the day on which the first of them or their CA expires.
    ///
    /// # Errors
    /// A sentence about a file.
    pub fn renew(&self, (now, days): (Timestamp, u32)) -> Result<(Vec<NewFile>, String), String> {
        let ((authority, own), validity) = (self.authority()?, Validity::days(now, days));
        let keystore = |WrittenNode { id, hosts, .. }: &WrittenNode| {
            let names = hosts.iter().flat_map(|host| names_of(host)).collect();
            let (certificate, key) = authority.certify(&format!("node-{id}"), names, Some(validity.of_node(*id)))?;
            Ok(NewFile::secret(format!("node-{id}/keystore.pem"), format!("{certificate}{key}")))
        };
        let last_day =
            validity.of_node(self.nodes[0].id).last_day().min(datetime::show(own.until).chars().take(10).collect());
        Ok((self.nodes.iter().map(keystore).collect::<Result<_, String>>()?, last_day))
    }

    /// Returns the key of a new CA, and the files that trust it besides the old ones.
    ///
    /// # Errors
    /// A sentence about a file.
    pub fn new_authority(&self, (now, days): (Timestamp, u32)) -> Result<Vec<NewFile>, String> {
        // Clients look for the CA of a certificate by its name.
        let name = format!("{} {:08x}", ca::NAME, rand::random::<u32>());
        let authority = CertificateAuthority::new(&name, Some(Validity::days(now, days).of_authority()))?;
        let mut files = self.trust_store_files(&format!("{}{}", authority.certificate, self.text("ca.pem")?))?;
        files.push(NewFile::secret("ca.key", authority.key));
        Ok(files)
    }

    /// Returns the files that trust only the CA of `ca.key`.
    ///
    /// # Errors
    /// A sentence about a file, or about a node whose certificate another CA has signed.
    pub fn drop_old_authorities(&self) -> Result<Vec<NewFile>, String> {
        let (authority, own) = self.authority()?;
        for WrittenNode { id, .. } in &self.nodes {
            let chain = CertificateSummary::all_in(&self.text(&format!("node-{id}/keystore.pem"))?);
            if chain.first().is_none_or(|certificate| certificate.issuer != own.subject) {
                return Err(format!("the certificate of node {id} is still signed by an old CA: use --renew first"));
            }
        }
        let block =
            authority.certificate.split_inclusive(END).find(|block| CertificateSummary::all_in(block).contains(&own));
        self.trust_store_files(&format!("{}\n", block.unwrap_or(&authority.certificate).trim()))
    }

    /// Returns all files that name the trusted CAs, with these certificates.
    fn trust_store_files(&self, certificates: &str) -> Result<Vec<NewFile>, String> {
        let mut files = vec![NewFile::open("ca.pem", certificates)];
        files.extend(self.nodes.iter().map(|node| NewFile::open(format!("node-{}/ca.pem", node.id), certificates)));
        for name in &self.clients {
            let text = self.text(name)?;
            let Some((before, value)) = text.split_once(&format!("\n{TRUSTED}=")) else { continue };
            let after = value.split_inclusive('\n').skip_while(|line| line.trim_end().ends_with('\\')).skip(1);
            let text = format!("{before}\n{TRUSTED}={}\n{}", as_value(certificates), after.collect::<String>());
            files.push(NewFile::secret(name, text));
        }
        Ok(files)
    }

    fn authority(&self) -> Result<(CertificateAuthority, CertificateSummary), String> {
        CertificateAuthority::read(&self.text("ca.pem")?, &self.text("ca.key")?)
    }

    fn cluster_id(&self) -> Result<String, String> {
        let read =
            |node: &WrittenNode| MetaProperties::read(self.fs, &self.folder.join(format!("node-{}/data", node.id)));
        let meta = self.nodes.iter().find_map(|node| read(node).ok()?);
        let missing = || {
            format!(
                "no node in {} has data/meta.properties: copy that file from one of the nodes",
                self.folder.display()
            )
        };
        meta.map(|meta| meta.cluster_id).ok_or_else(missing)
    }

    fn text(&self, name: &str) -> Result<String, String> {
        let path = self.folder.join(name);
        let bytes = read_file(self.fs, &path, MAX_LEN).map_err(|cause| format!("{}: {cause}", path.display()))?;
        let bytes = bytes
            .ok_or_else(|| format!("{} is missing: put it back where strandline init wrote it", path.display()))?;
        String::from_utf8(bytes).map_err(|_| format!("{} is not valid UTF-8", path.display()))
    }
}

impl WrittenNode {
    fn read(id: NodeId, path: &Path) -> Result<WrittenNode, String> {
        let settings = BrokerSettings::from_properties(path).map_err(|error| error.to_string())?;
        let values = settings.values().map_err(|error| format!("{}: {error}", path.display()))?;
        let bound = listener::bound(&values, ListenerRole::Client)?
            .into_iter()
            .chain(listener::bound(&values, ListenerRole::Controller)?);
        let addresses: Vec<(String, u16)> = bound.map(|spec| (spec.endpoint.host, spec.endpoint.port)).collect();
        let advertised =
            if values.is_set(key::ADVERTISED_LISTENERS) { listener::advertised(&values)? } else { Vec::new() };
        let hosts =
            addresses.iter().map(|(host, _)| host.clone()).chain(advertised.into_iter().map(|endpoint| endpoint.host));
        let mut hosts: Vec<String> = hosts.filter(|host| !["", "0.0.0.0", "::"].contains(&host.as_str())).collect();
        hosts.sort();
        hosts.dedup();
        if hosts.is_empty() {
            return Err(format!("{} names no host for a certificate: set advertised.listeners", path.display()));
        }
        Ok(WrittenNode { id, hosts, addresses, data_dir: rules::data_dirs(&values).concat() })
    }
}
