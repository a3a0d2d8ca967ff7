//! Runs without `write.caching`, in which any set of brokers may lose power whenever they may be killed.
//!
//! Rounds and syncs run at random times, and the journal is so small that its files are reused. A crash then discards
//! unsynced data. Brokers also crash at a random disk operation, which puts the cut inside a round, a truncation, a
//! journal reuse or a recovery. All invariants hold as if the brokers had only been killed.

use std::path::Path;

use strandline_common::ids::NodeId;
use strandline_log::{FileCache, LogDir};

use super::brokers::DATA;
use super::failures::Crash;
use super::{NODES, World};

/// The maximum size of a journal file, which holds about ten batches.
pub(super) const JOURNAL_FILE_BYTES: u64 = 1_500;

impl World {
    /// Returns whether records are stored before they are acknowledged.
    pub(super) fn is_durable(&self) -> bool {
        !self.log.write_caching
    }

    /// Sometimes runs a broker's next round or sync.
    pub(super) fn store(&mut self, id: NodeId) {
        if !self.is_durable() || !self.is_up(id) || self.is_slow(id) {
            return;
        }

        let choice = self.one_of(4);
        let manager = &self.nodes[&id].process.as_ref().unwrap().manager;
        match choice {
            0 => self.stats.rounds += usize::from(manager.run_round()),
            1 => _ = manager.run_disk_task(),
            _ => {}
        }
    }

    /// Discards the unsynced data of a broker that has crashed after `at` disk operations.
    pub(super) fn cut_power(&mut self, id: NodeId, at: usize) {
        self.trace(|| format!("{id} loses power"));
        self.stats.power_cuts += 1;
        self.cut_disk(id, at);

        // Power fails again while the journal is replayed.
        while self.nodes[&id].clean_shutdown_epoch.is_none() && self.chance(30) {
            let fs = self.nodes[&id].fs.clone();
            let start = fs.operations();
            LogDir::open(FileCache::new(fs.clone(), 64), Path::new(DATA), "test").unwrap();

            let at = start + self.one_of(fs.operations() - start + 1);
            self.stats.interrupted_recoveries += 1;
            self.cut_disk(id, at);
        }
    }

    /// Sometimes crashes a random set of brokers, immediately or at one of their next disk operations.
    pub(super) fn crash_some(&mut self) {
        // Few records are acknowledged while brokers keep crashing.
        if self.chance(10) {
            self.heal();
        }
        if !self.chance(4) {
            return;
        }

        for id in NODES {
            match self.one_of(4) {
                0 => {}
                1 => {
                    // The disk operation may be part of the recovery of the log.
                    if !self.is_up(id) {
                        self.start(id);
                    }
                    self.fill_disk(id);
                }
                _ if self.may_fall(id, Crash::Process) => self.kill(id, Crash::Process),
                _ => {}
            }
        }
    }
}
