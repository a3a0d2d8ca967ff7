//! Tests of classic group membership: joining, syncing, heartbeats, leaving and failures.

use super::*;

#[test]
fn new_member_gets_an_id_and_joins_with_it() {
    let mut world = World::new();
    let (id, token) = world.join("g");
    assert_eq!(id, "client-00000000-0000-0000-0000-000000000001");
    world.wait(DELAY - 1);
    assert!(world.waits(token));
    world.wait(1);
    let reply = world.joined(token);
    assert_eq!((reply.generation_id, reply.leader, reply.members.len()), (1, id, 1));
    assert_eq!(reply.protocol_name.as_deref(), Some("range"));
}

#[test]
fn old_client_joins_without_member_id_required() {
    let mut world = World::new();
    let request = ClassicJoinRequest { requires_known_member_id: false, ..world.request("g", "") };
    let token = world.send_join(request);
    world.wait(DELAY);
    assert_eq!(world.joined(token).error, ErrorCode::NONE);
}

#[test]
fn initial_delay_extends_for_new_members_up_to_rebalance_timeout() {
    let mut world = World::new();
    let (_, first) = world.join("g");
    for _ in 0..3 {
        world.wait(DELAY - 1);
        world.join("g");
    }
    assert!(world.waits(first));
    let mut waited = 3 * (DELAY - 1);
    while world.waits(first) {
        world.join("g");
        world.wait(1_000);
        waited += 1_000;
    }
    assert!((waited - i64::from(REBALANCE)).abs() <= DELAY, "{waited}");
}

#[test]
fn only_the_leader_receives_the_member_list() {
    let mut world = World::new();
    let joining = [world.join("g"), world.join("g"), world.join("g")];
    world.wait(DELAY * 2);
    let leader = world.joined(joining[0].1).leader;
    for (id, token) in joining {
        let expected = if id == leader { 3 } else { 0 };
        assert_eq!(world.joined(token).members.len(), expected);
    }
}

#[test]
fn assignment_reaches_all_members_once_it_is_written() {
    let mut world = World::new();
    let joining = [world.join("g"), world.join("g")];
    world.wait(DELAY * 2);
    let leader = world.joined(joining[0].1).leader;
    let (leads, follows): (Vec<_>, Vec<_>) = joining.iter().map(|(id, _)| id.as_str()).partition(|id| *id == leader);
    let follower = world.send_sync("g", follows[0], 1, &[]);
    assert!(world.waits(follower));
    let written = world.log.len();
    let leading = world.send_sync("g", leads[0], 1, &[(leads[0], "mine"), (follows[0], "yours")]);
    assert_eq!(world.log.len(), written + 1);
    assert_eq!(world.synced(leading).assignment, "mine");
    assert_eq!(world.synced(follower).assignment, "yours");
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
    // A repeated request gets the same response.
    let again = world.send_sync("g", follows[0], 1, &[]);
    assert_eq!(world.synced(again).assignment, "yours");
}

