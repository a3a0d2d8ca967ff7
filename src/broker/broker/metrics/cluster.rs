//! Cluster-wide metrics: brokers and partition leader elections.

use strandline_metadata::MetadataRecord;
use strandline_metadata::image::BrokerImage;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

use crate::metadata::ClusterMetadata;

impl ClusterMetadata {
    pub(super) fn add_metrics(&self, samples: &mut MetricSamples) {
        let is_controller = self.is_active_controller();
        samples.add(Metric::ActiveController, &[], is_controller);
        // Only the active controller reports cluster-wide values, so that a sum over all nodes counts them once.
        if !is_controller {
            return;
        }

        let id_and_address = |broker: &BrokerImage| {
            let address = broker.endpoints.first().map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port));
            (broker.id.to_string(), address.unwrap_or_default())
        };
        let (registered, live) = self.read(|image| {
            let live: Vec<(String, String)> = image.live_brokers().map(id_and_address).collect();
            (image.brokers().count(), live)
        });

        samples.add(Metric::Brokers, &[], live.len());
        samples.add(Metric::ActiveBrokers, &[], live.len());
        samples.add(Metric::FencedBrokers, &[], registered - live.len());
        for (id, address) in &live {
            samples.add(Metric::BrokerInfo, &[id, address], 1);
        }
    }

    /// Counts the leader elections in new metadata records, if this node is the active controller.
    pub(crate) fn count_elections(&self, records: &[MetadataRecord]) {
        let Some(counters) = self.node.metrics.counters() else { return };
        if !self.is_active_controller() {
            return;
        }

        for record in records {
            if let MetadataRecord::PartitionChange(change) = record
                && change.leader >= 0
            {
                counters.elections.add(1);
                // Recovery state 1 (RECOVERING) marks a leader that was elected from outside the ISR.
                let is_unclean = change.leader_recovery_state == 1;
                counters.unclean_elections.add(u64::from(is_unclean));
            }
        }
    }
}
