//! Resolves a partition's `min.insync.replicas`.
//!
//! The first value that is set applies: the topic's, the cluster-wide dynamic one, the leader's property. The default is
//! 2 for three or more replicas, and otherwise 1. A replica that is still being added does not count, because writes
//! would otherwise fail until it has caught up.
//!
//! The controller keeps a replica eligible for leadership (KIP-966) only while the leader cannot commit records without
//! it, so the controller must never assume a higher minimum than the leader enforces. Each broker therefore registers
//! its property, and the controller uses the lowest value among a partition's replicas.

use strandline_common::ids::NodeId;
use strandline_config::{ConfigValues, broker as broker_key, topic as topic_key};
use strandline_protocol::Str;

use super::change::MIN_IN_SYNC;
use super::configs::{config_record, forget_eligible};
use crate::image::{BrokerImage, MetadataImage, PartitionImage, ResourceType};
use crate::records::{BrokerFeature, MetadataRecord};

/// The feature whose highest level is a broker's `min.insync.replicas` property, or [`UNSET`]. It is never finalized.
const PROPERTY_FEATURE: &str = "strandline.min.insync.replicas";
const UNSET: i16 = 0;

/// Returns the default minimum for a partition with this many replicas.
pub fn default_min_in_sync(replicas: usize) -> usize {
    if replicas >= 3 { 2 } else { 1 }
}

/// Returns the minimum that a partition's leader enforces, given its topic's configs.
pub fn leader_min_in_sync(topic_values: &ConfigValues, partition: &PartitionImage) -> i32 {
    if topic_values.is_set_or_inherited(topic_key::MIN_INSYNC_REPLICAS) {
        return topic_values.get(topic_key::MIN_INSYNC_REPLICAS);
    }
    let default = default_min_in_sync(partition.established_replica_count());
    i32::try_from(default).unwrap_or(i32::MAX)
}

/// Returns the feature with which a broker registers its `min.insync.replicas` property.
pub fn min_in_sync_feature(properties: &ConfigValues) -> BrokerFeature {
    let key = broker_key::MIN_INSYNC_REPLICAS;
    let level = if properties.is_set(key) { i16::try_from(properties.get(key)).unwrap_or(i16::MAX) } else { UNSET };
    BrokerFeature { name: Str::from(PROPERTY_FEATURE), min_supported_version: UNSET, max_supported_version: level }
}

/// Returns a broker's registered property, or `None` if the broker runs an earlier release.
fn registered_level(broker: &BrokerImage) -> Option<i16> {
    broker.features.iter().find(|feature| feature.name == PROPERTY_FEATURE).map(|feature| feature.max_level)
}

fn stored(image: &MetadataImage, kind: ResourceType, name: &str) -> Option<usize> {
    image.configs(kind, name)?.get(MIN_IN_SYNC)?.parse().ok()
}

/// Returns the minimum in the metadata: the topic's, or else the cluster-wide one.
pub(super) fn stored_min_in_sync(image: &MetadataImage, topic: &str) -> Option<usize> {
    stored(image, ResourceType::Topic, topic).or_else(|| stored(image, ResourceType::Broker, ""))
}

/// Returns the minimum that the controller can rely on, whichever of `replicas` leads.
pub(super) fn min_in_sync(image: &MetadataImage, topic: &str, replicas: &[NodeId], adding: &[NodeId]) -> usize {
    if let Some(minimum) = stored_min_in_sync(image, topic) {
        return minimum;
    }

    let enforced_by = |broker: &BrokerImage| match registered_level(broker) {
        Some(UNSET) => default_min_in_sync(replicas.len().saturating_sub(adding.len())),
        Some(property) => usize::try_from(property).unwrap_or(1),
        None => 1,
    };
    replicas.iter().filter_map(|id| image.broker(*id)).map(enforced_by).min().unwrap_or(1)
}

