//! The format of a journal file: a sequence of rounds, followed by zeros or by rounds from the file's previous use.
//!
//! ```text
//! round   file ID u64 | CRC u32 | length u32 | entry ...
//! entry   name length u16 | directory name | journal key u64 | base offset i64 | position u32 | length u32 | bytes
//! ```
//! All numbers are big endian, and the CRC-32C covers the rest of the round. The file ID is the random number in the
//! file's name. It changes whenever the file is reused, so neither an old round nor a user's record can pass for a
//! current round.
//!
//! An empty entry at position 0 is a *revocation*: it cancels all entries with its journal key. A file starts with a
//! round without entries. Earlier releases wrote neither, and revoked a key only by removing its file.
//!
//! Crash: a round is written only after the previous one was synced, so only the last round can be torn. An invalid
//! round before a valid one is therefore damage.

use bytes::{Buf, BufMut, Bytes};
use strandline_common::checksum::crc32c;
use strandline_common::ids::Offset;

use crate::ownership::{is_number, parse_partition};

/// The size of a round without its entries.
pub(super) const ROUND_HEADER_LEN: usize = 16;
/// The size of an entry without its directory name and its bytes.
pub(super) const ENTRY_HEADER_LEN: usize = 26;

const FILE_PREFIX: &str = "strandline-journal-";

/// The place in a log's files at which an entry's bytes belong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalTarget<Name> {
    /// The name of the log's directory.
    pub dir_name: Name,
    /// The log's journal key when the entry was written.
    pub key: u64,
    /// The base offset of the segment.
    pub base_offset: Offset,
    /// The byte position in the segment.
    pub position: u32,
}

/// The valid rounds of a journal file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JournalContents {
    /// The entries, oldest first.
    pub entries: Vec<(JournalTarget<String>, Bytes)>,
    /// The journal keys whose entries must not be replayed.
    pub revoked_keys: Vec<u64>,
    /// Whether the file's writer records every revocation.
    pub records_revocations: bool,
    /// The position of the first invalid round that precedes a valid one.
    pub damaged_at: Option<usize>,
}

pub(super) fn file_name(file_id: u64) -> String {
    format!("{FILE_PREFIX}{file_id:020}")
}

/// Returns the file ID in the name of a journal file, or `None` for any other name.
pub(crate) fn parse_file_name(name: &str) -> Option<u64> {
    name.strip_prefix(FILE_PREFIX).filter(|digits| digits.len() == 20 && is_number(digits))?.parse().ok()
}

/// Empties `round`, and reserves space for its header.
pub fn begin_round(round: &mut Vec<u8>) {
    round.clear();
    round.put_bytes(0, ROUND_HEADER_LEN);
}

/// Appends an entry to `round`, and returns its `len` bytes for the caller to fill.
pub fn put_entry<'a>(round: &'a mut Vec<u8>, target: &JournalTarget<&str>, len: usize) -> &'a mut [u8] {
    round.put_u16(target.dir_name.len() as u16);
    round.put_slice(target.dir_name.as_bytes());
    round.put_u64(target.key);
    round.put_i64(target.base_offset);
    round.put_u32(target.position);
    round.put_u32(len as u32);

    let start = round.len();
    round.put_bytes(0, len);
    &mut round[start..]
}

/// Appends the revocation of a log's journal key to `round`.
pub(super) fn put_revocation(round: &mut Vec<u8>, dir_name: &str, key: u64) {
    put_entry(round, &JournalTarget { dir_name, key, base_offset: 0, position: 0 }, 0);
}

/// Fills in the header of `round`.
pub fn finish_round(round: &mut [u8], file_id: u64) {
    let len = (round.len() - ROUND_HEADER_LEN) as u32;
    round[..8].copy_from_slice(&file_id.to_be_bytes());
    round[12..16].copy_from_slice(&len.to_be_bytes());

    let crc = crc32c(&round[12..]);
    round[8..12].copy_from_slice(&crc.to_be_bytes());
}

