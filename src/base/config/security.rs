//! TLS and SASL config keys for clients and brokers.
//!
//! Most keys exist in both scopes. Clients also accept librdkafka's keys for settings that Java only offers through
//! `sasl.jaas.config` and keystores ([`super::names`]). [`SecurityConfigReader`] reads the keys.

use SupportLevel::{Honoured, NoEffect};
use ValidRange::{Any, AtLeast, Between, Fraction, OneOf, OneOfIgnoringCase};

use super::key::{ConfigScope, Key, KeyDef, SupportLevel, UpdateMode, ValidRange, keys, not_yet};
use super::value::{
    Bool, Class, DAY, Double, HOUR, Int, IntMs, List, Long, Ms, Password, SECOND, Short, Text, ValueType,
};
use super::values::ConfigValues;

/// For keys that select a Java TLS implementation.
const JAVA_TLS: SupportLevel = NoEffect("this key is Java-specific");
/// For token validation keys, which only apply to brokers.
const BROKERS_CHECK: SupportLevel = NoEffect("only brokers validate tokens");

/// For keystore and truststore format keys. They count as supported, because the format is detected from the file's
/// content.
const AUTO_DETECTED: SupportLevel = Honoured;
/// For keys that control when a token is refreshed.
const RENEWED: SupportLevel = NoEffect("once 80% of a token's lifetime has passed, the next login refreshes it");
/// For keys that control retries against the token endpoint.
const RETRIED: SupportLevel = NoEffect("a failed login is retried after reconnect.backoff.ms");

/// For keys that control when Kerberos tickets are renewed.
const TICKETS: SupportLevel = NoEffect("each login obtains a ticket from the keytab or ticket cache");
/// For keys that restrict how a replacement certificate may differ.
const CHANGES: SupportLevel = NoEffect("a replacement certificate is always accepted");

/// The Java login callback handlers that a client accepts for OAUTHBEARER, because it implements their behavior
/// natively.
const TOKEN_HANDLERS: &[&str] = &[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler",
];

/// The Java token validator classes that a broker accepts, because it implements their behavior natively.
const TOKEN_VALIDATORS: &[&str] = &[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    UNSIGNED_TOKENS,
];

/// The Java class that accepts unsigned tokens.
pub const UNSIGNED_TOKENS: &str =
    "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";

/// Reads the TLS and SASL keys of a client, or of one broker listener.
///
/// ```text
/// listener.name.<listener>.<mechanism>.KEY     highest precedence
/// listener.name.<listener>.KEY
/// KEY                                          except for sasl.jaas.config
/// ```
#[derive(Debug, Clone)]
pub struct SecurityConfigReader<'a> {
    values: &'a ConfigValues,
    /// The key prefixes, most specific first. `None` for a client.
    prefixes: Option<Vec<String>>,
}

