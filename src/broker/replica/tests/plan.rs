//! Tests of the sequence of fetch requests that a follower plans.

use std::time::Duration;

use strandline_common::ids::{Offset, TopicIdPartition, Uuid};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::FetchRequest;

use super::super::following::FetchPosition;
use super::super::session::{FetchLimits, FollowerFetchPlan};

const A: TopicIdPartition = TopicIdPartition { topic_id: Uuid([1; 16]), partition: 0 };
const B: TopicIdPartition = TopicIdPartition { topic_id: Uuid([1; 16]), partition: 1 };
const C: TopicIdPartition = TopicIdPartition { topic_id: Uuid([2; 16]), partition: 0 };
const START: Duration = Duration::from_secs(100);

fn at(offset: Offset) -> FetchPosition {
    FetchPosition { leader_epoch: 3, offset, last_fetched_epoch: 2, log_start_offset: 0, high_watermark: offset }
}

fn plan(keys: &[TopicIdPartition]) -> FollowerFetchPlan {
    let mut plan = FollowerFetchPlan::new(FetchLimits::default());
    keys.iter().for_each(|key| plan.follow(*key, at(0), false));
    plan
}

fn next_request(plan: &mut FollowerFetchPlan, now: Duration) -> Option<FetchRequest> {
    plan.request(2, 9, now).map(|fetch| fetch.request)
}

/// Returns the partitions in a request, with their fetch offsets.
fn named(request: &FetchRequest) -> Vec<(TopicIdPartition, Offset)> {
    let topics = request.topics.iter();
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|requested| {
                (TopicIdPartition { topic_id: topic.topic_id, partition: requested.partition }, requested.fetch_offset)
            })
        })
        .collect()
}

fn left(request: &FetchRequest) -> Vec<TopicIdPartition> {
    let topics = request.forgotten_topics_data.iter();
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|index| TopicIdPartition { topic_id: topic.topic_id, partition: *index })
        })
        .collect()
}

#[test]
fn session_sends_all_partitions_first_and_then_only_changes() {
    let mut plan = plan(&[A, B, C]);
    let first = next_request(&mut plan, START).unwrap();
    assert_eq!((first.session_id, first.session_epoch), (0, 0));
    assert_eq!((first.replica_state.replica_id, first.replica_state.replica_epoch), (2, 9));
    assert_eq!(named(&first), [(A, 0), (B, 0), (C, 0)]);
    // The three partitions are grouped into two topics.
    assert_eq!(first.topics.len(), 2);

    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    plan.update_position(B, at(5));
    // A change to only the high watermark is not sent back to the leader.
    plan.update_position(A, FetchPosition { high_watermark: 9, ..at(0) });
    let second = next_request(&mut plan, START).unwrap();
    assert_eq!((second.session_id, second.session_epoch, named(&second)), (77, 1, vec![(B, 5)]));

    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    let third = next_request(&mut plan, START).unwrap();
    assert_eq!((third.session_epoch, named(&third)), (2, vec![]));
}

#[test]
fn without_a_session_every_request_lists_all_partitions() {
    let mut plan = plan(&[A, B]);
    for _ in 0..3 {
        assert_eq!(named(&next_request(&mut plan, START).unwrap()).len(), 2);
        plan.handle_response(ErrorCode::NONE, 0).unwrap();
    }
}

#[test]
fn a_session_that_the_leader_lost_is_restarted() {
    let mut plan = plan(&[A, B]);
    let _ = next_request(&mut plan, START);
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    let _ = next_request(&mut plan, START);
    plan.handle_response(ErrorCode::FETCH_SESSION_ID_NOT_FOUND, 0).unwrap();
    let again = next_request(&mut plan, START).unwrap();
    assert_eq!((again.session_id, again.session_epoch, named(&again).len()), (0, 0, 2));
    assert_eq!(plan.handle_response(ErrorCode::UNKNOWN_SERVER_ERROR, 0), Err(ErrorCode::UNKNOWN_SERVER_ERROR));
}

#[test]
fn a_removed_partition_is_forgotten_unless_it_is_added_again() {
    let mut plan = plan(&[A, B, C]);
    let _ = next_request(&mut plan, START);
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    plan.unfollow(A);
    plan.unfollow(C);
    plan.follow(C, at(3), false);
    let next = next_request(&mut plan, START).unwrap();
    assert_eq!((left(&next), named(&next)), (vec![A], vec![(C, 3)]));
}

#[test]
fn failed_partition_leaves_the_session_during_its_backoff() {
    let mut plan = plan(&[A, B]);
    let _ = next_request(&mut plan, START);
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    plan.back_off(A, START);
    assert_eq!(plan.requested_position(A, 9), None);
    let next = next_request(&mut plan, START).unwrap();
    assert_eq!((left(&next), named(&next)), (vec![A], vec![]));
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    assert_eq!(plan.next_resume_time(), Some(START + Duration::from_millis(5)));
    let back = next_request(&mut plan, START + Duration::from_secs(1)).unwrap();
    assert_eq!((left(&back), named(&back)), (vec![], vec![(A, 0)]));
}

