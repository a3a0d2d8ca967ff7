//! Security settings for connections between nodes, in which a node acts as a client of another node's listener.
//!
//! A node authenticates with the `username` and `password`, or the keytab, in its own listener's JAAS config. Nodes
//! usually share the same settings, so [`review`] can detect most mistakes before another node connects.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_config::listener::{self, ListenerRole, ListenerSpec, SecurityProtocol};
use strandline_config::security::{self as key, SecurityConfigReader};
use strandline_config::{ConfigValues, broker, rules};

use super::client::SaslClientLogin;
use super::jaas::{self, JaasLoginModule};
use super::listener::ServerCertificates;
use super::sasl::SaslMechanism;
use super::tls::{TlsClient, TlsSettings};
use super::{ClientSecurity, SecurityConfigError};

/// The security settings for a node's connections to other nodes.
#[derive(Debug)]
pub struct InterNodeSecurity {
    /// For connections to controllers.
    pub to_controllers: ClientSecurity,
    /// For connections to other brokers.
    pub to_brokers: ClientSecurity,
}

/// Returns the security settings for connections to controllers and to other brokers. Use [`check`] to
/// verify that the certificates and keys for the broker connections could be loaded.
///
/// # Errors
/// An error whose message names the listener and the config key.
pub fn between(values: &ConfigValues) -> Result<InterNodeSecurity, SecurityConfigError> {
    let to_controllers = match controllers(values) {
        Some(name) => client_security_for(values, &name, &values.get(key::SASL_MECHANISM_CONTROLLER_PROTOCOL))?,
        None => ClientSecurity::default(),
    };
    check(&to_controllers)?;
    let brokers = listener::inter_broker(values)?;
    let to_brokers = client_security_for(values, &brokers, &values.get(key::SASL_MECHANISM_INTER_BROKER_PROTOCOL))?;
    Ok(InterNodeSecurity { to_controllers, to_brokers })
}

/// Returns the security settings for connecting to other nodes through listener `name`, with this SASL mechanism.
fn client_security_for(
    values: &ConfigValues,
    name: &str,
    mechanism: &str,
) -> Result<ClientSecurity, SecurityConfigError> {
    let protocol = listener::protocol_of(values, name)?;
    if protocol == SecurityProtocol::Plaintext {
        return Ok(ClientSecurity::default());
    }

    let with_context = |error| SecurityConfigError(format!("connections to other nodes on listener {name}: {error}"));
    let keys = SecurityConfigReader::of_listener(values, name).of_mechanism(mechanism);
    let is_kerberos = protocol.has_login() && SaslMechanism::named(mechanism) == Some(SaslMechanism::Gssapi);
    if is_kerberos && keys.prefixed_value(key::SASL_JAAS_CONFIG).flatten().is_none() {
        return Err(with_context(SecurityConfigError(format!(
            "their mechanism is GSSAPI, which is Kafka's default, and {} is not set: name a keytab there, or choose another \
             mechanism with sasl.mechanism.inter.broker.protocol and sasl.mechanism.controller.protocol",
            keys.name_of(key::SASL_JAAS_CONFIG)
        ))));
    }

    let tls = if protocol.has_tls() { Some(TlsSettings::from_config(&keys).map_err(with_context)?) } else { None };
    let login = protocol
        .has_login()
        .then(|| SaslClientLogin::from_config(mechanism, &keys, None))
        .transpose()
        .map_err(with_context)?;

    let verifies_certificates = true;
    Ok(ClientSecurity {
        tls: tls.map(|settings| TlsClient::with_deferred_errors(settings, verifies_certificates)),
        login: login.map(Arc::new),
        proxy: None,
    })
}

/// Checks that the certificates and keys for connections to other nodes could be read.
///
/// # Errors
/// An error whose message names the offending config key.
pub fn check(security: &ClientSecurity) -> Result<(), SecurityConfigError> {
    security.tls.as_ref().map_or(Ok(()), TlsClient::check).map_err(named)
}

