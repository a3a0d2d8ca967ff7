//! Listeners: `NAME://host:port`, both the addresses that the broker binds and those that it advertises.
//!
//! A [`ListenerSpec`] is one bound listener with its role and security protocol. It is used by the accept loop, broker
//! registration and config validation.

use std::collections::HashMap;
use std::fmt;

use strandline_common::address::HostPort;

use super::key::Key;
use super::value::Text;
use super::values::ConfigValues;
use super::{broker, security};

/// An invalid listener or quorum address setting. The message names the setting and explains how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ListenerError(pub String);

impl From<ListenerError> for String {
    fn from(error: ListenerError) -> String {
        error.0
    }
}

/// Which peers a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerRole {
    /// Clients, and other brokers for replication.
    Client,
    /// Brokers and controllers (`controller.listener.names`).
    Controller,
}

/// Kafka's security protocols. The discriminant is the protocol's code in a broker registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// No encryption and no authentication.
    Plaintext = 0,
    /// TLS.
    Ssl = 1,
    /// SASL authentication without encryption.
    SaslPlaintext = 2,
    /// SASL authentication over TLS.
    SaslSsl = 3,
}

impl SecurityProtocol {
    /// All protocols.
    pub const ALL: [SecurityProtocol; 4] = [
        SecurityProtocol::Plaintext,
        SecurityProtocol::Ssl,
        SecurityProtocol::SaslPlaintext,
        SecurityProtocol::SaslSsl,
    ];

    /// Returns the protocol's Kafka name.
    pub fn name(self) -> &'static str {
        match self {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        }
    }

    /// Returns the protocol with this name, ignoring case.
    pub fn named(name: &str) -> Option<SecurityProtocol> {
        SecurityProtocol::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }

    /// Returns whether the protocol uses TLS.
    pub fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    /// Returns whether the protocol uses SASL authentication.
    pub fn has_login(self) -> bool {
        matches!(self, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }

    /// Returns the protocol's Kafka code.
    pub fn code(self) -> i16 {
        self as i16
    }
}

impl fmt::Display for SecurityProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A listener that the node binds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSpec {
    /// The listener's name, host and port.
    pub endpoint: ListenerEndpoint,
    /// Which peers the listener serves.
    pub role: ListenerRole,
    /// The listener's security protocol.
    pub protocol: SecurityProtocol,
}

impl ListenerSpec {
    /// Returns the URL of an HTTP server on this listener. A wildcard host is replaced with `localhost`.
    pub fn url(&self) -> String {
        let scheme = if self.protocol.has_tls() { "https" } else { "http" };
        let ListenerEndpoint { host, port, .. } = &self.endpoint;
        let is_wildcard = matches!(host.as_str(), "" | "0.0.0.0" | "::");
        let host = if is_wildcard { "localhost" } else { host.as_str() };
        format!("{scheme}://{}", HostPort::new(host, *port))
    }
}

/// A listener's name and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerEndpoint {
    /// The listener name, in uppercase.
    pub name: String,
    /// The host. If it is empty, the broker binds all addresses, and advertises this machine's host name.
    pub host: String,
    /// The port; 0 means any free port.
    pub port: u16,
}

impl fmt::Display for ListenerEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.name, HostPort::new(&self.host, self.port))
    }
}

/// Parses `NAME://host:port`. An IPv6 address must be in brackets. The error describes the valid format.
pub fn parse(text: &str) -> Result<ListenerEndpoint, ListenerError> {
    let syntax_error = || {
        ListenerError(format!(
            "{text} is not a listener: it must be NAME://host:port, as in PLAINTEXT://127.0.0.1:9092"
        ))
    };
    let (name, rest) = text.split_once("://").ok_or_else(syntax_error)?;
    let (host, port) = rest.rsplit_once(':').ok_or_else(syntax_error)?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').ok_or_else(syntax_error)?,
        None if host.contains(':') => return Err(syntax_error()),
        None => host,
    };

    let is_name_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    if name.is_empty() || !name.chars().all(is_name_character) || host.contains(['/', ' ', '[', ']']) {
        return Err(syntax_error());
    }
    let port = port.parse().map_err(|_| syntax_error())?;
    Ok(ListenerEndpoint { name: name.to_ascii_uppercase(), host: host.to_owned(), port })
}

