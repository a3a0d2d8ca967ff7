//! Parses strings into validated values, and converts values to their key's Rust type.
//!
//! DescribeConfigs returns the string form of the validated value. Parsing follows Kafka: input is trimmed, booleans
//! are case-insensitive, and lists are split at commas.

use std::collections::HashSet;

use super::key::{ConfigType, ConfigValueUnit, KeyDef, ValidRange};

/// 1,024 bytes.
pub(crate) const KIB: i64 = 1 << 10;
/// 1,024 KiB.
pub(crate) const MIB: i64 = 1 << 20;
/// 1,024 MiB.
pub(crate) const GIB: i64 = 1 << 30;
/// A second, in milliseconds.
pub(crate) const SECOND: i64 = 1_000;
/// A minute, in milliseconds.
pub(crate) const MINUTE: i64 = 60 * SECOND;
/// An hour, in milliseconds.
pub(crate) const HOUR: i64 = 60 * MINUTE;
/// A day, in milliseconds.
pub(crate) const DAY: i64 = 24 * HOUR;

/// A key's default value, as declared in a key table.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DefaultValue {
    /// Not set.
    Null,
    /// There is no default, so the key must be set.
    Required,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Long(i64),
    /// A floating-point number.
    Double(f64),
    /// A string or a comma-separated list.
    Text(&'static str),
}

impl DefaultValue {
    /// Returns the default as text; `None` for null and for a key without a default.
    pub fn text(&self) -> Option<String> {
        match self {
            DefaultValue::Null | DefaultValue::Required => None,
            DefaultValue::Bool(value) => Some(value.to_string()),
            DefaultValue::Long(value) => Some(value.to_string()),
            DefaultValue::Double(value) => Some(java_double(*value)),
            DefaultValue::Text(value) => Some((*value).to_owned()),
        }
    }

    fn value(&self) -> Value {
        match self {
            DefaultValue::Null | DefaultValue::Required => Value::Null,
            DefaultValue::Bool(value) => Value::Bool(*value),
            DefaultValue::Long(value) => Value::Long(*value),
            DefaultValue::Double(value) => Value::Double(*value),
            DefaultValue::Text(value) => Value::Text((*value).to_owned()),
        }
    }
}

/// Formats a double as Java does: `1.0`, and `1.7976931348623157E308` where Rust would write 309 digits.
fn java_double(value: f64) -> String {
    if value != 0.0 && !(1e-3..1e7).contains(&value.abs()) {
        let text = format!("{value:E}");
        match text.split_once('E') {
            Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
            _ => text,
        }
    } else {
        format!("{value:?}")
    }
}

/// A validated config value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Not set.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any width.
    Long(i64),
    /// A floating-point number.
    Double(f64),
    /// A string. A list is stored as a string and split when it is read.
    Text(String),
}

/// Maps a key's Kafka type to a Rust type.
pub trait ValueType {
    /// Kafka's type.
    const TYPE: ConfigType;
    /// The unit of a number.
    const UNIT: ConfigValueUnit;
    /// The Rust type.
    type Output;
    /// Converts `value` to the Rust type. Returns `None` on a type mismatch, which never happens for validated values.
    fn read(value: &Value) -> Option<Self::Output>;
}