/// Applies updated TLS settings to new connections to other brokers.
///
/// # Errors
/// If the new certificates or keys cannot be loaded. The old ones stay in use.
pub fn follow(to_brokers: &ClientSecurity, values: &ConfigValues) -> Result<(), SecurityConfigError> {
    let Some(tls) = &to_brokers.tls else { return Ok(()) };
    let keys = SecurityConfigReader::of_listener(values, &listener::inter_broker(values)?);
    let keys = keys.of_mechanism(&values.get(key::SASL_MECHANISM_INTER_BROKER_PROTOCOL));
    TlsSettings::from_config(&keys).and_then(|settings| tls.follow(settings)).map(drop).map_err(named)
}

fn named(error: SecurityConfigError) -> SecurityConfigError {
    SecurityConfigError(format!("connections to other nodes: {error}"))
}

/// Returns the name of the controller listener.
fn controllers(values: &ConfigValues) -> Option<String> {
    values.get(broker::CONTROLLER_LISTENER_NAMES).into_iter().next()
}

/// How this node authenticates to the controllers.
#[derive(Debug)]
pub struct ControllerLogin {
    /// This node's principal, or `None` if only the controllers can determine it.
    pub principal: Option<Principal>,
    /// The name of the controller listener.
    pub listener: String,
}

/// Returns the principal that this node authenticates as on the controller listener.
pub fn controller_login(values: &ConfigValues) -> ControllerLogin {
    let name = controllers(values).unwrap_or_else(|| "CONTROLLER".to_owned());
    let mechanism = values.get(key::SASL_MECHANISM_CONTROLLER_PROTOCOL);
    ControllerLogin { principal: principal(values, &name, &mechanism), listener: name }
}

fn principal(values: &ConfigValues, name: &str, mechanism: &str) -> Option<Principal> {
    let keys = SecurityConfigReader::of_listener(values, name);
    match listener::protocol_of(values, name).ok()? {
        protocol if protocol.has_login() => {
            let module = login_module(&keys, mechanism)?;
            Some(Principal::user(module.option("username")?.reveal()))
        }
        SecurityProtocol::Ssl if keys.get(key::SSL_CLIENT_AUTH) != "none" => None,
        _ => Some(Principal::user("ANONYMOUS")),
    }
}

fn login_module(keys: &SecurityConfigReader<'_>, mechanism: &str) -> Option<JaasLoginModule> {
    jaas::parse(&keys.of_mechanism(mechanism).prefixed_value(key::SASL_JAAS_CONFIG)??).ok()
}

/// Validates the settings for connections between nodes. Returns warnings about settings that may not work, and about
/// unauthenticated listeners. `now` is used to check certificate expiry.
///
/// # Errors
/// An error whose message describes a setting that cannot work.
pub fn review(values: &ConfigValues, now: Timestamp) -> Result<Vec<String>, SecurityConfigError> {
    let mut warnings = open_listeners(values)?;

    for InterNodeListener { name, mechanism_key, mechanism, role } in inter_node_listeners(values)? {
        let protocol = listener::protocol_of(values, &name)?;
        let keys = SecurityConfigReader::of_listener(values, &name);
        // A node that is not a controller has no controller listener of its own to check.
        let accepts = role == ListenerRole::Client || listener::has_role(values, "controller");
        if protocol.has_login() && accepts {
            check_login(&keys, &name, role, mechanism_key, &mechanism)?;
        }
        warnings.extend(missing_permission_warning(values, &name, &mechanism));
    }

    warnings.extend(review_certificates(values, now)?);
    warnings.dedup();
    Ok(warnings)
}

