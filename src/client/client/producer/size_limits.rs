//! The message for a record that the producer rejects because of its size.

use strandline_record::HEADER_LEN;

use super::topic_limits::{DEFAULT_BATCH_LIMIT, DEFAULT_REQUEST_LIMIT};

/// Names every producer limit that a record of up to `size` bytes exceeds. A send must not wait for the cluster's
/// configs, so the topic and broker limits are named if the record exceeds their defaults.
pub(super) fn describe_oversized_record(size: usize, max_request_size: usize, buffer_memory: usize) -> String {
    let mut exceeded = Vec::new();
    let mut names = Vec::new();
    for (name, limit) in [("max.request.size", max_request_size), ("buffer.memory", buffer_memory)] {
        if size > limit {
            exceeded.push(format!("{name} allows {limit}"));
            names.push(name);
        }
    }
    let exceeded = exceeded.join(" and ");
    let names = names.join(" and ");
    let problem = format!("the record takes up to {size} bytes, and {exceeded}: increase the producer's {names}");

    let cluster_defaults = [
        ("the topic's max.message.bytes", DEFAULT_BATCH_LIMIT),
        ("the brokers' socket.request.max.bytes", DEFAULT_REQUEST_LIMIT),
    ];
    let mut cluster_limits = Vec::new();
    for (name, default) in cluster_defaults {
        if size + HEADER_LEN > default {
            cluster_limits.push(format!("{name} ({default} by default)"));
        }
    }
    if cluster_limits.is_empty() {
        return problem;
    }
    format!("{problem}. After compression, the record must also fit {}", cluster_limits.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_exceeded_limits_are_named() {
        let limits = ["max.request.size", "max.message.bytes", "buffer.memory", "socket.request.max.bytes"];
        for (size, exceeded) in [(2000, 1), (2 << 20, 2), (40 << 20, 3), (200 << 20, 4)] {
            let message = describe_oversized_record(size, 1000, 32 << 20);
            for (index, limit) in limits.into_iter().enumerate() {
                assert_eq!(message.contains(limit), index < exceeded, "{limit}: {message}");
            }
        }
    }
}
