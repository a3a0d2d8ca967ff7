//! Decides which connections a broker closes to make their clients refresh their metadata.
//!
//! A connection is closed only if all of these hold:
//!
//! | condition | reason |
//! |---|---|
//! | the client is librdkafka 2.10 or later | older versions keep waiting for an unlisted broker, and Java stalls |
//! | it has carried a Produce or Fetch request | librdkafka has a separate connection to its group coordinator, whose loss could cause a rebalance |
//! | every batch was idempotent | a request that crosses the close must be retried, and only idempotence rules out `retries=0` and `acks=0` |
//! | it has returned no metadata since the fencing | otherwise, the client already knows |

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use strandline_common::ids::Offset;

use crate::Connection;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LibraryVersion {
    major: u32,
    minor: u32,
}

/// The first version of librdkafka that drops a broker when a metadata response omits it.
const MIN_LIBRDKAFKA_VERSION: LibraryVersion = LibraryVersion { major: 2, minor: 10 };

/// What a connection has been used for.
#[derive(Debug, Default)]
pub(crate) struct ConnectionUsage {
    has_carried_records: AtomicBool,
    has_non_idempotent_batches: AtomicBool,
    /// The metadata offset of the last Metadata response.
    metadata_offset: AtomicI64,
}

impl ConnectionUsage {
    pub(crate) fn note_batch(&self, is_idempotent: bool) {
        if !is_idempotent {
            self.has_non_idempotent_batches.store(true, Ordering::Relaxed);
        }
        self.has_carried_records.store(true, Ordering::Relaxed);
    }

    pub(crate) fn note_fetch(&self) {
        self.has_carried_records.store(true, Ordering::Relaxed);
    }

    pub(crate) fn note_metadata(&self, offset: Offset) {
        self.metadata_offset.store(offset, Ordering::Relaxed);
    }
}

impl Connection {
    /// Returns whether the client has sent a batch that a retry would duplicate.
    pub fn has_non_idempotent_batches(&self) -> bool {
        self.usage.has_non_idempotent_batches.load(Ordering::Relaxed)
    }

    /// Returns whether to close this connection, so that its client learns of the fencing at `fencing_offset`.
    pub fn needs_refresh(&self, fencing_offset: Offset) -> bool {
        self.usage.metadata_offset.load(Ordering::Relaxed) < fencing_offset
            && self.usage.has_carried_records.load(Ordering::Relaxed)
            && !self.has_non_idempotent_batches()
            && self
                .client_software
                .get()
                .is_some_and(|software| drops_unlisted_brokers(&software.name, &software.version))
    }
}

fn drops_unlisted_brokers(software_name: &str, software_version: &str) -> bool {
    librdkafka_version(software_name, software_version).is_some_and(|version| version >= MIN_LIBRDKAFKA_VERSION)
}

/// Returns the major and minor version of the librdkafka in a client library, or `None` for any other library.
fn librdkafka_version(software_name: &str, software_version: &str) -> Option<LibraryVersion> {
    // Some bindings report both versions, as in `2.3.0-rdkafka-2.10.1`. Confluent's others are numbered like
    // librdkafka.
    let version = match software_version.split_once("rdkafka-") {
        Some((_, version)) => version,
        None if software_name == "librdkafka" || software_name.starts_with("confluent-kafka-") => software_version,
        None => return None,
    };

    let mut numbers = version.split(['.', '-']);
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some(LibraryVersion { major, minor })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_librdkafka_clients_are_recognized() {
        assert!(drops_unlisted_brokers("librdkafka", "2.10.0"));
        assert!(drops_unlisted_brokers("librdkafka", "3.0.0-RC1"));
        assert!(drops_unlisted_brokers("confluent-kafka-python", "2.16.0-rdkafka-2.16.0"));
        assert!(drops_unlisted_brokers("confluent-kafka-javascript", "1.4.0-librdkafka-2.11.0"));
        assert!(drops_unlisted_brokers("confluent-kafka-go", "2.12.0"));
    }

    #[test]
    fn other_clients_are_not_recognized() {
        assert!(!drops_unlisted_brokers("librdkafka", "2.8.0"));
        assert!(!drops_unlisted_brokers("librdkafka", "unknown"));
        assert!(!drops_unlisted_brokers("confluent-kafka-python", "2.16.0-rdkafka-2.3.0"));
        assert!(!drops_unlisted_brokers("apache-kafka-java", "4.4.0"));
        assert!(!drops_unlisted_brokers("strandline", "2.10.0"));
    }
}
