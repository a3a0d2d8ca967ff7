//! Support for certificates that Java and OpenSSL accept but rustls rejects.
//!
//! | certificate | how it is made |
//! |---|---|
//! | version 1, which has no extensions | `openssl x509 -req` without `-extfile`, before OpenSSL 3.2 |
//! | a CA certificate used by a server or client | `openssl req -x509 -CA ca.pem -CAkey ca.key` |
//!
//! Such a certificate is rewritten into a form that rustls accepts, and then goes through the usual checks of its
//! issuers, their permissions and all validity periods. Only its signature is verified against the original bytes.
//!
//! ```text
//! certificate:  SEQUENCE { signed part, algorithm, signature }
//! signed part:  SEQUENCE { [0] version, serial number, algorithm, issuer, validity, subject, public key,
//!                          [1] and [2] unique ids, [3] extensions }
//! extension:    SEQUENCE { name, critical, value }
//! ```

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use tokio_rustls::rustls;
use webpki::{EndEntityCert, KeyUsage};

use super::der::{INTEGER, OBJECT_ID, Parsed, SEQUENCE, dotted, value, whole, wrap};

const VERSION: u8 = 0xA0;
const EXTENSIONS: u8 = 0xA3;
/// The object identifier of the basic constraints extension, which marks a certificate as a CA.
const BASIC_CONSTRAINTS: &str = "2.5.29.19";

/// Who presented a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsPeerRole {
    /// A server.
    Server,
    /// A client.
    Client,
}

/// A certificate rewritten as an X.509 v3 end-entity certificate.
#[derive(Debug)]
pub struct CertificateRewrittenAsV3 {
    certificate: CertificateDer<'static>,
    /// The rewritten signed part (`TBSCertificate`).
    signed: Vec<u8>,
    /// The original signed part, which the signature covers.
    original: Vec<u8>,
}

impl CertificateRewrittenAsV3 {
    /// Rewrites a certificate. Returns `None` if it is in neither of the forms listed in the module docs.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<CertificateRewrittenAsV3> {
        let parts = X509CertificateFields::parse(certificate)?;
        let mut extensions = parts.extensions.clone();
        extensions.retain(|extension| extension.object_id != BASIC_CONSTRAINTS);
        if parts.version == 3 && extensions.len() == parts.extensions.len() {
            return None;
        }
        Some(parts.rewritten(&extensions))
    }

    /// Checks that a trusted CA signed the certificate, directly or through `intermediates`, and that the whole chain
    /// is valid at `now` and usable for the role `owner`.
    ///
    /// # Errors
    /// The errors of rustls.
    pub fn verify(
        &self,
        owner: TlsPeerRole,
        roots: &RootCertStore,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let wrap_algorithm = |algorithm: &&'static dyn SignatureVerificationAlgorithm| RewrittenCertSignatureVerifier {
            algorithm: *algorithm,
            rewritten: self,
        };
        let algorithms: Vec<RewrittenCertSignatureVerifier<'_>> = algorithms.all.iter().map(wrap_algorithm).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();

        let parsed = ParsedCertificate::try_from(&self.certificate)?;
        if owner == TlsPeerRole::Server {
            return verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, &algorithms);
        }

        // rustls offers this check for servers only.
        let parsed = EndEntityCert::try_from(&self.certificate).map_err(|_| CertificateError::BadEncoding)?;
        let usage = KeyUsage::client_auth();
        match parsed.verify_for_usage(&algorithms, &roots.roots, intermediates, now, usage, None, None) {
            Ok(_) => Ok(()),
            Err(webpki::Error::RequiredEkuNotFoundContext(_)) => Err(CertificateError::InvalidPurpose.into()),
            Err(webpki::Error::CertExpired { .. }) => Err(CertificateError::Expired.into()),
            Err(webpki::Error::CertNotValidYet { .. }) => Err(CertificateError::NotValidYet.into()),
            Err(webpki::Error::UnknownIssuer) => Err(CertificateError::UnknownIssuer.into()),
            Err(_) => Err(CertificateError::BadSignature.into()),
        }
    }

    /// Checks that the certificate's subject alternative names match the host `name`.
    ///
    /// # Errors
    /// The errors of rustls.
    pub fn verify_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        verify_server_name(&ParsedCertificate::try_from(&self.certificate)?, name)
    }
}

