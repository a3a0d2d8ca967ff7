//! Decides how the clients of an HTTP service authenticate.
//!
//! A service configured with `NAME://` uses the security settings of that listener. A service configured with `http://`
//! or `https://` requires authentication if every client listener does.

use std::sync::Arc;

use strandline_config::ConfigValues;
use strandline_config::listener::{self, ListenerRole, ListenerSpec};
use strandline_config::security::{SSL_CLIENT_AUTH, SecurityConfigReader};
use strandline_security::listener::{ListenerSecurity, SaslSettings};

/// How a service identifies its clients.
#[derive(Debug)]
pub(super) enum ServiceLogin {
    /// By client certificate, falling back to the anonymous user.
    Optional,
    /// By password or token.
    Sasl(Arc<SaslSettings>),
    /// By client certificate, falling back to a password or token for the broker's SASL listener, if there is one.
    Inherited(Option<Arc<SaslSettings>>),
}

impl ServiceLogin {
    /// Chooses the authentication mode for the service that config `key` sets to `spec`. Warns about likely
    /// misconfigurations.
    /// `names_listener` is set if the value starts with a listener's name instead of a URL scheme.
    pub(super) fn from_config(
        values: &ConfigValues,
        key: &str,
        spec: &ListenerSpec,
        security: &ListenerSecurity,
        names_listener: bool,
    ) -> Result<ServiceLogin, String> {
        if let Some(logins) = &security.logins {
            return Ok(ServiceLogin::Sasl(logins.clone()));
        }

        let mut listeners = listener::bound(values, ListenerRole::Client)?;
        let inter_broker = listener::inter_broker(values)?;
        // Prefer a SASL listener, and among those, one that the brokers do not use for each other.
        listeners.sort_by_key(|listener| (!listener.protocol.has_login(), listener.endpoint.name == inter_broker));
        // Requiring a login protects nothing if a client listener is open. A service whose own listener requires a
        // client certificate needs no further login.
        let is_open = listeners.iter().any(|listener| !requires_login(values, listener));
        if is_open || requires_login(values, spec) {
            return Ok(ServiceLogin::Optional);
        }
        let Some(preferred) = listeners.first() else { return Ok(ServiceLogin::Optional) };

        let advice =
            format!("start its value with {}:// to use that listener's authentication", preferred.endpoint.name);
        if names_listener {
            tracing::warn!(
                "{key} accepts clients without a login, although every client listener requires one: {advice}"
            );
            return Ok(ServiceLogin::Optional);
        }

        let logins = ListenerSecurity::from_config(values, preferred).map_err(|error| error.0)?.logins;
        if logins.is_none() {
            tracing::warn!("{key} rejects clients without a certificate, because every client listener does: {advice}");
        }
        Ok(ServiceLogin::Inherited(logins))
    }

    /// Returns the settings that verify passwords and tokens.
    pub(super) fn sasl(&self) -> Option<&Arc<SaslSettings>> {
        match self {
            ServiceLogin::Optional => None,
            ServiceLogin::Sasl(logins) => Some(logins),
            ServiceLogin::Inherited(logins) => logins.as_ref(),
        }
    }
}

fn requires_login(values: &ConfigValues, listener: &ListenerSpec) -> bool {
    let client_auth = SecurityConfigReader::of_listener(values, &listener.endpoint.name).get(SSL_CLIENT_AUTH);
    listener.protocol.has_login() || (listener.protocol.has_tls() && client_auth == "required")
}
