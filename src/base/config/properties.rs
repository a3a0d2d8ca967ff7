//! Java's `.properties` format, which server.properties uses.
//!
//! A line is `key=value`, `key: value` or `key value`. `#` and `!` begin comments. A backslash at the end of a line
//! joins it with the next line, whose leading whitespace is dropped. `\t \n \r \f`, `\uXXXX` and a backslash before any
//! other character are escapes. If a key occurs twice, the last value applies, as in Java.

use super::error::ConfigError;

/// Parses a properties file in UTF-8, or in UTF-16 with a byte order mark. Any other encoding is unknown, so non-ASCII
/// characters are then allowed only in comments.
pub fn read(bytes: &[u8]) -> Result<Vec<(String, String)>, ConfigError> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // ASCII text in UTF-16 is also valid UTF-8, but contains zero bytes.
    let is_unreadable = |line: &LogicalLine| line.text.contains('\0') || (has_errors && !line.text.is_ascii());
    if let Some(line) = logical_lines(&text).into_iter().find(is_unreadable) {
        let message = "non-ASCII character in an unknown encoding: save the file as UTF-8";
        return Err(ConfigError::Syntax { line: line.number, message: message.to_owned() });
    }
    parse(&text)
}

/// Returns the keys and values of a file in order. If a key occurs twice, the last value applies.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, ConfigError> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    for LogicalLine { number: line, text: logical } in logical_lines(text) {
        let chars: Vec<char> = logical.chars().collect();
        let Separator { key_end, value_start } = find_separator(&chars);
        let key = unescape(&chars[..key_end], line)?;
        let value = unescape(&chars[value_start..], line)?;
        if key.is_empty() {
            return Err(ConfigError::Syntax { line, message: format!("no key before {logical:?}") });
        }
        pairs.retain(|(known, _)| *known != key);
        pairs.push((key, value));
    }
    Ok(pairs)
}

/// A line with its continuations joined.
struct LogicalLine {
    /// The number of its first line in the file.
    number: usize,
    text: String,
}

/// Returns the lines that are not blank or comments.
fn logical_lines(text: &str) -> Vec<LogicalLine> {
    let mut lines = Vec::new();
    let mut continued: Option<LogicalLine> = None;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text).replace("\r\n", "\n").replace('\r', "\n");

    for (index, line) in text.split('\n').enumerate() {
        let line = line.trim_start_matches([' ', '\t', '\u{c}']);
        if continued.is_none() && (line.is_empty() || line.starts_with(['#', '!'])) {
            continue;
        }

        let mut logical = continued.take().unwrap_or(LogicalLine { number: index + 1, text: String::new() });
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        // Pairs of backslashes are escapes. An unpaired one continues the line.
        if backslashes % 2 == 1 {
            logical.text.push_str(&line[..line.len() - 1]);
            continued = Some(logical);
        } else {
            logical.text.push_str(line);
            lines.push(logical);
        }
    }

    // The file ended after a backslash. The text before it is still valid.
    lines.extend(continued.filter(|logical| !logical.text.is_empty()));
    lines
}

/// The position of the separator between a key and its value.
struct Separator {
    key_end: usize,
    value_start: usize,
}

fn find_separator(chars: &[char]) -> Separator {
    let is_blank = |c: char| matches!(c, ' ' | '\t' | '\u{c}');
    let mut end = 0;
    while end < chars.len() && !is_blank(chars[end]) && !matches!(chars[end], '=' | ':') {
        end += if chars[end] == '\\' { 2 } else { 1 };
    }
    let end = end.min(chars.len());

    // The separator consists of any blanks and at most one `=` or `:`.
    let mut start = end;
    let mut has_separator = false;
    while start < chars.len() && (is_blank(chars[start]) || (!has_separator && matches!(chars[start], '=' | ':'))) {
        has_separator |= !is_blank(chars[start]);
        start += 1;
    }
    Separator { key_end: end, value_start: start }
}

