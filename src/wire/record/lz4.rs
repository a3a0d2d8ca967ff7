//! The LZ4 frame format. All integers are little-endian, and all checksums are XXH32.
//!
//! ```text
//! magic u32 | flags u8 | block size u8 | [content size u64] | header checksum u8
//! | (length u32 | block | [block checksum u32])... | 0 u32 | [content checksum u32]
//! ```
//!
//! Blocks are decompressed directly into the caller's buffer. The tests check that the decoder accepts exactly the
//! frames that `lz4_flex` 0.14 does, because stored batches may have been validated by either.

mod block;
#[cfg(test)]
mod tests;

use std::io::Write;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use twox_hash::XxHash32;

use self::block::BlockError;
use super::compression::{CompressionError, malformed};

/// Like Kafka's decoder, this one accepts no legacy or skippable frames.
const MAGIC: [u8; 4] = 0x184D_2204u32.to_le_bytes();

const VERSION_1: u8 = 0x40;
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUMS: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
/// Set in the length of a block that is stored without compression.
const UNCOMPRESSED: u32 = 1 << 31;

/// The compression ratios to try, in order, when allocating output space for a block. No block can exceed the last
/// ratio.
const EXPANSION_RATIOS: [usize; 2] = [16, 255];

/// Compresses `input` into one frame, and appends it to `out`.
pub(super) fn compress(input: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let frame = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(frame, out);
    encoder.write_all(input).map_err(malformed)?;
    // Without a flush, a frame of one block would spend 8 bytes on its content size.
    encoder.flush().map_err(malformed)?;
    encoder.finish().map(drop).map_err(malformed)
}

/// Decompresses the frame at the start of `input`, and appends at most `limit` bytes to `out`.
pub(super) fn decompress(input: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let mut input = input.strip_prefix(&MAGIC).ok_or_else(|| malformed("it is not an LZ4 frame"))?;
    let header = FrameHeader::read(&mut input)?;

    let original_capacity = out.capacity();
    let mut decoder = FrameDecoder { header, start: out.len(), end: out.len(), limit, out };
    let result = decoder.read_blocks(input);

    // Release excess capacity, because a caller may retain many small results.
    let end = decoder.end;
    out.truncate(end);
    out.shrink_to(original_capacity.max(2 * end));
    result
}

/// Returns whether Kafka's Java decoder can read a frame that [`decompress`] accepts. It supports only independent
/// blocks, and reads up to the end mark.
pub(super) fn is_kafka_compatible(frame: &[u8]) -> bool {
    let Some(mut input) = frame.strip_prefix(&MAGIC) else { return false };
    let Ok(header) = FrameHeader::read(&mut input) else { return false };
    let checksum_len = if header.has(BLOCK_CHECKSUMS) { 4 } else { 0 };

    while let Ok(length) = read_array(&mut input).map(u32::from_le_bytes) {
        match length {
            0 => return header.has(INDEPENDENT_BLOCKS),
            // The block is empty, so `decompress` has not validated anything after it.
            1 | UNCOMPRESSED => return false,
            _ => input = input.get((length & !UNCOMPRESSED) as usize + checksum_len..).unwrap_or_default(),
        }
    }
    false
}

struct FrameHeader {
    flags: u8,
    max_block_bytes: usize,
    content_size: Option<u64>,
}

impl FrameHeader {
    /// Reads and validates the frame descriptor that follows the magic number.
    fn read(input: &mut &[u8]) -> Result<FrameHeader, CompressionError> {
        let start = *input;
        let [flags, block_size] = read_array(input)?;
        if flags & !(INDEPENDENT_BLOCKS | BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM) != VERSION_1 {
            return Err(malformed("the LZ4 frame has an unknown version, or requires a dictionary"));
        }

        let max_block_bytes = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(malformed("the LZ4 frame has an invalid block size")),
        };
        let content_size = if flags & CONTENT_SIZE == 0 { None } else { Some(u64::from_le_bytes(read_array(input)?)) };

