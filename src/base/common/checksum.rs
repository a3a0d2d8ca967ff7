//! CRC-32C, the checksum of record batches and of Strandline's own files.

use crc_fast::{CrcAlgorithm, Digest};

/// Returns the CRC-32C of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Returns the CRC-32C of the bytes whose checksum is `crc`, followed by `bytes`.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    // A checksum is the complement of the algorithm's state.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bit_by_bit(bytes: &[u8]) -> u32 {
        let shift = |state: u32, _| (state >> 1) ^ ((state & 1) * 0x82f6_3b78);
        !bytes.iter().fold(!0, |state, byte| (0..8).fold(state ^ u32::from(*byte), shift))
    }

    #[test]
    fn checksums_match_the_definition_at_any_length_and_alignment() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);

        let bytes: Vec<u8> = (0..70_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        for (start, length) in (0..2_000).chain([16_384, 65_537]).map(|length| (length % 67, length)) {
            let part = &bytes[start..start + length];
            let expected = bit_by_bit(part);
            assert_eq!(crc32c(part), expected, "{length} bytes at {start}");

            let (head, tail) = part.split_at(length / 3);
            assert_eq!(crc32c_append(crc32c(head), tail), expected, "{length} bytes at {start}, in two steps");
        }
    }
}
