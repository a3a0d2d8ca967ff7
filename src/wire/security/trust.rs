//! Certificate verification: of broker certificates by clients, and of client certificates by brokers.
//!
//! Verification follows rustls, with four exceptions for certificates that the Java and librdkafka clients accept:
//!
//! - A directly trusted certificate needs no CA, even if it is itself a CA certificate (`openssl req -x509`).
//! - A peer's certificate may be version 1, or a CA certificate ([`super::rewritten`]).
//! - The common name is used if there are no subject alternative names (`keytool -dname CN=...`).
//! - `ssl.endpoint.identification.algorithm` can disable host name verification.

use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::SecurityConfigError;
use super::constraints::CertificateAuthorities;
use super::identity::bits;
use super::rewritten::{CertificateRewrittenAsV3, TlsPeerRole, in_version_3};
use super::tls::roots;

/// The rejected signature algorithms, as object identifiers and display names.
const WEAK_SIGNATURES: [(&str, &str); 3] =
    [("1.2.840.113549.1.1.4", "MD5"), ("1.2.840.113549.1.1.5", "SHA-1"), ("1.2.840.10045.4.1", "SHA-1")];
/// The object identifiers of the accepted curves, prime256v1 and secp384r1.
const CURVES: [&str; 2] = ["1.2.840.10045.3.1.7", "1.3.132.0.34"];

/// Why a certificate was rejected, as a phrase for the caller to append to its error message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct WeakCertificateError(String);

/// Verifies broker certificates.
#[derive(Debug)]
pub(crate) struct ServerCertificateVerifier {
    provider: Arc<CryptoProvider>,
    /// The rustls verifier and its roots, or `None` to accept any certificate.
    authorities: Option<(Arc<WebPkiServerVerifier>, Arc<RootCertStore>)>,
    trusted: Vec<CertificateDer<'static>>,
    checks_name: bool,
}

impl ServerCertificateVerifier {
    /// Creates a verifier that accepts the `trusted` certificates and any that they signed. With `None`, it accepts
    /// every certificate.
    ///
    /// # Errors
    /// If none of the trusted certificates can be parsed.
    pub(crate) fn new(
        provider: Arc<CryptoProvider>,
        trusted: Option<Vec<CertificateDer<'static>>>,
        checks_name: bool,
    ) -> Result<ServerCertificateVerifier, SecurityConfigError> {
        let authorities = match &trusted {
            Some(trusted) => {
                let roots = roots(trusted);
                let verifier =
                    WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build().map_err(
                        |cause| SecurityConfigError(format!("the certificates of ssl.truststore.location: {cause}")),
                    )?;
                Some((verifier, roots))
            }
            None => None,
        };
        Ok(ServerCertificateVerifier { provider, authorities, trusted: trusted.unwrap_or_default(), checks_name })
    }

    /// Returns whether a certificate without subject alternative names has this host as its common name, and the name
    /// constraints of its CAs permit the host. rustls applies name constraints only to subject alternative names.
    fn has_common_name(
        &self,
        der: &CertificateDer<'_>,
        presented: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
        certificate.subject_alternative_name().is_ok_and(|names| names.is_none())
            && is_for(&certificate, name)
            && CertificateAuthorities { provider: &self.provider, presented, trusted: &self.trusted, now }
                .allow(&certificate, name)
    }

    /// Checks a certificate that is directly trusted.
    fn check_pinned(&self, der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
        let certificate = parse_if_valid(der, now)?;
        if self.checks_name && !is_for(&certificate, name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(())
    }
}

impl ServerCertVerifier for ServerCertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // There are no authorities only if certificate verification is disabled.
        let Some((authorities, roots)) = &self.authorities else { return Ok(ServerCertVerified::assertion()) };
        let intermediates = &issuers(intermediates);

