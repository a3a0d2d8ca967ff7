//! Example-based tests of leader election with an empty ISR (KIP-966).

use strandline_config::ConfigValues;
use strandline_config::alter::AlterConfigOp;
use strandline_protocol::{ErrorCode, Str};

use super::super::failover::tests::{apply, cluster, fence, isr_request, unfence};
use super::*;
use crate::ResourceType;
use crate::plan::{self, NewBrokerRegistration};
use crate::records::{FeatureLevelRecord, MetadataRecord};

/// Returns a cluster with ELR enabled, `min.insync.replicas=2`, and one partition on brokers 1, 2 and 3.
fn eligible() -> MetadataImage {
    let mut image = cluster(&[&[1, 2, 3]]);
    keep(&mut image);
    image
}

/// Enables ELR and sets `min.insync.replicas=2`.
pub(in crate::plan) fn keep(image: &mut MetadataImage) {
    let feature = FeatureLevelRecord { name: Str::from(ELIGIBLE_FEATURE), feature_level: 1 };
    let min = super::super::configs::config_record(ResourceType::Broker, "", MIN_IN_SYNC, Some("2"));
    apply(image, [MetadataRecord::FeatureLevel(feature), min]);
}

/// Restarts a broker after a clean or unclean shutdown.
pub(in crate::plan) fn restart(image: &mut MetadataImage, id: NodeId, clean: bool) {
    let known = image.broker(id).unwrap();
    let previous_epoch = if clean { known.epoch } else { -1 };
    let log_dir = known.log_dirs[0];
    let start = NewBrokerRegistration { previous_epoch, ..NewBrokerRegistration::new(id, "localhost", 9092, log_dir) };
    let records = plan::register_broker(image, &start, false).unwrap();
    apply(image, records);
}

/// Returns the leader, ISR, eligible replicas, last leader, and whether the partition is recovering.
fn state(image: &MetadataImage) -> (NodeId, &[NodeId], &[NodeId], &[NodeId], bool) {
    let partition = image.partition("t", 0).unwrap();
    let PartitionImage { leader, isr, eligible, last_known_eligible, is_leader_recovering, .. } = partition;
    (*leader, isr, eligible, last_known_eligible, *is_leader_recovering)
}

fn alter(image: &mut MetadataImage, isr: &[NodeId]) {
    let records = plan::alter_isr(image, &isr_request(image, isr)).unwrap();
    apply(image, records);
}

#[test]
fn a_replica_that_leaves_below_min_isr_stays_eligible() {
    let mut image = eligible();
    fence(&mut image, 3);
    assert_eq!(state(&image), (1, &[1, 2][..], &[][..], &[][..], false), "two are enough");
    alter(&mut image, &[1]);
    assert_eq!(state(&image), (1, &[1][..], &[2][..], &[][..], false));
    fence(&mut image, 1);
    // Broker 2 is available and has every acknowledged record.
    assert_eq!(state(&image), (2, &[2][..], &[1][..], &[][..], false));
    fence(&mut image, 2);
    assert_eq!(state(&image), (NO_LEADER, &[][..], &[1, 2][..], &[2][..], false));
    unfence(&mut image, 3);
    assert_eq!(state(&image).0, NO_LEADER, "it left while enough were in sync, and may lack what came then");
    unfence(&mut image, 1);
    assert_eq!(state(&image), (1, &[1][..], &[2][..], &[][..], false));
    unfence(&mut image, 2);
    alter(&mut image, &[1, 2]);
    assert_eq!(
        state(&image),
        (1, &[1, 2][..], &[][..], &[][..], false),
        "as many as needed: no other replica is eligible"
    );
}

#[test]
fn an_uncleanly_stopped_replica_is_not_eligible() {
    let mut image = eligible();
    [3, 2].into_iter().for_each(|id| fence(&mut image, id));
    assert_eq!(state(&image), (1, &[1][..], &[2][..], &[][..], false));
    restart(&mut image, 2, true);
    assert_eq!(state(&image).2, [2]);
    restart(&mut image, 2, false);
    assert_eq!(state(&image), (1, &[1][..], &[][..], &[][..], false));
    // The leader is killed. It may have lost records, so no replica is known to have all of them.
    restart(&mut image, 1, false);
    assert_eq!(state(&image), (NO_LEADER, &[][..], &[][..], &[1][..], false));
    unfence(&mut image, 2);
    assert_eq!(state(&image).0, NO_LEADER, "the last leader is waited for");
    unfence(&mut image, 1);
    assert_eq!(state(&image).0, NO_LEADER, "the logs are compared first");
    let records = plan::elect_last_leader(&image, 1);
    apply(&mut image, records);
    assert_eq!(state(&image), (1, &[1][..], &[][..], &[][..], true));
    alter(&mut image, &[1, 2]);
    assert_eq!(state(&image), (1, &[1, 2][..], &[][..], &[][..], false), "who asks has looked through its log");
}

