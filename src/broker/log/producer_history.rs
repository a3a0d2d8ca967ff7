//! The producer history file, `offset.producers`, which supplements a [producer snapshot](super::producer_snapshot).
//!
//! Kafka's snapshot stores only the last batch of each producer. That is enough for Kafka, which appends a request only
//! after responding to the previous request. This broker appends all five of a producer's in-flight batches, and must
//! detect a retry of any of them after a restart or a truncation. The history is a separate file so that Kafka and its
//! tools can still read the snapshot.
//!
//! ```text
//! header: as in the snapshot
//! entry:  i64 producer id, i16 epoch, i32 last sequence, i64 last offset, i32 offset delta, i64 timestamp,
//!         i64 time of the producer's last append (-1: use the record timestamp)                         42 bytes
//! ```
//! The file has one entry per batch, oldest first. Entries before a producer's last five are batches retained from
//! before a leader change. Producers that the snapshot fully describes are omitted.
//!
//! Crash: the history is written before its snapshot, in the same way. A producer's history is used only if its last
//! batch matches the snapshot. If the file is missing or corrupt, the batches are read from the log.

use std::path::{Path, PathBuf};

use strandline_common::ids::Offset;

use super::error::FileCorruption;
use super::producer_snapshot::{self, i64_at, u32_at};
use super::producer_state::{MAX_KNOWN_BATCHES, ProducerBatch, ProducerStates};

const ENTRY_LEN: usize = 42;

/// The maximum file size in bytes, which allows every producer in the largest snapshot a full history.
pub(super) const MAX_LEN: usize = producer_snapshot::MAX_LEN.saturating_mul(MAX_KNOWN_BATCHES);

/// Returns the path of the history at `offset`.
pub(super) fn path(dir: &Path, offset: Offset) -> PathBuf {
    dir.join(format!("{offset:020}.producers"))
}

/// Encodes the history of `states`. Returns `None` if the snapshot already contains everything.
pub(super) fn encode(states: &ProducerStates) -> Option<Vec<u8>> {
    let mut producers = states.describe();
    producers.retain(|(id, entry)| entry.batches.len() > 1 || states.late_append(*id).is_some());
    let count = producers.iter().map(|(_, entry)| entry.known_batches().count()).sum();
    if count == 0 {
        return None;
    }

    let mut bytes = producer_snapshot::encode_header(count, ENTRY_LEN);
    for (producer_id, entry) in producers {
        for batch in entry.known_batches() {
            bytes.extend_from_slice(&producer_id.to_be_bytes());
            bytes.extend_from_slice(&entry.epoch.to_be_bytes());
            bytes.extend_from_slice(&batch.last_sequence.to_be_bytes());
            bytes.extend_from_slice(&batch.last_offset.to_be_bytes());
            bytes.extend_from_slice(&batch.offset_delta.to_be_bytes());
            bytes.extend_from_slice(&batch.timestamp.to_be_bytes());
            bytes.extend_from_slice(&states.late_append(producer_id).unwrap_or(-1).to_be_bytes());
        }
    }
    Some(producer_snapshot::write_crc(bytes))
}

/// Parses a history. The result contains each producer's batches, but no transaction state.
///
/// # Errors
/// Fails if the file is inconsistent in any way.
pub fn decode(bytes: &[u8]) -> Result<ProducerStates, FileCorruption> {
    let mut states = ProducerStates::new();
    // Fields by byte position: producer ID (0), epoch (8), last sequence (10), last offset (14), offset delta (22),
    // timestamp (26), and append time (34).
    for entry in producer_snapshot::entries::<ENTRY_LEN>(bytes)? {
        let last_sequence = u32_at(entry, 10) as i32;
        let last_offset = i64_at(entry, 14);
        let delta = u32_at(entry, 22) as i32;
        if !(0..=last_offset).contains(&i64::from(delta)) {
            return Err(FileCorruption(format!(
                "producer history: a batch of {delta} + 1 records ends at {last_offset}"
            )));
        }

        let batch = ProducerBatch {
            producer_id: i64_at(entry, 0),
            epoch: i16::from_be_bytes([entry[8], entry[9]]),
            // Sequence numbers wrap from `i32::MAX` to 0.
            first_sequence: last_sequence.wrapping_sub(delta) & i32::MAX,
            last_sequence,
            first_offset: last_offset - i64::from(delta),
            last_offset,
            timestamp: i64_at(entry, 26),
            is_transactional: false,
            // With an unknown leader epoch, every batch that leaves the five-batch window is retained.
            leader_epoch: -1,
        };

        states.update(&batch);
        states.note_append_time(&batch, i64_at(entry, 34));
    }
    Ok(states)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: i64 = 1_700_000_000_000;

    proptest! {
        #[test]
        fn snapshot_and_history_restore_the_full_state(
            appends in proptest::collection::vec((0i64..4, 1i32..9, any::<bool>()), 0..40),
        ) {
            let mut states = ProducerStates::new();
            let mut end = 0;
            for (producer_id, len, is_old) in appends {
                let first_sequence = states.get(producer_id).map_or(0, |entry| entry.last_sequence() + 1);
                let batch = ProducerBatch {
                    producer_id,
                    epoch: 3,
                    first_sequence,
                    last_sequence: first_sequence + len - 1,
                    first_offset: end,
                    last_offset: end + i64::from(len) - 1,
                    timestamp: if is_old { end } else { NOW },
                    leader_epoch: 0,
                    is_transactional: false,
                };
                states.update(&batch);
                states.note_append_time(&batch, NOW);
                end = batch.last_offset + 1;
            }
            let mut restored = producer_snapshot::decode(&producer_snapshot::encode(&states)).unwrap();
            if let Some(history) = encode(&states) {
                restored.add_history(decode(&history).unwrap());
            }
            restored.expire(NOW + 999, 1_000);
            prop_assert_eq!(&restored, &states);
            restored.expire(NOW + 1_000, 1_000);
            prop_assert!(restored.is_empty());
        }

        #[test]
        fn random_entries_never_panic(entries in proptest::collection::vec(any::<u8>(), 3 * ENTRY_LEN)) {
            let mut bytes = producer_snapshot::encode_header(3, ENTRY_LEN);
            bytes.extend(entries);
            if let Ok(states) = decode(&producer_snapshot::write_crc(bytes)) {
                prop_assert!(!states.is_empty());
            }
        }
    }
}
