//! The size limits of a fetch request.
//!
//! A partition has one fetch in flight, so the link is idle for a round trip after each response. Large responses keep
//! that share small, but no record is available until its whole response has arrived.

use strandline_network::config::ConsumerConfig;

use crate::link_estimate::LinkEstimate;

/// The initial and minimum limit of a response.
const MIN_RESPONSE_BYTES: i32 = 1 << 20;
/// The bytes that the assigned partitions share per fetch, unless `max.partition.fetch.bytes` is set. With its framing,
/// such a response fits a pooled buffer of 8 MiB.
const SHARED_BYTES: usize = 8_000_000;

/// Returns the limit of a whole response.
pub(super) fn response_limit(config: &ConsumerConfig, link: &LinkEstimate) -> i32 {
    let link_bytes = i32::try_from(link.bytes()).unwrap_or(i32::MAX);
    // A response that cannot reach `fetch.min.bytes` would wait for `fetch.max.wait.ms`.
    let min_bytes = MIN_RESPONSE_BYTES.max(config.fetch_min_bytes.saturating_mul(2));
    link_bytes.max(min_bytes).min(config.fetch_max_bytes)
}

/// Returns the limit of each partition in a response.
pub(super) fn partition_limit(config: &ConsumerConfig, assigned_partitions: usize) -> i32 {
    if config.is_partition_fetch_size_explicit {
        return config.max_partition_fetch_bytes;
    }
    let share = SHARED_BYTES / assigned_partitions.max(1);
    config.max_partition_fetch_bytes.max(share as i32)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use strandline_config::ConfigScope;
    use strandline_connection::testing::values;

    use super::*;

    fn config(pairs: &[(&str, &str)]) -> ConsumerConfig {
        ConsumerConfig::new(&values(ConfigScope::Consumer, pairs)).unwrap()
    }

    #[test]
    fn the_response_limit_follows_the_link() {
        let mut link = LinkEstimate::default();
        for (bytes, millis, expected) in
            [(1_000_000, 500, 4_000_000), (4_000_000, 0, 50 << 20), (5_000_000, 20_000, MIN_RESPONSE_BYTES)]
        {
            link.record_transfer(bytes, Duration::from_millis(millis));
            assert_eq!(response_limit(&config(&[]), &link), expected);
        }
    }

    #[test]
    fn few_partitions_share_a_large_response() {
        let limits = [1, 4, 100].map(|partitions| partition_limit(&config(&[]), partitions));
        assert_eq!(limits, [8_000_000, 2_000_000, 1 << 20]);
    }

    #[test]
    fn the_configured_sizes_take_precedence() {
        let link = LinkEstimate::default();
        assert_eq!(response_limit(&config(&[("fetch.max.bytes", "1000")]), &link), 1000);
        assert_eq!(response_limit(&config(&[("fetch.min.bytes", "4000000")]), &link), 8_000_000);
        assert_eq!(partition_limit(&config(&[("max.partition.fetch.bytes", "1048576")]), 1), 1 << 20);
    }
}
