//! Decides how the clients of an HTTP service authenticate.
//!
//! A service configured with `NAME://` uses the security settings of that listener, so `PLAINTEXT://` is the explicit
//! choice to require no login. A service configured with `http://` or `https://` exposes no more than the Kafka listeners
//! do: it admits a remote client without a login only if a Kafka listener on the same address does.

use std::net::IpAddr;
use std::sync::Arc;

use strandline_config::ConfigValues;
use strandline_config::listener::{self, ListenerSpec};
use strandline_config::security::{SSL_CLIENT_AUTH, SecurityConfigReader};
use strandline_security::listener::{ListenerSecurity, SaslSettings};
use strandline_server::Server;

/// How a service identifies its clients.
#[derive(Debug)]
pub(super) enum ServiceLogin {
    /// By client certificate, falling back to the anonymous user.
    Optional,
    /// By password or token.
    Sasl(Arc<SaslSettings>),
    /// By client certificate, falling back to a password or token for the broker's SASL listener, if there is one.
    Inherited {
        logins: Option<Arc<SaslSettings>>,
        /// Whether a client on loopback needs no login.
        admits_loopback: bool,
    },
}

/// A service's bound listener.
#[derive(Debug)]
pub(super) struct ServiceEndpoint<'a> {
    /// The config key of the listener.
    pub(super) key: &'a str,
    pub(super) spec: &'a ListenerSpec,
    pub(super) security: &'a ListenerSecurity,
    pub(super) address: IpAddr,
    /// Whether the config value starts with a listener's name instead of a URL scheme.
    pub(super) names_listener: bool,
}

impl ServiceLogin {
    /// Chooses the authentication mode for a service, given the node's client listeners. Warns about likely
    /// misconfigurations.
    pub(super) fn from_config(
        values: &ConfigValues,
        service: &ServiceEndpoint<'_>,
        clients: &[Server],
    ) -> Result<ServiceLogin, String> {
        if let Some(logins) = &service.security.logins {
            return Ok(ServiceLogin::Sasl(logins.clone()));
        }

        let open_listeners: Vec<&Server> =
            clients.iter().filter(|server| !requires_login(values, server.spec())).collect();
        let admits_loopback = !open_listeners.is_empty();
        // A service whose own listener requires a client certificate needs no further login.
        if requires_login(values, service.spec)
            || shares_address(service.address, open_listeners)
            || (admits_loopback && service.address.is_loopback())
        {
            return Ok(ServiceLogin::Optional);
        }

        let key = service.key;
        if service.names_listener {
            tracing::warn!(
                "{key} accepts clients without a login, although no Kafka listener on its address does: start its value \
                 with http:// or with the name of a listener that authenticates them"
            );
            return Ok(ServiceLogin::Optional);
        }

        // Prefer a SASL listener that the brokers do not use for each other.
        let inter_broker = listener::inter_broker(values)?;
        let sasl_listeners = clients.iter().map(Server::spec).filter(|spec| spec.protocol.has_login());
        let logins = match sasl_listeners.min_by_key(|spec| spec.endpoint.name == inter_broker) {
            Some(spec) => ListenerSecurity::from_config(values, spec).map_err(|error| error.0)?.logins,
            None => None,
        };

        if logins.is_none() {
            let clients = if admits_loopback { "remote clients" } else { "clients" };
            tracing::warn!(
                "{key} rejects {clients} without a certificate, because no Kafka listener on its address accepts them: \
                 start its value with the name of a listener that authenticates them, or with PLAINTEXT:// to admit anyone"
            );
        }
        Ok(ServiceLogin::Inherited { logins, admits_loopback })
    }

    /// Returns the settings that verify passwords and tokens.
    pub(super) fn sasl(&self) -> Option<&Arc<SaslSettings>> {
        match self {
            ServiceLogin::Optional => None,
            ServiceLogin::Sasl(logins) => Some(logins),
            ServiceLogin::Inherited { logins, .. } => logins.as_ref(),
        }
    }
}

/// Returns whether one of these Kafka listeners is reachable by every client of a service on `address`.
pub(super) fn shares_address<'a>(address: IpAddr, listeners: impl IntoIterator<Item = &'a Server>) -> bool {
    listeners.into_iter().any(|server| covers(server.address().ip(), address))
}

/// Returns whether a socket bound to `listener` is reachable wherever one bound to `service` is.
fn covers(listener: IpAddr, service: IpAddr) -> bool {
    // The IPv6 wildcard also accepts IPv4 clients.
    listener == service || (listener.is_unspecified() && (listener.is_ipv6() || service.is_ipv4()))
}

fn requires_login(values: &ConfigValues, listener: &ListenerSpec) -> bool {
    let client_auth = SecurityConfigReader::of_listener(values, &listener.endpoint.name).get(SSL_CLIENT_AUTH);
    listener.protocol.has_login() || (listener.protocol.has_tls() && client_auth == "required")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_covers_only_the_addresses_that_it_accepts_on() {
        for (listener, service, expected) in [
            ("192.0.2.1", "192.0.2.1", true),
            ("0.0.0.0", "192.0.2.1", true),
            ("::", "0.0.0.0", true),
            ("0.0.0.0", "::", false),
            ("127.0.0.1", "0.0.0.0", false),
            ("192.0.2.1", "0.0.0.0", false),
            ("192.0.2.1", "192.0.2.2", false),
        ] {
            assert_eq!(covers(listener.parse().unwrap(), service.parse().unwrap()), expected, "{listener} {service}");
        }
    }
}