#[test]
fn a_resumed_partition_is_not_also_removed_from_the_session() {
    let mut plan = plan(&[A]);
    next_request(&mut plan, START).unwrap();
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    // The partition backs off, but no request removes it from the session, because there is nothing else to fetch.
    plan.back_off(A, START);
    assert!(next_request(&mut plan, START).is_none());
    let again = next_request(&mut plan, START + Duration::from_secs(1)).unwrap();
    assert_eq!((named(&again), left(&again)), (vec![(A, 0)], vec![]));
}

#[test]
fn no_request_is_sent_while_all_partitions_pause() {
    let mut plan = plan(&[A, B]);
    let _ = next_request(&mut plan, START);
    plan.back_off_all(START);
    assert!(next_request(&mut plan, START).is_none());
    let later = START + Duration::from_secs(1);
    let again = next_request(&mut plan, later).unwrap();
    assert_eq!((again.session_id, named(&again).len()), (0, 2));
    assert_eq!(plan.next_resume_time(), None);
}

#[test]
fn response_applies_only_to_the_requested_position() {
    let mut plan = plan(&[A]);
    assert_eq!(plan.requested_position(A, 1), None);
    let number = plan.request(2, 9, START).unwrap().sequence;
    assert_eq!(plan.requested_position(A, number), Some(at(0)));
    // After the partition is followed again, the earlier response is stale even though the position is the same.
    plan.follow(A, at(0), false);
    assert_eq!(plan.requested_position(A, number), None);
    let next = plan.request(2, 9, START).unwrap().sequence;
    assert_eq!((plan.requested_position(A, number), plan.requested_position(A, next)), (None, Some(at(0))));
    assert_eq!(plan.requested_position(B, next), None);
}

#[test]
fn a_new_partition_is_requested_during_a_long_poll() {
    let mut plan = plan(&[A]);
    // The first request must not long-poll, because no other request can be sent until it is answered.
    assert_eq!(next_request(&mut plan, START).unwrap().max_wait_ms, 0);
    plan.follow(B, at(0), false);
    assert!(!plan.has_more(START));
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    let waits = next_request(&mut plan, START).unwrap();
    assert_eq!((waits.max_wait_ms, named(&waits)), (500, vec![(B, 0)]));
    assert!(!plan.has_more(START));
    plan.follow(C, at(0), false);
    assert!(plan.has_more(START));
    let behind = next_request(&mut plan, START).unwrap();
    assert_eq!((behind.session_epoch, named(&behind)), (2, vec![(C, 0)]));
    // The first response contains records for A. The second repeats them, because its request was already in flight.
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    assert_eq!(plan.requested_position(A, 2), Some(at(0)));
    plan.update_position(A, at(5));
    assert_eq!(plan.requested_position(A, 3), None);
    let third = next_request(&mut plan, START).unwrap();
    assert_eq!((third.session_epoch, named(&third)), (3, vec![(A, 5)]));
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    assert_eq!((plan.requested_position(A, 3), plan.requested_position(A, 4)), (None, Some(at(5))));
}

#[test]
fn without_a_session_only_the_first_request_skips_the_long_poll() {
    let mut plan = plan(&[A]);
    assert_eq!(next_request(&mut plan, START).unwrap().max_wait_ms, 0);
    plan.handle_response(ErrorCode::NONE, 0).unwrap();
    assert_eq!(next_request(&mut plan, START).unwrap().max_wait_ms, 500);
}

fn next_request_with_quota(plan: &mut FollowerFetchPlan, is_exceeded: bool) -> Option<FetchRequest> {
    plan.hold_back(|| is_exceeded);
    next_request(plan, START)
}

/// Establishes a session with all of the plan's partitions, using a response without records.
fn in_session(plan: &mut FollowerFetchPlan) {
    next_request(plan, START).unwrap();
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
}

#[test]
fn lagging_throttled_partitions_are_omitted_above_the_quota() {
    let mut plan = plan(&[B]);
    plan.follow(A, at(0), true);
    plan.follow(C, at(0), true);
    in_session(&mut plan);
    plan.record_lag(A, 0, 1);
    plan.record_lag(C, 9, 1);
    plan.update_position(C, at(5));
    let without = next_request_with_quota(&mut plan, true).unwrap();
    assert_eq!((named(&without), left(&without)), (vec![], vec![C]));
    assert!(plan.holds_back());
    // While C is held back, its position changes are not sent.
    plan.update_position(C, at(6));
    assert!(!plan.has_more(START));
    let again = next_request_with_quota(&mut plan, true).unwrap();
    assert_eq!((named(&again), left(&again)), (vec![], vec![]));
    let with = next_request_with_quota(&mut plan, false).unwrap();
    assert_eq!((named(&with), left(&with), plan.holds_back()), (vec![(C, 6)], vec![], false));
}

