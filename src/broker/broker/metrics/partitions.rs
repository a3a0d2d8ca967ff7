//! Partition and log directory metrics.

use std::sync::Arc;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_config::topic::{MIRROR_SOURCE, MIRROR_STATE};
use strandline_config::{ConfigValues, mirror};
use strandline_metadata::image::{PartitionImage, TopicImage};
use strandline_metadata::{MetadataImage, plan};
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

use crate::partitions::LocalPartitions;

struct MirrorLabels {
    source_cluster_id: String,
    state: String,
}

/// The topic metadata needed for metrics.
struct TopicMetricsInput {
    name: String,
    partitions: Vec<PartitionMetricsInput>,
    /// Set for a mirror topic.
    mirror: Option<MirrorLabels>,
}

/// The partition metadata needed for metrics.
struct PartitionMetricsInput {
    leader: NodeId,
    preferred_leader: NodeId,
    replicas: usize,
    in_sync: usize,
    /// `min.insync.replicas`
    min_isr: usize,
    is_reassigning: bool,
    /// Whether this broker has a replica.
    is_local: bool,
}

impl TopicMetricsInput {
    fn from_image(
        image: &MetadataImage,
        topic: &TopicImage,
        broker: &Arc<ConfigValues>,
        node: NodeId,
    ) -> TopicMetricsInput {
        let (values, _) = plan::topic_values(image, broker, &topic.name);

        let partition_input = |partition: &PartitionImage| PartitionMetricsInput {
            leader: partition.leader,
            preferred_leader: partition.replicas.first().copied().unwrap_or(-1),
            replicas: partition.replicas.len(),
            in_sync: partition.isr.len(),
            min_isr: usize::try_from(plan::leader_min_in_sync(&values, partition)).unwrap_or(0),
            is_reassigning: partition.is_reassigning(),
            is_local: partition.replicas.contains(&node),
        };

        let config = |name| image.topic_config(&topic.name, name);
        let mirror = config(MIRROR_SOURCE.name()).zip(config(MIRROR_STATE.name()));

        TopicMetricsInput {
            mirror: mirror.map(|(source, state)| MirrorLabels {
                source_cluster_id: mirror::cluster_of(source).to_owned(),
                state: state.to_owned(),
            }),
            name: topic.name.clone(),
            partitions: topic.partitions.iter().map(partition_input).collect(),
        }
    }
}

/// Partition counts by state.
#[derive(Default)]
struct PartitionCountsByState {
    local: usize,
    leaders: usize,
    under_replicated: usize,
    under_min_isr: usize,
    at_min_isr: usize,
    reassigning: usize,
    offline: usize,
    imbalanced: usize,
}

