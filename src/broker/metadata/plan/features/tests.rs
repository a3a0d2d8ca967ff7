//! Tests of feature level changes and their Kafka-compatible error messages.

use strandline_common::ids::Uuid;

use super::super::configs::config_record;
use super::super::failover::tests::apply;
use super::*;
use crate::plan::{NewBrokerRegistration, register_broker, unfence_broker};

/// Creates a cluster with brokers 1 and 2. `eligible` enables eligible leader replicas.
fn cluster(eligible: bool) -> MetadataImage {
    let mut image = MetadataImage::default();
    apply(&mut image, bootstrap().into_iter().take(if eligible { 2 } else { 1 }));
    for id in [1, 2] {
        let registration = NewBrokerRegistration::new(id, "localhost", 9092, Uuid::random());
        let records = register_broker(&image, &registration, false).unwrap();
        apply(&mut image, records);
        let records = unfence_broker(&image, id);
        apply(&mut image, records);
    }
    image
}

fn update(name: &str, level: i16, upgrade_type: UpgradeType) -> FeatureUpdate {
    FeatureUpdate { name: name.into(), level, upgrade_type: Some(upgrade_type) }
}

fn up(level: i16) -> FeatureUpdate {
    update(ELIGIBLE_FEATURE, level, UpgradeType::Upgrade)
}

fn down(level: i16) -> FeatureUpdate {
    update(ELIGIBLE_FEATURE, level, UpgradeType::SafeDowngrade)
}

/// Returns the error message for a rejected update.
fn error_message(image: &MetadataImage, update: FeatureUpdate) -> String {
    let refused = update_features(image, 1, &[update]).unwrap_err();
    assert_eq!(refused.code, ErrorCode::INVALID_UPDATE_VERSION);
    refused.message
}

#[test]
fn upgrading_enables_eligible_leader_replicas() {
    let mut image = cluster(false);
    let own = config_record(ResourceType::Broker, "2", MIN_IN_SYNC, Some("3"));
    apply(&mut image, [own]);
    let records = update_features(&image, 1, &[up(1)]).unwrap();
    assert_eq!(
        records,
        [level_record(ELIGIBLE_FEATURE, 1), config_record(ResourceType::Broker, "2", MIN_IN_SYNC, None),]
    );
    apply(&mut image, records);
    assert_eq!(image.features().get(ELIGIBLE_FEATURE), Some(&1));
    assert_eq!(update_features(&image, 1, &[up(1)]).unwrap(), [], "what is so is left");
    let records = update_features(&image, 1, &[down(0)]).unwrap();
    assert_eq!(records, [level_record(ELIGIBLE_FEATURE, 0)]);
    apply(&mut image, records);
    assert!(!image.features().contains_key(ELIGIBLE_FEATURE));
    assert_eq!(update_features(&image, 1, &[down(0)]).unwrap(), []);
}

#[test]
fn an_old_broker_blocks_the_feature_until_it_registers_again() {
    let mut image = MetadataImage::default();
    apply(&mut image, bootstrap().into_iter().take(1));
    let mut registration = NewBrokerRegistration::new(1, "localhost", 9092, Uuid::random());
    let features = std::mem::take(&mut registration.features);
    let records = register_broker(&image, &registration, false).unwrap();
    apply(&mut image, records);
    assert_eq!(
        error_message(&image, up(1)),
        "Invalid update version 1 for feature eligible.leader.replicas.version. Broker 1 does not support this feature."
    );
    // The only broker restarts with feature support, and nothing else in its registration changes.
    let started = NewBrokerRegistration { features, incarnation_id: Uuid::random(), ..registration };
    let records = register_broker(&image, &started, false).unwrap();
    apply(&mut image, records);
    assert!(update_features(&image, 1, &[up(1)]).is_ok());
}

