//! Scenario tests for members of KIP-848 consumer groups.

use strandline_protocol::messages::consumer_group_heartbeat::{Assignment, TopicPartitions};

use super::super::consumer::ConsumerMember;
use super::*;

type Member = MemberHarness<ConsumerMember>;

fn member(pairs: &[(&str, &str)]) -> Member {
    let pairs: Vec<_> = pairs.iter().copied().chain([("group.protocol", "consumer")]).collect();
    MemberHarness::from_member(ConsumerMember::new(settings(&pairs), "id".to_owned()))
}

/// Returns a member in epoch 3 that owns both partitions of `t` and has acknowledged them.
fn settled(pairs: &[(&str, &str)]) -> Member {
    let mut member = member(pairs);
    assert!(member.poll().is_empty());
    member.beats(3, Some(&[0, 1]));
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[0, 1]))]);
    assert_eq!(owned(&member.beats(3, None)), Some(vec![0, 1]));
    member
}

fn owned(request: &ConsumerGroupHeartbeatRequest) -> Option<Vec<i32>> {
    let topics = request.topic_partitions.as_ref()?;
    Some(topics.iter().flat_map(|topic| topic.partitions.clone()).collect())
}

fn response(member_epoch: i32, partitions: Option<&[i32]>) -> ConsumerGroupHeartbeatResponse {
    let assignment = partitions.map(|partitions| Assignment {
        topic_partitions: vec![TopicPartitions { topic_id: id("t"), partitions: partitions.to_vec() }],
    });
    ConsumerGroupHeartbeatResponse { member_epoch, assignment, heartbeat_interval_ms: 5_000, ..Default::default() }
}

impl Member {
    /// Advances the clock until the next heartbeat is due, and returns that heartbeat.
    fn heartbeat(&mut self) -> (u64, ConsumerGroupHeartbeatRequest) {
        while self.requests.is_empty() {
            self.wake();
        }
        match self.sent() {
            OutgoingMemberRequest { ticket, request: GroupMemberRequest::ConsumerHeartbeat(request) } => {
                (ticket, request)
            }
            other => panic!("{other:?}"),
        }
    }

    fn beats(&mut self, epoch: i32, partitions: Option<&[i32]>) -> ConsumerGroupHeartbeatRequest {
        let (ticket, request) = self.heartbeat();
        self.answer(ticket, Ok(GroupMemberResponse::ConsumerHeartbeat(response(epoch, partitions))));
        request
    }

    fn is_refused(&mut self, error_code: ErrorCode) -> ConsumerGroupHeartbeatRequest {
        let (ticket, request) = self.heartbeat();
        let response = ConsumerGroupHeartbeatResponse { error_code, ..Default::default() };
        self.answer(ticket, Ok(GroupMemberResponse::ConsumerHeartbeat(response)));
        request
    }

    fn commits_as(&self) -> (String, i32) {
        let committer = self.member.committer();
        (committer.member_id, committer.generation)
    }
}

#[test]
fn heartbeats_report_only_changed_fields_after_join() {
    let mut member = member(&[("client.rack", "r")]);
    assert_eq!(member.commits_as(), (String::new(), -1));
    member.poll();
    let request = member.beats(3, Some(&[0]));
    assert_eq!((&*request.member_id, request.member_epoch, request.rebalance_timeout_ms), ("id", 0, 300_000));
    assert_eq!((request.rack_id.as_deref(), owned(&request)), (Some("r"), Some(vec![])));
    assert_eq!(request.subscribed_topic_names.unwrap().len(), 1);
    assert_eq!(member.commits_as(), ("id".to_owned(), 3));
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[0]))]);
    let request = member.beats(3, None);
    assert_eq!((request.subscribed_topic_names.is_none(), owned(&request)), (true, Some(vec![0])));
    let request = member.beats(3, None);
    assert_eq!((request.member_epoch, owned(&request), request.rebalance_timeout_ms), (3, None, -1));
    member.topics.insert("u".to_owned());
    member.poll();
    assert_eq!(member.beats(4, None).subscribed_topic_names.unwrap().len(), 2);
}

#[test]
fn member_revokes_partitions_before_adding_new_ones() {
    let mut member = settled(&[]);
    member.grow("t", 3);
    member.beats(3, Some(&[1, 2]));
    assert_eq!(member.poll(), [RebalanceEvent::Revoked(names("t", &[0]))]);
    assert!(member.requests.is_empty(), "the caller can still commit");
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[2]))]);
    assert_eq!(owned(&member.beats(4, None)), Some(vec![1, 2]));
}