#[test]
fn sole_replica_leads_again_after_clean_or_unclean_shutdown() {
    for (clean, recovers) in [(true, false), (false, true)] {
        let mut image = cluster(&[&[1]]);
        keep(&mut image);
        restart(&mut image, 1, clean);
        assert_eq!(state(&image).0, NO_LEADER);
        unfence(&mut image, 1);
        assert_eq!(state(&image), (1, &[1][..], &[][..], &[][..], recovers));
    }
}

#[test]
fn without_the_feature_the_last_replica_stays_in_sync() {
    let mut image = cluster(&[&[1, 2, 3]]);
    [1, 2, 3].into_iter().for_each(|id| fence(&mut image, id));
    assert_eq!(state(&image), (NO_LEADER, &[3][..], &[][..], &[][..], false));
    restart(&mut image, 3, false);
    [1, 3].into_iter().for_each(|id| unfence(&mut image, id));
    assert_eq!(state(&image), (3, &[3][..], &[][..], &[][..], false));
}

#[test]
fn an_eligible_replica_may_lead_after_the_feature_is_switched_off() {
    let mut image = eligible();
    [3, 2, 1].into_iter().for_each(|id| fence(&mut image, id));
    assert_eq!(state(&image), (NO_LEADER, &[][..], &[1, 2][..], &[1][..], false));
    let off = FeatureLevelRecord { name: Str::from(ELIGIBLE_FEATURE), feature_level: 0 };
    apply(&mut image, [MetadataRecord::FeatureLevel(off)]);
    unfence(&mut image, 3);
    assert_eq!(state(&image).0, NO_LEADER, "it left before the others");
    restart(&mut image, 1, false);
    assert_eq!(state(&image).2, [2], "it may have lost what it had");
    unfence(&mut image, 2);
    assert_eq!(state(&image), (2, &[2][..], &[][..], &[1][..], false));
    // With the feature disabled, the last in-sync replica stays in the ISR.
    fence(&mut image, 2);
    assert_eq!(state(&image).1, [2]);
}

#[test]
fn changing_min_insync_replicas_clears_eligible_replicas() {
    let mut image = eligible();
    [3, 2].into_iter().for_each(|id| fence(&mut image, id));
    assert_eq!(state(&image).2, [2]);
    let none: [(&str, &str); 0] = [];
    let values = std::sync::Arc::new(ConfigValues::broker(none).unwrap().0);
    let set = |value: &str| vec![(MIN_IN_SYNC.to_owned(), AlterConfigOp::Set(value.to_owned()))];
    let altered =
        |image: &MetadataImage, kind, name, changes| plan::alter_configs(image, &values, (kind, name), changes);
    // With a minimum of 1, broker 1 can acknowledge records that broker 2 does not have.
    let records = altered(&image, ResourceType::Topic, "t", set("1")).unwrap();
    apply(&mut image, records);
    assert_eq!(state(&image), (1, &[1][..], &[][..], &[][..], false));
    let refused = |name, changes| altered(&image, ResourceType::Broker, name, changes).unwrap_err().code;
    assert_eq!(refused("1", set("1")), ErrorCode::INVALID_CONFIG, "it is one for all brokers");
    assert_eq!(refused("", vec![(MIN_IN_SYNC.to_owned(), AlterConfigOp::Delete)]), ErrorCode::INVALID_CONFIG);
}

#[test]
fn an_unclean_election_can_choose_any_replica() {
    let mut image = eligible();
    [3, 2, 1].into_iter().for_each(|id| fence(&mut image, id));
    unfence(&mut image, 3);
    assert!(plan::elect_unclean(&image, |_| false, 10).is_empty());
    let records = plan::elect_unclean(&image, |topic| topic == "t", 10);
    apply(&mut image, records);
    assert_eq!(state(&image), (3, &[3][..], &[][..], &[][..], true));
    assert!(plan::elect_unclean(&image, |_| true, 10).is_empty(), "it has a leader");
}
