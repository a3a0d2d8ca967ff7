//! Randomized fault-injection tests of a quorum. While changes are being proposed, links fail in one or both
//! directions, nodes are killed (with or without a power loss, sometimes all together), disks fail, and voters are
//! added and removed. Syncs take up to 500 ms, and link latency is up to 100 ms.
//!
//! Each run checks:
//! - each epoch has at most one leader;
//! - no node mistakes a crash for corruption or a rollback;
//! - every acknowledged change is in every image at the end, and all images are the same;
//! - once all faults are repaired, a leader is elected within a time limit and new changes succeed. Disks and links
//!   stay slow, and with three or more voters, one node may still receive no messages.
//!
//! A voter is never removed from a two-voter quorum, because that can block elections permanently. The remaining node
//! must persist that it is the only voter. If exactly that write fails and the leader then stops, the remaining node
//! needs the removed node's vote, but the removed node has the longer log. The removed node cannot campaign either:
//! openraft uses the latest membership in the log, committed or not, and only lets voters become candidates.
//!
//! `STRANDLINE_STORMS` sets the number of runs (default 50), and `STRANDLINE_FIRST_STORM` the first seed.
//! `STRANDLINE_STORM` replays one seed and prints its events.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use strandline_common::ids::LeaderEpoch;
use strandline_log::fs::memory::{MemoryFsFault, choices};
use tokio::task::JoinHandle;

use super::quorum::Quorum;
use super::*;

const STEPS: usize = 80;

/// The leader observed in each epoch, and a message for each epoch that had two leaders.
type Leaders = Arc<Mutex<(BTreeMap<LeaderEpoch, NodeId>, Vec<String>)>>;

struct Storm {
    quorum: Quorum,
    random: StdRng,
    proposals: Vec<(String, JoinHandle<Result<(), ApiError>>)>,
    leaders: Leaders,
    events: Vec<String>,
}

impl Storm {
    async fn begin(seed: u64) -> Storm {
        let mut random = StdRng::seed_from_u64(seed);
        let count = if random.random_bool(0.25) { 5 } else { 3 };
        let limits = if random.random_bool(0.5) { OFTEN } else { NEVER };
        let quorum = Quorum::start(count, limits).await;
        let storm = Storm { quorum, random, proposals: Vec::new(), leaders: Leaders::default(), events: Vec::new() };
        for id in storm.quorum.ids.clone() {
            storm.watch(id);
        }
        storm
    }

