//! Cluster-wide feature levels, and how they are upgraded and downgraded (UpdateFeatures).
//!
//! ```text
//! metadata.version                  the format of all records: only the level of Apache Kafka 4.3 is supported
//! eligible.leader.replicas.version  0: off; 1: replicas can stay eligible when they leave the ISR (KIP-966)
//! group.version                     1: consumer groups (KIP-848) are served
//! share.version                     1: share groups (KIP-932) are served; 2: with dead-letter topics (KIP-1191)
//! streams.version                   1: streams groups (KIP-1071) are served
//! transaction.version               2: the epoch of a producer is raised with each transaction (KIP-890)
//! ```
//! The rules follow Kafka's `FeatureControlManager`. This controller and every registered broker must support the new
//! level, and a request with several features is applied atomically. Enabling eligible leader replicas removes any
//! per-broker dynamic `min.insync.replicas`.
//!
//! A cluster created by an earlier release has no level for the newer group types. Those features are served as soon as
//! all registered brokers support them, and the next broker registration persists their levels.

use std::ops::RangeInclusive;

use strandline_common::ids::NodeId;
use strandline_protocol::{ErrorCode, Str};

use super::change::{ELIGIBLE_FEATURE, MIN_IN_SYNC};
use super::configs::config_record;
use super::{ApiError, MetadataRecordsResult, NewBrokerRegistration};
use crate::image::{BrokerImage, MetadataImage, ResourceType};
use crate::records::{FeatureLevelRecord, MetadataRecord};

/// The feature that versions the metadata record format.
const METADATA_VERSION_FEATURE: &str = "metadata.version";

/// The `metadata.version` level of a new cluster, matching Apache Kafka 4.3.
const METADATA_VERSION: i16 = 30;

/// The supported levels of eligible leader replicas.
const ELIGIBLE_LEVELS: RangeInclusive<i16> = 0..=1;

/// The lowest `metadata.version` level that supports eligible leader replicas (Apache Kafka 4.0).
const ELIGIBLE_FROM: i16 = 23;

/// The feature that versions the consumer group protocol.
pub const GROUP_FEATURE: &str = "group.version";

/// The supported range of `group.version`.
const GROUP_LEVELS: RangeInclusive<i16> = 0..=1;

/// The feature that enables share groups.
pub const SHARE_FEATURE: &str = "share.version";

/// The supported range of `share.version`.
const SHARE_LEVELS: RangeInclusive<i16> = 0..=2;

/// The feature that enables streams groups.
pub const STREAMS_FEATURE: &str = "streams.version";

/// The supported range of `streams.version`.
const STREAMS_LEVELS: RangeInclusive<i16> = 0..=1;

/// The feature that versions the transaction protocol.
const TRANSACTION_FEATURE: &str = "transaction.version";

/// The supported range of `transaction.version`.
const TRANSACTION_LEVELS: RangeInclusive<i16> = 0..=2;

/// A feature, and the levels at which it is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedFeature<'a> {
    /// The feature's name.
    pub name: &'a str,
    /// The lowest supported level.
    pub min_level: i16,
    /// The highest supported level.
    pub max_level: i16,
}

impl SupportedFeature<'_> {
    const fn new(name: &str, levels: RangeInclusive<i16>) -> SupportedFeature<'_> {
        SupportedFeature { name, min_level: *levels.start(), max_level: *levels.end() }
    }
}

/// The supported features.
pub const FEATURES: [SupportedFeature<'static>; 6] = [
    SupportedFeature::new(METADATA_VERSION_FEATURE, METADATA_VERSION..=METADATA_VERSION),
    SupportedFeature::new(ELIGIBLE_FEATURE, ELIGIBLE_LEVELS),
    SupportedFeature::new(GROUP_FEATURE, GROUP_LEVELS),
    SupportedFeature::new(SHARE_FEATURE, SHARE_LEVELS),
    SupportedFeature::new(STREAMS_FEATURE, STREAMS_LEVELS),
    SupportedFeature::new(TRANSACTION_FEATURE, TRANSACTION_LEVELS),
];

/// The feature for mirror topics. Brokers advertise it at registration, but it is never finalized, because Apache Kafka
/// and earlier releases could then not open the metadata.
pub(super) const MIRROR_FEATURE: SupportedFeature<'static> =
    SupportedFeature::new("strandline.mirror.version", 0..=KNOWS_STOPPING);
