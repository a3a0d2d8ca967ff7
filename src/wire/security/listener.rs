//! A listener's security settings: TLS, with certificates that are reloaded when their files change, and SASL users.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::transport::BoxStream;
use strandline_config::ConfigValues;
use strandline_config::listener::ListenerSpec;
use strandline_config::security::{self as key, SecurityConfigReader};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::SecurityConfigError;
use super::expiry::{CertificateSummary, first_to_expire};
use super::issuer::OAuthIssuer;
use super::jaas;
use super::kerberos::KerberosAcceptor;
use super::names::{SslPrincipalMapper, subject};
use super::reloading::ReloadingTlsConfig;
use super::sasl::SaslMechanism;
use super::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
use super::sasl::server::SaslPlainPasswords;
use super::store;
use super::tls::{TlsSettings, TlsTrustSource, system};
use super::tls_eof::EofTolerantStream;
use super::trust::{ClientCertificateVerifier, is_for};

/// The minimum interval between checks for changed certificate files.
const RELOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS and SASL settings of one listener.
#[derive(Debug, Default)]
pub struct ListenerSecurity {
    /// The TLS server, if TLS is enabled.
    pub tls: Option<TlsServer>,
    /// The SASL settings, if SASL is enabled.
    pub logins: Option<Arc<SaslSettings>>,
}

impl ListenerSecurity {
    /// Reads the settings of a listener. [`ListenerSecurity::check`] reports certificates and keys that cannot be read.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn from_config(values: &ConfigValues, spec: &ListenerSpec) -> Result<ListenerSecurity, SecurityConfigError> {
        let keys = SecurityConfigReader::of_listener(values, &spec.endpoint.name);
        let named = named(spec);
        let tls =
            if spec.protocol.has_tls() { TlsServer::new(&keys, spec.protocol.has_login()).map(Some) } else { Ok(None) };
        let logins = if spec.protocol.has_login() { SaslSettings::new(values, &keys).map(Some) } else { Ok(None) };
        Ok(ListenerSecurity { tls: tls.map_err(&named)?, logins: logins.map_err(&named)?.map(Arc::new) })
    }

    /// Checks that the listener's certificates and keys were loaded.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn check(&self, spec: &ListenerSpec) -> Result<(), SecurityConfigError> {
        let checked = self.tls.as_ref().map(|tls| tls.config.get().map(drop));
        checked.transpose().map(drop).map_err(named(spec))
    }

    /// Applies updated TLS settings to new connections. Returns whether the settings changed.
    ///
    /// # Errors
    /// If the new certificates or keys cannot be loaded. The old ones stay in use.
    pub fn follow(&self, values: &ConfigValues, spec: &ListenerSpec) -> Result<bool, SecurityConfigError> {
        let Some(tls) = &self.tls else { return Ok(false) };
        let settings = TlsSettings::from_config(&SecurityConfigReader::of_listener(values, &spec.endpoint.name));
        settings.and_then(|settings| tls.config.set(settings)).map_err(named(spec))
    }
}

/// Returns a function that prefixes an error with the listener's endpoint.
fn named(spec: &ListenerSpec) -> impl Fn(SecurityConfigError) -> SecurityConfigError {
    let listener = spec.endpoint.to_string();
    move |error| SecurityConfigError(format!("listener {listener}: {error}"))
}

/// The certificates that a listener presents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerCertificates {
    /// A counter that increases each time the certificates are loaded.
    pub load_count: u64,
    /// The first certificate in the chain to expire, including its CA in the truststore.
    pub first_to_expire: Option<CertificateSummary>,
    /// Why the changed files could not be reloaded. A restart would fail for the same reason.
    pub reload_error: Option<SecurityConfigError>,
    own_certificate: Option<CertificateDer<'static>>,
}

impl ServerCertificates {
    /// Returns whether the listener's own certificate is valid for `host`, or `None` if either cannot be parsed.
    pub(super) fn names_host(&self, host: &str) -> Option<bool> {
        let (_, certificate) = X509Certificate::from_der(self.own_certificate.as_ref()?).ok()?;
        Some(is_for(&certificate, &ServerName::try_from(host).ok()?))
    }
}

