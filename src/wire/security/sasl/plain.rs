//! PLAIN (RFC 4616): one message, `authorization id NUL user NUL password`.

use super::SaslError;
use crate::Secret;

/// Returns the client's message.
pub fn first(user: &str, password: &Secret) -> Vec<u8> {
    ["", user, password.reveal()].join("\0").into_bytes()
}

/// The credentials in a client's PLAIN message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlainCredentials<'a> {
    /// The user name.
    pub user: &'a str,
    /// The password, in clear text.
    pub password: &'a str,
}

/// Returns the user and the password in a client's message.
///
/// # Errors
/// The message is malformed, or asks to act as another user.
pub fn read(message: &[u8]) -> Result<PlainCredentials<'_>, SaslError> {
    let text = std::str::from_utf8(message).map_err(|_| "the PLAIN message is not UTF-8")?;
    let mut parts = text.split('\0');
    let (Some(authorization_id), Some(user), Some(password), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err("the PLAIN message must have an authorization id, a user and a password".into());
    };

    if user.is_empty() || password.is_empty() {
        return Err("the PLAIN message has no user or no password".into());
    }
    if !authorization_id.is_empty() && authorization_id != user {
        return Err("the authorization id must be empty or the user".into());
    }
    Ok(PlainCredentials { user, password })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_message_follows_rfc_4616() {
        // The first example of RFC 4616, section 4.
        assert_eq!(first("tim", &Secret::new("tanstaaftanstaaf")), b"\0tim\0tanstaaftanstaaf");
        assert_eq!(
            read(b"\0tim\0tanstaaftanstaaf"),
            Ok(PlainCredentials { user: "tim", password: "tanstaaftanstaaf" })
        );
        assert_eq!(read(b"tim\0tim\0x"), Ok(PlainCredentials { user: "tim", password: "x" }));
        for wrong in [&b"Ursel\0Kurt\0xipj3plmq"[..], b"", b"\0a", b"\0a\0", b"\0\0b", b"\0a\0b\0c", b"\xFF\0a\0b"] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
