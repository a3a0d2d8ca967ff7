//! The name constraints of CAs (RFC 5280, section 4.2.1.10), applied to a host that is only in a common name; and the key
//! usages of a client's chain.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::extensions::{GeneralSubtree, KeyUsage};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Returns whether every CA above a certificate may sign for this host. Of several CAs with one name, all must.
pub(crate) fn allow<'a>(
    certificate: &X509Certificate<'_>,
    known: impl Iterator<Item = &'a CertificateDer<'a>>,
    host: &ServerName<'_>,
) -> bool {
    above(certificate, known).iter().all(|ca| may_sign(ca, host))
}

/// Returns whether the key usages and the name constraints allow a client's certificate; rustls checks neither the first,
/// nor a common name. As in OpenSSL, that name counts if it looks like a host and there are no alternative names.
pub(crate) fn allow_client<'a>(
    der: &CertificateDer<'_>,
    presented: &'a [CertificateDer<'a>],
    trusted: &'a [CertificateDer<'a>],
) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
    let may = |certificate: &X509Certificate<'_>, allows: fn(&KeyUsage) -> bool| {
        certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| allows(usage.value)))
    };
    let has_names = certificate.subject_alternative_name().is_ok_and(|names| names.is_some());
    // A host is ASCII, so without the zeros of UTF-16 and UTF-32 it is the same in every type of string.
    let text = |name: &[u8]| name.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect::<String>();
    let names = certificate.subject().iter_common_name().map(|name| text(name.as_slice()));
    let mut hosts =
        names.filter(|name| !has_names && name.contains('.')).filter_map(|name| ServerName::try_from(name).ok());
    may(&certificate, KeyUsage::digital_signature)
        && above(&certificate, presented.iter()).iter().all(|ca| may(ca, KeyUsage::key_cert_sign))
        && above(&certificate, trusted.iter().chain(presented)).iter().all(is_for_clients)
        && hosts.all(|host| allow(&certificate, presented.iter().chain(trusted), &host))
}

/// Returns whether a CA's extended key usage allows clients. rustls checks it in all CAs but the trusted one.
fn is_for_clients(ca: &X509Certificate<'_>) -> bool {
    ca.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth))
}

/// Returns the CAs above a certificate.
fn above<'a>(
    certificate: &X509Certificate<'_>,
    known: impl Iterator<Item = &'a CertificateDer<'a>>,
) -> Vec<X509Certificate<'a>> {
    let mut others: Vec<_> = known.filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect();
    let (mut issuers, mut found) = (vec![certificate.issuer().as_raw().to_vec()], Vec::new());
    while let Some(issuer) = issuers.pop() {
        for ca in others.extract_if(.., |other| other.subject().as_raw() == issuer) {
            issuers.push(ca.issuer().as_raw().to_vec());
            found.push(ca);
        }
    }
    found
}

fn may_sign(ca: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let constraints = match ca.name_constraints() {
        Ok(Some(constraints)) => constraints.value,
        other => return other.is_ok(),
    };
    let matches = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
        subtrees.iter().flatten().filter_map(|subtree| contains(&subtree.base, host)).collect()
    };
    let permitted = matches(&constraints.permitted_subtrees);
    (permitted.is_empty() || permitted.contains(&true)) && !matches(&constraints.excluded_subtrees).contains(&true)
}

/// Returns whether a subtree contains the host; `None` if it is for names of another kind.
fn contains(subtree: &GeneralName<'_>, host: &ServerName<'_>) -> Option<bool> {
    match (subtree, host) {
        (GeneralName::DNSName(domain), ServerName::DnsName(host)) => {
            let (domain, host) = (domain.to_ascii_lowercase(), host.as_ref().to_ascii_lowercase());
            let is_whole = |before: &str| before.is_empty() || before.ends_with('.') || domain.starts_with('.');
            Some(domain.is_empty() || host.strip_suffix(&domain).is_some_and(is_whole))
        }
        (GeneralName::IPAddress(range), ServerName::IpAddress(host)) => {
            let host = match IpAddr::from(*host) {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            let (network, mask) = range.split_at(range.len() / 2);
            let same = host.iter().zip(network).zip(mask).all(|((host, network), mask)| (host ^ network) & mask == 0);
            Some(network.len() == host.len() && same)
        }
        _ => None,
    }
}