#[test]
fn no_request_is_sent_if_all_partitions_are_throttled() {
    let mut plan = plan(&[]);
    plan.follow(A, at(0), true);
    assert!(next_request_with_quota(&mut plan, true).is_none() && plan.holds_back());
    assert_eq!(plan.next_resume_time(), None);
    // Following the partition again, as in a new leader epoch, does not release it.
    plan.follow(A, at(1), true);
    assert!(next_request_with_quota(&mut plan, true).is_none() && plan.holds_back());
    assert_eq!(named(&next_request_with_quota(&mut plan, false).unwrap()), [(A, 1)]);
}

#[test]
fn response_applies_to_a_partition_throttled_after_the_request() {
    let mut plan = plan(&[]);
    plan.follow(A, at(0), true);
    let number = plan.request(2, 9, START).unwrap().sequence;
    plan.hold_back(|| true);
    assert_eq!(plan.requested_position(A, number), Some(at(0)));
    // The response brings the partition up to the high watermark.
    plan.record_lag(A, -1, 1);
    plan.update_position(A, at(4));
    plan.hold_back(|| true);
    assert!(!plan.holds_back());
    assert_eq!(named(&next_request(&mut plan, START).unwrap()), [(A, 4)]);
}

#[test]
fn only_responses_with_records_change_the_lag() {
    let mut plan = plan(&[]);
    plan.follow(A, at(0), true);
    plan.record_lag(A, 0, 0);
    // A leader that withholds records still sends its high watermark. A replica that was in sync must keep getting
    // records.
    plan.record_lag(A, 7, 0);
    plan.hold_back(|| true);
    assert!(!plan.holds_back());
    plan.record_lag(A, 7, 1);
    plan.hold_back(|| true);
    assert!(plan.holds_back());
}

#[test]
fn a_partition_continues_when_its_throttle_ends() {
    let mut plan = plan(&[]);
    plan.follow(A, at(0), true);
    plan.follow(B, at(0), true);
    assert!(next_request_with_quota(&mut plan, true).is_none());
    plan.set_throttled([B].into());
    assert_eq!(named(&next_request_with_quota(&mut plan, true).unwrap()), [(A, 0)]);
    plan.unfollow(B);
    assert!(!plan.holds_back());
}

#[test]
fn lagging_partitions_pause_while_others_are_fetched() {
    let mut plan = plan(&[A, B]);
    in_session(&mut plan);
    assert!(!plan.has_lagging_partitions());
    plan.record_lag(A, 90, 10);
    plan.record_lag(B, 0, 10);
    plan.update_position(A, at(10));
    plan.update_position(B, at(10));
    assert!(plan.has_lagging_partitions());

    let rested = START + Duration::from_millis(4);
    plan.pause_lagging(rested);
    let without = next_request(&mut plan, START).unwrap();
    assert_eq!((named(&without), left(&without), plan.has_lagging_partitions()), (vec![(B, 10)], vec![A], false));
    plan.handle_response(ErrorCode::NONE, 77).unwrap();
    // A's pause ends during the long poll for B.
    assert_eq!((plan.has_more(START), plan.next_resume_time()), (false, Some(rested)));
    assert!(plan.has_more(rested) && !plan.has_lagging_partitions());
    let with = next_request(&mut plan, rested).unwrap();
    assert_eq!((named(&with), left(&with), plan.has_lagging_partitions()), (vec![(A, 10)], vec![], true));
    // After an error, A backs off like any other partition and does not count as catching up.
    plan.back_off(A, rested);
    assert!(!plan.has_lagging_partitions());
    // A has reached the high watermark, so it no longer counts as catching up.
    plan.record_lag(A, 0, 90);
    assert!(!plan.has_lagging_partitions());
}

#[test]
fn a_replica_that_cannot_catch_up_does_not_pause() {
    let mut plan = plan(&[A]);
    in_session(&mut plan);
    // The first response gives no baseline for the leader's write rate.
    assert!(!plan.record_lag(A, 100, 10));
    assert!(plan.record_lag(A, 90, 10) && plan.record_lag(A, 84, 10));
    // Ten records are fetched each time, while the leader commits five and then twelve.
    assert!(!plan.record_lag(A, 79, 10) && !plan.record_lag(A, 81, 10));
    assert!(plan.record_lag(A, 71, 10));
    // A response without records does not update the lag.
    assert!(!plan.record_lag(A, 50, 0));
}

#[test]
fn removing_or_refollowing_a_partition_clears_its_lag() {
    let mut plan = plan(&[A, B, C]);
    for key in [A, B, C] {
        plan.record_lag(key, 9, 1);
    }
    plan.unfollow(A);
    plan.follow(B, at(0), false);
    assert_eq!(plan.lagging_count(), 1);
}
