//! Scenario tests for members of classic groups.

use strandline_protocol::messages::join_group::JoinGroupResponseMember;

use super::super::classic::ClassicMember;
use super::*;
use crate::consumer::protocol::{read_subscription, write_assignment};

type Member = MemberHarness<ClassicMember>;

const COOPERATIVE_STICKY: PartitionAssignor = PartitionAssignor::CooperativeSticky;
const COOPERATIVE: (&str, &str) = ("partition.assignment.strategy", "cooperative-sticky");

fn member(pairs: &[(&str, &str)]) -> Member {
    MemberHarness::from_member(ClassicMember::new(settings(pairs)))
}

/// Returns member `m` in generation 1, owning both partitions.
fn settled(pairs: &[(&str, &str)]) -> Member {
    let mut member = member(pairs);
    member.poll();
    member.joins("m", 1);
    member.syncs(&[0, 1]);
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[0, 1]))]);
    member
}

impl Member {
    /// Returns the next request, which is a JoinGroup.
    fn join(&mut self) -> (u64, JoinGroupRequest) {
        match self.sent() {
            OutgoingMemberRequest { ticket, request: GroupMemberRequest::Join(request) } => (ticket, request),
            other => panic!("{other:?}"),
        }
    }

    /// Responds to the next JoinGroup with `id` and `generation`. Another member is the leader.
    fn joins(&mut self, id: &str, generation: i32) -> JoinGroupRequest {
        let (ticket, request) = self.join();
        self.answer(ticket, Ok(GroupMemberResponse::Join(joined(id, generation))));
        request
    }

    fn is_refused(&mut self, code: ErrorCode) {
        let (ticket, _) = self.join();
        self.answer(
            ticket,
            Ok(GroupMemberResponse::Join(JoinGroupResponse { error_code: code, ..Default::default() })),
        );
    }

    /// Responds to the next SyncGroup with these partitions of `t`.
    fn syncs(&mut self, partitions: &[i32]) {
        let assignment = write_assignment(&names("t", partitions));
        self.sync(SyncGroupResponse { assignment, ..Default::default() });
    }

    fn sync(&mut self, response: SyncGroupResponse) {
        let OutgoingMemberRequest { ticket, request: GroupMemberRequest::Sync(_) } = self.sent() else {
            panic!("no SyncGroup")
        };
        self.answer(ticket, Ok(GroupMemberResponse::Sync(response)));
    }

    /// Waits for the next heartbeat, responds with `error_code`, and returns the heartbeat's generation.
    fn beats(&mut self, error_code: ErrorCode) -> i32 {
        while self.requests.is_empty() {
            self.wake();
        }
        let OutgoingMemberRequest { ticket, request: GroupMemberRequest::Heartbeat(request) } = self.sent() else {
            panic!("no heartbeat")
        };
        self.answer(ticket, Ok(GroupMemberResponse::Heartbeat(HeartbeatResponse { error_code, ..Default::default() })));
        request.generation_id
    }

    /// Responds to the next LeaveGroup and returns its member id.
    fn leaves(&mut self, error_code: ErrorCode) -> String {
        let OutgoingMemberRequest { ticket, request: GroupMemberRequest::Leave(leave) } = self.sent() else {
            panic!("no LeaveGroup")
        };
        self.answer(ticket, Ok(GroupMemberResponse::Leave(LeaveGroupResponse { error_code, ..Default::default() })));
        leave.member_id
    }

    fn commits_as(&self) -> (String, i32) {
        let committer = self.member.committer();
        (committer.member_id, committer.generation)
    }
}

fn joined(id: &str, generation_id: i32) -> JoinGroupResponse {
    let protocol_name = Some(if id == "coop" { "cooperative-sticky".into() } else { "range".into() });
    JoinGroupResponse {
        generation_id,
        protocol_name,
        leader: "boss".into(),
        member_id: id.into(),
        ..Default::default()
    }
}

/// Returns the cooperative member `coop` in generation 1, owning both partitions.
fn cooperative() -> Member {
    let mut member = member(&[COOPERATIVE]);
    member.poll();
    member.joins("coop", 1);
    member.syncs(&[0, 1]);
    member.poll();
    member
}

