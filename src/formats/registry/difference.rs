//! A difference between two schemas because of which one cannot read what the other wrote, as a sentence with advice.

use crate::sizes::clipped;

/// The two schemas of a comparison. One of them is new, the other is a registered version.
#[derive(Debug, Clone, Copy)]
pub struct SchemaPair<'a> {
    /// The registered version, as a sentence names it: "version 3".
    pub old: &'a str,
    /// Whether the new schema reads records of the old one (BACKWARD); otherwise the old one reads new records.
    pub new_reads: bool,
}

impl<'a> SchemaPair<'a> {
    /// Returns the name of the schema that reads.
    pub fn reader(self) -> &'a str {
        if self.new_reads { "the new schema" } else { self.old }
    }

    /// Returns the name of the schema that wrote.
    pub fn writer(self) -> &'a str {
        if self.new_reads { self.old } else { "the new schema" }
    }

    /// Returns the advice for the author of the new schema, who can only change that one.
    pub fn advice(self, if_new_reads: &str, if_new_writes: &str) -> String {
        if self.new_reads { if_new_reads } else { if_new_writes }.to_owned()
    }
}

/// A difference because of which records cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The name that Confluent's registry has for this kind of difference.
    pub code: &'static str,
    /// Where it is in the schema that reads, as a JSON pointer or a path of names.
    pub path: String,
    /// What differs, and what would be right.
    pub sentence: String,
}

impl Difference {
    /// Creates a difference from what differs and an advice. Long texts are shortened.
    pub fn new(code: &'static str, path: &str, problem: impl std::fmt::Display, advice: &str) -> Difference {
        let path = if path.is_empty() { "/" } else { path };
        let problem = problem.to_string();
        let dots = if clipped(&problem).len() < problem.len() { "..." } else { "" };
        let sentence = format!("{}{dots}: {}", clipped(&problem), clipped(advice));
        Difference { code, path: clipped(path).to_owned(), sentence }
    }
}