#[test]
fn invalid_feature_updates_return_kafka_error_messages() {
    let image = cluster(true);
    let invalid = "Invalid update version";
    let refusals = [
        (up(2), "2 for feature eligible.leader.replicas.version. Local controller 1 only supports versions 0-1"),
        (up(-1), "-1 for feature eligible.leader.replicas.version. A feature version cannot be less than 0."),
        (
            up(0),
            "0 for feature eligible.leader.replicas.version. Can't downgrade the version of this feature without setting \
             the upgrade type to either safe or unsafe downgrade.",
        ),
        (
            FeatureUpdate { upgrade_type: UpgradeType::from_code(0), ..up(1) },
            "1 for feature eligible.leader.replicas.version. The controller does not support the given upgrade type.",
        ),
        (
            update("metadata.version", 29, UpgradeType::UnsafeDowngrade),
            "29 for feature metadata.version. Local controller 1 only supports versions 30",
        ),
        (
            update("tides.version", 1, UpgradeType::Upgrade),
            "1 for feature tides.version. Local controller 1 does not support this feature.",
        ),
        (
            update("tides.version", 0, UpgradeType::SafeDowngrade),
            "0 for feature tides.version. Feature tides.version not found.",
        ),
    ];
    for (update, why) in refusals {
        assert_eq!(error_message(&image, update), format!("{invalid} {why}"));
    }
    let off = cluster(false);
    let why = format!("{invalid} 1 for feature {ELIGIBLE_FEATURE}. Can't downgrade to a newer version.");
    assert_eq!(error_message(&off, down(1)), why);
}

#[test]
fn feature_updates_are_atomic() {
    let image = cluster(true);
    let unknown = update("tides.version", 1, UpgradeType::Upgrade);
    assert!(update_features(&image, 1, &[down(0), unknown]).is_err());
    let same = update("metadata.version", 30, UpgradeType::Upgrade);
    assert_eq!(update_features(&image, 1, &[same, down(0)]).unwrap(), [level_record(ELIGIBLE_FEATURE, 0)]);
}

#[test]
fn older_kafka_metadata_version_rejects_enabling_elr() {
    let mut image = MetadataImage::default();
    apply(&mut image, [level_record(METADATA_VERSION_FEATURE, 22), level_record("tiers.version", 1)]);
    let why = "eligible.leader.replicas.version could not be set to 1 because it depends on metadata.version level 23";
    assert_eq!(error_message(&image, up(1)), format!("Invalid update version 1 for feature {ELIGIBLE_FEATURE}. {why}"));
    // Features that are only preserved cannot be changed.
    let off = update("tiers.version", 0, UpgradeType::SafeDowngrade);
    let why = "Invalid update version 0 for feature tiers.version. Local controller 1 only supports versions 1";
    assert_eq!(error_message(&image, off), why);
    let (foreign, own) = supported_features(&image).split_last().map(|(last, own)| (*last, own.to_vec())).unwrap();
    assert_eq!(own, FEATURES);
    assert_eq!((foreign.name, foreign.min_level, foreign.max_level), ("tiers.version", 1, 1));
}

#[test]
fn share_groups_activate_after_last_broker_upgrade_unless_disabled() {
    let mut image = MetadataImage::default();
    apply(&mut image, bootstrap().into_iter().take(2));
    let register = |image: &mut MetadataImage, id: NodeId, features: usize| {
        let mut registration = NewBrokerRegistration::new(id, "localhost", 9092, Uuid([id as u8; 16]));
        registration.features.truncate(features);
        let records = register_broker(image, &registration, false).unwrap();
        apply(image, records);
        (served_level(image, SHARE_FEATURE), image.features().get(SHARE_FEATURE).copied())
    };
    assert_eq!([1, 2].map(|id| register(&mut image, id, 2)), [(0, None); 2]);
    assert_eq!([1, 2].map(|id| register(&mut image, id, FEATURES.len())), [(0, None), (2, Some(2))]);
    let records = update_features(&image, 1, &[update(SHARE_FEATURE, 0, UpgradeType::SafeDowngrade)]).unwrap();
    apply(&mut image, records);
    let mut restored = MetadataImage::default();
    apply(&mut restored, image.records());
    assert_eq!(register(&mut restored, 1, FEATURES.len()), (0, None));
}