#[test]
fn member_joins_with_coordinator_assigned_id() {
    let mut member = member(&[]);
    assert!(member.poll().is_empty());
    let (ticket, request) = member.join();
    assert_eq!((&*request.member_id, request.rebalance_timeout_ms), ("", 300_000));
    let error_code = ErrorCode::MEMBER_ID_REQUIRED;
    member.answer(
        ticket,
        Ok(GroupMemberResponse::Join(JoinGroupResponse { error_code, member_id: "m".into(), ..Default::default() })),
    );
    assert_eq!(&*member.joins("m", 1).member_id, "m");
    member.syncs(&[1]);
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(names("t", &[1]))]);
    assert_eq!(member.commits_as(), ("m".to_owned(), 1));
}

#[test]
fn leader_assigns_partitions_and_watches_partition_counts() {
    let mut member = member(&[]);
    member.poll();
    let (ticket, request) = member.join();
    let other = crate::consumer::assignor::AssignorMember { topics: ["u".to_owned()].into(), ..Default::default() };
    let metadata = crate::consumer::protocol::write_subscription(PartitionAssignor::Range, &other);
    let members = [("m", request.protocols[0].metadata.clone()), ("n", metadata)];
    let members = members
        .map(|(id, metadata)| JoinGroupResponseMember { member_id: id.into(), metadata, ..Default::default() })
        .to_vec();
    let response = JoinGroupResponse { leader: "m".into(), members, ..joined("m", 1) };
    member.answer(ticket, Ok(GroupMemberResponse::Join(response)));
    let OutgoingMemberRequest { ticket, request: GroupMemberRequest::Assign(plan) } = member.sent() else {
        panic!("no assignment")
    };
    assert_eq!(plan.topics(), BTreeSet::from(["t", "u"]));
    member.answer(
        ticket,
        Ok(GroupMemberResponse::Assigned(plan.assign([("t".to_owned(), 2), ("u".to_owned(), 1)].into()))),
    );
    member.syncs(&[0, 1]);
    member.poll();
    assert!(member.poll().is_empty() && member.requests.is_empty());
    assert_eq!(member.member.watched_topics(), ["t", "u"]);
    // Only the other member reads this topic, but only the leader can assign its new partition.
    member.grow("u", 2);
    assert_eq!(member.poll(), [RebalanceEvent::Revoked(names("t", &[0, 1]))]);
    member.poll();
    member.join();
}

#[test]
fn eager_member_revokes_all_partitions_before_rejoining() {
    let mut member = settled(&[]);
    assert_eq!(member.beats(ErrorCode::REBALANCE_IN_PROGRESS), 1);
    assert_eq!(member.poll(), [RebalanceEvent::Revoked(names("t", &[0, 1]))]);
    assert!(member.requests.is_empty(), "the caller can still commit");
    assert!(member.poll().is_empty());
    assert_eq!(&*member.joins("m", 2).member_id, "m");
}

#[test]
fn sticky_member_reports_revoked_partitions_when_rejoining() {
    let mut member = member(&[("partition.assignment.strategy", "sticky")]);
    let joined = |generation| JoinGroupResponse { protocol_name: Some("sticky".into()), ..joined("m", generation) };
    member.poll();
    let (ticket, _) = member.join();
    member.answer(ticket, Ok(GroupMemberResponse::Join(joined(1))));
    member.syncs(&[1]);
    member.poll();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    member.poll();
    let (_, request) = member.join();
    let read = read_subscription(PartitionAssignor::Sticky, "m", None, request.protocols[0].metadata.clone()).unwrap();
    let previous = read.previous_assignment;
    assert_eq!((read.owned, previous.partitions, previous.generation), (vec![], names("t", &[1]), 1));
}

