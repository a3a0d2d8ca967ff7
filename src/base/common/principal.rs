//! The principal: the authenticated identity of the connection that sent a request.

use std::fmt;
use std::str::FromStr;

/// An authenticated identity, such as `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Principal {
    /// The type; `User` for all principals that Kafka's own login methods create.
    pub kind: String,
    /// The name.
    pub name: String,
}

impl Principal {
    /// The principal type for users.
    pub const USER: &'static str = "User";

    /// Returns the user with this name.
    pub fn user(name: impl Into<String>) -> Principal {
        Principal { kind: Principal::USER.to_owned(), name: name.into() }
    }

    /// Returns the principal of connections without authentication.
    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }
}

impl Default for Principal {
    fn default() -> Principal {
        Principal::anonymous()
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// The error for a string that is not a valid principal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a principal: it must be a type, a colon and a name, such as User:alice")]
pub struct InvalidPrincipal(String);

impl FromStr for Principal {
    type Err = InvalidPrincipal;

    /// Parses a string such as `User:alice`. The name may contain colons.
    fn from_str(text: &str) -> Result<Principal, InvalidPrincipal> {
        match text.split_once(':') {
            Some((kind, name)) if !kind.is_empty() => Ok(Principal { kind: kind.to_owned(), name: name.to_owned() }),
            _ => Err(InvalidPrincipal(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principal_round_trips_through_string() {
        let subject: Principal = "User:CN=app,OU=a:b".parse().unwrap();
        assert_eq!((subject.kind.as_str(), subject.name.as_str()), ("User", "CN=app,OU=a:b"));
        assert_eq!(subject.to_string(), "User:CN=app,OU=a:b");
        assert_eq!(Principal::default().to_string(), "User:ANONYMOUS");
        assert!("alice".parse::<Principal>().unwrap_err().to_string().contains("such as User:alice"));
        assert!(":alice".parse::<Principal>().is_err());
    }
}