impl<'a> SecurityConfigReader<'a> {
    /// Reads a client's keys.
    pub fn of_client(values: &'a ConfigValues) -> SecurityConfigReader<'a> {
        SecurityConfigReader { values, prefixes: None }
    }

    /// Reads the keys of a listener.
    pub fn of_listener(values: &'a ConfigValues, name: &str) -> SecurityConfigReader<'a> {
        SecurityConfigReader { values, prefixes: Some(vec![format!("listener.name.{}.", name.to_ascii_lowercase())]) }
    }

    /// Reads the keys of one mechanism of the listener.
    pub fn of_mechanism(&self, mechanism: &str) -> SecurityConfigReader<'a> {
        let mut prefixes = self.prefixes.clone();
        if let Some(prefixes) = &mut prefixes
            && let Some(listener) = prefixes.last().cloned()
        {
            prefixes.insert(0, format!("{listener}{}.", mechanism.to_ascii_lowercase()));
        }
        SecurityConfigReader { values: self.values, prefixes }
    }

    /// Returns the value of a key.
    pub fn get<K: ValueType>(&self, key: Key<K>) -> K::Output {
        let Some(_) = self.prefixes else { return self.values.get(key) };
        match self.prefixed_value(key) {
            Some(value) => value,
            None if key.name() == SASL_JAAS_CONFIG.name() => default(key),
            None => self.values.get_named(key),
        }
    }

    /// Returns a key's value if it is set specifically for this listener or mechanism.
    pub fn prefixed_value<K: ValueType>(&self, key: Key<K>) -> Option<K::Output> {
        self.prefixes.iter().flatten().find_map(|prefix| self.values.get_prefixed(prefix, key))
    }

    /// Returns the full name of a key, for error messages.
    pub fn name_of<K: ValueType>(&self, key: Key<K>) -> String {
        format!("{}{}", self.prefixes.iter().flatten().next().map_or("", String::as_str), key.name())
    }

    /// Returns the value of a client-only key, or the key's default when reading a listener.
    pub fn client_only<K: ValueType>(&self, key: Key<K>) -> K::Output {
        if self.prefixes.is_some() { default(key) } else { self.values.get(key) }
    }
}

fn default<K: ValueType>(key: Key<K>) -> K::Output {
    // Each default has the type of its key.
    K::read(&key.def().default_value()).unwrap_or_else(|| unreachable!("{} has a default of another type", key.name()))
}

keys! {
    /// TLS and SASL keys common to all clients.
    Client CLIENT_TABLE;

    /// The SASL mechanism: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, or GSSAPI for Kerberos.
    SASL_MECHANISM: Text = "sasl.mechanism", ("GSSAPI"), Any, Medium, Honoured;
    /// Username for PLAIN and SCRAM (librdkafka option).
    SASL_USERNAME: Option<Text> = "sasl.username", (null), Any, Medium, Honoured;
    /// Password for PLAIN and SCRAM (librdkafka option).
    SASL_PASSWORD: Option<Password> = "sasl.password", (null), Any, Medium, Honoured;
    /// Whether to authenticate with a delegation token, using its ID as the SCRAM username and its HMAC as the
    /// password.
    SASL_TOKENAUTH: Bool = "sasl.tokenauth", (false), Any, Medium, Honoured;
    /// JAAS configuration in Java syntax: a login module and its options, such as `username` and `password`.
    SASL_JAAS_CONFIG: Option<Password> = "sasl.jaas.config", (null), Any, Medium, Honoured;
    /// Java class that retrieves tokens. Only Kafka's built-in handlers are accepted, because Strandline implements
    /// them natively.
    SASL_LOGIN_CALLBACK_HANDLER_CLASS: Option<Class> = "sasl.login.callback.handler.class", (null), OneOf(TOKEN_HANDLERS),
        Medium, Honoured;
    /// URL of the OAuth token endpoint.
    SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL: Option<Text> = "sasl.oauthbearer.token.endpoint.url", (null), Any, Medium, Honoured;
    /// OAuth client ID.
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID: Option<Text> = "sasl.oauthbearer.client.credentials.client.id", (null), Any,
        Medium, Honoured;
    /// OAuth client secret.
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET: Option<Password> = "sasl.oauthbearer.client.credentials.client.secret",
        (null), Any, Medium, Honoured;
    /// OAuth scope to request.
    SASL_OAUTHBEARER_SCOPE: Option<Text> = "sasl.oauthbearer.scope", (null), Any, Medium, Honoured;
    /// SASL extensions, as `name=value` pairs (librdkafka option).
    SASL_OAUTHBEARER_EXTENSIONS: List = "sasl.oauthbearer.extensions", (""), Any, Low, Honoured;
    /// Whether to URL-encode the client ID and secret.
    SASL_OAUTHBEARER_HEADER_URLENCODE: Bool = "sasl.oauthbearer.header.urlencode", (false), Any, Low, Honoured;
    /// Timeout for token endpoint requests. Defaults to 10 seconds.
    SASL_LOGIN_READ_TIMEOUT_MS: Option<IntMs> = "sasl.login.read.timeout.ms", (null), Any, Low, Honoured;
    /// Connection timeout for the token endpoint.
    SASL_LOGIN_CONNECT_TIMEOUT_MS: Option<IntMs> = "sasl.login.connect.timeout.ms", (null), Any, Low,
        NoEffect("sasl.login.read.timeout.ms limits the whole request");

    /// Service name in the brokers' Kerberos principal. Defaults to `kafka`.
    SASL_KERBEROS_SERVICE_NAME: Option<Text> = "sasl.kerberos.service.name", (null), Any, Medium, Honoured;
    /// Path to the client's keytab (librdkafka option). If unset, the ticket cache is used.
    SASL_KERBEROS_KEYTAB: Option<Text> = "sasl.kerberos.keytab", (null), Any, Medium, Honoured;
    /// The client's Kerberos principal (librdkafka option). Defaults to the first principal in the keytab or ticket
    /// cache.
    SASL_KERBEROS_PRINCIPAL: Option<Text> = "sasl.kerberos.principal", (null), Any, Medium, Honoured;
    /// Hostname in the brokers' Kerberos principal (kafka-python option). Defaults to each broker's hostname.
    SASL_KERBEROS_DOMAIN_NAME: Option<Text> = "sasl.kerberos.domain.name", (null), Any, Low, Honoured;
    /// Path to the `kinit` command.
    SASL_KERBEROS_KINIT_CMD: Text = "sasl.kerberos.kinit.cmd", ("/usr/bin/kinit"), Any, Low, TICKETS;
    /// Minimum time between Kerberos logins.
    SASL_KERBEROS_MIN_TIME_BEFORE_RELOGIN: Long = "sasl.kerberos.min.time.before.relogin", (60_000), Any, Low, TICKETS;
    /// Random jitter added to the ticket renewal time.
    SASL_KERBEROS_TICKET_RENEW_JITTER: Double = "sasl.kerberos.ticket.renew.jitter", (0.05), Any, Low, TICKETS;
    /// Fraction of a ticket's lifetime after which it is renewed.
    SASL_KERBEROS_TICKET_RENEW_WINDOW_FACTOR: Double = "sasl.kerberos.ticket.renew.window.factor", (0.8), Any, Low, TICKETS;

    /// Path to the trusted certificates (PEM, PKCS12 or JKS). Defaults to the system certificates.
    SSL_TRUSTSTORE_LOCATION: Option<Text> = "ssl.truststore.location", (null), Any, High, Honoured;
    /// Truststore password.
    SSL_TRUSTSTORE_PASSWORD: Option<Password> = "ssl.truststore.password", (null), Any, High, Honoured;
    /// Trusted certificates, as PEM text.
    SSL_TRUSTSTORE_CERTIFICATES: Option<Password> = "ssl.truststore.certificates", (null), Any, High, Honoured;
    /// Path to the private key and certificate chain (PEM, PKCS12 or JKS).
    SSL_KEYSTORE_LOCATION: Option<Text> = "ssl.keystore.location", (null), Any, High, Honoured;
    /// Keystore password.
    SSL_KEYSTORE_PASSWORD: Option<Password> = "ssl.keystore.password", (null), Any, High, Honoured;
    /// Certificate chain, as PEM text.
    SSL_KEYSTORE_CERTIFICATE_CHAIN: Option<Password> = "ssl.keystore.certificate.chain", (null), Any, High, Honoured;
    /// Private key, as PEM text.
    SSL_KEYSTORE_KEY: Option<Password> = "ssl.keystore.key", (null), Any, High, Honoured;
    /// Password for an encrypted private key.
    SSL_KEY_PASSWORD: Option<Password> = "ssl.key.password", (null), Any, High, Honoured;
    /// Path to the client's PEM certificate chain (librdkafka option).
    SSL_CERTIFICATE_LOCATION: Option<Text> = "ssl.certificate.location", (null), Any, Medium, Honoured;
    /// Path to the client's PEM private key (librdkafka option).
    SSL_KEY_LOCATION: Option<Text> = "ssl.key.location", (null), Any, Medium, Honoured;
    /// `https` verifies the broker's hostname against its certificate. `none` or an empty string disables the check.
    SSL_ENDPOINT_IDENTIFICATION_ALGORITHM: Text = "ssl.endpoint.identification.algorithm", ("https"),
        OneOfIgnoringCase(&["https", "none", ""]), Low, Honoured;
    /// Whether to verify the broker's certificate (librdkafka option). If disabled, anyone can impersonate the broker.
    ENABLE_SSL_CERTIFICATE_VERIFICATION: Bool = "enable.ssl.certificate.verification", (true), Any, Low, Honoured;
    /// Enabled TLS versions.
    SSL_ENABLED_PROTOCOLS: List = "ssl.enabled.protocols", ("TLSv1.2,TLSv1.3"), Any, Medium, Honoured;
    /// Enabled cipher suites, using Java or OpenSSL names. An empty list enables all secure suites.
    SSL_CIPHER_SUITES: List = "ssl.cipher.suites", (""), Any, Low, Honoured;
    /// Truststore format.
    SSL_TRUSTSTORE_TYPE: Text = "ssl.truststore.type", ("JKS"), OneOfIgnoringCase(&["JKS", "PKCS12", "PEM"]), Medium, AUTO_DETECTED;
    /// Keystore format.
    SSL_KEYSTORE_TYPE: Text = "ssl.keystore.type", ("JKS"), OneOfIgnoringCase(&["JKS", "PKCS12", "PEM"]), Medium, AUTO_DETECTED;
    /// Highest TLS version.
    SSL_PROTOCOL: Text = "ssl.protocol", ("TLSv1.3"), Any, Medium, NoEffect("use ssl.enabled.protocols");
    /// Java key manager algorithm.
    SSL_KEYMANAGER_ALGORITHM: Text = "ssl.keymanager.algorithm", ("SunX509"), Any, Low, JAVA_TLS;
    /// Java trust manager algorithm.
    SSL_TRUSTMANAGER_ALGORITHM: Text = "ssl.trustmanager.algorithm", ("PKIX"), Any, Low, JAVA_TLS;
    /// Java TLS provider.
    SSL_PROVIDER: Option<Text> = "ssl.provider", (null), Any, Medium, JAVA_TLS;
    /// Java random number generator.
    SSL_SECURE_RANDOM_IMPLEMENTATION: Option<Text> = "ssl.secure.random.implementation", (null), Any, Low, JAVA_TLS;
    /// Additional Java security providers.
    SECURITY_PROVIDERS: Option<Text> = "security.providers", (null), Any, Low, JAVA_TLS;

    /// Allowed clock skew between the broker and the token issuer.
    SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS: Int = "sasl.oauthbearer.clock.skew.seconds", (30), Any, Low, BROKERS_CHECK;
    /// Accepted token audiences.
    SASL_OAUTHBEARER_EXPECTED_AUDIENCE: List = "sasl.oauthbearer.expected.audience", (""), Any, Low, BROKERS_CHECK;
    /// Required token issuer.
    SASL_OAUTHBEARER_EXPECTED_ISSUER: Option<Text> = "sasl.oauthbearer.expected.issuer", (null), Any, Low, BROKERS_CHECK;
    /// How often the issuer's signing keys are refreshed.
    SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS: Ms = "sasl.oauthbearer.jwks.endpoint.refresh.ms", (3600 * SECOND), Any, Low,
        BROKERS_CHECK;
    /// Maximum retry backoff for JWKS requests.
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS: Ms = "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        (10 * SECOND), Any, Low, BROKERS_CHECK;
    /// Initial retry backoff for JWKS requests.
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS: Ms = "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", (100), Any, Low,
        BROKERS_CHECK;
    /// URL of the issuer's signing keys (JWKS).
    SASL_OAUTHBEARER_JWKS_ENDPOINT_URL: Option<Text> = "sasl.oauthbearer.jwks.endpoint.url", (null), Any, Medium,
        BROKERS_CHECK;
    /// Claim that contains the scopes.
    SASL_OAUTHBEARER_SCOPE_CLAIM_NAME: Text = "sasl.oauthbearer.scope.claim.name", ("scope"), Any, Low, BROKERS_CHECK;
    /// Claim that contains the username.
    SASL_OAUTHBEARER_SUB_CLAIM_NAME: Text = "sasl.oauthbearer.sub.claim.name", ("sub"), Any, Low, BROKERS_CHECK;
    /// How long before expiry a token must be refreshed.
    SASL_LOGIN_REFRESH_BUFFER_SECONDS: Short = "sasl.login.refresh.buffer.seconds", (300), Between(0, 3_600), Low, RENEWED;
    /// Minimum time before a token is refreshed.
    SASL_LOGIN_REFRESH_MIN_PERIOD_SECONDS: Short = "sasl.login.refresh.min.period.seconds", (60), Between(0, 900), Low, RENEWED;
    /// Fraction of a token's lifetime after which it is refreshed.
    SASL_LOGIN_REFRESH_WINDOW_FACTOR: Double = "sasl.login.refresh.window.factor", (0.8), Fraction(0.5, 1.0), Low, RENEWED;
    /// Random jitter added to the token refresh time.
    SASL_LOGIN_REFRESH_WINDOW_JITTER: Double = "sasl.login.refresh.window.jitter", (0.05), Fraction(0.0, 0.25), Low, RENEWED;
    /// Maximum retry backoff for token requests.
    SASL_LOGIN_RETRY_BACKOFF_MAX_MS: Ms = "sasl.login.retry.backoff.max.ms", (10 * SECOND), Any, Low, RETRIED;
    /// Initial retry backoff for token requests.
    SASL_LOGIN_RETRY_BACKOFF_MS: Ms = "sasl.login.retry.backoff.ms", (100), Any, Low, RETRIED;
}

not_yet! {
    /// Client TLS and SASL keys that are not supported yet.
    Client CLIENT_REST;

    /// Java class that supplies credentials.
    "sasl.client.callback.handler.class" Class (null);
    /// Java class that performs the login.
    "sasl.login.class" Class (null);
    /// Signature algorithm for the OAuth assertion.
    "sasl.oauthbearer.assertion.algorithm" Text ("RS256") OneOfIgnoringCase(&["ES256", "RS256"]);
    /// Audience of the OAuth assertion.
    "sasl.oauthbearer.assertion.claim.aud" Text (null);
    /// Lifetime of the OAuth assertion.
    "sasl.oauthbearer.assertion.claim.exp.seconds" Int (300) Between(0, 86_400);
    /// Issuer of the OAuth assertion.
    "sasl.oauthbearer.assertion.claim.iss" Text (null);
    /// Whether the OAuth assertion includes an ID.
    "sasl.oauthbearer.assertion.claim.jti.include" Bool (false);
    /// How far the OAuth assertion's validity is backdated.
    "sasl.oauthbearer.assertion.claim.nbf.seconds" Int (60) Between(0, 3_600);
    /// Subject of the OAuth assertion.
    "sasl.oauthbearer.assertion.claim.sub" Text (null);
    /// Path to a pregenerated OAuth assertion.
    "sasl.oauthbearer.assertion.file" Text (null);
    /// Path to the assertion signing key.
    "sasl.oauthbearer.assertion.private.key.file" Text (null);
    /// Passphrase for the assertion signing key.
    "sasl.oauthbearer.assertion.private.key.passphrase" Password (null);
    /// Path to additional assertion claims.
    "sasl.oauthbearer.assertion.template.file" Text (null);
    /// Java class that retrieves tokens.
    "sasl.oauthbearer.jwt.retriever.class" Class ("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever");
    /// Java class that validates tokens.
    "sasl.oauthbearer.jwt.validator.class" Class ("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator");
    /// Java class that creates TLS connections.
    "ssl.engine.factory.class" Class (null);
}

keys! {
    /// Broker-only TLS and SASL keys.
    Broker BROKER_TABLE;

    /// SASL mechanisms enabled on a listener: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, and GSSAPI for
    /// Kerberos.
    SASL_ENABLED_MECHANISMS: List = "sasl.enabled.mechanisms", ("GSSAPI"), Any, Medium, Honoured;
    /// SASL mechanism for connections to other brokers.
    SASL_MECHANISM_INTER_BROKER_PROTOCOL: Text = "sasl.mechanism.inter.broker.protocol", ("GSSAPI"), Any, Medium, Honoured;
    /// SASL mechanism for connections to controllers.
    SASL_MECHANISM_CONTROLLER_PROTOCOL: Text = "sasl.mechanism.controller.protocol", ("GSSAPI"), Any, Medium, Honoured;
    /// Java class that validates credentials. Only Kafka's built-in token validators are accepted. The unsecured
    /// validator allows unsigned tokens.
    SASL_SERVER_CALLBACK_HANDLER_CLASS: Option<Class> = "sasl.server.callback.handler.class", (null), OneOf(TOKEN_VALIDATORS),
        Medium, Honoured;
    /// Maximum message size during authentication.
    SASL_SERVER_MAX_RECEIVE_SIZE: Int = "sasl.server.max.receive.size", (524_288), Any, Medium, Honoured;
    /// Whether clients must present a certificate. With `requested`, a certificate is optional but verified if
    /// presented.
    SSL_CLIENT_AUTH: Text = "ssl.client.auth", ("none"), OneOf(&["required", "requested", "none"]), Medium, Honoured;
    /// Rules that map a client certificate's subject to a username: `RULE:pattern/replacement/` or `DEFAULT`.
    SSL_PRINCIPAL_MAPPING_RULES: Text = "ssl.principal.mapping.rules", ("DEFAULT"), Any, Medium, Honoured;
    /// Whether a replacement certificate can change the subject.
    SSL_ALLOW_DN_CHANGES: Bool = "ssl.allow.dn.changes", (false), Any, Low, CHANGES;
    /// Whether a replacement certificate can drop subject alternative names.
    SSL_ALLOW_SAN_CHANGES: Bool = "ssl.allow.san.changes", (false), Any, Low, CHANGES;
    /// Selects the inter-broker listener by protocol, if `inter.broker.listener.name` is not set.
    SECURITY_INTER_BROKER_PROTOCOL: Text = "security.inter.broker.protocol", ("PLAINTEXT"),
        OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), Medium, Honoured;
    /// SASL session lifetime. Clients reauthenticate on the same connection before it expires. Set to 0 to disable
    /// expiry.
    CONNECTIONS_MAX_REAUTH_MS: Ms = "connections.max.reauth.ms", (0), Any, Medium, Honoured;
    /// Delay before responding to failed authentication, to slow down password guessing.
    CONNECTION_FAILED_AUTHENTICATION_DELAY_MS: IntMs = "connection.failed.authentication.delay.ms", (100), AtLeast(0), Low,
        Honoured;
    /// Secret that signs delegation tokens. Must match on all nodes. If unset, tokens are disabled.
    DELEGATION_TOKEN_SECRET_KEY: Option<Password> = "delegation.token.secret.key", (null), Any, Medium, Honoured;
    /// Maximum lifetime of a delegation token, including renewals.
    DELEGATION_TOKEN_MAX_LIFETIME_MS: Ms = "delegation.token.max.lifetime.ms", (7 * DAY), AtLeast(1), Medium, Honoured;
    /// How long a delegation token is valid before it must be renewed.
    DELEGATION_TOKEN_EXPIRY_TIME_MS: Ms = "delegation.token.expiry.time.ms", (DAY), AtLeast(1), Medium, Honoured;
    /// How often expired delegation tokens are deleted. Expired tokens are rejected even before they are deleted.
    DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS: Ms = "delegation.token.expiry.check.interval.ms", (HOUR), AtLeast(1), Low,
        Honoured;
    /// Whether the broker starts without `sasl.oauthbearer.expected.audience`, and accepts tokens for any service.
    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE: Bool = "sasl.oauthbearer.allow.unverified.audience", (false), Any,
        Medium, Honoured;
    /// Whether the broker starts without `sasl.oauthbearer.expected.issuer`, and accepts tokens from any issuer.
    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER: Bool = "sasl.oauthbearer.allow.unverified.issuer", (false), Any, Medium,
        Honoured;
    /// Rules that map a Kerberos principal to a username, such as `DEFAULT` or `RULE:[2:$1@$0]s/@REALM//`.
    SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES: List = "sasl.kerberos.principal.to.local.rules", ("DEFAULT"), Any, Medium,
        Honoured;
}

