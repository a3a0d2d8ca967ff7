//! TLS settings and the client handshake.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use strandline_common::ids::Timestamp;
use strandline_common::transport::BoxStream;
use strandline_config::security::{self as key, SecurityConfigReader};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion, version};

use super::reloading::ReloadingTlsConfig;
use super::store::{self, KeystoreSource};
use super::tls_eof::EofTolerantStream;
use super::tls_errors::explain;
use super::trust::ServerCertificateVerifier;
use super::{Secret, SecurityConfigError};

/// The supported cipher suites, as pairs of the Java (and rustls) name and the OpenSSL name.
const SUITES: [(&str, &str); 9] = [
    ("TLS_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
    ("TLS_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256"),
    ("TLS_CHACHA20_POLY1305_SHA256", "TLS_CHACHA20_POLY1305_SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "ECDHE-RSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-RSA-CHACHA20-POLY1305"),
];

/// Where to load the local private key and certificate chain from, and their passwords.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsIdentitySource {
    store: KeystoreSource,
    /// The source of the key, if it is not in the store.
    key: Option<KeystoreSource>,
    password: Option<Secret>,
    key_password: Option<Secret>,
}

impl TlsIdentitySource {
    /// Reads the key and its certificates.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn load(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, SecurityConfigError> {
        let passwords = (self.password.as_ref(), self.key_password.as_ref());
        store::identity(&self.store, self.key.as_ref(), passwords, provider)
    }
}

/// Returns the path of a file source, or `None` for inline PEM.
fn file(source: &KeystoreSource) -> Option<&str> {
    match source {
        KeystoreSource::File(_, path) => Some(path),
        KeystoreSource::Inline(..) => None,
    }
}

/// Where the trusted certificates come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsTrustSource {
    /// The truststore.
    pub store: KeystoreSource,
    /// The truststore's password.
    pub password: Option<Secret>,
}

/// The TLS settings (`ssl.*`) of a client or a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The private key and certificate chain to present to peers.
    pub identity: Option<TlsIdentitySource>,
    /// The certificates to trust, or `None` to use the system's trusted certificates.
    pub trust: Option<TlsTrustSource>,
    /// Whether to verify that the broker's certificate matches the host name used to connect.
    pub checks_name: bool,
    versions: Vec<String>,
    suites: Vec<String>,
}

