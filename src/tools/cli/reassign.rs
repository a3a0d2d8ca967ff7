//! `strandline topics reassign`: moves replicas to other brokers, cancels moves, and shows moves in progress.
//!
//! A throttle is separate from a reassignment: it is set beforehand in topic and broker configs, and stays until it is
//! removed. As with Kafka's tool, `--wait`, `--cancel` and `--verify` remove it once no reassignment is in progress.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use strandline_admin::Admin;
use strandline_admin::reassign::Reassignment;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{NodeId, TopicPartition};

use super::Failure;
use super::output::Output;
use super::table::Table;
use super::topics::{fetch_topics, report_results};

/// How often to check whether a move is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline topics reassign flights --partition 0 --replicas 1,2,3 --wait\n         \
                  strandline topics reassign flights --replicas 1,2,3 --throttle 10000000\n         \
                  strandline topics reassign flights --verify\n         \
                  strandline topics reassign flights --cancel")]
pub(super) struct Reassign {
    /// Topic to reassign. If omitted, list all reassignments in progress
    name: Option<String>,
    /// Partition to reassign (may be repeated) [default: all partitions]
    #[arg(long = "partition", value_name = "PARTITION", requires = "name")]
    partitions: Vec<i32>,
    /// New replicas, with the preferred leader first. The length of the list sets the replication factor
    #[arg(long, value_name = "BROKER,..", value_delimiter = ',', requires = "name", conflicts_with = "cancel")]
    replicas: Vec<NodeId>,
    /// Limit reassignment traffic to this many bytes per second per broker. Remove the limit afterwards with --verify
    #[arg(long, value_name = "BYTES", requires = "replicas", value_parser = super::connect::parse_throttle::<0>)]
    throttle: Option<u64>,
    /// Remove the throttle if all reassignments have completed
    #[arg(long, requires = "name", conflicts_with_all = ["replicas", "cancel"])]
    verify: bool,
    /// Cancel the reassignments in progress
    #[arg(long, requires = "name")]
    cancel: bool,
    /// Wait for all reassignments to complete
    #[arg(long)]
    wait: bool,
}

impl Reassign {
    pub(super) async fn act(
        &self,
        admin: &Admin,
        clock: &SharedClock,
        output: &mut Output,
        json: bool,
    ) -> Result<(), Failure> {
        let selected = match &self.name {
            Some(name) => Some(self.partitions_of(admin, name).await?),
            None => None,
        };

        let mut result = Ok(());
        if let Some(partitions) = &selected {
            let moves = if self.cancel {
                // Only moves in progress can be cancelled.
                let moving = admin.list_reassignments(Some(partitions)).await?;
                // A target of `None` cancels the move.
                moving.into_iter().map(|moving| (moving.partition, None)).collect()
            } else if self.replicas.is_empty() {
                Vec::new()
            } else {
                partitions.iter().map(|partition| (partition.clone(), Some(self.replicas.clone()))).collect()
            };

            // Set the throttle first, so that the moves never run unthrottled.
            if let (Some(name), Some(rate)) = (&self.name, self.throttle) {
                let targets: Vec<_> =
                    partitions.iter().map(|partition| (partition.clone(), self.replicas.clone())).collect();
                report_results(admin.throttle_moves(&targets, rate).await?, |_, ()| {})?;
                if !self.wait {
                    eprintln!(
                        "strandline: throttled to {rate} bytes/s: after the reassignment, `strandline topics reassign \
                         {name} --verify` removes the throttle"
                    );
                }
            }

            if !moves.is_empty() {
                result = report_results(admin.alter_reassignments(&moves).await?, |_, ()| {});
            }
        }

        let mut moving = admin.list_reassignments(selected.as_deref()).await?;
        while self.wait && !moving.is_empty() {
            clock.sleep(POLL_INTERVAL).await;
            moving = admin.list_reassignments(selected.as_deref()).await?;
        }

        table_of(&moving).write_rows(output, json)?;
        if let Some(name) = &self.name {
            self.remove_throttle(admin, name).await?;
        }
        result
    }

    /// Removes the throttle if the options call for it and no reassignment is in progress.
    async fn remove_throttle(&self, admin: &Admin, name: &str) -> Result<(), Failure> {
        let should_lift = if self.cancel {
            // The cancelled move may have had no throttle.
            admin.is_throttled(name).await?
        } else {
            self.verify || (self.throttle.is_some() && self.wait)
        };
        if !should_lift {
            return Ok(());
        }

        // The rate is a broker setting, so the moves of other topics may depend on it.
        if !admin.list_reassignments(None).await?.is_empty() {
            eprintln!("strandline: partitions are still being moved: their throttle remains in place");
            return Ok(());
        }
        report_results(admin.lift_throttles(&[name.to_owned()]).await?, |_, ()| {})
    }

    /// Returns the selected partitions.
    async fn partitions_of(&self, admin: &Admin, name: &str) -> Result<Vec<TopicPartition>, Failure> {
        let named = |index: &i32| TopicPartition::new(name, *index);
        if !self.partitions.is_empty() {
            return Ok(self.partitions.iter().map(named).collect());
        }
        let topics = fetch_topics(admin, &[name.to_owned()]).await?;
        Ok(topics.iter().flat_map(|topic| (0..).zip(&topic.partitions)).map(|(index, _)| named(&index)).collect())
    }
}

fn table_of(moving: &[Reassignment]) -> Table {
    let mut table = Table::new(&["topic", "partition", "replicas", "adding", "removing", "target"]);
    for reassignment in moving {
        let topic = &reassignment.partition.topic;
        let partition = reassignment.partition.partition;
        let replicas = json!(reassignment.replicas);
        let adding = json!(reassignment.adding);
        let removing = json!(reassignment.removing);
        table.row([json!(topic), json!(partition), replicas, adding, removing, json!(reassignment.target())]);
    }
    table
}
