//! Escape sequences in options: `\t`, `\n`, `\r`, `\0`, `\\`, `\x2c`.

/// Returns the bytes of `text`, with its escape sequences replaced.
///
/// # Errors
/// An error message for an unknown escape sequence.
pub(super) fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(character) = chars.next() {
        if character != '\\' {
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }

        bytes.push(match chars.next() {
            Some('n') => b'\n',
            Some('t') => b'\t',
            Some('r') => b'\r',
            Some('0') => 0,
            Some('\\') => b'\\',
            Some('x') => {
                let hex: String = chars.by_ref().take(2).collect();
                let byte = if hex.len() == 2 { u8::from_str_radix(&hex, 16).ok() } else { None };
                byte.ok_or_else(|| format!("\\x{hex} in {text:?}: it must be \\x and two hex digits"))?
            }
            other => {
                let other = other.map(String::from).unwrap_or_default();
                return Err(format!("\\{other} in {text:?}: valid escapes are \\n \\t \\r \\0 \\\\ and \\xHH"));
            }
        });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_become_bytes() {
        assert_eq!(unescape(r"a\tb\n\x2c\0\\é").unwrap(), "a\tb\n,\0\\é".as_bytes());
        assert!(unescape(r"\q").unwrap_err().contains(r"\q"));
        assert!(unescape(r"\x4").is_err() && unescape("\\").is_err());
    }
}