fn unescape(chars: &[char], line: usize) -> Result<String, ConfigError> {
    // Java strings are UTF-16, so two `\u` escapes may form one character.
    let mut units: Vec<u16> = Vec::with_capacity(chars.len());
    let push = |units: &mut Vec<u16>, c: char| units.extend_from_slice(c.encode_utf16(&mut [0; 2]));

    let mut remaining = chars.iter().copied();
    while let Some(c) = remaining.next() {
        if c != '\\' {
            push(&mut units, c);
            continue;
        }
        match remaining.next() {
            Some('t') => push(&mut units, '\t'),
            Some('n') => push(&mut units, '\n'),
            Some('r') => push(&mut units, '\r'),
            Some('f') => push(&mut units, '\u{c}'),
            Some('u') => {
                let digits: String = remaining.by_ref().take(4).collect();
                match u16::from_str_radix(&digits, 16) {
                    Ok(unit) if digits.len() == 4 && !digits.starts_with('+') => units.push(unit),
                    _ => {
                        let message = format!("\\u{digits} is not a character: \\u takes four hexadecimal digits");
                        return Err(ConfigError::Syntax { line, message });
                    }
                }
            }
            Some(other) => push(&mut units, other),
            None => {}
        }
    }

    String::from_utf16(&units).map_err(|_| ConfigError::Syntax {
        line,
        message: "incomplete surrogate pair: a character past \\uFFFF requires two \\u escapes".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        parse(text).unwrap()
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.to_owned(), value.to_owned())
    }

    #[test]
    fn keys_end_at_equals_signs_colons_and_blanks() {
        let text = "a=1\nb: 2\nc 3\nd = = 4\n e\t5 \n#no\n!no\n\nf\ng=\n";
        let expected = [
            pair("a", "1"),
            pair("b", "2"),
            pair("c", "3"),
            pair("d", "= 4"),
            pair("e", "5 "),
            pair("f", ""),
            pair("g", ""),
        ];
        assert_eq!(pairs(text), expected);
    }

    #[test]
    fn a_backslash_at_the_end_of_a_line_joins_it_to_the_next() {
        assert_eq!(pairs("a=1,\\\n   2\r\nb=x\\\\\nc=y\\"), [pair("a", "1,2"), pair("b", "x\\"), pair("c", "y")]);
        assert_eq!(pairs("a=1\\\n#2"), [pair("a", "1#2")]);
    }

    #[test]
    fn escape_sequences_become_characters() {
        assert_eq!(pairs("a\\ b\\=\\:=\\t\\u0041\\uD83D\\uDE00\\z"), [pair("a b=:", "\tA😀z")]);
    }

    #[test]
    fn the_last_value_of_a_key_wins() {
        assert_eq!(pairs("a=1\nb=2\na=3"), [pair("b", "2"), pair("a", "3")]);
    }

    #[test]
    fn an_error_names_its_line() {
        let message = |text: &str| parse(text).unwrap_err().to_string();
        assert_eq!(message("a=1\n\nb=\\u00"), "line 3: \\u00 is not a character: \\u takes four hexadecimal digits");
        assert_eq!(message("\n = x"), "line 2: no key before \"= x\"");
        assert!(message("a=\\uD83D").starts_with("line 1: incomplete surrogate pair"));
    }

    #[test]
    fn files_in_utf_8_and_utf_16_are_read() {
        let text = "# Größe\r\nlog.dirs=/tmp/größe\r\nnode.id=1\r\n";
        let expected = [pair("log.dirs", "/tmp/größe"), pair("node.id", "1")];
        let units = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let little = units(u16::to_le_bytes);
        let big = units(u16::to_be_bytes);
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        let forms = [
            text.as_bytes().to_vec(),
            marked(&[0xEF, 0xBB, 0xBF], text.as_bytes()),
            marked(&[0xFF, 0xFE], &little),
            marked(&[0xFE, 0xFF], &big),
        ];
        for unmarked in [little, big] {
            assert!(read(&unmarked).unwrap_err().to_string().ends_with("save the file as UTF-8"));
        }
        for form in forms {
            assert_eq!(read(&form).unwrap(), expected, "{form:?}");
        }
        assert_eq!(read(b"# Gr\xF6\xDFe\nnode.id=1").unwrap(), [pair("node.id", "1")]);
        let error = read(b"node.id=1\nlog.dirs=gr\xF6\xDFe").unwrap_err().to_string();
        assert!(error.starts_with("line 2: non-ASCII character") && error.ends_with("UTF-8"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn read_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(0..=255u8, 0..200)) {
            let _ = read(&bytes);
        }

        #[test]
        fn parse_never_panics_on_arbitrary_text(text in ".{0,200}") {
            let _ = parse(&text);
        }
    }
}
