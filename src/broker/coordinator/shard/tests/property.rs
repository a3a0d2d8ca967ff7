//! Property tests: after any sequence of events, replaying the log restores the persistent state, and every request
//! eventually gets a response.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Event {
    Ask { group: u8, instance: Option<u8> },
    Join { pick: usize, other_protocols: bool },
    Sync { pick: usize },
    Heartbeat { pick: usize },
    Leave { pick: usize },
    Commit { pick: usize, topic: u8, offset: i64 },
    SimpleCommit { group: u8, topic: u8, offset: i64 },
    DeleteGroup { group: u8 },
    DeleteOffsets { group: u8, topic: u8 },
    Wait { ms: i64 },
    FailNextWrite,
}

fn event() -> impl Strategy<Value = Event> {
    let group = 0u8..2;
    let topic = 0u8..3;
    let pick = 0usize..8;
    let moments = prop_oneof![Just(1i64), Just(DELAY), Just(9_999), Just(61_000), Just(8 * 24 * 3_600_000)];
    prop_oneof![
        3 => (group.clone(), proptest::option::of(0u8..2)).prop_map(|(group, instance)| Event::Ask { group, instance }),
        6 => (pick.clone(), any::<bool>()).prop_map(|(pick, other_protocols)| Event::Join { pick, other_protocols }),
        6 => pick.clone().prop_map(|pick| Event::Sync { pick }),
        2 => pick.clone().prop_map(|pick| Event::Heartbeat { pick }),
        1 => pick.clone().prop_map(|pick| Event::Leave { pick }),
        2 => (pick, topic.clone(), 0i64..9).prop_map(|(pick, topic, offset)| Event::Commit { pick, topic, offset }),
        1 => (group.clone(), topic.clone(), 0i64..9)
            .prop_map(|(group, topic, offset)| Event::SimpleCommit { group, topic, offset }),
        1 => group.clone().prop_map(|group| Event::DeleteGroup { group }),
        1 => (group, topic).prop_map(|(group, topic)| Event::DeleteOffsets { group, topic }),
        4 => moments.prop_map(|ms| Event::Wait { ms }),
        1 => Just(Event::FailNextWrite),
    ]
}

/// A client's group ID, member ID and `group.instance.id`.
type KnownClient = (String, String, Option<String>);

fn apply_event(world: &mut World, known: &mut Vec<KnownClient>, event: Event) {
    let generation = |world: &World, group: &str| world.shard.group(group).map_or(0, ClassicGroup::generation_id);
    let chosen = |known: &[KnownClient], pick: usize| known.get(pick % known.len().max(1)).cloned();
    match event {
        Event::Ask { group, instance } => {
            let group = format!("g{group}");
            let instance = instance.map(|instance| format!("i{instance}"));
            let request = ClassicJoinRequest { group_instance_id: instance.clone(), ..world.request(&group, "") };
            let id = groups::classic::join::member_id(instance.as_deref().unwrap_or("client"), request.new_member_id);
            world.send_join(request);
            known.push((group, id, instance));
        }
        Event::Join { pick, other_protocols } => {
            let Some((group, id, instance)) = chosen(known, pick) else { return };
            let mut request = ClassicJoinRequest { group_instance_id: instance, ..world.request(&group, &id) };
            if other_protocols {
                request.protocols.reverse();
            }
            world.send_join(request);
        }
        Event::Sync { pick } => {
            let Some((group_id, member_id, _)) = chosen(known, pick) else { return };
            let token = world.token();
            let request = ClassicSyncRequest {
                generation_id: generation(world, &group_id),
                group_id,
                member_id,
                group_instance_id: None,
                protocol_type: None,
                protocol_name: None,
                assignments: known.iter().map(|(_, id, _)| (id.clone(), Bytes::from(id.clone()))).collect(),
            };
            let step = world.shard.sync(token.into(), request, &world.image, world.now);
            world.take(step);
        }
        Event::Heartbeat { pick } => {
            let Some((group, id, _)) = chosen(known, pick) else { return };
            let generation = generation(world, &group);
            world.heartbeat(&group, &id, generation);
        }
        Event::Leave { pick } => {
            let Some((group, id, _)) = chosen(known, pick) else { return };
            world.leave(&group, &[(&id, None)]);
        }
        Event::Commit { pick, topic, offset } => {
            let Some((group, id, _)) = chosen(known, pick) else { return };
            let generation = generation(world, &group);
            world.commit(&group, &id, generation, &format!("t{topic}"), offset);
        }
        Event::SimpleCommit { group, topic, offset } => {
            world.commit(&format!("g{group}"), "", -1, &format!("t{topic}"), offset);
        }
        Event::DeleteGroup { group } => {
            let token = world.token();
            let step = world.shard.delete_groups(token.into(), &[format!("g{group}")]);
            world.take(step);
        }
        Event::DeleteOffsets { group, topic } => {
            let token = world.token();
            let step =
                world.shard.delete_offsets(token.into(), &format!("g{group}"), &[(format!("t{topic}"), vec![0])]);
            world.take(step);
        }
        Event::Wait { ms } => world.wait(ms),
        Event::FailNextWrite => world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS),
    }
}

/// Returns the persistent state of a group that is not rebalancing.
fn persistent_state(group: &ClassicGroup) -> impl PartialEq + std::fmt::Debug + use<> {
    let member = |m: &groups::classic::member::ClassicGroupMember| {
        (m.member_id.clone(), m.group_instance_id.clone(), m.assignment.clone(), m.session_timeout_ms)
    };
    let members: Vec<_> = group.members().values().map(member).collect();
    let protocol_type = group.protocol_type().map(str::to_owned);
    let protocol = group.protocol_name().map(str::to_owned);
    (group.state(), group.generation_id(), protocol_type, protocol, group.leader().to_owned(), members)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn replay_restores_offsets_and_stable_groups_after_any_event(
        events in proptest::collection::vec(event(), 1..60),
    ) {
        let mut world = World::new();
        let mut known = Vec::new();
        // If a write fails while a group is becoming empty, the log stays one generation behind, as in Kafka. Group
        // states are therefore not compared after a failed write.
        let mut failed = false;
        for event in events {
            failed |= matches!(event, Event::FailNextWrite);
            apply_event(&mut world, &mut known, event);
            let restarted = world.restarted();
            prop_assert_eq!(&restarted.offsets, &world.shard.offsets);
            if failed {
                continue;
            }
            let ids = |shard: &GroupCoordinatorShard| shard.groups.keys().cloned().collect::<Vec<_>>();
            prop_assert_eq!(ids(&restarted), ids(&world.shard));
            for (id, group) in classic_groups(&world.shard) {
                // Before its first generation a group has no stored state.
                if matches!(group.state(), ClassicGroupState::Empty | ClassicGroupState::Stable) && group.generation_id() > 0 {
                    prop_assert_eq!(Some(persistent_state(group)), restarted.group(id).map(persistent_state), "{}", id);
                }
            }
        }
        world.write_error = None;
        world.wait(10 * 60_000);
        for (id, group) in classic_groups(&world.shard) {
            prop_assert_eq!(group.members().len(), 0, "{} still has members", id);
        }
        for token in 1..=world.next_token {
            prop_assert!(world.replies.contains_key(&PendingRequestId(token)), "request {} was never answered", token);
        }
    }
}
