//! Summarizes certificates, and finds the first certificate in a chain to expire.

use strandline_common::ids::Timestamp;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::pem;

/// The certificate details that matter to an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The certificate's subject, such as `CN=node-1`.
    pub subject: String,
    /// The subject of the CA that signed it.
    pub issuer: String,
    /// When the certificate expires.
    pub expires_at: Timestamp,
    /// The public key, without its algorithm identifier.
    pub public_key: Vec<u8>,
}

impl CertificateSummary {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn from_der(der: &[u8]) -> Option<CertificateSummary> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        Some(CertificateSummary {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            expires_at: parsed.validity().not_after.timestamp().saturating_mul(1000),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Parses the certificates in a PEM string, skipping malformed ones.
    pub fn all_in(text: &str) -> Vec<CertificateSummary> {
        let blocks = pem::blocks(text).unwrap_or_default();
        let certificates = blocks.iter().filter(|block| block.label == "CERTIFICATE");
        certificates.filter_map(|block| CertificateSummary::from_der(&block.bytes)).collect()
    }
}

/// Returns the earliest-expiring certificate on the path from the leaf of `chain` to its root CA. If an issuer has
/// several certificates in `chain` and `trusted`, the one that expires last is used.
pub(crate) fn first_to_expire(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<CertificateSummary> {
    let mut path = vec![CertificateSummary::from_der(chain.first()?)?];
    let others: Vec<CertificateSummary> =
        chain.iter().skip(1).chain(trusted).filter_map(|der| CertificateSummary::from_der(der)).collect();
    while let Some(last) = path.last().filter(|last| path.iter().all(|known| known.subject != last.issuer)) {
        let issuers = others.iter().filter(|other| other.subject == last.issuer);
        let Some(issuer) = issuers.max_by_key(|issuer| issuer.expires_at) else { break };
        path.push(issuer.clone());
    }
    path.into_iter().min_by_key(|certificate| certificate.expires_at)
}
