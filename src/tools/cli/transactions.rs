//! `strandline transactions`: lists, describes and aborts transactions, and finds hanging transactions.

use clap::{Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_config::ConfigScope;

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;
use super::topics::report_results;

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline transactions list --state Ongoing\n         \
                  strandline transactions abort billing")]
pub(super) struct Transactions {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List transactional IDs
    List {
        /// Filter by state, such as Ongoing, Empty or CompleteCommit (may be repeated)
        #[arg(long = "state", value_name = "STATE")]
        states: Vec<String>,
    },
    /// Show the most recent transaction for each transactional ID, including its partitions
    Describe {
        /// Transactional IDs to describe
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Abort an open transaction and fence its producer
    Abort {
        /// Transactional ID
        id: String,
    },
    /// List hanging transactions, which block consumers and are unknown to any coordinator
    FindHanging {
        /// Search only this topic (may be repeated)
        #[arg(long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        /// Abort the hanging transactions
        #[arg(long)]
        abort: bool,
    },
}

impl Transactions {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| self.act(admin, output).await)
    }

    async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        match &self.action {
            Action::List { states } => {
                let mut table = Table::new(&["transactional_id", "state", "producer_id"]);
                for listing in admin.list_transactions(states, &[]).await? {
                    table.row([json!(listing.id), json!(listing.state), json!(listing.producer_id)]);
                }
                table.write(output, self.json)
            }
            Action::Describe { ids } => self.describe(admin, ids, output).await,
            Action::Abort { id } => {
                if !admin.abort_transaction(id).await? {
                    eprintln!("strandline: {id} has no open transaction, so there is nothing to abort");
                }
                Ok(())
            }
            Action::FindHanging { topics, abort } => self.find_hanging(admin, topics, *abort, output).await,
        }
    }

    async fn describe(&self, admin: &Admin, ids: &[String], output: &mut Output) -> Result<(), Failure> {
        let mut table = Table::new(&[
            "transactional_id",
            "state",
            "producer_id",
            "producer_epoch",
            "timeout_ms",
            "started_ms",
            "partitions",
        ]);

        let result = report_results(admin.describe_transactions(ids).await?, |_, transaction| {
            let partitions: Vec<String> = transaction.partitions.iter().map(ToString::to_string).collect();
            table.row([
                json!(transaction.id),
                json!(transaction.state),
                json!(transaction.producer_id),
                json!(transaction.producer_epoch),
                json!(transaction.timeout.as_millis() as u64),
                json!(transaction.started_at),
                if self.json { json!(partitions) } else { json!(partitions.join(",")) },
            ]);
        });

        table.write_rows(output, self.json)?;
        result
    }

    async fn find_hanging(
        &self,
        admin: &Admin,
        topics: &[String],
        abort: bool,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let mut table = Table::new(&[
            "topic",
            "partition",
            "producer_id",
            "producer_epoch",
            "coordinator_epoch",
            "first_offset",
            "last_timestamp",
        ]);

        let hanging = admin.hanging_transactions(topics).await?;
        for transaction in &hanging {
            table.row([
                json!(transaction.partition.topic),
                json!(transaction.partition.partition),
                json!(transaction.producer_id),
                json!(transaction.producer_epoch),
                json!(transaction.coordinator_epoch),
                json!(transaction.first_offset),
                json!(transaction.last_timestamp),
            ]);
        }
        table.write(output, self.json)?;

        if abort {
            for transaction in &hanging {
                admin.abort_hanging_transaction(transaction).await?;
            }
        } else if !hanging.is_empty() && !self.json {
            writeln!(output, "Nothing was changed: pass --abort to abort them.")?;
        }
        Ok(())
    }
}
