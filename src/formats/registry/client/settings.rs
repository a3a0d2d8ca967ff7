//! Schema registry connection settings: URLs, authentication and TLS.
//!
//! The keys match those of the Java and Python clients. In a Kafka client's configuration, they are prefixed with
//! `schema.registry.` to distinguish them from the broker settings. The prefix is optional for `basic.auth.`,
//! `bearer.auth.` and serializer keys.
//!
//! | key | meaning |
//! |---|---|
//! | `url` | comma-separated URLs; `https://user:password@host` also sets the credentials |
//! | `basic.auth.user.info` | `user:password` |
//! | `basic.auth.credentials.source` | `USER_INFO`, `URL`, or `SASL_INHERIT` for the user of the Kafka client |
//! | `bearer.auth.token` | a token, with `bearer.auth.logical.cluster` and `bearer.auth.identity.pool.id` |
//! | `bearer.auth.credentials.source` | `STATIC_TOKEN`, or `OAUTHBEARER` for tokens from `bearer.auth.issuer.endpoint.url` |
//! | `bearer.auth.client.id`, `bearer.auth.client.secret`, `bearer.auth.scope` | the OAuth client credentials and scope |
//! | `proxy` | an HTTP proxy URL, optionally with user and password; or `proxy.host` and `proxy.port` |
//! | `timeout` | the request timeout in seconds |
//! | `max.retries`, `retries.wait.ms`, `retries.max.wait.ms` | the retry limit, initial backoff and maximum backoff |
//! | `ssl.*` | TLS settings, as for brokers; defaults to the Kafka client's |
//! | `auto.register.schemas` | `false` to write only with schemas that are already registered |
//! | `value.subject.name.strategy` | the subject of a written value: `TopicNameStrategy`, `RecordNameStrategy`, `TopicRecordNameStrategy` |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use strandline_common::text::redact_url;
use strandline_config::adopt::is_for_registry;
use strandline_config::security::{self as key, SecurityConfigReader};
use strandline_config::{ConfigScope, ConfigValues};
use strandline_security::http::{HttpProxy, HttpUrl};
use strandline_security::socks5::Socks5Proxy;
use strandline_security::tls::{TlsClient, TlsSettings};
use strandline_security::token::{ClientAuthentication, OAuthTokenCache, OAuthTokenEndpoint};
use strandline_security::{Secret, SecurityConfigError, jaas};

use crate::percent;

/// The prefix of registry keys in a Kafka client's configuration.
const PREFIX: &str = "schema.registry.";

/// All known keys except the TLS keys. The last ones configure other clients' caches, and are accepted but ignored.
const KEYS: [&str; 23] = [
    "url",
    "basic.auth.user.info",
    "basic.auth.credentials.source",
    "bearer.auth.token",
    "bearer.auth.logical.cluster",
    "bearer.auth.identity.pool.id",
    "bearer.auth.credentials.source",
    "bearer.auth.issuer.endpoint.url",
    "bearer.auth.client.id",
    "bearer.auth.client.secret",
    "bearer.auth.scope",
    "proxy",
    "proxy.host",
    "proxy.port",
    "timeout",
    "max.retries",
    "retries.wait.ms",
    "retries.max.wait.ms",
    "auto.register.schemas",
    "value.subject.name.strategy",
    "key.subject.name.strategy",
    "cache.capacity",
    "cache.latest.ttl.sec",
];

/// How to retry a request after a transient failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// No further retry starts once failed attempts have taken this long in total.
    pub budget: Duration,
    /// The maximum number of retries.
    pub max_retries: u32,
    /// The initial backoff, which doubles after each retry.
    pub initial_backoff: Duration,
    /// The maximum backoff, even if the registry requests a longer delay.
    pub max_backoff: Duration,
}

/// A subject name strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum SubjectNames {
    /// `topic-value`
    #[default]
    Topic,
    /// The full name of the record.
    Record,
    /// `topic-` and the full name of the record.
    TopicRecord,
}

