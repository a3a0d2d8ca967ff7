//! The settings of a cloud store client: explicit options merged with the environment.

use std::str::FromStr;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::{ObjectStoreOptions, OpenStoreError};

/// Values by config key. An empty value counts as unset. It has no `Debug`, because it contains secrets.
#[derive(Clone)]
pub(super) struct CloudClientSettings<K>(Vec<(K, String)>);

impl<K: Copy + PartialEq> CloudClientSettings<K> {
    pub(super) fn get(&self, key: K) -> Option<&str> {
        self.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    pub(super) fn has(&self, key: K) -> bool {
        self.get(key).is_some()
    }

    pub(super) fn has_all(&self, keys: &[K]) -> bool {
        keys.iter().all(|key| self.has(*key))
    }

    /// Returns whether `object_store` reads a value as true.
    pub(super) fn is_true(&self, key: K) -> bool {
        let value = self.get(key).unwrap_or_default().to_ascii_lowercase();
        ["1", "true", "on", "yes", "y"].contains(&value.as_str())
    }

    pub(super) fn set(&mut self, key: K, value: &str) {
        self.0.retain(|(known, _)| *known != key);
        if !value.is_empty() {
            self.0.push((key, value.to_owned()));
        }
    }

    pub(super) fn set_default(&mut self, key: K, value: Option<&str>) {
        if !self.has(key) {
            self.set(key, value.unwrap_or_default());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &str)> {
        self.0.iter().map(|(key, value)| (*key, value.as_str()))
    }
}

impl<K: Copy + PartialEq> FromIterator<(K, String)> for CloudClientSettings<K> {
    fn from_iter<I: IntoIterator<Item = (K, String)>>(pairs: I) -> CloudClientSettings<K> {
        let mut settings = CloudClientSettings(Vec::new());
        for (key, value) in pairs {
            settings.set(key, &value);
        }
        settings
    }
}

/// A group of related options. If the explicit options include one complete alternative, the environment is ignored for
/// the whole group, as in the providers' own clients. Otherwise a session token could be sent with another account's
/// key.
struct CloudOptionGroup<K: 'static> {
    alternatives: &'static [&'static [K]],
    /// Options that belong to the group, but do not complete an alternative.
    companion_keys: &'static [K],
}

impl<K: PartialEq> CloudOptionGroup<K> {
    fn contains(&self, key: &K) -> bool {
        self.companion_keys.contains(key) || self.alternatives.iter().any(|keys| keys.contains(key))
    }
}

/// Describes the options of one cloud provider.
pub(super) struct CloudProviderOptions<K: 'static> {
    kind: &'static str,
    examples: &'static str,
    /// The prefix of the provider's environment variables.
    prefix: &'static str,
    /// The first group contains the credentials.
    groups: &'static [CloudOptionGroup<K>],
}

pub(super) const S3: CloudProviderOptions<AmazonS3ConfigKey> = {
    use AmazonS3ConfigKey as K;
    let groups = &[
        CloudOptionGroup {
            alternatives: &[
                &[K::AccessKeyId, K::SecretAccessKey],
                &[K::WebIdentityTokenFile],
                &[K::ContainerCredentialsRelativeUri],
                &[K::ContainerCredentialsFullUri],
            ],
            companion_keys: &[K::Token],
        },
        CloudOptionGroup { alternatives: &[&[K::Endpoint], &[K::S3Endpoint]], companion_keys: &[] },
        CloudOptionGroup { alternatives: &[&[K::Region], &[K::DefaultRegion]], companion_keys: &[] },
    ];
    CloudProviderOptions { kind: "S3", examples: "aws_region, aws_endpoint", prefix: "AWS_", groups }
};

pub(super) const GOOGLE: CloudProviderOptions<GoogleConfigKey> = {
    use GoogleConfigKey as K;
    let groups = &[CloudOptionGroup {
        alternatives: &[&[K::ServiceAccount], &[K::ServiceAccountKey], &[K::ApplicationCredentials], &[K::BearerToken]],
        companion_keys: &[],
    }];
    CloudProviderOptions { kind: "GCS", examples: "google_service_account", prefix: "GOOGLE_", groups }
};

pub(super) const AZURE: CloudProviderOptions<AzureConfigKey> = {
    use AzureConfigKey as K;
    let groups = &[CloudOptionGroup {
        alternatives: &[&[K::AccessKey], &[K::SasKey], &[K::Token], &[K::ClientSecret], &[K::FederatedTokenFile]],
        companion_keys: &[],
    }];
    let examples = "azure_storage_account_name, azure_storage_account_key";
    CloudProviderOptions { kind: "Azure store", examples, prefix: "AZURE_", groups }
};

impl<K: FromStr + Copy + PartialEq> CloudProviderOptions<K> {
    /// Returns the settings of a store. Explicit options override the environment.
    pub(super) fn settings(
        &self,
        url: &str,
        options: &ObjectStoreOptions,
    ) -> Result<CloudClientSettings<K>, OpenStoreError> {
        let mut environment = options.in_environment(self.prefix);
        if self.prefix == S3.prefix && options.profile().is_some() {
            environment.retain(|(name, _)| !self.is_credential(name));
        }
        let merged = self.merge(self.parse(url, environment)?, self.parse(url, options.explicit_options())?);
        Ok(merged.into_iter().collect())
    }

    pub(super) fn is_credential(&self, name: &str) -> bool {
        let Ok(key) = name.to_ascii_lowercase().parse::<K>() else { return false };
        self.groups.first().is_some_and(|credentials| credentials.contains(&key))
    }

    /// Parses option names into config keys, ignoring case.
    fn parse(&self, url: &str, options: Vec<(String, String)>) -> Result<Vec<(K, String)>, OpenStoreError> {
        let parse = |(name, value): (String, String)| match name.to_ascii_lowercase().parse() {
            Ok(key) => Ok((key, value)),
            Err(_) => {
                Err(OpenStoreError::Option { url: url.to_owned(), name, kind: self.kind, examples: self.examples })
            }
        };
        options.into_iter().map(parse).collect()
    }

    fn merge(&self, mut environment: Vec<(K, String)>, given: Vec<(K, String)>) -> Vec<(K, String)> {
        let is_given = |key: &K| given.iter().any(|(known, value)| known == key && !value.is_empty());
        for group in self.groups {
            if group.alternatives.iter().any(|keys| keys.iter().all(is_given)) {
                environment.retain(|(key, _)| !group.contains(key));
            }
        }
        environment.extend(given);
        environment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<K: FromStr<Err = object_store::Error> + Copy + PartialEq> CloudClientSettings<K> {
        pub(crate) fn parse(text: &str) -> CloudClientSettings<K> {
            let pairs = crate::parse(text).unwrap().into_pairs();
            pairs.into_iter().map(|(name, value)| (name.parse().unwrap(), value)).collect()
        }
    }

    /// Returns how many environment options remain after merging with the explicit options.
    fn kept<K: FromStr + Copy + PartialEq>(keys: &CloudProviderOptions<K>, environment: &str, given: &str) -> usize {
        let parse = |names: &str| {
            let options = names.split_whitespace().map(|name| (name.to_owned(), "x".to_owned()));
            keys.parse("url", options.collect()).unwrap()
        };
        keys.merge(parse(environment), parse(given)).len() - parse(given).len()
    }

    #[test]
    fn explicit_options_override_their_whole_environment_group() {
        let keys = "access_key_id secret_access_key";
        let session = "AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN";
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
