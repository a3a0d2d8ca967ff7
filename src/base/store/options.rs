//! The options of an object store: comma-separated `name=value` pairs, or a JSON object of strings.

use std::collections::BTreeMap;
use std::time::Duration;

use object_store::{ClientOptions, RetryConfig};

use super::OpenStoreError;

/// The option that allows a store to get credentials from instance metadata.
const MACHINE_IDENTITY: &str = "machine_identity";
/// How long a request is retried. One attempt may take 30 s, so an unresponsive store is reported within a minute.
const RETRY_TIMEOUT: Duration = Duration::from_secs(25);
/// The names of the option that selects an AWS profile.
const PROFILE: [&str; 3] = ["aws_profile", "AWS_PROFILE", "profile"];

/// Returns whether `name` is one of our own credential options, which `object_store` does not recognize.
fn is_strandline_option(name: &str) -> bool {
    name == MACHINE_IDENTITY || PROFILE.contains(&name)
}

fn is_request_timeout(name: &str) -> bool {
    ["timeout", "aws_timeout", "azure_timeout", "google_timeout"].contains(&name.to_ascii_lowercase().as_str())
}

/// A store's options. Explicit options override environment variables.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ObjectStoreOptions {
    explicit: BTreeMap<String, String>,
    without_environment: bool,
    without_retries: bool,
}

impl std::fmt::Debug for ObjectStoreOptions {
    /// Lists only the option names, because values may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.explicit.keys()).finish()
    }
}

impl FromIterator<(String, String)> for ObjectStoreOptions {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> ObjectStoreOptions {
        ObjectStoreOptions { explicit: pairs.into_iter().collect(), ..ObjectStoreOptions::default() }
    }
}

/// Parses options from the value of a config.
///
/// # Errors
/// [`OpenStoreError::NoValue`], [`OpenStoreError::Json`].
pub fn parse(text: &str) -> Result<ObjectStoreOptions, OpenStoreError> {
    if text.trim_start().starts_with('{') {
        let given = serde_json::from_str(text).map_err(|_| OpenStoreError::Json)?;
        return Ok(ObjectStoreOptions { explicit: given, ..ObjectStoreOptions::default() });
    }
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty()).zip(1..).map(|(pair, number)| {
        let (name, value) = pair.split_once('=').ok_or(OpenStoreError::NoValue(number))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    });
    pairs.collect()
}

impl ObjectStoreOptions {
    /// Serializes the options in a form that [`parse`] accepts. Uses JSON only if `name=value` pairs cannot express
    /// them.
    pub fn to_text(&self) -> String {
        let pairs: Vec<_> = self.explicit.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let text = pairs.join(",");
        if parse(&text).is_ok_and(|parsed| parsed.explicit == self.explicit) {
            return text;
        }
        serde_json::Value::from_iter(self.explicit.clone()).to_string()
    }

    /// Returns the explicit options as name-value pairs.
    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.explicit.into_iter().collect()
    }

    /// Returns the same options, set to ignore the environment.
    #[must_use]
    pub fn alone(self) -> ObjectStoreOptions {
        ObjectStoreOptions { without_environment: true, ..self }
    }

    /// Returns the same options for a caller that applies its own timeouts and retries.
    #[must_use]
    pub fn without_retries(self) -> ObjectStoreOptions {
        ObjectStoreOptions { without_retries: true, ..self }
    }

    /// Returns whether the `timeout` option is set.
    pub(super) fn has_request_timeout(&self) -> bool {
        self.explicit.iter().any(|(name, value)| is_request_timeout(name) && !value.is_empty())
    }

    /// Returns the client's retry policy.
    pub(super) fn retries(&self) -> RetryConfig {
        let mut default = RetryConfig::default();
        if !self.has_request_timeout() {
            default.retry_timeout = RETRY_TIMEOUT;
        }
        if self.without_retries { RetryConfig { max_retries: 0, ..default } } else { default }
    }

    /// Returns the explicit options to pass to `object_store`.
    pub(super) fn explicit_options(&self) -> Vec<(String, String)> {
        let given = self.explicit.iter().filter(|(name, _)| !is_strandline_option(name));
        given.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the recognized environment variables whose names start with `prefix`. Other variables are meant for
    /// other software, and are ignored.
    pub(super) fn in_environment(&self, prefix: &str) -> Vec<(String, String)> {
        let names = ENVIRONMENT.iter().filter(|name| name.starts_with(prefix));
        names.filter_map(|name| Some(((*name).to_owned(), self.variable(name)?))).collect()
    }

    /// Returns whether environment variables and AWS's shared files apply.
    pub(super) fn uses_environment(&self) -> bool {
        !self.without_environment
    }

    /// Returns an environment variable, unless it is empty.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|value| self.uses_environment() && !value.is_empty())
    }

    /// Returns the AWS profile that the explicit options select.
    pub(super) fn profile(&self) -> Option<String> {
        PROFILE.iter().find_map(|name| self.explicit.get(*name)).cloned()
    }

    pub(super) fn allows_machine_identity(&self) -> bool {
        self.explicit.get(MACHINE_IDENTITY).is_some_and(|value| value == "true")
    }

    /// Returns the default HTTP client options.
    pub(super) fn client_options(&self) -> ClientOptions {
        let defaults = ClientOptions::new();
        if self.without_retries { defaults.with_timeout_disabled() } else { defaults }
    }

    /// Returns these options with the credentials of `other`.
    pub(super) fn with_credentials(
        &self,
        other: &ObjectStoreOptions,
        is_credential: impl Fn(&str) -> bool,
    ) -> ObjectStoreOptions {
        let is_replaced = |name: &str| is_strandline_option(name) || is_credential(name);
        let mut options = self.clone();
        options.explicit.retain(|name, _| !is_replaced(name));
        options.explicit.extend(other.explicit.clone().into_iter().filter(|(name, _)| is_replaced(name)));
        options
    }

    /// Checks that a store has credentials, or may use instance metadata. The error says how to provide them.
    pub(super) fn check_keys(&self, has_keys: bool, names: &str) -> Result<(), String> {
        if has_keys || self.allows_machine_identity() {
            return Ok(());
        }
        Err(format!(
            "set {names} as options or environment variables, or set machine_identity=true to use instance metadata"
        ))
    }
}

/// The recognized environment variables, which the cloud providers' own tools or polars also read.
const ENVIRONMENT: &[&str] = &[
    "AWS_ACCESS_KEY_ID",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CLIENT_ID",
    "AZURE_CLIENT_SECRET",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_TENANT_ID",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
];