#[test]
fn cooperative_member_revokes_only_moved_partitions() {
    let mut member = cooperative();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    assert!(member.poll().is_empty());
    let metadata = member.joins("coop", 2).protocols[0].metadata.clone();
    assert_eq!(read_subscription(COOPERATIVE_STICKY, "coop", None, metadata).unwrap().owned, names("t", &[0, 1]));
    member.syncs(&[1]);
    let events = member.poll();
    assert_eq!(events, [RebalanceEvent::Revoked(names("t", &[0])), RebalanceEvent::Assigned(vec![])]);
    member.poll();
    let metadata = member.joins("coop", 3).protocols[0].metadata.clone();
    assert_eq!(read_subscription(COOPERATIVE_STICKY, "coop", None, metadata).unwrap().owned, names("t", &[1]));
}

#[test]
fn cooperative_member_revokes_unsubscribed_topics_first() {
    let mut member = cooperative();
    member.topics = BTreeSet::from(["u".to_owned()]);
    assert_eq!(member.poll(), [RebalanceEvent::Revoked(names("t", &[0, 1]))]);
    member.poll();
    member.join();
}

#[test]
fn subscription_change_during_join_triggers_rejoin() {
    let mut member = member(&[]);
    member.poll();
    member.joins("m", 1);
    member.topics = BTreeSet::from(["u".to_owned()]);
    member.syncs(&[0]);
    assert!(member.poll().is_empty() && member.requests.is_empty());
    member.poll();
    let metadata = member.joins("m", 2).protocols[0].metadata.clone();
    assert_eq!(read_subscription(COOPERATIVE_STICKY, "m", None, metadata).unwrap().topics, member.topics);
}

#[test]
fn heartbeats_continue_after_background_join_without_polls() {
    let mut member = cooperative();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    // This poll returns records, and the caller is then too busy to poll again.
    member.poll();
    member.joins("coop", 2);
    member.syncs(&[0, 1]);
    let began = member.now;
    while member.now - began < Duration::from_secs(60) {
        assert_eq!(member.beats(ErrorCode::NONE), 2);
    }
}

#[test]
fn heartbeats_continue_while_join_is_pending() {
    let mut member = cooperative();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    let (ticket, _) = member.join();
    for _ in 0..20 {
        assert_eq!(member.beats(ErrorCode::REBALANCE_IN_PROGRESS), 1);
    }
    member.answer(ticket, Ok(GroupMemberResponse::Join(joined("coop", 2))));
    member.syncs(&[0, 1]);
    assert_eq!(member.poll(), [RebalanceEvent::Assigned(vec![])]);
}

#[test]
fn join_is_resent_after_lost_response() {
    let mut member = cooperative();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    let (lost, _) = member.join();
    member.beats(ErrorCode::ILLEGAL_GENERATION);
    assert!(member.requests.is_empty(), "the answer may be on its way");
    member.beats(ErrorCode::ILLEGAL_GENERATION);
    let again = member.joins("coop", 2);
    assert_eq!(&*again.member_id, "coop");
    member.answer(lost, Ok(GroupMemberResponse::Join(joined("coop", 9))));
    assert_eq!(member.commits_as(), ("coop".to_owned(), 2));
    assert!(member.member.removal_error().is_none());
}

#[test]
fn poll_timeout_leaves_group_but_keeps_commit_identity() {
    let mut member = settled(&[("max.poll.interval.ms", "10000")]);
    while member.member.removal_error().is_none() {
        assert!(member.now < Duration::from_secs(1_011));
        if member.requests.is_empty() {
            member.wake();
        } else {
            _ = member.beats(ErrorCode::NONE);
        }
    }
    assert_eq!(member.leaves(ErrorCode::NONE), "m");
    assert_eq!(member.commits_as(), ("m".to_owned(), 1));
    let error = member.member.removal_error().unwrap().to_string();
    assert!(error.contains("max.poll.interval.ms (10000 ms)") && error.contains("max.poll.records"), "{error}");
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    assert!(member.requests.is_empty() && member.member.removal_error().is_some());
    member.poll();
    assert_eq!(&*member.joins("n", 4).member_id, "");
    assert_eq!((member.commits_as(), member.member.removal_error().is_none()), (("n".to_owned(), 4), true));
}

