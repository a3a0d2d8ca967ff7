//! Fault injection: killed and stopped brokers, full and lost disks, clock jumps and lost messages.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_log::dir::CLEAN_SHUTDOWN;
use strandline_log::fs::FileSystem;
use strandline_log::fs::memory::{MemoryFs, MemoryFsFault, choices};
use strandline_protocol::ErrorCode;

use super::brokers::DATA;
use super::{NODES, TOPIC, World};

/// How a broker crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// Only the process dies.
    Process,
    /// The machine loses power, and with it everything that was not synced.
    PowerLoss,
}

impl World {
    /// Kills a broker.
    pub(super) fn kill(&mut self, id: NodeId, crash: Crash) {
        let power = crash == Crash::PowerLoss;
        let Some(up) = self.nodes.get_mut(&id).and_then(|node| node.process.take()) else { return };
        drop(up);
        self.forget(id);
        self.trace(|| format!("{id} is killed, power {power}"));
        if power {
            self.lose_power(id, self.nodes[&id].fs.operations());
        } else if self.is_durable() && self.chance(80) {
            self.cut_power(id, self.nodes[&id].fs.operations());
        }
    }

    /// Simulates a power loss after `at` disk operations, discarding unsynced data. The broker is marked as damaged
    /// (see [`promise`](super::promise)).
    fn lose_power(&mut self, id: NodeId, at: usize) {
        self.stats.lost_power += 1;
        self.power_loss_epochs.extend(self.controllers.image.broker(id).map(|known| (id, known.epoch)));
        if !self.keeps_eligible {
            // The other brokers must not fail now.
            self.cut_links.clear();
            self.nodes.values().for_each(|node| node.fs.fail_at(None));
        }
        self.cut_disk(id, at);
    }

    pub(super) fn cut_disk(&mut self, id: NodeId, at: usize) {
        let seed = self.one_of(1 << 30) as u64;
        let node = self.nodes.get_mut(&id).unwrap();
        node.fs = Arc::new(node.fs.crash(at, &mut choices(seed)));
    }

    /// Kills a broker and gives it an empty disk, usually with a new directory id. The broker is marked as damaged.
    pub(super) fn lose_disk(&mut self, id: NodeId) {
        self.kill(id, Crash::Process);
        self.lose_power(id, self.nodes[&id].fs.operations());
        self.stats.lost_disks += 1;
        let is_new = self.chance(70);
        let node = self.nodes.get_mut(&id).unwrap();
        node.fs = Arc::new(MemoryFs::new());
        node.clean_shutdown_epoch = None;
        node.is_disk_full = false;
        node.format_count += u8::from(is_new);
        self.trace(|| format!("{id} has lost its disk, new id {is_new}"));
    }

    /// Stops or kills all brokers at the same time, and crashes the active controller. If the durability guarantee
    /// allows it, one broker may also lose its disk or its unsynced data.
    pub(super) fn end_all(&mut self) {
        if !self.power_loss_epochs.is_empty() {
            return;
        }

        let kind = self.one_of(4);
        let victim = NODES[self.one_of(NODES.len())];
        let loses = kind >= 2 && self.may_lose_one_of_all();
        self.stats.ended_all += 1;
        self.trace(|| format!("all brokers end, in way {kind}"));

        for id in NODES {
            match kind {
                0 if self.power_loss_epochs.is_empty() => self.stop(id),
                0 => {}
                _ => self.kill(id, Crash::Process),
            }
        }

        match kind {
            2 if loses => self.lose_disk(victim),
            3 if loses => self.lose_power(victim, self.nodes[&victim].fs.operations()),
            _ => {}
        }
        self.crash_controller();
    }

    /// Asks a broker for a controlled shutdown, or stops it without one.
    pub(super) fn ask_to_stop(&mut self, id: NodeId) {
        // While a broker that lost power may still be counted as in sync, the other brokers must keep running.
        if !self.keeps_eligible && !self.power_loss_epochs.is_empty() {
            return;
        }
        let hands_over = self.chance(50);
        let Some(up) = self.up(id) else { return };
        if hands_over {
            up.is_shutting_down = true;
        } else {
            self.stop(id);
        }
    }

