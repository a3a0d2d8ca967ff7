//! The clients of S3, GCS and Azure, from a URL and options.

use std::str::FromStr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientConfigKey, ObjectStore};

use super::{Options, StoreError};

/// The kinds of stores in the cloud.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cloud {
    S3,
    Google,
    Azure,
}

/// Options that belong together. If the given ones have all of one alternative, the environment adds none of the group, as in
/// the clouds' own clients. Otherwise a session token would be sent with another account's key.
struct Group<K: 'static> {
    alternatives: &'static [&'static [K]],
    extras: &'static [K],
}

/// The options of one kind of store.
struct Keys<K: 'static> {
    kind: &'static str,
    examples: &'static str,
    /// The beginning of its variables in the environment.
    prefix: &'static str,
    groups: &'static [Group<K>],
}

const S3: Keys<AmazonS3ConfigKey> = {
    use AmazonS3ConfigKey as K;
    let groups = &[
        Group {
            alternatives: &[
                &[K::AccessKeyId, K::SecretAccessKey],
                &[K::WebIdentityTokenFile],
                &[K::ContainerCredentialsRelativeUri],
                &[K::ContainerCredentialsFullUri],
            ],
            extras: &[K::Token],
        },
        Group { alternatives: &[&[K::Endpoint], &[K::S3Endpoint]], extras: &[] },
        Group { alternatives: &[&[K::Region], &[K::DefaultRegion]], extras: &[] },
    ];
    Keys { kind: "S3", examples: "aws_region, aws_endpoint", prefix: "AWS_", groups }
};

const GOOGLE: Keys<GoogleConfigKey> = {
    use GoogleConfigKey as K;
    let groups = &[Group {
        alternatives: &[&[K::ServiceAccount], &[K::ServiceAccountKey], &[K::ApplicationCredentials], &[K::BearerToken]],
        extras: &[],
    }];
    Keys { kind: "GCS", examples: "google_service_account", prefix: "GOOGLE_", groups }
};

const AZURE: Keys<AzureConfigKey> = {
    use AzureConfigKey as K;
    let groups = &[Group {
        alternatives: &[&[K::AccessKey], &[K::SasKey], &[K::Token], &[K::ClientSecret], &[K::FederatedTokenFile]],
        extras: &[],
    }];
    let examples = "azure_storage_account_name, azure_storage_account_key";
    Keys { kind: "Azure store", examples, prefix: "AZURE_", groups }
};

impl<K: FromStr + PartialEq> Keys<K> {
    /// Returns the options of a store: those in the environment, then the given ones.
    fn of(&self, url: &str, options: &Options) -> Result<Vec<(K, String)>, StoreError> {
        let given = self.parse(url, options.given())?;
        Ok(self.merge(self.parse(url, options.in_environment(self.prefix))?, given))
    }

    /// Parses the names of options, in upper or lower case.
    fn parse(&self, url: &str, options: Vec<(String, String)>) -> Result<Vec<(K, String)>, StoreError> {
        let parse = |(name, value): (String, String)| match name.to_ascii_lowercase().parse() {
            Ok(key) => Ok((key, value)),
            Err(_) => Err(StoreError::Option { url: url.to_owned(), name, kind: self.kind, examples: self.examples }),
        };
        options.into_iter().map(parse).collect()
    }

    fn merge(&self, mut environment: Vec<(K, String)>, given: Vec<(K, String)>) -> Vec<(K, String)> {
        let is_given = |key: &K| given.iter().any(|(known, value)| known == key && is_set(value));
        for Group { alternatives, extras } in self.groups {
            if alternatives.iter().any(|keys| keys.iter().all(is_given)) {
                environment.retain(|(key, _)| !alternatives.iter().chain([extras]).any(|keys| keys.contains(key)));
            }
        }
        environment.extend(given);
        environment
    }
}

impl Cloud {
    /// Returns the URL of a store in the form that pyiceberg and Iceberg's Java library know. On Azure it has the account.
    pub(super) fn url_in_tables(self, url: &str, options: &Options) -> Result<String, StoreError> {
        let Some((scheme, rest)) = url.split_once("://").filter(|_| self == Cloud::Azure) else {
            return Ok(url.to_owned());
        };
        let (container, folder) = rest.split_once('/').unwrap_or((rest, ""));
        if container.contains('@') {
            return Ok(if scheme == "abfs" { url.to_owned() } else { format!("abfss://{rest}") });
        }
        let options = AZURE.of(url, options)?;
        let get = |key| options.iter().rfind(|(known, _)| *known == key).map(|(_, value)| value.as_str());
        // An emulator needs no account.
        let Some(account) = get(AzureConfigKey::AccountName) else { return Ok(url.to_owned()) };
        let of_endpoint = get(AzureConfigKey::Endpoint).and_then(|url| url.split_once(".blob.")?.1.split('/').next());
        let is_fabric = get(AzureConfigKey::UseFabricEndpoint).is_some_and(is_set);
        let domain = of_endpoint.unwrap_or(if is_fabric { "fabric.microsoft.com" } else { "core.windows.net" });
        Ok(format!("abfss://{container}@{account}.dfs.{domain}/{folder}"))
    }

