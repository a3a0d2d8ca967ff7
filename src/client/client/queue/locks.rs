//! Tracks the records locked for this member and their pending acknowledgements. An I/O-free state machine.

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset};
use strandline_common::runs::OffsetRangeMap;

use super::{PartitionId, ShareRecordOutcome};

/// A lock is renewed after its duration divided by this value.
const RENEWAL_DIVISOR: u32 = 2;

/// The acknowledgement to send for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AcknowledgeType {
    /// There is no record at this offset.
    Gap,
    Accept,
    Release,
    Reject,
    Renew,
    HandBack,
    DeadLetter,
}

impl AcknowledgeType {
    /// Returns the acknowledge type's code in the Kafka protocol.
    pub(super) fn code(self) -> i8 {
        match self {
            AcknowledgeType::Gap => 0,
            AcknowledgeType::Accept | AcknowledgeType::DeadLetter => 1,
            AcknowledgeType::Release | AcknowledgeType::HandBack => 2,
            AcknowledgeType::Reject => 3,
            AcknowledgeType::Renew => 4,
        }
    }
}

impl From<ShareRecordOutcome> for AcknowledgeType {
    fn from(decision: ShareRecordOutcome) -> AcknowledgeType {
        match decision {
            ShareRecordOutcome::Accept => AcknowledgeType::Accept,
            ShareRecordOutcome::Release => AcknowledgeType::Release,
            ShareRecordOutcome::Reject => AcknowledgeType::Reject,
            ShareRecordOutcome::HandBack => AcknowledgeType::HandBack,
            ShareRecordOutcome::DeadLetter => AcknowledgeType::DeadLetter,
        }
    }
}

/// A range of consecutive offsets with the same acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AcknowledgedRange {
    pub(super) partition: PartitionId,
    pub(super) first: Offset,
    pub(super) last: Offset,
    pub(super) kind: AcknowledgeType,
}

/// The locked records by broker and partition.
#[derive(Debug, Default)]
pub(super) struct AcquisitionLocks {
    partitions: BTreeMap<(NodeId, PartitionId), PartitionAcquisitionLocks>,
    /// The lock duration.
    duration: Duration,
}

#[derive(Debug, Default)]
struct PartitionAcquisitionLocks {
    /// The unacknowledged offsets, each with the time at which its lock is due for renewal.
    unacknowledged: OffsetRangeMap<Duration>,
    unsent_acknowledgements: OffsetRangeMap<AcknowledgeType>,
}

impl AcquisitionLocks {
    /// Adds locked records.
    pub(super) fn add(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        first: Offset,
        last: Offset,
        duration: Duration,
        now: Duration,
    ) {
        self.duration = duration;
        let locked = self.partitions.entry((node, partition)).or_default();
        locked.unsent_acknowledgements.remove(first, last);
        locked.unacknowledged.set(first, last, now + duration / RENEWAL_DIVISOR);
    }

    /// Queues an acknowledgement for a record. Returns `false` if the record is not locked.
    pub(super) fn acknowledge(&mut self, partition: PartitionId, offset: Offset, kind: AcknowledgeType) -> bool {
        self.acknowledge_range(partition, offset, offset, kind)
    }

    /// Queues an acknowledgement for a range of offsets. Returns `false` if the first offset is not locked.
    pub(super) fn acknowledge_range(
        &mut self,
        partition: PartitionId,
        first: Offset,
        last: Offset,
        kind: AcknowledgeType,
    ) -> bool {
        let mut partition_locks = self.partitions.iter_mut().filter(|((_, known), _)| *known == partition);
        let locked = partition_locks.find(|(_, locked)| locked.unacknowledged.within(first, first).next().is_some());
        let Some((_, locked)) = locked else { return false };
        locked.unacknowledged.remove(first, last);
        locked.unsent_acknowledgements.set(first, last, kind);
        true
    }

    /// Hands all locked records back.
    pub(super) fn hand_back_all(&mut self) {
        for locked in self.partitions.values_mut() {
            for run in std::mem::take(&mut locked.unacknowledged).from(0) {
                locked.unsent_acknowledgements.set(run.first, run.last, AcknowledgeType::HandBack);
            }
        }
    }

    /// Returns whether any acknowledgements are waiting to be sent.
    pub(super) fn has_unsent_acknowledgements(&self) -> bool {
        self.partitions.values().any(|locked| !locked.unsent_acknowledgements.is_empty())
    }

