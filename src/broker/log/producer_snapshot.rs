//! The producer snapshot: the state of a partition's producers at an offset, in `offset.snapshot`.
//!
//! ```text
//! 0         2             6           10
//! +---------+-------------+-----------+--------
//! | i16 = 1 | u32 CRC-32C | i32 count | entries ...        the CRC covers everything after it
//! +---------+-------------+-----------+--------
//! entry: i64 producer id, i16 epoch, i32 last sequence, i64 last offset, i32 offset delta, i64 timestamp,
//!        i32 coordinator epoch, i64 first offset of the open transaction (-1: none)                    46 bytes
//! ```
//! As in Kafka, only the last batch of each producer is stored. Earlier batches are in a separate file (see
//! [`producer_history`]).
//!
//! Crash: a snapshot is written atomically at each roll and on a clean close. If a snapshot is missing or fails its CRC
//! check, the previous snapshot is used, and the batches after it are replayed.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use strandline_common::checksum::crc32c;
use strandline_common::ids::{Offset, ProducerId};

use super::error::FileCorruption;
use super::producer_history;
use super::producer_state::{BatchMetadata, ProducerStateEntry, ProducerStates};

const VERSION: i16 = 1;
const HEADER_LEN: usize = 10;
const ENTRY_LEN: usize = 46;
const CRC_FROM: usize = 6;

/// The maximum size of a snapshot, in bytes. This allows over a million producers, and more than that indicates a
/// different problem.
pub(crate) const MAX_LEN: usize = 64 << 20;

/// Returns the path of the snapshot at `offset`.
pub(crate) fn path(dir: &Path, offset: Offset) -> PathBuf {
    dir.join(format!("{offset:020}.snapshot"))
}

/// Returns the paths of all files that belong to the snapshot at `offset`.
pub(crate) fn files(dir: &Path, offset: Offset) -> [PathBuf; 2] {
    [producer_history::path(dir, offset), path(dir, offset)]
}

/// Parses the offset in a snapshot's file name.
pub(crate) fn offset_of(name: &str) -> Option<Offset> {
    name.strip_suffix(".snapshot").filter(|digits| digits.len() == 20)?.parse().ok()
}

/// Encodes a snapshot of `states`.
pub fn encode(states: &ProducerStates) -> Vec<u8> {
    let producers = states.describe();
    let mut bytes = encode_header(producers.len(), ENTRY_LEN);
    for (producer_id, entry) in producers {
        let last = entry.batches.back();
        bytes.extend_from_slice(&producer_id.to_be_bytes());
        bytes.extend_from_slice(&entry.epoch.to_be_bytes());
        bytes.extend_from_slice(&last.map_or(-1, |batch| batch.last_sequence).to_be_bytes());
        bytes.extend_from_slice(&last.map_or(-1, |batch| batch.last_offset).to_be_bytes());
        bytes.extend_from_slice(&last.map_or(0, |batch| batch.offset_delta).to_be_bytes());
        bytes.extend_from_slice(&entry.last_timestamp.to_be_bytes());
        bytes.extend_from_slice(&entry.coordinator_epoch.to_be_bytes());
        bytes.extend_from_slice(&entry.current_txn_first_offset.unwrap_or(-1).to_be_bytes());
    }
    write_crc(bytes)
}

/// Returns the header for a file with `count` entries of `len` bytes each. [`write_crc`] fills in the CRC.
pub(super) fn encode_header(count: usize, len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_LEN + count * len);
    bytes.extend_from_slice(&VERSION.to_be_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&(count as i32).to_be_bytes());
    bytes
}

/// Writes the CRC into the header of a complete file.
pub(super) fn write_crc(mut bytes: Vec<u8>) -> Vec<u8> {
    let crc = crc32c(&bytes[CRC_FROM..]);
    bytes[2..CRC_FROM].copy_from_slice(&crc.to_be_bytes());
    bytes
}

fn damage(what: String) -> FileCorruption {
    FileCorruption(format!("producer snapshot: {what}"))
}

/// Checks the header of a file, and returns its entries of `LEN` bytes.
pub(super) fn entries<const LEN: usize>(bytes: &[u8]) -> Result<&[[u8; LEN]], FileCorruption> {
    let Some((header, entries)) = bytes.split_at_checked(HEADER_LEN) else {
        return Err(damage(format!("it has {} bytes: it must have at least {HEADER_LEN}", bytes.len())));
    };

    let version = i16::from_be_bytes([header[0], header[1]]);
    if version != VERSION {
        return Err(damage(format!("its version is {version}: it must be {VERSION}")));
    }

    let stored = u32_at(header, 2);
    let computed = crc32c(&bytes[CRC_FROM..]);
    if stored != computed {
        return Err(damage(format!("CRC {stored:#010x} does not match {computed:#010x}")));
    }

    let count = u32_at(header, CRC_FROM) as usize;
    let (entries, rest) = entries.as_chunks::<LEN>();
    if entries.len() != count || !rest.is_empty() {
        return Err(damage(format!(
            "it has {} entries and {} more bytes: it must have {count} \
                                   entries",
            entries.len(),
            rest.len()
        )));
    }
    Ok(entries)
}

