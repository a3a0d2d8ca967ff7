//! Disk corruption: a flipped bit, a truncated segment or a missing segment, on one replica or on two at the same time.
//!
//! Committed, synced records are corrupted while three replicas are in sync. Until each damaged log has been set aside,
//! no other disk fails and no replica moves, because the durability guarantee does not cover an additional fault.
//! Brokers are still killed and partitioned throughout, and may also lose power while they fetch the new copy.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use strandline_common::ids::NodeId;
use strandline_log::fs::{FileSystem, OpenMode};
use strandline_metadata::plan::{CorruptReplicaReport, ReplicaRepairAction};
use strandline_replica::{CorruptReplica, LogScrubProgress, Partition};

use super::brokers::{DATA, Message, spec};
use super::failures::Crash;
use super::{MIN_IN_SYNC, NODES, TOPIC, World};

impl World {
    /// Corrupts one or two replicas, if a third one is healthy.
    pub(super) fn corrupt(&mut self) {
        let partition = self.controllers.image.partition(TOPIC, 0).unwrap().clone();
        let is_settled = self.corrupted.is_empty() && !partition.is_reassigning() && self.are_all_in_place();
        if !is_settled || self.nodes.values().any(|node| node.is_disk_full) {
            return;
        }

        // This records the committed values, with which later checks compare the repaired logs.
        self.check_logs();
        let mut candidates = partition.isr;
        for _ in 0..1 + self.one_of(2) {
            let id = candidates.remove(self.one_of(candidates.len()));
            self.corrupt_replica(id);
        }
        self.stats.corrupted_two += usize::from(self.corrupted.len() == 2);
    }

    fn corrupt_replica(&mut self, id: NodeId) {
        let Some(partition) = self.partition(id) else { return };
        let now = self.wall(id);
        partition.with_log(|log| log.flush().and_then(|()| log.save_manifest())).unwrap();

        let committed = partition.log_start_offset()..=partition.high_watermark();
        let mut segments = partition.with_log(|log| log.segment_infos(now)).unwrap();
        segments.retain(|segment| committed.contains(&segment.start) && committed.contains(&segment.end));
        if segments.is_empty() {
            return;
        }

        let segment = segments[self.one_of(segments.len())];
        let position = self.one_of(segment.bytes as usize) as u64;
        let bit = 1 << self.one_of(8);
        let kind = if segment.is_closed { self.one_of(4) } else { 2 };
        if kind < 2 || self.chance(30) {
            self.kill(id, Crash::Process);
        }

        let fs = self.nodes[&id].fs.clone();
        let path = Path::new(DATA).join(format!("{TOPIC}-0/{:020}.log", segment.start));
        let file = fs.open(&path, OpenMode::Create).unwrap();
        match kind {
            0 => fs.remove_file(&path).unwrap(),
            1 => file.set_len(position).unwrap(),
            _ => {
                let mut byte = [0];
                file.read_at(position, &mut byte).unwrap();
                file.write_at(position, &mut [IoSlice::new(&[byte[0] ^ bit])]).unwrap();
            }
        }

        self.corrupted.insert(id);
        self.trace(|| format!("{id} is corrupted in way {kind} at byte {position} of {}", path.display()));
    }

    /// Scrubs a broker's log, and sends its damage report to the controller.
    pub(super) fn report_damage(&mut self, id: NodeId) {
        let manager = &self.nodes[&id].process.as_ref().unwrap().manager;
        if self.corrupted.contains(&id) {
            LogScrubProgress::new(manager, 0).step(manager, u64::MAX);
        }
        if let Err(error) = manager.finish_repairs() {
            return self.trace(|| format!("{id} cannot finish a repair: {error}"));
        }

        let damaged = manager.damaged();
        // The simulated disks fail more often than a broker would tolerate.
        let report = |replica: &CorruptReplica| CorruptReplicaReport { can_replace: true, ..replica.report() };
        let reports: Vec<_> = damaged.iter().map(report).collect();
        self.controllers.corrupt_replicas.update(id, &reports);
        let Some(CorruptReplica { partition, .. }) = damaged.into_iter().next() else { return };

        let (actions, records) = self.controllers.corrupt_replicas.plan(&self.controllers.image, id, &reports);
        if !records.is_empty() {
            self.decide(None, |_| Ok(records));
        } else if self.controllers.is_idle() {
            self.messages.push_back(Message::Repair { to: id, partition, action: actions[0] });
        }
    }

    /// Applies the controller's repair decision, which may be stale.
    pub(super) fn repair(&mut self, id: NodeId, partition: &Arc<Partition>, action: ReplicaRepairAction) {
        let config = self.log.clone();
        let Some(up) = self.up(id) else { return };
        let repairs = up.manager.repair_count();
        up.manager.repair(partition, action, || spec(&up.image, id, MIN_IN_SYNC, config)).unwrap();
        if up.manager.repair_count() == repairs {
            return;
        }

        up.position = None;
        self.resign(id);
        self.corrupted.remove(&id);
        self.stats.repaired += 1;
        self.trace(|| format!("{id} sets its damaged log aside"));
    }

    /// Sometimes crashes a broker that is fetching a new copy.
    pub(super) fn interrupt_repair(&mut self) {
        for id in NODES {
            let is_repairing = self.up(id).is_some_and(|up| !up.manager.repairing().is_empty());
            if is_repairing && self.chance(10) && self.may_fall(id, Crash::Process) {
                self.stats.interrupted_repairs += 1;
                let crash = if self.may_fall(id, Crash::PowerLoss) { Crash::PowerLoss } else { Crash::Process };
                self.kill(id, crash);
            }
        }
    }
}
