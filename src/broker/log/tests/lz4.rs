//! Tests that LZ4 frames with linked blocks, which Java consumers cannot read, are recompressed before they are stored.

use std::sync::Arc;

use lz4_flex::block::compress_with_dict;
use strandline_record::{Batch, Codec, HEADER_LEN, LOG_OVERHEAD};

use super::*;
use crate::AppendError;
use crate::fs::memory::{MemoryFs, choices};

/// The header of a frame with linked blocks of 64 KiB.
const FRAME_HEADER: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x40, 0x40, 0xc0];

/// Returns a batch of one record in an LZ4 frame with linked blocks.
fn linked_batch(value: &str) -> Bytes {
    let plain = batch(&[value]);
    let mut bytes = [&plain[..HEADER_LEN], &FRAME_HEADER].concat();
    let mut previous: &[u8] = &[];
    for content in plain[HEADER_LEN..].chunks(64 << 10) {
        let block = compress_with_dict(content, previous);
        bytes.extend((block.len() as u32).to_le_bytes());
        bytes.extend(block);
        previous = content;
    }
    bytes.extend([0; 4]);

    // Update the length, the codec and the CRC.
    let length = (bytes.len() - LOG_OVERHEAD) as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[22] = Codec::Lz4.id();
    let crc = Batch::parse(&bytes).unwrap().compute_crc();
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

fn log_with_limit(max_message_bytes: usize) -> Log {
    let fs: SharedFs = Arc::new(MemoryFs::new());
    open(&fs, LogConfig { max_message_bytes, ..LogConfig::default() }).0
}

/// Returns whether the log's first batch has independent blocks, and the length of its value.
fn stored(log: &Log) -> (bool, usize) {
    let bytes = log.reader().read(0, 1 << 20, Offset::MAX, true).unwrap().records;
    let batch = Batch::parse(&bytes).unwrap();
    assert_eq!(batch.codec().unwrap(), Codec::Lz4);
    (batch.body_bytes()[4] & 0x20 != 0, records(&bytes)[0].1.len())
}

/// Returns text that repeats after 2,000 bytes, so that each independent block must start with that many literals.
fn repetitive_text(len: usize) -> String {
    let mut choose = choices(1);
    let pattern: String = (0..2_000).map(|_| char::from(b'0' + choose(64) as u8)).collect();
    pattern.repeat(len / pattern.len())
}

#[test]
fn produced_and_mirrored_batches_are_stored_with_independent_blocks() {
    let mut leader = log_with_limit(1000);
    leader.append_as_leader(linked_batch("value"), 0, NOW).unwrap();
    assert_eq!(stored(&leader), (true, 5));

    let mut mirror = log_with_limit(1000);
    mirror.append_mirrored(&linked_batch("value"), 0, NOW).unwrap();
    assert_eq!(stored(&mirror), (true, 5));
}

#[test]
fn stored_linked_blocks_are_replicated_unchanged_and_stay_readable() {
    let mut follower = log_with_limit(1000);
    follower.append_as_follower(linked_batch("value"), NOW).unwrap();
    assert_eq!(stored(&follower), (false, 5));
}

#[test]
fn recompressed_batch_may_grow_to_twice_the_size_limit() {
    let two_blocks = linked_batch(&repetitive_text(100_000));
    let mut log = log_with_limit(two_blocks.len());
    let size = log.append_as_leader(two_blocks.clone(), 0, NOW).unwrap().size;
    assert!(size > two_blocks.len());
    assert_eq!(stored(&log), (true, 100_000));

    let many_blocks = linked_batch(&repetitive_text(800_000));
    let result = log_with_limit(many_blocks.len()).append_as_leader(many_blocks, 0, NOW);
    assert!(matches!(result, Err(AppendError::MessageTooLarge { .. })), "{result:?}");
}