impl SubjectNames {
    /// Parses a strategy name, which may be a fully qualified Java class name.
    ///
    /// # Errors
    /// Fails for an unknown strategy. `key` names the setting in the message.
    pub fn parse(key: &str, text: &str) -> Result<SubjectNames, SecurityConfigError> {
        match text.rsplit('.').next().unwrap_or_default() {
            "TopicNameStrategy" => Ok(SubjectNames::Topic),
            "RecordNameStrategy" => Ok(SubjectNames::Record),
            "TopicRecordNameStrategy" => Ok(SubjectNames::TopicRecord),
            _ => Err(SecurityConfigError(format!(
                "{key} is {text}: it must be TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy"
            ))),
        }
    }

    /// Returns the subject for a topic's keys, given the record name.
    pub fn key_subject(self, topic: &str, record: &str) -> String {
        if let SubjectNames::Topic = self { format!("{topic}-key") } else { self.subject(topic, record) }
    }

    /// Returns the subject for a topic's values, given the record name.
    pub fn subject(self, topic: &str, record: &str) -> String {
        match self {
            SubjectNames::Topic => format!("{topic}-value"),
            SubjectNames::Record => record.to_owned(),
            SubjectNames::TopicRecord => format!("{topic}-{record}"),
        }
    }
}

/// Returns the Kafka client's credentials as `user:password`.
fn inherited_user_info(kafka: &[(String, String)]) -> Result<String, SecurityConfigError> {
    let setting = |name: &str| kafka.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.as_str());
    let module = setting("sasl.jaas.config").map(jaas::parse).transpose();
    let module = module.map_err(|problem| SecurityConfigError(format!("sasl.jaas.config: {problem}")))?;
    let credential =
        |name: &str| setting(&format!("sasl.{name}")).or_else(|| Some(module.as_ref()?.option(name)?.reveal()));

    match (credential("username"), credential("password")) {
        (Some(user), Some(password)) => Ok(format!("{user}:{password}")),
        _ => Err(SecurityConfigError(
            "basic.auth.credentials.source is SASL_INHERIT: sasl.username and sasl.password must be set, or both in \
             sasl.jaas.config"
                .to_owned(),
        )),
    }
}

/// The settings of a registry client. The module documentation lists the config keys.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The registry URLs.
    pub urls: Vec<HttpUrl>,
    /// The authentication headers.
    pub headers: Vec<(String, Secret)>,
    /// The TLS client, if any URL uses HTTPS.
    pub tls: Option<TlsClient>,
    /// The subject name strategy for values.
    pub value_subjects: SubjectNames,
    /// The subject name strategy for keys.
    pub key_subjects: SubjectNames,
    /// Whether to register new schemas automatically.
    pub auto_register: bool,
    /// The token cache, if OAuth is configured.
    pub tokens: Option<Arc<OAuthTokenCache>>,
    /// The proxy for all requests.
    pub proxy: Option<HttpProxy>,
    /// The Kafka client's SOCKS5 proxy, which carries all connections, including those to `proxy`.
    pub socks5_proxy: Option<Socks5Proxy>,
    /// The request timeout.
    pub timeout: Duration,
    /// The retry policy.
    pub retries: RetryPolicy,
    /// Warnings about keys that have no effect.
    pub notices: Vec<String>,
}

