//! Splits the text of a `.proto` file into tokens.

/// A token with its line number and surrounding comments.
#[derive(Debug, Clone, PartialEq)]
pub struct Token {
    /// The token's kind and value.
    pub kind: TokenKind,
    /// The 1-based line number.
    pub line: usize,
    /// The leading comment, which ends on the previous line or on the token's own line.
    pub doc: String,
    /// The trailing comment on the same line.
    pub trailing_comment: String,
}

/// The kinds of tokens.
#[derive(Debug, Clone, PartialEq)]
pub enum TokenKind {
    /// An identifier or keyword, which may contain dots.
    Word(String),
    /// A number in its source form.
    Number(String),
    /// A string literal, unquoted and unescaped.
    Text(Vec<u8>),
    /// Any other character.
    Sign(char),
}

/// Splits source text into tokens.
///
/// # Errors
/// Returns a message that includes the line number.
pub(crate) fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut lexer = Lexer { rest: text.trim_start_matches('\u{feff}'), line: 1 };
    let mut tokens: Vec<Token> = Vec::new();
    let mut doc = Comment::default();
    loop {
        lexer.skip_blanks(&mut doc);
        let line = lexer.line;
        let Some(first) = lexer.rest.chars().next() else { return Ok(tokens) };

        let kind = match first {
            '/' if lexer.rest.starts_with("//") || lexer.rest.starts_with("/*") => {
                match tokens.last_mut().filter(|last| last.line == line) {
                    Some(last) => {
                        let mut trailing = Comment::default();
                        lexer.comment(&mut trailing)?;
                        last.trailing_comment = trailing.text;
                    }
                    None => lexer.comment(&mut doc)?,
                }
                continue;
            }
            '"' | '\'' => TokenKind::Text(lexer.text(first)?),
            c if c.is_ascii_alphabetic() || c == '_' => {
                TokenKind::Word(lexer.take(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.')))
            }
            c if c.is_ascii_digit() => TokenKind::Number(lexer.number()),
            '.' if lexer.rest[1..].starts_with(|c: char| c.is_ascii_digit()) => TokenKind::Number(lexer.number()),
            '.' if lexer.rest[1..].starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') => {
                TokenKind::Word(lexer.take(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.')))
            }
            c => {
                lexer.rest = &lexer.rest[c.len_utf8()..];
                TokenKind::Sign(c)
            }
        };

        // A comment documents a token only if no blank line separates them.
        let doc = std::mem::take(&mut doc);
        let doc = if doc.last_line + 1 >= line { doc.text } else { String::new() };
        tokens.push(Token { kind, line, doc, trailing_comment: String::new() });
    }
}

#[derive(Default)]
struct Comment {
    text: String,
    last_line: usize,
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
}

impl Lexer<'_> {
    fn skip_blanks(&mut self, doc: &mut Comment) {
        let rest = self.rest.trim_start();
        let lines = self.rest[..self.rest.len() - rest.len()].matches('\n').count();
        if lines > 1 {
            // An empty line separates a comment from what follows.
            *doc = Comment::default();
        }
        self.line += lines;
        self.rest = rest;
    }

    /// Consumes a line or block comment, and appends its text to `doc` without the delimiters.
    fn comment(&mut self, doc: &mut Comment) -> Result<(), String> {
        let (text, end) = match self.rest.strip_prefix("//") {
            Some(rest) => {
                let end = rest.find('\n').unwrap_or(rest.len());
                (rest[..end].strip_prefix(' ').unwrap_or(&rest[..end]).trim_end().to_owned(), end + 2)
            }
            None => {
                let end = self.rest[2..].find("*/").map(|at| at + 2);
                let end = end.ok_or_else(|| format!("line {}: a comment is not terminated", self.line))?;
                let lines = self.rest[2..end].trim_matches('*').lines();
                let lines = lines.map(|line| line.trim().trim_start_matches('*').trim());
                (lines.collect::<Vec<_>>().join("\n").trim().to_owned(), end + 2)
            }
        };

        self.line += self.rest[..end].matches('\n').count();
        self.rest = &self.rest[end..];

        if !doc.text.is_empty() {
            doc.text.push('\n');
        }
        doc.text.push_str(&text);
        doc.last_line = self.line;
        Ok(())
    }

    fn take(&mut self, belongs: impl Fn(char) -> bool) -> String {
        let end = self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len());
        let taken = self.rest[..end].to_owned();
        self.rest = &self.rest[end..];
        taken
    }

    fn number(&mut self) -> String {
        let is_hex = self.rest.starts_with("0x") || self.rest.starts_with("0X");
        let mut number = self.take(|c| c.is_ascii_alphanumeric() || c == '.');
        if !is_hex && number.ends_with(['e', 'E']) && self.rest.starts_with(['+', '-']) {
            number.push_str(&self.rest[..1]);
            self.rest = &self.rest[1..];
            number.push_str(&self.take(|c| c.is_ascii_alphanumeric()));
        }
        number
    }

    /// Consumes a string literal that is delimited by `quote`, and returns its unescaped bytes.
    fn text(&mut self, quote: char) -> Result<Vec<u8>, String> {
        let unterminated = || format!("line {}: a string has no closing quote", self.line);
        let bytes = self.rest.as_bytes();
        let mut text = Vec::new();
        let mut position = 1;

        loop {
            match *bytes.get(position).ok_or_else(unterminated)? {
                b'\n' => return Err(unterminated()),
                byte if byte == quote as u8 => break,
                b'\\' => position += escape(&bytes[position + 1..], &mut text).ok_or_else(unterminated)? + 1,
                byte => {
                    text.push(byte);
                    position += 1;
                }
            }
        }

        self.rest = &self.rest[position + 1..];
        Ok(text)
    }
}

/// Decodes an escape sequence into `text`, and returns its length in bytes, excluding the backslash.
fn escape(rest: &[u8], text: &mut Vec<u8>) -> Option<usize> {
    // Returns the number that starts at `from`, and the position after it.
    let digits = |from: usize, max_digits: usize, radix: u32| {
        let digits = rest[from..].iter().take(max_digits).take_while(|byte| char::from(**byte).is_digit(radix));
        let count = digits.count();
        let number = std::str::from_utf8(&rest[from..from + count]).ok()?;
        Some((u32::from_str_radix(number, radix).ok()?, from + count))
    };

    let (code, consumed) = match *rest.first()? {
        b'n' => (u32::from(b'\n'), 1),
        b't' => (u32::from(b'\t'), 1),
        b'r' => (u32::from(b'\r'), 1),
        b'a' => (7, 1),
        b'b' => (8, 1),
        b'f' => (12, 1),
        b'v' => (11, 1),
        b'x' | b'X' => digits(1, 2, 16)?,
        b'0'..=b'7' => digits(0, 3, 8)?,
        mark @ (b'u' | b'U') => {
            let (code, consumed) = digits(1, if mark == b'u' { 4 } else { 8 }, 16)?;
            text.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(consumed);
        }
        other => (u32::from(other), 1),
    };

    text.push(code as u8);
    Some(consumed)
}
