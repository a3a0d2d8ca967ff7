//! Property tests: after any sequence of events, a restart restores the stored state, a transaction has the same
//! outcome in every partition, no transactional ID stays blocked, and every request gets a response.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Event {
    Init { id: usize, with_current: bool },
    Join { id: usize, partition: i32 },
    End { id: usize, committed: bool, repeat: bool },
    Hold,
    Deliver,
    Wait { ms: i64 },
    FailNextWrite,
    Restart,
    PowerLoss,
}

fn event() -> impl Strategy<Value = Event> {
    let id = 0usize..2;
    let moments = prop_oneof![Just(1i64), Just(10_000), Just(i64::from(TIMEOUT)), Just(8 * 24 * 3_600_000)];
    prop_oneof![
        2 => (id.clone(), any::<bool>()).prop_map(|(id, with_current)| Event::Init { id, with_current }),
        6 => (id.clone(), 0i32..4).prop_map(|(id, partition)| Event::Join { id, partition }),
        5 => (id, any::<bool>(), any::<bool>())
            .prop_map(|(id, committed, repeat)| Event::End { id, committed, repeat }),
        1 => Just(Event::Hold),
        2 => Just(Event::Deliver),
        1 => moments.prop_map(|ms| Event::Wait { ms }),
        1 => Just(Event::FailNextWrite),
        1 => Just(Event::Restart),
        1 => Just(Event::PowerLoss),
    ]
}

/// A client's current producer ID and epoch, and the ones it used for its last EndTxn.
#[derive(Clone, Copy)]
struct Client {
    producer: ProducerIdAndEpoch,
    before: ProducerIdAndEpoch,
}

fn apply_event(world: &mut World, clients: &mut [Option<Client>; 2], version: i16, event: &Event) {
    let name = |id: usize| ["a", "b"][id];
    match *event {
        Event::Init { id, with_current } => {
            let current = if with_current { clients[id].map(|client| client.producer) } else { None };
            if let Ok(producer) = world.init(name(id), current) {
                clients[id] = Some(Client { producer, before: producer });
            }
        }
        Event::Join { id, partition } => {
            if let Some(client) = clients[id] {
                world.join(name(id), client.producer, &[partition], version);
            }
        }
        Event::End { id, committed, repeat } => {
            let Some(client) = &mut clients[id] else { return };
            let producer = if repeat { client.before } else { client.producer };
            if let Ok(next) = world.end(name(id), producer, committed, version) {
                *client = Client { producer: next.unwrap_or(client.producer), before: producer };
            }
        }
        Event::Hold => world.holds_markers = true,
        Event::Deliver => {
            world.holds_markers = false;
            world.deliver();
        }
        Event::Wait { ms } => world.wait(ms),
        Event::FailNextWrite => world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS),
        Event::Restart => world.restart(),
        Event::PowerLoss => world.lose_power(),
    }
}

fn stored(shard: &TxnCoordinatorShard) -> Vec<(String, TransactionMetadata)> {
    let entries = shard.entries.iter().filter_map(|(id, entry)| Some((id.clone(), entry.stored.clone()?)));
    // Ignore `last_epoch`, which is not persisted.
    entries.map(|(id, transaction)| (id, TransactionMetadata { last_epoch: -1, ..transaction })).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn transactions_survive_restarts_and_failed_writes(
        events in proptest::collection::vec(event(), 1..80),
        version in prop_oneof![Just(0i16), Just(2)],
    ) {
        let mut world = World::at(2);
        let mut clients = [None; 2];
        for event in &events {
            apply_event(&mut world, &mut clients, version, event);
            prop_assert_eq!(stored(&world.restarted()), stored(&world.shard));
        }
        (world.write_error, world.holds_markers) = (None, false);
        world.deliver();
        world.wait(2 * i64::from(TIMEOUT));
        for (id, transaction) in stored(&world.shard) {
            prop_assert!(transaction.state.is_idle(), "{} stays in {:?}", id, transaction.state);
            prop_assert!(world.init(&id, None).is_ok());
        }
        // In version 2, each transaction has its own epoch, so all markers with the same epoch must agree.
        if version == 2 {
            let mut outcomes = BTreeMap::new();
            for marker in &world.written {
                let known = *outcomes.entry(marker.producer).or_insert(marker.committed);
                prop_assert_eq!(known, marker.committed);
            }
        }
        for token in 1..=world.next_token {
            prop_assert!(world.replies.contains_key(&PendingRequestId(token)), "request {} was never answered", token);
        }
    }
}