impl Settings {
    /// Parses the settings from the registry's config and the Kafka client's config. Returns `None` if
    /// no URL is configured.
    ///
    /// # Errors
    /// Returns a message that names the invalid key.
    pub fn from_config<'a>(
        registry_config: impl IntoIterator<Item = (&'a str, &'a str)>,
        kafka_config: &[(String, String)],
    ) -> Result<Option<Settings>, SecurityConfigError> {
        let mut keys: BTreeMap<&str, &str> = BTreeMap::new();
        for (key, value) in kafka_config.iter().filter(|(key, _)| is_for_registry(key)) {
            keys.insert(key.strip_prefix(PREFIX).unwrap_or(key), value);
        }
        keys.extend(registry_config.into_iter().map(|(key, value)| (key.strip_prefix(PREFIX).unwrap_or(key), value)));

        let Some(url) = keys.get("url").filter(|url| !url.trim().is_empty()) else { return Ok(None) };
        let RegistryUrls { urls, user_info } = parse_urls(url)?;
        let mut headers = credential_headers(&keys, kafka_config, user_info)?;

        let mut notices: Vec<String> = keys.keys().filter_map(|key| unknown(key)).collect();
        let proxy = proxy(&keys)?;
        let issuer = issuer(&keys, &mut notices)?;
        let mut endpoints = urls.iter().chain(proxy.as_ref().map(|proxy| &proxy.url)).chain(&issuer);
        let tls = if endpoints.any(|url| url.is_secure) { Some(tls(&keys, kafka_config)?) } else { None };

        let timeout = Duration::from_secs_f64(number(&keys, "timeout", 30.0)?);
        let millis = |key, default| number(&keys, key, default).map(|millis| Duration::from_secs_f64(millis / 1000.0));
        let initial_backoff = millis("retries.wait.ms", 300.0)?;
        let max_backoff = millis("retries.max.wait.ms", 20_000.0)?;
        // Unless `timeout` or `max.retries` is set, limit the time spent on retries so that an unresponsive server is
        // reported promptly.
        let is_configured = keys.contains_key("timeout") || keys.contains_key("max.retries");
        let budget = if is_configured { Duration::MAX } else { Duration::from_secs(25) };
        let retries = RetryPolicy {
            budget,
            max_retries: number(&keys, "max.retries", 3.0)? as u32,
            initial_backoff,
            max_backoff,
        };

        let tokens = match issuer {
            None => None,
            Some(url) => {
                // OAuth tokens replace any static credentials.
                headers.retain(|(name, _)| name != "authorization");
                let endpoint = OAuthTokenEndpoint {
                    url,
                    tls: tls.clone(),
                    proxy: proxy.clone(),
                    client_id: for_oauth(&keys, "client.id")?.to_owned(),
                    client_secret: Secret::new(for_oauth(&keys, "client.secret")?),
                    scope: keys.get("bearer.auth.scope").map(|scope| (*scope).to_owned()),
                    authentication: ClientAuthentication::Basic,
                    timeout,
                };
                Some(Arc::new(OAuthTokenCache::new(Arc::new(endpoint))))
            }
        };

        let strategy = |key| keys.get(key).map_or(Ok(SubjectNames::default()), |name| SubjectNames::parse(key, name));
        let value_subjects = strategy("value.subject.name.strategy")?;
        let key_subjects = strategy("key.subject.name.strategy")?;
        let auto_register =
            keys.get("auto.register.schemas").is_none_or(|text| !text.trim().eq_ignore_ascii_case("false"));

        let socks5_proxy = kafka_config.iter().rfind(|(key, _)| key.replace('_', ".") == "socks5.proxy");
        let socks5_proxy = Socks5Proxy::parse(socks5_proxy.map_or("", |(_, value)| value.as_str()))?;

        Ok(Some(Settings {
            urls,
            headers,
            tls,
            value_subjects,
            key_subjects,
            auto_register,
            tokens,
            proxy,
            socks5_proxy,
            timeout,
            retries,
            notices,
        }))
    }
}

struct RegistryUrls {
    urls: Vec<HttpUrl>,
    /// The first `user:password` that one of the URLs contained.
    user_info: Option<String>,
}

/// Parses a comma-separated list of URLs.
fn parse_urls(url: &str) -> Result<RegistryUrls, SecurityConfigError> {
    let mut urls = Vec::new();
    let mut user_info = None;
    for text in url.split(',').map(str::trim).filter(|text| !text.is_empty()) {
        let split = split_user_info(text);
        user_info = user_info.or(split.user_info);
        urls.push(HttpUrl::parse(&split.plain_url).ok_or_else(|| invalid_url(url, &split.plain_url))?);
    }
    Ok(RegistryUrls { urls, user_info })
}

