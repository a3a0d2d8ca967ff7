//! A client's TLS and SASL settings, read once from its configuration and used for every connection.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use strandline_common::clock::SharedClock;
use strandline_common::random;
use strandline_common::text::redact_url;
use strandline_common::transport::SharedTransport;
use strandline_config::listener::SecurityProtocol;
use strandline_config::security::{self as key, SecurityConfigReader};

use super::http::HttpUrl;
use super::jaas::{self, JaasLoginModule};
use super::kerberos::KerberosInitiator;
use super::sasl::{SaslClientExchange, SaslMechanism, oauthbearer, plain, scram};
use super::socks5::Socks5Proxy;
use super::tls::{TlsClient, TlsSettings};
use super::token::{
    ClientAuthentication, OAuthTokenCache, OAuthTokenEndpoint, OAuthTokenError, OAuthTokenSource, UnsignedTokenSource,
};
use super::{Secret, SecurityConfigError};

/// A client's TLS and SASL settings. The default is plaintext without authentication.
#[derive(Debug, Clone, Default)]
pub struct ClientSecurity {
    /// The TLS client, if TLS is enabled.
    pub tls: Option<TlsClient>,
    /// The SASL mechanism and credentials, if SASL is enabled.
    pub login: Option<Arc<SaslClientLogin>>,
    /// The proxy for all connections, if `socks5.proxy` is set.
    pub proxy: Option<Socks5Proxy>,
}

impl ClientSecurity {
    /// Reads the security settings and loads the certificates and keys that they refer to. `tokens` is the
    /// application's OAUTHBEARER token source, if it supplies one.
    ///
    /// # Errors
    /// An error whose message names the offending config key.
    pub fn from_config(
        protocol: SecurityProtocol,
        mechanism: &str,
        keys: &SecurityConfigReader<'_>,
        tokens: Option<Arc<dyn OAuthTokenSource>>,
    ) -> Result<ClientSecurity, SecurityConfigError> {
        let verifies = keys.client_only(key::ENABLE_SSL_CERTIFICATE_VERIFICATION);
        let tls = if protocol.has_tls() {
            Some(TlsClient::with_verification(&TlsSettings::from_config(keys)?, verifies)?)
        } else {
            None
        };
        let login =
            if protocol.has_login() { Some(SaslClientLogin::from_config(mechanism, keys, tokens)?) } else { None };
        Ok(ClientSecurity { tls, login: login.map(Arc::new), proxy: None })
    }
}

/// A client's SASL mechanism and credentials.
#[derive(Debug)]
pub struct SaslClientLogin {
    /// The SASL mechanism.
    pub mechanism: SaslMechanism,
    credentials: SaslClientCredentials,
}

#[derive(Debug)]
enum SaslClientCredentials {
    Password { user: String, password: Secret, is_token: bool },
    Tokens { tokens: OAuthTokenCache, extensions: Vec<(String, String)> },
    Kerberos(Arc<KerberosInitiator>),
}

impl SaslClientLogin {
    pub(super) fn from_config(
        name: &str,
        keys: &SecurityConfigReader<'_>,
        tokens: Option<Arc<dyn OAuthTokenSource>>,
    ) -> Result<SaslClientLogin, SecurityConfigError> {
        let mechanism = SaslMechanism::named(name).ok_or_else(|| unknown(name))?;
        let module = keys.get(key::SASL_JAAS_CONFIG).map(|text| jaas::parse(&text)).transpose();
        let module = module.map_err(|problem| SecurityConfigError(format!("sasl.jaas.config: {problem}")))?;

        let credentials = match mechanism {
            SaslMechanism::OauthBearer => {
                let source = match tokens {
                    Some(source) => source,
                    None => token_source(keys, module.as_ref())?,
                };
                SaslClientCredentials::Tokens {
                    tokens: OAuthTokenCache::new(source),
                    extensions: extensions(keys, module.as_ref()),
                }
            }
            SaslMechanism::Gssapi => kerberos(keys, module.as_ref())?,
            _ => password(mechanism, keys, module.as_ref())?,
        };
        Ok(SaslClientLogin { mechanism, credentials })
    }