/// Returns the entries of `listeners` that have this role, in configured order.
pub fn bound(values: &ConfigValues, role: ListenerRole) -> Result<Vec<ListenerSpec>, ListenerError> {
    let protocols = protocols(values)?;
    let mut specs = Vec::new();
    for endpoint in parse_all(&values.get(broker::LISTENERS))? {
        let endpoint_role =
            if is_controller_listener(values, &endpoint) { ListenerRole::Controller } else { ListenerRole::Client };
        if endpoint_role != role {
            continue;
        }

        let protocol = match (protocols.get(&endpoint.name), role) {
            (Some(protocol), _) => *protocol,
            (None, ListenerRole::Controller) => SecurityProtocol::Plaintext,
            (None, ListenerRole::Client) => {
                let name = &endpoint.name;
                return Err(ListenerError(format!(
                    "listener.security.protocol.map has no entry for listener {name}: add {name}:PLAINTEXT"
                )));
            }
        };
        specs.push(ListenerSpec { endpoint, role, protocol });
    }
    Ok(specs)
}

/// Returns the schema registry's listener (`schema.registry.listener`), if configured.
pub fn schema_registry(values: &ConfigValues) -> Result<Option<ListenerSpec>, ListenerError> {
    http_service_listener(values, broker::SCHEMA_REGISTRY_LISTENER)
}

/// Returns the Iceberg catalog's listener (`iceberg.catalog.listener`), if configured.
pub fn iceberg_catalog(values: &ConfigValues) -> Result<Option<ListenerSpec>, ListenerError> {
    http_service_listener(values, broker::ICEBERG_CATALOG_LISTENER)
}

/// Returns the listener of the HTTP service that `key` configures.
fn http_service_listener(values: &ConfigValues, key: Key<Option<Text>>) -> Result<Option<ListenerSpec>, ListenerError> {
    let Some(text) = values.get(key) else { return Ok(None) };
    let name = key.name();
    let mut endpoint = parse(&text).map_err(|problem| ListenerError(format!("{name}: {problem}")))?;

    // Accept URL schemes as aliases for the equivalent security protocols.
    endpoint.name = match endpoint.name.as_str() {
        "HTTP" => "PLAINTEXT".to_owned(),
        "HTTPS" => "SSL".to_owned(),
        _ => endpoint.name,
    };

    let known = protocols(values)?.get(&endpoint.name).copied();
    let protocol = known.or_else(|| SecurityProtocol::named(&endpoint.name)).ok_or_else(|| {
        ListenerError(format!("{name} is {text}: {} is not defined in listener.security.protocol.map", endpoint.name))
    })?;
    Ok(Some(ListenerSpec { endpoint, role: ListenerRole::Client, protocol }))
}

/// An entry of `controller.quorum.voters`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfiguredVoter {
    /// The voter's node ID.
    pub id: i32,
    /// The address of the voter's controller listener.
    pub address: HostPort,
}

/// Returns the voters in `controller.quorum.voters`.
pub fn voters(values: &ConfigValues) -> Result<Vec<ConfiguredVoter>, ListenerError> {
    values.get(broker::CONTROLLER_QUORUM_VOTERS).iter().map(|text| voter(text)).collect()
}

fn voter(text: &str) -> Result<ConfiguredVoter, ListenerError> {
    let expected = "it must be id@host:port, as in 1@localhost:9093";
    let invalid = || ListenerError(format!("controller.quorum.voters contains {text}: {expected}"));
    let (id, at) = text.split_once('@').ok_or_else(invalid)?;
    match (id.parse(), HostPort::parse(at)) {
        (Ok(id), Some(address)) if id >= 0 => Ok(ConfiguredVoter { id, address }),
        _ => Err(invalid()),
    }
}

/// Returns the address at which other nodes reach the controller listener that is bound to `host` and `port`. This is
/// the controller entry in `advertised.listeners`, or else the bound address. An empty host means this machine's host
/// name.
pub fn advertised_controller(values: &ConfigValues, host: &str, port: u16) -> Result<HostPort, ListenerError> {
    let advertised = parse_all(&values.get(broker::ADVERTISED_LISTENERS).unwrap_or_default())?;
    let advertised = advertised.into_iter().find(|endpoint| is_controller_listener(values, endpoint));
    let everywhere = |host: &str| host == "0.0.0.0" || host == "::";
    Ok(match advertised {
        Some(advertised) => HostPort::new(advertised.host, if advertised.port == 0 { port } else { advertised.port }),
        None if everywhere(host) => HostPort::new("", port),
        None => HostPort::new(host, port),
    })
}

