//! Writes the most common cells as JSON: short integers, texts, and the names before them. The bytes are those of arrow-json,
//! which copies each through a buffer, and searches texts byte by byte.

/// Appends a number of up to eight digits. Returns false, and appends nothing, for a larger one.
#[inline(always)]
pub(super) fn short_integer(number: i64, out: &mut Vec<u8>) -> bool {
    let size = number.unsigned_abs();
    if size >= 100_000_000 {
        return false;
    }
    // Each step halves all groups of digits at once, until each byte has one digit: the first one in the lowest.
    let fours = (size / 10_000) | ((size % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007F_0000_007F;
    let pairs = hundreds | ((fours - hundreds * 100) << 16);
    let tens = ((pairs * 103) >> 10) & 0x000F_000F_000F_000F;
    let digits = tens | ((pairs - tens * 10) << 8);
    let zeros = (digits.trailing_zeros() / 8).min(7);
    if number < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(&((digits | 0x3030_3030_3030_3030) >> (8 * zeros)).to_le_bytes());
    out.truncate(out.len() - zeros as usize);
    true
}

/// Appends a text in quotes.
#[inline]
pub(super) fn text(text: &str, out: &mut Vec<u8>) {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    out.push(b'"');
    let mut rest = text.as_bytes();
    loop {
        // Without an early end within a chunk, the compiler makes vector instructions of this.
        let is_plain = |chunk: &&[u8; 32]| !chunk.iter().fold(false, |found, byte| found | is_special(*byte));
        let plain = 32 * rest.as_chunks().0.iter().take_while(is_plain).count();
        let end = plain + rest[plain..].iter().take_while(|byte| !is_special(**byte)).count();
        out.extend_from_slice(&rest[..end]);
        let Some((special, after)) = rest[end..].split_first() else { break };
        escape(*special, out);
        rest = after;
    }
    out.push(b'"');
}

fn escape(byte: u8, out: &mut Vec<u8>) {
    let letter = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        0x0C => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => return out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
    };
    out.extend_from_slice(&[b'\\', letter]);
}

/// Bytes that each row has.
#[derive(Debug)]
pub(super) enum Constant {
    /// Padded, because a copy of a fixed size needs no call; and their number.
    Short([u8; 32], usize),
    Long(Vec<u8>),
}

impl Constant {
    pub(super) fn new(bytes: &[u8]) -> Constant {
        let mut padded = [0; 32];
        let Some(start) = padded.get_mut(..bytes.len()) else { return Constant::Long(bytes.to_vec()) };
        start.copy_from_slice(bytes);
        Constant::Short(padded, bytes.len())
    }

    #[inline(always)]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Constant::Short(padded, length) => {
                let end = out.len() + length;
                out.extend_from_slice(padded);
                out.truncate(end);
            }
            Constant::Long(bytes) => out.extend_from_slice(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = b"[".to_vec();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_group_of_four_digits_is_written_as_rust_does() {
        for number in (0..10_000).flat_map(|group| [group, -group, group * 10_000, group * 10_000 + 9_999 - group]) {
            assert_eq!(written(|out| assert!(short_integer(number, out))), format!("[{number}"));
        }
        for number in [100_000_000, -100_000_000, i64::MIN, i64::MAX] {
            assert_eq!(written(|out| assert!(!short_integer(number, out))), "[");
        }
    }

    proptest! {
        #[test]
        fn a_text_is_written_as_serde_does(given in r#"([aé]{0,70}[\x00-\x20"\\/\x7f]{0,3}){0,4}"#) {
            prop_assert_eq!(written(|out| text(&given, out)), format!("[{}", serde_json::to_string(&given).unwrap()));
        }

        #[test]
        fn a_constant_is_written_whole(given in "a{0,40}") {
            prop_assert_eq!(written(|out| Constant::new(given.as_bytes()).write(out)), format!("[{given}"));
        }
    }
}
