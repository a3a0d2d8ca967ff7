//! TLS and authentication for a local cluster. Generates the certificates and the security settings of all brokers.
//!
//! Each cluster gets its own CA, whose private key is discarded after signing. Brokers authenticate to each other as a
//! dedicated internal user.

use strandline_common::random;
use strandline_config::listener::SecurityProtocol;
use strandline_security::Secret;

use super::ca::{CertificateAuthority, IssuedCertificate, subject_alt_names};
use super::settings::BrokerSettings;

/// The internal user that brokers and the cluster's own clients authenticate as.
const INTERNAL_USER: &str = "strandline";
/// The name of the controller listener in a multi-broker cluster.
pub(super) const CONTROLLERS: &str = "CONTROLLER";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";

/// The security options of a local cluster are invalid, or its certificates cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ClusterAccessError(pub String);

impl From<String> for ClusterAccessError {
    fn from(message: String) -> ClusterAccessError {
        ClusterAccessError(message)
    }
}

impl From<ClusterAccessError> for String {
    fn from(error: ClusterAccessError) -> String {
        error.0
    }
}

/// A user's certificate and private key, both in PEM.
#[derive(Debug, Clone)]
struct ClientCertificate {
    user: String,
    certificate: String,
    key: Secret,
}

/// The protocols, certificates and credentials that clients need to connect to a cluster.
#[derive(Debug, Clone)]
pub struct ClusterAccess {
    /// The security protocol of the main listener.
    pub protocol: SecurityProtocol,
    /// The CA certificate, in PEM.
    pub ca_certificate: Option<String>,
    /// User names and passwords. The cluster's internal user comes first.
    pub users: Vec<(String, Secret)>,
    /// The protocols of the additional listeners.
    pub additional_protocols: Vec<SecurityProtocol>,
    /// One for each user. Empty unless the SSL listener requires client certificates.
    client_certificates: Vec<ClientCertificate>,
}

/// Security options for a new cluster.
#[derive(Debug, Default)]
pub struct ClusterSecurity {
    /// Whether the main listener uses TLS.
    pub has_tls: bool,
    /// User names and passwords. If not empty, the main listener requires authentication.
    pub users: Vec<(String, Secret)>,
    /// The protocols of additional listeners. Each listener is named after its protocol.
    pub protocols: Vec<SecurityProtocol>,
    /// Whether the SSL listener requires a client certificate. The certificate's common name becomes the principal.
    pub has_client_certificates: bool,
}

impl ClusterAccess {
    /// Returns the access settings of a cluster without TLS or authentication.
    pub fn open() -> ClusterAccess {
        ClusterAccess {
            protocol: SecurityProtocol::Plaintext,
            ca_certificate: None,
            users: Vec::new(),
            additional_protocols: Vec::new(),
            client_certificates: Vec::new(),
        }
    }

    /// Adds the broker security settings to `settings`, and generates certificates for `host` if a listener uses TLS.
    ///
    /// # Errors
    /// Returns a message if a user, a protocol or the host is invalid.
    pub fn configure_security(
        settings: &mut BrokerSettings,
        host: &str,
        security: ClusterSecurity,
    ) -> Result<ClusterAccess, ClusterAccessError> {
        let ClusterSecurity { has_tls, users, protocols, has_client_certificates } = security;
        let protocol = match (has_tls, users.is_empty()) {
            (false, true) => SecurityProtocol::Plaintext,
            (true, true) => SecurityProtocol::Ssl,
            (false, false) => SecurityProtocol::SaslPlaintext,
            (true, false) => SecurityProtocol::SaslSsl,
        };
        let other_protocols = SecurityProtocol::ALL
            .into_iter()
            .filter(|candidate| *candidate != protocol && protocols.contains(candidate));
        let mut access =
            ClusterAccess { protocol, additional_protocols: other_protocols.collect(), ..ClusterAccess::open() };

        let all_protocols: Vec<SecurityProtocol> = access.protocols().collect();
        if all_protocols != [SecurityProtocol::Plaintext] {
            settings.set("inter.broker.listener.name", protocol.name());
        }

        if !users.is_empty() {
            // The brokers authenticate to each other as `INTERNAL_USER`, which must be the first user.
            let broker_password = Secret::new(format!("{:032x}", random::value::<u128>()));
            access.users.push((INTERNAL_USER.to_owned(), broker_password));
            access.users.extend(users);
        }
        for listener in all_protocols.iter().filter(|protocol| protocol.has_login()) {
            access.configure_sasl_users(settings, *listener)?;
        }

        if has_client_certificates && !all_protocols.contains(&SecurityProtocol::Ssl) {
            return Err(ClusterAccessError(
                "client_certificates requires an SSL listener: add protocols=['SSL']".to_owned(),
            ));
        }
        if all_protocols.iter().any(|protocol| protocol.has_tls()) {
            let authority = generate_certificates(settings, host)?;
            if has_client_certificates {
                access.require_client_certificates(settings, &authority)?;
            }
            access.ca_certificate = Some(authority.certificate);
        }
        Ok(access)
    }