impl TlsSettings {
    /// Reads the settings from the configuration.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn from_config(keys: &SecurityConfigReader<'_>) -> Result<TlsSettings, SecurityConfigError> {
        let secret = |text: Option<String>| text.filter(|text| !text.is_empty()).map(Secret::new);
        let inline = |key: &'static str, text| secret(text).map(|text| KeystoreSource::Inline(key, text));
        let from_file = |key: &'static str, text: Option<String>| {
            text.filter(|text| !text.is_empty()).map(|path| KeystoreSource::File(key, path))
        };

        let store = inline(key::SSL_KEYSTORE_CERTIFICATE_CHAIN.name(), keys.get(key::SSL_KEYSTORE_CERTIFICATE_CHAIN))
            .or_else(|| from_file(key::SSL_KEYSTORE_LOCATION.name(), keys.get(key::SSL_KEYSTORE_LOCATION)))
            .or_else(|| {
                from_file(key::SSL_CERTIFICATE_LOCATION.name(), keys.client_only(key::SSL_CERTIFICATE_LOCATION))
            });
        let private_key = inline(key::SSL_KEYSTORE_KEY.name(), keys.get(key::SSL_KEYSTORE_KEY))
            .or_else(|| from_file(key::SSL_KEY_LOCATION.name(), keys.client_only(key::SSL_KEY_LOCATION)));
        let identity = match (store, private_key) {
            (Some(store), key) => Some(TlsIdentitySource {
                store,
                key,
                password: secret(keys.get(key::SSL_KEYSTORE_PASSWORD)),
                key_password: secret(keys.get(key::SSL_KEY_PASSWORD)),
            }),
            (None, Some(key)) => {
                return Err(SecurityConfigError(format!("{} is set: its certificate must be set too", key.key())));
            }
            (None, None) => None,
        };

        let trust = inline(key::SSL_TRUSTSTORE_CERTIFICATES.name(), keys.get(key::SSL_TRUSTSTORE_CERTIFICATES))
            .or_else(|| from_file(key::SSL_TRUSTSTORE_LOCATION.name(), keys.get(key::SSL_TRUSTSTORE_LOCATION)));
        let identification_algorithm = keys.get(key::SSL_ENDPOINT_IDENTIFICATION_ALGORITHM);
        Ok(TlsSettings {
            identity,
            trust: trust
                .map(|trust| TlsTrustSource { store: trust, password: secret(keys.get(key::SSL_TRUSTSTORE_PASSWORD)) }),
            checks_name: !identification_algorithm.is_empty() && !identification_algorithm.eq_ignore_ascii_case("none"),
            versions: keys.get(key::SSL_ENABLED_PROTOCOLS),
            suites: keys.get(key::SSL_CIPHER_SUITES),
        })
    }

    /// Returns the paths of all files with certificates and keys.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        let identity_sources = self.identity.iter().flat_map(|identity| [Some(&identity.store), identity.key.as_ref()]);
        let trust_sources = self.trust.iter().map(|trust| &trust.store);
        identity_sources.flatten().chain(trust_sources).filter_map(file)
    }

    /// Returns these settings without a client certificate, for connecting to servers other than brokers.
    pub fn without_identity(self) -> TlsSettings {
        TlsSettings { identity: None, ..self }
    }

    /// Returns the crypto provider, restricted to the configured cipher suites.
    ///
    /// # Errors
    /// If none of the configured cipher suites is supported.
    pub fn provider(&self) -> Result<Arc<CryptoProvider>, SecurityConfigError> {
        // rustls prefers a provider with post-quantum algorithms, whose C library is far larger.
        #[allow(deprecated)]
        let mut provider = ring::default_provider();
        if !self.suites.is_empty() {
            let wanted: Vec<&str> = self
                .suites
                .iter()
                .flat_map(|name| name.split(':'))
                .filter_map(|name| SUITES.iter().find(|(java, openssl)| *java == name || *openssl == name))
                .map(|(java, _)| *java)
                .collect();
            // rustls prefixes the TLS 1.3 suites with `TLS13_` instead of `TLS_`.
            let name = |suite: &dyn std::fmt::Debug| format!("{suite:?}").replace("TLS13_", "TLS_");
            provider.cipher_suites.retain(|suite| wanted.contains(&name(&suite.suite()).as_str()));
        }

        if provider.cipher_suites.is_empty() {
            let known = SUITES.map(|(java, _)| java).join(", ");
            let suites = self.suites.join(",");
            return Err(SecurityConfigError(format!(
                "ssl.cipher.suites is {suites}: it must include at least one of {known}"
            )));
        }
        Ok(Arc::new(provider))
    }

    /// Builds the verifier for server certificates. If `verifies` is false, it accepts any certificate.
    fn trust(
        &self,
        provider: &Arc<CryptoProvider>,
        verifies: bool,
    ) -> Result<ServerCertificateVerifier, SecurityConfigError> {
        let trusted = match &self.trust {
            _ if !verifies => None,
            Some(TlsTrustSource { store: source, password }) => Some(store::trusted(source, password.as_ref())?),
            None => Some(system()?.to_vec()),
        };
        ServerCertificateVerifier::new(provider.clone(), trusted, self.checks_name)
    }

    /// Returns why a client with these settings would reject their own certificate if a server at `host` presented it.
    /// Returns `None` if the certificate would be accepted, or if it cannot be loaded.
    pub fn refusal_of_itself(&self, host: &str, now: Timestamp) -> Option<String> {
        let provider = self.provider().ok()?;
        let identity = self.identity.as_ref()?.load(&provider).ok()?;
        let verifies = true;
        let trust = match self.trust(&provider, verifies) {
            Ok(trust) => trust,
            Err(error) => return Some(error.0),
        };

        let name = ServerName::try_from(host.to_owned()).ok()?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(u64::try_from(now).unwrap_or(0)));
        let (leaf, issuers) = identity.cert.split_first()?;
        let error = trust.verify_server_cert(leaf, issuers, &name, &[], now).err()?;
        Some(explain(&io::Error::other(error), host))
    }

    /// Returns the enabled TLS versions.
    ///
    /// # Errors
    /// If none of the configured versions is supported.
    pub fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, SecurityConfigError> {
        let known = [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)];
        let has = |name: &str| self.versions.iter().any(|wanted| wanted == name);
        let versions: Vec<_> = known.into_iter().filter(|(name, _)| has(name)).map(|(_, version)| version).collect();
        if versions.is_empty() {
            let given = self.versions.join(",");
            return Err(SecurityConfigError(format!(
                "ssl.enabled.protocols is {given}: it must include TLSv1.2 or TLSv1.3"
            )));
        }
        Ok(versions)
    }
}

