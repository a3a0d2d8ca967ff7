//! Checks for open transactions, which block `read_committed` consumers at the transaction's first record.

use std::collections::BTreeMap;

use super::diagnostics::{ClusterDiagnostics, OpenTransaction, TransactionalIdLookupResult};
use super::report::{DiagnosticCode, DiagnosticReport, format_duration, truncated_list};

/// The age at which an open transaction is reported as a problem, in milliseconds. Most transactions last less than a
/// second.
const PROBLEM_AGE_MS: i64 = 10_000;

/// Adds a finding for each producer with an open transaction.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let mut producers: BTreeMap<_, Vec<&OpenTransaction>> = BTreeMap::new();
    for transaction in &diagnostics.transactions {
        producers.entry(transaction.producer).or_default().push(transaction);
    }

    for (producer, transactions) in producers {
        let first = transactions[0];
        let topic = &first.partition.topic;
        let locations = truncated_list(
            transactions.iter().map(|open| format!("{} from offset {}", open.partition, open.first_offset)),
        );

        let (owner, started_at, advice) = match &first.owner {
            TransactionalIdLookupResult::Id(id, started_at) => (
                format!("transactional id {id}"),
                started_at.unwrap_or(first.last_timestamp),
                format!("commit it, or abort it with `strandline transactions abort {id}`"),
            ),
            TransactionalIdLookupResult::Gone => (
                format!("producer {producer} that no coordinator will end"),
                first.last_timestamp,
                format!("abort it with `strandline transactions find-hanging --topic {topic} --abort`"),
            ),
            TransactionalIdLookupResult::Unknown => (
                format!("producer {producer}"),
                first.last_timestamp,
                "find its transactional id with `strandline transactions list --state Ongoing`".to_owned(),
            ),
        };

        let age = diagnostics.now - started_at;
        let text = format!(
            "A transaction of {owner}, open for {}, hides records from consumers with isolation.level=read_committed \
             ({locations}): {advice}.",
            format_duration(age.max(0))
        );
        if age >= PROBLEM_AGE_MS || first.owner == TransactionalIdLookupResult::Gone {
            report.problem(DiagnosticCode::OpenTransaction, text);
        } else {
            report.warning(DiagnosticCode::OpenTransaction, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::TopicPartition;

    use super::*;
    use crate::doctor::testing::{finding_text, healthy};

    fn with(owner: TransactionalIdLookupResult) -> ClusterDiagnostics {
        let open = |partition| OpenTransaction {
            partition: TopicPartition::new("t", partition),
            first_offset: 5,
            producer: 4000,
            last_timestamp: 100_000,
            owner: owner.clone(),
        };
        ClusterDiagnostics { transactions: vec![open(0), open(1)], now: 160_000, ..healthy() }
    }

    #[test]
    fn old_transaction_is_a_problem_and_suggests_the_abort_command() {
        let diagnostics = with(TransactionalIdLookupResult::Id("billing".to_owned(), Some(40_000)));
        let text = finding_text(&diagnostics, DiagnosticCode::OpenTransaction);
        assert!(text.contains("transactional id billing") && text.contains("open for 2 min"), "{text}");
        assert!(text.contains("t-0 from offset 5, t-1 from offset 5"), "{text}");
        assert!(text.contains("strandline transactions abort billing"), "{text}");
        assert!(!diagnostics.report().is_ok());
    }

    #[test]
    fn recent_transaction_is_only_a_warning() {
        assert!(with(TransactionalIdLookupResult::Id("billing".to_owned(), Some(159_000))).report().is_ok());
    }

    #[test]
    fn a_transaction_without_a_coordinator_is_a_problem() {
        assert!(
            finding_text(&with(TransactionalIdLookupResult::Gone), DiagnosticCode::OpenTransaction)
                .contains("find-hanging --topic t --abort")
        );
        assert!(
            finding_text(&with(TransactionalIdLookupResult::Unknown), DiagnosticCode::OpenTransaction)
                .contains("producer 4000")
        );
    }
}