    /// Stops a broker, which closes its logs. Power may be lost during the stop. If it is lost after a clean stop, no
    /// data is lost.
    pub(super) fn stop(&mut self, id: NodeId) {
        // A broker that does not know its broker epoch cannot record which registration was stopped cleanly.
        let is_registered = self.nodes[&id].process.as_ref().is_some_and(|up| up.epoch.is_some());
        if !is_registered && !self.may_fall(id, Crash::Process) {
            return;
        }

        let may_lose = self.may_fall(id, if self.is_durable() { Crash::Process } else { Crash::PowerLoss });
        let Some(up) = self.nodes.get_mut(&id).and_then(|node| node.process.take()) else { return };
        let from = self.nodes[&id].fs.operations();

        let end = up.manager.get(TOPIC, 0).map(|partition| partition.log_end_offset());
        let closed = up.manager.close();
        let epoch = up.epoch.or(up.previous_epoch).unwrap_or(-1);
        drop(up);
        self.forget(id);

        let node = self.nodes.get_mut(&id).unwrap();
        let is_marked = node.fs.stat(&Path::new(DATA).join(CLEAN_SHUTDOWN)).unwrap().is_some();
        node.clean_shutdown_epoch = (closed.is_ok() && is_marked).then_some(epoch);
        let stopped = node.clean_shutdown_epoch;
        let to = node.fs.operations();
        self.stats.stopped += usize::from(stopped.is_some());
        self.trace(|| format!("{id} is stopped, cleanly at {stopped:?}, and ended at {end:?}"));

        if may_lose && self.chance(20) {
            let at = from + self.one_of(to - from + 1);
            self.trace(|| format!("its power is lost after {} of {} writes", at - from, to - from));
            self.nodes.get_mut(&id).unwrap().clean_shutdown_epoch = None;
            if self.is_durable() { self.cut_power(id, at) } else { self.lose_power(id, at) }
        } else if stopped.is_some() && self.corrupted.is_empty() && self.chance(30) {
            self.trace(|| "its power is lost after that".to_owned());
            self.cut_disk(id, to);
        }
    }

    /// Stops every broker that has had a failed disk write.
    pub(super) fn stop_on_failures(&mut self) {
        for id in NODES {
            if self.nodes[&id].process.as_ref().is_some_and(|up| up.has_disk_failed.load(Ordering::Relaxed)) {
                self.stop_on(id, &"its disk has failed");
            }
        }
    }

    /// Stops a broker, because its only disk has failed.
    pub(super) fn stop_on(&mut self, id: NodeId, error: &dyn Display) {
        self.trace(|| format!("{id} cannot write: {error}"));
        self.kill(id, Crash::Process);
    }

    /// Simulates a full disk: one of the next writes fails, and so do all later writes.
    pub(super) fn fill_disk(&mut self, id: NodeId) {
        if !self.may_fall(id, Crash::Process) {
            return;
        }
        let soon = self.one_of(10);
        let partial_write_bytes = self.one_of(200);
        let node = self.nodes.get_mut(&id).unwrap();
        let at = node.fs.operations() + soon;
        node.fs.fail_at(Some(MemoryFsFault {
            at,
            kind: io::ErrorKind::StorageFull,
            is_permanent: true,
            partial_write_bytes,
        }));
        node.is_disk_full = true;
        self.trace(|| format!("the disk of {id} is full"));
    }

    /// Either advances a broker's monotonic clock, so that it detects lagging followers, or skews its wall clock.
    pub(super) fn jump_clock(&mut self, id: NodeId) {
        if self.chance(50) {
            let leap = Duration::from_millis(1 + self.one_of(20_000) as u64);
            self.nodes[&id].clock.advance(leap);
            let now = self.monotonic(id);
            if let Some(up) = self.up(id) {
                up.manager.shrink_isrs(now);
            }
        } else {
            let hours = [-6, -1, 0, 0, 1, 6][self.one_of(6)];
            self.nodes.get_mut(&id).unwrap().clock_skew_ms = hours * 3_600_000;
            self.trace(|| format!("the clock of {id} is wrong by {hours} hours"));
            let now = self.wall(id);
            if let Some(partition) = self.partition(id) {
                // A real broker does this periodically. It expires producers that have been idle for a day, which no
                // simulated producer has.
                partition.with_log(|log| log.expire_producers(now));
            }
        }
    }

    /// Drops all messages in flight.
    pub(super) fn lose_messages(&mut self) {
        self.messages.clear();
        let topic_id = self.controllers.image.topic(TOPIC).unwrap().id;
        for id in NODES {
            if let Some(up) = self.up(id) {
                up.turns_until_refetch = 0;
                // An ISR request that was lost gets no response, so the broker treats it as failed.
                up.manager.handle_isr_response(
                    &TopicPartition::new(TOPIC, 0),
                    topic_id,
                    Err(ErrorCode::REQUEST_TIMED_OUT),
                );
            }
        }
    }

    /// Advances all clocks by a second, and corrects all wall clocks.
    pub(super) fn pass(&mut self) {
        self.controllers.now += Duration::from_secs(1);
        for node in self.nodes.values_mut() {
            node.clock.advance(Duration::from_secs(1));
            node.clock_skew_ms = 0;
        }
    }
}