#[test]
fn assignment_reverted_between_polls_is_still_acknowledged() {
    let mut member = settled(&[]);
    member.grow("t", 3);
    member.beats(4, Some(&[0, 1, 2]));
    // The caller does not poll in between.
    member.beats(4, Some(&[0, 1]));
    assert_eq!(owned(&member.beats(4, None)), Some(vec![0, 1]));
    assert_eq!(owned(&member.beats(5, None)), None);
    assert!(member.poll().is_empty());
}

#[test]
fn assignment_of_unknown_topic_id_waits_for_metadata() {
    let mut member = member(&[]);
    let known = std::mem::take(&mut member.view);
    member.poll();
    member.beats(3, Some(&[0]));
    let step = member.member.poll(Some(&member.topics), &member.view, member.now);
    assert!(step.wants_metadata && step.events.is_empty());
    member.view = known;
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[0]))]);
}

#[test]
fn unauthorized_heartbeats_keep_membership_until_session_timeout() {
    for code in [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::GROUP_AUTHORIZATION_FAILED] {
        let mut member = settled(&[]);
        member.is_refused(code);
        assert_eq!(member.try_poll().unwrap_err().code(), Some(code));
        assert!(member.poll().is_empty());
        let request = member.beats(3, Some(&[0, 1]));
        assert_eq!((request.member_epoch, owned(&request)), (3, Some(vec![0, 1])));
        assert!(member.poll().is_empty());
        // By the end of the session timeout, the coordinator has removed the member.
        while member.member.removal_error().is_none() {
            member.is_refused(code);
        }
        assert!(member.try_poll().is_err());
        assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    }
}

#[test]
fn fenced_member_rejoins_immediately_with_same_id() {
    for code in [ErrorCode::FENCED_MEMBER_EPOCH, ErrorCode::UNKNOWN_MEMBER_ID] {
        let mut member = settled(&[]);
        member.is_refused(code);
        assert!(member.requests.is_empty(), "the caller still reads the partitions");
        assert_eq!(member.commits_as(), ("id".to_owned(), 3));
        assert!(member.member.removal_error().unwrap().to_string().contains("max.poll.interval.ms"));
        let now = member.now;
        assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
        let request = member.beats(5, Some(&[0]));
        assert_eq!((&*request.member_id, request.member_epoch, owned(&request)), ("id", 0, Some(vec![])));
        assert_eq!((member.now, member.member.removal_error().is_none()), (now, true));
    }
}

#[test]
fn member_can_leave_at_any_stage_of_join() {
    // Leave before the join heartbeat is sent.
    let mut member = member(&[]);
    member.poll();
    member.leave();
    let join = member.requests.pop_front().unwrap();
    assert!(member.member.has_left() && !member.member.send(join.ticket));
    // The coordinator adds the member on receiving the heartbeat, even if the response is lost.
    for answer in [Ok(GroupMemberResponse::ConsumerHeartbeat(response(3, None))), Err(lost_connection())] {
        let mut member = self::member(&[]);
        member.poll();
        let (ticket, _) = member.heartbeat();
        member.leave();
        assert!(!member.member.has_left() && member.requests.is_empty());
        member.answer(ticket, answer);
        let request = member.beats(-1, None);
        assert_eq!((&*request.member_id, request.member_epoch), ("id", -1));
        assert!(member.member.has_left());
    }
}

#[test]
fn member_rejoins_only_after_leave_completes() {
    let mut member = settled(&[]);
    member.leave();
    let (ticket, request) = member.heartbeat();
    assert_eq!((request.member_epoch, member.commits_as()), (-1, (String::new(), -1)));
    member.poll();
    assert!(member.requests.is_empty(), "the coordinator might see the join first");
    member.answer(ticket, Ok(GroupMemberResponse::ConsumerHeartbeat(response(-1, None))));
    assert_eq!(member.beats(5, None).member_epoch, 0);
}

#[test]
fn member_does_not_rejoin_if_poll_times_out_while_leaving() {
    let mut member = settled(&[("max.poll.interval.ms", "7000")]);
    member.leave();
    let (ticket, _) = member.heartbeat();
    member.poll();
    member.now += Duration::from_secs(8);
    member.answer(ticket, Ok(GroupMemberResponse::ConsumerHeartbeat(response(-1, None))));
    assert!(member.requests.is_empty() || !member.member.send(member.requests[0].ticket));
    assert_eq!((member.wake_at, member.member.has_left()), (None, true));
}

