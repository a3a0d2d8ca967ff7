//! Compares the index with a model that recomputes everything from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Int32Array, Int64Array, LargeBinaryArray, RecordBatch};
use proptest::collection::vec;
use proptest::prelude::*;

use super::UpsertRowIndex;
use super::keys::UpsertRecordMetadata;

const KEYS: u8 = 8;
const GROUPS: u64 = 5;

fn key_array(key: u8) -> LargeBinaryArray {
    LargeBinaryArray::from_iter_values([vec![0; usize::from(key)]])
}

fn batch(key: u8, record: UpsertRecordMetadata) -> RecordBatch {
    let columns: [(&str, ArrayRef); 5] = [
        ("key", Arc::new(key_array(key))),
        ("partition", Arc::new(Int32Array::from(vec![record.partition]))),
        ("offset", Arc::new(Int64Array::from(vec![record.offset]))),
        ("timestamp", Arc::new(Int64Array::from(vec![record.timestamp]))),
        ("tombstone", Arc::new(BooleanArray::from(vec![record.is_tombstone]))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

fn current_offset(log: &[(u8, UpsertRecordMetadata)], key: u8) -> Option<i64> {
    let records = log.iter().filter(|entry| entry.0 == key);
    let heads: BTreeMap<_, _> = records.map(|(_, record)| (record.partition, record)).collect();
    let winner = heads.into_values().max_by_key(|record| (record.timestamp, record.partition))?;
    (!winner.is_tombstone).then_some(winner.offset)
}

fn group_of(offset: &i64) -> u64 {
    *offset as u64 % GROUPS
}

proptest! {
    #[test]
    fn keys_and_groups_match_the_model(
        partitions in 1..4i32,
        steps in vec((vec((0..KEYS, 0..3i32, 0..4i64, any::<bool>()), 0..8), 0..4u8), 1..12),
    ) {
        let mut index = UpsertRowIndex::default();
        let mut log = Vec::new();
        // The offset stored in each row. Offsets are unique across partitions.
        let mut stored: Vec<i64> = Vec::new();
        let mut before = BTreeSet::new();
        let mut offset = 0;
        for (records, action) in steps {
            for (key, partition, timestamp, is_tombstone) in records {
                let record = UpsertRecordMetadata { partition: partition % partitions, offset, timestamp, is_tombstone };
                index.apply(&batch(key, record)).unwrap();
                log.push((key, record));
                offset += 1;
            }
            if action == 0 {
                index.expire(&BTreeMap::from([(0, offset - 4)]));
                log.retain(|(_, record)| record.partition != 0 || record.offset >= offset - 4);
            }
            let changes = index.commit();
            let added = changes.offsets.values();
            let rows: Int64Array = (stored.len() as i64..).take(added.len()).collect();
            index.assign_groups(&rows, &added.iter().map(group_of).collect()).unwrap();
            stored.extend(added.iter());

            let after: BTreeSet<i64> = (0..KEYS).filter_map(|key| current_offset(&log, key)).collect();
            let removed: BTreeSet<i64> = changes.removed.values().iter().map(|row| stored[*row as usize]).collect();
            prop_assert_eq!(removed, &before - &after);
            let touched: BTreeSet<u64> = index.take_touched_groups().values().iter().copied().collect();
            prop_assert_eq!(touched, before.symmetric_difference(&after).map(group_of).collect::<BTreeSet<_>>());

            if action == 1 {
                index.compact(partitions > 1);
                stored = live_offsets(&stored, &after);
            }
            for key in 0..KEYS {
                let row = index.find(&key_array(key)).iter().next().flatten();
                prop_assert_eq!(row.map(|row| stored[row as usize]), current_offset(&log, key));
            }
            let live = live_offsets(&stored, &after);
            prop_assert_eq!(index.first_live().map(|row| stored[row]), live.first().copied());
            for group in 0..GROUPS {
                let expected: Vec<i64> = live.iter().copied().filter(|offset| group_of(offset) == group).collect();
                prop_assert_eq!(index.count_group_rows(&vec![group].into()), expected.len());
                let rows = index.group_rows(&vec![group].into());
                prop_assert_eq!(rows.values().iter().map(|row| stored[*row as usize]).collect::<Vec<_>>(), expected);
            }
            before = after;
        }
    }
}

/// Returns the current offsets in row order. If a record became current more than once, its last row is used.
fn live_offsets(stored: &[i64], current: &BTreeSet<i64>) -> Vec<i64> {
    let mut unseen = current.clone();
    let mut live: Vec<i64> = stored.iter().rev().copied().filter(|offset| unseen.remove(offset)).collect();
    live.reverse();
    live
}

#[test]
fn tombstones_for_unknown_keys_do_not_accumulate() {
    let mut index = UpsertRowIndex::default();
    let keys: ArrayRef = Arc::new(LargeBinaryArray::from_iter_values((0..10_000u32).map(u32::to_le_bytes)));
    let tombstones: ArrayRef = Arc::new(BooleanArray::from(vec![true; keys.len()]));
    index.apply(&RecordBatch::try_from_iter([("key", keys), ("tombstone", tombstones)]).unwrap()).unwrap();
    index.commit();
    assert!(index.needs_compaction());
    index.compact(false);
    assert_eq!(index.head_count(), 0);
}
