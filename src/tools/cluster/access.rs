//! TLS and users for a cluster on this machine: one call makes the certificates and the configuration of all brokers.
//!
//! The certificates are valid only for this cluster: its CA is made with them, and its key is not kept. Brokers
//! log in to each other as a user of their own.

use strandline_config::listener::SecurityProtocol;
use strandline_security::Secret;

use super::ca::{CertificateAuthority, names_of};
use super::settings::BrokerSettings;

/// The user of the brokers, and of the clients that the cluster itself creates.
const OWN_USER: &str = "strandline";
/// The listener for controllers in a cluster of several brokers.
pub(super) const CONTROLLERS: &str = "CONTROLLER";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";

/// What a client needs to connect to a cluster.
#[derive(Debug, Clone)]
pub struct Access {
    /// How connections are protected.
    pub protocol: SecurityProtocol,
    /// The certificate of the CA, in PEM.
    pub authority: Option<String>,
    /// The users with their passwords, the cluster's own user first.
    pub users: Vec<(String, Secret)>,
}

impl Access {
    /// Returns access to a cluster without TLS and users.
    pub fn open() -> Access {
        Access { protocol: SecurityProtocol::Plaintext, authority: None, users: Vec::new() }
    }

    /// Makes certificates for `host` if there is TLS, and sets the keys of the brokers. If there are users, clients must
    /// log in.
    ///
    /// # Errors
    /// A sentence about a user or the host.
    pub fn protect(
        settings: &mut BrokerSettings,
        host: &str,
        has_tls: bool,
        users: Vec<(String, Secret)>,
    ) -> Result<Access, String> {
        let protocol = match (has_tls, users.is_empty()) {
            (false, true) => return Ok(Access::open()),
            (true, true) => SecurityProtocol::Ssl,
            (false, false) => SecurityProtocol::SaslPlaintext,
            (true, false) => SecurityProtocol::SaslSsl,
        };
        settings.set("inter.broker.listener.name", protocol.name());
        let authority = has_tls.then(|| certify(settings, host)).transpose()?;
        let mut access = Access { protocol, authority, users: Vec::new() };
        if !users.is_empty() {
            let own = Secret::new(format!("{:032x}", rand::random::<u128>()));
            access.users.push((OWN_USER.to_owned(), own));
            access.users.extend(users);
            access.admit(settings)?;
        }
        Ok(access)
    }

    /// Lets brokers log in to controllers, if there are users. Call this after all other settings are made.
    pub fn protect_controllers(&self, settings: &mut BrokerSettings) {
        let Some((user, password)) = self.users.first() else { return };
        let by_name = || SecurityProtocol::ALL.map(|protocol| format!("{protocol}:{protocol}")).join(",");
        let protocols = settings.get("listener.security.protocol.map").map_or_else(by_name, str::to_owned);
        settings.set("listener.security.protocol.map", &format!("{protocols},{CONTROLLERS}:{}", self.protocol));
        let listener = format!("listener.name.{}", CONTROLLERS.to_ascii_lowercase());
        let password = quoted(password);
        let login = format!("{PLAIN} required username=\"{user}\" password={password} user_{user}={password};");
        settings.set("sasl.mechanism.controller.protocol", "PLAIN");
        settings.set(&format!("{listener}.sasl.enabled.mechanisms"), "PLAIN");
        settings.set(&format!("{listener}.plain.sasl.jaas.config"), &login);
    }

    /// Lets ACLs decide what users may do. Besides those in `super.users`, only the cluster's own user
    /// may do everything.
    ///
    /// # Errors
    /// A sentence if there are no users.
    pub fn authorize(&self, settings: &mut BrokerSettings) -> Result<(), String> {
        if self.users.is_empty() {
            return Err("acls needs users: without authentication no user can be recognized".to_owned());
        }
        if !settings.is_set("authorizer.class.name") {
            settings.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        }
        let others = settings.get("super.users").unwrap_or_default();
        let all: Vec<String> = others.split(';').filter(|user| !user.is_empty()).map(str::to_owned).collect();
        let own = vec![format!("User:{OWN_USER}")];
        settings.set("super.users", &[all, own].concat().join(";"));
        Ok(())
    }

    /// Returns the password of a user.
    pub fn password(&self, user: &str) -> Option<&Secret> {
        self.users.iter().find(|(known, _)| known == user).map(|(_, password)| password)
    }

    /// Returns the config keys of a client, for this user or without authentication.
    pub fn client(&self, user: Option<(&str, &Secret)>) -> Vec<(String, String)> {
        let mut pairs = Vec::new();
        let mut set = |key: &str, value: &str| pairs.push((key.to_owned(), value.to_owned()));
        if self.protocol != SecurityProtocol::Plaintext {
            set("security.protocol", self.protocol.name());
        }
        if let Some(authority) = &self.authority {
            set("ssl.truststore.certificates", authority);
        }
        if let Some((user, password)) = user {
            set("sasl.mechanism", "PLAIN");
            set("sasl.username", user);
            set("sasl.password", password.reveal());
        }
        pairs
    }

    /// Returns the config keys of the cluster's own clients.
    pub fn own_client(&self) -> Vec<(String, String)> {
        self.client(self.users.first().map(|(user, password)| (user.as_str(), password)))
    }

