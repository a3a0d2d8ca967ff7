//! A validated configuration: layers of explicit values over the defaults. Each value records its source.
//!
//! A broker's layers are, in order of precedence: per-broker dynamic configs, cluster-wide dynamic configs, and static
//! configs from the properties file. A topic or group adds one layer over its broker's configuration. An unset topic or
//! group key falls back to its broker synonyms (for `retention.ms`: `log.retention.ms`, `log.retention.minutes`,
//! `log.retention.hours`). A [`ConfigValues`] is immutable, and an update creates a new one.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::adopt::{ClientSettingOrigin, NormalizedClientSettings, adopt};
use super::error::{ConfigError, ConfigOwner};
use super::key::{ConfigScope, ConfigType, Key, KeyDef, SupportLevel, UpdateMode};
use super::listener_overrides::{self, ListenerOverrides, find_prefixed, is_of_listener};
use super::value::{Ms, Value, ValueType};
use super::{all, bucket, find, is_foreign, is_internal, nearest, rules};

/// The source of a value, with its code in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConfigSource {
    /// Set on the topic (DYNAMIC_TOPIC_CONFIG).
    DynamicTopic = 1,
    /// Set dynamically on this broker (DYNAMIC_BROKER_CONFIG).
    DynamicBroker = 2,
    /// Set dynamically on all brokers (DYNAMIC_DEFAULT_BROKER_CONFIG).
    DynamicDefaultBroker = 3,
    /// Set in the broker's properties (STATIC_BROKER_CONFIG).
    StaticBroker = 4,
    /// The default (DEFAULT_CONFIG).
    Default = 5,
    /// Set on the client metrics subscription (CLIENT_METRICS_CONFIG).
    ClientMetrics = 7,
    /// Set on the group (DYNAMIC_GROUP_CONFIG).
    DynamicGroup = 8,
    /// Set by the code that created the client. Never sent on the wire.
    Client = 0,
}

impl ConfigSource {
    /// Returns the code in a DescribeConfigs response.
    pub fn code(self) -> i8 {
        self as i8
    }
}

pub(super) type ConfigLayer = BTreeMap<&'static str, Value>;

/// The validated configuration of one broker, topic or client.
#[derive(Clone)]
pub struct ConfigValues {
    owner: ConfigOwner,
    /// The layers in order of precedence.
    layers: Vec<(ConfigSource, ConfigLayer)>,
    /// Dynamic broker configs for plug-ins, with their sources. Their values are never shown.
    unknown_configs: BTreeMap<String, ConfigSource>,
    listener_configs: ListenerOverrides,
    /// For a topic or group, the broker configuration to fall back to.
    base: Option<Arc<ConfigValues>>,
}

impl fmt::Debug for ConfigValues {
    /// Formats the explicit values with passwords redacted, because the output may be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pair = |name: &str, value: &Value| match value.text() {
            Some(text) => format!("{name}={}", redacted(self.owner.scope, name, &text)),
            None => format!("{name} is not set"),
        };
        let layer = |(source, layer): &(ConfigSource, ConfigLayer)| {
            (*source, layer.iter().map(|(name, value)| pair(name, value)).collect::<Vec<_>>())
        };
        let of_listeners = self.listener_configs.iter().map(|((name, _), value)| pair(name, value));

        f.debug_struct("Values")
            .field("owner", &self.owner)
            .field("layers", &self.layers.iter().map(layer).collect::<Vec<_>>())
            .field("foreign", &self.unknown_configs)
            .field("of_listeners", &of_listeners.collect::<Vec<_>>())
            .field("base", &self.base)
            .finish()
    }
}

/// One config entry in a DescribeConfigs response.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedConfig {
    /// The key.
    pub def: &'static KeyDef,
    /// The effective value, or `None` if it is null or a password.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
    /// Whether the key cannot be updated at runtime.
    pub read_only: bool,
    /// All values that were set or could apply, in order of precedence.
    pub synonyms: Vec<DescribedSynonym>,
}

impl DescribedConfig {
    /// Reports `value` as the key's default, for a default that depends on the state of the cluster.
    pub fn set_default(&mut self, value: &str) {
        if self.source == ConfigSource::Default {
            self.value = Some(value.to_owned());
        }
        for synonym in self.synonyms.iter_mut().filter(|synonym| synonym.source == ConfigSource::Default) {
            synonym.value = Some(value.to_owned());
        }
    }
}