    /// Returns the protocols of all listeners, the main one first.
    pub fn protocols(&self) -> impl Iterator<Item = SecurityProtocol> {
        std::iter::once(self.protocol).chain(self.additional_protocols.iter().copied())
    }

    /// Returns the client certificate and key of `user`, or `None` if the listener does not require client
    /// certificates. `user` defaults to the cluster's internal user.
    pub fn certificate(&self, protocol: SecurityProtocol, user: Option<&str>) -> Option<(&str, &Secret)> {
        if protocol != SecurityProtocol::Ssl {
            return None;
        }

        let user = user.unwrap_or(INTERNAL_USER);
        let found = self.client_certificates.iter().find(|certificate| certificate.user == user)?;
        Some((&found.certificate, &found.key))
    }

    fn require_client_certificates(
        &mut self,
        settings: &mut BrokerSettings,
        ca: &CertificateAuthority,
    ) -> Result<(), String> {
        settings.set("listener.name.ssl.ssl.client.auth", "required");
        settings.set("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/,DEFAULT");
        // The brokers' own user needs a certificate even if there are no users. Otherwise it is the first of them.
        for user in std::iter::once(INTERNAL_USER).chain(self.users.iter().skip(1).map(|(user, _)| user.as_str())) {
            let IssuedCertificate { certificate, key } = ca.issue_certificate(user, subject_alt_names(""), None)?;
            self.client_certificates.push(ClientCertificate {
                user: user.to_owned(),
                certificate,
                key: Secret::new(key),
            });
        }
        Ok(())
    }

    /// Enables authentication on the controller listener if the cluster has users. Call this after all other settings
    /// are in place.
    pub fn secure_controller_listener(&self, settings: &mut BrokerSettings) {
        let Some((user, password)) = self.users.first() else { return };

        let by_name = || SecurityProtocol::ALL.map(|protocol| format!("{protocol}:{protocol}")).join(",");
        let protocols = settings.get("listener.security.protocol.map").map_or_else(by_name, str::to_owned);
        settings.set("listener.security.protocol.map", &format!("{protocols},{CONTROLLERS}:{}", self.protocol));

        let listener = format!("listener.name.{}", CONTROLLERS.to_ascii_lowercase());
        let password = quote_for_jaas(password);
        let login = format!("{PLAIN} required username=\"{user}\" password={password} user_{user}={password};");
        settings.set("sasl.mechanism.controller.protocol", "PLAIN");
        settings.set(&format!("{listener}.sasl.enabled.mechanisms"), "PLAIN");
        settings.set(&format!("{listener}.plain.sasl.jaas.config"), &login);
    }

    /// Enables ACL authorization, and adds the cluster's internal user to `super.users`.
    ///
    /// # Errors
    /// Returns a message if the cluster has no users.
    pub fn enable_authorization(&self, settings: &mut BrokerSettings) -> Result<(), ClusterAccessError> {
        if self.users.is_empty() {
            return Err(ClusterAccessError(
                "acls requires users: ACLs cannot identify a client without authentication".to_owned(),
            ));
        }
        if !settings.is_set("authorizer.class.name") {
            settings.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        }

        let configured = settings.get("super.users").unwrap_or_default();
        let mut super_users: Vec<String> =
            configured.split(';').filter(|user| !user.is_empty()).map(str::to_owned).collect();
        super_users.push(format!("User:{INTERNAL_USER}"));
        settings.set("super.users", &super_users.join(";"));
        Ok(())
    }

