//! Formats the lines of a dump as named values, in the style of Kafka's DumpLogSegments or as JSON.

use super::super::Failure;
use super::super::output::Output;

/// The prefix of a text line that starts directly with its first field.
pub(super) const NO_PREFIX: &str = "";

/// The value of a field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Value<'a> {
    /// A number.
    Int(i64),
    /// A boolean.
    Bool(bool),
    /// A string.
    Word(&'a str),
    /// Bytes that are usually text; invalid UTF-8 is shown as U+FFFD.
    Bytes(&'a [u8]),
    /// Several byte strings.
    List(&'a [&'a [u8]]),
    /// An optional number, in Java's format.
    Optional(Option<i64>),
}

/// Writes lines of named values. Writes nothing if `silent` is set.
pub(super) struct Fields<'o> {
    output: &'o mut Output,
    is_json: bool,
    is_silent: bool,
    /// Whether the current line already contains a value.
    has_fields: bool,
}

impl<'o> Fields<'o> {
    /// Creates a writer to `output`, in text or JSON; with `silent` it writes nothing.
    pub(super) fn new(output: &'o mut Output, is_json: bool, silent: bool) -> Fields<'o> {
        Fields { output, is_json, is_silent: silent, has_fields: false }
    }

    /// Returns whether the lines are JSON.
    pub(super) fn is_json(&self) -> bool {
        self.is_json
    }

    /// Starts a line. JSON output begins with a `kind` field, and text output with the prefix `mark`.
    pub(super) fn begin(&mut self, kind: &str, mark: &str) -> Result<(), Failure> {
        self.has_fields = false;
        match (self.is_silent, self.is_json) {
            (true, _) => Ok(()),
            (false, true) => {
                self.has_fields = true;
                write!(self.output, "{{\"kind\":\"{kind}\"")
            }
            (false, false) => self.output.bytes(mark.as_bytes()),
        }
    }

    /// Adds a value.
    pub(super) fn add(&mut self, name: &str, value: Value<'_>) -> Result<(), Failure> {
        match (self.is_silent, self.is_json) {
            (true, _) => Ok(()),
            (false, true) => self.add_json(name, value),
            (false, false) => self.add_text(name, value),
        }
    }

    /// Ends the line.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        match (self.is_silent, self.is_json) {
            (true, _) => Ok(()),
            (false, true) => self.output.bytes(b"}\n"),
            (false, false) => self.output.bytes(b"\n"),
        }
    }

    fn add_text(&mut self, name: &str, value: Value<'_>) -> Result<(), Failure> {
        let gap = if std::mem::replace(&mut self.has_fields, true) { " " } else { "" };
        write!(self.output, "{gap}{name}: ")?;
        match value {
            Value::Int(number) => write!(self.output, "{number}"),
            Value::Bool(flag) => write!(self.output, "{flag}"),
            Value::Word(word) => write!(self.output, "{word}"),
            Value::Bytes(bytes) => self.output.bytes(String::from_utf8_lossy(bytes).as_bytes()),
            Value::List(items) => {
                let texts: Vec<_> = items.iter().map(|item| String::from_utf8_lossy(item)).collect();
                write!(self.output, "[{}]", texts.join(","))
            }
            Value::Optional(None) => write!(self.output, "OptionalLong.empty"),
            Value::Optional(Some(number)) => write!(self.output, "OptionalLong[{number}]"),
        }
    }

    fn add_json(&mut self, name: &str, value: Value<'_>) -> Result<(), Failure> {
        let value = match value {
            Value::Int(number) => number.into(),
            Value::Bool(flag) => flag.into(),
            Value::Word(word) => word.into(),
            Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into(),
            Value::List(items) => items.iter().map(|item| String::from_utf8_lossy(item)).collect(),
            Value::Optional(number) => serde_json::Value::from(number),
        };
        let comma = if std::mem::replace(&mut self.has_fields, true) { "," } else { "" };
        write!(self.output, "{comma}\"{name}\":{value}")
    }
}
