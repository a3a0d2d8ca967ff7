//! `strandline snapshot`: writes a snapshot of any Kafka cluster.

use std::path::PathBuf;

use clap::Args;
use strandline_admin::Admin;
use strandline_common::clock::SystemClock;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_log::fs::RealFs;
use strandline_snapshot::{Mask, fetch_snapshot};

use super::Failure;
use super::connect::{self, Connect};
use super::output::counted;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline snapshot orders.tar.zst --topics orders,customers --mask email,card.number\n         \
                  strandline snapshot /backup/monday -b kafka:9092"
)]
pub(super) struct Snapshot {
    /// Directory or .tar.zst archive to create. An existing snapshot at this path is replaced
    #[arg(value_name = "PATH", value_parser = super::local_path())]
    path: PathBuf,
    #[command(flatten)]
    connect: Connect,
    /// Topics to include [default: all except internal topics]
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    topics: Option<Vec<String>>,
    /// JSON fields to replace with pseudonyms. Use "key" to mask the record key
    #[arg(long, value_name = "FIELD,..", value_delimiter = ',')]
    mask: Option<Vec<String>>,
}

impl Snapshot {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_blocking_command(|connector| {
            let admin = Admin::new(connector, &values)?;
            let (broker_defaults, _) = ConfigValues::broker(std::iter::empty::<(&str, &str)>())?;
            let mask = self.mask.map(Mask::fields);
            let now = SystemClock::shared().now();
            let written = fetch_snapshot(
                &RealFs::shared(),
                &admin,
                &self.path,
                self.topics.as_deref(),
                mask,
                &broker_defaults,
                now,
            )?;

            written.notes.iter().for_each(|note| eprintln!("strandline: {note}"));
            let bytes = written.size().bytes;
            let partitions = written.partitions();
            let partitions = counted(partitions as u64, "partition", "partitions");
            eprintln!("strandline: wrote {partitions}, {bytes} bytes, to {}", self.path.display());
            Ok(())
        })
    }
}