/// Returns the servers in `controller.quorum.bootstrap.servers`.
pub fn bootstrap_servers(values: &ConfigValues) -> Result<Vec<HostPort>, ListenerError> {
    let servers = values.get(broker::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
    let server = |text: &String| {
        let expected = "it must be host:port, as in localhost:9093";
        let invalid = || ListenerError(format!("controller.quorum.bootstrap.servers contains {text}: {expected}"));
        HostPort::parse(text).ok_or_else(invalid)
    };
    servers.iter().map(server).collect()
}

/// Returns this controller's address if it is its own only bootstrap server, and so has no other nodes to discover.
pub fn names_itself_alone(values: &ConfigValues) -> Result<Option<HostPort>, ListenerError> {
    let servers = bootstrap_servers(values)?;
    let own = bound(values, ListenerRole::Controller)?;
    let ([server], [ListenerSpec { endpoint: own, .. }]) = (servers.as_slice(), own.as_slice()) else {
        return Ok(None);
    };

    let advertised = advertised_controller(values, &own.host, own.port)?;
    let is_local = |host: &str| matches!(host, "localhost" | "127.0.0.1" | "::1");
    let is_own_host = server.host == advertised.host
        || server.host == own.host
        || is_local(&server.host) && (is_local(&advertised.host) || advertised.host.is_empty());
    Ok((has_role(values, "controller") && server.port == advertised.port && is_own_host).then(|| server.clone()))
}

/// Returns whether `process.roles` contains this role.
pub fn has_role(values: &ConfigValues, role: &str) -> bool {
    values.get(broker::PROCESS_ROLES).iter().any(|known| known == role)
}

/// Returns the advertised listeners: `advertised.listeners`, or the bound ones if that is not set.
pub fn advertised(values: &ConfigValues) -> Result<Vec<ListenerEndpoint>, ListenerError> {
    let texts = values.get(broker::ADVERTISED_LISTENERS).unwrap_or_else(|| values.get(broker::LISTENERS));
    let mut listeners = parse_all(&texts)?;
    listeners.retain(|endpoint| !is_controller_listener(values, endpoint));
    Ok(listeners)
}

fn parse_all(texts: &[String]) -> Result<Vec<ListenerEndpoint>, ListenerError> {
    texts.iter().map(|text| parse(text)).collect()
}

fn is_controller_listener(values: &ConfigValues, endpoint: &ListenerEndpoint) -> bool {
    let controllers = values.get(broker::CONTROLLER_LISTENER_NAMES);
    controllers.iter().any(|name| name.eq_ignore_ascii_case(&endpoint.name))
}

/// Returns the security protocol of the named listener. A name that is not in the map, as is allowed for a controller
/// listener, gets `PLAINTEXT`.
pub fn protocol_of(values: &ConfigValues, name: &str) -> Result<SecurityProtocol, ListenerError> {
    Ok(protocols(values)?.get(&name.to_ascii_uppercase()).copied().unwrap_or(SecurityProtocol::Plaintext))
}

/// Returns the security protocol for each listener name.
fn protocols(values: &ConfigValues) -> Result<HashMap<String, SecurityProtocol>, ListenerError> {
    let text = values.get(broker::LISTENER_SECURITY_PROTOCOL_MAP);
    super::value::split_list(&text).iter().map(|entry| parse_protocol_entry(entry)).collect()
}

/// Parses one `NAME:PROTOCOL` entry of `listener.security.protocol.map`.
fn parse_protocol_entry(entry: &str) -> Result<(String, SecurityProtocol), ListenerError> {
    if let Some((name, protocol)) = entry.split_once(':')
        && let Some(protocol) = SecurityProtocol::named(protocol.trim())
    {
        return Ok((name.trim().to_ascii_uppercase(), protocol));
    }
    let known = SecurityProtocol::ALL.map(SecurityProtocol::name).join(", ");
    Err(ListenerError(format!(
        "listener.security.protocol.map contains {entry}: each entry must be NAME:PROTOCOL, with one of {known}"
    )))
}

/// Returns the name of the inter-broker listener. In order of precedence, this is `inter.broker.listener.name`, the
/// listener whose protocol is `security.inter.broker.protocol`, the listener named `PLAINTEXT`, or the first advertised
/// listener.
pub fn inter_broker(values: &ConfigValues) -> Result<String, ListenerError> {
    if let Some(name) = values.get(broker::INTER_BROKER_LISTENER_NAME) {
        return Ok(name.to_ascii_uppercase());
    }

    if values.is_set(security::SECURITY_INTER_BROKER_PROTOCOL) {
        let wanted = values.get(security::SECURITY_INTER_BROKER_PROTOCOL);
        let clients = bound(values, ListenerRole::Client)?;
        let found = clients.into_iter().find(|spec| spec.protocol.name() == wanted);
        return found.map(|spec| spec.endpoint.name).ok_or_else(|| {
            let expected = "listeners must include a listener with this protocol";
            ListenerError(format!("security.inter.broker.protocol is {wanted}: {expected}"))
        });
    }

    let advertised = advertised(values)?;
    let plaintext = SecurityProtocol::Plaintext.name();
    if advertised.iter().any(|endpoint| endpoint.name == plaintext) {
        return Ok(plaintext.to_owned());
    }
    Ok(advertised.first().map_or_else(|| plaintext.to_owned(), |endpoint| endpoint.name.clone()))
}

/// Validates the listener configuration, and returns the first error message.
pub(super) fn check(values: &ConfigValues) -> Option<String> {
    try_check(values).err().map(String::from)
}

/// Checks that the listeners, advertised listeners and inter-broker listener are consistent with the node's roles.
fn try_check(values: &ConfigValues) -> Result<(), ListenerError> {
    // The controller listeners are parsed only to report their errors.
    bound(values, ListenerRole::Controller)?;
    let clients = bound(values, ListenerRole::Client)?;
    let bound: Vec<&ListenerEndpoint> = clients.iter().map(|spec| &spec.endpoint).collect();
    if !has_role(values, "broker") {
        return match bound.first() {
            Some(endpoint) => Err(ListenerError(format!(
                "listeners contains {endpoint} and process.roles is controller: without the broker role, all \
                 listeners must be in controller.listener.names"
            ))),
            None => Ok(()),
        };
    }

    if bound.is_empty() {
        return Err(ListenerError(
            "all listeners are in controller.listener.names: a broker needs one for clients".to_owned(),
        ));
    }

    for (index, endpoint) in bound.iter().enumerate() {
        for other in &bound[..index] {
            if other.name == endpoint.name {
                return Err(ListenerError(format!(
                    "listeners contains {other} and {endpoint}: they must have different names"
                )));
            }
            // An empty host binds every interface. Port 0 never conflicts, because the system picks a free port.
            let same_host = other.host == endpoint.host || other.host.is_empty() || endpoint.host.is_empty();
            if other.port == endpoint.port && endpoint.port != 0 && same_host {
                return Err(ListenerError(format!(
                    "listeners contains {other} and {endpoint}: they must have different ports"
                )));
            }
        }
    }

    for endpoint in advertised(values)? {
        if !bound.iter().any(|known| known.name == endpoint.name) {
            return Err(ListenerError(format!(
                "advertised.listeners contains {endpoint}: listeners must include a listener with the same name"
            )));
        }
        // A wildcard is an error only if it was advertised explicitly, not if it was inherited from `listeners`.
        let is_wildcard = endpoint.host == "0.0.0.0" || endpoint.host == "::";
        if is_wildcard && values.is_set(broker::ADVERTISED_LISTENERS) {
            return Err(ListenerError(format!(
                "advertised.listeners contains {endpoint}: it must be an address that clients can connect to"
            )));
        }
    }

    let inter_broker_name = inter_broker(values)?;
    let advertised = advertised(values)?;
    if !advertised.iter().any(|endpoint| endpoint.name == inter_broker_name) {
        let names: Vec<&str> = advertised.iter().map(|endpoint| endpoint.name.as_str()).collect();
        let advertised = names.join(", ");
        return Err(ListenerError(format!(
            "inter.broker.listener.name is {inter_broker_name}: it must be one of the advertised listeners, \
             {advertised}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ListenerEndpoint, String> {
        Ok(super::parse(text)?)
    }

    #[test]
    fn listener_parses_name_host_and_port() {
        let text = |text: &str| parse(text).unwrap().to_string();
        assert_eq!(text("PLAINTEXT://:9092"), "PLAINTEXT://:9092");
        assert_eq!(text("plaintext://a.b:0"), "PLAINTEXT://a.b:0");
        assert_eq!(text("X://[::1]:9"), "X://[::1]:9");
        for bad in
            ["", "9092", "PLAINTEXT:9092", "://:1", "P://a", "P://a:99999", "P://::1:9", "P://[::1:9", "P://a/b:9"]
        {
            assert!(parse(bad).unwrap_err().contains("it must be NAME://host:port"), "{bad}");
        }
    }
}
