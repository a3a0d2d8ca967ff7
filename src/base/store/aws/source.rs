//! Chooses the source of S3 credentials. This is a pure function of the settings and the profile.
//!
//! `object_store` falls back to instance metadata whenever its settings are incomplete, so a source is only selected if
//! every setting that `object_store` requires for it is present.

use object_store::aws::AmazonS3ConfigKey as Key;

use super::profile::AwsProfile;
use crate::settings::CloudClientSettings;

/// Where credentials come from, in order of precedence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CredentialSource {
    /// Requests are not signed.
    Anonymous,
    /// An access key in the options or the environment.
    AccessKey,
    WebIdentity,
    Container,
    InstanceMetadata,
    /// An access key in the shared files.
    Profile,
    /// A profile's role, SSO login, `aws login` session or `credential_process`.
    ProfileProvider,
    /// The URI of a container credentials endpoint that has no token file.
    ContainerEndpoint(String),
}

/// Returns the source that the options and the environment select, or `None` if the profile must be consulted.
pub(super) fn from_settings(settings: &CloudClientSettings<Key>, machine_identity: bool) -> Option<CredentialSource> {
    let has_pod_identity = settings.has_all(&[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile]);
    if settings.is_true(Key::SkipSignature) {
        Some(CredentialSource::Anonymous)
    } else if settings.has(Key::AccessKeyId) || settings.has(Key::SecretAccessKey) {
        Some(CredentialSource::AccessKey)
    } else if settings.has_all(&[Key::WebIdentityTokenFile, Key::RoleArn]) {
        Some(CredentialSource::WebIdentity)
    } else if settings.has(Key::ContainerCredentialsRelativeUri) || has_pod_identity {
        Some(CredentialSource::Container)
    } else {
        machine_identity.then(|| without_profile(settings).unwrap_or(CredentialSource::InstanceMetadata))
    }
}

/// Returns the credential source that a profile selects, and merges the profile into `settings`. `name` is `None` if no
/// profile was requested.
///
/// # Errors
/// Why there are no credentials, and how to provide them.
pub(super) fn from_profile(
    settings: &mut CloudClientSettings<Key>,
    name: Option<&str>,
    profile: Option<&AwsProfile>,
) -> Result<CredentialSource, String> {
    let Some(profile) = profile else {
        return match name {
            Some(name) => Err(format!(
                "AWS profile {name:?} was not found in the shared credentials and config files: correct AWS_PROFILE \
                 or aws_profile"
            )),
            None => without_profile(settings),
        };
    };

    if !settings.has(Key::DefaultRegion) {
        settings.set_default(Key::Region, profile.get("region"));
    }
    settings.set_default(Key::Endpoint, profile.endpoint());

    if let (Some(role), Some(token_file)) = (profile.get("role_arn"), profile.get("web_identity_token_file")) {
        settings.set(Key::RoleArn, role);
        settings.set(Key::WebIdentityTokenFile, token_file);
        settings.set_default(Key::RoleSessionName, profile.get("role_session_name"));
        return Ok(CredentialSource::WebIdentity);
    }

    if profile.has_provider() {
        return Ok(CredentialSource::ProfileProvider);
    }
    if profile.access_key().is_some() {
        return Ok(CredentialSource::Profile);
    }

    match name {
        Some(name) => Err(format!(
            "add aws_access_key_id and aws_secret_access_key, or credential_process, to AWS profile {name:?}"
        )),
        None => without_profile(settings),
    }
}

/// Returns the source that applies if no profile has credentials.
fn without_profile(settings: &CloudClientSettings<Key>) -> Result<CredentialSource, String> {
    let uri = settings.get(Key::ContainerCredentialsFullUri).ok_or_else(|| missing_credentials_advice(settings))?;
    Ok(CredentialSource::ContainerEndpoint(uri.to_owned()))
}

fn missing_credentials_advice(settings: &CloudClientSettings<Key>) -> String {
    let incomplete = if settings.has(Key::WebIdentityTokenFile) {
        "AWS_WEB_IDENTITY_TOKEN_FILE also requires AWS_ROLE_ARN. Alternatively, "
    } else {
        ""
    };
    format!(
        "{incomplete}set aws_access_key_id and aws_secret_access_key as options or environment variables, select a \
         profile with AWS_PROFILE, or set machine_identity=true to use instance metadata"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "aws_access_key_id=id\naws_secret_access_key=secret\n";

    #[test]
    fn complete_sources_keep_their_precedence_over_instance_metadata() {
        let web = "web_identity_token_file=f,role_arn=r,container_credentials_relative_uri=u";
        for (options, expected) in [
            ("skip_signature=True,access_key_id=a", CredentialSource::Anonymous),
            (&format!("access_key_id=a,secret_access_key=s,{web}"), CredentialSource::AccessKey),
            (web, CredentialSource::WebIdentity),
            ("container_credentials_relative_uri=u", CredentialSource::Container),
            ("container_credentials_full_uri=u,container_authorization_token_file=f", CredentialSource::Container),
        ] {
            assert_eq!(from_settings(&CloudClientSettings::parse(options), true), Some(expected), "{options}");
        }
    }

    #[test]
    fn incomplete_sources_never_select_instance_metadata_implicitly() {
        for (options, advice) in [
            ("", "machine_identity=true"),
            ("skip_signature=0", "machine_identity=true"),
            ("access_key_id=,secret_access_key=", "machine_identity=true"),
            ("web_identity_token_file=f", "requires AWS_ROLE_ARN"),
        ] {
            let mut settings = CloudClientSettings::parse(options);
            assert_eq!(from_settings(&settings, false), None, "{options}");
            assert_eq!(from_settings(&settings, true), Some(CredentialSource::InstanceMetadata), "{options}");
            assert!(from_profile(&mut settings, None, None).unwrap_err().contains(advice), "{options}");
        }
    }

    fn choose(credentials: &str, config: &str) -> Result<CredentialSource, String> {
        let profile =
            AwsProfile::parse("work", &format!("[work]\n{credentials}"), &format!("[profile work]\n{config}"))?;
        from_profile(&mut CloudClientSettings::parse(""), Some("work"), profile.as_ref())
    }

    #[test]
    fn a_provider_takes_precedence_over_the_access_key_of_its_profile() {
        assert_eq!(choose(KEY, "role_arn=r\nweb_identity_token_file=f"), Ok(CredentialSource::WebIdentity));
        for provider in ["credential_process=run", "role_arn=r\nsource_profile=work", "sso_session=company"] {
            assert_eq!(choose(KEY, provider), Ok(CredentialSource::ProfileProvider));
        }
        assert_eq!(choose("", KEY), Ok(CredentialSource::Profile));
    }

    #[test]
    fn a_profile_supplies_only_the_settings_that_are_missing() {
        let profile =
            AwsProfile::parse("default", "", &format!("[default]\n{KEY}region=far\nendpoint_url=url")).unwrap();
        let mut settings = CloudClientSettings::parse("region=near");
        from_profile(&mut settings, None, profile.as_ref()).unwrap();
        assert_eq!(settings.get(Key::Region), Some("near"));
        assert_eq!(settings.get(Key::Endpoint), Some("url"));
    }
}