#[test]
fn failed_assignment_write_triggers_a_rebalance() {
    let mut world = World::new();
    let (id, _) = world.join("g");
    world.wait(DELAY * 2);
    world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    let token = world.send_sync("g", &id, 1, &[(&id, "mine")]);
    assert_eq!(world.synced(token).error, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
    assert!(world.shard.group("g").unwrap().members()[&id].assignment.is_empty());
}

#[test]
fn new_group_is_removed_if_its_write_fails() {
    let mut world = World::new();
    for requires_known_member_id in [true, false] {
        world.write_error = Some(ErrorCode::KAFKA_STORAGE_ERROR);
        let request = ClassicJoinRequest { requires_known_member_id, ..world.request("g", "") };
        let token = world.send_join(request);
        assert_eq!(world.joined(token).error, ErrorCode::NOT_COORDINATOR);
        assert!(world.shard.group("g").is_none());
    }
}

#[test]
fn session_timeout_removes_member_and_triggers_rebalance() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    world.wait(i64::from(SESSION) - 1);
    assert_eq!(world.heartbeat("g", &ids[0], 1), ErrorCode::NONE);
    world.wait(1);
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
    assert_eq!(world.heartbeat("g", &ids[0], 1), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(world.heartbeat("g", &ids[1], 1), ErrorCode::UNKNOWN_MEMBER_ID);
    let token = world.rejoin("g", &ids[0]);
    assert_eq!((world.joined(token).generation_id, world.joined(token).members.len()), (2, 1));
}

#[test]
fn member_that_does_not_rejoin_in_time_is_removed() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    let leader = world.rejoin("g", &ids[0]);
    let mut waited = 0;
    while world.waits(leader) {
        world.heartbeat("g", &ids[1], 1);
        world.wait(1_000);
        waited += 1_000;
    }
    assert_eq!(waited, i64::from(REBALANCE));
    assert_eq!(world.joined(leader).members.len(), 1);
    assert_eq!(world.heartbeat("g", &ids[1], 2), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn follower_rejoining_with_same_protocols_gets_current_generation() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    let follower = world.rejoin("g", &ids[1]);
    assert_eq!((world.joined(follower).error, world.joined(follower).generation_id), (ErrorCode::NONE, 1));
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
    let request = ClassicJoinRequest { protocols: vec![protocol("range", "other")], ..world.request("g", &ids[1]) };
    let changed = world.send_join(request);
    assert!(world.waits(changed));
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
}

#[test]
fn lost_join_response_is_sent_again() {
    let mut world = World::new();
    let (id, _) = world.join("g");
    world.wait(DELAY * 2);
    assert_eq!(world.state("g"), ClassicGroupState::CompletingRebalance);
    let again = world.rejoin("g", &id);
    assert_eq!((world.joined(again).generation_id, world.joined(again).members.len()), (1, 1));
}

#[test]
fn members_that_never_sync_are_removed() {
    let mut world = World::new();
    let joining = [world.join("g"), world.join("g")];
    world.wait(DELAY * 2);
    let leader = world.joined(joining[0].1).leader;
    world.send_sync("g", &leader, 1, &[]);
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
    while world.state("g") == ClassicGroupState::Stable {
        for (id, _) in &joining {
            world.heartbeat("g", id, 1);
        }
        world.wait(1_000);
    }
    let members = world.shard.group("g").unwrap().members();
    assert_eq!(members.keys().collect::<Vec<_>>(), [&leader]);
}

#[test]
fn most_preferred_common_protocol_is_selected() {
    let mut world = World::new();
    let mut tokens = Vec::new();
    for preferences in [["a", "b"], ["b", "a"], ["b", "a"]] {
        let protocols = preferences.map(|name| protocol(name, "t")).to_vec();
        let request = ClassicJoinRequest { protocols, requires_known_member_id: false, ..world.request("g", "") };
        tokens.push(world.send_join(request));
    }
    world.wait(DELAY * 2);
    assert_eq!(world.joined(tokens[0]).protocol_name.as_deref(), Some("b"));
}

#[test]
fn join_rejects_member_without_a_common_protocol() {
    let mut world = World::new();
    world.stable("g", 1);
    let other_name = ClassicJoinRequest { protocols: vec![protocol("sticky", "t")], ..world.request("g", "") };
    let other_type = ClassicJoinRequest { protocol_type: "connect".to_owned(), ..world.request("g", "") };
    let none = ClassicJoinRequest { protocols: Vec::new(), ..world.request("h", "") };
    for request in [other_name, other_type, none] {
        let token = world.send_join(request);
        assert_eq!(world.joined(token).error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
}

#[test]
fn invalid_join_sync_and_heartbeat_requests_are_rejected() {
    let mut world = World::new();
    let request = world.request("", "");
    let token = world.send_join(request);
    assert_eq!(world.joined(token).error, ErrorCode::INVALID_GROUP_ID);
    for session_timeout_ms in [5_999, 1_800_001, -1] {
        let request = ClassicJoinRequest { session_timeout_ms, ..world.request("g", "") };
        let token = world.send_join(request);
        assert_eq!(world.joined(token).error, ErrorCode::INVALID_SESSION_TIMEOUT);
    }
    let token = world.rejoin("g", "stranger");
    assert_eq!(world.joined(token).error, ErrorCode::UNKNOWN_MEMBER_ID);
    assert!(world.shard.group("g").is_none());
    assert_eq!(world.heartbeat("g", "stranger", 1), ErrorCode::UNKNOWN_MEMBER_ID);
    let token = world.send_sync("g", "stranger", 1, &[]);
    assert_eq!(world.synced(token).error, ErrorCode::UNKNOWN_MEMBER_ID);
    let ids = world.stable("g", 1);
    assert_eq!(world.heartbeat("g", &ids[0], 7), ErrorCode::ILLEGAL_GENERATION);
    let token = world.send_sync("g", &ids[0], 7, &[]);
    assert_eq!(world.synced(token).error, ErrorCode::ILLEGAL_GENERATION);
}

#[test]
fn sync_rejects_mismatched_protocol_type() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    let request = ClassicSyncRequest {
        group_id: "g".to_owned(),
        generation_id: 1,
        member_id: ids[0].clone(),
        group_instance_id: None,
        protocol_type: Some("connect".to_owned()),
        protocol_name: None,
        assignments: Vec::new(),
    };
    let token = world.token();
    let step = world.shard.sync(token.into(), request, &world.image, world.now);
    world.take(step);
    assert_eq!(world.synced(token).error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
}

#[test]
fn sync_during_join_phase_returns_rebalance_in_progress() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    world.rejoin("g", &ids[0]);
    let token = world.send_sync("g", &ids[1], 1, &[]);
    assert_eq!(world.synced(token).error, ErrorCode::REBALANCE_IN_PROGRESS);
}

#[test]
fn rebalance_during_sync_phase_makes_waiting_members_rejoin() {
    let mut world = World::new();
    let joining = [world.join("g"), world.join("g")];
    world.wait(DELAY * 2);
    let leader = world.joined(joining[0].1).leader;
    let follower = joining.iter().map(|(id, _)| id.clone()).find(|id| *id != leader).unwrap();
    let token = world.send_sync("g", &follower, 1, &[]);
    world.join("g");
    assert_eq!(world.synced(token).error, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
}

#[test]
fn full_group_rejects_new_members() {
    let mut world = World::with(GroupCoordinatorConfig { max_size: 2, ..config() });
    let ids = world.stable("g", 2);
    let request = world.request("g", "");
    let token = world.send_join(request);
    assert_eq!(world.joined(token).error, ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
    let token = world.rejoin("g", &ids[1]);
    assert_eq!(world.joined(token).error, ErrorCode::NONE);
}

#[test]
fn pending_member_id_expires_after_session_timeout() {
    let mut world = World::new();
    let request = world.request("g", "");
    let token = world.send_join(request);
    let id = world.joined(token).member_id;
    world.wait(i64::from(SESSION));
    let token = world.rejoin("g", &id);
    assert_eq!(world.joined(token).error, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn rebalance_waits_for_pending_member_id() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    let request = world.request("g", "");
    let sent = world.send_join(request);
    let pending = world.joined(sent).member_id;
    let leader = world.rejoin("g", &ids[0]);
    assert!(world.waits(leader));
    let joined = world.rejoin("g", &pending);
    assert!(!world.waits(joined));
    assert_eq!(world.joined(leader).members.len(), 2);
}

#[test]
fn new_member_join_times_out_after_five_minutes() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    let mut request = world.request("g", "");
    request.rebalance_timeout_ms = i32::MAX;
    request.requires_known_member_id = false;
    let token = world.send_join(request);
    for _ in 0..299 {
        world.heartbeat("g", &ids[0], 1);
        world.wait(1_000);
    }
    assert!(world.waits(token));
    world.wait(1_000);
    assert_eq!(world.joined(token).error, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn second_join_request_supersedes_the_waiting_one() {
    let mut world = World::new();
    let (id, first) = world.join("g");
    let second = world.rejoin("g", &id);
    assert_eq!(world.joined(first).error, ErrorCode::REBALANCE_IN_PROGRESS);
    world.wait(DELAY * 2);
    assert_eq!(world.joined(second).error, ErrorCode::NONE);
}

#[test]
fn group_becomes_empty_when_last_member_leaves() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    let left = world.leave("g", &[(&ids[0], None), ("stranger", None)]);
    assert_eq!(left, [ErrorCode::NONE, ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
    assert_eq!(world.leave("g", &[(&ids[1], None)]), [ErrorCode::NONE]);
    assert_eq!(world.state("g"), ClassicGroupState::Empty);
    let group = world.shard.group("g").unwrap();
    assert_eq!((group.generation_id(), group.protocol_type()), (2, Some("consumer")));
    assert_eq!(world.leave("none", &[("a", None)]), [ErrorCode::UNKNOWN_MEMBER_ID]);
}

#[test]
fn pending_member_can_leave() {
    let mut world = World::new();
    let request = world.request("g", "");
    let token = world.send_join(request);
    let id = world.joined(token).member_id;
    assert_eq!(world.leave("g", &[(&id, None)]), [ErrorCode::NONE]);
    let token = world.rejoin("g", &id);
    assert_eq!(world.joined(token).error, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn waiting_members_get_an_error_when_the_coordinator_moves() {
    let mut world = World::new();
    let (_, joining) = world.join("g");
    let step = world.shard.unload(world.now);
    world.take(step);
    assert_eq!(world.joined(joining).error, ErrorCode::NOT_COORDINATOR);
    assert_eq!((group_and_offset_counts(&world.shard), world.shard.next_deadline()), ((0, 0), None));
}