/// The TLS configuration and certificate details loaded from a listener's settings.
struct LoadedTlsConfig {
    config: Arc<ServerConfig>,
    load_count: u64,
    first_to_expire: Option<CertificateSummary>,
    own_certificate: Option<CertificateDer<'static>>,
}

/// A connection that has completed its TLS handshake.
pub struct AcceptedTlsStream {
    /// The encrypted stream.
    pub stream: BoxStream,
    /// The user that the client's certificate maps to, if the client sent one.
    pub certificate_user: Option<String>,
}

/// Accepts TLS connections.
#[derive(Debug)]
pub struct TlsServer {
    config: ReloadingTlsConfig<LoadedTlsConfig>,
    rules: SslPrincipalMapper,
    /// When the files were last checked for changes, on the monotonic clock.
    last_checked_at: Mutex<Duration>,
}

impl TlsServer {
    fn new(keys: &SecurityConfigReader<'_>, has_login: bool) -> Result<TlsServer, SecurityConfigError> {
        let settings = TlsSettings::from_config(keys)?;
        // As in Kafka, a SASL listener honors only its listener-specific `ssl.client.auth`.
        let client_auth =
            if has_login { keys.prefixed_value(key::SSL_CLIENT_AUTH) } else { Some(keys.get(key::SSL_CLIENT_AUTH)) };
        let client_auth = client_auth.unwrap_or_else(|| "none".to_owned());
        let rules = SslPrincipalMapper::parse(&keys.get(key::SSL_PRINCIPAL_MAPPING_RULES))?;
        let readings = AtomicU64::new(0);
        let config = ReloadingTlsConfig::new(settings, move |settings| {
            load(settings, &client_auth, readings.fetch_add(1, Ordering::Relaxed))
        });
        Ok(TlsServer { config, rules, last_checked_at: Mutex::default() })
    }

    /// Reloads the files if they have changed, and returns the certificates that the next connection will see. Returns
    /// `None` if they have never loaded successfully.
    pub fn presented(&self) -> Option<ServerCertificates> {
        self.config.reload_if_changed();
        let loaded = self.config.get().ok()?;
        Some(ServerCertificates {
            load_count: loaded.load_count,
            first_to_expire: loaded.first_to_expire.clone(),
            reload_error: self.config.unreadable(),
            own_certificate: loaded.own_certificate.clone(),
        })
    }

    /// Performs the TLS handshake. `now` is on the monotonic clock.
    ///
    /// # Errors
    /// If the handshake fails, or no rule maps the certificate to a user.
    pub async fn accept(&self, stream: BoxStream, now: Duration) -> io::Result<AcceptedTlsStream> {
        let is_due = {
            let mut last_checked_at = self.last_checked_at.lock();
            let is_due = now.saturating_sub(*last_checked_at) >= RELOAD_CHECK_INTERVAL;
            if is_due {
                *last_checked_at = now;
            }
            is_due
        };
        if is_due {
            self.config.reload_if_changed();
        }

        let config = self.config.get().map_err(io::Error::other)?.config.clone();
        let stream = TlsAcceptor::from(config).accept(stream).await?;

        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let user = match certificate {
            Some(certificate) => {
                let subject = subject(certificate).unwrap_or_default();
                let user = self.rules.apply(&subject).ok_or_else(|| {
                    io::Error::other(format!(
                        "no rule of ssl.principal.mapping.rules matches the certificate of {subject}"
                    ))
                })?;
                Some(user)
            }
            None => None,
        };
        Ok(AcceptedTlsStream { stream: Box::new(EofTolerantStream(stream)), certificate_user: user })
    }
}

