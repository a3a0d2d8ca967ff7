//! Certificate checks that rustls omits: CA name constraints (RFC 5280, section 4.2.1.10) on a host that appears only
//! in the common name, and key usages in a client's chain.
//!
//! A CA's constraints apply only to the chains that it signed, so chains are built by verifying signatures rather than
//! by matching names alone.

use std::net::IpAddr;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::{GeneralSubtree, KeyUsage};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The maximum number of presented certificates to consider. This bounds the signature checks that a peer can trigger.
const MAX_PRESENTED: usize = 16;

/// The presented and trusted CAs from which a certificate's chain can be built.
pub(crate) struct CertificateAuthorities<'a> {
    pub(crate) provider: &'a CryptoProvider,
    pub(crate) presented: &'a [CertificateDer<'a>],
    pub(crate) trusted: &'a [CertificateDer<'a>],
    pub(crate) now: UnixTime,
}

impl CertificateAuthorities<'_> {
    /// Returns whether a certificate has a chain in which every CA may sign for this host.
    pub(crate) fn allow(&self, certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
        self.has_chain(certificate, |ca, _| may_sign(ca, host))
    }

    /// Returns whether key usages and name constraints permit a client certificate. rustls checks neither key usages
    /// nor constraints on the common name. As in OpenSSL, the common name is checked if it looks like a host name and
    /// the certificate has no subject alternative names.
    pub(crate) fn allow_client(&self, der: &CertificateDer<'_>) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };

        let has_usage = |certificate: &X509Certificate<'_>, allows: fn(&KeyUsage) -> bool| {
            certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| allows(usage.value)))
        };
        let has_alternative_names = certificate.subject_alternative_name().is_ok_and(|names| names.is_some());
        // Host names are ASCII, so dropping the zero bytes of UTF-16 and UTF-32 decodes every ASN.1 string type.
        let decode_name =
            |name: &[u8]| name.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect::<String>();
        let names = certificate.subject().iter_common_name().map(|name| decode_name(name.as_slice()));
        let hosts = names.filter(|name| !has_alternative_names && name.contains('.'));
        let hosts: Vec<ServerName<'_>> = hosts.filter_map(|name| ServerName::try_from(name).ok()).collect();

        has_usage(&certificate, KeyUsage::digital_signature)
            && self.has_chain(&certificate, |ca, is_trusted| {
                (is_trusted || has_usage(ca, KeyUsage::key_cert_sign))
                    && is_for_clients(ca)
                    && hosts.iter().all(|host| may_sign(ca, host))
            })
    }

    /// Returns whether a chain of valid signatures leads from `certificate` to a trusted root, using only CAs that
    /// `allows` accepts. A root is a trusted CA that is self-issued or not signed by any trusted CA. The second
    /// argument of `allows` is whether the CA is itself trusted.
    fn has_chain(
        &self,
        certificate: &X509Certificate<'_>,
        allows: impl Fn(&X509Certificate<'_>, bool) -> bool,
    ) -> bool {
        let parse = |der| X509Certificate::from_der(der).ok().map(|(_, ca)| ca);
        let now = i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX);
        let is_current = |ca: &X509Certificate<'_>| {
            (ca.validity().not_before.timestamp()..=ca.validity().not_after.timestamp()).contains(&now)
        };

        let trusted: Vec<_> = self.trusted.iter().filter_map(|der| parse(der)).collect();
        let presented = self.presented.iter().take(MAX_PRESENTED).filter_map(|der| parse(der));
        let presented: Vec<_> = presented.filter(|ca| ca.is_ca() && is_current(ca)).collect();
        let is_root = |ca: &X509Certificate<'_>| {
            ca.issuer().as_raw() == ca.subject().as_raw() || !trusted.iter().any(|other| self.has_signed(other, ca))
        };

        // Visit each CA at most once, so that cross-signed certificates cannot cause a loop.
        let mut unused: Vec<_> =
            trusted.iter().map(|ca| (ca, true)).chain(presented.iter().map(|ca| (ca, false))).collect();
        let mut pending = vec![certificate];
        while let Some(subject) = pending.pop() {
            for (ca, is_trusted) in unused.extract_if(.., |(ca, _)| self.has_signed(ca, subject)) {
                if allows(ca, is_trusted) {
                    if is_trusted && is_root(ca) {
                        return true;
                    }
                    pending.push(ca);
                }
            }
        }
        false
    }

    fn has_signed(&self, ca: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
        let key = &ca.public_key().subject_public_key.data;
        let signature = &certificate.signature_value.data;
        let mut algorithms = self.provider.signature_verification_algorithms.all.iter();
        ca.subject().as_raw() == certificate.issuer().as_raw()
            && algorithms.any(|algorithm| {
                algorithm.verify_signature(key, certificate.tbs_certificate.as_ref(), signature).is_ok()
            })
    }
}

/// Returns whether a CA's extended key usage permits client authentication. rustls checks this for every CA except the
/// trust anchor.
fn is_for_clients(ca: &X509Certificate<'_>) -> bool {
    ca.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth))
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

/// Returns whether `subtree` contains the host, or `None` if the subtree constrains a different type of name.
fn contains(subtree: &GeneralName<'_>, host: &ServerName<'_>) -> Option<bool> {
    match (subtree, host) {
        (GeneralName::DNSName(domain), ServerName::DnsName(host)) => {
            let domain = domain.to_ascii_lowercase();
            let host = host.as_ref().to_ascii_lowercase();
            let is_label_boundary =
                |before: &str| before.is_empty() || before.ends_with('.') || domain.starts_with('.');
            Some(domain.is_empty() || host.strip_suffix(&domain).is_some_and(is_label_boundary))
        }
        (GeneralName::IPAddress(range), ServerName::IpAddress(host)) => {
            let host = match IpAddr::from(*host) {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            // An IP constraint is an address followed by a mask of the same length.
            let (network, mask) = range.split_at(range.len() / 2);
            let is_in_network =
                host.iter().zip(network).zip(mask).all(|((host, network), mask)| (host ^ network) & mask == 0);
            Some(network.len() == host.len() && is_in_network)
        }
        _ => None,
    }
}