/// Returns the error for `entry`, an invalid URL in `list`.
fn invalid_url(list: &str, entry: &str) -> SecurityConfigError {
    // A comma in a password splits the URL, so no single part is safe to show.
    if list.contains('@') {
        return SecurityConfigError(format!(
            "the schema registry is {:?}: it must be http://HOST:PORT or https://HOST:PORT. Percent-encode any \
             credentials, with %2F for / and %2C for a comma, or pass them as basic.auth.user.info",
            redact_url(list)
        ));
    }
    SecurityConfigError(format!("the schema registry is {entry:?}: it must be http://HOST:PORT or https://HOST:PORT"))
}

/// Returns the HTTP headers that carry the static credentials. `user_info` comes from the URL.
fn credential_headers(
    keys: &BTreeMap<&str, &str>,
    kafka: &[(String, String)],
    user_info: Option<String>,
) -> Result<Vec<(String, Secret)>, SecurityConfigError> {
    let source = keys.get("basic.auth.credentials.source").copied().unwrap_or("USER_INFO");
    let user_info = match source {
        "SASL_INHERIT" => Some(inherited_user_info(kafka)?),
        _ => keys.get("basic.auth.user.info").map(|info| (*info).to_owned()).or(user_info),
    };

    let mut headers = Vec::new();
    if let Some(info) = user_info.filter(|info| !info.is_empty()) {
        let value = Secret::new(format!("Basic {}", STANDARD.encode(info)));
        headers.push(("authorization".to_owned(), value));
    } else if let Some(token) = keys.get("bearer.auth.token") {
        headers.push(("authorization".to_owned(), Secret::new(format!("Bearer {token}"))));
    }
    for (key, header) in [
        ("bearer.auth.logical.cluster", "target-sr-cluster"),
        ("bearer.auth.identity.pool.id", "confluent-identity-pool-id"),
    ] {
        headers.extend(keys.get(key).map(|value| (header.to_owned(), Secret::new(*value))));
    }

    if let Some((_, value)) = headers.iter().find(|(_, value)| value.reveal().contains(['\r', '\n'])) {
        // The value is secret, so only its length is shown.
        let length = value.reveal().len();
        return Err(SecurityConfigError(format!(
            "a schema registry credential ({length} characters) contains a line break"
        )));
    }
    Ok(headers)
}

type Keys<'a> = BTreeMap<&'a str, &'a str>;

/// Returns a warning if `key` is unknown.
fn unknown(key: &str) -> Option<String> {
    let is_known = KEYS.contains(&key) || is_tls(key);
    let shared = |known: &&&str| known.bytes().zip(key.bytes()).take_while(|(one, other)| one == other).count();
    let nearest = KEYS.iter().max_by_key(shared).filter(|nearest| shared(nearest) >= 3);
    let advice = nearest.map(|nearest| format!(": did you mean {nearest}?")).unwrap_or_default();
    (!is_known).then(|| format!("unknown schema registry setting {key} has no effect{advice}"))
}

fn number(keys: &Keys<'_>, key: &str, default: f64) -> Result<f64, SecurityConfigError> {
    let Some(text) = keys.get(key) else { return Ok(default) };
    let number = text.trim().parse().ok().filter(|number| (0.0..=1e9).contains(number));
    number.ok_or_else(|| {
        SecurityConfigError(format!("schema registry setting {key} is {text}: it must be a non-negative number"))
    })
}