#[test]
fn removed_member_loses_partitions_in_any_state() {
    let removed = |mut member: Member, id: &str| {
        assert_eq!(member.commits_as().1, 1);
        assert!(member.member.removal_error().is_some());
        assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
        member.poll();
        let (_, request) = member.join();
        assert_eq!((&*request.member_id, member.commits_as().1), (id, 1));
        let metadata = request.protocols[0].metadata.clone();
        assert_eq!(read_subscription(COOPERATIVE_STICKY, "", None, metadata).unwrap().owned, []);
    };
    for (code, id) in [(ErrorCode::UNKNOWN_MEMBER_ID, ""), (ErrorCode::ILLEGAL_GENERATION, "coop")] {
        let mut settled = cooperative();
        settled.beats(code);
        removed(settled, id);
        let mut about_to_join = cooperative();
        about_to_join.beats(ErrorCode::REBALANCE_IN_PROGRESS);
        about_to_join.beats(code);
        removed(about_to_join, id);
    }
    let mut joining = cooperative();
    joining.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    joining.poll();
    joining.is_refused(ErrorCode::UNKNOWN_MEMBER_ID);
    removed(joining, "");
    let mut while_the_join_waits = cooperative();
    while_the_join_waits.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    while_the_join_waits.poll();
    while_the_join_waits.join();
    while_the_join_waits.beats(ErrorCode::UNKNOWN_MEMBER_ID);
    removed(while_the_join_waits, "");
}

#[test]
fn sync_error_clears_member_id_only_if_unknown() {
    for (code, id) in [(ErrorCode::UNKNOWN_MEMBER_ID, ""), (ErrorCode::ILLEGAL_GENERATION, "m")] {
        let mut member = member(&[]);
        member.poll();
        member.joins("m", 1);
        member.sync(SyncGroupResponse { error_code: code, ..Default::default() });
        assert_eq!(&*member.joins("m", 2).member_id, id);
    }
}

#[test]
fn member_can_leave_at_any_stage_of_join() {
    // Leave before JoinGroup is sent.
    let mut member = member(&[]);
    member.poll();
    member.leave();
    let join = member.requests.pop_front().unwrap();
    assert!(member.member.has_left() && !member.member.send(join.ticket));

    // Leave while JoinGroup is in flight: the coordinator may still assign a member id.
    for code in [ErrorCode::MEMBER_ID_REQUIRED, ErrorCode::NONE] {
        let mut member = self::member(&[]);
        member.poll();
        let (ticket, _) = member.join();
        member.leave();
        assert!(!member.member.has_left() && member.requests.is_empty());
        member.answer(ticket, Ok(GroupMemberResponse::Join(JoinGroupResponse { error_code: code, ..joined("m", 1) })));
        assert_eq!(member.leaves(ErrorCode::NONE), "m");
        assert!(member.member.has_left());
    }

    // Leave while the coordinator is waiting for other members to rejoin.
    let mut member = settled(&[]);
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    member.poll();
    member.join();
    member.leave();
    assert_eq!(member.leaves(ErrorCode::NONE), "m");
    assert_eq!((member.member.has_left(), member.commits_as()), (true, (String::new(), -1)));
}

#[test]
fn leave_is_retried_when_coordinator_moves() {
    let mut member = settled(&[]);
    member.leave();
    member.leaves(ErrorCode::NOT_COORDINATOR);
    assert!(!member.member.has_left());
    member.wake();
    member.leaves(ErrorCode::NONE);
    assert!(member.member.has_left());
    let mut member = settled(&[]);
    member.leave();
    for _ in 0..LEAVE_ATTEMPTS {
        while member.requests.is_empty() {
            member.wake();
        }
        let ticket = member.sent().ticket;
        member.answer(ticket, Err(lost_connection()));
    }
    assert!(member.member.has_left(), "it gives up");
}

#[test]
fn static_member_sends_no_leave_group() {
    let mut member = settled(&[("group.instance.id", "one"), ("max.poll.interval.ms", "1000")]);
    member.wake();
    assert!(member.requests.is_empty() && member.member.removal_error().is_some());
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    member.poll();
    let request = member.joins("m", 1);
    assert_eq!((&*request.member_id, request.group_instance_id.as_deref()), ("", Some("one")));
    member.leave();
    assert!(member.member.has_left());
}