/// Removes the cluster-wide value that Apache Kafka or an earlier release copied from its properties at first startup,
/// and that would hide the brokers' properties forever.
///
/// Such a copy looks like a user's setting. It is therefore removed only if it is 1, which cannot weaken any guarantee,
/// or if every broker has the same property, which changes nothing.
pub fn remove_copied_min_in_sync(image: &MetadataImage) -> Vec<MetadataRecord> {
    let Some(value) = stored(image, ResourceType::Broker, "") else { return Vec::new() };
    let can_do_without = |broker: &BrokerImage| {
        registered_level(broker).is_some_and(|property| value == 1 || usize::try_from(property) == Ok(value))
    };
    if image.has_explicit_min_in_sync() || image.brokers().next().is_none() || !image.brokers().all(can_do_without) {
        return Vec::new();
    }

    let removal = config_record(ResourceType::Broker, "", MIN_IN_SYNC, None);
    [removal].into_iter().chain(forget_eligible(image, ResourceType::Broker, "")).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_common::ids::Uuid;
    use strandline_config::alter::AlterConfigOp;

    use super::*;
    use crate::plan::failover::tests::apply;
    use crate::plan::{NewBrokerRegistration, alter_configs, register_broker};

    /// Stands for the property of a broker that runs an earlier release.
    const EARLIER_RELEASE: &str = "earlier release";

    /// Registers brokers 1, 2, ... with these properties. An empty string leaves the property unset.
    fn cluster(properties: &[&str]) -> MetadataImage {
        let mut image = MetadataImage::default();
        for (id, property) in (1..).zip(properties) {
            let mut registration = NewBrokerRegistration::new(id, "localhost", 9092, Uuid::random());
            if *property != EARLIER_RELEASE {
                let pairs = [(MIN_IN_SYNC, *property)].into_iter().filter(|(_, value)| !value.is_empty());
                registration.features.push(min_in_sync_feature(&ConfigValues::broker(pairs).unwrap().0));
            }
            let records = register_broker(&image, &registration, false).unwrap();
            apply(&mut image, records);
        }
        image
    }

    #[test]
    fn the_default_is_two_for_three_established_replicas() {
        let image = cluster(&["", "", ""]);
        assert_eq!(min_in_sync(&image, "t", &[1, 2, 3], &[]), 2);
        assert_eq!(min_in_sync(&image, "t", &[1, 2], &[]), 1);
        assert_eq!(min_in_sync(&image, "t", &[1, 2, 3], &[2, 3]), 1);
    }

    #[test]
    fn the_controller_assumes_the_lowest_minimum_of_any_replica() {
        for (properties, expected) in [(["3", "3", "3"], 3), (["3", "", "3"], 2), (["", "1", ""], 1)] {
            assert_eq!(min_in_sync(&cluster(&properties), "t", &[1, 2, 3], &[]), expected, "{properties:?}");
        }
        assert_eq!(min_in_sync(&cluster(&["", "", EARLIER_RELEASE]), "t", &[1, 2, 3], &[]), 1);
    }

    #[test]
    fn a_copied_value_is_removed_only_if_that_weakens_nothing() {
        for (value, properties, is_removed) in [
            ("1", ["", ""], true),
            ("1", ["2", "2"], true),
            ("2", ["2", "2"], true),
            ("2", ["2", ""], false),
            ("3", ["2", "2"], false),
            ("1", ["", EARLIER_RELEASE], false),
        ] {
            let mut image = cluster(&properties);
            image.set_config(ResourceType::Broker, "", MIN_IN_SYNC, Some(value)).unwrap();
            let records = remove_copied_min_in_sync(&image);
            apply(&mut image, records);
            assert_eq!(stored_min_in_sync(&image, "t").is_none(), is_removed, "{value}, {properties:?}");
        }
    }

    #[test]
    fn a_value_that_a_user_set_is_kept() {
        let mut image = cluster(&["", ""]);
        let properties = Arc::new(ConfigValues::broker([("node.id", "1")]).unwrap().0);
        let change = (MIN_IN_SYNC.to_owned(), AlterConfigOp::Set("1".to_owned()));
        let records = alter_configs(&image, &properties, (ResourceType::Broker, ""), vec![change]).unwrap();
        apply(&mut image, records);
        assert_eq!(remove_copied_min_in_sync(&image), []);
    }
}