macro_rules! kinds {
    ($($(#[$about:meta])* $kind:ident: $config_type:ident $unit:ident, $rust:ty, literal $literal:ty => $variant:ident, $read:expr;)+) => { $(
        $(#[$about])*
        #[derive(Debug, Clone, Copy)]
        pub struct $kind;

        impl $kind {
            /// Creates a default of this kind.
            pub const fn literal(value: $literal) -> DefaultValue {
                DefaultValue::$variant(value)
            }
        }

        impl ValueType for $kind {
            const TYPE: ConfigType = ConfigType::$config_type;
            const UNIT: ConfigValueUnit = ConfigValueUnit::$unit;
            type Output = $rust;

            fn read(value: &Value) -> Option<$rust> {
                match value {
                    Value::$variant(value) => $read(value),
                    _ => None,
                }
            }
        }
    )+ };
}

fn copied<T: Copy>(value: &T) -> Option<T> {
    Some(*value)
}

fn owned(value: &str) -> Option<String> {
    Some(value.to_owned())
}

fn narrow<T: TryFrom<i64>>(value: &i64) -> Option<T> {
    T::try_from(*value).ok()
}

/// Splits a list at commas and trims each item. A blank string is an empty list.
pub fn split_list(text: &str) -> Vec<String> {
    if text.trim().is_empty() { Vec::new() } else { text.split(',').map(|word| word.trim().to_owned()).collect() }
}

kinds! {
    /// `true` or `false`.
    Bool: Boolean Count, bool, literal bool => Bool, copied;
    /// A 32-bit number.
    Int: Int Count, i32, literal i64 => Long, narrow;
    /// A 16-bit number.
    Short: Short Count, i16, literal i64 => Long, narrow;
    /// A 64-bit number.
    Long: Long Count, i64, literal i64 => Long, copied;
    /// A number of bytes, with 32 bits in Kafka.
    Bytes: Int Bytes, i64, literal i64 => Long, copied;
    /// A number of bytes, with 64 bits in Kafka.
    LongBytes: Long Bytes, i64, literal i64 => Long, copied;
    /// Milliseconds, with 64 bits in Kafka.
    Ms: Long Millis, i64, literal i64 => Long, copied;
    /// Milliseconds, with 32 bits in Kafka.
    IntMs: Int Millis, i64, literal i64 => Long, copied;
    /// A floating-point number.
    Double: Double Count, f64, literal f64 => Double, copied;
    /// A string, possibly restricted to a set of choices.
    Text: String Count, String, literal &'static str => Text, |text: &String| owned(text);
    /// A comma-separated list.
    List: List Count, Vec<String>, literal &'static str => Text, |text: &String| Some(split_list(text));
    /// A Java class name. The class is never loaded.
    Class: Class Count, String, literal &'static str => Text, |text: &String| owned(text);
    /// A sensitive string that is never displayed.
    Password: Password Count, String, literal &'static str => Text, |text: &String| owned(text);
}

impl<K: ValueType> ValueType for Option<K> {
    const TYPE: ConfigType = K::TYPE;
    const UNIT: ConfigValueUnit = K::UNIT;
    type Output = Option<K::Output>;

    fn read(value: &Value) -> Option<Option<K::Output>> {
        match value {
            Value::Null => Some(None),
            value => K::read(value).map(Some),
        }
    }
}

impl KeyDef {
    /// Returns the default as a value; null for a key without one.
    pub fn default_value(&self) -> Value {
        self.default.value()
    }

    /// Parses and validates `text`. The error describes the valid values.
    pub(crate) fn parse(&self, text: &str) -> Result<Value, String> {
        // A password may begin or end with a space.
        let trimmed = if self.config_type == ConfigType::Password { text } else { text.trim() };
        let value = match self.config_type {
            ConfigType::Boolean if trimmed.eq_ignore_ascii_case("true") => Value::Bool(true),
            ConfigType::Boolean if trimmed.eq_ignore_ascii_case("false") => Value::Bool(false),
            ConfigType::Boolean => return Err("it must be true or false".to_owned()),
            ConfigType::Short => parse_integer(trimmed, i64::from(i16::MIN), i64::from(i16::MAX), self)?,
            ConfigType::Int => parse_integer(trimmed, i64::from(i32::MIN), i64::from(i32::MAX), self)?,
            ConfigType::Long => parse_integer(trimmed, i64::MIN, i64::MAX, self)?,
            ConfigType::Double => match trimmed.parse::<f64>() {
                Ok(number) if number.is_finite() => Value::Double(number),
                _ => return Err("it must be a number".to_owned()),
            },
            ConfigType::String | ConfigType::List | ConfigType::Class | ConfigType::Password => {
                Value::Text(trimmed.to_owned())
            }
        };

        if self.range.holds(&value, self.config_type) {
            Ok(value)
        } else {
            Err(format!("it must be {}", self.range.text(self.unit, self.config_type)))
        }
    }
}

fn parse_integer(text: &str, min: i64, max: i64, def: &KeyDef) -> Result<Value, String> {
    match text.parse::<i64>() {
        Ok(number) if (min..=max).contains(&number) => Ok(Value::Long(number)),
        _ => {
            let unit = match def.unit {
                ConfigValueUnit::Count => "",
                ConfigValueUnit::Bytes => " of bytes",
                ConfigValueUnit::Millis => " of milliseconds",
            };
            Err(match def.range {
                ValidRange::Any => format!("it must be a whole number{unit}, from {min} to {max}"),
                range => format!(
                    "it must be a whole number{unit}: {}, and at most {max}",
                    range.text(def.unit, def.config_type)
                ),
            })
        }
    }
}

impl ValidRange {
    /// Returns whether a value of this type is in the range.
    pub fn holds(&self, value: &Value, config_type: ConfigType) -> bool {
        match (self, value) {
            (ValidRange::Any, _) | (_, Value::Null) => true,
            (ValidRange::AtLeast(min), Value::Long(number)) => number >= min,
            (ValidRange::Between(min, max), Value::Long(number)) => (min..=max).contains(&number),
            (ValidRange::SpecialOrAtLeast(special, _, min), Value::Long(number)) => number == special || number >= min,
            (ValidRange::SpecialOrBetween(special, _, min, max), Value::Long(number)) => {
                number == special || (min..=max).contains(&number)
            }
            (ValidRange::Fraction(min, max), Value::Double(number)) => (min..=max).contains(&number),
            (ValidRange::OneOf(words), Value::Text(text)) if config_type == ConfigType::List => {
                split_list(text).iter().all(|word| words.contains(&word.as_str()))
            }
            (ValidRange::OneOf(words), Value::Text(text)) => words.contains(&text.as_str()),
            (ValidRange::OneOfIgnoringCase(words), Value::Text(text)) => {
                words.iter().any(|word| word.eq_ignore_ascii_case(text))
            }
            (ValidRange::OneOfOrPrefix(words, prefix), Value::Text(text)) => {
                words.contains(&text.as_str()) || text.starts_with(prefix)
            }
            (ValidRange::NonEmpty, Value::Text(text)) => !text.is_empty(),
            (ValidRange::ThrottledReplicas, Value::Text(text)) => throttled_replicas(text),
            _ => false,
        }
    }

    /// Returns the description of valid values, to follow "it must be".
    pub fn text(&self, unit: ConfigValueUnit, config_type: ConfigType) -> String {
        let words = |words: &[&str]| {
            let shown: Vec<_> = words.iter().map(|&word| if word.is_empty() { "\"\"" } else { word }).collect();
            shown.join(", ")
        };

        let unit = match unit {
            ConfigValueUnit::Count => "",
            ConfigValueUnit::Bytes
                if matches!(self, ValidRange::AtLeast(1) | ValidRange::SpecialOrAtLeast(_, _, 1)) =>
            {
                " byte"
            }
            ConfigValueUnit::Bytes => " bytes",
            ConfigValueUnit::Millis => " ms",
        };

        match self {
            ValidRange::Any => "anything".to_owned(),
            ValidRange::AtLeast(min) => format!("at least {min}{unit}"),
            ValidRange::Between(min, max) => format!("from {min} to {max}{unit}"),
            ValidRange::SpecialOrAtLeast(special, meaning, min) => {
                format!("{special} ({meaning}) or at least {min}{unit}")
            }
            ValidRange::SpecialOrBetween(special, meaning, min, max) => {
                format!("{special} ({meaning}) or from {min} to {max}{unit}")
            }
            ValidRange::Fraction(min, max) => format!("from {min} to {max}"),
            ValidRange::OneOf(list) if config_type == ConfigType::List => format!("one or more of {}", words(list)),
            ValidRange::OneOf(list) => format!("one of {}", words(list)),
            ValidRange::OneOfIgnoringCase(list) => format!("one of {} (case-insensitive)", words(list)),
            ValidRange::OneOfOrPrefix(list, prefix) => format!("one of {}, or {prefix}...", words(list)),
            ValidRange::NonEmpty => "not empty".to_owned(),
            ValidRange::ThrottledReplicas => "* or a list of partition:broker".to_owned(),
        }
    }
}

/// Returns whether `text` is a valid list of throttled replicas. Empty items are ignored, as in Apache Kafka.
fn throttled_replicas(text: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_pair =
        |word: &str| word.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker));
    let words = split_list(text);
    words.concat() == "*" || words.iter().all(|word| word.is_empty() || is_pair(word))
}