/// One of the values that could apply to a key.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedSynonym {
    /// The key's name.
    pub name: Cow<'static, str>,
    /// The value from this source, or `None` if it is null or a password.
    pub value: Option<String>,
    /// The source of that value.
    pub source: ConfigSource,
}

/// A message that tells the user why an accepted value has no effect.
pub(crate) type ConfigWarning = String;

impl ConfigValues {
    /// Creates a broker's static configuration. Also returns notices for the user.
    pub fn broker<P, K, V>(pairs: P) -> Result<(ConfigValues, Vec<ConfigWarning>), ConfigError>
    where
        P: IntoIterator<Item = (K, V)>,
        K: AsRef<str>,
        V: AsRef<str>,
    {
        ConfigValues::standalone(ConfigScope::Broker, ConfigSource::StaticBroker, pairs)
    }

    /// Creates the configuration of a client of this scope ([`ConfigScope::Producer`], [`ConfigScope::Consumer`],
    /// [`ConfigScope::Admin`]). Other client libraries' setting names are accepted too: see [`super::adopt`].
    pub fn client<P, K, V>(scope: ConfigScope, pairs: P) -> Result<(ConfigValues, Vec<ConfigWarning>), ConfigError>
    where
        P: IntoIterator<Item = (K, V)>,
        K: AsRef<str>,
        V: AsRef<str>,
    {
        let NormalizedClientSettings { pairs, mut notices, .. } = adopt(scope, ClientSettingOrigin::Own, pairs)?;
        let (values, others) = ConfigValues::standalone(scope, ConfigSource::Client, pairs)?;
        notices.extend(others);
        notices.extend(rules::unused_security(&values));
        Ok((values, notices))
    }

    /// Creates a topic's configuration, layered over its broker's.
    pub fn topic<P, K, V>(name: &str, broker: Arc<ConfigValues>, pairs: P) -> Result<ConfigValues, ConfigError>
    where
        P: IntoIterator<Item = (K, V)>,
        K: AsRef<str>,
        V: AsRef<str>,
    {
        let owner = ConfigOwner::topic(name);
        let (layer, _) = check_layer(&owner, pairs)?;
        let values = ConfigValues::over(owner, broker, layer);
        rules::check(&values)?;
        Ok(values)
    }

    /// Creates the configuration of a topic, group or subscription by putting `layer` over the broker's. Cross-key
    /// rules are not checked.
    pub(super) fn over(owner: ConfigOwner, broker: Arc<ConfigValues>, layer: ConfigLayer) -> ConfigValues {
        let source = match owner.scope {
            ConfigScope::Group => ConfigSource::DynamicGroup,
            ConfigScope::ClientMetrics => ConfigSource::ClientMetrics,
            _ => ConfigSource::DynamicTopic,
        };
        let layers = vec![(source, layer)];
        let base = Some(broker);
        ConfigValues {
            owner,
            layers,
            unknown_configs: BTreeMap::new(),
            listener_configs: ListenerOverrides::new(),
            base,
        }
    }

    /// Validates `pairs`, and builds a configuration that inherits from no other, as a broker's or a client's does.
    fn standalone<P, K, V>(
        scope: ConfigScope,
        source: ConfigSource,
        pairs: P,
    ) -> Result<(ConfigValues, Vec<ConfigWarning>), ConfigError>
    where
        P: IntoIterator<Item = (K, V)>,
        K: AsRef<str>,
        V: AsRef<str>,
    {
        let owner = ConfigOwner::new(scope, "");
        let (prefixed, pairs): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|(name, _)| is_of_listener(scope, name.as_ref()));
        let mut listener_configs = ListenerOverrides::new();
        for (name, text) in prefixed {
            listener_overrides::add(&mut listener_configs, &owner, source, name.as_ref(), text.as_ref())?;
        }

        let (mut layer, notices) = check_layer(&owner, pairs)?;
        if scope == ConfigScope::Broker {
            rules::sync_node_id_keys(&mut layer);
        }

        let layers = vec![(source, layer)];
        let mut values = ConfigValues { owner, layers, unknown_configs: BTreeMap::new(), listener_configs, base: None };
        if scope == ConfigScope::Broker {
            // These defaults depend on other settings, so they form an extra layer with the lowest precedence.
            let mut defaults = rules::session_timer_defaults(&values);
            defaults.extend(bucket::url(&values).iter().flat_map(|url| bucket::defaults(url)));
            if !defaults.is_empty() {
                values.layers.push((ConfigSource::Default, defaults));
            }
        }