/// Declares broker keys that reuse a client key's name, type and default. An entry may override the support level and
/// the update mode.
macro_rules! shared {
    ($($key:ident $(($support:expr))? $(, $update:ident)?;)+) => {
        /// TLS and SASL keys that brokers share with clients.
        pub static BROKER_SHARED: &[&KeyDef] = &[$(&{
            #[allow(unused_mut)]
            let mut def = KeyDef { scope: ConfigScope::Broker, ..*$key.def() };
            $(def.support = $support;)?
            $(def.update = UpdateMode::$update;)?
            def
        }),+];
    };
}

shared! {
    SASL_JAAS_CONFIG;
    SASL_KERBEROS_KINIT_CMD, PerBroker;
    SASL_KERBEROS_MIN_TIME_BEFORE_RELOGIN, PerBroker;
    SASL_KERBEROS_SERVICE_NAME;
    SASL_KERBEROS_TICKET_RENEW_JITTER, PerBroker;
    SASL_KERBEROS_TICKET_RENEW_WINDOW_FACTOR, PerBroker;
    SASL_LOGIN_CALLBACK_HANDLER_CLASS;
    SASL_LOGIN_CONNECT_TIMEOUT_MS;
    SASL_LOGIN_READ_TIMEOUT_MS;
    SASL_LOGIN_REFRESH_BUFFER_SECONDS;
    SASL_LOGIN_REFRESH_MIN_PERIOD_SECONDS;
    SASL_LOGIN_REFRESH_WINDOW_FACTOR;
    SASL_LOGIN_REFRESH_WINDOW_JITTER;
    SASL_LOGIN_RETRY_BACKOFF_MAX_MS;
    SASL_LOGIN_RETRY_BACKOFF_MS;
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID;
    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET;
    SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS (Honoured);
    SASL_OAUTHBEARER_EXPECTED_AUDIENCE (Honoured);
    SASL_OAUTHBEARER_EXPECTED_ISSUER (Honoured);
    SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS (Honoured);
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS (NoEffect("failed requests are retried after 10 s"));
    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS (NoEffect("failed requests are retried after 10 s"));
    SASL_OAUTHBEARER_JWKS_ENDPOINT_URL (Honoured);
    SASL_OAUTHBEARER_SCOPE;
    SASL_OAUTHBEARER_SCOPE_CLAIM_NAME (NoEffect("scopes are not checked"));
    SASL_OAUTHBEARER_SUB_CLAIM_NAME (Honoured);
    SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL;
    SSL_CIPHER_SUITES;
    SSL_ENABLED_PROTOCOLS;
    SSL_ENDPOINT_IDENTIFICATION_ALGORITHM;
    SSL_KEY_PASSWORD, PerListener;
    SSL_KEYMANAGER_ALGORITHM;
    SSL_KEYSTORE_CERTIFICATE_CHAIN, PerListener;
    SSL_KEYSTORE_KEY, PerListener;
    SSL_KEYSTORE_LOCATION, PerListener;
    SSL_KEYSTORE_PASSWORD, PerListener;
    SSL_KEYSTORE_TYPE, PerListener;
    SSL_PROTOCOL;
    SSL_PROVIDER;
    SSL_SECURE_RANDOM_IMPLEMENTATION;
    SSL_TRUSTMANAGER_ALGORITHM;
    SSL_TRUSTSTORE_CERTIFICATES, PerListener;
    SSL_TRUSTSTORE_LOCATION, PerListener;
    SSL_TRUSTSTORE_PASSWORD, PerListener;
    SSL_TRUSTSTORE_TYPE, PerListener;
}