impl LocalPartitions {
    /// Adds the replica and partition metrics. Unless this node's metadata `is_current`, those that depend on
    /// leadership are omitted, because other brokers may lead the partitions by now.
    pub(super) fn add_metrics(&self, is_current: bool, samples: &mut MetricSamples) {
        samples.add(Metric::DamagedReplicas, &[], self.replicas.damaged().len());
        samples.add(Metric::ReplicaRepairs, &[], self.replicas.repair_count());
        samples.add(Metric::ScrubbedBytes, &[], self.replicas.scrubbed_bytes());

        let node = self.node.id;
        let broker = self.node.values();
        let is_controller = self.metadata.is_active_controller();
        let mut topics: Vec<TopicMetricsInput> = self.metadata.read(|image| {
            image.topics().map(|topic| TopicMetricsInput::from_image(image, topic, &broker, node)).collect()
        });
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));

        let mut counts = PartitionCountsByState::default();
        for topic in &topics {
            for (index, state) in (0..).zip(&topic.partitions) {
                let id = TopicPartition::new(topic.name.as_str(), index);
                counts.local += usize::from(state.is_local);
                counts.offline += usize::from(state.leader < 0);
                counts.imbalanced += usize::from(state.leader != state.preferred_leader);
                if state.is_local {
                    self.add_log(&id, samples);
                }

                if !is_current {
                    continue;
                }
                if state.leader == node {
                    let min_isr = state.min_isr.min(state.replicas);
                    counts.leaders += 1;
                    counts.under_replicated += usize::from(state.in_sync < state.replicas);
                    counts.under_min_isr += usize::from(state.in_sync < min_isr);
                    counts.at_min_isr += usize::from(state.in_sync == min_isr);
                    counts.reassigning += usize::from(state.is_reassigning);

                    let labels: [&str; 2] = [&id.topic, &index.to_string()];
                    let offsets = self.replicas.offsets(&id);
                    samples.add(Metric::StartOffset, &labels, offsets.log_start);
                    samples.add(Metric::EndOffset, &labels, offsets.high_watermark);
                }

                // An offline partition has no leader, so the controller reports it.
                if state.leader == node || (state.leader < 0 && is_controller) {
                    add_state(&id, state, samples);
                }
            }

            if is_controller {
                samples.add(Metric::TopicPartitions, &[&topic.name], topic.partitions.len());
                if let Some(mirror) = &topic.mirror {
                    samples.add(Metric::MirrorTopic, &[&topic.name, &mirror.source_cluster_id, &mirror.state], 1);
                }
            }
        }

        samples.add(Metric::Partitions, &[], counts.local);
        if !is_current {
            return;
        }

        samples.add(Metric::Leaders, &[], counts.leaders);
        samples.add(Metric::UnderReplicated, &[], counts.under_replicated);
        samples.add(Metric::UnderMinIsr, &[], counts.under_min_isr);
        samples.add(Metric::AtMinIsr, &[], counts.at_min_isr);
        samples.add(Metric::Reassigning, &[], counts.reassigning);

        if is_controller {
            samples.add(Metric::ClusterTopics, &[], topics.len());
            let partition_count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
            samples.add(Metric::ClusterPartitions, &[], partition_count);
            samples.add(Metric::Offline, &[], counts.offline);
            samples.add(Metric::Imbalanced, &[], counts.imbalanced);
        }
    }

    /// Adds a partition's log metrics, if its log is open.
    fn add_log(&self, id: &TopicPartition, samples: &mut MetricSamples) {
        let Some(partition) = self.replicas.get(&id.topic, id.partition) else { return };
        let labels: [&str; 2] = [&id.topic, &id.partition.to_string()];
        samples.add(Metric::LogSize, &labels, partition.size());
        samples.add(Metric::LogSegments, &labels, partition.log_reader().segment_count());
        samples.add(Metric::LogStart, &labels, partition.log_start_offset());
        samples.add(Metric::LogEnd, &labels, partition.log_end_offset());
    }

    pub(super) fn add_log_dir(&self, samples: &mut MetricSamples) {
        let dir = self.absolute_log_dir().display().to_string();
        samples.add(Metric::Uncleanable, &[&dir], self.replicas.uncleanable_count());
        samples.add(Metric::HeldBytes, &[], self.held_bytes());
        if let Some(volume) = self.log_dir_volume() {
            samples.add(Metric::VolumeSize, &[&dir], volume.total_bytes);
            samples.add(Metric::VolumeUsable, &[&dir], volume.usable_bytes);
        }
    }
}

fn add_state(id: &TopicPartition, state: &PartitionMetricsInput, samples: &mut MetricSamples) {
    let labels: [&str; 2] = [&id.topic, &id.partition.to_string()];
    samples.add(Metric::Leader, &labels, state.leader);
    samples.add(Metric::IsPreferred, &labels, state.leader == state.preferred_leader);
    samples.add(Metric::Replicas, &labels, state.replicas);
    samples.add(Metric::InSync, &labels, state.in_sync);
    samples.add(Metric::IsUnderReplicated, &labels, state.in_sync < state.replicas);
}