        rules::check(&values)?;
        Ok((values, notices))
    }

    /// Returns a copy with new dynamic configs, either of this broker ([`ConfigSource::DynamicBroker`]) or of all
    /// brokers ([`ConfigSource::DynamicDefaultBroker`]). Fails for a key that needs a restart. Keys that Kafka does not
    /// define are stored for plug-ins, as in Kafka.
    pub fn with_dynamic<P, K, V>(&self, source: ConfigSource, pairs: P) -> Result<ConfigValues, ConfigError>
    where
        P: IntoIterator<Item = (K, V)>,
        K: AsRef<str>,
        V: AsRef<str>,
    {
        let mut listener_configs = self.listener_configs.clone();
        listener_configs.retain(|(_, known), _| *known != source);
        let (prefixed, others): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|(name, _)| is_of_listener(self.owner.scope, name.as_ref()));
        for (name, text) in prefixed {
            listener_overrides::add(&mut listener_configs, &self.owner, source, name.as_ref(), text.as_ref())?;
        }

        let (foreign, known_keys): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|(name, _)| is_foreign(self.owner.scope, name.as_ref()));
        let (layer, _) = check_layer(&self.owner, known_keys)?;
        for name in layer.keys() {
            let def = find(self.owner.scope, name);
            let is_updatable = |def: &KeyDef| match source {
                ConfigSource::DynamicBroker => def.update != UpdateMode::ReadOnly,
                _ => matches!(def.update, UpdateMode::ClusterWide | UpdateMode::OnlyWhileRunning),
            };

            if def.is_some_and(|def| def.update == UpdateMode::PerListener) {
                let message = format!(
                    "{name} cannot change for all listeners while the broker is running: set \
                     listener.name.<listener>.{name}"
                );
                return Err(ConfigError::Conflict { owner: self.owner.clone(), message });
            }
            if let Some(def) = def.filter(|def| !is_updatable(def)) {
                return Err(ConfigError::ReadOnly { owner: self.owner.clone(), key: def.name });
            }
        }

        let mut values = ConfigValues { listener_configs, ..self.clone() };
        values.layers.retain(|(known, _)| *known != source);
        values.layers.push((source, layer));
        // Sources sort by precedence, highest first.
        values.layers.sort_by_key(|(source, _)| *source);

        values.unknown_configs.retain(|_, known| *known != source);
        for (name, _) in foreign {
            let strongest = values.unknown_configs.entry(name.as_ref().to_owned()).or_insert(source);
            *strongest = source.min(*strongest);
        }

        rules::check(&values)?;
        Ok(values)
    }

    /// Returns the value of a key of this scope.
    pub fn get<K: ValueType>(&self, key: Key<K>) -> K::Output {
        let def = key.def();
        debug_assert!(
            def.scope == self.owner.scope || def.scope == ConfigScope::Client,
            "{} is not of {}",
            def.name,
            self.owner
        );

        // As in Kafka, a dynamic-only key has no effect in the properties file.
        let applies =
            |source: &ConfigSource| def.update != UpdateMode::OnlyWhileRunning || *source != ConfigSource::StaticBroker;
        let read = match self.explicit_value(def.name).filter(|(_, source)| applies(source)) {
            Some((value, _)) => K::read(value),
            None => K::read(&self.inherited(def).unwrap_or_else(|| def.default_value())),
        };
        // Every value was checked against the key's type, and missing values were refused.
        read.unwrap_or_else(|| unreachable!("{} holds a value of another type", def.name))
    }

    /// Looks up `key` by name, even if it was declared for another scope. Both declarations must have the same type and
    /// default.
    pub(super) fn get_named<K: ValueType>(&self, key: Key<K>) -> K::Output {
        let set = self.explicit_value(key.name()).map(|(value, _)| value.clone());
        let value = set.unwrap_or_else(|| key.def().default_value());
        K::read(&value).unwrap_or_else(|| unreachable!("{} holds a value of another type", key.name()))
    }

    /// Returns the value of a key that is set for a listener; `prefix` ends with a dot.
    pub(super) fn get_prefixed<K: ValueType>(&self, prefix: &str, key: Key<K>) -> Option<K::Output> {
        let mut name = (format!("{prefix}{}", key.name()), ConfigSource::DynamicBroker);
        let value = self.listener_configs.get(&name).or_else(|| {
            name.1 = ConfigSource::StaticBroker;
            self.listener_configs.get(&name)
        });
        K::read(value?)
    }

    /// Returns whether a key was set explicitly.
    pub fn is_set<K: ValueType>(&self, key: Key<K>) -> bool {
        self.explicit_value(key.name()).is_some()
    }

    /// Returns whether a key was set to a value other than its default.
    pub fn is_customized<K: ValueType>(&self, key: Key<K>) -> bool {
        self.explicit_value(key.name()).is_some_and(|(value, _)| *value != key.def().default_value())
    }

    /// Returns whether a topic key was set explicitly, either on the topic or through one of its broker synonyms.
    pub fn is_set_or_inherited<K: ValueType>(&self, key: Key<K>) -> bool {
        let is_set_on = |broker: &ConfigValues| {
            key.def().synonyms.iter().any(|synonym| broker.explicit_value(synonym.name).is_some())
        };
        self.is_set(key) || self.base().is_some_and(is_set_on)
    }

    /// Replaces the default of a topic key, unless the topic or its broker sets the key.
    pub fn with_default(mut self, key: Key<Ms>, value: i64) -> ConfigValues {
        if !self.is_set_or_inherited(key) {
            self.layers.push((ConfigSource::Default, ConfigLayer::from([(key.name(), Value::Long(value))])));
        }
        self
    }

    /// For a topic or group, returns the underlying broker configuration.
    pub(super) fn base(&self) -> Option<&ConfigValues> {
        self.base.as_deref()
    }

    /// Returns the owner of the configuration.
    pub fn owner(&self) -> &ConfigOwner {
        &self.owner
    }

    /// Returns the values that `source` sets explicitly, as normalized strings.
    pub fn values_from(&self, source: ConfigSource) -> impl Iterator<Item = (&'static str, String)> {
        let layer = self.layers.iter().find(|(known, _)| *known == source);
        layer.into_iter().flat_map(|(_, layer)| layer).filter_map(|(name, value)| Some((*name, value.text()?)))
    }

    /// Describes one key with its source and synonyms. Returns `None` for an unknown key, or a dynamic-only key that is
    /// not set.
    pub fn describe(&self, name: &str) -> Option<DescribedConfig> {
        let def = find(self.owner.scope, name)?;
        let synonyms = self.precedence_chain(def);
        if def.update == UpdateMode::OnlyWhileRunning && synonyms.is_empty() {
            return None;
        }

        let source = synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source);
        let value = match self.explicit_value(def.name) {
            Some((value, _)) => value.text(),
            None => self.inherited(def).unwrap_or_else(|| def.default_value()).text(),
        };
        let value = if def.is_sensitive() { None } else { value };

        // Report these keys as read-only, so that tools which copy a topic's configs skip them.
        let is_managed =
            def.name == super::topic::REMOTE_LOG_RESTORE_FROM.name() || super::mirror::is_own_key(def.name);
        let read_only = def.is_read_only() || is_managed;
        Some(DescribedConfig { def, value, source, read_only, synonyms })
    }

    /// Describes all keys that DescribeConfigs lists, sorted by name. Password values are omitted.
    pub fn describe_all(&self) -> Vec<DescribedConfig> {
        let mut names: Vec<_> = all(self.owner.scope).map(|def| def.name).collect();
        names.sort_unstable();
        names.into_iter().filter_map(|name| self.describe(name)).collect()
    }

    /// Returns a notice for each dynamic config that has no effect.
    pub fn without_effect(&self) -> impl Iterator<Item = ConfigWarning> + '_ {
        let dynamic = self.layers.iter().filter(|(source, _)| *source != ConfigSource::StaticBroker);
        dynamic.flat_map(|(_, layer)| layer).filter_map(|(name, value)| {
            let def = find(self.owner.scope, name)?;
            match def.support {
                SupportLevel::NoEffect(why) if *value != def.default_value() => {
                    Some(no_effect_warning(&self.owner, def, why))
                }
                _ => None,
            }
        })
    }

    /// Describes the per-listener overrides, keyed by their full names.
    pub fn listener_configs(&self) -> Vec<(String, DescribedConfig)> {
        let mut described: Vec<(String, DescribedConfig)> = Vec::new();
        for ((name, source), value) in &self.listener_configs {
            let Some(def) = find_prefixed(self.owner.scope, name).map(|key| key.def) else { continue };
            let value = if def.is_sensitive() { None } else { value.text() };
            let synonym = DescribedSynonym { name: name.clone().into(), value: value.clone(), source: *source };
            // Entries are sorted by name and then by precedence, so a repeated name is an overridden value.
            match described.last_mut().filter(|(last, _)| last == name) {
                Some((_, known)) => known.synonyms.insert(1, synonym),
                None => {
                    let synonyms = std::iter::once(synonym).chain(self.precedence_chain(def)).collect();
                    let config = DescribedConfig { def, value, source: *source, read_only: true, synonyms };
                    described.push((name.clone(), config));
                }
            }
        }
        described
    }

    /// Returns the dynamic broker configs that Kafka does not define, with their sources.
    pub fn unknown_configs(&self) -> impl Iterator<Item = (&str, ConfigSource)> {
        self.unknown_configs.iter().map(|(name, source)| (name.as_str(), *source))
    }

    /// Returns the highest-precedence explicit value for `name`, and its source.
    fn explicit_value(&self, name: &str) -> Option<(&Value, ConfigSource)> {
        self.layers.iter().find_map(|(source, layer)| layer.get(name).map(|value| (value, *source)))
    }

    /// Returns a topic key's value from its broker: the first synonym that is set, or the first one whose default is
    /// not null.
    fn inherited(&self, def: &KeyDef) -> Option<Value> {
        let broker = self.base.as_ref()?;
        let given = def
            .synonyms
            .iter()
            .find_map(|synonym| broker.explicit_value(synonym.name).map(|(value, _)| (value.clone(), synonym.factor)));
        let (value, factor) = given.or_else(|| {
            def.synonyms.iter().find_map(|synonym| {
                let value = find(ConfigScope::Broker, synonym.name)?.default_value();
                (value != Value::Null).then_some((value, synonym.factor))
            })
        })?;

        Some(match value {
            // -1 hours means no limit, so it is not converted.
            Value::Long(number) if number > 0 => Value::Long(number.saturating_mul(factor)),
            value => value,
        })
    }

    /// Returns the values that were set for a key and its synonyms, then their defaults, in order of precedence.
    ///
    /// This follows Kafka, including a surprising detail: the chain starts at the key itself (for a topic key, at its
    /// first synonym). If only a lower-precedence synonym is set, its value applies but is not listed.
    fn precedence_chain(&self, def: &'static KeyDef) -> Vec<DescribedSynonym> {
        let show = |value: &Value| if def.is_sensitive() { None } else { value.text() };
        let broker = self.base.as_deref().unwrap_or(self);
        let names = if self.base.is_some() { synonym_names(def) } else { broker_synonyms(def) };
        let chain_start = if self.base.is_some() { names.first().copied() } else { Some(def.name) };

        let mut chain = Vec::new();
        for (source, layer) in &broker.layers {
            for name in &names {
                if let Some(value) = layer.get(name) {
                    chain.push(DescribedSynonym { name: Cow::Borrowed(name), value: show(value), source: *source });
                }
            }
        }

        for name in &names {
            let default = find(broker.owner.scope, name).filter(|def| def.update != UpdateMode::OnlyWhileRunning);
            if let Some(value) = default.map(KeyDef::default_value).filter(|value| *value != Value::Null) {
                chain.push(DescribedSynonym {
                    name: Cow::Borrowed(name),
                    value: show(&value),
                    source: ConfigSource::Default,
                });
            }
        }

        let skipped_count = chain.iter().take_while(|synonym| Some(&*synonym.name) != chain_start).count();
        chain.drain(..skipped_count);

        if self.owner.scope == ConfigScope::Group && names.is_empty() {
            let value = show(&def.default_value());
            chain.push(DescribedSynonym { name: Cow::Borrowed(def.name), value, source: ConfigSource::Default });
        }
        if self.base.is_some()
            && let Some((value, source)) = self.explicit_value(def.name)
        {
            chain.insert(0, DescribedSynonym { name: Cow::Borrowed(def.name), value: show(value), source });
        }
        chain
    }
}

