//! The invariants, some checked after every step and others periodically.

use std::collections::BTreeMap;
use std::ops::Range;

use strandline_common::ids::{NodeId, Offset, ProducerId};
use strandline_record::{BatchError, batches};
use strandline_replica::Partition;

use super::brokers::Message;
use super::clients::{KEY, parse_value};
use super::commits::commit_value;
use super::{NODES, TOPIC, World};

impl World {
    /// Checks that there is one leader per epoch, and that no high watermark decreases within an epoch.
    pub(super) fn check(&mut self) {
        for id in NODES {
            let Some(partition) = self.partition(id).filter(|partition| partition.is_leader()) else { continue };
            let epoch = partition.leader_epoch();
            let shown = partition.high_watermark();
            let known = *self.leaders_by_epoch.entry(epoch).or_insert(id);
            assert_eq!(known, id, "{id} leads in epoch {epoch}, which is {known}'s");
            let up = self.up(id).unwrap();
            let before = up.exposed_high_watermarks.insert(epoch, shown).unwrap_or(0);
            assert!(shown >= before, "the high watermark of {id} fell from {before} to {shown}");
        }
    }

    /// Checks that the logs agree, that offsets and sequences have no gaps, and that no acknowledged record is lost.
    pub(super) fn check_logs(&mut self) {
        self.check_commits();

        let logs: Vec<LogSnapshot> =
            NODES.iter().filter_map(|id| Some(LogSnapshot::new(*id, &*self.partition(*id)?, &self.readable))).collect();
        for id in NODES.into_iter().filter(|id| !self.corrupted.contains(id)) {
            let damage = self.partition(id).and_then(|partition| partition.log_reader().damage().pop());
            assert!(damage.is_none(), "{id} reports that it lacks records, although its disk is sound: {damage:?}");
        }

        for log in &logs {
            let LogSnapshot { id, start, end, .. } = log;
            assert_eq!(log.start + offset(log.values.len()), *end, "{id} lacks offsets before its end");
            let deleted = self.deleted_to;
            assert!(*start <= deleted, "{id} lacks the records before {start}, and only {deleted} was deleted");
            // A deposed leader that has not heard of its successor accepts any sequence number from an unknown
            // producer.
            let good = if self.truly_leads(*id) { *end } else { log.high_watermark };
            self.check_sequences(log, good);
        }

        for one in &logs {
            for other in &logs {
                let both = one.start.max(other.start)..one.high_watermark.min(other.high_watermark);
                let ours = one.records(&both);
                let theirs = other.records(&both);
                let differ = || (both.start..).zip(ours.iter().zip(theirs)).find(|(_, (one, other))| one != other);
                assert!(ours == theirs, "{} and {} differ in {both:?}: {:?}", one.id, other.id, differ());
            }
        }

        for log in &logs {
            let known = offset(self.readable.len());
            let shown = log.start..log.high_watermark.min(known);
            let is_same = log.records(&shown) == self.readable.get(index_range(&shown)).unwrap_or_default();
            assert!(is_same, "{} shows readers other records than they were shown", log.id);
            self.readable.extend_from_slice(log.records(&(known..log.high_watermark)));
        }

        let partition = self.controllers.image.partition(TOPIC, 0).unwrap();
        let may_lead = |id: &NodeId| partition.isr.contains(id) || partition.eligible.contains(id);
        let must_have = |id: &NodeId| self.truly_leads(*id) || may_lead(id) && !self.power_loss_epochs.contains_key(id);
        for log in logs.iter().filter(|log| must_have(&log.id)) {
            let id = log.id;
            let all = log.start..offset(self.readable.len());
            assert!(
                log.end >= all.end && log.records(&all) == &self.readable[index_range(&all)],
                "{id} lacks records that readers were shown"
            );
            for (at, value) in self.acknowledged.range(log.start..) {
                let found = log.records(&(*at..*at + 1)).first();
                assert_eq!(found, Some(value), "{value} was acknowledged at {at}, and {id} lacks it");
            }
        }
    }

    /// Returns whether a broker is the leader according to the controller's image, and knows that it is.
    pub(super) fn truly_leads(&self, id: NodeId) -> bool {
        let truth = self.controllers.image.partition(TOPIC, 0).unwrap();
        let knows = |replica: &Partition| replica.is_leader() && replica.leader_epoch() == truth.leader_epoch;
        truth.leader == id && self.partition(id).is_some_and(|partition| knows(&partition))
    }

