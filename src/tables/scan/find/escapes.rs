//! Handles JSON escape sequences in searches. For example, Python's `json.dumps` writes "Köln" as `K\u00f6ln`.

use std::borrow::Cow;

/// Returns a regular expression that matches `text` either literally or with JSON escapes.
pub(super) fn pattern(text: &str) -> String {
    text.chars().map(char_pattern).collect()
}

/// Returns a regular expression that matches `letter` literally or as a JSON escape sequence.
fn char_pattern(letter: char) -> String {
    let literal = regex::escape(&letter.to_string());
    if letter.is_ascii_alphanumeric() || letter == ' ' {
        return literal;
    }

    let mut forms = vec![literal];
    let short = match letter {
        '"' | '\\' | '/' => Some(letter),
        '\n' => Some('n'),
        '\r' => Some('r'),
        '\t' => Some('t'),
        _ => None,
    };
    forms.extend(short.map(|short| format!(r"\\{}", regex::escape(&short.to_string()))));

    // Uppercase and lowercase letters have different escapes, so add both.
    for case in [letter.to_string(), letter.to_lowercase().to_string(), letter.to_uppercase().to_string()] {
        let escapes: String = case.encode_utf16().map(|unit| format!(r"\\u{unit:04x}")).collect();
        if !forms.contains(&escapes) {
            forms.push(escapes);
        }
    }

    format!("(?:{})", forms.join("|"))
}

/// Decodes the `\u` escapes in `text` if it looks like JSON. ASCII and control characters stay escaped so that the
/// result is still valid JSON.
pub fn readable(text: &str) -> Cow<'_, str> {
    if !text.trim_start().starts_with(['{', '[', '"']) || !text.contains(r"\u") {
        return Cow::Borrowed(text);
    }

    let code_unit = |position: usize| {
        let digits = text.get(position..position + 6)?.strip_prefix(r"\u")?;
        u16::from_str_radix(digits, 16).ok()
    };

    let mut shown = String::new();
    let mut copied = 0;
    let mut position = 0;
    while let Some(backslash) = text[position..].find('\\').map(|distance| position + distance) {
        // An escape is 6 bytes long, and a surrogate pair consists of two escapes.
        let units: Vec<u16> =
            [code_unit(backslash), code_unit(backslash + 6)].into_iter().map_while(|unit| unit).collect();
        match char::decode_utf16(units).next() {
            // U+009F is the last control character.
            Some(Ok(letter)) if letter > '\u{9f}' => {
                shown.push_str(&text[copied..backslash]);
                shown.push(letter);
                position = backslash + 6 * letter.len_utf16();
                copied = position;
            }
            // Skip the backslash and the character that it escapes.
            _ => position = backslash + 1 + text[backslash + 1..].chars().next().map_or(0, char::len_utf8),
        }
    }

    shown.push_str(&text[copied..]);
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use regex::RegexBuilder;

    use super::*;

    #[test]
    fn pattern_matches_literal_and_json_escaped_text() {
        let finds = |text: &str, json: &str| {
            RegexBuilder::new(&pattern(text)).case_insensitive(true).build().unwrap().is_match(json)
        };
        for (text, json) in [
            ("k\u{f6}ln", r#"{"city":"K\u00f6ln"}"#),
            ("K\u{d6}LN", r#"{"city":"K\u00F6ln"}"#),
            ("k\u{f6}ln", r#"{"city":"K\u00d6LN"}"#),
            ("K\u{f6}ln (", "{\"city\":\"K\u{f6}ln (CGN)\"}"),
            ("\u{1f44d}!", r#"{"a":"\ud83d\udc4d!"}"#),
            ("a/b", r#"{"a":"a\/b"}"#),
            ("say \"hi\"", r#"{"a":"say \"hi\""}"#),
            ("<b>", r#"{"a":"\u003cb\u003e"}"#),
        ] {
            assert!(finds(text, json), "{text} in {json}");
        }
        assert!(!finds("k.ln", r#"{"city":"K\u00f6ln"}"#));
    }

    #[test]
    fn readable_unescapes_only_non_ascii_characters_in_json() {
        for (json, shown) in [
            (r#"{"city":"K\u00f6ln"}"#, "{\"city\":\"K\u{f6}ln\"}"),
            (
                r#"["\ud83d\udc4d","\ud83d","\u0022","\\u00f6","\n"]"#,
                "[\"\u{1f44d}\",\"\\ud83d\",\"\\u0022\",\"\\\\u00f6\",\"\\n\"]",
            ),
            (r"K\u00f6ln", r"K\u00f6ln"),
            (r#"{"a":"\u00f"#, r#"{"a":"\u00f"#),
            ("{\"\\\u{f6}", "{\"\\\u{f6}"),
        ] {
            assert_eq!(readable(json), shown);
        }
    }
}
