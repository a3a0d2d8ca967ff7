//! The doctor: finds out why a client of a cluster reads or writes nothing.
//!
//! An examination connects to every address that the brokers advertise, requests what clients depend on, and returns a
//! [`DiagnosticReport`]. It changes nothing, and ends within seconds even if an address never answers.
//!
//! | file | what is in it |
//! |---|---|
//! | `examination` | the requests, which collect the facts |
//! | `diagnostics` | the facts: plain data |
//! | `addresses`, `nodes`, `quorum`, `topics`, `transactions`, `groups`, `share_groups`, `jobs`, `reader` | the judgement of the facts, without I/O |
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

/// The subject of an examination, besides the cluster itself.
#[derive(Debug, Clone, Default)]
pub struct DiagnosisScope {
    /// The topics to examine; if there are none, those of the group, or else the replicas of all topics.
    pub topics: Vec<String>,
    /// The group to examine.
    pub group: Option<String>,
    /// The state of a consumer that receives nothing.
    pub reader: Option<IdleConsumer>,
}

/// Examines a cluster with the connections of a client's configuration, and returns the findings.
pub fn examine<'a>(
    connector: &'a ConnectionFactory,
    config: &'a NetworkConfig,
    question: &'a DiagnosisScope,
) -> BoxFuture<'a, DiagnosticReport> {
    Box::pin(async move {
        let examination = DiagnosticsCollector::new(connector, config, question);
        // The clients would log the same failures that the report contains.
        examination.diagnostics().with_subscriber(Dispatch::none()).await.report()
    })
}
