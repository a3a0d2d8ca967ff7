//! Maps a Kerberos principal to a user name with `sasl.kerberos.principal.to.local.rules`. The first matching rule
//! wins.
//!
//! ```text
//! DEFAULT                                 etl/host@REALM is etl, in the default realm only
//! RULE:[2:$1@$0](.*@REALM)s/@.*///L       the number of components and a format, in which $0 is the realm; a filter;
//!                                         a substitution, with g for all matches; L or U for lower or upper case
//! ```

use regex::{Captures, Regex};

use crate::SecurityConfigError;

const RULE: &str = r"^RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?$";

/// The parts of `name@REALM` or `name/host@REALM`: the realm, then the components.
#[derive(Debug)]
pub(super) struct KerberosPrincipal<'a>(Vec<&'a str>);

impl<'a> KerberosPrincipal<'a> {
    /// Parses a principal. Returns `None` for the anonymous principal, and for forms that Kafka also rejects.
    pub(super) fn parse(text: &'a str) -> Option<KerberosPrincipal<'a>> {
        let (name, realm) = text.split_once('@')?;
        let parts: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
        // Reject backslashes, which could escape a separator.
        let is_plain = parts.iter().all(|part| !part.is_empty() && !part.contains(['@', '/', '\\']));
        (is_plain && parts.len() <= 3 && name != "WELLKNOWN/ANONYMOUS").then_some(KerberosPrincipal(parts))
    }
}

/// A listener's rules for mapping principals to user names.
#[derive(Debug)]
pub(super) struct KerberosPrincipalRules {
    /// The rules in order, where `None` stands for `DEFAULT`.
    rules: Vec<Option<KerberosPrincipalRule>>,
    /// Matches placeholders such as `$1`.
    placeholder_pattern: Regex,
}

/// A rule's `s/pattern/replacement/` part.
#[derive(Debug, Clone)]
struct Substitution {
    pattern: Regex,
    replacement: String,
    /// 0 replaces all matches.
    max_replacements: usize,
}

#[derive(Debug)]
struct KerberosPrincipalRule {
    components: usize,
    format: String,
    filter: Option<Regex>,
    substitution: Option<Substitution>,
    case: Option<char>,
}

impl KerberosPrincipalRules {
    /// Parses the rules.
    pub(super) fn parse(texts: &[String]) -> Result<KerberosPrincipalRules, SecurityConfigError> {
        let compile = |pattern| Regex::new(pattern).map_err(|cause| SecurityConfigError(cause.to_string()));
        let rule_syntax = compile(RULE)?;
        let placeholders = compile(r"\$(\d+)")?;

        let mut rules = Vec::new();
        for text in texts {
            let text = text.trim();
            if text == "DEFAULT" {
                rules.push(None);
                continue;
            }

            let rule = rule_syntax
                .captures(text)
                .and_then(|parts| KerberosPrincipalRule::from_captures(&parts, &placeholders));
            let Some(rule) = rule else {
                return Err(SecurityConfigError(format!(
                    "sasl.kerberos.principal.to.local.rules has {text}: a rule must be DEFAULT, or like \
                     RULE:[2:$1@$0](.*@REALM)s/@.*//, with valid patterns and no $N beyond its number of components"
                )));
            };
            rules.push(Some(rule));
        }
        Ok(KerberosPrincipalRules { rules, placeholder_pattern: placeholders })
    }

    /// Maps a principal to a user name. Returns `None` if no rule matches, or if the result is not a simple name.
    pub(super) fn apply(
        &self,
        KerberosPrincipal(parts): &KerberosPrincipal<'_>,
        default_realm: Option<&str>,
    ) -> Option<String> {
        let user = self.rules.iter().find_map(|rule| match (rule, parts.as_slice()) {
            (Some(rule), _) => rule.apply(parts, &self.placeholder_pattern),
            (None, [realm, name, ..]) if Some(*realm) == default_realm => Some((*name).to_owned()),
            (None, _) => None,
        });
        user.filter(|user| !user.is_empty() && !user.contains(['/', '@']))
    }
}

/// Converts a Java replacement string to the syntax of the `regex` crate. Resolves backslash escapes, and rewrites `$1`
/// as `${1}` so that `$1_` is not read as a group name.
fn convert_java_replacement(replacement: &str) -> Option<String> {
    let converted =
        Regex::new(r"\\(.)|\$(\d+)").ok()?.replace_all(replacement, |found: &Captures<'_>| match found.get(1) {
            Some(escaped) => escaped.as_str().replace('$', "$$"),
            None => format!("${{{}}}", &found[2]),
        });
    Some(converted.into_owned())
}

