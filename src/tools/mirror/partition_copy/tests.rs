//! Tests `PartitionCopy` against in-memory models of the source and target logs.

use proptest::prelude::*;
use strandline_protocol::messages::fetch::AbortedTransaction;
use strandline_record::{Batch, BatchBuilder, BatchOptions, BatchProducerFields, EndTxnMarker, batches};

use super::*;

const SPEC: TopicSpec =
    TopicSpec { source_id: Uuid([1; 16]), target_id: Uuid([2; 16]), delete_retention_ms: None, synced_at: 0 };
const LEADER: Leader = (1, 3);

fn id() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

/// A source log with transactions from three producers.
#[derive(Default)]
struct Source {
    batches: Vec<Bytes>,
    end: Offset,
    /// The offsets of each open transaction.
    open: [Vec<Offset>; 3],
    /// `(producer, first offset, marker offset)` for each aborted transaction.
    aborted: Vec<(i64, Offset, Offset)>,
    committed: Vec<Offset>,
}

impl Source {
    fn push(&mut self, batch: &[u8]) {
        let batch = Batch::parse(batch).unwrap();
        self.batches.push([&batch.stamped_prefix(self.end, LEADER.1), &batch.as_bytes()[16..]].concat().into());
        self.end += i64::from(batch.record_count());
    }