    /// Records whenever a node becomes the leader.
    fn watch(&self, id: NodeId) {
        let mut leadership = self.quorum.nodes[&id].leader();
        let leaders = self.leaders.clone();
        tokio::spawn(async move {
            loop {
                let seen = leadership.borrow_and_update().clone();
                if seen.is_us {
                    let (known, wrong) = &mut *leaders.lock();
                    let first = *known.entry(seen.epoch).or_insert(id);
                    if first != id {
                        wrong.push(format!("{first} and {id} both lead in epoch {}", seen.epoch));
                    }
                }
                if leadership.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    fn any(&mut self, ids: &[NodeId]) -> NodeId {
        ids[self.random.random_range(0..ids.len())]
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn up(&self) -> Vec<NodeId> {
        self.quorum.ids.iter().copied().filter(|id| self.quorum.nodes.contains_key(id)).collect()
    }

    fn down(&self) -> Vec<NodeId> {
        self.quorum.ids.iter().copied().filter(|id| !self.quorum.nodes.contains_key(id)).collect()
    }

    fn note(&mut self, event: String) {
        self.events.push(event);
    }

    /// Adds the state of each node to the event log.
    fn note_nodes(&mut self) {
        let mut nodes: Vec<_> = self.quorum.nodes.iter().collect();
        nodes.sort_by_key(|(id, _)| **id);
        let state = |(id, node): (&NodeId, &Arc<Controller>)| {
            let seen = node.core.raft().metrics().borrow().clone();
            let applied = seen.last_applied.map(|applied| applied.index);
            let failed = node.core.store.failure.lock().is_some();
            let state = seen.state;
            let vote = seen.vote;
            let last = seen.last_log_index;
            format!("{id}: {state:?} {vote} last {last:?} applied {applied:?}{}", if failed { " failed" } else { "" })
        };
        let states: Vec<String> = nodes.into_iter().map(state).collect();
        self.events.push(format!("    {}", states.join("; ")));
    }

    /// Proposes a change to the leader, or to any node if there is none.
    fn propose(&mut self) {
        let up = self.up();
        let leader_id = up.iter().copied().find(|id| self.quorum.nodes[id].leader().borrow().is_us);
        let Some(target) = leader_id.or_else(|| (!up.is_empty()).then(|| self.any(&up))) else { return };
        let name = format!("proposal {}", self.proposals.len());
        let node = self.quorum.nodes[&target].clone();
        let records = topic(&name);
        self.note(format!("{name} of {target}"));
        self.proposals.push((name, tokio::spawn(async move { node.propose(move |_| Ok(((), records))).await })));
    }

    fn cut(&mut self) {
        let ids = self.quorum.ids.clone();
        let one = self.any(&ids);
        let others: Vec<NodeId> = self.quorum.others(one).into_iter().filter(|_| self.chance(0.7)).collect();
        if self.chance(0.5) {
            self.note(format!("{one} and {others:?} do not hear each other"));
            self.quorum.net.cut(one, &others);
        } else {
            let is_deaf = self.chance(0.5);
            let links: Vec<_> =
                others.iter().map(|other| if is_deaf { (*other, one) } else { (one, *other) }).collect();
            self.note(format!("{links:?} are cut in this direction"));
            self.quorum.net.cut.lock().extend(links);
        }
    }

    async fn kill(&mut self) {
        let up = self.up();
        if up.is_empty() {
            return;
        }
        let victims = if self.chance(0.1) { up } else { vec![self.any(&up)] };
        for id in victims {
            self.kill_one(id).await;
        }
    }

    async fn kill_one(&mut self, id: NodeId) {
        let power = self.chance(0.5);
        self.note(format!("{id} is killed{}", if power { ", with its power" } else { "" }));
        self.quorum.kill(id).await;
        if power {
            let disk = &self.quorum.disks[&id];
            let left = disk.crash(disk.operations(), &mut choices(self.random.random()));
            self.quorum.disks.insert(id, left);
        }
    }

    async fn run(&mut self, id: NodeId) {
        self.note(format!("{id} runs"));
        self.quorum.disks[&id].fail_at(None);
        self.quorum.run(id).await;
        assert!(damage::strays(&self.quorum.disks[&id]).is_empty(), "{id} reports damage");
        self.watch(id);
    }

    /// Adds or removes a voter. A removed voter continues as an observer.
    fn change_voters(&mut self) {
        let up = self.up();
        let Some(leads) = up.iter().copied().find(|id| self.quorum.nodes[id].leader().borrow().is_us) else {
            return;
        };
        let node = self.quorum.nodes[&leads].clone();
        let ids = self.quorum.ids.clone();
        let one = voter(self.any(&ids));
        let voters = node.quorum().voters;
        let votes = voters.iter().any(|replica| replica.voter.id == one.id);
        if votes && voters.len() < 3 {
            return;
        }
        self.note(format!("{} {} a vote", one.id, if votes { "loses" } else { "gets" }));
        // The change may succeed or fail. Its result is not checked, because membership is not part of the image.
        tokio::spawn(async move {
            let done = if votes {
                node.remove_voter(one.id, one.directory_id).await
            } else {
                node.add_voter(one, Duration::from_secs(5)).await
            };
            tracing::debug!(?done, "voters");
        });
    }

    fn break_disk(&mut self) {
        let ids = self.quorum.ids.clone();
        let id = self.any(&ids);
        let fault = MemoryFsFault {
            at: self.quorum.disks[&id].operations() + self.random.random_range(0..6),
            kind: std::io::ErrorKind::StorageFull,
            is_permanent: self.chance(0.5),
            partial_write_bytes: self.random.random_range(0..40),
        };
        self.note(format!("the disk of {id}: {fault:?}"));
        self.quorum.disks[&id].fail_at(Some(fault));
    }

    fn repair_disks(&mut self) {
        self.note("all disks are well".to_owned());
        self.quorum.disks.values().for_each(|disk| disk.fail_at(None));
    }

    fn heal(&mut self) {
        self.note("all hear each other".to_owned());
        self.quorum.net.heal();
    }

    async fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..41 => self.propose(),
            41..45 => {
                let ids = self.quorum.ids.clone();
                let ids = if self.chance(0.3) { ids } else { vec![self.any(&ids)] };
                let sync = Duration::from_millis(if self.chance(0.5) { self.random.random_range(0..=500) } else { 0 });
                self.note(format!("a sync of {ids:?} takes {sync:?}"));
                ids.into_iter().for_each(|id| self.quorum.slow_down(id, sync));
            }
            45..55 => self.cut(),
            55..63 => self.heal(),
            63..72 => self.kill().await,
            72..84 => {
                let down = self.down();
                if !down.is_empty() {
                    let id = self.any(&down);
                    self.run(id).await;
                }
            }
            84..90 => self.break_disk(),
            90..94 => self.repair_disks(),
            94..98 => self.change_voters(),
            _ => {
                let way = Duration::from_millis(self.random.random_range(0..=100));
                self.note(format!("each way takes {way:?}"));
                *self.quorum.net.latency.lock() = way;
            }
        }
        SystemClock::shared().sleep(Duration::from_millis(self.random.random_range(0..400))).await;
        assert!(self.quorum.nodes.values().all(|node| !node.core.peers.staleness.is_stale()));
        let wrong = &self.leaders.lock().1;
        assert!(wrong.is_empty(), "{wrong:?}");
    }

    /// Restarts the nodes whose storage is still failed. After a failed sync, a log rejects writes until it is
    /// reopened.
    async fn restart(&mut self) {
        // Give nodes that can recover automatically time to do so.
        SystemClock::shared().sleep(Duration::from_secs(3)).await;
        for id in self.up() {
            let has_stopped = self.quorum.nodes[&id].core.store.failure.lock().is_some();
            if has_stopped {
                self.quorum.kill(id).await;
                self.run(id).await;
            }
        }
    }

    /// Creates a topic through the leader among these nodes, and returns that leader.
    async fn create_topic_among(&self, ids: &[NodeId], name: &str) -> NodeId {
        let nodes: Vec<_> = ids.iter().map(|id| &self.quorum.nodes[id]).collect();
        loop {
            let leader = leader(&nodes).await;
            if has_topic(leader, name) || create_topic(leader, name).await.is_ok() {
                return leader.core.node.id;
            }
            SystemClock::shared().sleep(Duration::from_millis(100)).await;
        }
    }

    /// Repairs all faults and checks the final state. Returns the number of acknowledged changes.
    async fn end(&mut self) -> usize {
        self.heal();
        self.repair_disks();
        for id in self.down() {
            self.run(id).await;
        }
        self.restart().await;
        let ids = self.quorum.ids.clone();
        let leader = within(Duration::from_secs(20), self.create_topic_among(&ids, "healed")).await;
        self.quorum.wait_for_topic("healed").await;
        // A change of the voters may still be under way.
        SystemClock::shared().sleep(Duration::from_secs(10)).await;
        if self.quorum.nodes[&leader].quorum().voters.len() >= 3 {
            let others = self.quorum.others(leader);
            self.quorum.net.cut.lock().extend(others.iter().map(|other| (*other, leader)));
            within(Duration::from_secs(15), self.create_topic_among(&others, "without one")).await;
            self.heal();
        }
        within(Duration::from_secs(20), self.create_topic_among(&ids, "last")).await;
        self.quorum.wait_for_topic("last").await;
        let images: Vec<(NodeId, MetadataImage)> =
            self.quorum.nodes.iter().map(|(id, node)| (*id, image(node))).collect();
        for (id, other) in &images {
            assert!(*other == images[0].1, "{id} and {} do not have the same image", images[0].0);
        }
        let mut answered = 0;
        for (name, proposal) in std::mem::take(&mut self.proposals) {
            if within(Duration::from_secs(60), proposal).await.unwrap().is_ok() {
                answered += 1;
                assert!(images[0].1.topic(&name).is_some(), "{name} was answered, and is not there");
            }
        }
        answered
    }
}

/// Runs one randomized scenario and returns the number of acknowledged changes.
fn run_seed(seed: u64, verbose: bool) -> usize {
    let result = std::panic::catch_unwind(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut storm = Storm::begin(seed).await;
            for _ in 0..STEPS {
                storm.step().await;
                if verbose {
                    storm.note_nodes();
                    storm.events.drain(..).for_each(|line| println!("{line}"));
                }
            }
            let answered = storm.end().await;
            storm.quorum.stop().await;
            answered
        })
    });
    result.unwrap_or_else(|panic| {
        println!("storm {seed} fails: STRANDLINE_STORM={seed} shows its events");
        std::panic::resume_unwind(panic);
    })
}

#[test]
fn acknowledged_changes_survive_random_failures() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    if let Some(seed) = number("STRANDLINE_STORM") {
        println!("storm {seed}: {} answered", run_seed(seed, true));
        return;
    }
    let first = number("STRANDLINE_FIRST_STORM").unwrap_or_else(strandline_common::soak::first_seed);
    let storms = strandline_common::soak::seeds("STRANDLINE_STORMS", 50);
    let answered: usize = (first..first + storms).map(|seed| run_seed(seed, false)).sum();
    println!("{storms} storms from {first} on: {answered} proposals answered");
    // If nothing is acknowledged, the test proves nothing.
    assert!(
        answered >= usize::try_from(storms).unwrap() * 3,
        "only {answered} proposals were answered in {storms} storms"
    );
}
