//! Looks up the offsets of remote topics in as few round trips as possible.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{join, maybe_done, try_join};
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::metadata::{CachedTopicMetadata, MetadataSnapshot};
use strandline_network::offsets::{
    EARLIEST, EARLIEST_LOCAL, IsolationLevel, LATEST, list_offsets, list_offsets_each, retrying,
};
use strandline_network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient, preconnect};
use strandline_protocol::ErrorCode;

use super::KafkaFetchSource;
use crate::ScanError;
use crate::source::PartitionOffsetRange;

type OffsetsByPartition = HashMap<TopicPartition, Offset>;

/// Each partition's offset for a timestamp.
#[derive(Debug)]
pub(super) struct OffsetsAtTime {
    pub(super) timestamp: Timestamp,
    pub(super) offsets: BTreeMap<i32, Offset>,
}

/// One topic's share of a batched offset lookup.
#[derive(Debug)]
pub(super) struct PrefetchedOffsets {
    /// The offset range of each partition, including uncommitted records.
    pub(super) bounds: Vec<PartitionOffsetRange>,
    /// A timestamp, and each partition's offset for it.
    pub(super) by_time: Option<OffsetsAtTime>,
}

impl KafkaFetchSource {
    async fn refresh(&self, topics: &[Arc<str>]) -> Result<Arc<MetadataSnapshot>> {
        retrying(&self.network, self.timeout, || self.network.refresh(MetadataRequestScope::Topics(topics))).await
    }

    /// Returns the topic's metadata from `view`, and caches the topic ID.
    fn metadata_in(&self, view: &MetadataSnapshot) -> Result<Arc<CachedTopicMetadata>> {
        match (view.topics.get(&self.topic), view.errors.get(&self.topic)) {
            (Some(topic), None) => {
                if !topic.id.is_zero() {
                    let _ = self.topic_id.set(topic.id);
                }
                Ok(topic.clone())
            }
            (_, code) => {
                let code = code.copied().unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                Err(ClientError::kafka(code, format!("topic {}", self.topic)))
            }
        }
    }

    fn partitions_of(&self, topic: &CachedTopicMetadata) -> Vec<TopicPartition> {
        let indexes = (0..topic.partitions.len() as i32).filter(|index| !self.skipped_partitions.contains(index));
        indexes.map(|partition| self.topic_partition(partition)).collect()
    }