/// Rewrites an older certificate as version 3, so that signatures made with its key can be verified. Returns `None` if
/// it is already version 3.
pub fn in_version_3(certificate: &CertificateDer<'_>) -> Option<CertificateDer<'static>> {
    let parts = X509CertificateFields::parse(certificate).filter(|parts| parts.version < 3)?;
    Some(parts.rewritten(&[]).certificate)
}

/// A signature verifier that substitutes the original bytes when checking a rewritten certificate's signature.
#[derive(Debug)]
struct RewrittenCertSignatureVerifier<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    rewritten: &'a CertificateRewrittenAsV3,
}

impl SignatureVerificationAlgorithm for RewrittenCertSignatureVerifier<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if message == self.rewritten.signed { &self.rewritten.original } else { message };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

#[derive(Clone)]
struct X509Extension<'a> {
    object_id: String,
    /// The whole extension, with its tag and length.
    der: &'a [u8],
}

/// The parsed parts of a certificate that are needed to rewrite it.
struct X509CertificateFields<'a> {
    version: u8,
    /// The signed part (`TBSCertificate`).
    signed: &'a [u8],
    /// The fields of the signed part from the serial number through the public key.
    fields: &'a [u8],
    extensions: Vec<X509Extension<'a>>,
    /// The algorithm and the signature.
    signature: &'a [u8],
}

impl<'a> X509CertificateFields<'a> {
    fn parse(certificate: &'a [u8]) -> Option<X509CertificateFields<'a>> {
        let content = value(certificate, SEQUENCE)?.bytes;
        let Parsed { bytes: signed, rest: signature } = whole(content)?;
        let content = value(signed, SEQUENCE)?.bytes;

        // Version 1 is the default, so its version field is omitted.
        let (version, content) = match value(content, VERSION) {
            Some(Parsed { bytes: version, rest }) => (value(version, INTEGER)?.bytes.first()?.checked_add(1)?, rest),
            None => (1, content),
        };

        let mut rest = content;
        // Skip the serial number, signature algorithm, issuer, validity, subject and public key (RFC 5280).
        for _ in 0..6 {
            rest = whole(rest)?.rest;
        }
        let fields = &content[..content.len() - rest.len()];

        let mut extensions = Vec::new();
        while !rest.is_empty() {
            let Parsed { bytes: field, rest: after } = whole(rest)?;
            if let Some(Parsed { bytes: list, .. }) = value(field, EXTENSIONS) {
                let mut list = value(list, SEQUENCE)?.bytes;
                while !list.is_empty() {
                    let Parsed { bytes: extension, rest: next } = whole(list)?;
                    let name = value(value(extension, SEQUENCE)?.bytes, OBJECT_ID)?.bytes;
                    extensions.push(X509Extension { object_id: dotted(name), der: extension });
                    list = next;
                }
            }
            rest = after;
        }

        let is_valid = (1..=3).contains(&version) && (version == 3 || extensions.is_empty());
        is_valid.then_some(X509CertificateFields { version, signed, fields, extensions, signature })
    }

    /// Returns the certificate in version 3 with these extensions.
    fn rewritten(&self, extensions: &[X509Extension<'_>]) -> CertificateRewrittenAsV3 {
        let extensions: Vec<&[u8]> = extensions.iter().map(|extension| extension.der).collect();
        let extensions =
            if extensions.is_empty() { Vec::new() } else { wrap(EXTENSIONS, &[&wrap(SEQUENCE, &extensions)]) };

        let version = wrap(VERSION, &[&[INTEGER, 1, 2]]);
        let signed = wrap(SEQUENCE, &[&version, self.fields, &extensions]);
        let certificate = wrap(SEQUENCE, &[&signed, self.signature]).into();
        CertificateRewrittenAsV3 { certificate, signed, original: self.signed.to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn random_bytes_are_not_parsed_as_a_certificate(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert!(CertificateRewrittenAsV3::from_certificate(&bytes.into()).is_none());
        }
    }
}
