//! The durability guarantees for acknowledged records, which determine the faults that the simulation may inject.
//!
//! A broker *crashes* when it stops without closing its logs, because it is killed, its disk is full, or it loses
//! power. Only a power loss also loses records, namely the unsynced ones, but the controller cannot tell these cases
//! apart. The rest of this page is about topics with `write.caching` and about lost disks. For other topics, a power
//! loss is no worse than a kill ([`power_cuts`](super::power_cuts)).
//!
//! **Without eligible leader replicas**, every ISR member has all acknowledged records, and the last member stays in
//! the ISR whatever happened to its disk. So nothing is lost if one broker loses power while two others are in sync,
//! and no other broker fails before the first is known to be out of sync.
//!
//! **With eligible leader replicas** (KIP-966, `eligible.leader.replicas.version`), the ISR members and the eligible
//! replicas have all acknowledged records. A broker that restarts after a crash is neither. So nothing is lost under
//! these conditions:
//!
//! | replicas in sync | condition |
//! |---|---|
//! | `min.insync.replicas` or more | fewer than `min.insync.replicas` of them have crashed |
//! | fewer | at least one in-sync or eligible replica has not crashed |
//! | none, and none is eligible | one formerly in-sync replica has kept its records: the longest log is elected (`recovering`). If the last leader lost power but kept its disk, that replica must return before the controller stops waiting |
//!
//! The first row holds because all but `min.insync.replicas` replicas may leave the ISR without becoming eligible,
//! while the controller still counts crashed brokers as in sync. Any set of `min.insync.replicas` members must
//! therefore contain one that has not crashed. Nothing else matters: brokers may be killed, disconnected or slow while
//! another has no power, and may lose power one after another. A clean shutdown is not a crash. If no broker lost
//! power, all of them may be killed, because their disks have all records. Kafka guarantees no more than that, but
//! Strandline also tolerates one of them losing its disk in that case.
//!
//! **A reassignment** that completes leaves either all of its replicas in sync, or as many as it started with. In the
//! simulation that is never fewer than `min.insync.replicas`, so the rules above still hold. Cancelling a reassignment
//! immediately removes the new replicas from the ISR. The remaining members may be fewer than `min.insync.replicas`,
//! and may all have crashed without the controller's knowledge, so the simulation does not cancel in that case. Without
//! eligible leader replicas, no reassignment starts while a broker that lost power is not yet known to be out of sync.

use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_metadata::image::{BrokerImage, PartitionImage};
use strandline_metadata::{MetadataImage, MetadataRecord};

use super::failures::Crash;
use super::{MIN_IN_SYNC, NODES, TOPIC, World};

impl World {
    /// Returns whether a broker can crashin this way without losing acknowledged records.
    pub(super) fn may_fall(&self, id: NodeId, crash: Crash) -> bool {
        let power = crash == Crash::PowerLoss;
        if power && !self.corrupted.is_empty() {
            return false;
        }
        if !self.keeps_eligible {
            return !power || self.are_all_in_place();
        }
        if !power && self.power_loss_epochs.is_empty() {
            return true;
        }
        self.controllers.images(&self.messages, &[]).iter().all(|image| self.holds(image, Some(id)))
    }

    /// Returns whether all brokers may be killed while one of them loses records.
    pub(super) fn may_lose_one_of_all(&self) -> bool {
        let min = usize::try_from(MIN_IN_SYNC).unwrap();
        let images = self.controllers.images(&self.messages, &[]);
        self.keeps_eligible && images.iter().all(|image| image.partition(TOPIC, 0).unwrap().isr.len() >= min)
    }

    /// Returns how long the controller waits for other replicas before electing a leader. It waits forever if the last
    /// leader may have lost power.
    pub(super) fn patience(&self) -> Duration {
        let last = &self.controllers.image.partition(TOPIC, 0).map(|partition| partition.last_known_eligible.clone());
        let has_fallen = last.iter().flatten().any(|id| self.power_loss_epochs.contains_key(id));
        Duration::from_secs(if has_fallen { u32::MAX.into() } else { 2 })
    }

