//! Chooses the replication factor of a new mirror topic.
//!
//! A mirror topic has as many replicas as its source topic, up to the number of the target's brokers. It takes the
//! target's default instead if the target sets `default.replication.factor`, or if a lack of brokers on either side would
//! leave it with three replicas at most.

use strandline_admin::configs::ConfigResource;
use strandline_admin::topics::NewTopic;
use strandline_config::{ConfigSource, broker as key};

use super::Mirror;

/// The default of `default.replication.factor`.
const DEFAULT_FACTOR: usize = 3;

/// The number of running brokers in each cluster.
#[derive(Debug, Clone, Copy)]
struct BrokerCounts {
    source: usize,
    target: usize,
}

impl Mirror {
    /// Replaces the replication factors of `topics`, which are those of their source topics, with the target's.
    pub(super) async fn fit_replication_factors(&self, topics: &mut [NewTopic]) {
        if topics.is_empty() {
            return;
        }

        let brokers = BrokerCounts {
            source: self.source.network().view().brokers.len(),
            target: self.target.network().view().brokers.len(),
        };
        let has_explicit_default = self.has_explicit_default_factor().await;
        for topic in topics {
            topic.replication_factor = match topic.replication_factor {
                Some(source_factor) if !has_explicit_default => mirror_factor(source_factor, brokers),
                _ => None,
            };
        }
    }

    /// Returns whether the target sets `default.replication.factor`; false if this user may not read broker configs.
    async fn has_explicit_default_factor(&self) -> bool {
        let Some(broker) = self.target.network().view().brokers.keys().next().copied() else { return false };
        let described = self.target.describe_configs(&[ConfigResource::Broker(Some(broker))]).await;
        let mut configs = described.into_iter().flatten().flat_map(|(_, configs)| configs.unwrap_or_default());
        configs.any(|config| {
            config.name == key::DEFAULT_REPLICATION_FACTOR.name() && config.source != ConfigSource::Default.code()
        })
    }
}

/// Returns a mirror topic's replication factor, or `None` for the target's default.
fn mirror_factor(source_factor: i16, brokers: BrokerCounts) -> Option<i16> {
    let source_factor = usize::try_from(source_factor).ok()?;
    let factor = source_factor.min(brokers.target);
    let lacks_brokers = source_factor >= brokers.source || source_factor > brokers.target;
    if lacks_brokers && factor <= DEFAULT_FACTOR { None } else { i16::try_from(factor).ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_follows_its_source_unless_brokers_were_lacking() {
        for (source_factor, source, target, expected) in [
            (1, 3, 3, Some(1)),
            (2, 3, 5, Some(2)),
            (5, 5, 6, Some(5)),
            (5, 6, 4, Some(4)),
            (1, 1, 3, None),
            (3, 6, 1, None),
        ] {
            let brokers = BrokerCounts { source, target };
            assert_eq!(mirror_factor(source_factor, brokers), expected, "{source_factor}, {brokers:?}");
        }
    }
}