/// Parses the contents of the journal file `file_id`.
pub fn decode(bytes: &Bytes, file_id: u64) -> JournalContents {
    let id = file_id.to_be_bytes();
    let finder = memchr::memmem::Finder::new(&id);
    let mut contents = JournalContents::default();
    let mut valid_end = 0;
    let mut search_start = 0;

    while let Some(distance) = finder.find(&bytes[search_start..]) {
        let start = search_start + distance;
        let Some(body) = round_body(bytes.slice(start + id.len()..)) else {
            search_start = start + 1;
            continue;
        };

        search_start = start + ROUND_HEADER_LEN + body.len();
        contents.records_revocations |= body.is_empty();
        let is_well_formed = decode_entries(body, &mut contents).is_some();
        if start > valid_end || !is_well_formed {
            contents.damaged_at.get_or_insert(valid_end);
        }
        valid_end = search_start;
    }
    contents
}

/// Returns the entries of the round whose CRC starts `bytes`, or `None` if the round is incomplete or corrupt.
fn round_body(mut bytes: Bytes) -> Option<Bytes> {
    let crc = bytes.try_get_u32().ok()?;
    let len = bytes.clone().try_get_u32().ok()? as usize;
    let covered = take(&mut bytes, len.checked_add(4)?)?;
    (crc32c(&covered) == crc).then(|| covered.slice(4..))
}

fn decode_entries(mut body: Bytes, contents: &mut JournalContents) -> Option<()> {
    while !body.is_empty() {
        let name_len = body.try_get_u16().ok()?;
        let dir_name = String::from_utf8(take(&mut body, name_len.into())?.into()).ok()?;
        let target = JournalTarget {
            dir_name,
            key: body.try_get_u64().ok()?,
            base_offset: body.try_get_i64().ok()?,
            position: body.try_get_u32().ok()?,
        };
        let len = body.try_get_u32().ok()?;
        let bytes = take(&mut body, len as usize)?;

        let fits_segment = target.base_offset >= 0 && u64::from(target.position) + u64::from(len) <= i32::MAX as u64;
        if !fits_segment || !is_partition_name(&target.dir_name) {
            return None;
        }
        if target.position == 0 && bytes.is_empty() {
            contents.revoked_keys.push(target.key);
        } else {
            contents.entries.push((target, bytes));
        }
    }
    Some(())
}

/// Returns whether `name` names a partition. Any other name could lead out of the data directory.
fn is_partition_name(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    name.bytes().all(is_legal) && parse_partition(name).is_some()
}

fn take(bytes: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= bytes.len()).then(|| bytes.split_to(len))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE_ID: u64 = 0x1122_3344_5566_7788;

    fn round(file_id: u64, dir_name: &str, payload: &[u8]) -> Vec<u8> {
        let mut round = Vec::new();
        begin_round(&mut round);
        let target = JournalTarget { dir_name, key: 7, base_offset: 100, position: 61 };
        put_entry(&mut round, &target, payload.len()).copy_from_slice(payload);
        finish_round(&mut round, file_id);
        round
    }

    fn payloads_in(contents: &JournalContents) -> Vec<Vec<u8>> {
        contents.entries.iter().map(|(_, bytes)| bytes.to_vec()).collect()
    }

    proptest! {
        #[test]
        fn a_changed_byte_costs_one_round_and_is_damage_unless_the_round_is_the_last(
            mut payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 1..6),
            round_index in any::<prop::sample::Index>(),
            byte_index in any::<prop::sample::Index>(),
            mask in 1..=u8::MAX,
        ) {
            let mut rounds: Vec<_> = payloads.iter().map(|payload| round(FILE_ID, "flights-0", payload)).collect();
            let intact = decode(&rounds.concat().into(), FILE_ID);
            prop_assert_eq!(payloads_in(&intact), payloads.clone());
            prop_assert_eq!(intact.damaged_at, None);

            let changed = round_index.index(rounds.len());
            *byte_index.get_mut(&mut rounds[changed]) ^= mask;
            let is_last = changed + 1 == rounds.len();
            rounds.push(round(FILE_ID + 1, "flights-0", b"from the previous use"));

            let contents = decode(&rounds.concat().into(), FILE_ID);
            payloads.remove(changed);
            prop_assert_eq!(payloads_in(&contents), payloads);
            prop_assert_eq!(contents.damaged_at, (!is_last).then(|| rounds[..changed].concat().len()));
        }
    }

    #[test]
    fn an_entry_cannot_name_a_path_outside_the_data_directory() {
        for name in ["../flights-0", "/flights-0", "C:flights-0", "..", ""] {
            let contents = decode(&round(FILE_ID, name, b"batch").into(), FILE_ID);
            assert_eq!(contents, JournalContents { damaged_at: Some(0), ..JournalContents::default() }, "{name}");
        }
    }
}