    /// Returns whether there are no locked records and no unsent acknowledgements.
    pub(super) fn is_empty(&self) -> bool {
        self.partitions
            .values()
            .all(|locked| locked.unacknowledged.is_empty() && locked.unsent_acknowledgements.is_empty())
    }

    /// Returns the lowest locked offset of each partition that has one.
    pub(super) fn first_offsets(&self) -> Vec<(PartitionId, Offset)> {
        let partitions = self.partitions.iter();
        partitions
            .filter_map(|((_, partition), locked)| Some((*partition, locked.unacknowledged.first()?.first)))
            .collect()
    }

    /// Returns whether a record is locked for this member.
    pub(super) fn is_locked(&self, partition: PartitionId, offset: Offset) -> bool {
        let mut partition_locks = self.partitions.iter().filter(|((_, known), _)| *known == partition);
        partition_locks.any(|(_, locked)| locked.unacknowledged.within(offset, offset).next().is_some())
    }

    /// Requeues an acknowledgement that the broker could not store.
    pub(super) fn requeue_acknowledgement(&mut self, node: NodeId, report: AcknowledgedRange) {
        let locked = self.partitions.entry((node, report.partition)).or_default();
        locked.unsent_acknowledgements.set(report.first, report.last, report.kind);
    }

    /// Renews the lock of a record with the next request.
    pub(super) fn renew_soon(&mut self, partition: PartitionId, offset: Offset) {
        let partition_locks = self.partitions.iter_mut().filter(|((_, known), _)| *known == partition);
        partition_locks
            .for_each(|(_, locked)| locked.unacknowledged.change(offset, offset, |run| *run.value = Duration::ZERO));
    }

    /// Takes the acknowledgements to send to a broker. With `may_renew`, they include the renewals that are due.
    pub(super) fn take_acknowledgements(
        &mut self,
        node: NodeId,
        may_renew: bool,
        now: Duration,
    ) -> Vec<AcknowledgedRange> {
        let mut acknowledgements = Vec::new();
        for ((_, partition), locked) in self.partitions_on(node) {
            let partition = *partition;
            let decided = std::mem::take(&mut locked.unsent_acknowledgements);
            acknowledgements.extend(decided.from(0).map(|run| AcknowledgedRange {
                partition,
                first: run.first,
                last: run.last,
                kind: *run.value,
            }));

            if may_renew {
                let due_renewals: Vec<(Offset, Offset)> = locked
                    .unacknowledged
                    .from(0)
                    .filter(|run| *run.value <= now)
                    .map(|run| (run.first, run.last))
                    .collect();
                for (first, last) in due_renewals {
                    // Do not renew the lock again until the response arrives.
                    locked.unacknowledged.change(first, last, |run| *run.value = Duration::MAX);
                    acknowledgements.push(AcknowledgedRange { partition, first, last, kind: AcknowledgeType::Renew });
                }
            }
        }

        self.partitions
            .retain(|_, locked| !locked.unacknowledged.is_empty() || !locked.unsent_acknowledgements.is_empty());
        acknowledgements.sort_unstable_by_key(|range| (range.partition, range.first));
        acknowledgements
    }

    /// Schedules the next renewal of locks that the broker has renewed.
    pub(super) fn on_renewed(&mut self, node: NodeId, range: AcknowledgedRange, now: Duration) {
        let due = now + self.duration / RENEWAL_DIVISOR;
        if let Some(locked) = self.partitions.get_mut(&(node, range.partition)) {
            locked.unacknowledged.change(range.first, range.last, |run| *run.value = due);
        }
    }

    /// Forgets locks that the broker did not renew, because they are lost.
    pub(super) fn on_renewal_failed(&mut self, node: NodeId, range: AcknowledgedRange) {
        if let Some(locked) = self.partitions.get_mut(&(node, range.partition)) {
            locked.unacknowledged.remove(range.first, range.last);
        }
    }

    /// Returns when the next lock on a broker is due for renewal.
    pub(super) fn next_renewal(&self, node: NodeId) -> Option<Duration> {
        let node_locks = self.partitions.iter().filter(|((known, _), _)| *known == node);
        let due = node_locks.flat_map(|(_, locked)| locked.unacknowledged.from(0).map(|run| *run.value));
        due.min().filter(|due| *due != Duration::MAX)
    }