/// Reads the certificates and builds a listener's TLS configuration. `client_auth` is the value of `ssl.client.auth`.
fn load(
    settings: &TlsSettings,
    client_auth: &str,
    reload_number: u64,
) -> Result<Arc<LoadedTlsConfig>, SecurityConfigError> {
    let provider = settings.provider()?;
    let builder =
        ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&settings.versions()?)
            .map_err(|cause| SecurityConfigError(format!("ssl.cipher.suites and ssl.enabled.protocols: {cause}")))?;

    let builder = if client_auth == "none" {
        builder.with_no_client_auth()
    } else {
        let trusted = match &settings.trust {
            Some(TlsTrustSource { store: source, password }) => store::trusted(source, password.as_ref())?,
            None => system()?.to_vec(),
        };
        let trust = ClientCertificateVerifier::new(provider, trusted, client_auth == "required")?;
        builder.with_client_cert_verifier(Arc::new(trust))
    };

    let source = settings.identity.as_ref().ok_or_else(|| {
        SecurityConfigError("ssl.keystore.location is not set: TLS needs a certificate with its key".to_owned())
    })?;
    let identity = source.load(builder.crypto_provider())?;

    // Ignore truststore errors, because a listener that does not request client certificates works without a
    // truststore.
    let trusted = settings.trust.as_ref().and_then(|trust| store::trusted(&trust.store, trust.password.as_ref()).ok());
    let first_to_expire = first_to_expire(&identity.cert, &trusted.unwrap_or_default());
    let own_certificate = identity.cert.first().cloned();

    let config = Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity))));
    Ok(Arc::new(LoadedTlsConfig { config, load_count: reload_number, first_to_expire, own_certificate }))
}

/// Parses `sasl.enabled.mechanisms`, which must not be empty.
fn enabled_mechanisms(keys: &SecurityConfigReader<'_>) -> Result<Vec<SaslMechanism>, SecurityConfigError> {
    let known = SaslMechanism::ALL.map(SaslMechanism::name).join(", ");

    let mut mechanisms = Vec::new();
    for name in keys.get(key::SASL_ENABLED_MECHANISMS) {
        let Some(mechanism) = SaslMechanism::named(&name) else {
            return Err(SecurityConfigError(format!(
                "sasl.enabled.mechanisms contains the unknown mechanism {name}: expected one or more of {known}"
            )));
        };
        mechanisms.push(mechanism);
    }

    if mechanisms.is_empty() {
        return Err(SecurityConfigError(format!("sasl.enabled.mechanisms is empty: expected one or more of {known}")));
    }
    Ok(mechanisms)
}

/// Returns the users and passwords that the JAAS config `text` defines.
fn parse_passwords(keys: &SecurityConfigReader<'_>, text: &str) -> Result<SaslPlainPasswords, SecurityConfigError> {
    let module = jaas::parse(text)
        .map_err(|problem| SecurityConfigError(format!("{}: {problem}", keys.name_of(key::SASL_JAAS_CONFIG))))?;
    Ok(SaslPlainPasswords::from_module(&module))
}

/// The users in the JAAS config of each SCRAM mechanism.
#[derive(Debug, Default)]
pub struct JaasScramUsers {
    sha256: SaslPlainPasswords,
    sha512: SaslPlainPasswords,
}

impl JaasScramUsers {
    /// Defines the users of `module` for both mechanisms.
    #[cfg(test)]
    pub(super) fn from_module(module: &jaas::JaasLoginModule) -> JaasScramUsers {
        JaasScramUsers {
            sha256: SaslPlainPasswords::from_module(module),
            sha512: SaslPlainPasswords::from_module(module),
        }
    }

    /// Derives a user's credential. A user that only one mechanism lists can log in with both.
    pub fn credential(&self, hash: ScramHashAlgorithm, user: &str) -> Option<StoredScramCredential> {
        let by_precedence = match hash {
            ScramHashAlgorithm::Sha256 => [&self.sha256, &self.sha512],
            ScramHashAlgorithm::Sha512 => [&self.sha512, &self.sha256],
        };
        by_precedence.into_iter().find_map(|users| users.credential(hash, user))
    }
}

/// A listener's SASL settings.
#[derive(Debug)]
pub struct SaslSettings {
    /// The enabled mechanisms.
    pub mechanisms: Vec<SaslMechanism>,
    /// The users and passwords for PLAIN.
    pub passwords: SaslPlainPasswords,
    /// The SCRAM users that the listener's JAAS config defines as `user_NAME="PASSWORD"`. Other SCRAM users are stored
    /// in the metadata.
    pub scram: JaasScramUsers,
    /// The issuer of tokens, for OAUTHBEARER.
    pub issuer: Option<Arc<OAuthIssuer>>,
    /// The keytab and the rules, for GSSAPI.
    pub kerberos: Option<KerberosAcceptor>,
    /// `connections.max.reauth.ms` for each mechanism that limits its session lifetime.
    pub max_sessions: BTreeMap<SaslMechanism, Duration>,
    /// `connection.failed.authentication.delay.ms`
    pub failed_authentication_delay: Duration,
    /// `sasl.server.max.receive.size`
    pub max_receive_size: usize,
}

