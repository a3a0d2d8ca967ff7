//! Tests for the group APIs' error responses, which Kafka's tools and clients depend on.

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use strandline_protocol::messages::describe_groups::DescribeGroupsRequest;
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use strandline_protocol::messages::offset_delete::OffsetDeleteRequest;
use strandline_protocol::messages::share_group_describe::ShareGroupDescribeRequest;
use strandline_protocol::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use strandline_protocol::messages::streams_group_describe::StreamsGroupDescribeRequest;
use strandline_protocol::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};

use crate::internal_topics::on_one_broker;
use crate::wire::Wire;

#[test]
fn offset_commit_to_an_unknown_group_is_rejected() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let commit = |generation| OffsetCommitRequest {
            group_id: "g".into(),
            generation_id_or_member_epoch: generation,
            member_id: "m".into(),
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                partitions: vec![OffsetCommitRequestPartition::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut code = |version| wire.call(&commit(3), version).unwrap().topics[0].partitions[0].error_code;
        assert_eq!((code(2), code(8)), (ErrorCode::ILLEGAL_GENERATION, ErrorCode::ILLEGAL_GENERATION));
        assert_eq!(code(9), ErrorCode::GROUP_ID_NOT_FOUND);
    });
}

#[test]
fn missing_group_errors_match_kafka() {
    on_one_broker(|wire| {
        let request = DescribeGroupsRequest { groups: vec!["g".into()], ..Default::default() };
        let group = wire.call(&request, 6).unwrap().groups.remove(0);
        assert_eq!(group.error_code, ErrorCode::GROUP_ID_NOT_FOUND);
        assert_eq!(group.error_message.unwrap().to_string(), "Group g not found.");
        let delete = |group: &str| OffsetDeleteRequest { group_id: group.into(), topics: Vec::new() };
        assert_eq!(wire.call(&delete(""), 0).unwrap().error_code, ErrorCode::INVALID_GROUP_ID);
        assert_eq!(wire.call(&delete("g"), 0).unwrap().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    });
}

#[test]
fn describe_distinguishes_missing_group_from_wrong_group_type() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let request = ConsumerGroupDescribeRequest { group_ids: vec!["g".into()], ..Default::default() };
        let message = |wire: &mut Wire| wire.call(&request, 1).unwrap().groups.remove(0).error_message.unwrap();
        assert_eq!(message(wire).as_str(), "Group g not found.");
        assert_eq!(join_share_group(wire, "g"), ErrorCode::NONE);
        assert_eq!(message(wire).as_str(), "Group g is not a consumer group.");
    });
}

fn join_share_group(wire: &mut Wire, group: &str) -> ErrorCode {
    let subscribed_topic_names = Some(vec!["t".into()]);
    let request = ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "m".into(),
        subscribed_topic_names,
        ..Default::default()
    };
    wire.call(&request, 1).unwrap().error_code
}

#[test]
fn group_apis_are_rejected_while_their_feature_is_disabled() {
    on_one_broker(|wire| {
        assert_eq!(wire.create("t"), ErrorCode::NONE);
        let group_ids = || vec!["g".into(), "h".into()];
        for (level, upgrade_type, code) in
            [(0, 2, ErrorCode::UNSUPPORTED_VERSION), (1, 1, ErrorCode::GROUP_ID_NOT_FOUND)]
        {
            let key = |feature: &str| FeatureUpdateKey {
                feature: feature.into(),
                max_version_level: level,
                upgrade_type,
                ..Default::default()
            };
            let feature_updates = ["group.version", "share.version", "streams.version"].map(key).to_vec();
            let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
            assert_eq!(wire.call(&request, 2).unwrap().error_code, ErrorCode::NONE);
            let consumer = wire.call(&ConsumerGroupDescribeRequest { group_ids: group_ids(), ..Default::default() }, 1);
            let share = wire.call(&ShareGroupDescribeRequest { group_ids: group_ids(), ..Default::default() }, 1);
            let streams = wire.call(&StreamsGroupDescribeRequest { group_ids: group_ids(), ..Default::default() }, 0);
            let codes = (consumer.unwrap().groups.iter().map(|group| group.error_code))
                .chain(share.unwrap().groups.iter().map(|group| group.error_code))
                .chain(streams.unwrap().groups.iter().map(|group| group.error_code))
                .collect::<Vec<_>>();
            assert_eq!(codes, [code; 6]);
            assert_eq!(join_share_group(wire, "i"), if level == 0 { code } else { ErrorCode::NONE });
        }
    });
}
