//! Registry API errors. The codes and messages match Confluent's, because clients compare both.

use serde_json::{Value, json};

/// The reason a request was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryApiError {
    /// The code, whose first three digits are the HTTP status.
    pub code: u32,
    /// The error message.
    pub message: String,
}

impl RegistryApiError {
    /// Creates an error.
    pub fn new(code: u32, message: impl Into<String>) -> RegistryApiError {
        RegistryApiError { code, message: message.into() }
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> u16 {
        let status = if self.code < 1000 { self.code } else { self.code / 100 };
        u16::try_from(status).unwrap_or(500)
    }

    /// Returns the response body.
    pub fn body(&self) -> Value {
        json!({"error_code": self.code, "message": self.message})
    }

    pub(super) fn no_subject(subject: impl std::fmt::Display) -> RegistryApiError {
        RegistryApiError::new(40401, format!("Subject '{subject}' not found."))
    }

    pub(super) fn no_version(version: impl std::fmt::Display) -> RegistryApiError {
        RegistryApiError::new(40402, format!("Version {version} not found."))
    }

    pub(super) fn no_schema(id: impl std::fmt::Display) -> RegistryApiError {
        RegistryApiError::new(40403, format!("Schema {id} not found"))
    }

    pub(super) fn forbidden_by_mode(message: impl Into<String>) -> RegistryApiError {
        RegistryApiError::new(42205, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_status_is_prefix_of_error_code() {
        for (code, status) in [(40401, 404), (404, 404), (42201, 422), (50002, 500)] {
            assert_eq!(RegistryApiError::new(code, "").status(), status);
        }
    }
}
