//! The options of an object store: `name=value`, separated by commas.

use std::collections::BTreeMap;

use object_store::RetryConfig;

use super::StoreError;

/// The option that lets a store get its keys from the machine that it runs on.
const MACHINE_IDENTITY: &str = "machine_identity";

/// The options of a store: the given ones over those in the environment.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Options {
    given: BTreeMap<String, String>,
    without_environment: bool,
    without_retries: bool,
}

impl std::fmt::Debug for Options {
    /// Values may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.given.keys()).finish()
    }
}

impl FromIterator<(String, String)> for Options {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Options {
        Options { given: pairs.into_iter().collect(), ..Options::default() }
    }
}

/// Parses options from the value of a config.
///
/// # Errors
/// [`StoreError::NoValue`].
pub fn parse(text: &str) -> Result<Options, StoreError> {
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty()).zip(1..).map(|(pair, number)| {
        let (name, value) = pair.split_once('=').ok_or(StoreError::NoValue(number))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    });
    pairs.collect()
}

impl Options {
    /// Returns the given options with their names.
    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.given.into_iter().collect()
    }

    /// Returns the same options without those of the environment.
    #[must_use]
    pub fn alone(self) -> Options {
        Options { without_environment: true, ..self }
    }

    /// Returns the same options for a caller that repeats failed requests itself.
    #[must_use]
    pub fn without_retries(self) -> Options {
        Options { without_retries: true, ..self }
    }

    /// Returns how the client repeats a request.
    pub(super) fn retries(&self) -> RetryConfig {
        let default = RetryConfig::default();
        if self.without_retries { RetryConfig { max_retries: 0, ..default } } else { default }
    }

    /// Returns the given options of a store.
    pub(super) fn given(&self) -> Vec<(String, String)> {
        let given = self.given.iter().filter(|(name, _)| *name != MACHINE_IDENTITY);
        given.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the options in the environment whose name begins with `prefix`. Variables that a store does not know are for
    /// other programs, so they are left out.
    pub(super) fn in_environment(&self, prefix: &str) -> Vec<(String, String)> {
        let names = ENVIRONMENT.iter().filter(|name| name.starts_with(prefix) && !self.without_environment);
        names.filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))).collect()
    }

    /// Checks that a store has keys, or may get them from its machine.
    pub(super) fn check_keys(&self, has_keys: bool, url: &str, names: &'static str) -> Result<(), StoreError> {
        let may_ask = self.given.get(MACHINE_IDENTITY).is_some_and(|value| value == "true");
        if has_keys || may_ask { Ok(()) } else { Err(StoreError::NoKeys { url: url.to_owned(), names }) }
    }
}

/// The variables that the clouds' own programs, or polars, read too.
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
