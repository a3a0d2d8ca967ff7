//! Tests of positions and buffered records.

use bytes::Bytes;
use strandline_record::{BatchBuilder, BatchOptions, Codec, Compression};

use super::*;
use crate::consumer::batch::FetchDecodeOptions;

fn name(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

fn fetched(partition: i32, base_offset: Offset, count: usize) -> FetchedPartition {
    let mut builder = BatchBuilder::new(BatchOptions { base_offset, leader_epoch: 3, ..BatchOptions::default() });
    for _ in 0..count {
        builder.append(0, None, Some(b"v"), std::iter::empty());
    }
    let partition = Arc::new(name(partition));
    let reading =
        FetchDecodeOptions { partition, fetch_offset: base_offset, check_crcs: true, aborted_transactions: None };
    FetchedPartition::read(reading, &builder.build().unwrap()).unwrap()
}

fn retry_at(failures: u32) -> Duration {
    Duration::from_secs(failures.into())
}

fn compressed_batch(base_offset: Offset, count: usize, value_bytes: usize) -> Bytes {
    let compression = Compression::new(Codec::Zstd);
    let mut builder = BatchBuilder::new(BatchOptions { base_offset, compression, ..BatchOptions::default() });
    for _ in 0..count {
        builder.append(0, None, Some(&vec![0; value_bytes]), std::iter::empty());
    }
    builder.build().unwrap()
}

/// Delivers a response for the partition's next offset, without checking CRCs.
fn deliver(assignment: &mut Assignment, partition: i32, batches: &[Bytes]) {
    let partition = assignment.get_mut(&name(partition)).unwrap();
    let fetch_offset = partition.fetch_offset;
    let reading = FetchDecodeOptions {
        partition: partition.name.clone(),
        fetch_offset,
        check_crcs: false,
        aborted_transactions: None,
    };
    partition.on_fetch_response(FetchedPartition::read(reading, &batches.concat().into()).unwrap());
}

/// The decompressed size of a batch of [`backlog`], without its record headers.
const BATCH_BYTES: usize = DECOMPRESSED_BUDGET / 4;

/// Returns an assignment in which each partition has buffered three compressed batches of four records.
fn backlog(partitions: i32) -> Assignment {
    let batches = [0, 4, 8].map(|base_offset| compressed_batch(base_offset, 4, BATCH_BYTES / 4));
    let mut assignment = Assignment::default();
    assignment.set((0..partitions).map(name));
    for partition in 0..partitions {
        assignment.seek(&name(partition), ConsumerPosition::At(0));
        deliver(&mut assignment, partition, &batches);
    }
    assignment
}

fn positioned_assignment() -> Assignment {
    let mut assignment = Assignment::default();
    assignment.set([name(0), name(1)]);
    assert!(assignment.seek(&name(0), ConsumerPosition::At(10)) && assignment.seek(&name(1), ConsumerPosition::At(20)));
    assignment
}

#[test]
fn positions_advance_as_records_are_returned() {
    let mut assignment = positioned_assignment();
    assignment.get_mut(&name(0)).unwrap().on_fetch_response(fetched(0, 10, 5));
    assignment.get_mut(&name(1)).unwrap().on_fetch_response(fetched(1, 20, 5));
    assert_eq!(assignment.get(&name(0)).unwrap().fetch_offset, 15);
    let handed: usize = assignment.take(7, retry_at).iter().map(FetchedBatch::len).sum();
    assert_eq!(handed, 7);
    let moved: Offset = assignment.positions().map(|(_, position)| position.offset).sum();
    assert_eq!(moved, 10 + 20 + 7);
    assert!(assignment.positions().any(|(_, position)| position.leader_epoch == 3));
}

#[test]
fn a_paused_partition_keeps_its_fetched_records() {
    let mut assignment = positioned_assignment();
    let partition = assignment.get_mut(&name(0)).unwrap();
    partition.on_fetch_response(fetched(0, 10, 5));
    partition.is_paused = true;
    assert!(!partition.is_ready_to_fetch(Duration::ZERO) && assignment.take(10, retry_at).is_empty());
    assignment.get_mut(&name(0)).unwrap().is_paused = false;
    assert_eq!(assignment.take(10, retry_at).len(), 1);
}

#[test]
fn a_seek_drops_fetched_records_and_invalidates_fetches_in_progress() {
    let mut assignment = positioned_assignment();
    let partition = assignment.get_mut(&name(0)).unwrap();
    partition.on_fetch_response(fetched(0, 10, 5));
    let stamp = partition.seek_generation;
    assignment.seek(&name(0), ConsumerPosition::At(0));
    assert!(assignment.take(10, retry_at).is_empty() && assignment.get_if_unchanged(&name(0), stamp).is_none());
    assert!(!assignment.seek(&name(9), ConsumerPosition::At(0)));
}

#[test]
fn partitions_that_stay_assigned_keep_their_position() {
    let mut assignment = positioned_assignment();
    assignment.set([name(1), name(2)]);
    assert!(matches!(assignment.get(&name(1)).unwrap().position, ConsumerPosition::At(20)));
    assert!(matches!(assignment.get(&name(2)).unwrap().position, ConsumerPosition::Unknown));
    assert!(assignment.get(&name(0)).is_none());
}

#[test]
fn a_seek_removes_the_error_of_its_partition() {
    let mut assignment = positioned_assignment();
    for partition in [0, 1] {
        assignment.fail(&name(partition), ClientError::NoOffset(name(partition)));
    }
    assignment.fail(&name(9), ClientError::NoOffset(name(9)));
    assignment.seek(&name(0), ConsumerPosition::At(3));
    assert!(assignment.take_error_of(&name(0)).is_none());
    assert!(matches!(assignment.take_error(), Some(ClientError::NoOffset(partition)) if partition == name(1)));
    assert!(assignment.take_error().is_none());
    assignment.fail(&name(1), ClientError::NoOffset(name(1)));
    assignment.remove(&name(1));
    assert!(assignment.take_error().is_none());
}

#[test]
fn buffered_records_are_returned_before_out_of_range_reset() {
    let mut assignment = positioned_assignment();
    let partition = assignment.get_mut(&name(0)).unwrap();
    partition.on_fetch_response(fetched(0, 10, 5));
    assert!(!partition.on_offset_out_of_range() && !partition.is_ready_to_fetch(Duration::ZERO));
    assert_eq!(assignment.take(99, retry_at).iter().map(FetchedBatch::len).sum::<usize>(), 5);
    // The offset is fetched again, because the leader may have reached it in the meantime.
    let partition = assignment.get_mut(&name(0)).unwrap();
    assert!(partition.is_ready_to_fetch(Duration::ZERO) && partition.on_offset_out_of_range());
}

#[test]
fn offset_reset_follows_the_policy() {
    let mut assignment = positioned_assignment();
    let partition = assignment.get_mut(&name(0)).unwrap();
    assert!(partition.reset(OffsetResetStrategy::None, 0).is_err());
    partition.reset(OffsetResetStrategy::ByDuration(Duration::from_secs(1)), 5_000).unwrap();
    assert!(matches!(partition.position, ConsumerPosition::Reset(4_000)));
    partition.on_position_found(-1, -1);
    assert!(matches!(partition.position, ConsumerPosition::Reset(LATEST)));
    partition.on_position_found(33, -1);
    assert!(matches!(partition.position, ConsumerPosition::At(33)));
}

#[test]
fn records_missing_on_a_new_leader_are_lost_only_if_already_returned() {
    let mut assignment = positioned_assignment();
    assignment.get_mut(&name(0)).unwrap().on_fetch_response(fetched(0, 10, 5));
    let partition = assignment.get_mut(&name(0)).unwrap();
    assert!(!partition.needs_validation(3) && partition.needs_validation(4));
    assert_eq!(partition.on_epoch_end_offset(15, 4, 15), LogDivergence::Nowhere);
    assert!(!partition.needs_validation(4) && partition.needs_validation(5));
    assert_eq!(partition.on_epoch_end_offset(15, 5, 12), LogDivergence::Nowhere);
    assert_eq!(partition.fetch_offset, 10);
    partition.on_fetch_response(fetched(0, 10, 5));
    assert_eq!(assignment.take(4, retry_at).len(), 1);
    let partition = assignment.get_mut(&name(0)).unwrap();
    assert_eq!(partition.on_epoch_end_offset(15, 5, 12), LogDivergence::At { position: 14 });
}

#[test]
fn a_backlog_is_decompressed_within_the_budget_and_no_partition_starves() {
    for max_records in [1, 3, usize::MAX] {
        let mut assignment = backlog(10);
        let mut next_offsets = [0; 10];
        while next_offsets != [12; 10] {
            let taken = assignment.take(max_records, retry_at);
            assert!(!taken.is_empty());

            let buffered = assignment.iter().flat_map(|partition| &partition.buffered);
            let buffered_bytes: usize = buffered.map(FetchedPartition::decompressed_bytes).sum();
            let finished = taken.iter().filter(|batch| batch.next_offset() % 4 == 0);
            let taken_bytes: usize = finished.map(FetchedBatch::decompressed_bytes).sum();
            assert!(buffered_bytes + taken_bytes < DECOMPRESSED_BUDGET + BATCH_BYTES);

            for batch in &taken {
                let next_offset = &mut next_offsets[batch.partition().partition as usize];
                for record in batch.records() {
                    assert_eq!(record.offset, *next_offset);
                    *next_offset += 1;
                }
            }
            let positions: Vec<Offset> = assignment.positions().map(|(_, position)| position.offset).collect();
            assert_eq!(positions, next_offsets);
            let is_starving = next_offsets.contains(&0) && next_offsets.iter().any(|offset| *offset > 8);
            assert!(!is_starving || max_records == usize::MAX, "{next_offsets:?}");
        }
    }
}

#[test]
fn a_poll_of_uncompressed_records_ends_at_the_byte_limit() {
    let value = vec![0; MAX_POLL_BYTES / 2];
    let mut assignment = Assignment::default();
    assignment.set((0..3).map(name));
    for partition in 0..3 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(value.as_slice()), std::iter::empty());
        assignment.seek(&name(partition), ConsumerPosition::At(0));
        deliver(&mut assignment, partition, &[builder.build().unwrap()]);
    }
    assert!(assignment.get(&name(0)).unwrap().fetched_bytes() > value.len());

    assert_eq!(assignment.take(500, retry_at).len(), 2);
    assert_eq!(assignment.take(500, retry_at).len(), 1);
    assert_eq!(assignment.get(&name(0)).unwrap().fetched_bytes(), 0);
}

