//! Tests of producer state validation: sequences, epochs, duplicates and expiration.

use super::*;

fn batch(epoch: ProducerEpoch, first_sequence: i32, len: i32, first_offset: Offset) -> ProducerBatch {
    let last_sequence = first_sequence.wrapping_add(len - 1) & i32::MAX;
    let last_offset = first_offset + i64::from(len) - 1;
    ProducerBatch {
        producer_id: 7,
        epoch,
        first_sequence,
        last_sequence,
        first_offset,
        last_offset,
        timestamp: 1000 + first_offset,
        is_transactional: false,
        leader_epoch: 0,
    }
}

fn append(states: &mut ProducerStates, batch: &ProducerBatch) {
    let verified = batch.is_transactional.then_some(TxnVerificationStatus::UNCHECKED);
    assert_eq!(states.check(batch, &[], verified), Ok(SequenceCheckResult::Append));
    states.update(batch);
}

#[test]
fn restore_replaces_the_previous_open_transaction() {
    let mut states = ProducerStates::new();
    let entry = |first| ProducerStateEntry { current_txn_first_offset: Some(first), ..ProducerStateEntry::default() };
    states.restore(1, entry(10));
    states.restore(1, entry(20));
    assert_eq!(states.first_open_txn(), Some(20));
    states.restore(1, ProducerStateEntry::default());
    assert_eq!(states.first_open_txn(), None);
}

#[test]
fn sequence_gap_is_rejected() {
    let mut states = ProducerStates::new();
    append(&mut states, &batch(0, 0, 10, 100));
    let error = states.check(&batch(0, 11, 1, 110), &[], None).unwrap_err();
    assert_eq!(error, SequenceError::OutOfOrderSequence { producer_id: 7, sequence: 11, expected: 10 });
    append(&mut states, &batch(0, 10, 1, 110));
}

#[test]
fn only_the_last_five_batches_are_detected_as_duplicates() {
    let mut states = ProducerStates::new();
    for n in 0..6 {
        append(&mut states, &batch(0, n * 10, 10, i64::from(n) * 10));
    }
    for n in 1..6 {
        let result = states.check(&batch(0, n * 10, 10, 999), &[], None).unwrap();
        assert!(matches!(result, SequenceCheckResult::Duplicate(known) if known.first_offset() == i64::from(n) * 10));
    }
    assert!(states.check(&batch(0, 0, 10, 999), &[], None).is_err());
    assert!(states.check(&batch(0, 50, 9, 999), &[], None).is_err(), "the same begin with another end");
}

#[test]
fn sequences_wrap_to_zero() {
    let mut states = ProducerStates::new();
    append(&mut states, &batch(0, i32::MAX - 4, 5, 0));
    append(&mut states, &batch(0, 0, 5, 5));
    let mut states = ProducerStates::new();
    append(&mut states, &batch(0, i32::MAX - 1, 5, 0));
    assert_eq!(states.get(7).unwrap().last_sequence(), 2);
    assert!(matches!(states.check(&batch(0, i32::MAX - 1, 5, 9), &[], None), Ok(SequenceCheckResult::Duplicate(_))));
    append(&mut states, &batch(0, 3, 1, 5));
}

#[test]
fn higher_epoch_starts_at_sequence_zero_and_fences_the_old_epoch() {
    let mut states = ProducerStates::new();
    append(&mut states, &batch(3, 40, 10, 0));
    assert!(states.check(&batch(4, 50, 1, 10), &[], None).is_err());
    append(&mut states, &batch(4, 0, 1, 10));
    let error = states.check(&batch(3, 50, 1, 11), &[], None).unwrap_err();
    assert_eq!(error, SequenceError::InvalidProducerEpoch { producer_id: 7, epoch: 3, current: 4 });
}

#[test]
fn sequences_must_be_contiguous_within_one_append() {
    let states = ProducerStates::new();
    let first = batch(0, 0, 5, 0);
    assert_eq!(states.check(&batch(0, 5, 5, 5), &[first], None), Ok(SequenceCheckResult::Append));
    assert!(states.check(&batch(0, 6, 5, 5), &[first], None).is_err());
}

#[test]
fn idle_producer_expires_unless_its_transaction_is_open() {
    let mut states = ProducerStates::new();
    append(&mut states, &batch(0, 0, 1, 0));
    let open = ProducerBatch { producer_id: 8, is_transactional: true, ..batch(0, 0, 1, 1) };
    append(&mut states, &open);
    assert_eq!(states.first_open_txn(), Some(1));
    states.expire(1099, 100);
    assert!(states.get(7).is_some());
    states.expire(5000, 100);
    assert!(states.get(7).is_none() && states.get(8).is_some());
    let done = states.end_txn(8, 0, 1, 5, 1200, true).unwrap();
    assert_eq!((done.first_offset, done.last_offset, states.first_open_txn()), (1, 5, None));
}

#[test]
fn five_batches_are_retained_for_each_of_eight_leader_changes() {
    let mut states = ProducerStates::new();
    for sequence in 0..200 {
        append(&mut states, &ProducerBatch { leader_epoch: sequence / 20, ..batch(0, sequence, 1, sequence.into()) });
    }
    for sequence in 0..200 {
        let is_recognized = states.check(&batch(0, sequence, 1, 200), &[], None).is_ok();
        assert_eq!(is_recognized, sequence >= 20 && sequence % 20 >= 15, "sequence {sequence}");
    }
}

#[test]
fn retained_batch_does_not_match_a_reused_sequence() {
    let mut states = ProducerStates::new();
    append(&mut states, &batch(0, 0, 1, 0));
    append(&mut states, &batch(0, 1, 1, 1));
    for sequence in 2..10 {
        append(&mut states, &ProducerBatch { leader_epoch: 1, ..batch(0, sequence, 1, sequence.into()) });
    }

    let mut with_new_epoch = states.clone();
    append(&mut with_new_epoch, &batch(1, 0, 1, 10));
    append(&mut with_new_epoch, &batch(1, 1, 1, 11));

    append(&mut states, &batch(0, 10, i32::MAX - 9, 10));
    append(&mut states, &batch(0, 0, 1, 1 << 31));
}
