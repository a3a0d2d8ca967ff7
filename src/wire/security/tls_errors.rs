//! Turns TLS failures into error messages that explain what to change.

use std::fmt::Debug;
use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, OtherError};

use super::trust::WeakCertificateError;

/// Extracts the rustls error from an I/O error, if there is one.
fn as_tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes why a client's handshake with `host` failed. The text is meant to follow a mention of the broker.
pub fn explain(error: &io::Error, host: &str) -> String {
    let is_closed = matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );
    match as_tls_error(error) {
        None if is_closed => "it closed the connection during the TLS handshake: its port may not use TLS \
                           (security.protocol PLAINTEXT or SASL_PLAINTEXT)"
            .to_owned(),
        None => error.to_string(),
        Some(Error::InvalidMessage(_)) => {
            "it did not respond with TLS: its port expects security.protocol PLAINTEXT or SASL_PLAINTEXT".to_owned()
        }
        Some(Error::InvalidCertificate(problem)) => certificate(problem, host),
        Some(Error::AlertReceived(alert)) => refusal(*alert),
        Some(Error::PeerIncompatible(problem)) => {
            format!("it shares no TLS version or cipher suite with this client ({})", words(problem))
        }
        Some(other) => format!("the TLS connection failed: {}", describe_protocol_error(other)),
    }
}

/// Describes why a broker's handshake with a client failed, for the broker's log.
pub fn explain_client(error: &io::Error) -> String {
    match as_tls_error(error) {
        None => error.to_string(),
        Some(Error::InvalidMessage(_)) => "the client is not using TLS".to_owned(),
        Some(Error::NoCertificatesPresented) => {
            "the client sent no certificate (ssl.client.auth is required)".to_owned()
        }
        Some(Error::InvalidCertificate(problem)) => match problem {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the client's certificate was signed by a CA that ssl.truststore.location does not trust".to_owned()
            }
            problem => format!("the client's certificate {}", fault(problem)),
        },
        Some(Error::AlertReceived(alert)) => match alert {
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::UnknownCA => {
                format!("the client does not accept this broker's certificate ({})", words(alert))
            }
            alert => format!("the client closed the TLS connection ({})", words(alert)),
        },
        Some(Error::PeerIncompatible(problem)) => {
            format!("the client shares no TLS version or cipher suite with this listener ({})", words(problem))
        }
        Some(other) => describe_protocol_error(other),
    }
}

/// Describes a TLS protocol error.
fn describe_protocol_error(error: &Error) -> String {
    match error {
        Error::PeerMisbehaved(problem) => format!("the peer violated the TLS protocol ({})", words(problem)),
        other => other.to_string(),
    }
}

/// Describes what is wrong with a certificate, as a phrase that follows "the certificate".
fn fault(problem: &CertificateError) -> String {
    let description = match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check this machine's clock"
        }
        CertificateError::BadEncoding => "is damaged",
        CertificateError::Revoked => "was revoked",
        CertificateError::UnhandledCriticalExtension => "has a critical extension that is not supported",
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an algorithm that is not supported, such as SHA-1: it needs SHA-256 or a newer one"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not valid for this purpose: its extendedKeyUsage must contain serverAuth for brokers, clientAuth for \
             clients"
        }
        CertificateError::Other(OtherError(other)) => match &*other.to_string() {
            "UnsupportedCertVersion" => {
                "has an old version: it needs version 3, which openssl writes if the certificate has extensions, such as \
                 subjectAltName"
            }
            "CaUsedAsEndEntity" => "is a CA certificate (CA:TRUE): use a leaf certificate signed by that CA",
            "EndEntityUsedAsCa" => "was signed by a certificate that is not a CA certificate (CA:TRUE)",
            other => return format!("is refused ({})", words(&format_args!("{other}"))),
        },
        other => return format!("is refused ({})", words(other)),
    };
    description.to_owned()
}

/// Converts a rustls variant name into words: `UnknownCA` becomes `unknown CA`.
fn words(value: &dyn Debug) -> String {
    let name = format!("{value:?}");
    let name = name.split(['(', ' ', '{']).next().unwrap_or_default();

    let mut words = String::new();
    let mut previous = None;
    for letter in name.chars() {
        let starts_word = letter.is_uppercase() && previous.is_some_and(|previous: char| !previous.is_uppercase());
        if starts_word {
            words.push(' ');
        }
        words.push(letter);
        previous = Some(letter);
    }

    let lower = |word: &str| if word.chars().all(char::is_uppercase) { word.to_owned() } else { word.to_lowercase() };
    words.split(' ').map(lower).collect::<Vec<_>>().join(" ")
}

