//! `strandline init`: creates or updates the files for a cluster with TLS, users and access control.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use strandline_cluster::{NewCluster, NewFile, WrittenCluster};
use strandline_common::clock::SystemClock;
use strandline_log::fs::{RealFs, with_suffix};

use super::{Failure, os};

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline init secure --user alice\n         \
                        strandline init secure kafka-1.example kafka-2.example kafka-3.example --target /srv/kafka\n         \
                        strandline init secure --add kafka-4.example\n         \
                        strandline init secure --renew --days 365")]
#[command(group(clap::ArgGroup::new("change").conflicts_with_all(["hosts", "nodes", "users", "target"])))]
pub(super) struct Init {
    /// Cluster directory to create or update
    #[arg(value_parser = super::local_path())]
    folder: PathBuf,
    /// Hostname of each node. Nodes on the same host use consecutive ports [default: three nodes on localhost]
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    /// Number of local nodes to create when no hosts are given
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=99))]
    nodes: u16,
    /// Client port of the first node. Its controller uses the next port
    #[arg(long, default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// User to create in addition to admin (may be repeated)
    #[arg(long = "user", value_name = "NAME")]
    users: Vec<String>,
    /// Parent directory where the node directories will be installed on their hosts [default: FOLDER]
    #[arg(long, value_name = "DIR", value_parser = super::local_path())]
    target: Option<PathBuf>,
    /// Certificate lifetime, in days
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Add a node on this host to an existing cluster directory
    #[arg(long, value_name = "HOST", group = "change")]
    add: Option<String>,
    /// Issue a new key and certificate for every node
    #[arg(long, group = "change")]
    renew: bool,
    /// Create a new CA that is trusted alongside the old one. Run --renew next
    #[arg(long, group = "change")]
    new_ca: bool,
    /// Trust only the newest CA. Run this after --new-ca and --renew
    #[arg(long, group = "change")]
    drop_old_ca: bool,
}

impl Init {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.add.is_some() || self.renew || self.new_ca || self.drop_old_ca { self.change() } else { self.create() }
    }

    /// Changes an existing cluster directory: adds a node, renews the certificates, adds a certificate authority, or
    /// drops the old authorities.
    fn change(&self) -> Result<(), Failure> {
        let fs = RealFs::shared();
        let shown = self.folder.display();
        let cluster = WrittenCluster::read(fs.as_ref(), &self.folder)?;
        let now = SystemClock::shared().now();

        let (files, next_steps) = if let Some(host) = &self.add {
            let node = cluster.add(host, self.port, now, self.days)?;
            let id = node.id;
            let properties = format!("{}/server.properties", node.path);
            let dir = self.folder.join(format!("node-{id}"));
            let created = os::create_private_dir(&dir).and_then(|()| std::fs::create_dir(dir.join("data")));
            created.map_err(|cause| format!("{}: {cause}", dir.display()))?;
            let next_steps = format!(
                "Copy {shown}/node-{id} to {host}, and start the node. It joins as a \
                 non-voter:\n  strandline serve {properties}\nRun `strandline cluster balance` to assign it \
                 partitions, and `strandline cluster add-voter` to make it a voter."
            );
            (node.files, next_steps)
        } else if self.renew {
            let (files, until) = cluster.renew(now, self.days)?;
            let next_steps = format!(
                "They are valid until {until}. Copy each to its host: running nodes reload them automatically."
            );
            (files, next_steps)
        } else if self.new_ca {
            let next_steps = "Copy ca.pem to each host, and the properties to each client. Then run with --renew.";
            (cluster.new_authority(now, self.days)?, next_steps.to_owned())
        } else {
            (cluster.drop_old_authorities()?, "Copy ca.pem to each host, and the properties to each client.".to_owned())
        };

        for file in &files {
            let path = self.folder.join(&file.name);
            replace(&path, file).map_err(|cause| format!("{}: {cause}", path.display()))?;
            println!("Wrote {}", path.display());
        }
        println!("{next_steps}");
        Ok(())
    }

    fn create(&self) -> Result<(), Failure> {
        let io_failure = |path: &Path, cause: std::io::Error| Failure::Message(format!("{}: {cause}", path.display()));
        let hosts = if self.hosts.is_empty() {
            vec!["localhost".to_owned(); usize::from(self.nodes)]
        } else {
            self.hosts.clone()
        };
        let now = SystemClock::shared().now();

        let create_dir = |path: &Path| match os::create_private_dir(path) {
            Err(cause) if cause.kind() == ErrorKind::AlreadyExists => {
                Err(Failure::Message(format!("{} already exists: choose a new directory", path.display())))
            }
            created => created.map_err(|cause| io_failure(path, cause)),
        };

        let root = std::path::absolute(&self.folder).map_err(|cause| io_failure(&self.folder, cause))?;
        let target = self.target.as_ref().unwrap_or(&root);
        let cluster = NewCluster::new(&hosts, self.port, &self.users, target, now, self.days)?;
        create_dir(&root)?;

        let write = |dir: &Path, files: &[NewFile]| {
            files.iter().try_for_each(|file| {
                let path = dir.join(&file.name);
                write(&path, file).map_err(|cause| io_failure(&path, cause))
            })
        };
        write(&root, &cluster.files)?;
        for node in &cluster.nodes {
            let dir = root.join(&node.dir);
            create_dir(&dir)?;
            write(&dir, &node.files)?;
            cluster.format(node, &dir, RealFs::shared().as_ref(), now)?;
        }

        self.print_next_steps(&cluster, &hosts);
        Ok(())
    }

    /// Explains how to start and secure the cluster that was just created.
    fn print_next_steps(&self, cluster: &NewCluster, hosts: &[String]) {
        let shown = self.folder.display();
        let until = &cluster.valid_until;
        println!(
            "{shown} contains a cluster of {} nodes with TLS, users and access control. Start each node:",
            hosts.len()
        );
        for (node, host) in cluster.nodes.iter().zip(hosts) {
            match &self.target {
                None => println!("  strandline serve {shown}/{}/server.properties", node.dir),
                Some(target) => {
                    let target = target.display();
                    let dir = &node.dir;
                    println!("  strandline serve {target}/{dir}/server.properties    # copy {shown}/{dir} to {host}");
                }
            }
        }

        println!("To create users and grant permissions, run commands with --command-config {shown}/admin.properties.");
        println!("This is sufficient for testing. For production:");
        println!("  {shown}/ca.key signs certificates that every node trusts: do not store it on the nodes.");
        println!("  The certificates are valid until {until}: renew them before that, with --renew.");
        println!(
            "  server.properties contains the inter-broker password, and admin.properties contains the admin password."
        );
        if !os::HAS_PRIVATE_FILES {
            println!("  The keys and passwords are not protected: every user who can read {shown} can read them.");
            println!("  Keep that directory in your user profile, or restrict it with icacls.");
        }
    }
}

fn write(path: &Path, file: &NewFile) -> std::io::Result<()> {
    os::create_file(path, file.is_secret)?.write_all(file.text.as_bytes())
}

/// Replaces a file atomically through a temporary file, because a running node may read it at any time.
fn replace(path: &Path, file: &NewFile) -> std::io::Result<()> {
    let fs = RealFs::shared();
    let beside = with_suffix(path, &format!(".{}.tmp", strandline_common::ids::Uuid::random()));
    write(&beside, file)?;
    if path.exists() {
        fs.set_access(&beside, Some(path))?;
    }
    std::fs::rename(&beside, path)
}