        let verified = authorities.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        // rustls rejects some certificates that other Kafka clients accept, such as X.509 version 1, so retry with an
        // equivalent version 3 certificate.
        let verified = match verified {
            Err(Error::InvalidCertificate(CertificateError::Other(cause))) => {
                let algorithms = &self.provider.signature_verification_algorithms;
                match CertificateRewrittenAsV3::from_certificate(end_entity) {
                    Some(rewritten) => rewritten
                        .verify(TlsPeerRole::Server, roots, intermediates, now, algorithms)
                        .and_then(|()| rewritten.verify_name(server_name))
                        .map(|()| ServerCertVerified::assertion()),
                    None => Err(CertificateError::Other(cause).into()),
                }
            }
            verified => verified,
        };

        match verified {
            // rustls checks the name last, so a name error means that all other checks passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name || self.has_common_name(end_entity, intermediates, server_name, now) => {
                Ok(ServerCertVerified::assertion())
            }
            // A certificate that is itself in the truststore needs no chain.
            Err(Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::UnknownIssuer))
                if self.trusted.iter().any(|trusted| trusted == end_entity) =>
            {
                self.check_pinned(end_entity, server_name, now)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified.map_err(|error| with_reason(error, end_entity, intermediates, &self.trusted)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let in_version_3 = in_version_3(certificate);
        let certificate = in_version_3.as_ref().unwrap_or(certificate);
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let in_version_3 = in_version_3(certificate);
        let certificate = in_version_3.as_ref().unwrap_or(certificate);
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Filters out version 1 certificates, which cannot be issuers. Otherwise rustls would reject the chain because of
/// their version, hiding its real problem.
fn issuers<'a>(presented: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    presented.iter().filter(|certificate| in_version_3(certificate).is_none()).cloned().collect()
}

/// If a signature error is caused by a weak algorithm or key in the chain, replaces it with an error that names the
/// weak certificate.
fn with_reason(
    error: Error,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Error {
    let Error::InvalidCertificate(
        CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
    ) = &error
    else {
        return error;
    };

    let parse = |der| X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate);
    let presented: Vec<X509Certificate<'_>> =
        std::iter::once(end_entity).chain(intermediates).filter_map(|der| parse(der)).collect();
    let issuers = trusted.iter().filter_map(|der| parse(der)).filter(|trusted| {
        presented.iter().any(|certificate| certificate.issuer().as_raw() == trusted.subject().as_raw())
    });

    let weakness = presented.iter().find_map(weak_signature);
    let weakness = weakness.or_else(|| presented.iter().skip(1).find_map(weak_key));
    let weakness = weakness.or_else(|| issuers.into_iter().find_map(|issuer| weak_key(&issuer)));
    weakness.map_or(error, |reason| CertificateError::Other(OtherError(Arc::new(WeakCertificateError(reason)))).into())
}

/// Returns an error message if the certificate was signed with a weak algorithm.
fn weak_signature(certificate: &X509Certificate<'_>) -> Option<String> {
    let algorithm = certificate.signature_algorithm.algorithm.to_id_string();
    let (_, name) = WEAK_SIGNATURES.iter().find(|(number, _)| *number == algorithm)?;
    let subject = certificate.subject();
    Some(format!("the certificate of {subject} was signed with {name}: the CA must sign it with SHA-256"))
}

/// Returns an error message if the certificate's key is too short or uses an unsupported curve.
fn weak_key(certificate: &X509Certificate<'_>) -> Option<String> {
    let key = certificate.public_key();
    let problem = match key.parsed().ok()? {
        PublicKey::RSA(rsa) if bits(rsa.modulus) < 2048 => {
            format!("an RSA key with {} bits: it needs one with at least 2048", bits(rsa.modulus))
        }
        PublicKey::EC(_) => {
            let curve = key.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string();
            if CURVES.contains(&curve.as_str()) {
                return None;
            }
            format!("a key on the curve {curve}: it needs one on prime256v1 or secp384r1")
        }
        _ => return None,
    };
    Some(format!("the CA {} has {problem}", certificate.subject()))
}

/// Parses a certificate and checks that it is valid at `now`.
fn parse_if_valid<'a>(der: &'a CertificateDer<'_>, now: UnixTime) -> Result<X509Certificate<'a>, Error> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    Ok(certificate)
}