/// The replicas in a list of `partition:broker` pairs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// `*`
    All,
    /// The pairs of partition index and broker id.
    These(HashSet<(i32, i32)>),
}

impl ThrottledReplicas {
    /// Parses a list that has already been validated.
    pub fn from_list(words: &[String]) -> ThrottledReplicas {
        if words.concat() == "*" {
            return ThrottledReplicas::All;
        }
        // A number that is too large cannot be a partition or a broker, so its pair is ignored.
        let pair = |word: &String| {
            let (partition, broker) = word.split_once(':')?;
            Some((partition.parse().ok()?, broker.parse().ok()?))
        };
        ThrottledReplicas::These(words.iter().filter_map(pair).collect())
    }

    /// Returns whether the list contains a replica.
    pub fn holds(&self, partition: i32, broker: i32) -> bool {
        match self {
            ThrottledReplicas::All => true,
            ThrottledReplicas::These(these) => these.contains(&(partition, broker)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_double_is_printed_as_java_prints_it() {
        assert_eq!(java_double(0.5), "0.5");
        assert_eq!(java_double(1.0), "1.0");
        assert_eq!(java_double(f64::MAX), "1.7976931348623157E308");
        assert_eq!(java_double(1e8), "1.0E8");
    }

    #[test]
    fn a_list_is_split_at_commas_and_trimmed() {
        assert_eq!(split_list(" a , b"), ["a", "b"]);
        assert!(split_list(" ").is_empty());
    }

    #[test]
    fn throttled_replicas_are_pairs_or_a_star() {
        assert!(throttled_replicas("*") && throttled_replicas("") && throttled_replicas("0:1, 2:3"));
        assert!(throttled_replicas("0:1,") && throttled_replicas("*,"));
        assert!(!throttled_replicas("0") && !throttled_replicas("0:x") && !throttled_replicas(":"));
        assert!(!throttled_replicas("*,0:1") && !throttled_replicas("*,*") && !throttled_replicas("-1:0"));
    }

    #[test]
    fn throttled_replicas_match_listed_pairs_or_wildcard() {
        let some = ThrottledReplicas::from_list(&split_list("0:1, 2:3,,4:99999999999"));
        assert!(some.holds(0, 1) && some.holds(2, 3));
        assert!(!some.holds(0, 3) && !some.holds(1, 0) && !some.holds(4, i32::MAX));
        assert!(ThrottledReplicas::from_list(&split_list("*")).holds(7, 7));
        assert!(!ThrottledReplicas::from_list(&[]).holds(0, 0));
    }
}
