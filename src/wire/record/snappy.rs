//! Snappy as Kafka's clients send it: with xerial's framing (Java), or raw (librdkafka).
//!
//! ```text
//! +------------------------------+---------+---------+--------+-----------------+--------+----
//! | 82 'S' 'N' 'A' 'P' 'P' 'Y' 0 | version | compat. | length | raw snappy      | length | ...
//! |                              | i32 1   | i32 1   | i32    | (32 KiB of data)| i32    |
//! +------------------------------+---------+---------+--------+-----------------+--------+----
//! ```
//! If two streams were concatenated, the header also appears between blocks.

use std::cell::RefCell;

use super::compression::{CompressionError, malformed};

const MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const FRAME_HEADER: usize = 16;
const BLOCK: usize = 32 * 1024;
/// A snappy element of 3 bytes decompresses to at most 64 bytes.
const MAX_RATIO: usize = 22;

thread_local! {
    static ENCODER: RefCell<snap::raw::Encoder> = RefCell::new(snap::raw::Encoder::new());
}

/// Compresses `input` with xerial's framing and appends the result to `out`.
pub(super) fn compress(input: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    // The header is the magic, the format version and the oldest compatible version.
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&1i32.to_be_bytes());
    out.extend_from_slice(&1i32.to_be_bytes());

    ENCODER.with_borrow_mut(|encoder| {
        for block in input.chunks(BLOCK) {
            let start = out.len();
            out.resize(start + 4 + snap::raw::max_compress_len(block.len()), 0);
            let written = encoder.compress(block, &mut out[start + 4..]).map_err(malformed)?;
            out[start..start + 4].copy_from_slice(&(written as i32).to_be_bytes());
            out.truncate(start + 4 + written);
        }
        Ok(())
    })
}

/// Decompresses framed or raw `input` and appends the result to `out`. Fails if the result exceeds `limit` bytes.
pub(super) fn decompress(input: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let start = out.len();
    if !input.starts_with(&MAGIC) {
        return decompress_block(input, limit, out);
    }

    let mut rest = input;
    while !rest.is_empty() {
        // The header may repeat, because streams can be concatenated.
        if rest.starts_with(&MAGIC) {
            rest = rest.get(FRAME_HEADER..).ok_or_else(|| malformed("its xerial header is incomplete"))?;
            continue;
        }

        let (length, after) =
            rest.split_first_chunk().ok_or_else(|| malformed("the length of a block is incomplete"))?;
        let length =
            usize::try_from(i32::from_be_bytes(*length)).map_err(|_| malformed("the length of a block is negative"))?;
        let block = after.get(..length).ok_or_else(|| malformed("a block is longer than the batch"))?;

        let remaining_limit = limit - (out.len() - start);
        decompress_block(block, remaining_limit, out).map_err(|error| match error {
            CompressionError::TooLarge { .. } => CompressionError::TooLarge { limit },
            other => other,
        })?;
        rest = &after[length..];
    }
    Ok(())
}

fn decompress_block(block: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let claimed = snap::raw::decompress_len(block).map_err(malformed)?;
    if claimed > limit {
        return Err(CompressionError::TooLarge { limit });
    }
    if claimed > block.len().saturating_mul(MAX_RATIO) {
        return Err(malformed("the length in its header is more than its bytes can have"));
    }
    let start = out.len();
    out.resize(start + claimed, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut out[start..]).map_err(malformed)?;
    out.truncate(start + written);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_snappy_is_read() {
        let raw = snap::raw::Encoder::new().compress_vec(b"tide tide tide tide tide").unwrap();
        let mut out = Vec::new();
        decompress(&raw, 100, &mut out).unwrap();
        assert_eq!(out, b"tide tide tide tide tide");
    }

    #[test]
    fn two_framed_streams_are_read_as_one() {
        let mut framed = Vec::new();
        compress(b"ebb ", &mut framed).unwrap();
        compress(b"flow", &mut framed).unwrap();
        let mut out = Vec::new();
        decompress(&framed, 8, &mut out).unwrap();
        assert_eq!(out, b"ebb flow");
        out.clear();
        assert_eq!(decompress(&framed, 7, &mut out), Err(CompressionError::TooLarge { limit: 7 }));
    }

    #[test]
    fn a_block_with_a_false_size_allocates_nothing() {
        // Five bytes that claim to be 1 GiB.
        let bomb = [0x80, 0x80, 0x80, 0x80, 0x04, 0x00];
        let mut out = Vec::new();
        assert!(matches!(decompress(&bomb, usize::MAX, &mut out), Err(CompressionError::Malformed(_))));
        assert_eq!(out.capacity(), 0);
    }
}
