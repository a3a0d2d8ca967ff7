//! The definition of a config key: its name, type, default, range, whether it may change, and whether it is supported.
//!
//! The tables ([`super::topic`], [`super::broker`], [`super::client`]) use the `keys!` macro, with one entry per key.
//! An entry creates a typed constant ([`Key`]), so that code which reads the value never repeats the name, type or
//! default. It also creates a row of the table, from which validation, DescribeConfigs and the documentation are
//! derived.

use std::fmt;
use std::marker::PhantomData;

use super::value::{DefaultValue, ValueType};

/// The owner of a key. The same name may exist in several scopes (`compression.type`: broker, topic, producer).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConfigScope {
    /// A broker's keys (server.properties, and dynamic broker configs).
    Broker,
    /// A topic's keys.
    Topic,
    /// A group's keys.
    Group,
    /// The keys of a subscription to the metrics of clients.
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

/// Kafka's type of a key, with its code in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigType {
    /// `true` or `false`. Case does not matter.
    Boolean = 1,
    /// Text.
    String = 2,
    /// A 32-bit number.
    Int = 3,
    /// A 16-bit number.
    Short = 4,
    /// A 64-bit number.
    Long = 5,
    /// A floating point number.
    Double = 6,
    /// Words separated by commas.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// Text that is never shown.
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
    /// The first number, whose meaning is the text, or at least the second number.
    SpecialOrAtLeast(i64, &'static str, i64),
    /// The first number, whose meaning is the text, or between the other two.
    SpecialOrBetween(i64, &'static str, i64, i64),
    /// A fraction from the first to the second number, both inclusive.
    Fraction(f64, f64),
    /// One of these words. In a list, every word must be one of them.
    OneOf(&'static [&'static str]),
    /// One of these words. Case does not matter.
    OneOfIgnoringCase(&'static [&'static str]),
    /// Text that is not empty.
    NonEmpty,
    /// `*`, or pairs `partition:broker`.
    ThrottledReplicas,
    /// A word of the first list, or this prefix followed by anything.
    OneOfOrPrefix(&'static [&'static str], &'static str),
}

/// The importance of a key. The documentation has it, but DescribeConfigs does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    /// Check it before production use.
    High,
    /// Check it if there is a reason.
    Medium,
    /// Rarely changed.
    Low,
}

/// How this system supports a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SupportLevel {
    /// Supported.
    Honoured,
    /// Accepted without effect. The reason is logged or returned when it is set.
    NoEffect(&'static str),
    /// Known but not supported yet: any value except the default is refused.
    NotYet,
}

/// Whether a key may change while the broker runs. A topic's keys always may, and a client's never.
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
    /// For a single broker or for all brokers, but only dynamically. In a broker's properties it has no effect, and
    /// DescribeConfigs leaves it out if it is not set.
    OnlyWhileRunning,
}

/// A broker key that is used if another key is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigSynonymDef {
    /// The broker key's name.
    pub name: &'static str,
    /// The factor from its value to the other key's (hours or minutes to milliseconds).
    pub factor: i64,
}

/// One row of a table.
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
    /// Its importance.
    pub importance: Importance,
    /// Whether it is supported.
    pub support: SupportLevel,
    /// Whether it may change at run time.
    pub update: UpdateMode,
    /// The broker keys that are used if it is not set, in order of precedence.
    pub synonyms: &'static [ConfigSynonymDef],
    /// Its purpose, in one or two sentences.
    pub text: &'static str,
}

impl KeyDef {
    /// Returns whether its value is sensitive.
    pub fn is_sensitive(&self) -> bool {
        self.config_type == ConfigType::Password
    }

    /// Returns whether it can only change with a restart.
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
    /// Creates a key for its row. The macro `keys!` calls this.
    pub const fn new(def: &'static KeyDef) -> Key<K> {
        Key { def, kind: PhantomData }
    }

    /// Returns its row in the table.
    pub const fn def(&self) -> &'static KeyDef {
        self.def
    }

    /// Returns its name.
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

/// Declares a table of Kafka's keys that are not supported yet: after a comment that says what the key does in Kafka, one
/// line with name, kind, default and range. After `=>` follows the reason why a key has no effect, if any value is
/// accepted. A key that clients and brokers have needs only one comment.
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
