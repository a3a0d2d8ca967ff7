//! Maps a client certificate to a user name by applying `ssl.principal.mapping.rules` to its RFC 2253 subject.
//!
//! ```text
//! CN=app,OU=x,O=y                                 the most specific part first, commas without blanks
//! RULE:^CN=(.*?),.*$/$1/L,DEFAULT                 pattern, replacement, and L or U for lower or upper case
//! ```

use std::fmt::Write;

use regex::Regex;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::SecurityConfigError;

/// The attribute types that RFC 2253 names. Other types are written as dotted object identifiers.
const NAMES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.6", "C"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// Returns the subject of a certificate as Java prints it.
pub fn subject(der: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;

    let mut text = String::new();
    let parts: Vec<_> = certificate.subject().iter_rdn().collect();
    // RFC 2253 lists the parts in reverse order, and writes unknown attributes as an OID with hex-encoded DER.
    for part in parts.iter().rev() {
        if !text.is_empty() {
            text.push(',');
        }
        for (index, attribute) in part.iter().enumerate() {
            if index > 0 {
                text.push('+');
            }

            let id = attribute.attr_type().to_id_string();
            match (NAMES.iter().find(|(known, _)| *known == id), attribute.as_str()) {
                (Some((_, name)), Ok(value)) => text.push_str(&format!("{name}={}", escaped(value))),
                _ => {
                    // Writing to a String cannot fail.
                    let _ = write!(text, "{id}=#");
                    let value = attribute.attr_value();
                    let mut header = vec![u8::try_from(value.header.tag().0).unwrap_or(0)];
                    header.push(u8::try_from(value.data.len()).unwrap_or(0));
                    text.push_str(&hex::encode([&header[..], value.data].concat()));
                }
            }
        }
    }
    Some(text)
}

fn escaped(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    let last = value.chars().count().saturating_sub(1);
    for (index, c) in value.chars().enumerate() {
        let is_special = matches!(c, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
            || (index == 0 && matches!(c, '#' | ' '))
            || (index == last && c == ' ');
        if is_special {
            text.push('\\');
        }
        text.push(c);
    }
    text
}

/// The rules of `ssl.principal.mapping.rules`.
#[derive(Debug, Clone)]
pub struct SslPrincipalMapper(Vec<SslPrincipalMappingRule>);

#[derive(Debug, Clone)]
enum SslPrincipalMappingRule {
    Default,
    Replace { pattern: Regex, replacement: String, case: Option<char> },
}

impl SslPrincipalMapper {
    /// Parses the rules.
    ///
    /// # Errors
    /// An error whose message quotes the invalid rule.
    pub fn parse(text: &str) -> Result<SslPrincipalMapper, SecurityConfigError> {
        let mut rules = Vec::new();
        let group_reference = Regex::new(r"\$(\d+)").map_err(|cause| SecurityConfigError(cause.to_string()))?;

        let mut rest = text.trim();
        while !rest.is_empty() {
            let syntax_error = || {
                let form = "DEFAULT, or RULE:pattern/replacement/ with L or U at its end";
                SecurityConfigError(format!("ssl.principal.mapping.rules has {rest}: a rule must be {form}"))
            };

            let after = if let Some(after) = rest.strip_prefix("DEFAULT") {
                rules.push(SslPrincipalMappingRule::Default);
                after
            } else {
                let (pattern, after) = rest.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(syntax_error)?;
                let (replacement, after) = split_at_slash(after).ok_or_else(syntax_error)?;
                let case = after.chars().next().filter(|case| matches!(case, 'L' | 'U'));
                // Rewrite Java's `$1` as `${1}`, because the `regex` crate would read `$1_` as a group name.
                let replacement = group_reference.replace_all(&replacement, "$${$1}").into_owned();
                let pattern = Regex::new(&format!("^(?:{pattern})$")).map_err(|_| syntax_error())?;
                rules.push(SslPrincipalMappingRule::Replace { pattern, replacement, case });
                after.strip_prefix(['L', 'U']).unwrap_or(after)
            };

            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(syntax_error()),
            };
        }
        Ok(SslPrincipalMapper(rules))
    }

    /// Returns the user for a subject; `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            SslPrincipalMappingRule::Default => Some(subject.to_owned()),
            SslPrincipalMappingRule::Replace { pattern, replacement, case } => {
                let user = pattern.is_match(subject).then(|| pattern.replace(subject, replacement).into_owned())?;
                Some(match case {
                    Some('L') => user.to_lowercase(),
                    Some(_) => user.to_uppercase(),
                    None => user,
                })
            }
        })
    }
}

/// Splits `text` at the first unescaped slash.
fn split_at_slash(text: &str) -> Option<(String, &str)> {
    let mut escaped = false;
    for (index, c) in text.char_indices() {
        match c {
            '/' if !escaped => return Some((text[..index].replace("\\/", "/"), &text[index + 1..])),
            _ => escaped = c == '\\' && !escaped,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapping_rules_transform_subjects_like_kafka() {
        let apply = |rules: &str, subject: &str| SslPrincipalMapper::parse(rules).unwrap().apply(subject);
        let subject = "CN=Duke,OU=ServiceUsers,O=Org,C=US";
        assert_eq!(apply("DEFAULT", subject).as_deref(), Some(subject));
        assert_eq!(apply("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/", subject).as_deref(), Some("Duke"));
        let second = "RULE:^CN=(.*?),OU=Other.*$/$1/, RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L";
        assert_eq!(apply(second, subject).as_deref(), Some("duke@serviceusers"));
        assert_eq!(apply("RULE:^CN=x$/y/", subject), None);
        for wrong in ["RULE:x", "RULE:(/x/", "RULES", "DEFAULT DEFAULT"] {
            assert!(SslPrincipalMapper::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn special_characters_are_escaped() {
        assert_eq!(escaped("a, b+c "), "a\\, b\\+c\\ ");
    }
}