    /// Returns the user name, if the client knows it. With OAUTHBEARER the name is inside the token, so this returns
    /// `None`.
    pub fn user(&self) -> Option<&str> {
        match &self.credentials {
            SaslClientCredentials::Password { user, .. } => Some(user),
            SaslClientCredentials::Tokens { .. } => None,
            SaslClientCredentials::Kerberos(initiator) => initiator.principal(),
        }
    }

    /// Starts a SASL exchange with the broker on `host`. Returns the exchange and its first message.
    ///
    /// # Errors
    /// If no OAuth token or Kerberos ticket can be obtained.
    pub async fn begin(
        &self,
        host: &str,
        transport: &SharedTransport,
        clock: &SharedClock,
    ) -> Result<(SaslClientExchange, Vec<u8>), OAuthTokenError> {
        match &self.credentials {
            SaslClientCredentials::Tokens { tokens, extensions } => {
                let token = tokens.current(transport, clock).await?;
                let first_message = oauthbearer::OAuthBearerClient::first(&token.value, extensions);
                Ok((SaslClientExchange::OauthBearer(oauthbearer::OAuthBearerClient::default()), first_message))
            }
            SaslClientCredentials::Kerberos(initiator) => {
                let (client, first_message) = initiator.begin(host).await?;
                Ok((SaslClientExchange::Kerberos(Box::new(client)), first_message))
            }
            SaslClientCredentials::Password { user, password, is_token } => {
                let hash = match self.mechanism {
                    SaslMechanism::ScramSha256 => scram::ScramHashAlgorithm::Sha256,
                    SaslMechanism::ScramSha512 => scram::ScramHashAlgorithm::Sha512,
                    _ => return Ok((SaslClientExchange::Plain, plain::first(user, password))),
                };

                let nonce = STANDARD_NO_PAD.encode(random::bytes::<24>());
                let extensions = [("tokenauth", "true")];
                let extensions = if *is_token { &extensions[..] } else { &[] };
                let (client, first_message) =
                    scram::ScramClient::first(hash, user, password.clone(), nonce, extensions);
                Ok((SaslClientExchange::Scram(Box::new(client)), first_message))
            }
        }
    }
}

fn unknown(name: &str) -> SecurityConfigError {
    let known = SaslMechanism::ALL.map(SaslMechanism::name).join(", ");
    let hint = match name {
        "AWS_MSK_IAM" => "use OAUTHBEARER with a token from the package aws-msk-iam-sasl-signer-python",
        _ => "it is not supported",
    };
    SecurityConfigError(format!("sasl.mechanism is {name}: {hint}; it must be one of {known}"))
}

fn kerberos(
    keys: &SecurityConfigReader<'_>,
    module: Option<&JaasLoginModule>,
) -> Result<SaslClientCredentials, SecurityConfigError> {
    let has_password = keys.client_only(key::SASL_PASSWORD).is_some()
        || module.is_some_and(|module| module.option("password").is_some());
    if has_password {
        let message = "sasl.mechanism is GSSAPI, which is Kafka's default, and Kerberos does not use a password: set \
                        sasl.mechanism to PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, or omit the password";
        return Err(SecurityConfigError(message.to_owned()));
    }
    Ok(SaslClientCredentials::Kerberos(Arc::new(KerberosInitiator::from_config(keys, module)?)))
}

