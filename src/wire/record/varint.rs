//! Zigzag varints: seven bits per byte, least significant group first. An `i32` takes at most 5 bytes and an `i64` at
//! most 10.
//!
//! Reads never go past the slice or these lengths. They return `None` if a varint is truncated or too large.

/// The maximum size of a 32-bit number in bytes.
pub(crate) const MAX_VARINT: usize = 5;
/// The maximum size of a 64-bit number in bytes.
pub(crate) const MAX_VARLONG: usize = 10;

/// Reads a 32-bit varint at `*at` and advances `*at` past it.
#[inline(always)]
pub(crate) fn read_varint(bytes: &[u8], at: &mut usize) -> Option<i32> {
    // Most numbers in records take one byte.
    let first = *bytes.get(*at)?;
    if first < 0x80 {
        *at += 1;
        return Some(zigzag(u64::from(first)) as i32);
    }
    let raw = read_unsigned(bytes, at, MAX_VARINT)?;
    u32::try_from(raw).ok().map(|raw| zigzag(u64::from(raw)) as i32)
}

/// Reads a 64-bit varint at `*at` and advances `*at` past it.
#[inline(always)]
pub(crate) fn read_varlong(bytes: &[u8], at: &mut usize) -> Option<i64> {
    let first = *bytes.get(*at)?;
    if first < 0x80 {
        *at += 1;
        return Some(zigzag(u64::from(first)));
    }
    read_unsigned(bytes, at, MAX_VARLONG).map(zigzag)
}

#[inline]
fn zigzag(raw: u64) -> i64 {
    (raw >> 1) as i64 ^ -((raw & 1) as i64)
}

/// Reads a varint of at most `max_len` bytes at `*at` without zigzag decoding, and advances `*at` past it.
#[inline(always)]
fn read_unsigned(bytes: &[u8], at: &mut usize, max_len: usize) -> Option<u64> {
    let mut value = 0u64;
    for index in 0..max_len {
        let byte = *bytes.get(*at + index)?;
        // Only one bit of the tenth byte can be used.
        if index == MAX_VARLONG - 1 && byte > 1 {
            return None;
        }
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            *at += index + 1;
            return Some(value);
        }
    }
    None
}

/// Writes a 32-bit number at the start of `out` and returns its size in bytes.
///
/// `out` must have at least [`MAX_VARINT`] bytes.
#[inline]
pub(crate) fn write_varint(out: &mut [u8], value: i32) -> usize {
    write_unsigned(out, u64::from(((value << 1) ^ (value >> 31)) as u32))
}

/// Writes a 64-bit number at the start of `out` and returns its size in bytes.
///
/// `out` must have at least [`MAX_VARLONG`] bytes.
#[inline]
pub(crate) fn write_varlong(out: &mut [u8], value: i64) -> usize {
    write_unsigned(out, ((value << 1) ^ (value >> 63)) as u64)
}

#[inline]
fn write_unsigned(out: &mut [u8], mut raw: u64) -> usize {
    let mut at = 0;
    while raw >= 0x80 {
        out[at] = raw as u8 | 0x80;
        raw >>= 7;
        at += 1;
    }
    out[at] = raw as u8;
    at + 1
}

/// Returns the size of a 32-bit number in bytes.
#[inline]
pub(crate) fn varint_len(value: i32) -> usize {
    unsigned_len(u64::from(((value << 1) ^ (value >> 31)) as u32))
}

/// Returns the size of a 64-bit number in bytes.
#[inline]
pub(crate) fn varlong_len(value: i64) -> usize {
    unsigned_len(((value << 1) ^ (value >> 63)) as u64)
}

#[inline]
fn unsigned_len(raw: u64) -> usize {
    // One byte per seven significant bits, rounded up. Zero also takes one byte.
    (70 - (raw | 1).leading_zeros() as usize) / 7
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_largest_varints_have_the_documented_length() {
        let mut out = [0; MAX_VARLONG];
        assert_eq!(write_varint(&mut out, i32::MIN), MAX_VARINT);
        assert_eq!(write_varlong(&mut out, i64::MIN), MAX_VARLONG);
        assert_eq!((write_varint(&mut out, -1), out[0]), (1, 1));
    }

    #[test]
    fn unterminated_and_oversized_varints_are_rejected() {
        assert_eq!(read_varint(&[0xff; 5], &mut 0), None);
        assert_eq!(read_varint(&[0xff, 0xff, 0xff, 0xff, 0x1f], &mut 0), None);
        assert_eq!(read_varint(&[0x80], &mut 0), None);
        assert_eq!(read_varint(&[], &mut 0), None);
        assert_eq!(read_varlong(&[0xff; 10], &mut 0), None);
        assert_eq!(read_varlong(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2], &mut 0), None);
    }

    proptest! {
        #[test]
        fn varints_survive_a_round_trip(small in any::<i32>(), large in any::<i64>()) {
            let mut out = [0; MAX_VARLONG];
            let len = write_varint(&mut out, small);
            prop_assert_eq!(len, varint_len(small));
            let mut at = 0;
            prop_assert_eq!(read_varint(&out[..len], &mut at), Some(small));
            prop_assert_eq!(at, len);
            let len = write_varlong(&mut out, large);
            prop_assert_eq!(len, varlong_len(large));
            let mut at = 0;
            prop_assert_eq!(read_varlong(&out[..len], &mut at), Some(large));
            prop_assert_eq!(at, len);
        }
    }
}