/// The levels at which a broker rejects writes to an active mirror topic, and also to a stopping mirror topic.
pub(super) const KNOWS_MIRRORING: i16 = 1;
pub(super) const KNOWS_STOPPING: i16 = 2;

/// The features that are enabled automatically after an upgrade, with their levels.
const AUTOMATIC: [(&str, i16); 3] = [
    (GROUP_FEATURE, *GROUP_LEVELS.end()),
    (SHARE_FEATURE, *SHARE_LEVELS.end()),
    (STREAMS_FEATURE, *STREAMS_LEVELS.end()),
];

/// Returns a feature's effective level, including automatic features that all brokers support but that are not
/// finalized yet.
pub fn served_level(image: &MetadataImage, name: &str) -> i16 {
    match unset_features(image).find(|(unset, _)| *unset == name) {
        Some((_, level)) if supported_by_all(image, name, level) => level,
        _ => level_of(image, name),
    }
}

/// Returns whether every registered broker supports a level of a feature.
pub fn supported_by_all(image: &MetadataImage, name: &str, level: i16) -> bool {
    image.brokers().all(|broker| supports(broker, name, level))
}

fn supports(broker: &BrokerImage, name: &str, level: i16) -> bool {
    broker
        .features
        .iter()
        .any(|feature| feature.name == name && (feature.min_level..=feature.max_level).contains(&level))
}

/// Returns the automatic features whose level has never been set.
fn unset_features(image: &MetadataImage) -> impl Iterator<Item = (&'static str, i16)> {
    AUTOMATIC
        .into_iter()
        .filter(|(name, _)| !image.features().contains_key(*name) && !image.disabled_features.contains(*name))
}

/// Returns the records that finalize the automatic features that all brokers support, including the one now
/// registering.
pub(super) fn finalize(image: &MetadataImage, registration: &NewBrokerRegistration) -> Vec<MetadataRecord> {
    // Do not finalize features in an older Apache Kafka data directory, which that Kafka version must still be able to
    // read.
    let is_ours = level_of(image, METADATA_VERSION_FEATURE) == METADATA_VERSION;
    let supported = unset_features(image).filter(|(name, level)| {
        let mut own = registration.features.iter().filter(|known| *known.name == **name);
        is_ours
            && own.any(|known| (known.min_supported_version..=known.max_supported_version).contains(level))
            && image.brokers().all(|broker| broker.id == registration.id || supports(broker, name, *level))
    });
    supported.map(|(name, level)| level_record(name, level)).collect()
}

/// Returns the initial records of a new cluster: the feature levels.
pub fn bootstrap() -> Vec<MetadataRecord> {
    vec![
        level_record(METADATA_VERSION_FEATURE, METADATA_VERSION),
        level_record(ELIGIBLE_FEATURE, *ELIGIBLE_LEVELS.end()),
        level_record(GROUP_FEATURE, *GROUP_LEVELS.end()),
        level_record(SHARE_FEATURE, *SHARE_LEVELS.end()),
        level_record(STREAMS_FEATURE, *STREAMS_LEVELS.end()),
        level_record(TRANSACTION_FEATURE, *TRANSACTION_LEVELS.end()),
    ]
}

/// Returns the features that this cluster can enable. A feature inherited from Apache Kafka that Strandline only
/// preserves is fixed at its current level.
pub fn supported_features(image: &MetadataImage) -> Vec<SupportedFeature<'_>> {
    let inherited =
        image.features().iter().filter(|(name, _)| !FEATURES.iter().any(|known| known.name == name.as_str()));
    FEATURES.into_iter().chain(inherited.map(|(name, level)| SupportedFeature::new(name, *level..=*level))).collect()
}

/// The allowed direction of a level change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeType {
    /// Raises the level.
    Upgrade,
    /// Lowers the level, if no metadata is lost.
    SafeDowngrade,
    /// Lowers the level, even if metadata is lost.
    UnsafeDowngrade,
}

impl UpgradeType {
    /// Returns the type with the number `code`, if there is one.
    pub fn from_code(code: i8) -> Option<UpgradeType> {
        match code {
            1 => Some(UpgradeType::Upgrade),
            2 => Some(UpgradeType::SafeDowngrade),
            3 => Some(UpgradeType::UnsafeDowngrade),
            _ => None,
        }
    }
}

/// A request to change a feature's level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureUpdate {
    /// The feature.
    pub name: String,
    /// The new level. 0 disables the feature.
    pub level: i16,
    /// The allowed direction; `None` if the request's type is unknown.
    pub upgrade_type: Option<UpgradeType>,
}

