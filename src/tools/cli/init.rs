//! `strandline init`: writes the files of a new cluster with TLS, users and access control.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use strandline_cluster::{NewCluster, NewFile};
use strandline_common::clock::SystemClock;
use strandline_log::fs::RealFs;

use super::{Failure, os};

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline init secure --user alice\n         \
                        strandline init secure kafka-1.example kafka-2.example kafka-3.example --target /srv/kafka")]
pub(super) struct Init {
    /// The folder to create
    folder: PathBuf,
    /// A host for each node; nodes on the same host get the next ports [default: three times localhost]
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    /// The number of nodes on this machine, if there are no hosts
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=99))]
    nodes: u16,
    /// The port for clients of the first node; controllers use the next one
    #[arg(long, default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// A further user, besides admin (may be repeated)
    #[arg(long = "user", value_name = "NAME")]
    users: Vec<String>,
    /// The folder that will have the nodes' folders on their hosts [default: the folder to create]
    #[arg(long, value_name = "DIR")]
    target: Option<PathBuf>,
    /// How many days the certificates are valid
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

impl Init {
    pub(super) fn run(self) -> Result<(), Failure> {
        let shown = self.folder.display();
        let fail = |path: &Path, cause: std::io::Error| Failure::Sentence(format!("{}: {cause}", path.display()));
        let hosts = match self.hosts.is_empty() {
            true => vec!["localhost".to_owned(); usize::from(self.nodes)],
            false => self.hosts.clone(),
        };
        let now = SystemClock::shared().now();
        let make = |path: &Path| match os::create_private_folder(path) {
            Err(cause) if cause.kind() == ErrorKind::AlreadyExists => {
                Err(Failure::Sentence(format!("{} exists already: name a new folder", path.display())))
            }
            made => made.map_err(|cause| fail(path, cause)),
        };
        let here = std::path::absolute(&self.folder).map_err(|cause| fail(&self.folder, cause))?;
        let target = self.target.as_ref().unwrap_or(&here);
        let cluster = NewCluster::new(&hosts, self.port, &self.users, target, (now, self.days))?;
        make(&here)?;
        let write = |folder: &Path, files: &[NewFile]| {
            files.iter().try_for_each(|file| {
                let path = folder.join(&file.name);
                write(&path, file).map_err(|cause| fail(&path, cause))
            })
        };
        write(&here, &cluster.files)?;
        for node in &cluster.nodes {
            let folder = here.join(&node.folder);
            make(&folder)?;
            write(&folder, &node.files)?;
            cluster.format(node, &folder, RealFs::shared().as_ref(), now)?;
        }
        let until = &cluster.valid_until;
        println!("{shown} has a cluster of {} nodes with TLS, users and access control. Start each node:", hosts.len());
        for (node, host) in cluster.nodes.iter().zip(&hosts) {
            match &self.target {
                None => println!("  strandline serve {shown}/{}/server.properties", node.folder),
                Some(target) => {
                    let (target, folder) = (target.display(), &node.folder);
                    println!(
                        "  strandline serve {target}/{folder}/server.properties    # copy {shown}/{folder} to {host}"
                    );
                }
            }
        }
        println!(
            "Commands log in with --command-config {shown}/admin.properties, and create users and their permissions."
        );
        println!("For tests that is all. For production:");
        println!("  {shown}/ca.key signs certificates that every node trusts: keep it away from the nodes.");
        println!("  The certificates are valid until {until}: replace keystore.pem of each node before that.");
        println!("  server.properties has the password of the brokers, and admin.properties that of admin.");
        if !os::HAS_PRIVATE_FILES {
            println!("  The keys and passwords are not protected: every user who can read {shown} can read them.");
            println!("  Keep that folder in your user profile, or restrict it with icacls.");
        }
        Ok(())
    }
}

fn write(path: &Path, file: &NewFile) -> std::io::Result<()> {
    os::create_file(path, file.is_secret)?.write_all(file.text.as_bytes())
}