/// Describes why the certificate of the broker at `host` was rejected, and how to fix it.
fn certificate(problem: &CertificateError, host: &str) -> String {
    let advice = "connect with a matching hostname, or set ssl.endpoint.identification.algorithm to an empty string";
    match problem {
        // A bad signature means that the issuer is a different CA with the same name as a trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate was signed by a CA that is not trusted: specify the CA file in ssl.truststore.location \
             (ssl.ca.location)"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            let names: Vec<_> = presented.iter().map(|name| plain(name)).collect();
            format!("its certificate is for {}, not for {host}: {advice}", names.join(", "))
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("its certificate is not for {host}: {advice}")
        }
        CertificateError::Other(weak) if weak.0.is::<WeakCertificateError>() => {
            format!("its certificate is refused: {}", weak.0)
        }
        other => format!("its certificate {}", fault(other)),
    }
}

/// Extracts the name from a rustls string such as `DnsName("localhost")`.
fn plain(name: &str) -> &str {
    name.split_once('(').map_or(name, |(_, rest)| rest).trim_matches(['"', ')'])
}

/// Describes the TLS alert with which a broker ended the connection.
fn refusal(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired
        | AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnknownCA
        | AlertDescription::AccessDenied => {
            format!("it requires a client certificate that it trusts ({}): see ssl.keystore.location", words(&alert))
        }
        AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion => {
            let alert = words(&alert);
            format!(
                "it shares no TLS version or cipher suite with this client, or requires a client certificate ({alert})"
            )
        }
        other => format!("it closed the TLS connection ({})", words(&other)),
    }
}

/// The first bytes of a TLS alert record. Read as a response's size prefix, they would mean 352 MB.
pub const ALERT: [u8; 2] = [0x15, 0x03];

/// The broker responded to a plaintext request with TLS.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("it responded with TLS: set security.protocol to SSL or SASL_SSL")]
pub struct UnexpectedTlsResponse;

/// Returns whether a handshake failure is permanent until a setting changes. A closed connection is not, because a
/// broker that is shutting down also closes connections mid-handshake.
pub fn is_lasting(error: &io::Error) -> bool {
    as_tls_error(error).is_some() || error.kind() == io::ErrorKind::InvalidInput
}

/// Describes an error that occurred after the handshake, if it indicates a permanent TLS problem. In TLS 1.3 the client
/// completes its handshake before the broker verifies the client's certificate, so a rejection surfaces on the first
/// read.
pub fn after_handshake(error: &io::Error) -> Option<String> {
    if let Some(plain) = error.get_ref().and_then(|inner| inner.downcast_ref::<UnexpectedTlsResponse>()) {
        return Some(plain.to_string());
    }
    match as_tls_error(error)? {
        Error::AlertReceived(alert) => Some(refusal(*alert)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::PeerIncompatible;

    use super::*;

    fn explain_tls_error(error: Error) -> String {
        explain(&io::Error::new(io::ErrorKind::InvalidData, error), "host")
    }

    #[test]
    fn handshake_error_messages_suggest_a_fix() {
        let eof = io::Error::from(io::ErrorKind::UnexpectedEof);
        assert!(explain(&eof, "host").contains("its port may not use TLS"));
        assert!(explain_tls_error(CertificateError::UnknownIssuer.into()).contains("ssl.truststore.location"));
        assert!(explain_tls_error(CertificateError::NotValidForName.into()).contains("not for host"));
        assert!(
            explain_tls_error(Error::AlertReceived(AlertDescription::CertificateRequired))
                .contains("requires a client certificate")
        );
        assert_eq!(plain("DnsName(\"a.example\")"), "a.example");
    }

    #[test]
    fn error_messages_do_not_leak_rustls_variant_names() {
        /// Mimics a webpki error, which displays as the name of its variant.
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct Named(&'static str);
        let other = |name| CertificateError::Other(OtherError(std::sync::Arc::new(Named(name))));
        let problems = [
            (Error::from(other("UnsupportedCertVersion")), "has an old version: it needs version 3"),
            (other("NameConstraintViolation").into(), "is refused (name constraint violation)"),
            (CertificateError::UnknownRevocationStatus.into(), "is refused (unknown revocation status)"),
            (Error::AlertReceived(AlertDescription::UnknownCA), "(unknown CA)"),
            (PeerIncompatible::NoCipherSuitesInCommon.into(), "(no cipher suites in common)"),
        ];
        for (problem, part) in problems {
            let client = explain_client(&io::Error::new(io::ErrorKind::InvalidData, problem.clone()));
            assert!(explain_tls_error(problem.clone()).contains(part) && client.contains(part), "{client}");
        }
    }

    #[test]
    fn after_handshake_reports_only_alerts_and_unexpected_tls() {
        let alert = Error::AlertReceived(AlertDescription::CertificateRequired);
        assert!(after_handshake(&io::Error::other(alert)).is_some());
        assert!(after_handshake(&io::Error::other(UnexpectedTlsResponse)).unwrap().contains("security.protocol"));
        assert!(after_handshake(&io::Error::from(io::ErrorKind::UnexpectedEof)).is_none());
    }
}