/// Verifies client certificates. Extends the rustls checks to accept directly trusted and rewritten certificates, and
/// to enforce key usages and name constraints.
#[derive(Debug)]
pub(crate) struct ClientCertificateVerifier {
    provider: Arc<CryptoProvider>,
    authorities: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ClientCertificateVerifier {
    /// Creates a verifier that accepts the `trusted` certificates and any that they signed. Unless `is_required` is
    /// set, clients may connect without a certificate.
    ///
    /// # Errors
    /// If none of the trusted certificates can be parsed.
    pub(crate) fn new(
        provider: Arc<CryptoProvider>,
        trusted: Vec<CertificateDer<'static>>,
        is_required: bool,
    ) -> Result<ClientCertificateVerifier, SecurityConfigError> {
        let roots = roots(&trusted);
        let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        let authorities =
            builder.build().map_err(|cause| SecurityConfigError(format!("ssl.truststore.location: {cause}")))?;
        Ok(ClientCertificateVerifier { provider, authorities, roots, trusted })
    }
}

impl ClientCertVerifier for ClientCertificateVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.authorities.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let intermediates = &issuers(intermediates);
        // rustls rejects some certificates that Kafka accepts, such as X.509 version 1, so retry with an equivalent
        // version 3 certificate.
        let verified = match self.authorities.verify_client_cert(end_entity, intermediates, now) {
            Err(Error::InvalidCertificate(CertificateError::Other(cause))) => {
                let algorithms = &self.provider.signature_verification_algorithms;
                match CertificateRewrittenAsV3::from_certificate(end_entity) {
                    Some(rewritten) => rewritten
                        .verify(TlsPeerRole::Client, &self.roots, intermediates, now, algorithms)
                        .map(|()| ClientCertVerified::assertion()),
                    None => Err(CertificateError::Other(cause).into()),
                }
            }
            verified => verified,
        };

        let authorities =
            CertificateAuthorities { provider: &self.provider, presented: intermediates, trusted: &self.trusted, now };
        match verified {
            // A certificate that is itself in the truststore needs no chain.
            Err(Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::UnknownIssuer))
                if self.trusted.iter().any(|trusted| trusted == end_entity) =>
            {
                parse_if_valid(end_entity, now).map(|_| ClientCertVerified::assertion())
            }
            Ok(_) if !authorities.allow_client(end_entity) => {
                let reason = "its key usage, that of a CA, or a CA's name constraints do not allow this client";
                Err(CertificateError::Other(OtherError(Arc::new(WeakCertificateError(reason.to_owned())))).into())
            }
            verified => verified.map_err(|error| with_reason(error, end_entity, intermediates, &self.trusted)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let in_version_3 = in_version_3(certificate);
        let certificate = in_version_3.as_ref().unwrap_or(certificate);
        self.authorities.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let in_version_3 = in_version_3(certificate);
        let certificate = in_version_3.as_ref().unwrap_or(certificate);
        self.authorities.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Returns whether a certificate matches the host `name`, by its subject alternative names or, if it has none, by its
/// common name.
pub(super) fn is_for(certificate: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let host = name.to_str();
    let matches_host = |pattern: &str| match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(&host),
    };

    match certificate.subject_alternative_name() {
        Ok(Some(names)) => names.value.general_names.iter().any(|known| match (known, name) {
            (GeneralName::DNSName(pattern), ServerName::DnsName(_)) => matches_host(pattern),
            (GeneralName::IPAddress(bytes), ServerName::IpAddress(address)) => {
                let address = std::net::IpAddr::from(*address);
                match address {
                    std::net::IpAddr::V4(address) => address.octets() == *bytes,
                    std::net::IpAddr::V6(address) => address.octets() == *bytes,
                }
            }
            _ => false,
        }),
        _ => certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()).any(matches_host),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{pem, tls_errors};

    /// Test certificates, by index: 0 is a CA. 1 (version 1) and 2 (a CA certificate) are signed by 0 for localhost. 3
    /// is signed by 1. 4 is signed by 0 with SHA-1. 5 is a CA with a short key, and 6 is signed by 5.
    const CERTIFICATES: &str = include_str!("testdata/unusual_certificates.pem");
    /// A time at which all test certificates are valid, in Unix seconds.
    const NOW: u64 = 2_000_000_000;

    fn certificates() -> Vec<CertificateDer<'static>> {
        pem::blocks(CERTIFICATES).unwrap().into_iter().map(|block| block.bytes.into()).collect()
    }

