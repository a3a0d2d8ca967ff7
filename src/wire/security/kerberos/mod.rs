//! Kerberos authentication through the GSSAPI SASL mechanism (RFC 4752), using the system's GSS-API library.
//!
//! ```text
//! client                                  broker
//! ticket for SERVICE/HOST      ---------> verifies the ticket with its keytab
//!                              <--------- proof of identity    only with mutual authentication (not requested by Java)
//! empty message                --------->
//!                              <--------- the wrapped offer    no security layer: later requests are not wrapped
//! wrapped choice               --------->
//!                              <--------- empty message
//! ```
//!
//! | file | content |
//! |---|---|
//! | `library` | the library's functions and handles |
//! | `loader` | loads the library |
//! | `exit` | keeps logins out of the library while the process exits |
//! | `error` | classifies the library's errors |
//! | `client` | tickets from a keytab or a ticket cache, and the client's messages |
//! | `server` | the keytab of a listener, and the broker's messages |
//! | `rules` | maps a principal to a user name |

mod client;
mod error;
mod exit;
mod library;
mod loader;
mod rules;
mod server;

use std::ffi::CString;

pub(crate) use client::{KerberosInitiator, KerberosSaslClient};
pub(crate) use server::{KerberosAcceptor, KerberosSaslServer};

use crate::jaas::JaasLoginModule;
use crate::{SecurityConfigError, files};

/// The "no security layer" bit in the first byte of the broker's offer and of the client's choice.
const NO_LAYER: u8 = 1;

/// The start of the reason that a Strandline broker reports when no rule maps a principal to a user.
const NO_RULE: &str = "no rule of sasl.kerberos.principal.to.local.rules";

/// Returns whether the broker's offer or the client's choice permits a connection without a security layer.
fn allows_no_security_layer(message: &[u8]) -> bool {
    matches!(message, [layers, _, _, _, ..] if layers & NO_LAYER != 0)
}

/// Returns an option of `Krb5LoginModule`.
fn option(module: Option<&JaasLoginModule>, name: &str) -> Option<String> {
    Some(module?.option(name)?.reveal().to_owned())
}

/// Returns the `keyTab` option of `Krb5LoginModule`, unless `useKeyTab` is false.
fn keytab_of(module: Option<&JaasLoginModule>) -> Option<String> {
    let is_off = option(module, "useKeyTab").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    if is_off { None } else { option(module, "keyTab") }
}

/// Checks that `path`, the value of config `key`, is a readable keytab. Returns its name in the library's `FILE:` form.
fn keytab(key: &str, path: &str) -> Result<CString, SecurityConfigError> {
    let path = path.strip_prefix("FILE:").or_else(|| path.strip_prefix("file:")).unwrap_or(path);
    if files::read(key, path)?.first() != Some(&5) {
        return Err(SecurityConfigError(format!(
            "{key} is {path}: the file is not a keytab, as kadmin and ktutil write them"
        )));
    }
    // The library reopens the file at each login, by which time the working directory may have changed.
    let path = std::path::absolute(path).map_err(|error| SecurityConfigError(format!("{key} is {path}: {error}")))?;
    to_c_string(key, format!("FILE:{}", path.display()))
}

fn to_c_string(key: &str, text: String) -> Result<CString, SecurityConfigError> {
    CString::new(text).map_err(|_| SecurityConfigError(format!("{key} has a zero byte: it must be a path")))
}
