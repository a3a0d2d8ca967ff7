//! Parses `sasl.jaas.config`, which holds one Java login module and its options. A JAAS file groups such modules into
//! named sections.
//!
//! ```text
//! org.apache.kafka.common.security.plain.PlainLoginModule required username="app" password="..." ;
//! ```

use std::iter::Peekable;
use std::str::Chars;

use super::Secret;

/// An invalid JAAS configuration. The message never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JaasSyntaxError(pub String);

/// A login module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JaasLoginModule {
    /// The login module's Java class name.
    pub class: String,
    options: Vec<(String, Secret)>,
}

impl JaasLoginModule {
    /// Returns the value of an option.
    pub fn option(&self, name: &str) -> Option<&Secret> {
        self.options.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the options whose names start with `prefix`, with the prefix stripped.
    pub fn options<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Secret)> {
        self.options.iter().filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
    }
}

/// Parses one login module. Error messages never include option values.
///
/// # Errors
/// A description of the problem, for the caller to append to the name of the config key.
pub fn parse(text: &str) -> Result<JaasLoginModule, JaasSyntaxError> {
    let mut words = words(text).map_err(JaasSyntaxError)?.into_iter();
    let syntax_error = || JaasSyntaxError("it must be CLASS required key=\"value\" ... ;".to_owned());

    let class = words.next().ok_or_else(syntax_error)?;
    let flag = words.next().ok_or_else(syntax_error)?.to_ascii_lowercase();
    if !["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()) {
        return Err(syntax_error());
    }

    let mut options = Vec::new();
    loop {
        let name = words.next().ok_or_else(|| JaasSyntaxError("it must end with a semicolon".to_owned()))?;
        if name == ";" {
            break;
        }

        let equals = words.next();
        let value = words.next();
        match (equals.as_deref(), value) {
            (Some("="), Some(value)) if value != ";" => options.push((name, Secret::new(value))),
            _ => return Err(JaasSyntaxError(format!("its option {name} must be {name}=\"value\""))),
        }
    }

    if words.next().is_some() {
        return Err(JaasSyntaxError("it must have one login module".to_owned()));
    }
    Ok(JaasLoginModule { class, options })
}

/// Applies `map` to the values of the options in `names`. The text is unchanged if it is invalid, or no value changes.
///
/// # Errors
/// The first error of `map`.
pub fn map_options<E>(text: &str, names: &[&str], map: impl Fn(&str) -> Result<String, E>) -> Result<String, E> {
    let (Ok(module), Ok(words)) = (parse(text), words(text)) else { return Ok(text.to_owned()) };

    // A valid module begins with its class and its flag.
    let mut parts = words[..2].to_vec();
    let mut has_changed = false;
    for (name, old) in module.options("") {
        let new = if names.contains(&name) { map(old.reveal())? } else { old.reveal().to_owned() };
        has_changed |= new != old.reveal();
        parts.push(format!("{name}=\"{}\"", new.replace('\\', "\\\\").replace('"', "\\\"")));
    }
    Ok(if has_changed { parts.join(" ") + ";" } else { text.to_owned() })
}

/// A login module in a JAAS file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JaasFileEntry {
    /// The name of the enclosing section, such as `KafkaServer`.
    pub section: String,
    /// The module's text, in the format of `sasl.jaas.config`.
    pub text: String,
}

/// Returns the login modules in a JAAS file.
pub fn modules(file: &str) -> Vec<JaasFileEntry> {
    let mut modules = Vec::new();
    let mut section = None;
    let mut text = String::new();
    let mut chars = file.chars().peekable();

    while let Some(next) = chars.next() {
        match next {
            '/' if chars.next_if_eq(&'/').is_some() => skip_line_comment(&mut chars),
            '/' if chars.next_if_eq(&'*').is_some() => skip_block_comment(&mut chars),
            quote @ ('"' | '\'') => copy_quoted(&mut chars, quote, &mut text),
            '{' => section = Some(std::mem::take(&mut text).trim().to_owned()),
            '}' => section = None,
            ';' => {
                let module = format!("{};", std::mem::take(&mut text).trim());
                modules.extend(section.clone().map(|section| JaasFileEntry { section, text: module }));
            }
            other => text.push(other),
        }
    }

    modules
}

/// Advances to the end of the line.
fn skip_line_comment(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|next| *next != '\n').is_some() {}
}

/// Advances past the next `*/`.
fn skip_block_comment(chars: &mut Peekable<Chars<'_>>) {
    while let Some(next) = chars.next() {
        if next == '*' && chars.next_if_eq(&'/').is_some() {
            return;
        }
    }
}

/// Copies a string whose opening `quote` was just read into `text`, including its quotes and escapes.
fn copy_quoted(chars: &mut Peekable<Chars<'_>>, quote: char, text: &mut String) {
    text.push(quote);
    while let Some(next) = chars.next() {
        text.push(next);
        if next == quote {
            return;
        }
        if next == '\\' {
            text.extend(chars.next());
        }
    }
}

/// Tokenizes `text`. Whitespace separates tokens, `=` and `;` are tokens of their own, and a quoted string is one
/// token.
fn words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut chars = text.chars().peekable();

    while let Some(first) = chars.next() {
        match first {
            blank if blank.is_whitespace() => {}
            '=' | ';' => words.push(first.to_string()),
            quote @ ('"' | '\'') => {
                let mut word = String::new();
                loop {
                    match chars.next().ok_or("a quoted value is not terminated")? {
                        end if end == quote => break,
                        '\\' => word.extend(chars.next()),
                        other => word.push(other),
                    }
                }
                words.push(word);
            }
            first => {
                let mut word = String::from(first);
                while let Some(next) = chars.next_if(|next| !next.is_whitespace() && !matches!(next, '=' | ';')) {
                    word.push(next);
                }
                words.push(word);
            }
        }
    }

    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_returns_class_and_options() {
        let text = "a.b.PlainLoginModule required\n  username=\"app\" password=\"a \\\"b\\\";=c\" user_x='y';";
        let module = parse(text).unwrap();
        assert_eq!(module.class, "a.b.PlainLoginModule");
        assert_eq!(module.option("password").unwrap().reveal(), "a \"b\";=c");
        assert_eq!(module.options("user_").map(|(name, _)| name).collect::<Vec<_>>(), ["x"]);
    }

    #[test]
    fn modules_splits_file_into_sections_and_skips_comments() {
        let file =
            "// a; b\nOne {\n A required url=\"http://x;}\\\"\"; /* c; */ B optional;\n};\nx.Two { C required; };";
        let expected =
            [("One", "A required url=\"http://x;}\\\"\";"), ("One", "B optional;"), ("x.Two", "C required;")];
        assert_eq!(
            modules(file),
            expected.map(|(section, text)| JaasFileEntry { section: section.to_owned(), text: text.to_owned() })
        );
    }

    #[test]
    fn parse_errors_show_expected_syntax_and_hide_values() {
        for (text, expected) in [
            ("", "it must be CLASS"),
            ("A maybe;", "it must be CLASS"),
            ("A required x=\"hush\"", "end with a semicolon"),
            ("A required x \"hush\";", "its option x must be"),
            ("A required x=\"hush", "not terminated"),
            ("A required; B required;", "one login module"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
