//! `strandline doctor`: diagnoses why a client cannot read or write.

use clap::Args;
use serde_json::json;
use strandline_admin::doctor::{DiagnosisScope, DiagnosticReport, examine};
use strandline_config::ConfigScope;
use strandline_network::config::NetworkConfig;

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline doctor kafka.example:9092 --topic flights --group readers\n\n\
                  Run this on the same host as the affected client. Exits with status 1 if a problem is found.")]
pub(super) struct Doctor {
    /// Bootstrap servers of the cluster [default: 127.0.0.1:9092]
    #[arg(value_name = "BOOTSTRAP", conflicts_with = "bootstrap_server")]
    bootstrap: Option<String>,
    /// Also check this topic (may be repeated)
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Also check this consumer group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Doctor {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = match &self.bootstrap {
            Some(servers) => self.connect.values_at(servers, ConfigScope::Admin)?,
            None => self.connect.values(ConfigScope::Admin, &[])?,
        };
        let scope = DiagnosisScope { topics: self.topics, group: self.group, idle_consumer: None };

        connect::run(async |connector| {
            let config = NetworkConfig::new(&connector, &values)?;
            let report = examine(&connector, &config, &scope).await;
            write(&report, self.json)?;
            if report.is_ok() { Ok(()) } else { Err(Failure::Reported) }
        })
    }
}

fn write(report: &DiagnosticReport, as_json: bool) -> Result<(), Failure> {
    let mut output = Output::stdout();
    if as_json {
        let mut table = Table::new(&["severity", "code", "text"]);
        for finding in &report.findings {
            table.row([json!(finding.severity.name()), json!(finding.code.name()), json!(finding.text)]);
        }
        table.write_json(&mut output)?;
    } else {
        writeln!(output, "{report}")?;
    }
    output.flush()
}
