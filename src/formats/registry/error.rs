//! The errors of parsing schemas and records, and of validating values.

/// A schema or a JSON document cannot be parsed, or is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaParseError(pub String);

impl From<String> for SchemaParseError {
    fn from(message: String) -> SchemaParseError {
        SchemaParseError(message)
    }
}

impl From<SchemaParseError> for String {
    fn from(error: SchemaParseError) -> String {
        error.0
    }
}

/// A value does not satisfy its JSON Schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaViolation(pub String);

impl From<SchemaViolation> for String {
    fn from(error: SchemaViolation) -> String {
        error.0
    }
}

/// A record of `_schemas` cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRegistryRecord(pub String);

impl From<String> for InvalidRegistryRecord {
    fn from(message: String) -> InvalidRegistryRecord {
        InvalidRegistryRecord(message)
    }
}

/// Lets tests search the message.
#[cfg(test)]
impl std::ops::Deref for SchemaParseError {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}