    /// Returns whether all replicas are in sync with equal logs, and no other broker still has a replica.
    pub(super) fn is_well(&self) -> bool {
        let partition = self.controllers.image.partition(TOPIC, 0).unwrap();
        let all: Vec<_> = partition.replicas.iter().filter_map(|id| self.partition(*id)).collect();
        let is_gone = |id: &NodeId| partition.replicas.contains(id) || self.partition(*id).is_none();
        partition.isr.len() == partition.replicas.len()
            && !partition.is_reassigning()
            && partition.eligible.is_empty()
            && partition.last_known_eligible.is_empty()
            && !partition.is_leader_recovering
            && self.corrupted.is_empty()
            && all.len() == partition.replicas.len()
            && NODES.iter().all(is_gone)
            && all.iter().all(|replica| replica.log_end_offset() == all[0].log_end_offset())
            && all.iter().all(|replica| replica.high_watermark() == all[0].log_end_offset())
            && !self.messages.iter().any(|message| matches!(message, Message::AlterIsr { .. }))
    }

    /// Checks that each idempotent producer's records below offset `good` appear exactly once and in order, starting
    /// from the first retained record.
    fn check_sequences(&self, log: &LogSnapshot, good: Offset) {
        let mut next: BTreeMap<ProducerId, i32> = BTreeMap::new();
        for (producer, sequence) in log.records(&(log.start..good)).iter().map(|value| parse_value(value)) {
            if producer < 0 {
                continue;
            }
            let first = if log.start == 0 { 0 } else { sequence };
            let next = next.entry(producer).or_insert(first);
            assert_eq!(*next, sequence, "{} has another record of producer {producer} than the next", log.id);
            *next += 1;
        }
    }
}

/// A snapshot of one broker's log.
struct LogSnapshot {
    id: NodeId,
    start: Offset,
    end: Offset,
    high_watermark: Offset,
    values: Vec<String>,
}

impl LogSnapshot {
    fn new(id: NodeId, partition: &Partition, committed: &[String]) -> LogSnapshot {
        let start = partition.log_start_offset();
        let end = partition.log_end_offset();
        let high_watermark = partition.high_watermark();
        LogSnapshot { id, start, end, high_watermark, values: values(partition, committed) }
    }

    /// Returns the records in `offsets`, clipped to the log's range.
    fn records(&self, offsets: &Range<Offset>) -> &[String] {
        let from = |at: Offset| (at - self.start).clamp(0, offset(self.values.len()));
        &self.values[index_range(&(from(offsets.start)..from(offsets.end.max(offsets.start))))]
    }
}

/// Returns the values of all readable records in a log. Ranges that the log reports as damaged are filled in from
/// `committed`.
fn values(partition: &Partition, committed: &[String]) -> Vec<String> {
    let reader = partition.log_reader();
    let mut offset = reader.log_start_offset();
    let mut values = Vec::new();

    loop {
        let Ok(read) = reader.read(offset, 1 << 20, Offset::MAX, true) else {
            let Some(damage) = reader.damage().into_iter().find(|damage| damage.offsets.contains(&offset)) else {
                break;
            };
            values.extend_from_slice(committed.get(index_range(&(offset..damage.offsets.end))).unwrap_or_default());
            offset = damage.offsets.end;
            continue;
        };
        if read.records.is_empty() {
            break;
        }

        for batch in batches(&read.records) {
            let batch = batch.unwrap_or_else(|error| unreadable(offset, &error));
            let body = batch.body(1 << 20).unwrap_or_else(|error| unreadable(offset, &error));
            for record in body.iter() {
                let record = record.unwrap_or_else(|error| unreadable(offset, &error));
                if record.offset < offset {
                    continue;
                }
                values.push(match record.key.unwrap() {
                    KEY => String::from_utf8(record.value.unwrap().to_vec()).unwrap(),
                    key => commit_value(key, record.value),
                });
            }
            offset = batch.next_offset();
        }
    }
    values
}

fn unreadable(offset: Offset, error: &BatchError) -> ! {
    panic!("a log lacks records after {offset}, which are before its end: {error}")
}

/// Converts a range of offsets to indexes.
fn index_range(offsets: &Range<Offset>) -> Range<usize> {
    let index = |offset| usize::try_from(offset).unwrap();
    index(offsets.start)..index(offsets.end.max(offsets.start))
}

/// Converts a record count to an offset.
fn offset(records: usize) -> Offset {
    Offset::try_from(records).unwrap()
}