fn proxy(keys: &Keys<'_>) -> Result<Option<HttpProxy>, SecurityConfigError> {
    let given = |key: &str| keys.get(key).map(|text| text.trim()).filter(|text| !text.is_empty());
    let from_host_and_port =
        given("proxy.host").map(|host| format!("http://{host}:{}", given("proxy.port").unwrap_or("80")));
    let Some(text) = given("proxy").map(str::to_owned).or(from_host_and_port) else { return Ok(None) };
    let SplitUrl { plain_url, user_info } = split_user_info(&text);
    let invalid_value =
        || SecurityConfigError("the schema registry proxy must be http://HOST:PORT or https://HOST:PORT".to_owned());
    let authorization = user_info.map(|user| Secret::new(format!("Basic {}", STANDARD.encode(user))));
    Ok(Some(HttpProxy { url: HttpUrl::parse(&plain_url).ok_or_else(invalid_value)?, authorization }))
}

/// Returns the OAuth token endpoint, if OAuth is configured.
fn issuer(keys: &Keys<'_>, notices: &mut Vec<String>) -> Result<Option<HttpUrl>, SecurityConfigError> {
    match keys.get("bearer.auth.credentials.source").copied() {
        Some("OAUTHBEARER") => {
            let text = for_oauth(keys, "issuer.endpoint.url")?;
            let invalid_value = || {
                SecurityConfigError(format!(
                    "bearer.auth.issuer.endpoint.url is {:?}: it must be a URL",
                    redact_url(text)
                ))
            };
            return HttpUrl::parse(text).map(Some).ok_or_else(invalid_value);
        }
        None | Some("STATIC_TOKEN") if keys.contains_key("bearer.auth.issuer.endpoint.url") => notices.push(
            "bearer.auth.issuer.endpoint.url has no effect: bearer.auth.credentials.source must be OAUTHBEARER"
                .to_owned(),
        ),
        None | Some("STATIC_TOKEN") => {}
        Some(other) => notices.push(format!(
            "bearer.auth.credentials.source is {other}, which has no effect: it must be STATIC_TOKEN or OAUTHBEARER"
        )),
    }
    Ok(None)
}

fn for_oauth<'a>(keys: &Keys<'a>, name: &str) -> Result<&'a str, SecurityConfigError> {
    let key = format!("bearer.auth.{name}");
    let value = keys.get(key.as_str()).copied();
    value
        .ok_or_else(|| SecurityConfigError(format!("bearer.auth.credentials.source is OAUTHBEARER: {key} must be set")))
}

/// Builds the TLS client from the registry's own TLS settings, or from the Kafka client's if there are none.
fn tls(keys: &BTreeMap<&str, &str>, kafka_config: &[(String, String)]) -> Result<TlsClient, SecurityConfigError> {
    let registry_tls: Vec<(&str, &str)> =
        keys.iter().map(|(key, value)| (*key, *value)).filter(|(key, _)| is_tls(key)).collect();
    let pairs: Vec<(&str, &str)> = if registry_tls.is_empty() {
        kafka_config.iter().map(|(key, value)| (key.as_str(), value.as_str())).filter(|(key, _)| is_tls(key)).collect()
    } else {
        registry_tls
    };

    // `bootstrap.servers` is required by the config parser, but unused here.
    let pairs = pairs.into_iter().chain([("bootstrap.servers", "registry:0")]);
    let (values, _) = ConfigValues::client(ConfigScope::Client, pairs)
        .map_err(|error| SecurityConfigError(format!("schema registry: {error}")))?;

    let keys = SecurityConfigReader::of_client(&values);
    let verifies = keys.client_only(key::ENABLE_SSL_CERTIFICATE_VERIFICATION);
    TlsClient::with_verification(&TlsSettings::from_config(&keys)?, verifies)
}

fn is_tls(key: &str) -> bool {
    key.starts_with("ssl.") || key == "enable.ssl.certificate.verification"
}

struct SplitUrl {
    /// The URL without its user and password.
    plain_url: String,
    /// The decoded `user:password`.
    user_info: Option<String>,
}

