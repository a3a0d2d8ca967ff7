//! OAUTHBEARER (RFC 7628): one message with a token, and `key=value` extensions (KIP-342).
//!
//! ```text
//! n,, 01 auth=Bearer TOKEN 01 key=value 01 ... 01 01
//! ```
//! A server rejects a token in two steps: it sends a JSON object with the reason, and the client must respond with the
//! single byte 0x01. Only then does the login fail.

use super::SaslError;
use crate::Secret;

/// The field separator. On its own, it is also the client's acknowledgement of a rejection.
const SEPARATOR: &str = "\u{1}";

/// The client side of an OAUTHBEARER exchange.
#[derive(Debug, Default)]
pub struct OAuthBearerClient {}

impl OAuthBearerClient {
    /// Returns the client's message.
    pub fn first(token: &Secret, extensions: &[(String, String)]) -> Vec<u8> {
        let mut message = format!("n,,{SEPARATOR}auth=Bearer {}{SEPARATOR}", token.reveal());
        for (key, value) in extensions {
            message.push_str(&format!("{key}={value}{SEPARATOR}"));
        }
        message.push_str(SEPARATOR);
        message.into_bytes()
    }

    /// Returns the acknowledgement of a rejection, or `None` if the server accepted the token.
    pub fn next(&self, message: &[u8]) -> Option<Vec<u8>> {
        (!message.is_empty()).then(|| SEPARATOR.as_bytes().to_vec())
    }
}

/// The client's initial OAUTHBEARER message.
#[derive(Debug, PartialEq, Eq)]
pub struct OAuthInitialResponse {
    /// The token.
    pub token: Secret,
    /// The extensions.
    pub extensions: Vec<(String, String)>,
}

/// Reads a client's message.
///
/// # Errors
/// The message is malformed.
pub fn read(message: &[u8]) -> Result<OAuthInitialResponse, SaslError> {
    let syntax_error = "the OAUTHBEARER message must be n,, and auth=Bearer TOKEN";
    let text = std::str::from_utf8(message).map_err(|_| syntax_error)?;
    let (header, rest) = text.split_once(SEPARATOR).ok_or(syntax_error)?;
    if !header.starts_with("n,") || !header.ends_with(',') {
        return Err(syntax_error.into());
    }

    let pairs = rest.strip_suffix(&SEPARATOR.repeat(2)).ok_or(syntax_error)?;
    let mut token = None;
    let mut extensions = Vec::new();
    for pair in pairs.split(SEPARATOR) {
        let (key, value) = pair.split_once('=').ok_or(syntax_error)?;
        if key == "auth" {
            let (scheme, value) = value.split_once(' ').ok_or(syntax_error)?;
            token = scheme.eq_ignore_ascii_case("bearer").then(|| Secret::new(value.trim()));
        } else if !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            extensions.push((key.to_owned(), value.to_owned()));
        } else {
            return Err("an OAUTHBEARER extension has a name that is not made of letters".into());
        }
    }

    let token = token.filter(|token| !token.reveal().is_empty()).ok_or(syntax_error)?;
    Ok(OAuthInitialResponse { token, extensions })
}

/// Returns the server's error challenge for a rejected token.
pub fn refusal() -> Vec<u8> {
    br#"{"status":"invalid_token"}"#.to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_with_extensions() {
        let token = Secret::new("vF9dft4qmT");
        let extensions = vec![("host".to_owned(), "a=b".to_owned())];
        let message = OAuthBearerClient::first(&token, &extensions);
        assert_eq!(message, b"n,,\x01auth=Bearer vF9dft4qmT\x01host=a=b\x01\x01");
        assert_eq!(read(&message), Ok(OAuthInitialResponse { token, extensions }));
        // The example of RFC 7628, section 4.1, has an authorization id and further pairs.
        let example = b"n,a=user@example.com,\x01host=server.example.com\x01port=143\x01auth=Bearer vF9dft4qmTc2Nvb3RlckBhbHRhdmlzdGEuY29tCg==\x01\x01";
        assert_eq!(read(example).unwrap().extensions.len(), 2);
        for wrong in
            [&b""[..], b"n,,\x01auth=Bearer \x01\x01", b"n,,\x01auth=Basic x\x01\x01", b"n,,\x01a1=x\x01\x01", b"y"]
        {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn client_acknowledges_rejection_with_one_byte() {
        assert_eq!(OAuthBearerClient::default().next(b""), None);
        assert_eq!(OAuthBearerClient::default().next(&refusal()), Some(vec![1]));
    }
}