fn synonym_names(def: &KeyDef) -> Vec<&'static str> {
    def.synonyms.iter().map(|synonym| synonym.name).collect()
}

/// Returns a broker key together with the other synonyms of the same topic key (`log.retention.ms`, `.minutes`,
/// `.hours`), in order of precedence.
fn broker_synonyms(def: &KeyDef) -> Vec<&'static str> {
    let shared = all(ConfigScope::Topic).map(synonym_names).find(|names| names.len() > 1 && names.contains(&def.name));
    match shared {
        // `log.flush.scheduler.interval.ms` is listed alone, because it also has a meaning of its own.
        Some(names)
            if def.scope == ConfigScope::Broker
                && def.name != super::broker::LOG_FLUSH_SCHEDULER_INTERVAL_MS.name() =>
        {
            names
        }
        _ => vec![def.name],
    }
}

impl Value {
    /// Returns the value as text; `None` for null.
    pub fn text(&self) -> Option<String> {
        match self {
            Value::Null => None,
            Value::Bool(value) => Some(value.to_string()),
            Value::Long(value) => Some(value.to_string()),
            Value::Double(value) => super::value::DefaultValue::Double(*value).text(),
            Value::Text(value) => Some(value.clone()),
        }
    }
}

fn no_effect_warning(owner: &ConfigOwner, def: &KeyDef, why: &str) -> ConfigWarning {
    format!("{} for {owner} has no effect: {why}", def.name)
}

