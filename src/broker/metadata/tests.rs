//! Tests that plan topic and config requests and apply the resulting records to the image.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_config::ConfigValues;
use strandline_config::alter::AlterConfigOp;
use strandline_protocol::{ErrorCode, Str};

use super::image::{MetadataImageError, ResourceConfigMap};
use super::plan::{self, CreateTopic};
use super::records::{ConfigRecord, MetadataRecord, PartitionChangeRecord, RemoveTopicRecord, UnregisterBrokerRecord};
use super::{MetadataImage, ResourceType};

fn broker() -> Arc<ConfigValues> {
    Arc::new(ConfigValues::broker([("num.partitions", "3")]).unwrap().0)
}

/// Creates a cluster with one broker, whose id is 1.
fn cluster() -> MetadataImage {
    let mut image = MetadataImage::default();
    let records = plan::bootstrap();
    apply(&mut image, records);
    let registration = plan::NewBrokerRegistration::new(1, "localhost", 9092, Uuid::random());
    let registered = plan::register_broker(&image, &registration, false).unwrap();
    apply(&mut image, registered);
    image
}

/// Applies records after encoding and decoding them, as if they came from disk.
fn apply(image: &mut MetadataImage, records: Vec<MetadataRecord>) {
    for record in records {
        let bytes = record.encode().unwrap();
        image.apply(&MetadataRecord::decode(bytes).unwrap()).unwrap();
    }
}

fn new_topic(name: &str) -> CreateTopic {
    CreateTopic { name: name.to_owned(), partitions: -1, replication_factor: 1, ..Default::default() }
}

fn create(image: &mut MetadataImage, new_topic: &CreateTopic) {
    let records = plan::create_topic(image, new_topic, &broker()).unwrap();
    apply(image, records);
}

fn create_error(image: &MetadataImage, new_topic: &CreateTopic) -> (ErrorCode, String) {
    let refusal = plan::create_topic(image, new_topic, &broker()).unwrap_err();
    (refusal.code, refusal.message)
}

#[test]
fn a_new_topic_has_its_partitions_and_configs() {
    let mut image = cluster();
    let configs = ResourceConfigMap::from([("retention.ms".to_owned(), "1000".to_owned())]);
    create(&mut image, &CreateTopic { configs: configs.clone(), ..new_topic("flights") });
    let topic = image.topic("flights").unwrap();
    assert_eq!((topic.partitions.len(), image.partitions()), (3, 3), "num.partitions");
    assert_eq!((topic.partitions[2].leader, &topic.partitions[2].replicas[..]), (1, &[1][..]));
    assert_eq!(image.topic_by_id(topic.id).unwrap().name, "flights");
    assert_eq!(image.configs(ResourceType::Topic, "flights"), Some(&configs));
}

#[test]
fn a_deleted_topic_leaves_nothing_in_the_image() {
    let mut image = cluster();
    let before = image.clone();
    let configs = ResourceConfigMap::from([("retention.ms".to_owned(), "1000".to_owned())]);
    create(&mut image, &CreateTopic { configs, ..new_topic("flights") });
    let gone = plan::delete_topic(image.topic("flights").unwrap());
    apply(&mut image, gone);
    assert_eq!(image, before);
    let unknown = RemoveTopicRecord { topic_id: Uuid::ZERO };
    let error = image.apply(&MetadataRecord::RemoveTopic(unknown)).unwrap_err();
    assert!(matches!(error, MetadataImageError::UnknownTopic { .. }));
}

