//! Finds digits, quotes and expected names in JSON text, several bytes at a time.
//!
//! Bytes are compared as wide integers (SWAR), because the `release` profile does not vectorize loops over them.

use memchr::memchr2;

/// The leading digits in an eight-byte chunk. They are parsed as one word, because the branch predictor cannot predict
/// where a per-digit loop would end.
pub(crate) struct Digits {
    /// One digit value per byte, with the first digit in the lowest byte.
    values: u64,
    pub(crate) count: usize,
}

impl Digits {
    const ONES: u64 = u64::MAX / 0xFF;

    /// Scans the leading digits of `bytes`. Finds none if there are fewer than eight bytes.
    #[inline]
    pub(crate) fn scan(bytes: &[u8]) -> Digits {
        let values = bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first)) ^ (Self::ONES * 0x30);
        // The lowest set bit marks the first byte that is not a digit.
        let others = (values.wrapping_add(Self::ONES * 0x76) | values) & (Self::ONES << 7);
        Digits { values, count: others.trailing_zeros() as usize / 8 }
    }

    /// Combines the digits into pairs, then into groups of four, and then into the full number.
    #[inline]
    pub(crate) fn number(&self) -> i64 {
        let digits = self.values.unbounded_shl(64 - 8 * self.count as u32);
        let pairs = (digits * 10 + (digits >> 8)) & 0x00FF_00FF_00FF_00FF;
        let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_FFFF_0000_FFFF;
        ((fours & 0xFFFF) * 10_000 + (fours >> 32)) as i64
    }
}

/// Returns the position of the first quote or backslash. Most strings are so short that calling `memchr2` costs more
/// than the search itself, so the first 16 bytes are searched as one integer.
#[inline(always)]
pub(crate) fn quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const ONES: u128 = u128::MAX / 0xFF;
    let Some((first, rest)) = bytes.split_first_chunk() else { return memchr2(b'"', b'\\', bytes) };
    // The lowest set bit marks the first byte that equals `byte`.
    let equal = |byte: u8| {
        let difference = u128::from_le_bytes(*first) ^ (ONES * u128::from(byte));
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    match equal(b'"') | equal(b'\\') {
        0 => memchr2(b'"', b'\\', rest).map(|at| first.len() + at),
        found => Some(found.trailing_zeros() as usize / 8),
    }
}

/// Returns whether any of the bytes is a quote, a backslash or a control character.
#[inline(always)]
pub(crate) fn needs_escape(bytes: &[u8; 32]) -> bool {
    const ONES: u64 = u64::MAX / 0xFF;
    let marks = bytes.as_chunks().0.iter().fold(0, |marks, word| {
        let word = u64::from_le_bytes(*word);
        // Flipping bit 1 maps the quote to 0x20, just above the control characters, so one comparison finds both.
        let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
        marks | (low | (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES)) & !word
    });
    marks & (ONES << 7) != 0
}

/// The expected bytes before an object member's value: the separator, the field name and the colon.
#[derive(Debug, Default)]
pub struct FieldPrefix {
    bytes: Vec<u8>,
    /// The first 32 bytes. `mask` is 0xFF at each position that is in use.
    first_bytes: [u8; 32],
    mask: [u8; 32],
}

impl FieldPrefix {
    /// Sets the expected bytes.
    pub fn set(&mut self, bytes: &[u8]) {
        let length = bytes.len().min(self.first_bytes.len());
        self.first_bytes[..length].copy_from_slice(&bytes[..length]);
        self.mask = [0; 32];
        self.mask[..length].fill(0xFF);
        bytes.clone_into(&mut self.bytes);
    }

    /// Returns the prefix's length if `rest` starts with the prefix.
    #[inline]
    pub(crate) fn length_in(&self, rest: &[u8]) -> Option<usize> {
        let is_next = match rest.first_chunk::<32>() {
            Some(next) if self.bytes.len() <= next.len() => {
                let half = |bytes: &[u8; 32], at: usize| u128::from_le_bytes(bytes.as_chunks().0[at]);
                let differs = |at| (half(next, at) ^ half(&self.first_bytes, at)) & half(&self.mask, at);
                differs(0) | differs(1) == 0
            }
            _ => rest.starts_with(&self.bytes),
        };
        is_next.then_some(self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn needs_escape_detects_every_special_byte() {
        let is_special = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\');
        for (own, others) in (0..=255).flat_map(|own| (0..=255).map(move |others| (own, others))) {
            let mut bytes = [others; 32];
            bytes[usize::from(others) % 32] = own;
            assert_eq!(needs_escape(&bytes), bytes.iter().any(is_special), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn quote_or_backslash_finds_first_match(text in r#"[!#\[\]a\x00é]{0,40}["\\]?[!#"\\]{0,20}"#) {
            prop_assert_eq!(quote_or_backslash(text.as_bytes()), text.find(['"', '\\']));
        }

        #[test]
        fn field_prefix_matches_only_at_start(lead in "a{0,40}b?", before in "b{0,40}", text in "a{0,40}b?a{0,40}") {
            let mut known = FieldPrefix::default();
            known.set(before.as_bytes());
            known.set(lead.as_bytes());
            prop_assert_eq!(known.length_in(text.as_bytes()), text.starts_with(&lead).then_some(lead.len()));
        }
    }
}
