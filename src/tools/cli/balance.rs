//! `strandline cluster balance | drain`: plans and executes replica moves, reporting progress on stderr.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use strandline_admin::Admin;
use strandline_admin::balance::{
    BalanceReport, BrokerLoad, BrokerLoadChange, ReassignmentOptions, ReassignmentProgress,
};
use strandline_common::ids::NodeId;

use super::Failure;
use super::output::{Output, counted};
use super::table::Table;

/// Minimum interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline cluster balance --throttle 50000000 -b 10.0.0.1:9092")]
pub(super) struct Balance {
    /// Print the plan without applying it
    #[arg(long)]
    dry_run: bool,
    /// Limit reassignment traffic to this many bytes per second per broker until the moves complete
    #[arg(long, value_name = "BYTES", value_parser = super::connect::parse_throttle::<1>)]
    throttle: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct Drain {
    /// Node IDs of the brokers to drain. They do not have to be running
    #[arg(value_name = "ID", required = true)]
    brokers: Vec<NodeId>,
    /// Keep the brokers as voters in the metadata quorum, for temporary maintenance
    #[arg(long)]
    keep_vote: bool,
    #[command(flatten)]
    moves: Balance,
}

impl Balance {
    pub(super) async fn act(&self, admin: &Admin, output: &mut Output, json: bool) -> Result<(), Failure> {
        let options = self.options();
        let report = with_progress(admin, &options, admin.balance(&options)).await?;
        self.write(&report, output, json)
    }

    fn options(&self) -> ReassignmentOptions {
        ReassignmentOptions { dry_run: self.dry_run, throttle: self.throttle, ..ReassignmentOptions::default() }
    }

    fn write(&self, report: &BalanceReport, output: &mut Output, as_json: bool) -> Result<(), Failure> {
        let bytes = report.moves.iter().fold(0, |sum: u64, partition_move| sum.saturating_add(partition_move.bytes));
        let moves = report.moves.iter().map(|partition_move| {
            let topic = &partition_move.partition.topic;
            let partition = partition_move.partition.partition;
            [
                json!(topic),
                json!(partition),
                json!(partition_move.before),
                json!(partition_move.after),
                json!(partition_move.bytes),
            ]
        });
        let move_columns = ["topic", "partition", "before", "after", "bytes"];

        if as_json {
            let load =
                |load: &BrokerLoad| json!({"bytes": load.bytes, "replicas": load.replicas, "leaders": load.leaders});
            let brokers = report.brokers.iter();
            let brokers =
                brokers.map(|BrokerLoadChange { id, before, after }| {
json!({"broker": id, "before": load(before), "after": load(after)})
});
            let moves = moves.map(|row| move_columns.iter().map(|name| (*name).to_owned()).zip(row).collect::<Value>());
            let summary = json!({
                "dry_run": self.dry_run,
                "bytes": bytes,
                "moves": moves.collect::<Vec<_>>(),
                "brokers": brokers.collect::<Vec<_>>(),
                "notes": report.notes,
            });
            return writeln!(output, "{summary}");
        }

        if self.dry_run && !report.moves.is_empty() {
            let mut table = Table::new(&move_columns);
            moves.for_each(|row| table.row(row));
            table.write_text(output)?;
            writeln!(output)?;
        }

        let mut table = Table::new(&["broker", "bytes", "replicas", "leaders"]);
        for BrokerLoadChange { id, before, after } in &report.brokers {
            let change = |metric: fn(&BrokerLoad) -> u64| match (metric(before), metric(after)) {
                (before, after) if before == after => json!(before.to_string()),
                (before, after) => json!(format!("{before} -> {after}")),
            };
            let replicas = change(|load| load.replicas as u64);
            let leaders = change(|load| load.leaders as u64);
            table.row([json!(id), change(|load| load.bytes), replicas, leaders]);
        }
        table.write_text(output)?;

        let partitions = counted(report.moves.len() as u64, "partition", "partitions");
        match (report.moves.is_empty(), self.dry_run) {
            (true, _) => writeln!(output, "\nNothing to move.")?,
            (false, true) => writeln!(output, "\nDRY RUN of moving {partitions}, {bytes} bytes.")?,
            (false, false) => writeln!(output, "\nMoved {partitions}, {bytes} bytes.")?,
        }
        report.notes.iter().try_for_each(|note| writeln!(output, "Note: {note}"))
    }
}

impl Drain {
    pub(super) async fn act(&self, admin: &Admin, output: &mut Output, json: bool) -> Result<(), Failure> {
        let options = self.moves.options();
        let report = with_progress(admin, &options, admin.drain(&self.brokers, self.keep_vote, &options)).await?;
        self.moves.write(&report, output, json)?;
        if json || self.moves.dry_run {
            return Ok(());
        }

        // A broker that is still a voter is needed for the controller quorum, even though it has no replicas.
        let may_stop = |id: &&NodeId| !self.keep_vote && !report.voters.contains(id);
        for id in self.brokers.iter().filter(may_stop) {
            writeln!(
                output,
                "Broker {id} is empty. To remove it, stop it and run `strandline cluster unregister {id}`."
            )?;
        }
        Ok(())
    }
}

/// Waits for the moves to complete, printing their progress as it changes.
async fn with_progress(
    admin: &Admin,
    options: &ReassignmentOptions,
    moving: impl Future<Output = strandline_client::Result<BalanceReport>>,
) -> Result<BalanceReport, Failure> {
    let mut changes = options.progress.subscribe();
    let mut moving = Box::pin(moving);
    let mut pause = Duration::ZERO;

    loop {
        // The pause limits how often progress is printed. Only the first change is printed without delay.
        let next_change = async {
            admin.network().connector().clock.sleep(pause).await;
            changes.changed().await
        };
        tokio::select! {
            report = &mut moving => return Ok(report?),
            Ok(()) = next_change => {}
        }

        let progress: ReassignmentProgress = changes.borrow_and_update().clone();
        eprintln!("strandline: {progress}");
        pause = PROGRESS_INTERVAL;
    }
}