/// Returns `value` in a form that is safe to display: `***` for a password or an unknown key.
pub fn redacted<'a>(scope: ConfigScope, name: &str, value: &'a str) -> &'a str {
    let of_listener = || find_prefixed(scope, name).map(|key| key.def);
    match find(scope, name).or_else(of_listener) {
        Some(def) if !def.is_sensitive() => value,
        _ => "***",
    }
}

/// Validates each value individually, and collects notices about values that have no effect.
fn check_layer<P, K, V>(owner: &ConfigOwner, pairs: P) -> Result<(ConfigLayer, Vec<ConfigWarning>), ConfigError>
where
    P: IntoIterator<Item = (K, V)>,
    K: AsRef<str>,
    V: AsRef<str>,
{
    let mut layer = ConfigLayer::new();
    let mut notices = Vec::new();
    for (name, text) in pairs {
        if is_internal(owner.scope, name.as_ref()) {
            notices.push(format!("{} for {owner} has no effect: it is internal to Apache Kafka", name.as_ref()));
            continue;
        }

        let (def, value) = check(owner, name.as_ref(), text.as_ref())?;
        if let SupportLevel::NoEffect(why) = def.support
            && value != def.default_value()
        {
            notices.push(no_effect_warning(owner, def, why));
        }
        if def.update == UpdateMode::OnlyWhileRunning {
            let why =
                "it applies only when set on a running broker, for example by strandline topics reassign --throttle";
            notices.push(format!("{} for {owner} has no effect in its properties: {why}", def.name));
        }

        layer.insert(def.name, value);
    }

    let missing = all(owner.scope)
        .find(|def| def.default == super::value::DefaultValue::Required && !layer.contains_key(def.name));
    if let Some(def) = missing
        && owner.scope != ConfigScope::Topic
    {
        return Err(ConfigError::Missing { owner: owner.clone(), key: def.name });
    }
    Ok((layer, notices))
}

