//! Decompresses an LZ4 block, which is a series of sequences:
//!
//! ```text
//! token u8 (literal length << 4 | match length - 4) | [more literal length] | literals
//! | match offset u16 | [more match length]
//! ```
//!
//! A length of 15 continues in further bytes, up to the first one below 255. The last sequence ends after its literals.
//!
//! A broker decompresses every batch that it receives, and most sequences are only a few bytes long. They are copied in
//! chunks of a fixed size, which avoids a call to `memmove` for each. The next sequence overwrites the excess.

use std::ops::Range;

const MIN_MATCH: usize = 4;
const LENGTH_CONTINUES: usize = 15;
/// The fixed copy size for literals, which covers any sequence whose lengths fit in its token.
const LITERAL_CHUNK: usize = 16;
/// The fixed copy size for a match whose length fits in its token.
const MATCH_CHUNK: usize = 18;
/// The fixed copy size that covers most longer matches.
const LONG_MATCH_CHUNK: usize = 64;

/// Why a block could not be decompressed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BlockError {
    #[error("an LZ4 block is incomplete")]
    Truncated,
    #[error("an LZ4 block has an invalid match offset")]
    InvalidOffset,
    #[error("an LZ4 block exceeds its frame's block size")]
    OutputFull,
}

/// Decompresses `input` into `output` at `position`, and returns the end position. Matches may refer to earlier output.
pub(super) fn decompress(mut input: &[u8], output: &mut [u8], mut position: usize) -> Result<usize, BlockError> {
    loop {
        (input, position) = copy_short_sequences(input, output, position);

        // A token holds the literal length in its high four bits, and the match length in its low four bits.
        let token = usize::from(*input.split_off_first().ok_or(BlockError::Truncated)?);
        let literal_len = read_length(token >> 4, &mut input)?;
        copy_literals(input, &mut output[position..], literal_len)?;
        input = &input[literal_len..];
        position += literal_len;
        // The last sequence has no match.
        if input.is_empty() {
            return Ok(position);
        }

        let (offset, rest) = input.split_first_chunk().ok_or(BlockError::Truncated)?;
        input = rest;
        let match_len = MIN_MATCH + read_length(token & 15, &mut input)?;
        copy_match(output, usize::from(u16::from_le_bytes(*offset)), position..position + match_len)?;
        position += match_len;
    }
}

/// Copies sequences until one is long, overlaps its own output, is invalid, or is near the end of either buffer.
/// Returns the input and the output position at the start of that sequence.
#[inline]
fn copy_short_sequences<'a>(mut input: &'a [u8], output: &mut [u8], mut position: usize) -> (&'a [u8], usize) {
    let end = output.len().saturating_sub(LITERAL_CHUNK + MATCH_CHUNK);
    while position < end
        && let Some([token, sequence @ ..]) = input.first_chunk::<{ 1 + LITERAL_CHUNK + 2 }>()
    {
        let literal_len = usize::from(token >> 4);
        let match_len = usize::from(token & 15) + MIN_MATCH;
        if literal_len == LENGTH_CONTINUES || match_len > MATCH_CHUNK {
            break;
        }

        // Fixed-size copies are faster than exact ones. Later sequences overwrite the excess bytes.
        output[position..position + LITERAL_CHUNK].copy_from_slice(&sequence[..LITERAL_CHUNK]);
        let offset = usize::from(u16::from_le_bytes([sequence[literal_len], sequence[literal_len + 1]]));
        let target = position + literal_len;
        if offset < match_len || offset > target {
            break;
        }

        let source = target - offset;
        let mut chunk = [0; MATCH_CHUNK];
        chunk.copy_from_slice(&output[source..source + MATCH_CHUNK]);
        output[target..target + MATCH_CHUNK].copy_from_slice(&chunk);

        position = target + match_len;
        input = &input[1 + literal_len + 2..];
    }
    (input, position)
}

/// Adds any continuation bytes to a length from a token. This cannot overflow, because a block is at most 4 MiB.
#[inline]
fn read_length(mut length: usize, input: &mut &[u8]) -> Result<usize, BlockError> {
    let mut continues = length == LENGTH_CONTINUES;
    while continues {
        let byte = *input.split_off_first().ok_or(BlockError::Truncated)?;
        length += usize::from(byte);
        continues = byte == u8::MAX;
    }
    Ok(length)
}

#[inline]
fn copy_literals(input: &[u8], output: &mut [u8], len: usize) -> Result<(), BlockError> {
    if len <= 2 * LITERAL_CHUNK
        && let Some(from) = input.first_chunk::<{ 2 * LITERAL_CHUNK }>()
        && let Some(to) = output.first_chunk_mut()
    {
        *to = *from;
        return Ok(());
    }

    let literals = input.get(..len).ok_or(BlockError::Truncated)?;
    output.get_mut(..len).ok_or(BlockError::OutputFull)?.copy_from_slice(literals);
    Ok(())
}

/// Fills `target` by repeating the `offset` bytes before it.
#[inline]
fn copy_match(output: &mut [u8], offset: usize, mut target: Range<usize>) -> Result<(), BlockError> {
    if offset == 0 || offset > target.start {
        return Err(BlockError::InvalidOffset);
    }
    if target.end > output.len() {
        return Err(BlockError::OutputFull);
    }

    let source = target.start - offset;
    let (history, rest) = output.split_at_mut(target.start);
    // A short match that does not overlap its source needs only one fixed-size copy.
    if target.len() <= LONG_MATCH_CHUNK
        && let Some(from) = history[source..].first_chunk::<LONG_MATCH_CHUNK>()
        && let Some(to) = rest.first_chunk_mut()
    {
        *to = *from;
        return Ok(());
    }

    // Each copy doubles the length of the pattern.
    while !target.is_empty() {
        let len = target.len().min(target.start - source);
        output.copy_within(source..source + len, target.start);
        target.start += len;
    }
    Ok(())
}