/// Reads the user name and password from the `sasl.*` keys, or else from the JAAS login module.
fn password(
    mechanism: SaslMechanism,
    keys: &SecurityConfigReader<'_>,
    module: Option<&JaasLoginModule>,
) -> Result<SaslClientCredentials, SecurityConfigError> {
    let option = |name: &str| module.and_then(|module| module.option(name)).cloned();
    let user = keys.client_only(key::SASL_USERNAME).or_else(|| Some(option("username")?.reveal().to_owned()));
    let password = keys.client_only(key::SASL_PASSWORD).map(Secret::new).or_else(|| option("password"));

    let is_token = keys.client_only(key::SASL_TOKENAUTH)
        || option("tokenauth").is_some_and(|value| value.reveal().eq_ignore_ascii_case("true"));
    if is_token && mechanism == SaslMechanism::Plain {
        let message = "sasl.tokenauth is true: delegation tokens require SCRAM-SHA-256 or SCRAM-SHA-512, so set \
                        sasl.mechanism to one of them";
        return Err(SecurityConfigError(message.to_owned()));
    }

    match (user.filter(|user| !user.is_empty()), password) {
        (Some(user), Some(password)) => Ok(SaslClientCredentials::Password { user, password, is_token }),
        (user, _) => {
            let missing = if user.is_none() { "sasl.username" } else { "sasl.password" };
            Err(SecurityConfigError(format!(
                "{missing} is not set: {mechanism} needs sasl.username and sasl.password, or both in sasl.jaas.config"
            )))
        }
    }
}

/// Returns the configured token source: a token endpoint, or locally generated unsigned tokens for development.
fn token_source(
    keys: &SecurityConfigReader<'_>,
    module: Option<&JaasLoginModule>,
) -> Result<Arc<dyn OAuthTokenSource>, SecurityConfigError> {
    let option = |name: &str| module.and_then(|module| module.option(name)).cloned();
    if let Some(subject) = option("unsecuredLoginStringClaim_sub") {
        return Ok(Arc::new(UnsignedTokenSource { subject: subject.reveal().to_owned() }));
    }

    let url = keys.get(key::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL).ok_or_else(|| {
        let message = "OAUTHBEARER needs tokens: set sasl.oauthbearer.token.endpoint.url, or in Python \
                        sasl_oauth_token_provider";
        SecurityConfigError(message.to_owned())
    })?;
    let endpoint_url = HttpUrl::parse(&url).ok_or_else(|| {
        let url = redact_url(&url);
        SecurityConfigError(format!(
            "sasl.oauthbearer.token.endpoint.url is {url}: it must be https://HOST/PATH or http://..."
        ))
    })?;

    let id = keys.get(key::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID);
    let id = id.or_else(|| Some(option("clientId")?.reveal().to_owned()));
    let secret = keys.get(key::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET).map(Secret::new);
    let (Some(id), Some(secret)) = (id, secret.or_else(|| option("clientSecret"))) else {
        let message = "sasl.oauthbearer.token.endpoint.url is set: sasl.oauthbearer.client.credentials.client.id and \
                        sasl.oauthbearer.client.credentials.client.secret must be set too";
        return Err(SecurityConfigError(message.to_owned()));
    };

    let scope = keys.get(key::SASL_OAUTHBEARER_SCOPE).or_else(|| Some(option("scope")?.reveal().to_owned()));
    let timeout_ms = keys.get(key::SASL_LOGIN_READ_TIMEOUT_MS).and_then(|timeout_ms| u64::try_from(timeout_ms).ok());
    let is_encoded = keys.client_only(key::SASL_OAUTHBEARER_HEADER_URLENCODE);
    Ok(Arc::new(OAuthTokenEndpoint {
        tls: if endpoint_url.is_secure { Some(TlsClient::new(&TlsSettings::from_config(keys)?)?) } else { None },
        url: endpoint_url,
        client_id: id,
        client_secret: secret,
        scope,
        proxy: None,
        authentication: if is_encoded { ClientAuthentication::EncodedBasic } else { ClientAuthentication::Basic },
        timeout: Duration::from_millis(timeout_ms.filter(|timeout_ms| *timeout_ms > 0).unwrap_or(10_000)),
    }))
}

/// Returns the SASL extensions, from JAAS options such as `extension_logicalCluster="lkc-1"` and from config pairs such
/// as `logicalCluster=lkc-1`.
fn extensions(keys: &SecurityConfigReader<'_>, module: Option<&JaasLoginModule>) -> Vec<(String, String)> {
    let options = module.into_iter().flat_map(|module| module.options("extension_"));
    let options = options.map(|(name, value)| (name.to_owned(), value.reveal().to_owned()));
    let pairs = keys.client_only(key::SASL_OAUTHBEARER_EXTENSIONS);
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    options.chain(pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
}
