//! The regular expressions of a schema. Matching takes linear time, so lookarounds work only at the beginning, as in
//! `^(?!test)[a-z]+$`, and backreferences do not.

use regex::Regex;

/// Expressions that a text must all match, or must not match.
#[derive(Debug)]
pub(super) struct Pattern(Vec<(Regex, bool)>);

impl Pattern {
    /// Compiles a pattern; `None` for a syntax that is not known here.
    pub(super) fn new(pattern: &str) -> Option<Pattern> {
        if let Ok(whole) = Regex::new(pattern) {
            return Some(Pattern(vec![(whole, true)]));
        }
        let at_start = |part: &str| Regex::new(&format!("^(?:{part})")).ok();
        let (mut rest, mut parts) = (pattern.strip_prefix('^')?, Vec::new());
        while let Some(inner) = rest.strip_prefix("(?=").or_else(|| rest.strip_prefix("(?!")) {
            let end = outermost(inner, b')')?;
            parts.push((at_start(&inner[..end])?, rest.starts_with("(?=")));
            rest = &inner[end + 1..];
        }
        // Another alternative would not be subject to the lookaheads.
        parts.push((at_start(rest).filter(|_| outermost(rest, b'|').is_none())?, true));
        Some(Pattern(parts))
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        self.0.iter().all(|(part, must)| part.is_match(text) == *must)
    }
}

/// Returns the position of the first such sign outside of groups, classes and escapes.
fn outermost(pattern: &str, sign: u8) -> Option<usize> {
    let (mut depth, mut in_class, mut is_escaped) = (0usize, false, false);
    pattern.bytes().position(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            _ if in_class => in_class = byte != b']',
            _ if byte == sign && depth == 0 => return true,
            b'[' => in_class = true,
            b'(' => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        false
    })
}