    /// Returns the password of a user.
    pub fn password(&self, user: &str) -> Option<&Secret> {
        self.users.iter().find(|(known, _)| known == user).map(|(_, password)| password)
    }

    /// Returns the client config for the listener that uses `protocol`. If `user` is `None`, the config has no SASL
    /// credentials.
    pub fn client_config(&self, protocol: SecurityProtocol, user: Option<(&str, &Secret)>) -> Vec<(String, String)> {
        let mut pairs = Vec::new();
        let mut set = |key: &str, value: &str| pairs.push((key.to_owned(), value.to_owned()));
        if protocol != SecurityProtocol::Plaintext {
            set("security.protocol", protocol.name());
        }
        if protocol.has_tls()
            && let Some(authority) = &self.ca_certificate
        {
            set("ssl.truststore.certificates", authority);
        }
        if let Some((certificate, key)) = self.certificate(protocol, user.map(|(user, _)| user)) {
            set("ssl.keystore.certificate.chain", certificate);
            set("ssl.keystore.key", key.reveal());
        }
        if protocol.has_login()
            && let Some((user, password)) = user
        {
            set("sasl.mechanism", "PLAIN");
            set("sasl.username", user);
            set("sasl.password", password.reveal());
        }
        pairs
    }

    /// Returns the config for the cluster's internal clients.
    pub fn internal_client_config(&self) -> Vec<(String, String)> {
        self.client_config(self.protocol, self.users.first().map(|(user, password)| (user.as_str(), password)))
    }

    /// Configures the users of a listener for every password-based SASL mechanism.
    fn configure_sasl_users(&self, settings: &mut BrokerSettings, protocol: SecurityProtocol) -> Result<(), String> {
        if self.users.is_empty() {
            return Err(format!("protocols contains {protocol}, which requires users: pass users={{'app': 'secret'}}"));
        }

        let mut options = String::new();
        for (index, (user, password)) in self.users.iter().enumerate() {
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '@');
            if user.is_empty() || !user.chars().all(is_name_char) {
                return Err(format!("users contains {user:?}: a name may contain only letters, digits and _ - . @"));
            }
            // The first user is the brokers' own, which `configure_security` added.
            if index > 0 && user == INTERNAL_USER {
                return Err(format!("users contains {user:?}: that name is reserved for the brokers"));
            }
            if password.reveal().is_empty() {
                return Err(format!("users has an empty password for {user:?}"));
            }
            options.push_str(&format!(" user_{user}={}", quote_for_jaas(password)));
        }

        let broker_login = self
            .users
            .first()
            .map(|(user, password)| format!("username=\"{user}\" password={}", quote_for_jaas(password)));
        let listener = format!("listener.name.{}", protocol.name().to_ascii_lowercase());
        settings.set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512");
        settings.set("sasl.mechanism.inter.broker.protocol", "PLAIN");

        let modules = [
            ("plain", PLAIN),
            ("scram-sha-256", "org.apache.kafka.common.security.scram.ScramLoginModule"),
            ("scram-sha-512", "org.apache.kafka.common.security.scram.ScramLoginModule"),
        ];
        for (mechanism, class) in modules {
            let text = format!("{class} required {}{options};", broker_login.as_deref().unwrap_or_default());
            settings.set(&format!("{listener}.{mechanism}.sasl.jaas.config"), &text);
        }
        Ok(())
    }
}

/// Quotes and escapes a password for a JAAS config.
fn quote_for_jaas(password: &Secret) -> String {
    format!("\"{}\"", password.reveal().replace('\\', "\\\\").replace('"', "\\\""))
}