    /// Returns whether these records may be committed without losing acknowledged records.
    pub(super) fn may_change(&self, records: &[MetadataRecord]) -> bool {
        if self.power_loss_epochs.is_empty() {
            return true;
        }
        self.keeps_eligible
            && self.controllers.images(&self.messages, records).iter().all(|image| self.holds(image, None))
    }

    /// Returns whether, according to `image`, enough replicas would still have the acknowledged records if the broker
    /// `crashing` also crashed.
    fn holds(&self, image: &MetadataImage, crashing: Option<NodeId>) -> bool {
        let PartitionImage { replicas, isr, eligible, leader, .. } = image.partition(TOPIC, 0).unwrap();
        let min = usize::try_from(MIN_IN_SYNC).unwrap();
        let survives = |other: NodeId| Some(other) != crashing && self.survives(other, image);

        // The leader may add a broker to the ISR based on a fetch from before that broker crashed.
        let leads = self.nodes.get(leader).is_some_and(|node| node.process.is_some());
        let is_active = |other: &NodeId| image.broker(*other).is_some_and(BrokerImage::is_active);
        let may_join = |other: &NodeId| leads && replicas.contains(other) && is_active(other);

        // A broker whose disk is full may still join the ISR before it stops.
        let is_full = |other: &NodeId| replicas.contains(other) && self.nodes[other].is_disk_full;
        let counts = |other: &NodeId| isr.contains(other) || may_join(other) || is_full(other);

        let crashed = NODES.into_iter().filter(counts).filter(|other| !survives(*other)).count();
        let holders = isr.iter().chain(eligible).filter(|other| survives(**other)).count();
        holders > 0 && (crashed < min || !leads && isr.len() < min)
    }

    /// Returns whether all brokers are running, more than `min.insync.replicas` replicas are in sync, and the
    /// controller's view is current.
    pub(super) fn are_all_in_place(&self) -> bool {
        let image = &self.controllers.image;
        let in_sync = &image.partition(TOPIC, 0).unwrap().isr;
        let in_place = |node: NodeId| {
            let up = self.nodes[&node].process.as_ref().filter(|up| !up.is_shutting_down);
            let epoch = up.and_then(|up| up.epoch);
            image.broker(node).is_some_and(|known| known.is_active() && Some(known.epoch) == epoch)
        };
        in_sync.len() > usize::try_from(MIN_IN_SYNC).unwrap()
            && self.power_loss_epochs.is_empty()
            && self.controllers.is_idle()
            && NODES.into_iter().all(in_place)
    }

    /// Returns `false` if a broker has crashed since its registration in `image`, or is about to.
    fn survives(&self, id: NodeId, image: &MetadataImage) -> bool {
        let (node, Some(known)) = (&self.nodes[&id], image.broker(id)) else { return false };
        let was_stopped = |epoch: Option<i64>| epoch == Some(known.epoch);
        let survives = match &node.process {
            Some(up) => known.incarnation_id == up.incarnation || was_stopped(up.previous_epoch),
            None => was_stopped(node.clean_shutdown_epoch),
        };
        survives && !node.is_disk_full && !self.power_loss_epochs.contains_key(&id)
    }

    /// Removes brokers from `damaged` once no earlier ISR request can make them count as in sync or eligible again.
    pub(super) fn clear_recovered_brokers(&mut self) {
        if self.power_loss_epochs.is_empty() {
            return;
        }
        let images = self.controllers.images(&self.messages, &[]);
        let keeps = self.keeps_eligible;
        self.power_loss_epochs.retain(|id, epoch| {
            images.iter().any(|image| {
                let partition = image.partition(TOPIC, 0).unwrap();
                let counts = [&partition.isr, &partition.eligible, &partition.last_known_eligible];
                let is_as_it_was =
                    image.broker(*id).is_some_and(|known| known.epoch == *epoch && (keeps || known.is_active()));
                is_as_it_was || counts.into_iter().any(|nodes| nodes.contains(id))
            })
        });
    }
}
