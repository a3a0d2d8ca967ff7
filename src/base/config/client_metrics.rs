//! Config keys of a client metrics subscription (KIP-714).

use SupportLevel::Honoured;
use ValidRange::{Any, Between};
use regex::{Regex, RegexBuilder};

use super::error::ConfigRuleError;
use super::key::{SupportLevel, ValidRange, keys};
use super::value::{IntMs, List, MINUTE};
use super::values::ConfigValues;

/// The size limit for a compiled regular expression, in bytes.
const MAX_PATTERN_BYTES: usize = 1 << 20;

keys! {
    /// Config keys of a client metrics subscription.
    ClientMetrics TABLE;

    /// How often the clients push their metrics. If several subscriptions match a client, the shortest interval applies.
    INTERVAL_MS: IntMs = "interval.ms", (5 * MINUTE), Between(100, 3_600_000), Medium, Honoured, ClusterWide;
    /// Prefixes of the metric names to push, such as `org.apache.kafka.producer.`, or `*` for all.
    METRICS: List = "metrics", (""), Any, Medium, Honoured, ClusterWide;
    /// Client filters, as `NAME=PATTERN` pairs. Patterns are regular expressions, and a client must match all of them.
    /// Valid names are `client_id`, `client_instance_id`, `client_software_name`, `client_software_version`,
    /// `client_source_address` and `client_source_port`.
    MATCH: List = "match", (""), Any, Medium, Honoured, ClusterWide;
}

/// The client attribute that a pattern is matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientMatchAttribute {
    /// `client_instance_id`
    InstanceId,
    /// `client_id`
    ClientId,
    /// `client_software_name`
    SoftwareName,
    /// `client_software_version`
    SoftwareVersion,
    /// `client_source_address`
    Address,
    /// `client_source_port`
    Port,
}

const ATTRIBUTES: [(&str, ClientMatchAttribute); 6] = [
    ("client_instance_id", ClientMatchAttribute::InstanceId),
    ("client_id", ClientMatchAttribute::ClientId),
    ("client_software_name", ClientMatchAttribute::SoftwareName),
    ("client_software_version", ClientMatchAttribute::SoftwareVersion),
    ("client_source_address", ClientMatchAttribute::Address),
    ("client_source_port", ClientMatchAttribute::Port),
];

/// Compiles the patterns in the `match` config. Each pattern must match the whole attribute value.
///
/// # Errors
/// Returns a message that describes the invalid pattern.
pub fn patterns(values: &ConfigValues) -> Result<Vec<(ClientMatchAttribute, Regex)>, ConfigRuleError> {
    values.get(MATCH).iter().map(|text| parse_pattern(text).map_err(ConfigRuleError)).collect()
}

/// Parses one `NAME=PATTERN` entry of `match`.
fn parse_pattern(text: &str) -> Result<(ClientMatchAttribute, Regex), String> {
    let syntax_error = || {
        let names = ATTRIBUTES.map(|(name, _)| name).join(", ");
        format!("match has {text:?}: it must be NAME=PATTERN, and NAME one of {names}")
    };
    let (name, pattern) =
        text.split_once('=').filter(|(_, pattern)| !pattern.contains('=')).ok_or_else(syntax_error)?;
    let (_, attribute) = ATTRIBUTES.iter().find(|(known, _)| *known == name.trim()).ok_or_else(syntax_error)?;

    let regex = RegexBuilder::new(&format!("^(?:{})$", pattern.trim())).size_limit(MAX_PATTERN_BYTES).build();
    let regex = regex.map_err(|error| {
        // A regex error spans several lines to show the pattern, and its last line is the reason.
        let description = error.to_string();
        let reason = description.lines().last().unwrap_or_default();
        format!("match has {text:?}: its pattern is not a valid regular expression: {reason}")
    })?;
    Ok((*attribute, regex))
}