/// Returns a warning for each inter-node listener on which this node would reject its own certificate. Reads the
/// certificate files.
///
/// # Errors
/// An error whose message describes a setting that cannot work.
pub fn review_certificates(values: &ConfigValues, now: Timestamp) -> Result<Vec<String>, SecurityConfigError> {
    let mut warnings = Vec::new();
    for InterNodeListener { name, role, .. } in inter_node_listeners(values)? {
        if listener::protocol_of(values, &name)?.has_tls() {
            let keys = SecurityConfigReader::of_listener(values, &name);
            let host = host(values, &name, role)?;
            warnings.extend(own_certificate(&keys, &name, &host, now));
        }
    }
    Ok(warnings)
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AdvertisedHost {
    listener: String,
    host: String,
}

/// Detects when a replacement certificate stops covering its listener's advertised host. A listener whose certificates
/// never covered the host is not reported, because its clients cannot be verifying host names.
#[derive(Debug, Clone, Default)]
pub struct CertificateHostnameMonitor {
    /// The hosts that their listener's certificate has covered at some point.
    covered_hosts: BTreeSet<AdvertisedHost>,
}

impl CertificateHostnameMonitor {
    /// Returns a warning if the certificate of listener `name` has stopped covering its advertised host.
    pub fn review(&mut self, values: &ConfigValues, name: &str, presented: &ServerCertificates) -> Option<String> {
        // Ignore errors here, because the listener configuration is validated at startup.
        let advertised = listener::advertised(values).ok()?;
        let host = advertised.into_iter().find(|endpoint| endpoint.name == name)?.host;

        let entry = AdvertisedHost { listener: name.to_owned(), host: host.clone() };
        if presented.names_host(&host)? {
            self.covered_hosts.insert(entry);
            return None;
        }
        self.covered_hosts.contains(&entry).then(|| {
            format!(
                "clients will reject listener {name}, because its new certificate is not valid for the advertised \
                 host {host}: add the host to the certificate's subjectAltName"
            )
        })
    }
}

/// A listener through which this node connects to other nodes.
struct InterNodeListener {
    name: String,
    /// The config key that selects `mechanism`.
    mechanism_key: &'static str,
    mechanism: String,
    role: ListenerRole,
}

/// Returns the listeners through which this node connects to other nodes.
fn inter_node_listeners(values: &ConfigValues) -> Result<Vec<InterNodeListener>, String> {
    let mut listeners = Vec::new();
    if !has_others(values)? {
        return Ok(listeners);
    }

    if let Some(name) = controllers(values) {
        let mechanism_key = key::SASL_MECHANISM_CONTROLLER_PROTOCOL;
        listeners.push(InterNodeListener {
            name,
            mechanism_key: mechanism_key.name(),
            mechanism: values.get(mechanism_key),
            role: ListenerRole::Controller,
        });
    }
    if listener::has_role(values, "broker") {
        let mechanism_key = key::SASL_MECHANISM_INTER_BROKER_PROTOCOL;
        listeners.push(InterNodeListener {
            name: listener::inter_broker(values)?,
            mechanism_key: mechanism_key.name(),
            mechanism: values.get(mechanism_key),
            role: ListenerRole::Client,
        });
    }
    Ok(listeners)
}

/// Returns whether the cluster may have other nodes.
fn has_others(values: &ConfigValues) -> Result<bool, String> {
    let local_id = rules::node_id(values);
    let voters = listener::voters(values)?;
    let is_alone = listener::names_itself_alone(values)?.is_some();
    Ok(voters.iter().any(|voter| voter.id != local_id) || !listener::bootstrap_servers(values)?.is_empty() && !is_alone)
}

/// Returns the host at which other nodes reach this node's listener, or an empty string if it is unknown.
fn host(values: &ConfigValues, name: &str, role: ListenerRole) -> Result<String, String> {
    if role == ListenerRole::Controller {
        let bound_listeners = listener::bound(values, role)?;
        let Some(ListenerSpec { endpoint, .. }) = bound_listeners.first() else { return Ok(String::new()) };
        return Ok(listener::advertised_controller(values, &endpoint.host, endpoint.port)?.host);
    }
    let advertised = listener::advertised(values)?;
    Ok(advertised.into_iter().find(|endpoint| endpoint.name == name).map(|endpoint| endpoint.host).unwrap_or_default())
}

/// Checks that a listener accepts the credentials that the nodes use to authenticate to each other.
fn check_login(
    keys: &SecurityConfigReader<'_>,
    name: &str,
    role: ListenerRole,
    mechanism_key: &str,
    mechanism: &str,
) -> Result<(), SecurityConfigError> {
    let enabled = keys.get(key::SASL_ENABLED_MECHANISMS);
    if !enabled.iter().any(|known| known == mechanism) {
        let accepted = enabled.join(", ");
        let key = keys.name_of(key::SASL_ENABLED_MECHANISMS);
        return Err(SecurityConfigError(format!(
            "{mechanism_key} is {mechanism}, and listener {name} accepts {accepted}: other nodes could not log in; add {mechanism} to {key}"
        )));
    }

    let Some(module) = login_module(keys, mechanism) else { return Ok(()) };
    let Some(user) = module.option("username").map(|user| user.reveal().to_owned()) else { return Ok(()) };
    let is_known = module.options("user_").any(|(known, _)| known == user);
    let jaas = keys.of_mechanism(mechanism).name_of(key::SASL_JAAS_CONFIG);

    match SaslMechanism::named(mechanism) {
        Some(SaslMechanism::Plain) if !is_known => Err(SecurityConfigError(format!(
            "{jaas} logs in as {user}, and has no user_{user}: other nodes could not log in; add user_{user}=\"PASSWORD\""
        ))),
        Some(SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512)
            if role == ListenerRole::Controller && !is_known =>
        {
            Err(SecurityConfigError(format!(
                "{mechanism_key} is {mechanism}: controllers cannot log in to each other by it, because they read its passwords from \
                 the log that they must first join. Use PLAIN, with username=\"{user}\" and user_{user}=\"PASSWORD\" in \
                 listener.name.{}.plain.sasl.jaas.config",
                name.to_ascii_lowercase()
            )))
        }
        _ => Ok(()),
    }
}

/// Returns a warning if this node would reject its own certificate, since the other nodes' certificates probably come
/// from the same CA.
fn own_certificate(keys: &SecurityConfigReader<'_>, name: &str, host: &str, now: Timestamp) -> Option<String> {
    let problem = TlsSettings::from_config(keys).ok()?.refusal_of_itself(host, now)?;
    Some(format!(
        "other nodes would be refused at listener {name} with a certificate like that of this node: {problem}"
    ))
}

/// Returns a warning if the authorizer may deny requests from other nodes.
fn missing_permission_warning(values: &ConfigValues, name: &str, mechanism: &str) -> Option<String> {
    if values.get(broker::AUTHORIZER_CLASS_NAME).is_empty() {
        return None;
    }

    let user = principal(values, name, mechanism)?.to_string();
    let super_users = values.get(broker::SUPER_USERS);
    if super_users.split(';').any(|known| known.trim() == user) {
        return None;
    }

    let advice = match user.as_str() {
        "User:ANONYMOUS" => {
            format!("enable authentication on the listener: add {name}:SASL_SSL to listener.security.protocol.map")
        }
        _ => format!("add {user} to super.users"),
    };
    Some(format!("nodes are {user} at listener {name}, which needs CLUSTER_ACTION on the cluster: {advice}"))
}

/// Returns a warning for each unauthenticated non-loopback listener, if some client listener does require
/// authentication and no authorizer is configured.
fn open_listeners(values: &ConfigValues) -> Result<Vec<String>, String> {
    let clients = listener::bound(values, ListenerRole::Client)?;
    let is_unauthenticated = |spec: &ListenerSpec| match spec.protocol {
        SecurityProtocol::Plaintext => true,
        SecurityProtocol::Ssl => {
            SecurityConfigReader::of_listener(values, &spec.endpoint.name).get(key::SSL_CLIENT_AUTH) != "required"
        }
        _ => false,
    };

    let has_authenticated_listener = clients.iter().any(|spec| !is_unauthenticated(spec));
    if !has_authenticated_listener || !values.get(broker::AUTHORIZER_CLASS_NAME).is_empty() {
        return Ok(Vec::new());
    }

    let is_local = |host: &str| matches!(host, "localhost" | "127.0.0.1" | "::1");
    let specs = clients.into_iter().chain(listener::bound(values, ListenerRole::Controller)?);
    let open = specs.filter(|spec| is_unauthenticated(spec) && !is_local(&spec.endpoint.host));
    Ok(open.map(|spec| open_listener_warning(&spec)).collect())
}

fn open_listener_warning(spec: &ListenerSpec) -> String {
    let access = if spec.role == ListenerRole::Controller {
        "act as a node of this cluster"
    } else {
        "read and write every topic"
    };
    let name = &spec.endpoint.name;
    format!(
        "listener {} has no authentication: anyone who can reach it can {access}. Add {name}:SASL_SSL to \
         listener.security.protocol.map, or restrict access to its port",
        spec.endpoint
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMON: &[(&str, &str)] = &[
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("listeners", "SASL_PLAINTEXT://a.example:9092,CONTROLLER://a.example:9093"),
        ("controller.listener.names", "CONTROLLER"),
        ("controller.quorum.bootstrap.servers", "a.example:9093,b.example:9093"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        (
            "listener.name.sasl_plaintext.plain.sasl.jaas.config",
            "P required username=\"b\" password=\"x\" user_b=\"x\";",
        ),
    ];

    fn reviewed(more: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let (values, _) = ConfigValues::broker(COMMON.iter().chain(more).copied()).unwrap();
        review(&values, 0).map_err(|error| error.0)
    }

    const MAP: (&str, &str) =
        ("listener.security.protocol.map", "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT");

    #[test]
    fn review_warns_about_open_listener_next_to_authenticated_one() {
        let warnings = reviewed(&[]).unwrap();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with(
            "listener CONTROLLER://a.example:9093 has no authentication: anyone who can reach it can act"
        ));
    }

    #[test]
    fn review_warns_when_node_principal_is_not_a_super_user() {
        let authorizer = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        let warnings = reviewed(&[authorizer, ("super.users", "User:b")]).unwrap();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("nodes are User:ANONYMOUS at listener CONTROLLER, which needs CLUSTER_ACTION"));
        let warnings = reviewed(&[authorizer, ("super.users", "User:ANONYMOUS")]).unwrap();
        assert!(warnings[0].ends_with("add User:b to super.users"), "{warnings:?}");
    }

    #[test]
    fn review_rejects_inter_node_logins_that_cannot_work() {
        let scram = "S required username=\"b\" password=\"x\";";
        let by_scram = [
            MAP,
            ("sasl.mechanism.controller.protocol", "SCRAM-SHA-512"),
            ("listener.name.controller.sasl.enabled.mechanisms", "SCRAM-SHA-512"),
            ("listener.name.controller.scram-sha-512.sasl.jaas.config", scram),
        ];
        let problem = reviewed(&by_scram).unwrap_err();
        assert!(
            problem.contains("controllers cannot log in to each other by it") && problem.contains("Use PLAIN"),
            "{problem}"
        );
        let other = reviewed(&[MAP, ("sasl.mechanism.controller.protocol", "SCRAM-SHA-512")]).unwrap_err();
        assert!(other.contains("listener CONTROLLER accepts PLAIN"), "{other}");
        let unknown = "P required username=\"c\" password=\"x\" user_b=\"x\";";
        let by_plain = [
            MAP,
            ("sasl.mechanism.controller.protocol", "PLAIN"),
            ("listener.name.controller.plain.sasl.jaas.config", unknown),
        ];
        assert!(reviewed(&by_plain).unwrap_err().contains("has no user_c"));
    }
}