        // The header checksum is the second byte of the descriptor's hash.
        let hash = XxHash32::oneshot(0, &start[..start.len() - input.len()]);
        if read_array(input)? != [(hash >> 8) as u8] {
            return Err(malformed("the LZ4 header checksum does not match"));
        }
        Ok(FrameHeader { flags, max_block_bytes, content_size })
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Decodes one frame. `out[start..end]` is the content so far, and any bytes after it are space for the next block.
struct FrameDecoder<'a> {
    header: FrameHeader,
    out: &'a mut Vec<u8>,
    start: usize,
    end: usize,
    limit: usize,
}

impl FrameDecoder<'_> {
    /// Reads up to the end mark, an empty block or the end of the input. Record validation detects missing content.
    fn read_blocks(&mut self, mut input: &[u8]) -> Result<(), CompressionError> {
        while let Ok(length) = read_array(&mut input).map(u32::from_le_bytes) {
            if length == 0 {
                return self.verify_content(input);
            }

            let block_len = (length & !UNCOMPRESSED) as usize;
            if block_len > self.header.max_block_bytes {
                return Err(malformed(BlockError::OutputFull));
            }
            let block = input.split_off(..block_len).ok_or_else(|| malformed(BlockError::Truncated))?;
            if self.header.has(BLOCK_CHECKSUMS) {
                verify_checksum("block", block, &mut input)?;
            }

            let end = if length & UNCOMPRESSED == 0 { self.decompress_block(block)? } else { self.copy_block(block)? };
            if end == self.end {
                break;
            }
            self.end = end;
        }
        Ok(())
    }

    /// Copies an uncompressed block to the output, and returns the new end of the content.
    fn copy_block(&mut self, block: &[u8]) -> Result<usize, CompressionError> {
        if block.len() > self.remaining_bytes() {
            return Err(CompressionError::TooLarge { limit: self.limit });
        }

        let end = self.allocate(block.len());
        self.out[self.end..end].copy_from_slice(block);
        Ok(end)
    }

    /// Decompresses a block into the output, and returns the new end of the content.
    fn decompress_block(&mut self, block: &[u8]) -> Result<usize, CompressionError> {
        let history_start = if self.header.has(INDEPENDENT_BLOCKS) { self.end } else { self.start };
        let max_bytes = self.header.max_block_bytes.min(self.remaining_bytes());

        // The decompressed size is unknown, so retry with more space instead of allocating the maximum up front.
        for ratio in EXPANSION_RATIOS {
            let space_end = self.allocate(max_bytes.min(ratio * block.len()));
            match block::decompress(block, &mut self.out[history_start..space_end], self.end - history_start) {
                Err(BlockError::OutputFull) => {}
                result => return result.map(|position| history_start + position).map_err(malformed),
            }
        }

        if max_bytes < self.header.max_block_bytes {
            return Err(CompressionError::TooLarge { limit: self.limit });
        }
        Err(malformed(BlockError::OutputFull))
    }

    fn remaining_bytes(&self) -> usize {
        self.limit - (self.end - self.start)
    }

    /// Makes space for `len` more bytes, and returns the end of that space.
    fn allocate(&mut self, len: usize) -> usize {
        let end = self.end + len;
        self.out.resize(end.max(self.out.len()), 0);
        end
    }

    fn verify_content(&self, mut trailer: &[u8]) -> Result<(), CompressionError> {
        let content = &self.out[self.start..self.end];
        if self.header.content_size.is_some_and(|size| size != content.len() as u64) {
            return Err(malformed("the LZ4 content size does not match"));
        }
        if self.header.has(CONTENT_CHECKSUM) {
            verify_checksum("content", content, &mut trailer)?;
        }
        Ok(())
    }
}

fn read_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], CompressionError> {
    let (bytes, rest) = input.split_first_chunk().ok_or_else(|| malformed("the LZ4 frame is incomplete"))?;
    *input = rest;
    Ok(*bytes)
}

/// Reads a checksum from `input` and verifies it against `bytes`.
fn verify_checksum(name: &str, bytes: &[u8], input: &mut &[u8]) -> Result<(), CompressionError> {
    if u32::from_le_bytes(read_array(input)?) != XxHash32::oneshot(0, bytes) {
        return Err(malformed(format_args!("the LZ4 {name} checksum does not match")));
    }
    Ok(())
}
