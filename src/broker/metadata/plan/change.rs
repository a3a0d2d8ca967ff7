//! Builds the change record for one partition, deriving the leader, ISR and eligible replicas from the requested state.
//!
//! The rules are those of Kafka's `PartitionChangeBuilder`:
//!
//! ```text
//! reassignment     Completes when the added replicas are in sync (all remaining replicas, if the replica set
//!                  shrinks). The removed replicas then leave both the replica set and the ISR. Unlike in Kafka,
//!                  a running leader is removed only by a handover, which drains it first (`handover`).
//! eligible (ELR)   KIP-966: while the ISR is below min.insync.replicas, the high watermark does not advance. A
//!                  replica that leaves the ISR in that state has every acknowledged record, so it may lead if the
//!                  ISR becomes empty. An unclean shutdown ends its eligibility, because it may have lost records.
//! leader           Kept while it is in sync and available. Otherwise the first available replica is elected from:
//!                  the ISR; if that is empty, the ELR; if that is empty too, the longest log (`recovery`), which
//!                  may be missing records. An unclean election accepts any available replica. Otherwise the
//!                  partition has no leader.
//! last leader      Stored while the ISR is empty, unless that broker has lost its disk.
//! replica removal  Bumps the leader epoch even if the leader is unchanged, so that late requests from the removed
//!                  replica are rejected.
//! ```
//! A leader that may be missing records becomes the only in-sync replica, and the partition is *recovering* until that
//! leader requests an ISR change.
//!
//! Without the `eligible.leader.replicas.version` feature, the last in-sync replica stays in the ISR and the ELR is
//! empty, with two exceptions. A replica that has lost its disk leaves the ISR if the partition has other replicas. If
//! the feature is disabled while the ISR is empty, the ELR is kept until one of its members becomes leader.

use strandline_common::ids::{NodeId, Uuid};

use super::failover::{NO_LEADER, change_of};
use super::min_isr::min_in_sync;
use crate::image::{BrokerImage, MetadataImage, PartitionImage, RECOVERING, TopicImage};
use crate::records::PartitionChangeRecord;

/// The feature that enables eligible leader replicas (ELR).
pub(super) const ELIGIBLE_FEATURE: &str = "eligible.leader.replicas.version";

/// The config key for the minimum number of in-sync replicas.
pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Returns whether eligible leader replicas (ELR) are enabled.
pub(super) fn is_elr_enabled(image: &MetadataImage) -> bool {
    image.features().get(ELIGIBLE_FEATURE).is_some_and(|level| *level > 0)
}

/// Returns `new` as the field of a change record, which is omitted if it equals `old`.
fn if_changed(new: &[NodeId], old: &[NodeId]) -> Option<Vec<NodeId>> {
    (new != old).then(|| new.to_vec())
}

struct ElectionResult {
    leader: NodeId,
    /// Whether the leader may be missing acknowledged records.
    may_lack_records: bool,
}

/// Holds the requested state of a partition, and builds the record that changes it.
#[derive(Debug)]
pub(super) struct PartitionChangeBuilder<'a> {
    image: &'a MetadataImage,
    topic: &'a TopicImage,
    index: usize,
    previous: &'a PartitionImage,
    /// All replicas, including those that a reassignment adds or removes.
    pub(super) replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub(super) isr: Vec<NodeId>,
    /// The replicas that a reassignment adds.
    pub(super) adding: Vec<NodeId>,
    /// The replicas that a reassignment removes.
    pub(super) removing: Vec<NodeId>,
    /// The in-sync replica that takes over in a planned handover.
    pub(super) successor: Option<NodeId>,
    /// A broker to treat as unavailable, although the image still shows it as active.
    pub(super) departing_broker: Option<NodeId>,
    /// A broker to treat as available, although the image still shows it as fenced.
    pub(super) returning_broker: Option<NodeId>,
    /// Whether the departing broker may have lost records.
    pub(super) may_have_lost_records: bool,
    pub(super) has_lost_logs: bool,
    /// The replica with the longest log, elected if no replica is known to have every record.
    pub(super) longest_log_replica: Option<NodeId>,
    /// Whether any available replica may become the leader.
    pub(super) allows_unclean_election: bool,
    pub(super) has_leader_recovered: bool,
    /// The eligible replicas outside the ISR.
    eligible: Vec<NodeId>,
}

