//! The definition of a config key: its name, type, default, range, whether it may change, and whether it is supported.
//!
//! The tables ([`super::topic`], [`super::broker`], [`super::client`]) use the `keys!` macro, with one entry per key.
//! An entry creates a typed constant ([`Key`]), so that code which reads the value never repeats the name, type or
//! default. It also creates a row of the table, from which validation, DescribeConfigs and the documentation are
//! derived.

use std::fmt;
use std::marker::PhantomData;

use super::value::{DefaultValue, ValueType};

/// The kind of resource that a key configures. The same name may exist in several scopes (`compression.type`: broker,
/// topic, producer).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConfigScope {
    /// A broker's keys (server.properties, and dynamic broker configs).
    Broker,
    /// A topic's keys.
    Topic,
    /// A group's keys.
    Group,
    /// The keys of a client metrics subscription.
    ClientMetrics,
    /// The keys of all clients.
    Client,
    /// A producer's keys.
    Producer,
    /// A consumer's keys.
    Consumer,
    /// An admin client's keys.
    Admin,
}

impl fmt::Display for ConfigScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ConfigScope::Broker => "broker",
            ConfigScope::Topic => "topic",
            ConfigScope::Group => "group",
            ConfigScope::ClientMetrics => "client metrics subscription",
            ConfigScope::Client => "client",
            ConfigScope::Producer => "producer",
            ConfigScope::Consumer => "consumer",
            ConfigScope::Admin => "admin client",
        })
    }
}

/// A key's Kafka type. The discriminant is the type code in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigType {
    /// `true` or `false`, case-insensitive.
    Boolean = 1,
    /// A string.
    String = 2,
    /// A 32-bit number.
    Int = 3,
    /// A 16-bit number.
    Short = 4,
    /// A 64-bit number.
    Long = 5,
    /// A floating point number.
    Double = 6,
    /// A comma-separated list.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// A sensitive string that is never displayed.
    Password = 9,
}

impl ConfigType {
    /// Returns the code in a DescribeConfigs response.
    pub fn code(self) -> i8 {
        self as i8
    }

    /// Returns the name for the documentation.
    pub fn name(self) -> &'static str {
        match self {
            ConfigType::Boolean => "boolean",
            ConfigType::String => "string",
            ConfigType::Int => "int",
            ConfigType::Short => "short",
            ConfigType::Long => "long",
            ConfigType::Double => "double",
            ConfigType::List => "list",
            ConfigType::Class => "class",
            ConfigType::Password => "password",
        }
    }
}

/// The unit of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigValueUnit {
    /// A number without a unit.
    Count,
    /// Bytes.
    Bytes,
    /// Milliseconds.
    Millis,
}

/// The valid values of a key, in addition to its type.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ValidRange {
    /// Any value of the type.
    Any,
    /// At least this number.
    AtLeast(i64),
    /// From the first to the second number, both inclusive.
    Between(i64, i64),
    /// A special value, a description of its meaning, and the minimum for all other values.
    SpecialOrAtLeast(i64, &'static str, i64),
    /// A special value, a description of its meaning, and the inclusive bounds for all other values.
    SpecialOrBetween(i64, &'static str, i64, i64),
    /// A fraction from the first to the second number, both inclusive.
    Fraction(f64, f64),
    /// One of these strings. In a list, every item must be one of them.
    OneOf(&'static [&'static str]),
    /// One of these strings, case-insensitive.
    OneOfIgnoringCase(&'static [&'static str]),
    /// A non-empty string.
    NonEmpty,
    /// `*`, or a list of `partition:broker` pairs.
    ThrottledReplicas,
    /// One of the listed strings, or any string that starts with the prefix.
    OneOfOrPrefix(&'static [&'static str], &'static str),
}

/// The importance of a key. It appears in the documentation, but not in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    /// Review before production use.
    High,
    /// Review when there is a specific need.
    Medium,
    /// Rarely changed.
    Low,
}

/// How far Strandline supports a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SupportLevel {
    /// Supported.
    Honoured,
    /// Accepted without effect. The reason is logged or returned when it is set.
    NoEffect(&'static str),
    /// Known but not supported yet: any value except the default is rejected.
    NotYet,
}

/// Whether a broker key can be updated at runtime. Topic keys always can, and client keys never can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateMode {
    /// Only with a restart.
    ReadOnly,
    /// For a single broker.
    PerBroker,
    /// For a single listener of a single broker, as `listener.name.<listener>.KEY`.
    PerListener,
    /// For a single broker or for all brokers.
    ClusterWide,
    /// For a single broker or for all brokers, but only dynamically. The key has no effect in a broker's properties
    /// file, and DescribeConfigs omits it if it is not set.
    OnlyWhileRunning,
}

/// A broker key that is used if another key is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigSynonymDef {
    /// The broker key's name.
    pub name: &'static str,
    /// The multiplier that converts this key's value to the other key's unit (hours or minutes to milliseconds).
    pub factor: i64,
}

