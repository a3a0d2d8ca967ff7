//! Generates a per-cluster certificate authority (CA) and signs node certificates with it.
//!
//! The certificates include the key usages and key identifiers that RFC 5280 requires, because strict clients check
//! them.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, date_time_ymd,
};
use strandline_common::datetime;
use strandline_common::ids::{NodeId, Timestamp};
use strandline_security::expiry::CertificateSummary;

/// The prefix of a cluster CA's common name.
pub(super) const NAME: &str = "Strandline cluster CA";
/// A day, in milliseconds.
const DAY: Timestamp = 86_400_000;

/// The validity period of a certificate, truncated to UTC days when applied.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    from: Timestamp,
    until: Timestamp,
}

impl Validity {
    /// Returns a period that ends `days` days after `now`. It starts one day before `now` to tolerate clock skew.
    pub(super) fn days(now: Timestamp, days: u32) -> Validity {
        Validity { from: now - DAY, until: now + Timestamp::from(days) * DAY }
    }

    /// Returns the validity period of a node's certificate. Expiry is staggered by one week per node id, so that the
    /// certificates do not all expire at once.
    pub(super) fn for_node(self, id: NodeId) -> Validity {
        Validity { until: self.until + Timestamp::from(id.clamp(1, 100) - 1) * 7 * DAY, ..self }
    }

    /// Returns the validity period of the CA. The CA outlives its certificates by ten years, so that it can renew them.
    pub(super) fn for_authority(self) -> Validity {
        Validity { until: self.until + 3650 * DAY, ..self }
    }

    /// Returns the expiry date, such as `2036-12-31`.
    pub(super) fn last_day(self) -> String {
        datetime::show(self.until).chars().take(10).collect()
    }

    fn apply(self, certificate: &mut CertificateParams) {
        let day = |time: Timestamp| {
            let text = datetime::show(time);
            let part = |from: usize, to: usize| text.get(from..to).and_then(|part| part.parse().ok()).unwrap_or(1);
            // The casts cannot truncate: the month and the day have two digits.
            date_time_ymd(part(0, 4), part(5, 7) as u8, part(8, 10) as u8)
        };
        certificate.not_before = day(self.from);
        certificate.not_after = day(self.until);
    }
}

/// A certificate and its private key, both in PEM.
pub(super) struct IssuedCertificate {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// A CA certificate and its private key.
pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate in PEM. For a CA loaded by `read`, this is the whole PEM bundle.
    pub(super) certificate: String,
    /// The private key in PEM.
    pub(super) key: String,
}

impl CertificateAuthority {
    /// Generates a CA. If `validity` is `None`, the CA never expires.
    pub(super) fn new(name: &str, validity: Option<Validity>) -> Result<CertificateAuthority, String> {
        let describe = |cause: rcgen::Error| format!("a certificate for {name}: {cause}");
        let key = KeyPair::generate().map_err(describe)?;
        let mut params = ca_params(name);
        if let Some(validity) = validity {
            validity.apply(&mut params);
        }

        let certificate = params.self_signed(&key).map_err(describe)?.pem();
        let key_pem = key.serialize_pem();
        Ok(CertificateAuthority { issuer: Issuer::new(params, key), certificate, key: key_pem })
    }

    /// Loads a CA created by [`CertificateAuthority::new`] from its private key and a PEM bundle that contains its
    /// certificate. Also returns a summary of that certificate.
    pub(super) fn read(certificates: &str, key: &str) -> Result<(CertificateAuthority, CertificateSummary), String> {
        let pair = KeyPair::from_pem(key).map_err(|cause| format!("ca.key: {cause}"))?;
        let summary =
            CertificateSummary::all_in(certificates).into_iter().find(|summary| summary.public_key == pair.der_bytes());
        let summary = summary.ok_or("ca.key does not match any certificate in ca.pem")?;
        let name = summary.subject.strip_prefix("CN=").filter(|name| name.starts_with(NAME));
        let name = name.ok_or_else(|| format!("the CA {} was not made by strandline init", summary.subject))?;
        let issuer = Issuer::new(ca_params(name), pair);
        Ok((CertificateAuthority { issuer, certificate: certificates.to_owned(), key: key.to_owned() }, summary))
    }

    /// Issues a certificate for the given host names and addresses, and returns the certificate and its key in PEM. If
    /// `validity` is `None`, the certificate never expires.
    pub(super) fn issue_certificate(
        &self,
        name: &str,
        hosts: Vec<String>,
        validity: Option<Validity>,
    ) -> Result<IssuedCertificate, String> {
        let describe = |cause: rcgen::Error| format!("a certificate for {name}: {cause}");
        let key = KeyPair::generate().map_err(describe)?;

        let mut params = CertificateParams::new(hosts).map_err(describe)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        if let Some(validity) = validity {
            validity.apply(&mut params);
        }

        let certificate = params.signed_by(&key, &self.issuer).map_err(describe)?.pem();
        Ok(IssuedCertificate { certificate, key: key.serialize_pem() })
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns the subject alternative names for a node's certificate. An empty or loopback `host` yields all loopback
/// names.
pub(super) fn subject_alt_names(host: &str) -> Vec<String> {
    let host = host.trim_matches(['[', ']']);
    let local = ["localhost", "127.0.0.1", "::1"];
    if host.is_empty() || local.contains(&host) { local.map(str::to_owned).to_vec() } else { vec![host.to_owned()] }
}