#[test]
fn invalid_create_topic_requests_are_rejected() {
    let mut image = cluster();
    create(&mut image, &new_topic("a.b"));
    assert_eq!(create_error(&image, &new_topic("a.b")).0, ErrorCode::TOPIC_ALREADY_EXISTS);
    let (code, message) = create_error(&image, &new_topic("a_b"));
    assert_eq!(code, ErrorCode::INVALID_TOPIC_EXCEPTION);
    assert!(message.contains("'a.b'"), "{message}");
    assert_eq!(create_error(&image, &new_topic("a b")).0, ErrorCode::INVALID_TOPIC_EXCEPTION);
    assert_eq!(create_error(&image, &CreateTopic { partitions: 0, ..new_topic("t") }).0, ErrorCode::INVALID_PARTITIONS);
    assert_eq!(
        create_error(&image, &CreateTopic { partitions: 10_001, ..new_topic("t") }).0,
        ErrorCode::POLICY_VIOLATION
    );
    let three = CreateTopic { replication_factor: 3, ..new_topic("t") };
    assert_eq!(create_error(&image, &three).0, ErrorCode::INVALID_REPLICATION_FACTOR);
    let configs = ResourceConfigMap::from([("retention.bytes".to_owned(), "-5".to_owned())]);
    let (code, message) = create_error(&image, &CreateTopic { configs, ..new_topic("t") });
    assert_eq!(code, ErrorCode::INVALID_CONFIG);
    assert!(message.contains("retention.bytes for topic \"t\" is -5"), "{message}");
}