    /// Drops a broker's locks because its session has ended. Returns the number of offsets whose acknowledgements were
    /// never sent.
    pub(super) fn drop_broker_locks(&mut self, node: NodeId) -> u64 {
        let mut lost = 0;
        self.partitions.retain(|(known, _), locked| {
            let is_lost = *known == node;
            if is_lost {
                lost += locked.unsent_acknowledgements.from(0).map(|run| run.last - run.first + 1).sum::<i64>();
            }
            !is_lost
        });
        u64::try_from(lost).unwrap_or(0)
    }

    /// Returns whether this member has any locks or unsent acknowledgements on a broker.
    pub(super) fn has_locks_on(&self, node: NodeId) -> bool {
        self.partitions.keys().any(|(known, _)| *known == node)
    }

    fn partitions_on(
        &mut self,
        node: NodeId,
    ) -> impl Iterator<Item = (&(NodeId, PartitionId), &mut PartitionAcquisitionLocks)> {
        self.partitions.iter_mut().filter(move |((known, _), _)| *known == node)
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;

    use super::*;

    const PARTITION: PartitionId = PartitionId { topic_id: Uuid([1; 16]), index: 0 };
    const LOCK: Duration = Duration::from_secs(30);

    fn report(first: Offset, last: Offset, kind: AcknowledgeType) -> AcknowledgedRange {
        AcknowledgedRange { partition: PARTITION, first, last, kind }
    }

    #[test]
    fn acknowledgements_are_sent_once_and_merged_into_ranges() {
        let mut locks = AcquisitionLocks::default();
        locks.add(1, PARTITION, 0, 9, LOCK, Duration::ZERO);
        for offset in [3, 1, 0] {
            assert!(locks.acknowledge(PARTITION, offset, AcknowledgeType::Accept));
        }
        assert!(locks.acknowledge(PARTITION, 2, AcknowledgeType::Reject));
        assert!(!locks.acknowledge(PARTITION, 2, AcknowledgeType::Accept), "it was decided already");
        assert!(!locks.acknowledge(PARTITION, 10, AcknowledgeType::Accept));
        let expected = [
            report(0, 1, AcknowledgeType::Accept),
            report(2, 2, AcknowledgeType::Reject),
            report(3, 3, AcknowledgeType::Accept),
        ];
        assert_eq!(locks.take_acknowledgements(1, true, Duration::ZERO), expected);
        assert_eq!((locks.take_acknowledgements(1, true, Duration::ZERO), locks.has_locks_on(1)), (Vec::new(), true));
        locks.acknowledge(PARTITION, 9, AcknowledgeType::Accept);
        assert_eq!(
            (
                locks.drop_broker_locks(1),
                locks.has_locks_on(1),
                locks.acknowledge(PARTITION, 5, AcknowledgeType::Accept)
            ),
            (1, false, false)
        );
    }

    #[test]
    fn lock_is_renewed_until_record_is_acknowledged() {
        let mut locks = AcquisitionLocks::default();
        locks.add(1, PARTITION, 0, 4, LOCK, Duration::ZERO);
        locks.acknowledge(PARTITION, 0, AcknowledgeType::Accept);
        let due = locks.next_renewal(1).unwrap();
        assert_eq!(due, Duration::from_secs(15));
        assert_eq!(
            locks.take_acknowledgements(1, true, due - Duration::from_secs(1)),
            [report(0, 0, AcknowledgeType::Accept)]
        );
        assert_eq!(locks.take_acknowledgements(1, false, due), []);
        let renewal = report(1, 4, AcknowledgeType::Renew);
        assert_eq!(locks.take_acknowledgements(1, true, due), [renewal]);
        assert_eq!((locks.next_renewal(1), locks.take_acknowledgements(1, true, due)), (None, Vec::new()));
        locks.on_renewed(1, renewal, due);
        assert_eq!(locks.next_renewal(1), Some(Duration::from_secs(30)));
        locks.renew_soon(PARTITION, 2);
        assert_eq!(locks.take_acknowledgements(1, true, due), [report(2, 2, AcknowledgeType::Renew)]);
        locks.on_renewal_failed(1, renewal);
        assert!(!locks.acknowledge(PARTITION, 2, AcknowledgeType::Accept));
    }
}
