//! A CA that is made for one cluster, and the certificates that it signs.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd};
use strandline_common::datetime;
use strandline_common::ids::Timestamp;

/// A day, in milliseconds.
const DAY: Timestamp = 86_400_000;

/// From when and until when certificates are valid, as days in UTC.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    from: Timestamp,
    until: Timestamp,
}

impl Validity {
    /// Returns the validity for this number of days from `now`. It begins a day earlier, because clocks differ.
    pub(super) fn days(now: Timestamp, days: u32) -> Validity {
        Validity { from: now - DAY, until: now + Timestamp::from(days) * DAY }
    }

    /// Returns the last day, such as `2036-12-31`.
    pub(super) fn last_day(self) -> String {
        datetime::show(self.until).chars().take(10).collect()
    }

    fn apply(self, certificate: &mut CertificateParams) {
        let day = |time: Timestamp| {
            let text = datetime::show(time);
            let part = |from: usize, to: usize| text.get(from..to).and_then(|part| part.parse().ok()).unwrap_or(1);
            // A year has four digits, and a month and a day have two.
            date_time_ymd(part(0, 4), part(5, 7) as u8, part(8, 10) as u8)
        };
        (certificate.not_before, certificate.not_after) = (day(self.from), day(self.until));
    }
}

/// A CA with its key.
pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    validity: Option<Validity>,
    /// Its certificate in PEM.
    pub(super) certificate: String,
    /// Its private key in PEM.
    pub(super) key: String,
}

impl CertificateAuthority {
    /// Makes a CA. Without a validity its certificates do not expire.
    pub(super) fn new(name: &str, validity: Option<Validity>) -> Result<CertificateAuthority, String> {
        let fail = |cause: rcgen::Error| format!("a certificate for {name}: {cause}");
        let key = KeyPair::generate().map_err(fail)?;
        let mut own = CertificateParams::default();
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        own.distinguished_name.push(DnType::CommonName, name);
        if let Some(validity) = validity {
            validity.apply(&mut own);
        }
        let certificate = own.self_signed(&key).map_err(fail)?.pem();
        let text = key.serialize_pem();
        Ok(CertificateAuthority { issuer: Issuer::new(own, key), validity, certificate, key: text })
    }

    /// Returns a certificate for a node with these host names and addresses, and its key, in PEM.
    pub(super) fn certify(&self, name: &str, hosts: Vec<String>) -> Result<(String, String), String> {
        let fail = |cause: rcgen::Error| format!("a certificate for {name}: {cause}");
        let key = KeyPair::generate().map_err(fail)?;
        let mut own = CertificateParams::new(hosts).map_err(fail)?;
        own.distinguished_name.push(DnType::CommonName, name);
        if let Some(validity) = self.validity {
            validity.apply(&mut own);
        }
        Ok((own.signed_by(&key, &self.issuer).map_err(fail)?.pem(), key.serialize_pem()))
    }
}

/// Returns the host names and addresses in the certificate of a node. A node on this machine has those of the machine.
pub(super) fn names_of(host: &str) -> Vec<String> {
    let host = host.trim_matches(['[', ']']);
    let local = ["localhost", "127.0.0.1", "::1"];
    match host.is_empty() || local.contains(&host) {
        true => local.map(str::to_owned).to_vec(),
        false => vec![host.to_owned()],
    }
}