impl SaslSettings {
    fn new(values: &ConfigValues, keys: &SecurityConfigReader<'_>) -> Result<SaslSettings, SecurityConfigError> {
        let mechanisms = enabled_mechanisms(keys)?;
        let mut max_sessions = BTreeMap::new();
        for mechanism in &mechanisms {
            let max_reauth_ms = keys.of_mechanism(mechanism.name()).get(key::CONNECTIONS_MAX_REAUTH_MS);
            if let Some(lifetime) = positive(max_reauth_ms) {
                max_sessions.insert(*mechanism, lifetime);
            }
        }

        let mut logins = SaslSettings {
            passwords: SaslPlainPasswords::default(),
            scram: JaasScramUsers::default(),
            issuer: None,
            kerberos: None,
            max_sessions,
            failed_authentication_delay: positive(values.get(key::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS))
                .unwrap_or_default(),
            max_receive_size: usize::try_from(values.get(key::SASL_SERVER_MAX_RECEIVE_SIZE)).unwrap_or(0),
            mechanisms,
        };

        if logins.mechanisms.contains(&SaslMechanism::Plain) {
            let keys = keys.of_mechanism(SaslMechanism::Plain.name());
            let text = keys.prefixed_value(key::SASL_JAAS_CONFIG).flatten().ok_or_else(|| {
                let name = keys.name_of(key::SASL_JAAS_CONFIG);
                SecurityConfigError(format!(
                    "{name} is not set: PLAIN needs users, as in CLASS required user_app=\"secret\";"
                ))
            })?;
            logins.passwords = parse_passwords(&keys, &text)?;
        }

        let scram_users = [
            (SaslMechanism::ScramSha256, &mut logins.scram.sha256),
            (SaslMechanism::ScramSha512, &mut logins.scram.sha512),
        ];
        for (mechanism, users) in scram_users {
            let keys = keys.of_mechanism(mechanism.name());
            if let Some(text) = keys.prefixed_value(key::SASL_JAAS_CONFIG).flatten() {
                *users = parse_passwords(&keys, &text)?;
            }
        }

        if logins.mechanisms.contains(&SaslMechanism::OauthBearer) {
            let keys = keys.of_mechanism(SaslMechanism::OauthBearer.name());
            logins.issuer = Some(Arc::new(OAuthIssuer::from_config(&keys)?));
        }
        if logins.mechanisms.contains(&SaslMechanism::Gssapi) {
            let keys = keys.of_mechanism(SaslMechanism::Gssapi.name());
            logins.kerberos = Some(KerberosAcceptor::from_config(&keys)?);
        }
        Ok(logins)
    }
}

fn positive(millis: i64) -> Option<Duration> {
    u64::try_from(millis).ok().filter(|millis| *millis > 0).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scram_mechanism_keeps_its_jaas_users() {
        let sha256 = "S required user_ann=\"a\" user_both=\"short\";";
        let sha512 = "S required user_bob=\"b\" user_both=\"long\";";
        let (values, _) = ConfigValues::broker([
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512"),
            ("listener.name.client.scram-sha-256.sasl.jaas.config", sha256),
            ("listener.name.client.scram-sha-512.sasl.jaas.config", sha512),
        ])
        .unwrap();
        let settings = SaslSettings::new(&values, &SecurityConfigReader::of_listener(&values, "CLIENT")).unwrap();

        for (hash, user, config) in [
            (ScramHashAlgorithm::Sha256, "ann", sha256),
            (ScramHashAlgorithm::Sha256, "both", sha256),
            (ScramHashAlgorithm::Sha512, "both", sha512),
            (ScramHashAlgorithm::Sha256, "bob", sha512),
        ] {
            let expected = SaslPlainPasswords::from_module(&jaas::parse(config).unwrap()).credential(hash, user);
            assert_eq!(settings.scram.credential(hash, user), Some(expected.unwrap()), "{user} with {hash:?}");
        }
    }
}