/// Updates feature levels. `node` is this controller's ID.
///
/// # Errors
/// INVALID_UPDATE_VERSION, with the same message as Kafka.
pub fn update_features(image: &MetadataImage, node: NodeId, updates: &[FeatureUpdate]) -> MetadataRecordsResult {
    let mut records = Vec::new();
    for update in updates {
        let FeatureUpdate { name, level, .. } = update;
        may_update(image, node, update).map_err(|reason| {
            let message = format!("Invalid update version {level} for feature {name}. {reason}");
            ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message)
        })?;

        if level_of(image, name) != *level || unset_features(image).any(|(unset, _)| unset == name) {
            records.push(level_record(name, *level));
        }
        if name == ELIGIBLE_FEATURE && *level > 0 {
            records.extend(remove_per_broker_min_isr(image));
        }
    }
    Ok(records)
}

fn level_of(image: &MetadataImage, name: &str) -> i16 {
    image.features().get(name).copied().unwrap_or(0)
}

/// Checks whether a feature can move to the new level, and returns the reason if not.
fn may_update(image: &MetadataImage, node: NodeId, update: &FeatureUpdate) -> Result<(), String> {
    let FeatureUpdate { name, level, upgrade_type } = update;
    let reject = |reason: &str| Err(reason.to_owned());
    let Some(upgrade_type) = upgrade_type else {
        return reject("The controller does not support the given upgrade type.");
    };
    if *level < 0 {
        return reject("A feature version cannot be less than 0.");
    }

    let supported = supported_features(image);
    let local_feature = supported.iter().find(|known| known.name == name);
    let local_range = local_feature.map(|feature| feature.min_level..=feature.max_level);
    is_supported(*level, || format!("Local controller {node}"), local_range)?;
    for broker in image.brokers() {
        let feature = broker.features.iter().find(|feature| feature.name == *name);
        let broker_range = feature.map(|feature| feature.min_level..=feature.max_level);
        is_supported(*level, || format!("Broker {}", broker.id), broker_range)?;
    }

    let current = level_of(image, name);
    if *level < current && *upgrade_type == UpgradeType::Upgrade {
        return reject(
            "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.",
        );
    }
    if *level > current && *upgrade_type != UpgradeType::Upgrade {
        return reject("Can't downgrade to a newer version.");
    }

    if local_feature.is_none() {
        return Err(format!("Feature {name} not found."));
    }
    // An image from Apache Kafka may have an older version.
    if name == ELIGIBLE_FEATURE && *level > 0 && level_of(image, METADATA_VERSION_FEATURE) < ELIGIBLE_FROM {
        return Err(format!(
            "{name} could not be set to {level} because it depends on {METADATA_VERSION_FEATURE} level {ELIGIBLE_FROM}"
        ));
    }
    Ok(())
}

/// Checks that `level` is within a node's supported range. A node that does not know the feature supports only level 0.
fn is_supported(level: i16, who: impl Fn() -> String, range: Option<RangeInclusive<i16>>) -> Result<(), String> {
    let (min, max) = range.unwrap_or(0..=0).into_inner();
    if (min..=max).contains(&level) {
        Ok(())
    } else if max == 0 {
        Err(format!("{} does not support this feature.", who()))
    } else if min == max {
        Err(format!("{} only supports versions {min}", who()))
    } else {
        Err(format!("{} only supports versions {min}-{max}", who()))
    }
}

/// Returns the records that remove each broker's own dynamic `min.insync.replicas`, which the controller does not
/// consider when it computes eligible leader replicas.
fn remove_per_broker_min_isr(image: &MetadataImage) -> impl Iterator<Item = MetadataRecord> {
    let has_minimum =
        |name: &str| image.configs(ResourceType::Broker, name).is_some_and(|configs| configs.contains_key(MIN_IN_SYNC));

    // The empty resource name stands for the cluster-wide broker default.
    let mut overridden: Vec<&str> = image
        .resources_with_configs(ResourceType::Broker)
        .filter(|name| !name.is_empty() && has_minimum(name))
        .collect();
    overridden.sort_unstable();
    overridden.into_iter().map(|name| config_record(ResourceType::Broker, name, MIN_IN_SYNC, None))
}

fn level_record(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::FeatureLevel(FeatureLevelRecord { name: Str::from(name), feature_level: level })
}

#[cfg(test)]
mod tests;