/// Splits the user and password from a URL.
fn split_user_info(url: &str) -> SplitUrl {
    let Some((scheme, rest)) = url.split_once("://") else {
        return SplitUrl { plain_url: url.to_owned(), user_info: None };
    };
    let end = rest.find('/').unwrap_or(rest.len());
    match rest[..end].rsplit_once('@') {
        Some((user, host)) => {
            SplitUrl { plain_url: format!("{scheme}://{host}{}", &rest[end..]), user_info: percent::decode(user) }
        }
        None => SplitUrl { plain_url: url.to_owned(), user_info: None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(own: &[(&str, &str)], kafka: &[(&str, &str)]) -> Result<Option<Settings>, SecurityConfigError> {
        let kafka: Vec<_> = kafka.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Settings::from_config(own.iter().copied(), &kafka)
    }

    fn login(settings: &Settings) -> String {
        let header = settings.headers.iter().find(|(name, _)| name == "authorization").map(|(_, value)| value.reveal());
        match header.and_then(|header| header.split_once(' ')) {
            Some(("Basic", info)) => String::from_utf8(STANDARD.decode(info).unwrap()).unwrap(),
            Some((_, token)) => format!("token {token}"),
            None => String::new(),
        }
    }

    #[test]
    fn credentials_are_read_from_each_source() {
        let url = ("url", "http://a:8081,http://b/path");
        for (own, kafka, expected) in [
            (vec![url], vec![], ""),
            (vec![url, ("basic.auth.user.info", "u:p:q")], vec![], "u:p:q"),
            (vec![("url", "http://u%40x:p%2F@a:1/")], vec![], "u@x:p/"),
            (vec![url, ("bearer.auth.token", "t")], vec![], "token t"),
            (
                vec![url, ("basic.auth.credentials.source", "SASL_INHERIT")],
                vec![("sasl.username", "k"), ("sasl.password", "w")],
                "k:w",
            ),
            (vec![], vec![("schema.registry.url", "http://a"), ("basic.auth.user.info", "u:p")], "u:p"),
            (vec![], vec![("schema.registry.url", "http://a"), ("schema.registry.basic.auth.user.info", "u:p")], "u:p"),
        ] {
            assert_eq!(login(&settings(&own, &kafka).unwrap().unwrap()), expected);
        }
        let both = settings(&[url], &[]).unwrap().unwrap();
        assert_eq!(
            both.urls.iter().map(|url| (url.port, url.path.as_str())).collect::<Vec<_>>(),
            [(8081, "/"), (80, "/path")]
        );
        assert!(settings(&[], &[("client.id", "x")]).unwrap().is_none());
    }

    #[test]
    fn subject_name_strategies_match_serializers() {
        let url = ("schema.registry.url", "http://a");
        for (name, expected) in [
            ("io.confluent.kafka.serializers.subject.TopicNameStrategy", "orders-value"),
            ("io.confluent.kafka.serializers.subject.RecordNameStrategy", "shop.Order"),
            ("TopicRecordNameStrategy", "orders-shop.Order"),
        ] {
            let settings = settings(&[], &[url, ("value.subject.name.strategy", name)]).unwrap().unwrap();
            assert_eq!(settings.value_subjects.subject("orders", "shop.Order"), expected);
        }
        assert!(!settings(&[], &[url, ("auto.register.schemas", "False")]).unwrap().unwrap().auto_register);
    }

    #[test]
    fn invalid_settings_are_named_in_errors() {
        for (own, problem) in [
            (vec![("url", "registry:8081")], "must be http://HOST:PORT"),
            (vec![("url", "http://a"), ("basic.auth.credentials.source", "SASL_INHERIT")], "sasl.username"),
            (vec![("url", "http://a"), ("bearer.auth.token", "a\nb")], "line break"),
            (vec![("url", "https://a"), ("ssl.ca.location", "/nowhere")], "/nowhere"),
            (vec![("url", "http://a"), ("value.subject.name.strategy", "Own")], "must be TopicNameStrategy"),
        ] {
            let error = settings(&own, &[]).unwrap_err();
            assert!(error.0.contains(problem), "{error}");
        }
    }
}