/// Parses a snapshot. Any inconsistency is an error.
pub fn decode(bytes: &[u8]) -> Result<ProducerStates, FileCorruption> {
    let mut states = ProducerStates::new();
    for entry in entries(bytes)? {
        let (producer_id, entry) = decode_entry(entry);
        if let Some(batch) = entry.batches.back()
            && !(0..=batch.last_offset).contains(&i64::from(batch.offset_delta))
        {
            let last = batch.last_offset;
            let delta = batch.offset_delta;
            return Err(damage(format!(
                "producer {producer_id} has a batch of {delta} + 1 records that ends at {last}"
            )));
        }
        states.restore(producer_id, entry);
    }
    Ok(states)
}

fn decode_entry(bytes: &[u8; ENTRY_LEN]) -> (ProducerId, ProducerStateEntry) {
    // Fields by byte position: producer ID (0), epoch (8), last sequence (10), last offset (14), offset delta (22),
    // timestamp (26), coordinator epoch (34), and first offset of the open transaction (38). An offset of -1 means
    // none.
    let last_offset = i64_at(bytes, 14);
    let timestamp = i64_at(bytes, 26);
    let batch = BatchMetadata {
        last_sequence: u32_at(bytes, 10) as i32,
        last_offset,
        offset_delta: u32_at(bytes, 22) as i32,
        timestamp,
    };
    let entry = ProducerStateEntry {
        epoch: i16::from_be_bytes([bytes[8], bytes[9]]),
        batches: if last_offset >= 0 { VecDeque::from([batch]) } else { VecDeque::new() },
        last_timestamp: timestamp,
        coordinator_epoch: u32_at(bytes, 34) as i32,
        current_txn_first_offset: Some(i64_at(bytes, 38)).filter(|offset| *offset >= 0),
        ..ProducerStateEntry::default()
    };
    (i64_at(bytes, 0), entry)
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

pub(super) fn i64_at(bytes: &[u8], at: usize) -> i64 {
    i64::from(u32_at(bytes, at) as i32) << 32 | i64::from(u32_at(bytes, at + 4))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::producer_state::ProducerBatch;

    fn states() -> ProducerStates {
        let mut states = ProducerStates::new();
        let batch = ProducerBatch {
            producer_id: 1,
            epoch: 2,
            first_sequence: 3,
            last_sequence: 5,
            first_offset: 70,
            last_offset: 72,
            timestamp: 1_700_000_000_000,
            is_transactional: false,
            leader_epoch: 0,
        };
        states.update(&batch);
        states.update(&ProducerBatch { producer_id: -5, is_transactional: true, ..batch });
        states.end_txn(9, 1, 4, 80, 5, false);
        states
    }

    #[test]
    fn snapshot_round_trips() {
        assert_eq!(decode(&encode(&states())).unwrap(), states());
        assert_eq!(decode(&encode(&ProducerStates::new())).unwrap(), ProducerStates::new());
    }

    #[test]
    fn snapshot_file_name_encodes_the_offset() {
        let path = path(Path::new("d"), 42);
        assert_eq!(path, Path::new("d/00000000000000000042.snapshot"));
        assert_eq!(offset_of("00000000000000000042.snapshot"), Some(42));
        assert_eq!([offset_of("42.snapshot"), offset_of("00000000000000000042.log")], [None, None]);
    }

    #[test]
    fn decode_rejects_invalid_offset_delta() {
        let with = |last_offset, offset_delta| {
            let batch = BatchMetadata { last_sequence: 0, last_offset, offset_delta, timestamp: 0 };
            let mut states = ProducerStates::new();
            states.restore(1, ProducerStateEntry { batches: [batch].into(), ..ProducerStateEntry::default() });
            decode(&encode(&states))
        };
        assert!(with(7, 7).is_ok());
        assert!(with(7, 8).unwrap_err().to_string().contains("ends at 7"));
        assert!(with(i64::MAX, -1).is_err());
    }

    proptest! {
        #[test]
        fn decode_rejects_corrupt_or_truncated_snapshot(at in 0usize..148, bits in 1u8.., cut in 0usize..148) {
            let whole = encode(&states());
            let mut flipped = whole.clone();
            flipped[at] ^= bits;
            prop_assert!(decode(&flipped).is_err());
            prop_assert!(decode(&whole[..cut]).is_err());
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(decode(&bytes).is_err());
        }
    }
}