    fn provider() -> Arc<CryptoProvider> {
        #[allow(deprecated)]
        Arc::new(tokio_rustls::rustls::crypto::ring::default_provider())
    }

    fn verify(trusted: usize, index: usize, host: &str, now: u64) -> Result<(), String> {
        let all = certificates();
        let trust = ServerCertificateVerifier::new(provider(), Some(vec![all[trusted].clone()]), true).unwrap();
        let name = ServerName::try_from(host).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        let verified = trust.verify_server_cert(&all[index], &all[1..2], &name, &[], now);
        verified.map(drop).map_err(|error| tls_errors::explain(&std::io::Error::other(error), host))
    }

    #[test]
    fn v1_and_ca_server_certificates_get_the_standard_checks() {
        for index in [1, 2] {
            assert_eq!(verify(0, index, "localhost", NOW), Ok(()), "{index}");
            let names = verify(0, index, "example.com", NOW).unwrap_err();
            assert!(names.contains("not for example.com"), "{names}");
            assert!(verify(0, index, "localhost", 5_000_000_000).unwrap_err().contains("has expired"));
            assert!(verify(0, index, "localhost", 1_000_000_000).unwrap_err().contains("not valid yet"));
            assert!(verify(3, index, "localhost", NOW).unwrap_err().contains("a CA that is not trusted"));
        }
        let signed = verify(0, 3, "other", NOW).unwrap_err();
        assert!(signed.contains("a CA that is not trusted"), "version 1 may not sign others: {signed}");
    }