#[test]
fn invalid_replica_assignment_is_rejected() {
    let image = cluster();
    let assigned = |assignments: BTreeMap<i32, Vec<i32>>| CreateTopic {
        partitions: -1,
        replication_factor: -1,
        assignments,
        ..new_topic("t")
    };
    let good = assigned(BTreeMap::from([(0, vec![1]), (1, vec![1])]));
    assert_eq!(plan::create_topic(&image, &good, &broker()).unwrap().len(), 3);
    for bad in [BTreeMap::from([(1, vec![1])]), BTreeMap::from([(0, vec![1, 1])]), BTreeMap::from([(0, vec![7])])] {
        assert_eq!(create_error(&image, &assigned(bad)).0, ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    }
    let both = CreateTopic { partitions: 1, ..good };
    assert_eq!(create_error(&image, &both).0, ErrorCode::INVALID_REQUEST);
}

#[test]
fn the_number_of_partitions_can_only_grow() {
    let mut image = cluster();
    create(&mut image, &new_topic("t"));
    for count in [3, 2, -1] {
        let refusal = plan::create_partitions(&image, "t", count, None).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::INVALID_PARTITIONS);
    }
    let more = plan::create_partitions(&image, "t", 5, None).unwrap();
    apply(&mut image, more);
    assert_eq!(image.topic("t").unwrap().partitions.len(), 5);
    let unknown = plan::create_partitions(&image, "nope", 5, None).unwrap_err();
    assert_eq!(unknown.code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn configs_are_changed_by_key_or_replaced() {
    let mut image = cluster();
    create(&mut image, &new_topic("t"));
    let topic = (ResourceType::Topic, "t");
    let set = |key: &str, value: &str| (key.to_owned(), AlterConfigOp::Set(value.to_owned()));
    let changes = vec![set("retention.ms", "1000"), set("cleanup.policy", "compact")];
    let records = plan::alter_configs(&image, &broker(), topic, changes).unwrap();
    apply(&mut image, records);
    let append = vec![("cleanup.policy".to_owned(), AlterConfigOp::Append("delete".to_owned()))];
    let records = plan::alter_configs(&image, &broker(), topic, append).unwrap();
    apply(&mut image, records);
    let configs = image.configs(ResourceType::Topic, "t").unwrap();
    assert_eq!((configs["retention.ms"].as_str(), configs["cleanup.policy"].as_str()), ("1000", "compact,delete"));

    let records = plan::replace_configs(&image, &broker(), ResourceType::Topic, "t", ResourceConfigMap::new()).unwrap();
    apply(&mut image, records);
    assert_eq!(image.configs(ResourceType::Topic, "t"), None);

    let twice = vec![set("retention.ms", "1"), set("retention.ms", "2")];
    assert_eq!(plan::alter_configs(&image, &broker(), topic, twice).unwrap_err().code, ErrorCode::INVALID_REQUEST);
    let unknown = vec![set("retention.mss", "1")];
    let refusal = plan::alter_configs(&image, &broker(), topic, unknown).unwrap_err();
    assert!(refusal.message.contains("did you mean retention.ms?"), "{refusal}");
}

#[test]
fn invalid_stored_config_does_not_block_other_changes() {
    let mut image = cluster();
    create(&mut image, &new_topic("t"));
    let stored = |name: &str, value: &str| ConfigRecord {
        resource_type: 2,
        resource_name: "t".into(),
        name: name.into(),
        value: Some(value.into()),
    };
    let records = [stored("of.a.later.version", "1"), stored("cleanup.policy", "compact")];
    apply(&mut image, records.map(MetadataRecord::Config).to_vec());
    let (values, errors) = plan::topic_values(&image, &broker(), "t");
    assert_eq!((values.get(strandline_config::topic::CLEANUP_POLICY), errors.len()), (vec!["compact".to_owned()], 1));

    let topic = (ResourceType::Topic, "t");
    let set = |key: &str, value: &str| vec![(key.to_owned(), AlterConfigOp::Set(value.to_owned()))];
    let records = plan::alter_configs(&image, &broker(), topic, set("retention.ms", "5")).unwrap();
    assert_eq!(records.len(), 1);
    let refusal = plan::alter_configs(&image, &broker(), topic, set("retention.ms", "-5")).unwrap_err();
    assert!(refusal.message.contains("retention.ms for topic"), "{refusal}");
}

#[test]
fn per_broker_config_overrides_cluster_default() {
    let mut image = cluster();
    let set = |value: &str| vec![("message.max.bytes".to_owned(), AlterConfigOp::Set(value.to_owned()))];
    for (name, value) in [("", "2000"), ("1", "3000")] {
        let records = plan::alter_configs(&image, &broker(), (ResourceType::Broker, name), set(value)).unwrap();
        apply(&mut image, records);
    }
    let (values, _) = plan::broker_values(&image, &broker(), 1);
    assert_eq!(values.get(strandline_config::broker::MESSAGE_MAX_BYTES), 3000);
    let read_only = vec![("node.id".to_owned(), AlterConfigOp::Set("9".to_owned()))];
    assert!(plan::alter_configs(&image, &broker(), (ResourceType::Broker, "1"), read_only).is_err());
}

#[test]
fn producer_id_blocks_do_not_overlap() {
    let mut image = cluster();
    let first = plan::allocate_producer_ids(&image, 1, 0);
    apply(&mut image, vec![first.record]);
    let next = plan::allocate_producer_ids(&image, 1, 0);
    assert_eq!((first.first_id, next.first_id), (0, first.len));
}

#[test]
fn a_partition_without_leader_and_isr_gets_a_leader_again() {
    let mut image = cluster();
    create(&mut image, &new_topic("t"));
    let topic_id = image.topic("t").unwrap().id;
    let resign = super::records::PartitionChangeRecord {
        partition_id: 1,
        topic_id,
        leader: -1,
        isr: Some(vec![]),
        ..Default::default()
    };
    apply(&mut image, vec![MetadataRecord::PartitionChange(resign)]);
    let elected = plan::elect_leaders(&image, 1);
    assert_eq!(elected.len(), 1);
    apply(&mut image, elected);
    let partition = image.partition("t", 1).unwrap();
    assert_eq!((partition.leader, partition.leader_epoch), (1, 2), "each election has its epoch");
    assert_eq!(partition.isr, [1]);
    assert!(plan::elect_leaders(&image, 1).is_empty());
}

#[test]
fn a_snapshot_restores_the_same_image() {
    let mut image = cluster();
    let configs = ResourceConfigMap::from([("retention.ms".to_owned(), "1000".to_owned())]);
    create(&mut image, &CreateTopic { configs, ..new_topic("flights") });
    create(&mut image, &new_topic("airports"));
    let id = image.topic("airports").unwrap().id;
    let moved = PartitionChangeRecord {
        partition_id: 1,
        topic_id: id,
        leader: -1,
        isr: Some(Vec::new()),
        directories: Some(vec![Uuid::random()]),
        ..Default::default()
    };
    apply(&mut image, vec![MetadataRecord::PartitionChange(moved)]);
    let ids = plan::allocate_producer_ids(&image, 1, 0).record;
    apply(&mut image, vec![ids]);
    // Add records from Apache Kafka: a controller registration, a group config, and a NoOpRecord, which snapshots drop.
    let controller = Bytes::from_static(&[1, 27, 0, 42, 42]);
    let group = ConfigRecord { resource_type: 32, resource_name: "gulls".into(), name: "a".into(), value: None };
    let foreign = vec![
        MetadataRecord::Other { key: 27, value: controller.clone() },
        MetadataRecord::Config(group),
        MetadataRecord::Other { key: 20, value: Bytes::from_static(&[1, 20, 0, 0]) },
    ];
    apply(&mut image, foreign);
    let records = image.records();
    let MetadataRecord::FeatureLevel(first) = &records[0] else { panic!("{records:?}") };
    assert_eq!(first.name, Str::from("metadata.version"));
    assert!(records.contains(&MetadataRecord::Other { key: 27, value: controller }));
    assert!(!records.iter().any(|record| matches!(record, MetadataRecord::Other { key: 20, .. })));
    let mut again = MetadataImage::default();
    apply(&mut again, records);
    assert_eq!(again, image);
}

#[test]
fn an_unregistered_broker_is_removed_from_the_image() {
    let mut image = cluster();
    let gone = UnregisterBrokerRecord { broker_id: 1, broker_epoch: 0 };
    apply(&mut image, vec![MetadataRecord::UnregisterBroker(gone)]);
    assert_eq!(image.brokers().count(), 0);
}

/// Rebuilds an image from its encoded snapshot records.
fn restored(image: &MetadataImage) -> MetadataImage {
    let decode = |record: &MetadataRecord| MetadataRecord::decode(record.encode().unwrap()).unwrap();
    let mut restored = MetadataImage::default();
    apply(&mut restored, image.records().iter().map(decode).collect());
    restored
}

#[test]
fn a_snapshot_preserves_the_epoch_of_an_unregistered_broker() {
    let mut image = cluster();
    let broker = crate::records::RegisterBrokerRecord { broker_id: 2, broker_epoch: 7, ..Default::default() };
    apply(&mut image, vec![MetadataRecord::RegisterBroker(broker)]);
    let records = plan::unregister_broker(&image, 2).unwrap();
    apply(&mut image, records);

    assert_eq!(restored(&image).next_broker_epoch(), 8);
    assert_eq!(restored(&image), image);
}

#[test]
fn an_added_replica_has_an_assignment_epoch_until_it_is_in_sync() {
    let topic_id = Uuid([7; 16]);
    let topic = crate::records::TopicRecord { name: "flights".into(), topic_id };
    let partition = crate::records::PartitionRecord {
        partition_id: 0,
        topic_id,
        replicas: vec![1],
        isr: vec![1],
        partition_epoch: 0,
        ..Default::default()
    };
    let mut image = MetadataImage::default();
    apply(&mut image, vec![MetadataRecord::Topic(topic), MetadataRecord::Partition(partition)]);

    let mut epoch_after = |replicas: &[i32], isr: &[i32]| {
        let replicas = Some(replicas.to_vec());
        let isr = Some(isr.to_vec());
        let change = PartitionChangeRecord { partition_id: 0, topic_id, replicas, isr, ..Default::default() };
        apply(&mut image, vec![MetadataRecord::PartitionChange(change)]);
        assert_eq!(restored(&image), image);
        image.partition("flights", 0).unwrap().assignment_epochs.get(&2).copied()
    };
    assert_eq!(epoch_after(&[1, 2], &[1]), Some(1));
    assert_eq!(epoch_after(&[2, 1], &[1]), Some(1));
    assert_eq!(epoch_after(&[1], &[1]), None);
    assert_eq!(epoch_after(&[1, 2], &[1]), Some(4));
    assert_eq!(epoch_after(&[1, 2], &[1, 2]), None);
    assert_eq!(epoch_after(&[1, 2], &[1]), None);
}