/// A TLS connector. Clones share the certificates and keys, which are reloaded when their files change.
#[derive(Debug, Clone)]
pub struct TlsClient {
    config: Arc<ReloadingTlsConfig<ClientConfig>>,
}

impl TlsClient {
    /// Creates a client that verifies the server's certificate.
    ///
    /// # Errors
    /// The errors of [`TlsClient::with_verification`].
    pub fn new(settings: &TlsSettings) -> Result<TlsClient, SecurityConfigError> {
        let verifies = true;
        TlsClient::with_verification(settings, verifies)
    }

    /// Loads the certificates and keys that the settings refer to. If `verifies` is false, any server certificate is
    /// accepted.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn with_verification(settings: &TlsSettings, verifies: bool) -> Result<TlsClient, SecurityConfigError> {
        let client = TlsClient::with_deferred_errors(settings.clone(), verifies);
        client.check()?;
        Ok(client)
    }

    /// Like [`TlsClient::with_verification`], but defers load errors, because a node's settings may change before it
    /// connects ([`TlsClient::follow`]).
    pub(super) fn with_deferred_errors(settings: TlsSettings, verifies: bool) -> TlsClient {
        TlsClient { config: Arc::new(ReloadingTlsConfig::new(settings, move |settings| load(settings, verifies))) }
    }

    /// Checks that the certificates and keys could be read.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn check(&self) -> Result<(), SecurityConfigError> {
        self.config.get().map(drop)
    }

    /// Applies updated TLS settings to new connections. Returns whether the settings changed.
    ///
    /// # Errors
    /// If the new certificates or keys cannot be loaded. The old ones stay in use.
    pub fn follow(&self, settings: TlsSettings) -> Result<bool, SecurityConfigError> {
        self.config.set(settings)
    }

    /// Performs the handshake with the server at `host`.
    ///
    /// # Errors
    /// An I/O or TLS error. [`super::tls_errors::explain`] turns it into a message for users.
    pub async fn connect(&self, stream: BoxStream, host: &str) -> io::Result<BoxStream> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host} is not a host name")))?;
        self.config.reload_if_changed();
        let config = self.config.get().map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        Ok(Box::new(EofTolerantStream(stream)))
    }
}

fn load(settings: &TlsSettings, verifies: bool) -> Result<Arc<ClientConfig>, SecurityConfigError> {
    let provider = settings.provider()?;
    let trust = settings.trust(&provider, verifies)?;
    let identity = settings.identity.as_ref().map(|source| source.load(&provider)).transpose()?;

    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&settings.versions()?)
        .map_err(|cause| SecurityConfigError(format!("ssl.cipher.suites and ssl.enabled.protocols: {cause}")))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// Returns the certificates that the system trusts. They are read once.
pub(super) fn system() -> Result<&'static [CertificateDer<'static>], SecurityConfigError> {
    static SYSTEM: OnceLock<Vec<CertificateDer<'static>>> = OnceLock::new();
    let certificates = SYSTEM.get_or_init(|| rustls_native_certs::load_native_certs().certs);
    if certificates.is_empty() {
        let message = "this system has no trusted certificates (Debian: the package ca-certificates): install them, \
                        or specify a CA file with ssl.truststore.location";
        return Err(SecurityConfigError(message.to_owned()));
    }
    Ok(certificates)
}

/// Builds a root store from `certificates`, skipping any that cannot be parsed.
pub(super) fn roots(certificates: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    Arc::new(roots)
}