    /// Sets the users of the listener, by every mechanism with passwords.
    fn admit(&self, settings: &mut BrokerSettings) -> Result<(), String> {
        let mut options = String::new();
        for (index, (user, password)) in self.users.iter().enumerate() {
            let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '@');
            if user.is_empty() || !user.chars().all(is_word) {
                return Err(format!("users has {user:?}: a name must have letters, digits and _ - . @"));
            }
            if index > 0 && user == OWN_USER {
                return Err(format!("users has {user:?}: that is the user of the brokers themselves"));
            }
            if password.reveal().is_empty() {
                return Err(format!("users has an empty password for {user:?}"));
            }
            options.push_str(&format!(" user_{user}={}", quoted(password)));
        }
        let own =
            self.users.first().map(|(user, password)| format!("username=\"{user}\" password={}", quoted(password)));
        let listener = format!("listener.name.{}", self.protocol.name().to_ascii_lowercase());
        settings.set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512");
        settings.set("sasl.mechanism.inter.broker.protocol", "PLAIN");
        let modules = [
            ("plain", PLAIN),
            ("scram-sha-256", "org.apache.kafka.common.security.scram.ScramLoginModule"),
            ("scram-sha-512", "org.apache.kafka.common.security.scram.ScramLoginModule"),
        ];
        for (mechanism, class) in modules {
            let text = format!("{class} required {}{options};", own.as_deref().unwrap_or_default());
            settings.set(&format!("{listener}.{mechanism}.sasl.jaas.config"), &text);
        }
        Ok(())
    }
}

/// Returns a value for JAAS text.
fn quoted(password: &Secret) -> String {
    format!("\"{}\"", password.reveal().replace('\\', "\\\\").replace('"', "\\\""))
}

/// Makes a CA and a certificate for this machine and `host`; returns the CA's certificate.
fn certify(settings: &mut BrokerSettings, host: &str) -> Result<String, String> {
    let authority = CertificateAuthority::new("Strandline test CA", None)?;
    let mut names = names_of("");
    names.extend(names_of(host));
    names.sort();
    names.dedup();
    let (certificate, key) = authority.certify("broker", names, None)?;
    settings.set("ssl.keystore.certificate.chain", &certificate);
    settings.set("ssl.keystore.key", &key);
    settings.set("ssl.truststore.certificates", &authority.certificate);
    Ok(authority.certificate)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn protect(has_tls: bool, users: &[(&str, &str)]) -> Result<(Access, BrokerSettings), String> {
        let mut settings = BrokerSettings::new();
        let users = users.iter().map(|(user, password)| ((*user).to_owned(), Secret::new(*password))).collect();
        Access::protect(&mut settings, "127.0.0.1", has_tls, users).map(|access| (access, settings))
    }

    #[test]
    fn the_protocol_follows_from_tls_and_users() {
        let protocol = |tls, users: &[_]| protect(tls, users).unwrap().0.protocol;
        assert_eq!(protocol(false, &[]), SecurityProtocol::Plaintext);
        assert_eq!(protocol(true, &[]), SecurityProtocol::Ssl);
        assert_eq!(protocol(false, &[("a", "b")]), SecurityProtocol::SaslPlaintext);
        assert_eq!(protocol(true, &[("a", "b")]), SecurityProtocol::SaslSsl);
    }

    #[test]
    fn the_clusters_own_user_may_do_everything() {
        let (access, mut settings) = protect(false, &[("a", "b")]).unwrap();
        settings.set("super.users", "User:boss");
        access.authorize(&mut settings).unwrap();
        assert_eq!(settings.get("super.users"), Some("User:boss;User:strandline"));
        assert!(Access::open().authorize(&mut settings).unwrap_err().contains("acls needs users"));
    }

    #[test]
    fn controllers_take_the_clusters_own_user_alone() {
        let (access, mut settings) = protect(false, &[("a", "b")]).unwrap();
        settings.set("listeners", "SASL_PLAINTEXT://:0,OPEN://:0");
        settings.set("listener.security.protocol.map", "SASL_PLAINTEXT:SASL_PLAINTEXT,OPEN:PLAINTEXT");
        access.protect_controllers(&mut settings);
        let values = settings.values().unwrap();
        let protocol = |name| strandline_config::listener::protocol_of(&values, name);
        assert_eq!(protocol("CONTROLLER"), Ok(SecurityProtocol::SaslPlaintext));
        assert_eq!(protocol("OPEN"), Ok(SecurityProtocol::Plaintext), "the user's own listener stays");
        let text = settings.get("listener.name.controller.plain.sasl.jaas.config").unwrap();
        let module = strandline_security::jaas::parse(text).unwrap();
        assert_eq!(module.option("user_strandline"), access.password("strandline"));
        assert_eq!(module.option("user_a"), None);
        let mut open = BrokerSettings::new();
        Access::open().protect_controllers(&mut open);
        assert!(open.properties.is_empty());
    }

    #[test]
    fn odd_users_are_refused_and_odd_passwords_are_not() {
        for user in ["", "a b", "a=b", OWN_USER] {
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