impl KerberosPrincipalRule {
    /// Builds a rule from the groups of `RULE:[components:format](filter)s/pattern/replacement/g/case`, in that order.
    /// `placeholders` matches the `$N` placeholders. Returns `None` if the rule is invalid.
    fn from_captures(parts: &Captures<'_>, placeholders: &Regex) -> Option<KerberosPrincipalRule> {
        let part = |index| parts.get(index).map(|found| found.as_str());
        let components: usize = part(1)?.parse().ok()?;
        let format = part(2)?;
        if !placeholders
            .captures_iter(format)
            .all(|found| found[1].parse().is_ok_and(|index: usize| index <= components))
        {
            return None;
        }

        let filter = part(3).map(|filter| Regex::new(&format!("^(?:{filter})$"))).transpose().ok()?;
        let substitution = match part(4).zip(part(5)) {
            Some((pattern, replacement)) => {
                // The `g` flag replaces all matches, which the `regex` crate expresses as a limit of 0.
                let max_replacements = usize::from(part(6).is_none());
                Some(Substitution {
                    pattern: Regex::new(pattern).ok()?,
                    replacement: convert_java_replacement(replacement)?,
                    max_replacements,
                })
            }
            None => None,
        };

        let case = part(7).and_then(|case| case.chars().next());
        Some(KerberosPrincipalRule { components, format: format.to_owned(), filter, substitution, case })
    }

    /// Returns the user name if the rule matches. `parts` is the realm (`$0`), followed by the principal's components.
    fn apply(&self, parts: &[&str], placeholders: &Regex) -> Option<String> {
        if parts.len() - 1 != self.components {
            return None;
        }

        let part = |found: &Captures<'_>| found[1].parse().ok().and_then(|index: usize| parts.get(index).copied());
        let name =
            placeholders.replace_all(&self.format, |found: &Captures<'_>| part(found).unwrap_or_default().to_owned());
        if self.filter.as_ref().is_some_and(|filter| !filter.is_match(&name)) {
            return None;
        }

        let user = match &self.substitution {
            Some(Substitution { pattern, replacement, max_replacements }) => {
                pattern.replacen(&name, *max_replacements, replacement.as_str()).into_owned()
            }
            None => name.into_owned(),
        };
        Some(match self.case {
            Some('L') => user.to_lowercase(),
            Some(_) => user.to_uppercase(),
            None => user,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(rules: &str, principal: &str) -> Option<String> {
        let rules: Vec<String> = rules.split(',').map(str::to_owned).collect();
        KerberosPrincipalRules::parse(&rules).unwrap().apply(&KerberosPrincipal::parse(principal)?, Some("HOME"))
    }

    #[test]
    fn first_matching_rule_determines_the_user() {
        for (rules, principal, expected) in [
            ("DEFAULT", "alice@HOME", Some("alice")),
            ("DEFAULT", "etl/host@HOME", Some("etl")),
            ("DEFAULT", "alice@AWAY", None),
            ("RULE:[2:$1@$0](.*@AWAY)s/@.*///L,DEFAULT", "ETL/host@AWAY", Some("etl")),
            ("RULE:[2:$1@$0](.*@AWAY)s/@.*///L,DEFAULT", "ETL/host@HOME", Some("ETL")),
            ("RULE:[2:$1@$0](.*@AWAY)s/@.*///L", "ETL@AWAY", None),
            ("RULE:[1:$1@$0](.*@AWAY)s/@.*//", "eve@AWAY.EXAMPLE", None),
            ("RULE:[2:$1_$2]/U", "etl/host@AWAY", Some("ETL_HOST")),
            ("RULE:[1:$1]s/a/o/", "banana@AWAY", Some("bonana")),
            ("RULE:[1:$1]s/a/o/g", "banana@AWAY", Some("bonono")),
            ("RULE:[1:$1](app-.*)s/app-(.*)/$1_app/", "app-x@AWAY", Some("x_app")),
            (r"RULE:[1:$1]s/o/\.\$1/", "bob@AWAY", Some("b.$1b")),
            // A result that is not a simple name is rejected, without trying later rules.
            ("RULE:[1:$1@$0],DEFAULT", "alice@HOME", None),
        ] {
            assert_eq!(user(rules, principal).as_deref(), expected, "{rules} {principal}");
        }
    }

    #[test]
    fn anonymous_and_ambiguous_principals_have_no_user() {
        for principal in ["WELLKNOWN/ANONYMOUS@HOME", "a/b/c@HOME", "a\\/b@HOME", "a\\@HOME@HOME", "alice", "@HOME"] {
            assert_eq!(user("DEFAULT", principal), None, "{principal}");
        }
    }

    #[test]
    fn parse_error_names_the_invalid_rule() {
        for rule in ["default", "RULE:[x:$1]", "RULE:[1:$2]", "RULE:[1:$1]([)", "RULE:[1:$1]s/a/b/X"] {
            let error = KerberosPrincipalRules::parse(&[rule.to_owned()]).unwrap_err();
            assert!(error.0.contains(&format!("has {rule}: a rule must be")), "{error}");
        }
    }
}
