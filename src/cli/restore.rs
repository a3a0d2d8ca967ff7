//! `strandline restore` and `strandline verify`: make a data dir of a snapshot, and check a snapshot.

use std::path::PathBuf;

use clap::Args;
use strandline_arrow::scan::Position;
use strandline_cluster::BrokerSettings;
use strandline_common::clock::SystemClock;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_log::fs::RealFs;
use strandline_snapshot::{Manifest, Workspace, check_references, is_archive, unpack};
use strandline_store::Store;
use strandline_tiered::Files;

use super::Failure;
use super::connect;
use super::output::counted;
use super::restore_topics::store_options;
use strandline_common::datetime;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline restore /backup/monday /var/lib/strandline --as-of 2026-03-01T12:00:00Z\n         \
                  strandline serve --data-dir /var/lib/strandline"
)]
pub(super) struct Restore {
    /// The snapshot: a folder, or a .tar.zst file
    #[arg(value_name = "SNAPSHOT")]
    snapshot: PathBuf,
    /// The new data dir
    #[arg(value_name = "DATA_DIR")]
    data_dir: PathBuf,
    /// Leave out what was written at this time or later: a time like 2026-03-01T12:00:00Z, or a duration back from now
    /// (90s, 15m, 12h, 7d)
    #[arg(long, value_name = "TIME")]
    as_of: Option<String>,
    /// Number of brokers; each gets a folder broker-ID in the data dir
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..=100))]
    brokers: NodeId,
}

/// Parses the argument of `--as-of`.
fn moment(text: &str, now: Timestamp) -> Result<Timestamp, Failure> {
    match Position::ago(text, now) {
        Some(Position::Time(moment)) => Ok(moment),
        _ => datetime::parse(text).ok_or_else(|| {
            Failure::Sentence(format!(
                "--as-of {text}: it must be a time like 2026-03-01T12:00:00Z, or a duration back from now, like 15m"
            ))
        }),
    }
}

impl Restore {
    pub(super) fn run(self) -> Result<(), Failure> {
        let now = SystemClock::shared().now();
        let as_of = self.as_of.as_deref().map(|text| moment(text, now)).transpose()?;
        let settings = BrokerSettings::new();
        let restored = settings.restore(&self.snapshot, &self.data_dir, self.brokers, as_of, false)?;
        restored.notes.iter().for_each(|note| eprintln!("strandline: {note}"));
        let partitions = counted(restored.manifest.partitions() as u64, "partition", "partitions");
        eprintln!("strandline: restored {partitions} to {}", self.data_dir.display());
        eprintln!("strandline: the id of the new cluster is {}", restored.cluster_id);
        Ok(())
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline verify orders.tar.zst")]
pub(super) struct Verify {
    /// The snapshot: a folder, or a .tar.zst file
    #[arg(value_name = "SNAPSHOT")]
    snapshot: PathBuf,
    /// The object store, for a snapshot of an earlier release that has records only there
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// An option of the object store, such as aws_endpoint=http://... (may be repeated)
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
}

impl Verify {
    pub(super) fn run(self) -> Result<(), Failure> {
        let fs = RealFs::shared();
        // The folder of an archive may be read-only.
        let elsewhere = |_| Workspace::beside(&fs, &std::env::temp_dir().join("verify"));
        let workspace = || Workspace::beside(&fs, &self.snapshot).or_else(elsewhere);
        let unpacked = (is_archive(&self.snapshot) && self.snapshot.exists()).then(workspace).transpose()?;
        let root = unpacked.as_ref().map_or_else(|| self.snapshot.clone(), Workspace::folder);
        if is_archive(&self.snapshot) {
            unpack(fs.as_ref(), &self.snapshot, &root)?;
        }
        let manifest = Manifest::verify(fs.as_ref(), &root)?;
        let references = manifest.references(fs.as_ref(), &root)?;
        manifest.notes.iter().for_each(|note| eprintln!("strandline: {note}"));
        references.iter().for_each(|reference| eprintln!("strandline: {reference}"));
        let state = match (&self.store, references.is_empty()) {
            (_, true) => "is complete",
            (None, false) => "is undamaged, but lacks records (--store checks them)",
            (Some(url), false) => {
                let files = Files::new(Store::open(url, &store_options(&self.options)?)?);
                connect::run_outside(|connector| {
                    Ok(connector.runtime.block_on(check_references(&files, &references))?)
                })?;
                "is complete together with the store"
            }
        };
        let ((files, bytes), partitions) = (manifest.size(), manifest.partitions());
        let partitions = counted(partitions as u64, "partition", "partitions");
        let files = counted(files as u64, "file", "files");
        println!("{} {state}: {partitions}, {files}, {bytes} bytes", self.snapshot.display());
        Ok(())
    }
}
