//! Kerberos library errors, classified by how a user can fix them.

/// The first error code in `krb5.h`. The other codes are offsets from it.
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
    /// The keytab is missing the required key, or its key is outdated.
    WrongKey,
    /// No KDC responds.
    Unreachable,
    /// The realm is missing from `krb5.conf`.
    UnknownRealm,
    /// Any other error, described only by its text.
    Other,
}

/// A failed call to the Kerberos library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KerberosError {
    pub(super) reason: KerberosErrorKind,
    /// The error message, usually from the library.
    pub(super) text: String,
}

impl KerberosError {
    /// Classifies the major and minor status of a call.
    pub(super) fn from_status(major: u32, minor: i32, text: String) -> KerberosError {
        let reason = match (minor.wrapping_sub(KRB5_ERROR_BASE), major) {
            // C_PRINCIPAL_UNKNOWN
            (6, _) => KerberosErrorKind::UnknownClient,
            // NAME_EXP, CLIENT_REVOKED, KEY_EXP
            (1 | 18 | 23, _) => KerberosErrorKind::Locked,
            // S_PRINCIPAL_UNKNOWN
            (7, _) => KerberosErrorKind::UnknownService,
            // PREAUTH_FAILED, BAD_INTEGRITY, NOT_US, BADKEYVER, NOKEY, KT_NOTFOUND
            (24 | 31 | 35 | 44 | 45 | 181, _) => KerberosErrorKind::WrongKey,
            // TKT_NYV, SKEW, KDCREP_SKEW
            (33 | 37 | 148, _) => KerberosErrorKind::Skew,
            // SVC_UNAVAILABLE, KDC_UNREACH, REALM_CANT_RESOLVE
            (29 | 156 | 220, _) => KerberosErrorKind::Unreachable,
            // REALM_UNKNOWN, CONFIG_NODEFREALM
            (154 | 224, _) => KerberosErrorKind::UnknownRealm,
            // TKT_EXPIRED
            (32, _) | (_, CREDENTIAL_EXPIRED) => KerberosErrorKind::Expired,
            (_, NO_CREDENTIAL) => KerberosErrorKind::NoCredential,
            _ => KerberosErrorKind::Other,
        };
        KerberosError { reason, text }
    }

    /// Creates an unclassified error from a message.
    pub(super) fn other(text: impl Into<String>) -> KerberosError {
        KerberosError { reason: KerberosErrorKind::Other, text: text.into() }
    }
}
