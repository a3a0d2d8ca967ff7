//! Subject names: `orders-value` in the default context, or `:.context:orders-value` in any other.

use std::fmt;

/// The context of subjects that do not specify one.
pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// The context whose config and mode apply to all others.
pub(crate) const GLOBAL_CONTEXT: &str = ".__GLOBAL";

/// A subject and its context. An empty name stands for the whole context.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    /// The context name, which starts with a dot.
    pub context: String,
    /// The subject name within the context.
    pub name: String,
}

impl Subject {
    /// Parses a subject name. An unqualified name belongs to `context`.
    pub fn parse(text: &str, context: &str) -> Subject {
        let qualified = text.strip_prefix(':').and_then(|rest| rest.split_once(':'));
        match qualified.filter(|(context, _)| context.starts_with('.')) {
            Some((context, name)) => Subject { context: context.to_owned(), name: name.to_owned() },
            None => Subject { context: context.to_owned(), name: text.to_owned() },
        }
    }

    /// Returns the subject that stands for a whole context.
    pub fn all_of(context: &str) -> Subject {
        Subject { context: context.to_owned(), name: String::new() }
    }

    /// Returns whether this subject stands for a whole context.
    pub fn is_context(&self) -> bool {
        self.name.is_empty()
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.context.as_str() {
            DEFAULT_CONTEXT => f.write_str(&self.name),
            context => write!(f, ":{context}:{}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_handles_context_prefix() {
        let parts = |text: &str| {
            let subject = Subject::parse(text, ".own");
            (subject.context.clone(), subject.name.clone(), subject.to_string())
        };
        let own = |context: &str, name: &str, text: &str| (context.to_owned(), name.to_owned(), text.to_owned());
        assert_eq!(parts("s"), own(".own", "s", ":.own:s"));
        assert_eq!(parts(":.:s"), own(".", "s", "s"));
        assert_eq!(parts(":.a:b:c"), own(".a", "b:c", ":.a:b:c"));
        assert_eq!(parts(":x:y"), own(".own", ":x:y", ":.own::x:y"));
        assert_eq!(parts(":.a:"), own(".a", "", ":.a:"));
    }
}
