//! The journal and the small metadata files. The first byte selects the kind of file, and the rest is its content.
//!
//! A file that decodes must survive an encode-decode round trip. Producer snapshots and a journal's first round are
//! given a valid CRC, because otherwise nothing after the CRC check would be tested.

use strandline_log::journal::format::{self as journal, JournalTarget};
use strandline_log::leader_epoch::LeaderEpochs;
use strandline_log::meta_properties::MetaProperties;
use strandline_log::{checkpoint, partition_metadata, producer_snapshot, transaction_index};

use crate::{seal_snapshot, within};

/// The ID in the name of the fuzzed journal file.
const JOURNAL_FILE_ID: u64 = u64::from_be_bytes(*b"journal!");

/// Checks one input.
pub fn run(bytes: &[u8]) {
    let [which, file @ ..] = bytes else { return };
    within((64 << 10) + 64 * file.len(), || exercise(*which, file));
}

fn exercise(which: u8, file: &[u8]) {
    match which {
        b'c' => {
            let Ok(offsets) = checkpoint::decode(file) else { return };
            assert_eq!(checkpoint::decode(checkpoint::encode(&offsets).as_bytes()), Ok(offsets));
        }
        b'e' => {
            let Ok(mut epochs) = LeaderEpochs::decode(file) else { return };
            assert_eq!(LeaderEpochs::decode(epochs.encode().as_bytes()).as_ref(), Ok(&epochs));
            assert!(epochs.entries().is_sorted_by(|a, b| a.epoch < b.epoch && a.start_offset <= b.start_offset));
            let first = epochs.entries().first().copied();
            let last = epochs.latest();
            for epoch in [-1, 0, last.unwrap_or(0), i32::MAX] {
                epochs.end_offset_for(epoch, i64::MAX);
            }
            epochs.assign(last.unwrap_or(0).saturating_add(1), 5);
            epochs.truncate_from_start(first.map_or(0, |entry| entry.start_offset) / 2 + 3);
            epochs.truncate_from_end(4);
        }
        b'j' => {
            check_journal(file.to_vec());

            let mut round = Vec::new();
            journal::begin_round(&mut round);
            round.extend_from_slice(file.get(round.len()..).unwrap_or_default());
            journal::finish_round(&mut round, JOURNAL_FILE_ID);
            check_journal(round);
        }
        b'p' => {
            let Ok(id) = partition_metadata::decode(file) else { return };
            assert_eq!(partition_metadata::decode(partition_metadata::encode(id).as_bytes()), Ok(id));
        }
        b'm' => {
            let Ok(meta) = MetaProperties::decode(file) else { return };
            assert_eq!(MetaProperties::decode(meta.encode().as_bytes()), Ok(meta));
        }
        b't' => {
            let Ok(aborted) = transaction_index::decode(file) else { return };
            let again: Vec<u8> = aborted.iter().flat_map(|entry| entry.encode()).collect();
            assert_eq!(transaction_index::decode(&again), Ok(aborted));
        }
        _ => {
            let Ok(mut states) = producer_snapshot::decode(&seal_snapshot(file)) else { return };
            assert_eq!(producer_snapshot::decode(&producer_snapshot::encode(&states)).as_ref(), Ok(&states));
            for (_, entry) in states.describe() {
                for batch in &entry.batches {
                    let _ = (batch.first_sequence(), batch.first_offset());
                }
            }
            states.first_open_txn();
            states.expire(1_700_000_000_000, 1000);
        }
    }
}

fn check_journal(file: Vec<u8>) {
    let entries = journal::decode(&file.into(), JOURNAL_FILE_ID).entries;

    let mut round = Vec::new();
    journal::begin_round(&mut round);
    for (JournalTarget { dir_name, key, base_offset, position }, bytes) in &entries {
        assert_eq!(std::path::Path::new(dir_name).file_name(), Some(dir_name.as_ref()), "a path leaves its directory");
        let target =
            JournalTarget { dir_name: dir_name.as_str(), key: *key, base_offset: *base_offset, position: *position };
        journal::put_entry(&mut round, &target, bytes.len()).copy_from_slice(bytes);
    }
    journal::finish_round(&mut round, JOURNAL_FILE_ID);
    assert_eq!(journal::decode(&round.into(), JOURNAL_FILE_ID).entries, entries);
}