not_yet! {
    /// Broker TLS and SASL keys that are not supported yet.
    Broker BROKER_REST;

    "sasl.client.callback.handler.class" Class (null);
    "sasl.login.class" Class (null);
    "sasl.oauthbearer.assertion.algorithm" Text ("RS256") OneOfIgnoringCase(&["ES256", "RS256"]);
    "sasl.oauthbearer.assertion.claim.aud" Text (null);
    "sasl.oauthbearer.assertion.claim.exp.seconds" Int (300) Between(0, 86_400);
    "sasl.oauthbearer.assertion.claim.iss" Text (null);
    "sasl.oauthbearer.assertion.claim.jti.include" Bool (false);
    "sasl.oauthbearer.assertion.claim.nbf.seconds" Int (60) Between(0, 3_600);
    "sasl.oauthbearer.assertion.claim.sub" Text (null);
    "sasl.oauthbearer.assertion.file" Text (null);
    "sasl.oauthbearer.assertion.private.key.file" Text (null);
    "sasl.oauthbearer.assertion.private.key.passphrase" Password (null);
    "sasl.oauthbearer.assertion.template.file" Text (null);
    "sasl.oauthbearer.jwt.retriever.class" Class ("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever");
    "sasl.oauthbearer.jwt.validator.class" Class ("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator");
    "ssl.engine.factory.class" Class (null);
}
