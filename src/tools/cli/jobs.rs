//! `strandline jobs`: lists, describes and deletes pipelines, views, exports, captures and sinks.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use strandline_admin::Admin;
use strandline_admin::jobs::StreamingJobDescription;
use strandline_common::datetime;
use strandline_config::ConfigScope;

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;

/// Deletes a job together with its database objects. The Python package implements this, because it includes the
/// database driver. The arguments are the client configuration, the job's name, whether to delete outputs, and the
/// database URL.
pub type DeleteWithDatabase = fn(Vec<(String, String)>, &str, bool, &str) -> Result<(), String>;

const COLUMNS: [&str; 9] = ["name", "kind", "state", "inputs", "outputs", "lag", "last_success", "error", "host"];
const DETAIL_COLUMNS: [&str; 4] = ["waits_for", "counters", "details", "query"];
/// The columns that a narrow terminal omits, least important first.
const OPTIONAL_COLUMNS: [&str; 4] = ["host", "outputs", "inputs", "last_success"];
/// Maximum number of characters of an error shown in the text table.
const ERROR_WIDTH: usize = 60;
/// The timeout for reading statuses, and separately for measuring lag.
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline jobs list\n         strandline jobs describe revenue")]
pub(super) struct Jobs {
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
    /// List jobs with their state, lag and last error
    List,
    /// Show a job's status, counters and query
    Describe {
        /// The job's name
        name: String,
    },
    /// Delete a job that is not running, with its internal topics and consumer group
    Delete {
        /// The job's name
        name: String,
        /// Also delete the job's output topics, unless they held records before the job (never files or database tables)
        #[arg(long)]
        outputs: bool,
        /// The database URL of a capture or sink (requires the Python package)
        #[arg(long)]
        url: Option<String>,
    },
}

impl Jobs {
    pub(super) fn run(self, delete_with_database: Option<DeleteWithDatabase>) -> Result<(), Failure> {
        if let Action::Delete { name, outputs, url: Some(url) } = &self.action {
            let delete = delete_with_database
                .ok_or("--url requires the Python package: run this command as `python -m strandline jobs delete`")?;
            return Ok(delete(self.connect.python_configs()?, name, *outputs, url)?);
        }
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| match &self.action {
            Action::List => self.list(admin, output).await,
            Action::Describe { name } => self.describe(admin, name, output).await,
            Action::Delete { name, outputs, .. } => delete(admin, name, *outputs).await,
        })
    }

    async fn list(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        let mut listing = admin.list_jobs(None, TIMEOUT.min(admin.timeout())).await?;
        admin.add_job_lags(&mut listing.jobs, TIMEOUT).await;

        let mut table = Table::new(&COLUMNS);
        for mut job in listing.jobs {
            if !self.json {
                job.report.error = job.report.error.as_deref().map(shortened);
            }
            table.row(row(&job));
        }
        if !self.json
            && let Some((width, _)) = terminal_size::terminal_size_of(std::io::stdout())
        {
            table.fit(usize::from(width.0), &OPTIONAL_COLUMNS);
        }

        table.write(output, self.json)?;
        for (topic, error) in &listing.unreadable {
            eprintln!("strandline: skipped topic {topic}: {error}");
        }
        // A transient error may hide jobs that a retry would list, so it fails the command.
        let is_incomplete = listing.unreadable.iter().any(|(_, error)| error.retriable());
        if is_incomplete { Err(Failure::Reported) } else { Ok(()) }
    }

    async fn describe(&self, admin: &Admin, name: &str, output: &mut Output) -> Result<(), Failure> {
        let mut listing = admin.list_jobs(Some(&[name.to_owned()]), TIMEOUT.min(admin.timeout())).await?;
        if let Some((_, error)) = listing.unreadable.pop() {
            return Err(error.into());
        }
        admin.add_job_lags(&mut listing.jobs, TIMEOUT).await;
        let job = listing.jobs.pop().ok_or_else(|| not_found(name))?;

        let report = &job.report;
        let details = [json!(report.waits_for), json!(report.counters), json!(report.details), json!(report.query)];
        let columns = [&COLUMNS[..], &DETAIL_COLUMNS[..]].concat();
        let values = row(&job).into_iter().chain(details);

        if self.json {
            let mut table = Table::new(&columns);
            table.row(values);
            return table.write_json(output);
        }
        columns.iter().zip(values).try_for_each(|(column, value)| write_field(output, column, &value))
    }
}

async fn delete(admin: &Admin, name: &str, outputs: bool) -> Result<(), Failure> {
    let deletion = admin.plan_job_deletion(name, outputs).await?.ok_or_else(|| not_found(name))?;
    if deletion.job.uses_database {
        let kind = &deletion.job.report.kind;
        return Err(format!("{kind} {name:?} keeps state in a database: pass the database's URL with --url").into());
    }
    Ok(admin.delete_job(deletion).await?)
}

fn not_found(name: &str) -> String {
    format!("job {name:?} not found: `strandline jobs list` shows the cluster's jobs")
}

fn row(job: &StreamingJobDescription) -> [Value; COLUMNS.len()] {
    let report = &job.report;
    [
        json!(job.name),
        json!(report.kind),
        json!(report.state),
        json!(report.inputs),
        json!(report.outputs),
        json!(report.lag),
        json!(job.last_success.map(datetime::show)),
        json!(report.error),
        json!(report.host),
    ]
}

fn shortened(error: &str) -> String {
    let start: String = error.chars().take_while(|character| !character.is_control()).take(ERROR_WIDTH).collect();
    if start.len() < error.len() { format!("{start}...") } else { start }
}

/// Writes a labeled value. Each field of an object gets its own label.
fn write_field(output: &mut Output, mut label: &str, value: &Value) -> Result<(), Failure> {
    if let Value::Object(fields) = value {
        return fields.iter().try_for_each(|(name, value)| write_field(output, name, value));
    }
    for line in super::table::cell_text(value).lines() {
        writeln!(output, "{label:<15} {}", line.replace(char::is_control, " "))?;
        label = "";
    }
    Ok(())
}
