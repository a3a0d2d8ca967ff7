//! The node health section of `strandline cluster status`: one table row per broker, and one line per problem.

use serde_json::{Value, json};
use strandline_admin::health::{BrokerHealth, ClusterHealth, HealthProblem};

use super::Failure;
use super::cluster::{to_json_objects, write_table};
use super::output::Output;

/// A day, in milliseconds.
const DAY: i64 = 86_400_000;

/// The columns of the health table.
pub(super) const COLUMNS: [&str; 7] =
    ["node", "contact_age_ms", "metadata_age_ms", "metadata_lag", "free_bytes", "stray_folders", "certificate_days"];

/// Returns one health table row per broker. The values are null for a broker that did not report its health.
pub(super) fn rows(health: &ClusterHealth) -> Vec<Vec<Value>> {
    let row = |broker: &BrokerHealth| {
        let report = broker.diagnostics();
        let days = report
            .and_then(|report| report.certificates.iter().map(|certificate| certificate.left_ms.div_euclid(DAY)).min());
        vec![
            json!(broker.id),
            json!(report.map(|report| report.contact_age_ms)),
            json!(report.map(|report| report.metadata_age_ms)),
            json!(report.map(|report| report.metadata_lag)),
            json!(report.map(|report| report.usable_bytes).filter(|bytes| *bytes >= 0)),
            json!(report.map(|report| report.stray_folders)),
            json!(days),
        ]
    };
    health.brokers.iter().map(row).collect()
}

/// Returns the problems as JSON objects.
pub(super) fn problems(health: &ClusterHealth) -> Vec<Value> {
    let object = |problem: HealthProblem| json!({"node": problem.node, "cause": problem.cause, "severity": severity(&problem), "text": problem.text});
    health.problems().into_iter().map(object).collect()
}

fn severity(problem: &HealthProblem) -> &'static str {
    if problem.is_severe { "problem" } else { "warning" }
}

/// Writes the health table and the problems as text, if the cluster reports its health.
pub(super) fn write(health: &ClusterHealth, output: &mut Output) -> Result<(), Failure> {
    if health.brokers.is_empty() {
        return Ok(());
    }
    writeln!(output, "\nHealth, as each broker reports it")?;
    write_table(output, &COLUMNS, rows(health))?;
    health.problems().iter().try_for_each(|problem| writeln!(output, "{}: {}", severity(problem), problem.text))
}

/// If every responding broker has stale metadata, writes only the health section and fails.
pub(super) fn require_current(health: &ClusterHealth, output: &mut Output, as_json: bool) -> Result<(), Failure> {
    let Some(age) = health.outdated_for() else { return Ok(()) };
    if as_json {
        writeln!(
            output,
            "{}",
            json!({"health": to_json_objects(&COLUMNS, rows(health)), "problems": problems(health)})
        )?;
    } else {
        write(health, output)?;
    }
    output.flush()?;

    let message = format!(
        "the state of the partitions is unknown, because the newest metadata of a broker that answers is {} s old",
        age.as_secs()
    );
    Err(Failure::Message(message))
}