    pub(super) async fn lookup_offsets(
        &self,
        partitions: &[i32],
        timestamp: Timestamp,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<i32, Offset>> {
        let wanted: HashMap<_, _> = partitions.iter().map(|index| (self.topic_partition(*index), timestamp)).collect();
        let found = list_offsets(&self.network, &wanted, isolation, self.timeout).await?;
        Ok(found.into_iter().map(|(name, listed)| (name.partition, listed.offset)).collect())
    }

    /// See [`KafkaFetchSource::tiered_ranges`].
    pub(super) async fn lookup_tiered_ranges(
        &self,
        ranges: &[PartitionOffsetRange],
    ) -> Result<Vec<PartitionOffsetRange>> {
        let partitions: Vec<i32> = ranges.iter().map(|range| range.partition).collect();
        let isolation = IsolationLevel::ReadUncommitted;
        let local_starts = match self.lookup_offsets(&partitions, EARLIEST_LOCAL, isolation).await {
            // Brokers too old to support this lookup have no tiered storage.
            Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => BTreeMap::new(),
            result => result?,
        };

        let starts_earlier = |range: &&PartitionOffsetRange| {
            local_starts.get(&range.partition).is_some_and(|start| range.start < *start)
        };
        let partitions: Vec<i32> = ranges.iter().filter(starts_earlier).map(|range| range.partition).collect();
        if partitions.is_empty() {
            return Ok(Vec::new());
        }

        // Deletions raise both offsets. Looking up the log start last keeps deleted records from counting as tiered.
        let log_starts = self.lookup_offsets(&partitions, EARLIEST, isolation).await?;
        let tiered = partitions
            .into_iter()
            .filter_map(|partition| to_range(partition, log_starts.get(&partition), local_starts.get(&partition)));
        Ok(tiered.filter(|range| range.start < range.end).collect())
    }

    /// Returns the current offset ranges of the partitions in `only`, or of all partitions.
    ///
    /// The offsets are requested from the cached leaders while the metadata is refreshed. If the metadata is unchanged,
    /// the lookup takes one round trip.
    pub(super) async fn current_bounds(
        &self,
        only: Option<&[i32]>,
        read_committed: bool,
    ) -> Result<Vec<PartitionOffsetRange>> {
        let select = |topic: &CachedTopicMetadata| {
            let mut partitions = self.partitions_of(topic);
            partitions.retain(|name| only.is_none_or(|only| only.contains(&name.partition)));
            partitions
        };
        let cached = self.network.view().topics.get(&self.topic).cloned();
        let cached_partitions = cached.as_deref().map(select).unwrap_or_default();
        preconnect::to_leaders(&self.network, &cached_partitions);

        let mut refreshing = pin!(self.refresh(std::slice::from_ref(&self.topic)));
        let mut speculative = Box::pin(maybe_done(try_bounds(&self.network, &cached_partitions, read_committed)));
        let view = tokio::select! {
            biased;
            view = &mut refreshing => view,
            () = &mut speculative => refreshing.await,
        };
        let topic = self.metadata_in(&*view?)?;
        let partitions = select(&topic);

        if cached == Some(topic) {
            let finishing = async {
                speculative.as_mut().await;
                speculative.as_mut().take_output()
            };
            if let Some(bounds) = self.with_timeout(finishing).await?.and_then(|found| to_ranges(&partitions, &found)) {
                return Ok(bounds);
            }
        } else {
            preconnect::to_leaders(&self.network, &partitions);
        }

        // An unfinished lookup may hold a broker's connection attempt, for which the next lookup would wait forever.
        drop(speculative);

        let indexes: Vec<i32> = partitions.iter().map(|name| name.partition).collect();
        let (starts, ends) = try_join(
            self.lookup_offsets(&indexes, EARLIEST, IsolationLevel::ReadUncommitted),
            self.lookup_offsets(&indexes, LATEST, IsolationLevel::from_read_committed(read_committed)),
        )
        .await?;
        let range = |partition| to_range(partition, starts.get(&partition), ends.get(&partition));
        Ok(indexes.into_iter().filter_map(range).collect())
    }

    /// Applies the source's timeout to a lookup. Time spent throttled by a quota does not count.
    pub(super) async fn with_timeout<T>(&self, lookup: impl Future<Output = T>) -> Result<T> {
        let mut lookup = Some(lookup);
        retrying(&self.network, self.timeout, || {
            let lookup = lookup.take();
            async move { Ok(lookup.ok_or(ClientError::Closed("scan"))?.await) }
        })
        .await
    }

    /// Looks up the offset ranges (including uncommitted records) of many topics in one batch, along with each topic's
    /// offsets for an optional timestamp. The topics must be in the same cluster.
    ///
    /// Returns sources that serve these lookups from memory. If a topic's lookup failed, its source queries the cluster
    /// as usual, with retries and error reporting.
    pub(crate) fn prefetch_offsets(
        topics: Vec<(KafkaFetchSource, Option<Timestamp>)>,
    ) -> std::result::Result<Vec<KafkaFetchSource>, ScanError> {
        let Some((client, _)) = topics.first().cloned() else { return Ok(Vec::new()) };
        client.clone().wait(async move {
            let names: Vec<_> = topics.iter().map(|(source, _)| source.topic.clone()).collect();
            let view = client.refresh(&names).await?;
            let partitions_of =
                |source: &KafkaFetchSource| Some(source.partitions_of(&*source.metadata_in(&view).ok()?));

            let mut partitions = Vec::new();
            let mut timed = Vec::new();
            for (source, timestamp) in &topics {
                for partition in partitions_of(source).unwrap_or_default() {
                    timed.extend(timestamp.map(|timestamp| (partition.clone(), lookup_time(timestamp))));
                    partitions.push(partition);
                }
            }
            let network = &client.network;
            preconnect::to_leaders(network, &partitions);
            // Connect early: a search ends by asking every group coordinator which groups have read the hits.
            preconnect::to_small_cluster(network, &[BrokerConnectionPurpose::Group]);
            let read_committed = false;
            let lookups = join(
                try_bounds(network, &partitions, read_committed),
                try_offsets(network, timed, IsolationLevel::from_read_committed(read_committed)),
            );
            let (bounds, by_time) = client.with_timeout(lookups).await?;

            let mut sources = Vec::new();
            for (mut source, timestamp) in topics {
                if let Some(partitions) = partitions_of(&source)
                    && let Some(bounds) = to_ranges(&partitions, &bounds)
                {
                    let offsets = partitions.iter().map(|name| Some((name.partition, *by_time.get(name)?))).collect();
                    let by_time =
                        timestamp.zip(offsets).map(|(timestamp, offsets)| OffsetsAtTime { timestamp, offsets });
                    source.prefetched = Some(Arc::new(PrefetchedOffsets { bounds, by_time }));
                }
                sources.push(source);
            }
            Ok(sources)
        })
    }
}

/// Maps negative timestamps to `EARLIEST`. They precede every record, but have special meanings in Kafka's ListOffsets.
pub(super) fn lookup_time(timestamp: Timestamp) -> Timestamp {
    if timestamp < 0 { EARLIEST } else { timestamp }
}

/// Looks up offsets once, and omits the partitions that fail.
async fn try_offsets(
    network: &NetworkClient,
    wanted: Vec<(TopicPartition, Timestamp)>,
    isolation: IsolationLevel,
) -> OffsetsByPartition {
    let mut offsets = HashMap::new();
    list_offsets_each(network, &wanted, isolation.is_read_committed(), |results| {
        offsets.extend(results.into_iter().filter_map(|(name, listed)| Some((name, listed.ok()?.offset))));
    })
    .await;
    offsets
}

/// Looks up the start and end offsets once, and omits the partitions that fail.
async fn try_bounds(
    network: &NetworkClient,
    partitions: &[TopicPartition],
    read_committed: bool,
) -> [OffsetsByPartition; 2] {
    let at = |timestamp| partitions.iter().map(|name| (name.clone(), timestamp)).collect();
    let starts = try_offsets(network, at(EARLIEST), IsolationLevel::ReadUncommitted);
    let ends = try_offsets(network, at(LATEST), IsolationLevel::from_read_committed(read_committed));
    join(starts, ends).await.into()
}

/// Returns the range of every partition, or `None` if any offset is missing.
fn to_ranges(
    partitions: &[TopicPartition],
    [starts, ends]: &[OffsetsByPartition; 2],
) -> Option<Vec<PartitionOffsetRange>> {
    partitions.iter().map(|name| to_range(name.partition, starts.get(name), ends.get(name))).collect()
}

fn to_range(partition: i32, start: Option<&Offset>, end: Option<&Offset>) -> Option<PartitionOffsetRange> {
    Some(PartitionOffsetRange { partition, start: *start?.min(end?), end: *end? })
}
