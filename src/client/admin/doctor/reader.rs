//! Checks the state of an in-process consumer that is receiving no records.

use super::diagnostics::ClusterDiagnostics;
use super::report::{DiagnosticCode, DiagnosticReport, truncated_list};

/// Adds the findings about the consumer itself.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let Some(reader) = &diagnostics.idle_consumer else { return };
    if !reader.paused.is_empty() {
        let text =
            format!("This consumer has paused {}: resume it to continue reading.", truncated_list(&reader.paused));
        report.warning(DiagnosticCode::Paused, text);
    }

    let skipped = reader.began_at_end.iter().filter(|partition| {
        let position = reader.positions.get(partition).copied().flatten();
        diagnostics
            .offsets(partition)
            .is_some_and(|log| log.end > log.start && position.is_some_and(|offset| offset >= log.end))
    });
    let skipped: Vec<_> = skipped.collect();
    if !skipped.is_empty() {
        report.warning(
            DiagnosticCode::BeganAtEnd,
            format!(
                "This consumer started after the last record of {}, and none has arrived since: set auto.offset.reset \
                 to earliest to read the older ones too.",
                truncated_list(skipped)
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use strandline_common::ids::TopicPartition;

    use super::*;
    use crate::doctor::diagnostics::{IdleConsumer, PartitionOffsets};
    use crate::doctor::testing::{finding_text, healthy, partition, topic};

    fn with(reader: IdleConsumer) -> ClusterDiagnostics {
        let mut topic = topic("t", &[partition(Some(1), &[1], &[1])]);
        topic.offsets.insert(0, PartitionOffsets { start: 0, end: 7, last_stable: 7 });
        ClusterDiagnostics { topics: vec![topic], idle_consumer: Some(reader), ..healthy() }
    }

    #[test]
    fn consumer_that_started_at_the_log_end_is_reported() {
        let name = TopicPartition::new("t", 0);
        let began_at_end = BTreeSet::from([name.clone()]);
        let reader = |at| IdleConsumer {
            positions: [(name.clone(), Some(at))].into(),
            began_at_end: began_at_end.clone(),
            ..IdleConsumer::default()
        };
        assert!(finding_text(&with(reader(7)), DiagnosticCode::BeganAtEnd).contains("auto.offset.reset to earliest"));
        assert!(with(reader(3)).report().findings.iter().all(|finding| finding.code != DiagnosticCode::BeganAtEnd));
    }

    #[test]
    fn paused_partitions_are_reported() {
        let paused = BTreeSet::from([TopicPartition::new("t", 0)]);
        assert!(
            finding_text(&with(IdleConsumer { paused, ..IdleConsumer::default() }), DiagnosticCode::Paused)
                .contains("t-0")
        );
    }
}