/// Checks one value: the key must be known and supported, and the value valid.
pub fn check(owner: &ConfigOwner, name: &str, text: &str) -> Result<(&'static KeyDef, Value), ConfigError> {
    let Some(def) = find(owner.scope, name) else {
        if is_of_listener(owner.scope, name) {
            return Err(ConfigError::NotHonoured {
                owner: owner.clone(),
                key: name.to_owned(),
                value: "***".to_owned(),
                default: "not set".to_owned(),
            });
        }
        return Err(ConfigError::Unknown {
            owner: owner.clone(),
            name: name.to_owned(),
            nearest: nearest(owner.scope, name),
        });
    };

    let shown = || match (def.is_sensitive(), text.trim()) {
        (true, _) => "***".to_owned(),
        (false, "") => "empty".to_owned(),
        (false, text) => text.to_owned(),
    };
    let value = def.parse(text).map_err(|must| ConfigError::Invalid {
        owner: owner.clone(),
        key: def.name.to_owned(),
        value: shown(),
        must,
    })?;

    if def.support == SupportLevel::NotYet && !is_default(def, &value) {
        return Err(ConfigError::NotHonoured {
            owner: owner.clone(),
            key: def.name.to_owned(),
            value: shown(),
            default: match def.default_text() {
                None => "not set".to_owned(),
                Some(text) if text.is_empty() => "empty".to_owned(),
                Some(text) => text,
            },
        });
    }
    Ok((def, value))
}

fn is_default(def: &KeyDef, value: &Value) -> bool {
    let is_text_type =
        matches!(def.config_type, ConfigType::String | ConfigType::List | ConfigType::Class | ConfigType::Password);
    match (value, def.default_value()) {
        (Value::Text(text), Value::Null) => text.is_empty(),
        (Value::Text(text), Value::Text(default)) if is_text_type => text.eq_ignore_ascii_case(&default),
        (value, default) => *value == default,
    }
}
