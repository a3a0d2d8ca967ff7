//! `strandline restore` creates a data directory from a snapshot, and `strandline verify` checks a snapshot or data
//! directory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use strandline_cluster::BrokerSettings;
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_log::fs::RealFs;
use strandline_scan::scan::ScanBound;
use strandline_security::Secret;
use strandline_snapshot::{
    Manifest, RestoreOptions, RestoreResult, SnapshotSize, Workspace, check_references, is_archive, unpack,
};
use strandline_store::Store;
use strandline_tiered::RemoteSegmentStore;

use super::Failure;
use super::connect;
use super::format::scram_user;
use super::output::counted;
use super::restore_topics::store_options;
use super::verify_data_dir::{self, SalvageOptions};
use strandline_common::datetime;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline restore /backup/monday /var/lib/strandline --as-of 2026-03-01T12:00:00Z\n         \
                  strandline serve --data-dir /var/lib/strandline"
)]
pub(super) struct Restore {
    /// Snapshot directory or .tar.zst archive
    #[arg(value_name = "SNAPSHOT", value_parser = super::local_path())]
    snapshot: PathBuf,
    /// Data directory to create
    #[arg(value_name = "DATA_DIR", value_parser = super::local_path())]
    data_dir: PathBuf,
    /// Restore to a point in time by truncating each partition at its first record at or after TIME. Accepts a
    /// timestamp (2026-03-01T12:00:00Z) or a duration before now (90s, 15m, 12h, 7d)
    #[arg(long, value_name = "TIME")]
    as_of: Option<String>,
    /// Number of brokers. Each gets a broker-ID subdirectory in the data directory
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..=100))]
    brokers: NodeId,
    /// Broker node IDs, with the voters first [default: 1 for a single broker, otherwise numbered from 0]
    #[arg(long, value_name = "ID,..", value_delimiter = ',', conflicts_with = "brokers", value_parser = clap::value_parser!(i32).range(0..))]
    node_ids: Vec<NodeId>,
    /// Set a password: SCRAM-SHA-512=[name=admin,password=...]. Also accepts SCRAM-SHA-256 and iterations=8192 (may be
    /// repeated)
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<Secret>,
}

/// Parses the argument of `--as-of`.
fn parse_as_of(text: &str, now: Timestamp) -> Result<Timestamp, Failure> {
    match ScanBound::ago(text, now) {
        Some(ScanBound::Time(parse_as_of)) => Ok(parse_as_of),
        _ => datetime::parse(text).ok_or_else(|| {
            Failure::Message(format!(
                "--as-of {text}: it must be a time like 2026-03-01T12:00:00Z, or a relative time like 15m"
            ))
        }),
    }
}

impl Restore {
    pub(super) fn run(self) -> Result<(), Failure> {
        let now = SystemClock::shared().now();
        let as_of = self.as_of.as_deref().map(|text| parse_as_of(text, now)).transpose()?;
        let users = self.add_scram.iter().map(|text| scram_user(text.reveal())).collect::<Result<_, _>>()?;
        if BTreeSet::from_iter(&self.node_ids).len() < self.node_ids.len() {
            return Err(Failure::Message(format!(
                "--node-ids {}: each id may appear only once",
                format_node_ids(&self.node_ids)
            )));
        }

        let options = RestoreOptions { nodes: self.node_ids.clone(), as_of, users, ..RestoreOptions::default() };
        let restored = BrokerSettings::new().restore(&self.snapshot, &self.data_dir, self.brokers, options)?;

        restored.notes.iter().for_each(|note| eprintln!("strandline: {note}"));
        self.next_steps(&restored).iter().for_each(|step| eprintln!("strandline: next: {step}"));
        let partitions = counted(restored.manifest.partitions() as u64, "partition", "partitions");
        eprintln!("strandline: restored {partitions} to {}", self.data_dir.display());
        eprintln!("strandline: the id of the new cluster is {}", restored.cluster_id);
        Ok(())
    }

