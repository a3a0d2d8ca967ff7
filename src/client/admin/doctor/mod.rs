//! The doctor diagnoses why a client cannot read from or write to a cluster.
//!
//! A run connects to every address that the brokers advertise, queries the state that clients depend on, and returns a
//! [`DiagnosticReport`]. It is read-only, and finishes within seconds even if an address never responds.
//!
//! | file | what is in it |
//! |---|---|
//! | `examination` | the requests that collect the data |
//! | `diagnostics` | the collected data |
//! | `addresses`, `nodes`, `quorum`, `topics`, `transactions`, `groups`, `share_groups`, `jobs`, `reader` | the checks, which do no I/O |
//! | `report` | the findings and their codes |

mod addresses;
mod diagnostics;
mod examination;
mod groups;
mod jobs;
mod nodes;
mod quorum;
mod reader;
mod report;
mod share_groups;
#[cfg(test)]
mod testing;
mod topics;
mod transactions;

use futures_util::future::BoxFuture;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

pub use diagnostics::IdleConsumer;
use examination::DiagnosticsCollector;
pub use report::{DiagnosticCode, DiagnosticFinding, DiagnosticReport, DiagnosticSeverity};
use strandline_connection::ConnectionFactory;
use strandline_network::config::NetworkConfig;

/// What to examine in addition to the cluster itself.
#[derive(Debug, Clone, Default)]
pub struct DiagnosisScope {
    /// The topics to examine. If empty, the group's topics are examined; with no group either, the replicas of all
    /// topics are checked.
    pub topics: Vec<String>,
    /// The group to examine.
    pub group: Option<String>,
    /// The state of a consumer that receives nothing.
    pub idle_consumer: Option<IdleConsumer>,
}

/// Examines the cluster that `config` connects to, and returns the findings.
pub fn examine<'a>(
    connector: &'a ConnectionFactory,
    config: &'a NetworkConfig,
    question: &'a DiagnosisScope,
) -> BoxFuture<'a, DiagnosticReport> {
    Box::pin(async move {
        let examination = DiagnosticsCollector::new(connector, config, question);
        // Disable logging: the clients would only repeat the failures that the report contains.
        examination.collect().with_subscriber(Dispatch::none()).await.report()
    })
}