#[test]
fn paused_partitions_do_not_occupy_the_decompression_budget() {
    let mut assignment = backlog(6);
    for _ in 0..6 {
        let taken = assignment.take(1, retry_at);
        assignment.get_mut(taken[0].partition()).unwrap().is_paused = true;
    }
    assert!(assignment.positions().all(|(_, position)| position.offset == 1));
}

#[test]
fn a_batch_that_cannot_be_decompressed_fails_at_its_offset_until_it_is_intact() {
    let intact = compressed_batch(12, 2, 100);
    let mut corrupt = intact.to_vec();
    corrupt[strandline_record::batch::HEADER_LEN] ^= 1;
    let corrupt = Bytes::from(corrupt);

    let mut assignment = positioned_assignment();
    deliver(&mut assignment, 0, &[compressed_batch(10, 2, 100), corrupt.clone(), compressed_batch(14, 2, 100)]);
    deliver(&mut assignment, 1, &[compressed_batch(20, 3, 100)]);
    let stamp = assignment.get(&name(0)).unwrap().seek_generation;
    assert_eq!(assignment.take(99, retry_at).iter().map(FetchedBatch::len).sum::<usize>(), 5);
    assert!(assignment.get_if_unchanged(&name(0), stamp).is_none(), "a response in flight would skip the batch");

    for failures in 1..=3 {
        assert!(matches!(assignment.take_error(), Some(ClientError::Batch { partition, .. }) if partition == name(0)));
        let partition = assignment.get(&name(0)).unwrap();
        assert!(matches!(partition.position, ConsumerPosition::At(12)));
        assert_eq!((partition.fetch_offset, partition.not_before), (12, retry_at(failures)));
        deliver(&mut assignment, 0, &[if failures < 3 { corrupt.clone() } else { intact.clone() }]);
        assert_eq!(assignment.take(99, retry_at).len(), usize::from(failures == 3));
    }
    assert!(assignment.take_error().is_none());
}
