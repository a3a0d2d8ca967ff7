//! The names and the end of a certificate, and the certificate that ends a chain's validity.

use strandline_common::ids::Timestamp;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::pem;

/// What an operator needs to know of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSummary {
    /// Its subject, such as `CN=node-1`.
    pub subject: String,
    /// The subject of the CA that signed it.
    pub issuer: String,
    /// When it expires.
    pub until: Timestamp,
    /// Its public key, without the algorithm.
    pub public_key: Vec<u8>,
}

impl CertificateSummary {
    /// Parses a certificate in DER; `None` if it is damaged.
    pub fn of(der: &[u8]) -> Option<CertificateSummary> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        Some(CertificateSummary {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            until: parsed.validity().not_after.timestamp().saturating_mul(1000),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Returns the certificates in a text in PEM. Damaged ones are left out.
    pub fn all_in(text: &str) -> Vec<CertificateSummary> {
        let blocks = pem::blocks(text).unwrap_or_default();
        let certificates = blocks.iter().filter(|block| block.label == "CERTIFICATE");
        certificates.filter_map(|block| CertificateSummary::of(&block.bytes)).collect()
    }
}

/// Returns the certificate that expires first on the way from the first one of `chain` to its root CA. If an issuer has
/// several certificates in `chain` and `trusted`, the one that is valid longest counts.
pub(crate) fn first_to_expire(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<CertificateSummary> {
    let mut path = vec![CertificateSummary::of(chain.first()?)?];
    let others: Vec<CertificateSummary> =
        chain.iter().skip(1).chain(trusted).filter_map(|der| CertificateSummary::of(der)).collect();
    while let Some(last) = path.last().filter(|last| path.iter().all(|known| known.subject != last.issuer)) {
        let issuers = others.iter().filter(|other| other.subject == last.issuer);
        let Some(issuer) = issuers.max_by_key(|issuer| issuer.until) else { break };
        path.push(issuer.clone());
    }
    path.into_iter().min_by_key(|certificate| certificate.until)
}
