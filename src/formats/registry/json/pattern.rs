//! Regular expressions in JSON Schemas. Matching takes linear time, so backreferences are unsupported, and lookaheads
//! only work at the start of a pattern, as in `^(?!test)[a-z]+$`.
//!
//! A short pattern such as `(a{999}){99}` can compile to a large program. Compiling and matching are therefore charged
//! by program size, in steps of about a microsecond.

use std::collections::HashMap;

use regex::bytes::{Regex, RegexBuilder};

/// Program size limits in bytes, tried in order, because `regex` does not report a compiled program's size.
const SIZES: [usize; 4] = [4 << 10, 64 << 10, 1 << 20, 10 << 20];

/// A cache of compiled patterns.
#[derive(Debug, Default)]
pub(super) struct Patterns<'a> {
    /// `None` means unsupported syntax.
    compiled: HashMap<PatternKey<'a>, Option<Vec<Part>>>,
    /// The remaining step budget for compiling.
    remaining_steps: usize,
}

/// A pattern is compiled separately for ASCII input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PatternKey<'a> {
    pattern: &'a str,
    is_ascii: bool,
}

/// Whether a string must match an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    Match,
    NoMatch,
}

/// A regular expression that a string must match, or must not match.
#[derive(Debug)]
struct Part {
    regex: Regex,
    size: usize,
    expectation: Expectation,
}

impl<'a> Patterns<'a> {
    /// Creates an empty cache with a total budget of `steps` for compiling.
    pub(super) fn new(steps: usize) -> Patterns<'a> {
        Patterns { compiled: HashMap::new(), remaining_steps: steps }
    }

    /// Returns whether `text` matches, or `None` if the pattern's syntax is unsupported. Matching is charged to
    /// `steps_left`. If either budget runs out, `steps_left` becomes 0 and the result is meaningless.
    pub(super) fn matches(&mut self, pattern: &'a str, text: &str, steps_left: &mut usize) -> Option<bool> {
        *steps_left = steps_left.saturating_sub(1 + pattern.len() / 256);
        if *steps_left == 0 {
            return None;
        }

        let key = PatternKey { pattern, is_ascii: text.is_ascii() };
        if !self.compiled.contains_key(&key) {
            let parts = self.compile_pattern(pattern, key.is_ascii);
            if self.remaining_steps == 0 {
                *steps_left = 0;
                return None;
            }
            self.compiled.insert(key, parts);
        }

        let parts = self.compiled.get(&key)?.as_ref()?;
        let size: usize = parts.iter().map(|part| part.size).sum();
        // In the worst case, matching takes time proportional to the program's size times the text's length.
        *steps_left = steps_left.saturating_sub(size.saturating_mul(text.len() + 1) >> 14);
        let is_satisfied =
            |part: &Part| part.regex.is_match(text.as_bytes()) == (part.expectation == Expectation::Match);
        (*steps_left > 0).then(|| parts.iter().all(is_satisfied))
    }

    /// Compiles `pattern`. The `regex` crate has no lookaheads, so leading ones become separate expressions that must,
    /// or must not, match at the start. Returns `None` for any other unsupported syntax.
    fn compile_pattern(&mut self, pattern: &str, is_ascii: bool) -> Option<Vec<Part>> {
        if let Some(whole) = self.compile_part(pattern, is_ascii, Expectation::Match) {
            return Some(vec![whole]);
        }

        let mut at_start = |part: &str, expectation| self.compile_part(&format!("^(?:{part})"), is_ascii, expectation);
        let mut rest = pattern.strip_prefix('^')?;
        let mut parts = Vec::new();
        while let Some(inner) = rest.strip_prefix("(?=").or_else(|| rest.strip_prefix("(?!")) {
            let end = outermost(inner, b')')?;
            let expectation = if rest.starts_with("(?=") { Expectation::Match } else { Expectation::NoMatch };
            parts.push(at_start(&inner[..end], expectation)?);
            rest = &inner[end + 1..];
        }

        // The lookaheads would not apply to a second top-level alternative.
        if parts.is_empty() || outermost(rest, b'|').is_some() {
            return None;
        }
        parts.push(at_start(rest, Expectation::Match)?);
        Some(parts)
    }

    /// Compiles an expression. For ASCII input, disabling Unicode classes gives a much smaller program with the same
    /// matches.
    fn compile_part(&mut self, pattern: &str, is_ascii: bool, expectation: Expectation) -> Option<Part> {
        // Charge more for a pattern with inline flags: with the `i` flag, compiling looks up each character of a class
        // in the Unicode case tables.
        let has_flags = pattern.split("(?").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()));
        for is_unicode in [false, true].into_iter().skip(usize::from(!is_ascii)) {
            let parse_cost = pattern.len().saturating_mul(if is_unicode && has_flags { 200 } else { 2 });
            // Try increasing size limits, so that a small pattern is charged little.
            for size in SIZES {
                self.remaining_steps = self.remaining_steps.saturating_sub(parse_cost.saturating_add(50 + size / 128));
                if self.remaining_steps == 0 {
                    return None;
                }
                match RegexBuilder::new(pattern).unicode(is_unicode).size_limit(size).build() {
                    Ok(regex) => return Some(Part { regex, size, expectation }),
                    Err(regex::Error::CompiledTooBig(_)) => {}
                    Err(_) => break,
                }
            }
        }
        None
    }
}

/// Returns the position of the first `delimiter` outside groups, character classes and escapes.
fn outermost(pattern: &str, delimiter: u8) -> Option<usize> {
    let mut depth = 0usize;
    let mut in_class = false;
    let mut is_escaped = false;
    pattern.bytes().position(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            _ if in_class => in_class = byte != b']',
            _ if byte == delimiter && depth == 0 => return true,
            b'[' => in_class = true,
            b'(' => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        false
    })
}
