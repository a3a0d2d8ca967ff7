//! Describes an incompatibility between a reader and a writer schema, with a suggested fix.

use crate::sizes::clipped;

/// The roles in a comparison between a new schema and a registered version.
#[derive(Debug, Clone, Copy)]
pub struct SchemaPair<'a> {
    /// How messages refer to the registered version, such as "version 3".
    pub old_label: &'a str,
    /// Whether the new schema is the reader (BACKWARD). Otherwise the registered version is the reader (FORWARD).
    pub is_new_reader: bool,
}

impl<'a> SchemaPair<'a> {
    /// Returns how messages refer to the reader schema.
    pub fn reader(self) -> &'a str {
        if self.is_new_reader { "the new schema" } else { self.old_label }
    }

    /// Returns how messages refer to the writer schema.
    pub fn writer(self) -> &'a str {
        if self.is_new_reader { self.old_label } else { "the new schema" }
    }

    /// Selects the advice that applies to the new schema, which is the only one its author can change.
    pub fn advice(self, if_new_reads: &str, if_new_writes: &str) -> String {
        if self.is_new_reader { if_new_reads } else { if_new_writes }.to_owned()
    }
}

/// An incompatibility that prevents records from being read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Confluent Schema Registry's name for this kind of incompatibility.
    pub code: &'static str,
    /// The location in the reader schema, as a JSON pointer or a path of names.
    pub path: String,
    /// A message that describes the problem and how to fix it.
    pub message: String,
}

impl Difference {
    /// Creates a difference from a problem and a suggested fix, truncating long strings.
    pub fn new(code: &'static str, path: &str, problem: impl std::fmt::Display, advice: &str) -> Difference {
        let path = if path.is_empty() { "/" } else { path };
        let problem = problem.to_string();
        let dots = if clipped(&problem).len() < problem.len() { "..." } else { "" };
        let message = format!("{}{dots}: {}", clipped(&problem), clipped(advice));
        Difference { code, path: clipped(path).to_owned(), message }
    }
}
