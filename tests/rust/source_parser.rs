//! A small Rust parser for the checks in `source_rules.rs`. It finds the paths that a file uses, with their line
//! numbers.
//!
//! It handles comments, string and character literals, `use` trees and inline modules. It does not resolve names, so
//! paths are returned as written.

/// A path as written in a file. `use` trees are expanded into separate paths.
pub(crate) struct UsedPath {
    pub(crate) parts: Vec<String>,
    pub(crate) line: usize,
    pub(crate) in_tests: bool,
}

/// The properties of a file that the rules check.
pub(crate) struct Source {
    pub(crate) file: String,
    /// The file's module path, starting with its crate's name. It is empty for the root crate.
    pub(crate) module: Vec<String>,
    pub(crate) text: String,
    pub(crate) lines: usize,
    pub(crate) paths: Vec<UsedPath>,
    /// The numbers of the lines that contain the keyword `unsafe`.
    pub(crate) unsafes: Vec<usize>,
}

struct Token {
    text: String,
    line: usize,
}

impl Source {
    /// Parses `text`, the contents of `file`. `file` is relative to the repository root.
    pub(crate) fn read(file: &str, text: &str) -> Source {
        let mut module: Vec<String> = file.trim_end_matches(".rs").split('/').skip(2).map(str::to_owned).collect();
        module.pop_if(|last| last == "mod" || last == "lib" || last == "main");
        let tokens = tokens(text);
        let in_tests = module.iter().any(|part| is_test_module(part));
        let unsafes = tokens.iter().filter(|token| token.text == "unsafe").map(|token| token.line).collect();
        let paths = paths(&tokens, in_tests);
        Source { file: file.to_owned(), module, text: text.to_owned(), lines: text.lines().count(), paths, unsafes }
    }
}

fn is_test_module(name: &str) -> bool {
    name == "tests" || name == "testing" || name.ends_with("_tests")
}

fn paths(tokens: &[Token], in_tests: bool) -> Vec<UsedPath> {
    let text = |at: usize| tokens.get(at).map_or("", |token| token.text.as_str());
    let mut found = Vec::new();
    let mut modules: Vec<(String, usize)> = Vec::new();
    let mut depth = 0;
    let mut at = 0;
    while at < tokens.len() {
        match text(at) {
            "mod" if text(at + 2) == "{" => {
                depth += 1;
                modules.push((text(at + 1).to_owned(), depth));
                at += 3;
            }
            "{" => {
                depth += 1;
                at += 1;
            }
            "}" => {
                modules.pop_if(|(_, opened)| *opened == depth);
                depth = depth.saturating_sub(1);
                at += 1;
            }
            word if is_word(word) => {
                let in_tests = in_tests || modules.iter().any(|(name, _)| is_test_module(name));
                let mut trees = Vec::new();
                at = expand_path(tokens, at, &[], &mut trees);
                for (parts, line) in trees {
                    found.push(UsedPath { parts, line, in_tests });
                }
            }
            _ => at += 1,
        }
    }
    found
}

/// Expands the path or `use` tree that starts at token `at` into `found`, and returns the index of the next token.
fn expand_path(tokens: &[Token], mut at: usize, before: &[String], found: &mut Vec<(Vec<String>, usize)>) -> usize {
    let text = |at: usize| tokens.get(at).map_or("", |token| token.text.as_str());
    let mut parts = before.to_vec();
    let line = tokens[at].line;
    loop {
        match text(at) {
            "{" => {
                at += 1;
                while at < tokens.len() && text(at) != "}" {
                    at = if is_word(text(at)) || text(at) == "*" {
                        expand_path(tokens, at, &parts, found)
                    } else {
                        at + 1
                    };
                }
                return at + 1;
            }
            word => parts.push(word.to_owned()),
        }
        at += 1;
        let continues = text(at) == "::" && (is_word(text(at + 1)) || text(at + 1) == "*" || text(at + 1) == "{");
        if !continues {
            found.push((parts, line));
            return at;
        }
        at += 1;
    }
}

fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Splits `text` into words and symbols, skipping comments, string and character literals, and the quotes of lifetimes.
fn tokens(text: &str) -> Vec<Token> {
    let chars: Vec<char> = text.chars().collect();
    let at_is = |at: usize, what: char| chars.get(at) == Some(&what);
    let mut found = Vec::new();
    let mut at = 0;
    let mut line = 1;
    while at < chars.len() {
        let start = at;
        match chars[at] {
            '/' if at_is(at + 1, '/') => at += chars[at..].iter().take_while(|c| **c != '\n').count(),
            '/' if at_is(at + 1, '*') => at = end_of_comment(&chars, at),
            '"' => at = end_of_string(&chars, at),
            'r' | 'b' | 'c' if raw_string(&chars, at).is_some() => at = raw_string(&chars, at).unwrap(),
            'b' | 'c' if at_is(at + 1, '"') => at = end_of_string(&chars, at + 1),
            '\'' => at = end_of_character(&chars, at),
            c if c.is_alphanumeric() || c == '_' => {
                at += chars[at..].iter().take_while(|c| c.is_alphanumeric() || **c == '_').count();
                found.push(Token { text: chars[start..at].iter().collect(), line });
            }
            ':' if at_is(at + 1, ':') => {
                at += 2;
                found.push(Token { text: "::".to_owned(), line });
            }
            c => {
                at += 1;
                if !c.is_whitespace() {
                    found.push(Token { text: c.to_string(), line });
                }
            }
        }
        line += chars[start..at.min(chars.len())].iter().filter(|c| **c == '\n').count();
    }
    found
}

fn end_of_comment(chars: &[char], start: usize) -> usize {
    let mut at = start + 2;
    let mut depth = 1;
    while at < chars.len() && depth > 0 {
        match (chars[at], chars.get(at + 1)) {
            ('/', Some('*')) => (at, depth) = (at + 2, depth + 1),
            ('*', Some('/')) => (at, depth) = (at + 2, depth - 1),
            _ => at += 1,
        }
    }
    at
}

fn end_of_string(chars: &[char], start: usize) -> usize {
    let mut at = start + 1;
    while at < chars.len() && chars[at] != '"' {
        at += if chars[at] == '\\' { 2 } else { 1 };
    }
    (at + 1).min(chars.len())
}

/// Returns the end of the raw string (`r"..."`, `br#"..."#`) that starts at `start`, or `None` if there is no raw
/// string.
fn raw_string(chars: &[char], start: usize) -> Option<usize> {
    let r = if chars[start] == 'r' { start } else { start + 1 };
    if chars.get(r) != Some(&'r') {
        return None;
    }
    let hashes = chars[r + 1..].iter().take_while(|c| **c == '#').count();
    let mut at = r + 1 + hashes;
    if chars.get(at) != Some(&'"') {
        return None;
    }
    at += 1;
    while at < chars.len() {
        if chars[at] == '"' && chars[at + 1..].iter().take_while(|c| **c == '#').count() >= hashes {
            return Some(at + 1 + hashes);
        }
        at += 1;
    }
    Some(at)
}

/// Returns the end of the character literal that starts at `start`. For a lifetime, returns the position after the
/// quote.
fn end_of_character(chars: &[char], start: usize) -> usize {
    match (chars.get(start + 1), chars.get(start + 2)) {
        (Some('\\'), _) => {
            let mut at = start + 3;
            while at < chars.len() && chars[at] != '\'' {
                at += 1;
            }
            (at + 1).min(chars.len())
        }
        (Some(_), Some('\'')) => start + 3,
        _ => start + 1,
    }
}