#[test]
fn a_replaced_static_member_gets_an_error() {
    let mut member = settled(&[("group.instance.id", "one")]);
    member.beats(ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(member.try_poll().unwrap_err().code(), Some(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
}

#[test]
fn unauthorized_heartbeats_keep_membership_until_session_timeout() {
    let mut member = settled(&[]);
    member.beats(ErrorCode::GROUP_AUTHORIZATION_FAILED);
    assert!(member.poll().is_empty() && member.member.removal_error().is_none());
    assert_eq!(member.beats(ErrorCode::NONE), 1);
    // By the end of the session timeout, the coordinator has removed the member.
    let began = member.now;
    while member.member.removal_error().is_none() {
        member.beats(ErrorCode::GROUP_AUTHORIZATION_FAILED);
    }
    assert!(member.now - began >= Duration::from_secs(45));
    assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
}

#[test]
fn non_retriable_join_error_is_returned_and_next_poll_rejoins() {
    let mut member = member(&[]);
    member.poll();
    member.is_refused(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    member.wake();
    member.is_refused(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let error = member.try_poll().unwrap_err();
    assert!(error.to_string().starts_with("joining group g: INCONSISTENT_GROUP_PROTOCOL"), "{error}");
    member.poll();
    member.join();
}

#[test]
fn commit_during_cooperative_rebalance_retries_in_new_generation() {
    let mut member = cooperative();
    let committer = member.member.committer();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    // The coordinator has started the new generation, but the JoinGroup response is still in flight.
    let (ticket, _) = member.join();
    assert!(matches!(
        member.refuse_commit(&committer, &[0], ErrorCode::ILLEGAL_GENERATION),
        CommitErrorAction::RepeatLater
    ));
    member.answer(ticket, Ok(GroupMemberResponse::Join(joined("coop", 2))));
    let verdict = member.refuse_commit(&committer, &[0], ErrorCode::ILLEGAL_GENERATION);
    let CommitErrorAction::Repeat(committer) = verdict else { panic!("{verdict:?}") };
    assert_eq!(committer.generation, 2);
    assert!(matches!(
        member.refuse_commit(&committer, &[0], ErrorCode::REBALANCE_IN_PROGRESS),
        CommitErrorAction::RepeatLater
    ));
    member.syncs(&[0, 1]);
    assert!(member.member.removal_error().is_none());
}

#[test]
fn eager_member_does_not_retry_commit_in_later_generation() {
    let mut member = settled(&[]);
    let committer = member.member.committer();
    member.beats(ErrorCode::REBALANCE_IN_PROGRESS);
    member.poll();
    member.poll();
    member.joins("m", 2);
    member.syncs(&[0, 1]);
    member.poll();
    // Another member may have read the partition in between.
    let error = refusal(member.refuse_commit(&committer, &[0], ErrorCode::ILLEGAL_GENERATION));
    assert!(error.contains("max.poll.interval.ms"), "{error}");
    assert!(member.member.removal_error().is_none());
}

#[test]
fn rejected_commit_triggers_removal_or_rebalance() {
    for code in [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::ILLEGAL_GENERATION] {
        let mut member = settled(&[]);
        let committer = member.member.committer();
        assert!(refusal(member.refuse_commit(&committer, &[0], code)).contains("max.poll.interval.ms"));
        assert_eq!(member.member.committer(), committer);
        assert_eq!(member.poll(), [RebalanceEvent::Lost(names("t", &[0, 1]))]);
    }
    let mut member = settled(&[]);
    let committer = member.member.committer();
    let error = refusal(member.refuse_commit(&committer, &[0], ErrorCode::REBALANCE_IN_PROGRESS));
    assert!(error.contains("poll to complete the rebalance"), "{error}");
    assert_eq!(member.poll(), [RebalanceEvent::Revoked(names("t", &[0, 1]))]);
}