    /// Returns the kind for the scheme of a URL.
    pub(super) fn of(scheme: &str) -> Option<Cloud> {
        match scheme {
            "s3" | "s3a" => Some(Cloud::S3),
            "gs" => Some(Cloud::Google),
            "az" | "azure" | "abfs" | "abfss" => Some(Cloud::Azure),
            _ => None,
        }
    }

    /// Creates a client. Sends no request.
    pub(super) fn client(self, url: &str, options: &Options) -> Result<Arc<dyn ObjectStore>, StoreError> {
        use_ring();
        let refused = |source| StoreError::Refused { url: url.to_owned(), source };
        Ok(match self {
            Cloud::S3 => {
                let mut builder = AmazonS3Builder::new().with_url(url).with_retry(options.retries());
                for (key, value) in S3.of(url, options)? {
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    AmazonS3ConfigKey::AccessKeyId,
                    AmazonS3ConfigKey::SkipSignature,
                    AmazonS3ConfigKey::WebIdentityTokenFile,
                    AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
                    AmazonS3ConfigKey::ContainerCredentialsFullUri,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "aws_access_key_id and aws_secret_access_key")?;
                let endpoints = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
                let endpoint = endpoints.iter().find_map(|key| builder.get_config_value(key));
                if endpoint.is_some_and(|url| url.starts_with("http://")) {
                    let plain = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
                    builder = builder.with_config(plain, "true");
                }
                Arc::new(builder.build().map_err(refused)?)
            }
            Cloud::Google => {
                let mut builder = GoogleCloudStorageBuilder::new().with_url(url).with_retry(options.retries());
                for (key, value) in GOOGLE.of(url, options)? {
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    GoogleConfigKey::ServiceAccount,
                    GoogleConfigKey::ServiceAccountKey,
                    GoogleConfigKey::ApplicationCredentials,
                    GoogleConfigKey::BearerToken,
                    GoogleConfigKey::SkipSignature,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "google_service_account")?;
                Arc::new(builder.build().map_err(refused)?)
            }
            Cloud::Azure => {
                let mut builder = MicrosoftAzureBuilder::new().with_url(url).with_retry(options.retries());
                for (key, value) in AZURE.of(url, options)? {
                    builder = builder.with_config(key, value);
                }
                let has = |key| builder.get_config_value(&key).is_some_and(|value| is_set(&value));
                let keys = [
                    AzureConfigKey::AccessKey,
                    AzureConfigKey::SasKey,
                    AzureConfigKey::Token,
                    AzureConfigKey::ClientSecret,
                    AzureConfigKey::FederatedTokenFile,
                    AzureConfigKey::SkipSignature,
                ];
                let has_keys = keys.into_iter().any(has);
                options.check_keys(has_keys, url, "azure_storage_account_name and azure_storage_account_key")?;
                Arc::new(builder.build().map_err(refused)?)
            }
        })
    }
}

/// Returns whether a value is more than a default.
fn is_set(value: &str) -> bool {
    !["", "false"].contains(&value)
}

/// Makes the HTTP client use the TLS of the rest of this program. The first call counts.
// rustls prefers a provider with post-quantum algorithms, whose C library is far larger.
#[allow(deprecated)]
fn use_ring() {
    let _already = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many options in the environment count beside the given ones.
    fn kept<K: FromStr + PartialEq>(keys: &Keys<K>, environment: &str, given: &str) -> usize {
        let parse = |names: &str| {
            let options = names.split_whitespace().map(|name| (name.to_owned(), "x".to_owned()));
            keys.parse("url", options.collect()).unwrap()
        };
        keys.merge(parse(environment), parse(given)).len() - parse(given).len()
    }

    #[test]
    fn given_options_replace_their_group_in_the_environment() {
        let (keys, session) = ("access_key_id secret_access_key", "AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN");
        for (environment, given, expected) in [
            (session, keys, 0),
            (session, "aws_access_key_id", 2),
            (session, "aws_web_identity_token_file", 0),
            ("AWS_REGION AWS_ENDPOINT_URL_S3", keys, 2),
            ("AWS_ENDPOINT_URL_S3", "aws_endpoint", 0),
            ("AWS_REGION", "aws_default_region", 0),
        ] {
            assert_eq!(kept(&S3, environment, given), expected, "{environment} beside {given}");
        }
        assert_eq!(kept(&GOOGLE, "GOOGLE_SERVICE_ACCOUNT_KEY", "google_service_account"), 0);
        assert_eq!(kept(&AZURE, "AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_ACCOUNT_NAME", "sas_token"), 1);
    }
}
