//! The errors of the Kerberos library, by what a user can do about them.

/// The number of the first error in `krb5.h`.
const KRB5_ERROR_BASE: i32 = -1_765_328_384;
/// The major statuses for missing and for expired credentials.
const NO_CREDENTIAL: u32 = 7 << 16;
const CREDENTIAL_EXPIRED: u32 = 11 << 16;

/// The reason for a failed login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KerberosErrorKind {
    /// There is no ticket or key for the principal.
    NoCredential,
    /// A ticket has expired.
    Expired,
    /// The clocks of two machines differ too much.
    Skew,
    /// The KDC does not know the client's principal.
    UnknownClient,
    /// The client's account is locked, or it or its password has expired.
    Locked,
    /// The KDC does not know the service.
    UnknownService,
    /// A keytab lacks the key that is needed, or has an outdated one.
    WrongKey,
    /// No KDC responds.
    Unreachable,
    /// `krb5.conf` lacks the realm.
    UnknownRealm,
    /// The text has all that is known.
    Other,
}

/// A failed call of the library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KerberosError {
    pub(super) reason: KerberosErrorKind,
    /// The library's own words.
    pub(super) text: String,
}

impl KerberosError {
    /// Classifies the major and minor status of a call.
    pub(super) fn of(major: u32, minor: i32, text: String) -> KerberosError {
        let reason = match (minor.wrapping_sub(KRB5_ERROR_BASE), major) {
            (6, _) => KerberosErrorKind::UnknownClient,
            // NAME_EXP, CLIENT_REVOKED, KEY_EXP
            (1 | 18 | 23, _) => KerberosErrorKind::Locked,
            (7, _) => KerberosErrorKind::UnknownService,
            // PREAUTH_FAILED, BAD_INTEGRITY, NOT_US, BADKEYVER, NOKEY, KT_NOTFOUND
            (24 | 31 | 35 | 44 | 45 | 181, _) => KerberosErrorKind::WrongKey,
            // TKT_NYV, SKEW, KDCREP_SKEW
            (33 | 37 | 148, _) => KerberosErrorKind::Skew,
            // SVC_UNAVAILABLE, KDC_UNREACH, REALM_CANT_RESOLVE
            (29 | 156 | 220, _) => KerberosErrorKind::Unreachable,
            // REALM_UNKNOWN, CONFIG_NODEFREALM
            (154 | 224, _) => KerberosErrorKind::UnknownRealm,
            (32, _) | (_, CREDENTIAL_EXPIRED) => KerberosErrorKind::Expired,
            (_, NO_CREDENTIAL) => KerberosErrorKind::NoCredential,
            _ => KerberosErrorKind::Other,
        };
        KerberosError { reason, text }
    }

    /// Creates a problem whose text says everything.
    pub(super) fn other(text: impl Into<String>) -> KerberosError {
        KerberosError { reason: KerberosErrorKind::Other, text: text.into() }
    }
}
