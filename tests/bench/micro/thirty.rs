//! The metadata image of a large cluster: thirty brokers, and a hundred thousand partitions with three replicas.

use strandline_common::ids::{NodeId, Uuid};
use strandline_metadata::records::{PartitionRecord, TopicRecord};
use strandline_metadata::{MetadataImage, MetadataRecord, plan};
use strandline_protocol::Str;

const BROKERS: i32 = 30;
const TOPICS: i32 = 1_000;
/// The number of partitions of each topic.
const PARTITIONS: i32 = 100;

/// Builds the image by applying all of the cluster's metadata records.
pub(crate) fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    let mut records: Vec<MetadataRecord> = Vec::new();
    for id in 0..BROKERS {
        let registration = plan::NewBrokerRegistration::new(id, "localhost", 9092, Uuid::random());
        records.extend(plan::register_broker(&image, &registration, false).unwrap());
    }
    for topic in 0..TOPICS {
        let topic_id = Uuid::random();
        let name = Str::from(format!("topic-{topic}"));
        records.push(MetadataRecord::Topic(TopicRecord { name, topic_id }));
        records.extend((0..PARTITIONS).map(|partition_id| {
            let replicas: Vec<NodeId> = (0..3).map(|step| (topic + partition_id + step) % BROKERS).collect();
            let leader = replicas[0];
            let isr = replicas.clone();
            let leader_epoch = 0;
            let partition_epoch = 0;
            MetadataRecord::Partition(PartitionRecord {
                partition_id,
                topic_id,
                replicas,
                isr,
                leader,
                leader_epoch,
                partition_epoch,
                ..Default::default()
            })
        }));
    }
    records.iter().for_each(|record| image.apply(record).unwrap());
    image
}