/// The definition of a config key, and one row of a key table.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct KeyDef {
    /// Kafka's name.
    pub name: &'static str,
    /// The scope of the key.
    pub scope: ConfigScope,
    /// Kafka's type.
    pub config_type: ConfigType,
    /// The unit of a number.
    pub unit: ConfigValueUnit,
    /// The default; [`DefaultValue::Required`] if there is none.
    pub default: DefaultValue,
    /// The valid values.
    pub range: ValidRange,
    /// The key's importance.
    pub importance: Importance,
    /// Whether the key is supported.
    pub support: SupportLevel,
    /// Whether the key can be updated at runtime.
    pub update: UpdateMode,
    /// The broker keys to fall back to if this key is not set, in order of precedence.
    pub synonyms: &'static [ConfigSynonymDef],
    /// The user-facing description, in one or two sentences.
    pub text: &'static str,
}

impl KeyDef {
    /// Returns whether the key's value is sensitive.
    pub fn is_sensitive(&self) -> bool {
        self.config_type == ConfigType::Password
    }

    /// Returns whether changing the key requires a restart.
    pub fn is_read_only(&self) -> bool {
        self.scope == ConfigScope::Broker && self.update == UpdateMode::ReadOnly
    }

    /// Returns the default as text; `None` if it is null or there is none.
    pub fn default_text(&self) -> Option<String> {
        self.default.text()
    }
}

/// A key with the Rust type of its value.
#[derive(Debug)]
pub struct Key<K: ValueType> {
    def: &'static KeyDef,
    kind: PhantomData<K>,
}

impl<K: ValueType> Clone for Key<K> {
    fn clone(&self) -> Key<K> {
        *self
    }
}

impl<K: ValueType> Copy for Key<K> {}

impl<K: ValueType> Key<K> {
    /// Creates a typed key from its definition. Called by the `keys!` macro.
    pub const fn new(def: &'static KeyDef) -> Key<K> {
        Key { def, kind: PhantomData }
    }

    /// Returns the key's definition.
    pub const fn def(&self) -> &'static KeyDef {
        self.def
    }

    /// Returns the key's name.
    pub const fn name(&self) -> &'static str {
        self.def.name
    }
}

/// Declares a table of keys. The format of an entry is:
///
/// ```text
/// /// What it does.
/// CONSTANT: Kind = "its.name", default, range, Importance, Support[, Update][, synonyms [SYNONYM, ...]];
/// ```
///
/// The default is `null`, `required` or a literal of the kind.
macro_rules! keys {
    ($(#[doc = $about:literal])* $scope:ident $table:ident; $(
        $(#[doc = $text:literal])+
        $constant:ident : $kind:ty = $name:literal, ($($default:tt)+), $range:expr, $importance:ident, $support:expr
        $(, $update:ident)? $(, synonyms [$($synonym:expr),+])? ;
    )+) => {
        $(
            $(#[doc = $text])+
            pub const $constant: $crate::key::Key<$kind> = $crate::key::Key::new(&$crate::key::KeyDef {
                name: $name,
                scope: $crate::key::ConfigScope::$scope,
                config_type: <$kind as $crate::value::ValueType>::TYPE,
                unit: <$kind as $crate::value::ValueType>::UNIT,
                default: $crate::key::keys!(@default $kind, $($default)+),
                range: $range,
                importance: $crate::key::Importance::$importance,
                support: $support,
                update: $crate::key::keys!(@update $($update)?),
                synonyms: &[$($($synonym),+)?],
                text: concat!($($text),+),
            });
        )+
        $(#[doc = $about])*
        pub static $table: &[&$crate::key::KeyDef] = &[$($constant.def()),+];
    };
    (@default $kind:ty, null) => { $crate::value::DefaultValue::Null };
    (@default $kind:ty, required) => { $crate::value::DefaultValue::Required };
    (@default $kind:ty, $value:expr) => { <$kind>::literal($value) };
    (@update) => { $crate::key::UpdateMode::ReadOnly };
    (@update $update:ident) => { $crate::key::UpdateMode::$update };
}
pub(crate) use keys;

/// Declares a table of Kafka keys that are not supported yet.
///
/// Each entry is a comment that describes what the key does in Kafka, then one line with the name, type, default and
/// range. An optional `=> reason` accepts any value and explains why the key has no effect. A key that both clients and
/// brokers have needs the comment only once.
macro_rules! not_yet {
    ($(#[doc = $about:literal])* $scope:ident $table:ident; $(
        $(#[doc = $text:literal])*
        $name:literal $kind:ident ($($default:tt)+) $($range:expr)? $(=> $why:expr)?;
    )+) => {
        $(#[doc = $about])*
        pub static $table: &[&$crate::key::KeyDef] = &[$(
            &$crate::key::KeyDef {
                name: $name,
                scope: $crate::key::ConfigScope::$scope,
                config_type: <$kind as $crate::value::ValueType>::TYPE,
                unit: <$kind as $crate::value::ValueType>::UNIT,
                default: $crate::key::keys!(@default $kind, $($default)+),
                range: $crate::key::not_yet!(@range $($range)?),
                importance: $crate::key::Importance::Low,
                support: $crate::key::not_yet!(@support $($why)?),
                update: $crate::key::UpdateMode::ReadOnly,
                synonyms: &[],
                text: concat!($($text),*),
            }
        ),+];
    };
    (@range) => { $crate::key::ValidRange::Any };
    (@range $range:expr) => { $range };
    (@support) => { $crate::key::SupportLevel::NotYet };
    (@support $why:expr) => { $crate::key::SupportLevel::NoEffect($why) };
}
pub(crate) use not_yet;
