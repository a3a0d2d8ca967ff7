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
        if !is_controller {
            return;
        }

        let address = |broker: &BrokerImage| {
            let first = broker.endpoints.first();
            (broker.id.to_string(), first.map_or_else(String::new, |first| format!("{}:{}", first.host, first.port)))
        };
        let (registered, live) = self.read(|image| {
            (image.brokers().count(), image.live_brokers().map(address).collect::<Vec<(String, String)>>())
        });

        samples.add(Metric::Brokers, &[], live.len());
        samples.add(Metric::ActiveBrokers, &[], live.len());
        samples.add(Metric::FencedBrokers, &[], registered - live.len());
        live.iter().for_each(|(id, address)| samples.add(Metric::BrokerInfo, &[id, address], 1));
    }

    /// Counts the leader elections in new metadata records, if this node is the active controller.
    pub(crate) fn count_elections(&self, records: &[MetadataRecord]) {
        let Some(counters) = self.node.metrics.counters().filter(|_| self.is_active_controller()) else { return };
        for record in records {
            if let MetadataRecord::PartitionChange(change) = record
                && change.leader >= 0
            {
                counters.elections.add(1);
                counters.unclean_elections.add(u64::from(change.leader_recovery_state == 1));
            }
        }
    }
}
