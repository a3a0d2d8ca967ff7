//! Diagnostics fixtures for unit tests of the doctor's checks.

use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, Timestamp, Uuid};
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};

use super::diagnostics::{
    ClusterDiagnostics, ConnectivityCheck, ConnectivityFailure, QuorumDiagnostics, TopicDiagnostics,
};
use super::report::DiagnosticCode;
use crate::quorum::{QuorumDescription, QuorumReplica};

/// Returns the text of the only finding with this code.
#[track_caller]
pub(super) fn finding_text(diagnostics: &ClusterDiagnostics, code: DiagnosticCode) -> String {
    let report = diagnostics.report();
    let mut texts = report.findings.iter().filter(|finding| finding.code == code).map(|finding| &finding.text);
    let text = texts.next().unwrap_or_else(|| panic!("no {} in: {report}", code.name()));
    assert_eq!(texts.next(), None);
    text.clone()
}

pub(super) fn tried(host: &str, failure: Option<ConnectivityFailure>) -> ConnectivityCheck {
    ConnectivityCheck { host: host.to_owned(), port: 9092, failure }
}

/// Returns diagnostics for a healthy single-broker cluster.
pub(super) fn healthy() -> ClusterDiagnostics {
    ClusterDiagnostics {
        bootstrap: vec![tried("kafka", None)],
        brokers: vec![(1, tried("kafka", None))],
        ..ClusterDiagnostics::default()
    }
}

pub(super) fn partition(leader: Option<NodeId>, replicas: &[NodeId], isr: &[NodeId]) -> CachedPartitionMetadata {
    CachedPartitionMetadata {
        leader,
        leader_epoch: 0,
        replicas: replicas.to_vec(),
        isr: isr.to_vec(),
        offline: Vec::new(),
    }
}

/// Returns an in-scope topic with no offsets.
pub(super) fn topic(name: &str, partitions: &[CachedPartitionMetadata]) -> TopicDiagnostics {
    let view =
        CachedTopicMetadata { name: name.into(), id: Uuid::ZERO, internal: false, partitions: partitions.to_vec() };
    TopicDiagnostics {
        name: name.to_owned(),
        is_in_scope: true,
        metadata: Ok(Arc::new(view)),
        similar_name: None,
        permissions: None,
        min_isr: None,
        mirror: None,
        offsets: Default::default(),
    }
}

/// Returns a quorum led by node 1, with one voter per entry of `last_fetches`.
pub(super) fn quorum(described_at: Timestamp, last_fetches: &[Timestamp]) -> QuorumDiagnostics {
    let voter = |(id, last_fetch): (NodeId, &Timestamp)| QuorumReplica {
        id,
        directory_id: Uuid::ZERO,
        log_end_offset: Some(1),
        last_fetch: Some(*last_fetch),
    };
    let voters = (1..).zip(last_fetches).map(voter).collect();
    let quorum = QuorumDescription { leader: 1, epoch: 1, high_watermark: 1, voters, observers: Vec::new() };
    QuorumDiagnostics { quorum, described_at, latency: Duration::ZERO }
}
