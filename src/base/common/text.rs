//! Makes user-supplied text safe to display.

/// Escapes control characters, except those in `allowed`, so that a terminal displays them instead of obeying them.
pub fn escape_controls(text: &str, allowed: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !allowed.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Hides the credentials in a URL. The URL may be malformed, so everything before its last `@` counts as secret.
pub fn redact_url(url: &str) -> String {
    let Some((credentials, location)) = url.rsplit_once('@') else { return url.to_owned() };
    match credentials.split_once("://") {
        Some((scheme, _)) if !scheme.contains(':') => format!("{scheme}://***@{location}"),
        _ => format!("***@{location}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escape_controls("é\\ \x1b[31m\u{9b}\r\n", &['\n']), "é\\ \\u{1b}[31m\\u{9b}\\r\n");
    }

    #[test]
    fn unencoded_passwords_are_hidden() {
        for password in ["plain", "a/b", "a@b", "a#b?c", "a,b", "a://b"] {
            assert_eq!(redact_url(&format!("https://ann:{password}@host/path")), "https://***@host/path");
            assert_eq!(redact_url(&format!("ann:{password}@host")), "***@host");
        }
        assert_eq!(redact_url("http://host:1/path"), "http://host:1/path");
    }
}