    fn write(&mut self, producer: Option<usize>, count: i64) {
        let state = producer.map(|id| BatchProducerFields { id: id as i64, epoch: 0, base_sequence: 0 });
        let options = BatchOptions { transactional: state.is_some(), ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(BatchOptions { producer: state.unwrap_or(options.producer), ..options });
        for offset in self.end..self.end + count {
            builder.append(offset, None, Some(offset.to_string().as_bytes()), std::iter::empty());
            producer.map_or(&mut self.committed, |id| &mut self.open[id]).push(offset);
        }
        self.push(&builder.build().unwrap());
    }

    fn end_transaction(&mut self, producer: usize, committed: bool) {
        let offsets = std::mem::take(&mut self.open[producer]);
        match offsets.first() {
            Some(first) if !committed => self.aborted.push((producer as i64, *first, self.end)),
            _ => self.committed.extend(offsets),
        }
        self.push(&EndTxnMarker { committed, coordinator_epoch: 0 }.build(0, producer as i64, 0).unwrap());
    }

    fn stable(&self) -> Offset {
        self.open.iter().filter_map(|offsets| offsets.first().copied()).min().unwrap_or(self.end)
    }

    fn fetch(&self, from: Offset, count: usize) -> PartitionData {
        let found = self.batches.iter().filter(|batch| Batch::parse(batch).unwrap().next_offset() > from);
        let records: Vec<u8> = found.take(count).flat_map(|batch| batch.to_vec()).collect();
        let aborted = self.aborted.iter().filter(|(.., marker)| *marker >= from);
        PartitionData {
            high_watermark: self.end,
            last_stable_offset: self.stable(),
            aborted_transactions: Some(
                aborted
                    .map(|&(producer_id, first_offset, _)| AbortedTransaction { producer_id, first_offset })
                    .collect(),
            ),
            records: Some(Bytes::from(records).into()),
            ..PartitionData::default()
        }
    }
}

/// A target log: its record offsets, log start offset and end offset.
#[derive(Default)]
struct Target {
    offsets: Vec<Offset>,
    start: Offset,
    end: Offset,
}

impl Target {
    /// Executes the copy's next append. If `is_lost` is set, the response is dropped.
    fn serve(&mut self, copy: &mut PartitionCopy, is_lost: bool) {
        let Some(append) = copy.take_append(LEADER, false) else { return };
        if append.expected_end != self.end {
            return copy.continue_at(self.start, self.end, -1, 0);
        }
        (self.start, self.end) = (self.start.max(append.log_start), self.end.max(append.log_start));
        for batch in batches(&append.batches).map(Result::unwrap) {
            assert!(batch.base_offset() >= self.end && !batch.has_producer_id() && !batch.is_transactional());
            assert_eq!((batch.verify_crc(), batch.base_sequence()), (Ok(()), LEADER.1));
            for record in batch.body(1 << 20).unwrap().iter().map(Result::unwrap) {
                assert_eq!(
                    (record.timestamp, record.value),
                    (record.offset, Some(record.offset.to_string().as_bytes()))
                );
                self.offsets.push(record.offset);
            }
            self.end = batch.next_offset();
        }
        if is_lost { copy.restart() } else { copy.on_appended(self.start, self.end) }
    }
}

fn fetch(copy: &mut PartitionCopy, source: &Source, count: usize) {
    if copy.epoch_to_verify(LEADER).is_some() {
        copy.on_epoch_verified(&id(), LEADER.1, LEADER.1, source.end);
    }
    if let Some(next) = copy.fetch_offset() {
        copy.on_fetched(&id(), source.fetch(next, count), 0);
    }
}

proptest! {
    #[test]
    fn target_is_prefix_of_committed_records_with_two_mirror_processes(
        start in 0..3i64,
        steps in prop::collection::vec((0..8u8, 0..3usize, 1..4i64), 0..120),
    ) {
        let mut source = Source::default();
        let mut target = Target::default();
        source.write(None, 3);
        let mut partition_copies = [0, 1].map(|_| PartitionCopy::new(SPEC, start, 0));
        let expected = |source: &Source, end| {
            let mut offsets: Vec<Offset> =
                source.committed.iter().copied().filter(|offset| (start..end).contains(offset)).collect();
            offsets.sort_unstable();
            offsets
        };
        for (kind, who, count) in steps {
            let copy = &mut partition_copies[who % 2];
            match kind {
                0 => source.write(None, count),
                1 => source.write(Some(who), count),
                2 => source.end_transaction(who, count > 1),
                3 | 4 => fetch(copy, &source, count as usize),
                5 | 6 => target.serve(copy, count == 1),
                _ => *copy = PartitionCopy::new(SPEC, start, 0),
            }
            prop_assert!(target.end <= source.stable());
            prop_assert_eq!(&target.offsets, &expected(&source, target.end));
        }
        (0..3).for_each(|producer| source.end_transaction(producer, false));
        for _ in 0..6 {
            fetch(&mut partition_copies[0], &source, usize::MAX);
            target.serve(&mut partition_copies[0], false);
        }
        prop_assert!(partition_copies[0].has_reached(source.end) && partition_copies[0].lag() == 0);
        prop_assert_eq!((target.start, target.end, &target.offsets), (start, source.end, &expected(&source, source.end)));
    }
}

#[test]
fn copy_fails_if_source_lost_the_last_copied_batch() {
    for (answer, lost_from) in
        [((2, 8), None), ((2, 30), None), ((2, 5), Some(5)), ((1, 30), Some(7)), ((-1, -1), Some(0))]
    {
        let mut copy = PartitionCopy::new(SPEC, 0, 0);
        copy.continue_at(0, 8, 2, 0);
        assert_eq!(copy.epoch_to_verify(LEADER), Some(2));
        assert!(copy.take_append(LEADER, false).is_none(), "nothing is appended before the answer");
        copy.on_epoch_verified(&id(), LEADER.1, answer.0, answer.1);
        let expected =
            lost_from.map(|from| format!("the source has lost the records of orders-0 from offset {from} onward"));
        assert_eq!(copy.failure.as_deref().and_then(|message| message.split(',').next()), expected.as_deref());
    }
}

#[test]
fn old_batch_format_error_names_the_offset() {
    let mut source = Source::default();
    source.write(None, 1);
    let mut old = source.batches[0].to_vec();
    old[16] = 1;
    let mut copy = PartitionCopy::new(SPEC, 0, 0);
    copy.continue_at(0, 0, -1, 0);
    copy.on_fetched(&id(), PartitionData { records: Some(Bytes::from(old).into()), ..source.fetch(0, 1) }, 0);
    let message = copy.failure.unwrap();
    assert!(message.contains("older than Kafka 0.11 at offset 0") && message.contains("--start"));
}
