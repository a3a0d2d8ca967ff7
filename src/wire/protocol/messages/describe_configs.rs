//! DescribeConfigs (key 32): the configs of topics, brokers and groups, and where each value comes from.
//!
//! Versions 1-4.
//!
//! ```text
//!  1  synonyms and sources (KIP-226)      3  types and documentation (KIP-569)
//!  2  no change on the wire               4  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The resources to describe.
    DescribeConfigsRequest (request of DescribeConfigs, answered by DescribeConfigsResponse) {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool,
        include_documentation: bool [3+],
    }

    /// One resource.
    DescribeConfigsResource {
        /// 2 = topic, 4 = broker, 8 = broker loggers, 16 = client metrics, 32 = group.
        resource_type: i8,
        resource_name: Str,
        /// The keys to return; null for all.
        configuration_keys: Option<Vec<Str>>,
    }

    /// The configs of each resource.
    DescribeConfigsResponse (response of DescribeConfigs) {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }

    /// The configs of one resource.
    DescribeConfigsResult {
        error_code: ErrorCode,
        error_message: Option<Str>,
        resource_type: i8,
        resource_name: Str,
        configs: Vec<DescribeConfigsResourceResult>,
    }

    /// One config.
    DescribeConfigsResourceResult {
        name: Str,
        /// Null if the config is sensitive or unset.
        value: Option<Str>,
        read_only: bool,
        /// Where the value comes from: 1 = topic config, 2 = dynamic broker config, 3 = dynamic cluster-wide default, 4
        /// = static broker config, 5 = built-in default, 6 = broker logger, 7 = client metrics, 8 = group config, -1 =
        /// unknown.
        config_source: i8          = -1,
        is_sensitive: bool,
        synonyms: Vec<DescribeConfigsSynonym>,
        /// 0 unknown, 1 boolean, 2 string, 3 int, 4 short, 5 long, 6 double, 7 list, 8 class, 9 password.
        config_type: i8            [3+] ignorable,
        documentation: Option<Str> [3+] ignorable,
    }

    /// A config that can supply this value. Synonyms are listed in order of precedence.
    DescribeConfigsSynonym {
        name: Str,
        value: Option<Str>,
        source: i8,
    }
}