#[test]
fn poll_timeout_leaves_group_but_keeps_commit_identity() {
    let mut member = settled(&[("max.poll.interval.ms", "7000")]);
    member.beats(3, None);
    assert_eq!(member.beats(-1, None).member_epoch, -1);
    assert_eq!(member.now, Duration::from_secs(1_007));
    assert_eq!(member.commits_as(), ("id".to_owned(), 3));
    let error = member.member.removal_error().unwrap().to_string();
    assert!(error.contains("max.poll.interval.ms (7000 ms)"), "{error}");
    assert_eq!(member.wake_at, None, "it joins again with the next poll");
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    member.poll();
    assert_eq!(member.beats(6, None).member_epoch, 0);
}

#[test]
fn static_member_leaves_with_temporary_leave_epoch() {
    let mut member = settled(&[("group.instance.id", "one")]);
    member.leave();
    let request = member.beats(-2, None);
    assert_eq!((request.member_epoch, request.instance_id.as_deref()), (-2, Some("one")));
}

#[test]
fn static_member_leaves_and_rejoins_after_lost_join_response() {
    let mut member = member(&[("group.instance.id", "one")]);
    member.poll();
    let (ticket, _) = member.heartbeat();
    member.answer(ticket, Err(lost_connection()));
    member.is_refused(ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(member.beats(-2, None).member_epoch, -2);
    assert_eq!(member.beats(4, None).member_epoch, 0);
    assert!(member.poll().is_empty());
}

#[test]
fn instance_id_in_use_by_another_member_is_an_error() {
    let mut member = member(&[("group.instance.id", "one")]);
    member.poll();
    member.is_refused(ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(member.try_poll().unwrap_err().code(), Some(ErrorCode::UNRELEASED_INSTANCE_ID));
    assert!(member.requests.is_empty());
    member.poll();
    assert_eq!(member.beats(4, None).member_epoch, 0);
}

#[test]
fn heartbeat_after_lost_response_sends_all_fields() {
    let mut member = settled(&[]);
    let (ticket, _) = member.heartbeat();
    member.answer(ticket, Err(lost_connection()));
    let request = member.beats(3, Some(&[0, 1]));
    assert_eq!((request.member_epoch, owned(&request)), (3, Some(vec![0, 1])));
    assert!(request.subscribed_topic_names.is_some() && request.rebalance_timeout_ms == 300_000);
}

#[test]
fn non_retriable_error_ends_membership_and_is_returned_once() {
    let mut member = settled(&[]);
    member.is_refused(ErrorCode::INVALID_REQUEST);
    assert_eq!(member.beats(-1, None).member_epoch, -1);
    assert_eq!(member.try_poll().unwrap_err().code(), Some(ErrorCode::INVALID_REQUEST));
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    member.poll();
    assert!(member.requests.is_empty(), "it waits before it tries again");
    assert_eq!(member.beats(4, None).member_epoch, 0);
}

#[test]
fn commit_with_stale_epoch_is_retried_with_new_epoch() {
    let mut member = settled(&[]);
    let committer = member.member.committer();
    // The coordinator has raised the epoch, and the next heartbeat returns it.
    assert!(matches!(
        member.refuse_commit(&committer, &[0], ErrorCode::STALE_MEMBER_EPOCH),
        CommitErrorAction::RepeatLater
    ));
    assert_eq!(member.requests.len(), 1);
    member.beats(4, None);
    let verdict = member.refuse_commit(&committer, &[0], ErrorCode::STALE_MEMBER_EPOCH);
    assert!(matches!(verdict, CommitErrorAction::Repeat(ConsumerGroupMetadata { generation: 4, .. })), "{verdict:?}");
    // A partition that the member no longer owns may have been read by another member.
    assert!(matches!(
        member.refuse_commit(&committer, &[7], ErrorCode::STALE_MEMBER_EPOCH),
        CommitErrorAction::Refused(_)
    ));
}

#[test]
fn commit_rejected_as_unknown_member_loses_partitions() {
    let mut member = settled(&[]);
    let committer = member.member.committer();
    let error = refusal(member.refuse_commit(&committer, &[0], ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(error.contains("max.poll.interval.ms"), "{error}");
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    assert_eq!(member.heartbeat().1.member_epoch, 0);
}