/// Generates a CA and a broker certificate for localhost and `host`, adds them to `settings`, and returns the CA.
fn generate_certificates(settings: &mut BrokerSettings, host: &str) -> Result<CertificateAuthority, String> {
    let authority = CertificateAuthority::new("Strandline test CA", None)?;
    let mut names = subject_alt_names("");
    names.extend(subject_alt_names(host));
    names.sort();
    names.dedup();

    let IssuedCertificate { certificate, key } = authority.issue_certificate("broker", names, None)?;
    settings.set("ssl.keystore.certificate.chain", &certificate);
    settings.set("ssl.keystore.key", &key);
    settings.set("ssl.truststore.certificates", &authority.certificate);
    Ok(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protect(has_tls: bool, users: &[(&str, &str)]) -> Result<(ClusterAccess, BrokerSettings), ClusterAccessError> {
        let mut settings = BrokerSettings::new();
        let users = users.iter().map(|(user, password)| ((*user).to_owned(), Secret::new(*password))).collect();
        ClusterAccess::configure_security(
            &mut settings,
            "127.0.0.1",
            ClusterSecurity { has_tls, users, ..ClusterSecurity::default() },
        )
        .map(|access| (access, settings))
    }

    impl ClusterAccessError {
        fn contains(&self, text: &str) -> bool {
            self.0.contains(text)
        }
    }

    #[test]
    fn protocol_is_derived_from_tls_and_users() {
        let protocol = |tls, users: &[_]| protect(tls, users).unwrap().0.protocol;
        assert_eq!(protocol(false, &[]), SecurityProtocol::Plaintext);
        assert_eq!(protocol(true, &[]), SecurityProtocol::Ssl);
        assert_eq!(protocol(false, &[("a", "b")]), SecurityProtocol::SaslPlaintext);
        assert_eq!(protocol(true, &[("a", "b")]), SecurityProtocol::SaslSsl);
    }

    #[test]
    fn authorize_adds_internal_user_to_super_users() {
        let (access, mut settings) = protect(false, &[("a", "b")]).unwrap();
        settings.set("super.users", "User:boss");
        access.enable_authorization(&mut settings).unwrap();
        assert_eq!(settings.get("super.users"), Some("User:boss;User:strandline"));
        assert!(ClusterAccess::open().enable_authorization(&mut settings).unwrap_err().contains("acls requires users"));
    }

    #[test]
    fn controller_listener_accepts_only_internal_user() {
        let (access, mut settings) = protect(false, &[("a", "b")]).unwrap();
        settings.set("listeners", "SASL_PLAINTEXT://:0,OPEN://:0");
        settings.set("listener.security.protocol.map", "SASL_PLAINTEXT:SASL_PLAINTEXT,OPEN:PLAINTEXT");
        access.secure_controller_listener(&mut settings);
        let values = settings.values().unwrap();
        let protocol = |name| strandline_config::listener::protocol_of(&values, name);
        assert_eq!(protocol("CONTROLLER"), Ok(SecurityProtocol::SaslPlaintext));
        assert_eq!(protocol("OPEN"), Ok(SecurityProtocol::Plaintext), "the user's own listener stays");
        let text = settings.get("listener.name.controller.plain.sasl.jaas.config").unwrap();
        let module = strandline_security::jaas::parse(text).unwrap();
        assert_eq!(module.option("user_strandline"), access.password("strandline"));
        assert_eq!(module.option("user_a"), None);
        let mut open = BrokerSettings::new();
        ClusterAccess::open().secure_controller_listener(&mut open);
        assert!(open.properties.is_empty());
    }

    #[test]
    fn protect_rejects_invalid_users_and_escapes_passwords() {
        for user in ["", "a b", "a=b", INTERNAL_USER] {
            assert!(protect(false, &[(user, "x")]).is_err(), "{user}");
        }
        assert!(protect(false, &[("a", "")]).is_err());
        let (access, settings) = protect(false, &[("a", "x\"y\\;")]).unwrap();
        let key = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
        let text = &settings.properties.iter().find(|(name, _)| name == key).unwrap().1;
        let module = strandline_security::jaas::parse(text).unwrap();
        assert_eq!(module.option("user_a"), access.password("a"));
    }
}