    /// Returns the manual steps needed for the restored cluster to match the original.
    fn next_steps(&self, RestoreResult { manifest, nodes, tables, .. }: &RestoreResult) -> Vec<String> {
        let dir = self.data_dir.display();
        let ids = format_node_ids(nodes);
        let mut steps = vec![match nodes.len() {
            1 => format!(
                "start node {ids} with the original cluster's properties (not included in snapshots) and --data-dir \
                 {dir}"
            ),
            _ => format!(
                "start the nodes {ids} with the original cluster's properties (not included in snapshots) and \
                 --data-dir {dir}/broker-ID"
            ),
        }];

        let original_ids: BTreeSet<&NodeId> = manifest.replicas.values().flatten().flatten().collect();
        if self.node_ids.is_empty() && original_ids.iter().any(|id| !nodes.contains(id)) {
            steps.push(format!(
                "to keep the original node ids, restore with --node-ids {} instead",
                format_node_ids(original_ids)
            ));
        }

        if !tables.is_empty() && !manifest.is_masked {
            steps.push(format!(
                "configure the original object store before the first startup, or these tables will be missing the \
                 rows of deleted records: {}. To replace the original tables in another catalog, add replaces={} to \
                 iceberg.rest.catalog.options",
                tables.join(", "),
                manifest.cluster_id
            ));
        }

        let restart =
            "restart the clients, which still hold positions, producer ids and schema ids from the original cluster";
        steps.push(restart.to_owned());
        steps
    }
}

/// Formats node ids as a comma-separated list for `--node-ids`.
fn format_node_ids<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> String {
    ids.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline verify orders.tar.zst\n         strandline verify /var/lib/strandline")]
pub(super) struct Verify {
    /// Snapshot directory, .tar.zst archive, data directory or the URL of a data directory
    #[arg(value_name = "PATH", value_parser = super::data_dir())]
    snapshot: PathBuf,
    /// Rewrite a data directory's damaged segments without their damaged records, keeping the originals
    #[arg(long)]
    drop_damaged: bool,
    /// Also drop damaged records from the schema topic, and from partitions whose other replicas may still have them
    #[arg(long, requires = "drop_damaged")]
    force: bool,
    /// Object store URL, for snapshots from earlier releases that refer to remote records
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Object store option, such as aws_endpoint=http://... (may be repeated)
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
}

impl Verify {
    pub(super) fn run(self) -> Result<(), Failure> {
        let salvage = SalvageOptions { drop_damaged: self.drop_damaged, force: self.force };
        if let Some(url) = self.snapshot.to_str().filter(|path| strandline_config::bucket::is_url(path)) {
            if self.drop_damaged {
                let message = "--drop-damaged cannot rewrite a data directory in an object store: restore a backup";
                return Err(message.into());
            }
            let dir = strandline_bucket::read_dir(url, store_options(&self.options)?)?;
            let dir =
                dir.ok_or_else(|| format!("{url} is not a data directory: to verify a snapshot, download it first"))?;
            return verify_data_dir::run(dir, salvage);
        }

        let data_dirs = verify_data_dir::find(&self.snapshot);
        if !data_dirs.is_empty() {
            return verify_data_dir::run_all(&data_dirs, salvage);
        }
        if self.drop_damaged {
            let path = self.snapshot.display();
            return Err(format!("{path} is not a data directory, which --drop-damaged requires").into());
        }

        let fs = RealFs::shared();
        // The archive's directory may be read-only, so fall back to the temporary directory.
        let in_temp_dir = |_| Workspace::beside(&fs, &std::env::temp_dir().join("verify"));
        let workspace = || Workspace::beside(&fs, &self.snapshot).or_else(in_temp_dir);
        let unpacked = (is_archive(&self.snapshot) && self.snapshot.exists()).then(workspace).transpose()?;
        let root = unpacked.as_ref().map_or_else(|| self.snapshot.clone(), Workspace::snapshot_dir);
        if is_archive(&self.snapshot) {
            unpack(fs.as_ref(), &self.snapshot, &root)?;
        }

        let manifest = Manifest::verify(&fs, &root)?;
        let references = manifest.references(fs.as_ref(), &root)?;
        manifest.notes.iter().for_each(|note| eprintln!("strandline: {note}"));
        references.iter().for_each(|reference| eprintln!("strandline: {reference}"));
        if let Some(url) = &self.store
            && !references.is_empty()
        {
            let files = RemoteSegmentStore::new(Store::open(url, &store_options(&self.options)?)?);
            connect::run_blocking_command(|connector| {
                Ok(connector.runtime.block_on(check_references(&files, &references))?)
            })?;
        }

        let state = match (&self.store, references.is_empty()) {
            (None, false) => "is undamaged, but lacks records (--store checks them)",
            _ if !manifest.notes.is_empty() => "is undamaged, but lacks what the notes name",
            (_, true) => "is complete",
            (Some(_), false) => "is complete together with the store",
        };

        let SnapshotSize { files, bytes } = manifest.size();
        let partitions = manifest.partitions();
        let partitions = counted(partitions as u64, "partition", "partitions");
        let files = counted(files as u64, "file", "files");
        println!("{} {state}: {partitions}, {files}, {bytes} bytes", self.snapshot.display());
        Ok(())
    }
}