impl<'a> PartitionChangeBuilder<'a> {
    /// Starts a change from the current state of partition `index`. Returns `None` if the partition does not exist.
    pub(super) fn new(
        image: &'a MetadataImage,
        topic: &'a TopicImage,
        index: usize,
    ) -> Option<PartitionChangeBuilder<'a>> {
        let previous = topic.partitions.get(index)?;
        Some(PartitionChangeBuilder {
            image,
            topic,
            index,
            previous,
            replicas: previous.replicas.clone(),
            isr: previous.isr.clone(),
            adding: previous.adding.clone(),
            removing: previous.removing.clone(),
            successor: None,
            departing_broker: None,
            returning_broker: None,
            may_have_lost_records: false,
            has_lost_logs: false,
            longest_log_replica: None,
            allows_unclean_election: false,
            has_leader_recovered: false,
            eligible: previous.eligible.clone(),
        })
    }

    /// Returns the change record, or `None` if nothing changes.
    pub(super) fn finish(mut self) -> Option<PartitionChangeRecord> {
        self.complete_reassignment();
        let elr_enabled = is_elr_enabled(self.image);
        self.find_eligible(elr_enabled);

        let mut record = change_of(self.topic, self.index);
        let empty_record = record.clone();
        self.set_leader(&mut record, elr_enabled);
        self.set_isr(&mut record, elr_enabled);
        self.set_replicas(&mut record);

        (record != empty_record).then_some(record)
    }

    /// Elects the leader and records it with its recovery state. A leader from outside the ISR becomes its only member.
    fn set_leader(&mut self, record: &mut PartitionChangeRecord, elr_enabled: bool) {
        let previous = self.previous;
        let ElectionResult { leader, may_lack_records } = self.elect(elr_enabled);

        let has_removed_replica = previous.replicas.iter().any(|node| !self.replicas.contains(node));
        // Setting `leader` bumps the leader epoch, which removing a replica requires even if the leader is unchanged.
        if leader != previous.leader || has_removed_replica {
            record.leader = leader;
        }

        if leader != previous.leader && (may_lack_records || self.eligible.contains(&leader)) {
            self.isr = vec![leader];
            self.eligible.retain(|node| !may_lack_records && *node != leader);
            if may_lack_records && !previous.is_leader_recovering {
                record.leader_recovery_state = RECOVERING;
            }
        }

        if self.has_leader_recovered && previous.is_leader_recovering && record.leader_recovery_state != RECOVERING {
            record.leader_recovery_state = 0;
        }
    }

    /// Records the changes to the ISR, the eligible replicas and the last known leader.
    fn set_isr(&mut self, record: &mut PartitionChangeRecord, elr_enabled: bool) {
        let previous = self.previous;
        if !elr_enabled && !self.isr.is_empty() {
            self.eligible.clear();
        }

        // Without the feature, only the last in-sync replica has every record, so it stays in the ISR.
        let emptied_broker = if self.has_lost_logs && self.replicas.len() > 1 { self.departing_broker } else { None };
        if elr_enabled || !self.isr.is_empty() || emptied_broker.is_some() {
            record.isr = if_changed(&self.isr, &previous.isr);
        }
        record.eligible_leader_replicas = if_changed(&self.eligible, &previous.eligible);

        if elr_enabled {
            record.last_known_elr = self.last_leader(record);
        }
        let last_leaders = record.last_known_elr.as_ref().unwrap_or(&previous.last_known_eligible);
        if emptied_broker.is_some_and(|id| last_leaders.contains(&id)) {
            record.last_known_elr = if_changed(&[], &previous.last_known_eligible);
        }
    }

    /// Records the changes to the replica set. Each remaining replica keeps its log dir.
    fn set_replicas(&self, record: &mut PartitionChangeRecord) {
        let previous = self.previous;
        record.replicas = if_changed(&self.replicas, &previous.replicas);
        record.adding_replicas = if_changed(&self.adding, &previous.adding);
        record.removing_replicas = if_changed(&self.removing, &previous.removing);

        let directory = |node: &NodeId| {
            let index = previous.replicas.iter().position(|replica| replica == node);
            // A zero UUID is Kafka's marker for an unspecified log dir.
            index.and_then(|index| previous.directories.get(index).copied()).unwrap_or(Uuid::ZERO)
        };
        if record.replicas.is_some() {
            record.directories = Some(self.replicas.iter().map(directory).collect());
        }
    }

    /// Completes a reassignment once the added replicas are in sync, or all remaining replicas if the replica set
    /// shrinks.
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }

        let leader = self.successor.unwrap_or(self.previous.leader);
        if self.removing.contains(&leader) && self.isr.contains(&leader) && self.is_available(leader) {
            return;
        }

        let staying = |nodes: &[NodeId]| -> Vec<NodeId> {
            nodes.iter().copied().filter(|node| !self.removing.contains(node)).collect()
        };
        let replicas = staying(&self.replicas);
        let isr = staying(&self.isr);
        let added = staying(&self.adding);

        let must_be_in_sync = if added.len() < self.removing.len() { &replicas } else { &added };
        if !isr.is_empty() && must_be_in_sync.iter().all(|node| isr.contains(node)) {
            self.replicas = replicas;
            self.isr = isr;
            self.adding.clear();
            self.removing.clear();
        }
    }

    /// Computes the eligible leader replicas for the new ISR.
    fn find_eligible(&mut self, elr_enabled: bool) {
        let needed =
            || min_in_sync(self.image, &self.topic.name, &self.replicas, &self.adding).min(self.replicas.len());
        // If the feature was disabled while the ISR was empty, the eligible replicas still have every record.
        let is_elr_disabled = !elr_enabled && !self.previous.isr.is_empty();
        if is_elr_disabled || self.isr.len() == self.replicas.len() || self.isr.len() >= needed() {
            self.eligible.clear();
            return;
        }

        // The high watermark cannot advance while the ISR is below its minimum, so replicas that leave it keep every
        // committed record (KIP-966), unless they lost data in an unclean shutdown.
        let broker_with_loss = if self.may_have_lost_records { self.departing_broker } else { None };
        let mut eligible: Vec<NodeId> = self.previous.isr.iter().chain(&self.previous.eligible).copied().collect();
        eligible
            .retain(|node| self.replicas.contains(node) && !self.isr.contains(node) && Some(*node) != broker_with_loss);
        eligible.sort_unstable();
        eligible.dedup();
        self.eligible = eligible;
    }

    fn is_available(&self, node: NodeId) -> bool {
        let is_active = self.image.broker(node).is_some_and(BrokerImage::is_active);
        Some(node) != self.departing_broker && (Some(node) == self.returning_broker || is_active)
    }

    /// Chooses the leader. Prefers the planned successor, the current leader, and then any other replica that has all
    /// committed records. Falls back to a replica that may lack records only if that is allowed.
    fn elect(&self, elr_enabled: bool) -> ElectionResult {
        let has_all_records =
            |node: &NodeId| self.isr.contains(node) || self.isr.is_empty() && self.eligible.contains(node);
        let mut clean_candidates = self.successor.iter().chain([&self.previous.leader]).chain(&self.replicas);
        if let Some(leader) = clean_candidates.find(|node| has_all_records(node) && self.is_available(**node)) {
            return ElectionResult { leader: *leader, may_lack_records: false };
        }

        let has_no_safe_replica = self.isr.is_empty() && self.eligible.is_empty();
        let may_elect_last_leader = elr_enabled && has_no_safe_replica && self.allows_unclean_election;
        let last_leaders: &[NodeId] = if may_elect_last_leader { &self.previous.last_known_eligible } else { &[] };
        // A sole replica can be elected without comparing logs.
        let may_elect_any = self.allows_unclean_election || has_no_safe_replica && self.replicas.len() == 1;
        let any_replica: &[NodeId] = if may_elect_any { &self.replicas } else { &[] };

        let mut candidates = self.longest_log_replica.iter().chain(last_leaders).chain(any_replica);
        match candidates.find(|node| self.replicas.contains(node) && self.is_available(**node)) {
            Some(leader) => ElectionResult { leader: *leader, may_lack_records: true },
            None => ElectionResult { leader: NO_LEADER, may_lack_records: false },
        }
    }

    /// Returns the new `last_known_elr` value (the last leader), or `None` if it is unchanged.
    fn last_leader(&self, record: &PartitionChangeRecord) -> Option<Vec<NodeId>> {
        let previous = self.previous;
        let last = &self.previous.last_known_eligible;
        let is_empty = |isr: &Vec<NodeId>| isr.is_empty();
        if record.isr.as_ref().is_some_and(is_empty) && (last.len() != 1 || last.first() != Some(&previous.leader)) {
            return Some(vec![previous.leader]);
        }

        let leads = record.leader >= 0 || (previous.leader != NO_LEADER && record.leader != NO_LEADER);
        (leads && !last.is_empty()).then(Vec::new)
    }
}

#[cfg(test)]
pub(super) mod tests;