    /// Builds a root CA, an intermediate CA, and a leaf certificate with only the common name `name`. `change` can
    /// adjust their parameters before signing.
    fn chain(name: &str, change: impl Fn(&mut [rcgen::CertificateParams; 3])) -> [CertificateDer<'static>; 3] {
        let mut all = ["root", "intermediate", name].map(|name| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params
        });
        change(&mut all);
        let keys = [(); 3].map(|()| rcgen::KeyPair::generate().unwrap());
        [(0, 0), (1, 0), (2, 1)].map(|(own, signer)| {
            let issuer = rcgen::Issuer::from_params(&all[signer], &keys[signer]);
            all[own].signed_by(&keys[own], &issuer).unwrap().der().clone()
        })
    }

    #[test]
    fn name_constraints_apply_to_the_common_name() {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let domain = |name: &str| rcgen::GeneralSubtree::DnsName(name.to_owned());
        let network = rcgen::GeneralSubtree::IpAddress(rcgen::CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8));
        let constraints = rcgen::NameConstraints {
            permitted_subtrees: vec![domain("a.test"), network],
            excluded_subtrees: vec![domain("secret.a.test")],
        };
        let hosts = ["a.test", "b.a.test", "10.1.2.3", "b.test", "ba.test", "x.secret.a.test", "11.1.2.3"];
        for ca in [0, 1] {
            let accepted = hosts.map(|host| {
                let [root, intermediate, leaf] = chain(host, |all| {
                    all[ca].name_constraints = Some(constraints.clone());
                    all[2].is_ca = rcgen::IsCa::NoCa;
                });
                let trust = ServerCertificateVerifier::new(provider(), Some(vec![root]), true).unwrap();
                trust.verify_server_cert(&leaf, &[intermediate], &host.try_into().unwrap(), &[], now).is_ok()
            });
            assert_eq!(accepted, [true, true, true, false, false, false, false], "constraints in CA {ca}");
        }
    }

    #[test]
    fn whole_client_chain_must_allow_client_auth() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        for (restricted, usage) in (0..3).flat_map(|index| [(index, ClientAuth), (index, ServerAuth)]) {
            let [root, intermediate, leaf] =
                chain("app", |all| all[restricted].extended_key_usages = vec![usage.clone()]);
            let verified = ClientCertificateVerifier::new(provider(), vec![root], true).unwrap().verify_client_cert(
                &leaf,
                &[intermediate],
                now,
            );
            assert_eq!(verified.is_ok(), usage == ClientAuth, "{usage:?} in certificate {restricted}");
        }
    }

    #[test]
    fn cas_with_the_same_name_do_not_share_constraints() {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let limits: [fn(&mut rcgen::CertificateParams); 2] = [
            |ca| ca.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth],
            |ca| {
                let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName("b.test".to_owned())];
                ca.name_constraints = Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
            },
        ];
        for (limit, ca) in limits.into_iter().flat_map(|limit| [(limit, 0), (limit, 1)]) {
            let free = chain("app.a.test", |_| ());
            let limited = chain("app.a.test", |all| limit(&mut all[ca]));
            let trust = ClientCertificateVerifier::new(provider(), [&limited[..2], &free[..2]].concat(), true).unwrap();
            let is_accepted = |leaf| trust.verify_client_cert(leaf, &free[..2], now).is_ok();
            assert_eq!((is_accepted(&free[2]), is_accepted(&limited[2])), (true, false), "limits in CA {ca}");
        }
    }

    #[test]
    fn client_key_usages_and_common_name_are_checked() {
        use rcgen::KeyUsagePurpose::{DigitalSignature, KeyCertSign, KeyEncipherment};
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        for (name, usages, is_accepted) in [
            ("app.a.test", [KeyCertSign, DigitalSignature], true),
            ("app", [KeyCertSign, DigitalSignature], true),
            ("app.b.test", [KeyCertSign, DigitalSignature], false),
            ("app", [DigitalSignature, DigitalSignature], false),
            ("app", [KeyCertSign, KeyEncipherment], false),
        ] {
            let [root, intermediate, leaf] = chain(name, |all| {
                let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName("a.test".to_owned())];
                all[0].name_constraints =
                    Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
                (all[1].key_usages, all[2].key_usages) = (vec![usages[0]], vec![usages[1]]);
                all[2].is_ca = rcgen::IsCa::ExplicitNoCa;
            });
            let trust = ClientCertificateVerifier::new(provider(), vec![root], true).unwrap();
            assert_eq!(trust.verify_client_cert(&leaf, &[intermediate], now).is_ok(), is_accepted, "{name} {usages:?}");
        }
    }

    #[test]
    fn common_name_is_checked_in_every_asn1_string_type() {
        use rcgen::DnValue::{BmpString, TeletexString, UniversalString};
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let name = "app.b.test";
        for value in [
            BmpString(name.try_into().unwrap()),
            TeletexString(name.try_into().unwrap()),
            UniversalString(name.try_into().unwrap()),
        ] {
            for (domain, is_accepted) in [("a.test", false), ("b.test", true)] {
                let [root, intermediate, leaf] = chain(name, |all| {
                    let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName(domain.to_owned())];
                    all[0].name_constraints =
                        Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
                    all[2].distinguished_name.push(rcgen::DnType::CommonName, value.clone());
                    all[2].is_ca = rcgen::IsCa::ExplicitNoCa;
                });
                let trust = ClientCertificateVerifier::new(provider(), vec![root], true).unwrap();
                assert_eq!(trust.verify_client_cert(&leaf, &[intermediate], now).is_ok(), is_accepted, "{value:?}");
            }
        }
    }

    #[test]
    fn errors_name_weak_signatures_and_keys() {
        let weak = verify(0, 4, "localhost", NOW).unwrap_err();
        assert!(weak.contains("CN=localhost was signed with SHA-1"), "{weak}");
        let short = verify(5, 6, "localhost", NOW).unwrap_err();
        assert!(short.contains("CN=short has an RSA key with 1024 bits"), "{short}");
    }

    #[test]
    fn v1_and_ca_certificates_are_accepted_from_clients() {
        let all = certificates();
        let trust = |index: usize| ClientCertificateVerifier::new(provider(), vec![all[index].clone()], true).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        for index in [1, 2] {
            assert!(trust(0).verify_client_cert(&all[index], &[], now).is_ok(), "{index}");
            assert!(trust(3).verify_client_cert(&all[index], &[], now).is_err(), "{index}");
        }
    }
}
